//! A store that passes the steps of transactions on to a real one, and can stop them on their way.

use crate::support::{Caller, Cluster};
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::kv_server::{Kv, KvServer};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::{Shutdown, rpc};

/// A point of the protocol, as the participant behind the gate sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    BeforePrepare,
    AfterPrepare,
    BeforeFinish,
    AfterFinish,
}

#[derive(Clone)]
pub struct Gate {
    /// The participant, as a client must name it so that its steps pass this gate.
    pub shard: v1::Shard,
    store_id: u64,
    caller: Caller,
    closed_at: watch::Sender<Option<Point>>,
    has_stopped: watch::Sender<bool>,
    refuses_finishes: watch::Sender<bool>,
    prepares: Arc<Mutex<Vec<(v1::Header, v1::StepRequest)>>>,
}

impl Gate {
    /// Starts a gate in front of a shard with one replica, and waits until every store knows its address.
    pub async fn start(cluster: &Cluster, participant: &v1::Shard, closed_at: Point) -> Self {
        let unused = undb_runtime::listen::unused_address().expect("a free port").to_string();
        let listener = rpc::bind(&unused, "listen").await.expect("a free port");
        let store_id = cluster.nodes.len() as u64 + 1;
        let gate = Self {
            shard: v1::Shard {
                replicas: vec![v1::Replica { store_id, ..participant.replicas[0] }],
                ..participant.clone()
            },
            store_id: participant.replicas[0].store_id,
            caller: Caller::new(cluster.control.clone(), participant.clone()),
            closed_at: watch::channel(Some(closed_at)).0,
            has_stopped: watch::channel(false).0,
            refuses_finishes: watch::channel(false).0,
            prepares: Arc::default(),
        };
        let service = KvServer::new(gate.clone()).max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
        tokio::spawn(rpc::serve(listener, rpc::Routes::new(service), Shutdown::new(Duration::from_secs(1))));
        let record = v1::StoreRecord { store_id, address: unused, revision: 1, ..Default::default() };
        let before = {
            let mut state = cluster.control.state.lock();
            state.stores.insert(store_id, record);
            state.heartbeats.clone()
        };
        let all_know = |state: &crate::support::control::State| {
            before.iter().all(|(id, beat)| state.heartbeats[id].number > beat.number + 1).then_some(())
        };
        cluster.control.wait("the gate's address", all_know).await;
        gate
    }

    /// Waits until a step has been stopped.
    pub async fn reached(&self) {
        let mut has_stopped = self.has_stopped.subscribe();
        let stopped = tokio::time::timeout(crate::support::PATIENCE, has_stopped.wait_for(|is| *is)).await;
        stopped.expect("a step reaches the gate").expect("the gate exists");
    }

    pub fn open(&self) {
        self.closed_at.send_replace(None);
    }

    /// Answers every Finish as a leader does that has lost its quorum.
    pub fn refuse_finishes(&self) {
        self.refuses_finishes.send_replace(true);
    }

    /// Delivers every Prepare again.
    pub async fn repeat_prepares(&self) {
        let prepares = self.prepares.lock().clone();
        for (header, step) in prepares {
            let answer = self.caller.attempt(self.store_id, header, Op::Step(step)).await;
            answer.expect("an answer").expect("the late copy is accepted");
        }
    }

    async fn pass(&self, point: Point) {
        if *self.closed_at.borrow() == Some(point) {
            self.has_stopped.send_replace(true);
            self.closed_at.subscribe().wait_for(Option::is_none).await.expect("the gate exists");
        }
    }

    async fn forward(&self, request: v1::KvRequest) -> Result<Answer, v1::Error> {
        let (Some(header), Some(Op::Step(step))) = (request.header, request.op) else {
            return Err(wire_error(ErrorCode::ShardNotFound, "the gate serves no clients"));
        };
        if step.parts.is_empty() && *self.refuses_finishes.borrow() {
            return Err(wire_error(ErrorCode::ServerBusy, "the leader is waiting for a quorum"));
        }
        let header = v1::Header { store_id: self.store_id, ..header };
        let (before, after) = if step.parts.is_empty() {
            (Point::BeforeFinish, Point::AfterFinish)
        } else {
            self.prepares.lock().push((header.clone(), step.clone()));
            (Point::BeforePrepare, Point::AfterPrepare)
        };
        self.pass(before).await;
        let answer = self.caller.attempt(self.store_id, header, Op::Step(step)).await;
        self.pass(after).await;
        answer.unwrap_or_else(|| Err(wire_error(ErrorCode::Unavailable, "the participant is down")))
    }
}

#[tonic::async_trait]
impl Kv for Gate {
    type SessionStream = BoxStream<'static, Result<v1::KvResponses, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::KvRequests>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let gate = self.clone();
        let requests =
            request.into_inner().flat_map(|message| stream::iter(message.unwrap_or_default().requests));
        let respond = move |request: v1::KvRequest| {
            let gate = gate.clone();
            async move {
                let (id, result) = (request.id, gate.forward(request).await.unwrap_or_else(Answer::Error));
                let response = v1::KvResponse { id, result: Some(result), ..Default::default() };
                Ok(v1::KvResponses { responses: vec![response], mark: 0 })
            }
        };
        Ok(Response::new(requests.map(respond).buffer_unordered(64).boxed()))
    }
}
