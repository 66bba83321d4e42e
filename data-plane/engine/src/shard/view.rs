//! A range of a shard as of one moment, for a reader that takes its time: a backup.
//!
//! It copies nothing. The index keeps the versions of that moment, and garbage collection deletes no file of the whole store that
//! was alive then: whoever holds a view bounds its age.

use super::{Result, Shard};
use crate::tree::{DELETED_KEY_BYTES, Row, RowOrder, Rows};
use undb_types::KeyRange;
use undb_vfs::RowYielder;

/// What a record counts for beside its key and value: a page of small ones takes memory too.
const ROW_BYTES: usize = 128;

/// The records of one moment that have not been read yet. Later writes, splits and merges change nothing in it.
pub struct View {
    /// What had expired by then is left out, unless a later change in the stream of a tracked shard may still extend its TTL.
    pub moment_ms: u64,
    /// A link had written only a part of some changes that belong together.
    pub is_unsettled: bool,
    /// A key of the range had an exclusive lock, so the view may lack a part of a committed transaction.
    pub has_locks: bool,
    /// What a quota charges for the expired and deleted records that the last page has skipped.
    pub skipped_bytes: usize,
    /// The time by which a tracked shard judges expiry instead of `moment_ms`.
    final_expiry_ms: Option<u64>,
    rows: Rows<'static>,
}

impl Shard {
    /// Freezes a range between two entries, as of `now_ms` on the reader's clock. Reads no values and flushes nothing.
    pub fn view(&self, range: &KeyRange, now_ms: u64) -> Result<View> {
        // The marks and the records of a linked shard must belong to the same entry.
        let inner = (self.link().site != 0).then(|| self.inner.lock());
        let is_unsettled = inner.as_ref().is_some_and(|inner| inner.state.marks.get().is_unsettled());
        let final_expiry_ms = self.tracking().map(|_| self.final_expiry_ms());
        let order = RowOrder { reverse: false, keys_only: false, expected: None };
        let freeze = || Ok(self.tree.scan_with_markers(range, order)?);
        let (rows, watch) = self.shape.read(|shape| shape.serves_all(range), || self.locks.view(freeze))?;
        let has_locks =
            watch.is_some_and(|watch| watch.blocker(&[], std::slice::from_ref(range), &[]).is_some());
        let moment_ms = now_ms.max(self.now_ms());
        Ok(View { moment_ms, is_unsettled, has_locks, skipped_bytes: 0, final_expiry_ms, rows })
    }

    /// Returns a time such that no later entry can extend the TTL of a record that has expired by then. The change stream reports
    /// an extension without the value, so a view must have every record that can still get one.
    ///
    /// IMPORTANT: read the time, then the locks, and then freeze. A lock that is not listed is either finished in the view, or was
    /// prepared no earlier than that time.
    fn final_expiry_ms(&self) -> u64 {
        let applied_ms = self.now_ms();
        self.locks().iter().map(|lock| lock.prepared_ms).fold(applied_ms, u64::min)
    }
}

impl View {
    /// The live ones of the next records, of which it reads about `bytes_max`; none: that was all. Blocks.
    pub fn next_page(&mut self, bytes_max: usize) -> Result<Option<Vec<Row>>> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        let mut yielder = RowYielder::default();
        self.skipped_bytes = 0;
        while bytes < bytes_max {
            let Some(row) = self.rows.next().transpose()? else { break };
            let deleted_bytes = row.meta.deleted_keys().map(|keys| keys * DELETED_KEY_BYTES);
            let row_bytes = deleted_bytes.unwrap_or(row.key.len() + row.meta.value_len as usize);
            bytes += ROW_BYTES + row_bytes;
            yielder.count_row(row_bytes);
            if row.meta.is_live(self.final_expiry_ms.unwrap_or(self.moment_ms)) {
                page.push(row);
            } else {
                self.skipped_bytes += row_bytes;
            }
        }
        Ok((bytes > 0).then_some(page))
    }
}
