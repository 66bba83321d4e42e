//! What the parts of cluster control share, and the questions that all of them ask of it.

use super::config::Tuning;
use super::lease::Lease;
use super::reports::Reports;
use super::store_client::StoreClients;
use crate::client::MetaClient;
use std::sync::Arc;
use undb_meta::plan::{Now, Settings, View};
use undb_meta::{State, gate};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::{Clock, Tasks};

/// One process of cluster control. Clones are the same, but for the share that their orders name (`planning_for`).
#[derive(Clone)]
pub(crate) struct Control(pub(super) Arc<Inner>, pub(super) Option<v1::Share>);

pub(super) struct Inner {
    pub tuning: Tuning,
    /// The same for the plan, and for the gate.
    pub settings: Settings,
    pub gate: gate::Settings,
    // Leaf lock.
    pub blocked_since: parking_lot::Mutex<super::gate_since::Since>,
    // Only leaf locks are taken under it.
    pub census: parking_lot::Mutex<super::census::Census>,
    // Leaf lock.
    pub stopped: parking_lot::Mutex<super::stopped::Stopped>,
    // Leaf lock.
    pub links: parking_lot::Mutex<super::links::LinkReports>,
    // Leaf lock.
    pub redirects: parking_lot::Mutex<super::takeover::Redirects>,
    // Leaf lock. When a store last came with the ID of another store, and its refusal.
    pub reused_id: parking_lot::Mutex<Option<(std::time::Instant, String)>>,
    pub health: super::health::HealthState,
    /// Leaf lock.
    pub surveys: parking_lot::Mutex<super::surveys::Surveys>,
    pub log_marks: super::log_marks::LogMarks,
    /// Held during a forced recovery.
    pub recovering: tokio::sync::Mutex<()>,
    /// Held during every apply, and exclusively by one that compares the object first.
    pub applying: tokio::sync::RwLock<()>,
    /// What is true.
    pub meta: MetaClient,
    /// Who calls, and the audit log.
    pub callers: crate::access::Callers,
    /// Whether this process has the clients' token, and so the others presumably have.
    pub asks_for_token: bool,
    /// Whether this process decides.
    pub lease: Lease,
    /// What stores said of themselves under this lease.
    pub reports: Reports,
    pub gather: super::gather::Gather,
    // Leaf lock. Until then metadata counts it as a worker for certain.
    pub worker_until: parking_lot::Mutex<tokio::time::Instant>,
    pub stores: StoreClients,
    pub clock: Clock,
    pub tasks: Tasks,
}

impl Control {
    /// The epoch of the lease, or the answer of one that does not hold it and the holder's address.
    pub(super) fn owned(&self) -> Result<u64, (v1::Error, String)> {
        if let Some(epoch) = self.0.lease.held() {
            return Ok(epoch);
        }
        let state = self.0.meta.state();
        let lease = state.control_lease();
        // Our own lease of a moment ago would send the caller here again.
        let ours = lease.owner == self.0.lease.owner();
        let address = if ours { String::new() } else { lease.address.clone() };
        let error = wire_error(ErrorCode::NotLeader, self.0.lease.why_not());
        Err((v1::Error { retry_after_ms: 200, ..error }, address))
    }

    /// Refuses callers of another cluster. An empty id asks for none.
    pub(super) fn wrong_cluster(&self, asked: &str) -> Option<v1::Error> {
        let state = self.0.meta.state();
        let ours = &state.cluster().cluster_id;
        if ours.is_empty() {
            return Some(wire_error(ErrorCode::RecoveryInProgress, "the cluster has no identity yet"));
        }
        (!asked.is_empty() && asked != ours)
            .then(|| wire_error(ErrorCode::ClusterMismatch, format!("this is cluster {ours}, not {asked}")))
    }

    /// No ids are given out before every store has said which ones it knows, or a moment has passed: metadata
    /// may have been restored from an older copy.
    pub(super) fn awaits_stores(&self) -> bool {
        let (state, now_ms) = (self.0.meta.state(), self.monotonic_ms());
        let patience_ms = self.0.settings.fresh_ms();
        self.0.reports.read(|seen| seen.awaited(&state, now_ms, patience_ms)).is_some()
    }

    /// Metadata together with what stores said, also to other workers as far as that was gathered; but who plans for a
    /// share sees only that.
    pub(super) fn view<T>(&self, state: &State, read: impl FnOnce(&View<'_>) -> T) -> T {
        let now = self.now();
        let own = self.0.reports.read(Clone::clone);
        let seen = if self.1.is_some() { own } else { self.0.gather.whole(state, own) };
        read(&View::new(state, &seen, &self.0.settings, now))
    }

    /// The view that is shown to people. While control partitions change hands, it is the last complete one.
    pub(super) fn settled_view<T>(&self, state: &State, read: impl FnOnce(&View<'_>) -> T) -> T {
        let now = self.now();
        let live = self.0.gather.whole(state, self.0.reports.read(Clone::clone));
        let (seen, monotonic_ms) = self.0.gather.settled(state, live, now.monotonic_ms);
        read(&View::new(state, &seen, &self.0.settings, Now { monotonic_ms, ..now }))
    }

    /// The times that the plan takes. This process's wall clock has no say once metadata has answered
    /// (`undb_meta::clock`).
    pub(super) fn now(&self) -> Now {
        let wall_ms = self.0.meta.now_ms().unwrap_or_else(|| self.0.clock.now_ms());
        Now { monotonic_ms: self.monotonic_ms(), wall_ms }
    }

    pub(super) fn monotonic_ms(&self) -> u64 {
        monotonic_ms(&self.0.clock)
    }
}

pub(super) fn monotonic_ms(clock: &Clock) -> u64 {
    u64::try_from(clock.monotonic().as_millis()).unwrap_or(u64::MAX)
}

/// A refusal that passes by itself.
pub(super) fn again(message: &str) -> v1::Error {
    v1::Error { retry_after_ms: 200, ..wire_error(ErrorCode::Unavailable, message) }
}

pub(super) fn no_store(id: u64) -> v1::Error {
    wire_error(ErrorCode::NotFound, format!("there is no store {id}; `undb get stores` lists them"))
}
