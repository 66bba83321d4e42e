//! Reads the changes that lead from a backup of a table to a later time.

use super::link::{TimeBasis, watermark_at};
use super::segment::Source;
use super::sorted::{Sorted, Sorter};
use super::times::{link_advice, time_text, times_from, unreachable_time};
use crate::format::{Head, TableDone};
use crate::pace::Pacer;
use crate::read::{self, CHUNKS_MAX};
use crate::{Error, Place, Result};
use futures::{StreamExt, TryStreamExt, stream};
use undb_types::{KeyRange, Positions, counted, first_stamp_at};

const SORT_BYTES: usize = 64 << 20;

/// Returns the last change of each key that was made after the backup and before `time_ms`.
pub(crate) async fn replay(
    place: &Place,
    head: &Head,
    table: &TableDone,
    time_ms: u64,
    basis: TimeBasis,
    pacer: &Pacer<'_>,
) -> Result<Sorted> {
    let table_id =
        head.tables.iter().find(|named| named.name == table.name).map_or(0, |named| named.table_id);
    let files = Source { cluster_id: head.cluster_id.clone(), table_id }.list(place).await?;
    let times = times_from(table, &files, basis);
    if !times.iter().any(|times| times.contains(&time_ms)) {
        return Err(unreachable_time(&table.name, time_ms, &times, link_advice(table, &files, time_ms)));
    }
    if basis == TimeBasis::AsReceived
        && let Some(watermark_ms) = watermark_at(table, &files.samples, time_ms)
    {
        pacer.warn(format!(
            "table {} may lack writes that other sites made after {}, and may have only a part of a \
             batch or transaction that was arriving at the restored time",
            table.name,
            time_text(watermark_ms)
        ));
    }
    let mut files = files.segments;
    // Later segments can only add writes that were unacknowledged at that time. Without them, every attempt gets the same records.
    files.truncate(files.iter().position(|file| file.name.to_ms >= time_ms).map_or(0, |last| last + 1));
    files.retain(|file| file.name.last_ms >= table.changes_from_ms);
    pacer.say(format!("table {}: reading {} of changes", table.name, counted(files.len(), "file")));

    let mut backed_up = Positions::new(KeyRange::all(), 0);
    for part in read::parts(place, table).await? {
        backed_up.set(&part.range(), part.position);
    }
    let (mut reached, mut sorter, end) =
        (backed_up.clone(), Sorter::new(SORT_BYTES), first_stamp_at(time_ms));
    let read =
        stream::iter(&files).map(|file| async move { file.read(place).await.map(|read| (file, read)) });
    let mut segments = read.buffered(CHUNKS_MAX);
    while let Some((file, (before, changes, after))) = segments.try_next().await? {
        if !advance(&mut reached, before.positions(), after.positions()) {
            return Err(Error::Damaged(format!("a file of changes before {} is missing", file.path)));
        }
        for change in changes {
            if change.position < end
                && backed_up.get(&change.key).is_some_and(|known| change.position > known)
            {
                sorter.add(change)?;
            }
        }
    }
    sorter.finish()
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
