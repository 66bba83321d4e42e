//! Transactions whose home or participant fails, and messages that arrive late.

use super::client::{Commit, add, caller, number, settled, shard, two_shards, unfinished, writes};
use super::gate::{Gate, Point};
use crate::support::{Cluster, PATIENCE};
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use std::time::Instant;
use undb_proto::v1::commit_response::Outcome;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};

fn transfer(cluster: &Cluster, home: &v1::Shard, participant: &v1::Shard) -> Commit {
    Commit::new(cluster, vec![writes(home, vec![add("a", -1)]), writes(participant, vec![add("x", 1)])])
}

fn has_committed(answer: &Option<Result<Answer, v1::Error>>) -> bool {
    matches!(answer, Some(Ok(Answer::Commit(response))) if response.outcome() == Outcome::Committed)
}

/// Sends a commit to the first `nodes` in turn until a step of it has reached the gate, because a busy machine causes
/// elections. Returns the node that coordinates it, and that attempt.
async fn stop_at_gate(
    cluster: &Cluster,
    nodes: usize,
    commit: &Commit,
    gate: &Gate,
) -> (usize, BoxFuture<'static, Option<Result<Answer, v1::Error>>>) {
    let began = Instant::now();
    let mut node = 0;
    loop {
        let mut attempt =
            commit.begin(cluster.nodes[node].store_id).map(|ended| ended.expect("no panic")).boxed();
        let answer = tokio::select! {
            biased;
            () = gate.reached() => return (node, attempt),
            answer = &mut attempt => answer,
        };
        if has_committed(&answer) {
            gate.reached().await;
            return (node, ready(answer).boxed());
        }
        assert!(began.elapsed() < PATIENCE, "the commit is still refused: {answer:?}");
        cluster.control.next_heartbeat().await;
        node = (node + 1) % nodes;
    }
}

async fn crash_at(point: Point, victim: usize) {
    let (mut cluster, home, participant) = two_shards().await;
    let gate = Gate::start(&cluster, &participant, point).await;
    let commit = transfer(&cluster, &home, &gate.shard);
    let first = commit.begin(cluster.nodes[0].store_id);
    gate.reached().await;
    cluster.crash(victim, point as u64).await;
    cluster.up(victim).await.expect("started");
    gate.open();
    first.await.expect("no panic");
    let case = format!("store {victim} at {point:?}");
    let balances = async || (number(&cluster, &home, "a").await, number(&cluster, &participant, "x").await);
    let found = balances().await;
    let was_decided = matches!(point, Point::BeforeFinish | Point::AfterFinish);
    assert!(found == (-1, 1) || (found == (0, 0) && !was_decided), "{case}: {found:?}");
    assert_eq!(commit.outcome().await, Ok(Outcome::Committed), "{case}");
    settled(&cluster, 0, &home).await;
    settled(&cluster, 1, &participant).await;
    assert_eq!(balances().await, (-1, 1), "{case}");
}

const POINTS: [Point; 4] =
    [Point::BeforePrepare, Point::AfterPrepare, Point::BeforeFinish, Point::AfterFinish];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_home_that_crashes_at_any_step_commits_exactly_once() {
    futures::future::join_all(POINTS.map(|point| crash_at(point, 0))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_participant_that_crashes_at_any_step_applies_its_part_exactly_once() {
    futures::future::join_all(POINTS.map(|point| crash_at(point, 1))).await;
}

/// tidb#43540 and tikv#1649: a Prepare is delivered after its transaction has ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_prepare_applies_nothing_and_its_lock_goes_without_a_client() {
    let (cluster, home, participant) = two_shards().await;
    let gate = Gate::start(&cluster, &participant, Point::BeforePrepare).await;
    gate.open();
    assert_eq!(transfer(&cluster, &home, &gate.shard).outcome().await, Ok(Outcome::Committed));
    settled(&cluster, 1, &participant).await;
    gate.repeat_prepares().await;
    assert_eq!(unfinished(&cluster, 1, &participant).await.map(|report| report.locks), Some(1));
    settled(&cluster, 1, &participant).await;
    assert_eq!(number(&cluster, &participant, "x").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_of_the_home_resolves_locks_without_the_control_plane() {
    let case = async |point: Point, expected: i64| {
        let mut cluster = Cluster::start(4).await;
        let home = shard(&cluster, (6, 21), ("", ""), &[0, 1, 2]).await;
        let participant = shard(&cluster, (7, 22), ("", ""), &[3]).await;
        let gate = Gate::start(&cluster, &participant, point).await;
        cluster.control.state.lock().is_away = true;
        let commit = transfer(&cluster, &home, &gate.shard);
        let (old, attempt) = stop_at_gate(&cluster, 3, &commit, &gate).await;
        // After an election, the step at the gate can be the Finish that aborts the first attempt.
        if expected == 1 && !has_committed(&attempt.await) {
            assert_eq!(commit.outcome().await, Ok(Outcome::Committed));
        }
        cluster.crash(old, 1).await;
        assert_eq!(number(&cluster, &participant, "x").await, expected, "{point:?}");
        assert_eq!(number(&cluster, &home, "a").await, -expected, "{point:?}");
        gate.open();
        settled(&cluster, (old + 1) % 3, &home).await;
    };
    tokio::join!(case(Point::AfterPrepare, 0), case(Point::BeforeFinish, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finish_passes_a_replaced_leader_that_keeps_refusing_it() {
    let (cluster, home, participant) = two_shards().await;
    let gate = Gate::start(&cluster, &participant, Point::BeforeFinish).await;
    gate.refuse_finishes();
    let replicas = [&gate.shard.replicas[..], &participant.replicas[..]].concat();
    let named = v1::Shard { replicas, ..participant.clone() };
    cluster.control.state.lock().is_away = true;
    assert_eq!(transfer(&cluster, &home, &named).outcome().await, Ok(Outcome::Committed));
    settled(&cluster, 0, &home).await;
    assert_eq!(number(&cluster, &participant, "x").await, 1);
}

/// tidb#21355.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_home_that_stops_with_its_decision_proposed_reports_no_failure_and_aborts_nothing() {
    let mut cluster = Cluster::start(3).await;
    let home = shard(&cluster, (6, 21), ("", "m"), &[0, 1]).await;
    let participant = shard(&cluster, (6, 22), ("m", ""), &[2]).await;
    let gate = Gate::start(&cluster, &participant, Point::AfterPrepare).await;
    let commit = transfer(&cluster, &home, &gate.shard);
    let (old, mut first) = stop_at_gate(&cluster, 2, &commit, &gate).await;
    let store = cluster.nodes[old].store_id;
    // This wakes the group and renews the lease, without which the leader would refuse to propose Decide.
    let id = v1::RequestId { client: 1, ..commit.id };
    caller(&cluster, &home).write(vec![add("b", 1)], Some(id)).await.expect("written");
    cluster.nodes[1 - old].fs.crash(1);
    gate.open();
    let is_proposed =
        |report: &&v1::ReplicaReport| report.last_index > report.committed_index || !report.is_leader;
    let early_answer = tokio::select! {
        () = cluster.control.wait("Decide", |state| state.report(store, 21).filter(is_proposed).map(drop)) => None,
        answer = &mut first => Some(answer),
    };
    cluster.crash(1 - old, 1).await;
    cluster.crash(old, 2).await;
    match early_answer {
        // On a busy machine, the lease can have ended all the same.
        Some(answer) => assert!(!has_committed(&answer), "{answer:?}"),
        None => match first.await {
            None => {}
            Some(Err(error)) => {
                let unknown = [ErrorCode::Ambiguous, ErrorCode::DeadlineExceeded, ErrorCode::NotLeader];
                assert!(unknown.contains(&error.code()), "{error:?}");
            }
            Some(Ok(answer)) => assert!(!matches!(answer, Answer::Commit(_)), "{answer:?}"),
        },
    }
    for i in 0..2 {
        cluster.up(i).await.expect("started");
    }
    assert_eq!(commit.outcome().await, Ok(Outcome::Committed));
    assert_eq!((number(&cluster, &home, "a").await, number(&cluster, &participant, "x").await), (-1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_lock_is_reported_with_its_home_and_goes_when_that_table_is_purged() {
    let mut cluster = Cluster::start(2).await;
    let home = shard(&cluster, (6, 21), ("", ""), &[0]).await;
    let participant = shard(&cluster, (7, 22), ("", ""), &[1]).await;
    let gate = Gate::start(&cluster, &participant, Point::AfterPrepare).await;
    transfer(&cluster, &home, &gate.shard).begin(cluster.nodes[0].store_id);
    gate.reached().await;
    cluster.crash(0, 1).await;
    let store = cluster.nodes[1].store_id;
    let report = cluster.control.wait("the lock", |state| state.report(store, 22)?.locks).await;
    assert_eq!((report.locks, report.home_table_id, report.home_shard_id), (1, 6, 21));
    let homes =
        cluster.control.wait("a report", |state| Some(state.report(store, 22)?.home_table_ids.clone())).await;
    assert_eq!(homes, [6]);
    cluster.control.state.lock().purged_tables.push(6);
    assert!(caller(&cluster, &participant).get("x").await.is_none());
    let is_clean = |report: &&v1::ReplicaReport| report.locks.is_none();
    cluster.control.wait("no lock", |state| state.report(store, 22).filter(is_clean).map(drop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_home_that_is_closed_for_a_purge_commits_nothing_and_reports_the_tables_that_it_waits_for() {
    let cluster = Cluster::start(2).await;
    let home = shard(&cluster, (6, 21), ("", ""), &[0]).await;
    let participant = shard(&cluster, (7, 22), ("", ""), &[1]).await;
    let gate = Gate::start(&cluster, &participant, Point::BeforeFinish).await;
    assert_eq!(transfer(&cluster, &home, &gate.shard).outcome().await, Ok(Outcome::Committed));
    let store = cluster.nodes[0].store_id;
    let close = v1::SetOptionsRequest {
        authority: cluster.authority(store),
        shard_id: 21,
        revision: 9,
        restore_fence: undb_types::PURGE_FENCE,
        ..Default::default()
    };
    assert_eq!(cluster.admin(0).set_options(close).await.expect("an answer").into_inner().error, None);
    let is_closed = |report: &&v1::ReplicaReport| report.options_revision == 9;
    let report =
        cluster.control.wait("the fence", |state| state.report(store, 21).filter(is_closed).cloned()).await;
    assert_eq!(report.participant_table_ids, [7]);
    let later = transfer(&cluster, &home, &participant).begin(store).await.expect("no panic");
    assert_eq!(later.expect("an answer").expect_err("it is refused").code(), ErrorCode::ShardNotFound);

    gate.open();
    let is_finished = |report: &&v1::ReplicaReport| report.participant_table_ids.is_empty();
    cluster.control.wait("no record", |state| state.report(store, 21).filter(is_finished).map(drop)).await;
    assert_eq!(number(&cluster, &participant, "x").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_participant_that_is_recovered_by_force_reports_its_lock_and_then_finishes_it() {
    let (mut cluster, home, participant) = two_shards().await;
    let gate = Gate::start(&cluster, &participant, Point::BeforeFinish).await;
    assert_eq!(transfer(&cluster, &home, &gate.shard).outcome().await, Ok(Outcome::Committed));
    cluster.crash(0, 1).await;
    let request = v1::ForceReplicaRequest {
        authority: cluster.authority(cluster.nodes[1].store_id),
        shard_id: participant.shard_id,
        replica_id: participant.replicas[0].replica_id,
        order: Some(v1::ForceOrder { generation: 1, shard: Some(participant.clone()), widest: None }),
    };
    let answer = cluster.admin(1).force_replica(request).await.expect("an answer").into_inner();
    assert_eq!((answer.error, answer.locks.map(|report| report.locks)), (None, Some(1)));
    cluster.up(0).await.expect("started");
    assert_eq!(number(&cluster, &participant, "x").await, 1);
    settled(&cluster, 0, &home).await;
}
