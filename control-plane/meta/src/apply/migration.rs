//! A table is sent to another StoreCluster or replication factor, and how far it has come is written down.
//!
//! ```text
//! MoveTable --> RUNNING --[BeginCopy --> CopyCompared --> EndMove] for each move   --> end --> DONE
//!                 |-- MoveTable to where it came from --> RETURNING --[the same]--> end --> CANCELLED
//!                 '-- MoveTable elsewhere --> SUPERSEDED, and another one runs
//! ```
//! Every step may come twice, or late: it names the attempt that it was planned for.

use super::table::{not_found, table_result};
use super::{Done, unchanged};
use crate::Feature;
use crate::migration::{class_now, has_engine, is_same_place, is_under_way, place_of};
use crate::state::shard_of;
use crate::{Reject, State};
use undb_proto::v1::step_migration::Step;
use undb_proto::v1::{self, ErrorCode, MigrationState};

/// Of a table's migrations so many are remembered. A TableMigration that is known moves nothing a second time.
const REMEMBERED_MAX: usize = 8;
/// Of the table's name, in that of a migration which nobody has named.
const NAME_PART_LEN_MAX: usize = 40;

impl State {
    pub(super) fn move_table(&mut self, op: v1::MoveTable) -> Done {
        self.require(Feature::Motion, "moving a table")?;
        let wanted = op.table.ok_or_else(|| Reject::invalid("the table is missing"))?;
        let known = self.live_table(&wanted.name).cloned().ok_or_else(|| not_found(&wanted.name))?;
        if known.revision != op.expected_revision {
            return Err(Reject::conflict(format!("table {} is at revision {}", known.name, known.revision)));
        }
        if wanted.replication == 0 || wanted.options.is_none() {
            return Err(Reject::invalid("a table needs options and a replication factor of at least 1"));
        }
        if !self.store_clusters.contains_key(&wanted.store_cluster) {
            let message = format!("there is no store cluster `{}`; apply it first", wanted.store_cluster);
            return Err(Reject::new(ErrorCode::NotFound, message));
        }
        let mut table = v1::TableRecord {
            spec_json: wanted.spec_json,
            min_available: wanted.min_available,
            replication: wanted.replication,
            split_policy: wanted.split_policy,
            store_cluster: wanted.store_cluster,
            options: wanted.options,
            first_class: Some(known.first_class.clone().unwrap_or_else(|| class_now(&known))),
            ..known.clone()
        };
        self.allow_tracking(&table)?;
        self.allow_restore_fence(&table)?;
        super::link::check_tracked(&table)?;
        self.check_tenant_limits(&table, 0)?;
        if crate::migration::mutable_options(&table) != crate::migration::mutable_options(&known)
            || crate::restore_fence(&table) != crate::restore_fence(&known)
        {
            table.options_revision = self.next_revision();
        }
        if op.begins || !is_same_place(&place_of(&known), &place_of(&table)) {
            self.send(&mut table, place_of(&known), op.begins);
        } else if class_now(&table) != class_now(&known) {
            return Err(Reject::invalid("a table's engine can change only together with its store cluster"));
        }
        if let Some(migration) = table.migrations.last_mut().filter(|_| !op.name.is_empty()) {
            (migration.name, migration.named) = (op.name, true);
            self.set_pace(migration, op.pace.unwrap_or_default());
        }
        if table == known {
            return unchanged(table_result(known));
        }
        self.finish_table(table)
    }

    /// The table belongs elsewhere than `from` now.
    fn send(&self, table: &mut v1::TableRecord, from: v1::TablePlace, begins: bool) {
        let (to, attempt) = (place_of(table), self.next_revision());
        if let Some(last) = table.migrations.last_mut().filter(|last| is_under_way(last)) {
            let is_back = last.from.as_ref().is_some_and(|from| is_same_place(from, &to));
            if is_back && !begins && last.state() == MigrationState::MigrationRunning {
                last.set_state(MigrationState::MigrationReturning);
                (last.halted, last.attempt) = (String::new(), attempt);
                return;
            }
            last.set_state(match last.state() {
                MigrationState::MigrationReturning => MigrationState::MigrationCancelled,
                _ => MigrationState::MigrationSuperseded,
            });
            last.ended_at_ms = self.now_ms;
        }
        let part: String = table.name.chars().take(NAME_PART_LEN_MAX).collect();
        table.migrations.push(v1::Migration {
            name: format!("{part}-{attempt}"),
            state: MigrationState::MigrationRunning as i32,
            from: Some(from),
            to: Some(to),
            started_at_ms: self.now_ms,
            attempt,
            ..Default::default()
        });
        let forgotten = table.migrations.len().saturating_sub(REMEMBERED_MAX);
        table.migrations.drain(..forgotten);
    }

    fn set_pace(&self, migration: &mut v1::Migration, pace: v1::MigrationPace) {
        let before = migration.pace.replace(pace).unwrap_or_default();
        // Not by `paused: false` alone: the operator says that again and again.
        if before.paused && !pace.paused && !migration.halted.is_empty() {
            (migration.halted, migration.attempt) = (String::new(), self.next_revision());
        }
        // Or a limit that was too low would be felt for hours after it is raised.
        if before.bytes_per_s != pace.bytes_per_s {
            migration.paid_until_ms = 0;
        }
    }

    pub(super) fn step_migration(&mut self, op: v1::StepMigration) -> Done {
        let step = op.step.ok_or_else(|| Reject::invalid("the step is missing"))?;
        let mut table = self.tables.get(&op.table_id).cloned().unwrap_or_default();
        let last = table.migrations.pop().filter(|last| is_under_way(last) && last.attempt == op.attempt);
        let Some(mut migration) = last else { return unchanged(v1::MetaResult::default()) };
        let (before, mut moves) = (migration.clone(), Vec::new());
        match step {
            Step::BeginCopy(copy) => moves = self.begin_copy(&mut migration, table.table_id, copy)?,
            Step::CopyCompared(copy) => moves.extend(self.copy_compared(&mut migration, copy)),
            Step::Halt(why) => migration.halted = why,
            Step::End(_) => {
                self.check_arrived(&table)?;
                migration.set_state(match migration.state() {
                    MigrationState::MigrationReturning => MigrationState::MigrationCancelled,
                    _ => MigrationState::MigrationDone,
                });
                migration.ended_at_ms = self.now_ms;
            }
        }
        let mut change = v1::MetaChange::default();
        if migration != before {
            table.migrations.push(migration);
            change = self.finish_table(table)?.1;
        }
        for replica_move in &moves {
            self.replica_moves.insert(replica_move.shard_id, *replica_move);
        }
        Ok((v1::MetaResult::default(), v1::MetaChange { replica_moves: moves, ..change }))
    }

    fn begin_copy(
        &mut self,
        migration: &mut v1::Migration,
        table_id: u64,
        copy: v1::BeginCopy,
    ) -> Result<Vec<v1::ReplicaMove>, Reject> {
        let v1::BeginCopy { shard_id, from_store_id, to_store_id, bytes } = copy;
        let pace = migration.pace.unwrap_or_default();
        // Once a pause is answered nothing begins, whatever was planned a moment before.
        if pace.paused || !migration.halted.is_empty() {
            return Err(Reject::conflict(format!("migration {} is paused or halted", migration.name)));
        }
        if self.shard(shard_id).is_none_or(|record| shard_of(record).table_id != table_id) {
            return Err(Reject::new(ErrorCode::ShardNotFound, format!("the table has no shard {shard_id}")));
        }
        // One plan may begin both. The split comes first, and its halves move.
        if self.shard(shard_id).is_some_and(crate::is_reshaping) {
            return Err(Reject::conflict(format!("shard {shard_id} is being split or merged")));
        }
        let mut moves = Vec::new();
        if from_store_id != 0 {
            moves = self.start_move(v1::StartMove { shard_id, from_store_id, to_store_id })?.1.replica_moves;
            if moves.is_empty() {
                return Ok(moves);
            }
        }
        moves.iter_mut().for_each(|replica_move| replica_move.of_migration = true);
        if let Some(ms) = bytes.saturating_mul(1000).checked_div(pace.bytes_per_s) {
            migration.paid_until_ms = migration.paid_until_ms.max(self.now_ms).saturating_add(ms);
        }
        Ok(moves)
    }

    fn copy_compared(
        &self,
        migration: &mut v1::Migration,
        copy: v1::CopyCompared,
    ) -> Option<v1::ReplicaMove> {
        let is_new = |m: &&v1::ReplicaMove| m.of_migration && m.compared_replica_id != copy.replica_id;
        let known = self.replica_move(copy.shard_id).filter(is_new)?;
        let since_ms = known.started_at_ms.max(migration.compared_at_ms);
        migration.busy_ms += self.now_ms.saturating_sub(since_ms);
        migration.compared_at_ms = self.now_ms;
        // The command names the newest of the learners that were compared together.
        let covered = known.compared_replica_id.saturating_add(1)..=copy.replica_id;
        let replicas = self.shard(copy.shard_id).map_or(&[][..], super::replicas).iter();
        let learners = replicas.filter(|r| r.role() == v1::Role::Learner && covered.contains(&r.replica_id));
        let count = if self.allows(Feature::WholeShardMoves) { learners.count().max(1) as u64 } else { 1 };
        migration.compared_replicas += count;
        migration.compared_bytes = migration.compared_bytes.saturating_add(copy.bytes.saturating_mul(count));
        let (compared_replica_id, revision) = (copy.replica_id, self.next_revision());
        Some(v1::ReplicaMove { compared_replica_id, revision, ..*known })
    }

    /// The plan may have missed a shard that split a moment ago.
    fn check_arrived(&self, table: &v1::TableRecord) -> Result<(), Reject> {
        let has_arrived = |record: &&v1::ShardRecord| {
            let shard = shard_of(record);
            self.replica_move(shard.shard_id).is_none_or(|m| !m.of_migration)
                && shard.replicas.len() >= table.replication as usize
                && shard.replicas.iter().all(|replica| has_engine(table, record, replica.store_id))
        };
        match self.table_shards(table.table_id).into_iter().find(|record| !has_arrived(record)) {
            Some(record) => {
                Err(Reject::conflict(format!("shard {} has not finished moving", shard_of(record).shard_id)))
            }
            None => Ok(()),
        }
    }
}
