//! What the store says of itself as a whole.

use super::reporter::Reported;
use crate::common::config::Config;
use crate::common::lifecycle::Lifecycle;
use crate::common::meters::Meters;
use crate::directory::Tier;
use crate::maintenance::compact::outline;
use crate::service::snapshot::views::PinnedViews;
use crate::storage::disk_gate::DiskGate;
use crate::storage::disks::DiskMonitor;
use crate::storage::home::Home;
use crate::storage::level::LevelTracker;
use crate::storage::trash::Trash;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use undb_engine::{Engine, EngineStats};
use undb_log::Log;
use undb_proto::v1;
use undb_runtime::process;
use undb_vfs::WriteCause;

/// Collects the store's statistics for a heartbeat.
pub struct StatsCollector {
    pub config: Arc<Config>,
    pub meters: Arc<Meters>,
    pub lifecycle: Arc<Lifecycle>,
    pub home: Arc<Home>,
    pub level_tracker: Arc<LevelTracker>,
    pub disk: Arc<DiskGate>,
    pub trash: Arc<Trash>,
    pub log: Log,
    pub engine: Arc<Engine>,
    pub disks: Arc<DiskMonitor>,
    pub views: Arc<PinnedViews>,
}

impl StatsCollector {
    /// Allocated by the log and the engine.
    fn disk_bytes(&self, engine: &EngineStats) -> u64 {
        self.log.total_bytes() + self.log.spare_bytes() + engine.data_bytes + engine.index_bytes
    }

    /// Returns `None` if the store keeps no snapshot, so that most heartbeats do not grow.
    fn snapshots(&self) -> Option<v1::PinnedSnapshots> {
        let usage = self.views.usage();
        (usage.count > 0).then_some(v1::PinnedSnapshots {
            count: usage.count,
            oldest_seconds: usage.oldest.as_secs(),
            retained_bytes: usage.retained_bytes,
        })
    }

    /// The counters of a heartbeat. Blocks on the file system.
    pub fn store_stats(&self, reported: &Reported) -> v1::StoreStats {
        let engine = self.engine.stats();
        // Each cause includes its padding here, so that the four fields add up to all that was written.
        let written = self.home.fs.counters().total;
        let written_for = |cause| written.of(cause).written_bytes();
        // Placement asks how much more a store can keep, and values end on this disk.
        let measured = self.disks.measure(self.config.disk_of(Tier::Values)).unwrap_or_default();
        v1::StoreStats {
            user_bytes: self.meters.user_bytes.load(Ordering::Relaxed),
            log_bytes: written_for(WriteCause::Log),
            index_bytes: written_for(WriteCause::Index),
            relocated_bytes: written_for(WriteCause::GarbageCollection),
            other_bytes: written_for(WriteCause::Install) + written_for(WriteCause::Other),
            is_encrypted: self.config.encryption_key_file.is_some(),
            live_bytes: reported.live_bytes,
            load_per_s: reported.load_per_s,
            disk_bytes: self.disk_bytes(&engine),
            capacity_bytes: measured.capacity,
            free_bytes: measured.free,
            reads: self.meters.reads(),
            writes: self.meters.writes(),
            memory_bytes: process::resident_bytes().unwrap_or(0),
            segments: self.log.segment_count() as u64,
            disk_full: self.disk.refuses(),
            disk_slow: self.lifecycle.is_slow.load(Ordering::Relaxed),
            disk_trouble: (*self.lifecycle.disk_trouble.lock()).into(),
            trash_bytes: self.trash.bytes(),
            level: undb_types::LEVEL,
            level_kept: self.level_tracker.kept(),
            index: Some(outline(&engine)),
            cpu_ms: process::cpu_time().as_millis() as u64,
            cpu_limit_millicores: process::cpu_limit_millicores(),
            memory_limit_bytes: undb_runtime::memory_bytes(),
            uptime_ms: process::uptime().as_millis() as u64,
            space_amplification_max_percent: (self.engine.space_amplification_max() * 100.0).round() as u32,
            snapshots: self.snapshots(),
        }
    }
}
