//! Decides which formats a command may write, at almost no cost to the command.

use super::Context;
use crate::Failure;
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
        let is_reached = keys.has_feature(feature).await;
        *self.last.lock() = Some(Answer { level, is_reached, valid_until });
        is_reached
    }

    /// Returns the result of a request that needs a feature, or `None` if a store has refused the feature and done nothing. Such a
    /// store does not know the cluster's level yet, or the level was a guess. The feature is then left alone for a second.
    pub fn unless_refused<T>(
        &self,
        feature: Feature,
        result: Result<T, Failure>,
    ) -> Option<Result<T, Failure>> {
        if !matches!(result, Err(Failure(_, ErrorCode::NotSupported, _))) {
            return Some(result);
        }
        let valid_until = Instant::now() + REFRESH_INTERVAL;
        *self.last.lock() = Some(Answer { level: feature.level(), is_reached: false, valid_until });
        None
    }
}

impl Context {
    /// Returns false if the cluster's level is known to be too low for a feature.
    pub async fn allows(&self, feature: Feature) -> bool {
        self.collections.level.allows(&*self.whole, feature).await
    }

    /// Returns true if a read that could also run in parts should be atomic across shards. At a secondary site of an
    /// active-active table it runs in parts, because a snapshot would make it depend on the primary site.
    pub async fn spans_shards(&self) -> bool {
        self.allows(Feature::Transactions).await && !self.is_at_secondary_site()
    }

    /// Returns true if this site takes plain writes, and leaves all others to the primary.
    pub fn is_at_secondary_site(&self) -> bool {
        self.whole.table().is_some_and(|table| table.is_at_secondary_site())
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
