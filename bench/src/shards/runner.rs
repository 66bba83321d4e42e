//! The systems that take turns in a round, and the measurement of one turn.

use super::cluster::{Cluster, FastPathCounts};
use super::cpu::{self, Meter};
use super::floor::Floor;
use super::table::{Cost, Findings, Series, shards_shown};
use super::tables_target::TablesTarget;
use super::throttled::DURATION_FACTOR;
use super::{Args, Programs, VALUE_BYTES, say};
use crate::Result;
use crate::engines::usage::take_memory_peak_bytes;
use crate::servers::peers::{Etcd, Redis};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use undb_load::{Draw, Load, Plan, Tally, Target, UndbTarget, Workload};
use undb_sdk::Table;

/// Reads count as reads from memory while the disk supplies at most this share of their bytes.
const DISK_SHARE_MAX: f64 = 0.01;
/// After writes to this many shards, stores are idle for ten seconds and then announce their last commits. That work counts
/// as part of the writes' CPU time, and must not fall into another system's turn.
const LATE_COMMITS_SHARDS: usize = 192;
pub const LATE_COMMITS_AFTER: Duration = Duration::from_secs(11);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum System {
    Undb,
    Baseline,
    Etcd,
    Redis,
    Kvrocks,
    Floor,
}

impl System {
    /// Returns the name of one of this system's tables in the output.
    pub fn table_name(self, shards: u32) -> String {
        self.label(&shards_shown(shards))
    }

    pub fn name(self) -> &'static str {
        match self {
            System::Undb => "undb",
            System::Baseline => "baseline",
            System::Etcd => "etcd",
            System::Redis => "redis-server",
            System::Kvrocks => "Kvrocks",
            System::Floor => "the floor",
        }
    }

    /// Marks a name in the output if it belongs to the baseline.
    pub fn label(self, name: &str) -> String {
        let prefix = if self == System::Baseline { "baseline, " } else { "" };
        format!("{prefix}{name}")
    }
}

/// A table or a peer, and its results in each round.
pub struct Runner {
    pub name: String,
    pub system: System,
    /// None for a peer, and for a set of tables.
    pub shards: Option<u32>,
    pub keys: u64,
    target: Arc<dyn Target>,
    /// The servers whose CPU time is reported.
    pids: Vec<u32>,
    /// The cluster and its tables that get the load; none for a peer.
    tables: Option<(Rc<Cluster>, Vec<Table>)>,
    pub writes: Series,
    pub reads: Series,
    pub p50_ms: Vec<f64>,
    pub p99_ms: Vec<f64>,
    /// The departures from the fast path in all turns of writes.
    pub departures: FastPathCounts,
}

impl Runner {
    fn new(name: &str, system: System, target: Arc<dyn Target>, pids: Vec<u32>, keys: u64) -> Self {
        let (name, writes, reads) = (name.into(), Series::default(), Series::default());
        Self {
            name,
            system,
            shards: None,
            keys,
            target,
            pids,
            tables: None,
            writes,
            reads,
            p50_ms: Vec::new(),
            p99_ms: Vec::new(),
            departures: FastPathCounts::default(),
        }
    }

    /// Creates a table in `cluster`.
    pub async fn table(system: System, cluster: &Rc<Cluster>, shards: u32, keys: u64) -> Result<Self> {
        let table = cluster.table(shards).await?;
        let target = Arc::new(UndbTarget::new(cluster.client.clone(), table.clone()));
        let runner = Self::new(&system.table_name(shards), system, target, cluster.store_pids(), keys);
        Ok(Self { shards: Some(shards), tables: Some((cluster.clone(), vec![table])), ..runner })
    }

    /// Spreads the keys over existing tables of `cluster`, with Zipf popularity.
    pub fn zipf_tables(system: System, cluster: &Rc<Cluster>, tables: Vec<Table>, keys: u64) -> Self {
        let name = system.label(&format!("{} tables, Zipf", tables.len()));
        let target = Arc::new(TablesTarget::new(tables.clone(), Draw::Zipf));
        let runner = Self::new(&name, system, target, cluster.store_pids(), keys);
        Self { tables: Some((cluster.clone(), tables)), ..runner }
    }

    /// Starts a cluster for each program, with a table of each size. Tables of the same size are adjacent in the result.
    pub async fn tables(
        args: &Args,
        programs: &Programs,
        sizes: &[u32],
        store_settings: &str,
        dir: &Path,
    ) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for (system, program, home) in programs.each(dir) {
            let cluster = Rc::new(Cluster::start(program, &home, store_settings).await?);
            for shards in sizes {
                all.push(Self::table(system, &cluster, *shards, args.keys).await?);
            }
            cluster.wait_balanced().await?;
        }
        all.sort_by_key(|runner| runner.shards);
        Ok(all)
    }

    pub async fn etcd(args: &Args, dir: &Path) -> Result<Self> {
        let etcd = Arc::new(Etcd::start(&args.etcd, &dir.join("etcd")).await?);
        Ok(Self::new(&etcd.name, System::Etcd, etcd.clone(), etcd.pids(), args.keys))
    }

    pub async fn redis(args: &Args, dir: &Path) -> Result<Self> {
        let redis = Arc::new(Redis::start(&dir.join("redis")).await?);
        Ok(Self::new(&redis.name, System::Redis, redis.clone(), vec![redis.pid()], args.keys))
    }

    /// Starts etcd, redis-server and the floor, as far as the flags ask for them.
    pub async fn peers(args: &Args, dir: &Path) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        if !args.no_peers {
            all.push(Self::etcd(args, dir).await?);
            all.push(Self::redis(args, dir).await?);
        }
        if !args.no_peers || args.floor {
            let floor = Arc::new(Floor::start(&dir.join("floor")).await?);
            all.push(Self::new(System::Floor.name(), System::Floor, floor.clone(), floor.pids(), args.keys));
        }
        Ok(all)
    }

    /// Returns its servers and its control plane.
    fn all_pids(&self) -> Vec<u32> {
        self.tables.as_ref().map_or_else(|| self.pids.clone(), |(cluster, _)| cluster.pids())
    }

    async fn fast_path_counts(&self) -> Result<FastPathCounts> {
        match &self.tables {
            Some((cluster, _)) => cluster.fast_path_counts().await,
            None => Ok(FastPathCounts::default()),
        }
    }

    async fn wait_for_late_commits(&self) {
        let shards: usize = self.tables.iter().flat_map(|(_, tables)| tables).map(Table::shard_count).sum();
        if shards >= LATE_COMMITS_SHARDS {
            tokio::time::sleep(LATE_COMMITS_AFTER).await;
        }
    }

    /// Returns the position of the server that leads all shards, if there is one.
    async fn leader(&self) -> Result<Option<usize>> {
        let Some((cluster, tables)) = &self.tables else { return Ok(Some(0)) };
        let [table] = &tables[..] else { return Ok(None) };
        Ok(cluster.led(table).await?.iter().position(|led| *led == table.shard_count()))
    }
}

pub fn load<T: Target + ?Sized>(target: &Arc<T>, plan: &Plan) -> Arc<Load<T>> {
    Load::new(target.clone(), plan, Arc::new(|_, _, _| {}))
}

/// Runs an open-loop load for as long as `work` takes.
pub async fn under_load<T: Target + ?Sized, R>(
    load: &Arc<Load<T>>,
    per_s: f64,
    work: impl Future<Output = R>,
) -> (Tally, R) {
    const DURATION_MAX: Duration = Duration::from_secs(86_400);
    let stop = Arc::new(AtomicBool::new(false));
    let work = async {
        let result = work.await;
        stop.store(true, Ordering::Relaxed);
        result
    };
    tokio::join!(load.open_until(per_s, DURATION_MAX, stop.clone()), work)
}

/// Reads each key once, which fills the caches and proves that the measured reads will find values.
pub async fn warm(target: &dyn Target, keys: u64, name: fn(u64) -> Bytes, in_flight: usize) -> Result<()> {
    let read = async |number| match target.read(name(number)).await? {
        Some(VALUE_BYTES) => Result::<()>::Ok(()),
        _ => Err(format!("the value of {:?} is missing or has a wrong length", name(number)).into()),
    };
    futures::stream::iter(0..keys).map(Ok).try_for_each_concurrent(in_flight.max(1), read).await
}

/// Gives turns to runners, and notes what makes a turn's figures doubtful.
pub struct Track<'a> {
    args: &'a Args,
    /// All processes that must be idle before a turn.
    pids: Vec<u32>,
    pub findings: &'a mut Findings,
}

impl<'a> Track<'a> {
    /// Writes all keys of each runner.
    pub async fn fill(args: &'a Args, runners: &[Runner], findings: &'a mut Findings) -> Self {
        let mut pids: Vec<u32> = runners.iter().flat_map(Runner::all_pids).collect();
        pids.sort_unstable();
        pids.dedup();
        let track = Self { args, pids, findings };
        for runner in runners {
            say(format_args!("{}: writing {} keys", runner.name, runner.keys));
            let tally = load(&runner.target, &track.plan(runner, Workload::Load, 0)).fill(None).await;
            track.findings.note_errors(&runner.name, &tally);
            runner.wait_for_late_commits().await;
        }
        track
    }

    fn plan(&self, runner: &Runner, workload: Workload, round: u64) -> Plan {
        Plan { keys: runner.keys, ..self.args.plan(workload, round) }
    }

    /// Measures the highest rate of writes, and returns it.
    pub async fn writes(&mut self, runner: &mut Runner, round: u64) -> Result<f64> {
        let before = runner.fast_path_counts().await?;
        let (per_s, cost) = self.closed(runner, Workload::Load, round).await?;
        let after = runner.fast_path_counts().await?;
        runner.departures.add_increase(&before, &after);
        say(format_args!("{}: {per_s:.0} writes/s, {cost}", runner.name));
        runner.writes.push(per_s, cost);
        Ok(per_s)
    }

    /// Warms the caches, and then measures the highest rate of reads in all rounds.
    pub async fn all_reads(&mut self, runners: &mut [Runner]) -> Result<()> {
        for runner in &*runners {
            say(format_args!("{}: reading each key once", runner.name));
            warm(&*runner.target, runner.keys, undb_load::name, self.args.in_flight).await?;
        }
        for round in self.args.each_round() {
            for runner in &mut *runners {
                let (per_s, cost) = self.closed(runner, Workload::C, round).await?;
                say(format_args!("{}: {per_s:.0} reads/s, {cost}", runner.name));
                runner.reads.push(per_s, cost);
            }
        }
        Ok(())
    }

    /// Returns the requests per second, and the cost of one request.
    async fn closed(&mut self, runner: &Runner, workload: Workload, round: u64) -> Result<(f64, Cost)> {
        let (plan, leader) = (self.plan(runner, workload, round), runner.leader().await?);
        let others = self.wait_idle(runner).await?;
        let disk_before = (workload == Workload::C).then(|| disk_read_bytes(&runner.pids));
        let (client, servers) = (Meter::start(&[std::process::id()])?, Meter::start(&runner.pids)?);
        let started = Instant::now();
        let tally = load(&runner.target, &plan).closed(plan.duration).await;
        let per_s = tally.done() as f64 / started.elapsed().as_secs_f64();
        let client_seconds = client.seconds()?[0];
        self.check(runner, &tally, &others)?;
        if workload == Workload::Load {
            runner.wait_for_late_commits().await;
        }
        let cost = Cost::of(tally.done(), client_seconds, &servers.seconds()?, leader);
        if let Some(before) = disk_before {
            self.findings.notes.extend(disk_note(&runner.name, before, &runner.pids, tally.done()));
        }
        Ok((per_s, cost))
    }

    /// Measures the latency of writes that are due at fixed times, after the same load has run for `warm_up`.
    pub async fn latency(
        &mut self,
        runner: &mut Runner,
        per_s: f64,
        warm_up: Duration,
        round: u64,
    ) -> Result<()> {
        let (plan, others) = (self.plan(runner, Workload::Load, round), self.wait_idle(runner).await?);
        let warmed = load(&runner.target, &Plan { seed: !plan.seed, ..plan }).open(per_s, warm_up).await;
        self.findings.note_errors(&runner.name, &warmed);
        let (stolen_before, started) = (cpu::stolen_seconds()?, Instant::now());
        let tally = load(&runner.target, &plan).open(per_s, plan.duration).await;
        // If the machine is paused for more than 1 % of the time, the p99 shows these pauses.
        let stolen = 100.0 * (cpu::stolen_seconds()? - stolen_before) / started.elapsed().as_secs_f64();
        self.check(runner, &tally, &others)?;
        let [p50, p99] = [0.5, 0.99].map(|quantile| tally.write.value_at_quantile(quantile) as f64 / 1e3);
        say(format_args!(
            "{}: at {per_s:.0} writes/s p50 {p50:.2} and p99 {p99:.2} ms; the hypervisor withheld {stolen:.0} % of a core",
            runner.name
        ));
        runner.p50_ms.push(p50);
        runner.p99_ms.push(p99);
        runner.wait_for_late_commits().await;
        Ok(())
    }

    /// Returns the median and the p99 latency in microseconds, with one request in flight.
    pub async fn one_client(&mut self, runner: &Runner, workload: Workload, round: u64) -> Result<[f64; 2]> {
        let plan = Plan { threads: 1, ..self.plan(runner, workload, round) };
        let others = self.wait_idle(runner).await?;
        let tally = load(&runner.target, &plan).closed(plan.duration).await;
        self.check(runner, &tally, &others)?;
        let (what, latencies) =
            if workload == Workload::C { ("reads", &tally.read) } else { ("writes", &tally.write) };
        let [p50, p99] = [0.5, 0.99].map(|quantile| latencies.value_at_quantile(quantile) as f64);
        say(format_args!("{}: one client's {what} take p50 {p50:.0} and p99 {p99:.0} us", runner.name));
        Ok([p50, p99])
    }

    /// Returns the sum of the servers' peak resident memory during a turn of equally many reads and writes.
    pub async fn peak_memory_mib(&mut self, runner: &Runner, in_flight: usize, round: u64) -> Result<f64> {
        let plan = Plan { threads: in_flight, ..self.plan(runner, Workload::A, round) };
        let others = self.wait_idle(runner).await?;
        let take_peaks = || runner.pids.iter().copied().map(take_memory_peak_bytes).sum::<Result<u64>>();
        // The first call resets the peaks of earlier turns.
        take_peaks()?;
        let tally = load(&runner.target, &plan).closed(plan.duration * DURATION_FACTOR).await;
        let mib = take_peaks()? as f64 / f64::from(1 << 20);
        self.check(runner, &tally, &others)?;
        say(format_args!(
            "{}: {mib:.0} MiB at the peak of {} requests, {in_flight} in flight",
            runner.name,
            tally.done()
        ));
        Ok(mib)
    }

    /// Waits until all processes are idle, and returns a meter of the processes that must stay idle during the turn.
    async fn wait_idle(&self, runner: &Runner) -> Result<Meter> {
        cpu::calm(&self.pids).await?;
        let own = runner.all_pids();
        Meter::start(&self.pids.iter().copied().filter(|pid| !own.contains(pid)).collect::<Vec<_>>())
    }

    fn check(&mut self, runner: &Runner, tally: &Tally, others: &Meter) -> Result<()> {
        self.findings.note_errors(&runner.name, tally);
        self.findings.notes.extend(interference_note(&runner.name, others)?);
        Ok(())
    }
}

/// Returns a note if the systems that `others` measures were not idle.
pub fn interference_note(name: &str, others: &Meter) -> Result<Option<String>> {
    let share: f64 = others.shares()?.iter().sum();
    let note = || format!("{name}: the other systems used {:.0} % of a core during one turn", share * 100.0);
    Ok((share > cpu::CALM_SHARE_MAX).then(note))
}

/// Returns the bytes that processes have read from disks, if the kernel counts them. The page cache is not a disk.
pub fn disk_read_bytes(pids: &[u32]) -> Option<u64> {
    io_counter(pids, "read_bytes: ")
}

/// Returns the bytes that processes and their ended children have written to disks, if the kernel counts them.
pub fn disk_written_bytes(pids: &[u32]) -> Option<u64> {
    io_counter(pids, "write_bytes: ")
}

fn io_counter(pids: &[u32], prefix: &str) -> Option<u64> {
    let of = |pid: &u32| {
        let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        counters.lines().find_map(|line| line.strip_prefix(prefix))?.parse::<u64>().ok()
    };
    pids.iter().map(of).sum()
}

/// Returns a note unless the `reads` since [`disk_read_bytes`] returned `before` are known to have come from memory.
pub fn disk_note(name: &str, before: Option<u64>, pids: &[u32], reads: u64) -> Option<String> {
    let Some((before, after)) = before.zip(disk_read_bytes(pids)) else {
        return Some(format!(
            "{name}: cannot check that reads came from memory, because /proc/PID/io is unreadable"
        ));
    };
    let per_read = after.saturating_sub(before) as f64 / reads.max(1) as f64;
    (per_read > DISK_SHARE_MAX * VALUE_BYTES as f64).then(|| {
        format!("{name}: reads were not all from memory in one turn; the servers read {per_read:.0} bytes per request from disk")
    })
}
