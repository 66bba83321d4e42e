//! What a proxy needs to log its clients in, and to judge their tickets by itself.

use std::sync::Arc;
use std::time::Duration;
use undb_access::{read_unverified, token_hash};
use undb_proto::v1::{self, router_client::RouterClient};
use undb_runtime::rpc;

use super::Login;
use crate::Result;
use crate::client::Core;

const TRUST_WITHIN: Duration = Duration::from_secs(2);

/// Of a client with a token of the cluster.
#[derive(Clone, Debug)]
pub struct Deputy(pub(crate) Arc<Core>);

impl Deputy {
    /// The tickets of whoever has this secret; nobody is asked yet. `from` is for the audit log.
    pub fn login(&self, secret: &str, from: String) -> Arc<Login> {
        // All of the hash: without the control plane, it is what proves who somebody is.
        let owner = token_hash(secret).iter().map(|byte| format!("{byte:02x}")).collect();
        let asks = v1::LoginRequest { secret: secret.to_owned(), from, ..Default::default() };
        Login::new(self.0.access.clone(), asks, owner)
    }

    /// The trust records of all its routers that answer: one of them may be cut off from metadata.
    pub async fn trust(&self, known: Option<v1::TrustVersion>) -> Vec<v1::Trust> {
        let routers = self.0.discovery.load().routers.clone();
        let asked: Vec<_> = routers.iter().map(|router| self.trust_of(router, known)).collect();
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    async fn trust_of(&self, router: &str, known: Option<v1::TrustVersion>) -> Option<v1::Trust> {
        let client = RouterClient::new(self.0.router_channel(router).ok()?);
        let mut client = client.max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
        let request = v1::ResolveRequest { wants_trust: true, trust_version: known, ..Default::default() };
        let answer = tokio::time::timeout(TRUST_WITHIN, client.resolve(request)).await.ok()?.ok()?;
        answer.into_inner().trust.filter(|trust| trust.cluster_id == self.0.discovery.load().cluster_id)
    }

    /// Tells the audit log.
    pub async fn report(&self, refusals: Vec<v1::AuditEntry>) -> Result<()> {
        self.0.access.report(refusals).await
    }

    /// What [`Deputy::keep_trust`] was given last, also before a restart.
    pub fn kept_trust(&self) -> Option<Vec<u8>> {
        self.0.cache.trust()
    }

    /// Into the route cache, if there is one. Blocks.
    pub fn keep_trust(&self, file: &[u8]) -> std::io::Result<()> {
        self.0.cache.save_trust(file)
    }

    /// Removes from the route cache the tickets that have expired by the control plane's time. Blocks.
    pub fn forget_expired(&self, now_ms: u64) {
        self.0
            .cache
            .retain_tickets(|signed| read_unverified(signed).is_some_and(|says| says.expires_at_ms > now_ms));
    }
}
