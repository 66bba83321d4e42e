//! Walks over a memtable in one direction. It keeps no place in there, only copies of the next versions.

use std::sync::Arc;

use bytes::Bytes;

use super::Memtable;
use super::arena::{Arena, KeyAt};
use super::packed::{Packed, Value};

/// How many keys it looks at first, and at most, under the lock: a search costs more than a step.
const CHUNK_KEYS: usize = 8;
const CHUNK_KEYS_MAX: usize = 256;
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Meets one version of a key for each of its readers at most: a key may have thousands.
pub(crate) struct MemtableCursor {
    table: Arc<Memtable>,
    chunk: Chunk,
    at: usize,
}

struct Chunk {
    /// Their numbers, ascending.
    readers: Vec<u64>,
    keys_max: usize,
    versions: Packed,
    numbers: Vec<u64>,
    /// The last key that was looked at; none: there is none behind it.
    last: Option<KeyAt>,
}

impl Chunk {
    fn fill(&mut self, arena: &Arena, mut keys: impl Iterator<Item = KeyAt>) {
        self.versions.clear();
        self.numbers.clear();
        for _ in 0..self.keys_max {
            self.last = keys.next();
            let Some(at) = self.last else { break };
            self.add(arena, at);
            if self.versions.copied_bytes() > CHUNK_BYTES_MAX {
                break;
            }
        }
        self.keys_max = (2 * self.keys_max).min(CHUNK_KEYS_MAX);
    }

    fn add(&mut self, arena: &Arena, at: KeyAt) {
        let (mut readers, before) = (&self.readers[..], self.numbers.len());
        while let Some(newest) = readers.last()
            && let Some((number, value)) = arena.version(at, *newest)
        {
            self.versions.push(arena.key(at), value);
            self.numbers.push(number);
            readers = &readers[..readers.partition_point(|reader| *reader < number)];
        }
        // One that is too young for all, rather than none: else a scan with an old view would run on far beyond its range.
        if self.numbers.len() == before {
            self.versions.push(arena.key(at), Value::Tombstone);
            self.numbers.push(u64::MAX);
        }
    }
}

impl MemtableCursor {
    /// For readers with these numbers, which ascend.
    pub(crate) fn new(table: Arc<Memtable>, readers: Vec<u64>) -> MemtableCursor {
        let (versions, numbers) = (Packed::with_capacity(CHUNK_KEYS), Vec::with_capacity(CHUNK_KEYS));
        MemtableCursor {
            table,
            chunk: Chunk { readers, keys_max: CHUNK_KEYS, versions, numbers, last: None },
            at: 0,
        }
    }

    /// The newest version of the first key at or above `key`.
    pub(crate) fn seek(&mut self, key: &[u8]) -> bool {
        let keys = self.table.keys.read();
        self.chunk.fill(&keys.arena, keys.order.at_or_above(&keys.arena, key));
        self.at = 0;
        !self.chunk.numbers.is_empty()
    }

    /// The last key below `key`; without one the last of all.
    pub(crate) fn seek_below(&mut self, key: Option<&[u8]>) -> bool {
        assert_eq!(
            self.chunk.readers.len(),
            1,
            "backwards, several versions would have to come from the oldest up"
        );
        let keys = self.table.keys.read();
        self.chunk.fill(&keys.arena, keys.order.below(&keys.arena, key));
        self.at = 0;
        !self.chunk.numbers.is_empty()
    }

    /// The next after `seek`.
    pub(crate) fn next(&mut self) -> bool {
        self.step(|chunk, keys, last| {
            chunk.fill(&keys.arena, keys.order.at_or_above(&keys.arena, last).skip(1))
        })
    }

    /// The next after `seek_below`.
    pub(crate) fn prev(&mut self) -> bool {
        self.step(|chunk, keys, last| chunk.fill(&keys.arena, keys.order.below(&keys.arena, Some(last))))
    }

    fn step(&mut self, refill: impl Fn(&mut Chunk, &super::Keys, &[u8])) -> bool {
        self.at += 1;
        if let Some(last) = self.chunk.last.filter(|_| self.at == self.chunk.numbers.len()) {
            let keys = self.table.keys.read();
            refill(&mut self.chunk, &keys, keys.arena.key(last));
            self.at = 0;
        }
        self.at < self.chunk.numbers.len()
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.chunk.versions.key(self.at)
    }

    pub(crate) fn number(&self) -> u64 {
        self.chunk.numbers[self.at]
    }

    /// None: a tombstone.
    pub(crate) fn value(&self) -> Option<&[u8]> {
        self.chunk.versions.value(self.at).bytes()
    }

    pub(crate) fn owned_value(&self) -> Option<Bytes> {
        self.chunk.versions.value(self.at).owned()
    }
}
