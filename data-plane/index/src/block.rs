//! A block: entries in order, where a key is written without what it shares with the one before.
//!
//! ```text
//!   entry, entry, ...            shared key bytes, own key bytes, value bytes * 2 + 1 (0: a tombstone), number (varints);
//!                                then own key bytes and value
//!   u32 each                     restarts: places of entries whose key is written in full
//!   u32                          how many restarts
//! ```
//! ## Invariants
//! - Sorted by key, then by number from the newest down. All versions of a key are in one block.
//! - A restart is the first version of its key, so a search that begins at the last restart not above a key finds its
//!   newest version first.
//! - Restarts take no more room than the entries: with very long keys there are few.

use std::ops::Range;

use bytes::Bytes;

use crate::coding::{Reader, common, put_varint};

const RESTART_ENTRIES: usize = 16;
/// Shorter values are copied out of their block: a reader that keeps them must not keep the block too.
const SHARED_VALUE_BYTES: usize = 1 << 10;

/// Bytes that no writer of ours made.
#[derive(Debug)]
pub(crate) struct Damaged;

/// Makes one block after the other.
#[derive(Default)]
pub(crate) struct BlockBuilder {
    bytes: Vec<u8>,
    restarts: Vec<u32>,
    since_restart: usize,
    last_key: Vec<u8>,
}

impl BlockBuilder {
    pub(crate) fn add(&mut self, key: &[u8], number: u64, value: Option<&[u8]>) {
        let mut shared = common(&self.last_key, key);
        if self.is_restart(key) {
            self.restarts.push(u32::try_from(self.bytes.len()).expect("a block is cut long before"));
            self.since_restart = 0;
            shared = 0;
        }
        self.since_restart += 1;
        put_varint(&mut self.bytes, shared as u64);
        put_varint(&mut self.bytes, (key.len() - shared) as u64);
        put_varint(&mut self.bytes, value.map_or(0, |value| 2 * value.len() as u64 + 1));
        put_varint(&mut self.bytes, number);
        self.bytes.extend_from_slice(&key[shared..]);
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);
    }

    fn is_restart(&self, key: &[u8]) -> bool {
        let Some(last) = self.restarts.last() else { return true };
        self.since_restart >= RESTART_ENTRIES
            && self.bytes.len() - *last as usize >= 2 * key.len()
            && self.last_key != key
    }

    /// The key that was added last; of an empty block: nothing.
    pub(crate) fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + 4 * self.restarts.len()
    }

    /// Appends the block and begins the next.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.bytes);
        self.restarts.iter().for_each(|at| out.extend_from_slice(&at.to_le_bytes()));
        out.extend_from_slice(&(self.restarts.len() as u32).to_le_bytes());
        self.bytes.clear();
        self.restarts.clear();
        self.last_key.clear();
    }
}

/// A block that was read.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    bytes: Bytes,
    entries_end: usize,
    restarts: usize,
}

/// Where the parts of an entry lie. Inside of the block, or it is not made.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    shared: usize,
    key_at: usize,
    value_at: usize,
    end: usize,
    number: u64,
    is_tombstone: bool,
}

/// A version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version<T> {
    pub(crate) number: u64,
    /// None: a tombstone.
    pub(crate) value: Option<T>,
}

impl Block {
    pub(crate) fn new(bytes: Bytes) -> Result<Block, Damaged> {
        let count_at = bytes.len().checked_sub(4).ok_or(Damaged)?;
        let restarts = Reader(&bytes[count_at..]).u32().ok_or(Damaged)? as usize;
        let entries_end = count_at.checked_sub(restarts.saturating_mul(4)).ok_or(Damaged)?;
        if restarts == 0 && entries_end > 0 {
            return Err(Damaged);
        }
        Ok(Block { bytes, entries_end, restarts })
    }

    fn restart(&self, nth: usize) -> Result<usize, Damaged> {
        let at = self.entries_end + 4 * nth;
        Ok(Reader(&self.bytes[at..]).u32().ok_or(Damaged)? as usize)
    }

    #[inline]
    fn entry(&self, at: usize) -> Result<Entry, Damaged> {
        let bytes = self.bytes.get(at..self.entries_end).ok_or(Damaged)?;
        let (shared, own, tag, number, head) = match bytes {
            // Nearly every entry of the last level, which has no numbers.
            [a, b, c, d, ..] if (a | b | c | d) & 0x80 == 0 => {
                (u64::from(*a), u64::from(*b), u64::from(*c), u64::from(*d), 4)
            }
            _ => long_head(bytes).ok_or(Damaged)?,
        };
        let key_at = at + head;
        let value_at = (key_at as u64).checked_add(own).ok_or(Damaged)?;
        let end = value_at.checked_add(tag / 2).ok_or(Damaged)?;
        if end > self.entries_end as u64 {
            return Err(Damaged);
        }
        let shared = usize::try_from(shared).map_err(|_| Damaged)?;
        let (value_at, end) = (value_at as usize, end as usize);
        Ok(Entry { shared, key_at, value_at, end, number, is_tombstone: tag & 1 == 0 })
    }

    fn restart_key(&self, nth: usize) -> Result<&[u8], Damaged> {
        let entry = self.entry(self.restart(nth)?)?;
        if entry.shared != 0 {
            return Err(Damaged);
        }
        Ok(&self.bytes[entry.key_at..entry.value_at])
    }

    /// How many restarts have a key that is not above this one.
    fn restarts_up_to(&self, key: &[u8]) -> Result<usize, Damaged> {
        let (mut low, mut high) = (0, self.restarts);
        while low < high {
            let middle = (low + high) / 2;
            if self.restart_key(middle)? <= key { low = middle + 1 } else { high = middle }
        }
        Ok(low)
    }

    /// The first entry at or above `key`, where it is, and whether it is the key's. No key is put together: it is enough
    /// to know how much of `key` the last one had.
    fn lower_bound(&self, key: &[u8]) -> Result<Option<(usize, Entry, bool)>, Damaged> {
        let next = self.restarts_up_to(key)?;
        let stop = if next < self.restarts { self.restart(next)? } else { self.entries_end };
        let mut at = if next > 0 { self.restart(next - 1)? } else { stop };
        let mut matched = 0;
        while at < stop {
            let entry = self.entry(at)?;
            if entry.shared < matched {
                return Ok(Some((at, entry, false)));
            }
            if entry.shared == matched {
                let (own, rest) = (&self.bytes[entry.key_at..entry.value_at], &key[matched..]);
                let same = common(own, rest);
                if same == rest.len() || own.get(same).is_some_and(|byte| *byte > rest[same]) {
                    return Ok(Some((at, entry, same == rest.len() && same == own.len())));
                }
                matched += same;
            }
            at = entry.end;
        }
        if stop < self.entries_end { Ok(Some((stop, self.entry(stop)?, false))) } else { Ok(None) }
    }

    /// The newest version of a key that is not above `number`.
    pub(crate) fn get<T>(
        &self,
        key: &[u8],
        number: u64,
        read: impl Fn(&[u8]) -> T,
    ) -> Result<Option<Version<T>>, Damaged> {
        let Some((_, mut entry, true)) = self.lower_bound(key)? else { return Ok(None) };
        while entry.number > number {
            if entry.end >= self.entries_end {
                return Ok(None);
            }
            entry = self.entry(entry.end)?;
            if entry.shared != key.len() || entry.key_at != entry.value_at {
                return Ok(None);
            }
        }
        let value = (!entry.is_tombstone).then(|| read(&self.bytes[entry.value_at..entry.end]));
        Ok(Some(Version { number: entry.number, value }))
    }

    /// The value of the first entry at or above `key`, without a copy.
    pub(crate) fn at_or_above(&self, key: &[u8]) -> Result<Option<&[u8]>, Damaged> {
        Ok(self.lower_bound(key)?.map(|(_, entry, _)| &self.bytes[entry.value_at..entry.end]))
    }

    fn value(&self, entry: &Entry) -> Option<Bytes> {
        (!entry.is_tombstone).then(|| part(&self.bytes, entry.value_at..entry.end))
    }
}

#[inline]
fn long_head(bytes: &[u8]) -> Option<(u64, u64, u64, u64, usize)> {
    let mut reader = Reader(bytes);
    let head = (reader.varint()?, reader.varint()?, reader.varint()?, reader.varint()?);
    Some((head.0, head.1, head.2, head.3, bytes.len() - reader.0.len()))
}

/// A part of a buffer: the same memory if it is large, a copy if it is small.
fn part(bytes: &Bytes, range: Range<usize>) -> Bytes {
    match range.len() >= SHARED_VALUE_BYTES {
        true => bytes.slice(range),
        false => Bytes::copy_from_slice(&bytes[range]),
    }
}

/// Walks over a block, in both directions. On an entry after a call that says true; what a call that says false leaves
/// is of no use but for the next search.
pub(crate) struct BlockCursor {
    block: Block,
    at: usize,
    entry: Entry,
    key: Vec<u8>,
}

impl BlockCursor {
    pub(crate) fn new(block: Block) -> BlockCursor {
        BlockCursor { block, at: 0, entry: Entry::default(), key: Vec::new() }
    }

    /// Goes on in another block with the same memory.
    pub(crate) fn reset(&mut self, block: Block) {
        self.block = block;
    }

    fn load(&mut self, at: usize) -> Result<bool, Damaged> {
        if at >= self.block.entries_end {
            return Ok(false);
        }
        let entry = self.block.entry(at)?;
        self.place(at, entry)
    }

    /// `self.key` begins with what the entry shares.
    fn place(&mut self, at: usize, entry: Entry) -> Result<bool, Damaged> {
        if entry.shared > self.key.len() {
            return Err(Damaged);
        }
        self.key.truncate(entry.shared);
        self.key.extend_from_slice(&self.block.bytes[entry.key_at..entry.value_at]);
        (self.at, self.entry) = (at, entry);
        Ok(true)
    }

    pub(crate) fn first(&mut self) -> Result<bool, Damaged> {
        self.key.clear();
        self.load(0)
    }

    pub(crate) fn last(&mut self) -> Result<bool, Damaged> {
        self.last_before(self.block.entries_end)
    }

    /// The first entry at or above `key`.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<bool, Damaged> {
        let Some((at, entry, _)) = self.block.lower_bound(key)? else { return Ok(false) };
        self.key.clear();
        // What the entry shares with the one before it, `key` shares with both.
        self.key.extend_from_slice(key.get(..entry.shared).ok_or(Damaged)?);
        self.place(at, entry)
    }

    pub(crate) fn next(&mut self) -> Result<bool, Damaged> {
        self.load(self.entry.end)
    }

    pub(crate) fn prev(&mut self) -> Result<bool, Damaged> {
        self.last_before(self.at)
    }

    /// The entry that ends at `end`: found from the restart before it on, since entries cannot be read backwards.
    fn last_before(&mut self, end: usize) -> Result<bool, Damaged> {
        let (mut low, mut high) = (0, self.block.restarts);
        while low < high {
            let middle = (low + high) / 2;
            if self.block.restart(middle)? < end { low = middle + 1 } else { high = middle }
        }
        let Some(nth) = low.checked_sub(1) else { return Ok(false) };
        let mut at = self.block.restart(nth)?;
        self.key.clear();
        loop {
            if !self.load(at)? {
                return Err(Damaged);
            }
            if self.entry.end >= end {
                return Ok(true);
            }
            at = self.entry.end;
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    pub(crate) fn number(&self) -> u64 {
        self.entry.number
    }

    pub(crate) fn value(&self) -> Option<&[u8]> {
        (!self.entry.is_tombstone).then(|| &self.block.bytes[self.entry.value_at..self.entry.end])
    }

    pub(crate) fn owned_value(&self) -> Option<Bytes> {
        self.block.value(&self.entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Entries = Vec<(Vec<u8>, u64, Option<Vec<u8>>)>;

    /// Every third key has two versions, every fourth a tombstone; some keys begin like their neighbours.
    fn entries() -> Entries {
        let mut entries = Vec::new();
        for n in 0..200u64 {
            let key = format!("{:03}{}", n / 3, "k".repeat(n as usize % 3 * 70)).into_bytes();
            let value = (n % 4 != 0).then(|| vec![n as u8; n as usize % 300]);
            if n % 3 == 1 {
                entries.push((key.clone(), 1000 + n, value.clone()));
            }
            entries.push((key, n, value));
        }
        entries
    }

    fn block(entries: &Entries) -> Block {
        let mut builder = BlockBuilder::default();
        entries.iter().for_each(|(key, number, value)| builder.add(key, *number, value.as_deref()));
        let mut bytes = Vec::new();
        builder.finish(&mut bytes);
        Block::new(bytes.into()).expect("a block")
    }

    fn here(cursor: &BlockCursor) -> (Vec<u8>, u64, Option<Vec<u8>>) {
        (cursor.key().to_vec(), cursor.number(), cursor.value().map(<[u8]>::to_vec))
    }

    #[test]
    fn cursors_meet_every_entry_in_both_directions() {
        let entries = entries();
        let mut cursor = BlockCursor::new(block(&entries));
        let mut seen = Vec::new();
        let mut more = cursor.first().expect("first");
        while more {
            seen.push(here(&cursor));
            more = cursor.next().expect("next");
        }
        assert_eq!(seen, entries);
        let mut more = cursor.last().expect("last");
        while more {
            assert_eq!(Some(here(&cursor)), seen.pop());
            more = cursor.prev().expect("prev");
        }
        assert!(seen.is_empty());
    }

    #[test]
    fn searches_find_the_first_entry_that_is_not_below() {
        let entries = entries();
        let block = block(&entries);
        let mut cursor = BlockCursor::new(block.clone());
        let around = |key: &[u8]| [key.to_vec(), [key, &[0]].concat(), key[..key.len() - 1].to_vec()];
        for key in entries.iter().flat_map(|(key, ..)| around(key)) {
            let expected = entries.iter().find(|(k, ..)| *k >= key);
            assert_eq!(cursor.seek(&key).expect("seek").then(|| here(&cursor)), expected.cloned());
            for number in [0, 50, 150, 2000] {
                let expected = entries.iter().find(|(k, n, _)| *k == key && *n <= number);
                let found =
                    block.get(&key, number, <[u8]>::to_vec).expect("get").map(|v| (v.number, v.value));
                assert_eq!(found, expected.map(|(_, n, v)| (*n, v.clone())), "{key:?} at {number}");
            }
        }
    }

    #[test]
    fn long_keys_are_not_written_again_and_again() {
        let keys: Vec<_> = (0..100).map(|n| format!("{n:060000}").into_bytes()).collect();
        let entries: Vec<_> = keys.into_iter().map(|key| (key, 0, Some(vec![1]))).collect();
        let block = block(&entries);
        assert!(block.bytes.len() < 130_000, "{} bytes", block.bytes.len());
        assert!(entries.iter().all(|(key, ..)| block.get(key, 0, |_| ()).expect("get").is_some()));
    }

    #[test]
    fn nonsense_is_damage_and_no_panic() {
        let mut bytes = block(&entries()).bytes.to_vec();
        for at in (0..bytes.len()).step_by(7) {
            for mask in [0x01, 0x80, 0xFF] {
                bytes[at] ^= mask;
                if let Ok(block) = Block::new(Bytes::copy_from_slice(&bytes)) {
                    let _ = block.get(b"020", 7, <[u8]>::to_vec);
                    let mut cursor = BlockCursor::new(block);
                    let _ = cursor.seek(b"020kkk");
                    let mut steps = 0;
                    while steps < 50 && cursor.prev().is_ok_and(|more| more) {
                        steps += 1;
                    }
                }
                bytes[at] ^= mask;
            }
        }
        assert!(Block::new(Bytes::new()).is_err());
    }
}
