//! What callers see.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use undb_vfs::Fs;

use crate::batch::Batch;
use crate::compact::FullCompaction;
use crate::error::{IndexError, Result};
use crate::ingest::Ingestion;
use crate::merge::{Merge, Reads, Source};
use crate::options::IndexOptions;
use crate::shape::{Listed, Run};
use crate::shared::{Home, IndexShared};
use crate::state::Core;
use crate::table::Compress;
use crate::view::{Range, View};

/// A table in which something cannot be read.
pub struct DamagedTable(Listed);

impl DamagedTable {
    /// Why some of what it has from `low` up to, not including, `high` cannot be read; none: all can, or there is nothing.
    /// Reads that part.
    pub fn within(&self, low: &[u8], high: &[u8]) -> Option<IndexError> {
        let run = Run::new(0, vec![self.0.clone()]);
        let read = || {
            let source = Source::run_within(&run, Reads::All { runs: 1 }, low, Some(high));
            let mut merge = Merge::forward(vec![source], low)?;
            while merge.top().is_some_and(|entry| entry.key() < high) {
                merge.advance()?;
            }
            Ok(())
        };
        read().err()
    }
}

/// The files of an index at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outline {
    /// Tables.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Those that have tables, the last level among them.
    pub runs: u64,
    /// A compaction is under way or due.
    pub is_merging: bool,
}

/// An ordered map. What was not flushed is lost with the process.
pub struct Index {
    core: Arc<Core>,
}

impl Index {
    /// Opens or creates the index in `dir`. One process at a time; whoever owns the directory above sees to it.
    pub fn open(fs: Arc<dyn Fs>, dir: &Path, shared: &IndexShared, options: IndexOptions) -> Result<Index> {
        undb_vfs::create_dir(&*fs, dir).map_err(|e| IndexError::io("create", dir, e))?;
        Index::open_in(fs, dir, shared, options)
    }

    /// The same in a directory that is there and whose name is durable: whoever opens thousands beside each other need not sync
    /// the directory above for each.
    pub fn open_in(
        fs: Arc<dyn Fs>,
        dir: &Path,
        shared: &IndexShared,
        options: IndexOptions,
    ) -> Result<Index> {
        let home = Home { fs, dir: dir.into(), shared: shared.clone() };
        Ok(Index { core: Arc::new(Core::open(home, options)?) })
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.get_with(key, Bytes::copy_from_slice)
    }

    /// What `read` makes of it, where it lies. That must be quick, and must not use this index.
    pub fn get_with<T>(&self, key: &[u8], read: impl Fn(&[u8]) -> T) -> Result<Option<T>> {
        let contents = self.core.current.load();
        // IMPORTANT: after the contents. Newer tables may lack what a reader with an older number should see.
        let number = self.core.visible.load(Ordering::Acquire);
        contents.get(key, number, read)
    }

    /// The pairs of a range as of now.
    pub fn range(&self, low: Bound<&[u8]>, high: Bound<&[u8]>) -> Range {
        Range::new(self.view(), low, high)
    }

    /// A view as of now.
    pub fn view(&self) -> View {
        View::open(&self.core)
    }

    /// A view of what a crash would leave. Waits for a flush that is under way.
    pub fn durable_view(&self) -> View {
        let _nobody_flushes = self.core.flushing.lock();
        View::of_tables(&self.core)
    }

    /// Applies a batch. Readers see nothing of it, and then all of it. Never waits for the disk: whoever writes looks at
    /// [`memtable_bytes`](Index::memtable_bytes) and flushes in time.
    pub fn write(&self, batch: Batch) {
        self.write_with(|| batch);
    }

    /// The same with a batch that is made while nobody else writes or seals: what `batch` changes belongs to it. It must be
    /// quick, and must not write here.
    pub fn write_with(&self, batch: impl FnOnce() -> Batch) {
        self.core.write(batch, || {});
    }

    /// Applies a batch, and runs `then` before anybody else writes or seals, under the same rules.
    pub fn write_then(&self, batch: Batch, then: impl FnOnce()) {
        self.core.write(|| batch, then);
    }

    /// Removes all keys from `low` up to, not including, `high`: one record. Tables that are covered as a whole go without
    /// being read.
    pub fn delete_range(&self, low: &[u8], high: &[u8]) {
        let mut batch = Batch::default();
        batch.delete_range(low, high);
        self.write(batch);
    }

    /// The number of the last batch. Each batch that is not empty takes the next number. Just after [`open`](Index::open), this
    /// is the last batch that was flushed.
    pub fn last_batch(&self) -> u64 {
        self.core.visible.load(Ordering::Acquire)
    }

    /// Begins to write sorted pairs from `low` up to, not including, `high` directly as tables. Nobody else may change that
    /// range until the ingestion ends.
    ///
    /// Returns `None` if the range has entries (even deleted ones) or an unflushed range delete, or if it cannot be read. The
    /// caller then has to [`write`](Index::write) the pairs.
    pub fn ingest(&self, low: &[u8], high: &[u8]) -> Option<Ingestion<'_>> {
        Ingestion::begin(&self.core, low, high)
    }

    /// Memory of what was written and is not durable.
    pub fn memtable_bytes(&self) -> u64 {
        self.core.current.load().memtables().map(|memtable| memtable.bytes()).sum()
    }

    /// Seals what was written; the next flush makes it durable. False: there is nothing.
    pub fn rotate(&self) -> bool {
        self.rotate_with(Batch::default)
    }

    /// The same, with a last batch, made while nobody writes: it can say what the others have come to.
    pub fn rotate_with(&self, last: impl FnOnce() -> Batch) -> bool {
        self.core.rotate(last)
    }

    /// Makes all that is sealed durable in one step. After an error it is still in memory, and the next flush tries again.
    pub fn flush_sealed(&self) -> Result<()> {
        self.core.flush_sealed()
    }

    /// One step of compaction: writes some 64 MiB, and reads four times that at most. False: there was nothing to do.
    /// Runs beside writers, readers and flushes.
    pub fn compact(&self) -> Result<bool> {
        self.core.compact(Compress::LargeEntries)
    }

    /// The same without compression, for callers that make a request wait.
    pub fn compact_uncompressed(&self) -> Result<bool> {
        self.core.compact(Compress::Nothing)
    }

    /// Drops the whole filters of the oldest tables as far as their budget requires. Call it regularly, and after the block cache
    /// has shrunk. It reads no file.
    pub fn trim_filters(&self) {
        self.core.trim_filters();
    }

    /// Reads the newest table that lacks its whole filter, as all do after [`open`](Index::open), and builds the filter. Returns
    /// false if there is nothing to do for now. Nobody waits for it, and a table that cannot be read stays without a filter.
    pub fn restore_filter(&self) -> bool {
        self.core.trim_filters().is_some_and(|table| table.restore_whole_filter())
    }

    /// How many deleted keys the scans [with markers](Range::with_markers) have skipped since the index was opened. Each marker
    /// counts the keys that it stands for.
    pub fn skipped_keys(&self) -> u64 {
        self.core.skipped.lock().total
    }

    /// Returns true if those scans have skipped enough deleted keys in one range for [`compact_skipped`](Index::compact_skipped).
    pub fn has_skipped_range(&self) -> bool {
        self.core.skipped.lock().worst().is_some()
    }

    /// Removes the flushed deleted keys of that range, or of its beginning if the range is large. It merges as much as a step of
    /// [`compact`](Index::compact), and also copies up to two tables of each run. Returns false if there is no such range.
    pub fn compact_skipped(&self) -> Result<bool> {
        self.core.compact_skipped()
    }

    /// From now on compactions may write compressed tables, which builds below level 3 cannot read.
    pub fn enable_compression(&self) {
        self.core.compresses.store(true, Ordering::Relaxed);
    }

    /// True after [`enable_compression`](Index::enable_compression).
    pub fn compresses(&self) -> bool {
        self.core.compresses.load(Ordering::Relaxed)
    }

    /// All tables that exist now have a lower id.
    pub fn next_table_id(&self) -> u64 {
        self.core.next_table.load(Ordering::Relaxed)
    }

    /// Examines one uncompressed table whose id is below `below`, and rewrites it if a sample shrinks enough. Returns false if
    /// there is no such table.
    pub fn compress_table(&self, below: u64) -> Result<bool> {
        let _compacting = self.core.compacting.lock();
        self.core.compress_next(below)
    }

    /// Begins to merge all that is flushed into one run. The caller takes [`step_full`](Index::step_full) for as long as it is
    /// told that this merges; [`compact`](Index::compact) looks after what is flushed meanwhile. Closing the index ends it.
    pub fn begin_full(&self) -> FullCompaction {
        self.core.begin_full()
    }

    /// One step of that, as large as one of `compact`. An error ends it.
    pub fn step_full(&self) -> Result<FullCompaction> {
        self.core.step_full()
    }

    /// The tables in which something was found that cannot be read, since this was asked last. Reads of what is whole go on,
    /// and so do compactions, past them. They go when all that they have is deleted with its ranges.
    pub fn take_damaged(&self) -> Vec<DamagedTable> {
        self.core.take_damaged().into_iter().map(DamagedTable).collect()
    }

    /// Runs above the last level. A read may have to look into each of them.
    pub fn runs(&self) -> usize {
        self.core.current.load().shape.runs.len()
    }

    /// What its files are like. Never waits.
    pub fn outline(&self) -> Outline {
        let shape = Arc::clone(&self.core.current.load().shape);
        Outline {
            files: shape.tables().count() as u64,
            bytes: shape.bytes(),
            runs: shape.all().filter(|run| !run.tables.is_empty()).count() as u64,
            is_merging: self.core.is_merging(&shape),
        }
    }

    /// The bytes that its tables would have without compression, and so would take in the block cache.
    pub fn plain_bytes(&self) -> u64 {
        self.core.current.load().shape.all().map(Run::plain_bytes).sum()
    }

    /// Bytes of the index's files.
    pub fn disk_bytes(&self) -> u64 {
        self.core.disk_bytes()
    }
}
