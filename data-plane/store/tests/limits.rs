//! Load, quotas, stale reads and tickets, on real stores.

#[path = "limits/batches.rs"]
mod batches;
#[path = "limits/overload.rs"]
mod overload;
#[path = "limits/queries.rs"]
mod queries;
#[path = "limits/tickets.rs"]
mod tickets;

use crate::support;
use crate::support::caller::mutation;
use crate::support::control::State;
use crate::support::{Cluster, PATIENCE};
use bytes::Bytes;
use undb_proto::v1::Consistency::{Any, BoundedStale, Linearizable};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::rpc;
use undb_types::{Partitioning, encode_key};

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_says_its_load_with_median_and_hot_key_and_nothing_once_it_is_idle() {
    let cluster = Cluster::start(1).await;
    let (store, shard) = (cluster.nodes[0].store_id, cluster.shard.shard_id);
    let caller = cluster.caller();
    let asking = tokio::spawn(async move {
        // Two of three go to `m`, the rest behind it.
        let key = |i: usize| if i.is_multiple_of(3) { format!("x{i}") } else { "m".into() }.into();
        loop {
            let get = v1::GetRequest { keys: (0..90).map(key).collect(), ..Default::default() };
            caller.call(Op::Get(get), None).await.expect("read");
        }
    });
    let load = |control: &State| control.report(store, shard)?.load.clone();
    let said = cluster
        .control
        .wait("a median and a hot key", |c| {
            load(c).filter(|l| !l.median_key.is_empty() && !l.hot_key.is_empty())
        })
        .await;
    assert_eq!(said.hot_key, encode_key(Partitioning::Range, b"m", b""));
    assert!(said.median_key.starts_with(b"x") && said.reads_per_s > 0 && said.writes_per_s == 0, "{said:?}");
    asking.abort();
    cluster.control.wait("no load", |control| load(control).is_none().then_some(())).await;
}

/// Gives all replicas this share, as control does, and waits until they say that they have it.
async fn share(cluster: &Cluster, share: v1::ShardShare) {
    let share = v1::ShardShare { shard_id: cluster.shard.shard_id, ..share };
    for node in &cluster.nodes {
        let request =
            v1::SetSharesRequest { authority: cluster.authority(node.store_id), shares: vec![share] };
        let mut client =
            v1::quotas_client::QuotasClient::new(rpc::channel(&node.address).expect("an address"));
        assert_eq!(client.set_shares(request).await.expect("an answer").into_inner().error, None);
        let has_it =
            |c: &State| (c.report(node.store_id, share.shard_id)?.share == Some(share)).then_some(());
        cluster.control.wait("the share in a report", has_it).await;
    }
}

fn get(key: &str, consistency: v1::Consistency, staleness_ms: u32) -> Op {
    let keys = vec![key.to_owned().into()];
    Op::Get(v1::GetRequest { keys, consistency: consistency as i32, staleness_ms, ..Default::default() })
}

/// One attempt at one node: the value, or the code of the refusal.
async fn read_at(cluster: &Cluster, i: usize, get: Op) -> Result<Bytes, ErrorCode> {
    let (caller, store) = (cluster.caller(), cluster.nodes[i].store_id);
    match caller.attempt(store, caller.header(store), get).await.expect("an answer") {
        Ok(Answer::Get(mut found)) => Ok(found.records.remove(0).record.unwrap_or_default().value),
        Ok(other) => panic!("a get was answered with {other:?}"),
        Err(error) => Err(error.code()),
    }
}

/// The same until that node does not send it on.
async fn served_at(cluster: &Cluster, i: usize, get: Op) -> Bytes {
    let serving = async {
        loop {
            match read_at(cluster, i, get.clone()).await {
                Err(ErrorCode::NotLeader) => cluster.control.next_heartbeat().await,
                read => return read.expect("served"),
            }
        }
    };
    tokio::time::timeout(PATIENCE, serving).await.expect("it catches up")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_table_takes_deletes_and_no_puts_from_its_next_leader_and_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    caller.put_once("k", "v", 1).await.expect("no quota yet");
    let quota = Some(v1::Quota { bytes: 1, ..Default::default() });
    let (leader, follower) = (Some(v1::Rates::default()), Some(v1::Rates::default()));
    share(&cluster, v1::ShardShare { quota, leader, follower, is_full: true, ..Default::default() }).await;
    let put = async |seq| caller.put_once("other", "v", seq).await.map_err(|error| error.code());
    assert_eq!(put(2).await, Err(ErrorCode::TableFull));
    let first = cluster.leader().await;
    let file = cluster.nodes[first].dir.join("shares.json");
    cluster.control.wait("the share on the disk", |_| file.exists().then_some(())).await;
    cluster.down(first).await;
    assert_eq!(put(3).await, Err(ErrorCode::TableFull));
    let id = Some(v1::RequestId { client: 9, seq: 4, first_attempt_ms: support::START_MS });
    let deleted = caller.write(vec![mutation("k", v1::mutation::Op::Delete(v1::Delete {}))], id).await;
    assert!(deleted.expect("deletes pass").results[0].existed);
    cluster.up(first).await.expect("it starts");
    let kept = |c: &State| c.report(cluster.nodes[first].store_id, cluster.shard.shard_id)?.share;
    assert!(cluster.control.wait("the share of its last run", kept).await.is_full);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_asks_beyond_a_share_is_told_how_long_to_wait_and_by_a_follower_to_ask_the_leader() {
    let cluster = Cluster::start_with_rare_elections().await;
    let caller = cluster.caller();
    caller.put_once("k", vec![0; 50_000], 1).await.expect("no quota yet");
    let quota = Some(v1::Quota { bytes_per_s: 100, ..Default::default() });
    let leader = Some(v1::Rates { milli_requests_per_s: 0, bytes_per_s: 100 });
    share(&cluster, v1::ShardShare { quota, leader, ..Default::default() }).await;
    caller.get("k").await.expect("the first passes, however large");
    let refusal = caller.call(get("k", Linearizable, 0), None).await.expect_err("it is in debt");
    assert_eq!(refusal.code(), ErrorCode::QuotaExceeded);
    assert!((400_000..=500_000).contains(&refusal.retry_after_ms), "{refusal:?}");
    let follower = (cluster.leader().await + 1) % 3;
    assert_eq!(read_at(&cluster, follower, get("k", Any, 0)).await, Err(ErrorCode::NotLeader));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_a_write_returns_is_paid_for_as_one_that_is_read() {
    let cluster = Cluster::start(1).await;
    let caller = cluster.caller();
    caller.put_once("k", vec![0; 50_000], 1).await.expect("no quota yet");
    let quota = Some(v1::Quota { bytes_per_s: 100, ..Default::default() });
    let leader = Some(v1::Rates { milli_requests_per_s: 0, bytes_per_s: 100 });
    share(&cluster, v1::ShardShare { quota, leader, ..Default::default() }).await;
    let look = v1::Mutation { return_previous: true, ..mutation("k", v1::mutation::Op::Check(v1::Empty {})) };
    let read = async || caller.write(vec![look.clone()], None).await.map(drop).map_err(|error| error.code());
    assert_eq!([read().await, read().await], [Ok(()), Err(ErrorCode::QuotaExceeded)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_serves_within_the_bound_also_after_its_group_has_slept() {
    let cluster = Cluster::start(3).await;
    let (caller, shard) = (cluster.caller(), cluster.shard.shard_id);
    let follower = (cluster.leader().await + 1) % 3;
    for seq in 1..=20 {
        // Followers hear of a commit late: only one that asks has it.
        caller.put_once("k", seq.to_string(), seq).await.expect("written");
        assert_eq!(served_at(&cluster, follower, get("k", BoundedStale, 0)).await, seq.to_string());
    }
    let sleeps = |c: &State| {
        c.report(c.leader(shard)?, shard)?.peers.iter().all(|p| p.asleep_on_store_id != 0).then_some(())
    };
    cluster.control.wait("the group to sleep", sleeps).await;
    assert_eq!(served_at(&cluster, follower, get("k", BoundedStale, 1)).await, "20");
    let store = cluster.nodes[follower].store_id;
    let header = v1::Header { epoch: Some(v1::Epoch { version: 9, conf: 1 }), ..caller.header(store) };
    let refused = caller.attempt(store, header, get("k", Any, 0)).await.expect("an answer");
    assert_eq!(refused.expect_err("of another range").code(), ErrorCode::EpochNotMatch);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_cut_off_serves_only_those_who_allow_its_age() {
    let mut cluster = Cluster::start_with_rare_elections().await;
    cluster.caller().put_once("k", "v", 1).await.expect("written");
    let alone = (cluster.leader().await + 1) % 3;
    served_at(&cluster, alone, get("k", BoundedStale, 0)).await;
    for other in [alone + 1, alone + 2] {
        cluster.crash(other % 3, 1).await;
    }
    assert_eq!(read_at(&cluster, alone, get("k", BoundedStale, 1)).await, Err(ErrorCode::NotLeader));
    for allowing in [get("k", BoundedStale, 3_600_000), get("k", Any, 0)] {
        assert_eq!(read_at(&cluster, alone, allowing).await, Ok("v".into()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hot_key_is_slowed_once_its_neighbours_are_refused() {
    let cluster = Cluster::start(1).await;
    let (store, shard) = (cluster.nodes[0].store_id, cluster.shard.shard_id);
    let caller = cluster.caller();
    let asking = tokio::spawn(async move {
        let hot = Op::Get(v1::GetRequest { keys: vec!["hot".into(); 500], ..Default::default() });
        loop {
            for op in [hot.clone(), get("other", Linearizable, 0)] {
                let _served_or_not = caller.call(op, None).await;
            }
        }
    });
    let hot = |c: &State| c.report(store, shard)?.load.clone().filter(|load| !load.hot_key.is_empty());
    assert_eq!(cluster.control.wait("its name", hot).await.hot_key_limit_per_s, 0, "nobody suffers");
    let quota = Some(v1::Quota { requests_per_s: 500, ..Default::default() });
    let leader = Some(v1::Rates { milli_requests_per_s: 500_000, bytes_per_s: 0 });
    share(&cluster, v1::ShardShare { quota, leader, ..Default::default() }).await;
    cluster.control.wait("its limit", |c| hot(c).filter(|load| load.hot_key_limit_per_s > 0)).await;
    asking.abort();
}
