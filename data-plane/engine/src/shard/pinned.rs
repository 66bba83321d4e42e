//! One shard's part of a pinned snapshot (docs/internals/snapshots.md).
//!
//! A pin copies nothing. It keeps a view of the tree, the locks and the replicated time as they were between two entries. Once the
//! coordinator has said which of those locks had committed, their writes overlay the view. So no read waits for a lock.
//!
//! The shard outlives splits, merges and the removal of its replica. Garbage collection keeps the files that existed when it was
//! pinned, so its holder must bound its age.

use super::names::{NameCount, exists};
use super::read::{Page, ScanRequest, Sight};
use super::transaction::PinnedLocks;
use super::{LockInfo, Result, Shape, Shard, ShardError};
use crate::command::{Commit, LockId};
use crate::error;
use crate::rules::enforces;
use crate::transaction::CommitRecord;
use crate::tree::entry::{Entry, Place};
use crate::tree::{Caching, Entries, Found, PinnedTree, Presence, RecordMeta, Row, TreeReader};
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use undb_types::{KeyRange, LogId, Partitioning, redis_kind};

/// Concurrent openings hold the writer's lock for a moment. An apply may hold it for long, and is not waited for.
const OTHER_PINS_WITHIN: Duration = Duration::from_micros(200);
/// A shard with at most this many names leaves those that have expired out of its count.
const SCANNED_NAMES_MAX: i64 = 10_000;

/// Why a shard was not pinned.
#[derive(Debug)]
pub enum PinError {
    /// An entry is being applied.
    Busy,
    /// Its engine keeps no old versions.
    Unsupported,
    /// The shard has failed.
    Shard(ShardError),
}

/// A shard between two entries, before the fate of its locks is known.
pub struct ShardPin {
    /// It is `None` for an engine that keeps no old versions. Such a shard can still be the home of a transaction.
    tree: Option<Box<dyn PinnedTree>>,
    applied: Option<LogId>,
    now_ms: u64,
    locks: PinnedLocks,
    names: NameCount,
    may_have_expired: bool,
    /// The shard's shape, unless it still has its first one.
    pub shape: Option<Arc<Shape>>,
    /// The transactions that had committed with this shard as their home.
    pub commit_records: Vec<Arc<CommitRecord>>,
}

impl Shard {
    /// Pins the shard as it is now. It never waits for the disk.
    pub fn pin(&self) -> Result<ShardPin, PinError> {
        let inner = self.inner.try_lock_for(OTHER_PINS_WITHIN).ok_or(PinError::Busy)?;
        if let Some(why) = &inner.poisoned {
            return Err(PinError::Shard(ShardError::Poisoned(why.clone())));
        }
        Ok(ShardPin {
            tree: self.tree.pin().map_err(|error| PinError::Shard(error.into()))?,
            applied: self.tree.applied().log_id,
            now_ms: inner.state.now_ms,
            locks: self.locks.pin(),
            names: inner.names.clone(),
            may_have_expired: inner.state.timed_keys > 0 && self.first_expiry.get() <= inner.state.now_ms,
            shape: inner.shape.clone(),
            commit_records: self.commit_records(),
        })
    }

    /// Returns true if the shard has applied nothing since it was pinned, and is applying nothing.
    pub fn is_still_at(&self, pin: &ShardPin) -> bool {
        self.inner
            .try_lock_for(OTHER_PINS_WITHIN)
            .is_some_and(|_inner| self.tree.applied().log_id == pin.applied)
            || !enforces("compare_applied_index")
    }

    /// Returns true if the last entries of the shard and of the pin are from one leadership. After a read barrier, this shows that
    /// the replica has led since it was pinned, and already had every entry of the earlier leaders.
    pub fn has_leadership_of(&self, pin: &ShardPin) -> bool {
        let leadership = |id: Option<LogId>| id.map(|id| (id.term, id.leader));
        leadership(self.tree.applied().log_id) == leadership(pin.applied) || !enforces("own_term_entry")
    }

    /// Returns true if a record may have expired by `now_ms` although the replicated time does not show it yet. A leader then
    /// commits a tick before it pins. It never reads the disk.
    pub fn needs_tick_at(&self, now_ms: u64) -> bool {
        let stats = self.stats();
        stats.timed_keys > 0 && stats.now_ms < now_ms && self.first_expiry.get() <= now_ms
    }
}

impl ShardPin {
    /// Returns the prepared parts that the shard had.
    pub fn locks(&self) -> impl Iterator<Item = &LockInfo> {
        self.locks.infos()
    }

    /// Returns true if the shard's engine can keep a view.
    pub fn has_view(&self) -> bool {
        self.tree.is_some()
    }

    /// Completes the pin. `decision` returns what a lock's home, pinned at the same moment, has recorded for that part.
    pub fn resolve(self, decision: impl Fn(LockId) -> Option<Commit>) -> Result<PinnedShard, PinError> {
        let tree = self.tree.ok_or(PinError::Unsupported)?;
        let overlay = self.locks.committed_writes(decision);
        Ok(PinnedShard {
            tree,
            overlay,
            names: self.names,
            may_have_expired: self.may_have_expired,
            expiry: Arc::new(PinnedExpiry { now_ms: self.now_ms, locks: self.locks }),
        })
    }
}

/// What a committed transaction that is not finished yet does to a key.
#[derive(Clone)]
pub(super) enum CommittedWrite {
    Delete,
    Put(RecordMeta, Bytes),
    /// The value stays.
    SetMeta(RecordMeta),
}

impl CommittedWrite {
    fn over(self, stored: Option<Entry>) -> Option<Entry> {
        match self {
            Self::Delete => None,
            Self::Put(meta, value) => Some(Entry { meta, place: Place::Inline(value) }),
            Self::SetMeta(meta) => {
                stored.filter(|entry| !entry.meta.is_tombstone()).map(|entry| Entry { meta, ..entry })
            }
        }
    }
}

/// Decides which records had expired at the pinned moment.
struct PinnedExpiry {
    now_ms: u64,
    locks: PinnedLocks,
}

impl PinnedExpiry {
    /// Turns an expired record into a tombstone. A locked record does not expire, because its transaction may have seen it alive.
    fn judge(&self, (key, mut entry): Found) -> Found {
        let locked_ms = || self.locks.oldest_prepared_ms(&key).filter(|_| enforces("expiry_by_lock"));
        if entry.meta.has_expired(self.now_ms) && entry.meta.has_expired(locked_ms().unwrap_or(self.now_ms)) {
            entry.meta.presence = Presence::Expired;
        }
        (key, entry)
    }
}

/// The records of a shard at the moment of a snapshot. Its reads block.
pub struct PinnedShard {
    tree: Box<dyn PinnedTree>,
    overlay: BTreeMap<Bytes, CommittedWrite>,
    names: NameCount,
    /// The tree may have expired records that no sweep has removed yet.
    may_have_expired: bool,
    expiry: Arc<PinnedExpiry>,
}

impl PinnedShard {
    /// Returns the live records of some keys. `wants` says by its length whether a value is read.
    pub fn get_where(&self, keys: &[Bytes], mut wants: impl FnMut(u64) -> bool) -> Result<Vec<Option<Row>>> {
        let (mut rows, mut wanted, mut positions) = (Vec::with_capacity(keys.len()), Vec::new(), Vec::new());
        for key in keys {
            let found = self.find(key)?.filter(|(_, entry)| !entry.meta.is_tombstone());
            let row = found.as_ref().map(without_value);
            if let Some(found) = found.filter(|(_, entry)| wants(entry.meta.value_len.into())) {
                positions.push(rows.len());
                wanted.push(found);
            }
            rows.push(row);
        }
        for (position, value) in positions.into_iter().zip(self.values(&wanted, Caching::Keep)?) {
            if let Some(row) = &mut rows[position] {
                row.value = Some(value);
            }
        }
        Ok(rows)
    }

    /// Returns a page of live records.
    pub fn scan(&self, request: &ScanRequest) -> Result<Page> {
        let mut live = Vec::new();
        let rows = self.entries(&request.range, request.reverse)?.map(|found| {
            let found = found?;
            let row = without_value(&found);
            live.extend((!row.meta.is_tombstone()).then_some(found));
            Ok(row)
        });
        let beyond = |key| Ok(request.position_beyond(key));
        let mut page = Page::fill(request, rows, &mut Sight::timeless(), |_| {}, beyond)?;
        if !request.keys_only {
            let values = self.values(&live[..page.rows.len()], Caching::Pass)?;
            page.rows.iter_mut().zip(values).for_each(|(row, value)| row.value = Some(value));
        }
        Ok(page)
    }

    /// Returns how many records Redis clients see as keys. `range` must be that of the whole shard. In a large shard, the count
    /// includes the records that have expired and are not swept yet.
    pub fn count_names(&self, partitioning: Partitioning, range: &KeyRange) -> Result<u64> {
        let counts = |key: &[u8], entry: Option<&Entry>| {
            i64::from(exists(entry.map(|entry| entry.meta)) && redis_kind::is_name(partitioning, key))
        };
        let count_in = |entries: Entries| {
            entries
                .map(|found| found.map(|(key, entry)| counts(&key, Some(&entry))))
                .sum::<error::Result<i64>>()
        };
        let mut count = self.names.get(partitioning, || count_in(self.tree.range(range)?))?;
        if self.may_have_expired && count <= SCANNED_NAMES_MAX {
            return Ok(count_in(self.entries(range, false)?)?.unsigned_abs());
        }
        for (key, write) in &self.overlay {
            let stored = self.tree.find(key)?.map(|(_, entry)| entry);
            count += counts(key, write.clone().over(stored.clone()).as_ref()) - counts(key, stored.as_ref());
        }
        Ok(count.unsigned_abs())
    }

    /// Runs many small reads, like [`Shard::read_many`].
    pub fn read_many<T>(&self, read: impl FnOnce(&dyn TreeReader, &mut Sight) -> Result<T>) -> Result<T> {
        read(self, &mut Sight::timeless())
    }

    fn entries(&self, range: &KeyRange, reverse: bool) -> error::Result<Entries> {
        if range.is_empty() {
            return Ok(Box::new(std::iter::empty()));
        }
        let mut entries = if reverse { self.tree.range_back(range)? } else { self.tree.range(range)? };
        let end = if range.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(&range.end) };
        let writes = self.overlay.range::<Bytes, _>((Bound::Included(&range.start), end));
        let writes: Vec<_> = writes.map(|(key, write)| (key.clone(), write.clone())).collect();
        if !writes.is_empty() {
            entries = overlaid(entries, writes, reverse);
        }
        let expiry = Arc::clone(&self.expiry);
        Ok(Box::new(entries.map(move |found| found.map(|found| expiry.judge(found)))))
    }
}

impl TreeReader for PinnedShard {
    fn find(&self, key: &Bytes) -> error::Result<Option<Found>> {
        let mut entry = self.tree.find(key)?.map(|(_, entry)| entry);
        if let Some(write) = self.overlay.get(key) {
            entry = write.clone().over(entry);
        }
        Ok(entry.map(|entry| self.expiry.judge((key.clone(), entry))))
    }

    fn range(&self, range: &KeyRange) -> error::Result<Entries> {
        self.entries(range, false)
    }

    fn values(&self, found: &[Found], caching: Caching) -> error::Result<Vec<Bytes>> {
        self.tree.values(found, caching)
    }
}

fn without_value((key, entry): &Found) -> Row {
    Row { key: key.clone(), meta: entry.meta, value: None }
}

/// Merges writes, which are in ascending order, into the entries of a scan in either direction.
fn overlaid(stored: Entries, mut writes: Vec<(Bytes, CommittedWrite)>, reverse: bool) -> Entries {
    // The next write is the last element.
    if !reverse {
        writes.reverse();
    }
    let mut stored = stored.peekable();
    Box::new(std::iter::from_fn(move || {
        loop {
            let order = match (stored.peek(), writes.last()) {
                (Some(Ok((key, _))), Some((written, _))) if reverse => written.cmp(key),
                (Some(Ok((key, _))), Some((written, _))) => key.cmp(written),
                (None, Some(_)) => Ordering::Greater,
                (Some(Err(_)), _) | (_, None) => Ordering::Less,
            };
            if order == Ordering::Less {
                return stored.next();
            }
            let replaced = stored.next_if(|_| order == Ordering::Equal).and_then(Result::ok);
            let (key, write) = writes.pop()?;
            if let Some(entry) = write.over(replaced.map(|(_, entry)| entry)) {
                return Some(Ok((key, entry)));
            }
        }
    }))
}
