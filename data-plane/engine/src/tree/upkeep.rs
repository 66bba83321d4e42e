//! Flushes and merges of the store's index: background work, and the writers' share where that does not keep up.

use super::caches::{CacheDemand, CacheSizes};
use super::index::Reflected;
use super::shared::Shared;
use crate::engine::Engine;
use crate::error::{EngineError, Result, may_wait};
use crate::options::EngineOptions;
use std::sync::atomic::Ordering;
use undb_index::FullCompaction;
use undb_vfs::{is_in_background, without_yielding};

/// Runs of the index above which writers merge. Where background work keeps up there are some ten.
const RUNS_MAX: usize = 40;

/// Steps of merging that writers pay for a full memtable, while the index writes each byte some five times in all: so runs
/// become fewer.
const STEPS_PER_MEMTABLE: u64 = 8;

impl Engine {
    /// Takes the sizes of memtable, block cache and value cache from these settings. Caches shrink at once, the memtable with the
    /// next upkeep.
    pub fn resize(&self, options: &EngineOptions) {
        self.shared.memtable_bytes.store(options.memtable_bytes, Ordering::Relaxed);
        self.shared.cache_sizes.lock().0 = CacheSizes::of(options);
        self.shared.fit_caches();
    }

    /// True when merges must not rest: reads pay for each run, and soon writers would have to merge.
    pub fn are_merges_behind(&self) -> bool {
        self.shared.index.runs() > RUNS_MAX / 2
    }

    /// Flushes the index, and begins a full compaction. That compresses the files of values, if compression is enabled and they
    /// shrink, and then merges the whole index into one run.
    pub fn begin_full_compaction(&self) -> Result<FullCompaction> {
        self.shared.flush()?;
        self.request_compression().map_or_else(|| self.begin_index_compaction(), Ok)
    }

    pub(crate) fn begin_index_compaction(&self) -> Result<FullCompaction> {
        self.shared.flush()?;
        let _merging = self.shared.index.merging.lock();
        Ok(self.shared.index.begin_full())
    }

    /// One step of that, to be taken for as long as it merges. An error ends it.
    pub fn step_full_compaction(&self, now_ms: u64) -> Result<FullCompaction> {
        if let Some(progress) = self.step_requested_compression(now_ms)? {
            return Ok(progress);
        }
        let _merging = self.shared.index.merging.lock();
        self.shared.index.step_full().map_err(|e| self.shared.poison_unless_full(e))
    }
}

impl Shared {
    /// Makes all that the trees of the index have applied durable, in one step.
    pub fn flush(&self) -> Result<()> {
        self.flush_if(|| true)
    }

    /// The same, if it is still to do when those are done who flush already.
    pub fn flush_if(&self, is_due: impl FnOnce() -> bool) -> Result<()> {
        let mut sealed = self.index.sealed.lock();
        if !is_due() {
            return Ok(());
        }
        self.index.write_system();
        self.index.rotate(&mut sealed);
        // Writers wait for a flush that falls behind. So even that of a transfer yields only as maintenance does, and that of a
        // full memtable never yields.
        let is_full = self.index.memtable_bytes() >= self.memtable_bytes.load(Ordering::Relaxed);
        let is_urgent = is_full || !is_in_background();
        let flushed =
            without_yielding(|| self.log.in_background(is_urgent, || self.flush_sealed(&mut sealed)).0);
        // Or nobody tries again: on a full disk nobody writes, before what was deleted has given its space back.
        flushed.inspect_err(|_| self.index.want_flush())
    }

    fn flush_sealed(&self, sealed: &mut Vec<Reflected>) -> Result<()> {
        // IMPORTANT: not before it is sealed. After a switch that may have happened the new content is deleted in memory, and may
        // only be deleted there: the manifest on the disk may name it.
        self.check_poison()?;
        if self.index.memtable_bytes() == 0 {
            return Ok(());
        }
        // IMPORTANT: a commit needs a quorum, not us. An index ahead of our own log would, after a crash, have applied entries
        // whose bytes its pointers cannot find.
        for reflected in sealed.iter() {
            let (group, applied) = reflected.position();
            self.log.wait_durable(group, applied)?;
        }
        let flushed = self.step("engine.flush.begin").and_then(|()| self.index.flush_sealed());
        flushed.and_then(|()| self.step("engine.flush.end")).map_err(|e| self.poison_unless_full(e))?;
        self.index.settle(sealed);
        Ok(())
    }

    fn step(&self, name: &'static str) -> Result<()> {
        self.fs.step(name).map_err(|e| EngineError::io(name, e))
    }

    fn fit_caches(&self) {
        let (set, now) = &mut *self.cache_sizes.lock();
        let demand = CacheDemand {
            index_bytes: self.index.plain_bytes(),
            value_bytes: self.values.cache.needed_bytes(),
        };
        let next = set.divide(demand, *now);
        if std::mem::replace(now, next) != next {
            self.index.caches.set_block_cache_bytes(next.block_bytes);
            self.values.cache.resize(next.value_bytes);
        }
        self.index.trim_filters();
    }

    /// Keeps memtable and caches at their sizes.
    pub fn maintain_memory(&self) -> Result<()> {
        let is_full = || self.index.memtable_bytes() >= self.memtable_bytes.load(Ordering::Relaxed);
        let is_due = || is_full() || self.index.wants_flush();
        if is_due() {
            self.flush_if(is_due)?;
        }
        self.fit_caches();
        Ok(())
    }

    /// One step of background work. True when there is more to merge.
    pub fn maintain_index(&self) -> Result<bool> {
        let _merging = self.index.merging.lock();
        self.compact(true)
    }

    /// Where background work does not keep up the writers pay, so that memory and the cost of reads stay bounded.
    pub fn help_out(&self) -> Result<()> {
        let memtable_bytes = self.memtable_bytes.load(Ordering::Relaxed);
        let is_over = || self.index.memtable_bytes() > 2 * memtable_bytes;
        if is_over() {
            may_wait()?;
            self.flush_if(is_over)?;
        }
        // IMPORTANT: by what is written, and never a whole merge at once, which may take minutes: requests wait for seconds.
        let is_due = self.index.unmerged_bytes.load(Ordering::Relaxed) >= memtable_bytes / STEPS_PER_MEMTABLE;
        if !is_due || self.index.runs() <= RUNS_MAX {
            return Ok(());
        }
        // Somebody merges already. It stays due.
        let Some(_merging) = self.index.merging.try_lock() else { return Ok(()) };
        may_wait()?;
        self.index.unmerged_bytes.store(0, Ordering::Relaxed);
        // A request waits for this step, so it does not compress.
        match self.compact(false) {
            // A write does without a merge for which there is no room.
            Ok(_) | Err(EngineError::DiskFull { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// One step. True when there may be more. The caller holds `merging`.
    fn compact(&self, may_compress: bool) -> Result<bool> {
        let compacted = self.step("engine.compact.begin").and_then(|()| self.index.compact(may_compress));
        let compacted = compacted.map_err(|e| self.poison_unless_full(e))?;
        self.step("engine.compact.end")?;
        Ok(compacted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::Manifest;
    use crate::options::EngineOptions;
    use crate::store_log::StoreLog;
    use crate::tree::index::Content;
    use crate::tree::separated::{IndexTree, Move};
    use crate::tree::{EngineKind, Origin, RecordMeta, SegmentRef, Tree, TreeBatch, TreeOp, TreeSnapshot};
    use bytes::Bytes;
    use std::path::Path;
    use std::sync::Arc;
    use undb_log::{Log, LogOffset, LogOptions};
    use undb_types::{GroupId, ReplicaId, ShardId};
    use undb_vfs::{Fs, SimFs};

    /// Trees of replicas 1 and 2 in a store whose writers merge at nearly every write.
    fn open(root: &Path) -> (Arc<Shared>, [IndexTree; 2]) {
        open_on(SimFs::new(root), root)
    }

    fn open_on(fs: SimFs, root: &Path) -> (Arc<Shared>, [IndexTree; 2]) {
        let fs: Arc<dyn Fs> = Arc::new(fs);
        let options = LogOptions { segment_bytes: 1 << 16, preallocate: false, ..LogOptions::default() };
        let log = StoreLog::new(Log::open(Arc::clone(&fs), &root.join("log"), options).expect("log"));
        let options = EngineOptions { memtable_bytes: 2 << 10, ..EngineOptions::default() };
        let shared = Shared::open(fs, root, log, options, Manifest::default()).expect("opens");
        let trees = [1, 2].map(|n| {
            let group = GroupId { shard: ShardId(n), replica: ReplicaId(n) };
            IndexTree::new(&shared, group, EngineKind::Lsm, 0, Content::create(&shared.index, group, n))
        });
        (shared, trees)
    }

    fn separated(shared: &Arc<Shared>) -> IndexTree {
        let group = GroupId { shard: ShardId(3), replica: ReplicaId(3) };
        IndexTree::new(shared, group, EngineKind::Separated, 1, Content::create(&shared.index, group, 3))
    }

    fn write(tree: &IndexTree, version: u64) {
        let (key, value) = (Bytes::from_static(b"a"), Bytes::from(vec![7u8; 500]));
        let meta = RecordMeta { version, ..RecordMeta::default() };
        let ops = vec![TreeOp::Put { key, meta, value, at: None }];
        tree.write(TreeBatch { ops, ..TreeBatch::default() }).expect("write");
    }

    #[test]
    fn a_writer_does_not_wait_for_whoever_merges_already() {
        let root = tempfile::tempdir().expect("a directory");
        let (shared, [tree, _]) = open(root.path());
        let merging = shared.index.merging.lock();
        for version in 0..=RUNS_MAX as u64 {
            write(&tree, version);
            tree.flush().expect("flush");
        }
        // One that waits would never come back.
        write(&tree, 100);
        assert!(shared.index.runs() > RUNS_MAX, "{} runs", shared.index.runs());
        drop(merging);
        write(&tree, 101);
        assert!(shared.index.runs() < RUNS_MAX, "{} runs", shared.index.runs());
    }

    #[test]
    fn neither_writers_nor_flushes_wait_for_the_apply_of_another_tree() {
        let root = tempfile::tempdir().expect("a directory");
        let (_, [slow, other]) = open(root.path());
        write(&slow, 1);
        // It looks at old entries now, on a slow disk. Whoever waited for it would never come back.
        let _applying = slow.writer.lock();
        write(&other, 1);
        other.flush().expect("flush");
        assert_eq!(slow.flush().expect("taken along"), None);
        assert_eq!((slow.stats().keys, other.stats().keys), (1, 1));
    }

    #[test]
    fn a_flush_yields_only_in_background_mode_and_only_while_the_memtable_is_not_full() {
        let root = tempfile::tempdir().expect("a directory");
        let (fs, modes) = (SimFs::new(root.path()), Arc::new(parking_lot::Mutex::new(Vec::new())));
        let (shared, [tree, _]) = open_on(fs.clone(), root.path());
        let seen = Arc::clone(&modes);
        fs.watch(move |_, path| {
            if path == Path::new("engine.flush.begin") {
                seen.lock().push(is_in_background());
            }
        });
        for (version, memtable_bytes, is_transfer) in [(1, 1 << 30, false), (2, 1 << 30, true), (3, 1, true)]
        {
            shared.memtable_bytes.store(1 << 30, Ordering::Relaxed);
            write(&tree, version);
            shared.memtable_bytes.store(memtable_bytes, Ordering::Relaxed);
            let flush = || shared.flush().expect("flush");
            if is_transfer { shared.log.run_transfer(flush) } else { flush() }
        }
        assert_eq!(*modes.lock(), [false, true, false]);
    }

    #[test]
    fn a_snapshot_does_not_wait_for_a_flush_and_has_what_was_durable_before_it() {
        let root = tempfile::tempdir().expect("a directory");
        let (shared, [tree, _]) = open(root.path());
        let version = |snapshot: &dyn TreeSnapshot| {
            let row = snapshot.rows(None).expect("rows").next().expect("one row").expect("readable");
            row.meta.version
        };
        write(&tree, 1);
        tree.flush().expect("flush");
        write(&tree, 2);
        // A snapshot that waited for this lock would never return.
        let mut sealed = shared.index.sealed.lock();
        shared.index.rotate(&mut sealed);
        shared.index.flush_sealed().expect("flush");
        let during = tree.snapshot().expect("snapshot");
        shared.index.settle(&mut sealed);
        drop(sealed);
        let after = tree.snapshot().expect("snapshot");
        assert_eq!([version(&*during), version(&*after)], [1, 2]);
    }

    #[test]
    fn a_value_that_moves_between_the_look_at_it_and_the_batch_keeps_its_new_place() {
        let root = tempfile::tempdir().expect("a directory");
        let (shared, _) = open(root.path());
        let tree = separated(&shared);
        let write = |op| tree.write(TreeBatch { ops: vec![op], ..TreeBatch::default() }).expect("write");
        let place = || tree.entry(b"a").expect("read").and_then(|entry| entry.pointer()).expect("apart");
        let at = Some(LogOffset { segment: 7, offset: 0 });
        write(TreeOp::Put { key: "a".into(), meta: RecordMeta::default(), value: "value".into(), at });
        let look = tree.look(b"a").expect("read");
        let meta = look.meta().expect("there");
        let (old, mut new) = (place(), place());
        new.segment.origin = Origin::Data;
        tree.swap(&[Move { key: "a".into(), old, new }]).expect("swap");
        let ops = vec![TreeOp::SetMeta { key: "a".into(), meta: RecordMeta { version: 1, ..meta } }];
        tree.write(TreeBatch { ops, old: vec![look], ..TreeBatch::default() }).expect("write");
        assert_eq!(place(), new);
    }

    #[test]
    fn a_file_that_a_flush_under_way_points_into_counts_as_alive_after_a_crash() {
        let root = tempfile::tempdir().expect("a directory");
        let (shared, _) = open(root.path());
        let tree = separated(&shared);
        let write = |op| tree.write(TreeBatch { ops: vec![op], ..TreeBatch::default() }).expect("write");
        let live = || {
            let segment = SegmentRef { origin: Origin::Log, id: 7 };
            let (live, held) = shared.index.totals.read();
            (live.get(&segment).copied().unwrap_or(0), held.contains(&segment))
        };
        let (key, value) = (Bytes::from_static(b"a"), Bytes::from_static(b"value"));
        let at = Some(LogOffset { segment: 7, offset: 0 });
        write(TreeOp::Put { key: key.clone(), meta: RecordMeta::default(), value, at });
        shared.index.rotate(&mut shared.index.sealed.lock());
        write(TreeOp::Delete { key });
        assert_eq!(live(), (0, true));
        // This flush has the pointer, and not its deletion.
        shared.index.flush_sealed().expect("flush");
        shared.index.settle(&mut shared.index.sealed.lock());
        assert_eq!(live(), (0, true));
        shared.index.rotate(&mut shared.index.sealed.lock());
        assert_eq!(live(), (0, true));
        shared.flush().expect("flush");
        assert_eq!(live(), (0, false));
    }
}
