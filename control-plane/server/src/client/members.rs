//! The members of the metadata group and its cold backup, asked of the one that leads.

use super::{BACKOFF_CAP, BACKOFF_FIRST, MetaClient, PROPOSE_WITHIN};
use crate::error::CallError;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::meta_client::MetaClient as Rpc;
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::Backoff;
use undb_runtime::rpc::AuthChannel;

/// How long a leader is looked for, and how long one attempt may take.
struct Patience {
    within: Duration,
    timeout: Duration,
}

/// Whoever only looks must hear in time that there is no leader, and what to do about that.
const LOOK: Patience = Patience { within: Duration::from_secs(4), timeout: Duration::from_secs(2) };
/// A new member catches up meanwhile. Who asks again goes on where this ended.
const CHANGE: Patience = Patience { within: PROPOSE_WITHIN, timeout: Duration::from_secs(12) };

/// An answer that only the leader gives.
trait Answer {
    /// Its error, and with NOT_LEADER whom to ask.
    fn refusal(&self) -> (Option<&v1::Error>, &str);
    fn of(error: v1::Error) -> Self;
}

macro_rules! answers {
    ($($response:ident),*) => {$(
        impl Answer for v1::$response {
            fn refusal(&self) -> (Option<&v1::Error>, &str) {
                (self.error.as_ref(), &self.leader_address)
            }

            fn of(error: v1::Error) -> Self {
                Self { error: Some(error), ..Default::default() }
            }
        }
    )*};
}

answers!(MetaMembersResponse, VerifyColdBackupResponse);

impl MetaClient {
    /// Who they are, and which of them have lost their disk.
    pub async fn members(&self) -> v1::MetaMembersResponse {
        let call = |mut rpc: Rpc<AuthChannel>| async move { rpc.members(v1::Empty {}).await };
        self.ask_leader(LOOK, call).await
    }

    /// Adds, removes or replaces one.
    pub async fn change_members(&self, request: v1::ChangeMetaMembersRequest) -> v1::MetaMembersResponse {
        self.ask_leader(CHANGE, |mut rpc| {
            let request = request.clone();
            async move { rpc.change_members(request).await }
        })
        .await
    }

    /// Compares the cold backup with metadata.
    pub async fn verify_cold_backup(&self) -> v1::VerifyColdBackupResponse {
        let call = |mut rpc: Rpc<AuthChannel>| async move { rpc.verify_cold_backup(v1::Empty {}).await };
        self.ask_leader(CHANGE, call).await
    }

    async fn ask_leader<A: Answer, F>(&self, patience: Patience, call: impl Fn(Rpc<AuthChannel>) -> F) -> A
    where
        F: Future<Output = Result<tonic::Response<A>, tonic::Status>>,
    {
        let deadline = Instant::now() + patience.within;
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_CAP);
        loop {
            let (address, rpc) = self.0.leader.current();
            let error = match tokio::time::timeout(patience.timeout, call(rpc)).await {
                Ok(Ok(response)) => {
                    let response = response.into_inner();
                    match response.refusal() {
                        (Some(error), leader) if error.code() == ErrorCode::NotLeader => {
                            self.0.leader.redirected(&address, leader);
                            CallError::Refused(error.clone())
                        }
                        _ => return response,
                    }
                }
                Ok(Err(status)) => self.failed(&address, status.message()),
                Err(_) => self.failed(&address, "no answer in time"),
            };
            let delay = backoff.next_delay();
            if Instant::now() + delay >= deadline {
                // Never NOT_LEADER: access would look for another holder of the control lease, and ask again and again.
                return A::of(super::no_answer(&error).into());
            }
            tokio::time::sleep(delay).await;
        }
    }
}
