//! The frequent checks that must never wait for a flush or a compaction.

use crate::admission::Intake;
use crate::common::error::StoreError;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::storage::disk_gate::DiskGate;
use crate::storage::disks::DiskMonitor;
use crate::storage::poisoned;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::Engine;
use undb_log::Log;
use undb_raft::Host;

/// Between looks at the log and the disk.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// Free space is measured at least this often.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Stops a store whose log or engine is poisoned, and has its free space measured.
pub struct Watchdog {
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub disk: Arc<DiskGate>,
    pub log: Log,
    pub engine: Arc<Engine>,
    pub host: Host,
    pub intake: Arc<Intake>,
    pub disks: Arc<DiskMonitor>,
}

impl Watchdog {
    /// The loop that must never be late.
    pub async fn watch(self: Arc<Self>) {
        let mut measured_at: Option<Instant> = None;
        let mut written_then = 0;
        let mut every = tokio::time::interval(WATCH_EVERY);
        every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = every.tick() => {}
                () = self.lifecycle.closing.cancelled() => return,
            }
            if let Some(why) = poisoned(&self.log, &self.engine) {
                return self.lifecycle.fail(StoreError::Poisoned(why));
            }
            let written = self.log.counters().written_bytes;
            if self.disk.is_due(written - written_then)
                || measured_at.is_none_or(|at| at.elapsed() >= MEASURE_EVERY)
            {
                (measured_at, written_then) = (Some(Instant::now()), written);
                self.measure_disk().await;
            }
            self.host.set_disk(self.disk.room());
        }
    }

    async fn measure_disk(self: &Arc<Self>) {
        let watchdog = self.clone();
        let measured = tokio::task::spawn_blocking(move || watchdog.disks.measure_disks()).await;
        if let Err(error) = measured.unwrap_or_else(|error| Err(error.into())) {
            tracing::warn!(%error, "failed to measure free disk space");
            self.disks.note_failure("measuring free disk space", &error);
        }
        metrics::gauge!("undb_store_request_memory_bytes", "store" => self.names.label.clone())
            .set(self.intake.budget.used() as f64);
        self.disks.publish_cache();
        self.disks.publish_written_bytes();
    }
}
