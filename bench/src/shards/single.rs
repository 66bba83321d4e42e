//! The part `single`: the CPU time per write, one client's latency, and the memory under overload, on a table of one shard.

use super::cluster::DEFAULT_SETTINGS;
use super::runner::{Runner, Track};
use super::table::{Findings, Row, Unit};
use super::throttled::OVERLOAD_FACTOR;
use super::{Args, Programs};
use crate::Result;
use std::path::Path;
use undb_load::Workload;

/// One program's results in each round.
#[derive(Default)]
struct Results {
    write_cpu_us: Vec<f64>,
    /// The median and the p99.
    read_us: [Vec<f64>; 2],
    write_us: [Vec<f64>; 2],
    peak_mib: Vec<f64>,
}

/// Starts a cluster for each program below `dir`, and adds the rows.
pub async fn run(args: &Args, programs: &Programs, dir: &Path, findings: &mut Findings) -> Result<()> {
    // The measured program comes first, and the baseline second.
    let mut runners = Runner::tables(args, programs, &[1], DEFAULT_SETTINGS, dir).await?;
    let mut all: Vec<Results> = runners.iter().map(|_| Results::default()).collect();
    let mut track = Track::fill(args, &runners, findings).await;
    for round in args.each_round() {
        for (runner, results) in runners.iter_mut().zip(&mut all) {
            track.writes(runner, round).await?;
            results.write_cpu_us = runner.writes.servers_us();
        }
        for (runner, results) in runners.iter().zip(&mut all) {
            for (workload, series) in
                [(Workload::C, &mut results.read_us), (Workload::Load, &mut results.write_us)]
            {
                let [p50, p99] = track.one_client(runner, workload, round).await?;
                series[0].push(p50);
                series[1].push(p99);
            }
        }
    }
    // Overload comes last, because the background work that it leaves would slow the other turns.
    let in_flight = args.in_flight.saturating_mul(OVERLOAD_FACTOR);
    for round in args.each_round() {
        for (runner, results) in runners.iter().zip(&mut all) {
            results.peak_mib.push(track.peak_memory_mib(runner, in_flight, round).await?);
        }
    }
    let mut add = |what: &str, unit: Unit, series: fn(&Results) -> &Vec<f64>| {
        let baseline = all.get(1).map(|baseline| ("the baseline", series(baseline).as_slice()));
        findings.rows.extend(Row::relative(what, &runners[0].name, series(&all[0]), baseline, unit));
    };
    add("CPU per write over three stores", Unit::Microseconds, |results| &results.write_cpu_us);
    add("median latency of one client's reads", Unit::Microseconds, |results| &results.read_us[0]);
    add("p99 of one client's reads", Unit::Microseconds, |results| &results.read_us[1]);
    add("median latency of one client's writes", Unit::Microseconds, |results| &results.write_us[0]);
    add("p99 of one client's writes", Unit::Microseconds, |results| &results.write_us[1]);
    let what = format!("peak memory of three stores with {in_flight} in flight");
    add(&what, Unit::Mebibytes, |results| &results.peak_mib);
    Ok(())
}
