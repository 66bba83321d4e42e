//! The work that a store does without a request: flushes, purges, garbage collection, expiry and memory limits.

mod agenda;
pub(crate) mod collect;
pub(crate) mod compact;
pub(crate) mod compare;
pub(crate) mod disk_health;
pub(crate) mod maintain;
pub(crate) mod memory;
mod request_ids;
pub(crate) mod tend;
pub(crate) mod watchdog;

use crate::storage::retention::Retained;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::Semaphore;

/// Purges and descriptors that wait for the disk at once, each on a thread. Purges that wait together share a flush.
const SYNCS_MAX: usize = 64;

/// Does blocking work on what all shards share.
pub(crate) async fn run_blocking<P: Send + Sync + 'static, T: Default + Send + 'static>(
    part: &Arc<P>,
    work: impl FnOnce(&Arc<P>) -> T + Send + 'static,
) -> T {
    let part = part.clone();
    tokio::task::spawn_blocking(move || work(&part)).await.unwrap_or_else(|error| {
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

/// The state that flushes, log purges and garbage collection share.
pub struct PurgeState {
    /// The logs of those that had applied more than was durable when they were tended last, by shard.
    pub unflushed: Mutex<BTreeMap<u64, Retained>>,
    /// Garbage collection waits for logs to be purged.
    pub garbage_waits: AtomicBool,
    /// What tending has the disk do.
    pub syncs: Semaphore,
}

impl Default for PurgeState {
    fn default() -> Self {
        Self {
            unflushed: Mutex::default(),
            garbage_waits: AtomicBool::new(false),
            syncs: Semaphore::new(SYNCS_MAX),
        }
    }
}
