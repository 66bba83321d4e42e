//! Pinned snapshots on real stores. `limits/tickets.rs` tests the rights of their users.

use crate::support::{Caller, Cluster, PATIENCE, is_transient};
use crate::transactions::client::{Commit, add, caller, shard, two_shards, unfinished, writes};
use crate::transactions::gate::{Gate, Point};
use crate::transactions::quotas::{rate, set_share};
use bytes::Bytes;
use std::time::{Duration, Instant};
use undb_proto::v1::commit_response::Outcome;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::snapshot_request::Action;
use undb_proto::v1::snapshot_step::Kind;
use undb_proto::v1::{self, ErrorCode};

pub fn request(action: Action) -> Op {
    Op::Snapshot(v1::SnapshotRequest { action: Some(action) })
}

pub fn all_of(shard: &v1::Shard) -> v1::SnapshotShard {
    let address = v1::ShardAddress {
        table_id: shard.table_id,
        shard_id: shard.shard_id,
        epoch: shard.epoch,
        store_ids: shard.replicas.iter().map(|replica| replica.store_id).collect(),
    };
    v1::SnapshotShard { address: Some(address), range: shard.range.clone(), ..Default::default() }
}

pub fn pinned_get(view_id: u64, key: &'static str) -> Op {
    let consistency = v1::Consistency::Pinned.into();
    Op::Get(v1::GetRequest { keys: vec![key.into()], consistency, moment: view_id, ..Default::default() })
}

pub fn pinned_scan(view_id: u64, range: Option<v1::KeyRange>) -> Op {
    let consistency = v1::Consistency::Pinned.into();
    Op::Scan(v1::ScanRequest { range, consistency, moment: view_id, ..Default::default() })
}

/// Sends a request to the leader of the caller's shard.
async fn ask(leader: &Caller, action: Action) -> Result<v1::SnapshotResponse, ErrorCode> {
    match leader.call(request(action), None).await.map_err(|error| error.code())? {
        Answer::Snapshot(response) => Ok(response),
        other => panic!("a snapshot request was answered with {other:?}"),
    }
}

/// Repeats an opening as a client does, until it succeeds or fails with an error that `is_final` accepts.
async fn open_unless(
    cluster: &Cluster,
    shards: &[&v1::Shard],
    is_final: fn(&v1::Error) -> bool,
) -> Result<v1::SnapshotResponse, v1::Error> {
    let (leader, began, mut attempt) = (caller(cluster, shards[0]), Instant::now(), 0);
    loop {
        let opening = v1::OpenSnapshot {
            shards: shards.iter().copied().map(all_of).collect(),
            attempt,
            ..Default::default()
        };
        let mut response = ask(&leader, Action::Open(opening)).await.expect("an answer");
        let Some(error) = response.failure.take() else { return Ok(response) };
        if is_final(&error) {
            return Err(error);
        }
        let may_pass = is_transient(&error) || error.code() == ErrorCode::Unavailable;
        assert!(may_pass && began.elapsed() < PATIENCE, "the snapshot does not open: {error:?}");
        cluster.control.next_heartbeat().await;
        attempt += 1;
    }
}

pub async fn open(cluster: &Cluster, shards: &[&v1::Shard]) -> v1::SnapshotResponse {
    open_unless(cluster, shards, |_| false).await.expect("opened")
}

fn id_of(snapshot: &v1::SnapshotResponse) -> v1::SnapshotId {
    snapshot.id.expect("an id")
}

/// Returns the store that has a shard's view.
fn store_of(snapshot: &v1::SnapshotResponse, shard: &v1::Shard) -> u64 {
    let mut addresses = snapshot.shards.iter().filter_map(|shard| shard.address.as_ref());
    addresses.find(|address| address.shard_id == shard.shard_id).expect("a view").store_ids[0]
}

/// Sends a read to one store, and repeats it only while that store is busy or unreachable.
async fn read_at(cluster: &Cluster, store: u64, shard: &v1::Shard, op: Op) -> Result<Answer, ErrorCode> {
    let (caller, began) = (caller(cluster, shard), Instant::now());
    loop {
        match caller.attempt(store, caller.header(store), op.clone()).await {
            Some(Ok(answer)) => return Ok(answer),
            Some(Err(error))
                if !matches!(error.code(), ErrorCode::ServerBusy | ErrorCode::DeadlineExceeded) =>
            {
                return Err(error.code());
            }
            other => assert!(began.elapsed() < PATIENCE, "no answer to {op:?}: {other:?}"),
        }
        cluster.control.next_heartbeat().await;
    }
}

/// Returns the value and the version of a key.
async fn get(
    cluster: &Cluster,
    snapshot: &v1::SnapshotResponse,
    shard: &v1::Shard,
    key: &'static str,
) -> Result<Option<(Bytes, u64)>, ErrorCode> {
    match read_at(cluster, store_of(snapshot, shard), shard, pinned_get(snapshot.view_id, key)).await? {
        Answer::Get(mut found) => {
            Ok(found.records.remove(0).record.map(|record| (record.value, record.version)))
        }
        other => panic!("a get was answered with {other:?}"),
    }
}

/// Returns the values of a shard.
async fn scan(
    cluster: &Cluster,
    snapshot: &v1::SnapshotResponse,
    shard: &v1::Shard,
) -> Result<Vec<Bytes>, ErrorCode> {
    let op = pinned_scan(snapshot.view_id, shard.range.clone());
    match read_at(cluster, store_of(snapshot, shard), shard, op).await? {
        Answer::Scan(page) => Ok(page.records.into_iter().map(|record| record.value).collect()),
        other => panic!("a scan was answered with {other:?}"),
    }
}

/// Writes a key, and returns what a later read of it finds.
async fn put(
    cluster: &Cluster,
    shard: &v1::Shard,
    key: &str,
    value: impl Into<Bytes>,
) -> Option<(Bytes, u64)> {
    let caller = caller(cluster, shard);
    caller.put(key, value).await.expect("written");
    caller.get(key).await.map(|record| (record.value, record.version))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_two_tables_outlives_a_leader_transfer_and_the_removal_of_its_replica() {
    let cluster = Cluster::start(3).await;
    let (moving, other) = (&cluster.shard, &shard(&cluster, (6, 21), ("", ""), &[1]).await);
    let large = Bytes::from(vec![7; 4000]);
    let (a, x) = (put(&cluster, moving, "a", large.clone()).await, put(&cluster, other, "x", "old").await);
    let snapshot = open(&cluster, &[moving, other]).await;
    let assert_unchanged = async |after: &str| {
        // Any leader of the first shard passes a renewal on to the store that has opened the snapshot.
        let renewed = ask(&cluster.caller(), Action::Renew(id_of(&snapshot))).await;
        assert_eq!(renewed.as_ref(), Ok(&snapshot), "{after}");
        assert_eq!(get(&cluster, &snapshot, moving, "a").await, Ok(a.clone()), "{after}");
        assert_eq!(get(&cluster, &snapshot, other, "x").await, Ok(x.clone()), "{after}");
        assert_eq!(scan(&cluster, &snapshot, moving).await, Ok(vec![large.clone()]), "{after}");
    };
    for (shard, key) in [(moving, "a"), (moving, "b"), (other, "x")] {
        put(&cluster, shard, key, "new").await;
    }
    assert_unchanged("after writes").await;

    let store = store_of(&snapshot, moving);
    let old = cluster.nodes.iter().position(|node| node.store_id == store).expect("one of the nodes");
    assert_eq!(cluster.get_as_leader((old + 1) % 3, "a").await.expect("a record").value, "new");
    assert_unchanged("after a leader transfer").await;

    let removal = v1::DestroyReplicaRequest {
        authority: cluster.authority(store),
        shard_id: moving.shard_id,
        replica_id: 101 + old as u64,
        epoch: cluster.report(old, |_| true).await.shard.and_then(|shard| shard.epoch),
        trash_ms: 0,
    };
    assert_eq!(
        cluster.admin(old).destroy_replica(removal).await.expect("an answer").into_inner().error,
        None
    );
    cluster
        .control
        .wait("the removal", |state| state.report(store, moving.shard_id).is_none().then_some(()))
        .await;
    assert_unchanged("after the removal of the replica").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_expires_when_it_is_closed_and_when_a_store_restarts() {
    let (mut cluster, left, right) = two_shards().await;
    let expired = ErrorCode::SnapshotExpired;
    let (a, x) = (put(&cluster, &left, "a", "old").await, put(&cluster, &right, "x", "old").await);
    let (closed, kept) = (open(&cluster, &[&left, &right]).await, open(&cluster, &[&left, &right]).await);
    put(&cluster, &right, "x", "new").await;
    let (leader, began) = (caller(&cluster, &left), Instant::now());
    for _ in 0..2 {
        ask(&leader, Action::Close(id_of(&closed))).await.expect("closing is idempotent");
    }
    assert_eq!(ask(&leader, Action::Renew(id_of(&closed))).await, Err(expired));
    assert_eq!(scan(&cluster, &closed, &left).await, Err(expired));
    // A slow store may drop its view after the answer to the client.
    while get(&cluster, &closed, &right, "x").await != Err(expired) {
        assert!(began.elapsed() < PATIENCE, "the other store keeps its view");
        cluster.control.next_heartbeat().await;
    }
    // The store that has opened a snapshot keeps it for as long as another store reports reads.
    let reports_read = async || {
        let extend =
            v1::SnapshotStep { kind: Kind::Extend.into(), view_id: kept.view_id, ..Default::default() };
        match read_at(&cluster, store_of(&kept, &right), &right, request(Action::Step(extend))).await {
            Ok(Answer::Snapshot(response)) => response.view_id == kept.view_id,
            other => panic!("a renewal was answered with {other:?}"),
        }
    };
    assert!(!reports_read().await);
    assert_eq!(get(&cluster, &kept, &right, "x").await, Ok(x));
    assert!(reports_read().await);
    assert_eq!(get(&cluster, &kept, &left, "a").await, Ok(a));
    assert_eq!(get(&cluster, &kept, &left, "x").await, Err(ErrorCode::InvalidArgument));

    cluster.crash(1, 1).await;
    cluster.up(1).await.expect("started");
    assert_eq!(get(&cluster, &kept, &right, "x").await, Err(expired));
    assert_eq!(scan(&cluster, &kept, &right).await, Err(expired));
    assert_eq!(ask(&leader, Action::Renew(id_of(&kept))).await, Err(expired));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_committed_transaction_is_seen_whole_before_its_finish_even_if_its_home_is_in_another_table() {
    let cluster = Cluster::start(2).await;
    let home = shard(&cluster, (6, 21), ("", ""), &[0]).await;
    let participant = shard(&cluster, (7, 22), ("", ""), &[1]).await;
    let (gate, began) = (Gate::start(&cluster, &participant, Point::BeforeFinish).await, Instant::now());
    // After a second, the participant finishes its part by asking the home. On a slow machine, the test then begins again.
    for round in 1_u64.. {
        let parts = vec![writes(&home, vec![add("a", 1)]), writes(&gate.shard, vec![add("x", 1)])];
        let response = Commit::new(&cluster, parts).run().await.expect("an outcome");
        assert_eq!(response.outcome(), Outcome::Committed);
        let (alone, both) =
            (open(&cluster, &[&participant]).await, open(&cluster, &[&participant, &home]).await);
        let was_locked = unfinished(&cluster, 1, &participant).await.is_some_and(|report| report.locks > 0);

        let value = Bytes::from(round.to_string());
        for (snapshot, shard, key) in
            [(&alone, &participant, "x"), (&both, &participant, "x"), (&both, &home, "a")]
        {
            assert_eq!(
                get(&cluster, snapshot, shard, key).await,
                Ok(Some((value.clone(), response.version)))
            );
            assert_eq!(scan(&cluster, snapshot, shard).await, Ok(vec![value.clone()]));
        }
        let of_home =
            read_at(&cluster, cluster.nodes[0].store_id, &home, pinned_get(alone.view_id, "a")).await;
        assert_eq!(of_home, Err(ErrorCode::SnapshotExpired), "a home that is only held keeps no view");
        if was_locked {
            break;
        }
        assert!(began.elapsed() < PATIENCE, "no snapshot has met the lock");
    }
    gate.open();
}

/// Returns a coordinator's step for view 7 of the cluster's shard, with the longest possible hold.
fn step(cluster: &Cluster, kind: Kind) -> Action {
    let (kind, shards) = (kind.into(), vec![all_of(&cluster.shard)]);
    Action::Step(v1::SnapshotStep { kind, view_id: 7, shards, hold_ms: u32::MAX, ..Default::default() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_whose_coordinator_vanishes_ends_and_gives_no_view() {
    const HOLD_MAX: Duration = Duration::from_millis(400);
    let cluster = Cluster::start(1).await;
    let (leader, store, began) = (cluster.caller(), cluster.nodes[0].store_id, Instant::now());
    leader.put("a", "old").await.expect("written");
    let held_from = loop {
        let asked = Instant::now();
        let refusals = ask(&leader, step(&cluster, Kind::Hold)).await.expect("an answer").refusals;
        if refusals.is_empty() {
            break asked;
        }
        assert!(began.elapsed() < PATIENCE, "the shard is not held: {refusals:?}");
        cluster.control.next_heartbeat().await;
    };
    leader.put("a", "new").await.expect("written");
    assert!(held_from.elapsed() >= HOLD_MAX, "the write has not waited for the hold");

    let late = leader.attempt(store, leader.header(store), request(step(&cluster, Kind::Release))).await;
    assert_eq!(late.expect("an answer").map_err(|error| error.code()), Err(ErrorCode::ServerBusy));
    let read = read_at(&cluster, store, &cluster.shard, pinned_get(7, "a")).await;
    assert_eq!(read, Err(ErrorCode::SnapshotExpired));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_fails_at_a_store_that_has_lost_its_hold_and_holds_only_homes() {
    let cluster = Cluster::start(1).await;
    let (leader, store, began) = (cluster.caller(), cluster.nodes[0].store_id, Instant::now());
    leader.put("a", "old").await.expect("written");
    while !ask(&leader, step(&cluster, Kind::HoldHomes)).await.expect("an answer").refusals.is_empty() {
        assert!(began.elapsed() < PATIENCE, "the shard is not held");
        cluster.control.next_heartbeat().await;
    }
    let released = leader.attempt(store, leader.header(store), request(step(&cluster, Kind::Release))).await;
    assert_eq!(released.expect("an answer").map_err(|error| error.code()), Err(ErrorCode::ServerBusy));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_has_at_most_64_snapshots() {
    let cluster = Cluster::start(1).await;
    let (full, other) = (&cluster.shard, &shard(&cluster, (6, 21), ("", ""), &[0]).await);
    let is_at_limit = |error: &v1::Error| error.message.contains("64 open snapshots");
    let mut snapshots = Vec::new();
    for _ in 0..64 {
        snapshots.push(open_unless(&cluster, &[full], is_at_limit).await.expect("below the limit"));
    }
    let refusal = open_unless(&cluster, &[other, full], is_at_limit).await.expect_err("at the limit");
    assert_eq!(refusal.code(), ErrorCode::ServerBusy);
    open_unless(&cluster, &[other], is_at_limit).await.expect("each table has its own limit");
    ask(&cluster.caller(), Action::Close(id_of(&snapshots[0]))).await.expect("closed");
    open_unless(&cluster, &[full], is_at_limit).await.expect("the closed snapshot has made room");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_reads_and_openings_count_towards_the_quota() {
    let cluster = Cluster::start(1).await;
    let (shard, exceeded) = (&cluster.shard, ErrorCode::QuotaExceeded);
    let record = put(&cluster, shard, "a", "v").await;
    let snapshot = open(&cluster, &[shard]).await;
    set_share(&cluster, shard, rate(1)).await;
    assert_eq!(get(&cluster, &snapshot, shard, "a").await, Ok(record.clone()));
    assert_eq!(get(&cluster, &snapshot, shard, "a").await, Err(exceeded));
    assert_eq!(scan(&cluster, &snapshot, shard).await, Err(exceeded));
    let opened = open_unless(&cluster, &[shard], |error| !is_transient(error)).await;
    assert_eq!(opened.map_err(|error| error.code()), Err(exceeded));
    set_share(&cluster, shard, v1::ShardShare::default()).await;
    assert_eq!(get(&cluster, &snapshot, shard, "a").await, Ok(record));
}
