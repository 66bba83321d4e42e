//! Keeps applications from taking the top record of a Redis value for that value.
//!
//! The stores send the top record of a collection without its value, and that of a paged string as it is stored, because gateways
//! assemble the string from it.

use crate::hash_tags::named;
use crate::{Error, ErrorCode, Key, Record, Result, Table};
use bytes::Bytes;
use undb_types::{decode_key, redis_kind};

/// Which internal records of Redis values a handle sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordView {
    /// The stores hide and protect the parts of values. A get of a collection, and any read of a paged string, is an error.
    Values,
    /// The same, except that reads return those top records as the stores have sent them.
    WithTops,
    /// Every record is read and written as it is stored.
    Raw,
}

/// Returns true if a record that was requested with its value is the top record of a collection.
fn is_collection(record: &Record) -> bool {
    let is_withheld = record.value.is_empty() && record.value_len > 0;
    redis_kind::is_collection(record.kind)
        && (is_withheld || redis_kind::is_collection_top(record.kind, &record.value))
}

impl Table {
    /// Returns the same table as a client with the option `raw_records` would open it.
    #[doc(hidden)] // For the Redis data model, and for tools that copy records.
    pub fn reading_raw(&self) -> Self {
        Self { records: RecordView::Raw, ..self.clone() }
    }

    /// Returns the same table for the calls of an application. The caller assembles paged strings, and refuses collections.
    #[doc(hidden)] // For proxies and `undb kv`.
    pub fn for_application(self) -> Self {
        Self { records: RecordView::WithTops, ..self }
    }

    /// Returns the same table for a caller that refuses Redis values later.
    pub(crate) fn with_tops(&self) -> Self {
        if self.records == RecordView::Raw { self.clone() } else { self.clone().for_application() }
    }

    /// Fails if a record that was requested with its value is the top record of a collection.
    #[doc(hidden)] // For gateways.
    pub fn refuse_collection(&self, stored: &Key, record: Option<&Record>) -> Result<()> {
        match record.filter(|record| is_collection(record)).and_then(|top| redis_kind::type_name(top.kind)) {
            Some(name) => {
                Err(self.wrong_kind(stored, &format!("a Redis {name}; read it with a Redis client")))
            }
            None => Ok(()),
        }
    }

    fn refuse_paged_string(&self, stored: &Key, record: &Record) -> Result<()> {
        if !redis_kind::is_paged_string(record.kind, &record.value) || !named(stored.clone()).sort.is_empty()
        {
            return Ok(());
        }
        let what = "a Redis string that is stored in pages, which this read cannot assemble; get it through a gateway, \
                    Redis or HTTP, or rewrite it with SET";
        Err(self.wrong_kind(stored, what))
    }

    fn wrong_kind(&self, stored: &Key, what: &str) -> Error {
        let name = named(stored.clone()).hash;
        let message =
            format!("key {:?} of table {:?} is {what}", String::from_utf8_lossy(&name), self.name());
        Error::Rejected { code: ErrorCode::WrongKind, message }
    }

    /// Fails if a scan has read the top record of a paged string with its value.
    pub(crate) fn refuse_scanned_paged_strings(&self, page: &[(Key, Record)]) -> Result<()> {
        if self.records != RecordView::Values {
            return Ok(());
        }
        page.iter().try_for_each(|(key, record)| self.refuse_paged_string(key, record))
    }

    /// Fails if a get that asked for the value has found a collection or a paged string.
    pub(crate) fn refuse_redis_value(&self, encoded_key: &Bytes, record: Option<&Record>) -> Result<()> {
        let may_be_top = |record: &&Record| redis_kind::type_name(record.kind).is_some();
        if self.records == RecordView::Values
            && let Some(record) = record.filter(may_be_top)
            && let Ok((hash, sort)) = decode_key(self.partitioning(), encoded_key)
        {
            let stored = Key { hash, sort };
            self.refuse_collection(&stored, Some(record))?;
            self.refuse_paged_string(&stored, record)?;
        }
        Ok(())
    }

    /// Like [`Table::refuse_redis_value`], with one record for each key.
    pub(crate) fn refuse_redis_values(
        &self,
        encoded_keys: &[Bytes],
        records: &[Option<Record>],
    ) -> Result<()> {
        encoded_keys
            .iter()
            .zip(records)
            .try_for_each(|(key, record)| self.refuse_redis_value(key, record.as_ref()))
    }
}
