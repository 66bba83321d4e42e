//! How a leader knows that it still is one: before a read, and before a write to a group that slept.
//!
//! A follower that takes a message gives no vote for `election_max` from then on: openraft sees to that for appends, and
//! `pulse/promise.rs` for heartbeats in a list. So a leader may read
//! - by its **lease**: a quorum took messages that were sent less than that ago, or
//! - by **read index**: a quorum took messages that were sent after the read came.
//!
//! ## Invariants
//! - The times are our own, one for each message (`transport/network.rs`). openraft's `last_quorum_acked` is not used for reads:
//!   it credits an answer to the newest request that ends at the same entry, which may have been made seconds later, after a
//!   pause, and never have arrived.
//! - Whoever this replica helps to get elected needs no lease to end. So the lease ends *before* a handover leaves this store,
//!   which every transfer does through our network, openraft's own included; and before a vote that it gave does.
//! - It has applied an entry of its own, and with that all that earlier leaders acknowledged. What it has acknowledged itself it
//!   had applied before.

use crate::kinds::{LeaderId, Metrics};
use crate::pulse::{is_alone, leading};
use crate::{Group, GroupStatus, RaftError};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};
use std::time::Duration;
use tokio::time::Instant;

/// How a leader makes sure that it still is one before a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Barrier {
    /// By its lease: no message, but it trusts that clocks run at about the same speed.
    Lease,
    /// By asking a quorum: one round of messages, shared by reads that wait together.
    ReadIndex,
}

/// None: it does not lead.
fn leader_id(metrics: &Metrics) -> Option<LeaderId> {
    let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
    leads.then_some(LeaderId { term: metrics.current_term, node_id: metrics.id })
}

/// Returns how long a leader reads on the strength of a promise. A tenth is left for clocks that run at different speeds.
pub(crate) fn read_lease(promise: Duration) -> Duration {
    promise * 9 / 10
}

impl Group {
    /// True when a read of the machine here is linearizable, by a lease that holds. Never waits.
    pub fn holds_lease(&self) -> bool {
        let now = Instant::now();
        let acked = {
            let source = self.inner.view.source();
            self.quorum_acked(&source.metrics.borrow_watched(), now).filter(|_| !source.metrics.is_closed())
        };
        let Some(acked) = acked else { return false };
        let (age, lease) = (now - acked, read_lease(self.inner.timing.election_max));
        // Renewed while it is used, and only then.
        if age >= lease / 2 {
            self.inner.pulse.change(|memory| memory.want_renewal(acked));
        }
        // The lease of a machine that slept may be older than it looks.
        age < lease && !self.inner.pauses.touch(self.inner.timing.election_max)
    }

    /// After `Ok` a read of the machine here is linearizable.
    pub async fn barrier(&self, barrier: Barrier) -> Result<(), RaftError> {
        if barrier == Barrier::Lease && self.holds_lease() {
            return Ok(());
        }
        let came = Instant::now();
        // Followers may have applied what is committed, and shown it to somebody.
        let committed = self.inner.view.read(|metrics| metrics.local_committed);
        // The only voter is always later than the read, also by a clock that stands still.
        let later = || Instant::now() + Duration::from_nanos(1);
        self.ask_quorum(came, |metrics, _| {
            metrics.last_applied >= committed && self.quorum_acked(metrics, later()) > Some(came)
        })
        .await
    }

    /// openraft takes no write without a lease by its own count, and that of a group that slept is over.
    pub(crate) async fn renew_for_writes(&self) -> Result<(), RaftError> {
        let half = self.inner.timing.election_max / 2;
        self.ask_quorum(Instant::now(), |metrics, is_fast_path| {
            self.has_write_lease(metrics, is_fast_path, half)
        })
        .await
    }

    /// Returns true if this replica leads, and openraft would refuse a write until the lease is renewed.
    pub(crate) fn needs_renewal_for_writes(&self) -> bool {
        let source = self.inner.view.source();
        let metrics = source.metrics.borrow_watched();
        leader_id(&metrics).is_some()
            && !self.has_write_lease(&metrics, source.is_fast_path, self.inner.timing.election_max)
    }

    /// Returns true if the replica's owner knows of a quorum within `span`. The only voter needs none.
    ///
    /// A write needs no lease to be safe. The fast path therefore also trusts the stores that vouch for a sleeping group.
    fn has_write_lease(&self, metrics: &Metrics, is_fast_path: bool, span: Duration) -> bool {
        if !is_fast_path {
            return metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < span) || is_alone(metrics);
        }
        let (pulse, now) = (&self.inner.pulse, Instant::now());
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now.saturating_duration_since(at) < span);
        let vouched = || {
            leading(metrics, &pulse.pairs).and_then(|view| pulse.memory().quorum_vouched_until(&view, now))
        };
        is_recent(self.quorum_acked(metrics, now)) || is_recent(vouched())
    }

    /// None: whatever a quorum has said, it must not read.
    pub(crate) fn quorum_acked(&self, metrics: &Metrics, now: Instant) -> Option<Instant> {
        let leader =
            leader_id(metrics).filter(|id| metrics.last_applied.is_some_and(|at| at.leader_id == *id))?;
        let memory = self.inner.pulse.memory();
        let configs = metrics.membership_config.membership().get_joint_config();
        memory.quorum_acked(leader, configs, now).filter(|_| memory.successor(leader).is_none())
    }

    /// Sends heartbeats until `is_enough`, for one lease at most. Its second argument is true on the fast path.
    async fn ask_quorum(
        &self,
        came: Instant,
        is_enough: impl Fn(&Metrics, bool) -> bool,
    ) -> Result<(), RaftError> {
        let mut watch = self.inner.view.watch();
        let mut is_asked = false;
        loop {
            watch.mark_seen();
            {
                let source = self.inner.view.source();
                let is_closed = source.metrics.is_closed();
                let metrics = source.metrics.borrow_watched();
                self.refuse_unless_leading(&metrics, is_closed)?;
                if is_enough(&metrics, source.is_fast_path) {
                    return Ok(());
                }
            }
            if !std::mem::replace(&mut is_asked, true) {
                // The pacemaker sends further ones, should this one be lost.
                self.inner.pulse.change(|memory| {
                    memory.want_quorum(came);
                    memory.note_heartbeat(came);
                });
                self.heartbeat().await?;
            }
            let until = came + self.inner.timing.election_max;
            if tokio::time::timeout_at(until, watch.changed()).await.is_err() || Instant::now() >= until {
                return Err(RaftError::Busy);
            }
        }
    }

    fn refuse_unless_leading(&self, metrics: &Metrics, is_closed: bool) -> Result<(), RaftError> {
        if let Err(fatal) = &metrics.running_state {
            return Err(self.stopped(fatal));
        }
        if is_closed {
            return Err(RaftError::Closed);
        }
        let Some(leader) = leader_id(metrics) else { return Err(GroupStatus::of(metrics).not_leader()) };
        let memory = self.inner.pulse.memory();
        match memory.successor(leader) {
            // The caller waits for the re-election.
            Some(successor) if successor == leader.node_id => Ok(()),
            Some(successor) => {
                Err(GroupStatus { leader: Some(successor), ..GroupStatus::of(metrics) }.not_leader())
            }
            // It must be quiet now and then, so that others can be elected.
            None if memory.falters_as(leader) => Err(RaftError::Busy),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
