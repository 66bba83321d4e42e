//! Which cluster this is, for an access process that starts while metadata is away. It keeps no file; routers do, and
//! without it no new client could reach their last good routes.

use crate::client::MetaClient;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use undb_proto::v1::{self, router_client::RouterClient};
use undb_runtime::{Credentials, rpc};

const ASK_EVERY: Duration = Duration::from_secs(1);

/// The id and the incarnation of the cluster, by a router's word. It counts only until metadata is heard of.
pub(super) type Borrowed = Arc<Word>;

#[derive(Default)]
pub(super) struct Word {
    identity: OnceLock<(String, u32)>,
    is_metadata_away: AtomicBool,
}

impl Word {
    pub fn get(&self) -> Option<&(String, u32)> {
        self.identity.get()
    }

    /// The router that answered last does not reach it either.
    pub fn is_metadata_away(&self) -> bool {
        self.is_metadata_away.load(Ordering::Relaxed)
    }
}

/// Until metadata has answered.
pub(super) async fn borrow(
    found: Borrowed,
    routers: Vec<String>,
    meta: MetaClient,
    credentials: Credentials,
) {
    for router in routers.iter().cycle() {
        // First: as a rule metadata answers at once.
        tokio::time::sleep(ASK_EVERY).await;
        if meta.seen().borrow().begun {
            return;
        }
        let Ok(channel) = rpc::auth_channel(router, credentials.clone()) else { continue };
        let mut client = RouterClient::new(channel);
        let answer = tokio::time::timeout(ASK_EVERY, client.resolve(v1::ResolveRequest::default())).await;
        let Ok(Ok(answer)) = answer else { continue };
        let v1::ResolveResponse { cluster_id, incarnation, metadata_away, .. } = answer.into_inner();
        if cluster_id.is_empty() {
            continue;
        }
        found.identity.get_or_init(|| {
            tracing::warn!(
                router,
                cluster_id,
                "metadata is unavailable; clients are served the last good routes"
            );
            (cluster_id, incarnation)
        });
        found.is_metadata_away.store(metadata_away, Ordering::Relaxed);
    }
}
