//! Whether tables are ready, and if not why; and the end of deleted ones.
//!
//! Where no store can take a lost replica, the table says `InsufficientStores` and keeps its members.

use super::{Action, Due, Planner};
use crate::state::shard_of;
use undb_proto::v1::{self, StoreState, TableState};

impl Planner<'_> {
    pub(super) fn note_short(&mut self, table: &v1::TableRecord, there: usize, why: &str) {
        let why = if why.is_empty() { String::new() } else { format!(": {why}") };
        let condition = format!(
            "InsufficientStores: {} stores of store cluster {} are needed, {there} can take replicas{why}",
            table.replication, table.store_cluster
        );
        self.plan.short.insert(table.table_id, condition);
    }

    pub(super) fn note_short_of_spare(&mut self, table: &v1::TableRecord, reason: &str) {
        let condition = format!(
            "InsufficientStores: {reason}, and store cluster {} has no other store that can take its replicas (a store holds at most one replica of a shard)",
            table.store_cluster
        );
        self.plan.short.insert(table.table_id, condition);
    }

    pub(super) fn tables(&mut self) {
        let state = self.view.state;
        for table in self.due_tables() {
            if table.state() == TableState::TableDeleted {
                self.purge(table);
                continue;
            }
            let created = !state.has_new_shards(table.table_id);
            // A ready table has a route, so the fence of a restore and the version floor must reach every shard first.
            let needs_options = crate::restore_fence(table) != 0 || table.version_floor != 0;
            let lacks_options = |id| needs_options && self.view.lacks_options(table, id);
            let led = || {
                state
                    .shards_of_table(table.table_id)
                    .map(|shard| shard_of(shard).shard_id)
                    .all(|id| self.view.leader(id).is_some() && !lacks_options(id))
            };
            // Once ready a table stays so: a shard without leader is a matter of seconds, and of status.
            let ready = created && (table.state() == TableState::TableReady || led());
            let wanted = if ready { TableState::TableReady } else { TableState::TableCreating };
            // The shard that is short of stores may be among those that this plan has not looked at.
            let stays = self.scope.in_part.contains(&table.table_id) && !table.condition.is_empty();
            let short = if stays { Some(&table.condition) } else { self.plan.short.get(&table.table_id) };
            let condition = short.cloned().unwrap_or_default();
            if table.state() != wanted || table.condition != condition {
                let reason = match (&condition[..], ready) {
                    ("", true) => "all shards have their replicas and a leader".to_owned(),
                    ("", false) => "replicas are being created".to_owned(),
                    _ => condition.clone(),
                };
                let action = Action::SetTable {
                    table_id: table.table_id,
                    state: wanted,
                    condition,
                    expected_revision: table.revision,
                };
                self.push(action, reason);
            }
        }
    }

    /// When no store that is heard of has a replica any more. One that is silent finds the tombstones
    /// when it comes back.
    fn purge(&mut self, table: &v1::TableRecord) {
        if !table.purging {
            match table.purge_after_ms.saturating_sub(self.view.now.wall_ms) {
                0 => self.again(Due::Rule(super::purge::RULE), 0),
                left_ms => self.again(Due::Table(table.table_id), left_ms),
            }
            return;
        }
        self.again(Due::Table(table.table_id), 0);
        let view = &self.view;
        let is_held = |s| view.observations.reports_of(shard_of(s).shard_id).any(|(id, _)| view.is_fresh(id));
        let may_speak = |id| !view.is_fresh(id) && view.silent_ms(id) < view.settings.disconnected_ms;
        let waits = view.state.shards_of_table(table.table_id).any(is_held)
            || view.state.stores().any(|s| s.state() != StoreState::StoreRemoved && may_speak(s.store_id));
        if !waits {
            let action = Action::PurgeTable { table_id: table.table_id };
            self.push(action, format!("table {} was deleted and its replicas are gone", table.name));
        }
    }
}
