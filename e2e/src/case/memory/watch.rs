//! Looks at the stores while a phase runs, and prints its row of the table.

use super::{CASE, Failure, Run, STORES};
use crate::case::say;
use crate::harness::{Cluster, HarnessError, Process};
use std::time::{Duration, Instant};
use undb_load::control_group::ControlGroup;

const LOOKS_EVERY: Duration = Duration::from_millis(250);
/// For one phase, beside the time that the whole case is given.
const PATIENCE: Duration = Duration::from_secs(300);
const WRITE_LIMIT: &str = "undb_store_gc_write_limit_bytes";
const THROTTLED: &str = "undb_store_gc_refused_writes_total";
const REFUSED: &str = "undb_store_refused_requests_total";

/// The stores, and what was seen of them so far.
pub struct Watch<'a> {
    stores: Vec<&'a mut Process>,
    groups: &'a [ControlGroup],
    patience: Duration,
    peak_mib: u64,
    slowed: Duration,
    throttled: u64,
}

/// A phase under way.
struct Row {
    began: Instant,
    /// The most of any control group, page cache included.
    group_bytes: u64,
    slowed: Duration,
    throttled_before: u64,
    refused_before: u64,
}

impl<'a> Watch<'a> {
    /// Prints the head of the table.
    pub fn begin(cluster: &'a mut Cluster, groups: &'a [ControlGroup], run: Run) -> Self {
        say(
            CASE,
            "                               peak MiB of store   with page   GC slowed   SERVER_BUSY   refused",
        );
        say(
            CASE,
            "phase                seconds       1     2     3       cache   writes, s         by GC    in all",
        );
        let stores = cluster.processes().iter_mut().filter(|p| STORES.contains(&p.name.as_str())).collect();
        Self {
            stores,
            groups,
            patience: PATIENCE + run.duration,
            peak_mib: 0,
            slowed: Duration::ZERO,
            throttled: 0,
        }
    }

    /// Runs `work`. A store that ends meanwhile is a finding.
    pub async fn phase(
        &mut self,
        name: &str,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let mut row = self.row().await;
        let looks = async {
            loop {
                if let Err(failure) = self.look(name, &mut row).await {
                    return failure;
                }
            }
        };
        tokio::select! {
            done = work => done?,
            failure = looks => return Err(failure),
        }
        self.print(name, row).await
    }

    /// `kill -9`.
    pub fn kill(&mut self, store: &str) {
        self.store(store).kill();
    }

    /// The phase in which a store starts, until it is ready: that means caught up.
    pub async fn start(&mut self, name: &str, store: &str) -> Result<(), Failure> {
        let mut row = self.row().await;
        self.store(store).start()?;
        while !self.store(store).is_ready().await {
            self.look(name, &mut row).await?;
        }
        self.print(name, row).await
    }

    /// The sum over the stores that run.
    pub async fn counter(&self, name: &str) -> u64 {
        self.counters(name).await.into_iter().flatten().sum()
    }

    /// Of each store; none where it does not answer, or has no such number yet.
    pub async fn counters(&self, name: &str) -> Vec<Option<u64>> {
        futures::future::join_all(self.stores.iter().map(|store| store.counter(name))).await
    }

    /// Of all phases.
    pub fn summary(&self) -> String {
        let Self { peak_mib, slowed, throttled, .. } = self;
        format!(
            "at most {peak_mib} MiB in a process; GC slowed writes for {} s and refused {throttled}",
            slowed.as_secs()
        )
    }

    fn store(&mut self, name: &str) -> &mut Process {
        self.stores.iter_mut().find(|store| store.name == name).expect("the cluster has all of STORES")
    }

    async fn row(&self) -> Row {
        let (throttled_before, refused_before) = (self.counter(THROTTLED).await, self.counter(REFUSED).await);
        Row {
            began: Instant::now(),
            group_bytes: 0,
            slowed: Duration::ZERO,
            throttled_before,
            refused_before,
        }
    }

    async fn look(&mut self, name: &str, row: &mut Row) -> Result<(), Failure> {
        let since = Instant::now();
        self.check(name, row)?;
        tokio::time::sleep(LOOKS_EVERY).await;
        if self.counter(WRITE_LIMIT).await > 0 {
            row.slowed += since.elapsed();
        }
        Ok(())
    }

    fn check(&mut self, name: &str, row: &mut Row) -> Result<(), Failure> {
        for store in &mut self.stores {
            if let Some(status) = store.ended() {
                return Err(store.failed(&format!("ended with {status} in the phase \"{name}\"")).into());
            }
        }
        if row.began.elapsed() > self.patience {
            return Err(Failure::Found(format!(
                "the phase \"{name}\" has not ended within {:?}",
                self.patience
            )));
        }
        row.group_bytes =
            self.groups.iter().filter_map(ControlGroup::used_bytes).fold(row.group_bytes, u64::max);
        Ok(())
    }

    async fn print(&mut self, name: &str, mut row: Row) -> Result<(), Failure> {
        self.check(name, &mut row)?;
        let mut peaks = String::new();
        for store in &self.stores {
            let mib = store.id().map(take_peak_mib).transpose().map_err(HarnessError::io("reading /proc"))?;
            self.peak_mib = self.peak_mib.max(mib.unwrap_or(0));
            peaks += &format!("{:>6}", mib.map_or("-".into(), |mib| mib.to_string()));
        }
        let throttled = self.counter(THROTTLED).await.saturating_sub(row.throttled_before);
        let refused = self.counter(REFUSED).await.saturating_sub(row.refused_before);
        (self.slowed, self.throttled) = (self.slowed + row.slowed, self.throttled + throttled);
        let (seconds, slowed, group) =
            (row.began.elapsed().as_secs_f64(), row.slowed.as_secs_f64(), row.group_bytes >> 20);
        say(
            CASE,
            format_args!(
                "{name:<21}{seconds:>7.1}  {peaks}{group:>12}{slowed:>12.1}{throttled:>14}{refused:>10}"
            ),
        );
        Ok(())
    }
}

/// The most that a process had resident since the last call. The kernel keeps that, so no short peak is missed.
fn take_peak_mib(process: u32) -> std::io::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    std::fs::write(format!("/proc/{process}/clear_refs"), "5")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = peak.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    Ok(kib.ok_or_else(|| std::io::Error::other("the process has just ended"))? >> 10)
}
