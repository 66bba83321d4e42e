//! A string that is stored in pages, so that a small change writes little.
//!
//! ```text
//! header  length in bytes u64 | the kind that the string would have as one record u32
//! entry   offset / CHUNK_BYTES u32 -> the bytes from that offset on, without trailing zeros
//! ```
//! A chunk of zeros has no entry, so a high offset costs no more than a low one.

use super::KIND_PAGED_STRING;
use super::head::Head;
use super::tree::Tree;
use crate::Failure;
use crate::command::Context;
use bytes::{Buf, Bytes};
use std::collections::BTreeMap;
use std::ops::Range;
use undb_sdk::Record;
use undb_types::redis_kind::paged_string_len;

/// Four chunks fill a page.
pub const CHUNK_BYTES: usize = 1000;
/// The chunks of a longer range are read by position instead of by key.
const LOOKUPS_MAX: usize = 4;

/// A paged string inside a transaction.
pub struct PagedString {
    head: Head,
    tree: Tree,
    /// Its length in bytes.
    pub len: usize,
    /// The kind that it would have as one record, which tells its content type.
    pub flat_kind: u32,
}

fn chunk_key(index: usize) -> Bytes {
    Bytes::copy_from_slice(&(index as u32).to_be_bytes())
}

impl PagedString {
    /// Begins an empty string. The key must be absent or hold a string of one record, whose expiry is kept.
    pub fn new(cx: &Context, key: &Bytes, flat_kind: u32) -> Result<Self, Failure> {
        let (head, [tree]) = Head::new(cx, key, KIND_PAGED_STRING)?;
        Ok(Self { head: head.in_place(), tree, len: 0, flat_kind })
    }

    /// Returns the length of the string if a record, which must have its value, is the top record of one.
    pub fn len_of(record: &Record) -> Option<u64> {
        paged_string_len(record.kind, &record.value)
    }

    /// Opens the paged string that the transaction has found under a key.
    pub async fn open(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        let (head, [tree]) = Head::open(cx, key, KIND_PAGED_STRING).await?.ok_or(Failure::CONTENDED)?;
        let mut header = head.header.clone();
        match (header.try_get_u64().ok().and_then(|len| u32::try_from(len).ok()), header.try_get_u32()) {
            (Some(len), Ok(flat_kind)) => Ok(Self { head, tree, len: len as usize, flat_kind }),
            _ => Err(Failure::CORRUPT_COLLECTION),
        }
    }

    /// Returns the stored chunks that overlap some ranges of bytes, by their offsets.
    pub async fn chunks(&mut self, ranges: Vec<Range<usize>>) -> Result<BTreeMap<usize, Bytes>, Failure> {
        let (mut keys, mut entries) = (Vec::new(), Vec::new());
        for range in ranges {
            let indexes = range.start / CHUNK_BYTES..range.end.min(self.len).div_ceil(CHUNK_BYTES);
            if indexes.len() <= LOOKUPS_MAX {
                keys.extend(indexes.map(chunk_key));
            } else {
                let positions = self.tree.between(&chunk_key(indexes.start), &chunk_key(indexes.end)).await?;
                entries.extend(self.tree.range(positions).await?);
            }
        }
        let values = self.tree.get(&keys).await?;
        entries.extend(keys.into_iter().zip(values).filter_map(|(key, value)| Some((key, value?))));
        let chunk = |(mut key, value): (Bytes, Bytes)| match key.try_get_u32() {
            Ok(index) if value.len() <= CHUNK_BYTES => Ok((index as usize * CHUNK_BYTES, value)),
            _ => Err(Failure::CORRUPT_COLLECTION),
        };
        entries.into_iter().map(chunk).collect()
    }

    /// Stages the string with the new content of some chunks, each with its offset.
    pub async fn save(mut self, cx: &Context, chunks: Vec<(usize, Bytes)>) -> Result<(), Failure> {
        let change = |(offset, chunk): (usize, Bytes)| {
            let last = chunk.iter().rposition(|byte| *byte != 0);
            (chunk_key(offset / CHUNK_BYTES), last.map(|last| chunk.slice(..=last)))
        };
        self.tree.apply(chunks.into_iter().map(change).collect()).await?;
        self.head.header =
            [&(self.len as u64).to_be_bytes()[..], &self.flat_kind.to_be_bytes()].concat().into();
        self.head.save(cx, [self.tree]).await
    }
}
