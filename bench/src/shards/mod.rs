//! `shards`: what a shard costs, in one table of figures beside their targets.
//!
//! ```text
//! busy.rs   one cluster with a table of each size, etcd, redis-server, bare.rs: writes, reads, latency, in turns
//! many.rs   another cluster with the largest table alone: idle, restart, failover
//!    both on cluster.rs (the processes) and cpu.rs (what they use); table.rs shows what they found
//! ```

mod bare;
mod busy;
mod cluster;
mod cpu;
mod many;
mod table;

use crate::servers::program::Program;
use crate::{Result, size};
use std::path::Path;
use std::time::Duration;
use table::Findings;
use undb_load::{Draw, Plan, Workload};

const VALUE_BYTES: usize = 1024;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- shards
  cargo run --release -p undb-bench -- shards --only writes --shards 64 --no-peers --rounds 1 --seconds 20
  cargo run --release -p undb-bench -- shards --only idle,restart,failover --idle-data 1GiB

Parts:
  writes    1 KB to uniform keys that exist, as fast as answers come; with the CPU time of each write
  reads     the same keys
  latency   p99 of writes that are due at fixed times, at 70 % of what `writes` reached in that round, and of a
            loop that only appends the same to a file and syncs; for the smallest and the largest table
  idle      CPU of the busiest store when the largest table is filled with values of 16 KiB, and nothing is
            written to files any more
  restart   a store is killed at the end of a write load and started at once; until it says that all its replicas
            have caught up, and every shard has answered a write
  failover  all leaders are moved to one store and left to become quiescent; from its kill until every shard has
            answered a write

Each figure is the median of the rounds; a ratio is taken within each round. Files are created below the
current directory, which needs three times --idle-data of free space, and are deleted at the end.";

/// Measure the cost of shards: compare tables of few and many shards with etcd and redis-server
///
/// UNDB runs as three stores and a control plane, etcd as three members, and Redis alone with `appendfsync
/// always`. Each is a separate process on this machine's disk and processors, and gets the same load from
/// this process.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Parts of the benchmark to run
    #[arg(
        long,
        value_delimiter = ',',
        value_enum,
        default_value = "writes,reads,latency,idle,restart,failover"
    )]
    only: Vec<Part>,
    /// Number of shards of each table
    #[arg(long, value_delimiter = ',', default_value = "1,64,1000", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: Vec<u32>,
    /// Number of times that each measurement is repeated
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Duration of each measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Number of concurrent requests
    #[arg(long, default_value_t = 512)]
    in_flight: usize,
    /// Number of records in each table and in each other system
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Amount of data on each store for the idle measurement and those after it
    #[arg(long, default_value = "16GiB", value_parser = size::parse, value_name = "SIZE")]
    idle_data: u64,
    /// Skip etcd and redis-server
    #[arg(long)]
    no_peers: bool,
    #[command(flatten)]
    undb: Program,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Writes,
    Reads,
    Latency,
    Idle,
    Restart,
    Failover,
}

impl Args {
    fn wants(&self, parts: &[Part]) -> bool {
        parts.iter().any(|part| self.only.contains(part))
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// The same for UNDB and its peers. Each round has other keys in another order.
    fn plan(&self, workload: Workload, round: u64) -> Plan {
        Plan {
            workload,
            keys: self.keys,
            draw: Draw::Uniform,
            value_bytes: VALUE_BYTES,
            threads: self.in_flight,
            duration: self.duration(),
            load_duration_max: None,
            rate: None,
            load_first: false,
            seed: round << 32,
        }
    }
}

/// Measures and prints the table, after an error with what there is.
pub async fn run(mut args: Args, dir: &Path) -> Result<()> {
    args.shards.sort_unstable();
    args.shards.dedup();
    let program = args.undb.find()?;
    let mut findings = Findings::default();
    let measured = measure(&args, &program, dir, &mut findings).await;
    let cores = std::thread::available_parallelism()?;
    println!(
        "{cores} cores for all; {} requests in flight, {} keys; medians of {} rounds of {} s\n\n{findings}",
        args.in_flight, args.keys, args.rounds, args.seconds
    );
    measured
}

async fn measure(args: &Args, program: &str, dir: &Path, findings: &mut Findings) -> Result<()> {
    if args.wants(&[Part::Writes, Part::Reads, Part::Latency]) {
        let home = dir.join("busy");
        busy::run(args, program, &home, findings).await?;
        std::fs::remove_dir_all(home)?;
    }
    if args.wants(&[Part::Idle, Part::Restart, Part::Failover]) {
        many::run(args, program, &dir.join("many"), findings).await?;
    }
    Ok(())
}

/// A line of progress.
fn say(text: impl std::fmt::Display) {
    static STARTED: std::sync::LazyLock<std::time::Instant> =
        std::sync::LazyLock::new(std::time::Instant::now);
    eprintln!("[{:4}s] {text}", STARTED.elapsed().as_secs());
}
