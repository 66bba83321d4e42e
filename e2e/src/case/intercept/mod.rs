//! Interception and static stability, under load (docs/concepts/safety-checks.md).
//!
//! 1. Two of five stores are killed: the cluster freezes itself, says why, refuses a move, and thaws when they are back.
//! 2. A table is to have one copy: that is held, and let through with a reason. The status tells whom a store has refused.
//! 3. The control plane is killed, and everything else restarts (`away`).
//! 4. Metadata is put back to before the table: router and client keep its route (`away`). The status says so, and a
//!    person lets the route of another table go (`told`).
//! 5. Cluster control adopts the table from its stores.

mod away;
mod load;
mod told;

use super::{Failure, Run, say};
use crate::harness::{Cluster, HarnessError, Process, Shape, apply, binary, hash_table, wait_for_table};
use load::Load;
use serde_json::json;
use std::time::Duration;
use undb_proto::v1::{Mode, StatusResponse};
use undb_sdk::{Admin, Options};

const CASE: &str = "intercept";
const SHAPE: Shape = Shape { members: 1, stores: 5, tokens: None, descriptors: None };
const TABLE: &str = "loaded";
const SHARDS: u32 = 5;
const REASON: &str = "it is rebuilt every night";
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// Runs the case; below 60 seconds fewer stores are restarted one by one.
pub async fn run(run: Run) -> Result<String, Failure> {
    say(CASE, format_args!("starting {} stores and the other roles", SHAPE.stores));
    let cache = tempfile::tempdir().map_err(HarnessError::io("making a directory"))?;
    let mut cluster = Cluster::start_changed(SHAPE, |role| match role.role {
        "control" => role.config += "disconnected_ms = 4000\nsuspect_ms = 0\n",
        "router" => role.config += "digest_interval_ms = 1000\n",
        "proxy" => {
            role.config += &format!("cache_dir = {:?}\n", cache.path().join("proxy").display().to_string())
        }
        _ => {}
    })
    .await?;
    let found = steps(&mut cluster, cache.path(), run).await;
    cluster.end(CASE, found)
}

async fn steps(cluster: &mut Cluster, cache: &std::path::Path, run: Run) -> Result<String, Failure> {
    let options = Options::new([cluster.endpoint()]);
    let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
    wait_for_table(&options, "default").await?;
    away::copy_metadata(cluster).await?;
    let table = hash_table(&options, TABLE, SHARDS).await?;
    hash_table(&options, told::SPARE, 1).await?;
    let load = Load::start(&table);
    load.goes_on("at first").await?;
    freeze(cluster, &admin, &load).await?;
    let_through(cluster, &admin, &options).await?;
    told::ask_as_stranger(cluster).await?;
    away::move_stores(cluster, &admin).await?;
    let (before, restarts) = (load.count(), away::restart_all(cluster, &load, cache, run).await?);
    let meanwhile = load.count() - before;
    cluster.wait_ready().await?;
    let status = status_when(&admin, "a healthy cluster", |status| status.healthy).await?;
    expect(
        status.decisions.iter().any(|line| line.contains(REASON)),
        "the reason has not outlived a restart",
    )?;
    away::forget_table(cluster, &load).await?;
    told::shown(cluster, "empties_table (client").await?;
    away::adopt_table(cluster, &load).await?;
    let count = load.verify(&table).await?;
    Ok(format!(
        "froze and thawed, two changes let through, {restarts} restarts and {meanwhile} writes without the control plane, \
         {count} acknowledged writes there"
    ))
}

async fn freeze(cluster: &mut Cluster, admin: &Admin, load: &Load) -> Result<(), Failure> {
    for name in ["store-1", "store-2"] {
        named(cluster, name)?.kill();
    }
    let is_explained =
        |status: &StatusResponse| status.problems.iter().any(|line| line.contains("2 of 5 stores"));
    let status =
        status_when(admin, "a freeze", |status| status.mode() == Mode::Frozen && is_explained(status))
            .await?;
    let shards = admin.get("shards", "", TABLE).await.map_err(HarnessError::client("listing shards"))?;
    let shard = shards.first().and_then(|json| serde_json::from_str::<serde_json::Value>(json).ok());
    let shard_id = shard.and_then(|shard| shard["metadata"]["name"].as_str()?.parse().ok()).unwrap_or(0);
    let ids: Vec<u64> = status.stores.iter().flat_map(|s| &s.store).map(|store| store.store_id).collect();
    let moved = admin.move_replica(shard_id, ids[0], ids[1]).await;
    let is_held = moved.as_ref().is_err_and(|error| error.to_string().contains("frozen itself"));
    expect(is_held, &format!("a move in a frozen cluster: {moved:?}"))?;
    say(CASE, format_args!("two stores are killed; `undb status`:\n{}", tool(cluster, &["status"])?));
    for name in ["control", "meta-1"] {
        let counted = named(cluster, name)?.counter("undb_intercepted_changes_total").await;
        expect(counted.is_some_and(|count| count > 0), &format!("{name} has counted nothing"))?;
    }
    cluster.wait_ready().await?;
    status_when(admin, "the end of the freeze", |status| status.mode() == Mode::Lively && status.healthy)
        .await?;
    say(CASE, "they are back, and the freeze has ended by itself");
    load.goes_on("after the freeze").await
}

async fn let_through(cluster: &mut Cluster, admin: &Admin, options: &Options) -> Result<(), Failure> {
    let scratch = |factor: u32| {
        let spec = json!({"replication": {"factor": factor}});
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "scratch"}, "spec": spec})
            .to_string()
    };
    apply(options, &scratch(3)).await?;
    wait_for_table(options, "scratch").await?;
    let Err(refused) = admin.apply(scratch(1), false).await else {
        return Err(Failure::Found("a table went to one copy, and nobody was asked".into()));
    };
    say(CASE, format_args!("a table is to have one copy: {refused}"));
    let is_listed =
        |status: &StatusResponse| status.intercepted.iter().any(|line| line.starts_with("one_copy"));
    status_when(admin, "the held change in the status", is_listed).await?;
    tool(cluster, &["allow", "one_copy", "--table", "scratch", "--who", "ada", "--reason", REASON])?;
    admin.apply(scratch(1), false).await.map_err(HarnessError::client("applying what was let through"))?;
    say(CASE, format_args!("it is let through; `undb mode`:\n{}", tool(cluster, &["mode"])?));
    // Stores are about to be killed, which a single copy would only make slow.
    admin.delete("tables", "scratch", true).await.map_err(HarnessError::client("deleting a table"))?;
    Ok(())
}

/// What `undb` prints.
fn tool(cluster: &Cluster, args: &[&str]) -> Result<String, Failure> {
    let ran =
        std::process::Command::new(binary()?).args(args).args(["--endpoint", cluster.endpoint()]).output();
    let ran = ran.map_err(HarnessError::io("running undb"))?;
    expect(!ran.stdout.is_empty(), &format!("undb {args:?}: {}", String::from_utf8_lossy(&ran.stderr)))?;
    Ok(String::from_utf8_lossy(&ran.stdout).trim_end().to_owned())
}

fn named<'a>(cluster: &'a mut Cluster, name: &str) -> Result<&'a mut Process, Failure> {
    let found = cluster.processes().iter_mut().find(|process| process.name == name);
    found.ok_or_else(|| Failure::Found(format!("the cluster has no process {name}")))
}

fn expect(is_so: bool, otherwise: &str) -> Result<(), Failure> {
    is_so.then_some(()).ok_or_else(|| Failure::Found(otherwise.into()))
}

async fn until<T>(what: &str, ask: impl AsyncFnMut() -> Result<T, String>) -> Result<T, Failure> {
    super::ask_until(what, PATIENCE, POLL, ask).await
}

async fn status_when(
    admin: &Admin,
    what: &str,
    is_so: impl Fn(&StatusResponse) -> bool,
) -> Result<StatusResponse, Failure> {
    until(what, async || match admin.status().await {
        Ok(status) if is_so(&status) => Ok(status),
        Ok(status) => Err(format!("{}, {:?}", status.mode().name(), status.problems)),
        Err(error) => Err(error.to_string()),
    })
    .await
}
