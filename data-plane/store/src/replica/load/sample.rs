//! What a sample of the keys that were asked for says: where the load parts, and whether one key is hot. Pure.
//!
//! A sample holds beginnings of hash keys, so nothing that comes of it lies inside one.

use bytes::Bytes;
use undb_types::{Partitioning, shortest_separator};

/// Keys in a full sample: a share of a half is then known to within 9 points, 19 times in 20.
pub const SAMPLE_LEN: usize = 128;
/// Fewer say nothing yet.
pub const SAMPLE_LEN_MIN: usize = 64;

/// A point that leaves less than this on one side does not part the load.
const SIDE_PERCENT_MIN: usize = 5;
/// The median stays where it is until another point would be better by more than chance.
const MEDIAN_SLACK_PERCENT: usize = 18;
/// A key becomes hot with the first share, and stays so with the second.
const HOT_PERCENT: usize = 35;
const STILL_HOT_PERCENT: usize = 15;
/// Its share is said in steps, and anew only when it is this far off.
const SHARE_STEP: usize = 5;
const SHARE_SLACK: usize = 18;

/// Where the key that is offered as number `offered` (from 0) goes in a sample; none: it is passed over. Each of all that were
/// offered ends in it with the same chance, and ever fewer need its lock (Vitter's algorithm R).
pub fn slot(offered: u64, salt: u64) -> Option<usize> {
    if offered < SAMPLE_LEN as u64 {
        return Some(offered as usize);
    }
    // The finaliser of splitmix64.
    let mut drawn = offered.wrapping_add(salt).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    drawn = (drawn ^ (drawn >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    drawn = (drawn ^ (drawn >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    let slot = (u128::from(drawn ^ (drawn >> 31)) * (u128::from(offered) + 1)) >> 64;
    (slot < SAMPLE_LEN as u128).then_some(slot as usize)
}

/// What the samples so far have shown. Empty keys: there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    pub median: Bytes,
    pub hot_key: Bytes,
    /// In percent.
    pub hot_share: u32,
    /// The best point of the last sample. It becomes the median if it parts the next one too: where keys only grow, as
    /// times do, each sample has a middle, and a split there leaves all the load on one side.
    candidate: Bytes,
}

impl Shape {
    /// Takes the next sample in.
    pub fn learn(&mut self, partitioning: Partitioning, mut sample: Vec<Bytes>) {
        sample.sort_unstable();
        let best = sample.chunk_by(|a, b| a == b).map(|run| &run[0]).max_by_key(|key| side(&sample, key));
        let best = best.map_or_else(Bytes::new, |right| {
            let left = sample[..sample.partition_point(|key| key < right)].last();
            shortest_separator(partitioning, left.map_or(&[][..], |left| &left[..]), right)
        });
        let enough = side(&sample, &best).saturating_sub(MEDIAN_SLACK_PERCENT).max(SIDE_PERCENT_MIN);
        let tried = std::mem::replace(&mut self.candidate, best);
        if side(&sample, &self.median) < enough {
            self.median = if side(&sample, &tried) >= SIDE_PERCENT_MIN { tried } else { Bytes::new() };
        }
        self.find_hot_key(&sample);
    }

    fn find_hot_key(&mut self, sorted: &[Bytes]) {
        let percent = |run: &[Bytes]| run.len() * 100 / sorted.len();
        let runs = || sorted.chunk_by(|a, b| a == b);
        let still = runs().find(|run| run[0] == self.hot_key).map_or(0, percent);
        let hottest = runs().max_by_key(|run| run.len()).filter(|run| percent(run) >= HOT_PERCENT);
        let stepped = |share: usize| ((share + SHARE_STEP / 2) / SHARE_STEP * SHARE_STEP) as u32;
        match hottest {
            Some(run) if still < STILL_HOT_PERCENT || percent(run) > still + SHARE_SLACK => {
                (self.hot_key, self.hot_share) = (run[0].clone(), stepped(percent(run)));
            }
            _ if still < STILL_HOT_PERCENT => (self.hot_key, self.hot_share) = (Bytes::new(), 0),
            _ if still.abs_diff(self.hot_share as usize) > SHARE_SLACK => self.hot_share = stepped(still),
            _ => {}
        }
    }
}

/// The smaller side of a split at `at`, in percent.
fn side(sorted: &[Bytes], at: &[u8]) -> usize {
    let left = sorted.partition_point(|key| &key[..] < at);
    left.min(sorted.len() - left) * 100 / sorted.len().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Bytes {
        format!("{number:08}").into()
    }

    /// The sample of 5,000 requests, of which number `i` asks for `asked(i)`.
    fn sample(salt: u64, asked: impl Fn(u64) -> u64) -> Vec<Bytes> {
        let mut sample = vec![Bytes::new(); SAMPLE_LEN];
        for i in 0..5000 {
            if let Some(slot) = slot(i, salt << 32) {
                sample[slot] = key(asked(i));
            }
        }
        sample
    }

    fn shape_after(seconds: u64, asked: impl Fn(u64, u64) -> u64) -> (Shape, usize) {
        let (mut shape, mut changes) = (Shape::default(), 0);
        for second in 0..seconds {
            let before = (shape.median.clone(), shape.hot_key.clone(), shape.hot_share);
            shape.learn(Partitioning::Range, sample(second, |i| asked(second, i)));
            changes += usize::from(before != (shape.median.clone(), shape.hot_key.clone(), shape.hot_share));
        }
        (shape, changes)
    }

    #[test]
    fn the_median_is_that_of_what_is_asked_and_stays_while_the_load_does() {
        // Three requests of four go to the first tenth of the keys.
        let (shape, changes) = shape_after(60, |_, i| if i % 4 == 0 { i / 4 % 1000 } else { i / 4 % 100 });
        assert!(key(45) < shape.median && shape.median < key(85), "{shape:?}");
        assert!(changes <= 2 && shape.hot_key.is_empty(), "{changes} changes to {shape:?}");
    }

    #[test]
    fn the_median_is_no_whole_key() {
        let (mut shape, keys) = (Shape::default(), ["user/ann", "user/bob"].map(Bytes::from));
        for _ in 0..2 {
            shape.learn(Partitioning::Range, keys.to_vec());
        }
        assert_eq!(shape.median, "user/b");
    }

    #[test]
    fn keys_that_only_grow_have_no_median() {
        let (shape, changes) = shape_after(10, |second, i| second * 5000 + i);
        assert_eq!((shape.median, changes), (Bytes::new(), 0));
    }

    #[test]
    fn a_hot_key_is_named_and_its_shard_can_be_split_only_while_others_are_asked_for() {
        let (shape, _) = shape_after(10, |_, i| if i % 10 < 7 { 500 } else { i % 997 });
        assert_eq!(shape.hot_key, key(500));
        assert!((55..=85).contains(&shape.hot_share) && !shape.median.is_empty(), "{shape:?}");
        let (alone, _) = shape_after(10, |_, i| if i % 500 == 0 { i } else { 501 });
        assert_eq!((alone.hot_key, alone.median), (key(501), Bytes::new()));
    }

    #[test]
    fn a_key_that_has_cooled_is_not_named() {
        let (shape, _) = shape_after(6, |second, i| if second < 5 { 500 } else { i });
        assert_eq!((shape.hot_key, shape.hot_share), (Bytes::new(), 0));
    }

    #[test]
    fn of_a_million_requests_about_a_thousand_touch_the_sample() {
        let taken = (0..1_000_000).filter_map(|i| slot(i, 7)).count();
        assert!((1000..1600).contains(&taken), "{taken}");
    }
}
