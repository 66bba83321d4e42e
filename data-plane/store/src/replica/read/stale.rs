//! Reads that allow staleness, at any replica.
//!
//! A replica notes its own time, catches up with what its leader has committed (`Group::catch_up`), and is from then on as new as
//! that time. It serves whoever allows as much, and catches up again for the first who does not. So a bound needs no clocks that
//! agree and no messages while nobody reads: a group that sleeps is woken by the question, and a follower that is cut off gets no
//! answer, and names the leader.
//!
//! ## Invariants
//! - A read with a bound sees every write that was acknowledged that long before it came.
//! - The time that is noted is from *before* the question.

use crate::protocol::wire::raft_error;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::{self, Consistency};
use undb_raft::Group;

/// A replica that needs longer is not worth waiting for: the leader has the answer.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(500);
/// After that it does not try for so long, so that not every read waits.
const REST: Duration = Duration::from_secs(1);

/// How new a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Freshness {
    /// Linearizable; writes too.
    Now,
    Within(Duration),
    /// Whatever the replica has.
    Any,
}

impl Freshness {
    pub fn of(op: &Op) -> Self {
        match op {
            Op::Get(get) => Self::of_get(get),
            Op::Scan(scan) => Self::of_scan(scan),
            Op::Query(query) => Self::of_query(query),
            Op::Commit(_) | Op::Validate(_) | Op::Step(_) | Op::Snapshot(_) => Self::Now,
            Op::Write(_) | Op::GuardedWrite(_) | Op::Turn(_) | Op::ChangeBounds(_) | Op::SiteWrites(_) => {
                Self::Now
            }
        }
    }

    pub fn of_get(get: &v1::GetRequest) -> Self {
        Self::new(get.consistency(), get.staleness_ms)
    }

    pub fn of_scan(scan: &v1::ScanRequest) -> Self {
        Self::new(scan.consistency(), scan.staleness_ms)
    }

    pub fn of_query(query: &v1::QueryRequest) -> Self {
        Self::new(query.consistency(), query.staleness_ms)
    }

    fn new(consistency: Consistency, staleness_ms: u32) -> Self {
        match consistency {
            Consistency::Linearizable | Consistency::Marked | Consistency::Pinned => Self::Now,
            Consistency::BoundedStale => Self::Within(Duration::from_millis(staleness_ms.into())),
            Consistency::Any => Self::Any,
        }
    }
}

/// How new one replica is known to be.
#[derive(Default)]
pub struct StaleGate {
    // Leaf lock.
    as_of: Mutex<Option<Instant>>,
    /// Held by the one who catches up for all. When that failed last.
    catching_up: tokio::sync::Mutex<Option<Instant>>,
}

impl StaleGate {
    /// True when a read that `came` may be served here as it is. Never waits.
    pub fn is_passed(&self, group: &Group, freshness: Freshness, came: Instant) -> bool {
        let bound = match freshness {
            Freshness::Now => return false,
            Freshness::Any => return group.has_applied(),
            Freshness::Within(bound) => bound,
        };
        let as_of = *self.as_of.lock();
        as_of.is_some_and(|at| came <= at + bound && !group.may_have_slept(at.elapsed()))
    }

    /// After `Ok` it may. Cancel safe.
    pub async fn pass(&self, group: &Group, freshness: Freshness) -> Result<(), v1::Error> {
        let came = Instant::now();
        if self.is_passed(group, freshness, came) {
            return Ok(());
        }
        let mut failed = self.catching_up.lock().await;
        if self.is_passed(group, freshness, came) {
            return Ok(());
        }
        if failed.is_none_or(|at| at.elapsed() >= REST) {
            let began = Instant::now();
            if let Ok(Ok(())) = tokio::time::timeout(CATCH_UP_WITHIN, group.catch_up(CATCH_UP_WITHIN)).await {
                *self.as_of.lock() = Some(began);
                return Ok(());
            }
            *failed = Some(Instant::now());
        }
        Err(raft_error(group.not_leader()))
    }
}
