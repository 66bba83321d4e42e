//! The calls of `Changes.Read`. All streams of a client share one call to each store.
//!
//! ## Invariants
//! - A shared call never waits for a stream. Each stream's queue is bounded by the window that the store gives it, because its
//!   credit is returned only for responses that have left the queue.
//! - A call ends with its last stream, and a stream that ends earlier closes its subscriptions.

use super::locate::unavailable;
use super::narrow::Sharing;
use crate::login::showing;
use crate::{Error, Result, Table};
use parking_lot::Mutex;
use prost::Message;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Response, Streaming};
use undb_proto::v1::changes_client::ChangesClient;
use undb_proto::v1::{ChangesRequest, ChangesResponse};
use undb_runtime::rpc;

/// Credit is returned in portions of at least this size, which is a small part of the window.
const CREDIT_PORTION: u32 = 64 << 10;

type Requests = mpsc::UnboundedReceiver<ChangesRequest>;
/// The responses that each stream has not taken yet.
type Queues = Mutex<HashMap<u64, mpsc::UnboundedSender<ChangesResponse>>>;

/// What the streams of one client share.
#[derive(Debug, Default)]
pub(crate) struct ChangeCalls {
    by_store: Mutex<HashMap<u64, Weak<SharedCall>>>,
    pub(super) sharing: Sharing,
}

impl ChangeCalls {
    /// Returns true if another stream needs no further call to this store.
    pub(super) fn is_open(&self, store: u64) -> bool {
        let call = self.by_store.lock().get(&store).and_then(Weak::upgrade);
        call.is_some_and(|call| matches!(*call.state.borrow(), CallState::Open))
    }

    fn join(&self, source: &StoreSource) -> Arc<SharedCall> {
        let mut calls = self.by_store.lock();
        let is_usable = |call: &Arc<SharedCall>| call.address == source.address && !call.task.is_finished();
        calls.get(&source.store).and_then(Weak::upgrade).filter(is_usable).unwrap_or_else(|| {
            let call = Arc::new(SharedCall::start(source.clone()));
            calls.insert(source.store, Arc::downgrade(&call));
            call
        })
    }
}

#[derive(Clone)]
enum CallState {
    Opening,
    Open,
    Failed(Error),
}

struct SharedCall {
    address: String,
    requests: mpsc::UnboundedSender<ChangesRequest>,
    queues: Arc<Queues>,
    state: watch::Receiver<CallState>,
    next_stream_id: AtomicU64,
    task: AbortHandle,
}

impl Drop for SharedCall {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SharedCall {
    fn start(source: StoreSource) -> Self {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let (announce, state) = watch::channel(CallState::Opening);
        let (address, queues) = (source.address.clone(), Arc::<Queues>::default());
        let receivers = queues.clone();
        // Detached: the call aborts it when its last stream ends.
        let task = tokio::spawn(async move {
            let Err(error) = source.distribute(outgoing, &receivers, &announce).await;
            announce.send_replace(CallState::Failed(error));
        });
        Self { address, requests, queues, state, next_stream_id: 1.into(), task: task.abort_handle() }
    }

    async fn state_when(&self, is_reached: impl FnMut(&CallState) -> bool) -> CallState {
        match self.state.clone().wait_for(is_reached).await {
            Ok(state) => state.clone(),
            Err(_) => CallState::Failed(unavailable("the task of a call to a store has ended".into())),
        }
    }
}

/// One stream's part in a shared call.
struct SharedStream {
    call: Arc<SharedCall>,
    id: u64,
    queue: mpsc::UnboundedReceiver<ChangesResponse>,
    requests: Requests,
    /// The credit of responses that were taken, and that has not been returned yet.
    credit: u32,
}

impl Drop for SharedStream {
    fn drop(&mut self) {
        self.call.queues.lock().remove(&self.id);
        self.send(ChangesRequest { closes_stream: true, ..Default::default() });
    }
}

impl SharedStream {
    fn new(call: Arc<SharedCall>, requests: Requests) -> Self {
        let (id, (sender, queue)) =
            (call.next_stream_id.fetch_add(1, Ordering::Relaxed), mpsc::unbounded_channel());
        call.queues.lock().insert(id, sender);
        Self { call, id, queue, requests, credit: 0 }
    }

    fn send(&self, request: ChangesRequest) {
        // A call that has ended reports that in its state.
        let _ended = self.call.requests.send(ChangesRequest { stream_id: self.id, ..request });
    }

    /// Sends the stream's requests until its next response arrives.
    async fn next(&mut self) -> Result<ChangesResponse> {
        let response = loop {
            tokio::select! {
                biased;
                Some(request) = self.requests.recv() => self.send(request),
                Some(response) = self.queue.recv() => break response,
                CallState::Failed(error) = self.call.state_when(|state| matches!(state, CallState::Failed(_))) => {
                    return Err(error);
                }
            }
        };
        self.credit = self.credit.saturating_add(response.credit);
        if self.credit >= CREDIT_PORTION {
            let returned_credit = std::mem::take(&mut self.credit);
            self.send(ChangesRequest { returned_credit, ..Default::default() });
        }
        Ok(response)
    }
}

/// A store from which a stream reads a table.
#[derive(Clone)]
pub(super) struct StoreSource {
    pub table: Table,
    pub store: u64,
    pub address: String,
}

impl StoreSource {
    /// Sends the requests of one stream, and passes on its responses with the store's id until the call fails.
    pub async fn read<E>(
        &self,
        requests: Requests,
        responses: &mpsc::Sender<(u64, Result<ChangesResponse, E>)>,
    ) -> Result<Infallible> {
        let dropped = |_| self.broken("the stream was dropped");
        let call = self.table.core.change_calls.join(self);
        match call.state_when(|state| !matches!(state, CallState::Opening)).await {
            CallState::Failed(error) => Err(error),
            CallState::Opening | CallState::Open => {
                let mut stream = SharedStream::new(call, requests);
                loop {
                    responses.send((self.store, Ok(stream.next().await?))).await.map_err(dropped)?;
                }
            }
        }
    }

    /// Runs a shared call until it fails.
    async fn distribute(
        &self,
        requests: Requests,
        queues: &Queues,
        state: &watch::Sender<CallState>,
    ) -> Result<Infallible> {
        let mut call = self.open(requests).await?;
        state.send_replace(CallState::Open);
        loop {
            let mut response = self.receive(call.get_mut()).await?;
            if response.credit < CREDIT_PORTION {
                // Without a copy, each small response of a stalled stream could keep a whole buffer of the call alive.
                response =
                    ChangesResponse::decode(bytes::Bytes::from(response.encode_to_vec())).unwrap_or(response);
            }
            if let Some(queue) = queues.lock().get(&response.stream_id) {
                let _dropped = queue.send(response);
            }
        }
    }

    /// Opens a call on a connection of its own, so that it does not delay the client's reads and writes.
    async fn open(&self, requests: Requests) -> Result<Response<Streaming<ChangesResponse>>> {
        let core = &self.table.core;
        let (channel, origin) =
            core.store_channel(self.store, &self.address).map_err(|error| self.broken(&error.to_string()))?;
        let mut client =
            ChangesClient::with_origin(channel, origin).max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
        let issued = core.ticket(self.table.name()).await?;
        match client.read(showing(issued.as_deref(), UnboundedReceiverStream::new(requests))).await {
            Ok(call) => Ok(call),
            Err(status) => {
                // Only an error of the transport has a source.
                if std::error::Error::source(&status).is_some() {
                    core.search_detour(&self.table.route.current(), self.store, issued.as_deref());
                }
                Err(core.after_refusal(issued, Error::from_status(&status)).await)
            }
        }
    }

    async fn receive(&self, call: &mut Streaming<ChangesResponse>) -> Result<ChangesResponse> {
        let response = call.message().await.map_err(|status| self.broken(status.message()))?;
        response.ok_or_else(|| self.broken("the store has closed it"))
    }

    fn broken(&self, why: &str) -> Error {
        unavailable(format!("the connection to store {} has ended: {why}", self.store))
    }
}
