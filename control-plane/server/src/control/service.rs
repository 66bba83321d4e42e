//! What stores and routing call.

use super::registration::seen_by;
use super::shared::Control;
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use undb_proto::v1::{self, ErrorCode, StoreState};
use undb_proto::wire_error;

const EVENTS_QUEUED_MAX: usize = 16;

impl Control {
    async fn answer_heartbeat(&self, request: v1::HeartbeatRequest) -> v1::HeartbeatResponse {
        let taken = match self.wrong_cluster(&request.cluster_id) {
            Some(error) => Err(error),
            None => {
                self.outgrow(seen_by(&request)).await;
                self.take_heartbeat(request)
            }
        };
        metrics::counter!("undb_control_heartbeats_total").increment(1);
        taken.unwrap_or_else(|error| v1::HeartbeatResponse {
            owner_address: self.owner_address(),
            error: Some(error),
            ..Default::default()
        })
    }

    fn take_heartbeat(&self, request: v1::HeartbeatRequest) -> Result<v1::HeartbeatResponse, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let state = self.0.meta.state();
        let known = state.store(request.store_id).filter(|s| s.uuid == request.uuid);
        let Some(record) = known else {
            let message = format!("store {} with this uuid is not known; register it", request.store_id);
            return Err(wire_error(ErrorCode::StoreMismatch, message));
        };
        if record.state() == StoreState::StoreRemoved {
            let message = format!("store {} is removed for ever; end it", request.store_id);
            return Err(wire_error(ErrorCode::Fenced, message));
        }
        if !request.address.is_empty() && record.address != request.address {
            let message = format!("store {} has moved; register it", request.store_id);
            return Err(wire_error(ErrorCode::StoreMismatch, message));
        }
        let (now_ms, kept_number) = (self.monotonic_ms(), request.number);
        self.0.reports.heartbeat(request, now_ms);
        let part = |s: &&v1::StoreRecord| s.state() != StoreState::StoreRemoved;
        Ok(v1::HeartbeatResponse {
            control_lease: epoch,
            now_ms,
            stores: state.stores().filter(part).cloned().collect(),
            incarnation: state.cluster().incarnation,
            kept_number,
            level: state.cluster().level,
            level_coming: state.cluster().level_coming,
            ..Default::default()
        })
    }

    fn owner_address(&self) -> String {
        self.owned().err().map(|(_, address)| address).unwrap_or_default()
    }

    /// Sends all leaders, then those that change, until the lease or the watcher is gone.
    async fn feed_leaders(self, events: mpsc::Sender<Result<v1::LeadersEvent, Status>>) {
        let mut leaders = self.0.reports.leaders();
        let mut epochs = self.0.lease.epochs();
        let mut sent: BTreeMap<u64, v1::LeaderInfo> = BTreeMap::new();
        let mut first = true;
        loop {
            // Stores speak to the holder of the lease only. Anybody else would hear of no new leader.
            if let Err((error, owner_address)) = self.owned() {
                let event = v1::LeadersEvent { error: Some(error), owner_address, ..Default::default() };
                let _gone = events.send(Ok(event)).await;
                return;
            }
            let now = leaders.borrow_and_update().clone();
            let due: Vec<v1::LeaderInfo> =
                now.values().filter(|l| sent.get(&l.shard_id) != Some(l)).copied().collect();
            if first || !due.is_empty() {
                first = false;
                sent.extend(due.iter().map(|l| (l.shard_id, *l)));
                let event = v1::LeadersEvent { leaders: due, ..Default::default() };
                if events.send(Ok(event)).await.is_err() {
                    return;
                }
            }
            tokio::select! {
                changed = leaders.changed() => if changed.is_err() { return },
                _ = epochs.changed() => {}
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
        let answer = self.answer_heartbeat(request.into_inner()).await;
        if answer.error.is_none() {
            self.0.reports.stirred.notify_one();
        }
        Ok(Response::new(answer))
    }

    async fn heartbeat_changes(
        &self,
        request: Request<v1::HeartbeatChangesRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        let changes = request.into_inner();
        let has_news = !changes.gone_shard_ids.is_empty()
            || changes.heartbeat.as_ref().is_some_and(|h| h.stopping || !h.replicas.is_empty());
        let Some(whole) = self.0.reports.whole(changes) else {
            let error =
                wire_error(ErrorCode::Conflict, "the heartbeat before is not known here; send a whole one");
            return Ok(Response::new(v1::HeartbeatResponse { error: Some(error), ..Default::default() }));
        };
        let answer = self.answer_heartbeat(whole).await;
        // A plan looks at every shard. Where nothing happens it is made by the clock, not for each idle store.
        if has_news && answer.error.is_none() {
            self.0.reports.stirred.notify_one();
        }
        Ok(Response::new(answer))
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
