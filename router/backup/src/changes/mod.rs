//! Continuous backup: the change stream of a table as files, from which a restore reaches any time after a backup.
//!
//! ```text
//! follow.rs    writes the stream, one segment at a time
//! segment.rs   the name and the content of a segment
//! times.rs     which times can be restored, judged by the names of the segments
//! link.rs      which of these times a linked table's copy covers
//! tables.rs    which tables existed at a time
//! cut.rs       reads the changes of several tables up to one consistent cut
//! replay.rs    reads the changes between a backup and a time
//! sorted.rs    sorts these changes by key, and merges them with the records of the backup
//! ```
//! ## Invariants
//! - A segment holds the cursors before and after its changes. A restore checks that they connect, so a missing file is found.
//! - Two followers of one table do no harm, because the change with the highest position wins. They need no lock.
//!
//! ## Restores to a time
//!
//! Before `undb backup follow` saves a file, it closes the cut at the file's watermark, and reads on until it has that cut. If
//! this takes more than about five seconds, it saves the file as pending. A restore reads up to the first closed file that
//! reaches the wanted time. It reports no cut if there is no such file, or if a file that it reads has a coalesced change from
//! that time on.
//!
//! Closing a cut costs one log entry in each shard whose clock is not above it, which includes every idle shard. The watermark
//! cannot replace that entry. It is a reading of one leader's clock and is not replicated, so a write that is already on its
//! way, or a later leader with a slower clock, could still get a stamp below it.
//!
//! A file with a transactional change has format version 4. Older releases refuse it, because they would select by position.

mod cut;
mod follow;
mod link;
mod replay;
mod segment;
mod sorted;
mod tables;
mod times;

pub(crate) use cut::{Exported, changes_to_cut};
pub use follow::follow;
pub use link::TimeBasis;
pub(crate) use replay::{OTHER_SITES, replay};
pub(crate) use segment::FOLDER;
pub(crate) use sorted::Sorted;
#[cfg(test)]
pub(crate) use sorted::sorted_of;
pub(crate) use tables::dropped_tables;
pub use tables::omitted_tables;
pub use times::{Restorable, backup_for_time, restorable, time_text};

use crate::catalog::{Backup, State};
use crate::read::CHUNKS_MAX;
use crate::{Place, Result};
use futures::{StreamExt, TryStreamExt, stream};
use segment::Source;

/// The clock of a machine that takes or prunes backups may differ by this much from the stores' clocks.
const CLOCK_ERROR_MS: u64 = 10 * 60 * 1000;

/// Reads every saved change, and returns the number of files.
pub async fn verify_changes(place: &Place) -> Result<usize> {
    let files = segment::list_all(place).await?.into_values().flat_map(|files| files.segments);
    let read = stream::iter(files).map(|file| async move { file.read(place).await.map(drop) });
    Ok(read.buffered(CHUNKS_MAX).try_collect::<Vec<()>>().await?.len())
}

/// Removes the segments that neither these backups nor any that begins after `now_ms` can need. Returns their sizes.
pub(crate) async fn prune(place: &Place, backups: &[Backup], now_ms: u64) -> Result<Vec<u64>> {
    let begun_ms = |backup: &Backup| match &backup.state {
        State::Whole(head, _) | State::Unfinished(head) => Some(head.begun_ms),
        State::Deleted | State::Unreadable(_) => None,
    };
    let (oldest_ms, mut removed) = (backups.iter().filter_map(begun_ms).fold(now_ms, u64::min), Vec::new());
    for (source, files) in segment::list_all(place).await? {
        let needed = backups.iter().filter_map(|backup| needed_from_ms(backup, &source));
        let needed_ms = needed.fold(now_ms.saturating_sub(CLOCK_ERROR_MS), u64::min);
        let old: Vec<_> = files.segments.iter().take_while(|file| file.name.last_ms < needed_ms).collect();
        removed.extend(old.iter().map(|file| file.bytes));
        place.remove(old.iter().map(|file| file.path.clone()).collect()).await?;
        let samples = files.samples.iter().take_while(|sample| sample.time_ms < needed_ms);
        let mut markers: Vec<_> = samples.map(|sample| source.sample_path(sample)).collect();
        if files.was_dropped_by(oldest_ms.saturating_sub(CLOCK_ERROR_MS)) {
            markers.extend(files.created_ms.map(|time_ms| source.marker(tables::CREATED, time_ms)));
            markers.extend(files.dropped_ms.iter().map(|time_ms| source.marker(tables::DROPPED, *time_ms)));
        }
        removed.extend(markers.iter().map(|_| 0));
        place.remove(markers).await?;
    }
    Ok(removed)
}

/// Returns the time from which a backup needs the changes of a table, if it does.
fn needed_from_ms(backup: &Backup, source: &Source) -> Option<u64> {
    match &backup.state {
        State::Whole(head, done) => source.in_backup(head, done).map(|table| table.changes_from_ms),
        State::Unfinished(head) => source.name_in(head).map(|_| head.begun_ms.saturating_sub(CLOCK_ERROR_MS)),
        State::Deleted | State::Unreadable(_) => None,
    }
}
