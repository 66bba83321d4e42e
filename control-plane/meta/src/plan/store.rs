//! Stores that hold nothing any more: written down, so that it is still known when they are gone. Stores that are
//! silent: written down, so that it is still known when cluster control begins anew.

use super::{Action, Planner};
use crate::destruction::is_superseded;
use undb_proto::v1::{self, StoreState};

impl Planner<'_> {
    pub(super) fn stores(&mut self) {
        let state = self.view.state;
        for store in state.stores().filter(|s| s.state() != StoreState::StoreRemoved) {
            let id = store.store_id;
            // A superseded store may still come back with its disk. It is fenced only when no shard needs
            // that any more.
            if self.replica_count(id) > 0 {
                continue;
            }
            let expected_revision = store.revision;
            if is_superseded(store) {
                // What nobody lists may be on it.
                if state.cluster().incarnation > 1 && state.shards().any(|record| record.is_hole) {
                    continue;
                }
                let state = StoreState::StoreRemoved as i32;
                let op = v1::SetStoreState { store_id: id, state, expected_revision, ..Default::default() };
                let text = format!(
                    "store {id} was replaced by another store, and all its replicas have been recreated"
                );
                self.push(Action::SetStore(op), text);
            } else if store.state() == StoreState::StoreDraining && !store.emptied && self.says_nothing(id) {
                let state = StoreState::StoreDraining as i32;
                let op =
                    v1::SetStoreState { store_id: id, state, expected_revision, emptied: true, lost: None };
                self.push(
                    Action::SetStore(op),
                    format!("store {id} is drained, and reports that it holds nothing"),
                );
            }
        }
    }

    pub(super) fn silences(&mut self) {
        let noted: Vec<(u64, u64)> =
            self.view.part().filter_map(|s| Some((s.store_id, self.view.silence_to_note(s)?))).collect();
        for (store_id, silent_ms) in noted {
            let reason = match silent_ms {
                0 => format!("store {store_id} is responding again"),
                ms => format!("store {store_id} has been unresponsive for {} s", ms / 1000),
            };
            self.push(Action::NoteSilence(v1::NoteSilence { store_id, silent_ms }), reason);
        }
    }

    fn says_nothing(&self, store_id: u64) -> bool {
        self.view.held(store_id).is_some_and(|held| held.is_empty())
    }
}
