//! Reads the changes that lead from a backup of a table to a later time.

use super::link::{TimeBasis, watermark_at};
use super::segment::{Closure, Segment, SegmentFile, Source};
use super::sorted::{Sorted, Sorter};
use super::times::{link_advice, time_text, times_from, unreachable_time};
use crate::format::{Head, TableDone};
use crate::pace::Pacer;
use crate::read::{self, CHUNKS_MAX};
use crate::{Consistency, Error, Place, Result};
use futures::{StreamExt, TryStreamExt, stream};
use undb_types::{KeyRange, Positions, counted, first_stamp_at};

pub(super) const SORT_BYTES: usize = 64 << 20;
/// The most files that are read beyond the wanted time, in search of one that closes the cut.
const LATER_FILES_MAX: usize = 64;

pub(crate) const OTHER_SITES: &str = "other sites write to it, and their transactions arrive in parts";
const UNSUPPORTED: &str = "its changes were saved by an older undb, below cluster level 4, at a site that is not the \
                           only writer, or without the right to write";
const PENDING: &str =
    "the follower had not confirmed that it has all transactions of that time; try an earlier time";
const COALESCED: &str =
    "the follower fell behind before it had all transactions of that time; try an earlier time";

/// Returns the last change of each key that was committed after the backup and before `time_ms`, and whether that is a cut.
pub(crate) async fn replay(
    place: &Place,
    head: &Head,
    table: &TableDone,
    time_ms: u64,
    basis: TimeBasis,
    pacer: &Pacer<'_>,
) -> Result<(Sorted, Consistency)> {
    let table_id =
        head.tables.iter().find(|named| named.name == table.name).map_or(0, |named| named.table_id);
    let files = Source { cluster_id: head.cluster_id.clone(), table_id }.list(place).await?;
    let times = times_from(table, &files, basis);
    if !times.iter().any(|times| times.contains(&time_ms)) {
        return Err(unreachable_time(&table.name, time_ms, &times, link_advice(table, &files, time_ms)));
    }
    let watermark_ms = watermark_at(table, &files.samples, time_ms);
    if let Some(watermark_ms) = watermark_ms.filter(|_| basis == TimeBasis::AsReceived) {
        pacer.warn(format!(
            "table {} may lack writes that other sites made after {}, and may have only a part of a \
             batch or transaction that was arriving at the restored time",
            table.name,
            time_text(watermark_ms)
        ));
    }
    let mut files = files.segments;
    files.retain(|file| file.name.last_ms >= table.changes_from_ms);
    let needed = files.iter().position(|file| file.name.to_ms >= time_ms).map_or(0, |last| last + 1);
    pacer.say(format!("table {}: reading {} of changes", table.name, counted(needed, "file")));

    let mut backed_up = Positions::new(KeyRange::all(), 0);
    for part in read::parts(place, table).await? {
        backed_up.set(&part.range(), part.position);
    }
    let mut replay = Replay::new(backed_up, time_ms);
    let (needed, later) = files.split_at(needed);
    replay.read(place, needed, later).await?;
    let consistency = match watermark_ms.map(|_| OTHER_SITES).or(replay.why_no_cut()) {
        Some(why) => Consistency::no_cut(&table.name, why),
        None => Consistency::Cut { time_ms },
    };
    Ok((replay.sorter.finish()?, consistency))
}

/// The changes of the segments that have been read.
struct Replay {
    time_ms: u64,
    backed_up: Positions,
    reached: Positions,
    sorter: Sorter,
    /// Of the last segment.
    closure: Closure,
    /// Why a change that was committed before `time_ms` may be missing, whatever later segments have.
    flaw: Option<&'static str>,
}

impl Replay {
    fn new(backed_up: Positions, time_ms: u64) -> Self {
        let (reached, sorter) = (backed_up.clone(), Sorter::new(SORT_BYTES));
        Self { time_ms, backed_up, reached, sorter, closure: Closure::Unsupported, flaw: None }
    }

    /// Reads the files up to the wanted time, and later ones only until the cut is closed, so that every attempt gets the same records.
    async fn read(&mut self, place: &Place, needed: &[SegmentFile], later: &[SegmentFile]) -> Result<()> {
        let read =
            stream::iter(needed).map(|file| async move { file.read(place).await.map(|read| (file, read)) });
        let mut segments = read.buffered(CHUNKS_MAX);
        while let Some((file, (before, segment, after))) = segments.try_next().await? {
            if !advance(&mut self.reached, before.positions(), after.positions()) {
                return Err(Error::Damaged(format!("a file of changes before {} is missing", file.path)));
            }
            self.add(segment)?;
        }
        for file in later.iter().take(LATER_FILES_MAX) {
            if self.why_no_cut() != Some(PENDING) {
                break;
            }
            let (before, segment, after) = match file.read(place).await {
                // The wanted time does not depend on this file.
                Err(Error::Damaged(_) | Error::Newer { .. } | Error::Locked { .. }) => break,
                read => read?,
            };
            if !advance(&mut self.reached, before.positions(), after.positions()) {
                break;
            }
            self.add(segment)?;
        }
        Ok(())
    }

    fn add(&mut self, segment: Segment) -> Result<()> {
        self.closure = match segment.closure() {
            // A second follower can be behind the first.
            Closure::Closed if segment.name.to_ms < self.time_ms => Closure::Pending,
            closure => closure,
        };
        if self.closure == Closure::Unsupported && segment.name.last_ms >= self.time_ms {
            self.flaw.get_or_insert(UNSUPPORTED);
        } else if segment.coalesced_ms > self.time_ms {
            self.flaw.get_or_insert(COALESCED);
        }
        let end = first_stamp_at(self.time_ms);
        for change in segment.changes {
            if change.is_before(end)
                && self.backed_up.get(&change.key).is_some_and(|known| change.position > known)
            {
                self.sorter.add(change)?;
            }
        }
        Ok(())
    }

    fn why_no_cut(&self) -> Option<&'static str> {
        self.flaw.or((self.closure != Closure::Closed).then_some(PENDING))
    }
}

/// Raises `reached` by a segment. Returns false if the segment begins after it for some key.
fn advance(reached: &mut Positions, before: &Positions, after: &Positions) -> bool {
    let connects = |(range, position): (KeyRange, u64)| {
        reached.within(&range).is_some_and(|own| own.lowest() >= position)
    };
    if !before.spans().all(connects) {
        return false;
    }
    for (range, position) in after.spans() {
        for (range, own) in reached.within(&range).iter().flat_map(Positions::spans) {
            reached.set(&range, own.max(position));
        }
    }
    true
}

#[cfg(test)]
mod tests;
