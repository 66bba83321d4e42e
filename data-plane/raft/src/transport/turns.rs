//! Snapshots take turns. Each one that is received holds a thread and the memory of a tree in the making, each
//! one that is sent holds files that garbage collection would delete; a store that comes back after an hour
//! needs hundreds.
//!
//! Planned copies leave one of several turns to repairs, and queue behind them.

use crate::pulse::Pulse;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use undb_log::Log;
use undb_vfs::Foreground;

/// Snapshots that a store installs at once, and that it sends at once to one other store, at most.
const TURNS: usize = 4;
/// A snapshot holds up to four chunks (1 MiB each, or one record) at either end. So a store sends one, and installs one, for
/// so much of its memory.
const MEMORY_BYTES_PER_TURN: u64 = 512 << 20;
/// Who waits longer gives up and is asked again, with a newer snapshot: what it holds meanwhile is not free.
const TURN_WITHIN: Duration = Duration::from_secs(60);

/// Why a snapshot is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyCause {
    /// Its shard lacks a working voter.
    Repair,
    /// A move, a drain or rebalancing.
    Planned,
}

impl CopyCause {
    /// Returns the cause of a copy to a learner of the shard with these voters, which are pairs of a replica and its store.
    pub fn for_learner(voters: &[(u64, u64)], pulse: &Pulse) -> Self {
        let is_down = |(replica, store): &(u64, u64)| {
            pulse.pairs.is_silent(*store) || pulse.memory().stalls.has_refused(*replica)
        };
        // Replication factors are odd. A voter may have been removed so that its own store can take the new replica.
        if voters.len().is_multiple_of(2) || voters.iter().any(is_down) {
            Self::Repair
        } else {
            Self::Planned
        }
    }

    /// Returns how the blocking work of such a copy runs on the store with this log.
    pub fn priority(self, log: &Log) -> CopyPriority {
        CopyPriority(log.foreground().filter(|_| self == Self::Planned).cloned())
    }
}

/// Lets the commits of a log go before a planned copy. It does not keep the log open.
#[derive(Default)]
pub(crate) struct CopyPriority(Option<Arc<Foreground>>);

impl CopyPriority {
    /// Runs blocking work on this thread: in background mode, unless it belongs to a repair.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        match &self.0 {
            Some(foreground) => foreground.run_transfer(work),
            None => work(),
        }
    }
}

/// This gRPC header marks the call of a planned copy. Older stores neither send nor read it.
pub(super) const PLANNED_HEADER: &str = "undb-planned-copy";

/// Places for snapshots. Clones are the same.
#[derive(Clone)]
pub(crate) struct Turns {
    all: Arc<Semaphore>,
    planned: Arc<Semaphore>,
}

/// A place, which is free again when this is dropped.
pub(crate) struct CopyTurn {
    _all: OwnedSemaphorePermit,
    _planned: Option<OwnedSemaphorePermit>,
}

impl Default for Turns {
    fn default() -> Self {
        Self::new(affordable().min(TURNS))
    }
}

impl Turns {
    fn new(count: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(count)), planned: Arc::new(Semaphore::new(count.max(2) - 1)) }
    }

    /// As many as there is memory for.
    pub fn by_memory() -> Self {
        Self::new(affordable())
    }

    /// Waits for a place. Cancel safe.
    pub async fn take(&self, cause: CopyCause) -> io::Result<CopyTurn> {
        let acquire = async {
            let planned = match cause {
                CopyCause::Planned => Some(self.planned.clone().acquire_owned().await?),
                CopyCause::Repair => None,
            };
            Ok::<_, AcquireError>(CopyTurn {
                _all: self.all.clone().acquire_owned().await?,
                _planned: planned,
            })
        };
        match tokio::time::timeout(TURN_WITHIN, acquire).await {
            Ok(turn) => turn.map_err(io::Error::other),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for other snapshots")),
        }
    }
}

fn affordable() -> usize {
    (undb_runtime::memory_bytes() / MEMORY_BYTES_PER_TURN).clamp(1, 1024) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn planned_copies_leave_a_turn_to_repairs_and_queue_behind_them() {
        let turns = Turns::new(2);
        let _running = turns.take(CopyCause::Planned).await.expect("free");
        assert!(turns.take(CopyCause::Planned).await.is_err());
        assert!(turns.take(CopyCause::Repair).await.is_ok());

        let turns = Turns::new(1);
        let running = turns.take(CopyCause::Planned).await.expect("free");
        let (planned, repair) = (turns.take(CopyCause::Planned), turns.take(CopyCause::Repair));
        let (planned, repair, ()) = tokio::join!(biased; planned, repair, async move { drop(running) });
        assert!(repair.is_ok() && planned.is_err());
    }
}
