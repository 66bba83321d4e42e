//! Speaking to cluster control: register once, then a heartbeat a second, and one soon after a replica has
//! begun to lead. When control is away the store keeps serving with the addresses it last heard.

use super::reporter::{Reported, Reporter};
use super::stats::StatsCollector;
use crate::cluster::addresses::Addresses;
use crate::cluster::authority::AuthorityCheck;
use crate::cluster::client::{Control, refusal, refuse_removed, registration};
use crate::cluster::workers::Workers;
use crate::common::config::Config;
use crate::common::error::StoreError;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::common::rules::SafetyRules;
use crate::directory::{AuthoritySeen, Identity};
use crate::replica::registry::ReplicaRegistry;
use crate::storage::home::Home;
use crate::storage::level::LevelTracker;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use undb_guard::Guard;
use undb_proto::v1::{self, ErrorCode};
use undb_raft::Host;
use undb_runtime::{Clock, Shutdown};

/// Sends heartbeats to cluster control and its workers, and applies their responses.
pub struct HeartbeatSender {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub clock: Clock,
    pub lifecycle: Arc<Lifecycle>,
    pub home: Arc<Home>,
    pub host: Host,
    pub addresses: Arc<Addresses>,
    pub workers: Arc<Workers>,
    pub guard: Arc<Guard>,
    pub rules: Arc<SafetyRules>,
    pub replicas: Arc<ReplicaRegistry>,
    pub authority: Arc<AuthorityCheck>,
    pub level_tracker: Arc<LevelTracker>,
    pub stats: Arc<StatsCollector>,
}

impl HeartbeatSender {
    /// Heartbeats until the rpc server ends; registers first, and again when control asks for it.
    pub async fn heartbeats(self: Arc<Self>, control: Arc<Control>, identity: Identity, ended: Shutdown) {
        let reporter = Arc::new(Mutex::new(Reporter::new(&self.replicas)));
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
        let empty = self.replicas.by_shard.read().is_empty();
        let seen = *self.home.authority.lock();
        let request = registration(identity, &self.config, &self.names.address, empty, seen);
        let answer = control.register(request.clone()).await.map_err(|e| e.to_string())?;
        match &answer.error {
            None => {
                let store = answer.store.unwrap_or_default();
                if let Err(error) = refuse_removed(&store, &self.names.uuid, &self.home.dir) {
                    self.lifecycle.fail(error);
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
                    self.lifecycle.fail(fatal);
                }
                Err(error.message.clone())
            }
        }
    }

    /// Writes down where control has let this store in, if an older build has not.
    async fn note_address(self: &Arc<Self>) {
        let sender = self.clone();
        let noted = tokio::task::spawn_blocking(move || {
            let (who, mut directory) = (&sender.names, sender.home.directory.lock());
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
    async fn tell(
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
            let stops = if control.is_worker { Vec::new() } else { self.rules.stops.lock().take() };
            request.intercepted = stops.clone();
            let answered = control.heartbeat(request, changes).await;
            if !answered.as_ref().is_ok_and(|answer| answer.error.is_none()) {
                self.guard.put_back(refusals);
                self.rules.stops.lock().put_back(stops);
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
        let sender = self.clone();
        let collected = tokio::task::spawn_blocking(move || {
            let reported = reporter.lock().next(&sender.replicas, &sender.host);
            (sender.stats.store_stats(&reported), reported)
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
            unreachable_store_ids: self.host.unreachable_stores(),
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
            self.lifecycle.fail(error);
        }
        if let Some(error) = answer.error {
            return self.heartbeat_refused(error);
        }
        control.has_checked_log_mark.store(self.host.check_log_mark(answer.log_mark), Ordering::Relaxed);
        if let Some(trust) = &answer.trust {
            self.guard.learn(trust);
        }
        self.level_tracker.learn_level(&answer).await;
        // An owner that lost its lease meanwhile is no authority, and no problem of ours either.
        let admitted = self
            .authority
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
                    self.lifecycle.fail(refusal);
                }
                Err(error.message)
            }
            _ => Err(error.message),
        }
    }

    /// A loop of heartbeats for each worker, so that one which is away delays no other.
    pub async fn beat_to_workers(self: Arc<Self>, control: Arc<Control>, ended: Shutdown) {
        let mut others = self.workers.others.subscribe();
        loop {
            let mut loops = JoinSet::new();
            for (address, partitions) in others.borrow_and_update().clone() {
                match control.of_worker(&address) {
                    // Detached: no, it ends with the set.
                    Ok(worker) => drop(loops.spawn(self.clone().beat_to(worker, partitions))),
                    Err(error) => tracing::warn!(address, %error, "cannot reach a cluster control worker"),
                }
            }
            let has_ended = tokio::select! {
                _ = others.changed() => false,
                () = ended.begun() => true,
            };
            loops.shutdown().await;
            if has_ended {
                return;
            }
        }
    }

    async fn beat_to(self: Arc<Self>, worker: Control, partitions: u64) {
        let reporter = Arc::new(Mutex::new(Reporter::new(&self.replicas)));
        reporter.lock().leave_out(!partitions);
        // Longer than the holder's, whose beat is followed while it has one.
        let pause = Duration::from_millis(self.config.heartbeat_ms + self.config.heartbeat_ms / 8);
        while !self.lifecycle.closing.is_cancelled() {
            let due = self.workers.beat_now.notified();
            if let Err(problem) = self.tell(&worker, &reporter).await {
                tracing::debug!(problem, "worker of cluster control not told");
            }
            let _by_the_clock = tokio::time::timeout(pause, due).await;
        }
    }
}
