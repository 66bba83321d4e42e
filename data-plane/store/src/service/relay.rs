//! The service `Relay`, through which the proxies of a table exchange messages (docs/internals/relay.md).
//!
//! ## Invariants
//! - A hub exists only while this store leads its table's first shard, in the term in which the hub was created.
//! - Only callers with the cluster's token may join, because a hub carries the messages of all users.
//!
//! ## Memory
//!
//! The limits are for all tables of a store together.
//!
//! | Use | Share of the store's memory | When it is full |
//! |---|---|---|
//! | Undelivered messages | 1/32, from 24 to 128 MiB | `PUBLISH` fails with `BUSY`. A proxy that holds half of it loses its stream and reconnects. |
//! | Subscriptions and awaited keys | 1/64, from 4 to 128 MiB | `SUBSCRIBE` fails with `OOM`. A proxy whose keys do not fit gets every wake-up. |
//! | Backlogs | 1/256, from 2 to 32 MiB | The table's oldest messages are dropped. One table holds at most 4 MiB. |
//! | Scripts; cursors | 1/128, from 4 to 64 MiB; 1/256, from 2 to 32 MiB | The table's oldest values are dropped. One table holds at most half. |

use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::replica::registry::ReplicaRegistry;
use crate::replica::{Open, Replica};
use bytes::Bytes;
use futures::future::{Ready, ready};
use futures::{Stream, TryStreamExt, stream};
use parking_lot::Mutex;
use prost::Message;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use undb_guard::Caller;
use undb_relay::v1::{Event, Join, Request, request};
use undb_relay::{Hub, Memory, Outbox, REQUEST_BYTES_MAX};
use undb_runtime::rpc::framing;

const ATTACH: &str = "/undb.relay.v1.Relay/Attach";
/// The most streams of one store. Each proxy has one for each table that uses the relay.
pub(crate) const STREAMS_MAX: usize = 16_384;
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The status of a busy shard changes with every write, and is read at most this often.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);
/// How often a hub makes sure that its store is not an isolated former leader. This wakes a quiescent Raft group.
const QUORUM_INTERVAL: Duration = Duration::from_secs(4);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a hub without members keeps its cursors and scripts.
const UNUSED_MAX: Duration = Duration::from_secs(300);

/// The relays of the tables whose first shard this store leads.
pub struct Relays {
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub replicas: Arc<ReplicaRegistry>,
    pub memory: Memory,
    pub streams: Arc<Semaphore>,
    /// By shard. Leaf lock.
    pub hubs: Mutex<HashMap<u64, Arc<Hub>>>,
}

/// The server's half of the service.
#[derive(Clone)]
pub struct RelayServer(pub Arc<Relays>);

/// The outbox of a stream that has joined, or the reason why it has not.
type Joined = Result<Arc<Outbox>, Status>;

impl RelayServer {
    fn attach(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        if request.uri().path() != ATTACH {
            return Err(Status::unimplemented("Relay has one method: Attach"));
        }
        if Caller::of(request.extensions())?.pass.is_some() {
            return Err(Status::permission_denied(
                "the relay needs the cluster's token; users reach it through a proxy",
            ));
        }
        let place = self.0.streams.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "the store already serves the maximum of {STREAMS_MAX} relay streams"
            ))
        })?;
        let (sender, joined) = oneshot::channel();
        let (relays, requests) = (self.0.clone(), framing::messages(request.into_body(), REQUEST_BYTES_MAX));
        // The task also ends when the response is dropped, so a member whose outbox has ended leaves its hub.
        let (response_alive, response_dropped) = oneshot::channel::<Infallible>();
        self.0.lifecycle.tasks.spawn("relay stream", async move {
            tokio::select! {
                () = relays.serve(Box::pin(requests), sender) => {}
                _ = response_dropped => {}
                () = relays.lifecycle.closing.cancelled() => {}
            }
        });
        Ok(framing::response(events(joined, (place, response_alive))))
    }
}

impl NamedService for RelayServer {
    const NAME: &'static str = "undb.relay.v1.Relay";
}

impl Service<http::Request<Body>> for RelayServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        ready(Ok(self.attach(request).unwrap_or_else(Status::into_http)))
    }
}

impl Relays {
    /// Handles the requests of one stream until it ends or sends an invalid request.
    async fn serve(
        self: &Arc<Self>,
        mut requests: impl Stream<Item = Result<Bytes, Status>> + Unpin,
        joined: oneshot::Sender<Joined>,
    ) {
        let join = async {
            let first = decode(requests.try_next().await?)?;
            let Some(request::Kind::Join(join)) = &first.kind else {
                return Err(Status::invalid_argument("the first request of a relay stream must be a Join"));
            };
            Ok((self.hub(join).await?.join(), first))
        };
        let late = |_| Err(Status::unavailable("the stream did not join a relay in time"));
        let (member, first) = match timeout(JOIN_TIMEOUT, join).await.unwrap_or_else(late) {
            Ok(member) => member,
            Err(status) => {
                let _gone = joined.send(Err(status));
                return;
            }
        };
        let _gone = joined.send(Ok(member.outbox()));
        member.handle(first, Instant::now());
        while let Ok(request) = requests.try_next().await.and_then(decode) {
            member.handle(request, Instant::now());
            // One frame can hold thousands of requests, and the outboxes must be sent in between.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Returns the hub of a table, if this store leads the table's first shard.
    async fn hub(self: &Arc<Self>, join: &Join) -> Result<Arc<Hub>, Status> {
        let (names, shard) = (&self.names, join.shard_id);
        let not_leader = || {
            let (store, table) = (names.store_id, join.table_id);
            Status::unavailable(format!("store {store} does not lead the first shard of table {table}"))
        };
        let is_for_us = join.cluster_id == names.cluster_id && join.store_id == names.store_id;
        let replica = self.replicas.get(shard).filter(|_| is_for_us).ok_or_else(not_leader)?;
        let open = replica.serving().map_err(|_| not_leader())?;
        let leadership = Leadership { tenure: open.group.tenure().ok_or_else(not_leader)?, replica, open };
        let table_id = leadership.replica.descriptor.lock().table_id;
        if table_id != join.table_id || !leadership.has_quorum().await || !leadership.holds() {
            return Err(not_leader());
        }
        let hub = Hub::new(self.memory.clone());
        let known = self.hubs.lock().entry(shard).or_insert_with(|| hub.clone()).clone();
        if Arc::ptr_eq(&known, &hub) {
            let relays = self.clone();
            self.lifecycle.tasks.spawn("relay", async move {
                tokio::select! {
                    () = leadership.lost() => {}
                    () = leadership.isolated() => {}
                    () = unused(&hub) => {}
                    () = relays.lifecycle.closing.cancelled() => {}
                }
                relays.hubs.lock().remove(&shard);
                hub.close();
            });
        }
        Ok(known)
    }
}

/// One tenure in which this store leads a table's first shard.
struct Leadership {
    replica: Arc<Replica>,
    open: Arc<Open>,
    tenure: u64,
}

impl Leadership {
    fn holds(&self) -> bool {
        let is_open = self.replica.serving().is_ok_and(|open| Arc::ptr_eq(&open, &self.open));
        let is_first = self.replica.shape().range.start.is_empty();
        is_open
            && is_first
            && self.open.group.status().running
            && self.open.group.tenure() == Some(self.tenure)
    }

    async fn has_quorum(&self) -> bool {
        matches!(timeout(QUORUM_TIMEOUT, self.open.barrier.pass()).await, Ok(Ok(())))
    }

    async fn lost(&self) {
        let mut watch = self.open.group.watch();
        while self.holds() && watch.changed().await {
            sleep(STATUS_INTERVAL).await;
        }
    }

    async fn isolated(&self) {
        loop {
            sleep(QUORUM_INTERVAL).await;
            if !self.has_quorum().await || !self.holds() {
                return;
            }
        }
    }
}

/// Expires the hub's backlog, and returns when the hub has had no member for a long time.
async fn unused(hub: &Hub) {
    let mut last_used = Instant::now();
    while last_used.elapsed() < UNUSED_MAX {
        sleep(QUORUM_INTERVAL).await;
        hub.expire(Instant::now());
        if hub.members() > 0 {
            last_used = Instant::now();
        }
    }
}

fn decode(message: Option<Bytes>) -> Result<Request, Status> {
    let message = message.ok_or_else(|| Status::cancelled("the proxy has ended its requests"))?;
    Request::decode(message)
        .map_err(|error| Status::invalid_argument(format!("invalid relay request: {error}")))
}

/// The response of a stream. It keeps `held` until it is dropped.
fn events(
    joined: oneshot::Receiver<Joined>,
    held: (OwnedSemaphorePermit, oneshot::Sender<Infallible>),
) -> impl Stream<Item = Result<(Event, ()), Status>> + Send + 'static {
    let of_outbox = |state: (Arc<Outbox>, _)| {
        stream::try_unfold(state, |state| async move {
            let event = state.0.next().await.map_err(|ended| Status::unavailable(ended.to_string()))?;
            Ok::<_, Status>(Some(((event, ()), state)))
        })
    };
    let opened = async move {
        let outbox = joined.await.map_err(|_| Status::unavailable("the store is shutting down"))??;
        Ok::<_, Status>(of_outbox((outbox, held)))
    };
    stream::once(opened).try_flatten()
}
