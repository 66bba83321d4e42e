//! Stores in control groups of 512 MiB, page cache included, with far more data than that: none is killed, and no value is wrong.
//!
//! The first store gets all the data. One table gets copies on two others later: by snapshots, by writes, and by catching up.
//! No store is told anything about memory; each finds its limit itself.
//!
//! With `--seconds 500`, the case needs root and 45 GB in `TMPDIR`. Values have 100 bytes to 16 MiB, with at most 400,000
//! keys of each size.

mod records;
pub mod shards;
mod watch;

use super::{Failure, Run};
use crate::harness::{Cluster, HarnessError, Role, Shape, apply};
use records::{Records, SIZES};
use std::path::Path;
use std::time::Duration;
use undb_load::control_group::{self, ControlGroup};
use undb_proto::v1::StoreAction;
use undb_sdk::{Admin, Options};
use watch::Watch;

const CASE: &str = "memory";
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
const STORES: [&str; 3] = ["store-1", "store-2", "store-3"];
const LIMIT_BYTES: u64 = 512 << 20;
/// Data for each second that the case is given.
const BYTES_PER_S: u64 = 40_000_000;
const COPIED_BYTES_MAX: u64 = 1_000_000_000;
/// Each round overwrites a third. A large store collects after two; in a small one most garbage lies in the log's tail.
const ROUNDS_MAX: usize = 12;
const MOVED: &str = "undb_store_gc_moved_bytes_total";
const SENT: &str = "undb_raft_snapshot_sent_bytes_total";

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let bytes = run.duration.as_secs() * BYTES_PER_S;
    // What the log keeps is neither collected nor sent as a snapshot, and by default that is all of a short run.
    let config =
        if bytes < 4 << 30 { format!("[log]\nretained_bytes = {}\n", bytes / 2) } else { String::new() };
    let (groups, mut cluster) = start_within(LIMIT_BYTES, &config).await?;
    let options = Options::new([cluster.endpoint()]);
    let found = phases(&mut Watch::begin(&mut cluster, &groups, run), &options, bytes, run).await;
    cluster.end(CASE, found)
}

/// Each store in a control group of its own, with `config` at the end of its file.
async fn start_within(limit_bytes: u64, config: &str) -> Result<(Vec<ControlGroup>, Cluster), Failure> {
    let create = |_| ControlGroup::create(Path::new(control_group::ROOT), limit_bytes);
    let groups = STORES.iter().map(create).collect::<Result<Vec<_>, _>>();
    let groups =
        groups.map_err(|e| Failure::Missing(format!("no control group can be made: {e}; run it as root")))?;
    let limit = |role: &mut Role| {
        let Some(nth) = STORES.iter().position(|name| *name == role.name) else { return };
        role.limits.push(format!("echo $$ >{}/cgroup.procs", groups[nth].path().display()));
        role.config += config;
    };
    let cluster = Cluster::start_changed(SHAPE, limit).await?;
    Ok((groups, cluster))
}

async fn phases(watch: &mut Watch<'_>, options: &Options, bytes: u64, run: Run) -> Result<String, Failure> {
    let admin = Admin::new(options).map_err(HarnessError::client("reaching the admin API"))?;
    set_others(&admin, StoreAction::StoreCordon).await?;
    apply(options, &table("single", 1)).await?;
    apply(options, &table("copied", 1)).await?;
    let copied_bytes = (bytes / 3).min(COPIED_BYTES_MAX);
    let single = Records::open(options, "single", bytes - copied_bytes, run.seed).await?;
    let copied = Records::open(options, "copied", copied_bytes, !run.seed).await?;
    let moved = alone(watch, &single, &copied).await?;

    set_others(&admin, StoreAction::StoreUncordon).await?;
    apply(options, &table("copied", 3)).await?;
    let sent = with_copies(watch, &admin, &copied).await?;
    Ok(format!(
        "{} MB in a store of {} MiB, {} MB moved by GC, {} MB of snapshots, every value right; {}",
        (single.bytes() + copied.bytes()) / 1_000_000,
        LIMIT_BYTES >> 20,
        moved / 1_000_000,
        sent / 1_000_000,
        watch.summary()
    ))
}

/// Returns what garbage collection moved.
async fn alone(watch: &mut Watch<'_>, single: &Records, copied: &Records) -> Result<u64, Failure> {
    for size in SIZES {
        watch.phase(&format!("load {size} B"), both(single.write(size), copied.write(size))).await?;
    }
    // Now the log's tail is full of the largest entries.
    watch.kill(STORES[0]);
    watch.start("kill -9, recovery", STORES[0]).await?;
    // Caches are full from here on.
    watch.phase("get, scan", both(single.get(), copied.scan())).await?;
    for _ in 0..ROUNDS_MAX {
        watch.phase("overwrite, GC", both(single.overwrite(), copied.overwrite())).await?;
        if watch.counter(MOVED).await > 0 {
            watch.phase("scan all", both(single.scan(), copied.scan())).await?;
            return Ok(watch.counter(MOVED).await);
        }
    }
    Err(Failure::Found(format!(
        "garbage collection has moved nothing after {ROUNDS_MAX} rounds of overwrites"
    )))
}

/// Returns the bytes of snapshots.
async fn with_copies(watch: &mut Watch<'_>, admin: &Admin, copied: &Records) -> Result<u64, Failure> {
    watch.phase("snapshots, scan", both(wait_for_copies(admin), copied.scan())).await?;
    let sent = watch.counter(SENT).await;
    if sent == 0 {
        return Err(Failure::Found("the copies were made without a snapshot".into()));
    }
    watch.phase("write 3 copies, get", both(copied.overwrite(), copied.get())).await?;
    watch.kill(STORES[2]);
    watch.phase("write 2 of 3", copied.overwrite()).await?;
    watch.start("recovery, catch up", STORES[2]).await?;
    watch.kill(STORES[0]);
    watch.phase("scan the copies", copied.scan()).await?;
    watch.start("recovery after GC", STORES[0]).await?;
    Ok(sent)
}

async fn both(
    one: impl Future<Output = Result<(), Failure>>,
    other: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    futures::future::try_join(one, other).await.map(drop)
}

fn table(name: &str, copies: u32) -> String {
    let spec = serde_json::json!({
        "storeCluster": "default",
        "replication": {"factor": copies},
        "partitioning": {"type": "hash", "shards": 8},
    });
    format!(
        r#"{{"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {{"name": "{name}"}}, "spec": {spec}}}"#
    )
}

/// Of all stores but the first.
async fn set_others(admin: &Admin, action: StoreAction) -> Result<(), Failure> {
    let status = admin.status().await.map_err(HarnessError::client("asking for the status"))?;
    for store in status.stores.into_iter().filter_map(|s| s.store).filter(|store| store.zone != "zone-1") {
        admin
            .set_store(store.store_id, action, false)
            .await
            .map_err(HarnessError::client("changing a store"))?;
    }
    Ok(())
}

async fn wait_for_copies(admin: &Admin) -> Result<(), Failure> {
    let is_whole = |shard: &String| {
        let shard: serde_json::Value = serde_json::from_str(shard).unwrap_or_default();
        let replicas = shard["status"]["replicas"].as_array().into_iter().flatten();
        replicas.filter(|replica| replica["role"] == "Voter").count() == STORES.len()
    };
    while !admin.get("shards", "", "copied").await.is_ok_and(|shards| shards.iter().all(is_whole)) {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
