//! A store with many replicas: what it uses when idle, how soon it is back, and how soon others lead in its place.

use super::cluster::{Cluster, DEFAULT_SETTINGS, PATIENCE, STILL, STORES};
use super::cpu::Meter;
use super::table::{Findings, Row, median, shards_shown};
use super::{Args, Part, say};
use crate::Result;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use undb_load::{Load, Plan, Progress, UndbTarget, Workload, key_of_each_shard};
use undb_proto::v1::{StoreAction, StoreStatus};
use undb_sdk::Table;

/// With values of 1 KB filling would take longer than all the rest.
const FILL_VALUE_BYTES: usize = 16 << 10;
const STILL_PATIENCE: Duration = Duration::from_secs(120);

struct Many<'a> {
    args: &'a Args,
    cluster: Cluster,
    table: Table,
    /// One in each shard.
    keys: Vec<String>,
    findings: &'a mut Findings,
}

/// Starts a cluster below `dir`, and adds its rows.
pub async fn run(args: &Args, program: &str, dir: &Path, findings: &mut Findings) -> Result<()> {
    let cluster = Cluster::start(program, dir, DEFAULT_SETTINGS).await?;
    let table = match args.wants(&[Part::Memory]) {
        true => create_table_and_measure_memory(&cluster, args.largest_size(), findings).await?,
        false => cluster.table(args.largest_size()).await?,
    };
    let mut many = Many { args, cluster, keys: key_of_each_shard(&table, "probe-"), table, findings };
    if args.wants(&[Part::Idle]) {
        many.fill().await;
        many.idle().await?;
    }
    if args.wants(&[Part::Restart]) {
        many.restart().await?;
    }
    if args.wants(&[Part::Failover]) {
        many.failover().await?;
    }
    Ok(())
}

async fn create_table_and_measure_memory(
    cluster: &Cluster,
    shards: u32,
    findings: &mut Findings,
) -> Result<Table> {
    let settled_resident_bytes = async || {
        cluster.wait_balanced().await?;
        tokio::time::sleep(STILL).await;
        let resident = |store: &StoreStatus| store.stats.map_or(0, |stats| stats.memory_bytes);
        Result::<Vec<u64>>::Ok(cluster.status().await?.iter().map(resident).collect())
    };
    // What a store allocates only for its first replica is not a cost of each replica.
    cluster.named_table("first", 1).await?;
    let before = settled_resident_bytes().await?;
    let table = cluster.table(shards).await?;
    let after = settled_resident_bytes().await?;
    let per_replica =
        |(before, after): (&u64, &u64)| after.saturating_sub(*before) as f64 / 1024.0 / f64::from(shards);
    let each_kib: Vec<f64> = before.iter().zip(&after).map(per_replica).collect();
    say(format_args!("memory: the stores grew by {each_kib:.0?} KiB per replica"));
    let kib = each_kib.into_iter().fold(0.0, f64::max);
    let what = format!("resident memory per replica in a store with {shards} empty replicas");
    findings.rows.push(Row::new(what, format!("{kib:.0} KiB")));
    Ok(table)
}

impl Many<'_> {
    fn load(&self, plan: &Plan, progress: Progress) -> Arc<Load<UndbTarget>> {
        Load::new(Arc::new(UndbTarget::new(self.cluster.client.clone(), self.table.clone())), plan, progress)
    }

    async fn fill(&mut self) {
        let keys = self.args.idle_data.div_ceil(FILL_VALUE_BYTES as u64);
        let plan = Plan { keys, value_bytes: FILL_VALUE_BYTES, ..self.args.plan(Workload::Load, 0) };
        let progress = Arc::new(|_, done: u64, all: u64| {
            if done.is_multiple_of(all.div_ceil(10)) {
                say(format_args!("filling: {done} of {all} keys"));
            }
        });
        let tally = self.load(&plan, progress).fill(None).await;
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
        self.findings.rows.push(Row::new(what, format!("{percent:.2} % of a core")));
        Ok(())
    }

    /// Of the store that has least.
    async fn live_bytes(&self) -> Result<u64> {
        let stores = self.cluster.status().await?;
        Ok(stores.iter().map(|store| store.stats.map_or(0, |stats| stats.live_bytes)).min().unwrap_or(0))
    }

    async fn restart(&mut self) -> Result<()> {
        let mut seconds = Vec::new();
        for round in 0..self.args.rounds {
            // So that there is a log to replay.
            let plan = self.args.plan(Workload::Load, round);
            let tally = self.load(&plan, Arc::new(|_, _, _| {})).closed(plan.duration).await;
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
        self.add_seconds(what, &seconds);
        Ok(())
    }

    async fn failover(&mut self) -> Result<()> {
        let (mut seconds, mut led_min) = (Vec::new(), usize::MAX);
        for _ in 0..self.args.rounds {
            self.move_leaders_to_first_store().await?;
            // From this the client knows the leaders, as one does that has been at work.
            self.write_to_each_shard().await?;
            tokio::time::sleep(STILL).await;
            let led = self.cluster.led(&self.table).await?[0];
            let killed = Instant::now();
            self.cluster.store(0)?.kill();
            self.write_to_each_shard().await?;
            seconds.push(killed.elapsed().as_secs_f64());
            say(format_args!("failover: it led {led} shards; all answer after {:.2?}", killed.elapsed()));
            led_min = led_min.min(led);
            self.cluster.store(0)?.start()?;
            self.cluster.store(0)?.wait_ready_within(PATIENCE).await?;
        }
        let what = format!(
            "failover of {led_min} sleeping shards after kill -9 of their leader, until all take writes"
        );
        self.add_seconds(what, &seconds);
        Ok(())
    }

    /// A store that is cordoned gets no leaders back.
    async fn move_leaders_to_first_store(&self) -> Result<()> {
        let others = [1, 2];
        self.cluster.move_leaders(&self.table, 0, &others).await?;
        self.cluster.set_stores(&others, StoreAction::StoreUncordon).await?;
        self.cluster.set_stores(&others, StoreAction::StoreCordon).await
    }

    /// All at once.
    async fn write_to_each_shard(&self) -> Result<()> {
        let write = |key: &String| {
            let (table, key) = (self.table.clone(), key.clone());
            async move { table.put(key, "here").await }
        };
        for written in self.keys.iter().map(write).collect::<JoinSet<_>>().join_all().await {
            written?;
        }
        Ok(())
    }

    fn add_seconds(&mut self, what: String, seconds: &[f64]) {
        let (figure, longest) =
            (median(seconds).unwrap_or_default(), seconds.iter().copied().fold(0.0, f64::max));
        self.findings.rows.push(Row::new(what, format!("{figure:.2} s, longest {longest:.2}")));
    }
}

fn gigabytes(bytes: u64) -> String {
    format!("{:.1} GB", bytes as f64 / 1e9)
}
