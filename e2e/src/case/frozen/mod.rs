//! A store is frozen (SIGSTOP) until others lead its shards and have taken writes, and is asked as it thaws.
//!
//! It wakes as a leader that has heard nothing of that, with reads in its socket. Each shard has a counter that only
//! rises, so a read is stale exactly when it sees less than was acknowledged before it was sent. In every other round
//! the freeze comes in the middle of writes, whose acknowledgements then wait in the socket too and must not renew a
//! lease; in the others all groups sleep. All of it once for each setting of `raft.reads`.
//!
//! The store's clocks go on meanwhile. One that stands still is tested in `data-plane/raft`.

mod counters;
mod direct;

use super::{ASLEEP_AFTER, Failure, Run, say};
use crate::harness::{Cluster, HarnessError, Process, Role, Shape, hash_table};
use counters::Counters;
use direct::{Direct, Routes, Seen};
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_sdk::Options;

const CASE: &str = "frozen";
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
const TABLE: &str = "frozen";
/// The longest wait for a silent leader, which no lease outlasts.
const FROZEN_MIN: Duration = Duration::from_secs(2);
/// Reads follow those in the socket while the store learns what happened: so many, in bursts at this distance.
const THAW_READS: u32 = 600;
const THAW_INTERVAL: Duration = Duration::from_millis(3);
const PATIENCE: Duration = Duration::from_secs(60);

/// What the groups do when a store is frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Groups {
    Writing,
    Asleep,
}

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let mut figures = Vec::new();
    for reads in ["lease", "read_index"] {
        say(CASE, format_args!("starting a cluster with raft.reads = {reads}"));
        let set = |role: &mut Role| {
            if role.role == "store" {
                role.config += &format!("\n[raft]\nreads = {reads:?}\n");
            }
        };
        let mut cluster = Cluster::start_changed(SHAPE, set).await?;
        let found = work(&mut cluster, run).await;
        figures.push(format!("{reads}: {}", cluster.end(CASE, found)?));
    }
    Ok(format!("no stale read; {}", figures.join("; ")))
}

async fn work(cluster: &mut Cluster, run: Run) -> Result<String, Failure> {
    let options = Options::new([cluster.endpoint()]);
    let table = hash_table(&options, TABLE, run.shards).await?;
    let (counters, _clients) = Counters::start(&table);
    counters.wait_for_writes().await?;
    let routes = Arc::new(Routes::find(cluster.endpoint(), TABLE).await?);
    let (end, mut freezes, mut answers) = (Instant::now() + run.duration / 2, 0, 0);
    while freezes < 2 || Instant::now() < end {
        let groups = if freezes % 2 == 0 { Groups::Writing } else { Groups::Asleep };
        let (direct, led) = busiest(&routes, &counters).await?;
        let store = process_at(cluster, &direct.address)?;
        let seen = round(store, direct, &counters, groups).await?;
        say(CASE, format_args!("{} led {led} shards, {groups:?}: {seen}", store.name));
        freezes += 1;
        answers += seen.served + seen.refused;
    }
    counters.wait_for_writes().await?;
    Ok(format!(
        "{freezes} freezes, {answers} answers of thawed stores, {} reads through the SDK",
        counters.reads()
    ))
}

/// The store that serves most shards now, and how many.
async fn busiest(routes: &Arc<Routes>, counters: &Arc<Counters>) -> Result<(Direct, usize), Failure> {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        let mut all = Vec::new();
        for store in routes.stores() {
            let mut direct = Direct::connect(routes.clone(), store, counters.clone()).await?;
            direct.ask();
            let led = direct.judge().await?.served;
            all.push((direct, led));
        }
        if let Some(found) = all.into_iter().filter(|(_, led)| *led > 0).max_by_key(|(_, led)| *led) {
            return Ok(found);
        }
    }
    Err(Failure::Found(format!("no store has served a read for {PATIENCE:?}")))
}

fn process_at<'a>(cluster: &'a mut Cluster, address: &str) -> Result<&'a Process, HarnessError> {
    // Each process has two ports.
    let port = cluster.ports().iter().position(|port| port.address == address);
    let port = port.ok_or_else(|| HarnessError::Other(format!("no process listens at {address}")))?;
    Ok(&cluster.processes()[port / 2])
}

async fn round(
    store: &Process,
    mut direct: Direct,
    counters: &Counters,
    groups: Groups,
) -> Result<Seen, Failure> {
    let mut rest = None;
    if groups == Groups::Asleep {
        rest = Some(counters.rest().await);
        tokio::time::sleep(ASLEEP_AFTER).await;
    }
    store.freeze().await?;
    drop(rest);
    tokio::join!(counters.wait_for_writes(), tokio::time::sleep(FROZEN_MIN)).0?;
    direct.ask();
    // They are on their way to its socket.
    tokio::time::sleep(10 * THAW_INTERVAL).await;
    store.thaw()?;
    for _ in 0..(THAW_READS / counters.keys().len() as u32).max(2) {
        direct.ask();
        tokio::time::sleep(THAW_INTERVAL).await;
    }
    direct.judge().await
}
