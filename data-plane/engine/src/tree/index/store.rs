//! The index itself: sealing it with what all trees reflect, and deleting contents that nobody names.

use super::Content;
use super::content::{Reflected, prefix};
use crate::error::Result;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use undb_index::{Batch, DamagedTable, Index, IndexError, IndexOptions, IndexShared};
use undb_vfs::Fs;

/// The index of all trees of a store.
pub struct StoreIndex {
    pub(super) index: Index,
    caches: IndexShared,
    /// Contents that have changed since the index was last sealed.
    changed: Mutex<Vec<Weak<Content>>>,
    /// What is sealed and not durable yet; held over a flush.
    pub sealed: Mutex<Vec<Reflected>>,
    /// Held over a step of merging; taken alone.
    pub merging: Mutex<()>,
    /// Bytes written since a writer merged last.
    pub unmerged_bytes: AtomicU64,
    /// What the system records that wait with their contents will add to the memtable.
    pub(super) system_bytes: AtomicU64,
    /// The contents that somebody may still read; held while one is deleted.
    live: Mutex<BTreeSet<u64>>,
    /// Something was found that cannot be read.
    is_damaged: AtomicBool,
    /// A content was deleted, which gives space back only once it is flushed; or a flush failed.
    wants_flush: AtomicBool,
}

impl StoreIndex {
    /// Opens or creates the index in `dir`, in which only the contents of `live` are still wanted.
    pub fn open(
        fs: &Arc<dyn Fs>,
        dir: &Path,
        caches: IndexShared,
        live: BTreeSet<u64>,
    ) -> Result<StoreIndex> {
        let index = Index::open(Arc::clone(fs), dir, &caches, IndexOptions::default())?;
        let store = StoreIndex {
            index,
            caches,
            changed: Mutex::default(),
            sealed: Mutex::default(),
            merging: Mutex::default(),
            unmerged_bytes: AtomicU64::new(0),
            system_bytes: AtomicU64::new(0),
            live: Mutex::new(live),
            is_damaged: AtomicBool::new(false),
            wants_flush: AtomicBool::new(false),
        };
        store.sweep()?;
        Ok(store)
    }

    /// Deletes what a crash has left of contents that are not live. Costs a search for each gap between those that are.
    fn sweep(&self) -> Result<()> {
        let mut low = 0;
        for next in self.live.lock().iter().copied().chain([u64::MAX]) {
            let gap = (prefix(low), prefix(next));
            let mut left = self.index.range(Bound::Included(&gap.0), Bound::Excluded(&gap.1));
            match left.next() {
                None => {}
                // Nobody wants to read what cannot be read there.
                Some(Ok(_) | Err(IndexError::Corrupt { .. })) => {
                    tracing::info!(from = low, below = next, "deleting what is left of former trees");
                    self.delete(&gap.0, &gap.1);
                }
                Some(Err(error)) => return Err(error.into()),
            }
            low = next.saturating_add(1);
        }
        Ok(())
    }

    /// Nobody deletes this content before it is forgotten.
    pub(super) fn register(&self, generation: u64) {
        self.live.lock().insert(generation);
    }

    /// Deletes a content that the manifest does not name and that nobody reads.
    pub fn forget(&self, generation: u64) {
        let mut live = self.live.lock();
        live.remove(&generation);
        let (mut low, mut high) = (generation, generation + 1);
        if self.is_damaged.load(Ordering::Relaxed) {
            // With all that is dead beside it: a damaged table goes when one delete covers all that it had.
            low = live.range(..generation).next_back().map_or(0, |before| before + 1);
            high = live.range(generation..).next().copied().unwrap_or(high);
        }
        self.delete(&prefix(low), &prefix(high));
    }

    fn delete(&self, low: &[u8], high: &[u8]) {
        self.index.delete_range(low, high);
        // IMPORTANT: behind it, or a flush that lacks it might take the note away.
        self.want_flush();
    }

    /// A flush is due, however little was written.
    pub fn want_flush(&self) {
        self.wants_flush.store(true, Ordering::Release);
    }

    /// True when one is.
    pub fn wants_flush(&self) -> bool {
        self.wants_flush.load(Ordering::Relaxed)
    }

    /// To be written down when the index is sealed next. The caller holds the index's writer.
    pub(super) fn note_changed(&self, content: &Arc<Content>) {
        self.changed.lock().push(Arc::downgrade(content));
    }

    /// The contents that have changed since the index was last sealed.
    pub fn changed(&self) -> Vec<Arc<Content>> {
        self.changed.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// How many they are.
    pub fn changed_len(&self) -> usize {
        self.changed.lock().len()
    }

    /// Puts the system records that wait into the memtable, tree by tree: all writers wait for what is left to `rotate`.
    pub fn write_system(&self) {
        self.changed().iter().for_each(|content| content.write_system());
    }

    /// Seals what was written, with what each tree reflects now.
    pub fn rotate(&self, sealed: &mut Vec<Reflected>) {
        self.wants_flush.store(false, Ordering::Release);
        let mut used = Vec::new();
        let whole = Whole;
        self.index.rotate_with(|| {
            let mut batch = Batch::default();
            let changed = std::mem::take(&mut *self.changed.lock());
            used.extend(changed.iter().filter_map(Weak::upgrade));
            sealed.extend(used.iter().map(|content| content.reflect(&mut batch)));
            batch
        });
        drop(whole);
        // IMPORTANT: only now. The last user of a content deletes it, which needs the index's writer.
        drop(used);
    }

    /// Makes all that is sealed durable in one step.
    pub fn flush_sealed(&self) -> Result<()> {
        Ok(self.index.flush_sealed()?)
    }

    /// One step of compaction, if the shape asks for one. True when there may be more.
    pub fn compact(&self) -> Result<bool> {
        match self.index.compact() {
            // IMPORTANT: no failure, which would end the store. Whoever asks again finds one.
            Err(error) if error.is_out_of_descriptors() => {
                tracing::warn!(%error, "compaction waits for a file descriptor");
                Ok(false)
            }
            compacted => Ok(compacted?),
        }
    }

    /// The tables in which something cannot be read, found since this was asked last.
    pub fn take_damaged(&self) -> Vec<DamagedTable> {
        let damaged = self.index.take_damaged();
        if !damaged.is_empty() {
            self.is_damaged.store(true, Ordering::Relaxed);
        }
        damaged
    }

    /// Memory of all that is not durable.
    pub fn memtable_bytes(&self) -> u64 {
        self.index.memtable_bytes() + self.system_bytes.load(Ordering::Relaxed)
    }

    /// How many runs a read may have to look into.
    pub fn runs(&self) -> usize {
        self.index.runs()
    }

    /// Bytes of the index's files.
    pub fn disk_bytes(&self) -> u64 {
        self.index.disk_bytes()
    }

    /// Bytes of index files written since the process started.
    pub fn written_bytes(&self) -> u64 {
        self.caches.written_bytes()
    }
}

/// Held while something changes that all trees share. Half of a change would be durable with the next flush, of whichever
/// tree it is: a panic ends the process.
pub(super) struct Whole;

impl Drop for Whole {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("a change of the store's index panicked half way: the process ends");
            std::process::abort();
        }
    }
}
