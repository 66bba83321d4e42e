//! Snapshots of all groups share one rate.

use parking_lot::Mutex;
use tokio::time::Instant;

/// A host's rate. Zero bytes a second: no limit. Leaf lock.
pub(crate) struct SnapshotRate(Mutex<undb_types::RateLimit>);

impl SnapshotRate {
    pub fn new(bytes_per_s: u64) -> Self {
        Self(Mutex::new(undb_types::RateLimit::new(bytes_per_s)))
    }

    /// Waits until `bytes` may go.
    pub async fn take(&self, bytes: usize) {
        let wait = self.0.lock().reserve(bytes as u64, Instant::now().into_std());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }
}
