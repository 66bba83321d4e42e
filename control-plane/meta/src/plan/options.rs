//! Changed options of a table go to the leader of each shard, which puts them into the log.
//!
//! A shard that reports older ones is told, whatever the reason: it slept, had no leader, or was split off meanwhile. One
//! comparison for each shard that is due.

use super::{Action, Planner, View};
use crate::apply::link::role_of;
use crate::migration::mutable_options;
use crate::state::shard_of;
use undb_proto::v1;

impl View<'_> {
    /// True unless the leader of a shard says that it has the table's options.
    pub fn lacks_options(&self, table: &v1::TableRecord, shard_id: u64) -> bool {
        self.leader(shard_id).map_or(0, |leader| leader.report.options_revision) < table.options_revision
    }
}

impl Planner<'_> {
    pub(super) fn options(&mut self) {
        self.adopt_options();
        for shard in self.due_shards().into_iter().map(shard_of) {
            let (view, shard_id) = (&self.view, shard.shard_id);
            let table = view.state.table(shard.table_id).filter(|t| !t.purging && t.options_revision > 0);
            let Some(table) = table.filter(|table| view.lacks_options(table, shard_id)) else { continue };
            let Some(leader) = view.serving_leader(shard_id) else { continue };
            let (revision, (ttl_ms, change_retention_ms)) = (table.options_revision, mutable_options(table));
            let request = v1::SetOptionsRequest {
                authority: None,
                shard_id,
                revision,
                ttl_ms,
                change_retention_ms,
                restore_fence: crate::restore_fence(table),
                link: role_of(table),
                version_floor: table.version_floor,
                has_key_fence: table.format.as_ref().is_some_and(|format| format.has_key_fence),
            };
            let reason = format!("the options of table {} have changed", table.name);
            self.push(Action::SetOptions { store_id: leader.store_id, request }, reason);
        }
    }
}
