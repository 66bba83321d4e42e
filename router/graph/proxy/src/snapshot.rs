//! Runs a read on a snapshot, and decides what its client is told where the stores cannot provide one.

use crate::error::{Code, Failure, Result};
use crate::service::{Caller, Opened, Service};
use std::sync::Arc;
use std::time::Duration;
use undb_graph::{Budget, Isolation, QueryRuns, Reader};

/// Whether a result is of one moment. `None` means that this was not examined.
pub type IsSnapshot = Option<bool>;

/// The attempts of one read.
pub struct SnapshotRead {
    is_required: bool,
    /// The result may be older than the read, so it is not reported as a snapshot.
    may_be_stale: bool,
    runs: QueryRuns,
}

impl SnapshotRead {
    pub fn new(opened: &Opened, budget: Budget, is_required: bool) -> Result<Self> {
        let cache_age = if is_required { Duration::ZERO } else { budget.cache_age };
        let runs = opened.graph.query_runs(Budget { cache_age, ..budget })?;
        Ok(Self { is_required, may_be_stale: !cache_age.is_zero(), runs })
    }

    /// Runs the query once. Returns `None` if the caller should run it again.
    pub async fn attempt<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &mut self,
        service: &Service,
        caller: &Caller,
        opened: &Opened,
        query: impl FnOnce(Arc<Reader>) -> F,
    ) -> Result<Option<(T, IsSnapshot)>> {
        let reader = Arc::new(self.runs.reader(caller.tenant()));
        let result = service.read_with(caller, opened, reader, query).await;
        let concluded = self.runs.conclude().await.map_err(Failure::from);
        let is_unconfirmed = match &concluded {
            Ok(isolation) => matches!(isolation, Some(Isolation::Unconfirmed | Isolation::OldStores)),
            Err(failure) => failure.code == Code::CONFLICT,
        };
        if is_unconfirmed {
            metrics::counter!("undb_graph_unconfirmed_reads_total").increment(1);
        }
        let Some(isolation) = concluded? else {
            metrics::counter!("undb_graph_read_retries_total").increment(1);
            return Ok(None);
        };
        let result = match result {
            // Half of a commit can cause an error of the statement, such as a division by zero, but no other failure.
            Err(failure) if failure.code.status != Code::ARGUMENT.status => return Err(failure),
            result => result,
        };
        let is_snapshot = status(isolation, self.is_required)?.filter(|_| !self.may_be_stale);
        Ok(Some((result?, is_snapshot)))
    }
}

fn status(isolation: Isolation, is_required: bool) -> Result<IsSnapshot> {
    match (isolation, is_required) {
        (Isolation::Snapshot, _) => Ok(Some(true)),
        (Isolation::Unconfirmed | Isolation::OldStores, false) => Ok(Some(false)),
        (Isolation::Unsupported, false) => Ok(None),
        (Isolation::Unconfirmed, true) => Err(Code::CONFLICT.says(
            "the graph kept changing during this read, so its result is not a snapshot; run it again, or read less",
        )),
        (Isolation::OldStores, true) => Err(Code::UNAVAILABLE.says(
            "a store runs a version without snapshots; finish the upgrade of the stores, or read without that option",
        )),
        (Isolation::Unsupported, true) => Err(Code::ARGUMENT.says(
            "a snapshot read needs cluster level 4; finish the upgrade of the cluster, or read without that option",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_without_a_snapshot_says_so_or_fails_if_it_requires_one() {
        let all = [Isolation::Snapshot, Isolation::Unconfirmed, Isolation::OldStores, Isolation::Unsupported];
        let told = |is_required| all.map(|it| status(it, is_required).map_err(|failure| failure.code));
        assert_eq!(told(false), [Ok(Some(true)), Ok(Some(false)), Ok(Some(false)), Ok(None)]);
        assert_eq!(
            told(true),
            [Ok(Some(true)), Err(Code::CONFLICT), Err(Code::UNAVAILABLE), Err(Code::ARGUMENT)]
        );
    }
}
