//! The keys that a shard has changed lately, which tell whether a marked read may be answered (docs/internals/snapshots.md).
//!
//! A *mark* is the next value of a counter in the memory of this process. A change gets the counter's current value as its number
//! once it is written, so a mark is above the number of every change that was complete when the mark was taken.
//!
//! ## Invariants
//! - A change is announced before its write, and numbered after it. In between, it is later than every mark.
//! - Every change is either listed, or has a number that is at most the floor. Marks up to the floor are refused.
//! - A new term raises the floor. A follower may have applied a write, and been marked, before any leader showed that write.
//! - Keys are listed only while marked reads arrive. Otherwise every change raises the floor, so an idle shard accepts old marks.

use super::Shard;
use crate::rules::enforces;
use crate::tree::TreeOp;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use undb_types::KeyRange;

const KEYS_MAX: usize = 4096;
/// A change of a longer key raises the floor instead, which bounds the memory of the list.
const KEY_BYTES_MAX: usize = 1024;
/// Listing ends after this many calls of [`Shard::age_recent_changes`] without a marked read.
const UNREAD_AGES_MAX: u8 = 10;
/// After a call of [`Shard::outdated_since`], only the length of the list makes it forget keys for this many of those calls. A cache
/// must drop everything if its mark is refused.
const CACHED_AGES: u8 = 60;
/// The number of a change that is being written.
const PENDING: u64 = u64::MAX;

/// It starts at a random value, so that the marks of an earlier process are either ahead of it or below every floor.
static COUNTER: LazyLock<AtomicU64> = LazyLock::new(|| (RandomState::new().hash_one(0) >> 1).into());

/// Returns a mark for this moment, which all shards of the process understand. It is never 0.
pub fn new_mark() -> u64 {
    COUNTER.fetch_add(1, SeqCst) + 1
}

/// Its lock is a leaf lock.
pub(super) struct RecentChanges(Mutex<List>);

struct List {
    floor: u64,
    /// A change that is not listed is being written.
    has_unlisted: bool,
    /// In the order of their numbers.
    keys: VecDeque<(u64, Bytes)>,
    /// Keys are listed while this is above 0.
    ages_left: u8,
    /// The list does not age while this is above 0.
    cached_ages_left: u8,
    /// The counter at the last call of [`Shard::age_recent_changes`].
    aged_at: u64,
}

/// Numbers a change when it is dropped, which must be after the write.
#[must_use]
pub(super) struct PendingChange<'a>(&'a RecentChanges);

impl Default for RecentChanges {
    fn default() -> Self {
        let floor = COUNTER.load(SeqCst);
        Self(Mutex::new(List {
            floor,
            has_unlisted: false,
            keys: VecDeque::new(),
            ages_left: 0,
            cached_ages_left: 0,
            aged_at: floor,
        }))
    }
}

impl RecentChanges {
    /// Announces a change of these keys.
    pub fn announce(&self, ops: &[TreeOp]) -> PendingChange<'_> {
        let mut list = self.0.lock();
        if list.ages_left == 0 || ops.len() > KEYS_MAX || ops.iter().any(|op| op.key().len() > KEY_BYTES_MAX)
        {
            list.has_unlisted |= !ops.is_empty();
            return PendingChange(self);
        }
        let excess = (list.keys.len() + ops.len()).saturating_sub(KEYS_MAX);
        list.forget_first(excess);
        let number = if enforces("number_after_write") { PENDING } else { COUNTER.load(SeqCst) };
        // The keys are copied, because they share the memory of their whole entry.
        list.keys.extend(ops.iter().map(|op| (number, Bytes::copy_from_slice(op.key()))));
        PendingChange(self)
    }

    /// Announces a change after which no earlier mark is accepted.
    pub fn announce_all(&self) -> PendingChange<'_> {
        self.0.lock().has_unlisted = true;
        PendingChange(self)
    }
}

impl Drop for PendingChange<'_> {
    fn drop(&mut self) {
        let (mut list, number) = (self.0.0.lock(), COUNTER.load(SeqCst));
        if std::mem::take(&mut list.has_unlisted) {
            list.floor = number;
            list.keys.clear();
        }
        list.keys.iter_mut().rev().take_while(|(of, _)| *of == PENDING).for_each(|(of, _)| *of = number);
    }
}

impl List {
    fn forget_first(&mut self, len: usize) {
        if let Some((number, _)) = self.keys.drain(..len).next_back() {
            self.floor = self.floor.max(number);
        }
    }
}

/// The keys that a shard has changed since a mark, in ascending order.
#[derive(Debug)]
pub struct ChangedKeys(Vec<Bytes>);

impl ChangedKeys {
    /// Returns true if this key is among them.
    pub fn contains(&self, key: &Bytes) -> bool {
        self.0.binary_search(key).is_ok()
    }

    /// Returns true if any of them is in this range.
    pub fn has_any_in(&self, range: &KeyRange) -> bool {
        let first = self.0.partition_point(|key| *key < range.start);
        self.0.get(first).is_some_and(|key| range.contains(key))
    }
}

impl Shard {
    /// Returns what has changed since a mark, or `None` if that is not known. It never waits for an apply.
    ///
    /// IMPORTANT: call it after the read. The read's answer has held since the mark if it has passed none of these keys, has waited
    /// for no lock, and has met no expired record.
    pub fn changed_since(&self, mark: u64) -> Option<ChangedKeys> {
        let mut list = self.recent.0.lock();
        list.ages_left = UNREAD_AGES_MAX;
        if list.has_unlisted || mark <= list.floor || mark > COUNTER.load(SeqCst) {
            return None;
        }
        let later = list.keys.iter().rev().take_while(|(number, _)| *number >= mark);
        let mut keys: Vec<Bytes> = later.map(|(_, key)| key.clone()).collect();
        drop(list);
        keys.sort_unstable();
        Some(ChangedKeys(keys))
    }

    /// Returns the mark for the next call, and the keys whose marked read with `mark` would now be refused or wait for a lock.
    /// `None` stands for all keys. Records that expire are not considered.
    pub fn outdated_since(&self, mark: u64) -> (u64, Option<Vec<Bytes>>) {
        // IMPORTANT: the order matters. A change that the list lacks is numbered after the new mark, and a lock is released only
        // after its writes are listed.
        let next = new_mark();
        self.recent.0.lock().cached_ages_left = CACHED_AGES;
        let locked = self
            .locks
            .written_keys(KEYS_MAX)
            .map(|keys| if enforces("locks_outdate_caches") { keys } else { Vec::new() });
        let keys = self.changed_since(mark).zip(locked).map(|(changed, locked)| [changed.0, locked].concat());
        (next, keys)
    }

    /// Forgets the changes from before the previous call. The store calls it once a second while the shard has requests.
    pub fn age_recent_changes(&self) {
        let mut list = self.recent.0.lock();
        if list.cached_ages_left > 0 {
            list.cached_ages_left -= 1;
            return;
        }
        let aged_at = std::mem::replace(&mut list.aged_at, new_mark());
        let old = list.keys.partition_point(|(number, _)| *number < aged_at);
        list.forget_first(old);
        list.ages_left = list.ages_left.saturating_sub(1);
        if list.keys.is_empty() {
            list.keys = VecDeque::new();
        }
    }
}
