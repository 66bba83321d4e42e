//! `shape`: one store that has as many shards and files as a store of terabytes, but small segments and values.
//!
//! ## Method
//!
//! The store has the 5,500 shards and 32,000 files of a store with 2 TB. Such a store has that many shards if they are
//! limited to about 512 MiB; the default limit gives fewer. The benchmark needs 34 GB of free disk space. A cgroup limits the
//! store's memory by the sizing rule (docs/operate/sizing.md), without the part for disk. The retained log is limited to 256
//! MiB, because a start reads a checkpoint of all shards in each of its segments.

use super::figures::{Comparison, Figures};
use super::records::Records;
use super::step::{StepLimit, take_peak_mib};
use super::{Builds, MIB, require_disk, shell_word};
use crate::shards::cluster::{Cluster, Stores, open_tables};
use crate::shards::cpu::Meter;
use crate::shards::runner::LATE_COMMITS_AFTER;
use crate::shards::say;
use crate::{Result, size};
use futures::{StreamExt, TryStreamExt, future, stream};
use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};
use undb_load::control_group::{self, ControlGroup};
use undb_sdk::{Key, Table};

/// The rule of docs/operate/sizing.md: a fixed amount, and an amount for each replica.
const BASE_MEMORY_BYTES: u64 = 512 << 20;
const REPLICA_MEMORY_BYTES: u64 = 512 << 10;
const TABLE_SHARDS_MAX: u32 = 1000;
/// Each segment begins with a checkpoint of about 27 bytes for each shard. If that is more than a third of the segment, garbage
/// collection merges the segments, and the store never gets enough files.
const SEGMENT_BYTES_PER_SHARD_MIN: u64 = 88;
/// A start reads the retained log. Its default size would be thousands of small segments, instead of 32 large ones.
const RETAINED_BYTES: u64 = 256 << 20;
const IN_FLIGHT: usize = 256;
const FILES_POLL_INTERVAL: Duration = Duration::from_millis(500);
const STILL_PATIENCE: Duration = Duration::from_secs(60);

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- shape
  cargo run --release -p undb-bench -- shape --value 4KiB --load-seconds 1700    four times the pairs
  cargo run --release -p undb-bench -- shape --shards 100 --files 300

The shards take turns to get one value, until the log has --files segments. Nearly every value then makes its
own pair of a shard and a file that holds data of that shard, so --segment and --value set their number. The store is killed
at the end of the load. After its restart, every record is verified and the idle store is measured. Memory is the peak
resident size, without the page cache. The memory limit needs root and writable cgroups.";

/// Measure memory, restart time and idle CPU of a store with very many shards and files
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Number of shards
    #[arg(long, default_value_t = 5500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    shards: u32,
    /// Number of log segments
    #[arg(long, default_value_t = 32_000, value_parser = clap::value_parser!(u64).range(1..))]
    files: u64,
    /// Size of a log segment
    #[arg(long, default_value = "512KiB", value_parser = size::parse, value_name = "SIZE")]
    segment: u64,
    /// Size of a value
    #[arg(long, default_value = "16KiB", value_parser = size::parse, value_name = "SIZE")]
    value: u64,
    /// End the load after this long, even if there are fewer files
    #[arg(long, default_value_t = 900, value_name = "SECONDS")]
    load_seconds: u64,
    /// Memory limit of the store [default: 512 MiB + 512 KiB per shard]
    #[arg(long, value_parser = size::parse, value_name = "SIZE")]
    memory: Option<u64>,
    /// Duration of the idle measurement
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    #[command(flatten)]
    limit: StepLimit,
    #[command(flatten)]
    builds: Builds,
}

/// A table, and a hash key that selects one of its shards.
type ShardKey = (Table, String);

/// Measures and prints the table, after an error with the figures so far.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let segment_min = u64::from(args.shards) * SEGMENT_BYTES_PER_SHARD_MIN;
    if args.segment < segment_min {
        return Err(
            format!("--segment must be at least {segment_min} bytes for {} shards", args.shards).into()
        );
    }
    if !(1..=args.segment).contains(&args.value) {
        return Err("--value must be at least one byte, and at most --segment".into());
    }
    let programs = args.builds.find()?;
    require_disk(dir, args.files.saturating_mul(args.segment).saturating_mul(2), "--files or --segment")?;
    let (mut runs, mut result) = (Vec::new(), Ok(()));
    for (system, program, home) in programs.each(dir) {
        let mut figures = Figures::new(system.name());
        result = result.and(measure(&args, program, &home, &mut figures).await);
        runs.push(figures);
    }
    println!("One store with segments of {}\n\n{}", size::shown(args.segment), Comparison(&runs));
    result
}

async fn measure(args: &Args, program: &str, dir: &Path, figures: &mut Figures) -> Result<()> {
    // The group is declared before the cluster, so that it is empty when it is removed.
    let group = limit_memory(args, figures);
    let prelude =
        group.as_ref().map(|group| format!("echo $$ >{}", shell_word(&group.path().join("cgroup.procs"))));
    let settings = format!("[log]\nsegment_bytes = {}\nretained_bytes = {RETAINED_BYTES}\n", args.segment);
    let mut cluster =
        Cluster::start_with(program, dir, Stores { count: 1, settings: &settings, prelude }).await?;
    let limit = args.limit;

    let firsts = (0..args.shards).step_by(TABLE_SHARDS_MAX as usize);
    let sizes: Vec<u32> = firsts.map(|first| (args.shards - first).min(TABLE_SHARDS_MAX)).collect();
    let created = async { open_tables(&cluster.client, &cluster.create_tables(&sizes, 1).await?).await };
    let tables = limit.run(&cluster, "create the shards", created).await?;
    let keys_of = |table: &Table| {
        let keys = undb_load::key_of_each_shard(table, "shard-");
        keys.into_iter().map(|key| (table.clone(), key)).collect::<Vec<_>>()
    };
    let shards: Vec<ShardKey> = tables.iter().flat_map(keys_of).collect();
    figures.add("shards", shards.len() as f64, 0);
    figures.add("peak MiB with empty shards", take_peak_mib(&cluster)?, 0);

    let expected = args.files.saturating_mul(args.segment) / args.value;
    let mut records = Records::new(expected, args.value as usize..=args.value as usize);
    let started = Instant::now();
    records.count = limit.run(&cluster, "load", fill(args, &cluster, &shards, &records)).await?;
    figures.add("load: seconds", started.elapsed().as_secs_f64(), 0);
    let files = cluster.total(|stats| stats.segments).await?;
    if files < args.files {
        figures
            .notes
            .push(format!("the load ended with {files} of {} files; raise --load-seconds", args.files));
    }
    figures.add("files", files as f64, 0);
    figures.add("records", records.count as f64, 0);
    figures.add("pairs of shard and file, at most", records.count.min(files * shards.len() as u64) as f64, 0);
    figures.add(
        "MiB moved by garbage collection",
        cluster.total(|stats| stats.relocated_bytes).await? as f64 / MIB,
        0,
    );
    figures.add("peak MiB during the load", take_peak_mib(&cluster)?, 0);

    let ready_seconds = limit.restart(&mut cluster).await?;
    figures.add("restart after kill -9: seconds until ready", ready_seconds, 1);
    let probe =
        async |(table, key): &ShardKey| Result::<()>::Ok(table.put(key.clone(), "probe").await.map(drop)?);
    let probed = stream::iter(&shards).map(Ok).try_for_each_concurrent(IN_FLIGHT, probe);
    let ready = Instant::now();
    limit.run(&cluster, "write to each shard", probed).await?;
    let seconds = ready_seconds + ready.elapsed().as_secs_f64();
    figures.add("restart after kill -9: seconds until each shard took a write", seconds, 1);
    figures.add("peak MiB during the restart", take_peak_mib(&cluster)?, 0);

    let usage = limit.measure(&cluster, "verify", records.verify(&tables)).await?;
    figures.add("peak MiB while all records are verified", usage.peak_mib, 0);
    limit.run(&cluster, "idle", idle(args, &cluster, figures)).await
}

/// Returns a cgroup with the memory limit, or adds a note that there is none.
fn limit_memory(args: &Args, figures: &mut Figures) -> Option<ControlGroup> {
    let bytes = args.memory.unwrap_or(BASE_MEMORY_BYTES + u64::from(args.shards) * REPLICA_MEMORY_BYTES);
    match ControlGroup::create(Path::new(control_group::ROOT), bytes) {
        Ok(group) => {
            figures.add("cgroup memory limit, MiB", bytes as f64 / MIB, 0);
            Some(group)
        }
        Err(error) => {
            let note = format!(
                "the store runs WITHOUT a memory limit, because no cgroup can be created in {}: {error}; run this as \
                 root on a machine with writable cgroups",
                control_group::ROOT
            );
            say(&note);
            figures.notes.push(note);
            None
        }
    }
}

/// Writes to the shards in turn until the store has enough files, and returns the number of records.
async fn fill(args: &Args, cluster: &Cluster, shards: &[ShardKey], records: &Records) -> Result<u64> {
    let (is_done, count) = (Cell::new(false), Cell::new(0));
    let put = async |number: u64| {
        let (table, hash_key) = &shards[number as usize % shards.len()];
        table.put(Key::from((hash_key, Records::key(number))), records.value(number)).await?;
        count.set(count.get() + 1);
        Result::<()>::Ok(())
    };
    let numbers = stream::iter(0..).take_while(|_| future::ready(!is_done.get()));
    let watch = async {
        let (started, mut tenths) = (Instant::now(), 0);
        while tenths < 10 && started.elapsed().as_secs() < args.load_seconds {
            tokio::time::sleep(FILES_POLL_INTERVAL).await;
            let files = cluster.total(|stats| stats.segments).await?;
            if files * 10 / args.files > tenths {
                tenths = files * 10 / args.files;
                say(format_args!("load: {files} files, {} records", count.get()));
            }
        }
        is_done.set(true);
        Ok(())
    };
    future::try_join(numbers.map(Ok).try_for_each_concurrent(IN_FLIGHT, put), watch).await?;
    Ok(count.get())
}

async fn idle(args: &Args, cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    let (is_still, ()) =
        tokio::join!(cluster.wait_still(STILL_PATIENCE), tokio::time::sleep(LATE_COMMITS_AFTER));
    if !is_still? {
        figures.notes.push(format!("the idle store still wrote to its files after {STILL_PATIENCE:?}"));
    }
    let meter = Meter::start(&cluster.store_pids())?;
    tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    figures.add("idle: CPU, % of a core", 100.0 * meter.shares()?.iter().sum::<f64>(), 2);
    figures.add("idle: resident MiB", cluster.total(|stats| stats.memory_bytes).await? as f64 / MIB, 0);
    figures.add("idle: files", cluster.total(|stats| stats.segments).await? as f64, 0);
    Ok(())
}
