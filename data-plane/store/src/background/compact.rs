//! The full compaction that an administrator asks for: it compresses values and merges the index. The call only leaves a note; upkeep does the work.
//!
//! ```text
//! none, done, stopped ──begin──> flushing ──> merging ──> done
//!                                    └───────────┴──────> stopped: no space, or a damaged file
//! ```
//! Nothing of it is written down: each step leaves a whole index, and a restart forgets the rest.

use crate::store::Store;
use futures::StreamExt;
use std::sync::Arc;
use tokio::time::Instant;
use undb_engine::FullCompaction;
use undb_proto::v1::{self, CompactionPhase};

/// Merges rest for as long as they have worked, so they have the disk and one thread for half of the time at most.
#[derive(Clone, Copy, Default)]
pub struct Rest(Option<Instant>);

impl Rest {
    pub fn after(work: std::ops::Range<Instant>) -> Self {
        Self(Some(work.end + (work.end - work.start)))
    }

    pub fn holds_at(self, now: Instant) -> bool {
        Some(now) < self.0
    }
}

/// Replicas whose logs are purged concurrently.
const PURGES_AT_ONCE: usize = 16;

/// The first part of the flushing phase, in which the log's tail is made available for compression.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LogRelease {
    #[default]
    NotBegun,
    Running,
    Done,
}

/// The latest one.
#[derive(Default)]
pub struct Compaction {
    phase: CompactionPhase,
    left_bytes: u64,
    why_stopped: String,
    rest: Rest,
    log_release: LogRelease,
}

impl Compaction {
    fn is_under_way(&self) -> bool {
        matches!(self.phase, CompactionPhase::CompactionFlushing | CompactionPhase::CompactionMerging)
    }

    fn stopped(why: String) -> Self {
        Self { phase: CompactionPhase::CompactionStopped, why_stopped: why, ..Self::default() }
    }
}

impl Store {
    /// Who asks while one is under way joins that: beginning anew would write the first keys a second time.
    pub(crate) fn answer_compact(&self, request: &v1::CompactRequest) -> v1::CompactResponse {
        let mut latest = self.shards.compaction.lock();
        if request.begin && !latest.is_under_way() {
            tracing::info!(store = self.names.store_id, "full compaction begins");
            *latest = Compaction { phase: CompactionPhase::CompactionFlushing, ..Compaction::default() };
        }
        let (phase, left_bytes, why_stopped) = (latest.phase, latest.left_bytes, latest.why_stopped.clone());
        drop(latest);
        // After the phase: who is told that it is done sees the index that it has left.
        let index = Some(crate::control::stats::outline(&self.engine.stats()));
        v1::CompactResponse { error: None, phase: phase as i32, left_bytes, why_stopped, index }
    }

    /// Flushes the engine and purges the logs of all replicas, so that the values in the log's tail can be compressed. A failure
    /// only leaves them uncompressed.
    pub(crate) async fn release_log(self: Arc<Self>) {
        tracing::info!(store = self.names.store_id, "releasing the log for compression");
        if !self.on_thread(|store| store.engine.flush_all().is_ok()).await {
            return;
        }
        let shards: Vec<u64> = self.shards.replicas.read().keys().copied().collect();
        let purges = futures::stream::iter(shards)
            .for_each_concurrent(PURGES_AT_ONCE, |shard| self.purge_fully(shard));
        tokio::select! {
            () = purges => {}
            () = self.lifecycle.closing.cancelled() => return,
        }
        // A failure poisons the log, which `watch` reports.
        self.on_thread(|store| store.log.end_segment().is_ok()).await;
    }

    async fn purge_fully(&self, shard: u64) {
        let Some(open) = self.serving(shard) else { return };
        let (id, durable) = (open.group.id(), open.machine.shard().durable());
        let Some(durable) = durable.filter(|_| self.log.retained_bytes(id) > 0) else { return };
        let _turn = self.shards.syncs.acquire().await;
        if let Err(error) = open.group.purge_to_durable(durable).await {
            tracing::debug!(group = %id, %error, "log not purged for compression");
        }
    }

    /// True once the log has been released, or does not have to be. The release waits for Raft, so it runs in a task.
    fn is_log_released(self: &Arc<Self>) -> bool {
        let release = self.shards.compaction.lock().log_release;
        if release != LogRelease::NotBegun {
            return release == LogRelease::Done;
        }
        if !self.engine.wants_log_release() {
            return true;
        }
        self.shards.compaction.lock().log_release = LogRelease::Running;
        let store = self.clone();
        self.lifecycle.tasks.spawn("release log", async move {
            store.clone().release_log().await;
            store.shards.compaction.lock().log_release = LogRelease::Done;
        });
        false
    }

    /// Takes a step if one is due, and blocks for it. True when there is more to do.
    pub(crate) fn go_on_compacting(self: &Arc<Self>) -> bool {
        let began = Instant::now();
        let phase = {
            let latest = self.shards.compaction.lock();
            if latest.rest.holds_at(began) {
                return true;
            }
            latest.phase
        };
        let stepped = match phase {
            CompactionPhase::CompactionFlushing if !self.is_log_released() => return true,
            CompactionPhase::CompactionFlushing => self.engine.begin_full_compaction(),
            CompactionPhase::CompactionMerging => self.engine.step_full_compaction(self.clock.now_ms()),
            _ => return false,
        };
        let next = match stepped {
            Ok(FullCompaction::Merging { left_bytes }) => Compaction {
                phase: CompactionPhase::CompactionMerging,
                left_bytes,
                rest: Rest::after(began..Instant::now()),
                ..Compaction::default()
            },
            Ok(FullCompaction::Done) => {
                Compaction { phase: CompactionPhase::CompactionDone, ..Compaction::default() }
            }
            Ok(FullCompaction::Stopped(why)) => Compaction::stopped(why.into()),
            Err(error) => Compaction::stopped(error.to_string()),
        };
        let has_more = next.is_under_way();
        if !has_more {
            let (store, phase) = (self.names.store_id, next.phase.as_str_name());
            tracing::info!(store, phase, why = next.why_stopped.as_str(), "full compaction ends");
        }
        *self.shards.compaction.lock() = next;
        has_more
    }
}
