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

/// Whole filters take this part of the block cache's size on top of it, before they take memory from blocks.
const EXTRA_FILTERS_DIVISOR: u64 = 16;
/// Whole filters take up to this part of the block cache. They replace the filter blocks that it would hold.
const CACHE_FILTERS_DIVISOR: u64 = 2;
/// Blocks give up their memory in steps of this part of the cache, because each resize locks all of its shards.
const RESIZE_STEP_DIVISOR: u64 = 64;

/// Limits for the bytes of all whole filters, in ascending order.
pub(crate) struct FilterLimits {
    /// Filters are restored from their files up to this size. The gap to `kept_bytes` prevents a table from being read again
    /// whenever a merge frees a little memory.
    pub(crate) restored_bytes: u64,
    /// The oldest filters are dropped above this size. The gap to `bytes_max` is for the tables that are written next.
    pub(crate) kept_bytes: u64,
    /// No filter is created above this size.
    bytes_max: u64,
}

impl FilterLimits {
    fn of(cache_bytes: u64) -> FilterLimits {
        let (share, extra) = (cache_bytes / CACHE_FILTERS_DIVISOR, cache_bytes / EXTRA_FILTERS_DIVISOR);
        FilterLimits { restored_bytes: share, kept_bytes: share + extra / 2, bytes_max: share + extra }
    }
}

/// How the memory of the block cache is divided.
struct Memory {
    /// The configured size.
    cache_bytes: u64,
    /// What whole filters hold.
    filter_bytes: u64,
    /// What blocks may hold.
    block_bytes: u64,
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
            memory: Mutex::new(Memory {
                cache_bytes: block_cache_bytes,
                filter_bytes: 0,
                block_bytes: block_cache_bytes,
            }),
            next_id: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
        }))
    }

    /// The block cache has so many bytes from now on. [`Index::trim_filters`](crate::Index::trim_filters) applies a smaller size
    /// to the filters.
    pub fn set_block_cache_bytes(&self, bytes: u64) {
        let mut memory = self.0.memory.lock();
        memory.cache_bytes = bytes;
        self.fit_blocks(&mut memory);
    }

    /// Gives blocks what the filters leave. After the cache has shrunk, filters can exceed their share until they are trimmed.
    fn fit_blocks(&self, memory: &mut Memory) {
        let Memory { cache_bytes, filter_bytes, .. } = *memory;
        let taken = filter_bytes
            .saturating_sub(cache_bytes / EXTRA_FILTERS_DIVISOR)
            .next_multiple_of((cache_bytes / RESIZE_STEP_DIVISOR).max(1))
            .min(cache_bytes / CACHE_FILTERS_DIVISOR);
        let block_bytes = cache_bytes - taken;
        if std::mem::replace(&mut memory.block_bytes, block_bytes) != block_bytes {
            self.0.blocks.set_capacity(block_bytes);
        }
    }

    /// Bytes of all table files that flushes and compactions wrote since the process started.
    pub fn written_bytes(&self) -> u64 {
        self.0.written_bytes.load(Ordering::Relaxed)
    }

    /// Bytes that the block cache holds now.
    pub fn cached_bytes(&self) -> u64 {
        self.0.blocks.weight()
    }

    /// Bytes that whole filters hold now.
    pub fn filter_bytes(&self) -> u64 {
        self.0.memory.lock().filter_bytes
    }

    pub(crate) fn filter_limits(&self) -> FilterLimits {
        FilterLimits::of(self.0.memory.lock().cache_bytes)
    }

    /// False: there is no room for another whole filter.
    pub(crate) fn take_filter_bytes(&self, bytes: u64) -> bool {
        let mut memory = self.0.memory.lock();
        let used = memory.filter_bytes.saturating_add(bytes);
        if used > FilterLimits::of(memory.cache_bytes).bytes_max {
            return false;
        }
        memory.filter_bytes = used;
        self.fit_blocks(&mut memory);
        true
    }

    pub(crate) fn return_filter_bytes(&self, bytes: u64) {
        let mut memory = self.0.memory.lock();
        memory.filter_bytes -= bytes;
        self.fit_blocks(&mut memory);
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
    fn filters_take_a_sixteenth_on_top_of_the_cache_and_then_up_to_half_of_it() {
        let shared = IndexShared::new(1600, 8);
        let capacity = || shared.0.blocks.capacity();
        assert!(shared.take_filter_bytes(100));
        assert_eq!(capacity(), 1600);
        assert!(shared.take_filter_bytes(800));
        assert!(!shared.take_filter_bytes(1));
        assert_eq!(capacity(), 800);
        shared.set_block_cache_bytes(800);
        assert_eq!(capacity(), 400);
        shared.return_filter_bytes(900);
        assert_eq!(capacity(), 800);
    }
}
