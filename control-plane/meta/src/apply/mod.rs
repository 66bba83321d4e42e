//! One verb, one function: validate against the state, then write into a [`Draft`].
//!
//! A verb never touches the state before it can no longer be refused, so a rejected command changes
//! nothing but the time.

mod balance;
mod cluster;
mod conversion;
mod disruption;
mod groups;
mod intercept;
mod level;
pub(crate) mod link;
pub(crate) mod log_marks;
mod migration;
mod moves;
mod plans;
mod recovery;
mod reshape;
mod shard;
mod splits;
mod store;
mod table;
mod versions;
mod workers;

use crate::{Applied, Reject, State};
use undb_proto::v1::{self, ErrorCode, meta_command::Op};

impl State {
    /// Applies a command. Deterministic: the same state and command give the same answer everywhere.
    pub fn apply(&mut self, command: v1::MetaCommand) -> Result<Applied, Reject> {
        self.now_ms = self.now_ms.max(command.now_ms);
        let op = command.op.ok_or_else(|| Reject::new(ErrorCode::NotSupported, UNKNOWN_COMMAND))?;
        self.fence(command.control_lease, &op)?;
        command.share.map_or(Ok(()), |share| self.fence_share(share))?;
        let (result, change) = self.run_unless_held(op)?;
        let changed = change != v1::MetaChange::default();
        if changed {
            self.revision += 1;
        }
        Ok(Applied { result, change, revision: self.revision })
    }

    /// The revision that the records of a command under way will carry.
    pub(crate) fn next_revision(&self) -> u64 {
        self.revision + 1
    }

    fn run(&mut self, op: Op) -> Result<(v1::MetaResult, v1::MetaChange), Reject> {
        match op {
            Op::InitCluster(op) => self.init_cluster(op),
            Op::RaiseIncarnation(op) => self.raise_incarnation(op),
            Op::AcquireControlLease(op) => self.acquire_control_lease(op),
            Op::KeepWorker(op) => self.keep_worker(op),
            Op::NameHistory(op) => self.name_history(op),
            Op::FillHoles(op) => self.fill_holes(op),
            Op::AdoptOptions(op) => self.adopt_options(op),
            Op::AdoptTable(op) => self.adopt_table(op),
            Op::TakeControlLease(op) => self.take_control_lease(op),
            Op::AllocateIds(op) => self.allocate_ids(op),
            Op::RaiseLevel(op) => self.raise_level(op),
            Op::Balance(op) => self.balance(op),
            Op::Intercept(op) => self.intercept(op),
            Op::ChangeRights(op) => self.change_rights(op),
            Op::NoteAudit(op) => self.note_audit(op),
            Op::RegisterStore(op) => self.register_store(op),
            Op::SetStoreState(op) => self.set_store_state(op),
            Op::RecordLogMarks(op) => self.record_log_marks(op),
            Op::NoteSilence(op) => self.note_silence(op),
            Op::PutStoreCluster(op) => self.put_store_cluster(op),
            Op::DeleteStoreCluster(op) => self.delete_store_cluster(op),
            Op::PutRouterGroup(op) => self.put_router_group(op),
            Op::CreateTable(op) => self.create_table(op),
            Op::AlterTable(op) => self.alter_table(op),
            Op::DeleteTable(op) => self.delete_table(op),
            Op::UndeleteTable(op) => self.undelete_table(op),
            Op::SetTableState(op) => self.set_table_state(op),
            Op::BeginPurge(op) => self.begin_purge(op),
            Op::PurgeTable(op) => self.purge_table(op),
            Op::ReshapeShard(op) => self.reshape_shard(op),
            Op::PutShards(op) => self.put_shards(op),
            Op::AcquireDisruption(op) => self.acquire_disruption(op),
            Op::RenewDisruption(op) => self.renew_disruption(op),
            Op::ReleaseDisruption(op) => self.release_disruption(op),
            Op::StartMove(op) => self.start_move(op),
            Op::EndMove(op) => self.end_move(op),
            Op::MoveTable(op) => self.move_table(op),
            Op::StepMigration(op) => self.step_migration(op),
            Op::ChangePlan(op) => self.change_plan(op),
            Op::ChangeLink(op) => self.change_link(op),
            Op::HoldSplits(op) => self.hold_splits(op),
            Op::ResetVersions(op) => self.reset_versions(op),
            Op::StepConversion(op) => self.step_conversion(op),
        }
    }

    /// Everything but the commands that need no owner is refused unless it carries the current lease: an
    /// owner that was paused while another took over changes nothing any more.
    fn fence(&self, lease: u64, op: &Op) -> Result<(), Reject> {
        if matches!(
            op,
            Op::InitCluster(_)
                | Op::AcquireControlLease(_)
                | Op::TakeControlLease(_)
                | Op::RaiseIncarnation(_)
                | Op::KeepWorker(_)
                | Op::NameHistory(_)
                | Op::NoteAudit(_)
                | Op::HoldSplits(_)
                | Op::StepConversion(_)
        ) {
            return Ok(());
        }
        if self.cluster.cluster_id.is_empty() {
            return Err(Reject::new(ErrorCode::RecoveryInProgress, "the cluster has no identity yet"));
        }
        if lease == 0 || lease != self.control_lease.epoch {
            let current = self.control_lease.epoch;
            let message = format!("control lease {lease} is outdated; the current lease is {current}");
            return Err(Reject::new(ErrorCode::Fenced, message).by(v1::Rule::OldOrder));
        }
        Ok(())
    }
}

const UNKNOWN_COMMAND: &str =
    "the command has no operation that this version supports; upgrade the metadata members first";

pub(crate) use cluster::NEVER_REACHED;
pub use cluster::{GIVEN_UP, era};
pub use disruption::DECISION_MS_MAX;
pub(crate) use recovery::hole;
pub use reshape::is_reshaping;
pub(crate) use reshape::keys_of;
pub(crate) use shard::{check_cover, replicas};

pub(crate) type Done = Result<(v1::MetaResult, v1::MetaChange), Reject>;

/// An accepted command that found everything as it asks for.
pub(crate) fn unchanged(result: v1::MetaResult) -> Done {
    Ok((result, v1::MetaChange::default()))
}
