//! Reads the changes that lead from the exports of several tables to one consistent cut (docs/internals/consistent-cuts.md).
//!
//! ```text
//! read every stream until it has caught up --> choose the time --> close the cut in every shard --> read the rest
//! ```
//! A stream that is behind gives only the latest state of each key. If that state is later than the cut, the state at the cut is
//! lost. The time is therefore chosen when no stream is behind, and chosen again if one falls behind before the cut is closed.

use super::replay::SORT_BYTES;
use super::segment::Change;
use super::sorted::{Sorted, Sorter};
use crate::{Error, Result};
use futures::future::join_all;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use undb_sdk::{ChangeStream, ErrorCode, Kind, Table};
use undb_types::{KeyRange, Positions, first_stamp_at, stamp_time_ms};

const ATTEMPTS_MAX: usize = 5;
const CLOSE_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The tables share the memory for sorting, but each gets this much.
const SORT_BYTES_MIN: usize = 256 << 10;
const STOPPED: &str = "its shards stopped recording their changes, for example because its TTL was changed during the \
                       backup; take a new backup";

/// A table that has been exported.
pub(crate) struct Exported {
    pub table: Table,
    pub table_id: u64,
    /// The exports have every change up to these positions.
    pub positions: Positions,
}

/// The positions that a stream must reach in order to have all changes of a closed cut.
pub(super) struct ClosedCut(Vec<(KeyRange, u64)>);

impl ClosedCut {
    /// Closes the cut in every shard. It retries without end while a shard is unavailable or has an older lock.
    pub async fn close(table: Table, time_ms: u64) -> Result<Self> {
        loop {
            match table.close_cut(first_stamp_at(time_ms)).await {
                Err(error) if !matches!(error.kind(), Kind::Reject | Kind::Fatal) => {
                    sleep(CLOSE_RETRY_INTERVAL).await
                }
                positions => return Ok(Self::at(&positions?)),
            }
        }
    }

    pub fn at(positions: &Positions) -> Self {
        Self(positions.spans().collect())
    }

    pub fn is_reached(&mut self, stream: &ChangeStream) -> bool {
        let positions = stream.cursor().positions();
        let is_reached = |(range, position): &mut (KeyRange, u64)| {
            positions.within(range).is_some_and(|own| own.lowest() >= *position)
        };
        while self.0.pop_if(is_reached).is_some() {}
        self.0.is_empty()
    }
}

/// Returns the time of a cut, and for each table the changes up to it. No export may have a change from `earliest_ms` on.
///
/// A table fails by itself, also if catching up or closing takes longer than `patience`. The others are still one cut.
pub(crate) async fn changes_to_cut(
    tables: Vec<Exported>,
    earliest_ms: u64,
    patience: Duration,
) -> (u64, Vec<Result<Sorted>>) {
    let sort_bytes = (SORT_BYTES / tables.len().max(1)).max(SORT_BYTES_MIN);
    let mut readers: Vec<TableReader> =
        tables.into_iter().map(|table| TableReader::new(table, sort_bytes)).collect();
    let mut time_ms = earliest_ms;
    for _ in 0..ATTEMPTS_MAX {
        let mut running: Vec<_> = readers.iter_mut().filter(|reader| reader.failure.is_none()).collect();
        let behind = watch::Sender::new(running.len());
        join_all(running.iter_mut().map(|reader| reader.catch_up(&behind, patience))).await;
        running.retain(|reader| reader.failure.is_none());
        time_ms =
            running.iter().map(|reader| stamp_time_ms(reader.changes.newest) + 1).fold(time_ms, u64::max);
        join_all(running.iter_mut().map(|reader| reader.read_cut(time_ms, patience))).await;
        if !running.iter().any(|reader| reader.failure.is_none() && reader.changes.has_lost_state) {
            break;
        }
    }
    (time_ms, readers.into_iter().map(TableReader::finish).collect())
}

/// The changes of one table that belong to the cut.
struct CutChanges {
    sorter: Sorter,
    /// A change after the cut has replaced earlier changes of its key, which may belong to the cut.
    has_lost_state: bool,
    /// The highest position of any change that has been read.
    newest: u64,
}

impl CutChanges {
    fn new(sort_bytes: usize) -> Self {
        Self { sorter: Sorter::new(sort_bytes), has_lost_state: false, newest: 0 }
    }

    fn add(&mut self, change: Change, is_coalesced: bool, cut: u64) -> Result<()> {
        self.newest = self.newest.max(change.position);
        if change.is_before(cut) {
            return self.sorter.add(change);
        }
        self.has_lost_state |= is_coalesced;
        Ok(())
    }
}

struct TableReader {
    /// No change up to these positions has been dropped, so each attempt begins here.
    resume: Exported,
    stream: Option<ChangeStream>,
    changes: CutChanges,
    failure: Option<Error>,
}

impl TableReader {
    fn new(resume: Exported, sort_bytes: usize) -> Self {
        Self { resume, stream: None, changes: CutChanges::new(sort_bytes), failure: None }
    }

    /// Reads until the streams of all tables have caught up. `behind` counts those that have not.
    async fn catch_up(&mut self, behind: &watch::Sender<usize>, patience: Duration) {
        let Exported { table, table_id, positions } = &self.resume;
        let mut stream = table.changes_after(*table_id, positions.clone());
        self.changes.has_lost_state = false;
        let catching_up = async {
            while stream.watermark_ms().is_none() {
                self.read(&mut stream, u64::MAX).await?;
            }
            Ok(())
        };
        let why =
            "its changes could not be read in time, because a shard is unavailable or is written too fast";
        let mut outcome = within(patience, why, catching_up).await;
        behind.send_modify(|behind| *behind -= 1);
        let mut others = behind.subscribe();
        while outcome.is_ok() {
            tokio::select! {
                biased;
                _ = others.wait_for(|behind| *behind == 0) => break,
                read = self.read(&mut stream, u64::MAX) => outcome = read,
            }
        }
        self.resume.positions = stream.cursor().positions().clone();
        (self.stream, self.failure) = (outcome.is_ok().then_some(stream), outcome.err());
    }

    async fn read_cut(&mut self, time_ms: u64, patience: Duration) {
        let Some(mut stream) = self.stream.take() else { return };
        let (table, cut) = (self.resume.table.clone(), first_stamp_at(time_ms));
        let reading = async {
            let mut closing = pin!(ClosedCut::close(table, time_ms));
            let mut closed = loop {
                tokio::select! {
                    closed = &mut closing => break closed?,
                    read = self.read(&mut stream, cut) => read?,
                }
            };
            while !closed.is_reached(&stream) {
                self.read(&mut stream, cut).await?;
            }
            Ok(())
        };
        let why = "a shard stayed unavailable, or a transaction stayed unfinished";
        self.failure = within(patience, why, reading).await.err();
    }

    /// Takes the next batch. Dropping the future loses nothing.
    async fn read(&mut self, stream: &mut ChangeStream, cut: u64) -> Result<()> {
        let batch = stream.next().await.map_err(stream_failure)?;
        for event in batch.events {
            self.changes.add(Change::of(event, self.resume.table.partitioning())?, batch.is_scanned, cut)?;
        }
        Ok(())
    }

    fn finish(self) -> Result<Sorted> {
        match self.failure {
            Some(error) => Err(error),
            None if self.changes.has_lost_state => {
                Err(Error::Invalid("it is written faster than its changes can be read".into()))
            }
            None => self.changes.sorter.finish(),
        }
    }
}

/// The SDK refuses a table that records no changes as an invalid argument, with advice that does not apply to a backup.
fn stream_failure(error: undb_sdk::Error) -> Error {
    if error.code() == ErrorCode::InvalidArgument { Error::Invalid(STOPPED.into()) } else { error.into() }
}

async fn within(patience: Duration, why: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
    timeout(patience, work).await.unwrap_or_else(|_| Err(Error::Invalid(why.into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_has_ended_is_not_reported_as_a_missing_setting() {
        let untracked = undb_sdk::Error::InvalidArgument { message: "set `spec.changes: {}`".into() };
        assert_eq!(stream_failure(untracked).to_string(), STOPPED);
        let deleted = undb_sdk::Error::TableNotFound { table: "t".into() };
        assert!(matches!(stream_failure(deleted), Error::Cluster(_)));
    }

    #[test]
    fn only_a_coalesced_change_after_the_cut_loses_the_state_at_the_cut() {
        // The position, the commit stamp, whether it is coalesced; whether it is kept, and whether state is lost.
        let cases = [
            (9, 0, true, true, false),
            (10, 0, false, false, false),
            (10, 0, true, false, true),
            (12, 9, true, true, false),
            (12, 10, false, false, false),
            (12, 10, true, false, true),
        ];
        for (position, commit_stamp, is_coalesced, is_kept, is_lost) in cases {
            let mut changes = CutChanges::new(SORT_BYTES);
            let change = Change { key: "k".into(), position, commit_stamp, ..Change::default() };
            changes.add(change, is_coalesced, 10).expect("added");
            let is_sorted =
                changes.sorter.finish().and_then(|sorted| sorted.touches(&KeyRange::all())).expect("sorted");
            assert_eq!((is_sorted, changes.has_lost_state), (is_kept, is_lost), "{position}, {commit_stamp}");
        }
    }
}
