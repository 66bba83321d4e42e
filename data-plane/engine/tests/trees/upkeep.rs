//! Background work, what happens where it does not keep up, and what a start costs.

use crate::trees::world::*;
use std::sync::Arc;
use undb_engine::tree::EngineKind;
use undb_engine::{EngineError, EngineOptions};
use undb_vfs::{Fault, OpKind, SimFs};

#[test]
fn many_trees_keep_to_their_memory_together_and_one_flush_is_enough_for_all() {
    const TREES: u64 = 20;
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let world = World::open(Arc::new(fs.clone()), dir.path(), options()).expect("open");
    let trees: Vec<_> = (1..=TREES).map(|shard| (shard, world.tree(shard, EngineKind::Lsm))).collect();
    for (shard, tree) in &trees {
        world.put(*shard, &**tree, &[change("a", noise(*shard, 4_000))]);
    }
    assert!(world.engine.stats().memtable_bytes > options().memtable_bytes);
    let flushes = || fs.history().iter().filter(|op| op.contains("engine.flush.begin")).count();
    world.engine.maintain().expect("maintain");
    assert_eq!((world.engine.stats().memtable_bytes, flushes()), (0, 1));
    for (shard, tree) in &trees {
        assert_eq!(tree.durable(), Some(log_id(1)));
        tree.flush().expect("nothing to do");
        world.purge_to_durable(*shard, &**tree).expect("purge");
    }
    assert_eq!(flushes(), 1);
}

#[test]
fn a_dropped_tree_gives_its_space_back_although_nobody_writes() {
    let world = World::new();
    let trees = [1, 2].map(|shard| world.tree(shard, EngineKind::Lsm));
    for (shard, tree) in (1..).zip(&trees) {
        for n in 0..50 {
            world.put(shard, &**tree, &[change(&format!("k{n}"), noise(n, 4_000))]);
        }
        tree.flush().expect("flush");
    }
    let full = world.engine.stats().index_bytes;
    world.engine.drop_tree(group(1)).expect("drop");
    drop(trees);
    while world.engine.maintain().expect("maintain") {}
    let left = world.engine.stats().index_bytes;
    assert!(left < full * 2 / 3, "{left} of {full} bytes");
    assert_eq!(world.tree(2, EngineKind::Lsm).stats().keys, 50);
}

#[test]
fn a_dropped_tree_gives_its_space_back_after_the_disk_was_full() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let world = World::open(Arc::new(fs.clone()), dir.path(), options()).expect("open");
    let tree = world.tree(1, EngineKind::Lsm);
    for n in 0..50 {
        world.put(1, &*tree, &[change(&format!("k{n}"), noise(n, 4_000))]);
    }
    tree.flush().expect("flush");
    drop(tree);
    world.engine.drop_tree(group(1)).expect("drop");
    fs.inject(Fault::new(OpKind::Write, std::io::ErrorKind::StorageFull).on(".tbl"));
    assert!(matches!(world.engine.maintain(), Err(EngineError::DiskFull { .. })));
    fs.heal();
    while world.engine.maintain().expect("maintain") {}
    let left = world.engine.stats().index_bytes;
    assert!(left < 10_000, "{left} bytes");
}

#[test]
fn writers_merge_runs_that_nobody_else_does() {
    let world = World::new();
    let tree = world.tree(1, EngineKind::Lsm);
    for n in 0..400 {
        world.put(1, &*tree, &[change(&format!("k{n}"), noise(n, 100))]);
        tree.flush().expect("flush");
    }
    let files = world.fs.list(&world.root.join("engine/index")).expect("its tables").len();
    assert!(files < 150, "{files} files");
}

#[test]
fn a_merge_that_finds_no_file_descriptor_waits_for_one() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let options = EngineOptions { index_files_open_max: 1, ..options() };
    let world = World::open(Arc::new(fs.clone()), dir.path(), options).expect("open");
    let tree = world.tree(1, EngineKind::Lsm);
    for n in 0..6 {
        world.put(1, &*tree, &[change(&format!("k{n}"), noise(n, 100))]);
        tree.flush().expect("flush");
    }
    fs.inject(Fault::no_descriptors().on(".tbl"));
    assert!(!world.engine.maintain().expect("no failure"));
    assert_eq!(world.engine.poisoned(), None);
    fs.heal();
    assert!(world.engine.maintain().expect("maintain"), "the merge is still to do");
    assert_eq!(tree.stats().keys, 6);
}

#[test]
fn a_writer_merges_for_what_it_writes_and_not_at_every_write() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let options = EngineOptions { memtable_bytes: 800 << 10, ..options() };
    let world = World::open(Arc::new(fs.clone()), dir.path(), options).expect("open");
    let tree = world.tree(1, EngineKind::Lsm);
    let merges = || fs.history().iter().filter(|op| op.contains("engine.compact.begin")).count();
    for n in 0..60 {
        world.put(1, &*tree, &[change(&format!("k{n}"), noise(n, 100))]);
        tree.flush().expect("flush");
    }
    assert_eq!(merges(), 0, "a few small writes had to merge");
    for n in 0..20 {
        world.put(1, &*tree, &[change(&format!("k{n}"), noise(n, 8_000))]);
    }
    assert_eq!(merges(), 1);
}

#[test]
fn a_start_with_many_trees_changes_no_more_files_than_one_with_few() {
    let start = |trees: u64| {
        let dir = fast_dir();
        let fs = SimFs::new(dir.path());
        let world = World::open(Arc::new(fs.clone()), dir.path(), options()).expect("open");
        for shard in 1..=trees {
            let tree = world.tree(shard, EngineKind::Separated);
            world.put(shard, &*tree, &[change("a", noise(shard, 100))]);
        }
        world.engine.flush_all().expect("flush");
        let World { log, engine, .. } = world;
        drop(engine);
        log.close();
        let log = undb_log::Log::open(Arc::new(fs.clone()), &dir.path().join("log"), log_options());
        let (log, before) = (log.expect("log"), fs.ops() as usize);
        let (files, engine_dir) = (Arc::new(fs.clone()), dir.path().join("engine"));
        let engine = undb_engine::Engine::open(files, &engine_dir, log.clone(), options()).expect("reopen");
        assert_eq!(engine.groups().len() as u64, trees);
        let history = fs.history();
        history[before..].iter().filter(|op| op.contains("/engine")).count()
    };
    assert_eq!(start(3), start(60));
}
