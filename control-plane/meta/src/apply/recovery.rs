//! What the cold backup and a rebuilt state need: a name for the cluster's history, and an end of holes.

use super::shard::{check_cover, check_record, check_replica_ids};
use super::table::table_result;
use super::{Done, keys_of, unchanged};
use crate::Feature;
use crate::state::{epoch_of, shard_of};
use crate::{Reject, State};
use std::collections::BTreeSet;
use undb_proto::v1::{self, ErrorCode, TableState};
use undb_types::KeyRange;

/// The shards that were lost may come back, and nobody knows their numbers. What replaces them must be the later word on
/// its keys, and must not give a version of a record again.
const SHARD_VERSIONS_LEFT_OUT: u64 = 1 << 32;
const RECORD_VERSIONS_LEFT_OUT: u64 = 1 << 44;

impl State {
    pub(super) fn name_history(&mut self, op: v1::NameHistory) -> Done {
        self.require(Feature::Recovery, "a cold backup")?;
        if self.cluster.history != 0 || op.history == 0 {
            return unchanged(v1::MetaResult::default());
        }
        self.cluster.history = op.history;
        Ok((v1::MetaResult::default(), self.cluster_change()))
    }

    pub(super) fn adopt_options(&mut self, op: v1::AdoptOptions) -> Done {
        self.require(Feature::AdoptedOptions, "recovering a table's options from its shards")?;
        let v1::TableRecord { table_id, revision, spec_json, options, options_revision, link, .. } =
            op.table.ok_or_else(|| Reject::invalid("the table is missing"))?;
        let known = self.table(table_id).filter(|known| known.revision == revision).cloned();
        let known = known.ok_or_else(|| Reject::conflict("the table has changed meanwhile"))?;
        if options_revision > self.revision {
            // The shards would ignore the next change. Their heartbeats raise the revision first.
            return Err(Reject::conflict("the metadata has not reached the revision of these options yet"));
        }
        self.finish_table(v1::TableRecord { spec_json, options, options_revision, link, ..known })
    }

    /// Adds a table that `rebuild::found_tables` has described. No shard of it is created, so no data is replaced.
    pub(super) fn adopt_table(&mut self, op: v1::AdoptTable) -> Done {
        self.require(Feature::AdoptedTables, "adopting a table")?;
        let mut table = op.table.ok_or_else(|| Reject::invalid("the table is missing"))?;
        if let Some(known) = self.table(table.table_id) {
            return unchanged(table_result(known.clone()));
        }
        self.check_adopted_table(&table, &op.shards)?;
        // The checks of the shards need records of stores that have not returned yet.
        let (mut next, revision) = (self.clone(), self.next_revision());
        let members = op.shards.iter().flat_map(|record| &shard_of(record).replicas);
        let missing: BTreeSet<u64> =
            members.map(|r| r.store_id).filter(|id| self.store(*id).is_none()).collect();
        let mut stores = Vec::new();
        for store_id in missing {
            self.check_new_id(store_id)?;
            let store = v1::StoreRecord { revision, ..crate::rebuild::nameless(store_id) };
            next.stores.insert(store_id, store.clone());
            stores.push(store);
        }
        let mut shards = op.shards;
        for record in &mut shards {
            if record.is_hole {
                *record = hole(table.table_id, next.cluster.next_id, keys_of(shard_of(record)));
                next.cluster.next_id += 1;
            } else {
                check_record(&next, record, true)?;
            }
            record.revision = revision;
        }
        check_replica_ids(&next, &shards)?;
        check_cover(shards.iter())?;
        *self = next;
        for record in &shards {
            self.shards.insert(shard_of(record).shard_id, record.clone());
        }
        // The versions of a tracked table are timestamps, and new options could replace a role in a link that is not known yet.
        if table.options.as_ref().is_some_and(|options| options.change_retention_ms == 0) {
            self.inherit_version_floor(&mut table);
        }
        self.allocate_route_number(&mut table);
        let (result, change) = self.finish_table(table)?;
        Ok((result, v1::MetaChange { shards, stores, cluster: Some(self.cluster.clone()), ..change }))
    }

    fn check_adopted_table(&self, table: &v1::TableRecord, shards: &[v1::ShardRecord]) -> Result<(), Reject> {
        self.check_new_id(table.table_id)?;
        let is_complete = !table.name.is_empty() && table.replication > 0 && table.options.is_some();
        if !is_complete
            || table.state() != TableState::TableReady
            || self.store_cluster(&table.store_cluster).is_none()
        {
            return Err(Reject::invalid(
                "an adopted table needs a name, options, replicas and a store cluster",
            ));
        }
        if self.live_table(&table.name).is_some() {
            return Err(Reject::new(
                ErrorCode::AlreadyExists,
                format!("table {} already exists", table.name),
            ));
        }
        if table.options_revision > self.revision {
            return Err(Reject::conflict(
                "the metadata has not reached the revision of the table's options yet",
            ));
        }
        let mut ids = BTreeSet::new();
        for record in shards.iter().filter(|record| !record.is_hole) {
            let (id, table_id) = (shard_of(record).shard_id, shard_of(record).table_id);
            if record.bootstrapping || table_id != table.table_id {
                return Err(Reject::invalid("an adopted table's shards must exist and belong to it"));
            }
            if !ids.insert(id) || self.shard(id).is_some() || self.is_purged(id) {
                return Err(Reject::conflict(format!("shard id {id} is taken")));
            }
        }
        Ok(())
    }

    /// The keys of a table that no store had when metadata was rebuilt, in their order.
    pub fn holes(&self, table_id: u64) -> Vec<&v1::ShardRecord> {
        self.table_shards(table_id).into_iter().filter(|record| record.is_hole).collect()
    }

    /// One that is not deleted. Any store that is silent may have its keys.
    pub fn table_with_hole(&self) -> Option<&v1::TableRecord> {
        let holes = self.shards().filter(|record| record.is_hole);
        let mut tables = holes.filter_map(|record| self.table(shard_of(record).table_id));
        tables.find(|table| table.state() != TableState::TableDeleted)
    }

    /// Holes become new shards, which the plan makes as those of a new table.
    pub(super) fn fill_holes(&mut self, op: v1::FillHoles) -> Done {
        self.require(Feature::Recovery, "accepting the loss of key ranges")?;
        let live = self.table(op.table_id).filter(|table| table.state() != TableState::TableDeleted);
        let Some(mut table) = live.cloned() else {
            let message = format!("there is no table with id {}", op.table_id);
            return Err(Reject::new(ErrorCode::TableNotFound, message));
        };
        let mut shards: Vec<v1::ShardRecord> = self.holes(op.table_id).into_iter().cloned().collect();
        if shards.is_empty() {
            return unchanged(table_result(table));
        }
        let all = || self.shards_of_table(op.table_id).map(shard_of);
        let version = all().map(|shard| epoch_of(shard).version).max().unwrap_or(0);
        let version_base = all().map(|shard| shard.version_base).max().unwrap_or(0);
        for record in &mut shards {
            let shard = record.shard.get_or_insert_default();
            shard.epoch =
                Some(v1::Epoch { version: version.saturating_add(SHARD_VERSIONS_LEFT_OUT), conf: 1 });
            shard.version_base = version_base.saturating_add(RECORD_VERSIONS_LEFT_OUT);
            (record.is_hole, record.bootstrapping, record.revision) = (false, true, self.next_revision());
            self.shards.insert(shard_of(record).shard_id, record.clone());
        }
        if let Some(link) = table.link.as_mut().filter(|_| self.allows(Feature::AdoptedOptions)) {
            // The other sites must treat the empty shards like those of a forced recovery.
            super::link::note_recovery(link, self.now_ms);
            self.omit_unsupported_recoveries(link);
        }
        let state = TableState::TableCreating as i32;
        let (result, change) = self.finish_table(v1::TableRecord { state, ..table })?;
        Ok((result, v1::MetaChange { shards, ..change }))
    }
}

/// The record of keys that no store has. Its version is below that of any shard.
pub(crate) fn hole(table_id: u64, shard_id: u64, range: KeyRange) -> v1::ShardRecord {
    let (range, epoch) = (Some(range.into()), Some(v1::Epoch::default()));
    let shard = v1::Shard { shard_id, table_id, range, epoch, ..Default::default() };
    v1::ShardRecord { shard: Some(shard), is_hole: true, ..Default::default() }
}

/// What stays of the holes among `old` beside neighbours that were `found`.
pub(super) fn rest_of_holes(old: &[&v1::ShardRecord], found: &[v1::Shard]) -> Vec<KeyRange> {
    let Some((first, last)) = found.first().zip(found.last()) else { return Vec::new() };
    let (start, end) = (keys_of(first).start, keys_of(last).end);
    let mut rest = Vec::new();
    for keys in old.iter().filter(|record| record.is_hole).map(|record| keys_of(shard_of(record))) {
        if keys.start < start {
            rest.push(KeyRange { start: keys.start.clone(), end: start.clone() });
        }
        if !end.is_empty() && keys.contains(&end) {
            rest.push(KeyRange { start: end.clone(), end: keys.end });
        }
    }
    rest
}
