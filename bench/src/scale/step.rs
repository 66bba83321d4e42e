//! Runs one step of a benchmark with a time limit, and measures what it uses.

use super::MIB;
use super::records::Records;
use crate::Result;
use crate::engines::usage::take_memory_peak_bytes;
use crate::shards::cluster::{Cluster, STORES};
use crate::shards::cpu::Meter;
use crate::shards::runner::disk_written_bytes;
use crate::shards::say;
use serde_json::Value;
use std::time::{Duration, Instant};
use undb_sdk::Table;

const REBUILD_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a step has used.
pub struct Usage {
    pub seconds: f64,
    pub store_cpu_seconds: f64,
    /// Of all servers, this process and the commands that it ran.
    pub cpu_seconds: f64,
    /// Of the same processes. It is not a number if the kernel does not count it.
    pub written_bytes: f64,
    /// The highest resident memory of any store.
    pub peak_mib: f64,
}

/// The flag that limits the time of each step.
#[derive(Clone, Copy, clap::Args)]
pub struct StepLimit {
    /// Fail if one step takes longer than this
    #[arg(long, default_value_t = 1800, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

impl StepLimit {
    pub fn duration(self) -> Duration {
        Duration::from_secs(self.limit.into())
    }

    /// Runs `work`, and fails if it takes too long or a process of the cluster exits.
    pub async fn run<T>(
        self,
        cluster: &Cluster,
        what: &str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        say(what);
        let result = tokio::select! {
            result = work => result,
            exited = cluster.watch() => exited,
            () = tokio::time::sleep(self.duration()) => {
                Err(format!("it took more than {} s; raise --limit, or use less data", self.limit).into())
            }
        };
        result.map_err(|error| format!("the step \"{what}\" failed: {error}").into())
    }

    /// Like `run`, and returns what the step has used.
    pub async fn measure(
        self,
        cluster: &Cluster,
        what: &str,
        work: impl Future<Output = Result<()>>,
    ) -> Result<Usage> {
        let pids = [cluster.pids(), vec![std::process::id()]].concat();
        take_peak_mib(cluster)?;
        let (stores, all) = (Meter::start(&cluster.store_pids())?, Meter::start(&pids)?);
        let (written_before, started) = (disk_written_bytes(&pids), Instant::now());
        self.run(cluster, what, work).await?;
        let seconds = started.elapsed().as_secs_f64();
        let written = written_before.zip(disk_written_bytes(&pids));
        say(format_args!("{what}: {seconds:.1} s"));
        Ok(Usage {
            seconds,
            store_cpu_seconds: stores.seconds()?.iter().sum(),
            cpu_seconds: all.seconds()?.iter().sum(),
            written_bytes: written.map_or(f64::NAN, |(before, after)| after.saturating_sub(before) as f64),
            peak_mib: take_peak_mib(cluster)?,
        })
    }

    /// Erases the last of the table's `stores`, measures the rebuild of its replicas, and verifies them. The time in which
    /// the loss is detected does not count. The other two stores are left draining.
    pub async fn rebuild(
        self,
        cluster: &mut Cluster,
        table: &Table,
        stores: [usize; STORES],
        records: &Records,
    ) -> Result<Usage> {
        let [others @ .., lost] = stores;
        say("erasing a store, and waiting until cluster control accepts its replacement");
        let id = cluster.replace_store(lost).await?;
        let is_new_voter = |replica: &Value| replica["store"] == id && replica["role"] == "Voter";
        let is_rebuilt = |shard: &Value| {
            shard["status"]["replicas"].as_array().is_some_and(|all| all.iter().any(is_new_voter))
        };
        let rebuilt = async {
            loop {
                let shards = cluster.objects("shards", table.name()).await?;
                if !shards.is_empty() && shards.iter().all(is_rebuilt) {
                    return Ok(());
                }
                tokio::time::sleep(REBUILD_POLL_INTERVAL).await;
            }
        };
        let usage = self.measure(cluster, "rebuild", rebuilt).await?;
        let verified = async {
            // Scans read from leaders.
            if !cluster.move_leaders(table, lost, &others).await? {
                return Err("it did not become the leader of all shards".into());
            }
            records.verify(std::slice::from_ref(table)).await
        };
        self.run(cluster, "verify the rebuilt store", verified).await?;
        Ok(usage)
    }

    /// Kills all stores and starts them again. Returns the seconds until all are ready.
    pub async fn restart(self, cluster: &mut Cluster) -> Result<f64> {
        say("kill -9 and restart");
        let stores = 0..cluster.store_pids().len();
        for index in stores.clone() {
            cluster.store(index)?.kill();
        }
        let killed = Instant::now();
        for index in stores.clone() {
            cluster.store(index)?.start()?;
        }
        for index in stores {
            cluster.store(index)?.wait_ready_within(self.duration().saturating_sub(killed.elapsed())).await?;
        }
        Ok(killed.elapsed().as_secs_f64())
    }
}

/// Returns the highest resident memory of any store since its start, or since the last call.
pub fn take_peak_mib(cluster: &Cluster) -> Result<f64> {
    let peaks = cluster.store_pids().into_iter().map(take_memory_peak_bytes).collect::<Result<Vec<_>>>()?;
    Ok(peaks.into_iter().max().unwrap_or(0) as f64 / MIB)
}
