//! Bulk load on real stores, with a power failure at each step.

#[path = "bulk/background.rs"]
mod background;
#[path = "bulk/bounds.rs"]
mod bounds;

use crate::support;
use crate::support::control::State;
use crate::support::{Cluster, PATIENCE, START_MS};
use bytes::Bytes;
use prost::Message;
use undb_proto::v1::bulk_client::BulkClient;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::quotas_client::QuotasClient;
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::rpc;
use undb_types::{Partitioning, encode_key};

const PARTS: u32 = 2;
const PART_LEN: u32 = 100;
const KEYS: usize = (PARTS * PART_LEN) as usize;

/// Values on both sides of the threshold; the first record of each part expires.
fn part(number: u32) -> Bytes {
    let record = |i: u32| v1::Record {
        key: encode_key(Partitioning::Range, format!("k{number}{i:03}").as_bytes(), b""),
        value: vec![i as u8; i as usize * 7].into(),
        expire_at_ms: if i == 0 { START_MS + 60_000 } else { 0 },
        ..Default::default()
    };
    (0..PART_LEN).flat_map(|i| record(i).encode_length_delimited_to_vec()).collect()
}

fn client(cluster: &Cluster, i: usize) -> (BulkClient<rpc::Channel>, Option<v1::Header>) {
    let channel = rpc::channel(&cluster.nodes[i].address).expect("an address");
    (BulkClient::new(channel), Some(cluster.caller().header(cluster.nodes[i].store_id)))
}

async fn stage(cluster: &Cluster, i: usize, load_id: u64, number: u32, part: Bytes) -> Result<(), ErrorCode> {
    let (mut client, header) = client(cluster, i);
    let answer = client.stage(v1::StageRequest { header, load_id, number, part }).await.expect("an answer");
    answer.into_inner().error.map_or(Ok(()), |error| Err(error.code()))
}

async fn stage_everywhere(cluster: &Cluster, load_id: u64) {
    for (number, i) in (0..PARTS).flat_map(|number| (0..3).map(move |i| (number, i))) {
        while let Err(code) = stage(cluster, i, load_id, number, part(number)).await {
            assert!(matches!(code, ErrorCode::Unavailable | ErrorCode::ServerBusy), "{code:?}");
            cluster.control.next_heartbeat().await;
        }
    }
}

/// At the leader, until it has nothing to wait for.
async fn commit(cluster: &Cluster, load_id: u64) -> Result<(), ErrorCode> {
    loop {
        let (mut client, header) = client(cluster, cluster.leader().await);
        let answer = client.commit(v1::CommitLoadRequest { header, load_id, parts: PARTS, ttl_ms: 0 }).await;
        match answer.expect("an answer").into_inner().error.map(|error| error.code()) {
            Some(ErrorCode::NotLeader | ErrorCode::ServerBusy) => cluster.control.next_heartbeat().await,
            code => return code.map_or(Ok(()), Err),
        }
    }
}

/// What one replica has once it has caught up.
async fn records_at(cluster: &Cluster, i: usize) -> Vec<v1::Record> {
    let (caller, store) = (cluster.caller(), cluster.nodes[i].store_id);
    let consistency = v1::Consistency::BoundedStale as i32;
    let scan = v1::ScanRequest { range: Some(v1::KeyRange::default()), consistency, ..Default::default() };
    let reading = async {
        loop {
            if let Some(Ok(Answer::Scan(page))) =
                caller.attempt(store, caller.header(store), Op::Scan(scan.clone())).await
            {
                return page.records;
            }
            cluster.control.next_heartbeat().await;
        }
    };
    tokio::time::timeout(PATIENCE, reading).await.expect("it catches up")
}

/// The records, which all replicas have alike.
async fn equal_records(cluster: &Cluster) -> Vec<v1::Record> {
    let first = records_at(cluster, 0).await;
    for i in 1..cluster.nodes.len() {
        assert!(records_at(cluster, i).await == first, "replica {i} differs");
    }
    first
}

async fn until_files_are_gone(cluster: &Cluster) {
    let has_files =
        |node: &support::Node| std::fs::read_dir(node.dir.join("bulk")).is_ok_and(|dir| dir.count() > 0);
    cluster.control.wait("the files to go", |_| (!cluster.nodes.iter().any(has_files)).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_passes_the_log_and_leaves_equal_replicas_with_versions_and_expiries_as_any_write_does() {
    let cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    let before = caller.put_once("k0001", "gone", 1).await.expect("written").results[0].version;
    stage_everywhere(&cluster, 1).await;
    assert_eq!(commit(&cluster, 1).await, Err(ErrorCode::AlreadyExists));
    let delete = support::caller::mutation("k0001", v1::mutation::Op::Delete(v1::Delete {}));
    caller.write_idempotent(vec![delete]).await.expect("deleted");
    assert_eq!(commit(&cluster, 1).await, Ok(()));
    let records = equal_records(&cluster).await;
    assert!(records.len() == KEYS && records[99].value == vec![99; 693]);
    assert!(records.iter().all(|record| record.version == records[0].version && record.version > before));
    let again = caller.put_once("k0001", "gone", 1).await.expect("remembered");
    assert_eq!(again.results[0].version, before, "request ids outlive it");
    assert!(
        caller.put_once("k0002", "new", 2).await.expect("written").results[0].version > records[0].version
    );
    until_files_are_gone(&cluster).await;
    cluster.clock.advance(std::time::Duration::from_secs(61));
    let is_swept = |c: &State| {
        let keys = |node: &support::Node| {
            c.report(node.store_id, cluster.shard.shard_id).map(|r| r.live_keys as usize)
        };
        cluster.nodes.iter().all(|node| keys(node) == Some(KEYS - PARTS as usize)).then_some(())
    };
    cluster.control.wait("the expired to be swept", is_swept).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_installed_unless_every_replica_has_the_same_sorted_parts() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.leader().await + 1) % 3;
    stage_everywhere(&cluster, 1).await;
    for i in 0..3 {
        stage(&cluster, i, 2, 0, part(1)).await.expect("the first");
        assert_eq!(stage(&cluster, i, 2, 1, part(0)).await, Err(ErrorCode::InvalidArgument));
        assert_eq!(stage(&cluster, i, 2, 1, vec![0xFF; 9].into()).await, Err(ErrorCode::InvalidArgument));
        stage(&cluster, i, 2, 1, part(if i == follower { 2 } else { 3 })).await.expect("in order");
    }
    assert_eq!(commit(&cluster, 2).await, Err(ErrorCode::NotFound));
    cluster.crash(follower, 1).await;
    assert_eq!(commit(&cluster, 1).await, Err(ErrorCode::Unavailable));
    cluster.up(follower).await.expect("it starts");
    assert_eq!(equal_records(&cluster).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_power_failure_of_all_stores_at_any_step_of_a_commit_leaves_all_or_nothing() {
    // The steps are what a follower's disk shows: parts, a pin; and the answer.
    for step in 0..3 {
        let mut cluster = Cluster::start(3).await;
        let follower = (cluster.leader().await + 1) % 3;
        stage_everywhere(&cluster, 1).await;
        let dir = cluster.nodes[follower].dir.join(format!("bulk/{}-1", cluster.shard.shard_id));
        let is_pin = |file: std::fs::DirEntry| file.file_name().to_string_lossy().starts_with("pin-");
        let is_pinned = || std::fs::read_dir(&dir).is_ok_and(|dir| dir.flatten().any(is_pin));
        let is_reached = || step == 0 || (step == 1 && is_pinned());
        let reached = async {
            while !is_reached() {
                tokio::task::yield_now().await;
            }
        };
        let answer = tokio::select! {
            answer = commit(&cluster, 1) => Some(answer),
            () = reached => None,
        };
        for i in [follower, follower + 1, follower + 2] {
            cluster.crash(i % 3, step).await;
        }
        for i in 0..3 {
            cluster.up(i).await.expect("it starts");
        }
        let found = equal_records(&cluster).await.len();
        assert!(
            found == KEYS || (found == 0 && answer != Some(Ok(()))),
            "step {step}: {found} after {answer:?}"
        );
        until_files_are_gone(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_comes_after_a_load_gets_it_by_a_snapshot() {
    let cluster = Cluster::start(4).await;
    stage_everywhere(&cluster, 1).await;
    assert_eq!(commit(&cluster, 1).await, Ok(()));
    until_files_are_gone(&cluster).await;
    cluster.create(3, 104, false).await.expect("created");
    cluster.add_learner().await;
    assert_eq!(equal_records(&cluster).await.len(), KEYS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_comes_right_behind_a_load_never_meets_its_entry() {
    let cluster = Cluster::start(4).await;
    cluster.create(3, 104, false).await.expect("created");
    stage_everywhere(&cluster, 1).await;
    assert_eq!(commit(&cluster, 1).await, Ok(()));
    cluster.add_learner().await;
    let is_over = |r: &&v1::ReplicaReport| r.live_keys > 0 || !r.fault.is_empty();
    let fault = |c: &State| {
        c.report(cluster.nodes[3].store_id, cluster.shard.shard_id).filter(is_over).map(|r| r.fault.clone())
    };
    assert_eq!(cluster.control.wait("its records or its end", fault).await, "");
    assert_eq!(equal_records(&cluster).await.len(), KEYS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_is_the_same_in_sled_as_in_the_other_engines_also_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.shard.shard_id += 1;
    for (i, engine) in ["sled", "lsm", "separated"].into_iter().enumerate() {
        cluster.table.engine = engine.into();
        cluster.create(i, 101 + i as u64, true).await.expect("created");
    }
    cluster.agreed_leader(cluster.shard.shard_id).await;
    stage_everywhere(&cluster, 1).await;
    assert_eq!(commit(&cluster, 1).await, Ok(()));
    let records = equal_records(&cluster).await;
    assert_eq!(records.len(), KEYS);
    // From here on neither the files nor the log could bring them back.
    until_files_are_gone(&cluster).await;
    cluster.crash(0, 1).await;
    cluster.up(0).await.expect("it starts");
    assert!(records_at(&cluster, 0).await == records);
    cluster.clock.advance(std::time::Duration::from_secs(61));
    let is_swept = |c: &State| {
        let keys = c.report(cluster.nodes[0].store_id, cluster.shard.shard_id)?.live_keys as usize;
        (keys == KEYS - PARTS as usize).then_some(())
    };
    cluster.control.wait("the expired to be swept", is_swept).await;
}

/// Of a quota of 100,000 bytes.
async fn share(cluster: &Cluster, table_bytes: u64, bytes_max: u64) {
    let (shard_id, quota) =
        (cluster.shard.shard_id, Some(v1::Quota { bytes: 100_000, ..Default::default() }));
    for node in &cluster.nodes {
        let shares = vec![v1::ShardShare { shard_id, quota, table_bytes, bytes_max, ..Default::default() }];
        let request = v1::SetSharesRequest { authority: cluster.authority(node.store_id), shares };
        let mut client = QuotasClient::new(rpc::channel(&node.address).expect("an address"));
        assert_eq!(client.set_shares(request).await.expect("an answer").into_inner().error, None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_must_fit_the_quota_beside_what_the_other_shards_hold() {
    let cluster = Cluster::start(3).await;
    stage_everywhere(&cluster, 1).await;
    // The load has some 70,000 bytes.
    for (table_bytes, answer) in [(50_000, Err(ErrorCode::TableFull)), (20_000, Ok(()))] {
        share(&cluster, table_bytes, 100_000 - table_bytes).await;
        assert_eq!(commit(&cluster, 1).await, answer);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_waits_for_a_follower_whose_disk_has_filled_since_the_parts_came() {
    let cluster = Cluster::start(3).await;
    let follower = (cluster.leader().await + 1) % 3;
    stage_everywhere(&cluster, 1).await;
    let node = &cluster.nodes[follower];
    let until_full_is = async |is_full: bool| {
        let says = |c: &State| {
            (c.heartbeats.get(&node.store_id)?.stats.as_ref()?.disk_full == is_full).then_some(())
        };
        cluster.control.wait("its word about its disk", says).await;
    };
    node.fs.set_quota(Some(node.fs.used() + node.fs.used() / 12));
    until_full_is(true).await;
    assert_eq!(commit(&cluster, 1).await, Err(ErrorCode::DiskFull));
    node.fs.set_quota(None);
    until_full_is(false).await;
    assert_eq!(commit(&cluster, 1).await, Ok(()));
    assert_eq!(equal_records(&cluster).await.len(), KEYS);
}
