//! A table goes from `sled` on three stores to `separated` on three others, while it is read and written.
//!
//! `move` measures that: no request fails, every answer is the right one, each new copy was compared, and the old ones lie in
//! the trash. `move-faults` (`faults.rs`) hurts those who take part.

pub mod faults;
pub(super) mod load;

use super::{Failure, Run, say};
use crate::harness::{Cluster, HarnessError, Network, Role, Shape, apply, wait_for_table};
pub(super) use load::Load;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use undb_sdk::{Admin, Options};

const CASE: &str = "move";
const SHAPE: Shape = Shape { members: 1, stores: 6, tokens: None, descriptors: None };
const TABLE: &str = "moving";
/// Names of StoreClusters, and of their engines.
pub(super) const OLD: &str = "sled";
pub(super) const NEW: &str = "separated";
const FACTOR: u64 = 3;
/// Of --seconds, the full size takes so many; with fewer the table is smaller, and latencies are only printed.
pub(super) const FULL_SECONDS: u64 = 60;
const FULL_BYTES: u64 = 2_000_000_000;
const SHARD_BYTES: u64 = 64 << 20;
/// All stores share one machine with the clients.
const COPY_BYTES_PER_S: u64 = 32 << 20;
/// A move that shows no progress for so long has failed.
const PATIENCE: Duration = Duration::from_secs(120);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let (mut cluster, _) = start(SHAPE, None).await?;
    let found = work(&mut cluster, run).await;
    cluster.end(CASE, found)
}

async fn work(cluster: &mut Cluster, run: Run) -> Result<String, Failure> {
    let seconds = run.duration.as_secs();
    let bytes = FULL_BYTES * seconds / FULL_SECONDS;
    let options = Options::new([cluster.endpoint()]);
    let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
    apply(&options, &table(TABLE, OLD, bytes.div_ceil(SHARD_BYTES).clamp(2, 1024))).await?;
    let table = wait_for_table(&options, TABLE).await?;
    say(
        CASE,
        format_args!("writing {} MB into {} shards of engine {OLD}", bytes / 1_000_000, table.shard_count()),
    );
    let load = Load::fill(table, "k", bytes, run.seed).await?;
    let quiet = load.during(tokio::time::sleep(Duration::from_secs(seconds.clamp(2, 20)))).await?.0;
    let migration = json!({
        "apiVersion": "undb.io/v1alpha1", "kind": "TableMigration", "metadata": {"name": "e2e"},
        "spec": {"table": TABLE, "to": NEW, "concurrency": 1},
    });
    let began = Instant::now();
    let moving = async {
        apply(&options, &migration.to_string()).await?;
        wait_until_over(&admin, CASE, TABLE).await
    };
    let (during, status) = load.during(moving).await?;
    let (status, took) = (status?, began.elapsed());
    check_arrived(&admin, TABLE, NEW).await?;
    load.verify().await?;
    let number = |field: &str| status[field].as_u64().unwrap_or(0);
    let (compared, moved) = (number("replicasCompared"), number("movedBytes"));
    if status["phase"] != "Done" || moved < FACTOR * bytes {
        return Err(Failure::Found(format!("not every copy was compared: {status}")));
    }
    let trash = trash_bytes(cluster, FACTOR * bytes).await?;
    let (quiet_p99, p99) = (quiet.quantile(0.99), during.quantile(0.99));
    let figure = format!(
        "{} MB from {OLD} to {NEW} in {} s, {:.1} MB/s of copies; {} requests meanwhile, 0 failed; p99 {quiet_p99:.1?} \
         quiet, {p99:.1?} during, worst {:.1?}; {compared} copies with equal checksums; {} MB in the trash",
        bytes / 1_000_000,
        took.as_secs(),
        moved as f64 / 1e6 / took.as_secs_f64(),
        during.count(),
        during.quantile(1.0),
        trash / 1_000_000,
    );
    match seconds >= FULL_SECONDS && p99 >= 2 * quiet_p99 {
        true => Err(Failure::Found(format!("p99 is not below twice the quiet one: {figure}"))),
        false => Ok(figure),
    }
}

/// The first half of the stores is of `OLD`, the second of `NEW`. Gives the names of the processes by their addresses too.
pub(super) async fn start(
    shape: Shape,
    network: Option<&Network>,
) -> Result<(Cluster, BTreeMap<String, String>), Failure> {
    let names = parking_lot::Mutex::new(BTreeMap::new());
    let prepare = |role: &mut Role| {
        if let Some(number) = role.name.strip_prefix("store-").and_then(|n| n.parse::<u64>().ok()) {
            let class = if number <= shape.stores / 2 { OLD } else { NEW };
            role.config +=
                &format!("store_cluster = {class:?}\n\n[raft]\nsnapshot_bytes_per_s = {COPY_BYTES_PER_S}\n");
        }
        names.lock().insert(role.listen.clone(), role.name.clone());
        network.map_or(Ok(()), |network| network.relay(role))
    };
    let class = |name: &str| {
        let spec = json!({"replicas": shape.stores / 2, "engine": {"type": name}});
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster", "metadata": {"name": name}, "spec": spec})
    };
    let cluster =
        Cluster::start_in_classes(shape, &[class(OLD).to_string(), class(NEW).to_string()], prepare).await?;
    let admin = Admin::new(&Options::new([cluster.endpoint()]))
        .map_err(HarnessError::client("reaching the admin API"))?;
    let began = Instant::now();
    // A new cluster allows moves once every process has said that it can read them.
    while admin.status().await.is_ok_and(|status| status.level < status.level_wanted)
        && began.elapsed() < PATIENCE
    {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok((cluster, names.into_inner()))
}

fn table(name: &str, class: &str, shards: u64) -> String {
    let spec = json!({"storeCluster": class, "partitioning": {"type": "hash", "shards": shards}});
    json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": spec})
        .to_string()
}

pub(super) async fn objects(admin: &Admin, kind: &str, table: &str) -> Result<Vec<Value>, Failure> {
    let found = admin.get(kind, "", table).await.map_err(HarnessError::client(format!("listing {kind}")))?;
    Ok(found.iter().map(|json| serde_json::from_str(json).unwrap_or_default()).collect())
}

/// The status of the table's last migration.
pub(super) async fn status(admin: &Admin, table: &str) -> Result<Value, Failure> {
    let status = objects(admin, "migrations", table).await?.pop().unwrap_or_default()["status"].take();
    match status["phase"] == "Halted" {
        true => Err(Failure::Found(format!("the move has halted: {}", status["reason"]))),
        false => Ok(status),
    }
}

async fn wait_until_over(admin: &Admin, case: &str, table: &str) -> Result<Value, Failure> {
    let (mut percent, mut since) = (0, Instant::now());
    loop {
        let status = status(admin, table).await?;
        if status["ready"] == true {
            return Ok(status);
        }
        let now = status["percent"].as_u64().unwrap_or(0);
        if now / 10 != percent / 10 {
            let left = status["secondsLeft"].as_u64().map(|s| format!(", {s} s left")).unwrap_or_default();
            say(case, format_args!("{now} %{left}"));
        }
        if now != percent {
            (percent, since) = (now, Instant::now());
        } else if since.elapsed() > PATIENCE {
            let lines = admin.explain("table", table).await.unwrap_or_default();
            return Err(Failure::Found(format!("the move stands still: {status}\n{}", lines.join("\n"))));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// The Table says that it belongs there, and every replica is there, with that engine.
pub(super) async fn check_arrived(admin: &Admin, table: &str, class: &str) -> Result<(), Failure> {
    let stores = objects(admin, "stores", "").await?;
    let is_there = |replica: &Value| {
        let store =
            stores.iter().find(|store| store["metadata"]["name"] == replica["store"].to_string().as_str());
        replica["engine"] == class && store.is_some_and(|store| store["spec"]["storeCluster"] == class)
    };
    for shard in objects(admin, "shards", table).await? {
        let replicas = shard["status"]["replicas"].as_array();
        if !replicas.is_some_and(|all| all.len() as u64 >= FACTOR && all.iter().all(is_there)) {
            return Err(Failure::Found(format!("a shard has not arrived in {class}: {shard}")));
        }
    }
    let tables = objects(admin, "tables", "").await?;
    match tables.iter().any(|t| t["metadata"]["name"] == table && t["spec"]["storeCluster"] == class) {
        true => Ok(()),
        false => Err(Failure::Found(format!("spec.storeCluster of the Table is not {class}"))),
    }
}

/// What the stores keep of old copies, once that is as much as there was.
async fn trash_bytes(cluster: &mut Cluster, bytes_min: u64) -> Result<u64, Failure> {
    let began = Instant::now();
    loop {
        let mut bytes = 0;
        for process in cluster.processes() {
            bytes += process.counter("undb_store_trash_bytes").await.unwrap_or(0);
        }
        if bytes >= bytes_min {
            return Ok(bytes);
        }
        if began.elapsed() > PATIENCE / 10 {
            return Err(Failure::Found(format!(
                "the trash holds {bytes} bytes of {bytes_min}; is the disk nearly full?"
            )));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
