//! Records, cut into chunks at keys that the keys themselves choose. Pure.
//!
//! ```text
//! record   length of the key u32 | of the value u32 | kind u32 | expire_at_ms u64 | encoded key | value        all LE
//! ```
//! A chunk ends behind a record by the hash of its key, the more likely the larger it is. So a write, a delete or a split of the
//! shard moves the ends of a chunk or two, and the others are the same as in the backup before.

use crate::format::Size;
use bytes::{Buf, BufMut, Bytes};
use std::ops::Range;
use undb_sdk::BulkRecord;

const RECORD_HEAD_BYTES: usize = 20;

/// A chunk that is not written yet.
#[derive(Clone, Debug, Default)]
pub struct Cut {
    /// Its records.
    pub bytes: Vec<u8>,
    /// Encoded.
    pub first_key: Bytes,
    /// Encoded, and inclusive.
    pub last_key: Bytes,
    /// With nothing written.
    pub size: Size,
}

/// Collects records until a chunk ends.
#[derive(Debug)]
pub struct Cutter {
    chunk_bytes: usize,
    cut: Cut,
}

impl Cutter {
    /// For chunks of about so many bytes: from a quarter of that to four times as many and one record.
    pub fn new(chunk_bytes: u32) -> Self {
        Self { chunk_bytes: chunk_bytes.max(1) as usize, cut: Cut::default() }
    }

    /// Takes a record whose key is behind those before; gives the chunk that ends with it.
    pub fn add(&mut self, record: &BulkRecord) -> Option<Cut> {
        let (before, cut) = (self.cut.bytes.len(), &mut self.cut);
        cut.bytes.put_u32_le(record.key.len() as u32);
        cut.bytes.put_u32_le(record.value.len() as u32);
        cut.bytes.put_u32_le(record.kind);
        cut.bytes.put_u64_le(record.expire_at_ms);
        cut.bytes.extend_from_slice(&record.key);
        cut.bytes.extend_from_slice(&record.value);
        if cut.size.records == 0 {
            // A copy, here and in `rest`: a key must not keep the page that it came in.
            cut.first_key = Bytes::copy_from_slice(&record.key);
        }
        cut.last_key = record.key.clone();
        cut.size.records += 1;
        cut.size.bytes += bytes_of(record);
        let len = cut.bytes.len();
        let is_chosen =
            xxhash_rust::xxh3::xxh3_64(&record.key) % (self.chunk_bytes as u64) < (len - before) as u64;
        let ends = len >= 4 * self.chunk_bytes || (is_chosen && len >= self.chunk_bytes / 4);
        if ends { self.rest() } else { None }
    }

    /// What has been added since the last chunk.
    pub fn rest(&mut self) -> Option<Cut> {
        let cut = std::mem::take(&mut self.cut);
        (cut.size.records > 0).then(|| Cut { last_key: Bytes::copy_from_slice(&cut.last_key), ..cut })
    }
}

/// What a record counts for.
pub fn bytes_of(record: &BulkRecord) -> u64 {
    (record.key.len() + record.value.len()) as u64
}

/// The records of a chunk, each with where it lies; none: the last is cut off.
pub fn records(chunk: &Bytes) -> Option<Vec<(BulkRecord, Range<usize>)>> {
    let (mut records, mut rest) = (Vec::new(), chunk.clone());
    while !rest.is_empty() {
        let start = chunk.len() - rest.len();
        if rest.len() < RECORD_HEAD_BYTES {
            return None;
        }
        let (key_len, value_len) = (rest.get_u32_le() as usize, rest.get_u32_le() as usize);
        let (kind, expire_at_ms) = (rest.get_u32_le(), rest.get_u64_le());
        if rest.len() < key_len.checked_add(value_len)? {
            return None;
        }
        let (key, value) = (rest.split_to(key_len), rest.split_to(value_len));
        records.push((BulkRecord { key, value, kind, expire_at_ms }, start..chunk.len() - rest.len()));
    }
    Some(records)
}
