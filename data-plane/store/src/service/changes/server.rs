//! The service `Changes`. It is not the generated one, because that cannot tell when a message has left the process.
//!
//! ## How changes are read
//!
//! A cursor maps key ranges to positions, and never names a shard. A reader has one call to each store, with one subscription
//! for each shard that the store leads.
//!
//! All streams of a Rust or Go SDK client share these calls. Each stream has a window of 1 MiB at each store, and the client
//! returns credit as the stream is read. A subscription waits for credit before it takes any shared resource, so a slow stream
//! delays no other.
//!
//! Every replica keeps its latest changes in memory, so a new leader can continue a stream. Keys whose position this *history*
//! covers get every change. For the other keys, the leader scans the index in slices of 256 KiB or 64,000 keys, and reads only
//! the values that have changed. A scanned slice is followed in the history from then on.
//!
//! Each message carries the positions after its changes, and each slice is one message. A reader therefore never has a part of
//! a slice: an interrupted scan keeps its work, and no view of the index is held while a message waits to be sent.
//!
//! For a watermark, the leader reads the time, passes the read barrier, and sends everything up to its clock. An idle shard
//! with a reader commits an empty entry every ten minutes. Otherwise a merge with a busy neighbour could raise the floor above
//! that reader's position.

use super::stream::StreamWindow;
use super::subscription::Subscription;
use super::{ChangeFeeds, Outcome, READERS_MAX};
use crate::admission::budget::Permit;
use crate::admission::rights::Shown;
use bytes::Bytes;
use futures::future::{Ready, ready};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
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
use undb_proto::v1::{self, ErrorCode};
use undb_proto::{SHARED_STREAMS_KEY, wire_error};
use undb_runtime::listen::Peer;
use undb_runtime::rpc::framing;

const READ: &str = "/undb.v1.Changes/Read";
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The usual limit of a message. One log entry is never divided, so a message can be larger.
pub(super) const PAGE_BYTES: usize = 256 << 10;
/// One page can be read while another leaves.
const WINDOW_BYTES: usize = 2 * PAGE_BYTES;
/// A reader loses its connection when it has taken no message for between one and two of these periods.
pub(super) const STALL_PERIOD: Duration = Duration::from_secs(15);
const MEMORY_RETRY: Duration = Duration::from_millis(100);
/// What a subscription takes in memory in addition to its request.
const SUBSCRIPTION_BYTES: u64 = 2048;
/// What a stream takes in memory in addition to its subscriptions.
const STREAM_BYTES: u64 = 512;
/// A call reads no further requests while this many refusals wait to be sent.
const REFUSALS_MAX: usize = 64;

/// The open streams of a call, each with its memory.
type Streams = HashMap<u64, (Arc<StreamWindow>, [Permit; 2])>;
type Outgoing = Result<(v1::ChangesResponse, SendPermit), Status>;

/// The server's half of the service.
#[derive(Clone)]
pub struct ChangesServer {
    pub(crate) feeds: Arc<ChangeFeeds>,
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
            feeds: self.feeds.clone(),
            caller,
            scanning: Mutex::default(),
            copying: Mutex::default(),
            messages,
            window: Arc::new(Semaphore::new(WINDOW_BYTES)),
            counts: Arc::default(),
        };
        let peer = request.extensions().get::<Peer>().cloned();
        self.feeds.lifecycle.tasks.spawn("changes", call.run(request.into_body(), peer));
        let mut response = framing::response(UnboundedReceiverStream::new(outgoing));
        response.headers_mut().insert(SHARED_STREAMS_KEY, http::HeaderValue::from_static("1"));
        ready(Ok(response))
    }
}

/// A subscription that has its memory.
struct Admitted {
    request: v1::ChangesRequest,
    stream: Arc<StreamWindow>,
    caller: Caller,
    _memory: [Permit; 2],
}

/// One reader, with any number of streams.
pub(super) struct Call {
    pub feeds: Arc<ChangeFeeds>,
    caller: Caller,
    /// A reader scans one shard at a time, which leaves half of the window for the shards that it follows.
    pub scanning: Mutex<()>,
    /// Held over a page of a first copy and its wait for the copy rate. Lock rank: before `scanning`.
    pub copying: Mutex<()>,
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
pub(super) struct SendPermit {
    window: OwnedSemaphorePermit,
    memory: Permit,
    /// Set once the message is queued.
    counts: Option<Arc<parking_lot::Mutex<Counts>>>,
}

impl Drop for SendPermit {
    fn drop(&mut self) {
        if let Some(counts) = &self.counts {
            counts.lock().taken += 1;
        }
    }
}

impl Call {
    async fn run(self, body: Body, peer: Option<Peer>) {
        let Ok(_place) = self.feeds.readers.places.try_acquire() else {
            let why = format!("the store already serves the maximum of {READERS_MAX} readers of changes");
            return self.end(Status::resource_exhausted(why));
        };
        let serve = async {
            let status = self.serve(body, peer.clone()).await;
            self.end(status);
            // The place stays taken until the last message has left, or a client could pile up messages without limit.
            self.messages.closed().await;
        };
        tokio::select! {
            () = serve => {}
            () = self.messages.closed() => {}
            () = self.stalls() => peer.iter().for_each(Peer::give_up),
            () = self.feeds.lifecycle.closing.cancelled() => self.end(Status::unavailable("the store is shutting down")),
        }
    }

    /// Runs the subscriptions until the client ends its requests or sends an invalid one.
    async fn serve(&self, body: Body, peer: Option<Peer>) -> Status {
        let mut requests = Box::pin(framing::messages(body, REQUEST_BYTES_MAX));
        let mut tickets = Shown::new(self.feeds.guard.clone(), self.caller.clone(), peer);
        let mut streams = Streams::new();
        let (mut subscriptions, mut refusals) = (FuturesUnordered::new(), FuturesUnordered::new());
        loop {
            let message = tokio::select! {
                message = requests.try_next(), if refusals.len() < REFUSALS_MAX => message,
                Some(()) = subscriptions.next() => continue,
                Some(()) = refusals.next() => continue,
            };
            let (request, len) = match message.and_then(decode) {
                Ok(decoded) => decoded,
                Err(status) => return status,
            };
            let (id, stream_id) = (request.id, request.stream_id);
            if request.closes_stream {
                streams.remove(&stream_id).inspect(|(stream, _)| stream.closed.cancel());
            } else if request.returned_credit > 0 {
                streams.get(&stream_id).inspect(|(stream, _)| stream.refill(request.returned_credit));
            } else {
                match self.admit(request, len, &mut streams, &mut tickets) {
                    Ok(admitted) => subscriptions.push(self.subscribe(admitted)),
                    Err(error) if stream_id == 0 => return Status::resource_exhausted(error.message),
                    Err(error) => refusals.push(self.end_subscription(stream_id, id, error)),
                }
            }
        }
    }

    fn admit(
        &self,
        request: v1::ChangesRequest,
        len: usize,
        streams: &mut Streams,
        tickets: &mut Shown,
    ) -> Outcome<Admitted> {
        let take_memory = |bytes| {
            let why = "the store's memory for readers of changes is all in use";
            self.feeds.readers.admit(bytes).ok_or_else(|| wire_error(ErrorCode::ServerBusy, why))
        };
        let caller = match request.stream_id {
            0 => self.caller.clone(),
            _ => tickets.caller(request.header.as_ref())?,
        };
        let spans = request.positions.as_ref().map_or(0, |positions| size_of_val(&positions.spans[..]));
        let memory = take_memory(SUBSCRIPTION_BYTES + (len + spans) as u64)?;
        let (stream, _) = match streams.entry(request.stream_id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert((Arc::new(StreamWindow::new(request.stream_id)), take_memory(STREAM_BYTES)?))
            }
        };
        Ok(Admitted { request, stream: stream.clone(), caller, _memory: memory })
    }

    async fn subscribe(&self, admitted: Admitted) {
        let Admitted { request, stream, caller, _memory } = admitted;
        let id = request.id;
        let error = tokio::select! {
            Err(error) = Subscription::serve(self, &stream, caller, request) => error,
            () = stream.stalls() => wire_error(ErrorCode::Unavailable, "the stream was not read for too long"),
            () = stream.closed.cancelled() => return,
        };
        self.end_subscription(stream.id, id, error).await;
    }

    /// The last message of a subscription needs no credit, because there is only one for each request.
    async fn end_subscription(&self, stream_id: u64, id: u64, error: v1::Error) {
        let permit = self.send_permit().await;
        self.send(v1::ChangesResponse { id, stream_id, error: Some(error), ..Default::default() }, permit);
    }

    /// Waits until a page may be read.
    pub async fn send_permit(&self) -> SendPermit {
        let window = self.window.clone().acquire_many_owned(PAGE_BYTES as u32).await;
        let window = window.expect("the window is never closed");
        loop {
            if let Some(memory) =
                self.feeds.readers.memory.take_by(PAGE_BYTES as u64, Instant::now() + MEMORY_RETRY).await
            {
                return SendPermit { window, memory, counts: None };
            }
        }
    }

    /// Queues a message, which keeps only as much of its permit as it needs.
    pub fn send(&self, response: v1::ChangesResponse, mut permit: SendPermit) {
        let len = size_of::<Outgoing>() + response.encoded_len();
        permit.memory.settle(len as u64);
        drop(permit.window.split(PAGE_BYTES.saturating_sub(len)));
        permit.counts = Some(self.counts.clone());
        self.counts.lock().queued += 1;
        // `run` notices a client that is gone.
        let _gone = self.messages.send(Ok((response, permit)));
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

/// Returns a request with the length of its message, or the status with which the call ends.
fn decode(message: Option<Bytes>) -> Result<(v1::ChangesRequest, usize), Status> {
    let message = message.ok_or_else(|| Status::ok(""))?;
    let len = message.len();
    let invalid = |error| Status::invalid_argument(format!("invalid request for changes: {error}"));
    Ok((v1::ChangesRequest::decode(message).map_err(invalid)?, len))
}
