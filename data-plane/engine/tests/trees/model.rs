//! Random operations beside a model.

use crate::trees::crash::{Run, seeds};
use crate::trees::world::*;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use undb_engine::EngineOptions;
use undb_engine::tree::{EngineKind, Expected, RowOrder, Tree};
use undb_log::LogOptions;
use undb_types::KeyRange;
use undb_vfs::SimFs;

fn one_of<T: Copy>(rng: &mut StdRng, values: &[T]) -> T {
    *values.choose(rng).expect("not empty")
}

fn random_key(rng: &mut StdRng) -> String {
    format!("key{:03}", rng.random_range(0..80))
}

/// Values of every other life compress.
fn random_changes(rng: &mut StdRng, life: u64) -> Vec<Change> {
    let one = |rng: &mut StdRng| {
        let (key, len) = (random_key(rng), rng.random_range(0..1500));
        match rng.random_range(0..4) {
            0 => delete(&key),
            _ if life % 2 == 1 => change(&key, format!("{key} has {len:04},").repeat(len / 16)),
            _ => change(&key, noise(rng.random(), len)),
        }
    };
    (0..rng.random_range(1..6)).map(|_| one(rng)).collect()
}

fn open_anyhow(fs: &SimFs, root: &Path, rng: &mut StdRng) -> World {
    let engine = EngineOptions {
        memtable_bytes: one_of(rng, &[4 << 10, 64 << 10]),
        block_cache_bytes: one_of(rng, &[0, 1 << 20]),
        value_cache_bytes: one_of(rng, &[0, 8 << 10, 1 << 20]),
        index_files_open_max: one_of(rng, &[2, 256]),
        data_files_open_max: one_of(rng, &[2, 256]),
        data_file_bytes: one_of(rng, &[4 << 10, 64 << 10]),
        relocate_bytes_max: one_of(rng, &[8 << 10, 256 << 10]),
        space_amplification_max: one_of(rng, &[1.1, 1.6]),
        log_tail_bytes_max: one_of(rng, &[0, 1 << 30]),
        ..options()
    };
    let log = LogOptions {
        segment_bytes: one_of(rng, &[16 << 10, 40 << 10]),
        cache_bytes: one_of(rng, &[0, 1 << 20]),
        open_files_max: one_of(rng, &[2, 256]),
        preallocate: rng.random(),
        cold_bytes_min: if rng.random() { 0 } else { u64::MAX },
        ..log_options()
    };
    World::open_with(Arc::new(fs.clone()), root, engine, log).expect("open")
}

/// From a start to a stop. Shard 2 now and then takes a snapshot of shard 1, which has another kind or threshold.
fn live(
    world: &World,
    kinds: [EngineKind; 2],
    run: &mut Run,
    rng: &mut StdRng,
    life: u64,
) -> Result<(), Failed> {
    let trees = [run.open(world, 1, kinds[0])?, run.open(world, 2, kinds[1])?];
    for (shard, tree) in (1..).zip(&trees) {
        assert_eq!(world.replay(shard, &**tree)?, run.acked.get(&shard).copied().unwrap_or(0));
        assert_holds(&**tree, &run.model(shard));
    }
    let mut held = None;
    for step in 0..120 {
        let nth = rng.random_range(0..2);
        let (shard, tree) = (nth as u64 + 1, &*trees[nth]);
        match rng.random_range(0..50) {
            0..3 => drop(tree.flush()?),
            3..6 => drop(world.engine.maintain()?),
            6..12 => {
                (1..).zip(&trees).try_for_each(|(shard, tree)| world.purge_to_durable(shard, &**tree))?;
                world.engine.gc_step(life * 1000 + step)?;
            }
            12 => drop(world.engine.open_tree(group(shard), kinds[nth], one_of(rng, &[0, 700, u32::MAX]))?),
            13 => world.engine.set_free_bytes(one_of(rng, &[0, u64::MAX])),
            14 => run.install(world, &*trees[0], 2, &*trees[1])?,
            15..17 => match held.take() {
                None => held = Some((tree.flushed_snapshot()?, run.model(shard))),
                Some((snapshot, model)) => assert!(read_all(snapshot.rows(None)?) == model),
            },
            17..20 => wander(tree, &run.model(shard), rng),
            _ => run.commit(world, shard, tree, &random_changes(rng, life))?,
        }
    }
    assert_eq!(trees[0].system(b"last")?, Some(Bytes::from(run.acked[&1].to_string())));
    world.check();
    Ok(())
}

/// A single pass from `start` sees the rows of the model, and no row after its visitor has stopped.
fn assert_single_pass(tree: &dyn Tree, model: &Model, start: &[u8]) {
    let range = KeyRange { start: Bytes::copy_from_slice(start), end: Bytes::new() };
    for (keys_only, rows_max) in [(false, usize::MAX), (false, 3), (true, 3)] {
        let mut found = Vec::new();
        let pass = tree.scan_once(&range, keys_only).expect("scan");
        let visited = pass.visit(&mut |key, meta, value| {
            found.push((key.to_vec(), meta.version, value.to_vec()));
            if found.len() < rows_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        visited.expect("rows");
        let expected = model.range(start.to_vec()..).take(rows_max).map(|(key, (version, value))| {
            (key.clone(), *version, if keys_only { Vec::new() } else { value.to_vec() })
        });
        assert!(found.into_iter().eq(expected), "keys only: {keys_only}, at most {rows_max} rows");
    }
}

/// Goes some rows on or back from where the last scan ended, with more or fewer values read ahead than are taken.
fn wander(tree: &dyn Tree, model: &Model, rng: &mut StdRng) {
    let mut at = random_key(rng).into_bytes();
    assert_eq!(
        tree.get(&at).expect("get").map(|row| row.meta.version),
        model.get(&at).map(|record| record.0)
    );
    assert_single_pass(tree, model, &at);
    for _ in 0..4 {
        let (reverse, rows, mut range) = (rng.random(), rng.random_range(1..12), KeyRange::all());
        let expected: Vec<_> = if reverse {
            range.end = at.clone().into();
            model.range(..at.clone()).rev().take(rows).collect()
        } else {
            range.start = at.clone().into();
            model.range(at.clone()..).take(rows).collect()
        };
        let ahead = Expected { rows: rng.random_range(0..12), bytes: rng.random_range(0..8000) };
        let order = RowOrder { reverse, keys_only: false, expected: Some(ahead) };
        let all = tree.scan_with_markers(&range, order).expect("scan");
        let found: Vec<_> = all
            .filter(|row| !row.as_ref().is_ok_and(|row| row.meta.deleted_keys().is_some()))
            .take(rows)
            .collect();
        assert_eq!(found.len(), expected.len());
        for (row, (key, (version, value))) in found.into_iter().zip(expected) {
            let row = row.expect("row");
            assert_eq!(
                (&row.key[..], row.meta.version, row.value.as_deref()),
                (&key[..], *version, Some(&value[..]))
            );
            at.clone_from(key);
        }
    }
}

#[test]
fn a_single_pass_keeps_inline_and_separated_values_in_order_over_several_batches() {
    let world = World::new();
    let (tree, mut model) = (world.tree(1, EngineKind::Separated), Model::new());
    let len = |n: u64| if n % 100 == 2 { 200 } else { n as usize % 3 * 10 };
    let changes: Vec<Change> = (0..700).map(|n| change(&format!("k{n:03}"), noise(n, len(n)))).collect();
    step_model(&mut model, world.put(1, &*tree, &changes), &changes);
    assert_single_pass(&*tree, &model, b"");
}

#[test]
fn a_random_run_agrees_with_a_model_through_collections_snapshots_restarts_and_changed_settings_tikv_18434() {
    use EngineKind::{Lsm, Separated, Sled};
    let pairs = [[Separated, Separated], [Separated, Lsm], [Sled, Separated], [Lsm, Sled]];
    let mut codecs = BTreeSet::new();
    for (seed, kinds) in (0..4 * seeds()).zip(pairs.into_iter().cycle()) {
        let (dir, mut run, mut rng) = (fast_dir(), Run::default(), StdRng::seed_from_u64(seed));
        let mut fs = SimFs::new(dir.path());
        for life in 0..6 {
            let _case = Case(format!("seed {seed}, life {life}"));
            let world = open_anyhow(&fs, dir.path(), &mut rng);
            live(&world, kinds, &mut run, &mut rng, life).expect("nothing fails");
            let files = files_below(&dir.path().join("engine/data"));
            codecs.extend(files.iter().map(|file| std::fs::read(file).expect("read")[10]));
            match rng.random_range(0..3) {
                0 => world.engine.flush_all().expect("flush"),
                1 => fs = fs.kill(),
                _ => {
                    fs.crash(rng.random());
                    fs = SimFs::new(dir.path());
                }
            }
        }
    }
    assert_eq!(codecs.len(), 2, "there were raw data files and compressed ones");
}

#[test]
fn scans_that_turn_round_give_each_key_its_own_value_rocksdb_13531() {
    let (world, mut run, mut rng) = (World::new(), Run::default(), StdRng::seed_from_u64(13531));
    let tree = run.open(&world, 1, EngineKind::Separated).expect("open");
    let mut moved_bytes = 0;
    for step in 1..120 {
        run.commit(&world, 1, &*tree, &random_changes(&mut rng, 0)).expect("commit");
        if step % 30 == 0 {
            moved_bytes += world.settle(1, &*tree);
        }
        wander(&*tree, &run.model(1), &mut rng);
    }
    assert!(moved_bytes > 0, "values lay in data files too");
}
