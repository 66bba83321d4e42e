//! `engines`: the project's log and engine beside embedded engines, one after the other, in one table.
//!
//! ```text
//! engines ── for each size of values and each engine ──> measure   (a process of its own, child.rs)
//!    |                                                     phases.rs on one of peer/
//!    └─ table.rs, svg.rs <── figures and samples, JSON lines (job.rs) ──┘
//! ```

mod child;
mod job;
mod mixed;
mod peer;
mod phases;
mod svg;
mod table;
mod usage;

pub use child::measure;

use crate::Result;
use crate::size;
use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressStyle};
use job::{Figures, Job, Sample};
use peer::Peer;
use std::path::{Path, PathBuf};
use svg::{Axis, Series};
use undb_bench::control_group::{self, ControlGroup};

/// What the row of the tiers is held against.
const PUBLISHED: &str = "Published for PMEM-RocksDB, with log, values and cache in persistent memory, against RocksDB: \
3.3 times the writes at 0.57 of the p99, and 1.7 times the reads.";

const EXAMPLES: &str = "\
Examples:
  undb-bench engines                                        some minutes, values of 4 KiB
  undb-bench engines --engines undb,fjall --values 1KiB,32KiB --svg pictures
  undb-bench engines --data 16GiB --overwrite 5 --values 1KiB,4KiB,32KiB --memory 1GiB --limit 14400
  undb-bench engines --data 2400MiB --values 100 --overwrite 0.1 --limit 3600   20 million keys
With RocksDB and BlobDB (half an hour to compile, needs clang):
  cargo run --release -p undb-bench --features rocksdb -- engines

What is done: every key is written once; then keys are read and overwritten 1:1, drawn by a zipf
distribution (0.99); then ranges of 100 records are read by one thread. Values are random bytes.

The columns:
  write amp.       bytes written to the disk in the mixed phase for each byte of keys and values
  space amp.       bytes of files for each byte of keys and values that can be read
  memory           resident at most, without the page cache, which counts for --memory too
  write rate kept  how fast the last tenth of the keys was loaded, compared with the first
Space says little when the data is small: files of 4 to 64 MiB wait to be deleted. Take 16GiB for it.
Some disks become slower as they are written. To see whether yours does, turn round the order with --engines.";

/// UNDB's engine beside embedded ones: amplification, throughput, latencies
///
/// Each runs alone, in a process of its own with the same memory (page cache included, in a control group; that
/// needs root). A write is answered when it is synced, and writers that wait share a sync. --dir must be on the disk
/// that is to be measured: nothing is counted on tmpfs.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Which, in this order
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Peer::value_variants().to_vec())]
    engines: Vec<Peer>,
    /// Keys and values that are loaded
    #[arg(long, value_name = "SIZE", value_parser = size::parse, default_value = "512MiB")]
    data: u64,
    /// How often the data is overwritten after that
    #[arg(long, value_name = "TIMES", default_value_t = 2.0)]
    overwrite: f64,
    /// Bytes of a value; a table's part for each
    #[arg(long, value_name = "SIZES", value_parser = size::parse, value_delimiter = ',', default_value = "4KiB")]
    values: Vec<u64>,
    /// Memory of an engine; it may cache a quarter of that by itself
    #[arg(long, value_name = "SIZE", value_parser = size::parse, default_value = "256MiB")]
    memory: u64,
    /// Reads and writes under way at once
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..))]
    threads: u16,
    /// Seconds after which an engine's load ends, and after which its mixed phase does; such a row has a *
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    /// Shorter limits for the other engines: seconds of their load, and of their mixed phase
    #[arg(long, value_names = ["LOAD", "MIXED"], num_args = 2)]
    peer_limits: Vec<u64>,
    /// Everything that is random comes from it
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Where the engines' files go; they are deleted after each run
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Draw latency and amplification over time, as SVG files in this directory
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
    /// One JSON object an engine instead of the table
    #[arg(long)]
    json: bool,
}

/// Runs them in turn and prints a line for each.
pub async fn run(args: Args) -> Result<()> {
    if let Some(dir) = &args.svg {
        std::fs::create_dir_all(dir)?;
    }
    let limited = |bytes| ControlGroup::create(Path::new(control_group::ROOT), bytes);
    if let Err(error) = limited(args.memory) {
        eprintln!(
            "no control group of its own ({error}): the page cache has no limit. Run this as root, or all of it \
             in `systemd-run --user --scope -p MemoryMax={}`",
            args.memory
        );
    }
    let home = tempfile::Builder::new().prefix("undb-bench-").tempdir_in(&args.dir)?;
    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template("{prefix}: {msg:7} {bar:30} {percent}% {elapsed}")?);
    if !args.json {
        println!("{}", table::header());
    }
    for value_bytes in &args.values {
        let mut drawn = Vec::new();
        for engine in &args.engines {
            let fast = tempfile::Builder::new().prefix("undb-bench-").tempdir_in("/dev/shm")?;
            let mut job =
                Job { fast_dir: fast.path().into(), ..args.job(*engine, *value_bytes, home.path()) };
            // Files in memory count against the group of who writes them.
            let group = limited(args.memory + 2 * job.tier_bytes()).ok();
            job.control_group = group.as_ref().map(|group| group.path().into());
            std::fs::create_dir(&job.dir)?;
            bar.set_prefix(format!("{engine}, {}", size::shown(*value_bytes)));
            bar.reset_elapsed();
            let result = child::run(&job, &bar).await;
            // The next one finds the disk as empty as this one did, and not at work on that.
            std::fs::remove_dir_all(&job.dir)?;
            std::fs::File::open(home.path())?.sync_all()?;
            bar.suspend(|| println!("{}", args.line(&job, &result)));
            // Of our own rows only the plain one: the others would lie on top of it.
            let is_drawn = *engine == Peer::Undb || !engine.is_ours();
            drawn.extend(result.ok().filter(|_| is_drawn).map(|(_, samples)| (engine.to_string(), samples)));
        }
        if let Some(dir) = &args.svg {
            draw(dir, *value_bytes, &drawn)?;
        }
    }
    bar.finish_and_clear();
    if args.engines.contains(&Peer::Tiers) && !args.json {
        println!("\n{PUBLISHED}");
    }
    Ok(())
}

impl Args {
    fn job(&self, engine: Peer, value_bytes: u64, home: &Path) -> Job {
        let (limit_s, mixed_limit_s) = match self.peer_limits[..] {
            [load, mixed] if !engine.is_ours() => (load, mixed),
            _ => (self.limit, self.limit),
        };
        Job {
            engine,
            dir: home.join("data"),
            value_bytes,
            data_bytes: self.data,
            overwrite: self.overwrite,
            memory_bytes: self.memory,
            threads: self.threads.into(),
            limit_s,
            mixed_limit_s,
            seed: self.seed,
            control_group: None,
            fast_dir: PathBuf::new(),
        }
    }

    /// One engine's, as it was asked for.
    fn line(&self, job: &Job, result: &Result<(Figures, Vec<Sample>)>) -> String {
        match (self.json, result) {
            (false, Ok((figures, _))) => table::row(job, figures),
            (false, Err(error)) => table::failure(job, &error.to_string()),
            (true, Ok((figures, _))) => serde_json::json!({"job": job, "figures": figures}).to_string(),
            (true, Err(error)) => serde_json::json!({"job": job, "error": error.to_string()}).to_string(),
        }
    }
}

/// Three pictures for one size of values, with a line for each engine.
fn draw(dir: &Path, value_bytes: u64, engines: &[(String, Vec<Sample>)]) -> Result<()> {
    let lines = |y: fn(&Sample) -> f64| -> Vec<Series> {
        let points = |samples: &[Sample]| samples.iter().map(|sample| (sample.at_s, y(sample))).collect();
        engines.iter().map(|(name, samples)| Series { name: name.clone(), points: points(samples) }).collect()
    };
    let values = |lines: &[Series]| -> Vec<f64> {
        lines.iter().flat_map(|line| &line.points).map(|point| point.1).collect()
    };
    let save = |name: &str, title: &str, y: &Axis, lines: &[Series]| {
        let title = format!("{title}, values of {}", size::shown(value_bytes));
        std::fs::write(dir.join(format!("{name}-{value_bytes}.svg")), svg::draw(&title, y, lines))
    };
    let latency = lines(|sample| sample.write_p99_ms);
    save("write-latency", "p99 of writes, ms", &Axis::log(values(&latency).into_iter()), &latency)?;
    let written = lines(|sample| sample.write_amplification);
    save(
        "write-amplification",
        "Write amplification",
        &Axis::linear(values(&written).into_iter()),
        &written,
    )?;
    let space = lines(|sample| sample.space_amplification);
    save("space-amplification", "Space amplification", &Axis::linear(values(&space).into_iter()), &space)?;
    Ok(())
}
