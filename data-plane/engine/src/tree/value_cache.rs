//! Values in memory: at most one for each key of a tree.
//!
//! A value has the place of its key, not of its pointer. What is read often is written often, and under each new pointer it would
//! have to earn its place again.
//!
//! ## Invariants
//! - A value is given out only for the pointer that it came with, and pointers are never used again within a run. So a race, or
//!   two keys with one hash, cost a miss and never a wrong value.
//!
//! Known limit: the heir of a split begins with nothing in here.

use super::entry::{Entry, Pointer};
use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use undb_types::GroupId;

/// Larger values are not cached.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// Says how many keys are remembered after their values have left. Too many let in what is seldom read.
const VALUE_BYTES_USUAL: u64 = 2048;
const OVERHEAD_BYTES: u64 = 144;

/// The place of a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Slot(u64);

impl Slot {
    /// Many tables have the same keys, and a new replica of a shard may have older versions than the last one had.
    pub fn of(group: GroupId, key: &[u8]) -> Slot {
        Slot(xxhash_rust::xxh3::xxh3_64(key) ^ group.shard.0 ^ group.replica.0.rotate_left(32))
    }
}

#[derive(Clone)]
struct Cached {
    pointer: Pointer,
    version: u64,
    value: Bytes,
}

impl Cached {
    fn at(self, pointer: Pointer) -> Option<Bytes> {
        (self.pointer == pointer).then_some(self.value)
    }
}

#[derive(Clone)]
struct Weight;

impl Weighter<Slot, Cached> for Weight {
    fn weight(&self, _: &Slot, cached: &Cached) -> u64 {
        cached.value.len() as u64 + OVERHEAD_BYTES
    }
}

/// Of all trees of a store.
pub struct ValueCache {
    slots: Cache<Slot, Cached, Weight>,
    /// Its size. To ask the cache takes the lock of each of its shards.
    bytes: AtomicU64,
    /// The weight of the largest value that was offered.
    largest_bytes: AtomicU64,
}

impl ValueCache {
    pub fn new(bytes: u64) -> Self {
        let items = usize::try_from(bytes / VALUE_BYTES_USUAL).unwrap_or(usize::MAX).max(16);
        Self {
            slots: Cache::with_weighter(items, bytes, Weight),
            bytes: bytes.into(),
            largest_bytes: AtomicU64::new(0),
        }
    }

    pub fn resize(&self, bytes: u64) {
        self.bytes.store(bytes, Relaxed);
        self.slots.set_capacity(bytes);
    }

    /// What it holds, but at least enough for the largest value in each of its shards. A smaller cache would refuse such values,
    /// and would therefore look idle.
    pub fn needed_bytes(&self) -> u64 {
        self.slots.weight().max(self.largest_bytes.load(Relaxed) * self.slots.num_shards() as u64)
    }

    pub fn get(&self, slot: Slot, pointer: Pointer) -> Option<Bytes> {
        self.slots.get(&slot)?.at(pointer)
    }

    /// The same, and it does not count as a use.
    pub fn peek(&self, slot: Slot, pointer: Pointer) -> Option<Bytes> {
        self.slots.peek(&slot)?.at(pointer)
    }

    /// Takes a value that was read. IMPORTANT: `value` gives bytes that keep little other memory alive.
    pub fn keep(&self, slot: Slot, entry: &Entry, value: impl FnOnce() -> Bytes) {
        let Some(pointer) = self.takes(entry) else { return };
        let read = Cached { pointer, version: entry.meta.version, value: value() };
        let weight = Weight.weight(&slot, &read);
        if weight > self.largest_bytes.load(Relaxed) {
            self.largest_bytes.fetch_max(weight, Relaxed);
        }
        // A hot key is overwritten while its old value comes from the disk.
        if self.slots.peek(&slot).is_none_or(|cached| cached.version <= read.version) {
            self.slots.insert(slot, read);
        }
    }

    /// A key has another value, or none. If the old one was being read the new one will be, and the log may have written it past
    /// the page cache.
    pub fn overwritten(
        &self,
        slot: Slot,
        new: Option<&Entry>,
        value_at: impl FnOnce(Pointer) -> Option<Bytes>,
    ) {
        if !self.slots.contains_key(&slot) {
            return;
        }
        let cached = new.and_then(|entry| {
            let pointer = self.takes(entry)?;
            // A copy, so that the cache does not keep a whole entry of the log alive.
            let value = Bytes::copy_from_slice(&value_at(pointer)?);
            Some(Cached { pointer, version: entry.meta.version, value })
        });
        match cached {
            Some(cached) => self.replace(slot, cached),
            None => drop(self.slots.remove(&slot)),
        }
    }

    /// The same value lies elsewhere.
    pub fn moved(&self, slot: Slot, old: Pointer, new: Pointer) {
        if let Some(cached) = self.slots.peek(&slot).filter(|cached| cached.pointer == old) {
            self.replace(slot, Cached { pointer: new, ..cached });
        }
    }

    /// Not a use: a key that is only written any more must leave.
    fn replace(&self, slot: Slot, cached: Cached) {
        let _has_left = self.slots.replace(slot, cached, true);
    }

    fn takes(&self, entry: &Entry) -> Option<Pointer> {
        entry
            .pointer()
            .filter(|_| entry.meta.value_len as usize <= VALUE_BYTES_MAX && self.bytes.load(Relaxed) > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::entry::Place;
    use crate::tree::{Origin, RecordMeta, SegmentRef};
    use rand::{RngExt, SeedableRng};
    use undb_types::{ReplicaId, ShardId};

    static VALUE: Bytes = Bytes::from_static(&[7; 4096]);

    fn slot(shard: u64, key: usize) -> Slot {
        Slot::of(GroupId { shard: ShardId(shard), replica: ReplicaId(1) }, &key.to_le_bytes())
    }

    fn at(offset: u64) -> Pointer {
        Pointer { segment: SegmentRef { origin: Origin::Log, id: 1 }, offset, record_len: 1 }
    }

    fn entry(version: u64) -> Entry {
        let meta = RecordMeta { version, value_len: VALUE.len() as u32, ..Default::default() };
        Entry { meta, place: Place::At(at(version)) }
    }

    #[test]
    fn keys_that_are_read_often_stay_although_they_are_written_as_often() {
        const KEYS: usize = 50_000;
        let (cache, mut rng) = (ValueCache::new(4 << 20), rand::rngs::StdRng::seed_from_u64(1));
        let (mut versions, mut misses) = (vec![0; KEYS], 0);
        for step in 0..200_000 {
            // Zipf 1: who had the best thousand keys from the start would miss 36 %.
            let key = (KEYS as f64).powf(rng.random()) as usize;
            if step % 2 == 1 {
                versions[key] = step;
                cache.overwritten(slot(1, key), Some(&entry(step)), |_| Some(VALUE.clone()));
            } else if cache.get(slot(1, key), at(versions[key])).is_none() {
                misses += 1;
                cache.keep(slot(1, key), &entry(versions[key]), || VALUE.clone());
            }
        }
        assert!(misses < 48_000, "{misses} of 100,000");
    }

    #[test]
    fn a_cache_that_is_too_small_for_a_value_asks_for_enough_memory() {
        let cache = ValueCache::new(1 << 20);
        cache.resize(1 << 10);
        assert_eq!(cache.needed_bytes(), 0);
        for expected in [None, Some(VALUE.clone())] {
            cache.keep(slot(1, 1), &entry(1), || VALUE.clone());
            assert_eq!(cache.get(slot(1, 1), at(1)), expected);
            cache.resize(2 * cache.needed_bytes());
        }
    }

    #[test]
    fn a_value_is_found_by_its_own_pointer_only_and_outlasts_a_slow_reader_a_move_and_another_table() {
        let (cache, own) = (ValueCache::new(1 << 20), slot(1, 1));
        cache.keep(own, &entry(2), || "new".into());
        cache.keep(own, &entry(1), || "old".into());
        cache.keep(slot(2, 1), &entry(3), || "other".into());
        cache.moved(own, at(1), at(4));
        cache.moved(own, at(2), at(5));
        assert_eq!(
            [1, 2, 3, 4, 5].map(|n| cache.get(own, at(n))),
            [None, None, None, None, Some("new".into())]
        );
        cache.overwritten(own, None, |_| None);
        assert_eq!(cache.get(own, at(5)), None);
    }
}
