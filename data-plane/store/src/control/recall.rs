//! Compares a store's directory with what the cluster has seen of the store, and recovers if the directory is older.
//!
//! The store asks cluster control once before it opens its replicas, and starts anyway if there is no answer. Heartbeats and
//! Raft peers can reveal an older directory later. `undb_raft` describes the repair.

use super::{Control, Verdict};
use crate::directory::Identity;
use crate::replica::opening::Found;
use crate::store::Store;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use undb_proto::v1;
use undb_raft::ReplicaOwner;
use undb_types::GroupId;

/// The longest time for which cluster control can delay the start of a store.
const RECALL_WITHIN: Duration = Duration::from_secs(3);
/// Each attempt after a failure goes to the next configured address.
const ATTEMPTS: usize = 3;

/// What the cluster has seen of a store.
#[derive(Default)]
pub(crate) struct Recalled {
    pub log_mark: Option<v1::LogMark>,
    /// The address at which the store is registered, if the holder of the control lease has named one.
    pub address: Option<String>,
}

impl Control {
    /// Returns as much as any control process knows, which is nothing if none responds.
    pub(crate) async fn recall(&self, identity: &Identity) -> Recalled {
        if !identity.registered() {
            return Recalled::default();
        }
        let request =
            v1::RecallStoreRequest { cluster_id: identity.cluster_id.clone(), uuid: identity.uuid.clone() };
        let recalled = Mutex::new(Recalled::default());
        // A process without the control lease still knows the mark in metadata.
        let note = |answer: &v1::RecallStoreResponse| {
            let mut recalled = recalled.lock();
            recalled.log_mark = answer.log_mark.or(recalled.log_mark);
            recalled.address = Some(answer.address.clone()).filter(|address| !address.is_empty());
            Verdict { error: answer.error.clone(), owner_address: answer.owner_address.clone() }
        };
        let asking = async {
            for _ in 0..ATTEMPTS {
                let answer = self.call(
                    request.clone(),
                    |mut client, request| async move { client.recall_store(request).await },
                    note,
                );
                if answer.await.is_ok() {
                    return;
                }
            }
        };
        let _unanswered = tokio::time::timeout(RECALL_WITHIN, asking).await;
        recalled.into_inner()
    }
}

impl Store {
    /// Marks the replicas that are about to be opened, if the directory is older than `seen`.
    pub(crate) async fn check_before_opening(&self, seen: Option<v1::LogMark>, found: &Found) {
        self.host.check_log_mark(seen);
        // After a failure, the marks are in memory, and `repair_losses` writes them later.
        let _repeated_later = self.host.repair_known_loss(found).await;
    }

    /// The loop that recovers whenever a peer or cluster control proves that the directory is older.
    pub(crate) async fn repair_losses(self: Arc<Self>) {
        let owner = Serving(self.clone());
        self.lifecycle.closing.run_until_cancelled(self.host.repair_losses(&owner)).await;
    }
}

impl ReplicaOwner for Found {
    fn replicas(&self) -> Vec<GroupId> {
        self.here.iter().map(|descriptor| descriptor.group()).collect()
    }

    /// No replica is open yet.
    async fn reopen(&self, _: GroupId) {}
}

struct Serving(Arc<Store>);

impl ReplicaOwner for Serving {
    fn replicas(&self) -> Vec<GroupId> {
        self.0.all().iter().map(|replica| replica.id).collect()
    }

    async fn reopen(&self, id: GroupId) {
        let open = self.0.replica(id.shard.0).filter(|replica| replica.id == id && replica.serving().is_ok());
        let (Some(replica), store) = (open, self.0.clone()) else { return };
        // A task of its own, because a replica that is half opened must not be abandoned when the store stops.
        let (done, is_done) = tokio::sync::oneshot::channel();
        self.0.lifecycle.tasks.spawn("reopen", async move {
            if let Err(why) = store.open_again_after(&replica, std::future::ready(Ok(()))).await {
                store.quarantine(&replica, &why);
            }
            let _stopping = done.send(());
        });
        let _stopping = is_done.await;
    }
}
