//! Whose turn it is to run a query. Each may need a thread of its own, so their number is bounded; and so is each tenant's
//! part of it, since a query of a few words may keep its thread for all of its time. A few tenants together can still
//! take them all, so there is a reserve, of which nobody gets more than one.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub const THREADS_MAX: usize = 128;
pub const TENANT_THREADS_MAX: usize = THREADS_MAX / 4;
const RESERVE_THREADS: usize = 64;

/// One for a process.
pub struct Threads {
    all: Permits,
    /// Only tenants that have proven who they are have an entry; `None` is the cluster's token. Leaf lock.
    tenants: Mutex<HashMap<Option<String>, Permits>>,
}

#[derive(Clone)]
struct Permits {
    usual: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
}

/// Given back however its query ends.
pub struct Thread {
    _permits: [Option<OwnedSemaphorePermit>; 2],
}

impl Threads {
    pub fn new() -> Self {
        let (usual, reserve) = (Semaphore::new(THREADS_MAX), Semaphore::new(RESERVE_THREADS));
        Self { all: Permits { usual: usual.into(), reserve: reserve.into() }, tenants: Mutex::default() }
    }

    pub async fn take(&self, tenant: Option<&str>) -> Thread {
        let new = || {
            let usual = Semaphore::new(tenant.map_or(THREADS_MAX, |_| TENANT_THREADS_MAX));
            Permits { usual: usual.into(), reserve: Semaphore::new(1).into() }
        };
        let own = self.tenants.lock().entry(tenant.map(String::from)).or_insert_with(new).clone();
        let _permits = tokio::select! {
            biased;
            permits = in_turn(own.usual, self.all.usual.clone()) => permits,
            permits = in_turn(own.reserve, self.all.reserve.clone()) => permits,
        };
        metrics::gauge!("undb_graph_queries_running").increment(1.0);
        Thread { _permits }
    }
}

/// Waits among the queries of its tenant first, so that those stand in nobody else's line.
async fn in_turn(own: Arc<Semaphore>, all: Arc<Semaphore>) -> [Option<OwnedSemaphorePermit>; 2] {
    [own.acquire_owned().await.ok(), all.acquire_owned().await.ok()]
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
    fn neither_one_tenant_nor_a_few_can_hold_all_threads() {
        let threads = Threads::new();
        let all = |tenant| std::iter::from_fn(|| threads.take(tenant).now_or_never()).collect::<Vec<_>>();
        let (loud, other, cluster) = (all(Some("loud")), all(Some("other")), all(None));
        assert_eq!([loud.len(), other.len(), cluster.len()], [33, 33, 65]);
        assert_eq!(all(Some("quiet")).len(), 1);
        drop(loud);
        assert_eq!((all(Some("other")).len(), all(Some("loud")).len()), (0, 33));
    }
}
