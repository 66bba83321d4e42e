//! The cluster's level, as this store has recorded it in its directory (docs/operate/upgrade.md).

use super::home::Home;
use crate::directory::Identity;
use parking_lot::Mutex;
use std::sync::Arc;
use undb_proto::v1;
use undb_types::LEVEL;

/// The levels that a directory records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordedLevels {
    /// Builds below this level do not open the directory.
    pub kept: u32,
    /// The level that the cluster is known to have reached, so that a store can restart while the control plane is down.
    pub reached: u32,
}

impl RecordedLevels {
    pub fn of(identity: &Identity) -> Self {
        Self { kept: identity.level, reached: identity.reached_level }
    }

    /// Returns the levels to record after the answer to a heartbeat, if they are higher than these.
    pub fn raised_by(self, answer: &v1::HeartbeatResponse) -> Option<Self> {
        let kept = answer.level_coming.min(LEVEL).max(self.kept);
        Some(Self { kept, reached: answer.level.min(kept).max(self.reached) })
            .filter(|raised| *raised != self)
    }
}

/// Records the cluster's level while the store runs.
pub struct LevelTracker {
    pub home: Arc<Home>,
    pub recorded: Mutex<RecordedLevels>,
}

impl LevelTracker {
    /// Builds below it do not open this directory.
    pub fn kept(&self) -> u32 {
        self.recorded.lock().kept
    }

    /// From the answer to a heartbeat. What cannot be written down now is with the next one.
    pub async fn learn_level(&self, answer: &v1::HeartbeatResponse) {
        let Some(raised) = self.recorded.lock().raised_by(answer) else { return };
        let home = self.home.clone();
        let marked = tokio::task::spawn_blocking(move || {
            home.directory.lock().as_mut().map(|directory| directory.keep_level(raised.kept, raised.reached))
        });
        match marked.await {
            Ok(Some(Ok(()))) => *self.recorded.lock() = raised,
            Ok(Some(Err(error))) => tracing::warn!(%error, "failed to save the cluster level"),
            Ok(None) | Err(_) => {}
        }
    }
}
