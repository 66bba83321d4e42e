//! Remembers how far the log of each store has been written, so that a store can tell that its disk is an older copy.
//!
//! The holder of the control lease knows the mark of the last heartbeat. Metadata gets the marks every few seconds, for its
//! successors.
//!
//! A process compares its disk with what others have seen of it:
//!
//! | Who | What it knows | For how long |
//! |---|---|---|
//! | A Raft peer | Everything that the process has acknowledged to it | Until the peer restarts |
//! | Cluster control | A store's last heartbeat, which is sent every second | Until that control process restarts |
//! | Metadata | A heartbeat of the last 2 seconds, or of the last 30 with 1,000 stores | Permanently |

use super::shared::Control;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use undb_meta::{State, is_later_mark};
use undb_proto::v1::{self, meta_command::Op};

const RECORD_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Every process that follows metadata receives the marks, so a large cluster records them less often.
const RECORD_INTERVAL_PER_STORE: Duration = Duration::from_millis(30);

/// The marks of the last heartbeats, by the store's UUID. Metadata that has started empty can give a store ID out again.
#[derive(Default)]
pub(super) struct LogMarks(Mutex<HashMap<String, v1::LogMark>>);

impl LogMarks {
    /// Takes the mark of a heartbeat, if it has one, and returns the latest mark of the store.
    pub fn update(
        &self,
        state: &State,
        store: &v1::StoreRecord,
        reported: Option<v1::LogMark>,
    ) -> Option<v1::LogMark> {
        let mut heard = self.0.lock();
        if let Some(mark) = reported.filter(|mark| is_later_mark(mark, heard.get(&store.uuid))) {
            heard.insert(store.uuid.clone(), mark);
        }
        let recorded = state.log_mark(store.store_id);
        heard.get(&store.uuid).filter(|mark| is_later_mark(mark, recorded)).or(recorded).copied()
    }

    fn unrecorded(&self, state: &State) -> v1::RecordLogMarks {
        let heard = self.0.lock();
        let marks = state.stores().filter_map(|store| Some((store.store_id, *heard.get(&store.uuid)?)));
        let later = marks.filter(|(id, mark)| is_later_mark(mark, state.log_mark(*id)));
        let marks = later.map(|(store_id, mark)| v1::StoreLogMark { store_id, mark: Some(mark) }).collect();
        v1::RecordLogMarks { marks }
    }
}

impl Control {
    /// Returns the mark even if this process does not hold the control lease, because any mark is a valid lower bound.
    pub(super) fn recall(&self, request: &v1::RecallStoreRequest) -> v1::RecallStoreResponse {
        if let Some(error) = self.wrong_cluster(&request.cluster_id) {
            return v1::RecallStoreResponse { error: Some(error), ..Default::default() };
        }
        let state = self.0.meta.state();
        let store = state.store_by_uuid(&request.uuid);
        let log_mark = store.and_then(|store| self.0.log_marks.update(&state, store, None));
        match self.owned() {
            Ok(_) => {
                let address = store.map(|store| store.address.clone()).unwrap_or_default();
                v1::RecallStoreResponse { address, log_mark, ..Default::default() }
            }
            Err((error, owner_address)) => {
                v1::RecallStoreResponse { error: Some(error), owner_address, log_mark, ..Default::default() }
            }
        }
    }
}

/// Records new marks in metadata while this process holds the control lease. It never returns.
pub(super) async fn keep(control: Control) {
    loop {
        let stores = u32::try_from(control.0.log_marks.0.lock().len()).unwrap_or(u32::MAX);
        tokio::time::sleep(RECORD_INTERVAL_PER_STORE.saturating_mul(stores).max(RECORD_INTERVAL_MIN)).await;
        let state = control.0.meta.state();
        let Some(epoch) = control.0.lease.held() else {
            continue;
        };
        let op = control.0.log_marks.unrecorded(&state);
        if !op.marks.is_empty()
            && let Err(error) = control.0.meta.propose(epoch, Op::RecordLogMarks(op)).await
        {
            tracing::debug!(%error, "log marks not recorded");
        }
    }
}
