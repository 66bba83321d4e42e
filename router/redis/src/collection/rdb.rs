//! Converts the entries of a collection, in the order of a [`Walk`](super::Walk), to pieces of a value of `undb-rdb`.

use super::node::{Entry, take_sized};
use super::set::unhashed;
use super::sorted_set::scored;
use super::stream::{group, pending, seen_ms};
use super::{
    CHUNK_BYTES, Field, KIND_HASH, KIND_LIST, KIND_SET, KIND_SORTED_SET, KIND_STREAM, StreamId, TreeEntry,
};
use crate::Failure;
use bytes::{Buf, Bytes};
use std::collections::BTreeMap;
use undb_rdb::{self as rdb, Value};

/// The gaps of a paged string are slices of this, so they take no memory.
static ZEROS: [u8; 1 << 16] = [0; 1 << 16];

/// The conversion of one collection.
pub struct RdbPieces {
    kind: u32,
    header: Bytes,
    /// For a hash in which fields expire, the time by which they are left out.
    expired_by_ms: Option<u64>,
    /// How much of a paged string has been returned.
    offset: usize,
    /// The consumer groups of a stream by name, and their consumers by group and name.
    groups: BTreeMap<Bytes, rdb::Group>,
    consumers: BTreeMap<(Bytes, Bytes), rdb::Consumer>,
}

/// Returns the fields of a hash as a value, with their expiries or without.
pub fn hash_value(fields: Vec<Field>, has_expiries: bool) -> Value {
    match has_expiries {
        true => Value::ExpiringHash(
            fields.into_iter().map(|field| (field.name, field.value, field.expire_at_ms)).collect(),
        ),
        false => Value::Hash(fields.into_iter().map(|field| (field.name, field.value)).collect()),
    }
}

fn rdb_id(id: StreamId) -> rdb::StreamId {
    rdb::StreamId { ms: id.ms, seq: id.sequence }
}

fn stream_entry((key, value): Entry) -> rdb::StreamEntry {
    let mut rest = &value[..];
    let mut word = || take_sized(&mut rest).map(|word| value.slice_ref(word));
    let fields = std::iter::from_fn(|| Some((word()?, word()?))).collect();
    rdb::StreamEntry { id: rdb_id(StreamId::at_end_of(&key)), fields }
}

impl RdbPieces {
    /// Begins a collection with this top record and header, as it is at some time.
    pub fn new(top: &undb_sdk::Record, header: Bytes, now_ms: u64) -> Self {
        let expired_by_ms = super::has_expiring_fields(top).then_some(now_ms);
        Self {
            kind: top.kind,
            header,
            expired_by_ms,
            offset: 0,
            groups: BTreeMap::new(),
            consumers: BTreeMap::new(),
        }
    }

    /// Returns the pieces for the next entries.
    pub fn convert(&mut self, entries: Vec<TreeEntry>) -> Result<Vec<Value>, Failure> {
        let mut elements = Vec::with_capacity(entries.len());
        for (tree, entry) in entries {
            if tree == 0 {
                elements.push(entry);
            } else if self.kind == KIND_STREAM {
                self.add_group_state(&entry).ok_or(Failure::CORRUPT_COLLECTION)?;
            }
        }
        Ok(vec![match self.kind {
            KIND_HASH => {
                let mut fields: Vec<Field> = elements
                    .into_iter()
                    .map(Field::decode)
                    .collect::<Option<_>>()
                    .ok_or(Failure::CORRUPT_COLLECTION)?;
                fields.retain(|field| field.lives_at(self.expired_by_ms.unwrap_or(0)));
                hash_value(fields, self.expired_by_ms.is_some())
            }
            KIND_LIST => Value::List(elements.into_iter().map(|(_, element)| element).collect()),
            KIND_SET => Value::Set(elements.iter().map(|(key, _)| unhashed(key)).collect()),
            KIND_SORTED_SET => Value::SortedSet(scored(elements)),
            KIND_STREAM => {
                let entries = elements.into_iter().map(stream_entry).collect();
                Value::Stream(rdb::Stream { entries, ..rdb::Stream::default() })
            }
            _ => return self.string_pieces(elements).ok_or(Failure::CORRUPT_COLLECTION),
        }])
    }

    /// Returns the last pieces, of which there is at least one.
    pub fn finish(mut self) -> Result<Vec<Value>, Failure> {
        match self.kind {
            KIND_HASH | KIND_LIST | KIND_SET | KIND_SORTED_SET => self.convert(Vec::new()),
            KIND_STREAM => Ok(vec![Value::Stream(self.stream_state().ok_or(Failure::CORRUPT_COLLECTION)?)]),
            _ => {
                let zeros = self.string_len().and_then(|len| self.zeros_up_to(len));
                Ok([zeros.ok_or(Failure::CORRUPT_COLLECTION)?, vec![Value::String(Bytes::new())]].concat())
            }
        }
    }

    fn string_len(&self) -> Option<usize> {
        u32::try_from((&self.header[..]).try_get_u64().ok()?).ok().map(|len| len as usize)
    }

    fn string_pieces(&mut self, chunks: Vec<Entry>) -> Option<Vec<Value>> {
        let mut pieces = Vec::new();
        for (mut key, chunk) in chunks {
            let start = key.try_get_u32().ok()? as usize * CHUNK_BYTES;
            self.string_len()?.checked_sub(start + chunk.len())?;
            pieces.extend(self.zeros_up_to(start)?);
            self.offset += chunk.len();
            pieces.push(Value::String(chunk));
        }
        Some(pieces)
    }

    fn zeros_up_to(&mut self, end: usize) -> Option<Vec<Value>> {
        let len = end.checked_sub(std::mem::replace(&mut self.offset, end))?;
        let piece = |start: usize| Value::String(Bytes::from_static(&ZEROS[..ZEROS.len().min(len - start)]));
        Some((0..len).step_by(ZEROS.len()).map(piece).collect())
    }

    /// Takes an entry of a stream's second tree, in which consumers precede their pending entries. Names are copied, because a
    /// slice would keep its page in memory.
    fn add_group_state(&mut self, (key, value): &Entry) -> Option<()> {
        let (tag, mut rest) = key.split_first()?;
        match tag {
            b'G' => {
                let (name, state) = (Bytes::copy_from_slice(rest), group(value).ok()?);
                let (last_id, entries_read) = (rdb_id(state.last_id), state.entries_read);
                self.groups
                    .insert(name.clone(), rdb::Group { name, last_id, entries_read, consumers: Vec::new() });
            }
            b'C' => {
                let group = Bytes::copy_from_slice(take_sized(&mut rest)?);
                let name = Bytes::copy_from_slice(rest);
                let consumer =
                    rdb::Consumer { name: name.clone(), seen_ms: seen_ms(value).ok()?, pending: Vec::new() };
                self.consumers.insert((group, name), consumer);
            }
            b'P' => {
                let group = key.slice_ref(take_sized(&mut rest)?);
                let one = pending(StreamId::at_end_of(key), value.clone()).ok()?;
                let (id, delivered_ms, deliveries) = (rdb_id(one.id), one.delivered_ms, one.deliveries);
                let owner = self.consumers.get_mut(&(group, one.consumer))?;
                owner.pending.push(rdb::Pending { id, delivered_ms, deliveries });
            }
            _ => {}
        }
        Some(())
    }

    fn stream_state(mut self) -> Option<rdb::Stream> {
        for ((group, _), consumer) in self.consumers {
            self.groups.get_mut(&group)?.consumers.push(consumer);
        }
        let mut id = || {
            Some(rdb::StreamId { ms: self.header.try_get_u64().ok()?, seq: self.header.try_get_u64().ok()? })
        };
        let (last_id, max_deleted_id) = (id()?, id()?);
        let (entries_added, groups) = (self.header.try_get_u64().ok()?, self.groups.into_values().collect());
        Some(rdb::Stream { entries: Vec::new(), last_id, max_deleted_id, entries_added, groups })
    }
}
