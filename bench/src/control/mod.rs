//! `control`: the control plane at a size that no machine here could run, in virtual time.
//!
//! ```text
//! scenes.rs    what happens, second by second
//! worker.rs    a process of cluster control: the real mirror, heartbeats and planner, under a meter of CPU time
//! metadata.rs  the real state machine          world.rs  a model of stores and groups
//! roll.rs      every store restarts, in waves, each asked of the real gate
//! proxies.rs   apart from these, in real time: real proxies before stores that only count their connections
//! ```
//!
//! ## Method
//!
//! The metadata state machine, heartbeat processing, replica placement and the availability gate are the real code. Stores,
//! Raft groups and the loop that sends commands are modelled, so replica transfers and elections take no time. The network,
//! metadata's own Raft group and routers are left out. Workers take turns in virtual time, and CPU figures are those of the
//! busiest worker.

mod metadata;
mod proxies;
mod roll;
mod scenes;
mod worker;
mod world;

use crate::Result;
use crate::servers::program::Program;
use proxies::Crowd;
use roll::{Judged, Rolled};
use scenes::{DOWN_S, Outcome, Scene, play};
use std::path::Path;
use undb_server::control::HealthSampler;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- control
  cargo run --release -p undb-bench -- control --only quiet,zone --shards 10000 --tables 1000 --stores 100

Parts:
  quiet    a minute in which nothing happens, with a hundredth of the shards and tables and with all
  sampling the cost of one sample of the cluster's health, for metrics and usage history
  zone     one zone of five is lost, until its replicas are rebuilt; with each number of workers
  stores   a third of the stores is lost, chosen at random; with the most workers
  workers  a zone is lost, and half of the workers are lost during the repair
  roll     the waves in which all stores restart, and the cost of the availability check per store and wave
  proxies  500 Redis clients read from 200 stores through 4 proxies

docs/benchmarks/control-plane.md explains which parts are real and which are simulated.";

/// Simulate cluster control with very many shards, and measure its cost and how it scales with workers
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Parts of the benchmark to run
    #[arg(
        long,
        value_delimiter = ',',
        value_enum,
        default_value = "quiet,sampling,zone,stores,workers,roll,proxies"
    )]
    only: Vec<Part>,
    #[command(flatten)]
    size: Size,
    /// Numbers of cluster control processes to measure
    #[arg(long, value_delimiter = ',', default_value = "1,2,4", value_parser = clap::value_parser!(u8).range(1..=64))]
    workers: Vec<u8>,
    #[command(flatten)]
    program: Program,
}

#[derive(clap::Args, Clone, Copy)]
struct Size {
    /// Total number of shards, with three replicas each
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    shards: u64,
    /// Number of tables, among which the shards are divided equally
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    tables: u64,
    /// Number of stores, spread over five equal zones
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(5..=100_000))]
    stores: u64,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Part {
    Quiet,
    Sampling,
    Zone,
    Stores,
    Workers,
    Roll,
    Proxies,
}

pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let Size { shards, tables, stores } = args.size;
    if !shards.is_multiple_of(tables) || !stores.is_multiple_of(metadata::ZONES) {
        return Err("--shards must be a multiple of --tables, and --stores of 5".into());
    }
    println!("{shards} shards, {tables} tables, {stores} stores; a silent store is down after {DOWN_S} s\n");
    let most = args.workers.iter().copied().max().unwrap_or(1);
    if args.only.contains(&Part::Quiet) {
        quiet(args.size).await?;
    }
    if args.only.contains(&Part::Sampling) {
        sampling(args.size)?;
    }
    let zone = args.workers.iter().map(|workers| (Part::Zone, Scene::Zone, "a zone", *workers));
    let others = [
        (Part::Stores, Scene::ThirdOfStores, "a third of the stores", most),
        (Part::Workers, Scene::HalfOfWorkers, "a zone, then half of the workers", most.max(2)),
    ];
    let losses = zone.chain(others).filter(|(part, ..)| args.only.contains(part));
    repairs(args.size, losses.map(|(_, scene, name, workers)| (scene, name, workers)).collect()).await?;
    if args.only.contains(&Part::Roll) {
        roll(args.size)?;
    }
    if args.only.contains(&Part::Proxies) {
        let crowd = Crowd { clients: 500, stores: 200, proxies: 4 };
        let counts = proxies::connections(&args.program.find()?, crowd, dir).await?;
        let (least, most) = (counts.iter().min().unwrap_or(&0), counts.iter().max().unwrap_or(&0));
        let Crowd { clients, stores, proxies } = crowd;
        println!(
            "{clients} clients on {stores} stores through {proxies} proxies: a store had {least} to {most} connections"
        );
    }
    Ok(())
}

async fn quiet(size: Size) -> Result<()> {
    println!(
        "| a quiet minute with | CPU ms | shards looked at | bytes a heartbeat and answer | proposals |\n|---|--:|--:|--:|--:|"
    );
    let tables = size.tables.div_ceil(100);
    for size in [Size { tables, shards: size.shards / size.tables * tables, ..size }, size] {
        let Outcome { spent, proposals, seconds, .. } = played(Scene::Quiet, size, 1).await?;
        let (cpu_ms, bytes) = (spent.cpu.as_millis(), spent.bytes / seconds / size.stores);
        println!(
            "| {} shards | {cpu_ms} | {} | {bytes} | {proposals} |",
            size.shards, spent.shards_looked_at
        );
    }
    println!();
    Ok(())
}

fn sampling(size: Size) -> Result<()> {
    println!("| a sample after | CPU ms | seconds to the next | % of a core |\n|---|--:|--:|--:|");
    for (name, took) in
        ["every table has changed", "no table has changed"].into_iter().zip(scenes::sampling(size)?)
    {
        let (took, interval) = (took.as_secs_f64(), HealthSampler::interval(took).as_secs_f64());
        println!("| {name} | {:.1} | {interval:.1} | {:.2} |", took * 1e3, 100.0 * took / interval);
    }
    println!();
    Ok(())
}

async fn repairs(size: Size, losses: Vec<(Scene, &str, u8)>) -> Result<()> {
    if losses.is_empty() {
        return Ok(());
    }
    println!(
        "| lost | workers | repaired | without a majority | virtual s | decisions | CPU s of the busiest | decisions a CPU s | \
         times the first | proposals |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|"
    );
    let mut first = None;
    for (scene, name, workers) in losses {
        let Outcome { seconds, repaired, without_majority, spent, proposals, taken_over_s } =
            played(scene, size, workers).await?;
        let (decisions, cpu_s) = (spent.decisions, spent.cpu.as_secs_f64());
        let rate = decisions as f64 / cpu_s;
        let times = if scene == Scene::Zone {
            format!("{:.2}", rate / *first.get_or_insert(rate))
        } else {
            String::new()
        };
        let taken = taken_over_s.map(|s| format!(" (taken over in {s} s)")).unwrap_or_default();
        println!(
            "| {name}{taken} | {workers} | {repaired} | {without_majority} | {seconds} | {decisions} | {cpu_s:.2} | {rate:.0} | \
             {times} | {proposals} |"
        );
    }
    println!();
    Ok(())
}

fn roll(size: Size) -> Result<()> {
    let Rolled { waves, planning, one, largest } = roll::play(size)?;
    println!(
        "{} stores restart in {waves} waves, planned in {} ms of CPU\n",
        size.stores,
        planning.as_millis()
    );
    println!("| the gate is asked for | shards | calls | reports | CPU ms |\n|---|--:|--:|--:|--:|");
    for Judged { stores, shards, calls, reports, cpu } in [one, largest] {
        println!(
            "| {stores} of the stores | {shards} | {calls} | {reports} | {:.1} |",
            cpu.as_secs_f64() * 1e3
        );
    }
    println!();
    Ok(())
}

async fn played(scene: Scene, size: Size, workers: u8) -> Result<Outcome> {
    let (done, outcome) = tokio::sync::oneshot::channel();
    // Detached: a runtime would wait for it when somebody interrupts. It has nothing to clean up.
    std::thread::spawn(move || drop(done.send(play(scene, size, workers.into()))));
    outcome.await?
}
