//! What a store does without being asked, in four loops that do not wait for each other:
//!
//! ```text
//! watch   free space, a poisoned log or engine                             (a tenth of a second)
//! tend    faults, who has started, log purge, expiry sweeps, in `tend.rs`  (what has changed or is due)
//! upkeep  flushes by memtable and by retained log, compaction              (blocking, may take long)
//! collect garbage and compress old data, in `collect.rs`                   (likewise)
//! ```

use crate::background::compact::Rest;
use crate::background::retention::{Pressure, Retained, to_flush};
use crate::error::StoreError;
use crate::replica::{Open, Replica};
use crate::store::Store;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::EngineError;
use undb_engine::shard::ShardError;
use undb_types::LogId;

/// Between looks at the log and the disk.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// Free space is measured at least this often.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// The index is merged for so long in one pass, then flushes have their turn.
const MERGE_MAX: Duration = Duration::from_millis(500);
/// Intervals between passes of upkeep while nothing is written.
const IDLE_INTERVALS: u32 = 5;

impl Store {
    /// The loop that must never be late.
    pub(crate) async fn watch(self: Arc<Self>) {
        let mut measured_at: Option<Instant> = None;
        let mut written_then = 0;
        let mut every = tokio::time::interval(WATCH_EVERY);
        every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = every.tick() => {}
                () = self.lifecycle.closing.cancelled() => return,
            }
            if let Some(why) = self.poisoned() {
                return self.fail(StoreError::Poisoned(why));
            }
            let written = self.log.counters().written_bytes;
            if self.intake.disk.is_due(written - written_then)
                || measured_at.is_none_or(|at| at.elapsed() >= MEASURE_EVERY)
            {
                (measured_at, written_then) = (Some(Instant::now()), written);
                self.measure_disk().await;
            }
            self.host.set_disk(self.intake.disk.room());
        }
    }

    async fn measure_disk(self: &Arc<Self>) {
        let store = self.clone();
        let measured = tokio::task::spawn_blocking(move || store.measure_disks()).await;
        if let Err(error) = measured.unwrap_or_else(|error| Err(error.into())) {
            tracing::warn!(%error, "failed to measure free disk space");
            self.note_failure("measuring free disk space", &error);
        }
        metrics::gauge!("undb_store_request_memory_bytes", "store" => self.names.label.clone())
            .set(self.intake.budget.used() as f64);
        self.publish_cache();
    }

    /// The slow loop. While nothing is written it rests longer, but not for ever: snapshots come past the log.
    pub(crate) async fn upkeep(self: Arc<Self>) {
        let interval = Duration::from_millis(self.config.engine.maintain_ms);
        let mut every = tokio::time::interval(interval);
        every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut written_then, mut passed_at, mut has_more) = (0, Instant::now(), true);
        loop {
            tokio::select! {
                _ = every.tick() => {}
                () = self.lifecycle.closing.cancelled() => return,
            }
            let written =
                self.log.counters().written_bytes + self.meters.relocated_bytes.load(Ordering::Relaxed);
            if has_more || written != written_then || passed_at.elapsed() >= interval * IDLE_INTERVALS {
                (written_then, passed_at) = (written, Instant::now());
                has_more = self.on_thread(Store::upkeep_pass).await;
            }
        }
    }

    /// Does blocking work on what all shards share.
    pub(crate) async fn on_thread<T: Default + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> T + Send + 'static,
    ) -> T {
        let store = self.clone();
        tokio::task::spawn_blocking(move || work(&store)).await.unwrap_or_else(|error| {
            // IMPORTANT: work on one replica catches its own panics, so this one came from what all shards share.
            // It may have held a lock of theirs half way through a change, and our locks do not poison: the only
            // state that can be trusted is what a restart reads from the disk.
            if error.is_panic() {
                tracing::error!(%error, "background maintenance of the store panicked; aborting the process");
                std::process::abort()
            }
            // The runtime ends.
            T::default()
        })
    }

    /// True when there is more to do.
    fn upkeep_pass(self: &Arc<Self>) -> bool {
        for (replica, open, applied) in self.due_for_flush() {
            if self.lifecycle.closing.is_cancelled() {
                return false;
            }
            // Trees that share an index are flushed together: the first takes the others along.
            if open.machine.shard().durable() < applied
                && let Err(error) = open.machine.upkeep(|shard| shard.flush())
            {
                self.upkeep_failed(&replica, error);
            }
        }
        let has_more = self.maintain_engine();
        let is_compacting = !self.lifecycle.closing.is_cancelled() && self.go_on_compacting();
        for (id, why) in self.engine.damaged() {
            if let Some(replica) = self.replica(id.shard.0).filter(|replica| replica.id == id) {
                self.quarantine(&replica, &why);
            }
        }
        has_more || is_compacting
    }

    /// The replicas whose log has grown too long, with what each has applied.
    fn due_for_flush(&self) -> Vec<(Arc<Replica>, Arc<Open>, Option<LogId>)> {
        let (shards, seen): (Vec<u64>, Vec<Retained>) =
            self.shards.unflushed.lock().iter().map(|(s, r)| (*s, *r)).unzip();
        let pressure = if self.intake.disk.is_tight() { Pressure::Disk } else { Pressure::None };
        if to_flush(&seen, &self.config.log, pressure).is_empty() {
            return Vec::new();
        }
        // There may have been a flush since they were looked at.
        let here = shards.into_iter().filter_map(|shard| self.replica(shard));
        let open: Vec<_> = here.filter_map(|r| r.serving().ok().map(|open| (r, open))).collect();
        let retained: Vec<Retained> =
            open.iter().map(|(r, open)| self.retained(r.id, open.machine.shard().durable())).collect();
        let due = to_flush(&retained, &self.config.log, pressure).into_iter().map(|due| open[due].clone());
        due.map(|(replica, open)| {
            let applied = open.machine.shard().applied().log_id;
            (replica, open, applied)
        })
        .collect()
    }

    /// What belongs to no single shard: memory and log over their budgets, merges of the index, directories to remove.
    /// True when that is not done.
    fn maintain_engine(&self) -> bool {
        // Only merges give back the space of small values.
        let is_urgent = self.engine.are_merges_behind() || self.intake.disk.is_tight();
        let rests = !is_urgent && self.shards.merges.lock().holds_at(Instant::now());
        let done = self.engine.flush_due().and_then(|()| self.compact_skipped());
        let done = done.and_then(|()| if rests { Ok(true) } else { self.merge_index() });
        done.unwrap_or_else(|error| {
            if let EngineError::DiskFull { what } = error {
                tracing::warn!(store = self.names.store_id, what, "no disk space for background maintenance");
                self.intake.disk.close();
            } else {
                tracing::warn!(store = self.names.store_id, %error, "background maintenance of the engine \
                                                                     failed");
                self.note_failure("maintenance of the index", &error);
            }
            true
        })
    }

    /// Removes deleted keys that slow reads down.
    fn compact_skipped(&self) -> Result<(), EngineError> {
        let has_compacted = self.engine.compact_skipped(self.clock.now_ms())?;
        if has_compacted {
            metrics::counter!("undb_store_read_compactions_total", "store" => self.names.label.clone())
                .increment(1);
        }
        Ok(())
    }

    fn merge_index(&self) -> Result<bool, EngineError> {
        let began = Instant::now();
        while self.engine.merge_step()? {
            if began.elapsed() >= MERGE_MAX || self.lifecycle.closing.is_cancelled() {
                *self.shards.merges.lock() = Rest::after(began..Instant::now());
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn upkeep_failed(self: &Arc<Self>, replica: &Arc<Replica>, error: ShardError) {
        match error {
            ShardError::Engine(EngineError::DiskFull { what }) => {
                tracing::warn!(group = %replica.id, what, "no disk space for background maintenance");
                self.intake.disk.close();
            }
            // Dropped with its replica, unless that is still here: then somebody panicked in its tree.
            ShardError::Engine(EngineError::Gone(_))
                if self.replica(replica.id.shard.0).is_none_or(|there| !Arc::ptr_eq(&there, replica)) => {}
            error => {
                // What has befallen all of them is no fault of this one: `watch` ends the process.
                if self.poisoned().is_none() {
                    self.quarantine(replica, &error.to_string());
                }
            }
        }
    }
}
