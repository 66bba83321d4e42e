//! Metadata as the other roles see it: a copy that follows, and proposals that find the leader.
//!
//! ```text
//! members <--Watch-- follow() --> Mirror(State) <-- state(), changed()
//! members <--Propose-- propose(): leader, redirect, backoff; then waits until the mirror has it
//! ```
//! The mirror only grows older while no member leads; it is never emptied.

mod follow;
mod members;

use crate::error::CallError;
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use undb_meta::State;
use undb_meta::clock::Timeline;
use undb_proto::v1::meta_client::MetaClient as Rpc;
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_runtime::rpc::{AuthChannel, Leader, MESSAGE_BYTES_MAX};
use undb_runtime::{Backoff, Credentials, RuntimeError, Tasks};

const PROPOSE_WITHIN: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const MIRROR_WITHIN: Duration = Duration::from_secs(5);
const BACKOFF_FIRST: Duration = Duration::from_millis(20);
const BACKOFF_CAP: Duration = Duration::from_millis(500);

/// A copy of metadata and a way to change it. Clones are the same.
#[derive(Clone)]
pub struct MetaClient(Arc<Inner>);

struct Inner {
    leader: Leader<Rpc<AuthChannel>>,
    // Leaf lock. Writers change it in place unless somebody still reads the old one.
    state: RwLock<Arc<State>>,
    origin: Instant,
    // Leaf lock. The time of metadata, as its last answer said it.
    time: parking_lot::Mutex<Option<Timeline>>,
    /// (revision, heard from a leader lately). Woken after every change of the mirror.
    seen: watch::Sender<Seen>,
}

/// How far the mirror is, and whether it follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub revision: u64,
    /// True while a leading member feeds the mirror.
    pub following: bool,
    /// True once there is a mirror at all.
    pub begun: bool,
}

impl MetaClient {
    /// Begins to follow the members at `addresses`.
    pub fn start(
        addresses: &[String],
        credentials: Credentials,
        tasks: &Tasks,
    ) -> Result<Self, RuntimeError> {
        let leader = Leader::new(addresses, credentials, |channel| {
            Rpc::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX)
        })?;
        let inner = Inner {
            leader,
            state: RwLock::default(),
            origin: Instant::now(),
            time: parking_lot::Mutex::default(),
            seen: watch::Sender::default(),
        };
        let client = Self(Arc::new(inner));
        tasks.spawn_until_end("meta-follow", follow::follow(client.clone()));
        Ok(client)
    }

    /// The mirror as it is now.
    pub fn state(&self) -> Arc<State> {
        self.0.state.read().clone()
    }

    /// The time of metadata, by which its leases and deadlines are measured; never ahead of it. None before its
    /// first answer to a proposal.
    pub fn now_ms(&self) -> Option<u64> {
        self.0.time.lock().map(|time| time.now_ms(self.monotonic_ms()))
    }

    fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.0.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Follows the mirror's progress.
    pub fn seen(&self) -> watch::Receiver<Seen> {
        self.0.seen.subscribe()
    }

    /// Waits until there is a mirror of a cluster with an identity. Safe to cancel.
    pub async fn ready(&self) -> Arc<State> {
        let mut seen = self.seen();
        loop {
            let state = self.state();
            if !state.cluster().cluster_id.is_empty() || seen.changed().await.is_err() {
                return state;
            }
        }
    }

    /// Proposes under a control lease (0: none), and returns when the mirror has the outcome. Asks
    /// again after an unknown outcome: every command is idempotent or a compare-and-set, which then
    /// answers CONFLICT, and the caller looks at the mirror.
    pub async fn propose(&self, lease: u64, op: Op) -> Result<v1::MetaResult, CallError> {
        self.propose_for(lease, None, op).await
    }

    /// The same of what was planned for some control partitions.
    pub async fn propose_for(
        &self,
        lease: u64,
        share: Option<v1::Share>,
        op: Op,
    ) -> Result<v1::MetaResult, CallError> {
        let command = v1::MetaCommand { now_ms: 0, control_lease: lease, share, op: Some(op) };
        let request =
            v1::ProposeRequest { command: Some(command), level: undb_types::LEVEL, ..Default::default() };
        let deadline = Instant::now() + PROPOSE_WITHIN;
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_CAP);
        loop {
            let error = match self.propose_once(&request).await {
                Ok(response) => match response.error {
                    None => {
                        self.wait_for(response.revision).await;
                        return Ok(response.result.unwrap_or_default());
                    }
                    // Also after a refusal: a CONFLICT is about a change that the caller must see before it
                    // decides again.
                    Some(error) if !is_transient(error.code()) => {
                        self.wait_for(response.revision).await;
                        return Err(CallError::Refused(error));
                    }
                    Some(error) => CallError::Refused(error),
                },
                Err(error) => error,
            };
            let delay = backoff.next_delay();
            if Instant::now() + delay >= deadline {
                return Err(no_answer(&error));
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// The status of the member that leads, or of any that answers.
    pub async fn meta_status(&self) -> Result<v1::MetaStatusResponse, CallError> {
        let (address, mut client) = self.0.leader.current();
        let call = tokio::time::timeout(CALL_TIMEOUT, client.meta_status(v1::Empty {})).await;
        match call {
            Ok(Ok(status)) => Ok(status.into_inner()),
            Ok(Err(status)) => Err(self.failed(&address, status.message())),
            Err(_) => Err(self.failed(&address, "no answer in time")),
        }
    }

    /// The next member is asked from here on.
    fn failed(&self, address: &str, problem: &str) -> CallError {
        self.0.leader.failed(address);
        CallError::Unavailable(format!("metadata member {address}: {problem}"))
    }

    async fn propose_once(&self, request: &v1::ProposeRequest) -> Result<v1::ProposeResponse, CallError> {
        let (address, mut client) = self.0.leader.current();
        let call = tokio::time::timeout(CALL_TIMEOUT, client.propose(request.clone())).await;
        let response = match call {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(self.failed(&address, status.message())),
            Err(_) => return Err(self.failed(&address, "no answer in time")),
        };
        if response.now_ms > 0 {
            *self.0.time.lock() = Some(Timeline::new(response.now_ms, self.monotonic_ms()));
        }
        if response.error.as_ref().is_some_and(|e| e.code() == ErrorCode::NotLeader) {
            self.0.leader.redirected(&address, &response.leader_address);
        }
        Ok(response)
    }

    /// IMPORTANT: a proposer plans from the mirror. Were it older than the answer, the next plan would
    /// do again what was just done, and a replica that was just listed would look unlisted.
    async fn wait_for(&self, revision: u64) {
        let mut seen = self.seen();
        let reached = seen.wait_for(|seen| seen.revision >= revision);
        if tokio::time::timeout(MIRROR_WITHIN, reached).await.is_err() {
            tracing::warn!(revision, "the local metadata mirror lags behind a committed change");
        }
    }
}

/// No leader was found. `last`: what the last attempt ended with.
fn no_answer(last: &CallError) -> CallError {
    let next = crate::meta::NO_MAJORITY;
    CallError::Unavailable(format!("metadata did not answer in time: {last}; {next}"))
}

fn is_transient(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeader
            | ErrorCode::ServerBusy
            | ErrorCode::Ambiguous
            | ErrorCode::DeadlineExceeded
            | ErrorCode::Unavailable
            | ErrorCode::RecoveryInProgress
    )
}
