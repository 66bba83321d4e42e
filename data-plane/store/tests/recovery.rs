//! Forced recovery on real stores, ordered as cluster control orders it.

use crate::support::caller::put;
use crate::support::{Caller, Cluster};
use bytes::Bytes;
use undb_proto::v1::reshape_request::Step;
use undb_proto::v1::{self, Role};
use undb_raft::generation_of;
use undb_types::{Partitioning, encode_key};

const SHARD: u64 = 11;

async fn call(cluster: &Cluster, i: usize, order: Option<v1::ForceOrder>) -> v1::ForceReplicaResponse {
    let authority = cluster.authority(cluster.nodes[i].store_id);
    let request = v1::ForceReplicaRequest { authority, shard_id: SHARD, replica_id: 101 + i as u64, order };
    match cluster.admin(i).force_replica(request).await {
        Ok(answer) => answer.into_inner(),
        Err(status) => {
            let error = undb_proto::wire_error(v1::ErrorCode::Unavailable, status.message());
            v1::ForceReplicaResponse { error: Some(error), ..Default::default() }
        }
    }
}

fn order(shard: &v1::Shard, generation: u64) -> Option<v1::ForceOrder> {
    Some(v1::ForceOrder { generation, shard: Some(shard.clone()), widest: None })
}

async fn wait_for(
    cluster: &Cluster,
    i: usize,
    what: &str,
    holds: impl Fn(&v1::ReplicaReport) -> bool,
) -> v1::ReplicaReport {
    let store = cluster.nodes[i].store_id;
    cluster
        .control
        .wait(what, |control| control.report(store, SHARD).filter(|report| holds(report)).cloned())
        .await
}

/// Writes the keys `a` to `z`, and returns a follower that has them.
async fn filled(cluster: &Cluster) -> usize {
    for key in ('a'..='z').map(String::from) {
        cluster.caller().put_once(&key, key.repeat(300), key.as_bytes()[0].into()).await.expect("put");
    }
    // The follower may not have heard that the last write is committed.
    let leader = cluster.leader().await;
    let last_index = call(cluster, leader, None).await.report.expect("a report").last_index;
    let follower = (leader + 1) % 3;
    let has_all =
        |peer: &v1::PeerProgress| peer.replica_id == 101 + follower as u64 && peer.match_index >= last_index;
    wait_for(cluster, leader, "the follower's log", |report| report.peers.iter().any(has_all)).await;
    follower
}

/// Loses the two other stores, and starts the survivor, which was down.
async fn lose_others(cluster: &mut Cluster, survivor: usize) {
    for i in (0..3).filter(|i| *i != survivor) {
        cluster.crash(i, 1).await;
    }
    cluster.up(survivor).await.expect("starts");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_replica_serves_alone_and_the_previous_majority_cannot_overwrite_it() {
    let mut cluster = Cluster::start(4).await;
    let survivor = filled(&cluster).await;
    cluster.crash(survivor, 1).await;
    let lost_version = cluster.caller().put_once("lost", "1", 200).await.expect("put").results[0].version;
    lose_others(&mut cluster, survivor).await;

    let forced = call(&cluster, survivor, order(&cluster.shard, 1)).await;
    assert_eq!((forced.error, forced.generation), (None, 1));
    assert_eq!(cluster.caller().get("z").await.expect("the last write").value, "z".repeat(300));
    assert_eq!(cluster.caller().get("lost").await, None);
    let version = cluster.caller().put_once("after", "2", 201).await.expect("put").results[0].version;
    assert!(version > lost_version + 1_000_000, "a version of the lost writes could be reused: {version}");

    // The other two are a majority of the previous members, and elect a leader that writes to the survivor.
    let others: Vec<usize> = (0..3).filter(|i| *i != survivor).collect();
    for i in &others {
        cluster.up(*i).await.expect("starts");
    }
    let stores: Vec<u64> = others.iter().map(|i| cluster.nodes[*i].store_id).collect();
    let leads = |control: &crate::support::control::State| {
        stores
            .iter()
            .copied()
            .find(|store| control.report(*store, SHARD).is_some_and(|report| report.is_leader))
    };
    let (caller, mut written) = (cluster.caller(), 0);
    while written < 20 {
        let store = cluster.control.wait("a leader of the previous members", leads).await;
        let write = v1::kv_request::Op::Write(v1::WriteRequest { mutations: vec![put("after", "stale")] });
        written += u32::from(matches!(caller.attempt(store, caller.header(store), write).await, Some(Ok(_))));
        cluster.control.next_heartbeat().await;
    }
    for i in others {
        assert_eq!(generation_of(wait_for(&cluster, i, "a report", |_| true).await.term), 0);
        cluster.crash(i, 1).await;
    }
    assert_eq!(cluster.caller().get("after").await.expect("there").value, "2");

    // A new member starts from a snapshot, and an order that arrives late does not remove it again.
    cluster.create(3, 104, false).await.expect("created");
    let voter = |i: usize| v1::Replica {
        replica_id: 101 + i as u64,
        store_id: cluster.nodes[i].store_id,
        role: Role::Voter as i32,
    };
    cluster.change_members(&[voter(survivor), voter(3)], None).await.expect("the member is added");
    let shard = call(&cluster, survivor, order(&cluster.shard, 1))
        .await
        .report
        .and_then(|r| r.shard)
        .expect("a shard");
    assert_eq!(shard.replicas.len(), 2);
    wait_for(&cluster, 3, "the same keys and epoch", |report| {
        report.live_keys == 27 && report.shard.as_ref() == Some(&shard)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_that_crashes_at_any_step_is_repeated_without_loss() {
    let mut cluster = Cluster::start(3).await;
    let survivor = filled(&cluster).await;
    cluster.crash(survivor, 1).await;
    lose_others(&mut cluster, survivor).await;
    for step in 0.. {
        // A recovery that had become durable before the crash is followed by another one, so that every step is reached.
        let before = call(&cluster, survivor, None).await;
        let report = before.report.expect("a report");
        assert_eq!((&report.fault[..], before.error), ("", None), "after a crash at step {step}");
        let members = report.shard.expect("a shard").replicas.len();
        assert_eq!(members, if before.generation == 0 { 3 } else { 1 }, "after a crash at step {step}");
        let fs = cluster.nodes[survivor].fs.clone();
        fs.crash_at(fs.ops() + step);
        let answer = call(&cluster, survivor, order(&cluster.shard, before.generation + 1)).await;
        let is_complete = answer.error.is_none() && !fs.crashed();
        cluster.crash(survivor, step).await;
        cluster.up(survivor).await.expect("starts");
        if answer.error.is_none() {
            assert_eq!(
                call(&cluster, survivor, None).await.generation,
                before.generation + 1,
                "at step {step}"
            );
        }
        if is_complete {
            assert!(step > 3, "a recovery takes only {step} steps");
            break;
        }
    }
    for key in ('a'..='z').map(String::from) {
        assert_eq!(cluster.caller().get(&key).await.expect("there").value, key.repeat(300));
    }
    cluster.caller().put_once("after", "1", 200).await.expect("put");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_missed_a_split_keeps_the_right_half_only_if_it_is_told_to() {
    for (keeps, version, keys) in [(false, 2, 12), (true, 3, 26)] {
        let mut cluster = Cluster::start(3).await;
        let survivor = filled(&cluster).await;
        let middle = encode_key(Partitioning::Range, b"m", b"");
        let at = |start: &Bytes, end: &Bytes, version| v1::Shard {
            range: Some(v1::KeyRange { start: start.clone(), end: end.clone() }),
            epoch: Some(v1::Epoch { version, conf: 1 }),
            ..cluster.shard.clone()
        };
        let open = Bytes::new();
        let (left, whole) = (at(&open, &middle, 2), at(&open, &open, 3));
        let mut heir = v1::Shard { shard_id: 12, ..at(&middle, &open, 2) };
        heir.replicas.iter_mut().for_each(|replica| replica.replica_id += 100);
        for i in 0..3 {
            cluster.reshape(i, SHARD, 1, Step::Prepare(heir.clone())).await.expect("prepared");
        }
        cluster.crash(survivor, 1).await;
        cluster.split(&heir).await;
        lose_others(&mut cluster, survivor).await;

        let order =
            v1::ForceOrder { generation: 1, shard: Some(left.clone()), widest: keeps.then(|| whole.clone()) };
        assert_eq!(call(&cluster, survivor, Some(order)).await.error, None);
        cluster.crash(survivor, 2).await;
        cluster.up(survivor).await.expect("starts");
        let report = wait_for(&cluster, survivor, "a leader", |report| report.is_leader).await;
        let (shard, expected) = (report.shard.expect("a shard"), if keeps { whole } else { left });
        assert_eq!(
            (&shard.range, shard.epoch.map(|epoch| epoch.version), report.live_keys),
            (&expected.range, Some(version), keys)
        );
        let caller = Caller::new(cluster.control.clone(), expected);
        let last = if keeps { "z" } else { "l" };
        assert_eq!(caller.get(last).await.expect("there").value, last.repeat(300));
    }
}
