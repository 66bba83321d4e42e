//! Plans that look only at what has changed, beside plans that look at everything.

use crate::world::run::Run;
use undb_meta::plan::{Action, Agenda, Heard, Observations, Task, is_stale, plan};
use undb_proto::v1::{self, StoreState};

/// A plan for what has changed leaves nothing out. Balance is apart: it takes turns.
fn assert_agrees(run: &Run, agenda: &mut Agenda) {
    let is_due = |task: &&Task| !matches!(task.action, Action::TransferLeader { .. } | Action::Balance(_));
    let whole = plan(&run.state, &run.seen, &run.settings, run.now());
    let tasks = agenda.plan(&run.state, &run.seen, &run.settings, run.now()).tasks;
    assert_eq!(Vec::from_iter(tasks.iter().filter(is_due)), Vec::from_iter(whole.iter().filter(is_due)));
}

/// Seconds in which groups sleep: a report changes only when something happens to its group.
fn pass(run: &mut Run, agenda: &mut Agenda, seconds: u64) {
    for _ in 0..seconds {
        run.now_ms += 1000;
        run.world.groups.values_mut().for_each(|group| group.last_index = 0);
        run.world.tick();
        for id in Vec::from_iter(run.world.stores.iter().filter(|(_, store)| store.up).map(|(id, _)| *id)) {
            run.seen.note_report(id, run.now_ms, run.settings.disconnected_ms, run.world.reports(id));
        }
        assert_agrees(run, agenda);
        plan(&run.state, &run.seen, &run.settings, run.now()).into_iter().for_each(|task| run.execute(task));
    }
}

/// More shards than the sweep comes past in a second.
#[test]
fn a_plan_for_what_has_changed_finds_what_a_plan_for_everything_does() {
    let (mut run, mut agenda) = (Run::new(1), Agenda::default());
    (run.settings.down_ms, run.settings.moves_per_store_max) = (22_000, 16);
    run.settings.balance_moves_per_store_max = 0;
    let stores: Vec<u64> = (0..12).map(|_| run.add_store()).collect();
    (0..4).for_each(|n| run.create_table(&format!("t{n}"), 33));
    pass(&mut run, &mut agenda, 12);
    assert_eq!(agenda.looked_at(), 64, "nothing happens, and only the sweep looks");
    run.store(stores[0]).up = false;
    pass(&mut run, &mut agenda, 30);
    run.set(stores[1], StoreState::StoreDraining);
    run.store(stores[0]).up = true;
    run.delete_now("t0".into());
    pass(&mut run, &mut agenda, 25);
    assert_eq!(
        (run.state.replica_count(stores[1]), run.state.shard_count(), agenda.open_count()),
        (0, 99, 0)
    );
}

#[test]
fn each_task_is_planned_by_one_worker() {
    let mut run = Run::new(1);
    let stores: Vec<u64> = (0..5).map(|_| run.add_store()).collect();
    (0..8).for_each(|n| run.create_table(&format!("t{n}"), 2));
    run.settle(10);
    run.set(stores[0], StoreState::StoreDraining);
    let (mut planned, low) = (Vec::new(), u64::from(u32::MAX));
    for (partitions, mut agenda) in [(low, Agenda::default()), (!low, Agenda::beside_holder())] {
        let mut heard = Heard::new(Observations::new(run.now_ms).of_partitions(partitions));
        for id in &stores {
            let answer = v1::ListReplicasResponse { replicas: run.world.reports(*id), ..Default::default() };
            heard.listed(*id, answer, run.now_ms, &run.settings);
        }
        let settings = undb_meta::plan::Settings { moves_per_store_max: 100, ..run.settings.clone() };
        let tasks = agenda.plan(&run.state, &heard.observations, &settings, run.now()).tasks;
        let placed = |task: Task| match task.action {
            Action::PlaceReplicas { record, .. } => Some(record.shard?.shard_id),
            _ => None,
        };
        planned.push(Vec::from_iter(tasks.into_iter().filter_map(placed)));
    }
    assert!(planned.iter().all(|shard_ids| !shard_ids.is_empty()), "{planned:?}");
    let mut planned = planned.concat();
    planned.sort_unstable();
    assert_eq!(
        planned,
        Vec::from_iter(run.state.shards_on(stores[0]).filter_map(|r| Some(r.shard.as_ref()?.shard_id)))
    );
}

/// Scenario 1 of the platform: tikv/tikv#3868. Routes are made of records alone.
#[test]
fn an_old_heartbeat_from_before_a_merge_changes_no_record_after_control_has_begun_anew() {
    let mut run = Run::new(1);
    let stores: Vec<u64> = (0..3).map(|_| run.add_store()).collect();
    run.create_table("t", 2);
    run.settle(10);
    let [mut left, right] = [0, 1].map(|at| run.state.shards().nth(at).expect("two").clone());
    let merged = left.shard.as_mut().expect("whole");
    (merged.range, merged.epoch) =
        (Some(v1::KeyRange::default()), merged.epoch.map(|e| v1::Epoch { version: 3, ..e }));
    let deleted_shards = vec![right.shard.expect("whole").shard_id];
    run.state.absorb(
        run.state.revision() + 1,
        v1::MetaChange { shards: vec![left], deleted_shards, ..Default::default() },
    );
    let (mut heard, mut stale) = (Heard::new(Observations::new(run.now_ms)), 0);
    for store_id in stores {
        let replicas = run.world.reports(store_id);
        stale += replicas.iter().filter(|report| is_stale(&run.state, report)).count();
        assert!(heard.whole(
            v1::HeartbeatRequest { store_id, replicas, ..Default::default() },
            run.now_ms,
            &run.settings
        ));
    }
    let tasks = Agenda::default().plan(&run.state, &heard.observations, &run.settings, run.now()).tasks;
    assert_eq!(stale, 2);
    assert!(tasks.iter().all(|task| matches!(task.action, Action::DestroyReplica { .. })), "{tasks:?}");
}
