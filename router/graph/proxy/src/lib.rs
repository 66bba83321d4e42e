//! The graph proxy: openCypher over Bolt, and HTTP/JSON.
//!
//! **What it does.** Lets Neo4j's drivers and HTTP clients query and change the graphs in tables, and finishes the
//! commits of proxies that died. **What it never does.** Keeps anything durable; knows how a graph lies in its table.
//!
//! ```text
//! Bolt ─> bolt ─┬─> work (a transaction) ─> undb-cypher ─┬─> service (rights, open graphs, threads) ─> undb-graph
//! HTTP ─> http ─┴─────────────────────────> traversals ──┘
//! ```
//! **Invariants.** A table is reached only through `Service::open`, and rights are asked anew for each statement and
//! commit. A commit that has begun is finished, whatever its client does. A failure is called transient only if nothing
//! was written. A partial answer says so, and is never the ground of a write. What is held for clients is in `room`.

mod bolt;
mod config;
mod dispatch;
mod error;
mod http;
mod retry;
mod room;
mod schema;
mod service;
mod snapshot;
mod threads;
mod work;

pub use config::{BudgetConfig, Config};
pub use service::Maker;
pub use undb_front::StartError;

use futures::future::BoxFuture;
use service::Service;
use tokio::net::TcpListener;
use undb_runtime::admin::{self, Readiness};
use undb_runtime::listen::{self, Listener, Speaks};
use undb_runtime::{Role, Shutdown, TaskFailure, Tasks, Tls, TokenCheck, Tokens, rpc};
use undb_sdk::groups::{Door, Host};
use undb_sdk::{Options, TlsOptions};

/// A graph proxy that runs.
pub type Running = undb_runtime::Running<GraphRole>;

/// What its handle shows.
#[derive(Debug)]
pub struct GraphRole {
    /// Where Bolt clients connect.
    pub bolt: String,
    /// Where HTTP clients connect.
    pub http: String,
}

impl Role for GraphRole {
    type Error = TaskFailure;

    fn outcome(&self, tasks: Result<(), TaskFailure>) -> Result<(), TaskFailure> {
        tasks
    }
}

/// Binds both ports, finds the cluster (for as long as that takes) and serves.
pub fn start(
    config: Config,
    maker: Option<Maker>,
    readiness: Readiness,
    shutdown: Shutdown,
) -> BoxFuture<'static, Result<Running, StartError>> {
    Box::pin(async move {
        let bolt = rpc::bind(&config.bolt, "Bolt").await?;
        let http = rpc::bind(&config.http, "HTTP").await?;
        let address =
            |listener: &TcpListener| listener.local_addr().map(|a| a.to_string()).unwrap_or_default();
        let role = GraphRole { bolt: address(&bolt), http: address(&http) };
        let tls = Tls::open_for_clients(config.tls.as_ref(), "client_tls", config.client_tls)?;
        let token = TokenCheck::any(config.token_file.as_ref().map(Tokens::open).transpose()?);

        let door = Door::new(Host::Proxy(config.group.clone()));
        let mut options = Options::new(config.endpoints.clone());
        options.token_file = config.token_file.clone();
        options.tls = config.tls.clone().map(TlsOptions::Files);
        options.cache_dir = config.cache_dir.clone();
        options.sites = config.sites.iter().map(undb_front::OtherSite::options).collect();
        options.door = Some(door.clone());
        options.reports_outages = true;
        let client = undb_front::connect(options, &shutdown).await?;

        let tasks = Tasks::new(shutdown.clone());
        let service = Service::start(config, client, token, door, maker, &tasks);
        let router = http::router(service.clone(), admin::probes(readiness.clone()));
        tasks.spawn_lasting(
            "graph bolt",
            bolt::serve(Listener::new(bolt, tls.clone(), Speaks::Bolt), service),
        );
        let http = Listener::new(http, tls, Speaks::Http);
        tasks.spawn_critical("graph http", listen::http::serve(http, router, shutdown));
        Ok(Running::new(role, tasks, readiness))
    })
}
