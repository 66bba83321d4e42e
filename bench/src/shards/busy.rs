//! Writes, reads and latency. In each round every table and every peer has a turn, so that a machine that is slow for a
//! while is slow for all.

use super::bare::Bare;
use super::cluster::Cluster;
use super::cpu::{self, Meter};
use super::table::{Cost, Findings, Goal, Row, median, ratio, shards_shown};
use super::{Args, Part, say};
use crate::Result;
use crate::servers::peers::{Etcd, Redis};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use undb_load::{Load, OPEN_SHARE, Plan, Tally, Target, UndbTarget, Workload};
use undb_sdk::Table;

/// A table or a peer, and what it reached in each round.
struct Runner {
    name: String,
    target: Arc<dyn Target>,
    pids: Vec<u32>,
    kind: Kind,
    writes_per_s: Vec<f64>,
    costs: Vec<Cost>,
    reads_per_s: Vec<f64>,
    p99_ms: Vec<f64>,
    bare_p99_ms: Vec<f64>,
}

enum Kind {
    Undb(Table),
    Etcd,
    Redis,
}

impl Runner {
    fn new(name: String, target: Arc<dyn Target>, pids: Vec<u32>, kind: Kind) -> Self {
        let [writes_per_s, reads_per_s, p99_ms, bare_p99_ms] = Default::default();
        Self { name, target, pids, kind, writes_per_s, costs: Vec::new(), reads_per_s, p99_ms, bare_p99_ms }
    }

    fn shards(&self) -> Option<u32> {
        match &self.kind {
            Kind::Undb(table) => u32::try_from(table.shard_count()).ok(),
            Kind::Etcd | Kind::Redis => None,
        }
    }

    /// Which of its processes leads all of it, if one does.
    async fn leader(&self, cluster: &Cluster) -> Result<Option<usize>> {
        let Kind::Undb(table) = &self.kind else { return Ok(Some(0)) };
        Ok(cluster.led(table).await?.iter().position(|led| *led == table.shard_count()))
    }
}

/// What all turns share.
struct Track<'a> {
    args: &'a Args,
    cluster: &'a Cluster,
    dir: &'a Path,
    /// Of all servers.
    pids: Vec<u32>,
    findings: &'a mut Findings,
}

/// Starts everybody below `dir`, and adds their rows.
pub async fn run(args: &Args, program: &str, dir: &Path, findings: &mut Findings) -> Result<()> {
    let cluster = Cluster::start(program, dir).await?;
    let mut runners = runners(args, &cluster, dir).await?;
    let mut pids: Vec<u32> = runners.iter().flat_map(|runner| runner.pids.clone()).collect();
    pids.sort_unstable();
    pids.dedup();
    let mut track = Track { args, cluster: &cluster, dir, pids, findings };
    for runner in &runners {
        say(format_args!("{}: writing {} keys", runner.name, args.keys));
        let tally = load(&runner.target, &args.plan(Workload::Load, 0)).fill(None).await;
        track.findings.note_errors(&runner.name, &tally);
    }
    for round in 1..=args.rounds {
        say(format_args!("round {round} of {}", args.rounds));
        track.round(&mut runners, round).await?;
    }
    findings.rows.extend(rows(&runners));
    findings.costs.extend(runners.iter().filter_map(|r| Some((r.name.clone(), Cost::median(&r.costs)?))));
    Ok(())
}

async fn runners(args: &Args, cluster: &Cluster, dir: &Path) -> Result<Vec<Runner>> {
    let mut all = Vec::new();
    for shards in &args.shards {
        let table = cluster.table(*shards).await?;
        let target = Arc::new(UndbTarget::new(cluster.client.clone(), table.clone()));
        all.push(Runner::new(shards_shown(*shards), target, cluster.store_pids(), Kind::Undb(table)));
    }
    cluster.wait_balanced().await?;
    if !args.no_peers && args.wants(&[Part::Writes]) {
        let etcd = Arc::new(Etcd::start(&dir.join("etcd")).await?);
        all.push(Runner::new("etcd".into(), etcd.clone(), etcd.pids(), Kind::Etcd));
    }
    if !args.no_peers && args.wants(&[Part::Writes, Part::Reads]) {
        let redis = Arc::new(Redis::start(&dir.join("redis")).await?);
        all.push(Runner::new("redis-server".into(), redis.clone(), vec![redis.pid()], Kind::Redis));
    }
    Ok(all)
}

fn load(target: &Arc<dyn Target>, plan: &Plan) -> Arc<Load<dyn Target>> {
    Load::new(target.clone(), plan, Arc::new(|_, _, _| {}))
}

impl Track<'_> {
    async fn round(&mut self, runners: &mut [Runner], round: u64) -> Result<()> {
        let args = self.args;
        let ends = [args.shards.first().copied(), args.shards.last().copied()];
        for runner in runners {
            let has_latency = args.wants(&[Part::Latency]) && ends.contains(&runner.shards());
            if args.wants(&[Part::Writes]) || has_latency {
                let highest_per_s = self.writes(runner, round).await?;
                if has_latency {
                    self.latency(runner, highest_per_s * OPEN_SHARE, round).await?;
                }
            }
            if args.wants(&[Part::Reads]) && !matches!(runner.kind, Kind::Etcd) {
                let (per_s, cost) = self.closed(runner, &args.plan(Workload::C, round)).await?;
                say(format_args!("{}: {per_s:.0} reads/s, {cost}", runner.name));
                runner.reads_per_s.push(per_s);
            }
        }
        Ok(())
    }

    async fn writes(&mut self, runner: &mut Runner, round: u64) -> Result<f64> {
        let (per_s, cost) = self.closed(runner, &self.args.plan(Workload::Load, round)).await?;
        say(format_args!("{}: {per_s:.0} writes/s, {cost}", runner.name));
        runner.writes_per_s.push(per_s);
        runner.costs.push(cost);
        Ok(per_s)
    }

    /// Requests a second, and what each costs.
    async fn closed(&mut self, runner: &Runner, plan: &Plan) -> Result<(f64, Cost)> {
        let leader = runner.leader(self.cluster).await?;
        cpu::calm(&self.pids).await?;
        let (client, servers) = (Meter::start(&[std::process::id()])?, Meter::start(&runner.pids)?);
        let started = Instant::now();
        let tally = load(&runner.target, plan).closed(plan.duration).await;
        let per_s = tally.done() as f64 / started.elapsed().as_secs_f64();
        let cost = Cost::of(tally.done(), client.seconds()?[0], &servers.seconds()?, leader);
        self.findings.note_errors(&runner.name, &tally);
        Ok((per_s, cost))
    }

    async fn latency(&mut self, runner: &mut Runner, per_s: f64, round: u64) -> Result<()> {
        let bare: Arc<dyn Target> = Arc::new(Bare::start(&self.dir.join("bare"))?);
        let ((ours, stolen), (theirs, bare_stolen)) =
            (self.open(&runner.target, per_s, round).await?, self.open(&bare, per_s, round).await?);
        self.findings.note_errors(&runner.name, &ours);
        self.findings.note_errors("the bare loop", &theirs);
        let ms = |tally: &Tally, quantile| tally.write.value_at_quantile(quantile) as f64 / 1e3;
        say(format_args!(
            "{}: at {per_s:.0} writes/s p50 {:.2} and p99 {:.2} ms, bare {:.2} and {:.2} ms; \
             the hypervisor withheld {stolen:.0} and {bare_stolen:.0} % of a core",
            runner.name,
            ms(&ours, 0.5),
            ms(&ours, 0.99),
            ms(&theirs, 0.5),
            ms(&theirs, 0.99)
        ));
        runner.p99_ms.push(ms(&ours, 0.99));
        runner.bare_p99_ms.push(ms(&theirs, 0.99));
        Ok(())
    }

    /// With the percents of a core that were withheld meanwhile. A machine that is stopped for more than one has that as its p99.
    async fn open(&self, target: &Arc<dyn Target>, per_s: f64, round: u64) -> Result<(Tally, f64)> {
        cpu::calm(&self.pids).await?;
        let plan = self.args.plan(Workload::Load, round);
        let (before, started) = (cpu::stolen_seconds()?, Instant::now());
        let tally = load(target, &plan).open(per_s, plan.duration).await;
        Ok((tally, 100.0 * (cpu::stolen_seconds()? - before) / started.elapsed().as_secs_f64()))
    }
}

fn rows(runners: &[Runner]) -> Vec<Row> {
    let tables = || runners.iter().filter(|runner| runner.shards().is_some());
    let etcd = runners.iter().find(|runner| matches!(runner.kind, Kind::Etcd));
    let redis = runners.iter().find(|runner| matches!(runner.kind, Kind::Redis));
    let beside = |what: &str, table: &Runner, peer: Option<&Runner>, of: fn(&Runner) -> &Vec<f64>, goal| {
        let ours = median(of(table))?;
        let Some(peer) = peer else {
            return Some(Row::alone(format!("{what}, 1 KB: {}", table.name), format!("{ours:.0}")));
        };
        let (figure, theirs) = (ratio(of(table), of(peer))?, median(of(peer))?);
        let what = format!("{what}, 1 KB, three stores / {}: {}", peer.name, table.name);
        Some(Row::new(what, figure, format!("{figure:.2} = {ours:.0} / {theirs:.0}"), goal))
    };
    let mut rows = Vec::new();
    for table in tables() {
        let goals = [(1, 10.0), (64, 5.0), (1000, 3.0)];
        let goal = goals.iter().find(|goal| Some(goal.0) == table.shards()).map(|goal| Goal::AtLeast(goal.1));
        rows.extend(beside("writes/s", table, etcd, |r| &r.writes_per_s, goal));
    }
    for table in tables().filter(|_| etcd.is_some()) {
        rows.extend(beside("writes/s", table, redis, |r| &r.writes_per_s, Some(Goal::AtLeast(0.7))));
    }
    for table in tables() {
        rows.extend(beside("reads/s", table, redis, |r| &r.reads_per_s, Some(Goal::AtLeast(0.5))));
    }
    rows.extend(tables().filter_map(latency_row));
    rows
}

fn latency_row(table: &Runner) -> Option<Row> {
    let figure = ratio(&table.p99_ms, &table.bare_p99_ms)?;
    let shown =
        format!("{figure:.2} = {:.2} / {:.2} ms", median(&table.p99_ms)?, median(&table.bare_p99_ms)?);
    let what = format!("p99 of a write at 70 % of the highest load / bare append and sync: {}", table.name);
    Some(Row::new(what, figure, shown, Some(Goal::AtMost(3.0))))
}
