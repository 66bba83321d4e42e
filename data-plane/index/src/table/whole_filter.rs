//! The filter of all keys of one table. It exists only in memory.
//!
//! Most lookups pass most runs by. A whole filter answers them from one cache line, instead of a search in the table's root and a
//! lookup of a filter block in the block cache.
//!
//! ## Invariants
//! - A filter is published only when it has every key of the file, including tombstones and keys below a cut. The file never
//!   changes, and range deletes are checked separately, so the filter never gives a false negative.
//! - A table can lose its filter at any time. Lookups then use its filter blocks.
//! - A filter's memory is reserved before it is allocated, and is returned when the filter is dropped.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use undb_vfs::yield_disk;

use super::{Feed, Table, TableCursor};
use crate::error::Result;
use crate::filter;
use crate::shared::IndexShared;

/// A table whose entries are larger on average is not read for its filter: the read is long, and such writes are dominated by
/// their values. Entries below the default separation threshold are smaller.
const RESTORED_ENTRY_BYTES_MAX: u64 = 2 << 10;
/// A table is read in pieces as small as those of a compaction of this many runs.
const READ_AHEAD_RUNS: usize = 8;
const ENTRIES_PER_YIELD: u64 = 512;

pub(super) struct WholeFilter {
    bits: Box<[u8]>,
    shared: IndexShared,
}

impl WholeFilter {
    /// Returns an empty filter for a table, or `None` if the budget has no room for it.
    fn reserve(table: &Table) -> Option<WholeFilter> {
        let (shared, bytes) = (&table.home.shared, filter::bytes_for(table.properties.keys));
        shared
            .take_filter_bytes(bytes)
            .then(|| WholeFilter { bits: vec![0; bytes as usize].into(), shared: shared.clone() })
    }
}

impl Drop for WholeFilter {
    fn drop(&mut self) {
        self.shared.return_filter_bytes(self.bits.len() as u64);
    }
}

impl Table {
    /// Adds a whole filter if there is room for it. `hashes` are those of all keys.
    pub(super) fn with_whole_filter(self, hashes: &[u64]) -> Table {
        if let Some(mut whole) = WholeFilter::reserve(&self) {
            hashes.iter().for_each(|hash| filter::insert(&mut whole.bits, *hash));
            self.whole_filter.store(Some(Arc::new(whole)));
        }
        self
    }

    /// Returns whether the table may have a key, or `None` if it has no whole filter.
    pub(super) fn check_whole_filter(&self, hash: u64) -> Option<bool> {
        Option::as_ref(&self.whole_filter.load()).map(|whole| filter::may_contain(&whole.bits, hash))
    }

    /// The size of its whole filter, or 0 if it has none.
    pub(crate) fn whole_filter_bytes(&self) -> u64 {
        Option::as_ref(&self.whole_filter.load()).map_or(0, |whole| whole.bits.len() as u64)
    }

    /// The size of the filter that [`restore_whole_filter`](Table::restore_whole_filter) would build, or 0 if the table should
    /// not be read for one.
    pub(crate) fn restorable_filter_bytes(&self) -> u64 {
        // IMPORTANT: a lost table counts no keys. An empty filter would report the keys that it had as absent.
        let is_restorable = self.properties.keys > 0
            && self.plain_len() <= self.properties.entries.saturating_mul(RESTORED_ENTRY_BYTES_MAX)
            && !self.has_filter_failed.load(Ordering::Relaxed);
        if is_restorable { filter::bytes_for(self.properties.keys) } else { 0 }
    }

    pub(crate) fn drop_whole_filter(&self) {
        self.whole_filter.store(None);
    }

    /// Builds the whole filter from the file, which is read past the block cache. Returns false if that has to wait for memory
    /// or a file descriptor. After any other failure the table is not tried again: reads and compactions report its damage.
    pub(crate) fn restore_whole_filter(self: &Arc<Self>) -> bool {
        let Some(mut whole) = WholeFilter::reserve(self) else { return false };
        match self.insert_keys(&mut whole.bits) {
            Ok(()) => self.whole_filter.store(Some(Arc::new(whole))),
            Err(error) if error.is_out_of_descriptors() => return false,
            Err(error) => {
                tracing::warn!(%error, "cannot rebuild the filter of an index table; its lookups are slower");
                self.has_filter_failed.store(true, Ordering::Relaxed);
            }
        }
        true
    }

    fn insert_keys(self: &Arc<Self>, bits: &mut [u8]) -> Result<()> {
        let mut cursor = TableCursor::new(Arc::clone(self), Feed::ahead(READ_AHEAD_RUNS));
        let mut entries = 0u64;
        yield_disk();
        let mut has_entry = cursor.seek(&[])?;
        while has_entry {
            filter::insert(bits, filter::hash(cursor.entry().key()));
            entries += 1;
            if entries.is_multiple_of(ENTRIES_PER_YIELD) {
                yield_disk();
            }
            has_entry = cursor.next()?;
        }
        if entries != self.properties.entries {
            return Err(self.corrupt(0, "the number of entries differs from the table's properties"));
        }
        Ok(())
    }
}
