//! Repeats a read until it is confirmed to be of one moment, or says that it is not.

use crate::error::{Code, Result};
use crate::service::{Caller, Opened, Service};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use undb_graph::{Budget, Isolation, Reader};

const CONFLICTS_MAX: u32 = 3;
/// A larger read is repeated only once, and without checks, unless its client requires a snapshot.
const CHECKED_ROWS_MAX: u64 = 5000;
/// A read is not repeated once it has used this fraction of its time, so that it does not fail for lack of time.
const TIME_DIVISOR: u32 = 4;
const CONFIRMED_WITHIN: Duration = Duration::from_secs(5);

/// Whether a result is of one moment. `None` means that this was not examined.
pub type IsSnapshot = Option<bool>;

/// The attempts of one read.
pub struct SnapshotRead {
    budget: Budget,
    is_required: bool,
    began: Instant,
    conflicts: u32,
    with_checks: bool,
}

impl SnapshotRead {
    pub fn new(budget: Budget, is_required: bool) -> Self {
        let budget = if is_required { Budget { cache_age: Duration::ZERO, ..budget } } else { budget };
        Self { budget, is_required, began: Instant::now(), conflicts: 0, with_checks: false }
    }

    /// Runs the query once. Returns `None` if the caller should run it again.
    pub async fn attempt<T: Send + 'static>(
        &mut self,
        service: &Service,
        caller: &Caller,
        opened: &Opened,
        query: impl AsyncFnOnce(&Reader) -> Result<T> + Send + 'static,
    ) -> Result<Option<(T, IsSnapshot)>> {
        if !self.budget.cache_age.is_zero() {
            return Ok(Some((service.read(caller, opened, self.budget, query).await?, None)));
        }
        let budget = Budget { time: self.budget.time.saturating_sub(self.began.elapsed()), ..self.budget };
        let reader = Arc::new(caller.reader(opened, budget).confirmable(self.with_checks));
        let result = match service.read_with(caller, opened, reader.clone(), query).await {
            // Half of a commit can cause an error of the statement, such as a division by zero, but no other failure.
            Err(failure) if failure.code.status != Code::ARGUMENT.status => return Err(failure),
            result => result,
        };
        let isolation = timeout(CONFIRMED_WITHIN, reader.isolation()).await.ok().and_then(|asked| asked.ok());
        let is_snapshot = match isolation {
            Some(Isolation::Snapshot) => Some(true),
            Some(Isolation::Unsupported) => None,
            Some(Isolation::Unconfirmed)
                if self.repeats(reader.statistics().rows_read, self.began.elapsed()) =>
            {
                metrics::counter!("undb_graph_read_retries_total").increment(1);
                return Ok(None);
            }
            Some(Isolation::Unconfirmed) | None => {
                metrics::counter!("undb_graph_unconfirmed_reads_total").increment(1);
                Some(false)
            }
        };
        match is_snapshot {
            None if self.is_required => Err(Code::ARGUMENT.says(
                "a snapshot read needs cluster level 4; finish the upgrade of the cluster, or read without that option",
            )),
            Some(false) if self.is_required => Err(Code::CONFLICT.says(
                "the graph kept changing during this read, so its result is not a snapshot; run it again, or read less",
            )),
            _ => Ok(Some((result?, is_snapshot))),
        }
    }

    /// Notes a conflict, and returns true if there is to be another attempt.
    fn repeats(&mut self, rows_read: u64, elapsed: Duration) -> bool {
        self.conflicts += 1;
        self.with_checks = self.is_required || rows_read <= CHECKED_ROWS_MAX;
        let conflicts_max = if self.with_checks { CONFLICTS_MAX } else { 2 };
        self.conflicts < conflicts_max && elapsed < self.budget.time / TIME_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_gives_up_after_three_conflicts_and_sooner_if_it_is_large_or_slow() {
        let attempts = |is_required, rows_read, seconds| {
            let mut read = SnapshotRead::new(Budget::default(), is_required);
            let repeats =
                (0..10).take_while(|_| read.repeats(rows_read, Duration::from_secs(seconds))).count();
            (1 + repeats, read.with_checks)
        };
        assert_eq!(attempts(false, 10, 0), (3, true));
        assert_eq!(attempts(false, 1_000_000, 0), (2, false));
        assert_eq!(attempts(true, 1_000_000, 0), (3, true));
        assert_eq!(attempts(false, 10, 10).0, 1);
    }
}
