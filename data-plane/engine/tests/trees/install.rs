//! Snapshots that arrive while other work goes on, or do not arrive.

use crate::trees::crash::{make_device, open_on_device, open_small};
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
    let before = fs.used();
    let mut items = (0..24).map(|n| {
        let written = fs.used() - before;
        assert!(written + 1_000_000 > u64::from(n) * 300_000, "{written} bytes are written of {n} rows");
        row(n, 300_000)
    });
    tree.install(at(50), &mut items).expect("install");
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

/// Counts the flushes and the new index tables of an install.
fn flushes_and_tables(items: &mut dyn Iterator<Item = Result<Item>>) -> (usize, usize) {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), options());
    world.tree(1, EngineKind::Separated).install(at(50), items).expect("install");
    let files = files_below(&dir.path().join("engine/index"));
    let tables = files.iter().filter(|file| file.extension().is_some_and(|end| end == "tbl")).count();
    (fs.history().iter().filter(|op| op.contains("engine.flush.begin")).count(), tables)
}

#[test]
fn a_large_snapshot_bypasses_the_memtable_and_a_small_one_gets_no_table_of_its_own() {
    assert_eq!(flushes_and_tables(&mut (0..100).map(|n| row(n, 40))), (1, 1));
    // These are more than the memtable holds.
    let system = (0..20_000).map(|n| Ok(Item::System(format!("{n:08}").into(), noise(n, 40).into())));
    assert_eq!(flushes_and_tables(&mut system.chain((0..20_000).map(|n| row(n, 40)))), (1, 2));
}

#[test]
fn system_records_may_come_in_any_order_and_the_last_value_of_a_key_wins() {
    let world = World::new();
    let tree = world.tree(1, EngineKind::Separated);
    let system = |n: u32, value: &'static str| Ok(Item::System(format!("{n:08}").into(), value.into()));
    let sorted = (0..3_000).map(|n| system(n, "old"));
    let mixed = (0..1_000).flat_map(|n| [system(n * 7 % 1_000 * 2, "new"), row(n, 40)]);
    tree.install(at(50), &mut sorted.chain(mixed)).expect("install");
    drop(tree);
    let world = world.reopen(options());
    let tree = world.tree(1, EngineKind::Separated);
    let found = tree.scan_system(b"", None, usize::MAX).expect("scan");
    let expected = (0..3_000).map(|n| if n < 2_000 && n % 2 == 0 { "new" } else { "old" });
    assert!(found.iter().map(|(_, value)| &value[..]).eq(expected.map(str::as_bytes)));
    assert_eq!(read_all(tree.scan(&undb_types::KeyRange::all(), false, false).expect("scan")).len(), 1_000);
    world.check();
}

#[test]
fn rows_out_of_order_are_refused_and_change_nothing() {
    let world = World::new();
    let tree = world.tree(1, EngineKind::Separated);
    world.put(1, &*tree, &[change("old", "value")]);
    for wrong in [5, 999] {
        let mut items = (0..1_000).chain([wrong]).map(|n| row(n, 40));
        let error = tree.install(at(50), &mut items).expect_err("refused").to_string();
        assert!(error.contains("row 1001 is out of order"), "{error}");
        assert_eq!(tree.stats().keys, 1);
    }
    assert_eq!(world.engine.poisoned(), None);
    world.check();
}

#[test]
fn after_a_crash_in_a_large_install_there_is_one_whole_content_and_the_install_can_be_repeated() {
    const ROWS: u32 = 200;
    let install = |world: &World| -> Result<(), Failed> {
        let tree = world.engine.open_tree(group(1), EngineKind::Separated, THRESHOLD)?;
        Ok(tree.install(at(50), &mut (0..ROWS).map(|n| row(n, 30 + n as usize % 40)))?)
    };
    for is_on_device in [false, true] {
        for n in 0.. {
            let (dir, _case) = (fast_dir(), Case(format!("operation {n}, on a device: {is_on_device}")));
            make_device(dir.path(), 1);
            let open = |fs: &SimFs| match is_on_device {
                true => open_on_device(fs, dir.path()),
                false => open_small(fs, dir.path()),
            };
            let fs = SimFs::new(dir.path());
            let world = open(&fs).expect("open");
            world.tree(1, EngineKind::Separated);
            fs.crash_at(fs.ops() + n);
            let is_installed = install(&world).is_ok();
            drop(world);
            fs.crash(n);
            let world = open(&SimFs::new(dir.path())).expect("reopen");
            let keys = || world.tree(1, EngineKind::Separated).stats().keys;
            assert!(keys() == u64::from(ROWS) || (keys() == 0 && !is_installed));
            world.check();
            install(&world).expect("install");
            assert_eq!(keys(), u64::from(ROWS));
            world.check();
            if is_installed {
                assert!(n > 10, "only {n} crash points");
                break;
            }
        }
    }
}
