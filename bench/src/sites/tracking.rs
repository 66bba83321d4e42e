//! What tracking costs the writers of one cluster, and what a stalled reader costs its stores.

use super::{Args, SHARDS, completed, quantile, row, tracked_table, writes};
use crate::Result;
use crate::shards::cluster::{Cluster, DEFAULT_SETTINGS};
use crate::shards::cpu::{Meter, calm};
use crate::shards::say;
use std::path::Path;
use std::time::Duration;
use undb_sdk::{ChangesFrom, Span};

/// The first three fill the memory for recent changes.
const OVERWRITES: usize = 10;

/// The two tables take turns, and the first of a round alternates, so that drift affects both alike.
pub(super) async fn cost(args: &Args, program: &str, dir: &Path) -> Result<()> {
    let cluster = Cluster::start(program, dir, DEFAULT_SETTINGS).await?;
    let tables =
        [cluster.named_table("untracked", SHARDS).await?, tracked_table(&cluster, "tracked", SHARDS).await?];
    let loads = tables.each_ref().map(|table| writes(&cluster.client, table));
    cluster.wait_balanced().await?;
    for load in &loads {
        completed(load.fill(None)).await?;
    }
    let (mut rates, mut costs, mut totals) = (Vec::new(), Vec::new(), [0.0; 2]);
    for round in 0..args.rounds as usize {
        let mut turns = [(0.0, 0.0); 2];
        for nth in [round % 2, 1 - round % 2] {
            calm(&cluster.pids()).await?;
            let meter = Meter::start(&cluster.store_pids())?;
            let (done, rate) = completed(loads[nth].closed(Duration::from_secs(args.seconds))).await?;
            turns[nth] = (rate, meter.seconds()?.iter().sum::<f64>() / done);
        }
        say(format_args!("{:.0} writes per second untracked, {:.0} tracked", turns[0].0, turns[1].0));
        totals = [totals[0] + turns[0].0, totals[1] + turns[1].0];
        rates.push(turns[1].0 / turns[0].0);
        costs.push(turns[1].1 / turns[0].1);
    }
    let shown = |ratios: &mut [f64]| {
        let [low, median, high] = [0.25, 0.5, 0.75].map(|share| quantile(ratios, share));
        format!("{median:.2} (quartiles {low:.2} and {high:.2})")
    };
    row("Write rate, tracked / untracked, over all rounds", format_args!("{:.3}", totals[1] / totals[0]));
    row("The same, median of the rounds", shown(&mut rates));
    row("CPU time of the stores per write, tracked / untracked", shown(&mut costs));
    Ok(())
}

/// Overwrites a table ten times, once without a reader, and once with a reader that has stopped reading.
pub(super) async fn stalled_reader(program: &str, dir: &Path) -> Result<()> {
    for (has_reader, name) in [(false, "no reader"), (true, "a stalled reader")] {
        let dir = tempfile::tempdir_in(dir)?;
        let cluster = Cluster::start(program, dir.path(), DEFAULT_SETTINGS).await?;
        let table = tracked_table(&cluster, "tracked", SHARDS).await?;
        let load = writes(&cluster.client, &table);
        completed(load.fill(None)).await?;
        let reader = cluster.client_with_default_timeouts().await?.table(table.name()).await?;
        let _stream =
            if has_reader { Some(reader.changes(Span::All, ChangesFrom::Now).await?) } else { None };
        let (mut memory, mut disk) = (Vec::new(), 0);
        for _ in 0..OVERWRITES {
            completed(load.fill(None)).await?;
            let resident: Result<Vec<u64>> = cluster.store_pids().into_iter().map(anonymous_kib).collect();
            memory.push((resident?.into_iter().max().unwrap_or(0) >> 10).to_string());
            disk = cluster
                .status()
                .await?
                .iter()
                .filter_map(|store| store.stats)
                .fold(disk, |most, stats| most.max(stats.disk_bytes));
        }
        row(&format!("MiB of memory of a store after each overwrite, with {name}"), memory.join(", "));
        row(&format!("Most MiB on a store's disk, with {name}"), disk >> 20);
    }
    Ok(())
}

fn anonymous_kib(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))
        .ok_or("the kernel reports no RssAnon")?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}
