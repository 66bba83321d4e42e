//! Refuses the splits that a table does not allow (see [`crate::splits`]).

use super::table::{not_found, table_result};
use super::{Done, unchanged};
use crate::{Feature, Reject, State, splits};
use undb_proto::v1::{self, SplitPolicy, TableState};

impl State {
    /// Replays a command from the log of an earlier release.
    pub(super) fn hold_splits(&mut self, op: v1::HoldSplitsRequest) -> Done {
        self.require(Feature::SplitHolds, "holding the splits of a table")?;
        let is_meant =
            |table: &&v1::TableRecord| table.name == op.table && table.state() != TableState::TableDeleted;
        let known = self.table(op.table_id).filter(is_meant).cloned().ok_or_else(|| not_found(&op.table))?;
        if known.has_split_hold {
            return unchanged(table_result(known));
        }
        self.finish_table(v1::TableRecord { has_split_hold: true, ..known })
    }

    /// Returns true if a change of a table's spec to this policy ends the table's hold.
    pub(super) fn lifts_split_hold(&self, policy: i32) -> bool {
        policy == i32::from(SplitPolicy::Always) && self.allows(Feature::Conversions)
    }

    /// The planner checks this too, but decides from a copy of the metadata that may predate the policy.
    pub(super) fn check_split_policy(&self, table_id: u64, by_hand: bool) -> Result<(), Reject> {
        let Some(table) = self.table(table_id) else { return Ok(()) };
        let why = match table.split_policy() {
            SplitPolicy::Never => "its spec.splitPolicy is Never; change that field first",
            _ if !by_hand && splits::are_blocked(table) => "its spec.splitPolicy is not Always",
            _ => return Ok(()),
        };
        Err(Reject::conflict(format!("cannot split a shard of table {}: {why}", table.name)))
    }
}
