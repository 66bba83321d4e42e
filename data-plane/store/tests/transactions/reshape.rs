//! Transactions during splits, merges and moves.

use super::client::{
    Commit, add, at, caller, leader, number, settled, shard, two_shards, unfinished, writes,
};
use super::gate::{Gate, Point};
use crate::support::caller::put;
use crate::support::control::State;
use crate::support::{Cluster, PATIENCE};
use parking_lot::Mutex;
use undb_proto::v1::commit_response::Outcome;
use undb_proto::v1::reshape_request::Step;
use undb_proto::v1::{self, ErrorCode};

fn with_shape(shard: &v1::Shard, version: u64, start: bytes::Bytes, end: bytes::Bytes) -> v1::Shard {
    let (range, epoch) = (Some(v1::KeyRange { start, end }), Some(v1::Epoch { version, conf: 1 }));
    v1::Shard { range, epoch, ..shard.clone() }
}

/// Splits a shard of version 1 with one replica, and returns its halves.
async fn split(cluster: &Cluster, parent: &v1::Shard, key: &str) -> Result<[v1::Shard; 2], ErrorCode> {
    let (i, range) = (leader(cluster, parent).await, parent.range.clone().expect("a range"));
    let replicas = vec![v1::Replica { replica_id: 9000 + parent.shard_id, ..parent.replicas[0] }];
    let right =
        v1::Shard { shard_id: parent.shard_id + 10, replicas, ..with_shape(parent, 2, at(key), range.end) };
    for step in [Step::Prepare(right.clone()), Step::Split(right.clone())] {
        cluster.reshape(i, parent.shard_id, 1, step).await.map_err(|error| error.code())?;
    }
    Ok([with_shape(parent, 2, range.start, at(key)), right])
}

/// Repeats a split that gave up waiting for the shard's transactions, which it does after a second.
async fn split_patiently(cluster: &Cluster, parent: &v1::Shard, key: &str) -> [v1::Shard; 2] {
    let began = std::time::Instant::now();
    loop {
        match split(cluster, parent, key).await {
            Err(ErrorCode::ServerBusy) if began.elapsed() < PATIENCE => {
                cluster.control.next_heartbeat().await
            }
            halves => return halves.expect("split"),
        }
    }
}

/// yugabyte#30555: a split is ordered between Prepare and Finish.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_shard_is_not_split_until_its_transaction_has_finished() {
    let (cluster, home, participant) = two_shards().await;
    let gate = Gate::start(&cluster, &participant, Point::AfterPrepare).await;
    let parts = vec![writes(&home, vec![add("a", 1)]), writes(&gate.shard, vec![add("n", 1), add("x", 1)])];
    let commit = Commit::new(&cluster, parts);
    commit.begin(cluster.nodes[0].store_id);
    gate.reached().await;
    assert_eq!(split(&cluster, &participant, "t").await, Err(ErrorCode::ServerBusy));
    assert!(unfinished(&cluster, 1, &participant).await.is_some(), "a home that still works aborts nothing");
    gate.open();
    assert_eq!(commit.outcome().await, Ok(Outcome::Committed));
    settled(&cluster, 1, &participant).await;
    let [left, right] = split_patiently(&cluster, &participant, "t").await;
    assert_eq!((number(&cluster, &left, "n").await, number(&cluster, &right, "x").await), (1, 1));
    settled(&cluster, 0, &home).await;
}

/// cockroach#36318: the shard that a lock names as its home no longer has the anchor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_resolved_by_the_present_owner_of_its_anchor() {
    let cluster = Cluster::start(2).await;
    let left = shard(&cluster, (6, 20), ("", "c"), &[1]).await;
    let home = shard(&cluster, (6, 21), ("c", "m"), &[0]).await;
    let participant = shard(&cluster, (7, 22), ("", ""), &[1]).await;
    let gate = Gate::start(&cluster, &participant, Point::BeforePrepare).await;
    gate.open();
    let parts = vec![writes(&home, vec![add("d", 1)]), writes(&gate.shard, vec![add("x", 1)])];
    assert_eq!(Commit::new(&cluster, parts).outcome().await, Ok(Outcome::Committed));
    // A merge waits only a second for the commit record to go.
    settled(&cluster, 0, &home).await;
    let order = v1::MergeOrder { shard_id: 21, version: 1, store_id: cluster.nodes[0].store_id };
    cluster.reshape(1, left.shard_id, 1, Step::Merge(order)).await.expect("merged");
    gate.repeat_prepares().await;
    settled(&cluster, 1, &participant).await;
    assert_eq!(number(&cluster, &participant, "x").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_are_copied_from_a_locked_shard_finish_its_transaction() {
    let mut cluster = Cluster::start(4).await;
    let home = shard(&cluster, (6, 21), ("", "m"), &[0]).await;
    let mut participant = shard(&cluster, (6, 22), ("m", ""), &[1]).await;
    let gate = Gate::start(&cluster, &participant, Point::BeforeFinish).await;
    let value = vec![7; 4000];
    let parts = vec![writes(&home, vec![add("a", 1)]), writes(&gate.shard, vec![put("x", value.clone())])];
    Commit::new(&cluster, parts).begin(cluster.nodes[0].store_id);
    gate.reached().await;
    // The transaction has committed, and its lock stays while the home is down.
    cluster.crash(0, 0).await;

    for i in [2, 3] {
        let (replica_id, store_id) = (2200 + i as u64, cluster.nodes[i].store_id);
        let (shard, table) = (Some(participant.clone()), Some(cluster.table.clone()));
        let authority = cluster.authority(store_id);
        let request = v1::CreateReplicaRequest { authority, shard, replica_id, table, ..Default::default() };
        assert_eq!(
            cluster.admin(i).create_replica(request).await.expect("an answer").into_inner().error,
            None
        );
        participant.replicas.push(v1::Replica { replica_id, store_id, role: v1::Role::Voter as i32 });
    }
    let began = std::time::Instant::now();
    participant = loop {
        let i = leader(&cluster, &participant).await;
        let (authority, replicas) =
            (cluster.authority(cluster.nodes[i].store_id), participant.replicas.clone());
        let request = v1::ChangeMembersRequest { authority, shard_id: 22, expected: None, replicas };
        let answer = cluster.admin(i).change_members(request).await.expect("an answer").into_inner();
        let Some(error) = answer.error else { break answer.shard.expect("the new members") };
        assert!(began.elapsed() < PATIENCE, "the members do not change: {error:?}");
        cluster.control.next_heartbeat().await;
    };
    // A change of members completes without its slowest replica, so a copy may still be empty.
    let conf = participant.epoch.expect("an epoch").conf;
    for node in &cluster.nodes[2..] {
        let has_applied = |state: &State| {
            (state.report(node.store_id, 22)?.shard.as_ref()?.epoch?.conf >= conf).then_some(())
        };
        cluster.control.wait("each copy to apply the change of members", has_applied).await;
    }

    // The replica that prepared the part is lost, so only the copies have its value.
    assert!(unfinished(&cluster, 1, &participant).await.is_some());
    cluster.crash(1, 0).await;
    cluster.up(0).await.expect("started");
    let record = caller(&cluster, &participant).get("x").await;
    assert_eq!(record.map(|record| record.value), Some(value.into()));
    assert_eq!(number(&cluster, &home, "a").await, 1);
    settled(&cluster, 2, &participant).await;
    settled(&cluster, 3, &participant).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_split_under_a_steady_stream_of_transfers() {
    let (cluster, home, participant) = two_shards().await;
    let (route, committed) = (Mutex::new(Some((home.clone(), participant.clone()))), Mutex::new(0));
    let client = async |n: usize| {
        let (from, to) = (format!("a{}", n % 2), format!("x{}", n % 3));
        loop {
            let Some((home, participant)) = route.lock().clone() else { return };
            let parts = vec![writes(&home, vec![add(&from, -1)]), writes(&participant, vec![add(&to, 1)])];
            match Commit::new(&cluster, parts).outcome().await {
                Ok(Outcome::Committed) => *committed.lock() += 1,
                Err(ErrorCode::EpochNotMatch) => cluster.control.next_heartbeat().await,
                other => panic!("{other:?}"),
            }
        }
    };
    let progress = async || {
        let goal = *committed.lock() + 12;
        cluster.control.wait("transfers", |_| (*committed.lock() >= goal).then_some(())).await;
    };
    let control = async {
        progress().await;
        let [_, right] = split_patiently(&cluster, &participant, "t").await;
        *route.lock() = Some((home.clone(), right.clone()));
        progress().await;
        let [left, _] = split_patiently(&cluster, &home, "f").await;
        *route.lock() = Some((left.clone(), right.clone()));
        progress().await;
        *route.lock() = None;
        (left, right)
    };
    let ((left, right), _) = tokio::join!(control, futures::future::join_all((0..6).map(client)));
    let (mut sent, mut received) = (0, 0);
    for n in 0..3 {
        sent -= number(&cluster, &left, &format!("a{n}")).await;
        received += number(&cluster, &right, &format!("x{n}")).await;
    }
    let committed = *committed.lock();
    assert_eq!((sent, received), (committed, committed));
}
