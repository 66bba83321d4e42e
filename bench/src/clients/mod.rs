//! `clients`: the Go SDK compared with the Rust SDK, and the gateway compared with the Redis port.
//!
//! ```text
//! go.rs        reads and writes of both routing SDKs
//! gateway.rs   reads through one proxy, and its connections to the stores
//! ```

mod gateway;
mod go;

use crate::Result;
use crate::servers::program::Program;
use crate::shards::cluster::{Cluster, settings_to_cache};
use crate::shards::table::median;
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use undb_sdk::{Mutation, Table};

const SHARDS: u32 = 64;
const VALUE_BYTES: usize = 1024;
const KEYS: u64 = 65_536;

/// The Go SDK and the gRPC gateway, for 64 shards and values of 1 KiB
///
/// Run it at the root of the repository. It needs Go and redis-benchmark.
#[derive(clap::Args)]
pub struct Args {
    /// Parts to measure
    #[arg(long, value_delimiter = ',', value_enum, default_value = "gateway,go")]
    parts: Vec<Part>,
    /// Turns of each client
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of a turn
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Concurrent calls
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    callers: u16,
    #[command(flatten)]
    undb: Program,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Part {
    Go,
    Gateway,
}

/// A filled table, and its keys.
struct Stage {
    args: Args,
    cluster: Cluster,
    table: Table,
    keys: Arc<[Bytes]>,
    value: Bytes,
}

/// Prints a Markdown table, row by row.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let cluster = Cluster::start(&args.undb.find()?, dir, &settings_to_cache(KEYS)).await?;
    let table = cluster.table(SHARDS).await?;
    cluster.wait_balanced().await?;
    // These are the names that redis-benchmark asks for.
    let keys: Arc<[Bytes]> = (0..KEYS).map(|number| format!("key:{number:012}").into()).collect();
    let value = undb_load::value(VALUE_BYTES, &mut SmallRng::seed_from_u64(0));
    for part in keys.chunks(4096) {
        for outcome in table.mutate_many(part.iter().map(|key| Mutation::put(key, value.clone()))).await {
            outcome?;
        }
        table.get_many(part).await?;
    }
    println!("| | Measured |\n|---|---|");
    let stage = Stage { args, cluster, table, keys, value };
    for part in &stage.args.parts {
        match part {
            Part::Gateway => gateway::measure(&stage, &dir.join("proxy")).await?,
            Part::Go => go::measure(&stage, dir).await?,
        }
    }
    Ok(())
}

impl Stage {
    /// Runs the callers on random keys for one turn, and returns their calls per second. `call` gets a caller's number.
    async fn turn<F>(&self, call: impl Fn(usize, Bytes) -> F + Clone + Send + 'static) -> Result<f64>
    where
        F: Future<Output = Result<()>> + Send,
    {
        let (is_over, began, mut callers) =
            (Arc::new(AtomicBool::new(false)), Instant::now(), JoinSet::new());
        for number in 0..usize::from(self.args.callers) {
            let (call, keys, is_over) = (call.clone(), self.keys.clone(), is_over.clone());
            callers.spawn(async move {
                let (mut rng, mut done) = (rand::make_rng::<SmallRng>(), 0_u64);
                while !is_over.load(Ordering::Relaxed) {
                    call(number, keys[rng.random_range(0..keys.len())].clone()).await?;
                    done += 1;
                }
                Result::<u64>::Ok(done)
            });
        }
        tokio::time::sleep(Duration::from_secs(self.args.seconds)).await;
        is_over.store(true, Ordering::Relaxed);
        Ok(callers.join_all().await.into_iter().sum::<Result<u64>>()? as f64 / began.elapsed().as_secs_f64())
    }

    /// Reads through the tables, which the callers share evenly.
    async fn reads(&self, tables: &[Table]) -> Result<f64> {
        let tables: Arc<[Table]> = tables.into();
        let read = move |number: usize, key| {
            let tables = tables.clone();
            async move {
                tables[number % tables.len()]
                    .get(key)
                    .await?
                    .map(drop)
                    .ok_or_else(|| "a record is missing".into())
            }
        };
        self.turn(read).await
    }
}

/// Prints the median rate, and the median and range of its ratio to the baseline of the same round.
fn compare(what: &str, rates: &[f64], baseline: &[f64]) {
    let ratios: Vec<f64> = rates.iter().zip(baseline).map(|(rate, baseline)| rate / baseline).collect();
    let (lowest, highest) =
        ratios.iter().fold((f64::MAX, 0.0_f64), |(low, high), ratio| (low.min(*ratio), high.max(*ratio)));
    let [rate, baseline, ratio] =
        [rates, baseline, &ratios].map(|samples| median(samples).unwrap_or_default());
    println!("| {what} | {rate:.0} / {baseline:.0} per second: {ratio:.2} ({lowest:.2} to {highest:.2}) |");
}
