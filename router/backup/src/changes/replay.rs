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
use undb_sdk::ChangeCursor;
use undb_types::{KeyRange, Positions, counted, first_stamp_at, stamp_time_ms};

pub(super) const SORT_BYTES: usize = 64 << 20;
/// The most files that are read beyond the wanted time, in search of one that closes the cut.
const LATER_FILES_MAX: usize = 64;
/// The most files that are searched for a moment at which a linked table had only whole transactions.
const EARLIER_FILES_MAX: usize = 16;

pub(crate) const OTHER_SITES: &str = "other sites write to it, and their transactions arrive in parts";
const UNSUPPORTED: &str = "its changes were saved by an older undb, at a site that is not the \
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
    let is_exact = times_from(table, &files, TimeBasis::Exact).iter().any(|times| times.contains(&time_ms));
    let earlier_watermark_ms = |settled_ms| watermark_at(table, &files.samples, settled_ms).unwrap_or(0);
    let mut files = files.segments.clone();
    files.retain(|file| file.name.last_ms >= table.changes_from_ms);
    let needed = files.iter().position(|file| file.name.to_ms >= time_ms).map_or(0, |last| last + 1);
    pacer.say(format!("table {}: reading {} of changes", table.name, counted(needed, "file")));

    let mut backed_up = Positions::new(KeyRange::all(), 0);
    for part in read::parts(place, table).await? {
        backed_up.set(&part.range(), part.position);
    }
    let mut replay = Replay::new(backed_up, time_ms);
    let (needed, later) = files.split_at(needed);
    if watermark_ms.is_some() && !is_exact {
        replay.settled = last_settled(place, table, needed, time_ms).await?;
    }
    replay.read(place, needed, later).await?;
    if watermark_ms.is_some() && basis == TimeBasis::AsReceived {
        let restored_ms = replay.first_left_out.map_or(time_ms, stamp_time_ms);
        let limit = match (&replay.settled, replay.first_left_out) {
            (None, _) if !is_exact => {
                "; an older undb saved its changes, so it may have only a part of a batch or transaction"
                    .into()
            }
            (None, _) | (Some(_), None) => String::new(),
            (Some(_), Some(_)) => format!(
                "; in order to keep transactions whole, it also lacks changes that this site received from {} on",
                time_text(restored_ms)
            ),
        };
        pacer.warn(format!(
            "table {} may lack writes that other sites made after {}{limit}",
            table.name,
            time_text(earlier_watermark_ms(restored_ms))
        ));
    }
    let consistency = match watermark_ms.map(|_| OTHER_SITES).or(replay.why_no_cut()) {
        Some(why) => Consistency::no_cut(&table.name, why),
        None => Consistency::Cut { time_ms },
    };
    Ok((replay.sorter.finish()?, consistency))
}

/// Returns the last positions before a time at which the follower's site had all or nothing of every transaction. Returns `None`
/// if the follower was too old to look for such positions.
async fn last_settled(
    place: &Place,
    table: &TableDone,
    files: &[SegmentFile],
    time_ms: u64,
) -> Result<Option<Positions>> {
    // The positions of a file are from after its watermark, so they cover everything that the backup has.
    let candidates = &files[files.partition_point(|file| file.name.to_ms <= table.last_moment_ms)..];
    for (age, file) in candidates.iter().rev().take(EARLIER_FILES_MAX).enumerate() {
        let (_, segment, _) = file.read(place).await?;
        if age == 0 && segment.settled.is_none() {
            return Ok(None);
        }
        let Some(cursor) = segment.settled.and_then(|text| text.parse::<ChangeCursor>().ok()) else {
            continue;
        };
        if cursor.positions().spans().all(|(_, position)| position < first_stamp_at(time_ms)) {
            return Ok(Some(cursor.positions().clone()));
        }
    }
    Err(Error::NotFound(format!(
        "table {} cannot be restored to {} as received: the follower saw no moment between the backup and that time at which its \
         site had only whole transactions; try a later time, or restore from the primary site",
        table.name,
        time_text(time_ms)
    )))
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
    /// If it is set, only the changes up to these positions are restored.
    settled: Option<Positions>,
    /// The lowest position of any change that `settled` has left out.
    first_left_out: Option<u64>,
}

impl Replay {
    fn new(backed_up: Positions, time_ms: u64) -> Self {
        let (reached, sorter) = (backed_up.clone(), Sorter::new(SORT_BYTES));
        Self {
            time_ms,
            backed_up,
            reached,
            sorter,
            closure: Closure::Unsupported,
            flaw: None,
            settled: None,
            first_left_out: None,
        }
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
            let is_beyond = |positions: &Positions| {
                positions.get(&change.key).is_some_and(|known| change.position > known)
            };
            if !change.is_before(end) || !is_beyond(&self.backed_up) {
                continue;
            }
            if self.settled.as_ref().is_some_and(is_beyond) {
                self.first_left_out = Some(self.first_left_out.unwrap_or(u64::MAX).min(change.position));
            } else {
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
