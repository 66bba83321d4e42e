//! Holds the changes of another site in memory until they lead to a consistent state. It does no I/O.
//!
//! - Changes wait for the next boundary of their stream, so a catch-up that never ends has no effect.
//! - The transactions of a graph span shards, so its changes are cut at one time on all shards.
//! - A write that a third site relays waits until it has also arrived from its writer, together with the rest of its transaction.

use crate::records::bytes_of;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use undb_proto::v1::SiteRecord;
use undb_sdk::ChangeCursor;
use undb_types::first_stamp_at;

/// The memory that the streams of a process share.
#[derive(Debug, Default)]
pub(crate) struct StagingBudget {
    limit: u64,
    used: AtomicU64,
    streams: AtomicU64,
}

impl StagingBudget {
    pub fn new(limit: u64) -> Self {
        Self { limit, ..Self::default() }
    }
}

/// A point in another site's changes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Reached {
    pub cursor: ChangeCursor,
    pub watermark_ms: u64,
}

/// Changes that are written together.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub records: Vec<SiteRecord>,
    /// The progress after them.
    pub reached: Option<Reached>,
    /// The table is consistent after them.
    pub is_complete: bool,
    /// Only records with the same position belong together.
    pub is_divisible: bool,
}

pub(crate) struct Staging {
    budget: Arc<StagingBudget>,
    records: Vec<SiteRecord>,
    bytes: u64,
    /// The latest cursor, from which an interrupted stream continues.
    read: Option<Reached>,
    /// The latest boundary, and the number of records before it.
    boundary: Option<(usize, Reached)>,
    /// The latest cursor was no boundary.
    is_behind: bool,
    /// Some records have come from a catch-up.
    has_catch_up: bool,
    /// The highest position of any record that has waited since the stage was last empty.
    newest: u64,
    /// A cut must come after this position, because earlier states were skipped or have been overwritten.
    cut_after: u64,
    /// Watermarks, each with the highest position that had arrived by then.
    watermarks: VecDeque<(u64, u64)>,
}

impl Staging {
    pub fn new(budget: Arc<StagingBudget>) -> Self {
        budget.streams.fetch_add(1, Relaxed);
        Self {
            budget,
            records: Vec::new(),
            bytes: 0,
            read: None,
            boundary: None,
            is_behind: true,
            has_catch_up: true,
            newest: 0,
            cut_after: 0,
            watermarks: VecDeque::new(),
        }
    }

    /// Adds one response.
    pub fn push(
        &mut self,
        records: Vec<SiteRecord>,
        reached: Option<Reached>,
        is_boundary: bool,
        scanned_to: u64,
    ) {
        self.resize(self.bytes + size_of_all(&records));
        self.newest = records.iter().map(|record| record.position).fold(self.newest, u64::max);
        self.records.extend(records);
        if reached.is_some() {
            (self.read, self.is_behind) = (reached, !is_boundary);
        }
        self.has_catch_up |= self.is_behind
            || self.records.last().is_some_and(|last| last.position <= scanned_to)
            || scanned_to > self.cut_after;
        self.cut_after = self.cut_after.max(scanned_to);
        if let Some(read) = self.read.as_ref().filter(|_| is_boundary) {
            if self.watermarks.back().is_none_or(|(last_ms, _)| *last_ms < read.watermark_ms) {
                self.watermarks.push_back((read.watermark_ms, self.newest));
            }
            self.boundary = Some((self.records.len(), read.clone()));
        }
    }

    pub fn read(&self) -> Option<&Reached> {
        self.read.as_ref()
    }

    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Returns the records before the latest boundary and its progress, unless all of that has been taken.
    pub fn at_boundary(&self) -> Option<(&[SiteRecord], &Reached)> {
        self.boundary.as_ref().map(|(len, reached)| (&self.records[..*len], reached))
    }

    /// Returns true if the budget is exceeded, and this stream uses more than an equal share of it.
    pub fn is_full(&self) -> bool {
        let StagingBudget { limit, used, streams } = &*self.budget;
        used.load(Relaxed) > *limit && self.bytes > limit / streams.load(Relaxed).max(1)
    }

    /// Takes the changes up to the latest boundary, apart from those that `must_wait`. With `cuts`, it takes only those from
    /// before the watermark.
    pub fn take_complete(&mut self, cuts: bool, must_wait: impl Fn(&SiteRecord) -> bool) -> Option<Group> {
        let (len, reached) = self.boundary.as_ref()?;
        let cut = if cuts { first_stamp_at(reached.watermark_ms) } else { u64::MAX };
        if cut <= self.cut_after {
            return None;
        }
        let (len, mut reached) = (*len, reached.clone());
        let is_ready = |record: &mut SiteRecord| committed_at(record) < cut && !must_wait(record);
        let records: Vec<SiteRecord> = self.records.extract_if(..len, is_ready).collect();
        let waiting = &self.records[..len - records.len()];
        self.boundary = (!waiting.is_empty()).then(|| (waiting.len(), reached.clone()));
        if let Some(first) = waiting.iter().map(|record| record.position).min() {
            let ahead: Vec<_> =
                reached.cursor.positions().spans().filter(|(_, position)| *position >= first).collect();
            ahead.iter().for_each(|(range, _)| reached.cursor.rewind(range, first.saturating_sub(1)));
        }
        let covered = self.watermarks.partition_point(|(_, newest)| *newest < cut);
        reached.watermark_ms = self.watermarks.drain(..covered).next_back().map_or(0, |(time_ms, _)| time_ms);
        if cuts {
            self.cut_after = cut;
        }
        let is_divisible = !cuts && !self.has_catch_up;
        self.has_catch_up = self.is_behind || (self.has_catch_up && !self.records.is_empty());
        self.resize(self.bytes - size_of_all(&records));
        Some(Group { records, reached: Some(reached), is_complete: true, is_divisible })
    }

    /// Takes everything. The table is then inconsistent until the next complete group has been written.
    pub fn take_all(&mut self) -> Group {
        (self.cut_after, self.boundary) = (self.cut_after.max(self.newest), None);
        let records = std::mem::take(&mut self.records);
        self.resize(0);
        Group { records, reached: self.read.clone(), ..Group::default() }
    }

    fn resize(&mut self, bytes: u64) {
        self.budget.used.fetch_add(bytes, Relaxed);
        self.budget.used.fetch_sub(std::mem::replace(&mut self.bytes, bytes), Relaxed);
        if bytes == 0 {
            (self.records, self.newest) = (Vec::new(), 0);
        }
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        self.resize(0);
        self.budget.streams.fetch_sub(1, Relaxed);
    }
}

/// The parts of a transaction across shards have different positions, but one version, which precedes them.
fn committed_at(record: &SiteRecord) -> u64 {
    if record.version == 0 { record.position } else { record.position.min(record.version) }
}

fn size_of_all(records: &[SiteRecord]) -> u64 {
    records.iter().map(|record| bytes_of(record) as u64).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_types::{KeyRange, stamp_time_ms};

    fn staging(limit: u64) -> Staging {
        Staging::new(Arc::new(StagingBudget::new(limit)))
    }

    fn at(times_ms: &[u64]) -> Vec<SiteRecord> {
        times_ms.iter().map(|ms| SiteRecord { position: first_stamp_at(*ms), ..Default::default() }).collect()
    }

    fn reached(cursor_ms: u64, watermark_ms: u64) -> Option<Reached> {
        let mut cursor: ChangeCursor = "AQoBYxAFGgwKAhAHCgYKAW0QrALoJGIR".parse().expect("a cursor");
        cursor.rewind(&KeyRange::all(), first_stamp_at(cursor_ms));
        Some(Reached { cursor, watermark_ms })
    }

    /// Returns the times of the records and of the cursor, and the watermark.
    fn times(group: Option<Group>) -> (Vec<u64>, u64, u64) {
        let group = group.expect("a group");
        let Reached { cursor, watermark_ms } = group.reached.expect("progress");
        let records = group.records.iter().map(|record| stamp_time_ms(record.position)).collect();
        (records, stamp_time_ms(cursor.positions().lowest()), watermark_ms)
    }

    #[test]
    fn a_catch_up_is_released_only_as_a_whole() {
        let mut staging = staging(1 << 20);
        staging.push(at(&[5]), reached(1, 0), false, first_stamp_at(5));
        assert!(staging.take_complete(false, |_| false).is_none());
        staging.push(at(&[4]), reached(6, 6), true, first_stamp_at(5));
        staging.push(at(&[7]), None, false, first_stamp_at(5));
        let group = staging.take_complete(false, |_| false);
        assert!(group.as_ref().is_some_and(|group| !group.is_divisible));
        assert_eq!(times(group), (vec![5, 4], 6, 6));
        assert!(staging.take_complete(false, |_| false).is_none());
    }

    #[test]
    fn a_graph_is_cut_at_the_watermark_but_never_inside_a_scan() {
        let mut staging = staging(1 << 20);
        staging.push(at(&[10, 20]), reached(20, 15), true, first_stamp_at(20));
        assert!(staging.take_complete(true, |_| false).is_none());
        staging.push(at(&[30, 22]), reached(30, 25), true, first_stamp_at(20));
        // The record at 30 may have been acknowledged before 25, if its shard's clock is ahead.
        assert_eq!(times(staging.take_complete(true, |_| false)), (vec![10, 20, 22], 29, 15));
        staging.push(Vec::new(), reached(30, 40), true, first_stamp_at(20));
        assert_eq!(times(staging.take_complete(true, |_| false)), (vec![30], 30, 40));
    }

    #[test]
    fn a_cut_keeps_the_parts_of_a_transaction_together() {
        let (mut staging, mut records) = (staging(1 << 20), at(&[10, 30, 40]));
        // Its home has applied it at 10, and another shard at 30.
        for (record, version_ms) in records.iter_mut().zip([10, 10, 40]) {
            record.version = first_stamp_at(version_ms);
        }
        staging.push(records, reached(40, 20), true, 0);
        assert_eq!(times(staging.take_complete(true, |_| false)), (vec![10, 30], 39, 0));
    }

    #[test]
    fn the_cursor_stays_before_a_record_that_waits() {
        let mut staging = staging(1 << 20);
        staging.push(at(&[10, 20, 30]), reached(30, 30), true, 0);
        let is_relayed = |record: &SiteRecord| record.position == first_stamp_at(20);
        assert_eq!(times(staging.take_complete(false, is_relayed)), (vec![10, 30], 19, 30));
        assert_eq!(times(staging.take_complete(false, |_| false)), (vec![20], 30, 0));
    }

    #[test]
    fn the_largest_stream_gives_way_and_returns_its_memory() {
        let mut large = staging(size_of_all(&at(&[1; 4])));
        let mut small = Staging::new(large.budget.clone());
        large.push(at(&[1, 2, 3, 9]), reached(1, 0), false, 0);
        small.push(at(&[1]), None, false, 0);
        assert_eq!((large.is_full(), small.is_full()), (true, false));
        assert!(!large.take_all().is_complete);
        large.push(Vec::new(), reached(9, 5), true, 0);
        assert!(large.take_complete(true, |_| false).is_none(), "a later state has been written");
        drop(small);
        assert_eq!(large.budget.used.load(Relaxed), 0);
    }
}
