//! What a store does without being asked, in four loops that do not wait for each other:
//!
//! ```text
//! watch   free space, a poisoned log or engine                             (a tenth of a second)
//! tend    faults, who has started, log purge, expiry sweeps                (all replicas at once)
//! upkeep  flushes by memtable and by retained log, compaction              (blocking, may take long)
//! collect garbage, in `collect.rs`                                         (likewise)
//! ```

use crate::directory::ReplicaState;
use crate::error::StoreError;
use crate::machine::panic_message;
use crate::replica::{Open, Replica};
use crate::retention::{Pressure, Retained, Window, purge_target, to_flush};
use crate::store::{Store, log_is_empty, may_pass};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::HashSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::EngineError;
use undb_engine::command::{Command, Outcome};
use undb_engine::shard::ShardError;
use undb_types::{GroupId, LogId};

/// Between looks at the log and the disk.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// Free space is measured at least this often.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// The index is merged for so long in one pass, then flushes have their turn.
const MERGE_MAX: Duration = Duration::from_secs(2);
/// Sweeps of one shard in one pass.
const SWEEPS_MAX: usize = 16;
/// A sweep that is not committed by then is tried again in the next pass.
const SWEEP_DEADLINE: Duration = Duration::from_secs(5);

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

    /// The loop over replicas. One that waits for its quorum, or is opened again, holds up nobody: each pass tends those
    /// that the passes before are done with.
    pub(crate) async fn tend(self: Arc<Self>) {
        let mut every = tokio::time::interval(Duration::from_millis(self.config.engine.maintain_ms));
        every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut tending, mut busy) = (FuturesUnordered::new(), HashSet::new());
        loop {
            tokio::select! {
                _ = every.tick() => {}
                Some(id) = tending.next() => {
                    busy.remove(&id);
                    continue;
                }
                () = self.lifecycle.closing.cancelled() => break,
            }
            let window = Window::of(self.log.segments(), &self.config.log);
            for replica in self.all() {
                if busy.insert(replica.id) {
                    tending.push(self.clone().tend_one(replica, window));
                } else if let Ok(open) = replica.serving() {
                    open.writer.expire(Instant::now());
                    open.machine.witness.expire(Instant::now());
                }
            }
        }
        // IMPORTANT: to their end. A group that is being opened would go on, and nobody would know of it.
        while tending.next().await.is_some() {}
    }

    async fn tend_one(self: Arc<Self>, replica: Arc<Replica>, window: Window) -> GroupId {
        let tending = AssertUnwindSafe(self.tend_replica(&replica, window));
        if let Err(panic) = tending.catch_unwind().await {
            self.quarantine(&replica, &format!("panicked: {}", panic_message(&*panic)));
        }
        replica.id
    }

    async fn measure_disk(self: &Arc<Self>) {
        let store = self.clone();
        let measured = tokio::task::spawn_blocking(move || store.measure_disks()).await;
        if let Err(error) = measured.unwrap_or_else(|error| Err(error.into())) {
            tracing::warn!(%error, "free space is not known");
        }
        metrics::gauge!("undb_store_request_memory_bytes", "store" => self.names.label.clone())
            .set(self.intake.budget.used() as f64);
        self.publish_cache();
    }

    async fn tend_replica(self: &Arc<Self>, replica: &Arc<Replica>, window: Window) {
        let Ok(open) = replica.serving() else {
            return self.try_again(replica).await;
        };
        if let Some(index) = open.machine.witness.outvoted_at() {
            return self.set_outvoted_aside(replica, index).await;
        }
        open.machine.witness.expire(Instant::now());
        let status = open.group.status();
        if let Some(why) = &status.fatal {
            if let Some(poison) = self.poisoned() {
                return self.fail(StoreError::Poisoned(poison));
            }
            // A full disk is no damage: the replica comes back when there is room.
            replica.set_retry(self.intake.disk.is_full() || may_pass(why));
            // As after a restart of the process, most that stops a group is over when it begins anew.
            if replica.may_reopen() && !self.lifecycle.is_stopping() {
                tracing::warn!(group = %replica.id, why, "group stopped; opening it again");
                match self.open_again(replica).await {
                    Ok(()) => return,
                    Err(error) => tracing::warn!(group = %replica.id, error, "replica not opened"),
                }
            }
            return self.quarantine(replica, why);
        }
        open.writer.expire(Instant::now());
        if open.machine.wants_scrub() {
            let (store, replica, open) = (self.clone(), replica.clone(), open.clone());
            self.lifecycle.tasks.spawn("scrub", async move { store.scrub(&replica, &open).await });
        }
        self.note_started(replica).await;
        self.purge(replica, &open, window).await;
        if status.is_leader && !self.lifecycle.is_stopping() {
            self.sweep(replica, &open).await;
        }
    }

    /// Writes down that a replica has begun, which its creation does where it is not cut off. A replica that
    /// is being created or destroyed is left to who does that: two writers of one descriptor get in each
    /// other's way, and a tombstone would be overwritten.
    async fn note_started(&self, replica: &Arc<Replica>) {
        let Ok(_one_at_a_time) = self.shards.changing.try_lock() else { return };
        let is_here = self.replica(replica.id.shard.0).is_some_and(|there| Arc::ptr_eq(&there, replica));
        let state = replica.descriptor.lock().state;
        if is_here
            && state == ReplicaState::Created
            && !log_is_empty(&self.log, replica.id)
            && let Err(error) = self.mark_started(replica).await
        {
            tracing::warn!(group = %replica.id, error = error.message, "descriptor not written");
        }
    }

    /// Opens a replica again that a full disk stopped.
    async fn try_again(self: &Arc<Self>, replica: &Arc<Replica>) {
        if self.intake.disk.is_full() || self.lifecycle.is_stopping() || !replica.retry() {
            return;
        }
        if let Err(why) = self.open_again(replica).await {
            tracing::warn!(group = %replica.id, why, "replica not opened");
        }
    }

    async fn open_again(self: &Arc<Self>, replica: &Arc<Replica>) -> Result<(), String> {
        // Not `changing`: applying again what was not flushed may take long, and orders for other replicas go on.
        let _one_at_a_time = replica.opening.lock().await;
        if self.replica(replica.id.shard.0).is_none_or(|there| !Arc::ptr_eq(&there, replica)) {
            return Ok(());
        }
        let descriptor = replica.descriptor.lock().clone();
        self.host.close(replica.id).await.map_err(|e| e.to_string())?;
        replica.reopen(self.open_parts(&descriptor).await?);
        tracing::info!(group = %replica.id, "replica serves again");
        Ok(())
    }

    /// What the log holds of a replica.
    fn retained(&self, id: GroupId, durable: Option<LogId>) -> Retained {
        let state = self.log.state(id);
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        Retained {
            bytes: self.log.retained_bytes(id),
            purged: index(state.purged),
            last: index(state.last),
            durable: index(durable),
        }
    }

    async fn purge(&self, replica: &Replica, open: &Open, window: Window) {
        let Some(durable) = open.machine.shard().durable() else { return };
        let wanted = self.shards.purge_wanted.lock().remove(&replica.id);
        let pressure = match wanted {
            _ if self.intake.disk.is_tight() => Pressure::Disk,
            Some(_) => Pressure::Garbage,
            None => Pressure::None,
        };
        let retained = self.retained(replica.id, Some(durable));
        let segment_of = |index| self.log.locate(replica.id, index).map(|at| at.segment);
        let Some(index) = purge_target(retained, &self.config.log, window, pressure, segment_of) else {
            return;
        };
        if let Err(error) = open.group.purge_to_durable(LogId { index, ..durable }).await {
            tracing::debug!(group = %replica.id, %error, "log not purged yet");
        }
    }

    async fn sweep(&self, replica: &Replica, open: &Open) {
        for _ in 0..SWEEPS_MAX {
            if open.machine.shard().stats().timed_keys == 0 {
                return;
            }
            let (machine, now_ms) = (open.machine.clone(), self.host.now_ms());
            let due = move || machine.shard().sweep_due(now_ms).map_err(|e| e.to_string());
            let turn = self.shards.looks.acquire().await;
            let is_due = tokio::task::spawn_blocking(due).await.unwrap_or_else(|e| Err(e.to_string()));
            drop(turn);
            match is_due {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => return tracing::warn!(group = %replica.id, error, "expiry index not read"),
            }
            let deadline = Instant::now() + SWEEP_DEADLINE;
            match open.writer.write(Command::sweep(), deadline).await {
                Ok(Outcome::Swept { removed, more }) => {
                    metrics::counter!("undb_store_swept_records_total", "store" => self.names.label.clone())
                        .increment(removed.into());
                    if !more {
                        return;
                    }
                }
                // Leadership moved, or the quorum is away: whoever leads next sweeps.
                Ok(_) | Err(_) => return,
            }
        }
    }

    /// The slow loop.
    pub(crate) async fn upkeep(self: Arc<Self>) {
        let mut every = tokio::time::interval(Duration::from_millis(self.config.engine.maintain_ms));
        every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = every.tick() => {}
                () = self.lifecycle.closing.cancelled() => return,
            }
            self.on_thread(Store::upkeep_pass).await;
        }
    }

    /// Does blocking work on what all shards share.
    pub(crate) async fn on_thread<T: Default + Send + 'static>(
        self: &Arc<Self>,
        work: fn(&Arc<Self>) -> T,
    ) -> T {
        let store = self.clone();
        tokio::task::spawn_blocking(move || work(&store)).await.unwrap_or_else(|error| {
            // IMPORTANT: work on one replica catches its own panics, so this one came from what all shards share.
            // It may have held a lock of theirs half way through a change, and our locks do not poison: the only
            // state that can be trusted is what a restart reads from the disk.
            if error.is_panic() {
                tracing::error!(%error, "upkeep of the whole store panicked: the process ends");
                std::process::abort()
            }
            // The runtime ends.
            T::default()
        })
    }

    fn upkeep_pass(self: &Arc<Self>) {
        let open: Vec<(Arc<Replica>, Arc<Open>)> =
            self.all().into_iter().filter_map(|r| r.serving().ok().map(|open| (r, open))).collect();
        let retained: Vec<Retained> =
            open.iter().map(|(r, open)| self.retained(r.id, open.machine.shard().durable())).collect();
        let due = to_flush(&retained, &self.config.log).into_iter().map(|due| {
            let (replica, open) = &open[due];
            (replica, open, open.machine.shard().applied().log_id)
        });
        for (replica, open, applied) in due.collect::<Vec<_>>() {
            if self.lifecycle.closing.is_cancelled() {
                return;
            }
            // Trees that share an index are flushed together: the first takes the others along.
            if open.machine.shard().durable() < applied
                && let Err(error) = open.machine.upkeep(|shard| shard.flush())
            {
                self.upkeep_failed(replica, error);
            }
        }
        self.maintain_engine();
        for (id, why) in self.engine.damaged() {
            if let Some((replica, _)) = open.iter().find(|(replica, _)| replica.id == id) {
                self.quarantine(replica, &why);
            }
        }
    }

    /// What belongs to no single shard: memory and log over their budgets, merges of the index, directories to remove.
    fn maintain_engine(&self) {
        let begin = Instant::now();
        loop {
            match self.engine.maintain() {
                Ok(true) if begin.elapsed() < MERGE_MAX && !self.lifecycle.closing.is_cancelled() => {}
                Ok(_) => return,
                Err(EngineError::DiskFull { what }) => {
                    tracing::warn!(store = self.names.store_id, what, "no space for upkeep");
                    return self.intake.disk.close();
                }
                Err(error) => {
                    return tracing::warn!(store = self.names.store_id, %error, "engine upkeep failed");
                }
            }
        }
    }

    fn upkeep_failed(self: &Arc<Self>, replica: &Arc<Replica>, error: ShardError) {
        match error {
            ShardError::Engine(EngineError::DiskFull { what }) => {
                tracing::warn!(group = %replica.id, what, "no space for upkeep");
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
