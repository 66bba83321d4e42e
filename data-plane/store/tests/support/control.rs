//! A cluster control without a plan.

use super::PATIENCE;
use futures::stream;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use undb_proto::v1;
use undb_proto::v1::control_server::{Control, ControlServer};
use undb_runtime::{Shutdown, rpc};

#[derive(Default)]
pub struct State {
    pub stores: BTreeMap<u64, v1::StoreRecord>,
    /// The last of each store, with all its replicas.
    pub heartbeats: BTreeMap<u64, v1::HeartbeatRequest>,
    /// The last of each store as it came, if it had only changes.
    pub changes: BTreeMap<u64, v1::HeartbeatChangesRequest>,
    /// It answers nobody. Those who wait for heartbeats still hear each attempt.
    pub is_away: bool,
    pub lease: u64,
    /// Registrations of copies: the store that they were made of is still heard from elsewhere.
    pub refused: usize,
    /// What its answers carry.
    pub trust: Option<v1::Trust>,
    /// All that heartbeats have told.
    pub refusals: Vec<v1::AuditEntry>,
    pub purged_tables: Vec<u64>,
    /// The last mark that each store has reported, if this is set.
    pub log_marks: Option<BTreeMap<u64, v1::LogMark>>,
}

impl State {
    /// The store that leads a shard; of several that say so the one of the highest term, and only when
    /// nobody knows a higher one.
    pub fn leader(&self, shard: u64) -> Option<u64> {
        let reports =
            self.heartbeats.iter().flat_map(|(store, h)| h.replicas.iter().map(move |r| (store, r)));
        let ours = reports.filter(|(_, r)| r.shard.as_ref().is_some_and(|s| s.shard_id == shard));
        let newest = ours.clone().map(|(_, r)| r.term).max()?;
        ours.filter(|(_, r)| r.is_leader && r.term == newest).map(|(store, _)| *store).next()
    }

    pub fn report(&self, store: u64, shard: u64) -> Option<&v1::ReplicaReport> {
        let replicas = &self.heartbeats.get(&store)?.replicas;
        replicas.iter().find(|r| r.shard.as_ref().is_some_and(|s| s.shard_id == shard))
    }
}

pub struct FakeControl {
    pub address: String,
    pub state: Mutex<State>,
    changed: watch::Sender<u64>,
}

impl FakeControl {
    pub async fn start() -> Arc<FakeControl> {
        let unused = undb_runtime::listen::unused_address().expect("a free port").to_string();
        let listener = rpc::bind(&unused, "listen").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let state = Mutex::new(State { lease: 1, ..State::default() });
        let control = Arc::new(FakeControl { address, state, changed: watch::channel(0).0 });
        let service =
            ControlServer::new(Service(control.clone())).max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
        let shutdown = Shutdown::new(Duration::from_secs(1));
        tokio::spawn(rpc::serve(listener, rpc::Routes::new(service), shutdown));
        control
    }

    /// Waits for the next heartbeat of any store.
    pub async fn next_heartbeat(&self) {
        let mut changed = self.changed.subscribe();
        tokio::time::timeout(PATIENCE, changed.changed()).await.expect("heartbeats go on").expect("alive");
    }

    /// Waits until `found` finds something.
    pub async fn wait<T>(&self, what: &str, found: impl Fn(&State) -> Option<T>) -> T {
        let mut changed = self.changed.subscribe();
        let waiting = async {
            loop {
                if let Some(it) = found(&self.state.lock()) {
                    return it;
                }
                changed.changed().await.expect("alive");
            }
        };
        match tokio::time::timeout(PATIENCE, waiting).await {
            Ok(it) => it,
            Err(_) => panic!("waited in vain for {what}: {:?}", self.state.lock().heartbeats),
        }
    }

    /// What was reported before does not count any more.
    pub fn forget(&self, store: u64) {
        self.state.lock().heartbeats.remove(&store);
    }

    pub fn address_of(&self, store: u64) -> Option<String> {
        self.state.lock().stores.get(&store).map(|s| s.address.clone())
    }
}

struct Service(Arc<FakeControl>);

impl Service {
    fn require_there(&self) -> Result<(), Status> {
        if !self.0.state.lock().is_away {
            return Ok(());
        }
        self.0.changed.send_modify(|n| *n += 1);
        Err(Status::unavailable("away"))
    }

    fn take(&self, state: &mut State, whole: v1::HeartbeatRequest) -> v1::HeartbeatResponse {
        let kept_number = whole.number;
        state.refusals.extend(whole.refusals.clone());
        let log_mark = state.log_marks.as_mut().and_then(|marks| {
            marks.extend(whole.log_mark.map(|mark| (whole.store_id, mark)));
            marks.get(&whole.store_id).copied()
        });
        // A starting store asks for the level before it opens its replicas.
        if whole.partitions_left_out != u64::MAX {
            state.heartbeats.insert(whole.store_id, whole);
        }
        self.0.changed.send_modify(|n| *n += 1);
        let (control_lease, stores) = (state.lease, state.stores.values().cloned().collect());
        let level = undb_types::LEVEL;
        v1::HeartbeatResponse {
            control_lease,
            stores,
            incarnation: 1,
            kept_number,
            log_mark,
            level,
            level_coming: level,
            trust: state.trust.clone(),
            ..Default::default()
        }
    }
}

fn shard_id(report: &v1::ReplicaReport) -> u64 {
    report.shard.as_ref().expect("a shard").shard_id
}

#[tonic::async_trait]
impl Control for Service {
    /// Answers from the reports of the leaders.
    async fn locate_key(
        &self,
        request: Request<v1::LocateKeyRequest>,
    ) -> Result<Response<v1::LocateKeyResponse>, Status> {
        self.require_there()?;
        let (request, state) = (request.into_inner(), self.0.state.lock());
        let is_purged = state.purged_tables.contains(&request.table_id);
        let reports = state.heartbeats.values().flat_map(|heartbeat| &heartbeat.replicas);
        let shards = reports.filter(|report| report.is_leader).flat_map(|report| &report.shard);
        let has_key = |shard: &&v1::Shard| {
            let range = undb_types::KeyRange::from(shard.range.clone().unwrap_or_default());
            !is_purged && shard.table_id == request.table_id && range.contains(&request.key)
        };
        let shard =
            shards.filter(has_key).max_by_key(|shard| shard.epoch.map(|epoch| epoch.version)).cloned();
        Ok(Response::new(v1::LocateKeyResponse { shard, is_purged, ..Default::default() }))
    }

    async fn recall_store(
        &self,
        request: Request<v1::RecallStoreRequest>,
    ) -> Result<Response<v1::RecallStoreResponse>, Status> {
        self.require_there()?;
        let state = self.0.state.lock();
        let store = state.stores.values().find(|store| store.uuid == request.get_ref().uuid);
        let log_mark = store.and_then(|store| state.log_marks.as_ref()?.get(&store.store_id).copied());
        Ok(Response::new(v1::RecallStoreResponse { log_mark, ..Default::default() }))
    }

    async fn report_intercepted(
        &self,
        _: Request<v1::InterceptedReport>,
    ) -> Result<Response<v1::Empty>, Status> {
        Err(Status::unimplemented("only routers call it"))
    }

    async fn register(
        &self,
        request: Request<v1::RegisterStoreRequest>,
    ) -> Result<Response<v1::RegisterStoreResponse>, Status> {
        self.require_there()?;
        let request = request.into_inner();
        if !request.cluster_id.is_empty() && request.cluster_id != "test" {
            let error = Some(undb_proto::wire_error(v1::ErrorCode::ClusterMismatch, "another cluster"));
            let answer = v1::RegisterStoreResponse { error, cluster_id: "test".into(), ..Default::default() };
            return Ok(Response::new(answer));
        }
        let mut state = self.0.state.lock();
        let known = state.stores.values().find(|s| s.uuid == request.uuid).map(|s| s.store_id);
        let store_id = known.unwrap_or(state.stores.len() as u64 + 1);
        let is_elsewhere = state.stores.get(&store_id).is_some_and(|s| s.address != request.address);
        if is_elsewhere && state.heartbeats.contains_key(&store_id) {
            state.refused += 1;
            let error = Some(undb_proto::wire_error(v1::ErrorCode::Unavailable, "a copy"));
            return Ok(Response::new(v1::RegisterStoreResponse { error, ..Default::default() }));
        }
        let revision = state.stores.get(&store_id).map_or(1, |s| s.revision + 1);
        let record = v1::StoreRecord {
            store_id,
            uuid: request.uuid,
            address: request.address,
            zone: request.zone,
            store_cluster: request.store_cluster,
            state: v1::StoreState::StoreUp as i32,
            revision,
            ..Default::default()
        };
        state.stores.insert(store_id, record.clone());
        let cluster_id = "test".into();
        let store = Some(record);
        Ok(Response::new(v1::RegisterStoreResponse {
            cluster_id,
            incarnation: 1,
            store,
            ..Default::default()
        }))
    }

    async fn heartbeat(
        &self,
        request: Request<v1::HeartbeatRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        self.require_there()?;
        let (request, mut state) = (request.into_inner(), self.0.state.lock());
        state.changes.remove(&request.store_id);
        Ok(Response::new(self.take(&mut state, request)))
    }

    async fn list_reports(
        &self,
        _: Request<v1::ListReportsRequest>,
    ) -> Result<Response<v1::ListReportsResponse>, Status> {
        Err(Status::unimplemented("no store asks"))
    }

    async fn heartbeat_changes(
        &self,
        request: Request<v1::HeartbeatChangesRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        self.require_there()?;
        let (changes, mut state) = (request.into_inner(), self.0.state.lock());
        let mut whole = changes.heartbeat.clone().expect("a heartbeat");
        let Some(before) = state.heartbeats.get(&whole.store_id).filter(|h| h.number == changes.since_number)
        else {
            let error = Some(undb_proto::wire_error(v1::ErrorCode::Conflict, "send a whole one"));
            return Ok(Response::new(v1::HeartbeatResponse { error, ..Default::default() }));
        };
        let mut replicas: BTreeMap<u64, _> =
            before.replicas.iter().map(|r| (shard_id(r), r.clone())).collect();
        replicas.retain(|shard, _| !changes.gone_shard_ids.contains(shard));
        for peer in replicas.values_mut().flat_map(|r| &mut r.peers) {
            peer.last_ack_ms_ago =
                changes.pair_ms_ago.get(&peer.asleep_on_store_id).copied().unwrap_or(u64::MAX);
        }
        replicas.extend(whole.replicas.drain(..).map(|r| (shard_id(&r), r)));
        whole.replicas = replicas.into_values().collect();
        state.changes.insert(whole.store_id, changes);
        Ok(Response::new(self.take(&mut state, whole)))
    }

    type WatchLeadersStream = Pin<Box<dyn futures::Stream<Item = Result<v1::LeadersEvent, Status>> + Send>>;

    async fn watch_leaders(
        &self,
        _request: Request<v1::Empty>,
    ) -> Result<Response<Self::WatchLeadersStream>, Status> {
        Ok(Response::new(Box::pin(stream::empty())))
    }
}
