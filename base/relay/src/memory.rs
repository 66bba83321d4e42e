//! The memory limits that all hubs of a process share.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The approximate cost of an entry in a map or queue, in addition to its names and values.
pub(crate) const ENTRY_BYTES: usize = 192;

/// A number of bytes that can be reserved.
#[derive(Clone, Debug)]
pub(crate) struct Limit {
    free: Arc<Semaphore>,
    pub bytes: usize,
}

/// Reserved bytes, which are released when this is dropped.
pub(crate) type Reserved = OwnedSemaphorePermit;

impl Limit {
    pub fn new(bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes)), bytes }
    }

    /// Reserves the memory of one entry with this many bytes of names and values.
    pub fn reserve(&self, bytes: usize) -> Option<Reserved> {
        self.free.clone().try_acquire_many_owned(u32::try_from(bytes + ENTRY_BYTES).ok()?).ok()
    }
}

/// The limits are separate, so that no use can starve another. Clones share them.
#[derive(Clone, Debug)]
pub struct Memory {
    /// Messages that wait in at least one outbox.
    pub(crate) messages: Limit,
    /// Subscriptions and awaited keys.
    pub(crate) interests: Limit,
    pub(crate) backlogs: Limit,
    pub(crate) values: Limit,
    pub(crate) cursors: Limit,
}

impl Memory {
    /// Creates the limits for a process that may use `process_bytes`.
    pub fn new(process_bytes: u64) -> Self {
        let part = |divisor: u64, min_mib: u64, max_mib: u64| {
            Limit::new((process_bytes / divisor).clamp(min_mib << 20, max_mib << 20) as usize)
        };
        Self {
            messages: part(32, 24, 128),
            interests: part(64, 4, 128),
            backlogs: part(256, 2, 32),
            values: part(128, 4, 64),
            cursors: part(256, 2, 32),
        }
    }
}
