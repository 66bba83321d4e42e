//! Trees share one index, one memtable and one flush: each is whole all the same, whatever happens to the others.

use crate::trees::world::*;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use undb_engine::tree::{Applied, EngineKind, Item, RecordMeta, Row, Tree};
use undb_vfs::SimFs;

const KIND: EngineKind = EngineKind::Separated;

fn open(fs: &SimFs, root: &Path) -> World {
    World::open(Arc::new(fs.clone()), root, options()).expect("opens")
}

/// Writes so many entries to a tree.
fn write(world: &World, shard: u64, tree: &dyn Tree, model: &mut Model, entries: u64) {
    for n in 0..entries {
        let changes = [
            change(&format!("k{n:03}"), noise(shard * 1000 + n, 20 + n as usize % 3 * 100)),
            delete(&format!("k{:03}", n * 7 % 50)),
        ];
        step_model(model, world.put(shard, tree, &changes), &changes);
    }
}

/// Does `work` in a store with two flushed trees, and fails the power at each operation of it. `verify` sees what is left.
fn crash_within(work: impl Fn(&World, &dyn Tree), verify: impl Fn(&World, &Model)) {
    for n in 0.. {
        let dir = fast_dir();
        let fs = SimFs::new(dir.path());
        let world = open(&fs, dir.path());
        let mut models = [Model::new(), Model::new()];
        let trees = [1, 2].map(|shard| world.tree(shard, KIND));
        for (shard, (tree, model)) in (1..).zip(trees.iter().zip(&mut models)) {
            write(&world, shard, &**tree, model, 20);
        }
        world.engine.flush_all().expect("flush");
        fs.crash_at(fs.ops() + n);
        work(&world, &*trees[0]);
        let crashed = fs.crashed();
        drop((trees, world));
        fs.crash(n * 31 + 7);
        // What the first start does wrong may show only at the second.
        for _ in 0..2 {
            let world = open(&SimFs::new(dir.path()), dir.path());
            world.check();
            verify(&world, &models[0]);
            assert_holds(&*world.tree(2, KIND), &models[1]);
            world.engine.flush_all().expect("flush");
            while world.engine.maintain().expect("maintain") {}
            world.check();
        }
        if !crashed {
            assert!(n > 3, "only {n} operations");
            return;
        }
    }
}

#[test]
fn a_crash_in_a_flush_of_many_trees_has_all_of_them_before_or_after() {
    const TREES: u64 = 6;
    for n in 0.. {
        let dir = fast_dir();
        let fs = SimFs::new(dir.path());
        let world = open(&fs, dir.path());
        let trees: Vec<_> = (1..=TREES).map(|shard| (shard, world.tree(shard, KIND))).collect();
        let mut models = BTreeMap::<u64, Model>::new();
        for (shard, tree) in &trees {
            write(&world, *shard, &**tree, models.entry(*shard).or_default(), 5);
        }
        world.engine.flush_all().expect("flush");
        for (shard, tree) in &trees {
            write(&world, *shard, &**tree, models.entry(*shard).or_default(), 5);
        }
        fs.crash_at(fs.ops() + n);
        let flushed = world.engine.flush_all().is_ok();
        let crashed = fs.crashed();
        drop((trees, world));
        fs.crash(n * 31 + 7);
        let world = open(&SimFs::new(dir.path()), dir.path());
        // Before anything is applied again: counts and entries are of one moment.
        world.check();
        let mut positions = BTreeSet::new();
        for shard in 1..=TREES {
            let tree = world.tree(shard, KIND);
            positions.insert(tree.applied().log_id.map(|id| id.index));
            world.replay(shard, &*tree).expect("replay");
            assert_holds(&*tree, &models[&shard]);
        }
        let expected = if flushed { vec![[Some(10)]] } else { vec![[Some(5)], [Some(10)]] };
        assert!(expected.iter().any(|all| positions.iter().eq(all)), "operation {n}: {positions:?}");
        if !crashed {
            return;
        }
    }
}

#[test]
fn a_crash_in_a_drop_leaves_the_tree_or_nothing_of_it_fjall_241() {
    crash_within(
        |world, _| {
            let _cut_short = world.engine.drop_tree(group(1)).and_then(|()| world.engine.flush_all());
        },
        |world, model| {
            let was_dropped = !world.engine.groups().contains(&group(1));
            let empty = Model::new();
            assert_holds(&*world.tree(1, KIND), if was_dropped { &empty } else { model });
            if was_dropped {
                world.engine.drop_tree(group(1)).expect("drop");
            }
        },
    );
}

#[test]
fn a_crash_in_an_install_leaves_the_old_content_or_the_new() {
    let rows = || {
        (0..40u64).map(|n| {
            let value = Some(noise(n, 100).into());
            Ok(Item::Row(Row { key: format!("new{n:02}").into(), meta: RecordMeta::default(), value }))
        })
    };
    let new: Model = (0..40u64).map(|n| (format!("new{n:02}").into_bytes(), (0, noise(n, 100)))).collect();
    crash_within(
        |world, tree| {
            let applied = Applied { log_id: Some(log_id(50)), ..Applied::default() };
            let _cut_short = tree.install(applied, &mut rows()).and_then(|()| world.engine.flush_all());
        },
        |world, old| {
            let tree = world.tree(1, KIND);
            let is_new = tree.applied().log_id == Some(log_id(50));
            assert_holds(&*tree, if is_new { &new } else { old });
        },
    );
}

#[test]
fn a_crash_while_a_tree_is_emptied_leaves_all_of_it_or_nothing_fjall_241() {
    let is_done = std::cell::Cell::new(false);
    crash_within(
        |world, tree| {
            let applied = Applied { log_id: Some(log_id(50)), ..Applied::default() };
            is_done.set(tree.install(applied, &mut std::iter::empty()).is_ok());
            let _cut_short = world.engine.flush_all();
        },
        |world, old| {
            let (tree, empty) = (world.tree(1, KIND), Model::new());
            let is_empty = is_done.get() || tree.applied().log_id == Some(log_id(50));
            assert_holds(&*tree, if is_empty { &empty } else { old });
        },
    );
}

#[test]
fn a_new_replica_sees_nothing_of_a_former_one() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let world = open(&fs, dir.path());
    let tree = world.tree(1, KIND);
    write(&world, 1, &*tree, &mut Model::new(), 20);
    tree.flush().expect("flush");
    // What it has in the index is deleted in memory only.
    world.engine.drop_tree(group(1)).expect("drop");
    drop((tree, world));
    fs.crash(1);
    for _ in 0..3 {
        let fs = SimFs::new(dir.path());
        let world = open(&fs, dir.path());
        let tree = world.tree(1, KIND);
        assert_holds(&*tree, &Model::new());
        assert_eq!(tree.applied(), Applied::default());
        drop((tree, world));
        fs.crash(1);
    }
}

#[test]
fn trees_that_are_written_side_by_side_are_whole_in_every_flush() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let world = open(&fs, dir.path());
    let done = AtomicBool::new(false);
    let models: Vec<Model> = std::thread::scope(|scope| {
        let (world, done) = (&world, &done);
        let writers: Vec<_> = (1..=4u64)
            .map(|shard| {
                scope.spawn(move || {
                    let (tree, mut model) = (world.tree(shard, KIND), Model::new());
                    write(world, shard, &*tree, &mut model, 150);
                    model
                })
            })
            .collect();
        scope.spawn(move || {
            while !done.load(Ordering::Relaxed) {
                world.engine.flush_all().expect("flush");
                world.engine.maintain().expect("maintain");
            }
        });
        let models = writers.into_iter().map(|writer| writer.join()).collect::<Vec<_>>();
        done.store(true, Ordering::Relaxed);
        models.into_iter().map(|model| model.expect("no panic")).collect()
    });
    drop(world);
    fs.crash(3);
    let world = open(&SimFs::new(dir.path()), dir.path());
    world.check();
    for (shard, model) in (1..).zip(&models) {
        let tree = world.tree(shard, KIND);
        world.replay(shard, &*tree).expect("replay");
        assert_holds(&*tree, model);
    }
    world.check();
}
