//! Authentication by the header `authorization: Bearer TOKEN`, for HTTP and gRPC.

use super::Who;
use crate::Failure;
use crate::server::Shared;
use axum::http::{HeaderMap, header};
use std::time::Duration;
use undb_runtime::listen::Peer;
use undb_sdk::ErrorCode;

/// The delay before a wrong token is refused.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

impl Shared {
    /// Returns who has sent a request. `protocol` labels a refusal in the metrics.
    pub async fn authenticate(
        &self,
        headers: &HeaderMap,
        peer: Option<&Peer>,
        protocol: &'static str,
    ) -> Result<Who, Failure> {
        let from = peer.map(|peer| peer.address.ip());
        let sent = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let sent = sent.and_then(|value| value.strip_prefix("Bearer ")).unwrap_or_default();
        let unauthenticated =
            |message: &'static str| Failure(message.into(), ErrorCode::Unauthenticated, None);
        match self.users_for(sent) {
            Some(users) => match users.log_in(sent, from).await.map_err(Failure::from) {
                Err(Failure(_, ErrorCode::Unauthenticated, _)) => {}
                user => return Ok(Who { user: Some(user?), from }),
            },
            None if self.token.matches(sent) => return Ok(Who { user: None, from }),
            None if sent.is_empty() => {
                return Err(unauthenticated("NOAUTH send the token as 'authorization: Bearer TOKEN'"));
            }
            None => self.note_wrong_token(from),
        }
        self.logins.refused(protocol);
        tokio::time::sleep(REFUSAL_DELAY).await;
        Err(unauthenticated(
            "NOAUTH the token is wrong, revoked or expired; send a valid token as 'authorization: Bearer TOKEN'",
        ))
    }
}
