//! Control partitions: the tables fall into so many groups, and one process of cluster control plans for each. A set of
//! them is the bits of a `u64`.
//!
//! By the table's id alone, not by its StoreCluster: a table that moves would change hands in the middle of the move.

pub const PARTITIONS: usize = u64::BITS as usize;

/// The partition of a table, as a set. IMPORTANT: stores and control must agree on it for ever.
pub fn partition_of(table_id: u64) -> u64 {
    // Tables that are alike have ids at equal distances; two rounds of mixing spread any such row.
    let mixed = (table_id ^ (table_id >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    1 << ((mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 58)
}

/// The numbers of the partitions of a set, ascending.
pub fn partitions_in(set: u64) -> impl Iterator<Item = usize> {
    (0..PARTITIONS).filter(move |partition| set >> partition & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_at_any_distance_spread_over_the_partitions() {
        for distance in [1, 11, 41, 64, 1024] {
            let mut counts = [0; PARTITIONS];
            (0..6400).flat_map(|n| partitions_in(partition_of(n * distance))).for_each(|at| counts[at] += 1);
            assert!(counts.iter().all(|count| (60..=140).contains(count)), "{distance}: {counts:?}");
        }
    }

    #[test]
    fn the_partition_of_a_table_never_changes() {
        assert_eq!([1, 2, 1000].map(|id| partition_of(id).trailing_zeros()), [21, 54, 48]);
    }
}
