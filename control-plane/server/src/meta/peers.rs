//! Asking other metadata processes who they are, and stores what they have.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use undb_proto::v1::{self, inventory_client::InventoryClient, meta_client::MetaClient};
use undb_raft::Member;
use undb_runtime::Credentials;
use undb_runtime::rpc::{MESSAGE_BYTES_MAX, auth_channel};

/// Where a proposal waits, or a person for several in a row.
pub(super) const SOON: Duration = Duration::from_millis(500);
/// Where nobody does: a new connection with TLS takes several round trips, and a starved process its time.
pub(super) const PATIENTLY: Duration = Duration::from_secs(3);
/// A store with thousands of replicas, under load.
const STOCK_WITHIN: Duration = Duration::from_secs(8);

/// A member as others are told.
pub(super) fn member_of(id: u64, member: &Member, voter: bool) -> v1::MetaMember {
    let address = member.address.clone();
    v1::MetaMember { member_id: id, address, voter, volume: member.store, ..Default::default() }
}

/// Whoever is at an address; asked rarely, so no connection is kept.
pub(super) struct Peers {
    cluster_id: String,
    credentials: Credentials,
    incarnation: AtomicU32,
}

impl Peers {
    /// `incarnation`: the newest that was seen before.
    pub fn new(cluster_id: String, credentials: Credentials, incarnation: u32) -> Self {
        Self { cluster_id, credentials, incarnation: AtomicU32::new(incarnation) }
    }

    /// The newest incarnation of this cluster that anybody has said.
    pub fn incarnation(&self) -> u32 {
        self.incarnation.load(Ordering::Relaxed)
    }

    /// Somebody has seen this incarnation of this cluster.
    pub fn note_incarnation(&self, incarnation: u32) {
        self.incarnation.fetch_max(incarnation, Ordering::Relaxed);
    }

    /// The status of the process at an address, or why there is none.
    pub async fn status(&self, address: &str, within: Duration) -> Result<v1::MetaStatusResponse, String> {
        let channel = auth_channel(address, self.credentials.clone()).map_err(|e| e.to_string())?;
        match tokio::time::timeout(within, MetaClient::new(channel).meta_status(v1::Empty {})).await {
            Ok(Ok(status)) => {
                let status = status.into_inner();
                if status.cluster_id == self.cluster_id {
                    self.note_incarnation(status.incarnation);
                }
                Ok(status)
            }
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("no answer in time".into()),
        }
    }

    /// Proposes at the member that leads.
    pub async fn propose(
        &self,
        address: &str,
        command: v1::MetaCommand,
    ) -> Result<v1::ProposeResponse, String> {
        let channel = auth_channel(address, self.credentials.clone()).map_err(|e| e.to_string())?;
        let (cluster_id, level) = (self.cluster_id.clone(), undb_types::LEVEL);
        let request = v1::ProposeRequest { cluster_id, level, command: Some(command) };
        let answer = tokio::time::timeout(PATIENTLY, MetaClient::new(channel).propose(request)).await;
        let answer = answer.map_err(|_| "no answer in time")?;
        answer.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    }

    /// All that the store at an address knows; none: it does not say.
    pub async fn stock(&self, address: String) -> Option<v1::Stock> {
        let channel = auth_channel(&address, self.credentials.clone()).ok()?;
        let mut store = InventoryClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let problem = match tokio::time::timeout(STOCK_WITHIN, store.take_stock(v1::Empty {})).await {
            Ok(Ok(stock)) => match &stock.get_ref().error {
                Some(error) => error.message.clone(),
                None => return Some(stock.into_inner()),
            },
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "no answer in time".into(),
        };
        tracing::warn!(address, problem, "store did not return its inventory");
        None
    }

    /// The status of several at once, in their order.
    pub async fn ask(
        &self,
        addresses: impl IntoIterator<Item = String>,
        within: Duration,
    ) -> Vec<Option<v1::MetaStatusResponse>> {
        let calls = addresses.into_iter().map(|a| async move { self.status(&a, within).await.ok() });
        futures::future::join_all(calls).await
    }
}

/// The directory of a member; older builds do not name one, and there it is the member id.
pub(super) fn volume_of(member: &v1::MetaMember) -> u64 {
    if member.volume == 0 { member.member_id } else { member.volume }
}
