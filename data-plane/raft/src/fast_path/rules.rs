//! What the fast path accepts and commits. Pure.
//!
//! The fast path begins with a committed entry of its leader, and takes no entry of another. Every position that it keeps is
//! therefore an index, and all later entries have the same leader.

use crate::kinds::{Kinds, LeaderId, LogId, Vote};
use crate::owner::Reason;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use smallvec::SmallVec;

/// The positions of one replica's log under one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Positions {
    pub leader: LeaderId,
    pub last: u64,
    pub durable: u64,
    pub committed: u64,
    /// The highest index that the leader has reported as committed. It may be beyond `last`.
    pub leader_commit: u64,
}

/// What a follower does with an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It appends all but the first `held` entries, and replies when its log is durable up to `reply_at`.
    Accept {
        held: usize,
        reply_at: u64,
    },
    /// Entries before these are missing.
    Conflict,
    /// The sender has been deposed.
    HigherVote,
    Leave(Reason),
}

impl Positions {
    pub fn vote(&self) -> Vote {
        Vote::new_committed(self.leader.term, self.leader.node_id)
    }

    /// Returns the id of one of this leader's entries.
    pub fn id(&self, index: u64) -> LogId {
        LogId { leader_id: self.leader, index }
    }

    /// Commits what a majority has synced. `matched` has the synced index of each other voter, if it is known.
    pub fn commit_by_majority(&mut self, matched: impl Iterator<Item = Option<u64>>) {
        let mut synced: SmallVec<Option<u64>, 5> = matched.chain([Some(self.durable)]).collect();
        synced.sort_unstable();
        let of_majority = synced[(synced.len() - 1) / 2];
        self.learn_commit(of_majority.unwrap_or(0));
    }

    /// Commits up to the leader's commit index. A follower's log is a prefix of its leader's, so all of it counts.
    pub fn learn_commit(&mut self, leader_commit: u64) {
        self.leader_commit = self.leader_commit.max(leader_commit);
        self.committed = self.committed.max(leader_commit.min(self.last));
    }

    pub fn judge_append(&self, request: &AppendEntriesRequest<Kinds>) -> Verdict {
        match request.vote.leader_id().cmp(&self.leader) {
            std::cmp::Ordering::Less => return Verdict::HigherVote,
            std::cmp::Ordering::Greater => return Verdict::Leave(Reason::HigherVote),
            std::cmp::Ordering::Equal => {}
        }
        let mut ids = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        if ids.any(|id| id.index >= self.committed && id.leader_id != self.leader) {
            return Verdict::Leave(Reason::Unexpected);
        }
        if request.prev_log_id.is_some_and(|prev| prev.index > self.last) {
            return Verdict::Conflict;
        }
        // IMPORTANT: the log would replace its suffix with a duplicate, and so drop acknowledged entries.
        let held = request.entries.partition_point(|entry| entry.log_id.index <= self.last);
        if request.entries[held..].iter().any(|entry| matches!(entry.payload, EntryPayload::Membership(_))) {
            return Verdict::Leave(Reason::Membership);
        }
        Verdict::Accept { held, reply_at: request.last_log_id().map_or(0, |id| id.index) }
    }
}

/// Returns true if openraft would certainly refuse a vote or a pre-vote, so that the replica need not start it.
pub(crate) fn is_hopeless(request: &VoteRequest<Kinds>, vote: &Vote, last: LogId) -> bool {
    request.vote.leader_id() <= vote.leader_id() || request.last_log_id < Some(last)
}
