//! What clients of other systems got wrong (docs/scenarios.md). Bounds grow with the time that a slow machine takes.

#[allow(dead_code)] // Each test binary uses a part.
mod cluster;

use cluster::{Cluster, World, shard};
use std::time::Instant;
use undb_sdk::ErrorCode;

async fn until(cluster: &Cluster, is_so: impl Fn(&World) -> bool) {
    while !is_so(&cluster.world.lock()) {
        tokio::task::yield_now().await;
    }
}

fn asked(world: &World, store: u64) -> u64 {
    world.requests.iter().filter(|asked| **asked == store).count() as u64
}

/// Scenario 2, tikv/tikv#4125.
#[tokio::test]
async fn a_client_that_is_ahead_of_a_store_keeps_its_route_and_waits_for_it() {
    let merged = vec![shard(1, "", "", 3)];
    let cluster = Cluster::start(merged.clone()).await;
    let table = cluster.client().await.table("default").await.expect("exists");
    table.put("z", "v").await.expect("written");
    // Store and router are from before the merge.
    cluster.world.lock().shards = vec![shard(1, "", "m", 1), shard(2, "m", "", 1)];
    let began = Instant::now();
    let catching_up = async {
        until(&cluster, |world| asked(world, 1) > 6).await;
        assert_eq!(table.shard_count(), 1);
        assert!(began.elapsed().as_millis() >= 100, "six attempts without a pause");
        cluster.world.lock().shards = merged;
        std::future::pending().await
    };
    let found = tokio::select! {
        found = table.get("z") => found,
        never = catching_up => never,
    };
    assert!(found.expect("served").is_some());
    assert!(asked(&cluster.world.lock(), 1) > 7, "it was served by the older route");
}

/// Scenarios 17 and 23: tiflow#3191, apache/incubator-pegasus#1916.
#[tokio::test]
async fn a_silent_leader_of_hundreds_of_shards_is_found_out_once_and_not_for_each() {
    let keys: Vec<String> = (0..300).map(|i| format!("{i:03}")).collect();
    let bound = |i: usize| keys.get(i).filter(|_| i > 0).map_or("", String::as_str);
    let cluster =
        Cluster::start((0..300).map(|i| shard(i as u64 + 1, bound(i), bound(i + 1), 1)).collect()).await;
    let table = cluster.client().await.table("default").await.expect("exists");
    let read_all = async || {
        for key in &keys {
            table.get(key.as_str()).await.expect("answers");
        }
    };
    read_all().await;
    cluster.elect(2);
    let (began, resolves) = {
        let mut world = cluster.world.lock();
        world.silent.insert(1);
        world.requests.clear();
        (Instant::now(), world.resolves)
    };
    read_all().await;
    let (world, passed_ms) = (cluster.world.lock(), began.elapsed().as_millis() as u64);
    // Three failures, and then a probe after half a second at the earliest.
    assert!(asked(&world, 1) <= 3 + passed_ms / 500, "asked {} times in {passed_ms} ms", asked(&world, 1));
    assert!(world.resolves - resolves <= 1 + passed_ms / 100, "{} routes", world.resolves - resolves);
    assert!(world.sessions <= 3, "{} connections to three stores", world.sessions);
}

/// Scenario 23: the dead store used up the pool, and the cure made all clients ask metadata all the time.
#[tokio::test]
async fn calls_that_wait_for_a_silent_store_hold_up_no_other_shard_and_ask_the_router_seldom() {
    let cluster = Cluster::start(vec![shard(1, "", "m", 1), shard(2, "m", "", 1)]).await;
    cluster.world.lock().leaders.insert(2, 2);
    let table = cluster.client().await.table("default").await.expect("exists");
    for key in ["a", "z"] {
        table.put(key, "v").await.expect("written");
    }
    cluster.world.lock().silent.insert(1);
    let (began, resolves) = (Instant::now(), cluster.world.lock().resolves);
    let stuck = futures::future::try_join_all((0..200).map(|_| table.get("a")));
    let beside = async {
        until(&cluster, |world| asked(world, 1) >= 200 && world.resolves >= resolves + 2).await;
        for _ in 0..50 {
            table.get("z").await.expect("its leader answers");
        }
        cluster.elect(3);
    };
    let (stuck, ()) = tokio::join!(stuck, beside);
    assert_eq!(stuck.expect("all still waited, and the new leader has answered them").len(), 200);
    let resolves = cluster.world.lock().resolves - resolves;
    assert!(resolves <= 1 + began.elapsed().as_millis() as u64 / 100, "{resolves} routes");
}

/// jedis#2550, lettuce#1946.
#[tokio::test]
async fn a_client_whose_address_now_leads_to_another_cluster_writes_nothing_there() {
    let cluster = Cluster::start(vec![shard(1, "", "", 1)]).await;
    let table = cluster.client().await.table("default").await.expect("exists");
    table.put("k", "v").await.expect("written");
    cluster.world.lock().cluster_id = "another";
    let error = table.put("k", "w").await.expect_err("not its cluster");
    assert_eq!((error.code(), cluster.world.lock().applies), (ErrorCode::ClusterMismatch, 1));
}
