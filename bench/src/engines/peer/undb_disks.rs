//! Where the files of the project's engine lie, in each of its rows.

use super::{Job, Peer, disk_bytes};
use crate::Result;
use std::path::PathBuf;
use std::sync::Arc;
use undb_vfs::{
    Cache, CacheSize, CachedFs, DeviceFs, DeviceOptions, Fs, OpenHow, OsFs, OsOptions, PageCache,
};

pub fn open(job: &Job) -> Result<Arc<dyn Fs>> {
    Ok(match job.engine {
        Peer::Direct => {
            Arc::new(OsFs::with(&job.dir, OsOptions { page_cache: PageCache::Never, ..OsOptions::default() }))
        }
        Peer::Device => {
            let options = DeviceOptions {
                create_bytes: Some(2 * job.data_bytes + 32 * job.file_bytes()),
                // As many in a file as with the defaults of both.
                extent_bytes: (job.file_bytes() / 256).next_multiple_of(4096),
                ..DeviceOptions::default()
            };
            Arc::new(DeviceFs::open(&job.dir.join("device"), &job.dir, options)?)
        }
        Peer::Tiers | Peer::Cached => {
            std::fs::create_dir_all(&job.fast_dir)?;
            let size =
                CacheSize { file_bytes: job.cache_tier_bytes(), memory_bytes_max: job.cache_bytes() / 4 };
            let cache = Cache::create(&OsFs::default(), &job.fast_dir, size)?;
            if job.engine == Peer::Cached {
                allocate_cache_tier(job)?;
            }
            Arc::new(CachedFs::new(Arc::new(OsFs::new(&job.dir)), &job.dir, cache))
        }
        _ => Arc::new(OsFs::new(&job.dir)),
    })
}

/// The memory limit includes the cache tier. The page cache would get whatever the tier has not filled yet, and save disk reads.
fn allocate_cache_tier(job: &Job) -> Result<()> {
    let (fs, bytes) = (OsFs::default(), job.cache_tier_bytes());
    for name in fs.list(&job.fast_dir)? {
        let path = job.fast_dir.join(name);
        fs.open(&path, OpenHow::Write)?.allocate(bytes).map_err(|error| {
            format!("cannot allocate {bytes} bytes for {}: {error}; use less --data", path.display())
        })?;
    }
    Ok(())
}

pub fn log_dir(job: &Job) -> PathBuf {
    if job.engine == Peer::Tiers { &job.fast_dir } else { &job.dir }.join("log")
}

/// Without what a device has free, and without a cache.
pub fn used_bytes(job: &Job, fs: &dyn Fs) -> u64 {
    match job.engine {
        Peer::Device => fs.space(&job.dir).map_or(0, |space| space.total - space.free),
        _ => disk_bytes(&job.dir.join("engine")) + disk_bytes(&log_dir(job)),
    }
}
