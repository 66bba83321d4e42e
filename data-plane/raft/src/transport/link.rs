//! One stream to one store, and its life: down -> (a message) -> connecting -> up -> down.
//!
//! One task owns the stream. While down and before the next attempt is due, every message is refused
//! at once. An answer that nobody waits for any more is dropped.

use super::batch::{self, Request};
use super::peers::{AuthChannel, Peers, Traffic};
use super::{BATCH_BYTES_MAX, BATCH_LEN_MAX, LINK_BYTES_MAX, body_len};
use crate::driver::after_turn;
use crate::neighbours::PROTOCOL_LISTS;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::codegen::http;
use tonic::{Status, Streaming};
use tower::util::MapRequest;
use undb_proto::v1::raft_message::Body;
use undb_proto::v1::raft_transport_client::RaftTransportClient;
use undb_proto::v1::{ErrorCode, RaftBatch, RaftGroup, RaftMessage};
use undb_runtime::rpc::{MESSAGE_BYTES_MAX, TransferProgress, framing};
use undb_runtime::{Backoff, CallDeadline, Waiters};

/// A thousand groups have a message ready at the same moment.
const QUEUE_LEN: usize = 4096;
/// A smaller message takes no share of the link's budget. The length of each group's pipeline bounds their memory.
const SHARE_BYTES_MIN: usize = 2 << 10;
/// Progress postpones the deadline of an append at most this far. A link's whole budget then needs about 50 KB/s.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(600);
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_CAP: Duration = Duration::from_secs(1);

/// Why there is no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("store {store} is not reachable: {reason}")]
    Down { store: u64, reason: String },
    #[error("store {store} refuses: {reason}")]
    Refused { store: u64, code: ErrorCode, reason: String },
    #[error("no answer within {0:?}")]
    TooLate(Duration),
}

/// How to reach a store.
pub(crate) struct Dial {
    pub peers: Peers,
    pub store: u64,
    pub traffic: Traffic,
    /// Where a group last knew the store. Leaf lock.
    pub fallback: Arc<Mutex<String>>,
}

impl Dial {
    fn channel(&self, progress: TransferProgress) -> Result<AuthChannel, Status> {
        let fallback = self.fallback.lock().clone();
        self.peers.channel(self.store, &fallback, progress)
    }
}

/// A part of what a link may have in flight. Free again when its message has left the queue and nobody waits for the answer.
pub(crate) type Share = Option<Arc<OwnedSemaphorePermit>>;

struct Outgoing {
    _share: Share,
    request: Request,
    answer: oneshot::Sender<Result<Body, LinkError>>,
}

/// Sends messages to a store. Clones share one stream.
#[derive(Clone)]
pub(crate) struct Link {
    store: u64,
    queue: mpsc::Sender<Outgoing>,
    // Bytes in flight; a caller waits for its share.
    budget: Arc<Semaphore>,
    fallback: Arc<Mutex<String>>,
}

/// An answer to come.
pub(crate) struct Answer {
    store: u64,
    answer: oneshot::Receiver<Result<Body, LinkError>>,
    _share: Share,
}

/// The link ends the wait for an append `Peers::append_timeout` after it was sent, or after a slow transfer last advanced.
impl Future for Answer {
    type Output = Result<Body, LinkError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let store = self.store;
        let is_down = |_| Err(LinkError::Down { store, reason: "the host is shutting down".into() });
        Pin::new(&mut self.answer).poll(context).map(|answer| answer.unwrap_or_else(is_down))
    }
}

impl Link {
    pub fn start(dial: Dial, ended: CancellationToken) -> Self {
        let (queue, messages) = mpsc::channel(QUEUE_LEN);
        let fallback = dial.fallback.clone();
        let store = dial.store;
        // Detached: it ends with the host. A panic in it closes the queue, and senders see that the link is gone.
        tokio::spawn(async move {
            tokio::select! {
                () = ended.cancelled() => {}
                () = after_turn(run(dial, messages)) => {}
            }
        });
        Self { store, queue, budget: Arc::new(Semaphore::new(LINK_BYTES_MAX)), fallback }
    }

    pub fn set_fallback(&self, address: &str) {
        let mut fallback = self.fallback.lock();
        if !address.is_empty() && *fallback != address {
            *fallback = address.to_owned();
        }
    }

    /// Sends a message and waits for its answer; `within` includes the time for which the link has too much in flight.
    pub async fn ask(&self, group: RaftGroup, body: Body, within: Duration) -> Result<Body, LinkError> {
        let message = RaftMessage { id: 0, group: Some(group), body: Some(body) };
        let asked = async {
            let share = self.share(body_len(&message)).await;
            self.send_in(share, || Request { message, append: None }).await.await
        };
        tokio::time::timeout(within, asked).await.unwrap_or(Err(LinkError::TooLate(within)))
    }

    /// Waits until so many bytes more may be in flight.
    pub async fn share(&self, bytes: usize) -> Share {
        if bytes < SHARE_BYTES_MIN {
            return None;
        }
        let bytes = u32::try_from(bytes.min(LINK_BYTES_MAX)).unwrap_or(u32::MAX);
        // Closed never happens: nobody closes the budget.
        self.budget.clone().acquire_many_owned(bytes).await.ok().map(Arc::new)
    }

    /// Queues a message that was made only when it had its share. Messages of one caller keep their order.
    ///
    /// The request is built after the wait for the queue, which keeps it out of the future that each append allocates.
    pub async fn send_in(&self, share: Share, request: impl FnOnce() -> Request) -> Answer {
        let (tx, answer) = oneshot::channel();
        // The queue is closed at shutdown.
        if let Ok(slot) = self.queue.reserve().await {
            slot.send(Outgoing { request: request(), answer: tx, _share: share.clone() });
        }
        Answer { store: self.store, answer, _share: share }
    }
}

async fn run(dial: Dial, mut messages: mpsc::Receiver<Outgoing>) {
    let mut backoff = Backoff::new(RETRY_FIRST, RETRY_CAP);
    let mut down_until = Instant::now();
    let mut reason = String::new();
    let labels = [("store", dial.peers.store_label()), ("lane", dial.traffic.name().into())];
    while let Some(first) = messages.recv().await {
        let store = dial.store;
        // All groups ask at once, and none should wait for a connection that was refused just now.
        if Instant::now() < down_until {
            let _ = first.answer.send(Err(LinkError::Down { store, reason: reason.clone() }));
            continue;
        }
        metrics::counter!("undb_raft_link_connects_total", &labels).increment(1);
        let progress = TransferProgress::default();
        let up = connect(&dial, progress.clone()).await;
        let status = match up {
            Ok((out, incoming)) => {
                tracing::info!(store, lane = dial.traffic.name(), "link up");
                let since = Instant::now();
                let status = Session::new(&dial, labels.clone())
                    .run(first, &mut messages, out, incoming, progress)
                    .await;
                if since.elapsed() > RETRY_CAP {
                    backoff.reset();
                }
                status
            }
            Err(status) => {
                let refused = LinkError::Down { store, reason: status.message().to_owned() };
                let _ = first.answer.send(Err(refused));
                status
            }
        };
        reason = status.message().to_owned();
        down_until = Instant::now() + backoff.next_delay();
        metrics::counter!("undb_raft_link_failures_total", &labels).increment(1);
        tracing::info!(store, lane = dial.traffic.name(), reason, "link down");
    }
}

type Up = (mpsc::Sender<framing::Pieces>, Streaming<RaftBatch>);

async fn connect(dial: &Dial, progress: TransferProgress) -> Result<Up, Status> {
    let (out, batches) = mpsc::channel(1);
    // In place of tonic's body, whose buffer would stay as large as the largest message was.
    let mut body = framing::request(ReceiverStream::new(batches));
    let with_body =
        move |request: http::Request<tonic::body::Body>| request.map(|_| std::mem::take(&mut body));
    let mut client = RaftTransportClient::new(MapRequest::new(dial.channel(progress)?, with_body))
        .max_decoding_message_size(MESSAGE_BYTES_MAX);
    let exchange = client.exchange(futures::stream::empty::<RaftBatch>());
    match tokio::time::timeout(CONNECT_WITHIN, exchange).await {
        Ok(Ok(response)) => Ok((out, response.into_inner())),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded("connecting took too long")),
    }
}

/// One stream while it is up.
struct Session {
    store: u64,
    peers: Peers,
    labels: [(&'static str, String); 2],
    /// Shared by the two halves of `run`.
    waiting: Waiters<Result<Body, LinkError>>,
    /// The peer has checked the names of the cluster and the store, and does not need them again.
    uses_short_addresses: AtomicBool,
}

impl Session {
    fn new(dial: &Dial, labels: [(&'static str, String); 2]) -> Self {
        let (waiting, uses_short_addresses) = Default::default();
        Self { store: dial.store, peers: dial.peers.clone(), labels, waiting, uses_short_addresses }
    }

    /// Runs until the stream breaks; then everybody who waits learns why.
    async fn run(
        self,
        first: Outgoing,
        messages: &mut mpsc::Receiver<Outgoing>,
        out: mpsc::Sender<framing::Pieces>,
        incoming: Streaming<RaftBatch>,
        progress: TransferProgress,
    ) -> Status {
        let late = |_| Err(LinkError::TooLate(self.peers.append_timeout()));
        let status = tokio::select! {
            status = self.write(first, messages, out) => status,
            status = self.read(incoming) => status,
            never = self.waiting.expire_stalled(|| progress.latest(), late) => match never {},
        };
        self.waiting.end(|| Err(LinkError::Down { store: self.store, reason: status.message().to_owned() }));
        status
    }

    /// Puts messages that are ready together into one batch.
    async fn write(
        &self,
        first: Outgoing,
        messages: &mut mpsc::Receiver<Outgoing>,
        out: mpsc::Sender<framing::Pieces>,
    ) -> Status {
        let mut next_id = 1;
        let mut next = Some(first);
        let sent = metrics::counter!("undb_raft_messages_total", &self.labels);
        let batches = metrics::counter!("undb_raft_batches_total", &self.labels);
        loop {
            let message = match next.take() {
                Some(message) => message,
                None => match messages.recv().await {
                    Some(message) => message,
                    None => return Status::cancelled("the host is shutting down"),
                },
            };
            let (mut batch, now, timeout) = (Vec::new(), Instant::now(), self.peers.append_timeout());
            let deadline = CallDeadline { at: now + timeout, timeout, latest: now + TRANSFER_TIME_MAX };
            let mut bytes = self.pack(&mut batch, message, &mut next_id, deadline);
            while bytes < BATCH_BYTES_MAX && batch.len() < BATCH_LEN_MAX {
                let Ok(message) = messages.try_recv() else { break };
                bytes += self.pack(&mut batch, message, &mut next_id, deadline);
            }
            // All of them may have given up by now.
            if batch.is_empty() {
                continue;
            }
            sent.increment(batch.len() as u64);
            batches.increment(1);
            let marks = self.peers.rollback_guard().marks_for(self.store);
            if out.send(batch::encode(batch, self.peers.neighbours().say(), marks)).await.is_err() {
                return Status::unavailable("the stream was closed");
            }
        }
    }

    fn pack(
        &self,
        batch: &mut Vec<Request>,
        outgoing: Outgoing,
        next_id: &mut u64,
        deadline: CallDeadline,
    ) -> usize {
        let Outgoing { mut request, answer, .. } = outgoing;
        if answer.is_closed() {
            return 0;
        }
        let bytes = request.body_len();
        request.message.id = *next_id;
        *next_id += 1;
        match &mut request.message.group {
            Some(group) if self.uses_short_addresses.load(Relaxed) => group.to_store = 0,
            Some(group) => group.cluster_id = self.peers.cluster_id().to_owned(),
            None => {}
        }
        // The callers of other requests have timers of their own.
        self.waiting.add_with(request.message.id, answer, request.append.is_some().then_some(deadline));
        batch.push(request);
        bytes
    }

    async fn read(&self, mut incoming: Streaming<RaftBatch>) -> Status {
        loop {
            let batch = match incoming.message().await {
                Ok(Some(batch)) => batch,
                Ok(None) => return Status::unavailable("the peer ended the stream"),
                Err(status) => return status,
            };
            // Another process at this address says nothing about this host's disk.
            if batch.news.is_none_or(|news| news.store == self.store)
                && let Err(status) = self.peers.rollback_guard().check_batch(&batch)
            {
                return status;
            }
            // IMPORTANT: before the answers: whoever is elected by them must know the others' time by then.
            self.peers.neighbours().hear(batch.news.as_ref());
            for message in batch.messages {
                if let Some(wrong_peer) = self.deliver(message) {
                    return wrong_peer;
                }
            }
            if batch.news.is_some_and(|news| news.store == self.store && news.protocol >= PROTOCOL_LISTS) {
                self.uses_short_addresses.store(true, Relaxed);
            }
        }
    }

    /// Hands an answer to who waits. Some if this is not the store it should be: dial again.
    fn deliver(&self, message: RaftMessage) -> Option<Status> {
        let (answer, wrong_peer) = match message.body {
            Some(Body::Error(error)) => {
                let code = error.code();
                let wrong = matches!(code, ErrorCode::StoreMismatch | ErrorCode::ClusterMismatch);
                let wrong = wrong.then(|| Status::failed_precondition(error.message.clone()));
                (Err(LinkError::Refused { store: self.store, code, reason: error.message }), wrong)
            }
            Some(body) => (Ok(body), None),
            None => {
                let reason = "a response type that this version does not support".into();
                (Err(LinkError::Refused { store: self.store, code: ErrorCode::NotSupported, reason }), None)
            }
        };
        self.waiting.answer(message.id, answer);
        wrong_peer
    }
}
