//! Change streams under two conditions that have broken other systems: leaders whose clocks differ, and a reader that is
//! interrupted again and again while it catches up.

use super::{Failure, Run, ask_until, say};
use crate::harness::{Cluster, HarnessError, Machines, Shape, apply, hash_table};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use undb_sdk::{ChangeBatch, ChangeStream, ChangesFrom, Key, Options, PutOptions, Span, Table};

const CASE: &str = "changes";
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
const SKEW_SECONDS: [i64; 3] = [3, 0, -3];
const COUNTERS: usize = 24;
const KEYS_PER_SHARD: u32 = 10;
const BROKEN_AFTER: Duration = Duration::from_secs(2);
/// The reader is so slow that it needs about this long, and is therefore interrupted several times.
const READING_TIME: Duration = Duration::from_secs(12);
const PATIENCE: Duration = Duration::from_secs(120);

/// Runs the case. With less than 60 seconds, the reader is behind in 100 shards instead of 1,000.
pub async fn run(run: Run) -> Result<String, Failure> {
    let machines = Machines::build()?;
    let mut cluster = Cluster::start_with(SHAPE, |name| machines.env(name)).await?;
    let mut options = Options::new([cluster.endpoint()]);
    (options.timeouts.read, options.timeouts.write) = (PATIENCE, PATIENCE);
    let found = async {
        let skewed = skewed_leaders(&mut cluster, &machines, &options).await?;
        say(CASE, &skewed);
        let shards = if run.duration.as_secs() < 60 { 100 } else { 1000 };
        Ok(format!("{skewed}; {}", interrupted_reader(&options, shards).await?))
    };
    let found = found.await;
    cluster.end(CASE, found)
}

async fn tracked_table(options: &Options, name: &str, shards: u32) -> Result<Table, Failure> {
    let table = hash_table(options, name, shards).await?;
    let spec = json!({"changes": {}, "partitioning": {"type": "hash", "shards": shards}});
    let object =
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": spec});
    apply(options, &object.to_string()).await?;
    let is_tracked =
        async || open(&table, ChangesFrom::Now).await.map(drop).map_err(|error| error.to_string());
    ask_until("a tracked table", PATIENCE, Duration::from_millis(100), is_tracked).await?;
    Ok(table)
}

async fn open(table: &Table, from: ChangesFrom) -> Result<ChangeStream, HarnessError> {
    table.changes(Span::All, from).await.map_err(HarnessError::client("opening a stream"))
}

async fn next(stream: &mut ChangeStream) -> Result<ChangeBatch, Failure> {
    let batch = timeout(PATIENCE, stream.next())
        .await
        .map_err(|_| Failure::Found("the stream has stalled".into()))?;
    Ok(batch.map_err(HarnessError::client("reading a stream"))?)
}

/// Restarts each store, which hands over its leaders, while counters are incremented. No increment may be missed silently.
async fn skewed_leaders(
    cluster: &mut Cluster,
    machines: &Machines,
    options: &Options,
) -> Result<String, Failure> {
    let table = tracked_table(options, "skewed", 6).await?;
    let (mut stream, is_over) = (open(&table, ChangesFrom::Now).await?, AtomicBool::new(false));
    let stores = [1, 2, 3].map(|number| format!("store-{number}"));
    let restart = async {
        stores
            .iter()
            .zip(SKEW_SECONDS)
            .try_for_each(|(store, seconds)| machines.set_clock(store, seconds))?;
        for store in stores.iter().chain(&stores) {
            tokio::time::sleep(Duration::from_secs(1)).await;
            for process in cluster.processes().iter_mut().filter(|process| process.name == *store) {
                process.stop().await?;
            }
            cluster.wait_ready().await?;
        }
        is_over.store(true, Ordering::Relaxed);
        Ok::<_, Failure>(())
    };
    let increment = async |key: String, by: i64| {
        table.increment(key, by).await.map_err(HarnessError::client("incrementing"))
    };
    let write = async {
        let mut count = 0;
        while !is_over.load(Ordering::Relaxed) {
            increment(format!("k{}", count % COUNTERS), 1).await?;
            count += 1;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // The reader ends when it has seen every counter removed.
        table.delete_range(Span::All).await.map_err(HarnessError::client("deleting the counters"))?;
        Ok(count)
    };
    let read = async {
        let (mut values, mut deleted, mut seen) = (BTreeMap::<Key, i64>::new(), BTreeSet::new(), 0);
        while deleted.len() < COUNTERS {
            let ChangeBatch { events, coalesced, .. } = next(&mut stream).await?;
            for event in events {
                let Ok(value) = String::from_utf8_lossy(&event.record.value).parse::<i64>() else {
                    deleted.insert(event.key);
                    continue;
                };
                let before = values.insert(event.key.clone(), value).unwrap_or(0);
                if value != before + 1 && !(coalesced && value > before) {
                    return Err(Failure::Found(format!("{:?} went from {before} to {value}", event.key)));
                }
                seen += value - before;
            }
        }
        Ok(seen)
    };
    match tokio::try_join!(restart, write, read)? {
        ((), written, seen) if written as i64 == seen => {
            Ok(format!("all {seen} writes arrived through 6 restarts of stores with clocks 3 s apart"))
        }
        ((), written, seen) => {
            Err(Failure::Found(format!("{written} increments were acknowledged, and {seen} arrived")))
        }
    }
}

/// The reader must catch up, and no interruption may make it read a record again.
async fn interrupted_reader(options: &Options, shards: u32) -> Result<String, Failure> {
    let (table, keys) = (tracked_table(options, "behind", shards).await?, shards * KEYS_PER_SHARD);
    for outcome in table
        .put_many((0..keys).map(|n| (Key::from(format!("k{n}")), "value".into(), PutOptions::new())))
        .await
    {
        outcome.map_err(HarnessError::client("filling a table"))?;
    }
    let (began, mut from, mut read, mut streams) = (Instant::now(), ChangesFrom::Start, BTreeSet::new(), 0);
    while read.len() < keys as usize {
        if began.elapsed() > PATIENCE {
            return Err(Failure::Found(format!(
                "{streams} streams have delivered only {} of {keys} records",
                read.len()
            )));
        }
        let (mut stream, opened) = (open(&table, from).await?, Instant::now());
        while opened.elapsed() < BROKEN_AFTER && read.len() < keys as usize {
            let events = next(&mut stream).await?.events;
            tokio::time::sleep(READING_TIME * events.len() as u32 / keys).await;
            if let Some(event) = events.into_iter().find(|event| !read.insert(event.key.clone())) {
                return Err(Failure::Found(format!(
                    "{:?} was delivered again after an interruption",
                    event.key
                )));
            }
        }
        (from, streams) = (ChangesFrom::Cursor(stream.cursor().clone()), streams + 1);
    }
    Ok(format!("a reader caught up with {shards} shards in {streams} streams, and got each record once"))
}
