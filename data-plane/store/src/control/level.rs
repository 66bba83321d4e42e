//! The level of the cluster, as this store has heard it (docs/operate/upgrade.md).

use crate::store::Store;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use undb_proto::v1;
use undb_types::{Feature, LEVEL};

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
    fn nothing_new_is_written_to_a_directory_that_older_builds_still_open() {
        let allows = |kept| Level { cluster: LEVEL.into(), ..Level::new(kept) }.allows(Feature::ColdSegments);
        assert_eq!([1, LEVEL].map(allows), [false, true]);
    }
}
