//! A healthy cluster with default settings must raise no alarm and move no leader under all the load that it takes, first
//! without a CPU limit, and then with half a core for each store.

use super::{Failure, Run, ask_until, say};
use crate::harness::{Cluster, HarnessError, PATIENCE, Shape, hash_table};
use futures::future::join_all;
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use undb_load::control_group::{self, ControlGroup};
use undb_sdk::{Admin, Options, Table};

const CASE: &str = "full-load";
const TABLE: &str = "load";
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
const CLIENTS: u64 = 512;
const KEYS: u64 = 50_000;
const VALUE_BYTES: usize = 1000;
const POLL: Duration = Duration::from_secs(1);
/// The leaders of a new table are balanced once none has moved for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(15);

/// The term of each shard, by its ID.
type Terms = BTreeMap<String, u64>;

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let groups: Result<Vec<_>, _> =
        (0..SHAPE.stores).map(|_| ControlGroup::create_for_cpu(Path::new(control_group::ROOT))).collect();
    let groups = groups.map_err(|error| Failure::Missing(format!("control groups need root: {error}")))?;
    let cluster = Cluster::start(SHAPE).await?;
    let found = phases(&cluster, &groups, run).await;
    cluster.end(CASE, found)
}

async fn phases(cluster: &Cluster, groups: &[ControlGroup], run: Run) -> Result<String, Failure> {
    let stores = cluster.iter().filter(|process| process.name.starts_with("store"));
    for (id, group) in stores.filter_map(|store| store.id()).zip(groups) {
        group.add(id).map_err(HarnessError::io("joining a control group"))?;
    }
    let options = Options::new([cluster.endpoint()]);
    let table = hash_table(&options, TABLE, run.shards).await?;
    let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
    let terms = ask_until("the leaders to settle", PATIENCE, POLL, async || {
        let before = healthy_terms(&admin).await?;
        tokio::time::sleep(SETTLED_AFTER).await;
        let after = healthy_terms(&admin).await?;
        if before == after { Ok(after) } else { Err("they are moving".into()) }
    })
    .await?;

    let mut figures = Vec::new();
    for (name, cores) in [("without a limit", None), ("on half a core", Some(0.5))] {
        groups
            .iter()
            .try_for_each(|group| group.limit_cpu(cores))
            .map_err(HarnessError::io("limiting the CPU"))?;
        let (writes, failures) = (Cell::new(0), Cell::new(0));
        let load = join_all((0..CLIENTS).map(|first| write(&table, first, &writes, &failures)));
        tokio::select! {
            _ = load => unreachable!("the clients never stop"),
            watched = watch(&admin, &terms, run.duration) => watched.map_err(|why| Failure::Found(format!("{name}, {why}")))?,
        }
        let rate = writes.get() / run.duration.as_secs().max(1);
        figures.push(format!("{rate} writes a second {name}, and {} failed", failures.get()));
        say(CASE, &figures[figures.len() - 1]);
    }
    Ok(format!("no alarm and no election in twice {:?}; {}", run.duration, figures.join("; ")))
}

async fn write(table: &Table, first: u64, writes: &Cell<u64>, failures: &Cell<u64>) {
    let value = bytes::Bytes::from(crate::harness::random_text(VALUE_BYTES));
    for nth in (first..).step_by(CLIENTS as usize) {
        let written = table.put(format!("key-{}", nth % KEYS), value.clone()).await;
        (if written.is_ok() { writes } else { failures }).update(|count| count + 1);
    }
}

/// A split adds a shard, which is not compared.
async fn watch(admin: &Admin, before: &Terms, duration: Duration) -> Result<(), String> {
    let began = Instant::now();
    while began.elapsed() < duration {
        tokio::time::sleep(POLL).await;
        let after = began.elapsed();
        let terms = healthy_terms(admin).await.map_err(|why| format!("after {after:.0?}: {why}"))?;
        if let Some((id, term)) =
            terms.iter().find(|(id, term)| before.get(*id).is_some_and(|old| old != *term))
        {
            return Err(format!("after {after:.0?}: shard {id} has gone from term {} to {term}", before[id]));
        }
    }
    Ok(())
}

async fn healthy_terms(admin: &Admin) -> Result<Terms, String> {
    let status = admin.status().await.map_err(|error| error.to_string())?;
    if !status.healthy {
        return Err(status.problems.join("; "));
    }
    let shards = admin.get("shards", "", TABLE).await.map_err(|error| error.to_string())?;
    let term = |text: &String| {
        let shard: Value = text.parse().ok()?;
        Some((shard["metadata"]["name"].as_str()?.to_owned(), shard["status"]["term"].as_u64()?))
    };
    shards.iter().map(|text| term(text).ok_or_else(|| format!("a shard has no leader: {text}"))).collect()
}
