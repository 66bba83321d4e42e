//! Applies and reads the objects of a cluster, and creates many tables at once.

use super::{ASK_INTERVAL, Cluster, PATIENCE};
use crate::Result;
use crate::shards::say;
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use std::collections::HashSet;
use undb_sdk::{Client, Table};
use undb_test_support::Poll;

const TABLES_AT_ONCE: usize = 16;

impl Cluster {
    /// Creates a hash table for each number of shards, and returns the names when each shard has a leader.
    pub async fn create_tables(&self, shards: &[u32], replicas: usize) -> Result<Vec<String>> {
        let names: Vec<String> = (0..shards.len()).map(|number| format!("table-{number}")).collect();
        for (name, shards) in names.iter().zip(shards) {
            let partitioning = json!({"type": "hash", "shards": shards});
            self.apply(
                "Table",
                name,
                json!({"partitioning": partitioning, "replication": {"factor": replicas}}),
            )
            .await?;
        }
        let poll = Poll::new("the new tables").within(PATIENCE).every(ASK_INTERVAL);
        loop {
            let tables = self.objects("tables", "").await?;
            let ready = tables.iter().filter(|table| table["status"]["ready"] == true);
            let ready: HashSet<&str> = ready.filter_map(|table| table["metadata"]["name"].as_str()).collect();
            match names.iter().find(|name| !ready.contains(name.as_str())) {
                Some(name) => poll.pause(format_args!("{name} is not ready")).await?,
                None => break,
            }
        }
        say("the tables are ready");
        Ok(names)
    }

    pub(super) async fn apply(&self, kind: &str, name: &str, spec: Value) -> Result<()> {
        let object =
            json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        self.client.admin().apply(object.to_string(), false).await?;
        Ok(())
    }

    /// Returns the objects of a kind. If `table` is not empty, only those of that table.
    pub async fn objects(&self, kind: &str, table: &str) -> Result<Vec<Value>> {
        let found = self.client.admin().get(kind, "", table).await?;
        Ok(found.iter().map(|object| serde_json::from_str(object)).collect::<Result<_, _>>()?)
    }
}

/// Opens tables, and returns them in the order of their names.
pub async fn open_tables(client: &Client, names: &[String]) -> Result<Vec<Table>> {
    Ok(futures::stream::iter(names)
        .map(|name| client.table(name))
        .buffered(TABLES_AT_ONCE)
        .try_collect()
        .await?)
}
