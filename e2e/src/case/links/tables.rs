//! Links, switches over and fails over many tables with `--all`, while one table is still copying.

use super::{SitePair, WEST, kill_site};
use crate::case::{Failure, Run, say};
use crate::harness::{HarnessError, PATIENCE, Poll, Result, Site, ensure};
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use undb_sdk::{Client, Options, Timeouts};

const CASE: &str = "link-tables";
const TABLES_MAX: u64 = 1000;
const TABLES_PER_SECOND: u64 = 17;
/// These names sort first, so a command that stops at them reaches no other table.
const COPYING_TO_WEST: &str = "copying-to-west";
const COPYING_TO_EAST: &str = "copying-to-east";
const CONCURRENCY: usize = 16;

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let count = run.duration.as_secs().saturating_mul(TABLES_PER_SECOND).min(TABLES_MAX);
    let tables: Vec<String> = (0..count).map(|n| format!("table-{n:04}")).collect();
    let mut pair = SitePair::start(None, None).await?;
    let result = work(&mut pair, &tables).await;
    pair.end(CASE, result)
}

async fn work(SitePair { clusters, sites }: &mut SitePair, tables: &[String]) -> Result<String> {
    let [east, west] = &*sites;
    let wait = 30 + tables.len() / 4;
    say(CASE, format_args!("creating {} tables", tables.len()));
    for site in [east, west] {
        site.good("delete table default --now").await?;
    }
    for_each(tables, async |table| east.table(table, spec()).await).await?;
    advance(east, tables, 1).await?;

    say(CASE, "linking");
    let began = Instant::now();
    east.good(&format!("link add --all --to {} --wait {}", west.api, 2 * wait)).await?;
    let linked = began.elapsed();
    start_slow_copy(east, west, COPYING_TO_WEST, 4 * wait).await?;
    advance(east, tables, 2).await?;

    say(CASE, "switching over");
    let began = Instant::now();
    // Each table has this long, and the command ends only after it has given up the table that is copying.
    let table_wait = 30 + tables.len() / 20;
    east.refuses(&format!("link switch --all --to west --wait {table_wait}"), COPYING_TO_WEST).await?;
    let switched = began.elapsed();
    advance(west, tables, 3).await?;
    east.good(&format!("kv put --table {COPYING_TO_WEST} still writable")).await?;

    say(CASE, "failing over");
    start_slow_copy(west, east, COPYING_TO_EAST, 4 * wait).await?;
    catch_up(east, tables).await?;
    kill_site(&mut clusters[WEST]);
    let began = Instant::now();
    east.refuses(&format!("link failover --all --yes --wait {wait}"), COPYING_TO_EAST).await?;
    let failed_over = began.elapsed();
    advance(east, tables, 4).await?;
    let status = &east.link(COPYING_TO_EAST).await?["status"];
    ensure!(status["primary"] == "west", "an incomplete copy was failed over: {status}");
    Ok(format!(
        "{} tables: linked in {linked:.0?}, switched over in {switched:.0?}, failed over in {failed_over:.0?}; no write lost",
        tables.len()
    ))
}

/// Each table has one shard with one replica, so that both sites fit on a small machine.
fn spec() -> Value {
    json!({"replication": {"factor": 1}})
}

async fn for_each(tables: &[String], work: impl AsyncFn(&str) -> Result<()>) -> Result<()> {
    futures::stream::iter(tables).map(|table| work(table)).buffer_unordered(CONCURRENCY).try_collect().await
}

/// Increments a counter in every table. The result shows that the site is the primary, and has all earlier increments.
async fn advance(site: &Site, tables: &[String], expected: i64) -> Result<()> {
    let timeouts = Timeouts { connect: PATIENCE, write: PATIENCE, ..Timeouts::default() };
    let client = Client::connect(Options::new([&site.api]).timeouts(timeouts)).await;
    let client = client.map_err(HarnessError::client("connecting"))?;
    for_each(tables, async |name| {
        // Each table has its own key, so a record that reaches the wrong table is noticed.
        let counted = async { client.table(name).await?.increment(name.to_owned(), 1).await }.await;
        let count = counted.map_err(HarnessError::client(format!("writing to {name} at {}", site.name)))?;
        ensure!(count == expected, "the counter of {name} at {} is {count} instead of {expected}", site.name);
        Ok(())
    })
    .await
}

/// Links a new table at such a low rate that its first copy takes about `seconds`.
async fn start_slow_copy(from: &Site, to: &Site, table: &str, seconds: usize) -> Result<()> {
    from.table(table, spec()).await?;
    from.redis(table).await?.fill("k", 2 * seconds, 64 << 10).await?;
    let sites = format!("--to {} --site {} --to-site {}", to.api, from.name, to.name);
    from.refuses(&format!("link add {table} {sites} --rate 64Ki --wait 1"), table).await?;
    to.await_phase(table, "Copying").await
}

/// Waits until the watermark of every table has passed the present.
async fn catch_up(site: &Site, tables: &[String]) -> Result<()> {
    let now_ms = undb_runtime::Clock::real().now_ms();
    let poll = Poll::new("all watermarks").within(2 * PATIENCE).every(Duration::from_secs(1));
    loop {
        let mut links = site.objects("links", "").await?;
        links.retain(|link| tables.iter().any(|table| link["spec"]["table"] == **table));
        ensure!(links.len() == tables.len(), "{} lists {} of {} links", site.name, links.len(), tables.len());
        match links.iter().find(|link| link["status"]["peers"][0]["watermarkMs"].as_u64() <= Some(now_ms)) {
            Some(behind) => poll.pause(behind).await?,
            None => return Ok(()),
        }
    }
}
