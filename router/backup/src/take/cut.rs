//! Brings the exported tables of a backup to one consistent cut (docs/internals/consistent-cuts.md).
//!
//! The changes since each export are applied to the chunks, so the backup has the same format with and without a cut.
//!
//! ## Plain backups
//!
//! A store keeps only four views, so the shards cannot all be read at one moment.
//!
//! 1. The backup takes a lease on every shard of a table, and exports the shards one after the other. Each export reports its
//!    position in the change stream.
//! 2. After the last table, it reads all streams from these positions, until none is behind.
//! 3. It chooses a stamp T above every export and every change that it has read, closes the cut, and reads the rest.
//! 4. It applies the changes to the chunks that they touch.
//!
//! A stream that is behind gives only the latest state of each key. If that state is outside the cut, the state at the cut may
//! be lost, and the backup repeats steps 2 and 3 with a later T, five times at most. A table that fails keeps its exports, and
//! the backup records the reason. Splits, merges, moves and failovers need nothing special, because positions belong to key
//! ranges.
//!
//! The stream reports a new TTL without the value, so an export must have every record whose TTL can still be extended. A view
//! of a tracked or leased shard therefore judges expiry by the shard's applied time, or by the time of its oldest lock, instead
//! of the host's clock. It can contain records that have expired. A restore leaves out those that had expired at the moment of
//! their part, even if the clocks of its cluster are behind.
//!
//! One view of a whole table is already a cut if the shard has no lock. A backup of only that table skips all these steps.

use super::{TableParts, Taking, complete};
use crate::changes::{Exported, OTHER_SITES, Sorted, changes_to_cut};
use crate::format::Part;
use crate::{Error, Result};
use futures::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use undb_sdk::ErrorCode;
use undb_types::{KeyRange, Positions};

/// The cut gets at least this long, even if failing shards are not retried.
const PATIENCE_MIN: Duration = Duration::from_secs(15);
/// Catching up may scan the index of every shard. It gets a second more for each this many records.
const SCANNED_RECORDS_PER_S: u64 = 100_000;

const UNRECORDED: &str =
    "its shards did not record their changes, which needs free disk space and the right to write";
const EXPIRED: &str = "its shards no longer had all changes since they were read, for example because the backup was \
                       interrupted for over ten minutes; take a new backup";

/// Returns true if the parts are one view of a whole table, in which no transaction was unfinished.
pub(super) fn is_one_view(parts: &[Part]) -> bool {
    matches!(parts, [part] if part.is_unlocked && part.range() == KeyRange::all())
}

/// Returns the positions from which the changes of a table are needed, or why they cannot give a cut.
fn export_positions(parts: &[Part]) -> Result<Positions, &'static str> {
    let mut positions = Positions::new(KeyRange::all(), 0);
    for part in parts {
        match part.position.max(part.leased_position) {
            _ if part.link_copy.is_some() => return Err(OTHER_SITES),
            0 => return Err(UNRECORDED),
            position => positions.set(&part.range(), position),
        }
    }
    Ok(positions)
}

fn reason(error: &Error) -> String {
    match error {
        Error::Cluster(error) if error.code() == ErrorCode::CursorExpired => EXPIRED.into(),
        other => other.to_string(),
    }
}

impl Taking<'_> {
    /// Gives each table the time of the cut, or the reason why it is left as it was exported. Only the location can fail.
    pub(super) async fn cut(&self, tables: &mut [TableParts<'_>], export_time: Duration) -> Result<()> {
        let parts = || tables.iter().flat_map(|table| &table.parts);
        let earliest_ms = parts().map(|part| part.moment_ms).max().unwrap_or(0) + 1;
        let records: u64 = parts().map(|part| part.size.records).sum();
        if let [only] = &mut *tables
            && is_one_view(&only.parts)
            && only.parts[0].link_copy.is_none()
        {
            only.cut = Ok(earliest_ms);
            return Ok(());
        }
        let (mut candidates, mut exported) = (Vec::new(), Vec::new());
        for table in tables {
            match export_positions(&table.parts) {
                Ok(positions) => {
                    exported.push(Exported {
                        table: table.table.clone(),
                        table_id: table.wanted.table_id,
                        positions,
                    });
                    candidates.push(table);
                }
                Err(why) => table.cut = Err(why.into()),
            }
        }
        if candidates.is_empty() {
            return Ok(());
        }
        self.pacer.say("adding the changes that were made during the backup".into());
        let scan_time = export_time.max(Duration::from_secs(records / SCANNED_RECORDS_PER_S));
        let patience = self.pacer.retry_for().max(PATIENCE_MIN).saturating_add(scan_time);
        let (cut_ms, changes) = changes_to_cut(exported, earliest_ms, patience).await;
        let applied = stream::iter(candidates.into_iter().zip(changes))
            .map(|(table, changes)| self.apply(table, changes, cut_ms));
        applied.buffer_unordered(self.pacer.parallel).try_collect().await
    }

    async fn apply(&self, table: &mut TableParts<'_>, changes: Result<Sorted>, cut_ms: u64) -> Result<()> {
        let changes = match self.check_only_writer(table).await.and(changes) {
            Ok(changes) => changes,
            Err(error) => {
                table.cut = Err(reason(&error));
                return Ok(());
            }
        };
        let (writer, changes) = (&self.chunk_writer(), &changes);
        let parts = stream::iter(std::mem::take(&mut table.parts)).map(|part| async move {
            let _turn = self.pacer.turn().await;
            writer.apply(part, changes, cut_ms).await
        });
        table.parts = parts.buffered(self.pacer.parallel).try_collect().await?;
        table.cut = Ok(cut_ms);
        Ok(())
    }

    /// A failover since the export may have made this site a standby.
    async fn check_only_writer(&self, table: &TableParts<'_>) -> Result<()> {
        if table.table.link_site().0 == 0 {
            return Ok(());
        }
        match self.pacer.patiently(|| complete::link_copy_of(self.client, &table.table)).await? {
            Some(_) => Err(Error::Invalid(OTHER_SITES.into())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::LinkCopy;

    #[test]
    fn a_cut_needs_one_unlocked_view_or_a_position_for_every_part() {
        let whole = Part { is_unlocked: true, ..Part::default() };
        let left = Part { end: "m".into(), position: 5, ..whole.clone() };
        let right = Part { start: "m".into(), leased_position: 7, ..whole.clone() };
        assert!(is_one_view(&[whole]) && !is_one_view(&[Part::default()]));
        assert!(!is_one_view(std::slice::from_ref(&left)) && !is_one_view(&[left.clone(), right.clone()]));

        let with = |right: Part| export_positions(&[left.clone(), right]);
        let positions = with(right.clone()).expect("both parts have a position");
        assert_eq!([positions.get(b"a"), positions.get(b"z")], [Some(5), Some(7)]);
        assert_eq!(with(Part { leased_position: 0, ..right.clone() }).err(), Some(UNRECORDED));
        assert_eq!(with(Part { link_copy: Some(LinkCopy::default()), ..right }).err(), Some(OTHER_SITES));
    }
}
