//! Snapshots take turns. Each one that is received holds a thread and the memory of a tree in the making, each
//! one that is sent holds files that garbage collection would delete; a store that comes back after an hour
//! needs hundreds.

use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Snapshots that a store installs at once, and that it sends at once to one other store, at most.
const TURNS: usize = 4;
/// A snapshot holds up to four chunks (1 MiB each, or one record) at either end. So a store sends one, and installs one, for
/// so much of its memory.
const MEMORY_BYTES_PER_TURN: u64 = 512 << 20;
/// Who waits longer gives up and is asked again, with a newer snapshot: what it holds meanwhile is not free.
const TURN_WITHIN: Duration = Duration::from_secs(60);

/// Places for snapshots. Clones are the same.
#[derive(Clone)]
pub(crate) struct Turns(Arc<Semaphore>);

impl Default for Turns {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(affordable().min(TURNS))))
    }
}

impl Turns {
    /// As many as there is memory for.
    pub fn by_memory() -> Self {
        Self(Arc::new(Semaphore::new(affordable())))
    }

    /// Waits for a place; it is free again when the permit is dropped. Cancel safe.
    pub async fn take(&self) -> io::Result<OwnedSemaphorePermit> {
        match tokio::time::timeout(TURN_WITHIN, self.0.clone().acquire_owned()).await {
            Ok(Ok(turn)) => Ok(turn),
            Ok(Err(closed)) => Err(io::Error::other(closed)),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for other snapshots")),
        }
    }
}

fn affordable() -> usize {
    (undb_runtime::memory_bytes() / MEMORY_BYTES_PER_TURN).clamp(1, 1024) as usize
}
