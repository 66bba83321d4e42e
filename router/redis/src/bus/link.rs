//! Keeps one proxy connected to the relay of one table, for as long as its clients use the relay.
//!
//! A proxy opens its stream when a client first needs it, and closes it after five unused minutes, unless it has used
//! scripts.
//!
//! ## Messages
//!
//! Each proxy tells the relay how many of its clients subscribe to each channel and pattern. The relay matches patterns, so it
//! can count the receivers, and it sends a message once to each proxy that needs it.
//!
//! After a change of leader, a publisher can reach the new relay before a subscriber does. Leaders move routinely, so this must
//! not lose messages:
//!
//! 1. The relay keeps a backlog of ten seconds. It replays the backlog to a proxy that has sent its subscriptions, before any
//!    new message.
//! 2. A publishing proxy sends its unanswered messages again.
//! 3. Each message carries its proxy's id and an increasing number. Receiving proxies drop a number that they have seen, and
//!    give a replayed message only to clients that had subscribed before it was published.

use super::OPTIONAL_CALL_TIMEOUT;
use super::connect::{Connector, Stream, interrupted};
use super::state::{State, Status};
use crate::Failure;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use undb_relay::v1::Answer;
use undb_relay::v1::request::Kind;
use undb_runtime::Backoff;
use undb_sdk::{Error, ErrorCode};

/// The unit of the times in `state` and `waiters`.
const TICK: Duration = Duration::from_millis(500);
const RETRY_FIRST: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(400);
/// The pause after a lasting refusal, such as that of a store without a relay.
const REFUSED_RETRY: Duration = Duration::from_secs(1);
/// For this long after a connect, other proxies may still be on their way to the same relay.
const NEW_FOR: Duration = Duration::from_secs(5);
/// The most bytes of unanswered requests. Further callers wait.
const WINDOW_BYTES: usize = 2 * undb_relay::REQUEST_BYTES_MAX;
/// What a request takes in addition to its encoding.
const CALL_BYTES: usize = 512;

pub(super) struct Link {
    pub table: String,
    /// Identifies this link in its messages, so that subscribers recognize one that was sent again.
    pub publisher: u64,
    // Taken before the lock of an inbox.
    pub state: Mutex<State>,
    pub has_requests: Notify,
    window: Semaphore,
    connector: Connector,
    stop: CancellationToken,
}

/// Withdraws a call whose caller has left, so that it is not sent after a reconnect.
struct PendingCall<'a>(&'a Link, u64);

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.0.state.lock().withdraw_call(self.1);
    }
}

impl Link {
    pub fn new(table: &str, connector: Connector, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            table: table.to_owned(),
            publisher: rand::random(),
            state: Mutex::default(),
            has_requests: Notify::new(),
            window: Semaphore::new(WINDOW_BYTES),
            connector,
            stop,
        })
    }

    /// Changes the state, and sees to it that the relay is told.
    pub fn change<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let (must_start, has_requests) = (state.note_use(), state.has_requests());
        drop(state);
        if must_start {
            // Detached: it ends with `stop`, or when the link has been unused for some minutes. It must outlive the
            // beginning of a shutdown, because the last commands still publish.
            tokio::spawn(self.clone().run());
        }
        if has_requests {
            self.has_requests.notify_one();
        }
        result
    }

    /// Sends a request behind all earlier changes of subscriptions, and waits for its answer. It is sent again after a
    /// reconnect.
    pub async fn call(self: &Arc<Self>, kind: Option<Kind>, within: Duration) -> Result<Answer, Failure> {
        self.call_in_turn(std::future::ready(Ok(())), kind, within).await
    }

    /// Like `call`, but first waits for a guard, which it holds until the request has its place in the queue.
    pub async fn call_in_turn<Guard>(
        self: &Arc<Self>,
        turn: impl Future<Output = Result<Guard, Failure>>,
        kind: Option<Kind>,
        within: Duration,
    ) -> Result<Answer, Failure> {
        let bytes = (CALL_BYTES + kind.as_ref().map_or(0, Kind::encoded_len)).min(WINDOW_BYTES);
        let call = async {
            let turn = turn.await?;
            let _window = self.window.acquire_many(bytes as u32).await;
            let (id, answer) = self.change(|state| state.add_call(kind))?;
            let _pending = PendingCall(self, id);
            drop(turn);
            answer.await.unwrap_or_else(|_| Err(self.unreachable(within)))
        };
        let answer = timeout(within, call).await.unwrap_or_else(|_| Err(self.unreachable(within)))?;
        if !answer.refusal.is_empty() {
            return Err(Failure(format!("BUSY {}", answer.refusal).into(), ErrorCode::ServerBusy, None));
        }
        Ok(answer)
    }

    /// Like `call`, but does not wait for a relay that is known to be unreachable.
    pub async fn try_call(self: &Arc<Self>, kind: impl Into<Option<Kind>>) -> Option<Answer> {
        if matches!(self.state.lock().status, Status::Interrupted) {
            return None;
        }
        self.call(kind.into(), OPTIONAL_CALL_TIMEOUT).await.ok()
    }

    /// Returns true unless the link has been connected for several seconds.
    pub fn is_new(&self) -> bool {
        !matches!(self.state.lock().status, Status::Connected(since) if since.elapsed() > NEW_FOR)
    }

    fn unreachable(&self, waited: Duration) -> Failure {
        let message = format!(
            "UNAVAILABLE the relay of table {:?}, which runs on the leader of its first shard, did not answer within \
             {waited:?}; see `undb status`",
            self.table
        );
        Failure(message.into(), ErrorCode::Unavailable, None)
    }

    async fn run(self: Arc<Self>) {
        tokio::select! {
            never = self.keep_connected() => match never {},
            () = self.tick_until_unused() => {}
            () = self.stop.cancelled() => {}
        }
    }

    async fn tick_until_unused(&self) {
        loop {
            sleep(TICK).await;
            if !self.state.lock().tick(Instant::now()) {
                return;
            }
            self.has_requests.notify_one();
        }
    }

    async fn keep_connected(&self) -> Infallible {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        let mut has_warned = false;
        loop {
            let error = match (self.connector.0)(self.table.clone()).await {
                Ok(stream) => {
                    backoff.reset();
                    has_warned = false;
                    let Err(error) = self.exchange(stream).await;
                    metrics::counter!("undb_proxy_relay_interruptions_total").increment(1);
                    error
                }
                Err(error) => error,
            };
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(table = self.table, %error, "not connected to the table's relay; retrying");
            }
            let is_lasting = error.kind() != undb_sdk::Kind::Retry;
            let status = if is_lasting { Status::Refused(error.into()) } else { Status::Interrupted };
            self.state.lock().disconnect(status);
            sleep(if is_lasting { REFUSED_RETRY } else { backoff.next_delay() }).await;
        }
    }

    async fn exchange(&self, (requests, mut events): Stream) -> Result<Infallible, Error> {
        self.state.lock().connect(Instant::now());
        let send = async {
            // When the stream takes no more requests, its remaining events are still read, and they end with the reason.
            while let Ok(permit) = requests.reserve().await {
                let next = self.state.lock().next_request();
                match next {
                    Some(request) => permit.send(request),
                    None => self.has_requests.notified().await,
                }
            }
            std::future::pending().await
        };
        let receive = async {
            let mut check = tokio::time::interval(TICK);
            let mut notices = FuturesUnordered::new();
            loop {
                tokio::select! {
                    event = events.next() => {
                        let event = event?;
                        let mut state = self.state.lock();
                        if let Some((id, handover)) = state.accept(event, Instant::now()) {
                            notices.push(handover.ended().map(move |()| id));
                        }
                        if state.has_requests() {
                            self.has_requests.notify_one();
                        }
                    }
                    Some(id) = notices.next() => {
                        self.state.lock().confirm_notice(id);
                        self.has_requests.notify_one();
                    }
                    _ = check.tick() => if !events.is_current() {
                        return Err(interrupted("the table was replaced, or has another primary site"));
                    },
                }
                // Subscribers must get the time to write what has been delivered to them.
                tokio::task::coop::consume_budget().await;
            }
        };
        tokio::select! {
            ended = send => ended,
            ended = receive => ended,
        }
    }
}
