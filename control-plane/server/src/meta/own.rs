//! The member on this machine, as a tool asks it: by the configuration with which it runs.

use super::Config;
use crate::ServerError;
use std::time::Duration;
use tonic::Code;
use undb_proto::v1::meta_client::MetaClient;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::rpc::{AuthChannel, MESSAGE_BYTES_MAX, auth_channel};
use undb_runtime::{Credentials, RoleTokens, Tls};

const STATUS_WITHIN: Duration = Duration::from_secs(2);
/// It asks the others several times, or a thousand stores, and may have a slow disk.
const RECOVER_WITHIN: Duration = Duration::from_secs(300);

/// A way to one member. Its tokens and certificates are those that the member itself has.
pub struct Own {
    address: String,
    rpc: MetaClient<AuthChannel>,
}

impl Own {
    /// Inside a tokio runtime.
    pub fn of(config: &Config) -> Result<Self, ServerError> {
        let tokens = RoleTokens::open(config.token_file.as_deref(), config.admin_token_file.as_deref())?;
        let tls = config.tls.as_ref().map(Tls::open_server).transpose()?;
        let address = config.named().unwrap_or(&config.listen).clone();
        let rpc = MetaClient::new(auth_channel(&address, Credentials::new(tokens.shown(), tls))?);
        Ok(Self { address, rpc: rpc.max_decoding_message_size(MESSAGE_BYTES_MAX) })
    }

    /// HOST:PORT.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// None: it does not answer.
    pub async fn status(&self) -> Option<v1::MetaStatusResponse> {
        let mut rpc = self.rpc.clone();
        let asked = tokio::time::timeout(STATUS_WITHIN, rpc.meta_status(v1::Empty {})).await;
        Some(asked.ok()?.ok()?.into_inner())
    }

    /// Lets it begin the group anew, or say what that would mean.
    pub async fn recover(
        &self,
        request: v1::RecoverMetaRequest,
    ) -> Result<v1::RecoverMetaResponse, v1::Error> {
        let mut rpc = self.rpc.clone();
        let silent = |problem: &str| {
            let message = format!(
                "the metadata member at {} does not answer: {problem}; start it with `undb run meta` (it \
                 will wait without a leader), then run this command again",
                self.address
            );
            wire_error(ErrorCode::Unavailable, message)
        };
        let answer = match tokio::time::timeout(RECOVER_WITHIN, rpc.recover(request)).await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) => {
                let message = format!(
                    "the metadata member at {} rejected this call; --config must name the token files and \
                     certificates that the member uses",
                    self.address
                );
                return Err(wire_error(ErrorCode::Unauthenticated, message));
            }
            Ok(Err(status)) => return Err(silent(status.message())),
            Err(_) => return Err(silent("no answer in time")),
        };
        answer.error.clone().map_or(Ok(answer), Err)
    }
}
