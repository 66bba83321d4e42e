//! The routing service: what is where, versioned and pushed.
//!
//! ```text
//! metadata watch --ranges, replicas, stores--+
//!                                            +--> build --> Published --> Resolve, Subscribe
//! control --leaders------------------------- +                 |
//!                                                              v
//!                                     last-good file (served as stale while metadata is away)
//! ```
//! Invariants: a shard's epoch and term never go back; a route with a hole is refused and the last
//! good one stays; only what metadata says removes a route, never its absence; one that takes much away
//! waits until stores bear it out (`held`).
//!
//! ## Blocked updates
//!
//! A router, like a client, probes the stores while a route update is blocked. It accepts the update when at least one probe
//! confirms it, and no probed key is served only by the old route. If no store responds, the update stays blocked
//! (`undb_router_held_tables`), except for key ranges that a metadata recovery reported as missing.

mod build;
mod config;
mod encoded;
mod held;
mod last_good;
mod leaders;
mod publish;
mod rights;
mod service;
mod stay;
mod stops;
mod subscriber;

pub use config::Config;
pub use last_good::read_routes;

use crate::client::MetaClient;
use crate::running::{Bound, QUESTION_BYTES_MAX, Shell};
use crate::{Running, ServerError};
use futures::future::BoxFuture;
use last_good::LastGood;
use leaders::Leaders;
use publish::Publisher;
use std::sync::Arc;
use tonic::service::interceptor::InterceptedService;
use undb_proto::v1::router_server::RouterServer;
use undb_runtime::Shutdown;
use undb_runtime::rpc::spliced::Splicing;
use undb_runtime::rpc::{MESSAGE_BYTES_MAX, Routes};
use undb_sdk::groups::{Door, Host};

/// The metadata key of a health probe's `Resolve`. The router neither counts the call nor keeps the route.
pub(crate) const PROBE_HEADER: &str = "undb-probe";

/// Starts routing on its own listener.
pub fn start(config: Config, shutdown: Shutdown) -> BoxFuture<'static, Result<Running, ServerError>> {
    Box::pin(async move {
        config.validate()?;
        let tokens = [&config.token_file, &config.admin_token_file];
        let bound = Bound::open(&config.listen, &config.advertise, tokens, &config.tls, shutdown).await?;
        let shell = &bound.shell;
        let meta = MetaClient::start(&config.meta, shell.credentials.clone(), &shell.tasks)?;
        let mut identity = crate::report::describe("router", &shell.advertise);
        identity.group.clone_from(&config.group);
        let routing = open(config, shell, meta.clone()).await?;
        crate::report::start_in_control_plane(shell, identity, move || {
            meta.state().control_lease().address.clone()
        });
        let routes = add_to(Routes::default(), &routing, shell);
        Ok(bound.serve(routes))
    })
}

/// What routing's parts share. Clones are the same.
#[derive(Clone)]
pub(crate) struct Routing(Arc<Inner>);

struct Inner {
    config: Config,
    meta: MetaClient,
    leaders: Leaders,
    publisher: Publisher,
    encoded: encoded::Encoded,
    door: Arc<Door>,
    guard: Arc<undb_guard::Guard>,
    tasks: undb_runtime::Tasks,
}

/// Routing without its listener.
pub(crate) async fn open(config: Config, shell: &Shell, meta: MetaClient) -> Result<Routing, ServerError> {
    config.validate()?;
    let last_good = LastGood::new(config.last_good_file.clone());
    let loading = last_good.clone();
    let loaded = tokio::task::spawn_blocking(move || loading.load()).await.unwrap_or_default();
    let publisher = Publisher::new(loaded);
    let door = Door::new(Host::Router(config.group.clone()));
    door.follow(&publisher.now().groups);
    let guard = rights::open(config.last_good_file.as_deref(), &meta, &shell.tasks).await;
    let routing = Routing(Arc::new(Inner {
        leaders: Leaders::default(),
        publisher,
        encoded: Default::default(),
        door,
        guard,
        meta,
        config,
        tasks: shell.tasks.clone(),
    }));
    shell
        .tasks
        .spawn_until_end("router-leaders", leaders::follow(routing.clone(), shell.credentials.clone()));
    shell.tasks.spawn_until_end("router-publish", publish::publish(routing.clone()));
    shell.tasks.spawn_until_end("router-held", held::probe(routing.clone(), shell.credentials.clone()));
    shell.tasks.spawn_until_end("router-stops", stops::report(routing.clone(), shell.credentials.clone()));
    let shutdown = shell.tasks.shutdown().clone();
    shell.tasks.spawn_lasting("router-last-good", last_good::save(routing.clone(), last_good, shutdown));
    // Ready also with the last good routes: clients must find their stores while metadata is away.
    let known = routing.clone();
    shell.readiness.register("router", move || match known.0.publisher.now().begun {
        true => Ok(()),
        false => Err("there are no routes yet; check that metadata is ready".into()),
    });
    Ok(routing)
}

/// Adds what routing serves.
pub(crate) fn add_to(routes: Routes, routing: &Routing, shell: &Shell) -> Routes {
    let service = RouterServer::new(routing.clone())
        .max_decoding_message_size(QUESTION_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let door = routing.0.door.clone();
    let entrance = undb_guard::Entrance::new(shell.check.clone(), routing.0.guard.clone())
        .seating(move |tenant, peer| door.seat(tenant, peer).is_ok());
    routes.add_service(InterceptedService::new(Splicing(service), entrance))
}
