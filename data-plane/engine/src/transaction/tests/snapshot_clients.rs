//! What clients and stores do for snapshot reads, in steps that a test can interleave with writes.

use super::group::Group;
use super::simulation::{decoded, encoded, number};
use crate::command::{Commit, LockId};
use crate::rules::enforces;
use crate::shard::{ChangedKeys, Page, PinnedShard, ScanRequest, ShardPin, new_mark};
use crate::tree::Row;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use undb_types::KeyRange;

/// How a reader asks for its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Get,
    Scan,
    ReverseScan,
}

pub const ACCESSES: [Access; 3] = [Access::Get, Access::Scan, Access::ReverseScan];

/// Why a marked read has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The read may be repeated once the lock is released.
    Locked,
    Expired,
}

/// Returns what a history records of a read.
pub fn values(keys: Range<usize>, rows: &[Row]) -> Vec<(usize, Option<i64>)> {
    let value =
        |key: usize| rows.iter().find(|row| row.key == encoded(key)).and_then(|row| number(&row.value));
    keys.map(|key| (key, value(key))).collect()
}

fn key_list(keys: &Range<usize>) -> Vec<Bytes> {
    keys.clone().map(encoded).collect()
}

/// Scans in pages of one record.
fn scan_in_pages(
    keys: &Range<usize>,
    access: Access,
    read_page: impl Fn(&ScanRequest) -> Result<Page, Refusal>,
) -> Result<Vec<Row>, Refusal> {
    let (range, reverse) =
        (KeyRange { start: encoded(keys.start), end: encoded(keys.end) }, access == Access::ReverseScan);
    let (mut request, mut rows) =
        (ScanRequest { range, reverse, limit: 1, ..Default::default() }, Vec::<Row>::new());
    loop {
        let page = read_page(&request)?;
        rows.extend(page.rows);
        match page.next {
            Some(next) if reverse => request.range.end = next,
            Some(next) => request.range.start = next,
            None => break,
        }
    }
    if reverse {
        rows.reverse();
    }
    assert!(rows.is_sorted_by(|a, b| a.key < b.key), "{rows:?}");
    Ok(rows)
}

/// A client that has fixed its mark. All shards are in one process, so one mark serves them all.
#[derive(Clone, Copy)]
pub struct MarkedReader(u64);

impl MarkedReader {
    pub fn begin() -> Self {
        Self(new_mark())
    }

    /// Reads keys of one shard at its leader.
    pub fn read(self, group: &Group, keys: &Range<usize>, access: Access) -> Result<Vec<Row>, Refusal> {
        let (shard, mark) = (group.shard(), if enforces("marks_before_reads") { self.0 } else { new_mark() });
        let changed_keys = |is_locked: bool, met_expired: bool| -> Result<ChangedKeys, Refusal> {
            if is_locked && enforces("reads_wait_for_locks") {
                return Err(Refusal::Locked);
            }
            shard.changed_since(mark).filter(|_| !met_expired).ok_or(Refusal::Expired)
        };
        if access == Access::Get {
            let keys = key_list(keys);
            let reading = shard.get(&keys, group.now_ms, false).expect("readable");
            let changed = changed_keys(reading.locked.is_some(), reading.met_expired)?;
            if keys.iter().any(|key| changed.contains(key)) {
                return Err(Refusal::Expired);
            }
            return Ok(reading.rows.into_iter().flatten().collect());
        }
        scan_in_pages(keys, access, |request| {
            let page = shard.scan(request, group.now_ms).expect("readable");
            let changed = changed_keys(page.locked.is_some(), page.met_expired)?;
            if changed.has_any_in(&page.passed(request)) { Err(Refusal::Expired) } else { Ok(page) }
        })
    }
}

struct Hold {
    group_id: u64,
    replica: usize,
    keys: Range<usize>,
    pin: ShardPin,
}

/// The coordinator of one attempt to open a pinned snapshot. Its holds stop no writer, as if each had timed out at once.
#[derive(Default)]
pub struct Opening(Vec<Hold>);

impl Opening {
    pub fn covers(&self, key: usize) -> bool {
        self.0.iter().any(|hold| hold.keys.contains(&key))
    }

    /// Pins a replica that believes itself to be the leader.
    pub fn hold(&mut self, group: &Group, replica: usize) {
        let pin = group.replicas[replica].shard.pin().expect("no entry is being applied");
        let keys = decoded(&group.range.start)..decoded(&group.range.end);
        self.0.push(Hold { group_id: group.id, replica, keys, pin });
    }

    /// Returns the anchors of the locks whose homes must still be held.
    pub fn outside_homes(&self) -> Vec<usize> {
        let anchors =
            self.0.iter().flat_map(|hold| hold.pin.locks()).map(|lock| decoded(&lock.attempt.anchor));
        anchors.filter(|anchor| !self.covers(*anchor) && enforces("hold_outside_homes")).collect()
    }

    /// Returns the first key of each hold.
    pub fn first_keys(&self) -> Vec<usize> {
        self.0.iter().map(|hold| hold.keys.start).collect()
    }

    /// Returns true if a hold has lasted. `group` is the present owner of its first key.
    pub fn release(&self, nth: usize, group: &Group) -> bool {
        let Hold { group_id, replica, pin, .. } = &self.0[nth];
        let shard = &group.replicas[*replica].shard;
        group.id == *group_id
            && shard.is_still_at(pin)
            && (group.pass_barrier(*replica) || !enforces("confirm_leadership"))
            && shard.has_leadership_of(pin)
    }

    fn decisions(&self) -> BTreeMap<LockId, Commit> {
        let mut decisions = BTreeMap::new();
        for record in self.0.iter().flat_map(|hold| &hold.pin.commit_records) {
            for participant in &record.participants {
                let lock = LockId { attempt: record.attempt, part: participant.part };
                decisions.insert(lock, Commit { stamp: record.stamp, receipt: participant.receipt });
            }
        }
        decisions
    }

    pub fn has_committed_locks(&self) -> bool {
        let decisions = self.decisions();
        self.0.iter().flat_map(|hold| hold.pin.locks()).any(|lock| decisions.contains_key(&lock.id))
    }

    /// Completes the opening, after every hold has been released.
    pub fn resolve(self) -> PinnedSnapshot {
        let decisions = self.decisions();
        let view = |Hold { keys, pin, .. }: Hold| {
            (keys, pin.resolve(|lock| decisions.get(&lock).copied()).expect("the tree keeps views"))
        };
        PinnedSnapshot(self.0.into_iter().map(view).collect())
    }
}

/// The views of a snapshot, each with the keys that its shard had.
pub struct PinnedSnapshot(Vec<(Range<usize>, PinnedShard)>);

impl PinnedSnapshot {
    pub fn read(&self, keys: &Range<usize>, access: Access) -> Vec<Row> {
        let mut rows = Vec::new();
        for (own, view) in &self.0 {
            let keys = keys.start.max(own.start)..keys.end.min(own.end);
            if keys.is_empty() {
                continue;
            }
            if access == Access::Get {
                rows.extend(
                    view.get_where(&key_list(&keys), |_| true).expect("readable").into_iter().flatten(),
                );
            } else {
                let scanned =
                    scan_in_pages(&keys, access, |request| Ok(view.scan(request).expect("readable")));
                rows.extend(scanned.expect("a pinned read is never refused"));
            }
        }
        rows
    }
}
