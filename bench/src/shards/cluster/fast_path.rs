//! Reads the stores' metrics of the Raft fast path. A store that lacks them counts as 0.

use super::{Cluster, PATIENCE};
use crate::Result;
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

const DEPARTURES: &str = "undb_raft_fast_path_departures_total";
const REPLICAS: &str = "undb_raft_fast_path_replicas";
/// A replica enters the fast path about a second after it has become steady.
const ENTRY_INTERVAL: Duration = Duration::from_secs(2);

/// Sums over the running stores.
#[derive(Default)]
pub struct FastPathCounts {
    /// The departures from the fast path for each reason.
    departures: BTreeMap<String, u64>,
    replicas: u64,
}

impl FastPathCounts {
    fn add_page(&mut self, page: &str) {
        for (series, value) in page.lines().filter_map(|line| line.rsplit_once(' ')) {
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let value = value.parse::<f64>().unwrap_or_default() as u64;
            if name == REPLICAS {
                self.replicas += value;
            } else if name == DEPARTURES {
                let reason = labels.split_once("reason=\"").and_then(|(_, rest)| rest.split('"').next());
                *self.departures.entry(reason.unwrap_or_default().to_owned()).or_default() += value;
            }
        }
    }

    /// Adds the departures between two readings of the same processes, and keeps the later number of replicas.
    pub fn add_increase(&mut self, before: &Self, after: &Self) {
        for (reason, count) in &after.departures {
            let increase = count.saturating_sub(before.departures.get(reason).copied().unwrap_or(0));
            if increase > 0 {
                *self.departures.entry(reason.clone()).or_default() += increase;
            }
        }
        self.replicas = after.replicas;
    }
}

impl fmt::Display for FastPathCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.departures.values().sum::<u64>())?;
        for (reason, count) in &self.departures {
            write!(f, ", {reason}: {count}")?;
        }
        write!(f, "; {} replicas on it at the end", self.replicas)
    }
}

impl Cluster {
    pub async fn fast_path_counts(&self) -> Result<FastPathCounts> {
        self.fast_path_counts_of_first(usize::MAX).await
    }

    /// Reads only this many of the running stores, so that the reading is comparable with one after the others have stopped.
    pub async fn fast_path_counts_of_first(&self, stores: usize) -> Result<FastPathCounts> {
        let mut counts = FastPathCounts::default();
        for store in self.running_stores().take(stores) {
            let page = store.page("/metrics").await.ok_or_else(|| store.failed("does not serve /metrics"))?;
            counts.add_page(&page);
        }
        Ok(counts)
    }

    /// Waits until the number of replicas on the fast path stops growing, and returns it.
    pub async fn wait_for_fast_path(&self) -> Result<u64> {
        let (since, mut before) = (Instant::now(), self.fast_path_counts().await?.replicas);
        loop {
            tokio::time::sleep(ENTRY_INTERVAL).await;
            let replicas = self.fast_path_counts().await?.replicas;
            if replicas <= before || since.elapsed() > PATIENCE {
                return Ok(replicas);
            }
            before = replicas;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn departures_are_summed_over_stores_and_absent_ones_count_as_zero() {
        let line = |store: u32, reason: &str, count: u32| {
            format!("{DEPARTURES}{{store=\"{store}\",reason=\"{reason}\"}} {count}\n")
        };
        let [mut before, mut after, mut increase]: [FastPathCounts; 3] = Default::default();
        before.add_page(&(line(1, "vote", 2) + &line(1, "transfer", 5)));
        after.add_page(&(line(1, "vote", 3) + &line(1, "transfer", 5)));
        after.add_page(&(line(2, "vote", 1) + &line(2, "election", 4)));
        after.add_page(&format!("# TYPE {REPLICAS} gauge\n{REPLICAS}{{store=\"3\"}} 7\n"));
        increase.add_increase(&before, &after);
        assert_eq!(increase.to_string(), "6, election: 4, vote: 2; 7 replicas on it at the end");
    }
}
