//! What subscribers of a router are sent.

use super::support::{Shared, World, channel, eventually, shutdown, start_stores};
use super::{apply_table, control_process, member, resolve, unused_addresses};
use futures::{StreamExt, stream};
use serde_json::json;
use undb_proto::v1::admin_client::AdminClient;
use undb_proto::v1::router_client::RouterClient;
use undb_proto::v1::{self, route_update::Update};
use undb_server::{Running, routing};

const CHANGES: u64 = 20;
const COALESCE_MS: u64 = 1000;

type Updates = tonic::Streaming<v1::RouteUpdate>;

/// Behind its first snapshot.
async fn subscribe(router: &Running) -> Updates {
    eventually("a route", || resolve(router.address, "t")).await;
    let tables = vec![v1::KnownTable { table: "t".into(), ..Default::default() }];
    let requests =
        stream::iter([v1::SubscribeRequest { tables, ..Default::default() }]).chain(stream::pending());
    let subscribed = RouterClient::new(channel(router.address)).subscribe(requests).await;
    let mut updates = subscribed.expect("subscribed").into_inner();
    next_version(&mut updates).await;
    updates
}

async fn next_version(updates: &mut Updates) -> u64 {
    loop {
        let version = match updates.message().await.expect("it goes on").and_then(|sent| sent.update) {
            Some(Update::Snapshot(route)) => route.version,
            Some(Update::Delta(delta)) => delta.next,
            Some(_) => continue,
            None => panic!("the subscription has ended"),
        };
        return version.expect("it has one").version;
    }
}

/// Rule D5. A slow machine only makes the changes rarer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_come_fast_are_sent_as_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = unused_addresses(1);
    let _meta = member(dir.path(), &addresses, 1).await;
    let control = control_process(&addresses).await;
    let world = Shared::new(parking_lot::Mutex::new(World::default()));
    let _stores = start_stores(&world, 3, control.address.to_string()).await;
    apply_table(control.address, "t").await;
    let router = async |coalesce_ms| {
        let (listen, meta) = ("127.0.0.1:0".into(), addresses.clone());
        let config = routing::Config { listen, meta, coalesce_ms, ..Default::default() };
        routing::start(config, shutdown()).await.expect("routing starts")
    };
    let (with_rule, without) = (router(COALESCE_MS).await, router(0).await);
    let began = std::time::Instant::now();
    let (mut few, mut all) = (subscribe(&with_rule).await, subscribe(&without).await);
    let mut last = 0;
    for gib in 1..=CHANGES {
        let spec = json!({"quota": {"bytes": format!("{gib}Gi")}});
        let table = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "t"}, "spec": spec});
        let request = v1::ApplyRequest { object_json: table.to_string(), ..Default::default() };
        let answer = AdminClient::new(channel(control.address)).apply(request).await.expect("an answer");
        assert_eq!(answer.into_inner().error, None);
        // The damage: each change is an update for each client.
        last = next_version(&mut all).await;
    }
    let mut sent = 1;
    while next_version(&mut few).await < last {
        sent += 1;
    }
    assert!(sent <= 1 + began.elapsed().as_millis() as u64 / COALESCE_MS, "{sent} in {:?}", began.elapsed());
}
