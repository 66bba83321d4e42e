//! The members of metadata, asked one by one. Everything else goes by way of access and cluster control, which need a
//! metadata that serves.

use async_trait::async_trait;
use std::time::Duration;
use undb_proto::v1::{self, meta_client::MetaClient};
use undb_runtime::Credentials;
use undb_runtime::rpc::{AuthChannel, MESSAGE_BYTES_MAX, auth_channel};

const STATUS_WITHIN: Duration = Duration::from_secs(5);
/// It asks a database and a thousand stores, of which some are silent.
const RECOVER_WITHIN: Duration = Duration::from_secs(300);

/// Each call is to the process at an address.
#[async_trait]
pub trait MembersApi: Send + Sync {
    /// None: it does not answer.
    async fn status(&self, address: &str) -> Option<v1::MetaStatusResponse>;
    /// As `undb meta recover`. `Err`: why not, for a person.
    async fn recover(
        &self,
        address: &str,
        request: v1::RecoverMetaRequest,
    ) -> Result<v1::RecoverMetaResponse, String>;
}

/// The real ones. Asked rarely, so no connection is kept.
pub(super) struct Dialled(pub Credentials);

impl Dialled {
    fn client(&self, address: &str) -> Result<MetaClient<AuthChannel>, String> {
        let channel = auth_channel(address, self.0.clone()).map_err(|error| error.to_string())?;
        Ok(MetaClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }
}

#[async_trait]
impl MembersApi for Dialled {
    async fn status(&self, address: &str) -> Option<v1::MetaStatusResponse> {
        let mut client = self.client(address).ok()?;
        let answer = tokio::time::timeout(STATUS_WITHIN, client.meta_status(v1::Empty {})).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    async fn recover(
        &self,
        address: &str,
        request: v1::RecoverMetaRequest,
    ) -> Result<v1::RecoverMetaResponse, String> {
        let mut client = self.client(address)?;
        let silent = |problem: &str| format!("the metadata member at {address} does not respond: {problem}");
        let answer = tokio::time::timeout(RECOVER_WITHIN, client.recover(request)).await;
        let answer = answer.map_err(|_| silent("timed out"))?;
        let mut answer = answer.map_err(|status| silent(status.message()))?.into_inner();
        answer.error.take().map_or(Ok(answer), |error| Err(error.message))
    }
}
