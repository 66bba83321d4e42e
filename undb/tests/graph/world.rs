//! Graphs in a shared cluster of their own, because their tests create hundreds of shards.

use crate::harness::Dev;
use crate::harness::shared::{SharedCluster, hash_spec};
use serde_json::Value;
use undb_graph::{GraphTable, Settings};
use undb_sdk::{Client, Table};

pub use crate::harness::PATIENCE;

static CLUSTER: SharedCluster = SharedCluster::new();

pub fn dev() -> &'static Dev {
    CLUSTER.dev()
}

pub async fn client() -> Client {
    CLUSTER.client().await
}

pub async fn table(name: &str, shards: u32) -> Table {
    CLUSTER.table(name, hash_spec(shards)).await
}

pub async fn table_with(name: &str, spec: Value) -> Table {
    CLUSTER.table(name, spec).await
}

/// The size of a test: `long` where `UNDB_LONG` is set, which wants a release build.
pub fn size<T>(short: T, long: T) -> T {
    if std::env::var_os("UNDB_LONG").is_some() { long } else { short }
}

/// An empty graph in a new table.
pub async fn graph(name: &str, settings: Settings) -> GraphTable {
    GraphTable::open(table(name, 4).await, settings).await.expect("an empty table is a graph")
}
