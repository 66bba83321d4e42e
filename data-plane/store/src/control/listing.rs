//! The answer to `ListReplicas`. It wakes no group: a sleeping follower has acknowledged when its store last answered.

use crate::common::config::Config;
use crate::common::lifecycle::Lifecycle;
use crate::directory::Tier;
use crate::replica::registry::ReplicaRegistry;
use crate::storage::disks::DiskMonitor;
use std::sync::Arc;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::Host;

/// Reports replicas when cluster control asks for them.
pub struct ReplicaLister {
    pub config: Arc<Config>,
    pub lifecycle: Arc<Lifecycle>,
    pub host: Host,
    pub disks: Arc<DiskMonitor>,
    pub replicas: Arc<ReplicaRegistry>,
}

impl ReplicaLister {
    /// Costs by the replicas that are asked for.
    pub async fn list_replicas(
        self: &Arc<Self>,
        request: &v1::ListReplicasRequest,
    ) -> v1::ListReplicasResponse {
        let mut word = v1::StoreWord::default();
        if request.with_room {
            let lister = self.clone();
            let measure =
                move || lister.disks.measure(lister.config.disk_of(Tier::Values)).unwrap_or_default();
            let measured = tokio::task::spawn_blocking(measure).await.unwrap_or_default();
            (word.capacity_bytes, word.free_bytes) = (measured.capacity, measured.free);
        }
        let asked = match (&request.only, request.shard_id) {
            (Some(only), _) => only.shard_ids.iter().filter_map(|id| self.replicas.get(*id)).collect(),
            (None, 0) => self.replicas.all(),
            (None, shard_id) => {
                // Cluster control asks this after each step, also of a new leader that has not heard from its learners yet.
                if let Some(open) = self.replicas.serving(shard_id) {
                    self.report_when_caught_up(&open);
                }
                self.replicas.get(shard_id).into_iter().collect()
            }
        };
        let replicas = asked.iter().map(|replica| replica.report()).collect();
        // IMPORTANT: after they are gathered. A store that ends lets go of its replicas, and would look empty.
        if self.lifecycle.closing.is_cancelled() {
            let error = Some(wire_error(ErrorCode::RecoveryInProgress, "the store is shutting down"));
            return v1::ListReplicasResponse { error, ..Default::default() };
        }
        word.stopping = self.lifecycle.is_stopping();
        word.is_disk_stalled = *self.lifecycle.disk_trouble.lock() == v1::DiskTrouble::Stalled;
        let unreachable_store_ids = self.host.unreachable_stores();
        v1::ListReplicasResponse { replicas, store: Some(word), unreachable_store_ids, ..Default::default() }
    }
}
