//! What happens in the midst of a job of garbage collection: deletes, drops, a flush that fails, a crash.

use crate::trees::crash::Run;
use crate::trees::space::Store;
use crate::trees::world::*;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::mpsc;
use undb_engine::command::{Command, Mutation, NewExpiry, Op};
use undb_engine::tree::EngineKind;
use undb_engine::{Engine, EngineOptions, GcReport};
use undb_vfs::{Fault, OpKind, SimFs};

const KIND: EngineKind = EngineKind::Separated;

/// A store whose first segments are a third full: the next step moves values.
fn with_garbage(root: &Path) -> (SimFs, Store) {
    let (fs, world) = World::simulated(root, options());
    let mut store = Store::new(world);
    store.put(0..60);
    store.put((0..60).filter(|n| n % 3 != 0));
    store.shard.flush().expect("flush");
    store.world.purge_to_durable(1, &**store.shard.tree()).expect("purge");
    (fs, store)
}

/// Does something when a job has copied its values and has swapped no pointer yet.
fn within_job(fs: &SimFs, engine: &Engine, meanwhile: impl FnOnce()) -> undb_engine::Result<GcReport> {
    let ((pause, paused), (resume, resumed)) = (mpsc::channel(), mpsc::channel::<()>());
    let once = parking_lot::Mutex::new(Some((pause, resumed)));
    fs.watch(move |kind, path| {
        let taken = once.lock().take_if(|_| kind == OpKind::SyncDir && path.ends_with("data"));
        if let Some((pause, resumed)) = taken {
            pause.send(()).expect("the test waits");
            resumed.recv().expect_err("ends with its sender");
        }
    });
    std::thread::scope(|scope| {
        let job = scope.spawn(|| {
            let report = engine.gc_step(1);
            fs.heal();
            report
        });
        paused.recv().expect("the step moves values");
        meanwhile();
        drop(resume);
        job.join().expect("no panic")
    })
}

fn for_all_keys(store: &Store, op: Op) -> Vec<Command> {
    store.model.keys().map(|key| Command::write(vec![Mutation::new(key.clone(), op.clone())])).collect()
}

#[test]
fn a_key_deleted_while_its_value_is_moved_stays_deleted_badger_2286() {
    for way in ["delete", "expiry", "range", "drop"] {
        let (dir, _case) = (fast_dir(), Case(way.into()));
        let (fs, store) = with_garbage(dir.path());
        let engine = &store.world.engine;
        let report = within_job(&fs, engine, || {
            let commands = match way {
                "delete" => for_all_keys(&store, Op::Delete),
                "expiry" => for_all_keys(&store, Op::SetExpiry(NewExpiry::TtlMs(5))),
                "range" => {
                    vec![Command::write(vec![Mutation::new("k", Op::DeleteRange { end: "l".into() })])]
                }
                _ => {
                    engine.drop_tree(group(1)).expect("drop");
                    return drop(store.world.tree(1, KIND));
                }
            };
            store.run(1, &commands);
            // Until a merge into the last level has left neither the entries nor their tombstones.
            let is_purged = (0..20).any(|_| {
                store.run(60_000, &[Command::sweep()]);
                store.shard.flush().expect("flush");
                while engine.maintain().expect("maintain") {}
                engine.stats().index_bytes < 400
            });
            assert!(is_purged, "{:?}", engine.stats());
        });
        let report = report.expect("gc");
        assert!(report.outdated_values > 0 && report.moved_values == 0, "{report:?}");
        assert_holds(&*store.world.tree(1, KIND), &Model::new());
        fs.crash(1);
        drop(store);
        let (_, world) = World::simulated(dir.path(), options());
        assert_holds(&*world.tree(1, KIND), &Model::new());
        world.check();
    }
}

/// Sessions get a new expiry at every use. If that undid their move, their files would be chosen for ever and never freed.
#[test]
fn a_value_that_gets_a_new_expiry_while_it_is_moved_keeps_it_and_frees_its_file_badger_1619() {
    let dir = fast_dir();
    let (fs, mut store) = with_garbage(dir.path());
    let (touches, mut version) = (for_all_keys(&store, Op::SetExpiry(NewExpiry::AtMs(9000))), 0);
    let report = within_job(&fs, &store.world.engine, || version = store.run(1, &touches)).expect("gc");
    assert!(report.outdated_values == 0 && !report.deleted.is_empty(), "{report:?}");
    for (key, record) in &mut store.model {
        assert_eq!(store.shard.tree().meta(key).expect("meta").expect("present").expire_at_ms, 9000);
        record.0 = version;
    }
    store.check();
}

#[test]
fn segments_are_deleted_only_after_the_flush_that_makes_them_dead_badger_1090() {
    // They are emptied by the job, or by the user.
    for overwritten in [0, 60] {
        let dir = fast_dir();
        let (fs, mut store) = with_garbage(dir.path());
        let flushed = store.model.clone();
        store.put(0..overwritten);
        fs.inject(Fault::new(OpKind::Create, ErrorKind::StorageFull).on(".tbl"));
        for now_ms in 0..2 {
            store.world.engine.gc_step(now_ms).expect_err("it wants a flush");
        }
        fs.crash(1);
        drop(store);
        let (_, world) = World::simulated(dir.path(), options());
        assert_holds(&*world.tree(1, KIND), &flushed);
        world.check();
    }
}

#[test]
fn the_name_of_a_data_file_is_durable_before_its_victims_go_titan_136() {
    for seed in 0..8 {
        let dir = fast_dir();
        let (fs, store) = with_garbage(dir.path());
        let report = store.world.engine.gc_step(1).expect("gc");
        assert!(report.moved_values > 0 && !report.deleted.is_empty(), "{report:?}");
        fs.crash(seed);
        let (_, world) = World::simulated(dir.path(), options());
        assert_holds(&*world.tree(1, KIND), &store.model);
        world.check();
    }
}

/// Shards 1 and 2 share segments full of garbage, between entries of shard 3 that are not purged. `work` lets the power fail at
/// its operation `n`. Then the store starts twice.
fn crash_in(work: impl Fn(&SimFs, &World, u64, &mut Run)) {
    let options = || EngineOptions { data_file_bytes: 4 << 10, ..options() };
    for n in 0.. {
        let (dir, mut run, _case) = (fast_dir(), Run::default(), Case(format!("operation {n}")));
        let (fs, world) = World::simulated(dir.path(), options());
        let trees = [1, 2, 3].map(|shard| run.open(&world, shard, KIND).expect("open"));
        for step in 0..24 {
            let shard = if step % 23 == 0 { 3 } else { 1 + step % 2 };
            let changes = [change(&format!("k{step}"), noise(step, 1000)), change("garbage", noise(0, 4000))];
            run.commit(&world, shard, &*trees[shard as usize - 1], &changes).expect("commit");
        }
        world.engine.flush_all().expect("flush");
        (1..=2).zip(trees).for_each(|(shard, tree)| world.purge_to_durable(shard, &*tree).expect("purge"));
        work(&fs, &world, n, &mut run);
        let crashed = fs.crashed();
        fs.crash(n);
        drop(world);
        for _ in 0..2 {
            let (_, world) = World::simulated(dir.path(), options());
            world.collect();
            world.check();
            let groups = world.engine.groups();
            for shard in (1..=3).filter(|shard| run.kept.contains(shard) || groups.contains(&group(*shard))) {
                assert_holds(&*world.tree(shard, KIND), &run.model(shard));
                assert_eq!(world.log.state(group(shard)).last, Some(log_id(run.acked[&shard])));
            }
            assert_eq!(world.log.read(group(3), 1..3, usize::MAX).expect("read").len(), 2);
        }
        if !crashed {
            assert!(n > 20, "only {n} operations");
            return;
        }
    }
}

#[test]
fn a_crash_between_the_outputs_or_the_victims_of_a_job_leaves_no_hole_raft_engine_288() {
    crash_in(|fs, world, n, _| {
        fs.crash_at(fs.ops() + n);
        let report = world.engine.gc_step(1);
        if !fs.crashed() {
            let (victims, outputs) =
                (report.expect("gc").deleted, files_below(&world.root.join("engine/data")));
            assert!(victims.len() > 1 && outputs.len() > 1, "{victims:?} became {outputs:?}");
        }
    });
}

#[test]
fn a_tree_dropped_while_its_values_are_moved_costs_no_other_whenever_the_power_fails_titan_168() {
    crash_in(|fs, world, n, run| {
        run.kept.retain(|shard| *shard != 2);
        let report = within_job(fs, &world.engine, || {
            fs.crash_at(fs.ops() + n);
            assert!(world.engine.drop_tree(group(2)).is_ok() || fs.crashed());
        });
        assert!(report.is_ok() || fs.crashed(), "{report:?}");
    });
}
