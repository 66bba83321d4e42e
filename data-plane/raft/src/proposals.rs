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

/// The outcome of a proposal. If the channel closes without one, the outcome is unknown.
pub(crate) enum Proposed {
    Applied(LogId, Bytes),
    /// It was not appended.
    Refused(RaftError),
    /// It was not appended, and the replica's owner has changed. The caller proposes it again.
    Returned,
}

/// In the order of the log. Leaf lock.
#[derive(Default)]
pub(crate) struct Proposals(Mutex<VecDeque<(LogId, oneshot::Sender<Proposed>)>>);

impl Proposals {
    pub fn push(&self, id: LogId, proposer: oneshot::Sender<Proposed>) {
        self.0.lock().push_back((id, proposer));
    }

    /// Returns the proposer of a committed entry. Drops those whose entries this one has replaced or passed.
    pub fn take(&self, committed: LogId) -> Option<oneshot::Sender<Proposed>> {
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
    use tokio::sync::oneshot::error::TryRecvError;

    #[test]
    fn a_proposal_is_answered_only_by_its_own_entry_and_ends_when_a_later_leader_commits() {
        let id = |term, index| to_raft(undb_types::LogId { term, leader: 1, index });
        let proposals = Proposals::default();
        let mut outcomes = [5, 6, 7].map(|index| {
            let (proposer, outcome) = oneshot::channel();
            proposals.push(id(2, index), proposer);
            outcome
        });
        assert!(proposals.take(id(2, 4)).is_none());
        let _first = proposals.take(id(2, 5)).expect("its own entry");
        assert!(proposals.take(id(3, 6)).is_none(), "another leader's entry has the same index");
        let is_unknown =
            outcomes.each_mut().map(|outcome| matches!(outcome.try_recv(), Err(TryRecvError::Closed)));
        assert_eq!(is_unknown, [false, true, true]);
    }
}
