//! `undb-bench`: UNDB measured beside others on this machine, with a sync before every answered write.

mod clients;
mod collections;
mod console;
mod control;
mod engines;
mod forecast;
mod graph_writes;
mod hot_keys;
mod planner;
mod redis_load;
mod scale;
mod servers;
mod shards;
mod sites;
mod size;
mod snapshots;
mod stored;
mod transactions;
mod watchers;

use clap::{Parser, Subcommand};
use std::path::Path;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

/// Compare UNDB with other systems on this machine, syncing every write before it is acknowledged
///
/// To measure a running cluster, use `undb bench`.
#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Clients(clients::Args),
    Collections(collections::Args),
    Console(console::Args),
    Control(control::Args),
    Engines(engines::Args),
    Forecast(forecast::Args),
    GraphWrites(graph_writes::Args),
    Growth(scale::growth::Args),
    HotKeys(hot_keys::Args),
    Instructions(scale::instructions::Args),
    Motion(scale::motion::Args),
    Planner(planner::Args),
    Servers(servers::Args),
    Shape(scale::shape::Args),
    Shards(shards::Args),
    Sites(sites::Args),
    Snapshots(snapshots::Args),
    Stored(stored::Args),
    Transactions(transactions::Args),
    Watchers(watchers::Args),
    #[command(hide = true)]
    Floor(shards::floor::Args),
    /// Measure one engine, as a child process of `engines`
    #[command(hide = true)]
    Measure {
        /// As JSON.
        job: String,
    },
}

fn main() -> ExitCode {
    let result = match Args::parse().command {
        Command::Clients(args) => in_directory(async |dir| clients::run(args, dir).await),
        Command::Collections(args) => in_directory(async |dir| collections::run(args, dir).await),
        Command::Console(args) => until_interrupted(console::run(args)),
        Command::Control(args) => in_directory(async |dir| control::run(args, dir).await),
        Command::Engines(args) => until_interrupted(engines::run(args)),
        Command::Forecast(args) => forecast::run(&args),
        Command::GraphWrites(args) => in_directory(async |dir| graph_writes::run(args, dir).await),
        Command::Growth(args) => in_directory(async |dir| scale::growth::run(args, dir).await),
        Command::HotKeys(args) => in_directory(async |dir| hot_keys::run(args, dir).await),
        Command::Instructions(args) => in_directory(async |dir| scale::instructions::run(args, dir).await),
        Command::Motion(args) => in_directory(async |dir| scale::motion::run(args, dir).await),
        Command::Planner(args) => planner::run(&args),
        Command::Servers(args) => in_directory(async |dir| servers::run(args, dir).await),
        Command::Shape(args) => in_directory(async |dir| scale::shape::run(args, dir).await),
        Command::Shards(args) => in_directory(async |dir| shards::run(args, dir).await),
        Command::Sites(args) => in_directory(async |dir| sites::run(args, dir).await),
        Command::Snapshots(args) => in_directory(async |dir| snapshots::run(args, dir).await),
        Command::Transactions(args) => in_directory(async |dir| transactions::run(args, dir).await),
        Command::Watchers(args) => in_directory(async |dir| watchers::run(args, dir).await),
        Command::Floor(args) => shards::floor::serve(&args),
        Command::Stored(args) => stored::run(&args),
        Command::Measure { job } => engines::measure(&job),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("undb-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The directory goes after the runtime, whose tasks may keep processes that still write to it.
fn in_directory(work: impl AsyncFnOnce(&Path) -> Result<()>) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("undb-bench-").tempdir_in(std::env::current_dir()?)?;
    until_interrupted(work(dir.path()))
}

/// The processes that it started, and their files, go when `work` is dropped.
#[tokio::main]
async fn until_interrupted(work: impl Future<Output = Result<()>>) -> Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminated.recv() => Err("terminated".into()),
        result = work => result,
        _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
    }
}
