//! The writes of one site that a shard will never have, although it has later ones (docs/internals/links.md).
//!
//! A forced recovery leaves such a gap in the shard's own writes, and the repair of another site in the writes of that site.

use crate::link_marks::{clipped, overlay};
use crate::{KeyRange, Positions};

/// Beyond this number, the gaps that ended closest to each other are joined. That can only report more writes as missing.
pub(crate) const GAPS_MAX: usize = 4;

/// The writes after `kept` and before `resumed`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WriteGap {
    /// The position of the last write that is here, or 0 for keys without this gap.
    pub kept: Positions,
    pub resumed: u64,
}

/// All gaps in the writes of one site, in the order in which they ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteGaps(pub(crate) Vec<WriteGap>);

impl WriteGaps {
    /// Returns true if no write is known to be missing.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the position at which the gap ended that has this write, if any has it.
    pub fn end_of(&self, key: &[u8], version: u64) -> Option<u64> {
        let has_write = |gap: &&WriteGap| {
            version < gap.resumed && gap.kept.get(key).is_some_and(|kept| kept != 0 && kept < version)
        };
        self.0.iter().rfind(has_write).map(|gap| gap.resumed)
    }

    /// Adds the writes between `kept` and `resumed`, for the keys that have a position with any version in between.
    pub(crate) fn add(&mut self, kept: &Positions, resumed: u64) {
        let mut gap = WriteGap { kept: Positions::new(KeyRange::all(), 0), resumed };
        let mut behind =
            kept.spans().filter(|(_, position)| (1..resumed.saturating_sub(1)).contains(position)).peekable();
        if behind.peek().is_none() {
            return;
        }
        behind.for_each(|(range, position)| gap.kept.set(&range, position));
        self.0.insert(self.0.partition_point(|known| known.resumed <= resumed), gap);
        let distance = |at: &usize| self.0[at + 1].resumed - self.0[*at].resumed;
        if let Some(at) = (0..self.0.len() - 1)
            .min_by_key(distance)
            .filter(|at| distance(at) == 0 || self.0.len() > GAPS_MAX)
        {
            let earlier = self.0.remove(at);
            overlay(&mut self.0[at].kept, &earlier.kept);
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|gap| self.add(&gap.kept, gap.resumed));
    }

    pub(crate) fn within(&self, range: &KeyRange) -> Self {
        let mut part = Self::default();
        self.0.iter().for_each(|gap| part.add(&clipped(&gap.kept, range), gap.resumed));
        part
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gaps(spans: &[(u64, u64)]) -> WriteGaps {
        let mut gaps = WriteGaps::default();
        spans.iter().for_each(|(kept, resumed)| gaps.add(&Positions::new(KeyRange::all(), *kept), *resumed));
        gaps
    }

    #[test]
    fn the_writes_between_two_gaps_are_not_missing() {
        let gaps = gaps(&[(50, 60), (10, 20), (15, 20), (0, 99), (98, 99)]);
        assert_eq!(gaps.0.len(), 2);
        let ends = [10, 11, 19, 20, 50, 51, 60].map(|version| gaps.end_of(b"k", version));
        assert_eq!(ends, [None, Some(20), Some(20), None, None, Some(60), None]);
    }

    #[test]
    fn too_many_gaps_are_joined_and_none_is_forgotten() {
        let spans = [(10, 20), (110, 120), (130, 140), (310, 320), (410, 420)];
        let gaps = gaps(&spans);
        assert_eq!(gaps.0.len(), GAPS_MAX);
        assert!(spans.iter().all(|(kept, _)| gaps.end_of(b"k", kept + 1).is_some()));
        assert_eq!([50, 125, 200].map(|version| gaps.end_of(b"k", version)), [None, Some(140), None]);
    }
}
