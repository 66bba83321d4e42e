//! The file of the cache, and the table in memory that says where to look in it.
//!
//! ```text
//! file    entry, entry, ... round and round: the oldest are overwritten
//! entry   xxh3 of the rest (8) | version of the file (8) | offset (8) | bytes
//! slot    position in units of 64 bytes, counted over all rounds (48 bits) | part of the key's hash (16 bits)
//! ```
//! A slot is only a hint: key and checksum of the entry decide. So nothing is locked or synced, and an entry that is overwritten
//! while it is read is a miss. No process reads the file of another, which is why it has no format version.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{Advice, File, Fs, OpenHow};

const FILE: &str = "undb.cache";
const FILE_BYTES_MIN: u64 = 1 << 20;
const SUM_LEN: usize = 8;
const HEAD_LEN: usize = SUM_LEN + size_of::<Key>();
const UNIT_BYTES: u64 = 64;
const TAG_BITS: u32 = 16;
/// Slots that a key may take: a line of the CPU's cache.
const WAYS: usize = 8;
/// Of the file, for each slot: the smallest value that is kept apart from the index by default.
const SLOT_COVERS_BYTES: u64 = 1 << 10;

/// Version of a file, and offset in it.
pub(super) type Key = [u8; 16];

/// How large a cache may be.
#[derive(Clone, Copy, Debug)]
pub struct CacheSize {
    /// Of its file; less where the disk has less.
    pub file_bytes: u64,
    /// Of its table, which wants 1/128 of the file. With less, small entries cannot fill the file.
    pub memory_bytes_max: u64,
}

/// Reads since the cache was made.
#[derive(Debug, Default)]
pub struct CacheCounts {
    /// Answered from it.
    pub hits: AtomicU64,
    /// Answered by the disk behind it.
    pub misses: AtomicU64,
    /// Entries that could not be written or read, or came back changed.
    pub faults: AtomicU64,
    /// Bytes written to its file. Entries are adjacent and never synced, so they need no padding to whole pages.
    pub written_bytes: AtomicU64,
}

/// What was read lately, in one file on a fast disk.
pub struct Cache {
    /// How it does.
    pub counts: CacheCounts,
    file: Arc<dyn File>,
    is_in_memory: bool,
    units: u64,
    next: AtomicU64,
    slots: Vec<[AtomicU64; WAYS]>,
}

impl Cache {
    /// An empty one in `dir`, in place of the one that was there.
    pub fn create(fs: &dyn Fs, dir: &Path, size: CacheSize) -> io::Result<Arc<Cache>> {
        let path = dir.join(FILE);
        fs.create_dir_all(dir)?;
        // Not written over: another process that was given this directory keeps a file of its own.
        if fs.exists(&path)? {
            fs.remove_file(&path)?;
        }
        let bytes = size.file_bytes.min(fs.space(dir)?.free / 10 * 9);
        if bytes < FILE_BYTES_MIN {
            return Err(io::Error::other(format!(
                "space for {bytes} bytes, but a cache needs {FILE_BYTES_MIN}"
            )));
        }
        let slots = (bytes / SLOT_COVERS_BYTES).min(size.memory_bytes_max / size_of::<u64>() as u64);
        let units = bytes / UNIT_BYTES;
        let file = fs.open(&path, OpenHow::CreateNew)?;
        file.advise(0..bytes, Advice::Random);
        Ok(Arc::new(Cache {
            counts: CacheCounts::default(),
            file,
            is_in_memory: crate::os::is_in_memory(dir),
            units,
            // So an empty slot looks long overwritten.
            next: AtomicU64::new(2 * units),
            slots: (0..(slots / WAYS as u64).max(1)).map(|_| Default::default()).collect(),
        }))
    }

    /// What its table takes.
    pub fn memory_bytes(&self) -> u64 {
        size_of_val(&self.slots[..]) as u64
    }

    /// What its file takes of the memory of this process's control group: all on tmpfs, else nothing.
    pub fn file_memory_bytes(&self) -> u64 {
        if self.is_in_memory { self.units * UNIT_BYTES } else { 0 }
    }

    /// True when it has filled `buf`.
    pub(super) fn get(&self, key: &Key, buf: &mut [u8]) -> bool {
        let is_hit = self.find(key, buf.len()).is_some_and(|position| self.read(position, key, buf));
        (if is_hit { &self.counts.hits } else { &self.counts.misses }).fetch_add(1, Relaxed);
        is_hit
    }

    /// True when a `get` would probably hit.
    pub(super) fn has(&self, key: &Key, len: usize) -> bool {
        self.find(key, len).is_some()
    }

    pub(super) fn put(&self, key: &Key, bytes: &[u8]) {
        let mut entry = [&[0; SUM_LEN][..], key, bytes].concat();
        let sum = xxh3_64(&entry[SUM_LEN..]);
        entry[..SUM_LEN].copy_from_slice(&sum.to_le_bytes());
        let units = (entry.len() as u64).div_ceil(UNIT_BYTES);
        let position = self.next.fetch_add(units, Relaxed);
        // One entry a round would reach over the end of the file.
        if position % self.units + units > self.units {
            return;
        }
        if self.file.write_all_at(&entry, self.offset(position)).is_err() {
            self.counts.faults.fetch_add(1, Relaxed);
            return;
        }
        self.counts.written_bytes.fetch_add(units * UNIT_BYTES, Relaxed);
        let (slots, tag) = self.slots_of(key, bytes.len());
        let own = slots.iter().find(|slot| slot.load(Relaxed) as u16 == tag);
        if let Some(slot) = own.or_else(|| slots.iter().min_by_key(|slot| self.position(slot.load(Relaxed))))
        {
            slot.store((position << TAG_BITS) | u64::from(tag), Relaxed);
        }
    }

    fn slots_of(&self, key: &Key, len: usize) -> (&[AtomicU64; WAYS], u16) {
        let hash = xxh3_64_with_seed(key, len as u64);
        (&self.slots[(hash >> TAG_BITS) as usize % self.slots.len()], hash as u16)
    }

    fn find(&self, key: &Key, len: usize) -> Option<u64> {
        let (slots, tag) = self.slots_of(key, len);
        self.position(slots.iter().map(|slot| slot.load(Relaxed)).find(|slot| *slot as u16 == tag)?)
    }

    /// Of the entry of a slot, which keeps only the low bits of it; none: it is overwritten.
    fn position(&self, slot: u64) -> Option<u64> {
        let next = self.next.load(Relaxed);
        let age = next.wrapping_sub(slot >> TAG_BITS) & (u64::MAX >> TAG_BITS);
        (age <= self.units).then(|| next - age)
    }

    fn offset(&self, position: u64) -> u64 {
        position % self.units * UNIT_BYTES
    }

    fn read(&self, position: u64, key: &Key, buf: &mut [u8]) -> bool {
        let mut entry = vec![0; HEAD_LEN + buf.len()];
        let read = self.file.read_exact_at(&mut entry, self.offset(position));
        // Another key with the same part of a hash.
        if read.is_ok() && entry[SUM_LEN..HEAD_LEN] != *key {
            return false;
        }
        if read.is_err() || entry[..SUM_LEN] != xxh3_64(&entry[SUM_LEN..]).to_le_bytes() {
            self.counts.faults.fetch_add(1, Relaxed);
            return false;
        }
        buf.copy_from_slice(&entry[HEAD_LEN..]);
        true
    }
}

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache").field("counts", &self.counts).finish_non_exhaustive()
    }
}
