//! The index itself: sealing it with what all trees reflect, and deleting contents that nobody names.

use super::Content;
use super::content::{Reflected, prefix};
use super::share::{Holding, Share, Span};
use super::totals::Totals;
use super::totals_file::TotalsFile;
use crate::error::{EngineError, Result};
use crate::options::EngineOptions;
use crate::tree::entry::{LIVE_PREFIX, SHARE_KEY, decode_live, parse_live_key};
use crate::tree::ledger::LiveBytes;
use crate::tree::shared::{INDEX_DIR, TOTALS_DIR, TREES_DIR};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use undb_index::{
    Batch, DamagedTable, FullCompaction, Index, IndexError, IndexOptions, IndexShared, Outline,
};
use undb_types::{GroupId, prefix_end};
use undb_vfs::Fs;

/// The index of all trees of a store.
pub struct StoreIndex {
    pub(super) index: Index,
    /// Its blocks in memory.
    pub caches: IndexShared,
    /// The live bytes of all trees together.
    pub totals: Totals,
    /// Lock rank: after `sealed`, and never held together with the index's writer.
    totals_file: Mutex<TotalsFile>,
    /// See [`EngineOptions::recounted_pairs_max`].
    recounted_pairs_max: u64,
    /// How many per-file counts of trees have been read from the index.
    pub count_reads: AtomicU64,
    /// Contents that have changed since the index was last sealed.
    changed: Mutex<Vec<Weak<Content>>>,
    /// What is sealed and not durable yet; held over a flush.
    pub sealed: Mutex<Vec<Reflected>>,
    /// What was durable before the flush that is under way, or that has failed. Never held across I/O. Lock rank: after `sealed`.
    view_before_flush: Mutex<Option<undb_index::View>>,
    /// Held over a step of merging; taken alone.
    pub merging: Mutex<()>,
    /// Bytes written since a writer merged last.
    pub unmerged_bytes: AtomicU64,
    /// What the system records that wait with their contents will add to the memtable.
    pub(super) system_bytes: AtomicU64,
    /// The contents that somebody may still read; held while one is deleted.
    live: Mutex<BTreeMap<u64, Holding>>,
    /// Something was found that cannot be read.
    is_damaged: AtomicBool,
    /// A content was deleted, which gives space back only once it is flushed; or a flush failed.
    wants_flush: AtomicBool,
}

impl StoreIndex {
    /// Opens or creates the index of the engine in `dir`, in which only the contents of `live` are still wanted.
    pub fn open(
        fs: &Arc<dyn Fs>,
        dir: &Path,
        options: &EngineOptions,
        live: BTreeSet<u64>,
        has_splits: bool,
    ) -> Result<StoreIndex> {
        let caches = IndexShared::new(options.block_cache_bytes, options.index_files_open_max);
        let index = Index::open(Arc::clone(fs), &dir.join(INDEX_DIR), &caches, IndexOptions::default())?;
        let totals_dir = dir.join(TREES_DIR).join(TOTALS_DIR);
        let (totals_file, checkpoint) = TotalsFile::open(fs, totals_dir, index.last_batch())?;
        let checkpoint = checkpoint.unwrap_or_default();
        let unnamed: Vec<u64> =
            checkpoint.generations.iter().copied().filter(|generation| !live.contains(generation)).collect();
        let holding =
            |generation| if has_splits { holding_of(&index, generation) } else { Ok(Holding::Whole) };
        let live = live
            .into_iter()
            .map(|generation| Ok((generation, holding(generation)?)))
            .collect::<Result<_>>()?;
        let mut store = StoreIndex {
            index,
            caches,
            totals: Totals::from_checkpoint(checkpoint),
            totals_file: Mutex::new(totals_file),
            recounted_pairs_max: options.recounted_pairs_max,
            count_reads: AtomicU64::new(0),
            changed: Mutex::default(),
            sealed: Mutex::default(),
            view_before_flush: Mutex::default(),
            merging: Mutex::default(),
            unmerged_bytes: AtomicU64::new(0),
            system_bytes: AtomicU64::new(0),
            live: Mutex::new(live),
            is_damaged: AtomicBool::new(false),
            wants_flush: AtomicBool::new(false),
        };
        // These were dropped or replaced after the last flush. IMPORTANT: before the sweep deletes their counts.
        unnamed.into_iter().for_each(|generation| store.uncount_unopened(generation));
        if !store.totals.are_exact() {
            store.totals = Totals::default();
        }
        store.sweep()?;
        Ok(store)
    }

    /// Saves the totals if the start had to recount them. To be called when all trees are open, and before any is written.
    pub fn save_opened_totals(&self) -> Result<()> {
        let mut file = self.totals_file.lock();
        let batch = file.batch();
        file.stage(batch, self.totals.checkpoint(self.recounted_pairs_max));
        file.save()
    }

    /// The live bytes of a content as the index has them.
    pub(super) fn stored_live(&self, generation: u64) -> Result<LiveBytes> {
        let prefix = prefix(generation);
        let (low, high) =
            ([&prefix[..], &LIVE_PREFIX].concat(), [&prefix[..], &prefix_end(&LIVE_PREFIX)].concat());
        let decode = |pair: undb_index::Result<undb_index::Pair>| {
            let (key, value) = pair?;
            Ok((parse_live_key(&key[prefix.len()..])?, decode_live(&value)?))
        };
        let pairs = self.index.range(Bound::Included(&low), Bound::Excluded(&high));
        let live = pairs.map(decode).collect::<Result<LiveBytes>>()?;
        self.count_reads.fetch_add(live.len() as u64, Ordering::Relaxed);
        Ok(live)
    }

    /// Takes a content that is not open out of the totals. IMPORTANT: before it is forgotten.
    pub fn uncount_unopened(&self, generation: u64) {
        self.leave_totals(generation, || self.stored_live(generation));
    }

    pub(super) fn leave_totals(&self, generation: u64, read_live: impl FnOnce() -> Result<LiveBytes>) {
        if !self.totals.has_member(generation) {
            return;
        }
        let live = read_live().inspect_err(|error| {
            tracing::warn!(generation, %error, "cannot read the live bytes of a removed tree; recounting the others");
        });
        self.totals.remove(generation, live.ok().as_ref());
    }

    /// Deletes what a crash has left of contents that are not live. Costs a search for each gap between those that are.
    fn sweep(&self) -> Result<()> {
        for gap in gaps(&self.live.lock()) {
            let mut left = self.index.range(Bound::Included(&gap.0), Bound::Excluded(&gap.1));
            match left.next() {
                None => {}
                // Nobody wants to read what cannot be read there.
                Some(Ok(_) | Err(IndexError::Corrupt { .. })) => {
                    tracing::info!("deleting what is left of former trees");
                    self.delete(&gap.0, &gap.1);
                }
                Some(Err(error)) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Nobody deletes this content before it is forgotten.
    pub(super) fn register(&self, generation: u64) {
        self.live.lock().entry(generation).or_insert(Holding::Whole);
    }

    /// The share that a content had when the index was opened.
    pub(super) fn share_of(&self, group: GroupId, generation: u64) -> Result<Option<Arc<Share>>> {
        match self.live.lock().get(&generation) {
            None | Some(Holding::Whole) => Ok(None),
            Some(Holding::Shared(share)) => Ok(Some(Arc::clone(share))),
            Some(Holding::Unknown) => {
                Err(EngineError::corrupt(format!("tree of {group}"), "its key range cannot be read"))
            }
        }
    }

    /// IMPORTANT: both at once. In between somebody could take the keys for nobody's, and delete them.
    pub(super) fn set_shares(&self, shares: [(u64, Arc<Share>); 2]) {
        self.live.lock().extend(shares.map(|(generation, share)| (generation, Holding::Shared(share))));
    }

    /// True when a content may have keys that another one has written.
    pub fn may_have_inherited(&self, generation: u64) -> bool {
        match self.live.lock().get(&generation) {
            None | Some(Holding::Whole) => false,
            Some(Holding::Shared(share)) => share.space != generation,
            Some(Holding::Unknown) => true,
        }
    }

    /// Deletes a content that the manifest does not name and that nobody reads.
    pub fn forget(&self, generation: u64) {
        let mut live = self.live.lock();
        let holding = live.remove(&generation).unwrap_or(Holding::Whole);
        let mut spans = holding.spans(generation);
        if self.is_damaged.load(Ordering::Relaxed) {
            // With all that is dead beside it: a damaged table goes when one delete covers all that it had.
            let gaps = gaps(&live);
            for span in &mut spans {
                if let Some(gap) = gaps.iter().find(|gap| gap.0 <= span.0 && span.1 <= gap.1) {
                    let is_last = gap.1 == prefix(u64::MAX);
                    *span = (gap.0.clone(), if is_last { span.1.clone() } else { gap.1.clone() });
                }
            }
        }
        spans.iter().for_each(|(low, high)| self.delete(low, high));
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
        let (mut used, mut last_batch, mut checkpoint) = (Vec::new(), 0, None);
        let whole = Whole;
        self.index.rotate_with(|| {
            let mut batch = Batch::default();
            let changed = std::mem::take(&mut *self.changed.lock());
            used.extend(changed.iter().filter_map(Weak::upgrade));
            sealed.extend(used.iter().map(|content| content.reflect(&mut batch)));
            self.totals.seal();
            checkpoint = self.totals.checkpoint(self.recounted_pairs_max);
            last_batch = self.index.last_batch() + u64::from(!batch.is_empty());
            batch
        });
        drop(whole);
        self.totals_file.lock().stage(last_batch, checkpoint);
        used.iter().for_each(|content| content.evict_counts());
        // IMPORTANT: only now. The last user of a content deletes it, which needs the index's writer.
        drop(used);
    }

    /// Makes all that is sealed durable in one step. Nobody learns of that before [`settle`](Self::settle).
    pub fn flush_sealed(&self) -> Result<()> {
        self.view_before_flush.lock().get_or_insert_with(|| self.index.durable_view());
        self.totals_file.lock().save()?;
        self.index.flush_sealed()?;
        self.totals_file.lock().delete_older();
        Ok(())
    }

    /// Publishes a flush that has succeeded.
    pub fn settle(&self, sealed: &mut Vec<Reflected>) {
        // IMPORTANT: all under one lock. A reader that gets the old view must get the old positions, and must have taken its pin
        // before the files that only the old view points into are released.
        let mut view_before_flush = self.view_before_flush.lock();
        self.totals.settle();
        sealed.drain(..).for_each(Reflected::settle);
        *view_before_flush = None;
    }

    /// Returns a view of the last published flush, and what `read` returns at the same moment.
    pub(super) fn durable_view<T>(&self, read: impl FnOnce() -> T) -> (undb_index::View, T) {
        let view_before_flush = self.view_before_flush.lock();
        (view_before_flush.clone().unwrap_or_else(|| self.index.durable_view()), read())
    }

    /// One step of compaction, if the shape asks for one. True when there may be more.
    pub fn compact(&self, may_compress: bool) -> Result<bool> {
        Self::unless_out_of_descriptors(if may_compress {
            self.index.compact()
        } else {
            self.index.compact_uncompressed()
        })
    }

    /// Drops the whole filters that exceed their budget.
    pub fn trim_filters(&self) {
        self.index.trim_filters();
    }

    /// Rebuilds the whole filter of one table. True when there may be more.
    pub fn restore_filter(&self) -> bool {
        self.index.restore_filter()
    }

    /// How many deleted keys reads for clients have skipped.
    pub fn skipped_keys(&self) -> u64 {
        self.index.skipped_keys()
    }

    /// Returns true if they have skipped enough of them in one range to compact it.
    pub fn has_skipped_range(&self) -> bool {
        self.index.has_skipped_range()
    }

    /// One step of compacting that range.
    pub fn compact_skipped(&self) -> Result<bool> {
        Self::unless_out_of_descriptors(self.index.compact_skipped())
    }

    /// From now on tables may be written in the compressed format.
    pub fn enable_compression(&self) {
        self.index.enable_compression();
    }

    /// True after that.
    pub fn compresses(&self) -> bool {
        self.index.compresses()
    }

    /// All tables that exist now have a lower id.
    pub fn next_table_id(&self) -> u64 {
        self.index.next_table_id()
    }

    /// Examines one uncompressed table with an id below `below`, and rewrites it if that pays. True when there may be more.
    pub fn compress_table(&self, below: u64) -> Result<bool> {
        Self::unless_out_of_descriptors(self.index.compress_table(below))
    }

    fn unless_out_of_descriptors(step: Result<bool, IndexError>) -> Result<bool> {
        match step {
            // IMPORTANT: no failure, which would end the store. Whoever asks again finds one.
            Err(error) if error.is_out_of_descriptors() => {
                tracing::warn!(%error, "compaction waits for a file descriptor");
                Ok(false)
            }
            compacted => Ok(compacted?),
        }
    }

    /// Begins to merge all that is flushed into one run.
    pub fn begin_full(&self) -> FullCompaction {
        self.index.begin_full()
    }

    /// One step of that.
    pub fn step_full(&self) -> Result<FullCompaction> {
        match self.index.step_full() {
            // IMPORTANT: no failure, as in `compact`.
            Err(error) if error.is_out_of_descriptors() => {
                Ok(FullCompaction::Stopped("the process is out of file descriptors"))
            }
            progress => Ok(progress?),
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

    /// What its files are like.
    pub fn outline(&self) -> Outline {
        self.index.outline()
    }

    /// Bytes of the index's files.
    pub fn disk_bytes(&self) -> u64 {
        self.index.disk_bytes()
    }

    /// The bytes that its files would have without compression.
    pub fn plain_bytes(&self) -> u64 {
        self.index.plain_bytes()
    }

    /// Bytes of index files written since the process started.
    pub fn written_bytes(&self) -> u64 {
        self.caches.written_bytes()
    }
}

fn holding_of(index: &Index, generation: u64) -> Result<Holding> {
    let found = index.get(&[&prefix(generation)[..], &SHARE_KEY].concat()).map_err(EngineError::from);
    match found.and_then(|found| found.map(|bytes| Share::decode(&bytes)).transpose()) {
        Ok(share) => Ok(share.map_or(Holding::Whole, |share| Holding::Shared(Arc::new(share)))),
        Err(EngineError::Corrupt { .. }) => Ok(Holding::Unknown),
        Err(error) => Err(error),
    }
}

/// What none of these contents has, in order; none while it is not known what one of them has.
fn gaps(live: &BTreeMap<u64, Holding>) -> Vec<Span> {
    if live.values().any(|holding| matches!(holding, Holding::Unknown)) {
        return Vec::new();
    }
    let mut spans: Vec<Span> =
        live.iter().flat_map(|(generation, holding)| holding.spans(*generation)).collect();
    spans.sort();
    let (mut gaps, mut low) = (Vec::new(), prefix(0));
    for (start, end) in spans.into_iter().chain([(prefix(u64::MAX), Vec::new())]) {
        if low < start {
            gaps.push((low.clone(), start));
        }
        low = low.max(end);
    }
    gaps
}

/// Held while something changes that all trees share. Half of a change would be durable with the next flush, of whichever
/// tree it is: a panic ends the process.
pub(super) struct Whole;

impl Drop for Whole {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("an update of the store's index panicked partway through; aborting the process");
            std::process::abort();
        }
    }
}
