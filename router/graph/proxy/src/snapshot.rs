//! Runs a read until it has seen one moment. A read that cannot get a snapshot fails.

use crate::error::{Code, Failure, Result};
use crate::service::{Caller, Opened, Service};
use std::sync::Arc;
use undb_graph::{Budget, QueryRuns, Reader};

/// The attempts of one read.
pub struct SnapshotRead(QueryRuns);

impl SnapshotRead {
    pub fn new(opened: &Opened, budget: Budget) -> Result<Self> {
        Ok(Self(opened.graph.query_runs(budget)?))
    }

    /// Runs the query once. Returns `None` if the caller should run it again.
    pub async fn attempt<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &mut self,
        service: &Service,
        caller: &Caller,
        opened: &Opened,
        query: impl FnOnce(Arc<Reader>) -> F,
    ) -> Result<Option<T>> {
        let reader = Arc::new(self.0.reader(caller.tenant()));
        let result = service.read_with(caller, opened, reader, query).await;
        match self.0.conclude().await.map_err(Failure::from) {
            Ok(true) => result.map(Some),
            Ok(false) => {
                metrics::counter!("undb_graph_read_retries_total").increment(1);
                Ok(None)
            }
            Err(failure) => {
                if failure.code == Code::CONFLICT {
                    metrics::counter!("undb_graph_unconfirmed_reads_total").increment(1);
                }
                Err(failure)
            }
        }
    }
}
