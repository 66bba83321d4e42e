//! The answer to `ListReplicas`. It wakes no group: a sleeping follower has acknowledged when its store last answered.

use crate::directory::Tier;
use crate::store::Store;
use std::sync::Arc;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

/// Costs by the replicas that are asked for.
pub async fn answer(store: &Arc<Store>, request: &v1::ListReplicasRequest) -> v1::ListReplicasResponse {
    let mut word = v1::StoreWord::default();
    if request.with_room {
        let store = store.clone();
        let measure = move || store.measure(store.config.disk_of(Tier::Values)).unwrap_or_default();
        let measured = tokio::task::spawn_blocking(measure).await.unwrap_or_default();
        (word.capacity_bytes, word.free_bytes) = (measured.capacity, measured.free);
    }
    let asked = match (&request.only, request.shard_id) {
        (Some(only), _) => only.shard_ids.iter().filter_map(|id| store.replica(*id)).collect(),
        (None, 0) => store.all(),
        (None, shard_id) => {
            // Cluster control asks this after each step, also of a new leader that has not heard from its learners yet.
            if let Some(open) = store.serving(shard_id) {
                store.report_when_caught_up(&open);
            }
            store.replica(shard_id).into_iter().collect()
        }
    };
    let replicas = asked.iter().map(|replica| replica.report()).collect();
    // IMPORTANT: after they are gathered. A store that ends lets go of its replicas, and would look empty.
    if store.lifecycle.closing.is_cancelled() {
        let error = Some(wire_error(ErrorCode::RecoveryInProgress, "the store is shutting down"));
        return v1::ListReplicasResponse { error, ..Default::default() };
    }
    word.stopping = store.lifecycle.is_stopping();
    v1::ListReplicasResponse { replicas, store: Some(word), ..Default::default() }
}
