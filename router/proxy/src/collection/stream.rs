//! A stream: one tree of entries, and one with the state of its consumer groups.
//!
//! ```text
//! header    last id | highest deleted id | entries added u64
//! entry     id                           ->  field | value ...
//! group     G | group                    ->  last delivered id | entries read u64 (all ones: unknown)
//! consumer  C | group | consumer         ->  time last seen u64
//! pending   P | group | id               ->  delivery time u64 | deliveries u64 | consumer
//! owned     O | group | consumer | id    ->  nothing
//! ```
//! An id is two u64. A field, a value, and a name that is followed by more have a varint length in front.

use super::KIND_STREAM;
use super::head::Head;
use super::node::{Change, Entry, put_sized, take_sized};
use super::tree::Tree;
use crate::Failure;
use crate::command::Context;
use bytes::{Buf, Bytes};
use std::ops::Range;
use undb_types::prefix_end;

/// The id of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// Usually the time at which the entry was added.
    pub ms: u64,
    /// Counts the entries of one millisecond.
    pub sequence: u64,
}

impl StreamId {
    /// Lower than any entry's id.
    pub const MIN: Self = Self { ms: 0, sequence: 0 };
    /// The highest id.
    pub const MAX: Self = Self { ms: u64::MAX, sequence: u64::MAX };

    fn number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.sequence)
    }

    fn from_number(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, sequence: number as u64 }
    }

    /// Returns the next higher id.
    pub fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::from_number)
    }

    /// Returns the next lower id.
    pub fn previous(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::from_number)
    }

    fn bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    fn at_end_of(key: &[u8]) -> Self {
        Self::from_number(key.last_chunk().copied().map_or(0, u128::from_be_bytes))
    }
}

impl std::fmt::Display for StreamId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

/// An id, and fields alternating with their values.
pub type StreamEntry = (StreamId, Vec<Bytes>);

/// How far a consumer group has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    /// The id of the last entry that was delivered.
    pub last_id: StreamId,
    /// How many entries were added up to that one, if that is known.
    pub entries_read: Option<u64>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The entry's id.
    pub id: StreamId,
    /// Who has it.
    pub consumer: Bytes,
    /// When it was last delivered.
    pub delivered_ms: u64,
    /// How often it was delivered.
    pub deliveries: u64,
}

/// An open stream.
pub struct Stream {
    head: Head,
    entries: Tree,
    groups: Tree,
    /// The highest id that was ever added.
    pub last_id: StreamId,
    /// The highest id that XDEL has removed.
    pub max_deleted_id: StreamId,
    /// How many entries were ever added.
    pub entries_added: u64,
    /// Whether blocked readers should look at the stream again.
    has_news: bool,
}

fn state_key(tag: u8, names: &[&[u8]], last: &[u8]) -> Bytes {
    let mut key = vec![tag];
    names.iter().for_each(|name| put_sized(&mut key, name));
    key.extend_from_slice(last);
    key.into()
}

fn entry((key, value): Entry) -> StreamEntry {
    let mut rest = &value[..];
    let words = std::iter::from_fn(|| take_sized(&mut rest).map(|word| value.slice_ref(word)));
    (StreamId::at_end_of(&key), words.collect())
}

fn group(mut value: &[u8]) -> Result<Group, Failure> {
    let (Ok(id), Ok(read)) = (value.try_get_u128(), value.try_get_u64()) else {
        return Err(Failure::CORRUPT_COLLECTION);
    };
    Ok(Group { last_id: StreamId::from_number(id), entries_read: (read != u64::MAX).then_some(read) })
}

fn pending(id: StreamId, mut value: Bytes) -> Result<Pending, Failure> {
    let (Ok(delivered_ms), Ok(deliveries)) = (value.try_get_u64(), value.try_get_u64()) else {
        return Err(Failure::CORRUPT_COLLECTION);
    };
    Ok(Pending { id, consumer: value, delivered_ms, deliveries })
}

fn seen_ms(mut value: &[u8]) -> Result<u64, Failure> {
    value.try_get_u64().map_err(|_| Failure::CORRUPT_COLLECTION)
}

/// Returns the positions of the keys that are a prefix followed by an id from `first` to `last`.
async fn positions(
    tree: &mut Tree,
    prefix: &[u8],
    first: StreamId,
    last: StreamId,
) -> Result<Range<u64>, Failure> {
    tree.between(&[prefix, &first.bytes()].concat(), &[prefix, &last.bytes(), &[0]].concat()).await
}

impl Stream {
    fn of((head, [entries, groups]): (Head, [Tree; 2])) -> Self {
        let mut header = &head.header[..];
        let mut id = || StreamId::from_number(header.try_get_u128().unwrap_or(0));
        let (last_id, max_deleted_id) = (id(), id());
        let entries_added = header.try_get_u64().unwrap_or(0);
        Self { head, entries, groups, last_id, max_deleted_id, entries_added, has_news: false }
    }

    /// Begins an empty stream. Saving it replaces whatever the key holds.
    pub fn new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        Head::new(cx, key, KIND_STREAM).map(Self::of)
    }

    /// Opens the stream under a key, if there is one.
    pub async fn open(cx: &Context, key: &Bytes) -> Result<Option<Self>, Failure> {
        Ok(Head::open(cx, key, KIND_STREAM).await?.map(Self::of))
    }

    /// Returns the number of entries.
    pub fn len(&self) -> u64 {
        self.entries.len()
    }

    /// Returns the positions of the entries from `first` to `last`, both included.
    pub async fn positions(&mut self, first: StreamId, last: StreamId) -> Result<Range<u64>, Failure> {
        positions(&mut self.entries, &[], first, last).await
    }

    /// Returns the entries at a range of positions.
    pub async fn range(&mut self, positions: Range<u64>) -> Result<Vec<StreamEntry>, Failure> {
        Ok(self.entries.range(positions).await?.into_iter().map(entry).collect())
    }

    /// Returns the fields and values of each entry that exists.
    pub async fn get(&mut self, ids: &[StreamId]) -> Result<Vec<Option<Vec<Bytes>>>, Failure> {
        let keys: Vec<Bytes> = ids.iter().map(|id| Bytes::copy_from_slice(&id.bytes())).collect();
        Ok(self
            .entries
            .get(&keys)
            .await?
            .into_iter()
            .map(|value| Some(entry((Bytes::new(), value?)).1))
            .collect())
    }

    /// Adds entries, and raises `last_id` and `entries_added`.
    pub async fn add(&mut self, entries: &[StreamEntry]) -> Result<(), Failure> {
        let mut changes = Vec::with_capacity(entries.len());
        for (id, words) in entries {
            let mut value = Vec::new();
            words.iter().for_each(|word| put_sized(&mut value, word));
            changes.push((Bytes::copy_from_slice(&id.bytes()), Some(value.into())));
            (self.last_id, self.entries_added) =
                (self.last_id.max(*id), self.entries_added.saturating_add(1));
        }
        self.has_news = true;
        self.entries.apply(changes).await
    }

    /// Removes entries, and returns how many of them existed.
    pub async fn delete(&mut self, ids: &[StreamId]) -> Result<u64, Failure> {
        let (before, found) = (self.len(), self.get(ids).await?);
        let existing: Vec<StreamId> =
            ids.iter().zip(found).filter_map(|(id, found)| found.map(|_| *id)).collect();
        self.max_deleted_id = existing.iter().copied().fold(self.max_deleted_id, StreamId::max);
        self.entries
            .apply(existing.iter().map(|id| (Bytes::copy_from_slice(&id.bytes()), None)).collect())
            .await?;
        Ok(before - self.len())
    }

    /// Removes the oldest entries.
    pub async fn trim(&mut self, count: u64) -> Result<(), Failure> {
        self.entries.remove(0..count).await
    }

    async fn state_under(&mut self, prefix: &[u8]) -> Result<Range<u64>, Failure> {
        self.groups.between(prefix, &prefix_end(prefix)).await
    }

    async fn state(&mut self, key: Bytes) -> Result<Option<Bytes>, Failure> {
        Ok(self.groups.get(&[key]).await?.pop().flatten())
    }

    /// Returns the entries of the state under a prefix, without that prefix.
    async fn named_under(&mut self, prefix: Bytes) -> Result<Vec<Entry>, Failure> {
        let positions = self.state_under(&prefix).await?;
        let entries = self.groups.range(positions).await?.into_iter();
        Ok(entries.map(|(key, value)| (key.slice(prefix.len().min(key.len())..), value)).collect())
    }

    /// Returns all consumer groups, in the order of their names.
    pub async fn groups(&mut self) -> Result<Vec<(Bytes, Group)>, Failure> {
        let entries = self.named_under(state_key(b'G', &[], &[])).await?;
        entries.into_iter().map(|(name, value)| Ok((name, group(&value)?))).collect()
    }

    /// Returns a consumer group, if it exists.
    pub async fn group(&mut self, name: &[u8]) -> Result<Option<Group>, Failure> {
        self.state(state_key(b'G', &[], name)).await?.map(|value| group(&value)).transpose()
    }

    /// Creates or changes a consumer group.
    pub async fn set_group(&mut self, name: &[u8], group: Group) -> Result<(), Failure> {
        let value =
            [&group.last_id.bytes()[..], &group.entries_read.unwrap_or(u64::MAX).to_be_bytes()].concat();
        self.has_news |= self.group(name).await?.is_some_and(|old| group.last_id < old.last_id);
        self.groups.apply(vec![(state_key(b'G', &[], name), Some(value.into()))]).await
    }

    /// Removes a consumer group with its consumers and pending entries.
    pub async fn remove_group(&mut self, name: &[u8]) -> Result<(), Failure> {
        for tag in *b"CPO" {
            let positions = self.state_under(&state_key(tag, &[name], &[])).await?;
            self.groups.remove(positions).await?;
        }
        self.has_news = true;
        self.groups.apply(vec![(state_key(b'G', &[], name), None)]).await
    }

    /// Returns the consumers of a group with the time at which each was last seen, in the order of their names.
    pub async fn consumers(&mut self, group: &[u8]) -> Result<Vec<(Bytes, u64)>, Failure> {
        let entries = self.named_under(state_key(b'C', &[group], &[])).await?;
        entries.into_iter().map(|(name, value)| Ok((name, seen_ms(&value)?))).collect()
    }

    /// Returns the time at which a consumer was last seen, if it exists.
    pub async fn consumer(&mut self, group: &[u8], name: &[u8]) -> Result<Option<u64>, Failure> {
        self.state(state_key(b'C', &[group], name)).await?.map(|value| seen_ms(&value)).transpose()
    }

    /// Creates a consumer, or notes when it was seen.
    pub async fn set_consumer(&mut self, group: &[u8], name: &[u8], seen_ms: u64) -> Result<(), Failure> {
        let value = Bytes::copy_from_slice(&seen_ms.to_be_bytes());
        self.groups.apply(vec![(state_key(b'C', &[group], name), Some(value))]).await
    }

    /// Removes a consumer, and returns how many pending entries were removed with it.
    pub async fn remove_consumer(&mut self, group: &[u8], name: &[u8]) -> Result<u64, Failure> {
        let positions = self.pending_positions(group, Some(name), StreamId::MIN, StreamId::MAX).await?;
        let ids: Vec<StreamId> =
            self.groups.range(positions).await?.iter().map(|(key, _)| StreamId::at_end_of(key)).collect();
        self.groups.apply(vec![(state_key(b'C', &[group], name), None)]).await?;
        self.change_pending(group, &ids, Vec::new()).await
    }

    /// Returns the positions, for `pending_at`, of the pending entries of a group or of one of its consumers.
    pub async fn pending_positions(
        &mut self,
        group: &[u8],
        consumer: Option<&[u8]>,
        first: StreamId,
        last: StreamId,
    ) -> Result<Range<u64>, Failure> {
        let prefix = consumer
            .map_or_else(|| state_key(b'P', &[group], &[]), |name| state_key(b'O', &[group, name], &[]));
        positions(&mut self.groups, &prefix, first, last).await
    }

    /// Returns the pending entries at a part of the result of `pending_positions`.
    pub async fn pending_at(&mut self, group: &[u8], positions: Range<u64>) -> Result<Vec<Pending>, Failure> {
        let ids: Vec<StreamId> =
            self.groups.range(positions).await?.iter().map(|(key, _)| StreamId::at_end_of(key)).collect();
        Ok(self.pending(group, &ids).await?.into_iter().flatten().collect())
    }

    /// Returns the state of each id that is pending in a group.
    pub async fn pending(&mut self, group: &[u8], ids: &[StreamId]) -> Result<Vec<Option<Pending>>, Failure> {
        let keys: Vec<Bytes> = ids.iter().map(|id| state_key(b'P', &[group], &id.bytes())).collect();
        let values = self.groups.get(&keys).await?;
        ids.iter().zip(values).map(|(id, value)| value.map(|value| pending(*id, value)).transpose()).collect()
    }

    /// Removes some pending entries and sets others, whose ids must differ. Returns by how many their number has fallen.
    pub async fn change_pending(
        &mut self,
        group: &[u8],
        removed: &[StreamId],
        set: Vec<Pending>,
    ) -> Result<u64, Failure> {
        let keys = |pending: &Pending| {
            let id = pending.id.bytes();
            [state_key(b'P', &[group], &id), state_key(b'O', &[group, &pending.consumer], &id)]
        };
        let ids: Vec<StreamId> =
            removed.iter().copied().chain(set.iter().map(|pending| pending.id)).collect();
        let old = self.pending(group, &ids).await?;
        let mut changes: Vec<Change> = old.iter().flatten().flat_map(keys).map(|key| (key, None)).collect();
        for pending in &set {
            let value = [
                &pending.delivered_ms.to_be_bytes()[..],
                &pending.deliveries.to_be_bytes(),
                &pending.consumer,
            ]
            .concat();
            changes.extend(keys(pending).into_iter().zip([Some(value.into()), Some(Bytes::new())]));
        }
        let before = self.groups.len();
        self.groups.apply(changes).await?;
        Ok(before.saturating_sub(self.groups.len()) / 2)
    }

    /// Stages the changes.
    pub async fn save(mut self, cx: &Context) -> Result<(), Failure> {
        let header =
            [&self.last_id.bytes()[..], &self.max_deleted_id.bytes(), &self.entries_added.to_be_bytes()];
        self.head.header = header.concat().into();
        if self.has_news {
            cx.wake(self.head.key());
        }
        self.head.save(cx, [self.entries, self.groups]).await
    }
}
