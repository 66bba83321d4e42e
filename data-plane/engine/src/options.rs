//! Settings of an engine.

/// How an engine spends memory and disk.
#[derive(Clone, Debug, PartialEq)]
pub struct EngineOptions {
    /// Changes of all trees in memory: at this size they are flushed, at twice of it writers wait. Default 128 MiB.
    pub memtable_bytes: u64,
    /// Blocks of the index in memory. Default 64 MiB.
    pub block_cache_bytes: u64,
    /// Values in memory. Default 64 MiB.
    pub value_cache_bytes: u64,
    /// Cache of each sled tree. Default 32 MiB.
    pub sled_cache_bytes: u64,
    /// Index files kept open. Default 256.
    pub index_files_open_max: usize,
    /// Data files kept open. Default 256.
    pub data_files_open_max: usize,
    /// A data file is closed at this size. Default 64 MiB.
    pub data_file_bytes: u64,
    /// The cap: bytes on the disk per byte of live values (`gc/budget.rs`). A higher cap trades disk space for fewer copies.
    /// Default 1.6.
    pub space_amplification_max: f64,
    /// Live bytes that one garbage collection job moves at most. Default 128 MiB.
    pub relocate_bytes_max: u64,
    /// Log bytes behind the durable position of a tree, above which all are flushed. Bounds a restart. Default 512 MiB.
    pub log_tail_bytes_max: u64,
    /// Up to this many trees times files, a start adds up the live bytes of all trees. Above it, each flush saves the totals.
    /// Default 10,000.
    pub recounted_pairs_max: u64,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            memtable_bytes: 128 << 20,
            block_cache_bytes: 64 << 20,
            value_cache_bytes: 64 << 20,
            sled_cache_bytes: 32 << 20,
            index_files_open_max: 256,
            data_files_open_max: 256,
            data_file_bytes: 64 << 20,
            space_amplification_max: 1.6,
            relocate_bytes_max: 128 << 20,
            log_tail_bytes_max: 512 << 20,
            recounted_pairs_max: 10_000,
        }
    }
}

impl EngineOptions {
    /// The defaults, cut to a memory budget: half for changes, a quarter each for blocks and values.
    pub fn within_memory(memory_bytes: u64) -> Self {
        Self {
            memtable_bytes: (memory_bytes / 4).clamp(256 << 10, 128 << 20),
            block_cache_bytes: memory_bytes / 4,
            value_cache_bytes: memory_bytes / 4,
            sled_cache_bytes: (memory_bytes / 8).max(1 << 20),
            ..Self::default()
        }
    }
}
