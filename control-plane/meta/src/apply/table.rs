//! Tables are created with their shards, altered in part, deleted softly, recovered, and purged.
//!
//! ```text
//! CREATING --> READY --delete--> DELETED --7 days, or at once--> closed --> purging --> purged (tombstones)
//!                 ^-------undelete---'                                         '- from here on replicas are destroyed
//! ```
//!
//! A deleted table is repaired and drained like any other until its time is over: it may be wanted back, and
//! the gate counts it. The tombstones are for stores that slept meanwhile.

use super::shard::{check_cover, check_record};
use super::{Done, unchanged};
use crate::conversion::restart_if_restoring;
use crate::destruction::table_is_due;
use crate::state::{TABLE_RETENTION_MS, shard_of};
use crate::{DEFAULT_NAME, Reject, State};
use undb_proto::v1::{self, ErrorCode, TableState};
use undb_types::PURGE_FENCE;

impl State {
    /// Idempotent by name and spec: a proposer that lost the answer proposes again.
    pub(super) fn create_table(&mut self, op: v1::CreateTable) -> Done {
        let mut table = op.table.ok_or_else(|| Reject::invalid("the table is missing"))?;
        if table.name.is_empty() || table.replication == 0 || table.options.is_none() {
            return Err(Reject::invalid(
                "a table needs a name, options and a replication factor of at least 1",
            ));
        }
        // Before the ids are checked: a repeated command finds its own ids taken, and is still a success.
        if let Some(existing) = self.live_table(&table.name) {
            if existing.spec_json == table.spec_json {
                return unchanged(table_result(existing.clone()));
            }
            let message = format!("table {} already exists with a different spec", table.name);
            return Err(Reject::new(ErrorCode::AlreadyExists, message));
        }
        if !self.store_clusters.contains_key(&table.store_cluster) {
            let message = format!("there is no store cluster `{}`; apply it first", table.store_cluster);
            return Err(Reject::new(ErrorCode::NotFound, message));
        }
        self.check_new_id(table.table_id)?;
        if self.tables.contains_key(&table.table_id) {
            return Err(Reject::conflict(format!("table id {} is taken", table.table_id)));
        }
        let mut shards = op.shards;
        self.check_first_shards(&table, &shards)?;
        self.check_tenant_limits(&table, shards.len() as u64)?;
        let is_tracked = self.allow_tracking(&table)?;
        let is_fenced = self.allow_restore_fence(&table)?;
        let revision = self.next_revision();
        if is_tracked || is_fenced {
            // Shards begin to record changes when they are sent their options.
            table.options_revision = revision;
        }
        self.inherit_version_floor(&mut table);
        // Another table may have had the name since this ID was allocated.
        let is_renumbered = self.has_outranked_route(&table) && self.allocate_route_number(&mut table);
        table.revision = revision;
        table.created_at_ms = self.now_ms;
        (table.deleted_at_ms, table.purge_after_ms, table.deleted_clock_ms) = (0, 0, 0);
        table.purging = false;
        table.format = self.first_format();
        table.hash_tags &= table.format.is_none();
        restart_if_restoring(&mut table);
        table.state = TableState::TableCreating as i32;
        for shard in &mut shards {
            shard.revision = revision;
            self.shards.insert(shard_of(shard).shard_id, shard.clone());
        }
        let mut change = self.write_table(table.clone());
        let is_first_default = table.name == DEFAULT_NAME && !self.cluster.default_table_created;
        self.cluster.default_table_created |= is_first_default;
        change.cluster = (is_first_default || is_renumbered).then(|| self.cluster.clone());
        change.shards = shards;
        Ok((table_result(table), change))
    }

    /// Returns true if the table records its changes, and refuses that while older builds take part.
    pub(super) fn allow_tracking(&self, table: &v1::TableRecord) -> Result<bool, Reject> {
        let is_tracked = table.options.as_ref().is_some_and(|options| options.change_retention_ms > 0);
        if is_tracked {
            self.require(crate::Feature::Changes, "spec.changes")?;
        }
        Ok(is_tracked)
    }

    fn check_first_shards(&self, table: &v1::TableRecord, shards: &[v1::ShardRecord]) -> Result<(), Reject> {
        let mut ids = std::collections::BTreeSet::new();
        for record in shards {
            let shard = shard_of(record);
            let is_repeated = !ids.insert(shard.shard_id);
            if is_repeated || self.shards.contains_key(&shard.shard_id) || self.is_purged(shard.shard_id) {
                return Err(Reject::conflict(format!("shard id {} is taken", shard.shard_id)));
            }
            if shard.table_id != table.table_id || !record.bootstrapping {
                return Err(Reject::invalid("a new table's shards must belong to it and be bootstrapping"));
            }
            check_record(self, record, false)?;
        }
        super::shard::check_replica_ids(self, shards)?;
        check_cover(shards.iter())
    }

    /// Only what can change in place: the text of the spec, `min_available`, a higher replication, or one that was never
    /// reached.
    pub(super) fn alter_table(&mut self, op: v1::AlterTable) -> Done {
        let wanted = op.table.ok_or_else(|| Reject::invalid("the table is missing"))?;
        let known = self.live_table(&wanted.name).cloned().ok_or_else(|| not_found(&wanted.name))?;
        if known.revision != op.expected_revision {
            return Err(Reject::conflict(format!("table {} is at revision {}", known.name, known.revision)));
        }
        // These change by `MoveTable`, which older members refuse.
        let fixed =
            |t: &v1::TableRecord| (t.table_id, t.options.clone(), t.partitioning, t.store_cluster.clone());
        if fixed(&known) != fixed(&wanted) {
            let message = "only a table's minAvailable, quota and deletionPolicy can change, and its \
                           replication factor can grow; for other changes, create another table and import \
                           into it";
            return Err(Reject::new(ErrorCode::NotSupported, message));
        }
        let copies = |s: &&v1::ShardRecord| shard_of(s).replicas.len();
        let copies = self.table_shards(known.table_id).iter().map(copies).max().unwrap_or(0);
        // Copies that were never made need not be taken away.
        if wanted.replication < known.replication && !(op.shrinks && wanted.replication as usize >= copies) {
            let message = format!("the replication factor {} of a table cannot shrink", known.replication);
            return Err(Reject::new(ErrorCode::NotSupported, message));
        }
        let altered = v1::TableRecord {
            spec_json: wanted.spec_json,
            min_available: wanted.min_available,
            replication: wanted.replication,
            split_policy: wanted.split_policy,
            has_split_hold: known.has_split_hold && !self.lifts_split_hold(wanted.split_policy),
            ..known.clone()
        };
        if altered == known {
            return unchanged(table_result(known));
        }
        self.check_tenant_limits(&altered, 0)?;
        self.finish_table(altered)
    }

    pub(super) fn delete_table(&mut self, op: v1::DeleteTable) -> Done {
        let known = match op.table_id {
            // Older entries must do what they did.
            0 => self.live_table(&op.name).or_else(|| self.deleted_table(&op.name)),
            id => self.tables.get(&id),
        };
        let known = match known.cloned() {
            Some(known) => known,
            // Purged meanwhile: who lost the answer asks again.
            None if op.table_id != 0 => return unchanged(v1::MetaResult::default()),
            None => return Err(not_found(&op.name)),
        };
        let (deleted_at_ms, deleted_clock_ms) = match known.state() {
            TableState::TableDeleted => (known.deleted_at_ms, known.deleted_clock_ms),
            _ => (self.now_ms, op.clock_ms),
        };
        let kept_until_ms = deleted_at_ms.saturating_add(TABLE_RETENTION_MS);
        let purge_after_ms = if op.now { self.now_ms.min(kept_until_ms) } else { kept_until_ms };
        let already = known.state() == TableState::TableDeleted && known.purge_after_ms <= purge_after_ms;
        if already {
            return unchanged(table_result(known));
        }
        let is_recorded =
            known.state() != TableState::TableDeleted && self.record_deleted_name(&known, op.version_floor);
        let state = TableState::TableDeleted as i32;
        let deleted = v1::TableRecord { state, deleted_at_ms, purge_after_ms, deleted_clock_ms, ..known };
        let (result, change) = self.finish_table(deleted)?;
        Ok((result, v1::MetaChange { cluster: is_recorded.then(|| self.cluster.clone()), ..change }))
    }

    pub(super) fn undelete_table(&mut self, op: v1::UndeleteTable) -> Done {
        if let Some(live) = self.live_table(&op.name).cloned() {
            // Who lost the answer asks again.
            if self.deleted_table(&op.name).is_none() {
                return unchanged(table_result(live));
            }
            let message = format!(
                "table {0} already exists, and undelete needs its name; export what you need from it, purge it with \
                 `undb delete table {0} --now`, and try again. Without --now, undelete would bring that table back instead",
                op.name
            );
            return Err(Reject::new(ErrorCode::AlreadyExists, message));
        }
        let mut known = self.deleted_table(&op.name).cloned().ok_or_else(|| not_found(&op.name))?;
        if self.now_ms >= known.purge_after_ms || known.purging {
            let mut message = format!("table {} is being purged and cannot be recovered", op.name);
            if self.tables().any(|it| it.name == op.name && !it.purging && self.now_ms < it.purge_after_ms) {
                message += ", but an earlier table of this name can be; try again when the purge has ended";
            }
            return Err(Reject::new(ErrorCode::TableNotFound, message));
        }
        self.check_tenant_limits(&known, 0)?;
        self.inherit_version_floor(&mut known);
        let is_renumbered = self.allocate_route_number(&mut known);
        // A metadata rebuild retains a table again whose purge was being prepared.
        let known = match crate::restore_fence(&known) {
            PURGE_FENCE => v1::TableRecord { closed_at_ms: 0, ..self.with_fence(known, 0) },
            _ => known,
        };
        // READY follows when its shards answer: it may have been deleted while it was created.
        let state = TableState::TableCreating as i32;
        let (deleted_at_ms, purge_after_ms, deleted_clock_ms) = (0, 0, 0);
        let restored = v1::TableRecord { state, deleted_at_ms, purge_after_ms, deleted_clock_ms, ..known };
        let (result, change) = self.finish_table(restored)?;
        Ok((result, v1::MetaChange { cluster: is_renumbered.then(|| self.cluster.clone()), ..change }))
    }

    pub(super) fn set_table_state(&mut self, op: v1::SetTableState) -> Done {
        let Some(known) = self.tables.get(&op.table_id).cloned() else {
            let message = format!("there is no table with id {}", op.table_id);
            return Err(Reject::new(ErrorCode::TableNotFound, message));
        };
        if known.revision != op.expected_revision {
            return Err(Reject::conflict(format!("table {} is at revision {}", known.name, known.revision)));
        }
        let wanted = op.state();
        if known.state() == wanted && known.condition == op.condition {
            return unchanged(table_result(known));
        }
        // Deletion has its own commands: they also write from when on the data may go.
        let kept = matches!(wanted, TableState::TableCreating | TableState::TableReady);
        if known.state() == TableState::TableDeleted || !kept {
            return Err(Reject::invalid(
                "a table can be deleted or restored only with the delete and undelete commands",
            ));
        }
        if wanted == TableState::TableReady && self.has_new_shards(op.table_id) {
            return Err(Reject::conflict(format!("table {} has shards without replicas", known.name)));
        }
        self.finish_table(v1::TableRecord { state: wanted as i32, condition: op.condition, ..known })
    }

    /// IMPORTANT: written down before the first replica is destroyed. A proposer that only thinks that the time
    /// is over would destroy what `undelete` can still bring back.
    pub(super) fn begin_purge(&mut self, op: v1::BeginPurge) -> Done {
        let Some(known) = self.tables.get(&op.table_id).cloned() else {
            return unchanged(v1::MetaResult::default());
        };
        if known.purging {
            return unchanged(table_result(known));
        }
        table_is_due(&known, self.now_ms, op.clock_ms).map_err(Reject::conflict)?;
        if !op.only_closes {
            return self.finish_table(v1::TableRecord { purging: true, ..known });
        }
        self.require(crate::Feature::PurgeFence, "fencing a table for its purge")?;
        if known.closed_at_ms != 0 {
            return unchanged(table_result(known));
        }
        let closed =
            v1::TableRecord { closed_at_ms: self.now_ms.max(1), ..self.with_fence(known, PURGE_FENCE) };
        self.finish_table(closed)
    }

    fn with_fence(&self, mut table: v1::TableRecord, fence: u64) -> v1::TableRecord {
        table.options.get_or_insert_default().restore_fence = fence;
        v1::TableRecord { options_revision: self.next_revision(), ..table }
    }

    pub(super) fn purge_table(&mut self, op: v1::PurgeTable) -> Done {
        let Some(known) = self.tables.get(&op.table_id) else {
            return unchanged(v1::MetaResult::default());
        };
        // Without asking for `purging`: older builds had none, and their log entries must do what they did.
        if known.state() != TableState::TableDeleted || self.now_ms < known.purge_after_ms {
            return Err(Reject::conflict(format!(
                "table {} is still retained; delete it with --now",
                known.name
            )));
        }
        // With what a split has begun to make.
        let shards = self
            .shards_of_table(op.table_id)
            .flat_map(|s| s.shard.iter().chain(s.split.iter().flat_map(|s| &s.heir)));
        let deleted_shards: Vec<u64> = shards.map(|shard| shard.shard_id).collect();
        self.tables.remove(&op.table_id);
        let mut deleted_replica_moves = Vec::new();
        for shard_id in &deleted_shards {
            self.shards.remove(shard_id);
            self.purged_shards.insert(*shard_id);
            deleted_replica_moves.extend(self.replica_moves.remove(shard_id).map(|m| m.shard_id));
        }
        let change = v1::MetaChange {
            deleted_shards,
            deleted_tables: vec![op.table_id],
            deleted_replica_moves,
            ..Default::default()
        };
        Ok((v1::MetaResult::default(), change))
    }

    pub(super) fn check_new_id(&self, id: u64) -> Result<(), Reject> {
        if id == 0 || id >= self.cluster.next_id {
            return Err(Reject::invalid(format!("id {id} was never allocated")));
        }
        Ok(())
    }

    pub(super) fn finish_table(&mut self, mut table: v1::TableRecord) -> Done {
        table.revision = self.next_revision();
        restart_if_restoring(&mut table);
        let change = self.write_table(table.clone());
        Ok((table_result(table), change))
    }

    fn write_table(&mut self, table: v1::TableRecord) -> v1::MetaChange {
        self.tables.insert(table.table_id, table.clone());
        v1::MetaChange { tables: vec![table], ..Default::default() }
    }
}

pub(super) fn table_result(table: v1::TableRecord) -> v1::MetaResult {
    v1::MetaResult { table: Some(table), ..Default::default() }
}

pub(super) fn not_found(name: &str) -> Reject {
    Reject::new(ErrorCode::TableNotFound, format!("there is no table {name}"))
}
