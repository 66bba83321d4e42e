//! The few per-file counts of a tree that are in memory. All others are read from the index when they are needed.
//!
//! ## Invariants
//! - A count that is not here is current in the index.
//! - A tree has no live bytes in a file above its [`NewestFiles`]. Its counts for those newest files stay here, so a write of a
//!   new key reads no count.

use crate::tree::ledger::{LiveBytes, set_live};
use crate::tree::{Origin, SegmentRef};
use std::collections::BTreeMap;
use undb_log::format::is_cold;

/// The highest id among some files, for each sequence of ids: main segments, cold segments and data files.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewestFiles([Option<u64>; 3]);

impl NewestFiles {
    fn sequence(file: SegmentRef) -> usize {
        match file.origin {
            Origin::Log => usize::from(is_cold(file.id)),
            Origin::Data => 2,
        }
    }

    fn beside(&self, file: SegmentRef) -> Option<u64> {
        self.0[Self::sequence(file)]
    }

    pub(super) fn include(&mut self, file: SegmentRef) {
        self.0[Self::sequence(file)] = self.beside(file).max(Some(file.id));
    }
}

/// The live bytes of a tree in the files where they have changed since the last flush, and in its newest files.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentCounts {
    files: BTreeMap<SegmentRef, RecentCount>,
    newest: NewestFiles,
}

#[derive(Clone, Copy, Debug)]
struct RecentCount {
    bytes: u64,
    /// The index has an older count.
    is_dirty: bool,
}

impl RecentCounts {
    /// For a tree that has no live bytes in files above `newest`.
    pub fn up_to(newest: NewestFiles) -> RecentCounts {
        RecentCounts { files: BTreeMap::new(), newest }
    }

    /// Returns `None` if the count must be read from the index.
    pub fn get(&self, file: SegmentRef) -> Option<u64> {
        if Some(file.id) > self.newest.beside(file) {
            return Some(0);
        }
        self.files.get(&file).map(|count| count.bytes)
    }

    pub fn set(&mut self, file: SegmentRef, bytes: u64) {
        self.newest.include(file);
        self.files.insert(file, RecentCount { bytes, is_dirty: true });
    }

    /// Corrects counts that were read from the index.
    pub fn apply_to(&self, stored: &mut LiveBytes) {
        self.files.iter().for_each(|(file, count)| set_live(stored, *file, count.bytes));
    }

    /// Passes the changed counts to `write`. They stay readable here until [`evict`](Self::evict).
    pub fn write_dirty(&mut self, mut write: impl FnMut(SegmentRef, u64)) {
        for (file, count) in &mut self.files {
            if std::mem::take(&mut count.is_dirty) {
                write(*file, count.bytes);
            }
        }
    }

    /// Forgets the counts that the index has.
    pub fn evict(&mut self) {
        self.files.retain(|file, count| count.is_dirty || Some(file.id) == self.newest.beside(*file));
    }

    pub fn in_memory(&self) -> usize {
        self.files.len()
    }
}
