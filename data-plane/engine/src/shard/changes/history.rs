//! The latest changes of a shard, in memory. Every replica keeps them, so that a new leader can continue a stream.
//!
//! The history is a cache. A reader that needs more than it holds scans the index instead.

use super::Tracking;
use crate::tree::{Row, TreeOp};
use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::Waker;
use undb_types::{KeyRange, first_stamp_at};

const AGE_MS_MAX: u64 = 10 * 60 * 1000;
/// The allocations of an entry and its slot in the queue, which can be half empty.
const ENTRY_BYTES: usize = 160;
const GAPS_MAX: usize = 16;

/// The memory that the histories of all shards of a store share.
#[derive(Debug, Default)]
pub struct HistoryBudget {
    limit: AtomicU64,
    used: AtomicU64,
    /// The number of histories that hold entries.
    holders: AtomicU64,
}

impl HistoryBudget {
    /// Sets the limit. Each history adapts when it next grows or is trimmed.
    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Relaxed);
    }

    /// Returns the limit.
    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// Returns the bytes in use.
    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Large histories give way before the limit is reached, so that small ones always find room.
    fn must_shrink(&self, bytes: u64, entries: usize) -> bool {
        let (limit, used) = (self.limit(), self.used());
        let shared = limit / 4 * 3;
        used > limit || (used > shared && entries > 1 && bytes > shared / self.holders.load(Relaxed).max(1))
    }
}

/// The changes of one log entry. A row without a value is a change of the expiry.
#[derive(Clone, Debug)]
pub(crate) struct Recorded {
    pub stamp: u64,
    pub rows: Arc<[Row]>,
    /// The indexes of the rows that stand for several commands, in ascending order.
    pub skipping: Arc<[usize]>,
    pub bytes: u64,
}

impl Recorded {
    /// Copies the changes of a batch, because its values share much larger buffers. Removed tombstones are not changes.
    pub fn of(stamp: u64, ops: &[TreeOp], mut skipping: Vec<Bytes>) -> Option<Self> {
        let changes = || {
            ops.iter().filter_map(|op| match op {
                TreeOp::Put { key, meta, value, .. } => Some((key, *meta, Some(value))),
                TreeOp::SetMeta { key, meta } => Some((key, *meta, None)),
                TreeOp::Delete { .. } => None,
            })
        };
        changes().next()?;
        let len = changes().map(|(key, _, value)| key.len() + value.map_or(0, Bytes::len)).sum();
        let mut buffer = BytesMut::with_capacity(len);
        let mut copy = |bytes: &Bytes| {
            buffer.extend_from_slice(bytes);
            buffer.split().freeze()
        };
        let rows =
            changes().map(|(key, meta, value)| Row { key: copy(key), meta, value: value.map(&mut copy) });
        let rows: Arc<[Row]> = rows.collect();
        skipping.sort_unstable();
        let skipping: Arc<[usize]> = match skipping.is_empty() {
            true => Arc::default(),
            false => (0..rows.len()).filter(|at| skipping.binary_search(&rows[*at].key).is_ok()).collect(),
        };
        let bytes = (len + size_of_val(&*rows) + size_of_val(&*skipping) + ENTRY_BYTES) as u64;
        Some(Self { stamp, bytes, rows, skipping })
    }
}

/// The history of one replica. Its lock is a leaf lock.
#[derive(Debug, Default)]
pub(crate) struct History {
    ring: Mutex<Ring>,
    has_link: AtomicBool,
    /// The position of the latest change that has been written, or is about to be.
    announced: AtomicU64,
}

#[derive(Debug, Default)]
pub(super) struct Ring {
    /// The state as of the last applied entry.
    pub tracking: Option<Tracking>,
    /// Counts the changes of the shard's range or content that end a feed.
    generation: u64,
    /// The clock at the end of the previous generation, if its feeds may read up to there.
    previous_end: u64,
    pub entries: VecDeque<Recorded>,
    bytes: u64,
    /// All changes after this position are in `entries`, apart from the gaps.
    start: u64,
    /// Keys that a merge has brought, with the position of their last change before it.
    gaps: Vec<(KeyRange, u64)>,
    budget: Arc<HistoryBudget>,
    wakers: Vec<Waker>,
}

impl History {
    pub fn new(tracking: Option<Tracking>, budget: Arc<HistoryBudget>) -> Self {
        let mut ring = Ring::default();
        (ring.tracking, ring.start, ring.budget) = (tracking, tracking.map_or(0, |t| t.changed), budget);
        Self { ring: Mutex::new(ring), has_link: has_link(tracking).into(), announced: AtomicU64::new(0) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock()
    }

    /// Returns the stamp of the last published entry, or 0 if the shard has no stamps.
    pub fn clock(&self) -> u64 {
        self.lock().clock()
    }

    pub(super) fn may_be_linked(&self) -> bool {
        self.has_link.load(Acquire)
    }

    /// Copies the changes of a batch if the shard records them, and notes them in its state. `skipping` has the keys whose change
    /// stands for several commands.
    pub fn prepare(
        &self,
        tracking: &mut Option<Tracking>,
        ops: &[TreeOp],
        skipping: Vec<Bytes>,
    ) -> Option<Recorded> {
        let tracking = tracking.as_mut().filter(|tracking| tracking.is_on())?;
        let recorded = Recorded::of(tracking.clock, ops, skipping)?;
        tracking.changed = tracking.clock;
        self.announced.store(tracking.clock, Release);
        Some(recorded)
    }

    pub(super) fn latest_change(&self) -> u64 {
        self.announced.load(Acquire).max(self.lock().tracking.map_or(0, |tracking| tracking.changed))
    }

    /// Publishes an entry that has been written to the tree.
    pub fn applied(&self, tracking: Tracking, recorded: Option<Recorded>) {
        if self.lock().tracking.is_some_and(|before| before.is_on()) != tracking.is_on() {
            return self.reset(Some(tracking));
        }
        self.update(Some(tracking), |ring| {
            if let Some(recorded) = recorded {
                ring.push(recorded);
                ring.trim(0);
            }
        });
    }

    /// Ends all feeds at the current clock. The shard's new shape must already be visible to readers.
    pub fn reshaped(&self, tracking: Option<Tracking>, gap: Option<(KeyRange, u64)>) {
        self.update(tracking, |ring| {
            ring.previous_end = ring.clock();
            ring.generation += 1;
            ring.gaps.extend(gap);
            if ring.gaps.len() > GAPS_MAX {
                ring.start = ring.start.max(ring.gaps.remove(0).1);
            }
        });
    }

    /// Ends all feeds and forgets all entries, because the content has changed in a way that no entry describes.
    pub fn reset(&self, tracking: Option<Tracking>) {
        self.update(tracking, |ring| {
            ring.clear();
            ring.gaps.clear();
            ring.previous_end = 0;
            ring.generation += 1;
            ring.start = tracking.map_or(0, |tracking| tracking.changed);
        });
    }

    /// Drops the entries that are too old, or that exceed this history's share of the budget.
    pub fn trim(&self, now_ms: u64) {
        self.lock().trim(first_stamp_at(now_ms.saturating_sub(AGE_MS_MAX)));
    }

    fn update(&self, tracking: Option<Tracking>, change: impl FnOnce(&mut Ring)) {
        let mut ring = self.lock();
        change(&mut ring);
        ring.tracking = tracking;
        self.has_link.store(has_link(tracking), Release);
        let wakers = std::mem::take(&mut ring.wakers);
        drop(ring);
        wakers.into_iter().for_each(Waker::wake);
    }
}

fn has_link(tracking: Option<Tracking>) -> bool {
    tracking.is_some_and(|tracking| tracking.link.site != 0)
}

impl Ring {
    pub fn clock(&self) -> u64 {
        self.tracking.map_or(0, |tracking| tracking.clock)
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the highest position that a feed of this generation may reach.
    pub fn end_for(&self, generation: u64) -> u64 {
        match self.generation - generation {
            0 => self.clock(),
            1 => self.previous_end,
            _ => 0,
        }
    }

    /// Returns true if the entries hold every change of these keys after `position`.
    pub fn covers(&self, range: &KeyRange, position: u64) -> bool {
        let is_missing =
            |(keys, changed): &(KeyRange, u64)| position < *changed && !keys.intersect(range).is_empty();
        position >= self.start && !self.gaps.iter().any(is_missing)
    }

    /// Wakes a reader at the next applied entry.
    pub fn wake_later(&mut self, waker: &Waker) {
        if !self.wakers.iter().any(|known| known.will_wake(waker)) {
            self.wakers.push(waker.clone());
        }
    }

    fn push(&mut self, recorded: Recorded) {
        if self.entries.is_empty() {
            self.budget.holders.fetch_add(1, Relaxed);
        }
        self.bytes += recorded.bytes;
        self.budget.used.fetch_add(recorded.bytes, Relaxed);
        self.entries.push_back(recorded);
    }

    fn pop(&mut self) {
        let Some(oldest) = self.entries.pop_front() else { return };
        self.start = self.start.max(oldest.stamp);
        self.bytes -= oldest.bytes;
        self.budget.used.fetch_sub(oldest.bytes, Relaxed);
        if self.entries.is_empty() {
            self.budget.holders.fetch_sub(1, Relaxed);
        }
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit();
        }
    }

    fn trim(&mut self, oldest_kept: u64) {
        while self.entries.front().is_some_and(|oldest| {
            oldest.stamp < oldest_kept || self.budget.must_shrink(self.bytes, self.entries.len())
        }) {
            self.pop();
        }
    }

    fn clear(&mut self) {
        while !self.entries.is_empty() {
            self.pop();
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.clear();
    }
}
