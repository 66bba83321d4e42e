//! Stops members that have lost their disks, found no trace of earlier metadata, and bootstrapped an empty cluster.
//!
//! The other processes prove the mistake: a store has an ID that this metadata never gave it, or a watcher has seen a later
//! revision. Unless it has shards already, the leader then refuses every command, so that no table is recreated empty and no ID
//! is given out twice.

use super::service::MetaService;
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::State;
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_raft::{Barrier, Group, RaftError};

/// Processes repeat the proof every few seconds. It expires so that an administrator can discard the old cluster.
const PROOF_LIFETIME: Duration = Duration::from_secs(15);
/// The code of the refusal. Cluster control does not retry it, stores do, and `Meta.Members` has no other use for it.
pub(crate) const FALSE_START: ErrorCode = ErrorCode::NotSupported;
const METADATA_LOST: &str = "the metadata is empty, but other processes have used this cluster before, so its disks \
    were lost or are not mounted. Mount them, or stop the members, move their directories away, start them with \
    `begun_file`, and run `undb meta recover` (docs/operate/disaster-recovery.md). To discard the whole cluster \
    instead, empty the stores and restart all processes";

impl MetaService {
    /// Records a proof that the cluster had metadata before, and returns the error for its sender.
    pub(super) fn note_false_start(&self) -> v1::Error {
        if self.0.false_start.lock().replace(Instant::now()).is_none() {
            tracing::error!(why = METADATA_LOST, in_status = true, "refusing to start a new cluster");
        }
        wire_error(ErrorCode::Conflict, METADATA_LOST)
    }

    /// Returns why this member refuses all commands, if it does.
    pub(super) fn false_start(&self) -> Option<v1::Error> {
        let is_proven = self.0.false_start.lock().is_some_and(|at| at.elapsed() < PROOF_LIFETIME);
        (is_proven && self.machine().read(State::is_unused)).then(|| wire_error(FALSE_START, METADATA_LOST))
    }

    /// Looks for a proof in a command, and returns the command's refusal.
    pub(super) async fn refuse_false_start(
        &self,
        group: &Group,
        op: Option<&Op>,
    ) -> Result<Option<v1::Error>, RaftError> {
        let Some(Op::RaiseIncarnation(seen)) = op else { return Ok(self.false_start()) };
        let is_proof = |state: &State| {
            seen.seen_id > 0 && state.is_unused() && (!state.has_had_stores() || state.is_older_than(seen))
        };
        if self.machine().read(is_proof) {
            // A new leader may not have applied the latest registration yet.
            group.barrier(Barrier::ReadIndex).await?;
            if self.machine().read(is_proof) {
                self.note_false_start();
            }
        }
        Ok(self.false_start())
    }
}
