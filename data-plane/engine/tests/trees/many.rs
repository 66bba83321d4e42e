//! What a tree costs among a thousand: no syncs and no memory of its own.

use crate::trees::world::*;
use bytes::Bytes;
use std::sync::Arc;
use undb_engine::EngineOptions;
use undb_engine::tree::{EngineKind, Tree, TreeBatch};
use undb_log::Entry;
use undb_vfs::OpKind;

const KIND: EngineKind = EngineKind::Separated;

/// Trees 1 to `count`, asked for by 50 threads as a store does.
fn trees(world: &World, count: u64) -> Vec<Arc<dyn Tree>> {
    std::thread::scope(|scope| {
        for first in 1..=50 {
            scope.spawn(move || (first..=count).step_by(50).for_each(|shard| drop(world.tree(shard, KIND))));
        }
    });
    (1..=count).map(|shard| world.tree(shard, KIND)).collect()
}

/// One entry for each tree; `after` is called behind each apply.
fn write_all(world: &World, trees: &[Arc<dyn Tree>], index: u64, mut after: impl FnMut()) {
    for shard in 1..=trees.len() as u64 {
        let payload = encode(&[change(&format!("k{index}"), noise(shard, 50))]);
        world.log.append(group(shard), vec![Entry { id: log_id(index), kind: 0, payload }], Box::new(drop));
    }
    world.log.flush().expect("synced");
    for (shard, tree) in (1..).zip(trees) {
        world.apply(shard, &**tree, index).expect("applies");
        after();
    }
}

#[test]
fn memtables_keep_their_budget_under_a_thousand_evenly_written_trees_without_any_upkeep() {
    const BUDGET: u64 = 256 << 10;
    let world = World::with(EngineOptions { memtable_bytes: BUDGET, ..options() });
    let (trees, mut most) = (trees(&world, 1000), 0);
    for index in 1..=8 {
        write_all(&world, &trees, index, || most = most.max(world.engine.stats().memtable_bytes));
    }
    assert!((BUDGET..2 * BUDGET + 1024).contains(&most), "{most} bytes");
    assert!(trees.iter().all(|tree| tree.durable() >= Some(log_id(6)) && tree.stats().keys == 8));
}

#[test]
fn after_a_kill_trees_open_apply_again_give_snapshots_and_idle_without_writing_anything() {
    let dir = fast_dir();
    let options = EngineOptions { memtable_bytes: 8 << 20, ..options() };
    let (fs, world) = World::simulated(dir.path(), options.clone());
    let before = trees(&world, 100);
    write_all(&world, &before, 1, || {});
    world.engine.flush_all().expect("flush");
    write_all(&world, &before, 2, || {});
    let fs = fs.kill();
    drop((before, world));
    let world = World::open(Arc::new(fs.clone()), dir.path(), options).expect("opens");
    let ops = fs.ops();
    for (shard, tree) in (1..).zip(trees(&world, 100)) {
        assert_eq!(world.replay(shard, &*tree).expect("applies again"), 2);
        let snapshot = tree.snapshot().expect("snapshot");
        assert_eq!(snapshot.applied().log_id, Some(log_id(1)));
    }
    assert!(!world.engine.gc_step(1).expect("gc").has_more());
    assert_eq!(fs.ops(), ops, "{:?}", &fs.history()[ops as usize..]);
}

#[test]
fn a_snapshot_shows_the_last_flush_whatever_was_written_collected_and_merged_since() {
    let world = World::with(EngineOptions { memtable_bytes: 8 << 20, ..options() });
    let (tree, mut model) = (world.tree(1, KIND), Model::new());
    let write = |model: &mut Model, seed: u64| {
        for n in 0..100 {
            let key = format!("k{n}");
            let changes = [if n % 7 == seed % 7 { delete(&key) } else { change(&key, noise(seed, 1000)) }];
            step_model(model, world.put(1, &*tree, &changes), &changes);
        }
    };
    write(&mut model, 0);
    tree.flush().expect("flush");
    let flushed = model.clone();
    write(&mut model, 1);
    let snapshot = tree.snapshot().expect("snapshot");
    for seed in 2..10 {
        write(&mut model, seed);
        world.settle(1, &*tree);
        while world.engine.maintain().expect("upkeep") {}
    }
    assert_eq!(
        (snapshot.applied().log_id, snapshot.applied().state),
        (Some(log_id(100)), "state 100".into())
    );
    assert_eq!(snapshot.system(None, 9).expect("records"), [("last".into(), "100".into())]);
    assert!(read_all(snapshot.rows(None).expect("rows")) == flushed);
    assert_holds(&*tree, &model);
}

#[test]
fn a_snapshot_that_meets_rot_in_a_value_that_was_overwritten_is_followed_by_one_that_does_not() {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), options());
    let tree = world.tree(1, KIND);
    let at = world.log.locate(group(1), world.put(1, &*tree, &[change("a", noise(1, 500))])).expect("there");
    tree.flush().expect("flush");
    world.put(1, &*tree, &[change("a", noise(2, 500))]);
    fs.flip(&dir.path().join(format!("log/{:016}.seg", at.segment)), at.offset + 100, 1).expect("flip");
    let is_whole = || tree.snapshot().expect("snapshot").rows(None).expect("rows").all(|row| row.is_ok());
    assert!(!is_whole());
    world.engine.maintain().expect("upkeep");
    assert!(is_whole());
}

#[test]
fn trees_that_are_created_together_share_writes_of_the_manifest() {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), options());
    // A disk takes longer than it takes the others to ask.
    fs.watch(|kind, _| (0..200).filter(|_| kind == OpKind::Sync).for_each(|_| std::thread::yield_now()));
    drop(trees(&world, 200));
    let writes = fs.history().iter().filter(|op| op.contains("Rename") && op.ends_with("MANIFEST")).count();
    assert!(writes < 150, "{writes} writes");
    fs.heal();
    assert_eq!(world.reopen(options()).engine.groups().len(), 200);
}

#[test]
fn a_system_record_never_goes_back_while_others_flush_and_read() {
    let world = World::new();
    let tree = world.tree(1, KIND);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for n in 0..3000u32 {
                let value = Some(Bytes::from(n.to_string()));
                let system = [("n".into(), value.clone())].into_iter().collect();
                tree.write(TreeBatch { system, ..TreeBatch::default() }).expect("write");
                if n % 3 == 0 {
                    assert_eq!(tree.system(b"n").expect("read"), value);
                }
            }
        });
        for round in (0..).take_while(|_| !writer.is_finished()) {
            tree.system(b"n").expect("read");
            if round % 200 == 0 {
                tree.flush().expect("flush");
            }
        }
    });
    tree.flush().expect("flush");
    assert_eq!(world.engine.stats().memtable_bytes, 0);
    assert_eq!(
        tree.snapshot().expect("snapshot").system(None, 9).expect("read"),
        [("n".into(), "2999".into())]
    );
}
