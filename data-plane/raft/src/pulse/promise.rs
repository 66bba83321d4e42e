//! A follower's promise not to vote, on which a read lease rests after a heartbeat in a list.
//!
//! openraft makes the same promise for each append that it accepts, but it sees neither a list nor the fast path. This type is pure, and the lock
//! of the replica's `Memory` orders promises and votes.
//!
//! ## Invariants
//! - No vote is admitted while a promise lasts, not even the replica's vote for itself. The exception is an election that the
//!   leader, or a later leader, has asked for: that leader has ended its lease first.
//! - No promise is given to a leader after a vote for a later candidate was admitted, although openraft may not have processed
//!   that vote yet, or may have refused it.
//! - A restart forgets both. A replica that restarts therefore gives no vote for one lease (`host.rs`), and a promise is given
//!   only to the leader that its durable vote names (`lists.rs`).

use crate::kinds::{Kinds, LeaderId};
use openraft::raft::VoteRequest;
use std::time::Duration;
use tokio::time::Instant;

/// A request for a vote.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidacy {
    pub candidate: LeaderId,
    /// The leader that transferred its leadership to the candidate.
    pub transferred_by: Option<LeaderId>,
}

impl Candidacy {
    pub fn of(request: &VoteRequest<Kinds>) -> Self {
        let transferred_by = request.leadership_transfer_from.map(|vote| *vote.leader_id());
        Self { candidate: *request.vote.leader_id(), transferred_by }
    }
}

/// What one replica has promised.
pub(crate) struct Promise {
    length: Duration,
    /// The latest leader that got a promise.
    leader: Option<LeaderId>,
    until: Option<Instant>,
    /// The latest candidate that may have this replica's vote.
    admitted: Option<LeaderId>,
}

impl Promise {
    pub fn new(length: Duration) -> Self {
        Self { length, leader: None, until: None, admitted: None }
    }

    /// Promises a leader not to vote. Returns false if it is too late for that.
    pub fn give(&mut self, leader: LeaderId, now: Instant) -> bool {
        if self.admitted > Some(leader) {
            return false;
        }
        self.inherit_lease(leader, now);
        true
    }

    /// Must be called only when no instance of openraft runs, and the stored vote is still the leader's. No admitted vote can
    /// then take effect any more.
    pub fn forget_candidates(&mut self) {
        self.admitted = None;
    }

    /// Takes over the lease of an instance of openraft that has stopped, even if a later candidate was admitted.
    pub fn inherit_lease(&mut self, leader: LeaderId, began: Instant) {
        self.leader = self.leader.max(Some(leader));
        self.until = self.until.max(Some(began + self.length));
    }

    /// Returns true if a vote for this candidacy would break a promise.
    pub fn forbids(&self, candidacy: Candidacy, now: Instant) -> bool {
        Some(now) < self.until && candidacy.transferred_by < self.leader
    }

    /// Must be called before a vote can take effect. Returns false if the vote is forbidden.
    pub fn admit(&mut self, candidacy: Candidacy, now: Instant) -> bool {
        if self.forbids(candidacy, now) {
            return false;
        }
        self.admitted = self.admitted.max(Some(candidacy.candidate));
        true
    }
}

#[cfg(test)]
mod simulation;
