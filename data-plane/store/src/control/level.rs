//! The level of the cluster, as this store has heard it (docs/operate/upgrade.md).

use crate::store::Store;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use undb_proto::v1::ErrorCode;
use undb_proto::{v1, wire_error};
use undb_types::{BATCH_LEN_MAX, Feature, LEVEL};

/// What this store may write, and which builds may open its directory.
#[derive(Debug)]
pub struct Level {
    /// 0 from the start until control has answered.
    cluster: AtomicU32,
    kept: AtomicU32,
}

impl Level {
    /// `kept`: as the directory says.
    pub fn new(kept: u32) -> Self {
        Self { cluster: AtomicU32::new(0), kept: AtomicU32::new(kept) }
    }

    /// True when every store can read what the feature writes into a log or a snapshot. False from a start until control
    /// has answered. An order of control needs no such check: it knows the level a heartbeat earlier.
    pub fn allows(&self, feature: Feature) -> bool {
        // A store that was away while the level rose may hear of it before it can write it down.
        self.cluster.load(Ordering::Relaxed).min(self.kept()) >= feature.level()
    }

    /// Refuses a batch of `len` mutations if an older replica would not apply it.
    pub fn admit_batch(&self, len: usize) -> Result<(), v1::Error> {
        if len <= BATCH_LEN_MAX || self.allows(Feature::LargeBatches) {
            return Ok(());
        }
        let what = format!("a batch or transaction of more than {BATCH_LEN_MAX} records");
        self.admit(Feature::LargeBatches, &what, ErrorCode::TooLarge)
    }

    /// Refuses a request that needs a feature. `code` is the error if the cluster's level is known to be too low.
    pub fn admit(&self, feature: Feature, what: &str, code: ErrorCode) -> Result<(), v1::Error> {
        if self.allows(feature) {
            return Ok(());
        }
        let (cluster, kept) = (self.cluster.load(Ordering::Relaxed), self.kept());
        // A store that has just started, or has just heard of the new level, will allow it after its next heartbeat.
        if cluster.max(kept) >= feature.level() {
            let message = format!("{what} must wait until this store has learned the cluster's level");
            return Err(wire_error(ErrorCode::Unavailable, message));
        }
        Err(wire_error(code, feature.refusal(what, cluster.max(kept))))
    }

    /// Builds below it do not open this directory.
    pub fn kept(&self) -> u32 {
        self.kept.load(Ordering::Relaxed)
    }
}

impl Store {
    /// From the answer to a heartbeat. What cannot be written down now is with the next one.
    pub(crate) async fn learn_level(self: &Arc<Self>, answer: &v1::HeartbeatResponse) {
        let coming = answer.level_coming.min(LEVEL);
        if coming > self.home.level.kept() {
            let store = self.clone();
            let marked = tokio::task::spawn_blocking(move || {
                store.home.directory.lock().as_mut().map(|directory| directory.keep_level(coming))
            });
            match marked.await {
                Ok(Some(Ok(()))) => self.home.level.kept.store(coming, Ordering::Relaxed),
                Ok(Some(Err(error))) => tracing::warn!(%error, "failed to save the cluster level"),
                Ok(None) | Err(_) => {}
            }
        }
        self.home.level.cluster.fetch_max(answer.level, Ordering::Relaxed);
        if self.home.level.allows(Feature::ColdSegments) {
            self.engine.keep_cold_apart();
        }
        if self.home.level.allows(Feature::Compression) {
            self.engine.enable_compression();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_batch_needs_a_level_that_is_known() {
        let code = |cluster: u32, kept, len| {
            Level { cluster: cluster.into(), ..Level::new(kept) }
                .admit_batch(len)
                .map_err(|error| error.code())
        };
        assert_eq!(code(0, 0, BATCH_LEN_MAX), Ok(()));
        assert_eq!(code(2, 2, BATCH_LEN_MAX + 1), Err(ErrorCode::TooLarge));
        assert_eq!(code(0, 3, BATCH_LEN_MAX + 1), Err(ErrorCode::Unavailable));
        assert_eq!(code(3, 2, BATCH_LEN_MAX + 1), Err(ErrorCode::Unavailable));
        assert_eq!(code(3, 3, BATCH_LEN_MAX + 1), Ok(()));
    }

    #[test]
    fn nothing_new_is_written_to_a_directory_that_older_builds_still_open() {
        let allows = |kept| Level { cluster: LEVEL.into(), ..Level::new(kept) }.allows(Feature::ColdSegments);
        assert_eq!([1, LEVEL].map(allows), [false, true]);
    }
}
