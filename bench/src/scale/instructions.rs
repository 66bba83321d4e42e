//! `instructions`: the instructions and allocations of a read and a write in one of many tables, counted by callgrind.
//!
//! ## Method
//!
//! `instructions` runs three stores under callgrind, and counts their instructions and allocations during reads and writes of
//! 1,000 tables. The counts exclude the kernel, and depend little on the machine's speed, so they suit a comparison with
//! `--baseline`. The tables are written in turn, so each write is its own Raft entry in every build.
//!
//! Callgrind slows the stores down, so their Raft and maintenance intervals are stretched twentyfold. The report lists what
//! could still distort a comparison.
//!
//! On Linux 6.4 and later, a store crashes under valgrind in `check_elf_base`. Build each binary with `cargo build --release -p
//! undb -p undb-raft --features rustix/use-libc-auxv` to avoid that.

use super::figures::{Comparison, Figures};
use super::records::Records;
use super::step::StepLimit;
use super::{Builds, shell_word};
use crate::Result;
use crate::shards::VALUE_BYTES;
use crate::shards::attempts::FailedAttempts;
use crate::shards::cluster::{Cluster, PATIENCE, STORES, Stores, open_tables};
use crate::shards::throttled::lost_leaders;
use futures::{StreamExt, TryStreamExt, stream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::process::Command;
use undb_sdk::{Client, Options, Table};
use undb_test_support::Ran;

/// The functions of the C library that allocate.
const ALLOCATORS: [&str; 6] = ["malloc", "calloc", "realloc", "posix_memalign", "memalign", "aligned_alloc"];
const START_HINT: &str = "If a store crashed in check_elf_base, build it with \
                          `cargo build --release -p undb -p undb-raft --features rustix/use-libc-auxv`.";
const IDLE_DURATION: Duration = Duration::from_secs(5);
/// The stores' counters that show whether two runs have batched their work alike.
const COUNTERS: [&str; 4] = [
    concat!("undb_store_entry_commands", "_count"),
    "undb_raft_messages_total",
    "undb_raft_batches_total",
    "undb_log_frames_total",
];

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p undb-bench -- instructions --baseline /path/to/older/undb
  cargo run --release -p undb-bench -- instructions --tables 50 --in-flight 16 --profiles profiles

Three stores run under callgrind, which needs valgrind and vgdb in PATH. Only the measured requests are counted, in all
threads of the stores and without the kernel. The tables take turns to get a value of 1 KiB, so each write is its own
Raft entry in every build. Allocations are calls of malloc and its relatives. Compare only builds of the same profile.";

/// Count the instructions and allocations of a read and a write in many tables with callgrind
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Number of tables, each with one shard
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..))]
    tables: u16,
    /// Number of measured reads, and of writes, for each table
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Number of concurrent writes. Keep it well below --tables, and so low that the slow stores refuse none
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Factor by which the stores' Raft and maintenance intervals are stretched, to match the slowdown of callgrind
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=100))]
    slowdown: u64,
    /// Keep the profiles of the measured writes in this directory, for callgrind_annotate
    #[arg(long, value_name = "DIR")]
    profiles: Option<PathBuf>,
    #[command(flatten)]
    limit: StepLimit,
    #[command(flatten)]
    builds: Builds,
}

impl Args {
    /// Returns the arguments of a run that takes about a minute for each build.
    pub fn short(builds: Builds, limit: StepLimit) -> Self {
        Self { tables: 64, rounds: 30, in_flight: 16, slowdown: 20, profiles: None, limit, builds }
    }
}

/// Measures and prints the table, after an error with the figures so far.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let programs = args.builds.find()?;
    run_tool(Command::new("valgrind").arg("--version")).await?;
    args.profiles.iter().try_for_each(std::fs::create_dir_all)?;
    let attempts = FailedAttempts::default();
    attempts.install()?;
    let (mut runs, mut result) = (Vec::new(), Ok(()));
    for (system, program, home) in programs.each(dir) {
        let mut figures = Figures::new(system.name());
        result = result.and(measure(&args, program, &home, &attempts, &mut figures).await);
        runs.push(figures);
    }
    println!(
        "Three stores together; {} writes to each of {} tables, {} in flight\n\n{}",
        args.rounds,
        args.tables,
        args.in_flight,
        Comparison(&runs)
    );
    result
}

/// With the default intervals, timers would do far more work per write than at full speed, and leaders would be lost.
fn stretched_settings(slowdown: u64) -> String {
    let [maintain, heartbeat, election_min, election_max] = [200, 250, 1000, 2000].map(|ms| ms * slowdown);
    format!(
        "[engine]\nmaintain_ms = {maintain}\n[raft]\nheartbeat_ms = {heartbeat}\nelection_min_ms = {election_min}\n\
         election_max_ms = {election_max}\nslow_sync_ms = 0\n"
    )
}

async fn measure(
    args: &Args,
    program: &str,
    dir: &Path,
    attempts: &FailedAttempts,
    figures: &mut Figures,
) -> Result<()> {
    let settings = stretched_settings(args.slowdown);
    let stores = Stores { count: STORES, settings: &settings, prelude: Some(Callgrind::prelude(dir)) };
    let cluster = Cluster::start_with(program, dir, stores).await;
    let cluster = cluster.map_err(|error| format!("the cluster did not start: {error}\n{START_HINT}"))?;
    let (limit, mut callgrind) = (args.limit, Callgrind { dir, pids: cluster.store_pids(), dumps: 0 });
    let mut options = Options::new([cluster.endpoint()]);
    (options.timeouts.attempt, options.timeouts.read, options.timeouts.write) =
        (PATIENCE / 4, PATIENCE, PATIENCE);
    let client = Client::connect(options).await?;
    let created = async {
        let names = cluster.create_tables(&vec![1; args.tables.into()], STORES).await?;
        cluster.wait_balanced().await?;
        open_tables(&client, &names).await
    };
    let tables = limit.run(&cluster, "create the tables", created).await?;
    let round = u64::from(args.tables);
    let writes = round * u64::from(args.rounds);
    let records = Records::new(round + writes, VALUE_BYTES..=VALUE_BYTES);

    let idle = async {
        callgrind.send(&["instrumentation", "on"]).await?;
        let started = Instant::now();
        tokio::time::sleep(IDLE_DURATION).await;
        Ok(callgrind.dump().await?.instructions as f64 / started.elapsed().as_secs_f64())
    };
    let idle_per_s = limit.run(&cluster, "count while idle", idle).await?;
    // This wakes the groups, and lets callgrind translate the code of a write.
    limit.run(&cluster, "warm up", write(args, &tables, &records, 0..round)).await?;

    let counted = async {
        read(args, &tables, round).await?;
        callgrind.send(&["zero"]).await?;
        read(args, &tables, writes).await?;
        let counts = callgrind.dump().await?;
        figures.add("instructions per read", counts.instructions as f64 / writes as f64, 0);
        figures.add("allocations per read", counts.allocations as f64 / writes as f64, 1);
        Ok(())
    };
    limit.run(&cluster, "count the reads", counted).await?;

    let counted = async {
        let (leaders, before) = (cluster.leaders().await?, counters(&cluster).await?);
        attempts.take();
        callgrind.send(&["zero"]).await?;
        let started = Instant::now();
        write(args, &tables, &records, round..round + writes).await?;
        let seconds = started.elapsed().as_secs_f64();
        let counts = callgrind.dump().await?;
        callgrind.send(&["instrumentation", "off"]).await?;
        let after = counters(&cluster).await?;
        let [entries, messages, packets, commits] = std::array::from_fn(|at| after[at] - before[at]);
        let writes = writes as f64;
        for (what, value, decimals) in [
            ("instructions per write", counts.instructions as f64 / writes, 0),
            ("allocations per write", counts.allocations as f64 / writes, 1),
            ("commands per entry", writes / entries, 2),
            ("Raft messages per write", messages / writes, 2),
            ("packets per write", packets / writes, 2),
            ("group commits per write", commits / writes, 2),
            ("instructions of idle stores in the same time, per write", idle_per_s * seconds / writes, 0),
            ("writes/s under callgrind", writes / seconds, 0),
            ("failed attempts", attempts.take().iter().sum::<u64>() as f64, 0),
            ("leaders lost", lost_leaders(&leaders, &cluster.leaders().await?).len() as f64, 0),
        ] {
            figures.add(what, value, decimals);
        }
        Ok(())
    };
    limit.run(&cluster, "count the writes", counted).await?;
    if let Some(profiles) = &args.profiles {
        for (index, path) in callgrind.last_dumps().enumerate() {
            std::fs::copy(path, profiles.join(format!("callgrind.out.{}-{}", figures.name, index + 1)))?;
        }
    }
    Ok(())
}

/// Reads the first record of each table in turn, `count` times in all.
async fn read(args: &Args, tables: &[Table], count: u64) -> Result<()> {
    let get = async |number: u64| {
        let number = number % tables.len() as u64;
        tables[number as usize].get(Records::key(number)).await?.ok_or("a record is missing")?;
        Result::<()>::Ok(())
    };
    stream::iter(0..count).map(Ok).try_for_each_concurrent(usize::from(args.in_flight), get).await
}

/// Writes records to the tables in turn.
async fn write(args: &Args, tables: &[Table], records: &Records, numbers: Range<u64>) -> Result<()> {
    let put = async |number: u64| {
        tables[number as usize % tables.len()].put(Records::key(number), records.value(number)).await?;
        Result::<()>::Ok(())
    };
    stream::iter(numbers).map(Ok).try_for_each_concurrent(usize::from(args.in_flight), put).await
}

async fn counters(cluster: &Cluster) -> Result<Vec<f64>> {
    let mut values = Vec::new();
    for name in COUNTERS {
        values.push(cluster.counter(name).await? as f64);
    }
    Ok(values)
}

/// Controls callgrind in the stores.
struct Callgrind<'a> {
    /// Holds the profiles, and the pipes through which vgdb reaches the stores.
    dir: &'a Path,
    pids: Vec<u32>,
    dumps: u32,
}

impl Callgrind<'_> {
    /// Returns the shell command that starts a store under callgrind, which counts nothing yet.
    fn prelude(dir: &Path) -> String {
        let [profile, pipes] = ["callgrind.%p", "vgdb"].map(|name| shell_word(&dir.join(name)));
        // A server executes itself again to configure its allocator, which valgrind follows only with --trace-children.
        format!(
            "exec valgrind --tool=callgrind --instr-atstart=no --trace-children=yes --fair-sched=yes \
             --compress-strings=no --callgrind-out-file={profile} --vgdb-prefix={pipes} \"$0\" \"$@\""
        )
    }

    /// Sends a monitor command to all stores.
    async fn send(&self, words: &[&str]) -> Result<()> {
        let pipes = format!("--vgdb-prefix={}", self.dir.join("vgdb").display());
        let send = async |pid: &u32| {
            run_tool(Command::new("vgdb").arg(&pipes).arg(format!("--pid={pid}")).args(words)).await
        };
        futures::future::try_join_all(self.pids.iter().map(send)).await.map(drop)
    }

    /// Returns the counts of all stores since they were last zeroed or dumped.
    async fn dump(&mut self) -> Result<Counts> {
        self.send(&["dump"]).await?;
        self.dumps += 1;
        let mut sum = Counts::default();
        for path in self.last_dumps() {
            let failed = |problem: String| format!("cannot use the profile {}: {problem}", path.display());
            let profile = std::fs::read_to_string(&path).map_err(|error| failed(error.to_string()))?;
            let counts = Counts::parse(&profile).ok_or_else(|| failed("it is incomplete".into()))?;
            sum.instructions += counts.instructions;
            sum.allocations += counts.allocations;
        }
        Ok(sum)
    }

    fn last_dumps(&self) -> impl Iterator<Item = PathBuf> {
        self.pids.iter().map(|pid| self.dir.join(format!("callgrind.{pid}.{}", self.dumps)))
    }
}

async fn run_tool(command: &mut Command) -> Result<()> {
    let name = command.as_std().get_program().display().to_string();
    let output = command.kill_on_drop(true).output().await;
    match Ran::from(output.map_err(|error| format!("cannot run {name}: {error}; install valgrind"))?) {
        Ran { code: 0, .. } => Ok(()),
        failed => Err(format!("{name} ended with {failed}").into()),
    }
}

#[derive(Debug, Default, PartialEq)]
struct Counts {
    instructions: u64,
    allocations: u64,
}

impl Counts {
    /// Reads a profile whose names are not compressed. A call from one allocator to another is not counted again.
    fn parse(profile: &str) -> Option<Self> {
        // A name may end with a symbol version or a recursion depth.
        let allocates = |function: &str| {
            function.split(['@', '\'']).next().is_some_and(|name| ALLOCATORS.contains(&name))
        };
        let first_number = |text: &str| text.split_whitespace().next()?.parse::<u64>().ok();
        let (mut caller, mut callee, mut allocations) = ("", "", 0);
        for line in profile.lines() {
            if let Some(total) = line.strip_prefix("totals:") {
                return Some(Self { instructions: first_number(total)?, allocations });
            }
            match line.split_once('=') {
                Some(("fn", name)) => caller = name,
                Some(("cfn", name)) => callee = name,
                Some(("calls", count)) if allocates(callee) && !allocates(caller) => {
                    allocations += first_number(count)?
                }
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_gives_its_instructions_and_the_outermost_allocations() {
        let calls = "events: Ir\nfn=work\n0 50\ncfn=malloc\ncalls=7 0\n0 300\ncfn=free\ncalls=9 0\n0 200\n\
                     cfn=realloc'2\ncalls=2 0\n0 90\nfn=realloc\ncfn=malloc\ncalls=1 0\n0 40\n";
        assert_eq!(Counts::parse(calls), None);
        assert_eq!(
            Counts::parse(&format!("{calls}\ntotals: 640\n")),
            Some(Counts { instructions: 640, allocations: 9 })
        );
    }
}
