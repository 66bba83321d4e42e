//! Graphs in a shared cluster of their own, because their tests create hundreds of shards.

use crate::harness::shared::{SharedCluster, create_table};
use crate::harness::{Dev, connect};
use serde_json::{Value, json};
use undb_graph::{GraphTable, Settings};
use undb_sdk::{Client, Table};

pub use crate::harness::PATIENCE;

pub fn dev() -> &'static Dev {
    static CLUSTER: SharedCluster = SharedCluster::new();
    CLUSTER.dev()
}

pub async fn client() -> Client {
    connect(&dev().api).await
}

/// Creates a hash table, and waits until it is ready.
pub async fn table(name: &str, shards: u32) -> Table {
    table_with(name, json!({"partitioning": {"type": "hash", "shards": shards}})).await
}

pub async fn table_with(name: &str, spec: Value) -> Table {
    create_table(&client().await, name, spec).await
}

/// The size of a test: `long` where `UNDB_LONG` is set, which wants a release build.
pub fn size<T>(short: T, long: T) -> T {
    if std::env::var_os("UNDB_LONG").is_some() { long } else { short }
}

/// An empty graph in a new table.
pub async fn graph(name: &str, settings: Settings) -> GraphTable {
    GraphTable::open(table(name, 4).await, settings).await.expect("an empty table is a graph")
}
