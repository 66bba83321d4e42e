//! `growth`: whether a record costs as much in a large table as in a table of a tenth of the size.

use super::figures::{Comparison, Figures};
use super::records::{RecordSize, Records, import_args};
use super::step::{StepLimit, Usage, take_peak_mib};
use super::{MIB, free_disk_bytes, require_disk};
use crate::servers::program::Program;
use crate::shards::cluster::{Cluster, STILL, STORES};
use crate::shards::say;
use crate::{Result, size};
use std::path::Path;
use undb_load::{Amplification, Counters, Target, UndbTarget};
use undb_sdk::Table;

const TABLE: &str = "growing";
const SIZE_DIVISOR: u64 = 10;
/// The stores together may use this share of the free disk space.
const DISK_PERCENT: u64 = 90;
/// Garbage collection needs a store's capacity to be at least this share of its data.
const CAPACITY_PERCENT_MIN: u64 = 120;
const CAPACITY_BYTES_MIN: u64 = 1 << 30;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- growth --data 10GiB
  cargo run --release -p undb-bench -- growth --keys 20000000
  cargo run --release -p undb-bench -- growth --data 100MiB --overwrites 1

Steps, first with a tenth of the data and then with all of it, each in a new cluster of three stores:
  load       `undb import` reads the records from a pipe
  overwrite  each round gives a random quarter of the records new values, while garbage collection runs
  restart    all stores are killed with kill -9; until all are ready
  verify     a scan compares every record
  settle     until garbage collection and compaction write nothing more
  rebuild    a store is erased and rebuilt; then every record is verified on that store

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
    /// Number of shards with which the table starts
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// Disk space of each store [default: 30 % of the free space]
    #[arg(long, value_parser = size::parse, value_name = "SIZE")]
    capacity: Option<u64>,
    #[command(flatten)]
    limit: StepLimit,
    #[command(flatten)]
    undb: Program,
}

/// Measures and prints the table, after an error with the figures so far.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let program = args.undb.find()?;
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

    let mut runs = [Figures::new("full size"), Figures::new("a tenth")];
    let measured = async {
        for (figures, divisor) in runs.iter_mut().zip([1, SIZE_DIVISOR]).rev() {
            let records = Records::new(count.div_ceil(divisor), size.value_bytes());
            let capacity = (capacity / divisor).max(CAPACITY_BYTES_MIN.min(capacity));
            say(format_args!("measuring {} records", records.count));
            figures.add("records", records.count as f64, 0);
            figures.add("MB on each store", records.bytes() as f64 / 1e6, 0);
            figures.add("capacity of each store, MB", capacity as f64 / 1e6, 0);
            let cluster = Cluster::start(&program, dir, &format!("capacity_bytes = {capacity}\n")).await?;
            let table = cluster.named_table(TABLE, args.shards).await?;
            cluster.wait_balanced().await?;
            Growth { args: &args, cluster, table, records, figures }.run().await?;
        }
        Ok(())
    };
    let result = measured.await;
    println!("Three stores; records with {}\n\n{}", size.name(), Comparison(&runs));
    result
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
        if self.write("overwrite", 1..=self.args.overwrites).await? == 0 {
            let note = "garbage collection moved no value during the overwrites. Small values stay in the index; for \
                        large ones, raise --overwrites or lower --capacity";
            self.figures.notes.push(note.into());
        }
        self.figures.add("shards after the overwrites", self.table.shard_count() as f64, 0);

        self.figures.add("restart after kill -9: seconds", limit.restart(&mut self.cluster).await?, 1);
        self.figures.add("restart after kill -9: peak MiB of a store", take_peak_mib(&self.cluster)?, 0);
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
