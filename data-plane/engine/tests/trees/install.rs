//! Snapshots that arrive while other work goes on, or do not arrive.

use crate::trees::world::*;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use undb_engine::tree::{Applied, EngineKind, Item, RecordMeta, Row, Tree};
use undb_engine::{EngineError, EngineOptions, Result};
use undb_vfs::{Fault, OpKind, SimFs};

fn row(n: u32, value_len: usize) -> Result<Item> {
    let value = Some(noise(n.into(), value_len).into());
    Ok(Item::Row(Row { key: format!("{n:08}").into(), meta: RecordMeta::default(), value }))
}

fn at(index: u64) -> Applied {
    Applied { log_id: Some(log_id(index)), ..Applied::default() }
}

fn data_files(world: &World) -> usize {
    world.fs.list(&world.root.join("engine/data")).expect("list").len()
}

/// What can be read in the common index, of whomever it is.
fn pairs_in_index(world: &World) -> usize {
    let caches = undb_index::IndexShared::new(1 << 20, 16);
    let dir = world.root.join("engine/index");
    let index = undb_index::Index::open(Arc::clone(&world.fs), &dir, &caches, Default::default());
    index.expect("opens").range(Bound::Unbounded, Bound::Unbounded).count()
}

#[test]
fn values_of_an_installed_snapshot_survive_garbage_collection_beside_it() {
    const INSTALLS: u64 = 60;
    let world = World::new();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    world.engine.gc_step(1).expect("gc");
                }
            });
        }
        let installing: Vec<_> = (1..=4u64)
            .map(|shard| {
                let tree = world.tree(shard, EngineKind::Separated);
                scope.spawn(move || {
                    for index in 1..=INSTALLS {
                        tree.install(at(index), &mut (0..2).map(|n| row(n, 100)))?;
                        for n in 0..2 {
                            tree.get(format!("{n:08}").as_bytes())?;
                        }
                    }
                    Ok::<(), EngineError>(())
                })
            })
            .collect();
        let results: Vec<_> = installing.into_iter().map(|thread| thread.join()).collect();
        done.store(true, Ordering::Relaxed);
        for result in results {
            result.expect("no panic").expect("every value can be read");
        }
    });
    world.check();
}

#[test]
fn a_snapshot_that_breaks_off_leaves_nothing_on_disk() {
    for kind in [EngineKind::Separated, EngineKind::Lsm, EngineKind::Sled] {
        let world = World::new();
        let tree = world.tree(1, kind);
        world.put(1, &*tree, &[change("old", noise(3, 500))]);
        world.engine.flush_all().expect("flush");
        let trees = || world.fs.list(&world.root.join("engine/trees")).expect("list").len();
        let before = (data_files(&world), trees(), pairs_in_index(&world));
        for _ in 0..3 {
            let lost = || Err(EngineError::Log("connection lost".into()));
            // More than is written at once.
            let mut items = (0..600).map(|n| if n == 500 { lost() } else { row(n, 3_000) });
            assert!(tree.install(at(50), &mut items).is_err());
            world.engine.maintain().expect("maintain");
            world.engine.flush_all().expect("flush");
            assert_eq!((data_files(&world), trees(), pairs_in_index(&world)), before, "{}", kind.name());
        }
        assert!(tree.get(b"old").expect("get").is_some());
        world.check();
    }
}

#[test]
fn a_switch_that_may_have_happened_deletes_neither_content() {
    let open = |fs: &SimFs, dir: &std::path::Path| {
        let world = World::open(Arc::new(fs.clone()), dir, options()).expect("open");
        let tree = world.tree(1, EngineKind::Separated);
        world.put(1, &*tree, &[change("old", noise(3, 500))]);
        tree.flush().expect("flush");
        (world, tree)
    };
    let install = |tree: &dyn Tree| tree.install(at(50), &mut (0..100).map(|n| row(n, 300)));
    // The last sync of a directory is that of the manifest's name.
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let (world, tree) = open(&fs, dir.path());
    let before = fs.ops() as usize;
    install(&*tree).expect("install");
    let is_sync = |op: &&String| op.contains("SyncDir") && op.contains("engine");
    let syncs = fs.history()[before..].iter().filter(is_sync).count() as u64;
    drop((tree, world));
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let (world, tree) = open(&fs, dir.path());
    let fault = Fault::new(OpKind::SyncDir, std::io::ErrorKind::StorageFull);
    fs.inject(fault.on("engine").skip(syncs - 1).times(1));
    let before = fs.ops();
    let failed = install(&*tree);
    assert!(failed.is_err() && world.engine.poisoned().is_some(), "{:#?}", &fs.history()[before as usize..]);
    assert!(world.engine.maintain().is_err());
    drop((tree, world));
    let world = World::open(Arc::new(fs), dir.path(), options()).expect("reopen");
    assert!(world.engine.damaged().is_empty());
    let tree = world.tree(1, EngineKind::Separated);
    assert!(tree.get(b"old").expect("get").is_some() != tree.get(b"00000001").expect("get").is_some());
    world.check();
}

#[test]
fn large_values_of_a_snapshot_are_written_a_few_at_a_time() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let world = World::open(Arc::new(fs.clone()), dir.path(), options()).expect("open");
    let tree = world.tree(1, EngineKind::Lsm);
    tree.install(at(50), &mut (0..24).map(|n| row(n, 300_000))).expect("install");
    let flushes = fs.history().iter().filter(|op| op.contains("engine.flush.begin")).count();
    assert!(flushes >= 5, "{flushes} flushes of 7 MB");
    assert_eq!(tree.stats().keys, 24);
}

#[test]
fn a_read_of_several_keys_ends_although_the_tree_is_replaced_under_it() {
    // Tables are opened again and again, so that a missing one is noticed.
    let world = World::with(EngineOptions { index_files_open_max: 1, ..options() });
    let tree = world.tree(1, EngineKind::Lsm);
    let keys = [0, 1, 2, 3, 4, 5].map(|n| format!("k{n}"));
    for key in &keys {
        world.put(1, &*tree, &[change(key, noise(1, 100))]);
        tree.flush().expect("flush");
    }
    let mut is_replaced = false;
    let wants = &mut |_: &RecordMeta| {
        if !is_replaced {
            tree.install(at(50), &mut (0..2).map(|n| row(n, 100))).expect("install");
            world.engine.maintain().expect("maintain");
            is_replaced = true;
        }
        true
    };
    let rows = tree.get_all(&keys.map(bytes::Bytes::from), wants).expect("all tables are there");
    assert!(rows.iter().all(Option::is_some));
    world.engine.flush_all().expect("flush");
    // Two rows, and what the tree reflects.
    assert_eq!(pairs_in_index(&world), 3, "the old content goes with its last reader");
}

#[test]
fn a_snapshot_for_a_tree_that_panicked_meanwhile_is_there_after_a_restart() {
    let world = World::new();
    let tree = world.tree(1, EngineKind::Separated);
    let mut items = (0..10).map(|n| {
        if n == 5 {
            world.engine.abandon(group(1));
        }
        row(n, 100)
    });
    tree.install(at(50), &mut items).expect("install");
    drop((items, tree));
    world.engine.flush_all().expect("flush");
    let world = world.reopen(options());
    assert_eq!(world.tree(1, EngineKind::Separated).stats().keys, 10);
    world.check();
}

#[test]
fn a_snapshot_for_a_tree_that_was_dropped_meanwhile_leaves_nothing() {
    let world = World::new();
    let tree = world.tree(1, EngineKind::Separated);
    let mut items = (0..10).map(|n| {
        if n == 5 {
            world.engine.drop_tree(group(1)).expect("drop");
        }
        row(n, 100)
    });
    assert!(matches!(tree.install(at(50), &mut items), Err(EngineError::Gone(_))));
    drop((items, tree));
    world.engine.flush_all().expect("flush");
    assert_eq!(pairs_in_index(&world), 0);
    world.collect();
    assert_eq!(data_files(&world), 0);
    world.check();
}

#[test]
fn a_snapshot_for_a_dropped_tree_does_not_replace_the_tree_that_took_its_place() {
    for kind in [EngineKind::Separated, EngineKind::Sled] {
        let world = World::new();
        let former = world.tree(1, kind);
        let mut items = (0..10).map(|n| {
            if n == 5 {
                world.engine.drop_tree(group(1)).expect("drop");
                let tree = world.tree(1, kind);
                world.put(1, &*tree, &[change("new", "value")]);
                tree.flush().expect("flush");
            }
            row(n, 100)
        });
        assert!(matches!(former.install(at(50), &mut items), Err(EngineError::Gone(_))));
        drop((items, former));
        let world = world.reopen(options());
        let tree = world.tree(1, kind);
        assert_eq!((tree.stats().keys, tree.applied().log_id), (1, Some(log_id(1))));
        assert!(tree.get(b"new").expect("get").is_some());
        world.check();
    }
}
