//! A clock that is wrong, anybody's, never destroys data and never stops others.
//!
//! The wall clock of each process in turn jumps a year ahead, and back. Meanwhile clients write keys that live for
//! an hour, tables are made, and a table waits that was deleted and can be brought back. No write may fail, no
//! record and no table may go early, and in the end what has a short life is over in time: time goes on.
//! A metadata member is also started anew while its clock is wrong, for another one to lead.

use super::{Failure, Run, say};
use crate::harness::{Cluster, HarnessError, Machines, Shape, apply, wait_for_table};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use undb_sdk::{Client, Options, PutOptions, Table};

const CASE: &str = "clocks";
const SHAPE: Shape = Shape { members: 3, stores: 3, tokens: None, descriptors: None };
const YEAR_S: i64 = 365 * 24 * 3600;
const KEPT_KEYS: u64 = 500;
const WRITERS: u64 = 4;
const HOUR: Duration = Duration::from_secs(3600);
const SHORT: Duration = Duration::from_secs(2);
/// Expiry is exact for readers; this is for a loaded machine.
const EXPIRY_PATIENCE: Duration = Duration::from_secs(20);

/// What the writers share.
#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    written: AtomicU64,
    slowest_ms: AtomicU64,
    // Leaf lock. What failed first.
    failure: parking_lot::Mutex<Option<String>>,
}

/// Runs the case: the time is shared out among the jumps.
pub async fn run(run: Run) -> Result<String, Failure> {
    let machines = Machines::build()?;
    say(CASE, "starting every role with a clock of its own");
    let mut cluster = Cluster::start_with(SHAPE, |name| machines.env(name)).await?;
    let found = jumps(&mut cluster, &machines, run).await;
    cluster.end(CASE, found)
}

async fn jumps(cluster: &mut Cluster, machines: &Machines, run: Run) -> Result<String, Failure> {
    let options = Options::new([cluster.endpoint()]);
    let client = Client::connect(options.clone()).await.map_err(HarnessError::client("connecting"))?;
    let table = make(&options, "clocks").await?;
    fill(&table).await?;
    let deleted = make(&options, "clocks-deleted").await?;
    fill(&deleted).await?;
    client
        .admin()
        .delete("table", "clocks-deleted", false)
        .await
        .map_err(HarnessError::client("deleting"))?;

    let shared = Arc::new(Shared::default());
    let writers: Vec<_> =
        (0..WRITERS).map(|n| tokio::spawn(write(table.clone(), shared.clone(), n))).collect();
    let through_proxy = tokio::spawn(write_through_proxy(cluster.resp().to_owned(), shared.clone()));
    let names: Vec<String> = cluster.processes().iter().map(|p| p.name.clone()).collect();
    let hold = (run.duration / (2 * names.len() as u32)).max(Duration::from_millis(500));
    let mut slowest_table = Duration::ZERO;
    for (n, name) in names.iter().enumerate() {
        for seconds in [YEAR_S, 0] {
            let began = Instant::now();
            machines.set_clock(name, seconds)?;
            let what = if seconds == 0 { "back" } else { "a year ahead" };
            if seconds != 0 && name.starts_with("meta") {
                restart(cluster, name).await?;
            }
            let since = Instant::now();
            make(&options, &format!("clocks-{n}-{}", seconds.signum())).await?;
            slowest_table = slowest_table.max(since.elapsed());
            tokio::time::sleep(hold.saturating_sub(began.elapsed())).await;
            check(&table, &shared)
                .await
                .map_err(|why| Failure::Found(format!("with the clock of {name} {what}: {why}")))?;
        }
        let written = shared.written.load(Ordering::Relaxed);
        say(CASE, format_args!("{name} jumped a year ahead and back; {written} writes so far"));
    }
    shared.stop.store(true, Ordering::Relaxed);
    for writer in writers {
        let _panicked = writer.await;
    }
    through_proxy.abort();
    client.admin().undelete("clocks-deleted").await.map_err(HarnessError::client("undeleting"))?;
    let back = wait_for_table(&options, "clocks-deleted").await?;
    check(&back, &shared).await.map_err(|why| Failure::Found(format!("the undeleted table: {why}")))?;
    let late = expires(&table).await?;
    Ok(format!(
        "{} clocks jumped a year ahead and back: {} writes, none failed, the slowest {} ms; slowest new table {} ms; \
         {KEPT_KEYS} keys and a deleted table kept; a short life ended {} ms late",
        names.len(),
        shared.written.load(Ordering::Relaxed),
        shared.slowest_ms.load(Ordering::Relaxed),
        slowest_table.as_millis(),
        late.as_millis(),
    ))
}

async fn restart(cluster: &mut Cluster, name: &str) -> Result<(), Failure> {
    let found = cluster.processes().iter_mut().find(|p| p.name == name);
    let process = found.ok_or_else(|| Failure::Found(format!("the cluster has no process {name}")))?;
    process.kill();
    process.start()?;
    Ok(process.wait_ready().await?)
}

async fn make(options: &Options, name: &str) -> Result<Table, Failure> {
    let object = serde_json::json!({
        "apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name},
        "spec": {"replication": {"factor": 3, "minAvailable": 2}},
    });
    apply(options, &object.to_string()).await?;
    Ok(wait_for_table(options, name).await?)
}

fn kept(n: u64) -> String {
    format!("kept-{n:05}")
}

async fn fill(table: &Table) -> Result<(), Failure> {
    let puts = (0..KEPT_KEYS).map(|n| (kept(n).into(), kept(n).into(), PutOptions::new().ttl(HOUR)));
    for result in table.put_many(puts).await {
        result.map_err(HarnessError::client("writing"))?;
    }
    Ok(())
}

/// Everything with a long life is there, and no write has failed.
async fn check(table: &Table, shared: &Shared) -> Result<(), String> {
    if let Some(failure) = shared.failure.lock().clone() {
        return Err(failure);
    }
    let found = table.get_many((0..KEPT_KEYS).map(kept)).await.map_err(|e| format!("reading: {e}"))?;
    let is_there = |(n, record): (u64, &Option<undb_sdk::Record>)| {
        record.as_ref().is_some_and(|r| r.value == kept(n).as_bytes())
    };
    let gone = (0..).zip(&found).filter(|pair| !is_there(*pair)).count();
    if gone > 0 { Err(format!("{gone} of {KEPT_KEYS} keys with an hour to live are gone")) } else { Ok(()) }
}

async fn write(table: Table, shared: Arc<Shared>, writer: u64) {
    for n in 0_u64.. {
        if shared.stop.load(Ordering::Relaxed) {
            return;
        }
        let since = Instant::now();
        let put = table.put_with(format!("w{writer}-{n}"), "x", PutOptions::new().ttl(HOUR)).await;
        if let Err(error) = put {
            shared.failure.lock().get_or_insert(format!("a write failed: {error}"));
            return;
        }
        shared.written.fetch_add(1, Ordering::Relaxed);
        let ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
        shared.slowest_ms.fetch_max(ms, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Keeps the proxy busy, so that its clock could do harm. Whether it serves while it is wrong is its own problem.
async fn write_through_proxy(address: String, shared: Arc<Shared>) {
    while !shared.stop.load(Ordering::Relaxed) {
        let _own_problem = async {
            let mut stream = tokio::net::TcpStream::connect(&address).await?;
            for _ in 0..50 {
                stream
                    .write_all(b"*5\r\n$3\r\nSET\r\n$5\r\nproxy\r\n$1\r\nx\r\n$2\r\nEX\r\n$4\r\n3600\r\n")
                    .await?;
                let mut answer = [0; 64];
                let _len = stream.read(&mut answer).await?;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            std::io::Result::Ok(())
        }
        .await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// How much later than asked for a key with a short life is gone.
async fn expires(table: &Table) -> Result<Duration, Failure> {
    let put = table.put_with("short", "x", PutOptions::new().ttl(SHORT)).await;
    put.map_err(HarnessError::client("writing"))?;
    let since = Instant::now();
    while since.elapsed() < SHORT + EXPIRY_PATIENCE {
        let found = table.get("short").await.map_err(HarnessError::client("reading"))?;
        if found.is_none() {
            return Ok(since.elapsed().saturating_sub(SHORT));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(Failure::Found(format!("a key that lives for {SHORT:?} is still there after {:?}", since.elapsed())))
}
