//! Deleted keys that the index has not compacted yet: how reads for clients bound them, and have them removed.
//!
//! Such a read meets a *marker* for every [`DELETED_PER_MARKER`] deleted keys. A marker is a tombstone at one of those keys, so
//! the read can end its page there. Replicas compact independently, so nothing that is replicated may depend on markers.

use super::entry::{Entry, Place};
use super::{Presence, RecordMeta};
use crate::engine::Engine;
use crate::error::Result;
use bytes::Bytes;
use std::sync::LazyLock;
use undb_index::DELETED_PER_MARKER;

/// A page of a scan, or a request of a query, ends after it has skipped this many deleted keys.
pub const DELETED_KEYS_MAX: usize = 1 << 16;
/// What a quota charges for skipping a deleted key.
pub const DELETED_KEY_BYTES: usize = 32;

/// Compactions that reads have requested may write this much for each deleted key that was skipped.
const WRITTEN_BYTES_PER_KEY: u64 = 256;
/// They also write at most this much on average, which is about 4 MiB a second.
const WRITTEN_BYTES_PER_MS: u64 = 4 << 10;
/// Each of them flushes the memtable, so even a small one is followed by this pause.
const PAUSE_MS_MIN: u64 = 5000;

/// No real tombstone looks like this, because a real one has the end of its retention as its expiry.
const MARKER: RecordMeta = RecordMeta {
    version: 0,
    expire_at_ms: 0,
    kind: 0,
    value_len: 0,
    presence: Presence::Deleted,
    later_position: 0,
    is_transactional: false,
    joint_position: 0,
};

/// The index entry of a marker.
pub(super) fn marker_entry() -> &'static [u8] {
    static ENTRY: LazyLock<Vec<u8>> =
        LazyLock::new(|| Entry { meta: MARKER, place: Place::Inline(Bytes::new()) }.encode());
    &ENTRY
}

impl RecordMeta {
    /// Returns how many deleted keys a marker stands for, or `None` if this is not a marker.
    pub fn deleted_keys(&self) -> Option<usize> {
        (*self == MARKER).then_some(DELETED_PER_MARKER)
    }
}

/// Limits the compactions that reads request.
#[derive(Debug, Default)]
pub(crate) struct ReadCompactionPace {
    last_ms: u64,
    pause_ms: u64,
    written_bytes: u64,
}

impl ReadCompactionPace {
    fn allows(&self, now_ms: u64, skipped_keys: u64) -> bool {
        now_ms.abs_diff(self.last_ms) >= self.pause_ms
            && self.written_bytes <= skipped_keys.saturating_mul(WRITTEN_BYTES_PER_KEY)
    }

    fn record(&mut self, now_ms: u64, written_bytes: u64) {
        (self.last_ms, self.pause_ms) = (now_ms, (written_bytes / WRITTEN_BYTES_PER_MS).max(PAUSE_MS_MIN));
        self.written_bytes += written_bytes;
    }
}

impl Engine {
    /// Flushes the index and compacts one range in which reads have skipped many deleted keys, if there is one and the rate
    /// limits allow it. Returns true if it has done so.
    pub fn compact_skipped(&self, now_ms: u64) -> Result<bool> {
        let (shared, index) = (&self.shared, &self.shared.index);
        let mut pace = self.read_compactions.lock();
        // Ordinary merges come first when they are urgent, and they remove deleted keys too.
        if !index.has_skipped_range()
            || !pace.allows(now_ms, index.skipped_keys())
            || self.are_merges_behind()
            || self.is_disk_tight()
        {
            return Ok(false);
        }
        let before = index.written_bytes();
        let compact = || {
            let _merging = index.merging.lock();
            index.compact_skipped().map_err(|e| shared.poison_unless_full(e))
        };
        let compacted = shared.flush().and_then(|()| shared.log.in_background(false, compact).0);
        pace.record(now_ms, index.written_bytes() - before);
        compacted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compaction_is_paid_for_by_both_time_and_skipped_keys() {
        let mut pace = ReadCompactionPace::default();
        assert!(pace.allows(0, 0));
        pace.record(100_000, 200 << 20);
        assert!(!pace.allows(150_000, u64::MAX));
        assert!(!pace.allows(u64::MAX, 800_000));
        assert!(pace.allows(152_000, 820_000));
    }
}
