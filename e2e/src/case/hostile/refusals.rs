//! Whoever runs a cluster must see that strangers were turned away.

use super::Failure;
use crate::harness::{Cluster, Process};
use std::time::{Duration, Instant};

const REFUSED: &str = "undb_connections_refused_total";
/// The page of metrics may be a second old, and a busy process may not have seen all of a crowd yet.
const PATIENCE: Duration = Duration::from_secs(20);
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// What each process has counted, in the cluster's order.
pub struct Refusals(Vec<u64>);

impl Refusals {
    /// As it is now.
    pub async fn of(cluster: &mut Cluster) -> Result<Self, Failure> {
        let counts = cluster.processes().iter().map(|process| at_least(process, 0));
        futures::future::try_join_all(counts).await.map(Self)
    }

    /// How many have been counted since, by all together; a process that has counted none is a finding.
    pub async fn risen(self, cluster: &mut Cluster) -> Result<u64, Failure> {
        let mut more = 0;
        for (process, before) in cluster.processes().iter().zip(self.0) {
            more += at_least(process, before + 1).await? - before;
        }
        Ok(more)
    }
}

async fn at_least(process: &Process, min: u64) -> Result<u64, Failure> {
    let until = Instant::now() + PATIENCE;
    loop {
        match process.counter(REFUSED).await {
            Some(count) if count >= min => return Ok(count),
            count if Instant::now() >= until => {
                return Err(Failure::Found(format!(
                    "{REFUSED} of {} is {count:?}, not {min} or more",
                    process.name
                )));
            }
            _ => tokio::time::sleep(ASK_AGAIN).await,
        }
    }
}
