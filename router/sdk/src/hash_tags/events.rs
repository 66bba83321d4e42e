//! Gives the events of tagged records their names, once the table no longer uses hash tags.
//!
//! A move deletes the tagged form, and the put under the name arrives from another shard, earlier or later. An event of a tagged
//! record is therefore left out if the name has a newer record, whose own event reports it. A reader may have received the tagged
//! key before the conversion, so the removal of that key is reported too, unless the reader sees only names.

use super::name_of;
use super::reads::with_tagged_forms;
use crate::{ChangeBatch, ChangeCursor, ChangeEvent, ChangeKind, Key, Result, Table};
use undb_proto::v1::KeyAccess;
use undb_types::{KeyRange, TRANSACTION_RECORDS_MAX, encode_key};

/// The part of a change stream that renames its events.
pub(crate) struct EventRenamer {
    table: Table,
    range: KeyRange,
    /// The reader translates tagged keys itself, and would take the removal of one for that of its name.
    pub sees_only_names: bool,
    /// A batch that has not been returned, because its names are being read.
    pending: Option<ChangeBatch>,
    cursor_before: Option<ChangeCursor>,
}

impl EventRenamer {
    /// Returns `None` if the table cannot have events of tagged records.
    pub fn new(table: &Table, range: KeyRange) -> Option<Self> {
        let routes = table.route.current();
        let had_tags = routes.hash_tags || routes.key_fence_ms != 0;
        (had_tags && table.key_access == KeyAccess::Ordinary).then(|| Self {
            table: table.at_this_site().with_stored_keys(),
            range,
            sees_only_names: false,
            pending: None,
            cursor_before: None,
        })
    }

    /// Returns true if it needs the batch that follows `cursor`.
    pub fn is_idle(&mut self, cursor: &ChangeCursor) -> bool {
        if self.pending.is_none() {
            self.cursor_before = Some(cursor.clone());
        }
        self.pending.is_none()
    }

    pub fn accept(&mut self, batch: ChangeBatch) {
        self.pending = Some(batch);
    }

    /// Returns the cursor before the pending batch, if there is one.
    pub fn cursor(&self) -> Option<&ChangeCursor> {
        self.cursor_before.as_ref().filter(|_| self.pending.is_some())
    }

    /// Returns the pending batch with its events renamed. Dropping the future loses nothing.
    pub async fn take(&mut self) -> Result<ChangeBatch> {
        if let Some(batch) = &self.pending
            && batch.events.iter().any(|event| name_of(&event.key).is_some())
            && !self.table.hash_tags()
        {
            let events = Box::pin(self.rename(&batch.events)).await?;
            return Ok(ChangeBatch { events, ..self.pending.take().unwrap_or_default() });
        }
        Ok(self.pending.take().unwrap_or_default())
    }

    async fn rename(&self, events: &[ChangeEvent]) -> Result<Vec<ChangeEvent>> {
        let is_inside =
            |name: &Key| self.range.contains(&encode_key(self.table.partitioning(), &name.hash, &name.sort));
        let names: Vec<Key> =
            events.iter().filter_map(|event| name_of(&event.key)).filter(is_inside).collect();
        let mut is_superseded = Vec::with_capacity(names.len());
        for names in names.chunks(TRANSACTION_RECORDS_MAX / 2) {
            // A whole read of both forms sees all of a move, also in a link's copy.
            let both = self.table.get_whole(with_tagged_forms(names), false).await?;
            is_superseded.extend(both[..names.len()].iter().map(Option::is_some));
        }
        let mut is_superseded = is_superseded.into_iter();
        let mut renamed = Vec::with_capacity(events.len());
        for event in events {
            let name = name_of(&event.key);
            let is_removal = matches!(event.kind, ChangeKind::Delete | ChangeKind::Expire);
            if name.is_none() || (is_removal && !self.sees_only_names) {
                renamed.push(event.clone());
            }
            if let Some(key) = name.filter(|key| is_inside(key) && is_superseded.next() == Some(false)) {
                renamed.push(ChangeEvent { key, ..event.clone() });
            }
        }
        Ok(renamed)
    }
}
