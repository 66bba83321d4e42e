//! Records holds on splits, and refuses the splits that a table does not allow (see [`crate::splits`]).

use super::table::{not_found, table_result};
use super::{Done, unchanged};
use crate::{Feature, Reject, State, splits};
use undb_proto::v1::{self, SplitPolicy, TableState};

impl State {
    /// Needs no control lease, so that a hold can be recorded while cluster control is down.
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

    /// The planner checks this too, but decides from a copy of the metadata that may predate the hold.
    pub(super) fn check_split_policy(&self, table_id: u64, by_hand: bool) -> Result<(), Reject> {
        let Some(table) = self.table(table_id) else { return Ok(()) };
        let why = match table.split_policy() {
            SplitPolicy::Never => "its spec.splitPolicy is Never; change that field first",
            _ if !by_hand && splits::are_blocked(table) => "its automatic splits are on hold",
            _ => return Ok(()),
        };
        Err(Reject::conflict(format!("cannot split a shard of table {}: {why}", table.name)))
    }
}
