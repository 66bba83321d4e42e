//! Whose turn it is to run a query. Each runs on a thread of its own, so their number is bounded; and so is each tenant's
//! part of it, since a query of a few words may keep its thread for all of its time.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub const THREADS_MAX: usize = 128;
pub const TENANT_THREADS_MAX: usize = THREADS_MAX / 4;

/// One for a process.
pub struct Threads {
    all: Arc<Semaphore>,
    /// Only tenants that have proven who they are have one. Leaf lock.
    tenants: Mutex<HashMap<String, Arc<Semaphore>>>,
}

/// Given back however its query ends.
pub struct Thread {
    _permits: (Option<OwnedSemaphorePermit>, Option<OwnedSemaphorePermit>),
}

impl Threads {
    pub fn new() -> Self {
        Self { all: Arc::new(Semaphore::new(THREADS_MAX)), tenants: Mutex::default() }
    }

    /// Waits among the queries of its tenant first, so that those stand in nobody else's line.
    pub async fn take(&self, tenant: Option<&str>) -> Thread {
        let new = || Arc::new(Semaphore::new(TENANT_THREADS_MAX));
        let own = match tenant.map(|name| self.tenants.lock().entry(name.into()).or_insert_with(new).clone())
        {
            Some(own) => own.acquire_owned().await.ok(),
            None => None,
        };
        let _permits = (own, self.all.clone().acquire_owned().await.ok());
        metrics::gauge!("undb_graph_queries_running").increment(1.0);
        Thread { _permits }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        metrics::gauge!("undb_graph_queries_running").decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn one_tenant_cannot_hold_all_threads() {
        let threads = Threads::new();
        let all = |tenant| std::iter::from_fn(|| threads.take(tenant).now_or_never()).collect::<Vec<_>>();
        let (loud, other, cluster) = (all(Some("loud")), all(Some("other")), all(None));
        assert_eq!([loud.len(), other.len(), cluster.len()], [32, 32, 64]);
        drop(loud);
        assert_eq!((all(Some("other")).len(), all(Some("loud")).len()), (0, 32));
    }
}
