//! The level of the cluster rises in two steps, and never falls.
//!
//! ```text
//! every process says that it has it --> level_coming --> every store has marked its directory --> level
//! ```
//! Without the first step a store that is taken back just then would open a directory that nothing marks, and get entries
//! that it cannot read.
//!
//! ## After the level has risen
//!
//! | Older process | What happens |
//! |---|---|
//! | A store with data | It exits at startup, because its directory records the level. |
//! | A metadata member with data | It exits at an image or a log entry that it cannot read. An upgrade writes an image at once. |
//! | A store with an empty directory | Its registration is refused, and it exits. |
//! | An empty metadata member | `undb meta add` and `undb meta replace` refuse it. |
//! | Control, router or access | Metadata refuses it, and it logs the reason. Control gets no lease, and a router serves the routes that it already had. |

use super::{Done, unchanged};
use crate::Feature;
use crate::{Reject, State};
use std::collections::BTreeSet;
use undb_proto::v1::{self, ErrorCode, StoreState};
use undb_types::MIN_SERVING_LEVEL;

impl State {
    /// Returns true if this build may serve the cluster. Otherwise it only raises the level.
    pub fn is_serving(&self) -> bool {
        self.cluster.level >= MIN_SERVING_LEVEL
    }

    /// True when every process can read what the feature writes, now and for ever.
    pub(crate) fn allows(&self, feature: Feature) -> bool {
        self.cluster.level >= feature.level()
    }

    /// The same as a refusal with the next step. `what` was asked for: "a split".
    pub(crate) fn require(&self, feature: Feature, what: &str) -> Result<(), Reject> {
        if self.allows(feature) {
            return Ok(());
        }
        let message = format!(
            "{what} needs cluster level {}, but this cluster is at level {}; upgrade the \
             processes that `undb status` lists as holding it back",
            feature.level(),
            self.cluster.level
        );
        Err(Reject::new(ErrorCode::NotSupported, message))
    }

    /// Refuses a process whose build is too old for this cluster. `who`: "this store".
    pub fn admit_build(&self, who: &str, level: u32) -> Result<(), Reject> {
        if level >= self.cluster.level {
            return Ok(());
        }
        let message = format!(
            "{who} runs a version of level {level}, but the cluster has been at level {} since all its \
             processes were upgraded; start it with their version",
            self.cluster.level
        );
        Err(Reject::new(ErrorCode::NotSupported, message))
    }

    pub(super) fn raise_level(&mut self, op: v1::RaiseLevel) -> Done {
        if op.level <= if op.kept { self.cluster.level } else { self.cluster.level_coming } {
            return unchanged(v1::MetaResult::default());
        }
        let named: BTreeSet<u64> = op.stores.into_iter().collect();
        let is_new =
            |s: &&v1::StoreRecord| s.state() != StoreState::StoreRemoved && !named.contains(&s.store_id);
        if let Some(store) = self.stores.values().find(is_new) {
            return Err(Reject::conflict(format!("store {} has not reported its level", store.store_id)));
        }
        self.cluster.level_coming = self.cluster.level_coming.max(op.level);
        if op.kept {
            let listed_names = self.allows(Feature::VersionFloors);
            self.cluster.level = op.level;
            if !listed_names && self.allows(Feature::VersionFloors) {
                let has_deleted = self.tables().any(|table| table.state() == v1::TableState::TableDeleted);
                self.cluster.has_unlisted_names = has_deleted || !self.purged_shards.is_empty();
            }
        }
        let stores = self.give_roll_groups();
        Ok((v1::MetaResult::default(), v1::MetaChange { stores, ..self.cluster_change() }))
    }
}
