//! Which tables may split.
//!
//! The policy `Never` refuses all splits. Earlier releases also recorded a *hold* on a table when a batch relied on its keys sharing
//! a shard, and the programs that were built with their SDKs still rely on that. A hold becomes the policy `Never` when the
//! table's conversion begins. The record keeps it until the policy is `Always`, so that a manifest without the field cannot lift it.
//!
//! No automatic split begins once splits are blocked. The planner aborts one that had already begun, unless its leader has applied it.

use undb_proto::v1::{self, SplitPolicy};
use undb_spec::Object;

/// Returns true if the table must not split automatically.
pub fn are_blocked(table: &v1::TableRecord) -> bool {
    match table.split_policy() {
        SplitPolicy::UnlessHeld => table.has_split_hold,
        SplitPolicy::Never => true,
        SplitPolicy::Always => false,
    }
}

/// Turns a table's hold into the policy `Never`, in its record and its spec.
pub(crate) fn convert_hold(table: &mut v1::TableRecord) {
    table.has_split_hold &= table.split_policy() == SplitPolicy::UnlessHeld;
    if table.has_split_hold
        && let Ok(Object::Table(mut object)) = undb_spec::parse_stored(&table.spec_json)
    {
        object.spec.split_policy = Some(undb_spec::SplitPolicy::Never);
        table.spec_json = Object::Table(object).to_json();
        table.set_split_policy(SplitPolicy::Never);
    }
}

/// Returns true if the shard has an automatic split that began before the table's splits were blocked.
pub(crate) fn must_abort_split(table: &v1::TableRecord, shard: &v1::ShardRecord) -> bool {
    are_blocked(table) && shard.split.as_ref().is_some_and(|split| !split.by_hand)
}
