//! A version is never reused under one table name.
//!
//! The shards of a table whose name was used before take stamps as versions, which exceed the versions of any earlier time.
//! A deleted table may have been ahead of the time, so its highest stamp is kept as the *version floor* of its name.
//!
//! ```text
//! delete --> DeletedName --create, undelete--> TableRecord::version_floor --options--> every shard --> the table is ready
//! ```
//!
//! Metadata keeps the 256 highest floors. Once it has forgotten a name or has been restored, every new table uses stamps.

use super::{Done, unchanged};
use crate::{Feature, Reject, State};
use undb_proto::v1::{self, ErrorCode};

/// More names are forgotten, those with the lowest floors first. The present time has passed those floors.
const DELETED_NAMES_MAX: usize = 256;
/// With this floor, versions depend only on the time.
const LOWEST_FLOOR: u64 = 1;

impl State {
    /// Records the floor of a table that is being deleted. Returns true if the cluster's record has changed.
    pub(super) fn record_deleted_name(&mut self, table: &v1::TableRecord, version_floor: u64) -> bool {
        if version_floor == 0 || !self.allows(Feature::VersionFloors) {
            return false;
        }
        let names = &mut self.cluster.deleted_names;
        let earlier = names.extract_if(.., |deleted| deleted.name == table.name).map(|one| one.version_floor);
        let version_floor = earlier.fold(version_floor.max(table.version_floor), u64::max);
        names.push(v1::DeletedName { name: table.name.clone(), table_id: table.table_id, version_floor });
        if names.len() > DELETED_NAMES_MAX {
            names.sort_by_key(|deleted| deleted.version_floor);
            names.remove(0);
            self.cluster.has_unlisted_names = true;
        }
        true
    }

    /// Gives a new or undeleted table the floor of its name, unless no other table can have had the name since.
    pub(super) fn inherit_version_floor(&self, table: &mut v1::TableRecord) {
        // Restored metadata may lack the latest deletions.
        let may_be_unlisted = self.cluster.has_unlisted_names || self.cluster.incarnation > 1;
        let floor = match self.cluster.deleted_names.iter().find(|deleted| deleted.name == table.name) {
            Some(deleted) if deleted.table_id == table.table_id => return,
            Some(deleted) => deleted.version_floor,
            None if may_be_unlisted && self.allows(Feature::VersionFloors) => LOWEST_FLOOR,
            None => return,
        };
        (table.version_floor, table.options_revision) = (floor, self.next_revision());
    }

    pub(super) fn reset_versions(&mut self, op: v1::ResetVersions) -> Done {
        self.require(Feature::VersionFloors, "resetting versions")?;
        if self.live_table(&op.name).is_some() {
            let message = format!("cannot reset the versions of table {}: delete the table first", op.name);
            return Err(Reject::conflict(message));
        }
        let Some(deleted) = self.cluster.deleted_names.iter_mut().find(|deleted| deleted.name == op.name)
        else {
            let message =
                format!("no versions of a deleted table {:.63} are recorded; check the name", op.name);
            return Err(Reject::new(ErrorCode::TableNotFound, message));
        };
        if std::mem::replace(&mut deleted.version_floor, LOWEST_FLOOR) == LOWEST_FLOOR {
            return unchanged(v1::MetaResult::default());
        }
        Ok((v1::MetaResult::default(), self.cluster_change()))
    }
}
