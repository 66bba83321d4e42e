//! What clients ask.

use super::Routing;
use super::encoded::IN_RESOLVE;
use super::rights::Shown;
use super::stay::{Stay, charge_route, last_update};
use super::subscriber::Subscriber;
use futures::stream;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use undb_guard::Caller;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::listen::Peer;
use undb_runtime::rpc::spliced::{Spliced, respond};

/// Subscriptions of one connection. A client has one.
const SUBSCRIPTIONS_MAX: usize = 4;

impl Routing {
    pub(super) fn wrong_cluster(&self, asked: &str) -> Option<v1::Error> {
        let now = self.0.publisher.now();
        let differs = !asked.is_empty() && !now.cluster_id.is_empty() && asked != now.cluster_id;
        differs.then(|| {
            let message = format!("this is cluster {}, not {asked}; check the endpoint", now.cluster_id);
            wire_error(ErrorCode::ClusterMismatch, message)
        })
    }
}

#[tonic::async_trait]
impl v1::router_server::Router for Routing {
    async fn resolve(
        &self,
        request: Request<v1::ResolveRequest>,
    ) -> Result<Response<v1::ResolveResponse>, Status> {
        let caller = Caller::of(request.extensions())?;
        let pass = match self.enter(caller.tenant(), request.extensions().get::<Peer>()).await {
            Ok(pass) => pass,
            Err(refused) => return Ok(Response::new(*refused)),
        };
        if let Some(answer) = self.instead_of_route(&caller, request.get_ref()) {
            return Ok(Response::new(answer));
        }
        let is_probe = request.metadata().contains_key(super::PROBE_HEADER) && caller.pass.is_none();
        let request = request.into_inner();
        if !is_probe {
            metrics::counter!("undb_router_resolves_total").increment(1);
            self.0.publisher.hold(&request.table);
        }
        let routes = self.0.publisher.now();
        let found = match self.wrong_cluster(&request.cluster_id) {
            Some(error) => Err(error),
            None => routes.find(&request.table),
        };
        let mut encoded = None;
        let response = match found {
            Ok(route) if request.known.is_some() && request.known == route.version => {
                v1::ResolveResponse { not_modified: true, ..Default::default() }
            }
            Ok(route) => {
                charge_route(pass.as_ref(), &route);
                encoded = Some(self.0.encoded.of(&routes, &route));
                v1::ResolveResponse::default()
            }
            Err(error) => v1::ResolveResponse { error: Some(error), ..Default::default() },
        };
        let (cluster_id, incarnation, metadata_away) = (routes.cluster_id, routes.incarnation, routes.stale);
        let router_group = if request.table.is_empty() { self.0.config.group.clone() } else { String::new() };
        let response =
            v1::ResolveResponse { cluster_id, incarnation, metadata_away, router_group, ..response };
        let Some(route) = encoded else { return Ok(Response::new(response)) };
        let whole = Spliced::with_field(&response, IN_RESOLVE, route);
        Ok(respond(response, stream::iter([Ok(whole)])))
    }

    type SubscribeStream = stream::Empty<Result<v1::RouteUpdate, Status>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<v1::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let (caller, peer) = (Caller::of(request.extensions())?, request.extensions().get::<Peer>().cloned());
        let stay = match self.enter(caller.tenant(), peer.as_ref()).await {
            Ok(pass) => Stay::new(self.0.door.clone(), pass),
            Err(refused) => {
                let last = Spliced::plain(&last_update(*refused));
                return Ok(respond(stream::empty(), stream::iter([Ok(last)])));
            }
        };
        let places = request.extensions().get::<Peer>();
        let places = places.and_then(|peer| peer.keep(|| Semaphore::new(SUBSCRIPTIONS_MAX)));
        let place = places.map(Semaphore::try_acquire_owned).transpose().map_err(|_| {
            let message =
                format!("at most {SUBSCRIPTIONS_MAX} subscriptions can share a connection; close some");
            Status::resource_exhausted(message)
        })?;
        let (updates, receiver) = mpsc::channel(self.0.config.queue_len_max);
        let shown = Shown::new(self, caller);
        let subscriber = Subscriber::new(self.clone(), updates, shown)
            .ok_or_else(|| Status::resource_exhausted("this router has reached its subscriber limit"))?;
        self.0.tasks.spawn("router-subscriber", async move {
            subscriber.run(request.into_inner(), stay).await;
            drop(place);
        });
        Ok(respond(stream::empty(), ReceiverStream::new(receiver)))
    }

    /// A hint that a route is old. Nothing is taken over from it: whoever may read one table may call this, and a
    /// leader that is made up would mislead all others. What its rules have stopped is only shown.
    async fn report(&self, request: Request<v1::RouteReport>) -> Result<Response<v1::Empty>, Status> {
        let said = &request.get_ref().intercepted;
        if !said.is_empty() {
            self.0.publisher.now().stops.note_of_client(&Caller::of(request.extensions())?, said);
        }
        metrics::counter!("undb_router_reports_total").increment(1);
        Ok(Response::new(v1::Empty {}))
    }
}
