//! Very many files, and very large ones.

use crate::trees::world::*;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::sync::Arc;
use undb_engine::EngineOptions;
use undb_engine::tree::{EngineKind, Item};
use undb_log::LogOptions;
use undb_vfs::OsFs;

const KIND: EngineKind = EngineKind::Separated;

#[test]
#[cfg(target_os = "linux")]
fn of_very_many_files_only_so_many_are_open_rocksdb_457() {
    many_files(if is_long() { 10_000 } else { 200 });
}

/// So many segments and as many data files, with one value each.
#[cfg(target_os = "linux")]
fn many_files(count: usize) {
    let (dir, mut model) = (fast_dir(), Model::new());
    let open = || {
        let log = LogOptions { segment_bytes: 16 << 10, open_files_max: 32, ..log_options() };
        let options = EngineOptions { data_file_bytes: 1, data_files_open_max: 32, ..options() };
        World::open_with(Arc::new(OsFs::default()), dir.path(), options, log).expect("open")
    };
    let read_and_count = |world: &World, model: &Model| {
        for (shard, part) in [(1, "log"), (2, "engine/data")] {
            let tree = world.tree(shard, KIND);
            assert!(model.iter().all(|(key, (_, value))| {
                tree.get(key).expect("get").and_then(|row| row.value).is_some_and(|read| read == *value)
            }));
            let (part, descriptors) =
                (dir.path().join(part), std::fs::read_dir("/proc/self/fd").expect("list"));
            let files = descriptors.filter_map(|entry| entry.ok()?.path().read_link().ok());
            let open = files.filter(|file| file.starts_with(&part)).count();
            assert!(files_below(&part).len() >= count && (1..40).contains(&open), "{open} open in {part:?}");
        }
    };
    let world = open();
    for n in 0..count {
        let changes = [change(&format!("k{n}"), noise(n as u64, 8200))];
        step_model(&mut model, world.put(1, &*world.tree(1, KIND), &changes), &changes);
    }
    let snapshot = world.tree(1, KIND).flushed_snapshot().expect("snapshot");
    world
        .tree(2, KIND)
        .install(snapshot.applied(), &mut snapshot.rows(None).expect("rows").map(|row| row.map(Item::Row)))
        .expect("install");
    read_and_count(&world, &model);
    drop((snapshot, world));
    read_and_count(&open(), &model);
}

#[test]
fn a_store_does_not_grow_with_overwrites_and_restarts_badger_600_redb_934() {
    match is_long() {
        // Offsets and sizes beyond 4 GiB.
        true => overwrite_and_restart(tempfile::tempdir().expect("dir").path(), 16 << 20),
        false => overwrite_and_restart(fast_dir().path(), 4 << 10),
    }
}

/// All values go into one segment first. Then they are overwritten three times, in small segments.
fn overwrite_and_restart(root: &Path, value_bytes: u64) {
    const KEYS: u64 = 270;
    let (mut rng, mut versions) = (rand::rngs::StdRng::seed_from_u64(934), [0u64; KEYS as usize]);
    let bytes = noise(1, (value_bytes + 4 * KEYS) as usize);
    let value = |version: u64| &bytes[version as usize..][..value_bytes as usize];
    for life in 0..4 {
        let segment_bytes = value_bytes * if life == 0 { 2 * KEYS } else { 5 };
        let options = EngineOptions {
            data_file_bytes: 4 * value_bytes,
            relocate_bytes_max: 16 * value_bytes,
            ..options()
        };
        let log = LogOptions { segment_bytes, ..log_options() };
        let world = World::open_with(Arc::new(OsFs::default()), root, options, log).expect("open");
        let tree = world.tree(1, KIND);
        world.replay(1, &*tree).expect("replay");
        for step in 1..=KEYS {
            let n = if life == 0 { step - 1 } else { rng.random_range(0..KEYS) };
            versions[n as usize] =
                world.put(1, &*tree, &[change(&format!("k{n}"), value(life * KEYS + step))]);
            if life > 0 && step % 30 == 0 {
                world.settle(1, &*tree);
                while world.engine.maintain().expect("maintain") {}
                let amplification = bytes_below(root) as f64 / (KEYS * value_bytes) as f64;
                assert!(amplification < 1.6, "{amplification} in life {life}");
            }
        }
        assert!(life > 0 || world.log.segments().len() == 1);
        for (n, version) in versions.iter().enumerate() {
            let row = tree.get(format!("k{n}").as_bytes()).expect("get").expect("present");
            assert!(row.value.as_deref() == Some(value(*version)), "key {n} in life {life}");
        }
    }
}
