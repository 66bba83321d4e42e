//! `engines`: the project's log and engine beside embedded engines, in turns (turns.rs), in one table.
//!
//! ```text
//! engines ── for each size of values and each engine ──> measure   (a process of its own, child.rs)
//!    |                                                     phases.rs on one of peer/
//!    └─ table.rs, svg.rs <── figures and samples, JSON lines (job.rs) ──┘
//! ```
//!
//! ## Method
//!
//! | Condition | How it is kept equal |
//! |---|---|
//! | Isolation | Each engine has its own process and an empty directory. |
//! | Time | Engines take turns of two seconds (`--turn`) while the others are suspended, so that drift affects all alike. Kernel writeback and engine timers continue. |
//! | Memory | A cgroup limits each process, including its page cache (`--memory`; needs root). The engine may cache a quarter of that. |
//! | Durability | A write is acknowledged once it is synced. Every engine uses group commit. |
//! | Data | Keys have 24 bytes. Values are random and incompressible. |
//! | File sizes | Memtables, log segments and value files are 1/256 of the data, between 4 and 64 MiB, and smaller when memory is small. |
//!
//! 1. **Load** writes every key once, in random order.
//! 2. **Warm-up** overwrites the data `--warm-up` times without measuring. It is off by default.
//! 3. **Mixed** reads and overwrites until the data has been overwritten `--overwrite` times. A wrong read ends the run.
//! 4. **Read-only** gets Zipf keys, first to fill the caches and then to count disk reads (read_only.rs). It is off by default.
//! 5. **Scan** reads 100 records at a time from random keys, on one thread.
//!
//! Before and after the mixed phase the benchmark waits until the engine stops writing, so deferred work counts.
//!
//! After a load, UNDB copies nothing until garbage reaches its space cap. Without a warm-up, the write amplification
//! includes that cheap start. The figure for the second half of the mixed phase shows whether the state was steady.
//!
//! ## Differences from a store
//!
//! UNDB runs one replica of each of eight shards. Unlike in a store, compactions never pause, and 448 files of each kind stay
//! open (a store's limits depend on its machine).

mod child;
mod clock;
mod flash;
mod job;
mod mixed;
mod peer;
mod phases;
mod ratios;
mod read_only;
mod svg;
mod table;
mod turns;
pub mod usage;

pub use child::measure;

use crate::Result;
use crate::size;
use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressStyle};
use job::{Job, Sample};
use peer::Peer;
use std::path::{Path, PathBuf};
use svg::{Axis, Series};
use turns::Found;
use undb_engine::EngineOptions;

/// What the row of the tiers is held against.
const PUBLISHED: &str = "Published for PMEM-RocksDB, with log, values and cache in persistent memory, against RocksDB: \
3.3 times the writes at 0.57 of the p99, and 1.7 times the reads.";

const EXAMPLES: &str = "\
Examples:
  undb-bench engines                                        some minutes, values of 4 KiB
  undb-bench engines --engines undb,fjall --values 1KiB,32KiB --svg pictures
  undb-bench engines --data 16GiB --overwrite 5 --values 1KiB,4KiB,32KiB --memory 1GiB --limit 14400 --turn 0
  undb-bench engines --data 2400MiB --values 100 --overwrite 0.1 --limit 3600 --turn 0   20 million keys
  undb-bench engines --engines undb --values 1KiB --load-threads 32 --warm-up 2 --threads 1 --overwrite 0.1
  undb-bench engines --engines undb,cached --data 1GiB --memory 128MiB --overwrite 0 --read-only 2
  undb-bench engines --engines undb --values 32KiB --data 1GiB --warm-up 6 --limit 600 --flash-model 4MiB,16MiB
With RocksDB and BlobDB (half an hour to compile, needs clang):
  cargo run --release -p undb-bench --features rocksdb -- engines

The workload: every key is written once; then keys are read and overwritten 1:1, drawn by a zipf
distribution (0.99); then ranges of 100 records are read by one thread. Values are random bytes.

The columns:
  write amp.       bytes written to the disk in the mixed phase for each byte of keys and values
  2nd half         the same for the second half of that phase; in a steady state the two agree
  space amp.       bytes of files for each byte of keys and values that can be read
  memory           peak resident memory, without the page cache (which also counts towards --memory)
  write rate kept  how fast the last tenth of the keys was loaded, compared with the first
Measure space with --data 16GiB: with little data, files of 4 to 64 MiB that await deletion distort it.
Engines that take turns are all on the disk at once, with up to three times --data each.
To estimate the noise, list one engine twice: --engines undb,undb";

/// Compare UNDB's storage engine with embedded engines: amplification, throughput and latency
///
/// Each engine runs alone in its own process, with the same memory limit. The limit is a cgroup that includes
/// the page cache, and needs root. A write is acknowledged after it is synced, and concurrent writers share a
/// sync. --dir must be on the disk to be measured: I/O on tmpfs is not counted.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Engines to measure, in this order
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Peer::value_variants().to_vec())]
    engines: Vec<Peer>,
    /// Total size of the keys and values to load
    #[arg(long, value_name = "SIZE", value_parser = size::parse, default_value = "512MiB")]
    data: u64,
    /// Number of times that the data is overwritten after the load
    #[arg(long, value_name = "TIMES", default_value_t = 2.0)]
    overwrite: f64,
    /// Number of times that the data is overwritten before measuring begins, to reach a steady state
    #[arg(long, value_name = "TIMES", value_parser = parse_times, default_value_t = 0.0)]
    warm_up: f64,
    /// Add a read-only phase that counts disk reads: its number of gets per key, after three per key that fill the caches
    #[arg(long, value_name = "TIMES", value_parser = parse_times, default_value_t = 0.0)]
    read_only: f64,
    /// Value sizes in bytes; each size gets its own section of the results
    #[arg(long, value_name = "SIZES", value_parser = size::parse, value_delimiter = ',', default_value = "4KiB")]
    values: Vec<u64>,
    /// Memory limit of each engine, of which its own cache may use a quarter
    #[arg(long, value_name = "SIZE", value_parser = size::parse, default_value = "256MiB")]
    memory: u64,
    /// Number of concurrent reads and writes
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..))]
    threads: u16,
    /// Number of concurrent writes during the load and the warm-up; the default is --threads
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    load_threads: Option<u16>,
    /// UNDB's cap on space amplification, from 1.3 to 3; a higher cap takes more disk and fewer writes
    #[arg(
        long,
        value_name = "RATIO",
        value_parser = parse_space_cap,
        default_value_t = EngineOptions::default().space_amplification_max
    )]
    space_cap: f64,
    /// UNDB's separation threshold, at most 1MiB; smaller values are stored in the index
    #[arg(long, value_name = "SIZE", value_parser = parse_threshold, default_value = "1KiB")]
    threshold: u32,
    /// Time limit in seconds for each phase of an engine; a row that hits it is marked *
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    /// Shorter time limits in seconds for the other engines: one for the load and other phases, one for the mixed phase
    #[arg(long, value_names = ["LOAD", "MIXED"], num_args = 2)]
    peer_limits: Vec<u64>,
    /// Engines that are exempt from --peer-limits
    #[arg(
        long,
        value_enum,
        value_name = "ENGINES",
        value_delimiter = ',',
        requires = "peer_limits",
        hide_possible_values = true
    )]
    in_full: Vec<Peer>,
    /// Seconds that an engine runs before it is paused for the next one; 0 runs them one after another
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    turn: u64,
    /// Other builds of this program to compare with; each also runs the first of --engines, and ignores flags that it lacks
    #[arg(long, value_name = "PROGRAMS", value_delimiter = ',')]
    against: Vec<PathBuf>,
    /// Replay the writes of undb and lsm on a model of an SSD, with erase units of each of these sizes
    #[arg(long, value_name = "SIZES", value_parser = flash::parse_erase_unit, value_delimiter = ',')]
    flash_model: Vec<u64>,
    /// Random seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Directory for the engines' files, which are deleted after each run
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Draw latency and amplification over time, as SVG files in this directory
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
    /// Print one JSON object per engine instead of the table
    #[arg(long)]
    json: bool,
}

fn parse_times(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|times| (0.0..=1e6).contains(times)).ok_or("use a number from 0 to 1000000")
}

fn parse_space_cap(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|cap| (1.3..=3.0).contains(cap)).ok_or("use a number from 1.3 to 3")
}

fn parse_threshold(text: &str) -> Result<u32, String> {
    match size::parse(text)? {
        bytes if bytes <= 1 << 20 => Ok(bytes as u32),
        _ => Err("use at most 1MiB, or --engines lsm to keep every value in the index".into()),
    }
}

/// Runs them in turn and prints a line for each.
pub async fn run(args: Args) -> Result<()> {
    if !args.flash_model.is_empty() && !args.engines.iter().any(|engine| engine.can_be_recorded()) {
        return Err(
            "--flash-model replays only the writes of undb and lsm; add one of them to --engines".into()
        );
    }
    if let Some(dir) = &args.svg {
        std::fs::create_dir_all(dir)?;
    }
    let limited = turns::limited(args.memory).map(drop);
    if let Err(error) = &limited {
        eprintln!(
            "no control group of its own ({error}): the page cache has no limit. Run this as root, or all of it \
             in `systemd-run --user --scope -p MemoryMax={}` and with --turn 0",
            args.memory
        );
    }
    let bar = ProgressBar::new(1000);
    bar.set_style(ProgressStyle::with_template("{prefix}: {msg:7} {bar:30} {percent}% {elapsed}")?);
    if !args.json {
        println!("{}", table::header());
    }
    let mut below = Vec::new();
    for value_bytes in &args.values {
        let (jobs, mut rows, mut drawn) = (args.jobs(*value_bytes)?, Vec::new(), Vec::new());
        for jobs in jobs.chunks(if args.turn == 0 { 1 } else { jobs.len() }) {
            for ((_, job), found) in jobs.iter().zip(turns::run(jobs, limited.is_ok(), &bar).await?) {
                bar.suspend(|| println!("{}", args.line(job, &found)));
                let Ok((figures, samples)) = found else { continue };
                rows.push((job.clone(), figures));
                // Of our own rows only the plain one: the others would lie on top of it.
                if job.engine == Peer::Undb || !job.engine.is_ours() {
                    drawn.push((job.name.clone(), samples));
                }
            }
        }
        below.extend(ratios::lines(&rows));
        below.extend(read_only::lines(&rows));
        below.extend(rows.iter().filter_map(|(job, figures)| flash::lines(job, figures)));
        if let Some(dir) = &args.svg {
            draw(dir, *value_bytes, &drawn)?;
        }
    }
    bar.finish_and_clear();
    below.extend(args.engines.contains(&Peer::Tiers).then(|| PUBLISHED.to_owned()));
    if !args.json {
        below.iter().for_each(|lines| println!("\n{lines}"));
    }
    Ok(())
}

impl Args {
    /// Each with the program that does it.
    fn jobs(&self, value_bytes: u64) -> Result<Vec<(PathBuf, Job)>> {
        let this = std::env::current_exe()?;
        let own = self.engines.iter().map(|engine| (this.clone(), self.job(*engine, value_bytes)));
        let others = self.against.iter().map(|program| {
            let name = program.display().to_string();
            (program.clone(), Job { name, ..self.job(self.engines[0], value_bytes) })
        });
        Ok(own.chain(others).collect())
    }

    fn job(&self, engine: Peer, value_bytes: u64) -> Job {
        let (limit_s, mixed_limit_s) = match self.peer_limits[..] {
            [load, mixed] if !engine.is_ours() && !self.in_full.contains(&engine) => (load, mixed),
            _ => (self.limit, self.limit),
        };
        Job {
            engine,
            name: engine.to_string(),
            dir: self.dir.clone(),
            value_bytes,
            data_bytes: self.data,
            warm_up: self.warm_up,
            overwrite: self.overwrite,
            read_only: self.read_only,
            memory_bytes: self.memory,
            threads: self.threads.into(),
            load_threads: self.load_threads.unwrap_or(self.threads).into(),
            space_cap: self.space_cap,
            threshold_bytes: self.threshold,
            limit_s,
            mixed_limit_s,
            turn_s: self.turn,
            erase_units: if engine.can_be_recorded() { self.flash_model.clone() } else { Vec::new() },
            seed: self.seed,
            control_group: None,
            fast_dir: "/dev/shm".into(),
        }
    }

    /// One engine's, as it was asked for.
    fn line(&self, job: &Job, result: &Found) -> String {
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
