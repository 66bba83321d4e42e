//! Counts the deleted keys that scans skip, and remembers where they are for `compact_range.rs`.

use crate::state::Core;

/// A scan [with markers](crate::Range::with_markers) returns one marker for this many deleted keys.
pub const DELETED_PER_MARKER: usize = 256;

/// A span is compacted once scans have skipped this many keys in it, all scans together.
const SKIPPED_MIN: u64 = 4096;
/// When there are more spans, the one that was read least recently is forgotten.
const SPANS_MAX: usize = 64;

/// The keys that one scan has passed since its last marker, or since its first deleted key.
pub(crate) struct Markers {
    value: &'static [u8],
    from: Option<Vec<u8>>,
    deleted: usize,
    live: usize,
}

impl Markers {
    pub(crate) fn new(value: &'static [u8]) -> Markers {
        Markers { value, from: None, deleted: 0, live: 0 }
    }

    /// Counts a key. Returns the marker's value if the scan must return this key as a marker.
    pub(crate) fn count(&mut self, key: &[u8], is_live: bool, core: &Core) -> Option<&'static [u8]> {
        if is_live {
            self.live += usize::from(self.from.is_some());
            return None;
        }
        let from = self.from.get_or_insert_with(|| key.to_vec()).as_slice();
        self.deleted += 1;
        if self.deleted < DELETED_PER_MARKER {
            return None;
        }
        let mut skipped = core.skipped.lock();
        skipped.total += self.deleted as u64;
        // Where most keys are live, a compaction would save a scan little.
        if self.live <= self.deleted {
            let (low, high) = (from.min(key).to_vec(), [from.max(key), &[0]].concat());
            skipped.add(Span { low, high, skipped: self.deleted as u64 });
        }
        (self.from, self.deleted, self.live) = (Some(key.to_vec()), 0, 0);
        Some(self.value)
    }
}

/// The keys from `low` up to, not including, `high`, of which most are deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) low: Vec<u8>,
    pub(crate) high: Vec<u8>,
    skipped: u64,
}

impl Span {
    fn include(&mut self, other: &Span) {
        if other.low < self.low {
            self.low.clone_from(&other.low);
        }
        if other.high > self.high {
            self.high.clone_from(&other.high);
        }
        self.skipped += other.skipped;
    }
}

/// Where the scans of an index have skipped deleted keys. It is only a hint, and is not saved.
#[derive(Default)]
pub(crate) struct SkippedSpans {
    /// They do not overlap. The most recently read span is last.
    spans: Vec<Span>,
    /// All skipped keys since the index was opened, also outside of the spans.
    pub(crate) total: u64,
}

impl SkippedSpans {
    fn add(&mut self, mut span: Span) {
        self.spans.retain(|other| {
            let is_apart = other.high < span.low || span.high < other.low;
            if !is_apart {
                span.include(other);
            }
            is_apart
        });
        if self.spans.len() == SPANS_MAX {
            self.spans.remove(0);
        }
        self.spans.push(span);
    }

    /// The span that has cost scans the most, if it is worth a compaction.
    pub(crate) fn worst(&self) -> Option<Span> {
        self.spans.iter().filter(|span| span.skipped >= SKIPPED_MIN).max_by_key(|span| span.skipped).cloned()
    }

    /// Extends a span over all spans that lie between `low` and `high`.
    pub(crate) fn widen(&self, span: &mut Span, low: &[u8], high: Option<&[u8]>) {
        let is_inside = |other: &&Span| *other.low > *low && high.is_none_or(|high| *other.high <= *high);
        self.spans.iter().filter(is_inside).for_each(|other| span.include(other));
    }

    /// Forgets the keys from `low` up to `high` of the spans that begin there.
    pub(crate) fn forget(&mut self, low: &[u8], high: &[u8]) {
        for span in self.spans.iter_mut().filter(|span| *low <= *span.low && *span.low < *high) {
            span.low = high.to_vec();
        }
        self.spans.retain(|span| span.low < span.high);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_add_up_where_they_touch_and_their_number_is_bounded() {
        let span = |low: u8, high: u8, skipped| Span { low: vec![low], high: vec![high], skipped };
        let mut spans = SkippedSpans::default();
        spans.add(span(1, 2, SKIPPED_MIN / 2));
        spans.add(span(4, 5, SKIPPED_MIN / 2));
        assert_eq!(spans.worst(), None);
        spans.add(span(2, 4, 1));
        assert_eq!(spans.worst(), Some(span(1, 5, SKIPPED_MIN + 1)));
        spans.forget(&[0], &[3]);
        assert_eq!(spans.worst(), Some(span(3, 5, SKIPPED_MIN + 1)));
        (5..120).for_each(|n| spans.add(span(2 * n, 2 * n + 1, 1)));
        assert_eq!((spans.spans.len(), spans.worst()), (SPANS_MAX, None));
    }
}
