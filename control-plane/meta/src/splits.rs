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
//!
//! ## Holds and other events
//!
//! | Event | Effect on the hold |
//! |---|---|
//! | A split is under way | The split is aborted, unless the leader has already applied it. The first batch waits for the outcome. |
//! | The control plane is down | Batches wait for three seconds once, and then proceed. The proxy keeps asking, and normally records the hold before cluster control can split anything. |
//! | The table is moved, or deleted and undeleted | The hold stays. |
//! | The table is restored from a backup | The hold and the policy are those at the time of the backup. The restore adds no shard boundaries, unless you give `--shards`. |
//! | The table is linked to other sites | If one site does not split the table, the others record a hold within seconds. Boundaries that they already have stay. To allow splits again, set `Always` at every site. |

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
