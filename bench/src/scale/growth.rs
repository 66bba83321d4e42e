//! `growth`: whether a record costs as much in a large table as in a table of a tenth of the size, and whether a small write
//! costs as much after a restart as before it.
//!
//! ## Capacity
//!
//! Each store's capacity is 30 % of the free disk space, and a tenth of that in the smaller run. On a small disk, this leaves
//! less space for garbage, which raises the write amplification. Use the same `--capacity` to compare two runs.

use super::figures::{Comparison, Figures};
use super::records::{RecordSize, Records, import_args};
use super::step::{StepLimit, Usage, take_peak_mib};
use super::{Builds, MIB, free_disk_bytes, require_disk};
use crate::shards::cluster::{Cluster, STILL, STORES};
use crate::shards::cpu::{Meter, calm_within};
use crate::shards::runner::System;
use crate::shards::say;
use crate::{Result, size};
use std::path::Path;
use std::time::{Duration, Instant};
use undb_load::{Amplification, Counters, Target, UndbTarget};
use undb_sdk::Table;

const TABLE: &str = "growing";
const SIZE_DIVISOR: u64 = 10;
/// The stores together may use this share of the free disk space.
const DISK_PERCENT: u64 = 90;
/// Garbage collection needs a store's capacity to be at least this share of its data.
const CAPACITY_PERCENT_MIN: u64 = 120;
const CAPACITY_BYTES_MIN: u64 = 1 << 30;
/// The cost of a small write is the median of this many samples, so that a large compaction in one of them does not count.
const SAMPLES: u64 = 7;
/// By default, a sample overwrites one in this many records.
const SAMPLE_DIVISOR: u64 = 200;
/// Longer than the pause between two compactions.
const CALM_WINDOW: Duration = Duration::from_secs(3);
const CALM_PATIENCE: Duration = Duration::from_secs(180);

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- growth --data 10GiB
  cargo run --release -p undb-bench -- growth --keys 20000000
  cargo run --release -p undb-bench -- growth --keys 20000000 --restart-only --baseline /path/to/old/undb
  cargo run --release -p undb-bench -- growth --data 100MiB --overwrites 1

Steps, first with a tenth of the data and then with all of it, each in a new cluster of three stores:
  load       `undb import` reads the records from a pipe
  overwrite  each round gives a random quarter of the records new values, while garbage collection runs
  restart    all stores are killed with kill -9; until all are ready
  verify     a scan compares every record
  settle     until garbage collection and compaction write nothing more
  rebuild    a store is erased and rebuilt; then every record is verified on that store

With --keys, small writes are measured before and after the restart. Each time, the stores first finish their
background work, and then get 7 samples of uniformly drawn overwrites. The figure is that of the median sample.

CPU is that of the three stores together. Each store's capacity is limited, so that the run cannot fill the disk. The
smaller run gets a tenth of the capacity, but at least 1 GiB, so that both have the same share of space for garbage.
Files are created below the current directory, and are deleted at the end.";

/// Compare the cost of a record, memory and amplification at two sizes of a table
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Amount of data on each store, in values of 16 to 32 KiB
    #[arg(long, value_parser = size::parse, value_name = "SIZE", required_unless_present = "keys")]
    data: Option<u64>,
    /// Number of 80-byte records, instead of --data
    #[arg(long, conflicts_with = "data", value_parser = clap::value_parser!(u64).range(1..))]
    keys: Option<u64>,
    /// Number of rounds that each overwrite a quarter of the records
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    overwrites: u64,
    /// Run only the load, the small writes and the restart, and only at the full size
    #[arg(long, requires = "keys", conflicts_with_all = ["data", "overwrites"])]
    restart_only: bool,
    /// Number of small writes in each sample [default: 0.5 % of --keys]
    #[arg(long, requires = "keys", conflicts_with = "data", value_parser = clap::value_parser!(u64).range(1..))]
    sample_writes: Option<u64>,
    /// Number of shards with which the table starts
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// Disk space of each store [default: 30 % of the free space]
    #[arg(long, value_parser = size::parse, value_name = "SIZE")]
    capacity: Option<u64>,
    #[command(flatten)]
    limit: StepLimit,
    #[command(flatten)]
    builds: Builds,
}

/// Measures and prints the table, after an error with the figures so far.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let programs = args.builds.find()?;
    let size = if args.keys.is_some() { RecordSize::Small } else { RecordSize::Large };
    let count = args.keys.unwrap_or_else(|| args.data.unwrap_or(0).div_ceil(size.record_bytes()));
    let needed = (count.saturating_mul(size.record_bytes()) / 100).saturating_mul(CAPACITY_PERCENT_MIN);
    if args.capacity.is_some_and(|capacity| capacity < needed) {
        return Err(format!(
            "--capacity is too small for the data; give at least {}MiB",
            needed.div_ceil(1 << 20)
        )
        .into());
    }
    let stores_bytes = args.capacity.unwrap_or(needed).saturating_mul(STORES as u64);
    require_disk(dir, (stores_bytes / DISK_PERCENT).saturating_mul(100), "--data, --keys or --capacity")?;
    let capacity = args.capacity.unwrap_or(free_disk_bytes(dir)? / 100 * DISK_PERCENT / STORES as u64);

    let title = format!("Three stores; records with {}", size.name());
    let measure = async |program: &str, home: &Path, divisor: u64, figures: &mut Figures| -> Result<()> {
        let records = Records::new(count.div_ceil(divisor), size.value_bytes());
        let capacity = (capacity / divisor).max(CAPACITY_BYTES_MIN.min(capacity));
        say(format_args!("measuring {} records", records.count));
        figures.add("records", records.count as f64, 0);
        figures.add("MB on each store", records.bytes() as f64 / 1e6, 0);
        figures.add("capacity of each store, MB", capacity as f64 / 1e6, 0);
        let cluster = Cluster::start(program, home, &format!("capacity_bytes = {capacity}\n")).await?;
        let table = cluster.named_table(TABLE, args.shards).await?;
        cluster.wait_balanced().await?;
        Growth { args: &args, cluster, table, records, figures }.run().await
    };
    if args.restart_only {
        let (mut runs, mut result) = (Vec::new(), Ok(()));
        for (system, program, home) in programs.each(dir) {
            let mut figures = Figures::new(system.name());
            result = result.and(measure(program, &home, 1, &mut figures).await);
            runs.push(figures);
        }
        println!("{title}\n\n{}", Comparison(&runs));
        return result;
    }
    for (system, program, home) in programs.each(dir) {
        let (mut full, mut tenth) = (Figures::new("full size"), Figures::new("a tenth"));
        let mut result = measure(program, &home, SIZE_DIVISOR, &mut tenth).await;
        if result.is_ok() {
            result = measure(program, &home, 1, &mut full).await;
        }
        let suffix = if matches!(system, System::Baseline) { "; baseline" } else { "" };
        println!("{title}{suffix}\n\n{}", Comparison(&[full, tenth]));
        result?;
    }
    Ok(())
}

/// The steps at one size.
struct Growth<'a> {
    args: &'a Args,
    cluster: Cluster,
    table: Table,
    records: Records,
    figures: &'a mut Figures,
}

impl Growth<'_> {
    async fn run(mut self) -> Result<()> {
        let (limit, count) = (self.args.limit, self.records.count);
        self.write("load", 0..=0).await?;
        if self.args.restart_only {
            return self.restart().await;
        }
        if self.write("overwrite", 1..=self.args.overwrites).await? == 0 {
            let note = "garbage collection moved no value during the overwrites. Small values stay in the index; for \
                        large ones, raise --overwrites or lower --capacity";
            self.figures.notes.push(note.into());
        }
        self.figures.add("shards after the overwrites", self.table.shard_count() as f64, 0);

        self.restart().await?;
        let verified = self.records.verify(std::slice::from_ref(&self.table));
        let usage = limit.measure(&self.cluster, "verify", verified).await?;
        self.add("verify", count, &usage);

        let patience = limit.duration() / 2;
        if !limit.run(&self.cluster, "settle", self.cluster.wait_still(patience)).await? {
            self.figures.notes.push(format!("the idle stores still wrote to their files after {patience:?}"));
        }
        let Counters { disk_bytes, live_bytes, .. } = self.counters().await?;
        self.figures.add("settled: space amplification", disk_bytes as f64 / live_bytes as f64, 2);

        let stores = std::array::from_fn(|index| index);
        let usage = limit.rebuild(&mut self.cluster, &self.table, stores, &self.records).await?;
        self.add("rebuild", count, &usage);
        Ok(())
    }

    /// Restarts the stores. With small records, it compares the cost of a write before and after that.
    async fn restart(&mut self) -> Result<()> {
        let before = match self.args.keys {
            Some(_) => Some(self.small_writes("before the restart", 0).await?),
            None => None,
        };
        let seconds = self.args.limit.restart(&mut self.cluster).await?;
        self.figures.add("restart after kill -9: seconds", seconds, 1);
        self.figures.add("restart after kill -9: peak MiB of a store", take_peak_mib(&self.cluster)?, 0);
        if let Some(before) = before {
            let after = self.small_writes("after the restart", SAMPLES).await?;
            self.figures.add("CPU per small write, after / before the restart", after / before, 2);
        }
        Ok(())
    }

    /// Returns the stores' CPU microseconds per overwrite. Records get the values that they already have, so the table's size and
    /// contents do not change.
    async fn small_writes(&mut self, when: &str, first_seed: u64) -> Result<f64> {
        self.wait_calm(when).await?;
        let count = self.records.count;
        let writes = self.args.sample_writes.unwrap_or(count.div_ceil(SAMPLE_DIVISOR)).min(count);
        let (import, mut micros) = (import_args(TABLE, "-"), Vec::new());
        for seed in first_seed..first_seed + SAMPLES {
            let csv = self.records.csv_of(self.records.sample(writes, seed));
            let imported = self.cluster.run_command(&import, csv);
            let usage =
                self.args.limit.measure(&self.cluster, &format!("small writes {when}"), imported).await?;
            micros.push(usage.store_cpu_seconds * 1e6 / writes as f64);
        }
        say(format_args!("CPU us per small write {when}: {micros:.1?}"));
        micros.sort_by(f64::total_cmp);
        let median = micros[micros.len() / 2];
        self.figures.add(format!("{when}: CPU us per small write"), median, 1);
        self.figures.add(format!("{when}: the same in the cheapest sample"), micros[0], 1);
        // A lookup costs more with more runs, so the two measurements compare best if these are similar.
        let runs = self.cluster.total(|stats| stats.index.map_or(0, |index| index.runs)).await?;
        self.figures.add(format!("{when}: index runs of a store"), runs as f64 / STORES as f64, 1);
        Ok(median)
    }

    /// Waits until the leaders are spread and the stores are idle. It watches their CPU, because rebuilding filters writes nothing.
    async fn wait_calm(&mut self, when: &str) -> Result<()> {
        let (pids, started) = (self.cluster.store_pids(), Instant::now());
        let total = Meter::start(&pids)?;
        let calmed = async {
            self.cluster.wait_balanced().await?;
            calm_within(&pids, CALM_WINDOW, CALM_PATIENCE.saturating_sub(started.elapsed())).await
        };
        if !self.args.limit.run(&self.cluster, "wait for background work", calmed).await? {
            self.figures.notes.push(format!("the stores were still busy after {CALM_PATIENCE:?} {when}"));
        }
        self.figures.add(format!("{when}: seconds until idle"), started.elapsed().as_secs_f64(), 0);
        self.figures.add(format!("{when}: CPU seconds until idle"), total.seconds()?.iter().sum(), 1);
        Ok(())
    }

    /// Imports the records of some rounds, and returns the bytes that garbage collection moved meanwhile.
    async fn write(&mut self, step: &str, rounds: std::ops::RangeInclusive<u64>) -> Result<u64> {
        let moved_before = self.cluster.total(|stats| stats.relocated_bytes).await?;
        let (before, mut count) = (self.counters().await?, 0);
        for round in rounds.clone() {
            self.records.round = round;
            count += self.records.written().count() as u64;
        }
        let imported = async {
            for round in rounds {
                self.records.round = round;
                self.cluster.run_command(&import_args(TABLE, "-"), self.records.csv()).await?;
            }
            Ok(())
        };
        let usage = self.args.limit.measure(&self.cluster, step, imported).await?;
        self.add(step, count, &usage);
        // The counters arrive with the stores' next reports.
        tokio::time::sleep(STILL).await;
        if let Some(Amplification { write, space, .. }) =
            Amplification::between(before, self.counters().await?)
        {
            self.figures.add(format!("{step}: write amplification"), write, 2);
            self.figures.add(format!("{step}: space amplification"), space, 2);
        }
        let moved = self.cluster.total(|stats| stats.relocated_bytes).await?.saturating_sub(moved_before);
        self.figures.add(format!("{step}: MiB moved by garbage collection"), moved as f64 / MIB, 0);
        Ok(moved)
    }

    async fn counters(&self) -> Result<Counters> {
        let target = UndbTarget::new(self.cluster.client.clone(), self.table.clone());
        Ok(target.counters().await?.unwrap_or_default())
    }

    fn add(&mut self, step: &str, records: u64, usage: &Usage) {
        self.figures.add(format!("{step}: records/s"), records as f64 / usage.seconds, 0);
        self.figures.add(
            format!("{step}: CPU us per record"),
            usage.store_cpu_seconds * 1e6 / records as f64,
            1,
        );
        self.figures.add(format!("{step}: peak MiB of a store"), usage.peak_mib, 0);
    }
}
