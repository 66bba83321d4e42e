//! Carries the transport's calls between simulated stores, in place of HTTP/2.
//!
//! A stream keeps its order, as on TCP. Unlike TCP, a lossy network also drops and repeats single messages.

use super::Step;
use crate::{AddressBook, Service};
use futures::future::{BoxFuture, FutureExt};
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tower::ServiceExt;
use tower::util::BoxService;
use undb_proto::v1::RaftBatch;
use undb_runtime::rpc::{self, MESSAGE_BYTES_MAX, framing};
use undb_runtime::{Credentials, RuntimeError};

thread_local! {
    /// The network of the simulation that runs on this thread.
    static CURRENT: RefCell<Weak<Mutex<State>>> = const { RefCell::new(Weak::new()) };
}

/// Returns true if a simulation runs on this thread.
pub(crate) fn is_running() -> bool {
    CURRENT.with_borrow(Weak::strong_count) > 0
}

pub(crate) type AuthChannel = BoxService<Request<Body>, Response<Body>, Status>;

/// Returns a channel through this thread's simulated network, or a real channel if there is none.
pub(crate) fn patient_channel_with(
    address: &str,
    credentials: Credentials,
    progress: rpc::TransferProgress,
) -> Result<AuthChannel, RuntimeError> {
    let Some(network) = CURRENT.with_borrow(Weak::upgrade).map(Network) else {
        let real = rpc::patient_channel_with(address, credentials, progress)?;
        let real = ServiceExt::<Request<Body>>::map_response(real, |response| response.map(Body::new));
        return Ok(BoxService::new(real.map_err(|error| Status::from_error(error.into()))));
    };
    let (from, to) = address.split_once('>').expect("a simulated address");
    let route = (from.parse().expect("a store"), to.parse().expect("a store"));
    Ok(BoxService::new(tower::service_fn(move |request| network.clone().call(route, request))))
}

/// The address book of one store. An address names both ends of a route.
pub(super) struct Addresses(pub u64);

impl AddressBook for Addresses {
    fn address(&self, store: u64, _fallback: &str) -> Option<String> {
        Some(format!("{}>{store}", self.0))
    }
}

/// The sending store and the receiving store.
pub(super) type Route = (u64, u64);

/// What happens to the messages on a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// They are lost.
    Cut,
    /// They arrive when the route has healed.
    Stalled,
    /// Each takes up to this many steps.
    Slow(Step),
    /// Some are lost or repeated later, and some streams break.
    Lossy,
}

struct Packet {
    route: Route,
    batch: RaftBatch,
    receiver: UnboundedSender<RaftBatch>,
}

struct State {
    random: SmallRng,
    now: Step,
    servers: BTreeMap<u64, (Handle, Service)>,
    conditions: BTreeMap<Route, Condition>,
    sent: u64,
    /// By the step of their arrival, and then in the order in which they were sent.
    in_flight: BTreeMap<(Step, u64), Packet>,
    stalled: BTreeMap<(Step, u64), Packet>,
}

/// Clones are the same network.
#[derive(Clone)]
pub(super) struct Network(Arc<Mutex<State>>);

impl Network {
    /// Creates the network that all hosts on this thread use.
    pub fn install(seed: u64) -> Self {
        let state = Arc::new(Mutex::new(State {
            random: SmallRng::seed_from_u64(seed),
            now: 0,
            servers: BTreeMap::new(),
            conditions: BTreeMap::new(),
            sent: 0,
            in_flight: BTreeMap::new(),
            stalled: BTreeMap::new(),
        }));
        CURRENT.set(Arc::downgrade(&state));
        Self(state)
    }

    pub fn listen(&self, store: u64, runtime: Handle, service: Service) {
        self.0.lock().servers.insert(store, (runtime, service));
    }

    pub fn stop_listening(&self, store: u64) {
        let _server = self.0.lock().servers.remove(&store);
    }

    /// `None` heals the route.
    pub fn set_condition(&self, route: Route, condition: Option<Condition>) {
        let state = &mut *self.0.lock();
        match condition {
            Some(condition) => state.conditions.insert(route, condition),
            None => state.conditions.remove(&route),
        };
        state.in_flight.append(&mut state.stalled);
    }

    /// Delivers the messages that are due.
    pub fn deliver(&self, now: Step) {
        let state = &mut *self.0.lock();
        state.now = now;
        while let Some(first) = state.in_flight.first_entry().filter(|first| first.key().0 <= now) {
            let (key, packet) = first.remove_entry();
            match state.conditions.get(&packet.route) {
                Some(Condition::Cut) => {}
                Some(Condition::Stalled) => drop(state.stalled.insert(key, packet)),
                _ => drop(packet.receiver.send(packet.batch)),
            }
        }
    }

    fn call(
        self,
        route: Route,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        let Some((server, service)) = self.0.lock().connect(route) else {
            return std::future::ready(Err(Status::unavailable("the store is unreachable"))).boxed();
        };
        if !request.uri().path().ends_with("/Exchange") {
            // Detached: it ends with the request's body, or with the server's runtime.
            let served = server.spawn(serve(service, request));
            return served
                .map(|response| response.map_err(|_| Status::unavailable("the store is down")))
                .boxed();
        }
        let ((to_server, requests), (to_client, responses)) = (unbounded_channel(), unbounded_channel());
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, encode(UnboundedReceiverStream::new(requests)));
        // Detached: it ends with its stream.
        tokio::spawn(self.clone().forward(route, body, to_server));
        // Detached: it ends with its stream.
        server.spawn(async move {
            let response = serve(service, request).await;
            self.forward((route.1, route.0), response.into_body(), to_client).await;
        });
        let responses = UnboundedReceiverStream::new(responses).map(|batch| Ok((batch, ())));
        std::future::ready(Ok(framing::response(responses))).boxed()
    }

    /// Sends the batches of one direction of a stream, until it ends or breaks.
    async fn forward(self, route: Route, body: Body, receiver: UnboundedSender<RaftBatch>) {
        let (mut batches, mut arrival) = (pin!(framing::messages(body, MESSAGE_BYTES_MAX)), 0);
        while let Some(Ok(bytes)) = batches.next().await {
            let batch = RaftBatch::decode(bytes).expect("a batch");
            let packet = Packet { route, batch, receiver: receiver.clone() };
            let Some(next) = self.0.lock().send(packet, arrival) else { return };
            arrival = next;
        }
    }
}

impl State {
    fn connect(&self, (from, to): Route) -> Option<(Handle, Service)> {
        let is_blocked =
            |route| matches!(self.conditions.get(&route), Some(Condition::Cut | Condition::Stalled));
        self.servers.get(&to).filter(|_| !is_blocked((from, to)) && !is_blocked((to, from))).cloned()
    }

    /// Returns the step at which the packet arrives, or `None` if its stream breaks.
    fn send(&mut self, mut packet: Packet, not_before: Step) -> Option<Step> {
        let mut delay_max = 2;
        match self.conditions.get(&packet.route) {
            Some(Condition::Slow(steps)) => delay_max = *steps,
            Some(Condition::Lossy) => {
                if self.random.random_ratio(1, 25) {
                    return None;
                }
                if self.random.random_ratio(1, 4) {
                    let copy = Packet {
                        route: packet.route,
                        batch: packet.batch.clone(),
                        receiver: packet.receiver.clone(),
                    };
                    let delay = 2 << self.random.random_range(0..8);
                    self.enqueue(self.now + delay, copy);
                }
                packet.batch.messages.retain(|_| !self.random.random_ratio(1, 8));
            }
            _ => {}
        }
        let arrival = not_before.max(self.now + self.random.random_range(1..=delay_max));
        self.enqueue(arrival, packet);
        Some(arrival)
    }

    fn enqueue(&mut self, arrival: Step, packet: Packet) {
        self.sent += 1;
        self.in_flight.insert((arrival, self.sent), packet);
    }
}

async fn serve(mut service: Service, request: Request<Body>) -> Response<Body> {
    let Ok(response) = tower::Service::call(&mut service, request).await;
    response
}

fn encode(batches: impl Stream<Item = RaftBatch> + Send + 'static) -> Body {
    framing::request(batches.map(|batch| {
        let mut pieces = framing::Pieces::with_capacity(0);
        pieces.fields(&batch);
        pieces
    }))
}
