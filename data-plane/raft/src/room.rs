//! Decides which entries a replica takes while its disk is full.
//!
//! A refused append would be fatal for its group, so entries are refused before they reach openraft: a leader refuses
//! commands, and a follower refuses its leader's entries. The log's reserve pays for whatever gets past these checks.
//!
//! | Entry | The disk is full | The reserve is low too |
//! |---|---|---|
//! | A new leader's first entry | taken | taken |
//! | A command that adds no data, or a membership change | taken | only if an election depends on it |
//! | A command that adds data | only if it is uncommitted, and an election or the quorum depends on it | refused |

use crate::kinds::{Kinds, from_raft};
use crate::{DiskRoom, Group};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use undb_log::Log;

/// How often a full disk is checked for free space.
const RETRY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogSpace {
    Enough,
    Reserve,
    LowReserve,
}

/// Clones are the same.
#[derive(Clone)]
pub(crate) struct Room {
    log: Log,
    trying: Arc<AtomicBool>,
}

impl Room {
    pub fn new(log: Log) -> Self {
        Self { log, trying: Arc::default() }
    }

    fn space(&self) -> LogSpace {
        if !self.log.is_full() {
            return LogSpace::Enough;
        }
        if !self.trying.swap(true, Ordering::AcqRel) {
            let Self { log, trying } = self.clone();
            // Detached: one at a time, for a moment.
            tokio::spawn(async move {
                if let Err(error) = tokio::task::spawn_blocking(move || log.check_space()).await {
                    tracing::warn!(%error, "failed to check whether a full disk has space again");
                }
                tokio::time::sleep(RETRY).await;
                trying.store(false, Ordering::Release);
            });
        }
        if self.log.is_reserve_low() { LogSpace::LowReserve } else { LogSpace::Reserve }
    }
}

impl Group {
    /// Returns true if a leader may propose this command, or a membership change if there is none.
    pub(crate) fn has_room_to_propose(&self, command: Option<&Bytes>) -> bool {
        match self.inner.room.space() {
            LogSpace::Enough => true,
            LogSpace::Reserve => command.is_none_or(|command| !self.inner.shared.grows(command)),
            LogSpace::LowReserve => false,
        }
    }

    /// Returns true if a follower takes these entries. Otherwise the group continues without it until it has space.
    pub(crate) fn has_room_to_follow(&self, request: &AppendEntriesRequest<Kinds>) -> bool {
        let space = self.inner.room.space();
        if space == LogSpace::Enough && self.inner.neighbours.disk() != DiskRoom::Exhausted {
            return true;
        }
        request.entries.iter().all(|entry| {
            let EntryPayload::Normal(command) = &entry.payload else { return true };
            // Deletes and a new leader's first entry commit only after the entries before them. Those are few, because
            // leaders stop taking data when no quorum has space.
            let is_uncommitted = Some(entry.log_id) > request.leader_commit;
            let blocks_election =
                is_uncommitted && from_raft(entry.log_id).term < request.vote.leader_id().term;
            match (space, self.inner.shared.grows(&command.0)) {
                (LogSpace::LowReserve, grows) => blocks_election && !grows,
                (_, false) => true,
                (_, true) => blocks_election || (is_uncommitted && !self.quorum_has_room()),
            }
        })
    }
}
