//! Explains why a table does not split automatically, and what its owner can do.

use undb_meta::splits;
use undb_proto::v1::{self, SplitPolicy};

/// Why a table does not split automatically.
pub(super) struct BlockedSplits {
    /// `Held` or `Never`.
    pub state: &'static str,
    pub message: String,
    /// False if the owner has made a choice, and no shard suffers from it.
    pub needs_attention: bool,
}

impl BlockedSplits {
    /// `overdue_shards` is the number of shards that are large or busy enough to split.
    pub fn of(table: &v1::TableRecord, overdue_shards: u64) -> Option<Self> {
        if !splits::are_blocked(table) {
            return None;
        }
        let (state, reason, choices) = match table.split_policy() {
            SplitPolicy::Never => (
                "Never",
                "it never splits, because spec.splitPolicy is Never",
                "Remove that field to allow splits",
            ),
            _ => (
                "Held",
                "automatic splits are on hold, because an application has relied on keys without a common hash tag \
                 being in one shard",
                "Set spec.splitPolicy to Never to keep it so, or to Always to let the table grow. Redis commands and \
                 transactions work across shards, but a batch needs a common {tag}",
            ),
        };
        let overdue = match overdue_shards {
            0 => String::new(),
            1 => " One shard is large or busy enough to split, and adding stores cannot relieve it.".into(),
            count => {
                format!(
                    " {count} shards are large or busy enough to split, and adding stores cannot relieve them."
                )
            }
        };
        let needs_attention = state == "Held" || overdue_shards > 0;
        Some(Self { state, message: format!("{reason}.{overdue} {choices}"), needs_attention })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_needs_attention_until_the_owner_has_chosen_or_a_shard_is_overdue() {
        let shown = |has_split_hold, policy: SplitPolicy, overdue_shards| {
            let table = v1::TableRecord { has_split_hold, split_policy: policy.into(), ..Default::default() };
            BlockedSplits::of(&table, overdue_shards).map(|blocked| (blocked.state, blocked.needs_attention))
        };
        assert_eq!(shown(false, SplitPolicy::UnlessHeld, 0), None);
        assert_eq!(shown(true, SplitPolicy::UnlessHeld, 0), Some(("Held", true)));
        assert_eq!(shown(true, SplitPolicy::Always, 0), None);
        assert_eq!(shown(true, SplitPolicy::Never, 0), Some(("Never", false)));
        assert_eq!(shown(false, SplitPolicy::Never, 2), Some(("Never", true)));
    }
}
