//! What a start finds after the log has failed or was torn, and what a start that fails leaves behind.

use crate::trees::crash::{Run, open_small, script, verify};
use crate::trees::space::Store;
use crate::trees::world::*;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use undb_engine::gc::Mended;
use undb_engine::tree::EngineKind;
use undb_engine::tree::Split;
use undb_engine::{EngineError, EngineOptions};
use undb_log::Log;
use undb_vfs::{Fault, Loss, OpKind, SimFs, copy_path};

const KIND: EngineKind = EngineKind::Separated;

/// The bytes of all files below a directory.
type Image = BTreeMap<PathBuf, Vec<u8>>;

fn image(dir: &Path) -> Image {
    files_below(dir).into_iter().map(|file| (file.clone(), std::fs::read(file).expect("read"))).collect()
}

fn restore(dir: &Path, image: &Image) {
    files_below(dir).iter().for_each(|file| std::fs::remove_file(file).expect("remove"));
    image.iter().for_each(|(file, bytes)| std::fs::write(file, bytes).expect("write"));
}

/// Leaves a store with files of every kind, as a power failure does.
fn crashed_store(root: &Path) -> Run {
    let (fs, mut run) = (SimFs::new(root), Run::default());
    let world = open_small(&fs, root).expect("open");
    script(&world, &mut run, KIND).expect("script");
    fs.crash(1);
    run
}

#[test]
fn an_open_that_fails_at_any_operation_loses_nothing_badger_1465() {
    let dir = fast_dir();
    let (run, before) = (crashed_store(dir.path()), image(dir.path()));
    for n in 0.. {
        let _case = Case(format!("operation {n}"));
        restore(dir.path(), &before);
        let (fs, passed) = (SimFs::new(dir.path()), Arc::new(AtomicU64::new(0)));
        let (disk, count) = (fs.clone(), Arc::clone(&passed));
        fs.watch(move |kind, _| {
            if count.fetch_add(1, Ordering::Relaxed) == n {
                disk.inject(Fault::unreadable().at(kind).times(1));
            }
        });
        drop(open_small(&fs, dir.path()));
        fs.heal();
        fs.crash(n);
        verify(dir.path(), &run, KIND, n).expect("recovers");
        if passed.load(Ordering::Relaxed) <= n {
            return;
        }
    }
}

/// A disk behind a network is away for some reads and comes back. What it did not give is no torn tail.
#[test]
fn reads_that_fail_for_a_while_do_not_make_a_start_cut_the_log_badger_1465() {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), options());
    for n in 0..9 {
        world.put(1, &*world.tree(1, KIND), &[change("a", noise(n, if n < 2 { 16_000 } else { 800 }))]);
    }
    fs.crash(1);
    let log_dir = dir.path().join("log");
    let before = image(&log_dir);
    for (first, reads) in (0..25).flat_map(|first| (1..24).map(move |reads| (first, reads))) {
        let _case = Case(format!("{reads} reads from the {first}th on"));
        restore(&log_dir, &before);
        let fs = SimFs::new(dir.path());
        fs.inject(Fault::unreadable().skip(first).times(reads));
        let open = || Log::open(Arc::new(fs.clone()), &log_dir, log_options());
        drop(open());
        fs.heal();
        let log = open().expect("opens");
        // What fails to the end cannot be told from a bad sector. Then the replica knows what it has lost.
        if !log.has_forgotten(group(1)) {
            assert_eq!(log.read(group(1), 1..10, usize::MAX).expect("read").len(), 9);
        }
    }
}

#[test]
fn a_store_without_manifest_or_index_is_refused_and_keeps_every_value_rocksdb_13884() {
    let dir = fast_dir();
    let (run, engine) = (crashed_store(dir.path()), dir.path().join("engine"));
    // Takes away what the crash has left over.
    drop(World::simulated(dir.path(), options()));
    let good = image(&engine);
    assert!(!files_below(&engine.join("data")).is_empty());
    for file in [engine.join("MANIFEST"), engine.join("index/INDEX")] {
        // Both copies: with another format, damaged, gone.
        for flipped in [Some(8), Some(22), None] {
            let mut bad = good.clone();
            for path in [copy_path(&file), file.clone()] {
                match flipped {
                    Some(at) => bad.get_mut(&path).expect("there")[at] ^= 8,
                    None => drop(bad.remove(&path)),
                }
            }
            restore(&engine, &bad);
            assert!(open_small(&SimFs::new(dir.path()), dir.path()).is_err());
            assert!(image(&engine) == bad, "{file:?}, {flipped:?}: files have changed");
        }
    }
    restore(&engine, &good);
    verify(dir.path(), &run, KIND, 0).expect("recovers");
}

/// Only what is called corrupt is fetched from a peer, so rot must not pass for a newer format.
#[test]
fn values_behind_any_rotten_byte_of_a_header_are_mended_to_the_model_rocksdb_13884() {
    let dir = fast_dir();
    let (run, before) = (crashed_store(dir.path()), image(dir.path()));
    for at in 0..40 {
        restore(dir.path(), &before);
        let (fs, world) = World::simulated(dir.path(), options());
        files_below(&dir.path().join("engine/data"))
            .iter()
            .for_each(|file| fs.flip(file, at, 4).expect("flip"));
        let tree = world.tree(1, KIND);
        world.replay(1, &*tree).expect("replay");
        let lost = run
            .model(1)
            .into_iter()
            .filter(|(key, _)| matches!(tree.get(key), Err(EngineError::Corrupt { .. })));
        let values: Vec<_> = lost
            .map(|(key, (version, value))| Mended { key: key.into(), version, value: value.into() })
            .collect();
        assert!(world.engine.mend(group(1), &values, 1).expect("mend") > 0, "byte {at}");
        world.settle(1, &*tree);
        assert_holds(&*tree, &run.model(1));
        world.check();
    }
}

#[test]
fn a_batch_of_which_some_blocks_reach_the_disk_is_there_whole_or_not_at_all_leveldb_251() {
    let mut seen = BTreeSet::new();
    for seed in 0..40 {
        let (dir, mut run) = (fast_dir(), Run::default());
        let (fs, world) = World::simulated(dir.path(), options());
        let tree = run.open(&world, 1, KIND).expect("open");
        let batch = |len| (0..8).map(|n| change(&format!("k{n}"), noise(n, len))).collect::<Vec<_>>();
        run.commit(&world, 1, &*tree, &batch(100)).expect("commit");
        fs.crash_at(fs.ops() + 1);
        run.commit(&world, 1, &*tree, &batch(1500)).expect_err("written, and not synced");
        let loss = fs.crash(seed);
        let (_, world) = World::simulated(dir.path(), options());
        let tree = world.tree(1, KIND);
        world.replay(1, &*tree).expect("replay");
        assert_holds(&*tree, &run.models[&1][if loss == Loss::Nothing { &2 } else { &1 }]);
        seen.insert(loss);
    }
    assert_eq!(seen.len(), 4, "{seen:?}");
}

#[test]
fn a_write_that_the_log_could_not_make_is_not_acknowledged_and_never_read_fjall_304() {
    // Those of frames, of a footer and of the next segment's beginning.
    for (error, nth) in (0..10).flat_map(|nth| [(ErrorKind::Other, nth), (ErrorKind::StorageFull, nth)]) {
        let (dir, mut run) = (fast_dir(), Run::default());
        let (fs, mut world) = World::simulated(dir.path(), options());
        let tree = run.open(&world, 1, KIND).expect("open");
        world.stays_full = error == ErrorKind::StorageFull;
        let times = if world.stays_full { u64::MAX } else { 1 };
        fs.inject(Fault::new(OpKind::Write, error).on(".seg").skip(nth).times(times));
        let acked =
            (0..=nth).find(|n| run.commit(&world, 1, &*tree, &[change("a", noise(*n, 7000))]).is_err());
        let model = &run.models[&1][&acked.expect("a caller hears of it")];
        drop((tree, world));
        let world = open_small(&fs.kill(), dir.path()).expect("open");
        let tree = world.tree(1, KIND);
        world.replay(1, &*tree).expect("replay");
        assert_holds(&*tree, model);
    }
}

/// Entries are applied that others have made durable while our own log could not. Then `last` happens, and the power fails.
fn with_log_behind(fault: Fault, last: impl Fn(&Store)) {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), options());
    let mut store = Store::new(world);
    store.put(0..3);
    let (durable, model) = (store.shard.flush().expect("flush"), store.model.clone());
    fs.inject(fault.on(".seg"));
    store.put(2..5);
    last(&store);
    assert_eq!(store.shard.durable(), durable);
    drop(store);
    fs.crash(1);
    let (_, world) = World::simulated(dir.path(), options());
    assert_eq!(world.tree(1, KIND).applied().log_id, durable);
    assert_holds(&*world.tree(1, KIND), &model);
    world.check();
}

#[test]
fn no_pointer_is_durable_before_its_value_badger_1954() {
    for fault in
        [Fault::new(OpKind::Sync, ErrorKind::Other), Fault::new(OpKind::Write, ErrorKind::StorageFull)]
    {
        with_log_behind(fault, |store| assert!(store.shard.flush().is_err()));
    }
}

#[test]
fn no_snapshot_install_split_drop_or_stop_puts_a_position_ahead_of_the_log_tikv_14437() {
    with_log_behind(Fault::new(OpKind::Write, ErrorKind::StorageFull), |Store { shard, world, .. }| {
        assert!(shard.tree().flushed_snapshot().is_err());
        assert!(world.tree(2, KIND).install(shard.applied(), &mut std::iter::empty()).is_err());
        let (heir, applied) = (world.tree(3, KIND), |_, _| (shard.applied(), shard.applied()));
        let system = &mut std::iter::empty();
        let split = Split { at: &"k00002".into(), heir: Some(&*heir), system, applied: &applied };
        assert!(shard.tree().split(split).and_then(|()| heir.flush()).is_err());
        world.engine.drop_tree(group(2)).expect("drop");
        assert!(world.engine.maintain().is_err() && world.engine.flush_all().is_err());
    });
}

#[test]
fn a_log_tail_of_many_memtables_is_applied_within_the_memory_of_two_fjall_276() {
    let (world, mut model) =
        (World::with(EngineOptions { memtable_bytes: 1 << 30, ..options() }), Model::new());
    for n in 0..300 {
        let changes = [change(&format!("k{n}"), noise(n, 2000))];
        step_model(&mut model, world.put(1, &*world.tree(1, EngineKind::Lsm), &changes), &changes);
    }
    let cap = options().memtable_bytes;
    assert!(world.engine.stats().memtable_bytes > 8 * cap);
    let world = world.reopen(options());
    let tree = world.tree(1, EngineKind::Lsm);
    assert_eq!(tree.applied().log_id, None);
    assert!(world.log.read_cached(group(1), 1..2, usize::MAX).is_none(), "the tail stays on the disk");
    for index in 1..=300 {
        world.apply(1, &*tree, index).expect("apply");
        let bytes = world.engine.stats().memtable_bytes;
        assert!(bytes < 2 * cap + cap / 4, "{bytes} bytes at entry {index}");
    }
    assert_holds(&*tree, &model);
}
