//! A table moves under load between a StoreCluster with `sled` and the installation's, which has `separated`.
//!
//! | by | on the way | ends |
//! |---|---|---|
//! | a TableMigration, at first paused | the operator is killed | on `separated` |
//! | another one, slow | it is cancelled | where it was, and the Table says so |
//! | the Table, edited | the operator is killed, a node is drained | on `sled` |
//!
//! No request fails, nothing acknowledged is lost, and the checksums of every new copy were compared. Where replicas lie is
//! asked of the control plane, not of the operator.

use super::{first, found, judge, rate_or};
use crate::case::{Failure, Run};
use crate::harness::{HarnessError, Result};
use crate::k8s::images::TAG;
use crate::k8s::objects::{self, STORES};
use crate::k8s::{Client, LoadPod, LoadShape, Stage, state};
use serde_json::{Value, json};
use std::time::Duration;

const CASE: &str = "k8s-move";
const RATE: u32 = 40;
const TABLE: &str = "moved";
const OLD: &str = "old";
const SHARDS: u32 = 4;
const VALUE_BYTES: u64 = 16 << 10;
/// From so many seconds on the table has its full size; below, this much for each.
const FULL_FROM: Duration = Duration::from_secs(120);
const FULL_BYTES: u64 = 2_000_000_000;
const SHORT_BYTES_PER_SECOND: u64 = 200_000;
const WAIT: Duration = Duration::from_secs(300);
const MOVE_WAIT: Duration = Duration::from_secs(3600);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    super::played(CASE, run, play).await
}

async fn play(stage: &Stage, run: Run) -> Result<String, Failure> {
    let bytes =
        if run.duration < FULL_FROM { run.duration.as_secs() * SHORT_BYTES_PER_SECOND } else { FULL_BYTES };
    stage.steps.step("what an earlier run left", delete(stage)).await?;
    stage.steps.step("stores with sled, and a table", create(stage, bytes)).await?;
    let node = first(stage.nodes().await?)?;
    let client = Client::start(stage, &node).await?;
    stage.steps.step("fill it", fill(stage, &client, bytes)).await?;
    let (table, stores) = (TABLE.into(), format!("{OLD},{STORES}"));
    let shape =
        LoadShape { name: "e2e-move-load", table, stores, resp: false, rate: rate_or(RATE), keys: 1000 };
    let load = LoadPod::start(stage, &node, &shape, run.seed).await?;
    load.during(stage, "nothing happens", async {
        tokio::time::sleep((run.duration / 2).max(Duration::from_secs(10))).await;
        Ok::<_, HarnessError>(())
    })
    .await?;
    let moved = moves(stage, &client, &load, &node).await;
    if moved.is_err() {
        println!("{}", load.table());
    }
    let moved = moved?;
    let figure = judge(stage, &load, false, 1).await?;
    stage.steps.step("delete table and stores", delete(stage)).await?;
    Ok(format!("{} MB: {moved}; {figure}", bytes / 1_000_000))
}

async fn moves(stage: &Stage, client: &Client, load: &LoadPod, spared: &str) -> Result<String, Failure> {
    let there = load.during(stage, "a TableMigration", by_migration(stage, client)).await?;
    load.during(stage, "another, cancelled", cancelled(stage, client)).await?;
    let back = load.during(stage, "an edited Table, a drain", by_edit(stage, client, spared)).await?;
    let stores = stage.stores_wanted(OLD).await? + stage.stores_wanted(STORES).await?;
    load.calm(stage, stores).await?;
    let p99 = |phase: &str| load.met(phase).latency.quantile(0.99).as_secs_f64() * 1e3;
    Ok(format!(
        "to separated {there}, back to sled {back}; p99 {:.0} ms while it moved by itself, {:.0} ms before",
        p99("a TableMigration"),
        p99("nothing happens")
    ))
}

async fn create(stage: &Stage, bytes: u64) -> Result<()> {
    let mut stores = objects::store_cluster(OLD, 3, "", &stage.image(TAG));
    stores["spec"]["podTemplate"] = json!({});
    stores["spec"]["engine"]["type"] = json!("sled");
    stores["spec"]["storage"]["size"] = json!(format!("{}Gi", 1 + 8 * bytes / (1 << 30)));
    // sled does not keep to the size of its cache: it takes about as much memory as it holds, and here that is the trash too.
    stores["spec"]["resources"]["limits"]["memory"] = json!(format!("{}Mi", 512 + ((3 * bytes) >> 20)));
    stage.kube.apply(&stores).await?;
    if bytes == FULL_BYTES {
        // A store of the installation has room for one of these replicas. The next case finds three stores again.
        stage.kube.patch("storecluster", STORES, &json!({"spec": {"replicas": 3 * SHARDS}})).await?;
        stage.settled(WAIT).await?;
    }
    stage.object_settled("storecluster", OLD, WAIT).await?;
    stage.table(TABLE, OLD, SHARDS).await
}

async fn fill(stage: &Stage, client: &Client, bytes: u64) -> Result<(), Failure> {
    let keys = (bytes / VALUE_BYTES).max(1);
    let bench = format!(
        "/undb bench kv --table {TABLE} --workload load --value-size {VALUE_BYTES} --keys {keys} --threads 32"
    );
    let ended = client.try_exec(stage, &bench.split(' ').collect::<Vec<_>>(), None, MOVE_WAIT).await?;
    if ended.ok { Ok(()) } else { Err(found(format!("{bench}: {}", ended.text()))) }
}

/// One copy at a time: four take all of two cores, and requests wait ten times as long.
async fn by_migration(stage: &Stage, client: &Client) -> Result<String, Failure> {
    stage.kube.apply(&migration("there", STORES, json!({"paused": true, "concurrency": 1}))).await?;
    phase(stage, "there", "Paused", WAIT).await?;
    table_names(stage, STORES).await?;
    lies_on(stage, client, OLD, "sled").await?;
    let early = stage.kube.try_kubectl(&["delete", "storecluster", OLD, "--dry-run=server"]).await?;
    if early.ok {
        return Err(found(format!("StoreCluster {OLD} could be deleted while the table is on it")));
    }
    stage.kube.patch("tablemigration", "there", &json!({"spec": {"paused": false}})).await?;
    phase(stage, "there", "Moving", WAIT).await?;
    kill_operator(stage).await?;
    let done = phase(stage, "there", "Done", MOVE_WAIT).await?;
    lies_on(stage, client, STORES, "separated").await?;
    compared(&done["status"]["progress"])
}

/// So slow that one copy begins, and no second.
async fn cancelled(stage: &Stage, client: &Client) -> Result<(), Failure> {
    stage.kube.apply(&migration("slow", OLD, json!({"bytesPerSecond": 1, "concurrency": 1}))).await?;
    let has_begun = || async {
        let status = stage.kube.get(&["tablemigration", "slow"]).await?["status"].clone();
        Ok(if status["progress"]["replicasCompared"].as_u64() > Some(0) {
            Ok(())
        } else {
            Err(status.to_string())
        })
    };
    stage.kube.until("a copy has moved", MOVE_WAIT, has_begun).await?;
    stage
        .kube
        .patch("tablemigration", "slow", &json!({"spec": {"cancel": true, "bytesPerSecond": null}}))
        .await?;
    phase(stage, "slow", "Cancelled", MOVE_WAIT).await?;
    table_names(stage, STORES).await?;
    lies_on(stage, client, STORES, "separated").await
}

async fn by_edit(stage: &Stage, client: &Client, spared: &str) -> Result<String, Failure> {
    let is_placed = |wanted: &'static str| async move {
        let table = stage.kube.get(&["table", TABLE]).await?;
        let is_so = state::is_observed(&table) && state::condition(&table, "Placed") == Some(wanted);
        Ok(if is_so { Ok(table) } else { Err(state::shown(&table)) })
    };
    stage.kube.patch("table", TABLE, &json!({"spec": {"storeCluster": OLD}})).await?;
    let table = stage.kube.until("the table moves", WAIT, || is_placed("False")).await?;
    kill_operator(stage).await?;
    let node = stage.store_pods(OLD).await?.iter().map(state::node).find(|node| node != spared);
    let node = node.ok_or_else(|| found("all stores are on the node of the load"))?;
    stage.drain(&node, MOVE_WAIT).await?;
    stage.uncordon(&node).await?;
    stage.kube.until("the table has arrived", MOVE_WAIT, || is_placed("True")).await?;
    stage.object_settled("storecluster", OLD, WAIT).await?;
    stage.settled(WAIT).await?;
    table_names(stage, OLD).await?;
    lies_on(stage, client, OLD, "sled").await?;
    let name = table["status"]["migration"]["name"].as_str().unwrap_or_default();
    let migrations = asked(stage, client, &["migrations", name]).await?;
    compared(&migrations.last().cloned().unwrap_or_default()["status"])
}

fn migration(name: &str, to: &str, mut spec: Value) -> Value {
    (spec["table"], spec["to"]) = (json!(TABLE), json!(to));
    json!({"apiVersion": "undb.io/v1alpha1", "kind": "TableMigration", "metadata": {"name": name}, "spec": spec})
}

async fn phase(stage: &Stage, name: &str, wanted: &str, wait: Duration) -> Result<Value> {
    let ask = || async {
        let object = stage.kube.get(&["tablemigration", name]).await?;
        Ok(if object["status"]["phase"] == wanted { Ok(object) } else { Err(state::shown(&object)) })
    };
    stage.kube.until(&format!("TableMigration {name} is {wanted}"), wait, ask).await
}

/// All its Pods, without grace.
pub(super) async fn kill_operator(stage: &Stage) -> Result<()> {
    let args =
        ["delete", "pods", "-l", "app.kubernetes.io/name=undb-operator", "--grace-period=0", "--force"];
    stage.kube.kubectl(&args).await.map(|_| ())
}

async fn table_names(stage: &Stage, stores: &str) -> Result<(), Failure> {
    let named = stage.kube.get(&["table", TABLE]).await?["spec"]["storeCluster"].clone();
    if named == stores { Ok(()) } else { Err(found(format!("the Table names {named}, not {stores}"))) }
}

/// What `undb get` says.
async fn asked(stage: &Stage, client: &Client, what: &[&str]) -> Result<Vec<Value>, Failure> {
    let output = client.exec(stage, &[&["/undb", "get", "-o", "json"], what].concat()).await?;
    let value: Value =
        serde_json::from_str(&output).map_err(|e| found(format!("undb get {what:?}: {e}: {output}")))?;
    Ok(value["items"].as_array().cloned().unwrap_or_else(|| vec![value]))
}

async fn lies_on(stage: &Stage, client: &Client, stores: &str, engine: &str) -> Result<(), Failure> {
    let shards = asked(stage, client, &["shards", "--table", TABLE]).await?;
    let replicas: Vec<&Value> =
        shards.iter().filter_map(|s| s["status"]["replicas"].as_array()).flatten().collect();
    let is_there = |replica: &&Value| replica["storeCluster"] == stores && replica["engine"] == engine;
    if replicas.len() >= 3 * SHARDS as usize && replicas.iter().all(is_there) {
        return Ok(());
    }
    Err(found(format!("not all replicas are on {stores} with {engine}: {replicas:?}")))
}

/// The speed of a move of which every copy was compared.
fn compared(progress: &Value) -> Result<String, Failure> {
    let number = |field: &str| progress[field].as_u64().unwrap_or(0);
    if progress["phase"] != "Done" || number("replicasCompared") < 3 * u64::from(SHARDS) {
        return Err(found(format!("not every new copy was compared with an old one: {progress}")));
    }
    Ok(format!(
        "at {:.1} MB/s with {} equal checksums",
        number("bytesPerSecond") as f64 / 1e6,
        number("replicasCompared")
    ))
}

async fn delete(stage: &Stage) -> Result<()> {
    stage.kube.kubectl(&["delete", "tablemigrations", "there", "slow", "--ignore-not-found"]).await?;
    stage.kube.kubectl(&["delete", "table", TABLE, "--ignore-not-found", "--timeout=100s"]).await?;
    let is_gone = || async {
        // Refused until its status knows that the table has gone.
        let deleted = stage.kube.try_kubectl(&["delete", "storecluster", OLD, "--ignore-not-found"]).await?;
        Ok(if deleted.ok && stage.store_pods(OLD).await?.is_empty() { Ok(()) } else { Err(deleted.err) })
    };
    stage.kube.until("the stores with sled are gone", WAIT, is_gone).await
}
