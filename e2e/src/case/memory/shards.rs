//! Stores that start empty get many shards, which are written evenly, one entry a write: their budgets make way, none is killed,
//! and afterwards only pings are sent.

use super::records::{each, insist};
use super::{Failure, LIMIT_BYTES, Run, STORES, Watch, start_within};
use crate::case::ask_until;
use crate::harness::{HarnessError, wait_for_table};
use std::cell::Cell;
use std::time::{Duration, Instant};
use undb_sdk::{Admin, Options};

/// What docs/operate/sizing.md says to give a store for each.
const REPLICA_BYTES: u64 = 512 << 10;
const BUDGET: &str = "undb_store_memory_budget_bytes";
const MESSAGES: &str = "undb_raft_messages_total";
/// Each of three stores to two others, twice a second.
const PINGS_PER_S: f64 = 12.0;
const POLL: Duration = Duration::from_millis(200);
const AT_ONCE: usize = 512;
const PATIENCE: Duration = Duration::from_secs(120);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let limit_bytes = LIMIT_BYTES + u64::from(run.shards) * REPLICA_BYTES;
    let (groups, mut cluster) = start_within(limit_bytes, "").await?;
    let options = Options::new([cluster.endpoint()]);
    let found = phases(&mut Watch::begin(&mut cluster, &groups, run), &options, run).await;
    cluster.end("memory-shards", found.map(|found| format!("in {} MiB: {found}", limit_bytes >> 20)))
}

async fn phases(watch: &mut Watch<'_>, options: &Options, run: Run) -> Result<String, Failure> {
    let admin = Admin::new(options).map_err(HarnessError::client("reaching the admin API"))?;
    let before = ask_until("the budgets", PATIENCE, POLL, async || sum(watch, BUDGET).await).await?;
    let make = async {
        let made = undb_load::make_table(&admin, "many", run.shards).await;
        Ok(made.map_err(HarnessError::client("making the table"))?)
    };
    watch.phase("new shards", make).await?;
    let after = ask_until("smaller budgets", PATIENCE, POLL, async || {
        let now = sum(watch, BUDGET).await?;
        if now < before { Ok(now) } else { Err(format!("they have {now} bytes, and had {before}")) }
    })
    .await?;

    let table = wait_for_table(options, "many").await?;
    let keys = undb_load::key_of_each_shard(&table, "key-");
    let (began, rounds) = (Instant::now(), Cell::new(0));
    let value = || format!("{:1024}", rounds.get());
    let write = async {
        while began.elapsed() < run.duration {
            rounds.set(rounds.get() + 1);
            let put =
                async |key: String| insist(async || table.put(key.clone(), value()).await).await.map(drop);
            each(keys.iter().cloned(), AT_ONCE, put).await?;
        }
        Ok(())
    };
    watch.phase("write all shards", write).await?;
    watch.kill(STORES[0]);
    watch.start("kill -9, recovery", STORES[0]).await?;
    let get = async |key: String| match insist(async || table.get(key.clone()).await).await? {
        Some(record) if record.value == value() => Ok(()),
        _ => Err(Failure::Found(format!("{key} lacks its last acknowledged value"))),
    };
    watch.phase("get", each(keys.iter().cloned(), AT_ONCE, get)).await?;
    let per_s = only_pings(watch).await?;
    let [before, after] = [before, after].map(|bytes| (bytes / STORES.len() as u64) >> 20);
    Ok(format!(
        "{} shards written {} times, budgets from {before} to {after} MiB, {per_s:.0} messages a second asleep; {}",
        keys.len(),
        rounds.get(),
        watch.summary()
    ))
}

/// Waits until the stores send each other no more than their pings. Returns how many messages that is a second.
async fn only_pings(watch: &Watch<'_>) -> Result<f64, Failure> {
    ask_until("all groups to send nothing", PATIENCE, POLL, async || {
        let (began, before) = (Instant::now(), sum(watch, MESSAGES).await?);
        tokio::time::sleep(Duration::from_secs(3)).await;
        let per_s = sum(watch, MESSAGES).await?.saturating_sub(before) as f64 / began.elapsed().as_secs_f64();
        // Each pair may have one more at the edge of the window.
        let is_quiet = per_s <= PINGS_PER_S * 1.2;
        if is_quiet { Ok(per_s) } else { Err(format!("{per_s:.0} messages a second")) }
    })
    .await
}

/// Over all stores: one that is left out would look like less.
async fn sum(watch: &Watch<'_>, name: &str) -> Result<u64, String> {
    let sum: Option<u64> = watch.counters(name).await.into_iter().sum();
    sum.ok_or_else(|| format!("a store does not show {name}"))
}
