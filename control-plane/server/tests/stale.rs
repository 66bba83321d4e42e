//! Reports that come late. In a process of its own, since it counts by a metric.

mod support;

use support::{Shared, World, admin, channel, eventually, start, start_stores};
use undb_proto::v1;
use undb_proto::v1::control_client::ControlClient;
use undb_proto::v1::router_client::RouterClient;
use undb_server::{Running, embedded};

/// Once there are so many, and they have replicas.
async fn routed(running: &Running, table: &str, count: usize) -> Vec<v1::Shard> {
    eventually("a route", || async {
        let request = v1::ResolveRequest { table: table.into(), ..Default::default() };
        let answer = RouterClient::new(channel(running.address)).resolve(request).await;
        let route = answer.map_err(|e| e.to_string())?.into_inner().route.filter(|route| !route.stale);
        let shards: Vec<v1::Shard> =
            route.into_iter().flat_map(|r| r.shards).filter_map(|s| s.shard).collect();
        let is_there = shards.len() == count && shards.iter().all(|shard| !shard.replicas.is_empty());
        if is_there { Ok(shards) } else { Err(format!("{shards:?}")) }
    })
    .await
}

async fn create(running: &Running, name: &str, shards: usize) {
    let table = serde_json::json!({
        "apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name},
        "spec": {"partitioning": {"type": "hash", "shards": shards}},
    });
    eventually("a table", || async {
        let request = v1::ApplyRequest { object_json: table.to_string(), ..Default::default() };
        let answer = admin(running).apply(request).await.map_err(|e| e.to_string())?.into_inner();
        answer.error.map_or(Ok(()), |error| Err(error.message))
    })
    .await;
}

/// Scenario 1 of the platform: tikv/tikv#3868.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_heartbeat_from_before_a_merge_is_counted_as_stale_by_the_next_control_and_changes_no_route() {
    let metrics = undb_runtime::admin::install_metrics();
    let counted = || {
        let text = metrics.render();
        let value = text.lines().find_map(|line| line.strip_prefix("undb_control_stale_reports_total "));
        value.map_or(0, |value| value.parse::<u64>().expect("a number"))
    };
    let dir = tempfile::tempdir().expect("a directory");
    let running = start(dir.path()).await;
    let world = Shared::new(parking_lot::Mutex::new(World::default()));
    let stores = start_stores(&world, 3, running.address.to_string()).await;
    create(&running, "t", 2).await;
    let two = routed(&running, "t", 2).await;
    let old = eventually("a merge", || async {
        let old: Vec<_> = stores.iter().map(|store| world.lock().reports(store.id)).collect();
        let is_led =
            |shard: &v1::Shard| old.iter().flatten().any(|r| r.is_leader && r.shard.as_ref() == Some(shard));
        if !two.iter().all(is_led) {
            return Err("no leaders yet".into());
        }
        let request =
            v1::ReshapeShardRequest { shard_id: two[1].shard_id, merge: true, ..Default::default() };
        let answer = admin(&running).reshape_shard(request).await.map_err(|e| e.to_string())?.into_inner();
        answer.error.map_or(Ok(old), |error| Err(error.message))
    })
    .await;
    let merged = routed(&running, "t", 1).await;
    let cluster_id = admin(&running).status(v1::Empty {}).await.expect("an answer").into_inner().cluster_id;
    stores.iter().for_each(|store| store.quiet.begin());
    running.stop().await.expect("an orderly end");
    let running = embedded::start(support::config(dir.path()), support::shutdown()).await.expect("it starts");

    let before = counted();
    let replay = async || {
        for (store, replicas) in stores.iter().zip(old.clone()) {
            let (cluster_id, uuid) = (cluster_id.clone(), store.uuid.clone());
            let request =
                v1::HeartbeatRequest { cluster_id, store_id: store.id, uuid, replicas, ..Default::default() };
            eventually("a control that listens", || async {
                let answer = ControlClient::new(channel(running.address)).heartbeat(request.clone()).await;
                answer.map_err(|e| e.to_string())?.into_inner().error.map_or(Ok(()), |e| Err(e.message))
            })
            .await;
        }
    };
    replay().await;
    assert_eq!(counted() - before, 2, "the leaders of both shards");
    // A table that is placed shows that control has planned with these reports. Ready it need not become: they lack its replicas.
    let placed = async {
        create(&running, "later", 1).await;
        let is_new = |r: &v1::ReplicaReport| r.shard.as_ref().is_some_and(|s| s.shard_id > two[1].shard_id);
        let is_made = || stores.iter().any(|store| world.lock().reports(store.id).iter().any(is_new));
        eventually("a new replica", || async { is_made().then_some(()).ok_or_else(|| "none".into()) }).await
    };
    let replaying = async {
        loop {
            replay().await;
        }
    };
    tokio::select! {
        () = placed => {}
        () = replaying => {}
    }
    assert_eq!(routed(&running, "t", 1).await, merged);
}
