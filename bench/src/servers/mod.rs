//! `servers`: UNDB, redis-server and etcd under the same load, one after the other, in one table.

pub mod etcd_program;
pub mod peers;
pub mod program;

use peers::{Etcd, Redis};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use undb_load::{Draw, Plan, Report, Target, TargetError, UndbTarget, Workload, run as run_plan};
use undb_sdk::{Client, Options};
use undb_test_support::Process;

const EXAMPLES: &str = "\
Example:
  cargo run --release -p undb-bench -- servers --sizes 1024,4096 --seconds 20";

/// UNDB, redis-server and etcd under YCSB's workloads
///
/// UNDB runs as three stores in one process (`undb dev`), etcd as three members, Redis alone (it does
/// not replicate synchronously). All share this machine's disk and processors, one after the other.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Systems to measure: undb, redis, etcd. A system that is not installed is skipped with a notice
    #[arg(long, value_delimiter = ',', default_value = "undb,redis,etcd")]
    peers: Vec<String>,
    /// YCSB workloads to run
    #[arg(long, value_delimiter = ',', value_enum, default_value = "load,a,b,c,f")]
    workloads: Vec<Workload>,
    /// Value sizes in bytes
    #[arg(long, value_delimiter = ',', default_value = "1024,4096,16384,32768")]
    sizes: Vec<usize>,
    /// Data per run: the number of keys is this divided by the value's size
    #[arg(long, default_value_t = 64)]
    data_mib: u64,
    /// Duration of each run, half in the closed loop and half in the open loop
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Number of concurrent requests
    #[arg(long, default_value_t = 64)]
    threads: usize,
    /// Random seed for keys and values
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    undb: program::Program,
    #[command(flatten)]
    etcd: etcd_program::EtcdProgram,
    /// Print one JSON object per run instead of the table
    #[arg(long)]
    json: bool,
}

/// Runs them in turn and prints a line for each run.
pub async fn run(args: Args, dir: &Path) -> crate::Result<()> {
    if !args.json {
        println!("{}", Report::header());
    }
    for size in &args.sizes {
        for peer in &args.peers {
            let home = dir.join(format!("{peer}-{size}"));
            if let Err(error) = one_peer(&args, peer, *size, &home).await {
                eprintln!("{peer} left out: {error}");
            }
            // The next peer finds the disk as empty as this one did.
            let _ = std::fs::remove_dir_all(&home);
        }
    }
    Ok(())
}

async fn one_peer(args: &Args, peer: &str, size: usize, home: &Path) -> Result<(), TargetError> {
    let print_version = |name: &str| {
        if !args.json {
            println!("{name}:");
        }
    };
    match peer {
        "undb" => {
            let (target, _process) = start_undb(args, home).await?;
            workloads(args, Arc::new(target), peer, size).await
        }
        "redis" => {
            let redis = Redis::start(home).await?;
            print_version(&redis.name);
            workloads(args, Arc::new(redis), peer, size).await
        }
        "etcd" => {
            let etcd = Etcd::start(&args.etcd, home).await?;
            print_version(&etcd.name);
            workloads(args, Arc::new(etcd), peer, size).await
        }
        other => Err(TargetError(format!("unknown peer {other:?}; known: undb, redis, etcd"))),
    }
}

async fn start_undb(args: &Args, home: &Path) -> Result<(UndbTarget, Process), TargetError> {
    let failed = |e: io::Error| TargetError(e.to_string());
    let ports = peers::free_ports(3).map_err(failed)?;
    let at = |i: usize| format!("127.0.0.1:{}", ports[i]);
    let program = args.undb.find().map_err(failed)?;
    let words =
        ["dev", "--dir", "data", "--api", &at(0), "--resp", &at(1), "--http", &at(2)].map(str::to_owned);
    let process = peers::start(&program, &words, home).map_err(failed)?;
    peers::listening(ports[2]).await?;
    let mut options = Options::new([at(0)]);
    options.timeouts.connect = Duration::from_secs(30);
    let client = Client::connect(options).await?;
    let table = client.table("default").await?;
    Ok((UndbTarget::new(client, table), process))
}

async fn workloads<T: Target>(
    args: &Args,
    target: Arc<T>,
    peer: &str,
    size: usize,
) -> Result<(), TargetError> {
    let mut loaded = false;
    for workload in &args.workloads {
        let plan = Plan {
            workload: *workload,
            keys: (args.data_mib << 20) / size.max(1) as u64,
            draw: Draw::Zipf,
            value_bytes: size,
            threads: args.threads,
            duration: Duration::from_secs(args.seconds),
            load_duration_max: None,
            rate: None,
            load_first: !loaded,
            seed: args.seed,
        };
        loaded = true;
        let report = run_plan(target.clone(), peer, &plan, Arc::new(|_, _, _| {})).await?;
        if args.json {
            println!("{}", serde_json::to_string(&report).unwrap_or_default());
        } else {
            println!("{}", report.row());
        }
        if let Some(error) = &report.error {
            eprintln!("{peer} {}: {} errors, one of them: {error}", report.workload, report.errors);
        }
    }
    Ok(())
}
