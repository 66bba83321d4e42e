//! `undb bench`: YCSB against a running cluster, and queries on a graph. The loops and the figures are `undb-bench`'s.

mod graph;

use crate::bytes_text::counted;
use crate::connect::OnTable;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use undb_load::{Draw, Plan, Progress, Report, UndbTarget, Workload};

const DURATION: Duration = Duration::from_secs(30);

const EXAMPLES: &str = "\
Examples:
  undb bench kv --workload load --value-size 4096 --keys 100000
  undb bench kv --workload a --value-size 4096 --keys 100000 --threads 32 --duration 60
  undb bench kv --workload load --keys 10000000 --duration 20 --shards 64
  undb bench kv --workload b --rate 5000 --json      latency at 5,000 requests per second

YCSB workloads: a is 50% reads and 50% updates, b is 95% reads, c is read-only, f is 50%
read-modify-write, and load inserts every key once. Keys follow a scrambled Zipf(0.99) distribution.
The first half of the run is a closed loop that measures throughput. The second half is an open loop
that measures latency at --rate, from the time at which each request was due, so a stall counts for
every request that it delayed. WA and SA are write and space amplification per replica, taken from
the stores' own counters. Failed requests are counted by error code, and make the exit code 10.";

/// Measure the throughput and latency of a running cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  undb bench kv --workload a --value-size 4096 --keys 100000 --threads 32 --duration 60
  undb bench graph --load --persons 10000 --query go3")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Kv(KvArgs),
    Graph(graph::Args),
}

/// Run a YCSB key-value workload
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct KvArgs {
    /// YCSB workload
    #[arg(long, value_enum, default_value = "a")]
    workload: Workload,
    /// Size of each value
    #[arg(long, default_value_t = 4096, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..=16_777_216))]
    value_size: u64,
    /// Number of records
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    keys: u64,
    /// Number of concurrent requests, from 1 to 10,000
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    threads: u64,
    /// Total duration [default: 30; `load` runs until all keys are inserted]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    duration: Option<u64>,
    /// Create and measure a hash table with N shards, named bench-N unless --table is set; it is kept
    /// afterwards
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: Option<u32>,
    /// Requests per second while measuring latency [default: 70% of the measured throughput]
    #[arg(long, value_name = "N")]
    rate: Option<PerSecond>,
    /// Skip loading, because the records already exist
    #[arg(long)]
    no_load: bool,
    /// Random seed
    #[arg(long, default_value_t = 1, value_name = "N")]
    seed: u64,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    on: OnTable,
}

/// A rate that is a number above 0.
#[derive(Clone, Copy, Debug, PartialEq)]
struct PerSecond(f64);

impl FromStr for PerSecond {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<f64>() {
            Ok(rate) if rate.is_finite() && rate > 0.0 => Ok(Self(rate)),
            _ => Err("expected a number of requests per second greater than 0".into()),
        }
    }
}

/// Runs a workload and prints its figures.
pub async fn run(args: Args) -> Outcome {
    match args.command {
        Command::Kv(args) => kv(args).await,
        Command::Graph(args) => graph::run(args).await,
    }
}

async fn kv(args: KvArgs) -> Outcome {
    let client = args.on.connect.client().await?;
    let name = table_name(&args.on.table, args.shards);
    if let Some(shards) = args.shards {
        undb_load::make_table(&client.admin(), &name, shards).await?;
        output::note(format_args!(
            "table {name} has {}; `undb delete table {name} --now` removes it",
            counted(shards, "shard")
        ));
    }
    let table = client.table(&name).await?;
    let plan = Plan {
        workload: args.workload,
        keys: args.keys,
        // A load draws no keys, and Zipf's distribution takes a while for many.
        draw: if args.workload == Workload::Load { Draw::Uniform } else { Draw::Zipf },
        value_bytes: usize::try_from(args.value_size).map_err(Failure::usage)?,
        threads: usize::try_from(args.threads).map_err(Failure::usage)?,
        duration: args.duration.map_or(DURATION, Duration::from_secs),
        load_duration_max: args.duration.map(Duration::from_secs),
        rate: args.rate.map(|rate| rate.0),
        load_first: !args.no_load,
        seed: args.seed,
    };
    let (bar, progress) = progress();
    let target = Arc::new(UndbTarget::new(client, table));
    let report = undb_load::run(target.clone(), "undb", &plan, progress).await;
    bar.finish_and_clear();
    let report = report.map_err(|e| Failure::new(Exit::Unavailable, e))?;
    let tried = report.write.count + report.errors;
    if plan.workload == Workload::Load && tried < plan.keys {
        output::note(format_args!("--duration elapsed after {tried} of {} keys", plan.keys));
    }
    let errors_by_code = target.errors_by_code();
    if args.json {
        let report = JsonReport { report: &report, errors_by_code: &errors_by_code };
        output::line(serde_json::to_string(&report).map_err(Failure::internal)?)?;
    } else {
        output::line(Report::header())?;
        output::line(report.row())?;
    }
    match &report.error {
        Some(error) => Err(Failure::new(
            Exit::Partial,
            format!(
                "{} failed{}, for example: {error}",
                counted(report.errors, "request"),
                listed(&errors_by_code)
            ),
        )),
        None => Ok(Exit::Ok),
    }
}

#[derive(serde::Serialize)]
struct JsonReport<'a> {
    #[serde(flatten)]
    report: &'a Report,
    errors_by_code: &'a BTreeMap<&'static str, u64>,
}

/// Returns the counts in parentheses, or nothing if there are none.
fn listed(errors_by_code: &BTreeMap<&str, u64>) -> String {
    let counts: Vec<String> = errors_by_code.iter().map(|(code, count)| format!("{code}: {count}")).collect();
    if counts.is_empty() { String::new() } else { format!(" ({})", counts.join(", ")) }
}

/// The table `default` is there already, with the shards that it has.
fn table_name(given: &str, shards: Option<u32>) -> String {
    match shards {
        Some(shards) if given == "default" => format!("bench-{shards}"),
        _ => given.to_owned(),
    }
}

fn progress() -> (ProgressBar, Progress) {
    let bar = ProgressBar::new(0);
    bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(5));
    if let Ok(style) = ProgressStyle::with_template("{msg:12} {bar:30} {pos}/{len} {per_sec} eta {eta}") {
        bar.set_style(style);
    }
    let shown = bar.clone();
    let progress: Progress = Arc::new(move |phase, done, all| {
        shown.set_message(phase);
        shown.set_length(all);
        shown.set_position(done);
    });
    (bar, progress)
}
