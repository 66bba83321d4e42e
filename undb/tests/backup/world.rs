//! `undb dev`, a client of it, and what all tests of backups do with them.

use crate::harness::{Dev, connect, shared};
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use object_store::path::Path;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_backup::format::Done;
use undb_backup::{Pace, Place, Restore, Restored, Wanted};
use undb_sdk::{Client, Expiry, Key, PutOptions, ScanOptions, Table};

pub const PATIENCE: Duration = Duration::from_secs(90);
/// In the year 2286.
pub const FAR_MS: u64 = 10_000_000_000_000;

/// Value, kind and expiry of each key.
pub type Content = BTreeMap<Key, (Bytes, u32, u64)>;

pub struct World<D = Dev> {
    pub dev: D,
    pub client: Client,
    pub dir: tempfile::TempDir,
}

impl World {
    /// Starts a cluster with three stores.
    pub async fn start() -> World {
        Self::start_with(&[]).await
    }

    /// Starts a cluster with one store, which is cheaper and whose leaders never move.
    pub async fn single_store() -> World {
        Self::start_with(&["--stores", "1"]).await
    }

    async fn start_with(flags: &[&str]) -> World {
        let dir = tempfile::tempdir().expect("temp dir");
        let dev = Dev::start_at(&dir.path().join("data"), ["127.0.0.1:0"; 3], flags);
        World { client: connect(&dev.api).await, dev, dir }
    }
}

impl World<&'static Dev> {
    /// Uses the shared cluster. There, the restores of other tests add to the steps that a `Stepped` counts.
    pub async fn shared() -> Self {
        World {
            dev: shared::dev(),
            client: shared::client().await,
            dir: tempfile::tempdir().expect("temp dir"),
        }
    }
}

impl<D: Borrow<Dev>> World<D> {
    /// Creates a table, and waits until it is ready. Unless `spec` says otherwise, it is replicated like the table `default`.
    pub async fn table(&self, name: &str, mut spec: Value) -> Table {
        if spec["replication"].is_null() {
            spec["replication"] =
                self.object("default").await.expect("a table")["spec"]["replication"].take();
        }
        self.apply(json!({"name": name}), spec).await;
        let began = Instant::now();
        loop {
            if self.object(name).await.is_some_and(|object| object["status"]["ready"] == true)
                && let Ok(table) = self.client.table(name).await
            {
                return table;
            }
            assert!(began.elapsed() < PATIENCE, "table {name} is not ready");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub async fn apply(&self, metadata: Value, spec: Value) {
        let object =
            json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": metadata, "spec": spec});
        self.client.admin().apply(object.to_string(), false).await.expect("applied");
    }

    /// Sets the annotation of a restore, as older releases and administrators do.
    pub async fn mark_restoring(&self, name: &str, backup: &str) {
        let spec = self.object(name).await.expect("a table")["spec"].take();
        self.apply(json!({"name": name, "annotations": {(undb_spec::RESTORING): backup}}), spec).await;
    }

    /// A hash table with so many records of 100 bytes.
    pub async fn filled(&self, name: &str, shards: u32, records: u32) -> Table {
        let table = self.table(name, json!({"partitioning": {"type": "hash", "shards": shards}})).await;
        put(&table, 0..records, 0, 100).await;
        table
    }

    pub async fn object(&self, name: &str) -> Option<Value> {
        let found = self.client.admin().get("tables", name, "").await.ok()?;
        serde_json::from_str(found.first()?).ok()
    }

    pub async fn content(&self, name: &str) -> Content {
        Self::content_of(&self.client.table(name).await.expect("a table")).await
    }

    /// Returns the content of a table that is being restored.
    pub async fn fenced_content(&self, name: &str) -> Content {
        let open = async || self.client.table(name).await.map_err(|error| error.to_string());
        let table = crate::harness::eventually("a route", open).await;
        Self::content_of(&table.with_restore_fence(undb_types::RESTORE_INSPECTION)).await
    }

    async fn content_of(table: &Table) -> Content {
        let (mut scan, mut content) = (table.scan(ScanOptions::all()).expect("a scan"), Content::new());
        while let Some((key, record)) = scan.next().await.expect("a page") {
            content.insert(key, (record.value, record.kind, record.expire_at_ms));
        }
        content
    }

    /// With chunks of a few records.
    pub async fn begin(&self, place: &Place, table: &str) -> undb_backup::Result<String> {
        let wanted = Wanted { tables: vec![table.into()], chunk_bytes: 2048, ..Wanted::default() };
        undb_backup::begin(&self.client, place, &wanted).await
    }

    pub async fn finish(&self, place: &Place, id: &str) -> undb_backup::Result<Done> {
        Box::pin(undb_backup::finish(&self.client, place, id, &Pace::default())).await
    }

    pub async fn back_up(&self, place: &Place, table: &str) -> undb_backup::Result<Done> {
        self.finish(place, &self.begin(place, table).await?).await
    }

    pub async fn restore(
        &self,
        place: &Place,
        id: &str,
        wanted: &Restore,
    ) -> undb_backup::Result<Vec<Restored>> {
        Box::pin(undb_backup::restore(&self.client, place, id, wanted, &Pace::default())).await
    }

    /// What a backup gives under a new name.
    pub async fn restored(&self, place: &Place, id: &str, name: &str) -> Content {
        self.restore(place, id, &named(name)).await.expect("restored");
        self.content(name).await
    }

    /// The same for a backup that may have missed its cut.
    pub async fn restored_without_cut(&self, place: &Place, id: &str, name: &str) -> Content {
        self.restore(place, id, &Restore { allows_inconsistent: true, ..named(name) })
            .await
            .expect("restored");
        self.content(name).await
    }

    /// `undb split shard` or `undb merge shard`, until it has happened. Gives what it has said.
    pub async fn reshape(&self, args: &[&str]) -> String {
        let (began, dev): (_, &Dev) = (Instant::now(), self.dev.borrow());
        loop {
            let args: Vec<String> =
                args.iter().chain(&["--endpoint", dev.api.as_str()]).map(|arg| arg.to_string()).collect();
            let run = move || crate::harness::undb(&args.iter().map(String::as_str).collect::<Vec<_>>());
            let ran = tokio::task::spawn_blocking(run).await.expect("it ran");
            if ran.code == 0 {
                return ran.text();
            }
            assert!(began.elapsed() < PATIENCE, "{}", ran.stderr);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// The ids of a table's shards, in key order.
    pub async fn shards(&self, table: &str) -> Vec<String> {
        let found = self.client.admin().get("shards", "", table).await.expect("shards");
        let id = |json: &String| {
            let shard: Value = serde_json::from_str(json).expect("JSON");
            shard["metadata"]["name"].as_str().expect("its id").to_owned()
        };
        found.iter().map(id).collect()
    }
}

pub fn named(name: &str) -> Restore {
    Restore { name: Some(name.into()), ..Restore::default() }
}

pub fn key(n: u32) -> Key {
    Key::new(format!("k{n:05}"), Bytes::new())
}

/// Values that do not compress; some records have a kind, and some an expiry.
pub async fn put(table: &Table, numbers: impl Iterator<Item = u32>, round: u32, len: usize) {
    let put = |n: u32| {
        let mut value = vec![0; len];
        StdRng::seed_from_u64((u64::from(round) << 32) | u64::from(n)).fill_bytes(&mut value);
        let expiry = if n.is_multiple_of(5) { Expiry::AtMs(FAR_MS + u64::from(n)) } else { Expiry::Forever };
        (key(n), Bytes::from(value), PutOptions::new().kind(n % 3 * 16).expiry(expiry))
    };
    for outcome in table.put_many(numbers.map(put)).await {
        outcome.expect("written");
    }
}

pub fn memory() -> (Arc<InMemory>, Place) {
    copy_of(&InMemory::new())
}

pub fn copy_of(store: &InMemory) -> (Arc<InMemory>, Place) {
    let store = Arc::new(store.fork());
    (store.clone(), Place::of(store, "memory"))
}

pub async fn files(store: &InMemory) -> Vec<Path> {
    store.list(None).map_ok(|file| file.location).try_collect().await.expect("in memory")
}

pub async fn verify(place: &Place, id: &str) -> undb_backup::Result<Done> {
    Box::pin(undb_backup::verify(place, id, &Pace::default())).await
}
