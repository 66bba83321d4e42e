//! The commit rule, compared with a count of the voters.

use super::harness::LEADER;
use crate::fast_path::rules::Positions;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

#[test]
fn a_leader_commits_exactly_what_a_majority_has_synced() {
    for (voters, seed) in (1..=5).flat_map(|voters| (0..40).map(move |seed| (voters, seed))) {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut positions = Positions { leader: LEADER, last: 3, durable: 3, committed: 3, leader_commit: 3 };
        let mut matched: Vec<Option<u64>> = vec![None; voters - 1];
        for _ in 0..60 {
            positions.last += random.random_range(0..3);
            match matched.get_mut(random.random_range(0..voters)) {
                Some(synced) => *synced = Some(random.random_range(synced.unwrap_or(0)..=positions.last)),
                None => positions.durable = random.random_range(positions.durable..=positions.last),
            }
            let copies = |index: u64| {
                matched
                    .iter()
                    .flatten()
                    .chain([&positions.durable])
                    .filter(|synced| **synced >= index)
                    .count()
            };
            let expected = (4..=positions.last).rfind(|index| 2 * copies(*index) > voters).unwrap_or(3);
            positions.commit_by_majority(matched.iter().copied());
            assert_eq!(positions.committed, expected, "seed {seed}: {positions:?}, {matched:?}");
        }
    }
}
