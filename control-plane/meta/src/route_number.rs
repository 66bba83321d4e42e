//! Route numbers order the tables that have had one name.
//!
//! The version of a route begins with its table's route number, and routers and clients never accept a lower version. A table
//! that takes a name therefore needs a higher number than every earlier table of that name. A new table normally uses its ID.
//! A table that is undeleted or adopted has an old ID, so it gets a number from the same counter as IDs.
//!
//! Recovered metadata may lack a number. It has a higher incarnation, which takes precedence in the version of a route.

use crate::{Feature, Reject, State};
use undb_proto::v1::{self, ErrorCode};

/// Returns the number with which the versions of the table's routes begin.
pub fn route_number(table: &v1::TableRecord) -> u64 {
    table.route_number.max(table.table_id)
}

impl State {
    /// Gives the table the highest route number, if the level allows that. Returns true if the cluster's record has changed.
    pub(crate) fn allocate_route_number(&mut self, table: &mut v1::TableRecord) -> bool {
        let is_allowed = self.allows(Feature::RouteNumbers);
        if is_allowed {
            table.route_number = self.cluster.next_id;
            self.cluster.next_id += 1;
        }
        is_allowed
    }

    /// Returns true if a table with a higher route number is known to have had this table's name.
    pub fn has_outranked_route(&self, table: &v1::TableRecord) -> bool {
        let retained = self.tables.named(&table.name).map(route_number);
        let last_deleted = self.deleted_name(&table.name).map(|deleted| deleted.table_id);
        retained.chain(last_deleted).any(|number| number > route_number(table))
    }

    /// Refuses to return a name to a table whose routes running clients would ignore, because no number can be allocated yet.
    ///
    /// Cluster control calls this before it proposes the command. Replay must not, because members of level 5 accept the command.
    pub fn check_route_can_return(&self, table: &v1::TableRecord) -> Result<(), Reject> {
        let may_be_forgotten = self.cluster.has_unlisted_names && self.deleted_name(&table.name).is_none();
        if self.allows(Feature::RouteNumbers) || !(may_be_forgotten || self.has_outranked_route(table)) {
            return Ok(());
        }
        let message = format!(
            "table {} cannot be restored at cluster level {}: a newer table {} had its name, so running clients would \
             not find it. Finish the upgrade to level {} before the table is purged, and try again; `undb status` shows \
             what holds the level",
            table.name,
            self.cluster.level,
            if may_be_forgotten { "may have" } else { "has" },
            Feature::RouteNumbers.level()
        );
        Err(Reject::new(ErrorCode::NotSupported, message))
    }

    fn deleted_name(&self, name: &str) -> Option<&v1::DeletedName> {
        self.cluster.deleted_names.iter().find(|deleted| deleted.name == name)
    }
}
