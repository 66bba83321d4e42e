//! How far a reader of changes has read each part of a key range.
//!
//! Positions belong to keys and not to shards, so they stay valid across splits, merges and moves.

use crate::KeyRange;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// The most spans that a reader and a store exchange for one shard.
pub const POSITION_SPANS_MAX: usize = 256;

/// A position for every key of a range. A *span* is a run of keys with the same position.
///
/// Position `p` means that the reader has the state of these keys as of stamp `p`. Position 0 means that it has nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Positions {
    /// The first key of each span. It is never empty, and neighbours have different positions.
    starts: BTreeMap<Bytes, u64>,
    end: Bytes,
}

impl Positions {
    /// Gives all keys of a range the same position.
    pub fn new(range: KeyRange, position: u64) -> Self {
        Self { starts: BTreeMap::from([(range.start, position)]), end: range.end }
    }

    /// Builds positions from the first key of each span. Returns `None` unless the keys ascend and are below `end`.
    pub fn from_starts(mut starts: Vec<(Bytes, u64)>, end: Bytes) -> Option<Self> {
        let is_inside = end.is_empty() || starts.last()?.0 < end;
        if starts.is_empty() || !is_inside || !starts.is_sorted_by(|a, b| a.0 < b.0) {
            return None;
        }
        starts.dedup_by_key(|(_, position)| *position);
        Some(Self { starts: starts.into_iter().collect(), end })
    }

    /// Returns the keys that have a position.
    pub fn range(&self) -> KeyRange {
        KeyRange { start: self.starts.keys().next().cloned().unwrap_or_default(), end: self.end.clone() }
    }

    /// Returns the position of a key, or `None` for a key outside the range.
    pub fn get(&self, key: &[u8]) -> Option<u64> {
        let (_, position) = self.starts.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (self.end.is_empty() || key < &self.end[..]).then_some(*position)
    }

    /// Returns the lowest position of any key.
    pub fn lowest(&self) -> u64 {
        self.starts.values().copied().min().unwrap_or(0)
    }

    /// Returns the spans in key order.
    pub fn spans(&self) -> impl Iterator<Item = (KeyRange, u64)> + '_ {
        let ends = self.starts.keys().skip(1).chain([&self.end]);
        let spans = self.starts.iter().zip(ends);
        spans.map(|((start, position), end)| (KeyRange { start: start.clone(), end: end.clone() }, *position))
    }

    /// Returns the positions of a part of the range, or `None` if `range` has none of its keys.
    pub fn within(&self, range: &KeyRange) -> Option<Self> {
        let range = Some(self.range().intersect(range)).filter(|range| !range.is_empty())?;
        let mut starts = BTreeMap::from([(range.start.clone(), self.get(&range.start)?)]);
        starts.extend(self.starts_inside(&range));
        Some(Self { starts, end: range.end })
    }

    /// Sets the position of some keys. Keys outside the range are ignored.
    pub fn set(&mut self, range: &KeyRange, position: u64) {
        let range = self.range().intersect(range);
        if range.is_empty() {
            return;
        }
        let following = if range.end.is_empty() { None } else { self.get(&range.end) };
        for (start, _) in self.starts_inside(&range) {
            self.starts.remove(&start);
        }
        match following {
            Some(following) if following != position => self.starts.insert(range.end, following),
            Some(_) => self.starts.remove(&range.end),
            None => None,
        };
        let preceding = self.starts.range::<[u8], _>((Unbounded, Excluded(&range.start[..]))).next_back();
        if preceding.is_some_and(|(_, preceding)| *preceding == position) {
            self.starts.remove(&range.start);
        } else {
            self.starts.insert(range.start, position);
        }
    }

    /// Joins the two neighbours with the closest positions if there are too many spans. The reader then gets some changes again.
    ///
    /// A span is never joined with one at position 0, because that position is exempt from the check for discarded deletes.
    pub fn limit_spans(&mut self) {
        if self.starts.len() <= POSITION_SPANS_MAX {
            return;
        }
        let pairs = self.spans().zip(self.spans().skip(1)).filter(|((_, a), (_, b))| *a != 0 && *b != 0);
        if let Some(((left, a), (right, b))) = pairs.min_by_key(|((_, a), (_, b))| a.abs_diff(*b)) {
            self.set(&KeyRange { start: left.start, end: right.end }, a.min(b));
        }
    }

    /// Returns the spans that begin after the first key of a range that is not empty.
    fn starts_inside(&self, range: &KeyRange) -> Vec<(Bytes, u64)> {
        let end = if range.end.is_empty() { Unbounded } else { Excluded(&range.end[..]) };
        let inside = self.starts.range::<[u8], _>((Excluded(&range.start[..]), end));
        inside.map(|(start, position)| (start.clone(), *position)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: u8, end: u8) -> KeyRange {
        let key = |byte: u8| if byte == 0 { Bytes::new() } else { Bytes::from(vec![byte]) };
        KeyRange { start: key(start), end: key(end) }
    }

    #[test]
    fn any_three_updates_give_each_key_its_last_position_in_the_fewest_spans() {
        let ranges: Vec<KeyRange> =
            (0..5).flat_map(|start| (0..5).map(move |end| range(start, end))).collect();
        for whole in [range(0, 0), range(1, 4)] {
            for number in 0..ranges.len().pow(3) {
                let mut positions = Positions::new(whole.clone(), 0);
                let mut model: Vec<_> = (0..6).map(|key| whole.contains(&[key]).then_some(0)).collect();
                for (step, position) in [(0, 7), (1, 9), (2, 7)] {
                    let updated = &ranges[number / ranges.len().pow(step) % ranges.len()];
                    positions.set(updated, position);
                    for (_, slot) in (0..).zip(&mut model).filter(|(key, _)| updated.contains(&[*key])) {
                        *slot = slot.map(|_| position);
                    }
                }
                assert_eq!((0..6).map(|key| positions.get(&[key])).collect::<Vec<_>>(), model);
                assert_eq!(positions.range(), whole);
                let part = positions.within(&range(2, 4)).expect("a part");
                assert_eq!([1, 2, 3, 4].map(|key| part.get(&[key])), [None, model[2], model[3], None]);
                model.retain(Option::is_some);
                model.dedup();
                assert_eq!(positions.spans().count(), model.len());
            }
        }
    }

    #[test]
    fn spans_out_of_order_are_refused() {
        let starts = |keys: &[&'static str]| keys.iter().map(|key| (Bytes::from(*key), 1)).collect();
        assert!(Positions::from_starts(starts(&["a", "b"]), "c".into()).is_some());
        for (keys, end) in [(&[][..], ""), (&["b", "a"], ""), (&["a", "a"], ""), (&["a", "c"], "c")] {
            assert_eq!(Positions::from_starts(starts(keys), end.into()), None, "{keys:?} to {end:?}");
        }
    }

    #[test]
    fn too_many_spans_are_joined_at_the_lower_position_but_never_at_zero() {
        let starts = (0..=POSITION_SPANS_MAX as u16).map(|n| (n.to_be_bytes().to_vec().into(), n.into()));
        let mut positions = Positions::from_starts(starts.collect(), Bytes::new()).expect("positions");
        positions.limit_spans();
        assert_eq!(positions.spans().count(), POSITION_SPANS_MAX);
        assert_eq!([0, 1, 2, 3].map(|n| positions.get(&[0, n])), [0, 1, 1, 3].map(Some));
    }
}
