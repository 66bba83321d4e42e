//! Reads a Redis value of any size in batches, for `undb export`.
//!
//! Pages never change, so a collection is read as it was when its top record was read, or the read ends with
//! [`ReadError::Changed`]. The fields of a hash in the old form change in place, so without a snapshot its read ends with the
//! same error unless a second pass finds it unchanged (`confirm.rs`). The table's reads must be linearizable.

mod confirm;
mod fields;

pub use confirm::{read_again, unconfirmed_hashes};
pub use fields::fields_of;

use crate::Failure;
use crate::collection::{Header, RdbPieces, TreeEntry, Walk, is_old_hash};
use bytes::{Buf, Bytes};
use confirm::{FieldsSeen, confirm_fields};
use undb_rdb::Value;
use undb_sdk::{Key, Record, Scan, ScanOptions, Span, Table};
use undb_types::redis_kind;

const BATCH_PAGES_MAX: usize = 256;
/// A batch is larger only if it has a single page.
const BATCH_BYTES_MAX: u64 = 4 << 20;

/// Why a value was not read to its end.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A write has replaced a part of the value. Reading its top record again starts over.
    #[error("the value changed while it was read")]
    Changed,
    /// The records of the value do not fit together.
    #[error("the value is corrupt or incomplete")]
    Corrupt,
    /// A read has failed.
    #[error(transparent)]
    Table(#[from] undb_sdk::Error),
}

impl From<Failure> for ReadError {
    fn from(_: Failure) -> Self {
        Self::Corrupt
    }
}

/// A batch of a value.
#[derive(Default)]
pub struct ValueBatch {
    /// Its fields or pages as they are stored.
    pub records: Vec<(Key, Record)>,
    /// Its next elements, as pieces for `undb_rdb::KeyEncoder`.
    pub pieces: Vec<Value>,
}

enum State {
    Hash { hash: Header, scan: Option<Box<Scan>>, known: Vec<(Key, Record)>, seen: FieldsSeen },
    Collection(Walk, RdbPieces),
}

/// The read of one hash, list, set, sorted set, stream or paged string.
pub struct ValueReader {
    table: Table,
    key: Key,
    top: Record,
    /// What the sort keys of its fields or pages begin with.
    prefix: Bytes,
    state: State,
}

impl ValueReader {
    /// Begins at a record for which [`crate::is_redis_top`] holds. `following` are the records that the same page of a scan
    /// has after it, at the same moment. If they include all fields of a hash, nothing more is read.
    pub fn new(table: &Table, key: Key, top: Record, following: &[(Key, Record)]) -> Result<Self, ReadError> {
        let prefix = parts_prefix(&key, &top).ok_or(ReadError::Corrupt)?;
        let state = if is_old_hash(&top) {
            let hash = Header::decode(&top.value).ok_or(ReadError::Corrupt)?;
            let is_field =
                |(other, _): &&(Key, Record)| other.hash == key.hash && other.sort.starts_with(&prefix);
            let mut known: Vec<_> = following.iter().take_while(is_field).cloned().collect();
            let mut scan = None;
            if known.len() as u64 != hash.len {
                known.clear();
                scan = Some(Box::new(
                    table.scan(ScanOptions::over(Span::Within(key.hash.clone(), prefix.clone())))?,
                ));
            }
            State::Hash { hash, scan, known, seen: FieldsSeen::default() }
        } else {
            let walk = Walk::new(top.kind, &top.value).ok_or(ReadError::Corrupt)?;
            let pieces = RdbPieces::new(&top, walk.header.clone(), table.now_ms().unwrap_or(0));
            State::Collection(walk, pieces)
        };
        Ok(Self { table: table.clone(), key, top, prefix, state })
    }

    /// Returns true if [`Self::finish`] must read the fields of a hash again, which a snapshot would save.
    fn needs_second_pass(&self) -> bool {
        matches!(self.state, State::Hash { scan: Some(_), .. }) && !self.table.is_at_snapshot()
    }

    /// Returns true for a paged string to which HTTP has given a content type.
    pub fn has_content_type(&self) -> bool {
        let State::Collection(walk, _) = &self.state else { return false };
        let flat_kind = walk.header.get(8..).and_then(|mut rest| rest.try_get_u32().ok());
        self.top.kind == redis_kind::PAGED_STRING && flat_kind != Some(0)
    }

    /// Returns the next batch, or `None` at the end.
    pub async fn next_batch(&mut self) -> Result<Option<ValueBatch>, ReadError> {
        let (walk, pieces) = match &mut self.state {
            State::Collection(walk, pieces) => (walk, pieces),
            State::Hash { scan, known, seen, .. } => {
                let records = match scan {
                    Some(scan) => scan.next_page().await?,
                    None => Some(std::mem::take(known)).filter(|known| !known.is_empty()),
                };
                let Some(records) = records else { return Ok(None) };
                seen.add(&records);
                let field = |(key, record): &(Key, Record)| {
                    (key.sort.slice(self.prefix.len()..), record.value.clone())
                };
                let pieces = vec![Value::Hash(records.iter().map(field).collect())];
                return Ok(Some(ValueBatch { records, pieces }));
            }
        };
        let mut entries: Vec<TreeEntry> = walk.entries();
        let pages = walk.next_pages(BATCH_PAGES_MAX);
        if entries.is_empty() && pages.is_empty() {
            return Ok(None);
        }
        let page_key = |(number, _): &(u64, bool)| {
            Key::new(self.key.hash.clone(), [&self.prefix[..], &number.to_be_bytes()].concat())
        };
        let (keys, may_be_large) = (pages.iter().map(page_key).collect(), pages.iter().any(|page| page.1));
        let Some(records) = read_pages(&self.table, keys, may_be_large).await? else {
            let version = self.table.meta(&self.key).await?.map(|record| record.version);
            return Err(if version == Some(self.top.version) {
                ReadError::Corrupt
            } else {
                ReadError::Changed
            });
        };
        walk.supply(records.iter().map(|(_, record)| &record.value))?;
        entries.extend(walk.entries());
        Ok(Some(ValueBatch { records, pieces: pieces.convert(entries)? }))
    }

    /// After the last batch, returns the top record that matches the batches, and the last pieces. There is at least one piece.
    pub async fn finish(self) -> Result<(Record, Vec<Value>), ReadError> {
        let needs_second_pass = self.needs_second_pass();
        let (hash, seen) = match self.state {
            State::Collection(_, pieces) => return Ok((self.top, pieces.finish()?)),
            State::Hash { hash, seen, .. } => (hash, seen),
        };
        let mut top = self.top;
        if needs_second_pass {
            let fields = Span::Within(self.key.hash.clone(), self.prefix);
            confirm_fields(&self.table, &self.key, top.version, fields, seen).await?;
        }
        if seen.count == 0 {
            return Err(ReadError::Corrupt);
        }
        top.value = Header { len: seen.count, ..hash }.encode();
        Ok((top, vec![Value::Hash(Vec::new())]))
    }
}

/// Returns what the sort keys of a value's fields or pages begin with.
fn parts_prefix(key: &Key, top: &Record) -> Option<Bytes> {
    Some([&key.sort[..], &redis_kind::parts_prefix(top.kind, &top.value)?].concat().into())
}

/// Reads as many of the first pages as fit into a batch. Returns `None` if one is missing.
async fn read_pages(
    table: &Table,
    mut keys: Vec<Key>,
    may_be_large: bool,
) -> Result<Option<Vec<(Key, Record)>>, ReadError> {
    if keys.is_empty() {
        return Ok(Some(Vec::new()));
    }
    if may_be_large {
        let mut bytes = 0;
        let fits = |record: &Option<Record>| {
            bytes += record.as_ref().map_or(0, |record| u64::from(record.value_len));
            bytes <= BATCH_BYTES_MAX
        };
        let count = table.meta_many(keys.clone()).await?.into_iter().take_while(fits).count();
        keys.truncate(count.max(1));
    }
    let records = table.get_many(keys.clone()).await?;
    Ok(keys.into_iter().zip(records).map(|(key, record)| Some((key, record?))).collect())
}
