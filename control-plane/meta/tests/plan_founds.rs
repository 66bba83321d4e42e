//! Who begins the group of a new shard, and when.

use crate::world::run::Run;
use std::collections::BTreeMap;
use undb_meta::plan::{Action, plan};
use undb_proto::v1;

/// Stores that have reported, and a table whose replicas are placed and not made.
fn placed(stores: usize, shards: u32) -> Run {
    let mut run = Run::new(1);
    for _ in 0..stores {
        run.add_store();
    }
    run.create_table("t", shards);
    run.round(0);
    run
}

fn first_shard(run: &Run) -> v1::Shard {
    run.state.shards().next().and_then(|record| record.shard.clone()).expect("a shard")
}

/// (store, whether it is to begin the group) of each order to make a replica.
fn orders(run: &Run) -> Vec<(u64, bool)> {
    let tasks = plan(&run.state, &run.seen, &run.settings, run.now());
    let order = |action| match action {
        Action::CreateReplica { store_id, bootstrap, .. } => Some((store_id, bootstrap)),
        _ => None,
    };
    tasks.into_iter().filter_map(|task| order(task.action)).collect()
}

fn report_all(run: &mut Run) {
    for id in run.world.stores.keys() {
        run.seen.note_report(*id, run.now_ms, run.settings.disconnected_ms, run.world.reports(*id));
    }
}

/// The store of a replica says that it is there, and whether it knows its members.
fn says(run: &mut Run, replica: v1::Replica, members: Vec<v1::Replica>) {
    let shard = v1::Shard { replicas: members, ..first_shard(run) };
    let report =
        v1::ReplicaReport { shard: Some(shard), replica_id: replica.replica_id, ..Default::default() };
    run.seen.note_report(replica.store_id, run.now_ms, run.settings.disconnected_ms, vec![report]);
}

#[test]
fn one_replica_begins_when_the_others_are_there_and_they_begin_too_when_it_does_not_come_to_lead() {
    let mut run = placed(3, 1);
    let shard = first_shard(&run);
    let [founder, second, third] = shard.replicas[..] else { panic!("{shard:?}") };
    assert_eq!(orders(&run), [(second.store_id, false), (third.store_id, false)]);
    says(&mut run, second, Vec::new());
    assert_eq!(orders(&run), [(third.store_id, false)]);
    says(&mut run, third, Vec::new());
    assert_eq!(orders(&run), [(founder.store_id, true)]);
    // It was made, and its store restarted before the group was begun.
    says(&mut run, founder, Vec::new());
    assert_eq!(orders(&run), [(founder.store_id, true)]);

    run.seen.founded(shard.shard_id, run.now_ms);
    says(&mut run, founder, shard.replicas.clone());
    assert_eq!(orders(&run), []);
    run.now_ms += run.settings.fresh_ms();
    assert_eq!(orders(&run), [(second.store_id, true), (third.store_id, true)]);
}

#[test]
fn the_next_one_begins_when_the_store_of_the_founder_is_away() {
    let mut run = placed(3, 1);
    let replicas = first_shard(&run).replicas;
    run.now_ms += run.settings.disconnected_ms;
    says(&mut run, replicas[1], Vec::new());
    says(&mut run, replicas[2], Vec::new());
    assert_eq!(orders(&run), [(replicas[1].store_id, true)]);
}

#[test]
fn those_who_voted_begin_when_their_founder_is_lost_before_its_first_entry() {
    let mut run = placed(3, 1);
    let shard = first_shard(&run);
    run.now_ms += run.settings.disconnected_ms;
    for replica in &shard.replicas[1..] {
        let unknown = Some(v1::Shard { replicas: Vec::new(), ..shard.clone() });
        let report = v1::ReplicaReport {
            shard: unknown,
            replica_id: replica.replica_id,
            term: 1,
            ..Default::default()
        };
        run.seen.note_report(replica.store_id, run.now_ms, run.settings.disconnected_ms, vec![report]);
    }
    assert_eq!(orders(&run), [(shard.replicas[1].store_id, true), (shard.replicas[2].store_id, true)]);
}

#[test]
fn the_founders_of_a_table_are_spread_evenly() {
    for stores in [3, 6, 9] {
        let mut run = placed(stores, 54);
        run.round(0);
        report_all(&mut run);
        let mut founded = BTreeMap::<u64, usize>::new();
        for (store_id, begins) in orders(&run) {
            *founded.entry(store_id).or_default() += usize::from(begins);
        }
        assert_eq!(founded.into_values().collect::<Vec<_>>(), vec![54 / stores; stores]);
    }
}

#[test]
fn a_large_table_is_made_a_part_at_a_time_and_holds_up_no_other() {
    let mut run = placed(3, 200);
    assert_eq!(orders(&run).len(), 2 * 64);
    run.create_table("small", 1);
    let tasks = plan(&run.state, &run.seen, &run.settings, run.now());
    let places = tasks.into_iter().filter(|task| matches!(task.action, Action::PlaceReplicas { .. }));
    places.for_each(|task| run.execute(task));
    assert_eq!(orders(&run).len(), 2 * 65);
    run.settle(12);
    run.assert_settled(0);
}

#[test]
fn no_leader_is_moved_because_the_shards_of_one_store_were_made_first() {
    let mut run = placed(3, 30);
    let first = first_shard(&run).replicas[0].store_id;
    let records: Vec<_> = run.state.shards().cloned().collect();
    for record in records {
        let shard = record.shard.clone().expect("a shard");
        if shard.replicas[0].store_id == first {
            shard
                .replicas
                .iter()
                .for_each(|r| assert!(run.world.create_replica(r.store_id, &shard, r.replica_id, true)));
            let made = v1::ShardRecord { bootstrapping: false, ..record };
            run.apply(v1::meta_command::Op::PutShards(v1::PutShards { shards: vec![made] }));
        }
    }
    run.world.tick();
    report_all(&mut run);
    assert_eq!(run.world.reports(first).iter().filter(|report| report.is_leader).count(), 10);
    let tasks = plan(&run.state, &run.seen, &run.settings, run.now());
    assert!(!tasks.iter().any(|task| matches!(task.action, Action::TransferLeader { .. })), "{tasks:?}");
}

#[test]
fn an_answer_about_one_shard_leaves_the_others_and_says_nothing_behind_a_newer_heartbeat() {
    let mut run = placed(3, 1);
    let report = |shard_id, replica_id| v1::ReplicaReport {
        shard: Some(v1::Shard { shard_id, ..Default::default() }),
        replica_id,
        ..Default::default()
    };
    let (store_id, now_ms) = (first_shard(&run).replicas[0].store_id, run.now_ms);
    run.seen.note_report(store_id, now_ms, 20_000, vec![report(1, 11), report(2, 12), report(3, 13)]);
    run.seen.note_shard(store_id, 4, now_ms + 2, vec![report(4, 14)]);
    run.seen.note_shard(store_id, 2, now_ms + 1, Vec::new());
    run.seen.note_shard(store_id, 3, now_ms - 1, Vec::new());
    let held = run.seen.store(store_id).expect("heard").replicas.keys();
    assert_eq!(held.copied().collect::<Vec<_>>(), [11, 13, 14]);
}
