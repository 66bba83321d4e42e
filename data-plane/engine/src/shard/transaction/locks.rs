//! The mirror of a shard's locks and commit records in memory.
//!
//! A reader does not stop the writer, so it must learn afterwards which locks its view had. Every acquisition and release has a
//! sequence number. A [`LockWatch`] spans the numbers from before a view was opened until after, and a released lock stays in
//! the index for as long as a watch from before its release exists.

use super::stored::{self, Lock};
use super::waiters::{LockWait, Waiters};
use super::{LockInfo, PinnedLocks, TransactionStats};
use crate::command::{AttemptId, LockHolder, LockId};
use crate::shard::Result;
use crate::transaction::CommitRecord;
use crate::tree::Tree;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use undb_types::{KeyRange, LogId};

/// The lowest bit of `Locks::summary`.
const HAS_LOCKS: u64 = 1;

#[derive(Default)]
pub(crate) struct Locks {
    /// Twice the sequence number, plus `HAS_LOCKS` unless the index is empty. It is written under `table`.
    summary: AtomicU64,
    has_transactions: AtomicBool,
    fence: AtomicU64,
    /// Rank: before the lock of `waiters`. It is never held while the tree is used.
    table: Mutex<Table>,
    waiters: Waiters,
    /// See [`Locks::retain_log`].
    retained_log: Mutex<Option<Option<LogId>>>,
}

/// What the entry that is being applied has done to the mirror, or will do once it is written.
#[derive(Default)]
pub(crate) struct LockChanges {
    acquired: Vec<LockId>,
    finished: BTreeSet<LockId>,
    recorded: Vec<AttemptId>,
    forgotten: Vec<AttemptId>,
}

impl LockChanges {
    pub fn is_empty(&self) -> bool {
        self.acquired.is_empty()
            && self.finished.is_empty()
            && self.recorded.is_empty()
            && self.forgotten.is_empty()
    }

    pub(super) fn forget(&mut self, attempt: AttemptId) {
        self.forgotten.push(attempt);
    }
}

pub(super) struct Held {
    pub lock: Lock,
    pub info: LockInfo,
    acquired: u64,
    /// It is `u64::MAX` until the lock is released.
    released: AtomicU64,
}

/// The locks by key, and then by the sequence number of their acquisition.
type KeyIndex = BTreeMap<(Bytes, u64), Arc<Held>>;

#[derive(Default)]
struct Table {
    sequence: u64,
    held: BTreeMap<LockId, Arc<Held>>,
    records: BTreeMap<AttemptId, Arc<CommitRecord>>,
    exclusive: KeyIndex,
    shared: KeyIndex,
    /// The locks that have ranges, by the sequence number of their acquisition.
    with_ranges: BTreeMap<u64, Arc<Held>>,
    /// Released locks that are still in the index, in the order of their release.
    retained: VecDeque<Arc<Held>>,
    /// How many watches began at each sequence number.
    watches: BTreeMap<u64, usize>,
    /// The locks of watches from before this sequence number are unknown, because a snapshot has replaced the tree.
    known_from: u64,
}

impl Table {
    fn acquire(&mut self, lock: Lock) {
        self.sequence += 1;
        let acquired = self.sequence;
        let held = Arc::new(Held { info: lock.info(), lock, acquired, released: u64::MAX.into() });
        let entry = |key: &Bytes| ((key.clone(), acquired), Arc::clone(&held));
        self.exclusive.extend(held.lock.writes.iter().map(|(key, _)| entry(key)));
        self.shared.extend(held.lock.shared_keys.iter().map(entry));
        if !held.lock.shared_ranges.is_empty() {
            self.with_ranges.insert(acquired, Arc::clone(&held));
        }
        self.held.insert(held.lock.id(), held);
    }

    fn release(&mut self, id: &LockId) {
        let Some(held) = self.held.remove(id) else { return };
        self.sequence += 1;
        held.released.store(self.sequence, Relaxed);
        self.retained.push_back(held);
    }

    /// Removes the released locks that no watch needs.
    fn trim(&mut self) {
        let oldest_watch = self.watches.keys().next().copied().unwrap_or(u64::MAX);
        while let Some(held) =
            self.retained.front().filter(|held| held.released.load(Relaxed) <= oldest_watch).cloned()
        {
            self.retained.pop_front();
            for (key, _) in &held.lock.writes {
                self.exclusive.remove(&(key.clone(), held.acquired));
            }
            for key in &held.lock.shared_keys {
                self.shared.remove(&(key.clone(), held.acquired));
            }
            self.with_ranges.remove(&held.acquired);
        }
    }
}

impl Locks {
    /// Returns true if no key is locked.
    pub fn is_empty(&self) -> bool {
        self.summary.load(SeqCst) & HAS_LOCKS == 0
    }

    pub fn has_transactions(&self) -> bool {
        self.has_transactions.load(SeqCst)
    }

    pub fn fence(&self) -> u64 {
        self.fence.load(SeqCst)
    }

    pub fn show_fence(&self, fence: u64) {
        self.fence.store(fence, SeqCst);
    }

    fn change(&self, change: impl FnOnce(&mut Table)) {
        let mut table = self.table.lock();
        change(&mut table);
        table.trim();
        let has_locks = !table.held.is_empty() || !table.retained.is_empty() || table.known_from == u64::MAX;
        self.summary.store(2 * table.sequence + u64::from(has_locks), SeqCst);
        self.has_transactions.store(!table.held.is_empty() || !table.records.is_empty(), SeqCst);
    }

    /// Call this before a snapshot replaces the tree. Until [`Locks::load`], every read reports an unknown lock.
    pub fn begin_load(&self) {
        self.change(|table| (table.sequence, table.known_from) = (table.sequence + 1, u64::MAX));
    }

    /// Replaces the mirror by what the tree holds.
    pub fn load(&self, tree: &dyn Tree) -> Result<()> {
        let (locks, records) = stored::load(tree)?;
        self.change(|table| {
            let watches = std::mem::take(&mut table.watches);
            *table = Table { sequence: table.sequence + 1, watches, ..Table::default() };
            locks.into_iter().for_each(|lock| table.acquire(lock));
            table.records = records.into_iter().map(|record| (record.attempt, Arc::new(record))).collect();
            table.known_from = table.sequence;
        });
        self.waiters.wake_all();
        Ok(())
    }

    pub(super) fn get(&self, id: LockId) -> Option<Arc<Held>> {
        self.table.lock().held.get(&id).cloned()
    }

    pub(super) fn of_attempt(&self, attempt: AttemptId) -> Vec<Arc<Held>> {
        let parts = LockId { attempt, part: 0 }..=LockId { attempt, part: u32::MAX };
        self.table.lock().held.range(parts).map(|(_, held)| Arc::clone(held)).collect()
    }

    pub(super) fn record(&self, attempt: AttemptId) -> Option<Arc<CommitRecord>> {
        self.table.lock().records.get(&attempt).cloned()
    }

    pub(super) fn acquire(&self, lock: Lock, changes: &mut LockChanges) {
        changes.acquired.push(lock.id());
        self.change(|table| table.acquire(lock));
    }

    /// Returns a lock that is to be released with this entry, unless it is not held or an earlier command has finished it.
    pub(super) fn finish(&self, id: LockId, changes: &mut LockChanges) -> Option<Arc<Held>> {
        self.get(id).filter(|_| changes.finished.insert(id))
    }

    /// The attempt must not have a record yet.
    pub(super) fn add_record(&self, record: CommitRecord, changes: &mut LockChanges) {
        changes.recorded.push(record.attempt);
        self.change(|table| drop(table.records.insert(record.attempt, Arc::new(record))));
    }

    /// Ends an entry. If it is written, its releases take effect. Otherwise, its additions are taken back.
    pub fn end_entry(&self, changes: LockChanges, is_written: bool) {
        let (locks, records) = match is_written {
            true => (changes.finished.into_iter().collect(), changes.forgotten),
            false => (changes.acquired, changes.recorded),
        };
        self.change(|table| {
            locks.iter().for_each(|id| table.release(id));
            records.iter().for_each(|attempt| drop(table.records.remove(attempt)));
        });
        *self.retained_log.lock() = None;
        locks.into_iter().map(Some).chain([None]).for_each(|event| self.waiters.wake(event));
    }

    /// Returns the index up to which the log may have been purged. Until the entry ends, [`Locks::durable`] stays there.
    ///
    /// IMPORTANT: garbage collection deletes a purged segment that no tree points into. So a Finish may point at the values of its
    /// Prepare only if that entry is not purged before the pointers are counted. If a crash then loses the Finish, it is applied
    /// again from the log's Prepare or from the lock record, whichever has survived.
    pub(super) fn retain_log(&self, tree: &dyn Tree) -> u64 {
        self.retained_log.lock().get_or_insert_with(|| tree.durable()).map_or(0, |id| id.index)
    }

    /// Returns the last durable entry up to which the log may be purged.
    pub fn durable(&self, tree: &dyn Tree) -> Option<LogId> {
        let retained = self.retained_log.lock();
        retained.unwrap_or_else(|| tree.durable())
    }

    /// Looks at the locks that are held now, apart from those of one attempt.
    pub(super) fn current(&self, except: Option<AttemptId>) -> LockQuery<'_> {
        let table = self.table.lock();
        LockQuery { from: table.sequence, to: u64::MAX, except, table }
    }

    /// Opens a view of the tree. Unless the view surely had no lock, it also returns a watch that tells which it had.
    /// `open` is called a second time if the shard's first lock has arrived meanwhile.
    #[inline]
    pub fn view<T>(&self, mut open: impl FnMut() -> Result<T>) -> Result<(T, Option<LockWatch<'_>>)> {
        let before = self.summary.load(SeqCst);
        if before & HAS_LOCKS == 0 {
            let view = open()?;
            if self.summary.load(SeqCst) == before {
                return Ok((view, None));
            }
        }
        let mut watch = self.watch();
        let view = open()?;
        watch.to = self.summary.load(SeqCst) / 2;
        Ok((view, Some(watch)))
    }

    fn watch(&self) -> LockWatch<'_> {
        let mut table = self.table.lock();
        let from = table.sequence;
        *table.watches.entry(from).or_default() += 1;
        LockWatch { locks: self, from, to: u64::MAX }
    }

    pub fn stats(&self) -> TransactionStats {
        if !self.has_transactions() {
            return TransactionStats::default();
        }
        let table = self.table.lock();
        let prepared_bytes = table.held.values().map(|held| held.info.bytes).sum();
        TransactionStats { locks: table.held.len(), commit_records: table.records.len(), prepared_bytes }
    }

    pub(super) fn list(&self) -> Vec<LockInfo> {
        self.table.lock().held.values().map(|held| held.info.clone()).collect()
    }

    /// Returns the keys that have an exclusive lock, or `None` if they are unknown or more than `len_max`.
    pub(in crate::shard) fn written_keys(&self, len_max: usize) -> Option<Vec<Bytes>> {
        if self.is_empty() {
            return Some(Vec::new());
        }
        let table = self.table.lock();
        let writes = table.held.values().flat_map(|held| &held.lock.writes);
        let keys: Vec<Bytes> = writes.take(len_max + 1).map(|(key, _)| key.clone()).collect();
        (table.known_from != u64::MAX && keys.len() <= len_max).then_some(keys)
    }

    pub(in crate::shard) fn pin(&self) -> PinnedLocks {
        PinnedLocks(self.table.lock().held.values().cloned().collect())
    }

    pub(super) fn records(&self) -> Vec<Arc<CommitRecord>> {
        self.table.lock().records.values().cloned().collect()
    }

    pub(super) fn oldest_receipt(&self) -> Option<u64> {
        if self.is_empty() {
            return None;
        }
        self.table.lock().held.values().map(|held| held.lock.receipt).min()
    }

    pub(super) fn released(&self, id: LockId) -> LockWait {
        let table = self.table.lock();
        self.waiters.wait(Some(id), table.held.contains_key(&id))
    }

    pub(super) fn changed(&self) -> LockWait {
        self.waiters.wait(None, true)
    }
}

/// Keeps the locks that a view had.
pub(crate) struct LockWatch<'a> {
    locks: &'a Locks,
    from: u64,
    to: u64,
}

impl LockWatch<'_> {
    /// Returns a lock that a read must wait for: an exclusive lock on one of its keys or in one of its ranges, or any lock on a
    /// record that it has found expired. The holder of a shared lock may have seen that record alive.
    pub fn blocker(&self, keys: &[Bytes], ranges: &[KeyRange], expired: &[Bytes]) -> Option<LockHolder> {
        let query = LockQuery { table: self.locks.table.lock(), from: self.from, to: self.to, except: None };
        if self.from < query.table.known_from {
            return Some(LockHolder::default());
        }
        keys.iter()
            .find_map(|key| query.exclusive_on(key))
            .or_else(|| ranges.iter().find_map(|range| query.exclusive_in(range)))
            .or_else(|| expired.iter().find_map(|key| query.any_on(key)))
    }
}

impl Drop for LockWatch<'_> {
    fn drop(&mut self) {
        self.locks.change(|table| {
            if let Some(count) = table.watches.remove(&self.from).filter(|count| *count > 1) {
                table.watches.insert(self.from, count - 1);
            }
        });
    }
}

/// Finds locks that were held at some moment between two sequence numbers. It holds the table's lock.
pub(super) struct LockQuery<'a> {
    table: MutexGuard<'a, Table>,
    from: u64,
    to: u64,
    except: Option<AttemptId>,
}

impl LockQuery<'_> {
    fn first<'h>(&self, mut locks: impl Iterator<Item = &'h Arc<Held>>) -> Option<LockHolder> {
        let counts = |held: &&Arc<Held>| {
            held.acquired <= self.to
                && held.released.load(Relaxed) > self.from
                && self.except != Some(held.lock.attempt.id)
        };
        locks.find(counts).map(|held| held.lock.holder())
    }

    fn first_on(&self, index: &KeyIndex, key: &Bytes) -> Option<LockHolder> {
        self.first(index.range((key.clone(), 0)..=(key.clone(), u64::MAX)).map(|(_, held)| held))
    }

    pub fn exclusive_on(&self, key: &Bytes) -> Option<LockHolder> {
        self.first_on(&self.table.exclusive, key)
    }

    pub fn exclusive_in(&self, range: &KeyRange) -> Option<LockHolder> {
        if range.is_empty() {
            return None;
        }
        let end =
            if range.end.is_empty() { Bound::Unbounded } else { Bound::Excluded((range.end.clone(), 0)) };
        self.first(
            self.table
                .exclusive
                .range((Bound::Included((range.start.clone(), 0)), end))
                .map(|(_, held)| held),
        )
    }

    pub fn any_on(&self, key: &Bytes) -> Option<LockHolder> {
        self.exclusive_on(key).or_else(|| self.first_on(&self.table.shared, key)).or_else(|| {
            self.first(self.table.with_ranges.values().filter(|held| held.lock.has_range_with(key)))
        })
    }
}
