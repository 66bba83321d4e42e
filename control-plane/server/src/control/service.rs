//! What stores and routing call.

use super::registration::seen_by;
use super::shared::{Control, again};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use undb_meta::IdMap;
use undb_meta::plan::is_stale;
use undb_proto::v1::{self, ErrorCode, StoreState};
use undb_proto::wire_error;
use undb_types::KeyRange;

const EVENTS_QUEUED_MAX: usize = 16;
/// Of one event.
const LEADERS_MAX: usize = 10_000;

impl Control {
    /// The answer, still without the number that is kept; or why the heartbeat is not taken.
    async fn admit(&self, request: &v1::HeartbeatRequest) -> Result<v1::HeartbeatResponse, v1::Error> {
        metrics::counter!("undb_control_heartbeats_total").increment(1);
        self.wrong_cluster(&request.cluster_id).map_or(Ok(()), Err)?;
        let seen = seen_by(request);
        self.outgrow(seen).await;
        let epoch = match self.duty().filter(|_| request.to_worker) {
            Some(duty) => duty.lease,
            None if request.to_worker => self.owned().map_err(|(error, _)| error)?,
            None => self.owned_or_redirect(request.store_id)?,
        };
        let state = self.0.meta.state();
        // Refused, so that a whole one follows and names that id again.
        if state.is_older_than(&seen) {
            return Err(again("this store has seen newer metadata than cluster control has"));
        }
        let known = state.store(request.store_id).filter(|s| s.uuid == request.uuid);
        let Some(record) = known else {
            let message =
                format!("store {} with this uuid is not known; it must register first", request.store_id);
            return Err(wire_error(ErrorCode::StoreMismatch, message));
        };
        if record.state() == StoreState::StoreRemoved {
            let message = format!("store {} was permanently removed; stop its process", request.store_id);
            return Err(wire_error(ErrorCode::Fenced, message));
        }
        if !request.address.is_empty() && record.address != request.address {
            let message =
                format!("store {} has changed its address; it must register again", request.store_id);
            return Err(wire_error(ErrorCode::StoreMismatch, message));
        }
        let stale = request.replicas.iter().filter(|report| is_stale(&state, report)).count();
        metrics::counter!("undb_control_stale_reports_total").increment(stale as u64);
        let mut answer = v1::HeartbeatResponse {
            control_lease: epoch,
            now_ms: self.monotonic_ms(),
            incarnation: state.cluster().incarnation,
            level: state.cluster().level,
            level_coming: state.cluster().level_coming,
            keeps_pairs: true,
            ..Default::default()
        };
        if !request.refusals.is_empty() {
            self.0.callers.audit.tell(&format!("store {}", request.store_id), &request.refusals);
        }
        if !request.intercepted.is_empty() {
            self.note_reported(&format!("store {}: ", request.store_id), &request.intercepted);
        }
        if !request.to_worker {
            answer.log_mark = self.0.log_marks.update(&state, record, request.log_mark);
            answer.trust = state.trust(request.trust_version);
            (answer.stores, answer.stores_revision) = state.stores_since(request.stores_revision);
            answer.other_workers = state.other_workers().cloned().collect();
            answer.partition_epochs = state.workers().partition_epochs.clone();
        }
        Ok(answer)
    }

    fn refused_heartbeat(&self, error: v1::Error) -> v1::HeartbeatResponse {
        v1::HeartbeatResponse {
            owner_address: self.owner_address(),
            error: Some(error),
            ..Default::default()
        }
    }

    /// Returns the shard that has a key, or `None` if its table has been purged.
    fn shard_of_key(&self, request: &v1::LocateKeyRequest) -> Result<Option<v1::Shard>, v1::Error> {
        self.wrong_cluster(&request.cluster_id).map_or(Ok(()), Err)?;
        self.owned().map_err(|(error, _)| error)?;
        let state = self.0.meta.state();
        if state.table(request.table_id).map_or(state.is_purged(request.shard_id), |table| table.purging) {
            return Ok(None);
        }
        let has_key = |shard: &&v1::Shard| {
            let range = KeyRange::from(shard.range.clone().unwrap_or_default());
            shard.table_id == request.table_id && range.contains(&request.key)
        };
        let named = state.shard(request.shard_id).and_then(|record| record.shard.as_ref()).filter(has_key);
        let any =
            || state.table_shards(request.table_id).into_iter().flat_map(|one| &one.shard).find(has_key);
        let unknown = || again("metadata does not know the shard that has this key");
        named.or_else(any).cloned().map(Some).ok_or_else(unknown)
    }

    fn owner_address(&self) -> String {
        self.owned().err().map(|(_, address)| address).unwrap_or_default()
    }

    /// Sends all leaders, then those that change, until the lease or the watcher is gone.
    async fn feed_leaders(self, events: mpsc::Sender<Result<v1::LeadersEvent, Status>>) {
        let mut leaders = self.0.reports.follow_leaders();
        let mut seen = self.0.meta.seen();
        let mut epochs = self.0.lease.epochs();
        let mut sent: Option<IdMap<v1::LeaderInfo>> = None;
        loop {
            // Stores speak to the holder of the lease and to workers only. Anybody else would hear of no new leader.
            if let (None, Err((error, owner_address))) = (self.duty(), self.owned()) {
                let event = v1::LeadersEvent { error: Some(error), owner_address, ..Default::default() };
                let _gone = events.send(Ok(event)).await;
                return;
            }
            leaders.borrow_and_update();
            let (now, is_first) = (self.0.reports.leaders(), sent.is_none());
            let changed = now.changed_since(&sent.replace(now.clone()).unwrap_or_default());
            for ids in changed.chunks(LEADERS_MAX).chain(is_first.then_some(&[][..])) {
                let leaders = ids.iter().filter_map(|id| now.get(id).copied()).collect();
                if events.send(Ok(v1::LeadersEvent { leaders, ..Default::default() })).await.is_err() {
                    return;
                }
            }
            tokio::select! {
                changed = leaders.changed() => if changed.is_err() { return },
                _ = epochs.changed() => {}
                _ = seen.changed() => {}
                () = self.0.tasks.shutdown().begun() => return,
                () = events.closed() => return,
            }
        }
    }
}

#[tonic::async_trait]
impl v1::control_server::Control for Control {
    async fn register(
        &self,
        request: Request<v1::RegisterStoreRequest>,
    ) -> Result<Response<v1::RegisterStoreResponse>, Status> {
        let request = request.into_inner();
        let registered = match self.wrong_cluster(&request.cluster_id) {
            Some(error) => Err(error),
            None => self.register_store(request).await,
        };
        let state = self.0.meta.state();
        let response = match registered {
            Ok(store) => v1::RegisterStoreResponse {
                store: Some(store),
                cluster_id: state.cluster().cluster_id.clone(),
                incarnation: state.cluster().incarnation,
                ..Default::default()
            },
            Err(error) => v1::RegisterStoreResponse {
                owner_address: self.owner_address(),
                error: Some(error),
                ..Default::default()
            },
        };
        Ok(Response::new(response))
    }

    async fn heartbeat(
        &self,
        request: Request<v1::HeartbeatRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        let request = request.into_inner();
        let mut answer = match self.admit(&request).await {
            Ok(answer) => answer,
            Err(error) => return Ok(Response::new(self.refused_heartbeat(error))),
        };
        // One for other partitions is answered all the same: so the store learns whose they are.
        let number = request.number;
        if self.0.reports.heartbeat(request, answer.now_ms) {
            answer.kept_number = number;
            self.0.reports.stirred.notify_one();
        }
        Ok(Response::new(answer))
    }

    async fn heartbeat_changes(
        &self,
        request: Request<v1::HeartbeatChangesRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        let changes = request.into_inner();
        let Some(request) = &changes.heartbeat else {
            return Err(Status::invalid_argument("the heartbeat is missing"));
        };
        let has_news = !changes.gone_shard_ids.is_empty() || request.stopping || !request.replicas.is_empty();
        let answer = match self.admit(request).await {
            Ok(answer) => v1::HeartbeatResponse { kept_number: request.number, ..answer },
            Err(error) => return Ok(Response::new(self.refused_heartbeat(error))),
        };
        if !self.0.reports.changes(changes, answer.now_ms) {
            let error = wire_error(
                ErrorCode::Conflict,
                "the previous heartbeat is not known here; send a full heartbeat",
            );
            return Ok(Response::new(self.refused_heartbeat(error)));
        }
        // A plan looks at every store. Where nothing happens it is made by the clock, not for each idle one.
        if has_news {
            self.0.reports.stirred.notify_one();
        }
        Ok(Response::new(answer))
    }

    async fn list_reports(
        &self,
        request: Request<v1::ListReportsRequest>,
    ) -> Result<Response<v1::ListReportsResponse>, Status> {
        let request = request.into_inner();
        let answer = self.0.reports.read(|seen| match seen.partitions() == request.partitions {
            true => self.0.gather.told.lock().tell(seen, request.since_number),
            false => {
                let error = Some(again("this worker owns different partitions"));
                v1::ListReportsResponse { error, ..Default::default() }
            }
        });
        let intercepted = self.0.stopped.lock().entries(self.monotonic_ms());
        Ok(Response::new(v1::ListReportsResponse { intercepted, ..answer }))
    }

    async fn report_intercepted(
        &self,
        request: Request<v1::InterceptedReport>,
    ) -> Result<Response<v1::Empty>, Status> {
        self.owned().map_err(|(error, _)| Status::unavailable(error.message))?;
        self.note_reported("", &request.get_ref().intercepted);
        Ok(Response::new(v1::Empty {}))
    }

    async fn locate_key(
        &self,
        request: Request<v1::LocateKeyRequest>,
    ) -> Result<Response<v1::LocateKeyResponse>, Status> {
        Ok(Response::new(match self.shard_of_key(request.get_ref()) {
            Ok(shard) => v1::LocateKeyResponse { is_purged: shard.is_none(), shard, ..Default::default() },
            Err(error) => v1::LocateKeyResponse {
                error: Some(error),
                owner_address: self.owner_address(),
                ..Default::default()
            },
        }))
    }

    async fn recall_store(
        &self,
        request: Request<v1::RecallStoreRequest>,
    ) -> Result<Response<v1::RecallStoreResponse>, Status> {
        Ok(Response::new(self.recall(request.get_ref())))
    }

    type WatchLeadersStream = ReceiverStream<Result<v1::LeadersEvent, Status>>;

    async fn watch_leaders(
        &self,
        _request: Request<v1::Empty>,
    ) -> Result<Response<Self::WatchLeadersStream>, Status> {
        let (events, receiver) = mpsc::channel(EVENTS_QUEUED_MAX);
        self.0.tasks.spawn("control-leaders", self.clone().feed_leaders(events));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}
