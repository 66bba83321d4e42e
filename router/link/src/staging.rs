//! Holds the changes of another site in memory until they lead to a consistent state. It does no I/O.
//!
//! - Changes wait for the next boundary of their stream, so a catch-up that never ends has no effect.
//! - Transactions span shards, so changes are cut at one version on all shards: before the first transaction that is incomplete,
//!   and in a graph also at the watermark.
//! - A write that a third site relays waits until it has also arrived from its writer, together with the rest of its transaction.
//!
//! ## Consistent states
//!
//! A forced failover can stop a link at any moment, so a site moves only from one consistent state to the next.
//!
//! 1. The sender marks the *boundaries* of its stream. At a boundary, all keys of each shard have the same position, so no
//!    write is partial. A shard that is being scanned has none until its scan ends.
//! 2. The receiver keeps changes in memory until the next boundary. A catch-up that the primary does not survive has no effect.
//! 3. It then writes them as one *group*. If a write of the group needs several commands, each command makes its shard's mark
//!    *unsettled*, and the marks advance when all commands are applied. The link process completes a group without the other
//!    site.
//! 4. A site with an unsettled mark does not take over, and backups wait for its shard. The mark outlasts the removal of the
//!    link.
//!
//! A catch-up that exceeds the memory is written in parts, and stays unsettled until it ends. Staging in the receiver was
//! chosen over an undo log in the shards, which would write every replicated value twice.
//!
//! Four kinds of change need more than a boundary:
//!
//! - **Transactions** span shards, so changes are cut at one version, which all parts of a transaction share. Each boundary
//!   names the lowest version of a transaction that may be incomplete, and the receiver keeps the changes from that version on.
//!   After the sender has seen a part, or a scan that may hide one, it waits for the locks of every shard and notes their
//!   latest changes. The transaction is complete once the stream has passed those. This trusts no clock, unlike the watermark,
//!   and delays nothing in a table without such transactions.
//! - **Graphs** are also cut at the watermark. That is a state in which the graph proxies could have crashed, because their
//!   versions follow causality whatever the stores' clocks say. Each response tells a proxy the time of the shard's latest
//!   change, and the proxy's next write gets a version from that time or later.
//! - **Relayed writes** of a third site wait until they have also arrived from their writer, unless the relaying site is the
//!   primary.
//! - **A change of expiry** carries no value, and the sender may only have a later one. The receiver then supplies the previous
//!   value.
//!
//! Readers at the receiving site can see a group while it is written. For them, a sender holds back the top record of a Redis
//! collection until it has sent the pages, and a receiver writes new pages first and deletes old ones last.

use crate::records::bytes_of;
use crate::transactions::NONE_OPEN;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use undb_proto::v1::SiteRecord;
use undb_sdk::ChangeCursor;
use undb_types::{KeyRange, first_stamp_at};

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

/// How much of a stream's changes up to its latest boundary may be taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cut {
    /// The changes before the first incomplete transaction.
    BeforeOpenTransactions,
    /// Only those of them that are also before the watermark.
    AtWatermark,
    /// All changes, because the other site has stopped writing and has sent everything.
    AtSeal,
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
    /// At the latest boundary, the records lack no part of a transaction with a lower version.
    open_from: u64,
    /// Some records have come from a catch-up, or belong to a transaction across shards.
    spans_shards: bool,
    /// No boundary has arrived yet.
    is_new: bool,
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
            open_from: 0,
            spans_shards: true,
            is_new: true,
            newest: 0,
            cut_after: 0,
            watermarks: VecDeque::new(),
        }
    }

    /// Adds one response. If it ends at a boundary, `open_from` is the version from which transactions may be incomplete.
    pub fn push(
        &mut self,
        records: Vec<SiteRecord>,
        reached: Option<Reached>,
        open_from: Option<u64>,
        scanned_to: u64,
    ) {
        self.resize(self.bytes + size_of_all(&records));
        self.newest = records.iter().map(|record| record.position).fold(self.newest, u64::max);
        self.records.extend(records);
        if reached.is_some() {
            (self.read, self.is_behind) = (reached, open_from.is_none());
        }
        self.spans_shards |= self.is_behind
            || open_from.is_some_and(|version| version != NONE_OPEN)
            || self.records.last().is_some_and(|last| last.position <= scanned_to)
            || scanned_to > self.cut_after;
        self.cut_after = self.cut_after.max(scanned_to);
        if let (Some(read), Some(open_from)) = (&self.read, open_from) {
            // An earlier process may have written any of these records, so the first group must have all of them.
            if std::mem::take(&mut self.is_new) {
                self.cut_after = self.cut_after.max(self.newest);
            }
            self.open_from = open_from;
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

    /// Takes the changes up to the latest boundary that precede the cut, apart from those that `must_wait`.
    pub fn take_complete(&mut self, rule: Cut, must_wait: impl Fn(&SiteRecord) -> bool) -> Option<Group> {
        let (len, reached) = self.boundary.as_ref()?;
        let cut = match rule {
            Cut::BeforeOpenTransactions => self.open_from,
            Cut::AtWatermark => self.open_from.min(first_stamp_at(reached.watermark_ms)),
            Cut::AtSeal => NONE_OPEN,
        };
        if cut <= self.cut_after {
            return None;
        }
        let (len, mut reached) = (*len, reached.clone());
        let is_ready = |record: &mut SiteRecord| committed_at(record) < cut && !must_wait(record);
        let records: Vec<SiteRecord> = self.records.extract_if(..len, is_ready).collect();
        let waiting = &self.records[..len - records.len()];
        self.boundary = (!waiting.is_empty()).then(|| (waiting.len(), reached.clone()));
        rewind_before(&mut reached.cursor, waiting);
        let covered = self.watermarks.partition_point(|(_, newest)| *newest < cut);
        reached.watermark_ms = self.watermarks.drain(..covered).next_back().map_or(0, |(time_ms, _)| time_ms);
        if rule == Cut::AtWatermark {
            self.cut_after = cut;
        }
        let is_divisible = rule == Cut::BeforeOpenTransactions && !self.spans_shards;
        self.spans_shards = self.is_behind || (self.spans_shards && !self.records.is_empty());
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

/// Sets each span of a cursor back before its first record that waits. The other spans keep their positions, because a repair takes
/// every write beyond them as lost.
fn rewind_before(cursor: &mut ChangeCursor, waiting: &[SiteRecord]) {
    if waiting.is_empty() {
        return;
    }
    let mut spans: Vec<(KeyRange, u64)> = cursor.positions().spans().collect();
    for record in waiting {
        let after = spans.partition_point(|(range, _)| range.start <= record.key);
        if let Some((range, position)) = spans[..after].last_mut().filter(|span| span.1 >= record.position) {
            *position = record.position.saturating_sub(1);
            cursor.rewind(range, *position);
        }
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
    use undb_types::stamp_time_ms;

    const BOUNDARY: Option<u64> = Some(NONE_OPEN);

    fn staging(limit: u64) -> Staging {
        let mut staging = Staging::new(Arc::new(StagingBudget::new(limit)));
        staging.is_new = false;
        staging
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
        staging.push(at(&[5]), reached(1, 0), None, first_stamp_at(5));
        assert!(staging.take_complete(Cut::BeforeOpenTransactions, |_| false).is_none());
        staging.push(at(&[4]), reached(6, 6), BOUNDARY, first_stamp_at(5));
        staging.push(at(&[7]), None, None, first_stamp_at(5));
        let group = staging.take_complete(Cut::BeforeOpenTransactions, |_| false);
        assert!(group.as_ref().is_some_and(|group| !group.is_divisible));
        assert_eq!(times(group), (vec![5, 4], 6, 6));
        assert!(staging.take_complete(Cut::BeforeOpenTransactions, |_| false).is_none());
    }

    #[test]
    fn a_graph_is_cut_at_the_watermark_but_never_inside_a_scan() {
        let mut staging = staging(1 << 20);
        staging.push(at(&[10, 20]), reached(20, 15), BOUNDARY, first_stamp_at(20));
        assert!(staging.take_complete(Cut::AtWatermark, |_| false).is_none());
        staging.push(at(&[30, 22]), reached(30, 25), BOUNDARY, first_stamp_at(20));
        // The record at 30 may have been acknowledged before 25, if its shard's clock is ahead.
        assert_eq!(times(staging.take_complete(Cut::AtWatermark, |_| false)), (vec![10, 20, 22], 29, 15));
        staging.push(Vec::new(), reached(30, 40), BOUNDARY, first_stamp_at(20));
        assert_eq!(times(staging.take_complete(Cut::AtWatermark, |_| false)), (vec![30], 30, 40));
    }

    #[test]
    fn a_cut_keeps_the_parts_of_a_transaction_together() {
        let (mut staging, mut records) = (staging(1 << 20), at(&[10, 30, 40]));
        // Its home has applied it at 10, and another shard at 30.
        for (record, version_ms) in records.iter_mut().zip([10, 10, 40]) {
            record.version = first_stamp_at(version_ms);
        }
        staging.push(records, reached(40, 20), BOUNDARY, 0);
        assert_eq!(times(staging.take_complete(Cut::AtWatermark, |_| false)), (vec![10, 30], 39, 0));
    }

    #[test]
    fn an_open_transaction_holds_back_itself_and_later_changes_only() {
        let take = |staging: &mut Staging| staging.take_complete(Cut::BeforeOpenTransactions, |_| false);
        let (mut staging, mut records) = (staging(1 << 20), at(&[10, 25, 30, 40]));
        staging.push(at(&[5]), reached(5, 2), BOUNDARY, 0);
        assert_eq!(
            times(take(&mut staging)),
            (vec![5], 5, 2),
            "a plain write does not wait for the watermark"
        );

        // The change at 25 completes an earlier transaction, and that at 30 is a part of the open one.
        (records[1].version, records[2].version) = (first_stamp_at(10), first_stamp_at(20));
        staging.push(records, reached(40, 15), Some(first_stamp_at(20)), 0);
        let group = take(&mut staging);
        assert!(group.as_ref().is_some_and(|group| !group.is_divisible));
        assert_eq!(times(group), (vec![10, 25], 29, 0));
        staging.push(at(&[20]), reached(40, 45), BOUNDARY, 0);
        let group = take(&mut staging);
        assert!(group.as_ref().is_some_and(|group| !group.is_divisible));
        assert_eq!(times(group), (vec![30, 40, 20], 40, 45));
        staging.push(at(&[50]), reached(50, 45), BOUNDARY, 0);
        assert!(take(&mut staging).is_some_and(|group| group.is_divisible));
    }

    #[test]
    fn the_first_group_covers_whatever_an_earlier_process_may_have_written() {
        let mut staging = Staging::new(Arc::new(StagingBudget::new(1 << 20)));
        staging.push(at(&[10, 30]), reached(30, 5), Some(first_stamp_at(20)), 0);
        assert!(staging.take_complete(Cut::BeforeOpenTransactions, |_| false).is_none());
        staging.push(at(&[40]), reached(40, 5), Some(first_stamp_at(40)), 0);
        assert_eq!(
            times(staging.take_complete(Cut::BeforeOpenTransactions, |_| false)),
            (vec![10, 30], 39, 5)
        );
    }

    #[test]
    fn only_the_shard_of_a_record_that_waits_is_set_back() {
        let Reached { mut cursor, .. } = reached(30, 0).expect("a cursor");
        cursor.rewind(&KeyRange { start: "m".into(), end: "".into() }, first_stamp_at(40));
        rewind_before(&mut cursor, &at(&[25, 20]));
        let positions = [b"a", b"z"].map(|key| cursor.positions().get(key).map(stamp_time_ms));
        assert_eq!(positions, [Some(19), Some(40)]);
    }

    #[test]
    fn the_cursor_stays_before_a_record_that_waits() {
        let mut staging = staging(1 << 20);
        staging.push(at(&[10, 20, 30]), reached(30, 30), BOUNDARY, 0);
        let is_relayed = |record: &SiteRecord| record.position == first_stamp_at(20);
        assert_eq!(
            times(staging.take_complete(Cut::BeforeOpenTransactions, is_relayed)),
            (vec![10, 30], 19, 30)
        );
        assert_eq!(times(staging.take_complete(Cut::BeforeOpenTransactions, |_| false)), (vec![20], 30, 0));
    }

    #[test]
    fn the_largest_stream_gives_way_and_returns_its_memory() {
        let mut large = staging(size_of_all(&at(&[1; 4])));
        let mut small = Staging::new(large.budget.clone());
        large.push(at(&[1, 2, 3, 9]), reached(1, 0), None, 0);
        small.push(at(&[1]), None, None, 0);
        assert_eq!((large.is_full(), small.is_full()), (true, false));
        assert!(!large.take_all().is_complete);
        large.push(Vec::new(), reached(9, 5), BOUNDARY, 0);
        assert!(large.take_complete(Cut::AtWatermark, |_| false).is_none(), "a later state has been written");
        drop(small);
        assert_eq!(large.budget.used.load(Relaxed), 0);
    }
}
