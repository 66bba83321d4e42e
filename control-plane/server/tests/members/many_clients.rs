//! Clients that start cold on a large table.

use super::support::{channel, eventually, shutdown};
use super::{member, resolve, unused_addresses};
use futures::{StreamExt, TryStreamExt};
use undb_proto::v1::meta_client::MetaClient;
use undb_proto::v1::{self, meta_command::Op};
use undb_server::routing;

const SHARDS: u32 = 10_000;
/// Without optimization one route of so many shards takes a good part of a second.
const CLIENTS: usize = if cfg!(debug_assertions) { 8 } else { 1000 };

/// As the first owner of the control lease.
async fn propose(meta: &str, op: Op) -> v1::ProposeResponse {
    let command = Some(v1::MetaCommand { control_lease: 1, op: Some(op), ..Default::default() });
    let request = v1::ProposeRequest { command, level: undb_types::LEVEL, ..Default::default() };
    eventually("a proposal", || async {
        let answer = MetaClient::new(channel(meta)).propose(request.clone()).await;
        let answer = answer.map_err(|e| e.to_string())?.into_inner();
        answer.error.clone().map_or(Ok(answer), |error| Err(error.message))
    })
    .await
}

/// No table is created with so many shards, and no store need have them: only routes are asked for.
async fn write_table(meta: &str) {
    propose(meta, Op::InitCluster(v1::InitCluster { cluster_id: "three".into() })).await;
    let lease = v1::AcquireControlLease { owner: "test".into(), address: String::new(), ttl_ms: 1000 };
    propose(meta, Op::AcquireControlLease(lease)).await;
    let store_cluster = Some(v1::StoreClusterRecord { name: "c".into(), ..Default::default() });
    propose(meta, Op::PutStoreCluster(v1::PutStoreCluster { store_cluster })).await;
    let (uuid, address, store_cluster) = ("u".into(), "s:1".into(), "c".into());
    let store = v1::RegisterStore { uuid, address, store_cluster, empty: true, ..Default::default() };
    let store_id =
        propose(meta, Op::RegisterStore(store)).await.result.and_then(|r| r.store).expect("one").store_id;
    let ids = propose(meta, Op::AllocateIds(v1::AllocateIds { count: 2 * SHARDS + 1 })).await;
    let table_id = ids.result.expect("ids").first_id;
    let mut shards =
        undb_meta::plan::first_shards(table_id, table_id + 1, &undb_types::hash_split_points(SHARDS));
    for shard in shards.iter_mut().flat_map(|record| &mut record.shard) {
        let replica_id = shard.shard_id + u64::from(SHARDS);
        shard.replicas.push(v1::Replica { replica_id, store_id, role: v1::Role::Voter as i32 });
    }
    let table = Some(v1::TableRecord {
        table_id,
        name: "large".into(),
        replication: 1,
        store_cluster: "c".into(),
        options: Some(Default::default()),
        ..Default::default()
    });
    let created = propose(meta, Op::CreateTable(v1::CreateTable { table, shards: shards.clone() })).await;
    let revision = created.revision;
    shards.iter_mut().for_each(|record| (record.revision, record.bootstrapping) = (revision, false));
    propose(meta, Op::PutShards(v1::PutShards { shards })).await;
    let state = v1::TableState::TableReady as i32;
    let ready = v1::SetTableState { table_id, state, condition: String::new(), expected_revision: revision };
    propose(meta, Op::SetTableState(ready)).await;
}

/// Each on a connection of its own, a hundred at a time.
async fn start_clients(router: std::net::SocketAddr) {
    let start = |_| async move { resolve(router, "large").await.map(|route| route.shards.len()) };
    let counts = futures::stream::iter(0..CLIENTS).map(start).buffer_unordered(100).try_collect::<Vec<_>>();
    assert_eq!(counts.await, Ok(vec![SHARDS as usize; CLIENTS]));
}

/// Scenario 10, tikv/pd#8800. Metadata is stopped whenever clients start, so no answer can have come from it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_start_cold_on_ten_thousand_shards_without_metadata_also_after_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = unused_addresses(1);
    let router = async |file: &str| {
        let (listen, meta, last_good_file) =
            ("127.0.0.1:0".into(), addresses.clone(), Some(dir.path().join(file)));
        let config = routing::Config { listen, meta, last_good_file, ..Default::default() };
        routing::start(config, shutdown()).await.expect("routing starts")
    };
    for file in ["first", "after a restart of both"] {
        let meta = member(dir.path(), &addresses, 1).await;
        if file == "first" {
            write_table(&addresses[0]).await;
        }
        let routing = router(file).await;
        eventually("a route", || resolve(routing.address, "large")).await;
        let _late_or_not = meta.stop().await;
        start_clients(routing.address).await;
        let _late_or_not = routing.stop().await;
    }
    // The router alone, from its file.
    let routing = router("first").await;
    start_clients(routing.address).await;
}
