//! `watchers`: thousands of gateway clients watch single keys through one proxy.
//!
//! The table has 8 shards on three stores. Each key is written three times with 100 bytes, at 1,000 writes per second, and
//! once more while the proxy is down.

use crate::Result;
use crate::engines::usage::take_memory_peak_bytes;
use crate::servers::program::Program;
use crate::shards::cluster::Cluster;
use crate::shards::cpu::Meter;
use crate::shards::say;
use crate::sites::tracked_table;
use bytes::{Buf, BufMut, Bytes};
use futures::{StreamExt, TryStreamExt, stream};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use undb_sdk::{ChangesFrom, Client, Options, Span, Table, Timeouts};

const PATIENCE: Duration = Duration::from_secs(300);
const IDLE_PERIOD: Duration = Duration::from_secs(3);
const WRITES_IN_FLIGHT_MAX: usize = 256;

/// Watchers of single keys on one proxy: its memory, and the latency of changes
///
/// All watchers open at once. Each key is written in every round, and once more while the proxy restarts. The run fails unless
/// every watcher receives exactly the changes of its key, in order.
#[derive(clap::Args)]
pub struct Args {
    /// Number of watchers
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=32_768))]
    watchers: u64,
    /// Number of keys that the watchers are spread over [default: one for each watcher]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=32_768))]
    keys: Option<u64>,
    /// Number of gateway clients. Each has one connection for every 50 of its watchers
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=32_768))]
    clients: u64,
    /// Shards of the hash table
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// Writes of each key whose latency is measured
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Writes per second
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(16..=1 << 20))]
    value_bytes: u32,
    #[command(flatten)]
    undb: Program,
}

/// What the writer and all watchers share.
struct Run {
    args: Args,
    keys: u64,
    began: Instant,
    /// The number of watchers that have a watermark.
    caught_up: AtomicU64,
    received: AtomicU64,
    /// A time after the last write, by the stores' clocks.
    end_ms: OnceLock<u64>,
}

type Watchers = JoinSet<Result<Vec<Duration>>>;

fn key(number: u64) -> Bytes {
    format!("worker/{number}").into()
}

/// Prints a Markdown table, row by row.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    undb_runtime::listen::raise_descriptor_limit();
    let cluster = Cluster::start(&args.undb.find()?, dir, "").await?;
    let table = tracked_table(&cluster, "settings", args.shards).await?;
    let gateway = undb_runtime::listen::unused_address()?.to_string();
    let settings = format!("grpc = {gateway:?}\n");
    let proxy = cluster.start_proxy_with(&table, &dir.join("proxy"), &settings).await?;
    let tables = connect(&gateway, table.name(), args.clients.min(args.watchers)).await?;
    let (count, rounds) = (args.watchers, args.rounds);
    let memory = |what: &str, pid| -> Result<()> {
        println!("| Peak memory of the proxy {what} | {} MiB |", take_memory_peak_bytes(pid)? >> 20);
        Ok(())
    };
    println!("| {count} watchers | Measured |\n|---|---|");
    memory("before the first watcher", proxy.pid())?;

    let run = Arc::new(Run {
        keys: args.keys.unwrap_or(count).min(count),
        args,
        began: Instant::now(),
        caught_up: 0.into(),
        received: 0.into(),
        end_ms: OnceLock::new(),
    });
    let mut watchers = Watchers::new();
    for (number, table) in (0..count).zip(tables.iter().cycle()) {
        watchers.spawn(run.clone().watch(table.clone(), key(number % run.keys)));
    }
    reach(&run.caught_up, count, &mut watchers).await?;
    println!("| Time until all are open and up to date | {:.1} s |", run.began.elapsed().as_secs_f64());
    memory("while they open", proxy.pid())?;

    let meter = Meter::start(&[proxy.pid()])?;
    tokio::time::sleep(IDLE_PERIOD).await;
    println!("| CPU of the proxy without changes | {:.2} cores |", meter.shares()?.iter().sum::<f64>());
    for round in 0..rounds {
        run.write_round(&table, round).await?;
    }
    reach(&run.received, rounds * count, &mut watchers).await?;
    memory("while changes flow", proxy.pid())?;

    drop(proxy);
    run.write_round(&table, rounds).await?;
    let proxy = cluster.start_proxy_with(&table, &dir.join("restarted"), &settings).await?;
    let restarted = Instant::now();
    reach(&run.received, (rounds + 1) * count, &mut watchers).await?;
    let took = restarted.elapsed().as_secs_f64();
    println!("| Time from a restart of the proxy until all have their missed change | {took:.1} s |");

    let end_ms = table.now_ms().ok_or("the stores have not reported their time")?;
    run.end_ms.get_or_init(|| end_ms);
    let mut latencies = Vec::new();
    while let Some(ended) = tokio::time::timeout(PATIENCE, watchers.join_next()).await? {
        latencies.extend(ended??);
    }
    memory("after that restart", proxy.pid())?;
    latencies.sort();
    let [median, p99, max] =
        [50, 99, 100].map(|percent| latencies[(latencies.len() - 1) * percent / 100].as_secs_f64() * 1000.0);
    println!(
        "| From the start of a write to its delivery: p50, p99, maximum | {median:.1}, {p99:.1}, {max:.1} ms |"
    );
    println!("| Changes delivered, each once and in order | {} |", run.received.load(Relaxed));
    Ok(())
}

async fn connect(gateway: &str, table: &str, clients: u64) -> Result<Vec<Table>> {
    let timeouts = Timeouts { connect: PATIENCE, read: PATIENCE, ..Timeouts::default() };
    let mut tables = Vec::new();
    for _ in 0..clients {
        tables
            .push(Client::connect(Options::gateway([gateway]).timeouts(timeouts)).await?.table(table).await?);
    }
    Ok(tables)
}

/// Waits until a counter has reached a value, and fails as soon as a watcher does.
async fn reach(counter: &AtomicU64, wanted: u64, watchers: &mut Watchers) -> Result<()> {
    let began = Instant::now();
    for check in 1_u64.. {
        let reached = counter.load(Relaxed);
        if let Some(ended) = watchers.try_join_next() {
            ended??;
        } else if reached >= wanted {
            break;
        } else if began.elapsed() > PATIENCE {
            return Err(format!("the watchers have reached only {reached} of {wanted} steps in time").into());
        } else if check.is_multiple_of(500) {
            say(format_args!("waiting for the watchers: {reached} of {wanted}"));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

impl Run {
    /// Writes each key once. A value begins with its round, and the time at which its write began.
    async fn write_round(&self, table: &Table, round: u64) -> Result<()> {
        let (began, interval) = (tokio::time::Instant::now(), Duration::from_secs(1) / self.args.rate);
        let write = |number: u64| async move {
            tokio::time::sleep_until(began + interval * (number + 1) as u32).await;
            let mut value = Vec::new();
            value.put_u64(round);
            value.put_u64(self.began.elapsed().as_micros() as u64);
            value.resize(self.args.value_bytes as usize, 0);
            table.put(key(number), Bytes::from(value)).await.map(drop)
        };
        Ok(stream::iter(0..self.keys).map(Ok).try_for_each_concurrent(WRITES_IN_FLIGHT_MAX, write).await?)
    }

    /// Reads until the watermark has passed the last write, and returns the latency of each round.
    async fn watch(self: Arc<Self>, table: Table, key: Bytes) -> Result<Vec<Duration>> {
        let mut stream = table.changes(Span::Within(key.clone(), Bytes::new()), ChangesFrom::Now).await?;
        let mut latencies = Vec::new();
        while self.end_ms.get().is_none_or(|end_ms| stream.watermark_ms() <= Some(*end_ms)) {
            let was_caught_up = stream.watermark_ms().is_some();
            for event in stream.next().await?.events {
                let (mut value, expected) = (event.record.value, latencies.len() as u64);
                let is_complete = value.len() == self.args.value_bytes as usize;
                if event.key.hash != key || !is_complete || value.get_u64() != expected {
                    let got = event.key;
                    return Err(format!(
                        "the watcher of {key:?} got a wrong change of {got:?} in round {expected}"
                    )
                    .into());
                }
                latencies.push(self.began.elapsed().saturating_sub(Duration::from_micros(value.get_u64())));
                self.received.fetch_add(1, Relaxed);
            }
            if !was_caught_up && stream.watermark_ms().is_some() {
                self.caught_up.fetch_add(1, Relaxed);
            }
        }
        // The last change has waited for the restart.
        match latencies.pop() {
            Some(_) if latencies.len() as u64 == self.args.rounds => Ok(latencies),
            _ => Err(format!("the watcher of {key:?} has missed a change").into()),
        }
    }
}
