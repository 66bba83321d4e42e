//! One reader's way through the changes of a shard.
//!
//! Keys whose position the history covers are *followed*: the reader gets every change. The other keys are *behind*, and are
//! scanned in slices, which give the latest state of each changed key. A scanned slice is followed from then on.

use super::Tracking;
use super::history::{Recorded, Ring};
use crate::shard::{Result, Shard, ShardError};
use crate::tree::{Caching, DELETED_KEY_BYTES, Entries, Found, Row};
use bytes::Bytes;
use std::task::{Context, Poll};
use undb_types::{KeyRange, LinkRole, Partitioning, Positions, hash_key_start};
use undb_vfs::{RowYielder, yield_disk};

/// A slice ends after this many keys, even if few of them have changed.
const SLICE_KEYS: usize = 64_000;
/// A slice may exceed its bounds by this factor in order to keep the records of one hash key together.
const SLICE_STRETCH: usize = 4;
/// What a change counts for in addition to its key and value.
const ROW_BYTES: usize = 64;

/// The state of one reader.
#[derive(Debug)]
pub struct Feed {
    positions: Positions,
    generation: u64,
    /// The clock up to which the history has been read.
    followed: u64,
    /// Where the next slice begins. Slices go round the range, so that no key waits for ever.
    scan_from: Bytes,
    /// The keys that the last slice examined but did not return.
    skipped_keys: usize,
}

/// The result of one look at the history.
#[derive(Debug, Default)]
pub struct Followed {
    /// The changes of whole entries, in order. A row without a value is a change of the expiry.
    pub rows: Vec<Row>,
    /// The indexes of the rows that stand for several commands, of which only the last state was stored.
    pub skipping: Vec<usize>,
    /// The history has more for this feed.
    pub has_more: bool,
    /// Some keys need [`Shard::catch_up`].
    pub is_behind: bool,
    /// The shard's range or content has been replaced. The reader needs a new feed once it has read the rest.
    pub has_ended: bool,
}

impl Feed {
    /// Returns the reader's positions after all rows that it has been given.
    pub fn positions(&self) -> &Positions {
        &self.positions
    }

    /// Returns what the keys that the last [`Shard::catch_up`] skipped count for in a quota.
    pub fn skipped_bytes(&self) -> usize {
        self.skipped_keys * DELETED_KEY_BYTES
    }

    /// Returns the next run of neighbouring keys that are behind.
    fn next_slice(&self, ring: &Ring) -> Option<KeyRange> {
        let behind = || self.positions.spans().filter(|(range, position)| !ring.covers(range, *position));
        let first_run = |from: KeyRange| {
            let mut spans =
                behind().map(|(range, _)| range.intersect(&from)).filter(|range| !range.is_empty());
            let mut run = spans.next()?;
            for next in spans {
                if next.start != run.end {
                    break;
                }
                run.end = next.end;
            }
            Some(run)
        };
        first_run(KeyRange { start: self.scan_from.clone(), end: Bytes::new() })
            .or_else(|| first_run(KeyRange::all()))
    }
}

impl Shard {
    /// Returns the state of the change stream, or `None` if the shard does not record its changes.
    pub fn tracking(&self) -> Option<Tracking> {
        self.history.lock().tracking.filter(Tracking::is_on)
    }

    /// Returns a position that covers every change that a reader has seen, even of an entry that is still being applied.
    pub fn latest_change(&self) -> u64 {
        self.history.latest_change()
    }

    /// Returns this site's part in the table's link. Every read asks for it, so an unlinked shard takes no lock.
    pub fn link(&self) -> LinkRole {
        if !self.history.may_be_linked() {
            return LinkRole::default();
        }
        self.history.lock().tracking.unwrap_or_default().link
    }

    /// Frees the part of the history that is too old, or that other shards need room for.
    pub fn trim_history(&self, now_ms: u64) {
        self.history.trim(now_ms);
    }

    /// Begins to read changes. The replica must have applied everything that the reader has seen, as after a read barrier.
    pub fn feed(&self, positions: Positions) -> Result<Feed> {
        // The generation is read before the shape and raised after it, so a feed never pairs a new generation with an old range.
        let generation = self.history.lock().generation();
        self.shape.read(|shape| shape.serves_all(&positions.range()), || Ok(()))?;
        let tracking = self.tracking().ok_or(ShardError::NotTracked)?;
        if positions.spans().any(|(_, position)| position > tracking.clock) {
            return Err(ShardError::CursorExpired { floor: tracking.floor });
        }
        Ok(Feed { positions, generation, followed: 0, scan_from: Bytes::new(), skipped_keys: 0 })
    }

    /// Returns about `bytes_max` of the changes that the history has for a feed. It never blocks.
    pub fn follow(&self, feed: &mut Feed, bytes_max: u64) -> Followed {
        let ring = self.history.lock();
        let (end, has_ended) = (ring.end_for(feed.generation), ring.generation() != feed.generation);
        let (covered, behind): (Vec<_>, Vec<_>) =
            feed.positions.spans().partition(|(range, position)| ring.covers(range, *position));
        let lowest = covered.iter().map(|(_, position)| *position).min().unwrap_or(end);
        let first = ring.entries.partition_point(|entry| entry.stamp <= lowest);
        let (mut entries, mut bytes, mut reached) = (Vec::<Recorded>::new(), 0, end);
        for entry in ring.entries.range(first..).take_while(|entry| entry.stamp <= end) {
            if let Some(last) = entries.last().filter(|_| bytes + entry.bytes > bytes_max) {
                reached = last.stamp;
                break;
            }
            bytes += entry.bytes;
            entries.push(entry.clone());
        }
        drop(ring);
        let is_new = |row: &Row| {
            let after = covered.partition_point(|(range, _)| range.start <= row.key);
            let span = covered[..after].last();
            span.is_some_and(|(range, position)| range.contains(&row.key) && row.meta.position() > *position)
        };
        let (mut rows, mut skipping) = (Vec::new(), Vec::new());
        for entry in &entries {
            for (at, row) in entry.rows.iter().enumerate().filter(|(_, row)| is_new(row)) {
                skipping.extend(entry.skipping.binary_search(&at).is_ok().then_some(rows.len()));
                rows.push(row.clone());
            }
        }
        for (range, position) in &covered {
            feed.positions.set(range, reached.max(*position));
        }
        feed.followed = reached;
        Followed { rows, skipping, has_more: reached < end, is_behind: !behind.is_empty(), has_ended }
    }

    /// Is ready when [`Shard::follow`] has something new for a feed.
    pub fn poll_feed(&self, feed: &Feed, context: &Context<'_>) -> Poll<()> {
        let mut ring = self.history.lock();
        if ring.clock() > feed.followed || ring.generation() != feed.generation {
            return Poll::Ready(());
        }
        ring.wake_later(context.waker());
        Poll::Pending
    }

    /// Scans one slice of the keys that are behind, and returns the latest state of those that have changed. It blocks.
    pub fn catch_up(
        &self,
        feed: &mut Feed,
        partitioning: Partitioning,
        bytes_max: usize,
    ) -> Result<Vec<Row>> {
        feed.skipped_keys = 0;
        // No entry is applied under this lock, so the view, the clock and the floor belong to the same moment.
        let inner = self.inner.lock();
        let ring = self.history.lock();
        let slice = feed.next_slice(&ring).filter(|_| ring.generation() == feed.generation);
        drop(ring);
        let (Some(mut slice), Some(tracking)) = (slice, inner.state.tracking) else { return Ok(Vec::new()) };
        let is_expired = |(range, position): (KeyRange, u64)| {
            (1..tracking.floor).contains(&position) && !range.intersect(&slice).is_empty()
        };
        if feed.positions.spans().any(is_expired) {
            return Err(ShardError::CursorExpired { floor: tracking.floor });
        }
        let reader = self.tree.reader()?;
        let entries = reader.range(&slice)?;
        drop(inner);

        let (found, next, examined) = changed_in(entries, &feed.positions, partitioning, bytes_max)?;
        feed.skipped_keys = examined - found.len();
        yield_disk();
        let values = reader.values(&found, Caching::Pass)?;
        slice.end = next.unwrap_or(slice.end);
        feed.positions.set(&slice, tracking.clock);
        feed.positions.limit_spans();
        feed.scan_from = slice.end;
        let row = |((key, entry), value): (Found, Bytes)| Row { key, meta: entry.meta, value: Some(value) };
        Ok(found.into_iter().zip(values).map(row).collect())
    }
}

/// Returns the records of one slice that are newer than the reader's positions, the key at which the next slice begins, and the
/// number of keys that were examined.
fn changed_in(
    entries: Entries,
    positions: &Positions,
    partitioning: Partitioning,
    bytes_max: usize,
) -> Result<(Vec<Found>, Option<Bytes>, usize)> {
    let (mut found, mut bytes, mut last) = (Vec::new(), 0, Bytes::new());
    let (mut keys, mut yielder) = (0, RowYielder::default());
    for entry in entries {
        let (key, entry) = entry?;
        yielder.count_row(key.len());
        let exceeds =
            |factor: usize| keys > 0 && (keys >= factor * SLICE_KEYS || bytes >= factor * bytes_max);
        if exceeds(1) {
            match hash_key_start(partitioning, &key) {
                // The cut is before all sort keys, so that later records of this hash key stay in one span.
                Some(start) if !last.starts_with(start) => {
                    return Ok((found, Some(Bytes::copy_from_slice(start)), keys));
                }
                Some(_) if !exceeds(SLICE_STRETCH) => {}
                _ => return Ok((found, Some(Bytes::copy_from_slice(&key)), keys)),
            }
        }
        keys += entry.meta.deleted_keys().unwrap_or(1);
        last = key.clone();
        if positions.get(&key).is_some_and(|position| entry.meta.position() > position) {
            bytes += ROW_BYTES + key.len() + entry.meta.value_len as usize;
            found.push((key, entry));
        }
    }
    Ok((found, None, keys))
}
