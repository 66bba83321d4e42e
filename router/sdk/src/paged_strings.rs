//! Keeps applications from taking the top record of a paged Redis string for its value. Only proxies can assemble the pages.

use crate::hash_tags::named;
use crate::{Error, ErrorCode, Key, Record, Result, Table};
use bytes::Bytes;
use undb_types::{decode_key, redis_kind};

impl Table {
    /// Returns the same table with gets that return the top record of a paged Redis string instead of an error.
    #[doc(hidden)] // For the Redis data model, and for tools that copy records.
    pub fn reading_raw(&self) -> Self {
        Self { reads_raw: true, ..self.clone() }
    }

    /// Fails if a record that was read with its value is the top record of a paged string.
    pub(crate) fn refuse_paged_string(&self, encoded_key: &Bytes, record: Option<&Record>) -> Result<()> {
        // An application can have used this kind for values of its own.
        let is_top = |record: &Record| {
            record.kind == redis_kind::PAGED_STRING
                && redis_kind::parts_prefix(record.kind, &record.value).is_some()
        };
        if self.reads_raw || !record.is_some_and(is_top) {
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
