//! The full compaction of the index that an administrator asks for. The call only leaves a note; upkeep does the work.
//!
//! ```text
//! none, done, stopped ──begin──> flushing ──> merging ──> done
//!                                    └───────────┴──────> stopped: no space, or a damaged file
//! ```
//! Nothing of it is written down: each step leaves a whole index, and a restart forgets the rest.

use crate::store::Store;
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

/// The latest one.
#[derive(Default)]
pub struct Compaction {
    phase: CompactionPhase,
    left_bytes: u64,
    why_stopped: String,
    rest: Rest,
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
        let index = Some(crate::stats::outline(&self.engine.stats()));
        v1::CompactResponse { error: None, phase: phase as i32, left_bytes, why_stopped, index }
    }

    /// Takes a step if one is due, and blocks for it. True when there is more to do.
    pub(crate) fn go_on_compacting(&self) -> bool {
        let began = Instant::now();
        let phase = {
            let latest = self.shards.compaction.lock();
            if latest.rest.holds_at(began) {
                return true;
            }
            latest.phase
        };
        let stepped = match phase {
            CompactionPhase::CompactionFlushing => self.engine.begin_full_compaction(),
            CompactionPhase::CompactionMerging => self.engine.step_full_compaction(),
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
