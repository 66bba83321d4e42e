//! Bulk load on real stores, with a power failure at each step.

mod support;

use bytes::Bytes;
use prost::Message;
use support::control::State;
use support::{Cluster, PATIENCE, START_MS};
use undb_proto::v1::bulk_client::BulkClient;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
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
        // A store that has just started has not heard the level yet.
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
    caller.write(vec![delete], None).await.expect("deleted");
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
        let is_reached =
            || step == 0 || (step == 1 && std::fs::read_dir(&dir).is_ok_and(|dir| dir.count() > 2));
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
    let (leader, shard_id) = (cluster.leader().await, cluster.shard.shard_id);
    let store = cluster.nodes[leader].store_id;
    let expected =
        cluster.control.wait("its epoch", |c| c.report(store, shard_id)?.shard.as_ref()?.epoch).await;
    let role = v1::Role::Learner as i32;
    let learner = v1::Replica { replica_id: 104, store_id: cluster.nodes[3].store_id, role };
    let replicas = [cluster.shard.replicas.clone(), vec![learner]].concat();
    let authority = cluster.authority(store);
    let request = v1::ChangeMembersRequest { authority, shard_id, expected: Some(expected), replicas };
    assert_eq!(
        cluster.admin(leader).change_members(request).await.expect("an answer").into_inner().error,
        None
    );
    assert_eq!(equal_records(&cluster).await.len(), KEYS);
}
