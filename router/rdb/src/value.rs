//! The values of Redis, independent of their encoding.

use bytes::Bytes;

/// The value of a key. Only a string or a stream can be empty.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A string, which may also be a bitmap or a HyperLogLog.
    String(Bytes),
    /// The elements from left to right.
    List(Vec<Bytes>),
    /// Distinct members. A decoded set is in ascending order.
    Set(Vec<Bytes>),
    /// Distinct members with scores that are not NaN. A decoded set is ordered by score, then by member.
    SortedSet(Vec<(Bytes, f64)>),
    /// Distinct fields with their values. A decoded hash is ordered by field.
    Hash(Vec<(Bytes, Bytes)>),
    /// Like `Hash`, with the time at which each field expires, in milliseconds since 1970, or 0.
    ExpiringHash(Vec<(Bytes, Bytes, u64)>),
    /// A stream with its consumer groups.
    Stream(Stream),
}

/// The ID of a stream entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// The part before the hyphen.
    pub ms: u64,
    /// The part after the hyphen.
    pub seq: u64,
}

/// A stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stream {
    /// The entries, with strictly ascending IDs.
    pub entries: Vec<StreamEntry>,
    /// The greatest ID that was ever added. No entry has a greater ID.
    pub last_id: StreamId,
    /// The greatest ID that XDEL removed.
    pub max_deleted_id: StreamId,
    /// The number of entries that were ever added.
    pub entries_added: u64,
    /// The consumer groups, ordered by their distinct names.
    pub groups: Vec<Group>,
}

/// An entry of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamEntry {
    /// Its ID.
    pub id: StreamId,
    /// Its fields and values, in their original order.
    pub fields: Vec<(Bytes, Bytes)>,
}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Its name.
    pub name: Bytes,
    /// The ID of the last entry that was delivered.
    pub last_id: StreamId,
    /// The number of entries that the group has read, if it is known.
    pub entries_read: Option<u64>,
    /// The consumers, ordered by their distinct names.
    pub consumers: Vec<Consumer>,
}

/// A consumer of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// Its name.
    pub name: Bytes,
    /// When it last contacted the server, in milliseconds since 1970.
    pub seen_ms: u64,
    /// Its unacknowledged deliveries, ordered by ID. An ID is pending for at most one consumer of a group.
    pub pending: Vec<Pending>,
}

/// A delivery that is not acknowledged yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The ID of the entry, which may have been deleted since.
    pub id: StreamId,
    /// When it was last delivered, in milliseconds since 1970.
    pub delivered_ms: u64,
    /// How often it was delivered.
    pub deliveries: u64,
}

impl Value {
    /// Returns true for a collection without elements, which Redis never keeps.
    pub(crate) fn is_empty_collection(&self) -> bool {
        match self {
            Self::String(_) | Self::Stream(_) => false,
            Self::List(elements) | Self::Set(elements) => elements.is_empty(),
            Self::SortedSet(members) => members.is_empty(),
            Self::Hash(fields) => fields.is_empty(),
            Self::ExpiringHash(fields) => fields.is_empty(),
        }
    }
}

impl StreamId {
    pub(crate) fn from_bytes(bytes: [u8; 16]) -> Self {
        let both = u128::from_be_bytes(bytes);
        Self { ms: (both >> 64) as u64, seq: both as u64 }
    }

    pub(crate) fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }
}
