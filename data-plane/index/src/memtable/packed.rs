//! Keys and values on their way into a memtable or out of it, in one piece of memory.

use std::ops::Range;

use bytes::Bytes;

/// A larger value has memory of its own, so that nobody copies it under a memtable's lock.
const SMALL_BYTES_MAX: usize = 1024;

/// What a version says.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Tombstone,
    Small(&'a [u8]),
    Large(&'a Bytes),
}

impl<'a> Value<'a> {
    pub(super) fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Value::Tombstone => None,
            Value::Small(bytes) => Some(bytes),
            Value::Large(bytes) => Some(bytes),
        }
    }

    pub(super) fn owned(self) -> Option<Bytes> {
        match self {
            Value::Large(bytes) => Some(bytes.clone()),
            _ => self.bytes().map(Bytes::copy_from_slice),
        }
    }
}

/// Pairs, in the order in which they were added.
#[derive(Default)]
pub(crate) struct Packed {
    bytes: Vec<u8>,
    pairs: Vec<(Range<usize>, Held)>,
}

enum Held {
    Tombstone,
    Small(Range<usize>),
    Large(Bytes),
}

/// Bytes of all parts.
pub(crate) fn len_of(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

impl Packed {
    /// With room for so many short keys with pointers.
    pub(crate) fn with_capacity(pairs: usize) -> Packed {
        Packed { bytes: Vec::with_capacity(pairs * 96), pairs: Vec::with_capacity(pairs) }
    }

    /// Key and value are their parts, one behind the other.
    pub(crate) fn push_parts(&mut self, key: &[&[u8]], value: Option<&[&[u8]]>) {
        let key = self.copy(key);
        let value = match value {
            None => Held::Tombstone,
            Some(parts) if len_of(parts) <= SMALL_BYTES_MAX => Held::Small(self.copy(parts)),
            Some(parts) => Held::Large(parts.concat().into()),
        };
        self.pairs.push((key, value));
    }

    pub(super) fn push(&mut self, key: &[u8], value: Value<'_>) {
        let key = self.copy(&[key]);
        let value = match value {
            Value::Tombstone => Held::Tombstone,
            Value::Small(bytes) => Held::Small(self.copy(&[bytes])),
            Value::Large(bytes) => Held::Large(bytes.clone()),
        };
        self.pairs.push((key, value));
    }

    fn copy(&mut self, parts: &[&[u8]]) -> Range<usize> {
        let start = self.bytes.len();
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        start..self.bytes.len()
    }

    pub(crate) fn len(&self) -> usize {
        self.pairs.len()
    }

    pub(super) fn copied_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn key(&self, nth: usize) -> &[u8] {
        &self.bytes[self.pairs[nth].0.clone()]
    }

    pub(super) fn value(&self, nth: usize) -> Value<'_> {
        match &self.pairs[nth].1 {
            Held::Tombstone => Value::Tombstone,
            Held::Small(range) => Value::Small(&self.bytes[range.clone()]),
            Held::Large(bytes) => Value::Large(bytes),
        }
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.pairs.clear();
    }
}
