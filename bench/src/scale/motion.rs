//! `motion`: how fast data is loaded, moved and recovered, relative to a synced copy of a file on the same disk.
//!
//! A move builds three replicas, and then reads old and new ones to compare them.

use super::figures::{Comparison, Figures};
use super::records::{RecordSize, Records, import_args};
use super::step::{StepLimit, Usage};
use super::{Builds, require_disk};
use crate::shards::cluster::{Cluster, DEFAULT_SETTINGS, STILL, STORES};
use crate::shards::runner::load;
use crate::shards::table::median;
use crate::shards::{Programs, VALUE_BYTES, cpu};
use crate::{Result, size};
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use undb_load::{Draw, Plan, Tally, UndbTarget, Workload};
use undb_sdk::Table;

const TABLE: &str = "moved";
const STORE_CLUSTERS: [&str; 2] = ["default", "other"];
const COPY_BYTES_MAX: u64 = 1_000_000_000;
const COPY_BLOCK_BYTES: usize = 1 << 20;
const COPY_ROUNDS: usize = 3;
/// The file, a backup, three replicas, and the old replicas of two moves, with some overhead.
const DISK_FACTOR: u64 = 12;
const LIGHT_KEYS: u64 = 1000;
const LIGHT_IN_FLIGHT_MAX: usize = 256;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- motion
  cargo run --release -p undb-bench -- motion --records small --only move --baseline /path/to/older/undb
  cargo run --release -p undb-bench -- motion --large-data 64MiB --small-data 4MiB

Steps (a plain import always runs, because it provides the data):
  bulk     `undb import --bulk` into a new cluster
  move     `undb move table` to three other stores
  backup   `undb backup create` into a directory
  latency  another move, during which the table gets --light-rate writes per second; and that load without a move
  rebuild  a store is erased; from the registration of its replacement until that has a voter of every shard
  restore  `undb restore` into a new cluster

MB/s counts the table's keys and values once. All stores share one disk, so the ratio to the copy counts each replica
that a step writes: one for a rebuild or a backup, and three otherwise. CPU and written bytes are those of all servers
and the command. Every record is verified after each step that writes replicas. Files are created below the current
directory, which needs twelve times the data, and are deleted at the end.";

/// Measure imports, table moves, rebuilds, backups and restores against a synced file copy
///
/// All servers and commands run with their default settings.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Steps to run
    #[arg(
        long,
        value_delimiter = ',',
        value_enum,
        default_value = "bulk,move,backup,latency,rebuild,restore"
    )]
    only: Vec<Step>,
    /// Sizes of records to measure
    #[arg(long, value_delimiter = ',', value_enum, default_value = "large,small")]
    records: Vec<RecordSize>,
    /// Size of the table with large records
    #[arg(long, default_value = "1GiB", value_parser = size::parse, value_name = "SIZE")]
    large_data: u64,
    /// Size of the table with small records
    #[arg(long, default_value = "64MiB", value_parser = size::parse, value_name = "SIZE")]
    small_data: u64,
    /// Number of shards with which the table starts
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// Writes per second of the light load
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    light_rate: u32,
    /// Duration of the light load without a move
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    #[command(flatten)]
    limit: StepLimit,
    #[command(flatten)]
    builds: Builds,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Step {
    Import,
    Bulk,
    Move,
    Backup,
    Latency,
    Rebuild,
    Restore,
}

/// The records of one size, and their file.
struct Source {
    records: Records,
    bytes: f64,
    file: String,
    copy_bytes_per_s: f64,
}

/// Prints a table for each size of records, after an error with the figures so far.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let programs = args.builds.find()?;
    for size in &args.records {
        measure_size(&args, &programs, *size, dir).await?;
    }
    Ok(())
}

async fn measure_size(args: &Args, programs: &Programs, size: RecordSize, dir: &Path) -> Result<()> {
    let data = if size == RecordSize::Large { args.large_data } else { args.small_data };
    require_disk(dir, data.saturating_mul(DISK_FACTOR), "--large-data or --small-data")?;
    let records = Records::new(data.div_ceil(size.record_bytes()), size.value_bytes());
    let path = dir.join("records.csv");
    let mut file = File::create(&path)?;
    records.csv().try_for_each(|chunk| file.write_all(&chunk))?;
    file.sync_all()?;
    let copies = (0..COPY_ROUNDS).map(|_| synced_copy(&path)).collect::<Result<Vec<_>>>()?;
    let source = Source {
        bytes: records.bytes() as f64,
        records,
        file: path.to_string_lossy().into_owned(),
        copy_bytes_per_s: median(&copies).unwrap_or_default(),
    };
    let (mut runs, mut result) = (Vec::new(), Ok(()));
    for (system, program, home) in programs.each(dir) {
        let mut motion =
            Motion { args, program, dir: &home, source: &source, figures: Figures::new(system.name()) };
        result = result.and(motion.run().await);
        runs.push(motion.figures);
        std::fs::remove_dir_all(&home)?;
    }
    println!(
        "{} records ({}), {:.0} MB in {} shards; a synced copy makes {:.0} MB/s, the median of {:.0?}\n\n{}",
        source.records.count,
        size.name(),
        source.bytes / 1e6,
        args.shards,
        source.copy_bytes_per_s / 1e6,
        copies.iter().map(|per_s| per_s / 1e6).collect::<Vec<_>>(),
        Comparison(&runs)
    );
    result
}

/// Copies the beginning of a file and syncs the copy. Returns the bytes per second.
fn synced_copy(source: &Path) -> Result<f64> {
    let path = source.with_extension("copy");
    let (mut reader, mut writer) = (File::open(source)?.take(COPY_BYTES_MAX), File::create(&path)?);
    let (mut block, mut copied, started) = (vec![0; COPY_BLOCK_BYTES], 0, Instant::now());
    // `io::copy` could let the file system share the blocks instead of writing them.
    while let length @ 1.. = reader.read(&mut block)? {
        writer.write_all(&block[..length])?;
        copied += length;
    }
    writer.sync_all()?;
    let per_s = copied as f64 / started.elapsed().as_secs_f64();
    std::fs::remove_file(path)?;
    Ok(per_s)
}

/// The steps for one program and one size of records.
struct Motion<'a> {
    args: &'a Args,
    program: &'a str,
    dir: &'a Path,
    source: &'a Source,
    figures: Figures,
}

impl Motion<'_> {
    async fn run(&mut self) -> Result<()> {
        std::fs::create_dir_all(self.dir)?;
        let (args, source) = (self.args, self.source);
        let wants = |step| args.only.contains(&step);
        let import = import_args(TABLE, &source.file);
        if wants(Step::Bulk) {
            let cluster = self.cluster_with_table().await?;
            self.write_replicas(&cluster, "bulk import", &[&import[..], &["--bulk"]].concat()).await?;
        }
        let mut cluster = self.cluster_with_table().await?;
        self.write_replicas(&cluster, "import", &import).await?;
        if let Some((bulk, plain)) =
            self.figures.get("bulk import: MB/s").zip(self.figures.get("import: MB/s"))
        {
            self.figures.add("bulk import / import", bulk / plain, 2);
        }

        // `at` is the position of the table's StoreCluster.
        let (mut stores, mut at) = (vec![std::array::from_fn(|index| index)], 0);
        if wants(Step::Move) || wants(Step::Latency) {
            stores.push(cluster.add_store_cluster(STORE_CLUSTERS[1]).await?);
            tokio::time::sleep(STILL).await;
        }
        if wants(Step::Move) {
            at = 1 - at;
            self.write_replicas(&cluster, "move", &move_args(at)).await?;
        }
        let backup = self.dir.join("backup").to_string_lossy().into_owned();
        if wants(Step::Backup) || wants(Step::Restore) {
            self.command(&cluster, "backup", 1, &["backup", "create", "--table", TABLE, &backup, "--quiet"])
                .await?;
        }
        let table = cluster.client.table(TABLE).await?;
        if wants(Step::Latency) {
            at = 1 - at;
            self.latency(&cluster, &table, at).await?;
        }
        if wants(Step::Rebuild) {
            settle(&cluster).await?;
            let usage = args.limit.rebuild(&mut cluster, &table, stores[at], &source.records).await?;
            self.add("rebuild", 1, &usage);
        }
        drop((table, cluster));

        if wants(Step::Restore) {
            let cluster = Cluster::start(self.program, self.dir, DEFAULT_SETTINGS).await?;
            let restore = ["restore", &backup, "latest", "--store-cluster", STORE_CLUSTERS[0], "--quiet"];
            self.write_replicas(&cluster, "restore", &restore).await?;
        }
        Ok(())
    }

    async fn cluster_with_table(&self) -> Result<Cluster> {
        let cluster = Cluster::start(self.program, self.dir, DEFAULT_SETTINGS).await?;
        cluster.named_table(TABLE, self.args.shards).await?;
        // This also lets the new shards learn their quota, for which a bulk load would wait.
        cluster.wait_balanced().await?;
        Ok(cluster)
    }

    /// Measures a command that writes all replicas of the table, and verifies the table.
    async fn write_replicas(&mut self, cluster: &Cluster, step: &str, args: &[&str]) -> Result<()> {
        self.command(cluster, step, STORES, args).await?;
        self.verify(cluster, step).await
    }

    async fn command(&mut self, cluster: &Cluster, step: &str, copies: usize, args: &[&str]) -> Result<()> {
        settle(cluster).await?;
        let usage = self.args.limit.measure(cluster, step, cluster.run_command(args, [])).await?;
        self.add(step, copies, &usage);
        Ok(())
    }

    async fn verify(&self, cluster: &Cluster, step: &str) -> Result<()> {
        let verified = async { self.source.records.verify(&[cluster.client.table(TABLE).await?]).await };
        self.args.limit.run(cluster, &format!("verify the {step}"), verified).await
    }

    fn add(&mut self, step: &str, copies: usize, usage: &Usage) {
        let Source { bytes, copy_bytes_per_s, .. } = self.source;
        let per_s = bytes / usage.seconds;
        for (what, value, decimals) in [
            ("MB/s", per_s / 1e6, 1),
            ("ratio to the copy", per_s * copies as f64 / copy_bytes_per_s, 2),
            ("CPU s/GB", usage.cpu_seconds * 1e9 / bytes, 1),
            ("CPU s/GB in the stores", usage.store_cpu_seconds * 1e9 / bytes, 1),
            ("bytes written / table size", usage.written_bytes / bytes, 1),
            ("peak MiB of a store", usage.peak_mib, 0),
        ] {
            self.figures.add(format!("{step}: {what}"), value, decimals);
        }
    }

    /// Measures a light load alone, and then during a move to the StoreCluster at position `to`.
    async fn latency(&mut self, cluster: &Cluster, table: &Table, to: usize) -> Result<()> {
        let (limit, rate) = (self.args.limit, f64::from(self.args.light_rate));
        let plan = Plan {
            workload: Workload::Load,
            keys: LIGHT_KEYS,
            draw: Draw::Uniform,
            value_bytes: VALUE_BYTES,
            threads: LIGHT_IN_FLIGHT_MAX,
            duration: Duration::from_secs(self.args.seconds),
            load_duration_max: None,
            rate: None,
            load_first: false,
            seed: 0,
        };
        let load = load(&Arc::new(UndbTarget::new(cluster.client.clone(), table.clone())), &plan);
        settle(cluster).await?;
        let alone = async {
            // The shards wake, and the client learns their leaders.
            load.open(rate, Duration::from_secs(1)).await;
            Ok(load.open(rate, plan.duration).await)
        };
        let alone = limit.run(cluster, "light load", alone).await?;
        let stop = Arc::new(AtomicBool::new(false));
        let moved = async {
            let started = Instant::now();
            cluster.run_command(&move_args(to), []).await?;
            stop.store(true, Ordering::Relaxed);
            Result::<f64>::Ok(started.elapsed().as_secs_f64())
        };
        let loaded = async { Ok(load.open_until(rate, limit.duration(), stop.clone()).await) };
        let (seconds, during) =
            limit.run(cluster, "move under a light load", futures::future::try_join(moved, loaded)).await?;
        self.figures.add("move under a light load: MB/s", self.source.bytes / 1e6 / seconds, 1);
        let p99_alone = self.add_latencies("without a move", alone);
        let p99_during = self.add_latencies("during a move", during);
        self.figures.add("light load: p99 during a move / without", p99_during / p99_alone, 2);
        self.verify(cluster, "move under a light load").await
    }

    /// Returns the p99.
    fn add_latencies(&mut self, when: &str, tally: Tally) -> f64 {
        let [p50, p99] = [0.5, 0.99].map(|quantile| tally.write.value_at_quantile(quantile) as f64 / 1e3);
        self.figures.add(format!("light load {when}: writes"), tally.done() as f64, 0);
        self.figures.add(format!("light load {when}: p50 ms"), p50, 1);
        self.figures.add(format!("light load {when}: p99 ms"), p99, 1);
        let note = |error| format!("{} writes failed {when}, for example with {error}", tally.errors);
        self.figures.notes.extend(tally.error.as_ref().map(note));
        p99
    }
}

fn move_args(to: usize) -> [&'static str; 6] {
    ["move", "table", TABLE, "--to", STORE_CLUSTERS[to], "--wait"]
}

/// Keeps the work that a step has left behind out of the next step.
async fn settle(cluster: &Cluster) -> Result<()> {
    cpu::calm(&cluster.pids()).await?;
    rustix::fs::sync();
    Ok(())
}
