//! The limits that requests must pass: access rights, connections, memory, overload and quotas. None of them knows a replica.

pub(crate) mod audience;
pub(crate) mod budget;
pub(crate) mod comparisons;
pub(crate) mod connection;
pub(crate) mod kind_guards;
pub(crate) mod large;
pub(crate) mod overload;
pub(crate) mod quota;
mod retries;
pub(crate) mod rights;
pub(crate) mod seats;
pub(crate) mod write_limit;

use crate::protocol::wire::busy;
use budget::Budget;
use large::Large;
use overload::WriteAdmission;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use undb_engine::gc::Throttle;
use undb_proto::v1;

impl Intake {
    /// Waits until a scan or query may read. It queues among its own caller's first, so that they delay nobody else.
    pub async fn scan_permits<'a>(
        &'a self,
        of_caller: &'a Semaphore,
        deadline: Instant,
    ) -> Result<[SemaphorePermit<'a>; 2], v1::Error> {
        let permits = async { Some([of_caller.acquire().await.ok()?, self.scans.acquire().await.ok()?]) };
        let permits = tokio::time::timeout_at(deadline, permits).await.ok().flatten();
        permits.ok_or_else(|| busy("too many scans and queries are waiting", 50))
    }
}

/// What requests wait for, or are refused by.
pub struct Intake {
    /// Bytes of requests and answers in memory.
    pub budget: Budget,
    /// Bytes of large writes that have come in, and wait for a place in `budget`.
    pub waiting: Budget,
    /// Messages that their sessions have decoded, and cannot go on with for now.
    pub held_up: undb_runtime::rpc::Halves,
    /// Scans that read at once.
    pub scans: Semaphore,
    /// Limits the large entries in flight.
    pub large: Large,
    /// How fast it may come while garbage collection is behind.
    pub throttle: Arc<Throttle>,
    /// Which writes an overloaded store refuses.
    pub admission: Arc<WriteAdmission>,
}
