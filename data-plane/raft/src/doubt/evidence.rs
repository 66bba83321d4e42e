//! Finds the loss of acknowledged entries in what a leader sends, when no log mark has revealed it (`rollback.rs`).

use super::{Position, position};
use crate::group::Group;
use crate::kinds::{Kinds, LogId, to_raft};
use crate::rollback::Loss;
use openraft::raft::AppendEntriesRequest;
use std::sync::atomic::Ordering;
use std::task::Wake;
use undb_proto::v1::{Error, ErrorCode};
use undb_proto::wire_error;

impl Group {
    /// Returns true while this replica lacks entries that it has acknowledged. It does not vote until a leader has refilled it.
    pub fn has_forgotten(&self) -> bool {
        self.inner.doubt.has_forgotten && self.inner.doubt.is_open()
    }

    /// Returns true if the leader lacks entries that this replica knows to be committed. A majority has then lost them.
    pub fn has_diverged(&self) -> bool {
        self.inner.doubt.has_diverged.load(Ordering::Relaxed)
    }

    /// Compares the log with what the leader of `acknowledged.term` has been told that it contains.
    pub(crate) fn check_acknowledged(&self, acknowledged: Position) {
        let own = position(self);
        // The leader asks again if the state machine is busy.
        let Some(applied) = self.inner.shared.try_applied() else { return };
        let index = |id: Option<LogId>| id.map(|id| id.index);
        // A snapshot is applied before the log is purged, and a later leader may have truncated the log.
        let reached = index(own.last).max(applied.map(|id| id.index));
        if !own.in_doubt && own.term <= acknowledged.term && reached < index(acknowledged.last) {
            self.inner.peers.rollback_guard().report(Loss::Replica(self.id()));
        }
    }

    /// Refuses a leader that has other entries in the place of committed ones. This replica may have their only copy.
    pub(crate) fn refuse_overwrite_of_committed(
        &self,
        request: &AppendEntriesRequest<Kinds>,
    ) -> Result<(), Error> {
        // The metrics are empty for a moment after a start.
        let reported = self.inner.view.read(|metrics| metrics.last_applied);
        let Some(applied) = reported.or_else(|| self.inner.shared.try_applied()?.map(to_raft)) else {
            return Ok(());
        };
        let sent = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        if !replaces_committed(applied, sent) {
            return Ok(());
        }
        // A deposed leader may have such entries, and openraft refuses it anyway.
        let (own_vote, own_term) =
            self.inner.view.read(|metrics| (*metrics.vote.leader_id(), metrics.current_term));
        if *request.vote.leader_id() < own_vote || request.vote.leader_id().term < own_term {
            return Ok(());
        }
        if !self.inner.doubt.has_diverged.swap(true, Ordering::Relaxed) {
            tracing::error!(
                group = %self.id(),
                applied = applied.index,
                in_status = true,
                "the leader lacks entries that this replica has committed; see docs/operate/runbooks/restored-volume.md"
            );
            self.inner.pulse.wake_by_ref();
        }
        Err(wire_error(ErrorCode::Corruption, "this replica has committed entries that its leader lacks"))
    }
}

/// Terms never fall along a log, so no entry up to a committed one can be of a later term than that one.
fn replaces_committed(committed: LogId, sent: impl Iterator<Item = LogId>) -> bool {
    sent.take_while(|id| id.index <= committed.index).any(|id| id.leader_id.term > committed.leader_id.term)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_term_at_a_committed_index_replaces_a_committed_entry() {
        let id = |(term, index)| to_raft(undb_types::LogId { term, leader: 1, index });
        let replaces = |sent: &[(u64, u64)]| replaces_committed(id((5, 10)), sent.iter().copied().map(id));
        assert!(!replaces(&[(4, 8), (5, 9), (5, 10), (6, 11)]) && !replaces(&[(7, 11)]) && !replaces(&[]));
        assert!(replaces(&[(5, 9), (6, 10)]) && replaces(&[(6, 3)]));
    }
}
