//! A memtable: what was written since the last flush, sorted.
//!
//! A B-tree behind a lock, which is held for the few microseconds of a batch or of a search. A skip list without locks was
//! measured beside it: an insert took twice the time, since each of its steps is a miss of the processor's caches.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::RwLock;

use crate::block::Version;
use crate::deletes::{Key, Piece, RangeDeletes};

/// What an entry takes beside its key and value: its place in a node, the head of the bytes, the allocator's share.
const ENTRY_OVERHEAD_BYTES: u64 = 104;

/// A version of a key, in a memtable or on its way there.
#[derive(Clone)]
pub(crate) struct Slot {
    /// The key's first 16 bytes, so that most compares need no look into other memory.
    head: [u64; 2],
    number: u64,
    /// Key and value, one behind the other.
    bytes: Arc<[u8]>,
    key_len: u32,
    is_tombstone: bool,
}

/// What slots are compared by, so that a search needs no slot.
trait Place {
    fn head(&self) -> [u64; 2];
    fn key(&self) -> &[u8];
    fn number(&self) -> u64;
}

/// A place that a search looks for.
struct Sought<'a> {
    head: [u64; 2],
    key: &'a [u8],
    number: u64,
}

impl<'a> Sought<'a> {
    fn new(key: &'a [u8], number: u64) -> Sought<'a> {
        Sought { head: head(key), key, number }
    }
}

/// Orders as the bytes do, as far as it goes: short keys end in zeros.
fn head(key: &[u8]) -> [u64; 2] {
    let mut bytes = [0; 16];
    let len = key.len().min(16);
    bytes[..len].copy_from_slice(&key[..len]);
    let number = u128::from_be_bytes(bytes);
    [(number >> 64) as u64, number as u64]
}

/// Bytes of all parts.
pub(crate) fn len_of(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

/// By key, then from the newest down.
fn compare(a: &(impl Place + ?Sized), b: &(impl Place + ?Sized)) -> Ordering {
    let heads = a.head().cmp(&b.head());
    heads.then_with(|| a.key().cmp(b.key())).then_with(|| b.number().cmp(&a.number()))
}

impl Place for Slot {
    fn head(&self) -> [u64; 2] {
        self.head
    }

    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_len as usize]
    }

    fn number(&self) -> u64 {
        self.number
    }
}

impl Place for Sought<'_> {
    fn head(&self) -> [u64; 2] {
        self.head
    }

    fn key(&self) -> &[u8] {
        self.key
    }

    fn number(&self) -> u64 {
        self.number
    }
}

impl<'a> Borrow<dyn Place + 'a> for Slot {
    fn borrow(&self) -> &(dyn Place + 'a) {
        self
    }
}

impl PartialEq for dyn Place + '_ {
    fn eq(&self, other: &Self) -> bool {
        compare(self, other).is_eq()
    }
}

impl Eq for dyn Place + '_ {}

impl PartialOrd for dyn Place + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for dyn Place + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self, other)
    }
}

impl PartialEq for Slot {
    fn eq(&self, other: &Self) -> bool {
        compare(self, other).is_eq()
    }
}

impl Eq for Slot {}

impl PartialOrd for Slot {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Slot {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self, other)
    }
}

impl Slot {
    /// Key and value come in parts, which are copied once: to where they stay.
    pub(crate) fn new(key: &[&[u8]], value: Option<&[&[u8]]>) -> Slot {
        let (key_len, value_parts) = (len_of(key), value.unwrap_or_default());
        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, key_len + len_of(value_parts)).collect();
        let mut left = Arc::get_mut(&mut bytes).expect("nobody else has it yet");
        for part in key.iter().chain(value_parts) {
            let (place, rest) = left.split_at_mut(part.len());
            place.copy_from_slice(part);
            left = rest;
        }
        let head = head(&bytes[..key_len]);
        Slot { head, number: 0, bytes, key_len: key_len as u32, is_tombstone: value.is_none() }
    }

    pub(crate) fn key(&self) -> &[u8] {
        Place::key(self)
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn value(&self) -> Option<&[u8]> {
        (!self.is_tombstone).then(|| &self.bytes[self.key_len as usize..])
    }
}

/// What was written since the last flush.
#[derive(Default)]
pub(crate) struct Memtable {
    slots: RwLock<BTreeSet<Slot>>,
    deletes: RwLock<RangeDeletes>,
    /// So that readers mostly need no second lock. Set before a reader may look for what was deleted.
    has_deletes: AtomicBool,
    bytes: AtomicU64,
    newest: AtomicU64,
}

impl Memtable {
    /// Adds a batch. Readers see nothing of it before they look for `number`.
    pub(crate) fn add(&self, slots: Vec<Slot>, ranges: Vec<(Key, Key)>, number: u64) {
        let mut bytes = 0;
        let mut tree = self.slots.write();
        for slot in slots {
            bytes += slot.bytes.len() as u64 + ENTRY_OVERHEAD_BYTES;
            tree.replace(Slot { number, ..slot });
        }
        drop(tree);
        for (low, high) in ranges {
            bytes += (low.len() + high.len()) as u64 + ENTRY_OVERHEAD_BYTES;
            bytes += self.deletes.write().add(low, high, number);
            self.has_deletes.store(true, Relaxed);
        }
        self.bytes.fetch_add(bytes, Relaxed);
        self.newest.fetch_max(number, Relaxed);
    }

    /// Memory in use.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// The highest number of a batch.
    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Relaxed)
    }

    /// The range deletes from `low` up to `high`.
    pub(crate) fn deletes(&self, low: &[u8], high: Option<&[u8]>) -> Vec<Piece> {
        if self.has_deletes.load(Relaxed) { self.deletes.read().within(low, high) } else { Vec::new() }
    }

    /// When a key was deleted with its range, as a reader at `number` sees it; 0: it was not.
    pub(crate) fn deleted(&self, key: &[u8], number: u64) -> u64 {
        if self.has_deletes.load(Relaxed) { self.deletes.read().newest(key, number) } else { 0 }
    }

    /// The newest version of a key that is not above `number`.
    pub(crate) fn get(&self, key: &[u8], number: u64) -> Option<Version> {
        let sought = Sought::new(key, number);
        let slots = self.slots.read();
        let slot =
            slots.range::<dyn Place, _>((Bound::Included(&sought as &dyn Place), Bound::Unbounded)).next()?;
        (slot.key() == key)
            .then(|| Version { number: slot.number, value: slot.value().map(Bytes::copy_from_slice) })
    }
}

/// How many slots a cursor copies at first, and at most: a search costs more than a step.
const CHUNK_SLOTS: usize = 8;
const CHUNK_SLOTS_MAX: usize = 256;

/// Walks over a memtable in one direction. It keeps no place in the list, only copies of the next slots.
pub(crate) struct MemtableCursor {
    table: Arc<Memtable>,
    chunk: Vec<Slot>,
    at: usize,
    chunk_slots: usize,
}

impl MemtableCursor {
    pub(crate) fn new(table: Arc<Memtable>) -> MemtableCursor {
        MemtableCursor { table, chunk: Vec::new(), at: 0, chunk_slots: CHUNK_SLOTS }
    }

    fn forward_from(&mut self, low: Bound<&dyn Place>) -> bool {
        let slots = self.table.slots.read();
        self.chunk.clear();
        self.chunk
            .extend(slots.range::<dyn Place, _>((low, Bound::Unbounded)).take(self.chunk_slots).cloned());
        self.at = 0;
        !self.chunk.is_empty()
    }

    fn back_from(&mut self, high: Bound<&dyn Place>) -> bool {
        let slots = self.table.slots.read();
        self.chunk.clear();
        self.chunk.extend(
            slots.range::<dyn Place, _>((Bound::Unbounded, high)).rev().take(self.chunk_slots).cloned(),
        );
        self.at = 0;
        !self.chunk.is_empty()
    }

    /// The first version of the first key at or above `key`.
    pub(crate) fn seek(&mut self, key: &[u8]) -> bool {
        self.forward_from(Bound::Included(&Sought::new(key, u64::MAX)))
    }

    /// The last version of the last key below `key`; without one of the last of all.
    pub(crate) fn seek_below(&mut self, key: Option<&[u8]>) -> bool {
        match key {
            Some(key) => self.back_from(Bound::Excluded(&Sought::new(key, u64::MAX))),
            None => self.back_from(Bound::Unbounded),
        }
    }

    /// The next after `seek`.
    pub(crate) fn next(&mut self) -> bool {
        self.step(Self::forward_from)
    }

    /// The next after `seek_below`.
    pub(crate) fn prev(&mut self) -> bool {
        self.step(Self::back_from)
    }

    fn step(&mut self, refill: impl Fn(&mut Self, Bound<&dyn Place>) -> bool) -> bool {
        self.at += 1;
        if self.at < self.chunk.len() {
            return true;
        }
        let Some(last) = self.chunk.pop() else { return false };
        self.chunk_slots = (2 * self.chunk_slots).min(CHUNK_SLOTS_MAX);
        refill(self, Bound::Excluded(&last))
    }

    pub(crate) fn slot(&self) -> &Slot {
        &self.chunk[self.at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> Vec<Vec<u8>> {
        let mut keys: Vec<Vec<u8>> =
            vec![vec![], vec![0], vec![0, 0], b"a".to_vec(), b"a\0".to_vec(), b"a\0\x01".to_vec()];
        keys.extend((0..700u32).map(|n| format!("a key whose beginning is long {n:04}").into_bytes()));
        keys.sort();
        keys
    }

    fn filled() -> Arc<Memtable> {
        let table = Arc::new(Memtable::default());
        for number in [1, 2, 3] {
            let slots = keys().iter().rev().map(|key| Slot::new(&[key], Some(&[&[number]]))).collect();
            table.add(slots, Vec::new(), number.into());
        }
        table
    }

    #[test]
    fn readers_find_the_newest_version_that_they_may_see() {
        let table = filled();
        for key in keys() {
            assert_eq!(table.get(&key, 0), None);
            for number in 1..5 {
                let value = table.get(&key, number).and_then(|version| version.value);
                assert_eq!(value.as_deref(), Some(&[number.min(3) as u8][..]));
            }
        }
        assert_eq!(table.get(b"absent", 9), None);
    }

    #[test]
    fn range_deletes_that_cover_each_other_count_as_much_as_they_take() {
        const RANGES: u64 = 200;
        let table = Memtable::default();
        for number in 1..=RANGES {
            let (low, high) = (number as u8, u8::MAX);
            table.add(Vec::new(), vec![([low].as_slice().into(), [high].as_slice().into())], number);
        }
        let numbers: usize = table.deletes(&[], None).iter().map(|piece| piece.numbers.len()).sum();
        assert!(numbers as u64 > RANGES * RANGES / 3);
        assert!(table.bytes() > 8 * numbers as u64, "{} bytes for {numbers} numbers", table.bytes());
    }

    #[test]
    fn cursors_meet_every_version_in_both_directions() {
        let table = filled();
        let expected: Vec<_> =
            keys().into_iter().flat_map(|key| [3, 2, 1].map(|n| (key.clone(), n))).collect();
        let here = |cursor: &MemtableCursor| (cursor.slot().key().to_vec(), cursor.slot().number());
        let mut cursor = MemtableCursor::new(Arc::clone(&table));
        let (mut seen, mut more) = (Vec::new(), cursor.seek(b""));
        while more {
            seen.push(here(&cursor));
            more = cursor.next();
        }
        assert_eq!(seen, expected);
        let mut cursor = MemtableCursor::new(table);
        let mut more = cursor.seek_below(None);
        while more {
            assert_eq!(Some(here(&cursor)), seen.pop());
            more = cursor.prev();
        }
        assert!(seen.is_empty());
    }
}
