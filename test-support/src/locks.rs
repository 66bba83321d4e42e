//! Counts the locks of transactions, and measures how long they outlive a killed store.

use crate::{Cluster, HarnessError, Poll, Result, ensure};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use undb_sdk::{Commit, Key, Mutation, Table};

const LOCKS: &str = "undb_store_locks";
const COMMIT_RECORDS: &str = "undb_store_commit_records";
const WRITERS: usize = 48;
const WARM_UP: Duration = Duration::from_millis(1500);
/// Transactions that do not involve the killed store have ended by then.
const SETTLE: Duration = Duration::from_millis(500);

/// What followed the kill of a store.
#[derive(Clone, Copy, Debug)]
pub struct LockLifetime {
    /// The locks that the other stores reported half a second after the kill, counted once for each replica.
    pub locks: u64,
    /// The time from the kill until no store had a lock, and every key could be read.
    pub duration: Duration,
}

impl Cluster {
    async fn sum_over_running_stores(&self, metric: &str) -> Result<u64> {
        let mut sum = 0;
        for store in self.iter().filter(|process| process.name.starts_with("store") && process.id().is_some())
        {
            // `counter` would return 0 for a metric that does not exist.
            let page = store.page("/metrics").await.unwrap_or_default();
            ensure!(page.contains(metric), "{} does not report {metric}", store.name);
            sum += store.counter(metric).await.ok_or_else(|| store.failed("does not serve its metrics"))?;
        }
        Ok(sum)
    }

    /// Fails if a running store has a lock or a commit record.
    pub async fn expect_no_locks(&self) -> Result<()> {
        for metric in [LOCKS, COMMIT_RECORDS] {
            let sum = self.sum_over_running_stores(metric).await?;
            ensure!(sum == 0, "the stores' {metric} add up to {sum}");
        }
        Ok(())
    }

    /// Kills a store while clients commit to two shards of `table` each. The clients stop with it, so that only the stores
    /// can resolve the locks. Fails if a commit was applied in part. The store stays down.
    pub async fn kill_during_commits(&mut self, store: &str, table: &Table) -> Result<LockLifetime> {
        ensure!(table.shard_count() > 1, "table {} has only one shard", table.name());
        let key = |number: usize| Key::from(format!("locked-{number}"));
        let pairs = (0..).step_by(2).map(|number| [key(number), key(number + 1)]);
        let pairs: Vec<[Key; 2]> = pairs.filter(|[a, b]| !table.same_shard(a, b)).take(WRITERS).collect();
        let mut writers = JoinSet::new();
        for pair in &pairs {
            writers.spawn(increment_for_ever(table.clone(), pair.clone()));
        }
        if let Ok(ended) = tokio::time::timeout(WARM_UP, writers.join_next()).await {
            return Err(HarnessError::Other(format!("a commit has failed before the kill: {ended:?}")));
        }
        let killed = Instant::now();
        self.process(store)?.kill();
        writers.shutdown().await;
        tokio::time::sleep(SETTLE).await;
        let locks = self.sum_over_running_stores(LOCKS).await?;
        let poll = Poll::new(format!("the locks to go after {store} was killed"));
        loop {
            let read = table.get_many(pairs.iter().flatten()).await;
            match (read, self.sum_over_running_stores(LOCKS).await?) {
                (Ok(_), 0) => break,
                (read, locks) => {
                    poll.pause(format!("{locks} locks; error of a read: {:?}", read.err())).await?
                }
            }
        }
        let duration = killed.elapsed();
        let records = table.get_atomic(pairs.iter().flatten(), true).await;
        let records = records.map_err(HarnessError::client("reading the keys that were locked"))?;
        for (pair, found) in pairs.iter().zip(records.chunks(2)) {
            let [a, b] = [0, 1].map(|at| found[at].as_ref().map(|record| &record.value));
            ensure!(a == b, "every commit increments both of {pair:?}, but they are {a:?} and {b:?}");
        }
        Ok(LockLifetime { locks, duration })
    }
}

async fn increment_for_ever(table: Table, keys: [Key; 2]) -> undb_sdk::Error {
    loop {
        let add = |commit: Commit, key: &Key| commit.write(&table, Mutation::increment(key, 1));
        let commit = keys.iter().fold(Commit::new(), add);
        if let Err(error) = commit.run().await {
            return error;
        }
    }
}
