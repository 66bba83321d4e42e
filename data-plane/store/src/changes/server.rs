//! The service `Changes`. It is not the generated one, because that cannot tell when a message has left the process.

use super::READERS_MAX;
use super::subscription::Subscription;
use crate::kv::budget::Permit;
use crate::store::Store;
use bytes::Bytes;
use futures::future::{Ready, ready};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use undb_guard::Caller;
use undb_proto::v1;
use undb_runtime::listen::Peer;
use undb_runtime::rpc::framing;

const READ: &str = "/undb.v1.Changes/Read";
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The usual limit of a message. One log entry is never divided, so a message can be larger.
pub(super) const PAGE_BYTES: usize = 256 << 10;
/// One page can be read while another leaves.
const WINDOW_BYTES: usize = 2 * PAGE_BYTES;
/// A reader loses its connection when it has taken no message for between one and two of these periods.
const STALL_PERIOD: Duration = Duration::from_secs(15);
const MEMORY_RETRY: Duration = Duration::from_millis(100);
/// What a subscription takes in memory in addition to its request.
const SUBSCRIPTION_BYTES: u64 = 2048;

type Outgoing = Result<(v1::ChangesResponse, Turn), Status>;

/// The server's half of the service.
#[derive(Clone)]
pub struct ChangesServer {
    pub(crate) store: Arc<Store>,
}

impl NamedService for ChangesServer {
    const NAME: &'static str = v1::changes_server::SERVICE_NAME;
}

impl Service<http::Request<Body>> for ChangesServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != READ {
            return ready(Ok(Status::unimplemented("Changes has one method: Read").into_http()));
        }
        let caller = match Caller::of(request.extensions()) {
            Ok(caller) => caller,
            Err(status) => return ready(Ok(status.into_http())),
        };
        let (messages, outgoing) = mpsc::unbounded_channel();
        let call = Call {
            store: self.store.clone(),
            caller,
            scanning: Mutex::default(),
            messages,
            window: Arc::new(Semaphore::new(WINDOW_BYTES)),
            counts: Arc::default(),
        };
        let peer = request.extensions().get::<Peer>().cloned();
        self.store.lifecycle.tasks.spawn("changes", call.run(request.into_body(), peer));
        ready(Ok(framing::response(UnboundedReceiverStream::new(outgoing))))
    }
}

/// One reader.
pub(super) struct Call {
    pub store: Arc<Store>,
    pub caller: Caller,
    /// A reader scans one shard at a time, which leaves half of the window for the shards that it follows.
    pub scanning: Mutex<()>,
    /// Bounded by `window`.
    messages: mpsc::UnboundedSender<Outgoing>,
    window: Arc<Semaphore>,
    counts: Arc<parking_lot::Mutex<Counts>>,
}

/// The messages that have been queued, and those that have left the process.
#[derive(Clone, Copy, Default)]
struct Counts {
    queued: u64,
    taken: u64,
}

/// The right to send one message. It is dropped when the message has left the process.
pub(super) struct Turn {
    window: OwnedSemaphorePermit,
    memory: Permit,
    /// Set once the message is queued.
    counts: Option<Arc<parking_lot::Mutex<Counts>>>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(counts) = &self.counts {
            counts.lock().taken += 1;
        }
    }
}

impl Call {
    async fn run(self, body: Body, peer: Option<Peer>) {
        let Ok(_place) = self.store.readers.places.try_acquire() else {
            let why = format!("the store already serves the maximum of {READERS_MAX} readers of changes");
            return self.end(Status::resource_exhausted(why));
        };
        let serve = async {
            let status = self.serve(body).await;
            self.end(status);
            // The place stays taken until the last message has left, or a client could pile up messages without limit.
            self.messages.closed().await;
        };
        tokio::select! {
            () = serve => {}
            () = self.messages.closed() => {}
            () = self.stalls() => peer.iter().for_each(Peer::give_up),
            () = self.store.lifecycle.closing.cancelled() => self.end(Status::unavailable("the store is shutting down")),
        }
    }

    /// Runs the subscriptions until the client ends its requests or sends an invalid one.
    async fn serve(&self, body: Body) -> Status {
        let mut requests = Box::pin(framing::messages(body, REQUEST_BYTES_MAX));
        let mut subscriptions = FuturesUnordered::new();
        loop {
            tokio::select! {
                request = requests.try_next() => match request.and_then(|request| self.admit(request)) {
                    Ok((request, memory)) => subscriptions.push(self.subscribe(request, memory)),
                    Err(status) => return status,
                },
                Some(()) = subscriptions.next() => {}
            }
        }
    }

    fn admit(&self, message: Option<Bytes>) -> Result<(Bytes, [Permit; 2]), Status> {
        let message = message.ok_or_else(|| Status::ok(""))?;
        let memory = self.store.readers.admit(SUBSCRIPTION_BYTES + message.len() as u64);
        let lacking =
            || Status::resource_exhausted("the store's memory for readers of changes is all in use");
        Ok((message, memory.ok_or_else(lacking)?))
    }

    async fn subscribe(&self, message: Bytes, _memory: [Permit; 2]) {
        let request = match v1::ChangesRequest::decode(message) {
            Ok(request) => request,
            Err(error) => {
                return self.end(Status::invalid_argument(format!("invalid request for changes: {error}")));
            }
        };
        let id = request.id;
        let Err(error) = Subscription::serve(self, request).await;
        let turn = self.turn().await;
        self.send(v1::ChangesResponse { id, error: Some(error), ..Default::default() }, turn);
    }

    /// Waits until a page may be read.
    pub async fn turn(&self) -> Turn {
        let window = self.window.clone().acquire_many_owned(PAGE_BYTES as u32).await;
        let window = window.expect("the window is never closed");
        loop {
            if let Some(memory) =
                self.store.readers.memory.take_by(PAGE_BYTES as u64, Instant::now() + MEMORY_RETRY).await
            {
                return Turn { window, memory, counts: None };
            }
        }
    }

    /// Queues a message, which keeps only as much of its turn as it needs.
    pub fn send(&self, response: v1::ChangesResponse, mut turn: Turn) {
        let len = size_of::<Outgoing>() + response.encoded_len();
        turn.memory.settle(len as u64);
        drop(turn.window.split(PAGE_BYTES.saturating_sub(len)));
        turn.counts = Some(self.counts.clone());
        self.counts.lock().queued += 1;
        // `run` notices a client that is gone.
        let _gone = self.messages.send(Ok((response, turn)));
    }

    fn end(&self, status: Status) {
        let _gone = self.messages.send(Err(status));
    }

    /// Returns when messages have waited for a whole period, and none of them has left.
    async fn stalls(&self) {
        loop {
            let Counts { queued, taken } = *self.counts.lock();
            sleep(STALL_PERIOD).await;
            if queued > taken && self.counts.lock().taken == taken {
                return;
            }
        }
    }
}
