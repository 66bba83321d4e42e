//! `forecast`: the planner's forecasts and plans, tested on recorded load.
//!
//! ```text
//! trace.rs     reads CSV files into hourly series      time.rs        reads their timestamps
//! backtest.rs  compares forecasts with what followed   simulation.rs  runs 180 days of automatically approved plans
//! ```
//!
//! ## The sets of traces
//!
//! | Set | Series | Use |
//! |---|---|---|
//! | Microsoft | `api-01`, `ingress-01`, `ingress-02`, `machine-01`, `mongo-01`, `mongo-02` and `purchase-03` | Choosing the methods |
//! | NAB | 26 series of tweet volumes, taxi rides, and the CPU, network and request metrics of cloud servers | Choosing the methods |
//! | Held-out load | Microsoft's other 10 series of purchases, ingress and database requests | Accepting or rejecting a method |
//! | Held-out other | Microsoft's 43 series of crashes, latency and unavailability | Accepting or rejecting a method |

mod backtest;
mod simulation;
mod time;
mod trace;

use crate::Result;
use backtest::Backtest;
use simulation::{DAYS, Outcome, SCENARIOS, Scenario, Workload, simulate};
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::PathBuf;
use trace::{Layout, Trace};

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- forecast traces
  cargo run --release -p undb-bench -- forecast traces --time-column when --value-column rps --time-format '%d.%m.%Y %H:%M'

Each file has a column of times and one or more columns of rates, at any interval. Rows are averaged by the hour, and an
empty value is a gap. docs/benchmarks/planner.md explains the figures.";

/// Test the planner's forecasts and plans on traces of load
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Directory of CSV files
    dir: PathBuf,
    #[command(flatten)]
    layout: Layout,
    /// Test only the forecasts, and do not simulate plans
    #[arg(long)]
    skip_plans: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let traces = trace::read_directory(&args.dir, &args.layout)?;
    let mut out = std::io::stdout();
    write!(out, "{}", accuracy(&traces)?)?;
    if args.skip_plans {
        return Ok(());
    }
    let mut workloads = Vec::new();
    for Trace { name, load } in &traces {
        match Workload::new(load) {
            Some(workload) => workloads.push((name.as_str(), workload)),
            None => {
                writeln!(out, "{name} is not simulated, because it is shorter than a day or has no load.")?
            }
        }
    }
    for scenario in SCENARIOS.iter().filter(|_| !workloads.is_empty()) {
        let Scenario { name, growth, peak_cores } = scenario;
        writeln!(
            out,
            "\n{name}: a table goes from 1 TiB to {growth} TiB, and peaks at {peak_cores} cores\n"
        )?;
        write!(out, "{}", plans(&workloads, scenario)?)?;
    }
    Ok(())
}

fn accuracy(traces: &[Trace]) -> Result<String> {
    let mut out = String::from(
        "| series | days | hours missing | day ahead | week ahead | week ahead, under 14 days of history | weekly peaks covered | \
         provided / peak | growth error |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|\n",
    );
    let results: Vec<Backtest> = traces.iter().map(|trace| backtest::backtest(&trace.load)).collect();
    for (Trace { name, load }, result) in traces.iter().zip(&results) {
        let (days, gaps) =
            (load.end().since(load.start()) / 24, load.iter().filter(|(_, value)| value.is_none()).count());
        let [day, week, early_week] = result.errors.map(ratio);
        let covered = result
            .coverage()
            .map_or("-".into(), |part| format!("{} of {}", percent(Some(part)), result.weeks));
        let (provided, growth) = (ratio(result.provided), percent(result.growth_error));
        writeln!(
            out,
            "| {name} | {days} | {gaps} | {day} | {week} | {early_week} | {covered} | {provided} | {growth} |"
        )?;
    }
    writeln!(
        out,
        "\nErrors are relative to repeating yesterday or last week. A dash means that the series is too short or constant."
    )?;
    for (at, name) in
        ["Day ahead", "Week ahead", "Week ahead with under 14 days of history"].iter().enumerate()
    {
        let errors: Vec<f64> = results.iter().filter_map(|result| result.errors[at]).collect();
        let mean = (!errors.is_empty()).then(|| errors.iter().sum::<f64>() / errors.len() as f64);
        writeln!(out, "{name}: {}, the mean of {} series", ratio(mean), errors.len())?;
    }
    let lowest = results.iter().filter_map(Backtest::coverage).reduce(f64::min);
    writeln!(out, "Weekly peaks covered in the worst series: {}", percent(lowest))?;
    Ok(out)
}

fn plans(workloads: &[(&str, Workload)], scenario: &Scenario) -> Result<String> {
    let mut runs: Vec<(&str, Outcome)> =
        workloads.iter().map(|(name, workload)| (*name, simulate(&[workload], scenario))).collect();
    if workloads.len() > 1 {
        let all: Vec<&Workload> = workloads.iter().map(|(_, workload)| workload).collect();
        runs.push(("all, in two StoreClusters", simulate(&all, scenario)));
    }
    let mut out = format!(
        "| {DAYS} days of | scale-outs | moves | scale-ins | undone within 14 days | highest disk use | hours over CPU | \
         store-days | saved at equal risk | saved over a size that is always enough |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|\n"
    );
    for (name, outcome) in &runs {
        let Outcome { steps: [outs, moves, ins], undone, hours_over_cpu, store_days, .. } = outcome;
        let disk = percent(Some(outcome.disk_use_max));
        let [at_equal_risk, saved] = outcome.saved().map(Some).map(percent);
        writeln!(
            out,
            "| {name} | {outs} | {moves} | {ins} | {undone} | {disk} | {hours_over_cpu} | {store_days:.0} | \
             {at_equal_risk} | {saved} |"
        )?;
    }
    let disk = runs.iter().map(|(_, run)| run.disk_use_max).fold(0.0, f64::max);
    let undone: u32 = runs.iter().map(|(_, run)| run.undone).sum();
    let saved = runs.iter().map(|(_, run)| run.saved()[0]).sum::<f64>() / runs.len() as f64;
    writeln!(out, "\nHighest disk use: {}", percent(Some(disk)))?;
    writeln!(out, "Steps undone within 14 days: {undone}")?;
    writeln!(out, "Store-days saved: {}, the mean of {} runs", percent(Some(saved)), runs.len())?;
    Ok(out)
}

fn ratio(value: Option<f64>) -> String {
    value.map_or("-".into(), |value| format!("{value:.2}"))
}

fn percent(fraction: Option<f64>) -> String {
    fraction.map_or("-".into(), |fraction| format!("{:.0}%", fraction * 100.0))
}
