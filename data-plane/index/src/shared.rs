//! What the indexes of one store share: memory for blocks, open files, and a count of what was written.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use undb_vfs::{File, Fs, OpenHow};

use crate::error::{IndexError, Result};

/// A table as the caches know it, never used again in this process: files of several indexes may have the same number.
pub(crate) type CacheId = u64;

/// Beside its bytes: the cache's own record of it, and the allocator's.
const BLOCK_OVERHEAD_BYTES: u64 = 128;

/// The whole filters of small tables take up to this part of the block cache's size, on top of it.
const SMALL_FILTERS_SHARE: u64 = 16;
/// The whole filters of large tables take up to this part of the block cache. They replace the filter blocks that it would hold.
const LARGE_FILTERS_SHARE: u64 = 2;

/// Which memory a table's whole filter uses. Large tables live long, so they must not use up that of small ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableSize {
    Small,
    Large,
}

/// The configured size of the block cache, and the bytes of whole filters by `TableSize`.
struct Memory {
    cache_bytes: u64,
    filter_bytes: [u64; 2],
}

#[derive(Clone)]
struct BlockWeight;

impl Weighter<(CacheId, u64), Bytes> for BlockWeight {
    fn weight(&self, _place: &(CacheId, u64), block: &Bytes) -> u64 {
        block.len() as u64 + BLOCK_OVERHEAD_BYTES
    }
}

/// What all indexes of a store share. Cheap to clone.
#[derive(Clone)]
pub struct IndexShared(Arc<Caches>);

struct Caches {
    /// Blocks of every kind by their table and place, decompressed.
    blocks: Cache<(CacheId, u64), Bytes, BlockWeight>,
    files: Cache<CacheId, Arc<dyn File>>,
    // Only the cache's own locks are taken under it.
    memory: Mutex<Memory>,
    next_id: AtomicU64,
    written_bytes: AtomicU64,
}

impl IndexShared {
    /// A block cache of so many bytes, and at most so many open files.
    pub fn new(block_cache_bytes: u64, files_max: usize) -> IndexShared {
        const USUAL_BLOCK_BYTES: u64 = 4 << 10;
        let blocks = usize::try_from(block_cache_bytes / USUAL_BLOCK_BYTES).unwrap_or(usize::MAX).max(16);
        IndexShared(Arc::new(Caches {
            blocks: Cache::with_weighter(blocks, block_cache_bytes, BlockWeight),
            files: Cache::new(files_max.max(1)),
            memory: Mutex::new(Memory { cache_bytes: block_cache_bytes, filter_bytes: [0; 2] }),
            next_id: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
        }))
    }

    /// The block cache has so many bytes from now on.
    pub fn set_block_cache_bytes(&self, bytes: u64) {
        let mut memory = self.0.memory.lock();
        memory.cache_bytes = bytes;
        self.fit_blocks(&memory);
    }

    /// Gives blocks what the filters of large tables leave. After the cache has shrunk, those can exceed their share until their
    /// tables are merged.
    fn fit_blocks(&self, memory: &Memory) {
        let filter_bytes = memory.filter_bytes[TableSize::Large as usize];
        let taken = filter_bytes.min(memory.cache_bytes / LARGE_FILTERS_SHARE);
        self.0.blocks.set_capacity(memory.cache_bytes - taken);
    }

    /// Bytes of all table files that flushes and compactions wrote since the process started.
    pub fn written_bytes(&self) -> u64 {
        self.0.written_bytes.load(Ordering::Relaxed)
    }

    /// Bytes that the block cache holds now.
    pub fn cached_bytes(&self) -> u64 {
        self.0.blocks.weight()
    }

    /// False: there is no room for another whole filter.
    pub(crate) fn take_filter_bytes(&self, size: TableSize, bytes: usize) -> bool {
        let mut memory = self.0.memory.lock();
        let share = if size == TableSize::Small { SMALL_FILTERS_SHARE } else { LARGE_FILTERS_SHARE };
        let used = memory.filter_bytes[size as usize] + bytes as u64;
        if used > memory.cache_bytes / share {
            return false;
        }
        memory.filter_bytes[size as usize] = used;
        self.fit_blocks(&memory);
        true
    }

    pub(crate) fn return_filter_bytes(&self, size: TableSize, bytes: usize) {
        let mut memory = self.0.memory.lock();
        memory.filter_bytes[size as usize] -= bytes as u64;
        self.fit_blocks(&memory);
    }

    pub(crate) fn wrote(&self, bytes: u64) {
        self.0.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn next_id(&self) -> CacheId {
        self.0.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn block(&self, table: CacheId, offset: u64) -> Option<Bytes> {
        self.0.blocks.get(&(table, offset))
    }

    pub(crate) fn keep_block(&self, table: CacheId, offset: u64, block: Bytes) {
        self.0.blocks.insert((table, offset), block);
    }
}

/// Where an index lives.
pub(crate) struct Home {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) dir: PathBuf,
    pub(crate) shared: IndexShared,
}

/// How the name of a table ends.
const TABLE_ENDING: &str = ".tbl";

impl Home {
    /// The file of a table.
    pub(crate) fn table_path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("{id:016}{TABLE_ENDING}"))
    }

    /// An open file of a table, for readers.
    pub(crate) fn file(&self, id: u64, cache_id: CacheId) -> Result<Arc<dyn File>> {
        let files = &self.shared.0.files;
        if let Some(file) = files.get(&cache_id) {
            return Ok(file);
        }
        let path = self.table_path(id);
        let file = undb_vfs::may_wait().and_then(|()| self.fs.open(&path, OpenHow::Read));
        let file = file.map_err(|e| IndexError::read(&path, 0, e))?;
        files.insert(cache_id, Arc::clone(&file));
        Ok(file)
    }

    /// Closes the file of a table.
    pub(crate) fn close(&self, cache_id: CacheId) {
        self.shared.0.files.remove(&cache_id);
    }

    /// Deletes the file of a table that nobody reads any more.
    pub(crate) fn delete_table(&self, id: u64) {
        let path = self.table_path(id);
        match self.fs.remove_file_in_steps(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), %error, "failed to delete a table file; it is \
                                                                removed when the index is reopened");
            }
            _ => {}
        }
    }
}

/// The number in the name of a table's file.
pub(crate) fn table_id(name: &str) -> Option<u64> {
    name.strip_suffix(TABLE_ENDING)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filters_of_large_tables_take_up_to_half_of_the_cache_and_leave_room_for_those_of_small_ones() {
        let shared = IndexShared::new(1600, 8);
        let capacity = || shared.0.blocks.capacity();
        assert!(shared.take_filter_bytes(TableSize::Large, 800));
        assert!(!shared.take_filter_bytes(TableSize::Large, 1));
        assert!(shared.take_filter_bytes(TableSize::Small, 100));
        assert!(!shared.take_filter_bytes(TableSize::Small, 1));
        assert_eq!(capacity(), 800);
        shared.set_block_cache_bytes(800);
        assert_eq!(capacity(), 400);
        shared.return_filter_bytes(TableSize::Large, 800);
        assert_eq!(capacity(), 800);
    }
}
