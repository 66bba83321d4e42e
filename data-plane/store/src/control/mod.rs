//! Speaking to cluster control: register once, then a heartbeat a second, and one soon after a replica has
//! begun to lead. When control is away the store keeps serving with the addresses it last heard.

pub(crate) mod addresses;
pub(crate) mod admin;
mod joining;
pub(crate) mod level;
pub(crate) mod listing;
mod recall;
pub(crate) mod reporter;
pub(crate) mod stats;
pub(crate) mod stock;
pub(crate) mod workers;
pub(crate) mod zone;

use crate::control::reporter::{Reported, Reporter};
use crate::directory::{AuthoritySeen, Identity};
use crate::error::StoreError;
use crate::store::Store;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::{Code, Status};
use undb_proto::v1::control_client::ControlClient;
use undb_proto::v1::{ErrorCode, StoreState};
use undb_proto::{ErrorKind, v1};
use undb_runtime::rpc::{AuthChannel, Leader, MESSAGE_BYTES_MAX};
use undb_runtime::{Backoff, Credentials, RuntimeError, Shutdown};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(3);
/// Redirects followed in one call.
const REDIRECTS_MAX: usize = 4;

/// Cluster control, as a store speaks to it.
pub struct Control {
    /// The holder of the control lease, or one worker.
    owner: Leader<ControlClient<AuthChannel>>,
    is_worker: bool,
    credentials: Credentials,
    // Leaf lock.
    echo: Mutex<Option<Echo>>,
    /// The log contains the mark in the last answer. Until then, this store's own mark must not replace that one.
    has_checked_log_mark: AtomicBool,
}

/// The owner's clock, as its last answer said it.
#[derive(Clone, Copy, Debug)]
struct Echo {
    lease: u64,
    owner_ms: u64,
    came: Instant,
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

    async fn register(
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

    /// Returns the refusal of the availability gate, or `None` if the replica may stop.
    pub(crate) async fn check_replica_stop(
        &self,
        request: v1::CheckReplicaStopRequest,
    ) -> Result<Option<v1::Error>, Trouble> {
        let answer = self.call(
            request,
            |mut client, request| async move { client.check_replica_stop(request).await },
            |a: &v1::CheckReplicaStopResponse| Verdict {
                error: a.error.clone(),
                owner_address: a.owner_address.clone(),
            },
        );
        Ok(answer.await?.error)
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
    async fn heartbeat(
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
    config: &crate::Config,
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
    }
}

/// What a refused registration means for the process; none: try again. `theirs` is the cluster that refuses.
fn refusal(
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

fn refuse_removed(store: &v1::StoreRecord, uuid: &str, dir: &Path) -> Result<(), StoreError> {
    if store.uuid == uuid && store.state() == StoreState::StoreRemoved {
        let detail = match store.superseded_by.as_str() {
            "" => String::new(),
            by => format!(" (superseded by the store with uuid {by})"),
        };
        return Err(StoreError::Removed { store_id: store.store_id, detail, path: dir.to_path_buf() });
    }
    Ok(())
}

impl Store {
    /// Heartbeats until the rpc server ends; registers first, and again when control asks for it.
    pub(crate) async fn heartbeats(
        self: Arc<Self>,
        control: Arc<Control>,
        identity: Identity,
        ended: Shutdown,
    ) {
        let reporter = Arc::new(Mutex::new(Reporter::new(&self)));
        let mut registered = false;
        let mut away = false;
        loop {
            let outcome = match registered {
                true => self.beat(&control, &reporter).await,
                false => self.announce(&control, &identity).await,
            };
            match outcome {
                Ok(again) => {
                    // Control may have been restored to a state from before this store.
                    let was_registered = std::mem::replace(&mut registered, !again);
                    if std::mem::take(&mut away) {
                        tracing::info!(store = self.names.store_id, "cluster control answers again");
                    }
                    if registered && !was_registered {
                        // The first heartbeat brings the other stores' addresses. Until then its replicas cannot lead.
                        continue;
                    }
                }
                Err(_) if self.lifecycle.closing.is_cancelled() => return,
                Err(problem) if !std::mem::replace(&mut away, true) => {
                    tracing::warn!(
                        store = self.names.store_id,
                        problem,
                        "cluster control is unavailable; continuing to serve requests"
                    );
                }
                Err(_) => {}
            }
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(self.config.heartbeat_ms)) => {}
                () = self.lifecycle.beat_now.notified() => {}
                () = ended.begun() => return,
            }
        }
    }

    /// Says where this store is now.
    async fn announce(self: &Arc<Self>, control: &Control, identity: &Identity) -> Result<bool, String> {
        let empty = self.shards.replicas.read().is_empty();
        let seen = *self.home.authority.lock();
        let request = registration(identity, &self.config, &self.names.address, empty, seen);
        let answer = control.register(request.clone()).await.map_err(|e| e.to_string())?;
        match &answer.error {
            None => {
                let store = answer.store.unwrap_or_default();
                if let Err(error) = refuse_removed(&store, &self.names.uuid, &self.home.dir) {
                    self.fail(error);
                }
                self.lifecycle.registered.store(true, Ordering::Relaxed);
                self.note_address().await;
                Ok(false)
            }
            Some(error) => {
                // A store that serves ends only when it must never serve again; anything else may be
                // control's mistake and pass.
                let refusal = refusal(error, &request, &answer.cluster_id, &self.home.dir);
                if let Some(
                    fatal @ (StoreError::OtherCluster { .. }
                    | StoreError::Removed { .. }
                    | StoreError::Duplicate { .. }),
                ) = refusal
                {
                    self.fail(fatal);
                }
                Err(error.message.clone())
            }
        }
    }

    /// Writes down where control has let this store in, if an older build has not.
    async fn note_address(self: &Arc<Self>) {
        let store = self.clone();
        let noted = tokio::task::spawn_blocking(move || {
            let (who, mut directory) = (&store.names, store.home.directory.lock());
            match directory.as_mut().filter(|directory| directory.identity.address != who.address) {
                Some(directory) => directory.adopt(&who.cluster_id, who.store_id, &who.address),
                None => Ok(()),
            }
        });
        if let Ok(Err(error)) = noted.await {
            tracing::warn!(%error, "failed to save this store's new address");
        }
    }

    /// Sends a heartbeat; at once a whole one where control does not take changes.
    pub(crate) async fn tell(
        self: &Arc<Self>,
        control: &Control,
        reporter: &Arc<Mutex<Reporter>>,
    ) -> Result<v1::HeartbeatResponse, String> {
        loop {
            let (mut request, changes) = self.gather(control, reporter.clone()).await?;
            // IMPORTANT: after they are gathered. A store that ends lets go of its replicas, and they would look lost.
            if self.lifecycle.closing.is_cancelled() {
                return Err("the store is shutting down".into());
            }
            let is_whole = changes.is_none();
            let refusals = if control.is_worker { Vec::new() } else { self.guard.take_refusals() };
            request.refusals = refusals.clone();
            let stops = if control.is_worker { Vec::new() } else { self.stops.lock().take() };
            request.intercepted = stops.clone();
            let answered = control.heartbeat(request, changes).await;
            if !answered.as_ref().is_ok_and(|answer| answer.error.is_none()) {
                self.guard.put_back(refusals);
                self.stops.lock().put_back(stops);
            }
            match answered {
                Ok(answer) if is_whole || answer.error.is_none() => {
                    reporter.lock().answered(&answer);
                    return Ok(answer);
                }
                Err(trouble) if is_whole => return Err(trouble.to_string()),
                Ok(_) | Err(_) => {}
            }
        }
    }

    async fn gather(
        self: &Arc<Self>,
        control: &Control,
        reporter: Arc<Mutex<Reporter>>,
    ) -> Result<(v1::HeartbeatRequest, Option<v1::HeartbeatChangesRequest>), String> {
        // Before anything is gathered: what follows was not said earlier.
        let echo = *control.echo.lock();
        let echo_ms_ago = echo.map_or(0, |e| u64::try_from(e.came.elapsed().as_millis()).unwrap_or(0));
        let store = self.clone();
        let collected = tokio::task::spawn_blocking(move || {
            let reported = reporter.lock().next(&store);
            (stats::collect(&store, &reported), reported)
        });
        let (stats, Reported { number, replicas, changes, left_out, stores_revision, .. }) =
            collected.await.map_err(|e| e.to_string())?;
        let seen = *self.home.authority.lock();
        let request = v1::HeartbeatRequest {
            cluster_id: self.names.cluster_id.clone(),
            store_id: self.names.store_id,
            uuid: self.names.uuid.clone(),
            stats: Some(stats),
            replicas,
            stopping: self.lifecycle.is_stopping(),
            address: self.names.address.clone(),
            echo_lease: echo.map_or(0, |e| e.lease),
            echo_ms: echo.map_or(0, |e| e.owner_ms),
            echo_ms_ago,
            seen_incarnation: seen.incarnation,
            seen_control_lease: seen.control_lease,
            clock_ms: self.clock.now_ms(),
            number,
            stores_revision,
            partitions_left_out: left_out.partitions,
            replicas_left_out: left_out.replicas,
            left_out_id_max: left_out.id_max,
            to_worker: control.is_worker,
            log_mark: self.host.log_mark().filter(|_| control.has_checked_log_mark.load(Ordering::Relaxed)),
            trust_version: self.guard.verifier().version(),
            ..Default::default()
        };
        Ok((request, changes))
    }

    /// One heartbeat; true when control does not know this store and wants it to register.
    async fn beat(
        self: &Arc<Self>,
        control: &Control,
        reporter: &Arc<Mutex<Reporter>>,
    ) -> Result<bool, String> {
        self.workers.beat_now.notify_waiters();
        reporter.lock().leave_out(self.workers.of_others());
        let answer = self.tell(control, reporter).await?;
        self.addresses.learn(&answer.stores);
        if let Some(own) = answer.stores.iter().find(|s| s.store_id == self.names.store_id)
            && let Err(error) = refuse_removed(own, &self.names.uuid, &self.home.dir)
        {
            self.fail(error);
        }
        if let Some(error) = answer.error {
            return self.heartbeat_refused(error);
        }
        control.has_checked_log_mark.store(self.host.check_log_mark(answer.log_mark), Ordering::Relaxed);
        if let Some(trust) = &answer.trust {
            self.guard.learn(trust);
        }
        self.learn_level(&answer).await;
        // An owner that lost its lease meanwhile is no authority, and no problem of ours either.
        let admitted = self
            .admit(AuthoritySeen { incarnation: answer.incarnation, control_lease: answer.control_lease })
            .await;
        if admitted.is_ok() {
            self.workers.learn(&answer);
        }
        if reporter.lock().leave_out(self.workers.of_others()) {
            self.lifecycle.beat_now.notify_one();
        }
        Ok(false)
    }

    fn heartbeat_refused(&self, error: v1::Error) -> Result<bool, String> {
        match error.code() {
            ErrorCode::NotFound | ErrorCode::StoreMismatch => Ok(true),
            ErrorCode::Fenced | ErrorCode::ClusterMismatch => {
                let (cluster_id, store_id) = (self.names.cluster_id.clone(), self.names.store_id);
                let ours = v1::RegisterStoreRequest { cluster_id, store_id, ..Default::default() };
                if let Some(refusal) = refusal(&error, &ours, "", &self.home.dir) {
                    self.fail(refusal);
                }
                Err(error.message)
            }
            _ => Err(error.message),
        }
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
