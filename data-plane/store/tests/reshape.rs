//! Splits and merges on real stores, ordered as cluster control orders them.

use crate::support;
use crate::support::caller::{mutation, put};
use crate::support::{Caller, Cluster};
use bytes::Bytes;
use undb_proto::v1::reshape_request::Step;
use undb_proto::v1::{self, ErrorCode};
use undb_types::{Partitioning, encode_key};

const LEFT: u64 = 11;
const RIGHT: u64 = 12;

fn at(key: &str) -> Bytes {
    encode_key(Partitioning::Range, key.as_bytes(), b"")
}

/// The right half of a split at `m`.
fn heir(cluster: &Cluster) -> v1::Shard {
    let replica = |r: &v1::Replica| v1::Replica { replica_id: r.replica_id + 100, ..*r };
    v1::Shard {
        shard_id: RIGHT,
        range: Some(v1::KeyRange { start: at("m"), end: Bytes::new() }),
        epoch: Some(v1::Epoch { version: 2, conf: 1 }),
        replicas: cluster.shard.replicas.iter().map(replica).collect(),
        ..cluster.shard.clone()
    }
}

fn caller(cluster: &Cluster, shard_id: u64, version: u64) -> Caller {
    let epoch = Some(v1::Epoch { version, conf: 1 });
    Caller::new(cluster.control.clone(), v1::Shard { shard_id, epoch, ..cluster.shard.clone() })
}

/// Keys `a` to `z`, and every replica prepared.
async fn prepared(cluster: &Cluster) {
    for key in ('a'..='z').map(String::from) {
        cluster.caller().put_once(&key, key.repeat(300), key.as_bytes()[0].into()).await.expect("put");
    }
    for i in 0..3 {
        cluster.reshape(i, LEFT, 1, Step::Prepare(heir(cluster))).await.expect("prepared");
    }
}

/// Returns the node that led the split.
async fn split(cluster: &Cluster) -> usize {
    cluster.split(&heir(cluster)).await
}

/// Waits until the replica on a store has so many keys, and runs.
async fn has_keys(cluster: &Cluster, i: usize, shard_id: u64, keys: u64) {
    let store = cluster.nodes[i].store_id;
    let has = |report: &&v1::ReplicaReport| report.live_keys == keys && !report.catching_up;
    cluster.control.wait("the keys", |control| control.report(store, shard_id).filter(has).map(drop)).await;
}

async fn refusal(cluster: &Cluster, caller: &Caller, i: usize, key: &str) -> v1::Error {
    let get = v1::GetRequest { keys: vec![key.to_owned().into()], ..Default::default() };
    let store = cluster.nodes[i].store_id;
    let answer = caller.attempt(store, caller.header(store), v1::kv_request::Op::Get(get)).await;
    answer.expect("an answer").expect_err("refused")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_sends_no_snapshot_and_the_refusal_of_an_old_route_names_both_halves() {
    let mut cluster = Cluster::start(3).await;
    prepared(&cluster).await;
    let (_, middle) = cluster.reshape_at_leader(LEFT, 1, Step::FindMiddle(v1::Empty {})).await;
    assert_eq!(middle.expect("found").key, "n");
    let before = cluster.caller().get("x").await.expect("there").version;
    let i = split(&cluster).await;
    let error = refusal(&cluster, &cluster.caller(), i, "a").await;
    let told: Vec<_> = error.shards.iter().map(|s| (s.shard_id, s.replicas.len())).collect();
    assert_eq!((error.code(), told), (ErrorCode::EpochNotMatch, vec![(LEFT, 3), (RIGHT, 3)]));
    let moved = v1::kv_request::Op::Get(v1::GetRequest { keys: vec!["x".into()], ..Default::default() });
    let error = caller(&cluster, LEFT, 2).call(moved, None).await.expect_err("the key is in the right half");
    assert_eq!(error.code(), ErrorCode::EpochNotMatch);
    let right = caller(&cluster, RIGHT, 2);
    // The same request again is answered as before, and not run.
    assert_eq!(right.put_once("x", "other", b'x'.into()).await.expect("known").results[0].version, before);
    assert!(right.put("x", "new").await.expect("put").results[0].version > before);
    for i in 0..3 {
        has_keys(&cluster, i, RIGHT, 14).await;
        let data = std::fs::read_dir(cluster.nodes[i].dir.join("engine/data")).expect("a directory");
        assert_eq!(data.count(), 0, "a snapshot was installed");
    }
    for i in 0..3 {
        cluster.crash(i, i as u64).await;
    }
    for i in 0..3 {
        cluster.up(i).await.expect("starts");
    }
    assert_eq!(right.get("x").await.expect("there").value, "new");
    assert_eq!(right.get("z").await.expect("there").value, "z".repeat(300));
    assert_eq!(caller(&cluster, LEFT, 2).get("l").await.expect("there").value, "l".repeat(300));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_missed_the_split_gets_both_halves_by_its_log_or_by_snapshots() {
    let forgets: fn(&mut undb_store::Config) = |config| config.log.retained_bytes = 1 << 20;
    for (tune, filler) in [((|_| {}) as fn(&mut _), 0), (forgets, 40)] {
        let mut cluster = Cluster::start_tuned(3, tune).await;
        prepared(&cluster).await;
        let away = (cluster.agreed_leader(LEFT).await + 1) % 3;
        cluster.crash(away, 1).await;
        split(&cluster).await;
        caller(&cluster, RIGHT, 2).put_once("zz", "late", 200).await.expect("put");
        for n in 0..filler {
            caller(&cluster, LEFT, 2)
                .put_once("a", vec![n; 256 << 10], 300 + u64::from(n))
                .await
                .expect("put");
        }
        cluster.up(away).await.expect("starts");
        has_keys(&cluster, away, LEFT, 12).await;
        has_keys(&cluster, away, RIGHT, 15).await;
        let installed =
            std::fs::read_dir(cluster.nodes[away].dir.join("engine/data")).expect("a directory").count();
        assert_eq!(installed > 0, filler > 0, "{installed} files came by snapshots");
    }
}

/// tikv#4125: a client knows the new epoch, and meets a store that does not.
#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_behind_a_client_serves_it_nothing_and_a_split_that_was_given_up_never_happens() {
    let cluster = Cluster::start(3).await;
    prepared(&cluster).await;
    let i = cluster.agreed_leader(LEFT).await;
    let error = refusal(&cluster, &caller(&cluster, LEFT, 2), i, "a").await;
    assert_eq!((error.code(), error.shards.len()), (ErrorCode::EpochNotMatch, 1));
    assert_eq!(refusal(&cluster, &caller(&cluster, RIGHT, 2), i, "x").await.code(), ErrorCode::Splitting);
    let (i, settled) = cluster.reshape_at_leader(LEFT, 2, Step::Settle(v1::Empty {})).await;
    settled.expect("settled");
    let (_, late) = cluster.reshape_at_leader(LEFT, 1, Step::Split(heir(&cluster))).await;
    assert_eq!(late.expect_err("too late").code(), ErrorCode::EpochNotMatch);
    assert!(caller(&cluster, LEFT, 2).get("x").await.is_some());
    assert_eq!(refusal(&cluster, &cluster.caller(), i, "a").await.shards.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_that_races_with_its_cancellation_succeeds_only_if_the_range_has_changed() {
    let cluster = Cluster::start(3).await;
    prepared(&cluster).await;
    let ((_, split), (i, settled)) = tokio::join!(
        cluster.reshape_at_leader(LEFT, 1, Step::Split(heir(&cluster))),
        cluster.reshape_at_leader(LEFT, 2, Step::Settle(v1::Empty {})),
    );
    settled.expect("the shard is at version 2 either way");
    let shards = refusal(&cluster, &cluster.caller(), i, "a").await.shards;
    let is_split = shards[0].range.as_ref().is_some_and(|range| range.end == at("m"));
    assert!(is_split || split.is_err(), "the split was reported as done, but the shards are {shards:?}");
}

/// tikv#6460, #8034: a merge fails and a later one succeeds while a replica is away; the right shard never answers again.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_slept_through_a_failed_merge_and_a_good_one_ends_equal() {
    let mut cluster = Cluster::start_with_rare_elections().await;
    prepared(&cluster).await;
    split(&cluster).await;
    let (left, right) = (cluster.agreed_leader(LEFT).await, cluster.agreed_leader(RIGHT).await);
    let away = (0..3).find(|i| ![left, right].contains(i)).expect("a third");
    has_keys(&cluster, away, RIGHT, 14).await;
    cluster.crash(away, 1).await;
    let (right, frozen) = cluster.reshape_at_leader(RIGHT, 2, Step::Freeze(v1::Empty {})).await;
    frozen.expect("frozen");
    assert_eq!(refusal(&cluster, &caller(&cluster, RIGHT, 3), right, "x").await.code(), ErrorCode::Splitting);
    cluster.reshape_at_leader(RIGHT, 4, Step::Settle(v1::Empty {})).await.1.expect("thawed");
    let id = v1::RequestId { client: 9, seq: 500, first_attempt_ms: support::START_MS };
    let changes = vec![put("x", "thawed"), mutation("y", v1::mutation::Op::Delete(v1::Delete {}))];
    let last = caller(&cluster, RIGHT, 4).write(changes, Some(id)).await.expect("written").results[0].version;
    let (left, right) = (cluster.agreed_leader(LEFT).await, cluster.agreed_leader(RIGHT).await);
    let merge = v1::MergeOrder { shard_id: RIGHT, version: 4, store_id: cluster.nodes[right].store_id };
    cluster.reshape(left, LEFT, 2, Step::Merge(merge)).await.expect("merged");
    let merged = caller(&cluster, LEFT, 6);
    assert_eq!(merged.get("x").await.expect("there").value, "thawed");
    assert!(merged.put("x", "merged").await.expect("put").results[0].version > last);
    has_keys(&cluster, right, LEFT, 25).await;
    let error = refusal(&cluster, &caller(&cluster, RIGHT, 5), right, "x").await;
    assert_eq!(error.shards.iter().map(|s| s.shard_id).collect::<Vec<_>>(), [LEFT]);
    cluster.up(away).await.expect("starts");
    has_keys(&cluster, away, LEFT, 25).await;
    let keys: Vec<Bytes> = ('a'..='z').map(|key| key.to_string().into()).collect();
    let records_at = async |i: usize| {
        let get = v1::GetRequest {
            keys: keys.clone(),
            consistency: v1::Consistency::Any as i32,
            ..Default::default()
        };
        let store = cluster.nodes[i].store_id;
        merged.attempt(store, merged.header(store), v1::kv_request::Op::Get(get)).await?.ok()
    };
    let equal = async {
        loop {
            let own = records_at(away).await;
            if own.is_some() && own == records_at(left).await {
                return;
            }
            cluster.control.next_heartbeat().await;
        }
    };
    tokio::time::timeout(support::PATIENCE, equal)
        .await
        .expect("its own copy has the same values and versions");
}

/// Scenario 5, tikv#8034: the leader of the merged shard still leads, and has its lease.
#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_was_merged_away_never_answers_with_its_old_value() {
    let cluster = Cluster::start_with_rare_elections().await;
    prepared(&cluster).await;
    split(&cluster).await;
    assert!(caller(&cluster, RIGHT, 2).get("x").await.is_some());
    let (left, right) = (cluster.agreed_leader(LEFT).await, cluster.agreed_leader(RIGHT).await);
    let merge = v1::MergeOrder { shard_id: RIGHT, version: 2, store_id: cluster.nodes[right].store_id };
    cluster.reshape(left, LEFT, 2, Step::Merge(merge)).await.expect("merged");
    caller(&cluster, LEFT, 4).put("x", "new").await.expect("put");
    for (i, version) in (0..3).flat_map(|i| [(i, 2), (i, 3)]) {
        refusal(&cluster, &caller(&cluster, RIGHT, version), i, "x").await;
    }
}

/// pegasus#1963: a split that did not end left the table without writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_split_that_stops_half_way_holds_up_no_write_also_after_all_stores_lost_power() {
    let mut cluster = Cluster::start(3).await;
    prepared(&cluster).await;
    cluster.caller().put_once("x", "prepared", 500).await.expect("put");
    for i in 0..3 {
        cluster.crash(i, i as u64).await;
    }
    for i in 0..3 {
        cluster.up(i).await.expect("starts");
    }
    cluster.caller().put_once("x", "restarted", 501).await.expect("put");
    // And it can still happen.
    split(&cluster).await;
    assert_eq!(caller(&cluster, RIGHT, 2).get("x").await.expect("there").value, "restarted");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_to_split_that_comes_before_the_heirs_are_made_loses_no_key() {
    let cluster = Cluster::start(3).await;
    cluster.caller().put_once("x", "acknowledged", 1).await.expect("put");
    let i = cluster.agreed_leader(LEFT).await;
    let itself = v1::Shard { range: heir(&cluster).range, ..cluster.shard.clone() };
    let is_refused = async |heir: v1::Shard| {
        let (_, answer) = cluster.reshape_at_leader(LEFT, 1, Step::Split(heir)).await;
        assert_eq!(answer.map_err(|error| error.code()), Err(ErrorCode::Conflict));
    };
    for next in [i, i + 1, i + 2] {
        is_refused(heir(&cluster)).await;
        cluster.reshape(next % 3, LEFT, 1, Step::Prepare(heir(&cluster))).await.expect("prepared");
    }
    is_refused(itself).await;
    split(&cluster).await;
    assert_eq!(caller(&cluster, RIGHT, 2).get("x").await.expect("there").value, "acknowledged");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_to_merge_a_shard_of_another_table_or_no_neighbour_freezes_nothing() {
    const OTHER: u64 = 13;
    let mut cluster = Cluster::start_with_rare_elections().await;
    prepared(&cluster).await;
    split(&cluster).await;
    let first = cluster.shard.clone();
    cluster.shard = v1::Shard { shard_id: OTHER, table_id: 6, range: heir(&cluster).range, ..first.clone() };
    for i in 0..3 {
        cluster.create(i, 101 + i as u64, true).await.expect("created");
    }
    let other = cluster.caller();
    other.put_once("x", "theirs", 1).await.expect("put");
    cluster.shard = first;
    // Each refusal settles the shard that was asked.
    for (left, right, version) in [(LEFT, OTHER, 1), (RIGHT, LEFT, 3)] {
        let store_id = cluster.nodes[cluster.agreed_leader(right).await].store_id;
        let order = Step::Merge(v1::MergeOrder { shard_id: right, version, store_id });
        let answer = cluster.reshape(cluster.agreed_leader(left).await, left, 2, order).await;
        assert_eq!(answer.map_err(|error| error.code()), Err(ErrorCode::Conflict));
    }
    assert_eq!(other.get("x").await.expect("there").value, "theirs");
    assert!(caller(&cluster, LEFT, 3).get("a").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_that_would_copy_more_than_the_disk_has_room_for_is_refused_beforehand() {
    const SLED: u64 = 20;
    let mut cluster = Cluster::start_on(1, |_| {}, Some(1 << 30)).await;
    (cluster.shard.shard_id, cluster.table.engine) = (SLED, "sled".into());
    cluster.create(0, cluster.shard.replicas[0].replica_id, true).await.expect("created");
    for key in 0..8 {
        cluster.caller().put_once(&format!("k{key}"), vec![1; 1 << 20], key + 1).await.expect("written");
    }
    let leave_free = |free_bytes: u64| {
        let stats = cluster.control.state.lock().heartbeats[&cluster.nodes[0].store_id].stats.expect("said");
        cluster.nodes[0].fs.set_quota(Some(stats.capacity_bytes - stats.free_bytes + free_bytes));
    };
    let refusal = async || {
        cluster.reshape(0, SLED, 1, Step::Prepare(heir(&cluster))).await.err().map(|error| error.code())
    };
    leave_free(12 << 20);
    // Free space is measured once a second, which no heartbeat shows.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(refusal().await, Some(ErrorCode::DiskFull));
    leave_free(1 << 30);
    let began = std::time::Instant::now();
    while let Some(code) = refusal().await {
        assert!(
            code == ErrorCode::DiskFull && began.elapsed() < support::PATIENCE,
            "there is room now: {code:?}"
        );
        cluster.control.next_heartbeat().await;
    }
}
