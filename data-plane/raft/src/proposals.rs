//! The proposals that the fast path has appended, and that wait for their entries to be applied.
//!
//! They belong to the state machine rather than to the fast path. An entry that is committed after openraft has taken over,
//! even by another leader, therefore still gets its answer.

use crate::RaftError;
use crate::kinds::LogId;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// The outcome of a proposal.
pub(crate) enum Proposed {
    Applied(LogId, Bytes),
    /// It was not appended.
    Refused(RaftError),
    /// It was not appended, and the replica's owner has changed. The caller proposes it again.
    Returned,
    /// It may have been committed, or may be committed later.
    Unknown,
}

/// Receives the outcome of one proposal, which is `Unknown` if this is dropped without one.
pub(crate) struct Proposer(Option<Box<dyn FnOnce(Proposed) + Send>>);

impl Proposer {
    /// `notify` is called under the replica's locks, so it must only pass the outcome on.
    pub fn new(notify: impl FnOnce(Proposed) + Send + 'static) -> Self {
        Self(Some(Box::new(notify)))
    }

    /// Returns a proposer whose outcome can be awaited.
    pub fn channel() -> (Self, oneshot::Receiver<Proposed>) {
        let (sender, receiver) = oneshot::channel();
        (Self::new(|outcome| drop(sender.send(outcome))), receiver)
    }

    pub fn send(mut self, outcome: Proposed) {
        self.notify(outcome);
    }

    fn notify(&mut self, outcome: Proposed) {
        if let Some(notify) = self.0.take() {
            notify(outcome);
        }
    }
}

impl Drop for Proposer {
    fn drop(&mut self) {
        self.notify(Proposed::Unknown);
    }
}

/// In the order of the log. Only the driver's locks are taken under this lock.
#[derive(Default)]
pub(crate) struct Proposals(Mutex<VecDeque<(LogId, Proposer)>>);

impl Proposals {
    pub fn push(&self, id: LogId, proposer: Proposer) {
        self.0.lock().push_back((id, proposer));
    }

    /// Returns the proposer of a committed entry. Drops those whose entries this one has replaced or passed.
    pub fn take(&self, committed: LogId) -> Option<Proposer> {
        let mut waiting = self.0.lock();
        // Log ids are ordered by their leaders first. No entry of an earlier leader can follow a committed one.
        while let Some((id, proposer)) = waiting.pop_front_if(|(id, _)| *id <= committed) {
            if id == committed {
                return Some(proposer);
            }
        }
        None
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::to_raft;

    #[test]
    fn a_proposal_is_answered_only_by_its_own_entry_and_ends_when_a_later_leader_commits() {
        let id = |term, index| to_raft(undb_types::LogId { term, leader: 1, index });
        let proposals = Proposals::default();
        let mut outcomes = [5, 6, 7].map(|index| {
            let (proposer, outcome) = Proposer::channel();
            proposals.push(id(2, index), proposer);
            outcome
        });
        assert!(proposals.take(id(2, 4)).is_none());
        let _first = proposals.take(id(2, 5)).expect("its own entry");
        assert!(proposals.take(id(3, 6)).is_none(), "another leader's entry has the same index");
        let is_unknown =
            outcomes.each_mut().map(|outcome| matches!(outcome.try_recv(), Ok(Proposed::Unknown)));
        assert_eq!(is_unknown, [false, true, true]);
    }
}
