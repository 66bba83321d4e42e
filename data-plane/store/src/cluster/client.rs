//! The client of cluster control. It follows the process that holds the control lease.

use crate::common::config::Config;
use crate::common::error::StoreError;
use crate::directory::{AuthoritySeen, Identity};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::{Code, Status};
use undb_proto::ErrorKind;
use undb_proto::v1::control_client::ControlClient;
use undb_proto::v1::{self, ErrorCode, StoreState};
use undb_runtime::rpc::{AuthChannel, Leader, MESSAGE_BYTES_MAX};
use undb_runtime::{Backoff, Credentials, RuntimeError, Shutdown};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(3);
/// Redirects followed in one call.
const REDIRECTS_MAX: usize = 4;

/// The longest time for which cluster control can delay the start of a store.
const RECALL_WITHIN: Duration = Duration::from_secs(3);
/// Each attempt after a failure goes to the next configured address.
const ATTEMPTS: usize = 3;

/// Cluster control, as a store speaks to it.
pub struct Control {
    /// The holder of the control lease, or one worker.
    owner: Leader<ControlClient<AuthChannel>>,
    pub is_worker: bool,
    credentials: Credentials,
    // Leaf lock.
    pub echo: Mutex<Option<Echo>>,
    /// The log contains the mark in the last answer. Until then, this store's own mark must not replace that one.
    pub has_checked_log_mark: AtomicBool,
}

/// The owner's clock, as its last answer said it.
#[derive(Clone, Copy, Debug)]
pub struct Echo {
    pub lease: u64,
    pub owner_ms: u64,
    pub came: Instant,
}

/// Why control gave no answer.
#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    /// Nobody who can answer was reached.
    #[error("{0}")]
    Away(String),
    /// It does not talk to us: the token is wrong.
    #[error("{0}")]
    Denied(String),
}

/// What every answer of control says apart from its content.
struct Verdict {
    error: Option<v1::Error>,
    owner_address: String,
}

impl Control {
    /// `endpoints`: HOST:PORT of its processes.
    pub fn new(endpoints: &[String], credentials: Credentials) -> Result<Self, RuntimeError> {
        let owner = Leader::new(endpoints, credentials.clone(), |channel| {
            ControlClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX)
        })?;
        Ok(Self {
            owner,
            is_worker: false,
            has_checked_log_mark: AtomicBool::new(false),
            credentials,
            echo: Mutex::default(),
        })
    }

    /// One worker, and nobody in its place.
    pub fn of_worker(&self, address: &str) -> Result<Self, RuntimeError> {
        Ok(Self { is_worker: true, ..Self::new(&[address.to_owned()], self.credentials.clone())? })
    }

    /// One call, following redirects to the owner of the lease.
    async fn call<Q: Clone, A, F>(
        &self,
        request: Q,
        send: impl Fn(ControlClient<AuthChannel>, Q) -> F,
        verdict: impl Fn(&A) -> Verdict,
    ) -> Result<A, Trouble>
    where
        F: Future<Output = Result<tonic::Response<A>, tonic::Status>>,
    {
        let mut last = String::from("no process holds the control lease");
        for _ in 0..REDIRECTS_MAX {
            let (address, client) = self.owner.current();
            let answer = match timeout(CALL_TIMEOUT, send(client, request.clone())).await {
                Ok(Ok(answer)) => answer.into_inner(),
                Ok(Err(status)) => {
                    self.owner.failed(&address);
                    let message = said_by(&address, &status);
                    let denied = matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied);
                    return Err(if denied { Trouble::Denied(message) } else { Trouble::Away(message) });
                }
                Err(_) => {
                    self.owner.failed(&address);
                    let message = format!("{address}: no answer in {} s", CALL_TIMEOUT.as_secs());
                    return Err(Trouble::Away(message));
                }
            };
            let Verdict { error, owner_address } = verdict(&answer);
            // Only the holder of the lease knows; the others say who that is.
            let Some(error) = error.filter(|e| e.code() == ErrorCode::NotLeader && !self.is_worker) else {
                return Ok(answer);
            };
            last = format!("{address}: {}", error.message);
            self.owner.redirected(&address, &owner_address);
        }
        Err(Trouble::Away(last))
    }

    pub async fn register(
        &self,
        request: v1::RegisterStoreRequest,
    ) -> Result<v1::RegisterStoreResponse, Trouble> {
        self.call(
            request,
            |mut client, request| async move { client.register(request).await },
            |a: &v1::RegisterStoreResponse| Verdict {
                error: a.error.clone(),
                owner_address: a.owner_address.clone(),
            },
        )
        .await
    }

    /// Asks which shard has a key now.
    pub(crate) async fn locate_key(
        &self,
        request: v1::LocateKeyRequest,
    ) -> Result<v1::LocateKeyResponse, Trouble> {
        self.call(
            request,
            |mut client, request| async move { client.locate_key(request).await },
            |a: &v1::LocateKeyResponse| Verdict {
                error: a.error.clone(),
                owner_address: a.owner_address.clone(),
            },
        )
        .await
    }

    /// A whole one, or with `changes` one that names only some replicas.
    pub async fn heartbeat(
        &self,
        request: v1::HeartbeatRequest,
        changes: Option<v1::HeartbeatChangesRequest>,
    ) -> Result<v1::HeartbeatResponse, Trouble> {
        let send = |mut client: ControlClient<AuthChannel>, (request, changes)| async move {
            match changes {
                None => client.heartbeat(request).await,
                Some(changes) => {
                    client
                        .heartbeat_changes(v1::HeartbeatChangesRequest {
                            heartbeat: Some(request),
                            ..changes
                        })
                        .await
                }
            }
        };
        let verdict = |a: &v1::HeartbeatResponse| Verdict {
            error: a.error.clone(),
            owner_address: a.owner_address.clone(),
        };
        let answer = self.call((request, changes), send, verdict).await?;
        if answer.error.is_none() {
            let (lease, owner_ms) = (answer.control_lease, answer.now_ms);
            *self.echo.lock() = Some(Echo { lease, owner_ms, came: Instant::now() });
        }
        Ok(answer)
    }

    /// Registers, trying until control answers or the end begins. An answer that asks for a person
    /// is an error.
    pub async fn register_until(
        &self,
        request: v1::RegisterStoreRequest,
        dir: &Path,
        shutdown: &Shutdown,
    ) -> Result<v1::RegisterStoreResponse, StoreError> {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            let problem = match self.register(request.clone()).await {
                Ok(answer) => match &answer.error {
                    None => {
                        let store = answer.store.clone().unwrap_or_default();
                        refuse_removed(&store, &request.uuid, dir)?;
                        return Ok(answer);
                    }
                    Some(error) => match refusal(error, &request, &answer.cluster_id, dir) {
                        Some(refusal) => return Err(refusal),
                        None => error.message.clone(),
                    },
                },
                Err(Trouble::Denied(why)) => return Err(StoreError::Refused(why)),
                Err(Trouble::Away(problem)) => problem,
            };
            // Once: a cold start may have control come up last.
            if backoff.attempts() == 0 {
                tracing::warn!(problem, "cluster control does not answer yet; retrying");
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay()) => {}
                () = shutdown.begun() => return Err(StoreError::Stopped),
            }
        }
    }
}

/// What an address answered instead of what was asked, in a person's words.
fn said_by(address: &str, status: &Status) -> String {
    match (status.code(), status.message()) {
        (Code::Unimplemented, _) => format!(
            "{address} does not serve this call: `control` must list addresses of cluster control (port \
             7391 by default)"
        ),
        (_, message) if message.starts_with(address) => message.to_owned(),
        (_, message) => format!("{address}: {message}"),
    }
}

/// The registration of a store as it is now.
pub fn registration(
    store: &Identity,
    config: &Config,
    address: &str,
    empty: bool,
    seen: AuthoritySeen,
) -> v1::RegisterStoreRequest {
    v1::RegisterStoreRequest {
        cluster_id: store.cluster_id.clone(),
        uuid: store.uuid.clone(),
        address: address.to_string(),
        zone: config.zone.clone(),
        store_cluster: config.store_cluster.clone(),
        empty,
        // It travels in the call's metadata, like everybody's.
        token: String::new(),
        seen_incarnation: seen.incarnation,
        seen_control_lease: seen.control_lease,
        store_id: store.store_id,
        level: undb_types::LEVEL,
        is_rolled_back: false,
        lacks_encryption: config.encryption_key_file.is_none(),
    }
}

/// What a refused registration means for the process; none: try again. `theirs` is the cluster that refuses.
pub(crate) fn refusal(
    error: &v1::Error,
    ours: &v1::RegisterStoreRequest,
    theirs: &str,
    dir: &Path,
) -> Option<StoreError> {
    match error.code() {
        ErrorCode::ClusterMismatch => Some(StoreError::OtherCluster {
            path: dir.to_path_buf(),
            found: ours.cluster_id.clone(),
            wanted: if theirs.is_empty() { error.message.clone() } else { theirs.to_string() },
        }),
        ErrorCode::Fenced => Some(StoreError::Removed {
            store_id: ours.store_id,
            detail: String::new(),
            path: dir.to_path_buf(),
        }),
        ErrorCode::AlreadyExists if error.rule() == v1::Rule::TakenAddress => {
            Some(StoreError::Duplicate { store_id: ours.store_id, path: dir.to_path_buf() })
        }
        code if code.kind() == ErrorKind::Reject => Some(StoreError::Refused(error.message.clone())),
        _ => None,
    }
}

pub(crate) fn refuse_removed(store: &v1::StoreRecord, uuid: &str, dir: &Path) -> Result<(), StoreError> {
    if store.uuid == uuid && store.state() == StoreState::StoreRemoved {
        let detail = match store.superseded_by.as_str() {
            "" => String::new(),
            by => format!(" (superseded by the store with uuid {by})"),
        };
        return Err(StoreError::Removed { store_id: store.store_id, detail, path: dir.to_path_buf() });
    }
    Ok(())
}

/// What the cluster has seen of a store.
#[derive(Default)]
pub(crate) struct Recalled {
    pub log_mark: Option<v1::LogMark>,
    /// The address at which the store is registered, if the holder of the control lease has named one.
    pub address: Option<String>,
}

impl Control {
    /// Returns as much as any control process knows, which is nothing if none responds.
    pub(crate) async fn recall(&self, identity: &Identity) -> Recalled {
        if !identity.registered() {
            return Recalled::default();
        }
        let request =
            v1::RecallStoreRequest { cluster_id: identity.cluster_id.clone(), uuid: identity.uuid.clone() };
        let recalled = Mutex::new(Recalled::default());
        // A process without the control lease still knows the mark in metadata.
        let note = |answer: &v1::RecallStoreResponse| {
            let mut recalled = recalled.lock();
            recalled.log_mark = answer.log_mark.or(recalled.log_mark);
            recalled.address = Some(answer.address.clone()).filter(|address| !address.is_empty());
            Verdict { error: answer.error.clone(), owner_address: answer.owner_address.clone() }
        };
        let asking = async {
            for _ in 0..ATTEMPTS {
                let answer = self.call(
                    request.clone(),
                    |mut client, request| async move { client.recall_store(request).await },
                    note,
                );
                if answer.await.is_ok() {
                    return;
                }
            }
        };
        let _unanswered = tokio::time::timeout(RECALL_WITHIN, asking).await;
        recalled.into_inner()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_that_a_person_must_act_on_end_the_process() {
        let refused = |code| {
            let error = undb_proto::wire_error(code, "why");
            let ours = v1::RegisterStoreRequest { store_id: 3, ..Default::default() };
            refusal(&error, &ours, "theirs", Path::new("/d"))
        };
        assert!(matches!(refused(ErrorCode::ClusterMismatch), Some(StoreError::OtherCluster { .. })));
        let removed = refused(ErrorCode::Fenced).expect("it never serves again").to_string();
        assert_eq!(
            removed,
            "store 3 was removed from the cluster permanently: to start a new store here, delete or rename the directory /d"
        );
        assert!(matches!(refused(ErrorCode::AlreadyExists), Some(StoreError::Refused(_))));
        assert!(refused(ErrorCode::Unavailable).is_none());
        assert!(refused(ErrorCode::ServerBusy).is_none());
    }

    #[test]
    fn a_store_that_was_superseded_does_not_go_on() {
        let removed = v1::StoreRecord {
            uuid: "u".into(),
            store_id: 4,
            state: StoreState::StoreRemoved as i32,
            superseded_by: "v".into(),
            ..Default::default()
        };
        let error = refuse_removed(&removed, "u", Path::new("/d")).expect_err("refused").to_string();
        assert!(error.contains("superseded") && error.contains('4'), "{error}");
        assert!(refuse_removed(&removed, "other", Path::new("/d")).is_ok());
    }
}
