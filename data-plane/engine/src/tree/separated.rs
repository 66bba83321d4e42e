//! The tree over the store's index: `separated` keeps pointers to values in it, `lsm` the values themselves.
//!
//! ```text
//! write ──▶ old entries ──▶ exact counts ──▶ memtable, with the position
//! gc ─────▶ swap: compare-and-set of pointers, on the same way
//! ```
//! ## Invariants
//! - A change is counted against the entry that it replaces: what the writer saw before a swap is looked up again.
//! - What cannot be counted changes nothing: so what the tree reflects is whole at any moment, and a flush of the index may
//!   take it along although the tree is damaged.

use super::entry::{Entry, Place, Pointer, system_key};
use super::health::Health;
use super::index::{Content, Range};
use super::ledger::{Counted, KeyChange, Ledger, check_key, fold};
use super::lookup::{self, Lookup};
use super::reader::{IndexReader, PinnedTree, TreeReader};
use super::rows::{IndexPass, IndexSnapshot, RowIter, RowOrder, system_bounds, system_rows, user_bounds};
use super::shared::Shared;
use super::split::CountAhead;
use super::value_cache::Slot;
use super::{
    Applied, EngineKind, Item, Old, RecordMeta, Row, Rows, SegmentRef, SinglePass, SystemChanges, Tree,
    TreeBatch, TreeOp, TreeSnapshot, TreeStats, Wants,
};
use crate::error::{Result, may_wait};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use undb_index::DamagedTable;
use undb_types::{GroupId, KeyRange, LogId};

/// An entry of `lsm` has its value in it, however large. One with more is not kept from the look at it until its batch.
const OLD_VALUE_BYTES_MAX: usize = 1024;

/// A tree over the store's index.
pub struct IndexTree {
    pub(super) group: GroupId,
    kind: EngineKind,
    threshold: AtomicU32,
    pub(super) shared: Arc<Shared>,
    /// Replaced by install.
    content: RwLock<Arc<Content>>,
    /// Held by whoever changes entries, also over reads from the disk. Lock rank: before those of the index.
    pub(super) writer: Mutex<Option<CountAhead>>,
    /// How often entries were changed by others than the state machine. IMPORTANT: raised under `writer`, behind the change.
    moves: AtomicU64,
    /// The manifest does not name it any more. Changed under `writer`.
    is_dropped: AtomicBool,
    pub health: Health,
}

/// A value that was copied: its pointer is to be swapped.
#[derive(Clone, Debug)]
pub struct Move {
    /// Whose value.
    pub key: Bytes,
    /// Where it was.
    pub old: Pointer,
    /// Where its copy is.
    pub new: Pointer,
}

impl IndexTree {
    /// A tree with this content.
    pub fn new(
        shared: &Arc<Shared>,
        group: GroupId,
        kind: EngineKind,
        threshold: u32,
        content: Content,
    ) -> IndexTree {
        IndexTree {
            group,
            kind,
            threshold: AtomicU32::new(threshold),
            shared: Arc::clone(shared),
            content: RwLock::new(Arc::new(content)),
            writer: Mutex::default(),
            moves: AtomicU64::new(0),
            is_dropped: AtomicBool::new(false),
            health: Health::new(group, Arc::clone(&shared.suspects)),
        }
    }

    /// Values of puts to come are kept apart from so many bytes on.
    pub fn set_threshold(&self, threshold: u32) {
        self.threshold.store(threshold, Ordering::Relaxed);
    }

    pub(crate) fn threshold(&self) -> u32 {
        match self.kind {
            EngineKind::Separated => self.threshold.load(Ordering::Relaxed),
            EngineKind::Lsm | EngineKind::Sled => u32::MAX,
        }
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.is_dropped.load(Ordering::Relaxed)
    }

    pub(super) fn content(&self) -> Arc<Content> {
        Arc::clone(&self.content.read())
    }

    /// Which content the manifest has for it.
    pub(super) fn generation(&self) -> u64 {
        self.content().generation
    }

    /// Replaces the content by one that the manifest names, and that has these counts.
    pub(super) fn switch(&self, content: Arc<Content>, ledger: &Ledger) {
        let mut ahead = self.writer.lock();
        *ahead = None;
        // IMPORTANT: not if it was only abandoned. Then the next start finds what the manifest names.
        let is_dropped = self.is_dropped.load(Ordering::Relaxed);
        content.set_doomed(is_dropped);
        if !is_dropped {
            self.shared.index.totals.add(content.generation, ledger.counts.live_bytes, &ledger.live);
            self.content().leave_totals();
        }
        let old = std::mem::replace(&mut *self.content.write(), content);
        old.set_doomed(true);
        self.moves.fetch_add(1, Ordering::Release);
    }

    pub(super) fn check_usable(&self) -> Result<()> {
        self.health.check_usable(&self.shared)
    }

    pub(crate) fn entry(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.content().get_user(key)
    }

    /// The space of keys that it shares with others since a split, and its range in that space.
    pub(crate) fn shared_range(&self) -> Option<(u64, KeyRange)> {
        self.content().share().map(|share| (share.space, share.range.clone()))
    }

    /// Counts what changes do, and changes nothing. The caller holds `writer`.
    fn count(&self, content: &Content, changes: &[KeyChange]) -> Result<Counted> {
        Counted::of(content.state(|state| state.counts), changes, |file| content.live_in(file))
            .map_err(|e| self.health.misread(e))
    }

    /// Writes counted changes with what else belongs to the same batch.
    fn apply(
        writer: &mut Option<CountAhead>,
        content: &Arc<Content>,
        changes: &[KeyChange],
        counted: &Counted,
        system: &SystemChanges,
        applied: Option<Applied>,
    ) {
        if let Some(ahead) = writer {
            ahead.follow(changes);
        }
        content.write(content.batch_of(changes), system, |state| {
            content.accept(state, counted);
            if let Some(applied) = applied {
                state.applied = applied;
            }
        });
    }

    /// Swaps pointers to copied values, each only where the old one is still current. Returns how many were.
    ///
    /// This never brings a key back: a key that was deleted or overwritten since has another entry or none.
    pub fn swap(&self, moves: &[Move]) -> Result<usize> {
        // Noted, or collection would copy the same values again and again.
        self.health.guard(|| self.swap_unguarded(moves)).map_err(|e| self.health.misread(e))
    }

    fn swap_unguarded(&self, moves: &[Move]) -> Result<usize> {
        const SWAPS_PER_LOCK: usize = 16;
        let swap = |some: &[Move]| {
            undb_vfs::yield_cpu();
            // The shard's writes wait for the lock, so what memory lacks is fetched without it.
            undb_vfs::without_waiting(|| self.swap_some(some)).unwrap_or_else(|| {
                for step in some {
                    self.entry(&step.key)?;
                    self.content().live_in(step.old.segment)?;
                }
                self.swap_some(some)
            })
        };
        moves.chunks(SWAPS_PER_LOCK).map(swap).sum()
    }

    fn swap_some(&self, moves: &[Move]) -> Result<usize> {
        self.check_usable()?;
        let mut writer = self.writer.lock();
        let content = self.content();
        let mut changes = Vec::with_capacity(moves.len());
        for step in moves {
            let Some(old) = content.get_user(&step.key)? else { continue };
            // Whatever the version: a new expiry changes that and leaves the value.
            if old.pointer() == Some(step.old) {
                let new = Entry { meta: old.meta, place: Place::At(step.new) };
                changes.push(KeyChange { key: step.key.clone(), old: Some(old), new: Some(new) });
            }
        }
        let counted = self.count(&content, &changes)?;
        Self::apply(&mut writer, &content, &changes, &counted, &SystemChanges::default(), None);
        self.moves.fetch_add(1, Ordering::Release);
        // Under the lock, or the old value could take the place of one that is written meanwhile.
        for step in moves {
            self.shared.values.cache.moved(Slot::of(self.group, &step.key), step.old, step.new);
        }
        Ok(changes.len())
    }

    /// Its live bytes in these segments. This may read the index once for each.
    pub fn live_in(&self, segments: &BTreeSet<SegmentRef>) -> Result<u64> {
        let content = self.content();
        let bytes: Result<u64> = segments.iter().map(|segment| content.live_in(*segment)).sum();
        bytes.map_err(|e| self.health.misread(e))
    }

    /// Adds its counts to a recount of the store's totals.
    pub fn add_to_recount(&self) -> Result<()> {
        let _nobody_writes = self.writer.lock();
        if !self.is_dropped() {
            let content = self.content();
            let ledger = content.ledger().map_err(|e| self.health.misread(e))?;
            self.shared.index.totals.add(content.generation, ledger.counts.live_bytes, &ledger.live);
        }
        Ok(())
    }

    /// How many of its per-file counts are in memory.
    pub fn counts_in_memory(&self) -> usize {
        self.content().counts_in_memory()
    }

    /// How many keys it has.
    pub fn keys(&self) -> u64 {
        self.content().state(|state| state.counts.keys)
    }

    /// Gives `visit` the entries whose values lie in one of these segments, in key order.
    pub fn each_in(&self, segments: &BTreeSet<SegmentRef>, visit: impl FnMut(Bytes, Entry)) -> Result<()> {
        self.scan_for(segments, visit).map_err(|e| self.health.misread(e))
    }

    fn scan_for(&self, segments: &BTreeSet<SegmentRef>, mut visit: impl FnMut(Bytes, Entry)) -> Result<()> {
        let (low, high) = user_bounds(&KeyRange::all());
        let mut pairs = self.content().range(low, high);
        // One that does not decode is an error below.
        let wants = |value: &[u8]| {
            Entry::decode(value)
                .map_or(true, |entry| entry.pointer().is_some_and(|at| segments.contains(&at.segment)))
        };
        while let Some(pair) = pairs.next_where(wants) {
            undb_vfs::yield_cpu();
            let (key, value) = pair?;
            visit(Bytes::copy_from_slice(super::rows::user_part(&key)?), Entry::decode(&value)?);
        }
        Ok(())
    }

    /// What the counts say, and what the index says: equal, or something is broken.
    pub fn recount(&self, mut visit: impl FnMut(&Bytes, &Entry)) -> Result<(Ledger, Ledger)> {
        let (kept, pairs) = {
            let _nobody_writes = self.writer.lock();
            let content = self.content();
            let (low, high) = user_bounds(&KeyRange::all());
            (content.ledger()?, content.range(low, high))
        };
        let mut counted = Ledger::default();
        for pair in pairs {
            let (key, value) = pair?;
            let key = Bytes::copy_from_slice(super::rows::user_part(&key)?);
            let entry = Entry::decode(&value)?;
            visit(&key, &entry);
            counted.record(&KeyChange { key, old: None, new: Some(entry) })?;
        }
        Ok((kept, counted))
    }

    /// Takes note if some of it cannot be read in one of these tables.
    pub fn note_damage(&self, tables: &[DamagedTable]) {
        if let Some(error) = self.content().damage_in(tables) {
            self.health.misread(error);
        }
    }

    /// No more use of this tree; its content is deleted when the last reader is gone.
    pub fn retire(&self) {
        self.health.retire();
        // A snapshot may be switched to at this moment.
        let mut ahead = self.writer.lock();
        *ahead = None;
        self.is_dropped.store(true, Ordering::Relaxed);
        self.content().leave_totals();
        self.content().set_doomed(true);
    }

    /// Without a pin: most reads are of one key, and find its value where the index says.
    fn get_one(&self, key: &[u8], wants: &mut Wants<'_>) -> Result<Option<Row>> {
        self.check_readable()?;
        let mut failed_at = None;
        loop {
            let Some(entry) = self.entry(key)? else { return Ok(None) };
            let value =
                wants(&entry.meta).then(|| self.shared.values.read(self.group, key, &entry)).transpose();
            match value {
                Ok(value) => {
                    return Ok(Some(Row { key: Bytes::copy_from_slice(key), meta: entry.meta, value }));
                }
                // Between the look-up and the read, the value may have been moved and its old file deleted.
                Err(error) if failed_at == entry.pointer() || undb_vfs::was_refused() => return Err(error),
                Err(_) => failed_at = entry.pointer(),
            }
        }
    }

    fn scan_rows(&self, range: &KeyRange, order: RowOrder, adapt: fn(Range) -> Range) -> Result<RowIter> {
        may_wait()?;
        self.check_readable()?;
        let pin = self.shared.pins.pin();
        let (low, high) = user_bounds(range);
        let pairs = adapt(self.content().range(low, high));
        Ok(RowIter::new(pairs, order, &self.shared, Some(pin.exempt_later_files())))
    }

    fn open_reader(&self) -> Result<IndexReader> {
        self.check_readable()?;
        // IMPORTANT: the pin first, or a file that the view points into may be gone.
        let pin = self.shared.pins.pin();
        let view = self.content().view();
        Ok(IndexReader { view, shared: Arc::clone(&self.shared), _pin: pin.exempt_later_files() })
    }

    fn lock_writer(&self) -> Result<MutexGuard<'_, Option<CountAhead>>> {
        self.writer.try_lock().map_or_else(|| may_wait().map(|()| self.writer.lock()), Ok)
    }

    /// What becomes of each key. The caller holds `writer`.
    fn changes(&self, content: &Content, ops: &[TreeOp], old: Vec<Old>) -> Result<Vec<KeyChange>> {
        let threshold = self.threshold();
        if old.is_empty() {
            return fold(ops, threshold, |key| content.get_user(key));
        }
        assert_eq!(old.len(), ops.len(), "a look for each operation");
        let moves = self.moves.load(Ordering::Relaxed);
        let mut changes = Vec::with_capacity(ops.len());
        for (op, old) in ops.iter().zip(old) {
            check_key(op.key())?;
            let keeps_value = matches!(op, TreeOp::SetMeta { .. });
            // A swap makes no key, and leaves values alone that are in the index.
            let is_enough = old.entry.as_ref().is_none_or(|entry| match entry.place {
                Place::At(_) => old.moves == moves,
                Place::Inline(_) => entry.is_whole() || !keeps_value,
            });
            let entry = if is_enough { old.entry } else { content.get_user(op.key())? };
            changes.push(KeyChange::of(op, entry, threshold));
        }
        Ok(changes)
    }

    /// Tells the cache of values.
    fn note_overwritten(&self, changes: &[KeyChange], ops: &[TreeOp]) {
        let mut written = None;
        for KeyChange { key, old, new } in changes {
            let [from, to] = [old, new].map(|entry| entry.as_ref().and_then(Entry::pointer));
            if from.is_none() || from == to {
                continue;
            }
            self.shared.values.cache.overwritten(Slot::of(self.group, key), new.as_ref(), |at| {
                written.get_or_insert_with(|| values_in_log(ops)).remove(&(at.segment.id, at.offset))
            });
        }
    }

    fn check_readable(&self) -> Result<()> {
        self.health.check_readable()
    }
}

fn values_in_log(ops: &[TreeOp]) -> BTreeMap<(u64, u64), Bytes> {
    let value = |op: &TreeOp| match op {
        TreeOp::Put { value, at, .. } => at.map(|at| ((at.segment, at.offset), value.clone())),
        TreeOp::SetMeta { .. } | TreeOp::Delete { .. } => None,
    };
    ops.iter().filter_map(value).collect()
}

impl Tree for IndexTree {
    fn applied(&self) -> Applied {
        self.content().state(|state| state.applied.clone())
    }

    fn durable(&self) -> Option<LogId> {
        self.content().durable()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Row>> {
        self.get_one(key, &mut |_| true)
    }

    fn get_all(&self, keys: &[Bytes], wants: &mut Wants<'_>) -> Result<Vec<Option<Row>>> {
        if let [key] = keys {
            return Ok(vec![self.get_one(key, wants)?]);
        }
        let found = self.look_up(keys, wants)?;
        if found.is_complete() {
            return Ok(found.rows);
        }
        self.read_values(vec![found]).pop().expect("one result for each lookup")
    }

    fn look_up(&self, keys: &[Bytes], wants: &mut Wants<'_>) -> Result<Lookup> {
        lookup::look_up(self, keys, wants)
    }

    fn read_values(&self, lookups: Vec<Lookup>) -> Vec<Result<Vec<Option<Row>>>> {
        lookup::read_values(self, lookups)
    }

    fn meta(&self, key: &[u8]) -> Result<Option<RecordMeta>> {
        self.check_readable()?;
        Ok(self.entry(key)?.map(|entry| entry.meta))
    }

    fn look(&self, key: &[u8]) -> Result<Old> {
        self.check_readable()?;
        let moves = self.moves.load(Ordering::Acquire);
        let mut entry = self.entry(key)?;
        if let Some(Entry { place: Place::Inline(value), .. }) = &mut entry
            && value.len() > OLD_VALUE_BYTES_MAX
        {
            *value = Bytes::new();
        }
        Ok(Old { entry, moves })
    }

    fn value_of(&self, key: &[u8], old: &Old) -> Result<Option<Bytes>> {
        let whole = old.entry.as_ref().filter(|entry| entry.is_whole());
        match whole.map(|entry| self.shared.values.read(self.group, key, entry)) {
            Some(Ok(value)) => Ok(Some(value)),
            // It may have been moved since the look.
            Some(Err(_)) | None => Ok(self.get(key)?.and_then(|row| row.value)),
        }
    }

    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Result<Rows<'static>> {
        Ok(Box::new(self.scan_rows(range, RowOrder { reverse, keys_only, expected: None }, |pairs| pairs)?))
    }

    fn scan_once(&self, range: &KeyRange, keys_only: bool) -> Result<Box<dyn SinglePass>> {
        let order = RowOrder { reverse: false, keys_only, expected: None };
        Ok(Box::new(IndexPass(self.scan_rows(range, order, |pairs| pairs)?)))
    }

    fn reader(&self) -> Result<Box<dyn TreeReader + '_>> {
        Ok(Box::new(self.open_reader()?))
    }

    fn pin(&self) -> Result<Option<Box<dyn PinnedTree>>> {
        let reader = self.open_reader()?;
        reader._pin.count_as_snapshot();
        Ok(Some(Box::new(reader)))
    }

    fn scan_with_markers(&self, range: &KeyRange, order: RowOrder) -> Result<Rows<'static>> {
        Ok(Box::new(self.scan_rows(range, order, Range::with_markers)?))
    }

    fn system(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.check_readable()?;
        let content = self.content();
        content.write_system();
        Ok(content.get(&system_key(key))?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan_system(
        &self,
        prefix: &[u8],
        start_after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.check_readable()?;
        may_wait()?;
        let (content, (low, high)) = (self.content(), system_bounds(prefix, start_after));
        content.write_system();
        system_rows(content.range(low, high), limit)
    }

    fn write(&self, batch: TreeBatch) -> Result<()> {
        self.check_usable()?;
        self.shared.help_out()?;
        batch.system.iter().try_for_each(|(key, _)| check_key(key))?;
        let mut writer = self.lock_writer()?;
        let content = self.content();
        let changes = self.changes(&content, &batch.ops, batch.old)?;
        let counted = self.count(&content, &changes)?;
        self.note_overwritten(&changes, &batch.ops);
        Self::apply(&mut writer, &content, &changes, &counted, &batch.system, Some(batch.applied));
        Ok(())
    }

    fn flush(&self) -> Result<Option<LogId>> {
        self.check_usable()?;
        let content = self.content();
        let batches = content.batches();
        if !content.has_durable(batches) {
            self.shared.flush_if(|| !content.has_durable(batches))?;
        }
        Ok(content.durable())
    }

    fn snapshot(&self) -> Result<Arc<dyn TreeSnapshot>> {
        let pin = self.shared.pins.pin();
        let (view, applied) = self.content().durable_view();
        // IMPORTANT: behind it. After a flush that failed half way, position and view may not belong together.
        self.check_usable()?;
        let _pin = pin.exempt_later_files();
        Ok(Arc::new(IndexSnapshot { applied, view, shared: Arc::clone(&self.shared), _pin }))
    }

    fn install(&self, applied: Applied, items: &mut dyn Iterator<Item = Result<Item>>) -> Result<()> {
        super::install::install(self, applied, items)
    }

    fn expect_split(&self, at: Option<&Bytes>) -> Result<()> {
        super::split::count_ahead(self, at)
    }

    fn split(&self, split: super::Split<'_>) -> Result<()> {
        super::split::in_place(self, split)
    }

    fn stats(&self) -> TreeStats {
        let counts = self.content().state(|state| state.counts);
        TreeStats { keys: counts.keys, live_bytes: counts.live_bytes }
    }

    fn live_by_segment(&self) -> Result<BTreeMap<SegmentRef, u64>> {
        may_wait()?;
        let _nobody_writes = self.writer.lock();
        self.content().ledger().map(|ledger| ledger.live).map_err(|e| self.health.misread(e))
    }
}
