//! The engines, each behind the same few calls and with the settings that its own documentation advises for values of
//! a kilobyte and more. None compresses: the values are random.

mod fjall;
mod group_commit;
mod redb;
#[cfg(feature = "rocksdb")]
mod rocksdb;
mod sled;
mod undb;
mod undb_disks;

use super::flash::Recorder;
use super::job::Job;
use super::usage::disk_bytes;
use crate::Result;
use bytes::Bytes;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// An engine that is open.
pub trait Engine: Send + Sync {
    /// Answers when the record is synced.
    fn put(&self, key: Bytes, value: Bytes) -> Result<()>;

    /// The value's length.
    fn get(&self, key: &Bytes) -> Result<Option<usize>>;

    /// Reads up to so many records from a key on, with their values; how many it read.
    fn scan(&self, from: &Bytes, records: usize) -> Result<usize>;

    /// What its files take.
    fn disk_bytes(&self, job: &Job) -> u64 {
        disk_bytes(&job.dir)
    }

    /// Returns the recorder of its writes, if the job asks for the flash model.
    fn recorder(&self) -> Option<&Recorder> {
        None
    }
}

/// Which engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Peer {
    /// The log and engine of a store, in eight shards
    Undb,
    /// The same with `engine.cache: direct`
    Direct,
    /// The same with `engine.type: device`, in one file of twice the data
    Device,
    /// The same with log and cache tier in /dev/shm, a quarter of the data each, on top of --memory
    Tiers,
    /// UNDB with only a cache tier in /dev/shm, a quarter of the data, on top of --memory
    Cached,
    /// UNDB with `engine.type: lsm`, which stores all values in the index
    Lsm,
    /// With its key-value separation
    Fjall,
    Redb,
    Sled,
    #[cfg(feature = "rocksdb")]
    Rocksdb,
    /// RocksDB with blob files
    #[cfg(feature = "rocksdb")]
    Blobdb,
}

impl Peer {
    pub fn is_ours(self) -> bool {
        matches!(self, Peer::Undb | Peer::Direct | Peer::Device | Peer::Tiers | Peer::Cached | Peer::Lsm)
    }

    /// Returns true if the flash model can replay its writes.
    pub fn can_be_recorded(self) -> bool {
        matches!(self, Peer::Undb | Peer::Lsm)
    }

    /// Opens it in the job's directory.
    pub fn open(self, job: &Job) -> Result<Box<dyn Engine>> {
        Ok(match self {
            Peer::Undb | Peer::Direct | Peer::Device | Peer::Tiers | Peer::Cached | Peer::Lsm => {
                Box::new(undb::Undb::open(job)?)
            }
            Peer::Fjall => Box::new(fjall::Fjall::open(job)?),
            Peer::Redb => Box::new(redb::Redb::open(job)?),
            Peer::Sled => Box::new(sled::Sled::open(job)?),
            #[cfg(feature = "rocksdb")]
            Peer::Rocksdb => Box::new(rocksdb::Rocks::open(job, rocksdb::Values::InTables)?),
            #[cfg(feature = "rocksdb")]
            Peer::Blobdb => Box::new(rocksdb::Rocks::open(job, rocksdb::Values::InBlobs)?),
        })
    }
}

impl std::fmt::Display for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Peer::Undb => "UNDB",
            Peer::Direct => "UNDB direct",
            Peer::Device => "UNDB device",
            Peer::Tiers => "UNDB tiers",
            Peer::Cached => "UNDB cached",
            Peer::Lsm => "UNDB lsm",
            Peer::Fjall => "fjall",
            Peer::Redb => "redb",
            Peer::Sled => "sled",
            #[cfg(feature = "rocksdb")]
            Peer::Rocksdb => "RocksDB",
            #[cfg(feature = "rocksdb")]
            Peer::Blobdb => "BlobDB",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_load::{name, starts};

    #[test]
    fn every_engine_finds_what_several_threads_wrote_to_it() {
        for peer in Peer::value_variants() {
            let dir = tempfile::tempdir().expect("temporary directory");
            let job = Job {
                engine: *peer,
                data_bytes: 1 << 20,
                fast_dir: dir.path().join("fast"),
                dir: dir.path().to_path_buf(),
                ..Job::example()
            };
            let engine = peer.open(&job).unwrap_or_else(|error| panic!("{peer}: {error}"));
            let write = |numbers: std::ops::Range<usize>| {
                for n in numbers {
                    // The second value stays.
                    for len in [2000, 1000 + n] {
                        engine.put(name(n as u64), vec![1u8; len].into()).expect("written");
                    }
                }
            };
            std::thread::scope(|scope| {
                for thread in 0..4 {
                    let write = &write;
                    scope.spawn(move || write(thread * 50..(thread + 1) * 50));
                }
            });
            for n in 0..200 {
                assert_eq!(engine.get(&name(n as u64)).expect("read"), Some(1000 + n), "{peer}");
            }
            assert_eq!(engine.get(&name(200)).expect("read"), None, "{peer}");
            assert_eq!(engine.scan(&starts(8)[3], 10).expect("read"), 10, "{peer}");
        }
    }
}
