//! One snapshot is held under overwrites, garbage collection, splits and a table move.
//!
//! It must return its original records throughout, and a store may retain at most the files that it had when the snapshot opened.
//! `disks.rs` measures that.

mod disks;

use super::growing::is_at_rest;
use super::moving::{check_arrived, objects, status};
use super::{Failure, Run, ask_until, say};
use crate::harness::{
    Cluster, HarnessError, HttpResponse, Role, Shape, apply, http_response, wait_for_table,
};
use disks::{Disks, MIB};
use futures::TryStreamExt;
use futures::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;
use undb_load::value;
use undb_sdk::{Admin, Client, Key, Record, Scan, ScanOptions, SnapshotTable, Table};

const CASE: &str = "snapshot-hold";
const SHAPE: Shape = Shape { members: 1, stores: 6, tokens: None, descriptors: None };
const TABLE: &str = "held";
const SHARDS: u32 = 4;
/// The table moves from the first three stores to the others. `check_arrived` needs the target to have the name of its engine.
const SOURCE: &str = "source";
const TARGET: &str = "separated";
const SOURCE_STORES: [&str; 3] = ["store-1", "store-2", "store-3"];
/// The log is small, so that files come and go all the time. Elections are slow, because the case may share its machine.
const STORE_SETTINGS: &str = "[log]\nsegment_bytes = 1048576\nretained_bytes_per_shard = 4194304\nretained_bytes = 16777216\n\
    tail_entries = 50\n[raft]\nheartbeat_ms = 600\nelection_min_ms = 2000\nelection_max_ms = 3500\nslow_sync_ms = 0\n";

const VALUE_BYTES: usize = 16 << 10;
/// The numbers of the keys in the snapshot.
const ORIGINAL: Range<u64> = 0..2048;
/// The writer adds some keys and leaves others alone, so that garbage collection has to move their values.
const WRITTEN: Range<u64> = 256..2304;
const DELETE_CHANCE: f64 = 0.05;
/// These writes, at these intervals, are 2 MiB per second.
const WRITES_AT_ONCE: u64 = 16;
const BATCHES_PER_S: u32 = 8;
const BATCHES_PER_SAMPLE: u64 = 16;

/// The hold has this many periods, and the snapshot is read after each.
const PERIODS: u64 = 10;
const SPLIT_PERIODS: [u64; 3] = [2, 4, 6];
const MOVE_PERIOD: u64 = 9;
const PATIENCE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(500);

type Result<T = (), E = Failure> = std::result::Result<T, E>;
type Records = BTreeMap<Key, Record>;

/// The flags that only this case takes.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Options of snapshot-hold")]
#[group(id = "snapshot-hold")]
pub struct Options {
    /// How long the snapshot is held, at least. A slow machine takes longer for the same writes
    #[arg(long, default_value_t = 600, value_name = "N", value_parser = clap::value_parser!(u64).range(60..=1800))]
    hold_seconds: u64,
}

/// Runs the case.
pub async fn run(run: Run, options: &Options) -> Result<String> {
    let classes = [SOURCE, TARGET].map(|name| manifest("StoreCluster", name, json!({"replicas": 3})));
    let configure = |role: &mut Role| {
        let class = if SOURCE_STORES.contains(&role.name.as_str()) { SOURCE } else { TARGET };
        match role.role {
            "store" => role.config += &format!("store_cluster = {class:?}\n{STORE_SETTINGS}"),
            "proxy" => role.config += "tables = [\"*\"]\n",
            _ => {}
        }
        Ok(())
    };
    let mut cluster = Cluster::start_in_classes(SHAPE, &classes, configure).await?;
    let found = work(&cluster, run.seed, options.hold_seconds).await;
    let running = cluster.processes().iter_mut().try_for_each(|process| process.check_running());
    let found = running.map_err(Failure::from).and(found);
    cluster.end(CASE, found)
}

async fn work(cluster: &Cluster, seed: u64, hold_seconds: u64) -> Result<String> {
    let spec = json!({"storeCluster": SOURCE, "partitioning": {"type": "hash", "shards": SHARDS}});
    let (client, table) = create_table(cluster, spec, PATIENCE).await?;
    let (admin, rng) = (client.admin(), &mut StdRng::seed_from_u64(seed));
    for first in ORIGINAL.step_by(WRITES_AT_ONCE as usize) {
        let puts =
            (first..first + WRITES_AT_ONCE).map(|number| table.put(key(number), value(VALUE_BYTES, rng)));
        try_join_all(puts).await.map_err(HarnessError::client("filling the table"))?;
    }
    let original = records(table.scan(ScanOptions::all()), "scanning the table").await?;
    ensure(original.len() == ORIGINAL.count(), || format!("the table has {} records", original.len()))?;

    let snapshot = client.snapshot(&[&table]).await.map_err(HarnessError::client("opening the snapshot"))?;
    let held = snapshot.table(&table).map_err(HarnessError::client("finding the table in the snapshot"))?;
    let (opened, mut disks) = (Instant::now(), Disks::at_opening(cluster).await?);
    for period in 1..=PERIODS {
        let is_reshaped = Cell::new(false);
        let reshape = async {
            if SPLIT_PERIODS.contains(&period) {
                split(&admin).await?;
            } else if period == MOVE_PERIOD {
                move_table(&admin).await?;
            }
            is_reshaped.set(true);
            Ok::<_, Failure>(())
        };
        let overwrite = async {
            let mut ticks = tokio::time::interval(Duration::from_secs(1) / BATCHES_PER_S);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut batches: u64 = 0;
            while batches < hold_seconds * u64::from(BATCHES_PER_S) / PERIODS || !is_reshaped.get() {
                ticks.tick().await;
                write_batch(&table, rng).await?;
                batches += 1;
                if batches.is_multiple_of(BATCHES_PER_SAMPLE) {
                    disks.check().await?;
                }
            }
            Ok::<_, Failure>(())
        };
        tokio::try_join!(reshape, overwrite)?;
        verify(&held, &original, opened).await?;
        say(CASE, format_args!("the snapshot is intact after {} s; {disks}", opened.elapsed().as_secs()));
    }
    let seconds = opened.elapsed().as_secs();
    let current = records(table.scan(ScanOptions::all()), "scanning the table").await?;
    let changed = original.iter().filter(|(key, record)| current.get(*key) != Some(*record)).count();
    ensure(changed > original.len() / 2, || format!("only {changed} records have changed"))?;
    let collected = disks.describe_collection().await?;

    let close = async { snapshot.close().await.map_err(HarnessError::client("closing the snapshot")) };
    let freed_bytes = disks.await_release(close).await?;
    let closed = held.get(key(0)).await.map(drop);
    ensure(closed.as_ref().is_err_and(|error| error.code() == undb_sdk::ErrorCode::SnapshotExpired), || {
        format!("a read of the closed snapshot returns {closed:?}")
    })?;
    let abandoned = abandon(cluster, &disks).await?;
    Ok(format!(
        "{} records were intact after {seconds} s, {} splits and a table move, while {changed} changed; {collected}; {disks}; \
         closing freed {} MiB; an abandoned snapshot ended after {} s",
        original.len(),
        SPLIT_PERIODS.len(),
        freed_bytes / MIB,
        abandoned.as_secs()
    ))
}

/// Returns a client whose reads and writes have this timeout, and its handle of the new table.
async fn create_table(cluster: &Cluster, spec: Value, timeout: Duration) -> Result<(Client, Table)> {
    let mut options = undb_sdk::Options::new([cluster.endpoint()]);
    apply(&options, &manifest("Table", TABLE, spec)).await?;
    wait_for_table(&options, TABLE).await?;
    (options.timeouts.read, options.timeouts.write) = (timeout, timeout);
    connect(options).await
}

async fn connect(options: undb_sdk::Options) -> Result<(Client, Table)> {
    let client = Client::connect(options).await.map_err(HarnessError::client("connecting"))?;
    let table = client.table(TABLE).await.map_err(HarnessError::client("opening the table"))?;
    Ok((client, table))
}

async fn write_batch(table: &Table, rng: &mut StdRng) -> Result {
    let writes = (0..WRITES_AT_ONCE).map(|_| {
        let key = key(rng.random_range(WRITTEN));
        let value = (!rng.random_bool(DELETE_CHANCE)).then(|| value(VALUE_BYTES, rng));
        async move {
            match value {
                Some(value) => table.put(key, value).await.map(drop),
                None => table.delete(key).await.map(drop),
            }
        }
    });
    try_join_all(writes).await.map_err(HarnessError::client("overwriting the table"))?;
    Ok(())
}

/// Reads the whole snapshot with a scan, and again with gets that include the keys which were added later.
async fn verify(held: &SnapshotTable, original: &Records, opened: Instant) -> Result {
    let what = format!("reading the snapshot after {} s", opened.elapsed().as_secs());
    let scanned = records(held.scan(ScanOptions::all()), &what).await?;
    ensure(scanned.len() == original.len(), || format!("{what} returns {} records", scanned.len()))?;
    let keys: Vec<Key> = (ORIGINAL.start..WRITTEN.end).map(key).collect();
    for keys in keys.chunks(WRITES_AT_ONCE as usize) {
        let found = held.get_many(keys).await.map_err(HarnessError::client(what.as_str()))?;
        for (key, got) in keys.iter().zip(&found) {
            let records = [original.get(key), scanned.get(key), got.as_ref()];
            ensure(records[0] == records[1] && records[0] == records[2], || {
                let versions = records.map(|record| record.map(|record| record.version));
                format!(
                    "{what}: {key:?} differs; the original, the scan and the get have the versions {versions:?}"
                )
            })?;
        }
    }
    Ok(())
}

/// Splits the largest shard. The order is repeated, because cluster control may abandon it.
async fn split(admin: &Admin) -> Result {
    let before = objects(admin, "shards", TABLE).await?.len();
    eventually("a split", async || {
        let shards = objects(admin, "shards", TABLE).await.map_err(|failure| failure.to_string())?;
        if let Some(shard) = shards.iter().find(|shard| !is_at_rest(shard)) {
            return Err(shard.to_string());
        }
        if shards.len() > before {
            return Ok(());
        }
        let largest = shards.iter().max_by_key(|shard| shard["status"]["liveBytes"].as_u64());
        let id = largest.and_then(|shard| shard["metadata"]["name"].as_str()?.parse::<u64>().ok());
        Err(format!("the last order returned {:?}", admin.split_shard(id.unwrap_or(0), None).await))
    })
    .await
}

async fn move_table(admin: &Admin) -> Result {
    let migration = manifest("TableMigration", "e2e", json!({"table": TABLE, "to": TARGET}));
    eventually("the start of the move", async || {
        admin.apply(migration.as_str(), false).await.map_err(|error| error.to_string())
    })
    .await?;
    eventually("the end of the move", async || {
        let status = status(admin, TABLE).await.map_err(|failure| failure.to_string())?;
        if status["phase"] == "Done" && status["ready"] == true { Ok(()) } else { Err(status.to_string()) }
    })
    .await?;
    check_arrived(admin, TABLE, TARGET).await
}

/// Opens a snapshot, reads it once, and returns how long it then took to end.
async fn abandon(cluster: &Cluster, disks: &Disks<'_>) -> Result<Duration> {
    let token = open_over_http(cluster).await?;
    let first = read_over_http(cluster, &token).await?;
    ensure(first.status == 200, || format!("a read of a new snapshot returns {first:?}"))?;
    let abandoned = Instant::now();
    disks.await_snapshots(true).await?;
    disks.await_snapshots(false).await?;
    let (took, last) = (abandoned.elapsed(), read_over_http(cluster, &token).await?);
    ensure(last.status == 410, || format!("a read of an abandoned snapshot has the status {}", last.status))?;
    Ok(took)
}

/// Returns the token of a snapshot that nobody renews.
async fn open_over_http(cluster: &Cluster) -> Result<String> {
    let body = json!({"tables": [TABLE]}).to_string();
    eventually("a snapshot over HTTP", async || {
        let response = http_response(cluster.http(), "POST /v1/snapshots", &body, None).await;
        let response = response.map_err(|error| error.to_string())?;
        let opened: Value = serde_json::from_str(&response.body).unwrap_or_default();
        opened["snapshot"].as_str().map(String::from).ok_or_else(|| format!("{response:?}"))
    })
    .await
}

/// Reads the first record of a snapshot. It waits while the table is unavailable.
async fn read_over_http(cluster: &Cluster, token: &str) -> Result<HttpResponse> {
    let request = format!("GET /v1/snapshots/{token}/tables/{TABLE}/scan?limit=1");
    eventually("a read over HTTP", async || {
        let response = http_response(cluster.http(), &request, "", None).await;
        let response = response.map_err(|error| error.to_string())?;
        if response.status == 503 { Err(response.body) } else { Ok(response) }
    })
    .await
}

async fn records(scan: undb_sdk::Result<Scan>, what: &str) -> Result<Records> {
    let scan = scan.map_err(HarnessError::client(what))?;
    Ok(scan.into_stream().try_collect::<Records>().await.map_err(HarnessError::client(what))?)
}

fn key(number: u64) -> Key {
    format!("key-{number}").into()
}

fn manifest(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

async fn eventually<T>(what: &str, ask: impl AsyncFnMut() -> Result<T, String>) -> Result<T> {
    ask_until(what, PATIENCE, POLL, ask).await
}

fn ensure(holds: bool, finding: impl FnOnce() -> String) -> Result {
    if holds { Ok(()) } else { Err(Failure::Found(finding())) }
}
