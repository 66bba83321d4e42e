//! Which tables may split.
//!
//! A transaction over keys without a common hash tag works only while those keys share a shard. Before its first such
//! transaction, a client therefore records a *hold* on the table, and the table's split policy says what a hold means.
//!
//! | Policy | Automatic splits | Manual splits |
//! |---|---|---|
//! | `UnlessHeld` | Until there is a hold | Allowed |
//! | `Never` | None | Refused |
//! | `Always` | Regardless of a hold | Allowed |
//!
//! ## Invariants
//! - A hold is recorded under every policy and is never cleared, so it still applies after the policy has changed.
//! - No automatic split begins once splits are blocked. The planner aborts one that had already begun, unless its leader
//!   has applied it. A client is told of its hold only after that, so it never succeeds first and fails later.

use undb_proto::v1::{self, SplitPolicy};

/// Returns true if the table must not split automatically.
pub fn are_blocked(table: &v1::TableRecord) -> bool {
    match table.split_policy() {
        SplitPolicy::UnlessHeld => table.has_split_hold,
        SplitPolicy::Never => true,
        SplitPolicy::Always => false,
    }
}

/// Returns true if the table has a hold, and none of its `shards` has a split under way that the hold forbids.
pub fn hold_is_in_effect<'a>(
    table: &v1::TableRecord,
    mut shards: impl Iterator<Item = &'a v1::ShardRecord>,
) -> bool {
    table.has_split_hold && !shards.any(|shard| must_abort_split(table, shard))
}

/// Returns true if the shard has an automatic split that began before the table's splits were blocked.
pub(crate) fn must_abort_split(table: &v1::TableRecord, shard: &v1::ShardRecord) -> bool {
    are_blocked(table) && shard.split.as_ref().is_some_and(|split| !split.by_hand)
}
