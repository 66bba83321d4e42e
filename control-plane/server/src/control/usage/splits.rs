//! Explains why a table does not split automatically, and what its owner can do.

use undb_meta::splits;
use undb_proto::v1;

/// Why a table does not split automatically.
pub(super) struct BlockedSplits {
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
        let (reason, choices) = match table.has_split_hold {
            true => (
                "it does not split, because a batch of an earlier release has relied on its keys being in one shard",
                "Batches now work across shards. Once your Go and Rust programs use the current SDKs, set spec.splitPolicy to Always",
            ),
            false => {
                ("it never splits, because spec.splitPolicy is Never", "Remove that field to allow splits")
            }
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
        let needs_attention = table.has_split_hold || overdue_shards > 0;
        Some(Self { message: format!("{reason}.{overdue} {choices}"), needs_attention })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::SplitPolicy;

    #[test]
    fn a_hold_needs_attention_until_the_owner_has_chosen_or_a_shard_is_overdue() {
        let shown = |has_split_hold, policy: SplitPolicy, overdue_shards| {
            let table = v1::TableRecord { has_split_hold, split_policy: policy.into(), ..Default::default() };
            BlockedSplits::of(&table, overdue_shards).map(|blocked| blocked.needs_attention)
        };
        assert_eq!(shown(false, SplitPolicy::UnlessHeld, 0), None);
        assert_eq!(shown(true, SplitPolicy::UnlessHeld, 0), Some(true));
        assert_eq!(shown(true, SplitPolicy::Always, 0), None);
        assert_eq!(shown(true, SplitPolicy::Never, 0), Some(true));
        assert_eq!(shown(false, SplitPolicy::Never, 0), Some(false));
        assert_eq!(shown(false, SplitPolicy::Never, 2), Some(true));
    }
}
