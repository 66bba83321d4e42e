//! A store with many replicas: what it uses when idle, how soon it is back, and how soon others lead in its place.

use super::cluster::{Cluster, DEFAULT_SETTINGS, PATIENCE, STILL, STORES};
use super::cpu::Meter;
use super::runner::{System, load, under_load};
use super::table::{Findings, Row, Unit, median, shards_shown};
use super::tables_target::TablesTarget;
use super::{Args, Part, Programs, say};
use crate::Result;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use undb_load::{Draw, Load, Plan, Workload, key_of_each_shard};
use undb_proto::v1::{StoreAction, StoreStatus};
use undb_sdk::Table;

/// With values of 1 KB filling would take longer than all the rest.
const FILL_VALUE_BYTES: usize = 16 << 10;
/// Leaders announce their last commits ten seconds after a write, and their followers then refuse votes for two seconds.
const UNTIL_QUIESCENT: Duration = Duration::from_secs(13);
const STILL_PATIENCE: Duration = Duration::from_secs(120);
/// At this rate every request is overdue, so an open-loop load writes as fast as the answers come.
const UNLIMITED_PER_S: f64 = 1e9;

/// The results of one program that are compared with those of the baseline.
#[derive(Default)]
struct Results {
    replica_kib: Vec<f64>,
    restart_s: Vec<f64>,
    failover_s: Vec<f64>,
    busy_failover_s: Vec<f64>,
}

struct Many<'a> {
    args: &'a Args,
    system: System,
    cluster: Cluster,
    /// There are several only if one table cannot have all shards.
    tables: Vec<Table>,
    target: Arc<TablesTarget>,
    /// A key in each shard, with its table.
    keys: Vec<(Table, String)>,
    findings: &'a mut Findings,
}

/// Measures one program after the other, each in its own cluster below `dir`, and adds the rows.
pub async fn run(args: &Args, programs: &Programs, dir: &Path, findings: &mut Findings) -> Result<()> {
    let mut all = Vec::new();
    for (system, program, home) in programs.each(dir) {
        all.push(measure(args, system, program, &home, findings).await?);
    }
    let [ours, baseline] = &all[..] else { return Ok(()) };
    let name = shards_shown(args.largest_size());
    for (what, unit, ours, theirs) in [
        ("resident memory per replica", Unit::Kibibytes, &ours.replica_kib, &baseline.replica_kib),
        ("restart", Unit::Seconds, &ours.restart_s, &baseline.restart_s),
        ("failover of sleeping shards", Unit::Seconds, &ours.failover_s, &baseline.failover_s),
        ("failover of busy shards", Unit::Seconds, &ours.busy_failover_s, &baseline.busy_failover_s),
    ] {
        findings.rows.extend(Row::relative(
            what,
            &name,
            ours,
            Some(("the baseline", theirs.as_slice())),
            unit,
        ));
    }
    Ok(())
}

async fn measure(
    args: &Args,
    system: System,
    program: &str,
    dir: &Path,
    findings: &mut Findings,
) -> Result<Results> {
    let cluster = Cluster::start(program, dir, DEFAULT_SETTINGS).await?;
    let (shards, mut results) = (args.largest_size(), Results::default());
    let tables = if args.wants(&[Part::Memory]) {
        let (tables, kib) = create_tables_and_measure_memory(&cluster, system, shards, findings).await?;
        results.replica_kib.push(kib);
        tables
    } else {
        cluster.tables_with_shards(shards).await?
    };
    let mut keys = Vec::new();
    for table in &tables {
        keys.extend(key_of_each_shard(table, "probe-").into_iter().map(|key| (table.clone(), key)));
    }
    let target = Arc::new(TablesTarget::new(tables.clone(), Draw::Uniform));
    let mut many = Many { args, system, cluster, tables, target, keys, findings };
    if args.wants(&[Part::Idle]) {
        many.fill().await;
        many.idle().await?;
    }
    if args.wants(&[Part::Restart]) {
        results.restart_s = many.restart().await?;
    }
    if args.wants(&[Part::Failover]) {
        results.failover_s = many.failover(false).await?;
    }
    if args.wants(&[Part::BusyFailover]) {
        results.busy_failover_s = many.failover(true).await?;
    }
    Ok(results)
}

/// Returns the tables, and the KiB per replica.
async fn create_tables_and_measure_memory(
    cluster: &Cluster,
    system: System,
    shards: u32,
    findings: &mut Findings,
) -> Result<(Vec<Table>, f64)> {
    let settled_resident_bytes = async || {
        cluster.wait_balanced().await?;
        let on_fast_path = cluster.wait_for_fast_path().await?;
        tokio::time::sleep(STILL).await;
        let resident = |store: &StoreStatus| store.stats.map_or(0, |stats| stats.memory_bytes);
        Result::<(Vec<u64>, u64)>::Ok((cluster.status().await?.iter().map(resident).collect(), on_fast_path))
    };
    // What a store allocates only for its first replica is not a cost of each replica.
    cluster.named_table("first", 1).await?;
    let (before, _) = settled_resident_bytes().await?;
    let tables = cluster.tables_with_shards(shards).await?;
    let (after, on_fast_path) = settled_resident_bytes().await?;
    let per_replica =
        |(before, after): (&u64, &u64)| after.saturating_sub(*before) as f64 / 1024.0 / f64::from(shards);
    let each_kib: Vec<f64> = before.iter().zip(&after).map(per_replica).collect();
    say(format_args!("memory: the stores grew by {each_kib:.0?} KiB per replica"));
    let kib = each_kib.into_iter().fold(0.0, f64::max);
    let what = format!("resident memory per replica in a store with {shards} empty replicas");
    let shown = format!("{kib:.0} KiB; {on_fast_path} replicas of all stores on the fast path");
    findings.rows.push(Row::new(system.label(&what), shown));
    Ok((tables, kib))
}

impl Many<'_> {
    async fn fill(&mut self) {
        let keys = self.args.idle_data.div_ceil(FILL_VALUE_BYTES as u64);
        let plan = Plan { keys, value_bytes: FILL_VALUE_BYTES, ..self.args.plan(Workload::Load, 0) };
        let progress = Arc::new(|_, done: u64, all: u64| {
            if done.is_multiple_of(all.div_ceil(10)) {
                say(format_args!("filling: {done} of {all} keys"));
            }
        });
        let tally = Load::new(self.target.clone(), &plan, progress).fill(None).await;
        self.findings.note_errors("filling", &tally);
    }

    async fn idle(&mut self) -> Result<()> {
        self.cluster.wait_balanced().await?;
        if !self.cluster.wait_still(STILL_PATIENCE).await? {
            let note = format!("the idle stores still wrote to their files after {STILL_PATIENCE:?}");
            self.findings.notes.push(note);
        }
        let mut percents = Vec::new();
        for _ in 0..self.args.rounds {
            let stores = Meter::start(&self.cluster.store_pids())?;
            let others = Meter::start(&self.cluster.control_plane_pids())?;
            tokio::time::sleep(self.args.duration()).await;
            let stores: Vec<f64> = stores.shares()?.iter().map(|share| share * 100.0).collect();
            let others = others.shares()?.iter().sum::<f64>() * 100.0;
            say(format_args!("idle: stores {stores:.1?} % of a core, control plane {others:.1} %"));
            percents.push(stores.into_iter().fold(0.0, f64::max));
        }
        let (percent, bytes) = (median(&percents).unwrap_or_default(), self.live_bytes().await?);
        let what =
            format!("CPU of a store with {} idle replicas that hold {}", self.keys.len(), gigabytes(bytes));
        self.findings.rows.push(Row::new(self.system.label(&what), format!("{percent:.2} % of a core")));
        Ok(())
    }

    /// Of the store that has least.
    async fn live_bytes(&self) -> Result<u64> {
        let stores = self.cluster.status().await?;
        Ok(stores.iter().map(|store| store.stats.map_or(0, |stats| stats.live_bytes)).min().unwrap_or(0))
    }

    async fn restart(&mut self) -> Result<Vec<f64>> {
        let mut seconds = Vec::new();
        for round in 0..self.args.rounds {
            // So that there is a log to replay.
            let plan = self.args.plan(Workload::Load, round);
            let tally = load(&self.target, &plan).closed(plan.duration).await;
            self.findings.note_errors("before a restart", &tally);
            let store = self.cluster.store(round as usize % STORES)?;
            let killed = Instant::now();
            store.kill();
            store.start()?;
            say(format_args!("restart: the store has pid {} now", store.id().unwrap_or_default()));
            store.wait_ready_within(PATIENCE).await?;
            let ready = killed.elapsed();
            self.write_to_each_shard().await?;
            say(format_args!(
                "restart: caught up after {ready:.2?}, all serve after {:.2?}",
                killed.elapsed()
            ));
            seconds.push(killed.elapsed().as_secs_f64());
        }
        let (shards, held) = (shards_shown(self.keys.len() as u32), gigabytes(self.live_bytes().await?));
        let what = format!("restart of a store with {shards} and {held} after kill -9, until all serve");
        self.add_seconds(&what, &seconds);
        Ok(seconds)
    }

    /// Returns the seconds of each round. If `is_busy`, a write load runs before and during the failover.
    async fn failover(&mut self, is_busy: bool) -> Result<Vec<f64>> {
        let (mut seconds, mut led_min) = (Vec::new(), usize::MAX);
        for round in 0..self.args.rounds {
            self.move_leaders_to_first_store().await?;
            // From this the client knows the leaders, as one does that has been at work.
            self.write_to_each_shard().await?;
            let (led, took) = if is_busy {
                let writes = load(&self.target, &self.args.plan(Workload::Load, round));
                let (tally, measured) =
                    under_load(&writes, UNLIMITED_PER_S, self.kill_first_store(STILL)).await;
                self.findings.note_errors(&self.system.label("during a failover"), &tally);
                measured?
            } else {
                self.kill_first_store(UNTIL_QUIESCENT).await?
            };
            seconds.push(took.as_secs_f64());
            say(format_args!("failover: it led {led} shards; all answer after {took:.2?}"));
            led_min = led_min.min(led);
            self.cluster.store(0)?.start()?;
            self.cluster.store(0)?.wait_ready_within(PATIENCE).await?;
        }
        let state = if is_busy { "busy" } else { "sleeping" };
        let what = format!(
            "failover of {led_min} {state} shards after kill -9 of their leader, until all take writes"
        );
        self.add_seconds(&what, &seconds);
        Ok(seconds)
    }

    /// Lets the replicas settle for at least `pause`, and kills the store. Returns how many shards it led, and the time until all
    /// have answered a write.
    async fn kill_first_store(&mut self, pause: Duration) -> Result<(usize, Duration)> {
        let (entered, ()) = tokio::join!(self.cluster.wait_for_fast_path(), tokio::time::sleep(pause));
        entered?;
        let mut led = 0;
        for table in &self.tables {
            led += self.cluster.led(table).await?[0];
        }
        let killed = Instant::now();
        self.cluster.store(0)?.kill();
        self.write_to_each_shard().await?;
        Ok((led, killed.elapsed()))
    }

    /// A store that is cordoned gets no leaders back.
    async fn move_leaders_to_first_store(&self) -> Result<()> {
        let others = [1, 2];
        for table in &self.tables {
            self.cluster.move_leaders(table, 0, &others).await?;
        }
        self.cluster.set_stores(&others, StoreAction::StoreUncordon).await?;
        self.cluster.set_stores(&others, StoreAction::StoreCordon).await
    }

    /// All at once.
    async fn write_to_each_shard(&self) -> Result<()> {
        let write = |probe: &(Table, String)| {
            let (table, key) = probe.clone();
            async move { table.put(key, "here").await }
        };
        for written in self.keys.iter().map(write).collect::<JoinSet<_>>().join_all().await {
            written?;
        }
        Ok(())
    }

    fn add_seconds(&mut self, what: &str, seconds: &[f64]) {
        let (figure, longest) =
            (median(seconds).unwrap_or_default(), seconds.iter().copied().fold(0.0, f64::max));
        self.findings
            .rows
            .push(Row::new(self.system.label(what), format!("{figure:.2} s, longest {longest:.2}")));
    }
}

fn gigabytes(bytes: u64) -> String {
    format!("{:.1} GB", bytes as f64 / 1e9)
}
