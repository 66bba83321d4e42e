//! Stores with many shards of which nearly all sleep: nothing is said of those, and nothing is forgotten of them.

use crate::support::caller::mutation;
use crate::support::control::State;
use crate::support::{Caller, Cluster};
use futures::future::join_all;
use std::ops::Range;
use std::time::Duration;
use undb_proto::v1;

const SHARDS: Range<u64> = 20..44;

fn shard(cluster: &Cluster, shard_id: u64) -> v1::Shard {
    v1::Shard { shard_id, ..cluster.shard.clone() }
}

fn caller(cluster: &Cluster, shard_id: u64) -> Caller {
    Caller::new(cluster.control.clone(), shard(cluster, shard_id))
}

/// Three stores, of which the first has begun the groups of `SHARDS`. All sleep.
async fn asleep() -> Cluster {
    let cluster = Cluster::start(3).await;
    for i in [2, 1, 0] {
        let order = |shard_id| v1::CreateReplicaRequest {
            authority: cluster.authority(cluster.nodes[i].store_id),
            shard: Some(shard(&cluster, shard_id)),
            replica_id: 101 + i as u64,
            table: Some(cluster.table.clone()),
            bootstrap: i == 0,
            ..Default::default()
        };
        let orders = SHARDS.map(order).map(|order| async { cluster.admin(i).create_replica(order).await });
        for answer in join_all(orders).await {
            assert_eq!(answer.expect("an answer").into_inner().error, None);
        }
    }
    until_quiet(&cluster).await;
    cluster
}

/// Every shard is led, all replicas have caught up, and the last heartbeat of each store named none.
async fn until_quiet(cluster: &Cluster) {
    let is_quiet = |state: &State| {
        let names_none =
            |changes: &&v1::HeartbeatChangesRequest| changes.heartbeat.iter().all(|h| h.replicas.is_empty());
        let mut reports = state.heartbeats.values().flat_map(|h| &h.replicas);
        state.changes.values().filter(names_none).count() == 3
            && SHARDS.clone().all(|shard| state.leader(shard).is_some())
            && reports.all(|report| !report.catching_up)
    };
    cluster.control.wait("heartbeats without replicas", |state| is_quiet(state).then_some(())).await;
}

async fn until_keys(cluster: &Cluster, shard: u64, keys: u64) {
    let has =
        |state: &State, store| state.report(store, shard).is_some_and(|report| report.live_keys == keys);
    let all_have = |state: &State| cluster.nodes.iter().all(|node| has(state, node.store_id)).then_some(());
    cluster.control.wait("the keys on all replicas", all_have).await;
}

/// How lately each leader of `SHARDS` has heard a replica, in ms.
fn ages(state: &State, replica_id: u64) -> Vec<u64> {
    let leaders = SHARDS.filter_map(|shard| state.report(state.leader(shard)?, shard));
    let peers = leaders.flat_map(|report| &report.peers);
    peers.filter(|peer| peer.replica_id == replica_id).map(|peer| peer.last_ack_ms_ago).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_name_no_sleeping_replica_and_control_learns_all_the_same_what_is_written_and_destroyed() {
    let cluster = asleep().await;
    caller(&cluster, 30).put_once("k", vec![1; 100], 1).await.expect("written");
    until_keys(&cluster, 30, 1).await;
    until_quiet(&cluster).await;
    let store = cluster.nodes[2].store_id;
    let live_bytes = |state: &State| state.heartbeats[&store].stats.expect("stats").live_bytes;
    assert!(live_bytes(&cluster.control.state.lock()) >= 100);

    let (authority, epoch) = (cluster.authority(store), cluster.shard.epoch);
    let order =
        v1::DestroyReplicaRequest { authority, shard_id: 30, replica_id: 103, epoch, ..Default::default() };
    assert_eq!(cluster.admin(2).destroy_replica(order).await.expect("an answer").into_inner().error, None);
    let is_gone = |state: &State| (state.report(store, 30).is_none() && live_bytes(state) == 0).then_some(());
    cluster.control.wait("the replica to be gone", is_gone).await;
    // Its store answers as ever, which must not count for this replica any more.
    let is_missed = |state: &State| {
        let peers = &state.report(state.leader(30)?, 30)?.peers;
        peers.iter().find(|peer| peer.replica_id == 103 && peer.last_ack_ms_ago > 2000).map(drop)
    };
    cluster.control.wait("its leader to miss it", is_missed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_control_that_has_forgotten_is_told_of_every_replica() {
    let cluster = asleep().await;
    let (store, count) = (cluster.nodes[0].store_id, SHARDS.count() + 1);
    cluster.control.forget(store);
    for _ in 0..10 {
        let told =
            cluster.control.wait("a heartbeat", |state| Some(state.heartbeats.get(&store)?.replicas.len()));
        assert_eq!(told.await, count);
        cluster.control.next_heartbeat().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sleeping_followers_acknowledge_as_long_as_their_store_answers_and_again_when_it_is_back() {
    let mut cluster = asleep().await;
    let all = |state: &State, holds: fn(&u64) -> bool| {
        let ages = ages(state, 103);
        (!ages.is_empty() && ages.iter().all(holds)).then_some(())
    };
    cluster.control.wait("fresh followers", |state| all(state, |age| *age < 2000)).await;
    cluster.crash(2, 1).await;
    cluster.control.wait("silent followers", |state| all(state, |age| *age > 2000)).await;
    cluster.up(2).await.expect("it starts again");
    until_quiet(&cluster).await;
    cluster.control.wait("fresh followers", |state| all(state, |age| *age < 2000)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sleeping_shard_is_swept_when_its_records_expire_and_not_before() {
    let cluster = asleep().await;
    const HOUR: Duration = Duration::from_secs(3600);
    for (key, hours) in [("soon", 1), ("late", 100)] {
        let ttl_ms = (HOUR * hours).as_millis() as u64;
        let timed = v1::mutation::Op::Put(v1::Put { value: "v".into(), ttl_ms, ..Default::default() });
        caller(&cluster, 30).write_idempotent(vec![mutation(key, timed)]).await.expect("written");
    }
    for (keys, hours) in [(2, 1), (1, 99)] {
        until_keys(&cluster, 30, keys).await;
        until_quiet(&cluster).await;
        cluster.clock.advance(HOUR * hours + Duration::from_secs(60));
    }
    until_keys(&cluster, 30, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_stops_shares_its_sleeping_leaders_between_the_others() {
    let mut cluster = asleep().await;
    let stores: Vec<u64> = cluster.nodes.iter().map(|node| node.store_id).collect();
    let was_led = |shard: &u64| cluster.control.state.lock().leader(*shard) == Some(stores[0]);
    let shards: Vec<u64> = SHARDS.filter(was_led).collect();
    cluster.down(0).await;
    let leaders = |state: &State| shards.iter().map(|shard| state.leader(*shard)).collect::<Option<Vec<_>>>();
    let leaders = cluster.control.wait("new leaders", leaders).await;
    for store in &stores[1..] {
        assert!(leaders.iter().filter(|leader| *leader == store).count() > shards.len() / 5, "{leaders:?}");
    }
}
