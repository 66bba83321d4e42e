//! What one tree has in the store's index: a range of its keys, and what that reflects.

use super::counts::RecentCounts;
use super::share::{Holding, Share};
use super::store::{StoreIndex, Whole};
use crate::error::{EngineError, Result};
use crate::tree::deleted::marker_entry;
use crate::tree::entry::{APPLIED_KEY, Counts, Entry, LOST_KEY, SHARE_KEY, SYSTEM_PREFIX, USER_PREFIX};
use crate::tree::entry::{decode_applied, decode_live, encode_applied, live_key};
use crate::tree::ledger::{Counted, KeyChange, Ledger, LiveBytes};
use crate::tree::{Applied, SegmentRef, SystemChanges};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use undb_index::{Batch, DamagedTable};
use undb_types::{GroupId, KeyRange, LogId};

pub use undb_index::Pair;

/// System records that wait with one content, as a memtable counts them: some 1,100 request ids, for which all writers of the
/// store wait less than a millisecond.
const SYSTEM_BYTES_MAX: u64 = 256 << 10;

/// On the stack, unless it is long.
type IndexKey = smallvec::SmallVec<u8, 128>;

/// Changes of a content on their way into the index.
#[derive(Default)]
pub struct Changes {
    batch: Batch,
    /// Of their keys and values.
    pub(super) bytes: u64,
}

impl Changes {
    pub(super) fn add(&mut self, key: &[&[u8]], value: Option<&[&[u8]]>) {
        self.bytes += key.iter().chain(value.unwrap_or_default()).map(|part| part.len() as u64).sum::<u64>();
        self.batch.change(key, value);
    }
}

/// What stands before the keys of a content: the fewer bytes the smaller its number is, in the order of the numbers.
pub(super) fn prefix(generation: u64) -> Vec<u8> {
    let bytes = generation.to_be_bytes();
    let skipped = generation.leading_zeros() as usize / 8;
    [&[(bytes.len() - skipped) as u8][..], &bytes[skipped..]].concat()
}

/// The content of a tree: replaced as a whole when a snapshot is installed.
pub struct Content {
    /// Whose log its position is of.
    group: GroupId,
    /// No other content ever has the same.
    pub generation: u64,
    prefix: Vec<u8>,
    /// None: it has all keys behind its own number. Changes together with `state`. Leaf lock.
    share: RwLock<Option<Arc<Share>>>,
    store: Arc<StoreIndex>,
    state: Mutex<State>,
    durable: Mutex<Durable>,
    /// The manifest does not name it: it is deleted when the last reader is gone.
    is_doomed: AtomicBool,
}

/// What a content reflects. Changes together with it.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// The position in the log.
    pub applied: Applied,
    /// Exact counts.
    pub counts: Counts,
    /// Some of its live bytes by file; the index has the others.
    live: RecentCounts,
    /// Newer than what the index has.
    system: SystemChanges,
    /// How often some of them have gone there.
    system_writes: u64,
    /// So many batches came to this.
    batches: u64,
    /// The next flush knows of it.
    is_noted: bool,
}

/// What a crash would leave.
#[derive(Clone, Debug, Default)]
struct Durable {
    applied: Applied,
    share: Option<Arc<Share>>,
    batches: u64,
}

/// What a sealed memtable says of a content.
pub struct Reflected {
    /// Gone when nobody uses it any more.
    content: Weak<Content>,
    group: GroupId,
    applied: Applied,
    share: Option<Arc<Share>>,
    batches: u64,
}

impl Reflected {
    /// Up to where the log must be durable before this may be.
    pub fn position(&self) -> (GroupId, Option<LogId>) {
        (self.group, self.applied.log_id)
    }

    /// It is durable now.
    pub fn settle(self) {
        let Some(content) = self.content.upgrade() else { return };
        let mut durable = content.durable.lock();
        (durable.applied, durable.share, durable.batches) = (self.applied, self.share, self.batches);
    }
}

impl Content {
    /// A new one, with nothing in it.
    pub fn new(store: &Arc<StoreIndex>, group: GroupId, generation: u64) -> Content {
        store.register(generation);
        Content {
            group,
            generation,
            prefix: prefix(generation),
            share: RwLock::default(),
            store: Arc::clone(store),
            state: Mutex::default(),
            durable: Mutex::default(),
            is_doomed: AtomicBool::new(false),
        }
    }

    /// The content of a new tree, which is counted in the store's totals from the beginning.
    pub fn create(store: &Arc<StoreIndex>, group: GroupId, generation: u64) -> Content {
        store.totals.add(generation, 0, &LiveBytes::new());
        Content::new(store, group, generation)
    }

    /// One that the manifest names, as the last flush left it.
    pub fn open(store: &Arc<StoreIndex>, group: GroupId, generation: u64) -> Result<Content> {
        let content = Content::new(store, group, generation);
        if let Some(why) = content.get(&LOST_KEY)? {
            return Err(EngineError::corrupt(format!("tree of {group}"), String::from_utf8_lossy(&why)));
        }
        let share = store.share_of(group, generation)?;
        *content.share.write() = share.clone();
        let record = content.get(&APPLIED_KEY)?.map(|bytes| decode_applied(&bytes)).transpose()?;
        let (applied, counts) = record.unwrap_or_default();
        if !store.totals.resume(generation, counts.live_bytes) {
            store.totals.add(generation, counts.live_bytes, &store.stored_live(generation)?);
        }
        *content.durable.lock() = Durable { applied: applied.clone(), share, batches: 0 };
        let live = RecentCounts::up_to(store.totals.newest());
        *content.state.lock() = State { applied, counts, live, ..State::default() };
        Ok(content)
    }

    /// Why some of it cannot be read in one of these tables, if so.
    pub fn damage_in(&self, tables: &[DamagedTable]) -> Option<EngineError> {
        let spans = self.share().map_or(Holding::Whole, Holding::Shared).spans(self.generation);
        let within = |table: &DamagedTable| spans.iter().find_map(|(low, high)| table.within(low, high));
        tables.iter().find_map(within).map(EngineError::from)
    }

    /// Which keys it has and where, if it has been split or has come of a split.
    pub fn share(&self) -> Option<Arc<Share>> {
        self.share.read().clone()
    }

    /// Its keys before `at`, and the others.
    fn halves(&self, at: &Bytes) -> (Share, Share) {
        self.share().unwrap_or_else(|| Arc::new(Share::new(self.generation, KeyRange::all()))).split(at)
    }

    /// Makes its keys from `at` on those of a content that has none. `reflect` changes what both reflect, for every flush that
    /// has the one or the other.
    pub fn hand_over(
        self: &Arc<Self>,
        at: &Bytes,
        heir: &Arc<Content>,
        reflect: impl FnOnce(&mut State, &mut State),
    ) {
        let (own, heirs) = self.halves(at);
        let shares = [(self, Arc::new(own)), (heir, Arc::new(heirs))];
        let mut changes = Changes::default();
        for (content, share) in &shares {
            changes.add(&[&content.prefix, &SHARE_KEY], Some(&[&share.encode()]));
        }
        self.store.set_shares(shares.clone().map(|(content, share)| (content.generation, share)));
        self.add(changes, || {
            let (mut state, mut heirs_state) = (self.state.lock(), heir.state.lock());
            reflect(&mut state, &mut heirs_state);
            self.count_batch(&mut state);
            heir.count_batch(&mut heirs_state);
            shares.into_iter().for_each(|(content, share)| *content.share.write() = Some(share));
        });
    }

    /// Deletes its keys from `at` on, as one batch.
    pub fn delete_from(self: &Arc<Self>, at: &Bytes, reflect: impl FnOnce(&mut State)) {
        let (mut changes, (low, high)) = (Changes::default(), self.halves(at).1.span());
        changes.batch.delete_range(&low, &high);
        self.write(changes, &SystemChanges::default(), reflect);
    }

    /// The caller holds the index's writer.
    fn count_batch(self: &Arc<Self>, state: &mut State) {
        state.batches += 1;
        if !std::mem::replace(&mut state.is_noted, true) {
            self.store.note_changed(self);
        }
    }

    /// Whether it is deleted when nobody reads it any more.
    pub fn set_doomed(&self, is_doomed: bool) {
        self.is_doomed.store(is_doomed, Ordering::Release);
    }

    /// What it reflects now.
    pub fn state<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.state.lock())
    }

    /// What would be applied after a crash now.
    pub fn durable(&self) -> Option<LogId> {
        self.durable.lock().applied.log_id
    }

    /// Its live bytes in a file. This may read the index.
    pub fn live_in(&self, file: SegmentRef) -> Result<u64> {
        if let Some(bytes) = self.state(|state| state.live.get(file)) {
            return Ok(bytes);
        }
        self.store.count_reads.fetch_add(1, Ordering::Relaxed);
        self.store.index.get_with(&self.key(&live_key(file)), decode_live)?.unwrap_or(Ok(0))
    }

    /// Reads all its counts. The caller holds the writer lock of its tree.
    pub fn ledger(&self) -> Result<Ledger> {
        // IMPORTANT: memory first. A flush may move counts from there into the index meanwhile.
        let (counts, recent) = self.state(|state| (state.counts, state.live.clone()));
        let mut live = self.store.stored_live(self.generation)?;
        recent.apply_to(&mut live);
        Ok(Ledger { counts, live })
    }

    /// Takes over the counts of a batch. To be called with the state that `write`, `hand_over` or `delete_from` passes on.
    pub fn accept(&self, state: &mut State, counted: &Counted) {
        state.counts = counted.counts;
        counted.live.iter().for_each(|(file, change)| state.live.set(*file, change.after));
        self.store.totals.follow(self.generation, counted);
    }

    /// Takes it out of the store's totals, once the manifest no longer names it. The caller holds the writer lock of its tree.
    pub fn leave_totals(&self) {
        self.store.leave_totals(self.generation, || self.ledger().map(|ledger| ledger.live));
    }

    /// How many of its per-file counts are in memory.
    pub fn counts_in_memory(&self) -> usize {
        self.state(|state| state.live.in_memory())
    }

    /// Frees the counts that `reflect` has written. IMPORTANT: only once that batch is in the index.
    pub(super) fn evict_counts(&self) {
        self.state.lock().live.evict();
    }

    /// How many batches there were.
    pub fn batches(&self) -> u64 {
        self.state.lock().batches
    }

    /// True when so many batches survive a crash.
    pub fn has_durable(&self, batches: u64) -> bool {
        self.durable.lock().batches >= batches
    }

    /// The new entries of some keys.
    pub fn batch_of(&self, keys: &[KeyChange]) -> Changes {
        const HEAD_BYTES: usize = 64;
        let mut changes = Changes { batch: Batch::with_capacity(keys.len()), bytes: 0 };
        let mut head = Vec::with_capacity(HEAD_BYTES);
        let share = self.share();
        let prefix = share.as_ref().map_or(&self.prefix[..], |share| share.prefix());
        for KeyChange { key, new, .. } in keys {
            head.clear();
            let value = new.as_ref().map(|entry| entry.encode_head(&mut head));
            let parts = value.map(|value| [&head[..], value]);
            changes.add(&[prefix, &USER_PREFIX, key], parts.as_ref().map(|parts| &parts[..]));
        }
        changes
    }

    /// Applies a batch that readers see as a whole; `reflect` changes what the content reflects, for every flush that has it.
    pub fn write(
        self: &Arc<Self>,
        changes: Changes,
        system: &SystemChanges,
        reflect: impl FnOnce(&mut State),
    ) {
        let mut waiting_bytes = 0;
        self.add(changes, || {
            let mut state = self.state.lock();
            reflect(&mut state);
            state.system.append(system);
            self.store.system_bytes.fetch_add(system.memtable_bytes(), Ordering::Relaxed);
            waiting_bytes = state.system.memtable_bytes();
            self.count_batch(&mut state);
        });
        if waiting_bytes > SYSTEM_BYTES_MAX {
            self.write_system();
        }
    }

    /// Writes into a content that nobody sees yet.
    pub fn fill(&self, changes: Changes) {
        self.add(changes, || {});
    }

    fn add(&self, changes: Changes, then: impl FnOnce()) {
        self.store.unmerged_bytes.fetch_add(changes.bytes, Ordering::Relaxed);
        let _whole = Whole;
        self.store.index.write_then(changes.batch, then);
    }

    /// Puts the system records that wait into the index, where readers find them.
    pub fn write_system(&self) {
        // Sorted and copied before the lock: a flush does this for a thousand trees in a row, and writers must get in between.
        let (system, writes) = self.state(|state| (state.system.clone(), state.system_writes));
        let mut changes = Changes::default();
        self.add_system(&mut changes, &system);
        let _whole = Whole;
        // IMPORTANT: also when none waits. Another thread may have taken them and be inserting them now.
        self.store.index.write_with(|| {
            let mut state = self.state.lock();
            if state.system_writes == writes {
                return self.system_written(&mut state, &system, changes);
            }
            // Somebody else was faster, and may have written newer ones.
            self.take_system(&mut state, Batch::default())
        });
    }

    fn add_system(&self, changes: &mut Changes, system: &SystemChanges) {
        for (key, value) in system.latest() {
            changes.add(&[&self.prefix, &SYSTEM_PREFIX, key], value.as_ref().map(std::slice::from_ref));
        }
    }

    /// Adds all that wait to a batch. The caller holds the index's writer, and writes the batch before it lets go.
    fn take_system(&self, state: &mut State, batch: Batch) -> Batch {
        let (system, mut changes) = (state.system.clone(), Changes { batch, bytes: 0 });
        self.add_system(&mut changes, &system);
        self.system_written(state, &system, changes)
    }

    /// The first of those that wait are in `changes`.
    fn system_written(&self, state: &mut State, first: &SystemChanges, changes: Changes) -> Batch {
        state.system.remove_first(first);
        state.system_writes += 1;
        self.store.system_bytes.fetch_sub(first.memtable_bytes(), Ordering::Relaxed);
        self.store.unmerged_bytes.fetch_add(changes.bytes, Ordering::Relaxed);
        changes.batch
    }

    /// Takes all out again, and says from now on why nothing is here.
    pub fn condemn(&self, why: &str) {
        let mut batch = Batch::default();
        batch.delete_range(&self.prefix, &prefix(self.generation + 1));
        batch.put(&self.key(&LOST_KEY), why.as_bytes());
        self.store.index.write(batch);
    }

    /// Writes down what it reflects. The caller holds the index's writer: nobody is in the midst of a batch.
    pub(super) fn reflect(self: &Arc<Self>, batch: &mut Batch) -> Reflected {
        let mut state = self.state.lock();
        *batch = self.take_system(&mut state, std::mem::take(batch));
        state.is_noted = false;
        state.live.write_dirty(|file, bytes| match bytes {
            0 => batch.delete(&self.key(&live_key(file))),
            _ => batch.put(&self.key(&live_key(file)), &bytes.to_le_bytes()),
        });
        batch.put(&self.key(&APPLIED_KEY), &encode_applied(&state.applied, state.counts));
        let (applied, batches) = (state.applied.clone(), state.batches);
        Reflected { content: Arc::downgrade(self), group: self.group, applied, share: self.share(), batches }
    }

    pub(super) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    fn key(&self, own: &[u8]) -> Vec<u8> {
        [&self.prefix[..], own].concat()
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.store.index.get(&self.key(key))?)
    }

    /// The entry of a user's key. Allocates only for a value that is in it.
    pub fn get_user(&self, key: &[u8]) -> Result<Option<Entry>> {
        let Some(key) = self.user_key(self.share.read().as_deref(), key) else { return Ok(None) };
        self.store.index.get_with(&key, Entry::decode)?.transpose()
    }

    /// Where a user's key lies in the index; none: it is another content's.
    fn user_key(&self, share: Option<&Share>, key: &[u8]) -> Option<IndexKey> {
        let prefix = share
            .map_or(Some(&self.prefix[..]), |share| share.range.contains(key).then(|| share.prefix()))?;
        let mut whole = IndexKey::new();
        [prefix, &USER_PREFIX, key].iter().for_each(|part| whole.extend_from_slice_copy(part));
        Some(whole)
    }

    /// The pairs between two keys as of now.
    pub fn range(self: &Arc<Self>, low: Bound<Vec<u8>>, high: Bound<Vec<u8>>) -> Range {
        self.range_in(self.share().as_deref(), (low, high), |low, high| self.store.index.range(low, high))
    }

    fn range_in(
        self: &Arc<Self>,
        share: Option<&Share>,
        (low, high): (Bound<Vec<u8>>, Bound<Vec<u8>>),
        range: impl FnOnce(Bound<&[u8]>, Bound<&[u8]>) -> undb_index::Range,
    ) -> Range {
        let is_users =
            matches!(&low, Bound::Included(key) | Bound::Excluded(key) if key.starts_with(&USER_PREFIX));
        let ((low, high), prefix_len) = match share.filter(|_| is_users) {
            Some(share) => (share.bounds(low, high), share.prefix().len()),
            None => (self.bounds(low, high), self.prefix.len()),
        };
        let pairs = range(low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
        Range { pairs, prefix_len, content: Arc::clone(self) }
    }

    /// Bounds in the store's index.
    fn bounds(&self, low: Bound<Vec<u8>>, high: Bound<Vec<u8>>) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        let low = match low {
            Bound::Unbounded => Bound::Included(self.prefix.clone()),
            low => low.map(|key| self.key(&key)),
        };
        let high = match high {
            Bound::Unbounded => Bound::Excluded(prefix(self.generation + 1)),
            high => high.map(|key| self.key(&key)),
        };
        (low, high)
    }

    /// A view as of now.
    pub fn view(self: &Arc<Self>) -> View {
        View { view: self.store.index.view(), share: self.share(), content: Arc::clone(self) }
    }

    /// A view of what a crash would leave, and what that reflects.
    ///
    /// IMPORTANT: this must not wait for a flush that is under way. A shard applies no entry while its snapshot is taken.
    pub fn durable_view(self: &Arc<Self>) -> (View, Applied) {
        let (view, Durable { applied, share, .. }) = self.store.durable_view(|| self.durable.lock().clone());
        (View { view, share, content: Arc::clone(self) }, applied)
    }

    /// Its group and durable position, if a flush would move that on.
    pub fn behind(&self) -> Option<(GroupId, Option<LogId>)> {
        let durable = self.durable();
        (durable != self.state.lock().applied.log_id).then_some((self.group, durable))
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        self.store.system_bytes.fetch_sub(self.state.get_mut().system.memtable_bytes(), Ordering::Relaxed);
        if *self.is_doomed.get_mut() {
            self.store.forget(self.generation);
        }
    }
}

/// Pairs in key order; reads from both ends.
pub struct Range {
    pairs: undb_index::Range,
    /// Of what stands before each key in the index.
    prefix_len: usize,
    /// Kept as long as it is read.
    content: Arc<Content>,
}

impl Range {
    /// Whose it is.
    pub fn group(&self) -> GroupId {
        self.content.group
    }

    /// Makes a range of user keys return [markers](crate::tree::deleted) too.
    pub fn with_markers(self) -> Range {
        Range { pairs: self.pairs.with_markers(marker_entry()), ..self }
    }

    /// The next pair whose value is wanted.
    pub fn next_where(&mut self, wants: impl Fn(&[u8]) -> bool) -> Option<Result<Pair>> {
        self.pairs.next_where(wants).map(|pair| self.own(pair))
    }

    /// Returns what `read` makes of the next key and value, which it borrows. Costs no allocation.
    pub fn next_with<T>(&mut self, read: impl FnOnce(&[u8], &[u8]) -> Result<T>) -> Option<Result<T>> {
        let found = self.pairs.next_with(|key, value| read(&key[self.prefix_len..], value))?;
        Some(found.unwrap_or_else(|error| Err(error.into())))
    }

    fn own(&self, pair: undb_index::Result<Pair>) -> Result<Pair> {
        let (key, value) = pair?;
        Ok((key.slice(self.prefix_len..), value))
    }
}

impl Iterator for Range {
    type Item = Result<Pair>;

    fn next(&mut self) -> Option<Self::Item> {
        self.pairs.next().map(|pair| self.own(pair))
    }
}

impl DoubleEndedIterator for Range {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.pairs.next_back().map(|pair| self.own(pair))
    }
}

/// A content as of one moment, until dropped.
pub struct View {
    view: undb_index::View,
    share: Option<Arc<Share>>,
    content: Arc<Content>,
}

impl View {
    /// Whose it is.
    pub fn group(&self) -> GroupId {
        self.content.group
    }

    /// The entry of a user's key as of the view.
    pub fn get_user(&self, key: &[u8]) -> Result<Option<Entry>> {
        let Some(key) = self.content.user_key(self.share.as_deref(), key) else { return Ok(None) };
        self.view.get_with(&key, Entry::decode)?.transpose()
    }

    /// The pairs between two keys as of the view.
    pub fn range(&self, low: Bound<Vec<u8>>, high: Bound<Vec<u8>>) -> Range {
        self.content.range_in(self.share.as_deref(), (low, high), |low, high| self.view.range(low, high))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_short_sort_as_their_numbers_do_and_none_begins_another() {
        let numbers = [0, 1, 2, 255, 256, 257, 65_535, 65_536, 1 << 40, u64::MAX - 1, u64::MAX];
        for pair in numbers.windows(2) {
            let (low, high) = (prefix(pair[0]), prefix(pair[1]));
            assert!(low < high && !high.starts_with(&low), "{low:?} {high:?}");
        }
        assert_eq!((prefix(7).len(), prefix(u64::MAX).len()), (2, 9));
    }
}
