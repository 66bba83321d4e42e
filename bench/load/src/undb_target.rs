//! UNDB through its SDK.

use crate::target::{Target, TargetError};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_proto::v1::StoreStats;
use undb_sdk::{Admin, Client, Error, Key, Table};

const TABLE_PATIENCE: Duration = Duration::from_secs(300);

/// What all stores have counted, added up. Each replica counts for itself, so ratios are per replica.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Keys and values of applied writes.
    pub user_bytes: u64,
    /// Everything written to files.
    pub written_bytes: u64,
    /// Keys and values that a reader can see.
    pub live_bytes: u64,
    /// Held by files.
    pub disk_bytes: u64,
}

impl Counters {
    fn add(&mut self, stats: &StoreStats) {
        self.user_bytes += stats.user_bytes;
        self.written_bytes += stats.log_bytes + stats.index_bytes + stats.relocated_bytes + stats.other_bytes;
        self.live_bytes += stats.live_bytes;
        self.disk_bytes += stats.disk_bytes;
    }
}

/// A table of a cluster.
#[derive(Clone)]
pub struct UndbTarget {
    client: Client,
    table: Table,
    errors: Arc<Mutex<BTreeMap<&'static str, u64>>>,
}

impl UndbTarget {
    /// The table to load.
    pub fn new(client: Client, table: Table) -> Self {
        Self { client, table, errors: Arc::default() }
    }

    /// Returns the number of failed reads and writes for each error code.
    pub fn errors_by_code(&self) -> BTreeMap<&'static str, u64> {
        self.errors.lock().clone()
    }

    fn count(&self, error: &Error) {
        *self.errors.lock().entry(error.code_name()).or_default() += 1;
    }
}

impl From<Error> for TargetError {
    fn from(error: Error) -> Self {
        TargetError(format!("{}: {error}", error.code_name()))
    }
}

impl Target for UndbTarget {
    fn read(&self, key: Bytes) -> BoxFuture<'_, Result<Option<usize>, TargetError>> {
        Box::pin(async move {
            let record = self.table.get(key).await.inspect_err(|error| self.count(error))?;
            Ok(record.map(|record| record.value.len()))
        })
    }

    fn write(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, Result<(), TargetError>> {
        Box::pin(async move {
            self.table.put(key, value).await.inspect_err(|error| self.count(error))?;
            Ok(())
        })
    }

    fn counters(&self) -> BoxFuture<'_, Result<Option<Counters>, TargetError>> {
        Box::pin(async move {
            let status = self.client.admin().status().await?;
            let mut sum = Counters::default();
            for store in status.stores.iter().filter(|store| store.alive) {
                sum.add(&store.stats.unwrap_or_default());
            }
            Ok(Some(sum))
        })
    }
}

/// Makes a hash table of so many shards, or finds it, and waits until each has a leader.
pub fn make_table<'a>(
    admin: &'a Admin,
    name: &'a str,
    shards: impl Into<Option<u32>>,
) -> BoxFuture<'a, Result<(), Error>> {
    let shards = shards.into();
    Box::pin(async move {
        let object = serde_json::json!({
            "apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name},
            "spec": {"partitioning": {"type": "hash", "shards": shards}},
        });
        admin.apply(object.to_string(), false).await?;
        let since = Instant::now();
        loop {
            let found = admin.get("tables", name, "").await?.pop().unwrap_or_default();
            let status =
                serde_json::from_str::<serde_json::Value>(&found).unwrap_or_default()["status"].take();
            if status["ready"] == true {
                return Ok(());
            }
            if since.elapsed() > TABLE_PATIENCE {
                let last = format!("table {name} is not ready: {}", status["reason"]);
                return Err(Error::DeadlineExceeded { waited: TABLE_PATIENCE, last });
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    })
}

/// Keys that begin with `prefix`, one in each shard of a hash table.
pub fn key_of_each_shard(table: &Table, prefix: &str) -> Vec<String> {
    let encoded = |key: &String| undb_types::encode_key(undb_types::Partitioning::Hash, key.as_bytes(), &[]);
    // The chance that a shard gets none of twenty for each is two in a billion.
    let mut keys: Vec<String> = (0..table.shard_count() * 20).map(|n| format!("{prefix}{n}")).collect();
    keys.sort_by_cached_key(encoded);
    keys.dedup_by(|a, b| table.same_shard(&Key::from(a.clone()), &Key::from(b.clone())));
    keys
}
