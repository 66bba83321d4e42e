//! The disks of a store: which holds what, how much room each has, and the cache before them.
//!
//! ## The cache tier
//!
//! - The cache's lookup table takes 1/128 of the cache size from the engine's memory, up to a quarter of that memory.
//! - On a disk that also holds data, the cache takes at most half of the disk and does not shrink when the data grows.
//! - Scans and garbage collection also fill the cache if io_uring is unavailable, as it is in most containers.
//! - A log on its own tier is not cached.

use super::disk_gate::{DiskGate, Measured};
use super::home::Home;
use crate::common::config::Config;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::directory::{Directory, Tier};
use std::fmt::Display;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use undb_engine::Engine;
use undb_log::Log;
use undb_runtime::Concern;
use undb_vfs::{Cache, CacheSize, CachedFs, Fs, OsFs, WriteCause};

/// The table of the cache tier takes at most this part of the engine's memory.
const CACHE_MEMORY_SHARE: u64 = 4;
/// Files of values that fit on a disk. A full one gets room only if its reserve, a tenth, holds the copies from a file.
const FILES_MIN: u64 = 64;
/// The part of the log's disk that entries may keep. Values move on from half of it.
const LOG_RETAINED_SHARE: u64 = 4;

/// Longer than the pause after a failed step of any background work.
const FAILURE_LISTED_FOR: Duration = Duration::from_secs(120);

/// A tier; none: the store's own directory.
pub type Disk = Option<Tier>;

impl Config {
    /// Where a part lies. `Tier::Device` stands for the index, which has no tier of its own.
    pub(crate) fn disk_of(&self, part: Tier) -> Disk {
        self.storage.tiers().map(|(tier, ..)| tier).find(|tier| [part, Tier::Device].contains(tier))
    }

    fn has_tiers(&self) -> bool {
        self.storage.tiers().next().is_some()
    }

    /// Free space by the file system and by the configured size, whichever is less.
    fn measure(&self, fs: &dyn Fs, disk: Disk, used: impl Fn() -> u64) -> io::Result<Measured> {
        let (space, configured) = match self.storage.tiers().find(|(tier, ..)| Some(*tier) == disk) {
            Some((tier, _, bytes)) => (fs.space(&self.dir.join(tier.dirs()[0].0))?, bytes),
            None => (fs.space(&self.dir)?, self.capacity_bytes),
        };
        if configured == 0 {
            return Ok(Measured { capacity: space.total, free: space.free });
        }
        Ok(Measured {
            capacity: configured.min(space.total),
            free: configured.saturating_sub(used()).min(space.free),
        })
    }

    /// Cuts the settings of the log to its disk, and returns the size of that.
    pub(crate) fn fit_log(&mut self, fs: &dyn Fs) -> io::Result<u64> {
        let capacity = self.measure(fs, self.disk_of(Tier::Log), || 0)?.capacity;
        self.log.segment_bytes = self.log.segment_bytes.min((capacity / FILES_MIN).next_multiple_of(4096));
        if self.has_tiers() {
            self.log.retained_bytes = self.log.retained_bytes.min(capacity / LOG_RETAINED_SHARE);
        }
        Ok(capacity)
    }

    /// How large a data file may be on its disk.
    pub(crate) fn data_file_bytes_max(&self, fs: &dyn Fs) -> io::Result<u64> {
        Ok(self.measure(fs, self.disk_of(Tier::Values), || 0)?.capacity / FILES_MIN)
    }

    /// At most half of a disk that holds data too: else reads fill it, and writes are refused.
    fn cache_bytes(&self, fs: &dyn Fs, dir: &Path) -> io::Result<u64> {
        fs.create_dir_all(dir)?;
        let disk = dir.metadata()?.dev();
        let mut others = self.storage.log.iter().chain(&self.storage.values).chain([&self.dir]);
        let is_shared = others.any(|other| other.metadata().is_ok_and(|found| found.dev() == disk));
        Ok(self.storage.cache_bytes.min(if is_shared { fs.space(dir)?.total / 2 } else { u64::MAX }))
    }
}

impl Directory {
    /// Puts the cache tier before its files, within a part of the engine's memory. A store runs without one that cannot be made.
    pub(crate) fn attach_cache(&mut self, config: &Config, engine_bytes: u64) {
        let Some(dir) = &config.storage.cache else { return };
        let memory_bytes_max = engine_bytes / CACHE_MEMORY_SHARE;
        // Not through the store's own files: the rate of those is that of another disk.
        let fs = OsFs::new(dir);
        let create = |file_bytes| Cache::create(&fs, dir, CacheSize { file_bytes, memory_bytes_max });
        let cache = match config.cache_bytes(&fs, dir).and_then(create) {
            Ok(cache) => self.cache.insert(cache).clone(),
            Err(error) => {
                tracing::error!(dir = %dir.display(), %error, in_status = true, "running without the cache tier: correct storage.cache and restart");
                return;
            }
        };
        // A log with a tier of its own is on a fast disk already.
        let cached = if config.storage.log.is_some() { self.engine() } else { self.path.clone() };
        self.lay_over(Arc::new(CachedFs::new(self.below(), cached, cache)));
    }
}

/// Measures the store's disks, and opens or closes the `DiskGate` accordingly.
pub struct DiskMonitor {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub home: Arc<Home>,
    pub disk: Arc<DiskGate>,
    pub log: Log,
    pub engine: Arc<Engine>,
}

impl DiskMonitor {
    /// Blocks on the file system.
    pub fn measure(&self, disk: Disk) -> io::Result<Measured> {
        self.config.measure(&*self.home.fs, disk, || {
            let engine = self.engine.stats();
            let parts = [
                (Tier::Log, self.log_bytes()),
                (Tier::Values, engine.data_bytes),
                (Tier::Device, engine.index_bytes),
            ];
            parts.iter().filter(|(part, _)| self.config.disk_of(*part) == disk).map(|(_, bytes)| bytes).sum()
        })
    }

    fn log_bytes(&self) -> u64 {
        self.log.total_bytes() + self.log.spare_bytes()
    }

    /// Tells the engine and the gate what room each disk has. Blocks on the file systems.
    pub fn measure_disks(&self) -> io::Result<()> {
        self.log.check_space();
        let config = &self.config;
        let (mut all, mut fullest) = (Vec::new(), (u64::MAX, "", 0, 0));
        for disk in config.storage.tiers().map(|(tier, ..)| Some(tier)).chain([None]) {
            let mut measured = self.measure(disk)?;
            let reserve = config.reserve_bytes(measured.capacity);
            // What the log has given up of its own reserve is not for new data.
            if disk == config.disk_of(Tier::Log) && self.log.is_full() {
                measured.free = measured.free.min(reserve);
            }
            let room = measured.free.saturating_sub(reserve);
            if disk == config.disk_of(Tier::Values) {
                self.engine.set_free_bytes(room);
            } else if disk == config.disk_of(Tier::Log) {
                self.engine.set_log_room_bytes((measured.free + self.log_bytes()).saturating_sub(reserve));
            }
            let tier = disk.map_or("dir", Tier::name);
            metrics::gauge!("undb_store_disk_free_bytes", "store" => self.names.label.clone(), "tier" => tier)
                .set(measured.free as f64);
            fullest = fullest.min((room, tier, measured.free, reserve));
            all.push((measured, reserve));
        }
        if self.disk.measured(&all) {
            let (store, (_, tier, free, reserve)) = (self.names.store_id, fullest);
            match self.disk.is_full() {
                true => {
                    tracing::error!(
                        store,
                        tier,
                        free,
                        reserve,
                        in_status = true,
                        "disk full: writes that add data are rejected"
                    )
                }
                false => tracing::info!(store, tier, free, reserve, "disk has room again"),
            }
        }
        Ok(())
    }

    /// Exports the bytes that the store has written to all its disks, by cause.
    pub fn publish_written_bytes(&self) {
        let publish = |cause: &'static str, bytes: u64| {
            metrics::counter!("undb_store_written_bytes_total", "store" => self.names.label.clone(), "cause" => cause)
                .absolute(bytes);
        };
        let written = self.home.fs.counters().total;
        for cause in WriteCause::ALL {
            publish(cause.name(), written.of(cause).content_bytes);
        }
        publish("padding", written.padding_bytes());
        if let Some(cache) = &self.home.cache {
            publish("cache", cache.counts.written_bytes.load(Ordering::Relaxed));
        }
    }

    pub fn publish_cache(&self) {
        let Some(counts) = self.home.cache.as_ref().map(|cache| &cache.counts) else { return };
        for (outcome, count) in [("hit", &counts.hits), ("miss", &counts.misses), ("fault", &counts.faults)] {
            metrics::counter!("undb_store_cache_tier_total", "store" => self.names.label.clone(), "outcome" => outcome)
                .absolute(count.load(Ordering::Relaxed));
        }
    }

    /// Lists a failure of background work that is retried. A full disk has a problem of its own.
    pub fn note_failure(&self, work: &'static str, error: &dyn Display) {
        if !self.disk.is_tight() {
            let message = format!("{work} failed, and is retried; check the disk if this lasts ({error})");
            self.lifecycle.concerns.note(Concern::warning(work, message), FAILURE_LISTED_FOR);
        }
    }
}
