//! `snapshots`: how long a pinned snapshot takes to open, and what that costs writers (docs/benchmarks/transactions.md).
//!
//! ## Method
//!
//! Writers put small values to random shards in a closed loop. Rounds without and with openings alternate, and so does their order,
//! so that a drift of the machine's speed affects both alike. One other client opens and closes the snapshots one after the other, so
//! no two share an attempt. The stores count the attempts. If each failed attempt belongs to another opening, the reported share of
//! openings that succeed at once is exact; otherwise it is too low.

use crate::Result;
use crate::scale::figures::{Comparison, Figures};
use crate::scale::{Builds, StepLimit, instructions};
use crate::shards::cluster::{Cluster, DEFAULT_SETTINGS, STILL};
use crate::shards::say;
use bytes::Bytes;
use futures::future::try_join_all;
use rand::random_range;
use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};
use undb_load::{key_of_each_shard, value};
use undb_sdk::{Client, Key, Kind, Table};

const BUSY_SHARDS: u32 = 64;
const VALUE_BYTES: usize = 100;
const KEYS_PER_SHARD: u32 = 1000;
const OPENING_INTERVAL: Duration = Duration::from_millis(100);
const ATTEMPTS: &str = "undb_store_snapshot_openings_total";
/// The part `many` has this share of the rounds.
const MANY_ROUNDS_DIVISOR: u32 = 3;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- snapshots
  cargo run --release -p undb-bench -- snapshots --only busy --writers 16
  cargo run --release -p undb-bench -- snapshots --only instructions --baseline /path/to/older/undb

Three stores have default settings. With --baseline, the run takes about four minutes. The part `instructions` is a short
form of `undb-bench instructions`, and needs valgrind.";

/// Measure the openings of snapshots, and what they cost writers and plain requests
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Run only these parts [default: busy and many, and instructions if --baseline is given]
    #[arg(long, value_name = "PART", value_delimiter = ',', value_enum)]
    only: Vec<Part>,
    /// Number of rounds without openings, and of rounds with them. The part `many` has a third as many
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of a round
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of concurrent writers
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    writers: u16,
    /// Number of shards in the part `many`
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    #[command(flatten)]
    limit: StepLimit,
    #[command(flatten)]
    builds: Builds,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Ten openings a second of 64 busy shards
    Busy,
    /// Openings of 1,000 shards, idle and busy
    Many,
    /// The stores' instructions for a plain get and a plain put, in this build and in --baseline
    Instructions,
}

impl Args {
    fn wants(&self, part: Part) -> bool {
        if self.only.is_empty() {
            part != Part::Instructions || self.builds.baseline.is_some()
        } else {
            self.only.contains(&part)
        }
    }
}

/// What the writers have done in some rounds.
#[derive(Default)]
struct Puts {
    latencies: Vec<Duration>,
    seconds: f64,
}

impl Puts {
    fn per_s(&self) -> f64 {
        self.latencies.len() as f64 / self.seconds
    }

    fn add(&mut self, other: Puts) {
        self.latencies.extend(other.latencies);
        self.seconds += other.seconds;
    }
}

/// What the client of the snapshots has done in some rounds.
#[derive(Default)]
struct Openings {
    /// They include the openings that have timed out.
    latencies: Vec<Duration>,
    timeouts: u64,
    attempts: u64,
    seconds: f64,
}

impl Openings {
    fn report(&self, scene: &str, figures: &mut Figures) {
        let count = self.latencies.len() as f64;
        let failed_attempts = self.attempts as f64 - (count - self.timeouts as f64);
        let repeated = failed_attempts.max(self.timeouts as f64).min(count);
        for (what, value, decimals) in [
            ("openings", count, 0),
            ("openings per second", count / self.seconds, 1),
            ("openings that timed out", self.timeouts as f64, 0),
            ("failed attempts", failed_attempts, 0),
            ("openings that succeed at once, at least, %", 100.0 * (1.0 - repeated / count), 1),
            ("median opening, ms", quantile_ms(&self.latencies, 0.5), 2),
            ("p99 opening, ms", quantile_ms(&self.latencies, 0.99), 2),
        ] {
            figures.add(format!("{scene}: {what}"), value, decimals);
        }
    }
}

fn quantile_ms(latencies: &[Duration], quantile: f64) -> f64 {
    let mut sorted = latencies.to_vec();
    sorted.sort_unstable();
    sorted.get((sorted.len() as f64 * quantile) as usize).map_or(f64::NAN, |it| it.as_secs_f64() * 1e3)
}

/// One table with its clients.
struct Workload<'a> {
    cluster: &'a Cluster,
    table: Table,
    /// One for each shard.
    hash_keys: Vec<Bytes>,
    value: Bytes,
    writers: u16,
    round: Duration,
    /// The client of the snapshots, and its handle of the table. It has the default timeouts.
    reader: (Client, Table),
}

impl<'a> Workload<'a> {
    async fn new(args: &Args, cluster: &'a Cluster, shards: u32) -> Result<Self> {
        let table = cluster.table(shards).await?;
        cluster.wait_balanced().await?;
        let client = cluster.client_with_default_timeouts().await?;
        let read_table = client.table(table.name()).await?;
        let workload = Self {
            cluster,
            hash_keys: key_of_each_shard(&table, "key-").into_iter().map(Bytes::from).collect(),
            table,
            value: value(VALUE_BYTES, &mut rand::rng()),
            writers: args.writers,
            round: Duration::from_secs(args.seconds),
            reader: (client, read_table),
        };
        // This connects the client and the stores to each other.
        workload.open_once(&mut Openings::default()).await?;
        Ok(workload)
    }

    /// Writes for as long as `meanwhile` runs.
    async fn write(&self, meanwhile: impl Future<Output = Result<()>>) -> Result<Puts> {
        let (began, is_over) = (Instant::now(), Cell::new(false));
        let writer = async |_| {
            let mut latencies = Vec::new();
            while !is_over.get() {
                let hash_key = self.hash_keys[random_range(0..self.hash_keys.len())].clone();
                let sort_key: u32 = random_range(0..KEYS_PER_SHARD);
                let key = Key::new(hash_key, sort_key.to_be_bytes().to_vec());
                let called = Instant::now();
                self.table.put(key, self.value.clone()).await?;
                latencies.push(called.elapsed());
            }
            Result::<_>::Ok(latencies)
        };
        let meanwhile = async {
            meanwhile.await?;
            is_over.set(true);
            Result::<()>::Ok(())
        };
        let (latencies, ()) = tokio::try_join!(try_join_all((0..self.writers).map(writer)), meanwhile)?;
        Ok(Puts { latencies: latencies.concat(), seconds: began.elapsed().as_secs_f64() })
    }

    async fn write_alone(&self) -> Result<Puts> {
        self.write(async {
            tokio::time::sleep(self.round).await;
            Ok(())
        })
        .await
    }

    async fn open_once(&self, openings: &mut Openings) -> Result<()> {
        let ((client, table), called) = (&self.reader, Instant::now());
        let opened = client.snapshot(&[table]).await;
        openings.latencies.push(called.elapsed());
        match opened {
            Ok(snapshot) => snapshot.close().await?,
            Err(error) if error.kind() == Kind::Retry => openings.timeouts += 1,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Opens ten snapshots a second for one round, or fewer if they take too long.
    async fn open(&self, openings: &mut Openings) -> Result<()> {
        let (began, mut ticks) = (Instant::now(), tokio::time::interval(OPENING_INTERVAL));
        ticks.tick().await;
        while began.elapsed() < self.round {
            self.open_once(openings).await?;
            ticks.tick().await;
        }
        openings.seconds += began.elapsed().as_secs_f64();
        Ok(())
    }

    async fn measure_idle(&self, rounds: u32, figures: &mut Figures) -> Result<()> {
        let (scene, mut first) = (format!("{} idle shards", self.table.shard_count()), Openings::default());
        tokio::time::sleep(STILL).await;
        self.open_once(&mut first).await?;
        figures.add(
            format!("{scene}: one opening while they are quiescent, ms"),
            quantile_ms(&first.latencies, 0.0),
            2,
        );
        let (before, mut openings) = (self.cluster.counter(ATTEMPTS).await?, Openings::default());
        for _ in 0..rounds {
            self.open(&mut openings).await?;
        }
        openings.attempts = self.cluster.counter(ATTEMPTS).await? - before;
        openings.report(&scene, figures);
        Ok(())
    }

    async fn measure_busy(&self, rounds: u32, figures: &mut Figures) -> Result<()> {
        // This round only warms up.
        self.write_alone().await?;
        let before = self.cluster.counter(ATTEMPTS).await?;
        let (mut without, mut with, mut openings) = (Puts::default(), Puts::default(), Openings::default());
        let mut ratios = Vec::new();
        for round in 0..rounds {
            let (alone, disturbed);
            if round.is_multiple_of(2) {
                alone = self.write_alone().await?;
                disturbed = self.write(self.open(&mut openings)).await?;
            } else {
                disturbed = self.write(self.open(&mut openings)).await?;
                alone = self.write_alone().await?;
            }
            ratios.push(disturbed.per_s() / alone.per_s());
            without.add(alone);
            with.add(disturbed);
        }
        openings.attempts = self.cluster.counter(ATTEMPTS).await? - before;

        let scene = format!("{} busy shards", self.table.shard_count());
        openings.report(&scene, figures);
        let mut add =
            |what: &str, value: f64, decimals| figures.add(format!("{scene}: {what}"), value, decimals);
        for (when, puts) in [("without openings", &without), ("with openings", &with)] {
            add(&format!("puts per second {when}"), puts.per_s(), 0);
            add(&format!("median put {when}, ms"), quantile_ms(&puts.latencies, 0.5), 2);
            add(&format!("p99 put {when}, ms"), quantile_ms(&puts.latencies, 0.99), 2);
        }
        let [opening_ms, put_ms] = [&openings.latencies, &without.latencies].map(|all| quantile_ms(all, 0.5));
        add("median opening / median put without openings", opening_ms / put_ms, 2);
        add("rate with openings / without", with.per_s() / without.per_s(), 3);
        add("the same in the worst round", ratios.iter().copied().fold(f64::INFINITY, f64::min), 3);
        add("the same in the best round", ratios.iter().copied().fold(0.0, f64::max), 3);
        Ok(())
    }
}

/// Measures and prints the tables, after an error with the figures so far.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    // A wrong --baseline must not be noticed only at the end.
    args.builds.find()?;
    if args.wants(Part::Busy) || args.wants(Part::Many) {
        let mut figures = Figures::new("measured");
        let result = measure_openings(&args, dir, &mut figures).await;
        println!("{} writers; rounds of {} s\n\n{}", args.writers, args.seconds, Comparison(&[figures]));
        result?;
    }
    if args.wants(Part::Instructions) {
        instructions::run(instructions::Args::short(args.builds, args.limit), dir).await?;
    }
    Ok(())
}

/// Each part has its own cluster.
async fn measure_openings(args: &Args, dir: &Path, figures: &mut Figures) -> Result<()> {
    let program = args.builds.undb.find()?;
    let many_rounds = args.rounds.div_ceil(MANY_ROUNDS_DIVISOR);
    let parts = [(Part::Busy, BUSY_SHARDS, args.rounds), (Part::Many, args.shards, many_rounds)];
    for (part, shards, rounds) in parts.into_iter().filter(|(part, ..)| args.wants(*part)) {
        let cluster = Cluster::start(&program, dir, DEFAULT_SETTINGS).await?;
        let measured = async {
            let workload = Workload::new(args, &cluster, shards).await?;
            if part == Part::Many {
                say("measuring without writers");
                workload.measure_idle(rounds, figures).await?;
            }
            say("measuring with writers");
            workload.measure_busy(rounds, figures).await
        };
        args.limit.run(&cluster, &format!("open snapshots of {shards} shards"), measured).await?;
    }
    Ok(())
}
