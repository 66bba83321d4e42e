//! Forced recovery of a group that has lost its quorum: one replica continues as the only member.
//!
//! Each recovery starts a new *generation*, which is the upper half of the Raft term. The steps run while the group is closed:
//!
//! 1. The replica saves a vote in the new generation. From here on it is fenced from the previous members.
//! 2. It applies the rest of its log, because entries that it never saw committed may have been acknowledged.
//! 3. The caller durably records the returned position and membership in the state machine, in one write.
//!
//! When the group is opened again, openraft sees a state machine that is ahead of the log, as after a snapshot, and purges
//! the log. New members therefore start from a snapshot, and no new kind of log entry is needed.
//!
//! ## Invariants
//! - A replica refuses messages of an earlier generation with an error, and not with a reply that carries its vote. Previous
//!   members that return would otherwise adopt its term, elect a leader among themselves, and overwrite its log.
//! - Log indexes are never reused, because record versions are derived from them.

use crate::group::Group;
use crate::kinds::{LeaderId, Member, StoredMembership, Vote, to_raft};
use crate::state_machine::Shared;
use crate::storage::{blocking, durable};
use crate::{Host, Machine, RaftError, codec};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use undb_log::Log;
use undb_proto::v1::{Error, ErrorCode};
use undb_proto::wire_error;
use undb_types::{GroupId, LogId};

const GENERATION_SHIFT: u32 = 32;
/// Skips the indexes that the lost replicas may have used: 79 days of 10,000 entries per second.
const INDEX_GAP: u64 = 1 << 36;

/// Returns the number of forced recoveries that precede a term.
pub const fn generation_of(term: u64) -> u64 {
    term >> GENERATION_SHIFT
}

/// What the state machine must record to complete a recovery.
#[derive(Clone, Debug)]
pub struct RecoveryPoint {
    /// The position from which the group continues.
    pub log_id: LogId,
    /// The new membership, in the encoding of [`crate::Payload::Membership`].
    pub membership: Bytes,
}

/// Returns the term of the vote in the log, or 0 if there is none.
pub(crate) fn voted_term(log: &Log, group: GroupId) -> io::Result<u64> {
    let vote = log.state(group).vote.map(codec::decode_vote).transpose()?;
    Ok(vote.map_or(0, |vote| vote.leader_id().term))
}

impl Host {
    /// Returns the latest generation in which a replica has voted. The group may be closed.
    pub fn started_generation(&self, group: GroupId) -> Result<u64, RaftError> {
        let term = voted_term(&self.inner.options.log, group).map_err(|e| RaftError::Fatal(e.to_string()))?;
        Ok(generation_of(term))
    }

    /// Runs the first two steps of a recovery on a closed group. It can be repeated after a crash.
    pub fn start_recovery(
        &self,
        group: GroupId,
        machine: Arc<dyn Machine>,
        member: Member,
        generation: u32,
    ) -> BoxFuture<'_, Result<RecoveryPoint, RaftError>> {
        Box::pin(async move {
            let turn = self.inner.turn(group);
            let _one_at_a_time = turn.lock().await;
            if self.inner.find(group).is_some() {
                return Err(RaftError::Refused("a group must be closed before it is recovered".into()));
            }
            let failed = |error: io::Error| RaftError::Refused(error.to_string());
            let (log, applying) = (self.inner.options.log.clone(), self.inner.applying.clone());
            let next_term = voted_term(&log, group).map_err(failed)?.saturating_add(1);
            let (term, replica) = (next_term.max(u64::from(generation) << GENERATION_SHIFT), group.replica.0);
            let vote = codec::encode_vote(&Vote::new(term, replica));
            durable(|done| log.save_vote(group, vote, done)).await.map_err(failed)?;
            let apply = move || {
                let shared = Shared::new(machine, applying)?;
                shared.apply_rest_of_log(&log, group)?;
                // No other replica is left to confirm this log, and the administrator has accepted what it lacks.
                log.confirm(group);
                Ok(shared.applied().into_iter().chain(log.state(group).last).map(|id| id.index).max())
            };
            let last_index = blocking(apply).await.map_err(failed)?.unwrap_or(0);
            let log_id = LogId { term, leader: replica, index: last_index + INDEX_GAP };
            let voters = BTreeMap::from([(replica, member)]);
            let membership =
                codec::encode_membership(&StoredMembership::new(Some(to_raft(log_id)), voters.into()));
            Ok(RecoveryPoint { log_id, membership })
        })
    }
}

impl Group {
    /// Refuses a leader or a candidate from before the last recovery.
    pub(crate) fn refuse_earlier_generation(&self, sender: &LeaderId) -> Result<(), Error> {
        match generation_of(sender.term) < self.inner.generation {
            true => Err(fenced()),
            false => Ok(()),
        }
    }

    /// Refuses a question that carries no term, unless a member asks it or the group was never recovered.
    pub(crate) fn refuse_previous_member(&self, sender: u64) -> Result<(), Error> {
        if self.inner.generation == 0 {
            return Ok(());
        }
        let status = self.status();
        match status.voters.contains_key(&sender) || status.learners.contains_key(&sender) {
            true => Ok(()),
            false => Err(fenced()),
        }
    }
}

fn fenced() -> Error {
    wire_error(ErrorCode::Fenced, "the shard was recovered without the replica that sent this message")
}
