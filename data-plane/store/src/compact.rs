//! The full compaction of the index that an administrator asks for. The call only leaves a note; upkeep does the work.
//!
//! ```text
//! none, done, stopped ──begin──> flushing ──> merging ──> done
//!                                    └───────────┴──────> stopped: no space, or a damaged file
//! ```
//! After each step it rests for as long as the step took, so it has the disk and one thread for half of the time at most.
//! Nothing of it is written down: each step leaves a whole index, and a restart forgets the rest.

use crate::store::Store;
use std::time::Instant;
use undb_engine::FullCompaction;
use undb_proto::v1::{self, CompactionPhase};

/// The latest one.
#[derive(Default)]
pub struct Compaction {
    phase: CompactionPhase,
    left_bytes: u64,
    why_stopped: String,
    rests_until: Option<Instant>,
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
            if latest.rests_until.is_some_and(|until| began < until) {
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
            Ok(FullCompaction::Merging { left_bytes }) => {
                let rests_until = Some(Instant::now() + began.elapsed());
                Compaction {
                    phase: CompactionPhase::CompactionMerging,
                    left_bytes,
                    rests_until,
                    ..Compaction::default()
                }
            }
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
