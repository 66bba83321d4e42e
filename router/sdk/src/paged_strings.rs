//! Keeps applications from taking the top record of a paged Redis string for its value. Only proxies can assemble the pages.

use crate::hash_tags::named;
use crate::{ChangeEvent, Error, ErrorCode, Key, Record, Result, Table};
use bytes::Bytes;
use undb_types::{Partitioning, decode_key, encode_key, redis_kind};

/// Which internal records of Redis values a handle sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordView {
    /// The stores hide pages and protect values, and reading a paged string is an error.
    Values,
    /// The same, except that gets and scans return the top record of a paged string.
    WithTops,
    /// Every record is read and written as it is stored.
    Raw,
}

impl RecordView {
    /// Removes the events of hidden records, and the values of paged strings. The stores cannot do this, because handles with
    /// different views share subscriptions.
    pub(crate) fn filter_events(self, events: &mut Vec<ChangeEvent>) {
        if self == Self::Raw {
            return;
        }
        events.retain_mut(|ChangeEvent { key, record, .. }| {
            if redis_kind::is_paged_string(record.kind, &record.value) {
                (record.value, record.value_len) = (Bytes::new(), 0);
            }
            let order = Partitioning::Range;
            !(redis_kind::is_internal(record.kind)
                && redis_kind::is_hidden(order, &encode_key(order, &key.hash, &key.sort), record.kind))
        });
    }
}

impl Table {
    /// Returns the same table as a client with the option `raw_records` would open it.
    #[doc(hidden)] // For the Redis data model, and for tools that copy records.
    pub fn reading_raw(&self) -> Self {
        Self { records: RecordView::Raw, ..self.clone() }
    }

    /// Returns the same table for the calls of an application, whose paged strings the caller assembles.
    #[doc(hidden)] // For proxies and `undb kv`.
    pub fn for_application(self) -> Self {
        Self { records: RecordView::WithTops, ..self }
    }

    /// Returns the same table for a caller that refuses paged strings later.
    pub(crate) fn with_tops(&self) -> Self {
        if self.records == RecordView::Raw { self.clone() } else { self.clone().for_application() }
    }

    /// Like [`Table::refuse_paged_string`], for the records of a scan.
    pub(crate) fn refuse_scanned_paged_strings(&self, page: &[(Key, Record)]) -> Result<()> {
        let mut tops = page.iter().filter(|(_, record)| record.kind == redis_kind::PAGED_STRING);
        tops.try_for_each(|(key, record)| {
            self.refuse_paged_string(&key.encode(self.partitioning())?, Some(record))
        })
    }

    /// Fails if a record that was read with its value is the top record of a paged string.
    pub(crate) fn refuse_paged_string(&self, encoded_key: &Bytes, record: Option<&Record>) -> Result<()> {
        let is_top = |record: &Record| redis_kind::is_paged_string(record.kind, &record.value);
        if self.records != RecordView::Values || !record.is_some_and(is_top) {
            return Ok(());
        }
        let name = decode_key(self.partitioning(), encoded_key).map(|(hash, sort)| named(Key { hash, sort }));
        let Some(name) = name.ok().filter(|name| name.sort.is_empty()) else { return Ok(()) };
        let message = format!(
            "key {:?} of table {:?} is a Redis string that is stored in pages, which this read cannot assemble; get it \
             through a gateway, Redis or HTTP, or rewrite it with SET",
            String::from_utf8_lossy(&name.hash),
            self.name()
        );
        Err(Error::Rejected { code: ErrorCode::WrongKind, message })
    }

    /// Like [`Table::refuse_paged_string`], with one record for each key.
    pub(crate) fn refuse_paged_strings(
        &self,
        encoded_keys: &[Bytes],
        records: &[Option<Record>],
    ) -> Result<()> {
        encoded_keys
            .iter()
            .zip(records)
            .try_for_each(|(key, record)| self.refuse_paged_string(key, record.as_ref()))
    }
}
