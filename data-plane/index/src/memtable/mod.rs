//! A memtable: what was written since the last flush.
//!
//! ```text
//! get, overwrite ── hash table ──┐
//!                                ├──▶ key ──▶ newest version ──▶ older ...      arena.rs
//! scan, flush ───── order.rs ────┘
//! ```
//! Each write looks its key up first, on every replica. So that, and an overwrite, search no tree and allocate nothing; only a new
//! key is sorted in. One lock, which is held for the few microseconds of a batch or of a search.

mod arena;
mod cursor;
mod order;
mod packed;

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use hashbrown::HashTable;
use parking_lot::RwLock;

use crate::block::Version;
use crate::deletes::{Key, Piece, RangeDeletes};
use arena::{Arena, KeyAt};
pub(crate) use cursor::MemtableCursor;
use order::Order;
pub(crate) use packed::{Packed, len_of};

/// What a key takes outside of the arena: its places in the hash table and in a leaf, which may both be half empty.
const KEY_OVERHEAD_BYTES: usize = 88;
/// A table that doubles holds up everybody, so each is small.
const TABLES: usize = 32;
/// What a range delete takes beside its two keys.
const RANGE_OVERHEAD_BYTES: u64 = 104;

/// Each key is once in all three.
#[derive(Default)]
struct Keys {
    arena: Arena,
    /// With the hash, so that it grows without a look at any key.
    by_hash: [HashTable<(u64, KeyAt)>; TABLES],
    len: usize,
    order: Order,
    /// With a secret: users choose the keys.
    hasher: RandomState,
}

/// By bits that the tables do not use themselves.
fn table_of(hash: u64) -> usize {
    (hash >> 32) as usize % TABLES
}

impl Keys {
    /// Where a key is, or else its hash.
    fn find(&self, key: &[u8]) -> Result<KeyAt, u64> {
        let hash = self.hasher.hash_one(key);
        let found = self.by_hash[table_of(hash)]
            .find(hash, |(known, at)| *known == hash && self.arena.key(*at) == key);
        found.map(|(_, at)| *at).ok_or(hash)
    }

    fn find_or_add(&mut self, key: &[u8]) -> KeyAt {
        self.find(key).unwrap_or_else(|hash| {
            let at = self.arena.add_key(key);
            self.len += 1;
            self.by_hash[table_of(hash)].insert_unique(hash, (hash, at), |(hash, _)| *hash);
            self.order.insert(&self.arena, at);
            at
        })
    }

    fn bytes(&self) -> u64 {
        (self.arena.used_bytes() + self.len * KEY_OVERHEAD_BYTES) as u64
    }
}

/// What was written since the last flush.
#[derive(Default)]
pub(crate) struct Memtable {
    keys: RwLock<Keys>,
    deletes: RwLock<RangeDeletes>,
    /// So that readers mostly need no second lock. Set before a reader may look for what was deleted.
    has_deletes: AtomicBool,
    bytes: AtomicU64,
    newest: AtomicU64,
}

impl Memtable {
    /// Adds a batch. Readers see nothing of it before they look for `number`.
    pub(crate) fn add(&self, changes: &Packed, ranges: Vec<(Key, Key)>, number: u64) {
        let mut keys = self.keys.write();
        let before = keys.bytes();
        for nth in 0..changes.len() {
            let at = keys.find_or_add(changes.key(nth));
            keys.arena.add_version(at, number, changes.value(nth));
        }
        let mut bytes = keys.bytes() - before;
        drop(keys);
        for (low, high) in ranges {
            bytes += (low.len() + high.len()) as u64 + RANGE_OVERHEAD_BYTES;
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
    pub(crate) fn get<T>(&self, key: &[u8], number: u64, read: impl Fn(&[u8]) -> T) -> Option<Version<T>> {
        let keys = self.keys.read();
        let (number, value) = keys.arena.version(keys.find(key).ok()?, number)?;
        let packed::Value::Large(large) = value else {
            return Some(Version { number, value: value.bytes().map(read) });
        };
        // Writers do not wait while megabytes are copied.
        let large = large.clone();
        drop(keys);
        Some(Version { number, value: Some(read(&large)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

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
            let (keys, mut changes) = (keys(), Packed::default());
            // Scattered, and each twice: the later change of a batch counts.
            for key in (0..keys.len()).map(|nth| &keys[nth * 101 % keys.len()]) {
                changes.push_parts(&[key], None);
                changes.push_parts(&[key], Some(&[&[number]]));
            }
            table.add(&changes, Vec::new(), number.into());
            let keys = table.keys.read();
            keys.order.check(&keys.arena);
        }
        table
    }

    #[test]
    fn readers_find_the_newest_version_that_they_may_see() {
        let table = filled();
        for key in keys() {
            assert_eq!(table.get(&key, 0, bytes::Bytes::copy_from_slice), None);
            for number in 1..5 {
                let value =
                    table.get(&key, number, bytes::Bytes::copy_from_slice).and_then(|version| version.value);
                assert_eq!(value.as_deref(), Some(&[number.min(3) as u8][..]));
            }
        }
        assert_eq!(table.get(b"absent", 9, bytes::Bytes::copy_from_slice), None);
    }

    #[test]
    fn range_deletes_that_cover_each_other_count_as_much_as_they_take() {
        const RANGES: u64 = 200;
        let table = Memtable::default();
        for number in 1..=RANGES {
            let (low, high) = (number as u8, u8::MAX);
            table.add(&Packed::default(), vec![([low].as_slice().into(), [high].as_slice().into())], number);
        }
        let numbers: usize = table.deletes(&[], None).iter().map(|piece| piece.numbers.len()).sum();
        assert!(numbers as u64 > RANGES * RANGES / 3);
        assert!(table.bytes() > 8 * numbers as u64, "{} bytes for {numbers} numbers", table.bytes());
    }

    #[test]
    fn each_reader_finds_its_own_among_many_versions_of_one_key() {
        let (table, mut changes) = (Memtable::default(), Packed::default());
        changes.push_parts(&[b"hot"], None);
        (1..20_000).for_each(|nth| table.add(&changes, Vec::new(), 2 * nth));
        for reader in 0..40_000 {
            let expected = Some(reader / 2 * 2).filter(|number| *number > 0);
            assert_eq!(
                table.get(b"hot", reader, bytes::Bytes::copy_from_slice).map(|version| version.number),
                expected
            );
        }
    }

    fn walk(
        readers: &[u64],
        seek: impl Fn(&mut MemtableCursor) -> bool,
        step: fn(&mut MemtableCursor) -> bool,
    ) -> Vec<(Vec<u8>, u64)> {
        let mut cursor = MemtableCursor::new(filled(), readers.to_vec());
        let (mut seen, mut more) = (Vec::new(), seek(&mut cursor));
        while more {
            assert_eq!(cursor.value(), Some(&[cursor.number() as u8][..]));
            seen.push((cursor.key().to_vec(), cursor.number()));
            more = step(&mut cursor);
        }
        seen
    }

    #[test]
    fn a_cursor_meets_the_versions_that_its_readers_see_and_no_others() {
        for (readers, numbers) in [(&[1, 2, 3][..], &[3, 2, 1][..]), (&[0, 1, 5, 9], &[3, 1]), (&[2], &[2])] {
            let versions = |key: Vec<u8>| numbers.iter().map(move |number| (key.clone(), *number));
            let expected: Vec<_> = keys().into_iter().flat_map(versions).collect();
            assert_eq!(walk(readers, |cursor| cursor.seek(b""), MemtableCursor::next), expected);
        }
        let expected: Vec<_> = keys().into_iter().rev().map(|key| (key, 2)).collect();
        assert_eq!(walk(&[2], |cursor| cursor.seek_below(None), MemtableCursor::prev), expected);
    }

    #[test]
    fn a_seek_finds_each_key_and_the_one_before_it_also_for_a_reader_that_sees_none() {
        let mut cursor = MemtableCursor::new(filled(), vec![0]);
        assert!(!cursor.seek_below(Some(b"")) && !cursor.seek(b"z"));
        for pair in keys().windows(2) {
            assert!(cursor.seek(&pair[1]) && cursor.key() == pair[1] && cursor.number() > 0);
            assert!(cursor.seek_below(Some(&pair[1])) && cursor.key() == pair[0]);
        }
    }

    #[test]
    fn the_longest_keys_and_values_of_every_size_come_back_and_are_counted() {
        let (table, mut changes, mut bytes) = (Memtable::default(), Packed::default(), 0);
        let pair = |len: usize| (vec![len as u8; crate::KEY_BYTES_MAX], vec![7; len]);
        let pairs = [0, 2, 3, 1023, 1025, 1 << 20 | 9].map(pair);
        pairs.iter().for_each(|(key, value)| changes.push_parts(&[key], Some(&[value])));
        table.add(&changes, Vec::new(), 1);
        for (key, value) in pairs {
            bytes += key.len() + value.len();
            assert_eq!(
                table.get(&key, 1, bytes::Bytes::copy_from_slice).and_then(|version| version.value),
                Some(value.into())
            );
        }
        assert!(table.bytes() > bytes as u64);
    }
}
