//! Detects shards that have newer options than restored metadata (`reported_options`).

use super::{Action, Due, Planner, View};
use crate::reported_options;
use crate::state::shard_of;
use std::collections::BTreeSet;
use undb_proto::v1;

/// How often a shard is checked while its options cannot be adopted until an upgrade is complete.
const RECHECK_MS: u64 = 10_000;

/// Why the options or the link of a table must not change now. A change would overwrite the role that its shards have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnconfirmedOptions {
    #[error("none of its shards has a leader that confirms its current settings; try again when one has")]
    NoLeader,
    #[error(
        "its shards have newer settings than the restored metadata; try again, and finish any upgrade that \
         `undb status` shows"
    )]
    Outdated,
}

impl View<'_> {
    /// Checks that the metadata has the table's latest options. While control `is_starting`, a restore may still be undetected.
    pub fn confirm_options(
        &self,
        table: &v1::TableRecord,
        is_starting: bool,
    ) -> Result<(), UnconfirmedOptions> {
        let mut shards =
            self.state.shards_of_table(table.table_id).filter(|record| !record.bootstrapping).peekable();
        let may_be_outdated =
            shards.peek().is_some() && (is_starting || self.state.is_from_before(table.options_revision));
        let leaders = shards.filter_map(|record| self.leader(shard_of(record).shard_id));
        match leaders.map(|leader| leader.report.options_revision).max() {
            Some(revision) if revision > table.options_revision => Err(UnconfirmedOptions::Outdated),
            None if may_be_outdated => Err(UnconfirmedOptions::NoLeader),
            _ => Ok(()),
        }
    }
}

impl Planner<'_> {
    pub(super) fn adopt_options(&mut self) {
        let (state, mut planned) = (self.view.state, BTreeSet::new());
        for shard in self.due_shards().into_iter().map(shard_of) {
            let table = state.table(shard.table_id).filter(|table| !table.purging);
            let Some((table, leader)) = table.zip(self.view.leader(shard.shard_id)) else { continue };
            if leader.report.options_revision <= table.options_revision {
                continue;
            }
            self.again(Due::Shard(shard.shard_id), RECHECK_MS);
            if let Some(reported) = &leader.report.options
                && planned.insert(table.table_id)
            {
                let mut table = Box::new(table.clone());
                reported_options::adopt(&mut table, leader.report.options_revision, reported);
                let reason = format!(
                    "the shards of table {} have newer options than the restored metadata",
                    table.name
                );
                self.push(Action::AdoptOptions(table), reason);
            }
        }
    }
}
