//! `shards`: what a shard costs, in one table of figures.
//!
//! ```text
//! busy.rs       writes, latency, reads, keys: tables and peers take turns (runner.rs); one peer is floor/
//! proxy.rs      GETs and ZADDs by redis-benchmark
//! single.rs     one shard: CPU per write, one client's latency, memory under overload
//! overview.rs   a short selection from proxy, reads and single
//! throttled.rs  the largest table on half a core; attempts.rs counts refusals and timeouts
//! tables.rs     many tables of one shard: Zipf popularity, a light load, overload
//! many.rs       the largest table alone: memory, idle, restart, failover, busy-failover
//! recovery.rs   the largest table under load, while stores are killed or restarted
//! ```
//!
//! Each group of parts starts its own processes (`cluster.rs`) and ends them before the next group begins. `cpu.rs` measures
//! what they use, and `table.rs` prints the results.

pub mod attempts;
mod busy;
pub mod cluster;
pub mod cpu;
pub mod floor;
mod many;
mod overview;
pub mod proxy;
mod recovery;
pub mod runner;
mod single;
pub mod table;
mod tables;
pub mod tables_target;
pub mod throttled;

use crate::servers::etcd_program::EtcdProgram;
use crate::servers::program::Program;
use crate::{Result, size};
use attempts::FailedAttempts;
use runner::System;
use std::path::{Path, PathBuf};
use std::time::Duration;
use table::Findings;
use undb_load::{Draw, Plan, Workload};

pub const VALUE_BYTES: usize = 1024;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- shards
  cargo run --release -p undb-bench -- shards --baseline /path/to/older/undb
  cargo run --release -p undb-bench -- shards --only overview --rounds 3 --seconds 1 --baseline /path/to/older/undb
  cargo run --release -p undb-bench -- shards --only writes --shards 64 --no-peers --rounds 1 --seconds 20
  cargo run --release -p undb-bench -- shards --only writes,zipf,light,overload --shards 1,64 --keys 20000 --rounds 3
  cargo run --release -p undb-bench -- shards --only memory,idle,restart,failover --idle-data 1GiB
  cargo run --release -p undb-bench -- shards --only memory,failover,busy-failover --shards 5000 --baseline /path/to/older/undb
  cargo run --release -p undb-bench -- shards --only recovery --baseline /path/to/older/undb

Parts:
  writes     1 KB to uniform keys that exist, as fast as answers come; with the CPU time of each write, and
             the departures of replicas from the Raft fast path
  latency    p99 of writes that are due at fixed times, at half of the rate that etcd reached in that round, for
             etcd and the two smallest tables; with --no-peers, at half of the rate of the smallest table
  reads      the same keys, from stores whose cache holds all tables; with the CPU time of each read
  proxy      redis-benchmark on --in-flight / --pipeline connections to the Redis proxy, on a table of the middle
             size: GETs with and without pipelining, and ZADDs to one sorted set; also to Kvrocks, if it is on PATH
  single     a table of one shard: CPU time per write, latency of reads and writes with one request in flight, and
             the stores' peak memory with 32 times --in-flight reads and writes, for three times --seconds
  overview   proxy without --baseline; reads without --baseline, of only the smallest table, the largest table and
             redis-server; and single. It runs only if --only names it
  keys       CPU time of writes and of reads from memory with ten times --keys, on a table of the middle size
  throttled  writes to the largest table while a cgroup limits all stores together to half a core, for three times
             --seconds; first with --in-flight requests, then with 32 times as many. It needs root
  zipf       like writes, but to --tables tables of one shard, whose popularity follows Zipf's law
  light      median latency of --light-rate writes per second to those tables, and to one table of 12 shards
  overload   writes to the same tables, uniformly and with the SDK's default timeouts, for three times --seconds;
             first with --in-flight requests, then with 32 times as many
  memory     growth of a store's resident memory per empty replica of the largest table, after the replicas have
             entered the fast path
  idle       CPU of the busiest store when the largest table is filled with values of 16 KiB, and nothing is
             written to files any more
  restart    a store is killed at the end of a write load and started at once; until it says that all its replicas
             have caught up, and every shard has answered a write
  failover   all leaders are moved to one store and left to become quiescent; from its kill until every shard has
             answered a write
  busy-failover
             like failover, but --in-flight writes run before and during the failover
  recovery   writes are due at fixed times, at 80 % of the program's highest rate on the largest table, with the SDK's
             default timeouts and up to 32 times --in-flight requests. First a store is killed and restarted, and
             then all stores are restarted in turn with SIGTERM. It reports the time until every second completes
             90 % of the offered writes again, failed calls and attempts, elections (the sum of term increases), and
             departures from the fast path while the killed store is down: until the leaders are replaced and
             stop moving, and in the next 5 seconds. It runs once, whatever --rounds says

From memory to recovery, the baseline runs after the measured program instead of taking turns with it, and more
than 1024 shards are divided among several tables. The stores of both programs inherit UNDB_FAST_PATH.

Each figure is the median of the rounds; a ratio is taken within each round. Files are created below the
current directory, which needs three times --idle-data of free space, and are deleted at the end.";

/// Measure the cost of shards: compare tables of few and many shards with etcd, redis-server and Kvrocks
///
/// UNDB runs as three stores and a control plane, etcd as three members, and Redis and Kvrocks alone with a sync
/// for every write. The floor is three bare processes that only replicate, sync and look up records. Each is a
/// separate process on this machine's disk and processors, and gets the same load from this process.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Parts of the benchmark to run
    #[arg(
        long,
        value_delimiter = ',',
        value_enum,
        default_value = "writes,latency,reads,proxy,single,keys,throttled,zipf,light,overload,memory,idle,restart,failover,busy-failover,recovery"
    )]
    only: Vec<Part>,
    /// Number of shards of each table; only memory, idle, restart, failover, busy-failover and recovery accept more
    /// than 1024
    #[arg(long, value_delimiter = ',', default_value = "1,64,1000", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    shards: Vec<u32>,
    /// Number of tables in zipf, light and overload
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(2..))]
    tables: u16,
    /// Writes per second of the light load
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    light_rate: u32,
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
    /// Number of GETs that redis-benchmark sends together on each connection
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=4096))]
    pipeline: u64,
    /// Skip etcd, redis-server, Kvrocks and the floor
    #[arg(long)]
    no_peers: bool,
    /// Measure the floor even with --no-peers
    #[arg(long)]
    floor: bool,
    /// Another undb binary to compare with, which runs as its own cluster in all parts except keys and throttled
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    undb: Program,
    #[command(flatten)]
    etcd: EtcdProgram,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Writes,
    Latency,
    Reads,
    Proxy,
    Single,
    Overview,
    Keys,
    Throttled,
    Zipf,
    Light,
    Overload,
    Memory,
    Idle,
    Restart,
    Failover,
    BusyFailover,
    Recovery,
}

/// The absolute paths of the `undb` programs that are measured.
pub struct Programs {
    undb: String,
    baseline: Option<String>,
}

impl Programs {
    pub fn find(undb: &Program, baseline: Option<&PathBuf>) -> Result<Self> {
        let find = |path: &PathBuf| match std::fs::canonicalize(path) {
            Ok(found) => Ok(found.to_string_lossy().into_owned()),
            Err(error) => Err(format!("--baseline {path:?}: {error}; give the path of an undb binary")),
        };
        Ok(Self { baseline: baseline.map(find).transpose()?, undb: undb.find()? })
    }

    /// Returns each program with a directory below `dir` for its cluster.
    pub fn each(&self, dir: &Path) -> Vec<(System, &str, PathBuf)> {
        let mut all = vec![(System::Undb, &*self.undb, dir.join("undb"))];
        all.extend(self.baseline.as_deref().map(|program| (System::Baseline, program, dir.join("baseline"))));
        all
    }
}

impl Args {
    fn wants(&self, parts: &[Part]) -> bool {
        parts.iter().any(|part| self.only.contains(part))
    }

    fn largest_size(&self) -> u32 {
        self.shards.last().copied().unwrap_or(1)
    }

    fn middle_size(&self) -> u32 {
        self.shards.get(self.shards.len() / 2).copied().unwrap_or(1)
    }

    /// Returns the numbers of the rounds, and announces each round as it begins.
    fn each_round(&self) -> impl Iterator<Item = u64> + use<> {
        let rounds = self.rounds;
        (1..=rounds).inspect(move |round| say(format_args!("round {round} of {rounds}")))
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
    let programs = Programs::find(&args.undb, args.baseline.as_ref())?;
    let mut findings = Findings::default();
    let measured = measure(&args, &programs, dir, &mut findings).await;
    let cores = std::thread::available_parallelism()?;
    println!(
        "{cores} cores for all; {} requests in flight, {} keys; medians of {} rounds of {} s\n\n{findings}",
        args.in_flight, args.keys, args.rounds, args.seconds
    );
    measured
}

/// A group of parts that fails does not keep the later groups from running.
async fn measure(args: &Args, programs: &Programs, dir: &Path, findings: &mut Findings) -> Result<()> {
    use Part::{
        BusyFailover, Failover, Idle, Keys, Latency, Light, Memory, Overload, Overview, Proxy, Reads,
        Recovery, Restart, Single, Throttled, Writes, Zipf,
    };
    let attempts = FailedAttempts::default();
    if args.wants(&[Throttled, Overload, Recovery]) {
        attempts.install()?;
    }
    let groups: [(&str, &[Part]); 10] = [
        ("writes", &[Writes, Latency]),
        ("reads", &[Reads]),
        ("proxy", &[Proxy]),
        ("single", &[Single]),
        ("overview", &[Overview]),
        ("keys", &[Keys]),
        ("throttled", &[Throttled]),
        ("tables", &[Zipf, Light, Overload]),
        ("replicas", &[Memory, Idle, Restart, Failover, BusyFailover]),
        ("recovery", &[Recovery]),
    ];
    let mut failures = Vec::new();
    for (name, parts) in groups.into_iter().filter(|(_, parts)| args.wants(parts)) {
        say(format_args!("measuring {name}"));
        let home = dir.join(name);
        std::fs::create_dir(&home)?;
        let measured = match parts[0] {
            Writes | Latency => busy::writes(args, programs, &home, findings).await,
            Reads => busy::reads(args, programs, &home, findings).await,
            Proxy => proxy::run(args, programs, &home, findings).await,
            Single => single::run(args, programs, &home, findings).await,
            Overview => overview::run(args, programs, &home, findings).await,
            Keys => busy::keys(args, programs, &home, findings).await,
            Throttled => throttled::run(args, &programs.undb, &attempts, &home, findings).await,
            Zipf | Light | Overload => tables::run(args, programs, &attempts, &home, findings).await,
            Memory | Idle | Restart | Failover | BusyFailover => {
                many::run(args, programs, &home, findings).await
            }
            Recovery => recovery::run(args, programs, &attempts, &home, findings).await,
        };
        if let Err(error) = measured {
            let failure = format!("measuring {name} failed: {error}");
            say(&failure);
            failures.push(failure);
        }
        std::fs::remove_dir_all(home)?;
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

/// A line of progress.
pub fn say(text: impl std::fmt::Display) {
    static STARTED: std::sync::LazyLock<std::time::Instant> =
        std::sync::LazyLock::new(std::time::Instant::now);
    eprintln!("[{:4}s] {text}", STARTED.elapsed().as_secs());
}
