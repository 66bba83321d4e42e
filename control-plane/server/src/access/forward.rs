//! Admin calls, passed on to the holder of the control lease. They are idempotent, so one that met a
//! change of owner is asked again. The owner writes them to the audit log, with who has asked here.

use super::acts::Asked;
use super::caller::{Caller, Callers};
use super::guard::{ASKED_BY, asker};
use crate::audit::Audit;
use crate::client::MetaClient;
use prost::Message;
use std::time::Duration;
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};
use undb_proto::v1::admin_client::AdminClient;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::rpc::{AuthChannel, MESSAGE_BYTES_MAX, auth_channel};
use undb_runtime::{Backoff, Credentials};

const WITHIN: Duration = Duration::from_secs(15);
/// Shorter than the timeouts of callers, so that they learn which role is down. They ask again.
const STATUS_WITHIN: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const DIAGNOSIS_WITHIN: Duration = Duration::from_millis(500);
/// Metadata is asked once for the cause, after this many failed attempts.
const DIAGNOSIS_AFTER_ATTEMPTS: u32 = 5;
/// It may have died between the act and its entry; the next attempt would then find nothing to do, and write none.
const UNANSWERED: &str = "not known: cluster control has not answered an attempt";

pub(super) struct Forward {
    meta: MetaClient,
    audit: Audit,
    credentials: Credentials,
}

impl Forward {
    pub fn new(callers: &Callers, credentials: Credentials) -> Self {
        Self { meta: callers.meta.clone(), audit: callers.audit.clone(), credentials }
    }

    fn owner(&self) -> Result<AdminClient<AuthChannel>, String> {
        let state = self.meta.state();
        let address = &state.control_lease().address;
        if address.is_empty() {
            return Err("no process holds the control lease; start cluster control".into());
        }
        let channel = auth_channel(address, self.credentials.clone()).map_err(|e| e.to_string())?;
        Ok(AdminClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// `error_of` finds the error in an answer; an error in words becomes one by `refusal`. `unanswered` hears of what
    /// cluster control may not have written down.
    async fn pass<R, F>(
        &self,
        within: Duration,
        call: impl Fn(AdminClient<AuthChannel>) -> F,
        error_of: fn(&R) -> Option<&v1::Error>,
        refusal: fn(v1::Error) -> R,
        unanswered: impl Fn(),
    ) -> Result<Response<R>, Status>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let deadline = Instant::now() + within;
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
        loop {
            // Looked up for each attempt: the lease may have gone to another process meanwhile.
            let problem = match self.owner() {
                Err(problem) => problem,
                Ok(client) => match tokio::time::timeout(CALL_TIMEOUT, call(client)).await {
                    Ok(Ok(response)) => match error_of(response.get_ref()) {
                        Some(error) if error.code() == ErrorCode::NotLeader => error.message.clone(),
                        _ => return Ok(response),
                    },
                    Ok(Err(status)) => {
                        unanswered();
                        status.message().to_owned()
                    }
                    Err(_) => "no answer in time".into(),
                },
            };
            if backoff.attempts() == DIAGNOSIS_AFTER_ATTEMPTS
                && let Ok(members) = tokio::time::timeout(DIAGNOSIS_WITHIN, self.meta.members()).await
                && let Some(error) = members.error.filter(|error| error.code() == crate::meta::FALSE_START)
            {
                return Ok(Response::new(refusal(wire_error(ErrorCode::Unavailable, error.message))));
            }
            let delay = backoff.next_delay();
            if Instant::now() + delay >= deadline {
                unanswered();
                let is_metadata_up = self.meta.seen().borrow().following;
                let message = match is_metadata_up {
                    true => format!("cluster control does not answer: {problem}; check its processes"),
                    false => format!(
                        "cluster control does not answer, because metadata has no leader; {}",
                        crate::meta::NO_MAJORITY
                    ),
                };
                return Ok(Response::new(refusal(wire_error(ErrorCode::Unavailable, message))));
            }
            tokio::time::sleep(delay).await;
        }
    }
}

/// Calls that only go on to the owner.
macro_rules! forward {
    ($($call:ident: $request:ident -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl v1::admin_server::Admin for Forward {
            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let who = asker(&request, &Caller::of(&request)?);
                let asked_by = MetadataValue::from_bytes(&who.encode_to_vec());
                let request = request.into_inner();
                self.pass(
                    if stringify!($call) == "status" { STATUS_WITHIN } else { WITHIN },
                    |mut client| {
                        let mut request = Request::new(request.clone());
                        request.metadata_mut().insert_bin(ASKED_BY, asked_by.clone());
                        async move { client.$call(request).await }
                    },
                    |r| r.error.as_ref(),
                    |error| v1::$response { error: Some(error), ..Default::default() },
                    || {
                        if let Some(what) = request.act() {
                            self.audit.failed(v1::AuditEntry { what, ..who.clone() }, UNANSWERED.into());
                        }
                    },
                )
                .await
            })*
        }
    };
}

admin_calls!(forward);
