//! The tasks of a store, and its state between start and stop.

use super::error::StoreError;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use undb_proto::v1::DiskTrouble;
use undb_runtime::{Shutdown, Tasks};

/// Where the store is between its start and its end.
pub struct Lifecycle {
    store_id: u64,
    pub tasks: Tasks,
    pub shutdown: Shutdown,
    /// Every replica that the directory held at the start is here, open or faulty.
    pub has_opened: AtomicBool,
    /// Control has answered since the start.
    pub registered: AtomicBool,
    /// It has been ready once since the start.
    pub was_ready: AtomicBool,
    /// A heartbeat is due before its time.
    pub beat_now: Notify,
    /// Leaders are being moved away; control gives it no new ones.
    pub stopping: AtomicBool,
    /// Its disk has lately been slow or stalled, so it wants no leaders (`maintenance/disk_health.rs`).
    pub is_slow: AtomicBool,
    /// What is wrong with its disk at the moment. Leaf lock.
    pub disk_trouble: Mutex<DiskTrouble>,
    /// Sessions end.
    pub closing: CancellationToken,
    /// Why the store ends; the first reason stays.
    pub fatal: Mutex<Option<StoreError>>,
    /// The conditions that need an administrator, for the health verdict.
    pub concerns: undb_runtime::Concerns,
}

impl Lifecycle {
    /// At the start of a store that ends with `shutdown`.
    pub fn new(store_id: u64, shutdown: Shutdown) -> Self {
        Self {
            store_id,
            tasks: Tasks::new(shutdown.clone()),
            shutdown,
            has_opened: AtomicBool::new(false),
            registered: AtomicBool::new(false),
            was_ready: AtomicBool::new(false),
            beat_now: Notify::new(),
            stopping: AtomicBool::new(false),
            is_slow: AtomicBool::new(false),
            disk_trouble: Mutex::default(),
            closing: CancellationToken::new(),
            fatal: Mutex::new(None),
            concerns: undb_runtime::Concerns::default(),
        }
    }

    /// True while leaders are being moved away.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Ends the store, saying why; the first reason counts.
    pub fn fail(&self, error: StoreError) {
        let mut fatal = self.fatal.lock();
        if fatal.is_none() {
            tracing::error!(store = self.store_id, %error, "store is exiting after a fatal error");
            *fatal = Some(error);
        }
        drop(fatal);
        self.shutdown.begin();
    }

    /// Runs a task that is dropped when the store's sessions end.
    pub fn spawn_until_closing(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        let closing = self.closing.clone();
        self.tasks.spawn(name, async move {
            closing.run_until_cancelled(task).await;
        });
    }
}
