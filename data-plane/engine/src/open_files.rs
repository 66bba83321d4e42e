//! The data files that are kept open for reads, bounded both in number and in memory.
//!
//! A file with a compression dictionary takes about sixteen times the memory of a file without one.

use crate::engine::Engine;
use crate::gc::data_file::DataReader;
use crate::options::EngineOptions;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use std::sync::Arc;

/// Open data files may take as much memory as the cache of index blocks, and at least this.
const BYTES_MIN: u64 = 16 << 20;
/// An open file with the largest dictionary takes about this much.
const LARGEST_FILE_BYTES: u64 = 64 << 10;

/// Open data files by their ids.
pub(crate) type OpenDataFiles = Cache<u64, Arc<DataReader>, OpenFileWeight>;

/// Weighs a file by its memory. The minimum weight limits the number of files.
#[derive(Clone)]
pub(crate) struct OpenFileWeight {
    bytes_min: u64,
}

impl Weighter<u64, Arc<DataReader>> for OpenFileWeight {
    fn weight(&self, _id: &u64, file: &Arc<DataReader>) -> u64 {
        file.memory_bytes().max(self.bytes_min)
    }
}

pub(crate) fn open_data_files(options: &EngineOptions) -> OpenDataFiles {
    let count_max = options.data_files_open_max.max(1) as u64;
    let bytes_max =
        options.block_cache_bytes.max(BYTES_MIN).min(count_max.saturating_mul(LARGEST_FILE_BYTES));
    // The cache divides itself into shards by this estimate, and each shard must have room for large files.
    let count_min = (bytes_max / LARGEST_FILE_BYTES) as usize;
    Cache::with_weighter(count_min, bytes_max, OpenFileWeight { bytes_min: bytes_max.div_ceil(count_max) })
}

impl Engine {
    /// An upper estimate of the memory of the data files that are open now.
    pub fn open_data_file_bytes(&self) -> u64 {
        self.shared.values.files.weight()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gc::codec::Codec;
    use crate::gc::data_file::{DataHead, DataWriter};
    use undb_vfs::OsFs;

    /// How many of 6,000 files with this codec stay open.
    fn kept_open(codec: Codec, data_files_open_max: usize) -> usize {
        let (dir, fs) = (tempfile::tempdir().expect("dir"), OsFs::default());
        let head = DataHead { id: 1, class: 0, created_ms: 0, codec };
        DataWriter::create(&fs, dir.path(), head).expect("create").finish().expect("finish");
        let reader = Arc::new(DataReader::open(&fs, dir.path(), 1).expect("open"));
        let files = open_data_files(&EngineOptions { data_files_open_max, ..EngineOptions::default() });
        (0..6000).for_each(|id| files.insert(id, reader.clone()));
        files.len()
    }

    #[test]
    fn open_files_are_limited_by_their_number_and_by_their_dictionaries() {
        assert_eq!(kept_open(Codec::Raw, 100_000), 6000);
        assert!((400..=512).contains(&kept_open(Codec::Raw, 512)));
        let with_dictionary = kept_open(Codec::Zstd { dictionary: vec![7; 32 << 10] }, 100_000);
        assert!((900..2048).contains(&with_dictionary), "{with_dictionary} files in 64 MiB");
    }
}
