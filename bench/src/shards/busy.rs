//! The parts `writes`, `latency`, `reads` and `keys`. In each round every table and every peer has a turn, so that a
//! machine that is slow for a while is slow for all.
//!
//! For docs/benchmarks/shards.md, writes were measured for three seconds in each round. Server CPU is the sum over all
//! servers. With 1,000 shards, leaders announce their last commits ten seconds after the load ends, so that row includes the
//! 11 seconds after each turn.

use super::cluster::{Cluster, DEFAULT_SETTINGS, settings_to_cache};
use super::runner::{Runner, System, Track};
use super::table::{Findings, Row, Series, Unit, shards_shown};
use super::{Args, Part, Programs};
use crate::Result;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// Latency is measured at this share of etcd's highest rate.
const LATENCY_RATE_SHARE: f64 = 0.5;
const KEYS_FACTOR: u64 = 10;

/// Measures `writes` and `latency` on stores with the default settings.
pub async fn writes(args: &Args, programs: &Programs, dir: &Path, findings: &mut Findings) -> Result<()> {
    let (has_writes, has_latency) = (args.wants(&[Part::Writes]), args.wants(&[Part::Latency]));
    let latency_sizes = &args.shards[..args.shards.len().min(2)];
    let sizes = if has_writes { &args.shards[..] } else { latency_sizes };
    let mut runners = Runner::tables(args, programs, sizes, DEFAULT_SETTINGS, dir).await?;
    if has_writes {
        runners.extend(Runner::peers(args, dir).await?);
    } else if !args.no_peers {
        runners.push(Runner::etcd(args, dir).await?);
    }
    // Without etcd, the smallest table of the measured program sets the rate for latency.
    let pacer = runners.iter().position(|runner| runner.system == System::Etcd).unwrap_or(0);
    let mut track = Track::fill(args, &runners, findings).await;
    for round in args.each_round() {
        let mut latency_per_s = 0.0;
        for (at, runner) in runners.iter_mut().enumerate().filter(|(at, _)| has_writes || *at == pacer) {
            let per_s = track.writes(runner, round).await?;
            if at == pacer {
                latency_per_s = per_s * LATENCY_RATE_SHARE;
            }
        }
        for runner in runners.iter_mut().filter(|_| has_latency) {
            if runner.system == System::Etcd || runner.shards.is_some_and(|n| latency_sizes.contains(&n)) {
                track.latency(runner, latency_per_s, Duration::ZERO, round).await?;
            }
        }
    }
    if has_writes {
        findings.rows.extend(write_rows(&runners));
    }
    findings.rows.extend(latency_rows(&runners, &runners[pacer]));
    findings.writes.extend(runners.into_iter().map(|runner| (runner.name, runner.writes)));
    Ok(())
}

/// Measures `reads` on stores whose cache holds all tables.
pub async fn reads(args: &Args, programs: &Programs, dir: &Path, findings: &mut Findings) -> Result<()> {
    let mut runners = cached_tables(args, programs, &args.shards, dir).await?;
    runners.extend(Runner::peers(args, dir).await?);
    compare_reads(args, runners, findings).await
}

/// Creates a table of each size, on stores whose cache holds all of them.
pub async fn cached_tables(
    args: &Args,
    programs: &Programs,
    sizes: &[u32],
    dir: &Path,
) -> Result<Vec<Runner>> {
    let settings = settings_to_cache(args.keys.saturating_mul(sizes.len() as u64));
    Runner::tables(args, programs, sizes, &settings, dir).await
}

/// Fills the runners, measures their reads, and compares the tables with redis-server.
pub async fn compare_reads(args: &Args, mut runners: Vec<Runner>, findings: &mut Findings) -> Result<()> {
    Track::fill(args, &runners, findings).await.all_reads(&mut runners).await?;
    let redis = find(&runners, System::Redis, None).map(|redis| (&*redis.name, &*redis.reads.per_s));
    for table in tables(&runners) {
        let row =
            Row::relative("reads/s from memory, 1 KB", &table.name, &table.reads.per_s, redis, Unit::Rate);
        findings.rows.extend(row);
    }
    findings.reads.extend(runners.into_iter().map(|runner| (runner.name, runner.reads)));
    Ok(())
}

/// Measures `keys`. Each number of keys has its own cluster, because all tables of a store share one index.
pub async fn keys(args: &Args, programs: &Programs, dir: &Path, findings: &mut Findings) -> Result<()> {
    let (shards, many_keys) = (args.middle_size(), args.keys.saturating_mul(KEYS_FACTOR));
    let (settings, mut runners) = (settings_to_cache(many_keys), Vec::new());
    for (name, keys) in [("usual", args.keys), ("many", many_keys)] {
        let cluster = Rc::new(Cluster::start(&programs.undb, &dir.join(name), &settings).await?);
        let mut runner = Runner::table(System::Undb, &cluster, shards, keys).await?;
        runner.name = format!("{}, {keys} keys", runner.name);
        runners.push(runner);
        cluster.wait_balanced().await?;
    }
    let mut track = Track::fill(args, &runners, findings).await;
    for round in args.each_round() {
        for runner in &mut runners {
            track.writes(runner, round).await?;
        }
    }
    track.all_reads(&mut runners).await?;
    let (usual, many) = (&runners[0], &runners[1]);
    let row = |operation: &str, usual: &Series, many: &Series| {
        let what = format!("CPU per {operation} over three stores, {many_keys} keys");
        let other = (&*format!("{} keys", args.keys), &*usual.servers_us());
        Row::relative(&what, &shards_shown(shards), &many.servers_us(), Some(other), Unit::Microseconds)
    };
    findings.rows.extend(row("write", &usual.writes, &many.writes));
    findings.rows.extend(row("read", &usual.reads, &many.reads));
    for runner in runners {
        findings.writes.push((runner.name.clone(), runner.writes));
        findings.reads.push((runner.name, runner.reads));
    }
    Ok(())
}

fn find(runners: &[Runner], system: System, shards: Option<u32>) -> Option<&Runner> {
    runners.iter().find(|runner| runner.system == system && runner.shards == shards)
}

/// Returns the tables of the measured program, and then those of the baseline.
fn tables(runners: &[Runner]) -> impl Iterator<Item = &Runner> {
    let of = move |system| runners.iter().filter(move |runner| runner.system == system);
    of(System::Undb).chain(of(System::Baseline))
}

pub fn write_rows(runners: &[Runner]) -> Vec<Row> {
    let etcd = find(runners, System::Etcd, None).map(|etcd| (&*etcd.name, &*etcd.writes.per_s));
    let mut rows = Vec::new();
    for table in tables(runners) {
        let row =
            Row::relative("writes/s, 1 KB, three stores", &table.name, &table.writes.per_s, etcd, Unit::Rate);
        rows.extend(row);
    }
    for table in runners.iter().filter(|runner| runner.system == System::Undb) {
        let baseline = find(runners, System::Baseline, table.shards).map(|table| table.writes.servers_us());
        let baseline = baseline.as_deref().map(|us| ("the baseline", us));
        let (what, ours) = ("CPU per write over three stores", table.writes.servers_us());
        let row = Row::relative(what, &table.name, &ours, baseline, Unit::Microseconds);
        rows.extend(row);
    }
    for table in tables(runners).filter(|table| !table.writes.per_s.is_empty()) {
        let what = format!("departures from the fast path in all turns of writes: {}", table.name);
        rows.push(Row::new(what, table.departures.to_string()));
    }
    rows
}

fn latency_rows(runners: &[Runner], pacer: &Runner) -> Vec<Row> {
    let etcd = (pacer.system == System::Etcd).then_some((&*pacer.name, &*pacer.p99_ms));
    let what = format!("p99 of a write at half of the highest rate of {}", pacer.name);
    let row = |table: &Runner| Row::relative(&what, &table.name, &table.p99_ms, etcd, Unit::Milliseconds);
    tables(runners).filter_map(row).collect()
}
