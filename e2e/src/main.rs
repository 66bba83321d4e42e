//! `e2e CASE... --seconds N --seed N`: runs cases one after the other; the last line of each is its figure.
//! `e2e load` and `e2e load-stop` are what cases start as Pods.

use clap::{Parser, Subcommand, ValueEnum};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use undb_e2e::case::tenants::loud::{self, LoudArgs};
use undb_e2e::case::{Case, Failure, Options, Run};
use undb_e2e::load::{self, LoadArgs, StopArgs};
use undb_e2e::tool::{self, CompareArgs, GatewayGetArgs, PlaceArgs, SpreadArgs};

/// The long tests of UNDB
#[derive(Debug, Parser)]
#[command(name = "e2e/run", args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    tool: Option<Tool>,
    /// The cases to run. Default: all that need neither Kubernetes nor Neo4j
    #[arg(value_enum)]
    cases: Vec<Case>,
    /// How long each case runs
    #[arg(long, default_value_t = 60, value_name = "N")]
    seconds: u64,
    /// Seed for random choices. It is printed, so that a run can be repeated
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Run each case with this many consecutive seeds, starting at --seed
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Shards of the table of kill9, frozen, full-load and memory-shards
    #[arg(long, default_value_t = 6, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// List the cases and exit
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    options: Options,
}

/// What cases start somewhere else
#[derive(Debug, Subcommand)]
enum Tool {
    /// A constant load through SDK and RESP, a JSON line a second, until it is told to end
    Load(LoadArgs),
    /// Tells a load in the same Pod to end, and prints what it found
    LoadStop(StopArgs),
    /// The loud tenant of the case `tenants`
    Loud(LoudArgs),
    /// Moves the replicas of a table onto given stores
    Place(PlaceArgs),
    /// Moves the replicas of a table until its stores keep about as many
    Spread(SpreadArgs),
    /// Compares rows of the package index with what a proxy answers
    RespCompare(CompareArgs),
    /// Reads one key through a gRPC gateway
    GatewayGet(GatewayGetArgs),
    /// Waits, so that commands can run in the same Pod
    Wait,
}

async fn run_tool(tool: Tool) -> ExitCode {
    let result = match tool {
        Tool::Load(args) => load::run(args).await,
        Tool::LoadStop(args) => load::stop(args).await.map(|()| true),
        Tool::Loud(args) => loud::run(args).await,
        Tool::Place(args) => print_result(tool::place(args).await),
        Tool::Spread(args) => print_result(tool::spread(args).await),
        Tool::RespCompare(args) => print_result(tool::compare(args).await),
        Tool::GatewayGet(args) => print_result(tool::gateway_get(args).await),
        Tool::Wait => {
            tool::wait().await;
            Ok(true)
        }
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(problem) => {
            eprintln!("e2e: {problem}");
            ExitCode::from(2)
        }
    }
}

fn print_result(result: Result<String, String>) -> Result<bool, String> {
    println!("{}", result?);
    Ok(true)
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(tool) = args.tool {
        return run_tool(tool).await;
    }
    if args.list {
        for case in Case::value_variants() {
            println!("{:<16}{}", name(*case), help(*case));
        }
        return ExitCode::SUCCESS;
    }
    let seed = args.seed.unwrap_or_else(rand::random);
    let run = Run { duration: Duration::from_secs(args.seconds.max(1)), seed, shards: args.shards };
    let local = || Case::value_variants().iter().copied().filter(|case| case.runs_unnamed()).collect();
    let cases: Vec<Case> = if args.cases.is_empty() { local() } else { args.cases };
    let mut ended = Vec::new();
    let seeds = (0..args.seeds).map(|nth| seed.wrapping_add(nth));
    for (case, seed) in seeds.flat_map(|seed| cases.iter().map(move |case| (*case, seed))) {
        let name = name(case);
        let started = Instant::now();
        println!("{name}: seed {seed}, {} s", args.seconds);
        // Ctrl-C drops the case, and its processes with it.
        let result = tokio::select! {
            result = case.run(Run { seed, ..run }, &args.options) => result,
            _ = tokio::signal::ctrl_c() => return ExitCode::from(130),
        };
        let (word, text) = match result {
            Ok(figure) => ("passed", figure),
            Err(failure @ Failure::Missing(_)) => ("CANNOT RUN", failure.to_string()),
            Err(failure) => ("FAILED", failure.to_string()),
        };
        let shown = if word == "passed" { String::new() } else { format!("{word}: ") };
        println!("{name}: {shown}{text}");
        let text = if args.seeds > 1 { format!("seed {seed}: {text}") } else { text };
        ended.push(Ended { name, word, seconds: started.elapsed().as_secs(), text });
    }
    if ended.len() > 1 {
        print_table(&ended);
    }
    if ended.iter().all(|case| case.word == "passed") { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// How a case ended.
struct Ended {
    name: String,
    word: &'static str,
    seconds: u64,
    text: String,
}

/// All cases of this run together, a line each.
fn print_table(ended: &[Ended]) {
    println!("\n{:<16}{:<12}{:>7}  figure", "case", "result", "seconds");
    for case in ended {
        let text = case.text.lines().next().unwrap_or_default();
        println!("{:<16}{:<12}{:>7}  {text}", case.name, case.word, case.seconds);
    }
    let passed = ended.iter().filter(|case| case.word == "passed").count();
    println!("{passed} passed, {} failed", ended.len() - passed);
}

fn name(case: Case) -> String {
    case.to_possible_value().map(|value| value.get_name().to_string()).unwrap_or_default()
}

fn help(case: Case) -> String {
    case.to_possible_value()
        .and_then(|value| value.get_help().map(|help| help.to_string()))
        .unwrap_or_default()
}
