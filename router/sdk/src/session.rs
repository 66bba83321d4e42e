//! One store: long-lived streams of requests, answered in any order.
//!
//! ```text
//! closed ── first call ──> connecting ──> live ── stream ends ──> closed (all that waits fails: Lost)
//!              ^                │ fails
//!              └── pause, doubling to 1 s ──┘   calls in the pause fail at once
//! ```
//! Whatever is queued when a stream is ready to take more goes out as one message; callers that are ready to run
//! come first. One timer for each connection enforces the deadlines of all its requests, and postpones them while a
//! slow transfer on that connection advances.
//!
//! Large requests have a connection of their own, made when it is first needed, and few are under way at a time. Else all
//! that is small would wait until they are sent, and they would run out of time together.

mod gathering;
mod get_batches;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;
use undb_proto::v1::{self, kv_client::KvClient, kv_response};
use undb_runtime::{CallDeadline, Credentials, backoff, rpc};

use crate::intercept::Intercepts;
use crate::login::{Issued, credentials};
use crate::retry::{Breaker, Trouble};
use crate::snapshot::StoreMark;
use crate::time::ClusterTime;
use crate::window::{Outcome, WindowPermit, WriteWindow};
pub(crate) use gathering::SentGets;
use gathering::{ID_STEP, Pending};

const QUEUE_LEN_MAX: usize = 1024;
const MESSAGE_REQUESTS_MAX: usize = 256;
/// With one more small request it is still a message that a store lets in at once, however many large ones come (256 KiB).
const MESSAGE_BYTES_SOFT_MAX: usize = 64 << 10;
/// A request above this is a large one.
const SMALL_BYTES_MAX: usize = 128 << 10;
/// Of large requests that a store works on for us at a time. More do not make it faster: it refuses them when all of
/// their bytes are there, or they run out of time, and then nobody knows whether they were applied.
const LARGE_BYTES_MAX: usize = 64 << 20;
const UNIT_BYTES: usize = 1 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE_FIRST: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

type Answer = Result<kv_response::Result, Trouble>;

/// The way to one store at one address.
#[derive(Debug)]
pub(crate) struct Session {
    pub store: u64,
    pub address: String,
    pub mark: Arc<StoreMark>,
    credentials: Credentials,
    detours: rpc::Detours,
    time: Arc<ClusterTime>,
    intercepts: Arc<Intercepts>,
    small: Arc<Slot>,
    large: Arc<Slot>,
    /// In units, of what is large.
    turns: Semaphore,
    window: WriteWindow,
    next_id: AtomicU64,
    // Leaf lock.
    breaker: Mutex<Breaker>,
}

#[derive(Debug, Default)]
struct Slot {
    live: ArcSwapOption<Connection>,
    // Held while connecting, so that one call connects for all.
    connecting: tokio::sync::Mutex<Pause>,
}

impl Slot {
    fn live(&self) -> Option<Arc<Connection>> {
        self.live.load_full().filter(|connection| !connection.pending.waiters.has_ended())
    }
}

#[derive(Debug, Default)]
struct Pause {
    failures: u32,
    until: Option<Instant>,
    /// It is only for calls with this ticket, which the store has refused.
    of_ticket: Option<Shown>,
}

/// A ticket that has gone over a connection.
#[derive(Clone, PartialEq)]
struct Shown(Bytes);

impl std::fmt::Debug for Shown {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Shown")
    }
}

/// By table: what the store has of this connection, and need not be sent again. Leaf lock.
type Tickets = Mutex<HashMap<u64, Shown>>;

#[derive(Debug)]
struct Connection {
    queue: mpsc::Sender<v1::KvRequest>,
    pending: Arc<Pending>,
    tickets: Arc<Tickets>,
    features: StoreFeatures,
    // Keeps the channel, and so the stream, alive.
    _client: KvClient<rpc::AuthChannel>,
}

impl Connection {
    /// Sends the access token again if the store has not accepted it, or has forgotten it.
    fn note_refusal(&self, error: &v1::Error, issued: Option<&Arc<Issued>>) {
        if let Some(issued) = issued.filter(|_| error.log_in_again) {
            self.tickets.lock().remove(&issued.says.table_id);
        }
    }
}

/// A request that is queued or sent. Dropping it withdraws the request, if it has not left yet.
pub(crate) struct Sent {
    connection: Arc<Connection>,
    id: u64,
    answer: oneshot::Receiver<Answer>,
}

impl Sent {
    /// Waits for the answer, at most until the request's deadline.
    pub async fn answer(&mut self, issued: Option<&Arc<Issued>>) -> Result<kv_response::Result, Trouble> {
        match (&mut self.answer).await.unwrap_or_else(|_| Err(lost("stream ended")))? {
            kv_response::Result::Error(error) => {
                self.connection.note_refusal(&error, issued);
                Err(Trouble::Wire(error))
            }
            result => Ok(result),
        }
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        if !self.answer.is_terminated() {
            self.connection.pending.waiters.forget(self.id);
        }
    }
}

/// Fails the waiting requests when the task that reads their answers ends, also if its runtime drops it.
struct Reader {
    pending: Arc<Pending>,
    progress: rpc::TransferProgress,
    mark: Arc<StoreMark>,
    reason: String,
}

impl Reader {
    async fn run(mut self, mut answers: tonic::Streaming<v1::KvResponses>, time: Arc<ClusterTime>) {
        let reading = async {
            while let Some(message) = answers.message().await? {
                // Callers compute lifetimes from this time, so it is recorded first. All responses of a message carry the
                // same time, or 0.
                time.observe(message.responses.iter().map(|response| response.now_ms).max().unwrap_or(0));
                // A snapshot that begins after a write must get a mark from after that write.
                self.mark.observe(message.mark);
                let clocks = message.responses.iter().filter_map(|response| response.clock.as_ref());
                clocks.for_each(|clock| time.observe_change(clock));
                message.responses.into_iter().for_each(|response| self.pending.deliver(response));
            }
            Ok::<_, tonic::Status>(())
        };
        let late = |has_progress| Err(if has_progress { Trouble::SlowTransfer } else { Trouble::TimedOut });
        // A stream that always has more answers must not keep the timer from running.
        let ended = tokio::select! {
            biased;
            never = self.pending.waiters.expire_stalled(|| self.progress.latest(), late) => match never {},
            ended = reading => ended,
        };
        self.reason =
            ended.map_or_else(|status| status.message().to_owned(), |()| "the store ended the stream".into());
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.pending.waiters.end(|| Err(lost(&self.reason)));
    }
}

impl Session {
    pub fn new(
        store: u64,
        address: String,
        credentials: Credentials,
        detours: rpc::Detours,
        time: Arc<ClusterTime>,
        intercepts: Arc<Intercepts>,
    ) -> Self {
        Self {
            store,
            address,
            mark: Arc::default(),
            credentials,
            detours,
            time,
            intercepts,
            small: Arc::default(),
            large: Arc::default(),
            turns: Semaphore::new(LARGE_BYTES_MAX / UNIT_BYTES),
            window: WriteWindow::default(),
            next_id: AtomicU64::new(ID_STEP),
            breaker: Mutex::default(),
        }
    }

    /// True while calls should go to other replicas.
    pub fn is_avoided(&self) -> bool {
        // The breaker has counted the failures of the direct link, which a detour avoids.
        let is_open = self.breaker.lock().is_open_now();
        is_open && !self.detours.is_in_use(self.store)
    }

    /// Tells the breaker how an attempt ended.
    pub fn record(&self, answered: bool) {
        if answered {
            return self.breaker.lock().success();
        }
        let has_opened = self.breaker.lock().failure(std::time::Instant::now());
        if has_opened {
            let what = format!("store {} at {} does not answer", self.store, self.address);
            self.intercepts.note(v1::Rule::SilentStore, &what);
        }
    }

    /// Waits until a request of so many bytes may go, which is under way until this is dropped. None: it is small, and
    /// may always. `left`: to the end of the call; who gets a turn late in it would be sent in vain.
    pub async fn turn(&self, bytes: usize, left: Duration) -> Result<Option<SemaphorePermit<'_>>, Trouble> {
        if bytes <= SMALL_BYTES_MAX {
            return Ok(None);
        }
        let units = u32::try_from(bytes.min(LARGE_BYTES_MAX) / UNIT_BYTES).unwrap_or(u32::MAX);
        let turn = tokio::time::timeout(left / 2, self.turns.acquire_many(units)).await;
        turn.ok().and_then(Result::ok).map(Some).ok_or(Trouble::Unsent)
    }

    /// Waits until a small write of a call that began at `started` may be sent, at most until `until`.
    pub async fn admit_write(&self, started: Instant, until: Instant) -> Result<WindowPermit<'_>, Trouble> {
        let permit = self.window.acquire(started, until).await.ok_or(Trouble::Unsent)?;
        // Otherwise the calls that waited for a failed store would time out there, one window after the other.
        if permit.has_waited() && self.is_avoided() {
            return Err(unsent(format!("{} does not answer", self.address)));
        }
        Ok(permit)
    }

    /// Tells the window how an attempt ended, and returns the result as it is to be read if the store is overloaded.
    pub fn settle(&self, permit: Option<WindowPermit<'_>>, result: Answer) -> Answer {
        let outcome = match &result {
            Ok(_) => Outcome::Succeeded,
            Err(Trouble::Wire(error)) if error.store_is_overloaded => Outcome::Overloaded,
            Err(_) => Outcome::Other,
        };
        let had_permit = permit.map(|mut permit| permit.outcome = outcome).is_some();
        match result {
            Err(_) if had_permit && outcome == Outcome::Overloaded && self.window.is_full() => {
                Err(Trouble::Throttled)
            }
            Err(Trouble::TimedOut) if self.window.is_store_busy() => Err(Trouble::Slow),
            result => result,
        }
    }

    /// Sends one request and waits for its answer, at most for `timeout` without progress, and until `latest` with progress.
    /// A request `is_large` if it needed a turn.
    pub async fn call(
        self: &Arc<Self>,
        request: v1::KvRequest,
        issued: Option<&Arc<Issued>>,
        is_large: bool,
        timeout: Duration,
        latest: Instant,
    ) -> Result<kv_response::Result, Trouble> {
        let mut now = Instant::now();
        let deadline = now + timeout;
        let slot = if is_large { &self.large } else { &self.small };
        let connection = match slot.live() {
            Some(live) => live,
            None => {
                // Boxed, here and below, because few calls wait before they send.
                let connection = Box::pin(self.connection(slot, issued, deadline)).await?;
                now = Instant::now();
                connection
            }
        };
        // First the place: a send would copy the request through each of its futures.
        let place = match connection.queue.try_reserve() {
            Ok(place) => place,
            Err(_) => {
                let reserved = Box::pin(tokio::time::timeout_at(deadline, connection.queue.reserve())).await;
                now = Instant::now();
                let reserved =
                    reserved.map_err(|_| unsent("too many requests are waiting for this store".into()))?;
                reserved.map_err(|_| unsent("stream ended".into()))?
            }
        };
        let sent =
            self.send(&connection, place, request, now, CallDeadline { at: deadline, timeout, latest });
        sent.ok_or_else(|| unsent("stream ended".into()))?.answer(issued).await
    }

    /// Queues a small request if the store is connected and the queue has room.
    pub fn try_send(&self, request: v1::KvRequest, now: Instant, deadline: CallDeadline) -> Option<Sent> {
        self.try_send_on(&self.small.live()?, request, now, deadline)
    }

    /// Like `try_send`, for a request with a batch of gets. It also returns `None` if the store does not support batches.
    pub fn try_send_gets(
        &self,
        request: v1::KvRequest,
        now: Instant,
        deadline: CallDeadline,
    ) -> Option<SentGets> {
        let connection = self.small.live().filter(|connection| connection.features.get_batches)?;
        self.try_send_on(&connection, request, now, deadline).map(SentGets)
    }

    fn try_send_on(
        &self,
        connection: &Arc<Connection>,
        request: v1::KvRequest,
        now: Instant,
        deadline: CallDeadline,
    ) -> Option<Sent> {
        if request.op.as_ref().map_or(0, op_bytes) > SMALL_BYTES_MAX {
            return None;
        }
        self.send(connection, connection.queue.try_reserve().ok()?, request, now, deadline)
    }

    /// Returns `None` if the stream has ended.
    fn send(
        &self,
        connection: &Arc<Connection>,
        place: mpsc::Permit<'_, v1::KvRequest>,
        mut request: v1::KvRequest,
        now: Instant,
        deadline: CallDeadline,
    ) -> Option<Sent> {
        // What is left by now: a store should not work for a caller who has given up. 0 would mean its default, 10 s.
        let left = deadline.at.saturating_duration_since(now).as_millis();
        let deadline_ms = u32::try_from(left).unwrap_or(u32::MAX).max(1);
        request.header.iter_mut().for_each(|header| header.deadline_ms = deadline_ms);
        // An older store would ignore the guards of an ordinary write.
        if let Some(v1::kv_request::Op::Write(write)) = &mut request.op
            && write.mutations.iter().any(|mutation| mutation.unless_kinds != 0)
        {
            request.op = Some(v1::kv_request::Op::GuardedWrite(std::mem::take(write)));
        }
        let (id, (waiter, answer)) = (self.next_id.fetch_add(ID_STEP, Ordering::Relaxed), oneshot::channel());
        request.id = id;
        // Before the request is sent, because its answer may come at once.
        connection.pending.waiters.add_with(id, waiter, Some(deadline)).then(|| {
            if let Some(v1::kv_request::Op::Get(get)) = &mut request.op
                && !get.batch.is_empty()
            {
                get.batch.iter_mut().for_each(|get| get.deadline_ms = deadline_ms);
                connection.pending.expect(id, &mut get.batch);
            }
            place.send(request);
            Sent { connection: connection.clone(), id, answer }
        })
    }

    async fn connection(
        self: &Arc<Self>,
        slot: &Arc<Slot>,
        issued: Option<&Arc<Issued>>,
        deadline: Instant,
    ) -> Result<Arc<Connection>, Trouble> {
        let (session, slot, issued) = (self.clone(), slot.clone(), issued.cloned());
        // Detached: a caller in a hurry must not end the attempt for all others, or nobody might ever connect.
        let connecting = tokio::spawn(async move { session.connected(&slot, issued.as_deref()).await });
        match tokio::time::timeout_at(deadline, connecting).await {
            Ok(Ok(connected)) => connected,
            Ok(Err(_)) => Err(unsent("connecting was interrupted".into())),
            Err(_) => Err(unsent(format!("{} does not answer", self.address))),
        }
    }

    /// One call connects for all.
    async fn connected(&self, slot: &Slot, issued: Option<&Issued>) -> Result<Arc<Connection>, Trouble> {
        let mut pause = slot.connecting.lock().await;
        // Another call may have connected while this one waited for the lock.
        if let Some(live) = slot.live() {
            return Ok(live);
        }
        let shown = issued.map(|issued| Shown(issued.signed.clone()));
        if pause.until.is_some_and(|until| Instant::now() < until) {
            if pause.of_ticket.is_none() {
                return Err(unsent(format!("{} was not reachable a moment ago", self.address)));
            }
            if pause.of_ticket == shown {
                return Err(ticket_refused("the store rejected this signed access token a moment ago"));
            }
        }
        match self.connect(issued).await {
            Ok(connection) => {
                *pause = Pause::default();
                let connection = Arc::new(connection);
                slot.live.store(Some(connection.clone()));
                Ok(connection)
            }
            Err(trouble) => {
                pause.of_ticket = shown.filter(|_| matches!(trouble, Trouble::Wire(_)));
                let wait = backoff::delay(PAUSE_FIRST, PAUSE_MAX, pause.failures, rand::random());
                pause.failures += 1;
                pause.until = Some(Instant::now() + wait);
                metrics::counter!("undb_sdk_connect_failures_total").increment(1);
                tracing::debug!(store = self.store, %trouble, "store not reachable");
                Err(trouble)
            }
        }
    }

    async fn connect(&self, issued: Option<&Issued>) -> Result<Connection, Trouble> {
        let (credentials, progress) =
            (credentials(&self.credentials, issued), rpc::TransferProgress::default());
        let channel = self.detours.channel(self.store, &self.address, credentials, progress.clone());
        let (channel, origin) = channel.map_err(|e| unsent(e.to_string()))?;
        let mut client = KvClient::with_origin(channel, origin)
            .max_decoding_message_size(rpc::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(rpc::MESSAGE_BYTES_MAX);
        let (queue, requests) = mpsc::channel(QUEUE_LEN_MAX);
        let pending = Arc::new(Pending::default());
        let first = issued.map(|issued| (issued.says.table_id, Shown(issued.signed.clone())));
        let tickets = Arc::new(Mutex::new(first.into_iter().collect::<HashMap<_, _>>()));
        let outgoing = with_tickets_once(messages(requests, pending.clone()), tickets.clone());
        let features = Arc::new(OnceLock::new());
        let outgoing = compacted(outgoing, features.clone());
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, client.session(outgoing)).await;
        let answers = match opened {
            Ok(Ok(response)) => {
                let has = |feature| response.metadata().contains_key(feature);
                features.get_or_init(|| StoreFeatures {
                    short_headers: has(undb_proto::SHORT_HEADERS),
                    get_batches: has(undb_proto::GET_BATCHES),
                });
                response.into_inner()
            }
            Ok(Err(status)) if issued.is_some() && status.code() == tonic::Code::Unauthenticated => {
                return Err(ticket_refused(status.message()));
            }
            Ok(Err(status)) => return Err(unsent(format!("{}: {}", self.address, status.message()))),
            Err(_) => return Err(unsent(format!("{} does not answer", self.address))),
        };
        let reader = Reader {
            pending: pending.clone(),
            progress,
            mark: self.mark.clone(),
            reason: "the client's runtime has shut down".into(),
        };
        // Detached: it ends with the stream, which ends when the connection is dropped: its queue closes then.
        tokio::spawn(reader.run(answers, self.time.clone()));
        let features = features.get().copied().unwrap_or_default();
        Ok(Connection { queue, pending, tickets, features, _client: client })
    }
}

fn unsent(reason: String) -> Trouble {
    Trouble::Lost { sent: false, reason }
}

fn lost(reason: &str) -> Trouble {
    Trouble::Lost { sent: true, reason: reason.to_owned() }
}

/// What a store has announced at the start of a session.
#[derive(Clone, Copy, Debug, Default)]
struct StoreFeatures {
    short_headers: bool,
    get_batches: bool,
}

/// Combines gets into batches, and names the cluster only in the first request of each message, if the store supports that.
fn compacted(
    messages: impl Stream<Item = v1::KvRequests> + Send + 'static,
    features: Arc<OnceLock<StoreFeatures>>,
) -> impl Stream<Item = v1::KvRequests> + Send + 'static {
    messages.map(move |mut message| {
        let features = features.get().copied().unwrap_or_default();
        if features.get_batches {
            message.requests = get_batches::combine(message.requests);
        }
        let mut headers = message.requests.iter_mut().filter_map(|request| request.header.as_mut());
        if let Some(first) = headers.next().filter(|_| features.short_headers) {
            headers
                .filter(|header| header.cluster_id == first.cluster_id)
                .for_each(|header| header.cluster_id.clear());
        }
        message
    })
}

fn ticket_refused(why: &str) -> Trouble {
    Trouble::Wire(v1::Error {
        log_in_again: true,
        ..undb_proto::wire_error(v1::ErrorCode::Unauthenticated, why)
    })
}

/// Takes the ticket out of each request whose store has it. Only here is it known which requests go, and in which order.
fn with_tickets_once(
    messages: impl Stream<Item = v1::KvRequests> + Send + 'static,
    tickets: Arc<Tickets>,
) -> impl Stream<Item = v1::KvRequests> + Send + 'static {
    messages.map(move |mut message| {
        for request in &mut message.requests {
            let Some(header) = request.header.as_mut().filter(|header| !header.ticket.is_empty()) else {
                continue;
            };
            let mut tickets = tickets.lock();
            if tickets.get(&header.table_id).is_some_and(|shown| shown.0 == header.ticket) {
                header.ticket = Bytes::new();
            } else {
                tickets.insert(header.table_id, Shown(header.ticket.clone()));
            }
        }
        message
    })
}

/// The outgoing half: each message takes what is queued, up to a bound. What its caller gave up meanwhile stays
/// here: sent after all, it would hold up the attempt that follows it.
fn messages(
    requests: mpsc::Receiver<v1::KvRequest>,
    pending: Arc<Pending>,
) -> impl Stream<Item = v1::KvRequests> + Send + 'static {
    futures::stream::unfold((requests, pending), |(mut requests, pending)| async move {
        let was_idle = requests.is_empty();
        let first = loop {
            let next = requests.recv().await?;
            if pending.waiters.is_wanted(next.id) {
                break next;
            }
        };
        // A task that is woken runs next, ahead of all callers that the last answers woke: each of their requests would be
        // a message, a system call and a wake-up of the store. Where nobody else is ready, this returns at once.
        if was_idle {
            tokio::task::yield_now().await;
        }
        let (mut size, mut count) = (request_bytes(&first), requests_in(&first));
        let mut message =
            v1::KvRequests { requests: Vec::with_capacity(MESSAGE_REQUESTS_MAX.min(1 + requests.len())) };
        message.requests.push(first);
        // It never waits for more: while one message is being written, the next one fills by itself.
        while count < MESSAGE_REQUESTS_MAX && size < MESSAGE_BYTES_SOFT_MAX {
            let Ok(next) = requests.try_recv() else { break };
            if !pending.waiters.is_wanted(next.id) {
                continue;
            }
            (size, count) = (size + request_bytes(&next), count + requests_in(&next));
            message.requests.push(next);
        }
        Some((message, (requests, pending)))
    })
}

/// Each get of a batch counts as a request.
fn requests_in(request: &v1::KvRequest) -> usize {
    match &request.op {
        Some(v1::kv_request::Op::Get(get)) => get.batch.len().max(1),
        _ => 1,
    }
}

fn request_bytes(request: &v1::KvRequest) -> usize {
    const HEADER: usize = 100;
    HEADER + request.op.as_ref().map_or(0, op_bytes)
}

/// What counts of a request's size: keys and values.
pub(crate) fn op_bytes(op: &v1::kv_request::Op) -> usize {
    match op {
        v1::kv_request::Op::Turn(turn) => turn.prefixes.iter().map(Bytes::len).sum(),
        v1::kv_request::Op::Write(write) | v1::kv_request::Op::GuardedWrite(write) => {
            write.mutations.iter().map(crate::op::mutation_bytes).sum()
        }
        v1::kv_request::Op::Get(get) => {
            get.keys.iter().chain(get.batch.iter().map(|get| &get.key)).map(Bytes::len).sum()
        }
        v1::kv_request::Op::Scan(_)
        | v1::kv_request::Op::ChangeBounds(_)
        | v1::kv_request::Op::Step(_)
        | v1::kv_request::Op::SiteWrites(_) => 0,
        v1::kv_request::Op::Commit(commit) => prost::Message::encoded_len(commit),
        v1::kv_request::Op::Validate(validate) => prost::Message::encoded_len(validate),
        v1::kv_request::Op::Snapshot(snapshot) => prost::Message::encoded_len(snapshot),
        v1::kv_request::Op::Query(query) => prost::Message::encoded_len(query),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{ValueWanted, get_op};
    use prost::Message;
    use undb_runtime::Clock;

    #[tokio::test]
    async fn no_message_of_small_requests_is_one_that_waits_for_room() {
        let (queue, requests) = mpsc::channel(QUEUE_LEN_MAX);
        let waiting = Arc::new(Pending::default());
        let mut answers = Vec::new();
        for id in 0..20 {
            let bytes = if id % 2 == 0 { MESSAGE_BYTES_SOFT_MAX - 200 } else { SMALL_BYTES_MAX };
            let op = Some(get_op(vec![vec![0; bytes].into()], ValueWanted::No));
            answers.push(waiting.waiters.wait(id));
            queue.send(v1::KvRequest { id, header: None, op }).await.expect("room");
        }
        drop(queue);
        let messages: Vec<_> = messages(requests, waiting).collect().await;
        assert_eq!(messages.len(), 10, "two go together");
        assert!(messages.iter().all(|message| message.encoded_len() <= 256 << 10));
    }

    /// With one worker the order of tasks is always the same.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn callers_that_are_ready_together_share_messages() {
        let (queue, requests) = mpsc::channel(QUEUE_LEN_MAX);
        let waiting = Arc::new(Pending::default());
        let _answers: Vec<_> = (0..200).map(|id| waiting.waiters.wait(id)).collect();
        let stream = tokio::spawn(messages(requests, waiting).collect::<Vec<_>>());
        tokio::spawn(async move {
            for id in 0..200 {
                let queue = queue.clone();
                tokio::spawn(async move { queue.send(v1::KvRequest { id, header: None, op: None }).await });
            }
        });
        let lens: Vec<usize> = stream.await.expect("it ends").iter().map(|m| m.requests.len()).collect();
        assert!(lens.iter().sum::<usize>() == 200 && lens.len() <= 20, "{lens:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_waits_for_others_half_of_its_time_and_a_small_one_for_nobody() {
        let time = Arc::new(ClusterTime::new(Clock::real()));
        let session = Session::new(
            1,
            "127.0.0.1:1".into(),
            Credentials::default(),
            Default::default(),
            time,
            Arc::default(),
        );
        let (left, began) = (Duration::from_secs(10), Instant::now());
        let all = session.turn(LARGE_BYTES_MAX, left).await.expect("the first");
        assert!(matches!(session.turn(SMALL_BYTES_MAX, left).await, Ok(None)));
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert!(matches!(session.turn(SMALL_BYTES_MAX + 1, left).await, Err(Trouble::Unsent)));
        assert!(began.elapsed() >= left / 2);
        drop(all);
        assert!(matches!(session.turn(2 * LARGE_BYTES_MAX, left).await, Ok(Some(_))));
    }
}
