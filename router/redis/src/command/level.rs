//! Decides which formats a command may write, at almost no cost to the command.

use super::Context;
use crate::collection::unregister;
use crate::keyspace::Keyspace;
use parking_lot::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::OnceCell;
use undb_sdk::ErrorCode;
use undb_types::Feature;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The last answer about the cluster's level. One command refreshes it while the others continue to use it.
#[derive(Default)]
pub struct LevelCache {
    last: Mutex<Option<Answer>>,
    may_register: OnceCell<bool>,
}

struct Answer {
    level: u32,
    is_reached: bool,
    valid_until: Instant,
}

impl LevelCache {
    /// Returns false if the cluster's level is known to be too low for a feature.
    pub async fn allows(&self, keys: &dyn Keyspace, feature: Feature) -> bool {
        let (level, now) = (feature.level(), Instant::now());
        let valid_until = now + REFRESH_INTERVAL;
        if let Some(last) = self.last.lock().as_mut().filter(|last| last.level == level) {
            if now < last.valid_until {
                return last.is_reached;
            }
            last.valid_until = valid_until;
        }
        let is_reached = match keys.table() {
            Some(table) => Box::pin(table.require_level(feature, "the format")).await.is_ok(),
            None => true,
        };
        *self.last.lock() = Some(Answer { level, is_reached, valid_until });
        is_reached
    }

    /// Records that a store has refused a feature, because it does not know the cluster's level yet, or the answer was a guess.
    pub fn note_refusal(&self, feature: Feature) {
        let valid_until = Instant::now() + REFRESH_INTERVAL;
        *self.last.lock() = Some(Answer { level: feature.level(), is_reached: false, valid_until });
    }

    /// Pretends that the cluster has not reached level 4. Only tests call this.
    #[doc(hidden)]
    pub fn hold_at_level_3(&self) {
        let valid_until = Instant::now() + Duration::from_secs(86_400);
        *self.last.lock() = Some(Answer { level: 4, is_reached: false, valid_until });
    }
}

impl Context {
    /// Returns false if the cluster's level is known to be too low for a feature.
    pub async fn allows(&self, feature: Feature) -> bool {
        self.collections.level.allows(&*self.whole, feature).await
    }

    /// Returns true if a hash may be entered in the collector's registry. A proxy always has the right to write there, but the
    /// CLI has only the rights of its user.
    pub async fn allows_large_hashes(&self) -> bool {
        let may_register = || async {
            let probed = self.whole.write_each(vec![unregister(0)]).await;
            !probed.is_err_and(|failure| failure.1 == ErrorCode::PermissionDenied)
        };
        self.allows(Feature::LargeHashes).await
            && (!self.collections.is_import
                || *self.collections.level.may_register.get_or_init(may_register).await)
    }
}
