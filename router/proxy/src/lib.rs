//! The Redis protocol, HTTP and a gRPC gateway in front of the SDK.
//!
//! **What it does.** Lets Redis clients use tables (six data types and scripts; `command` has the
//! list), and HTTP clients read and write keys. It keeps no data: any number of proxies can stand
//! beside one another.
//!
//! **What it never does.** It imports nothing of the data plane or the control plane; it caches no data
//! except the immutable pages of collections.
//!
//! ```text
//! Redis ─> server ─> connection ─ resp ─> session ─> command ─┬──────────> keyspace ─> SDK
//!                                            multi ─> staged ─┘ (layout: where keys lie)
//!                                            bus ─> the table's relay ─> the other proxies
//! HTTP ──> http ──────────────────────────────────> command ──────────────> keyspace ─> SDK
//! gRPC ──> gateway ───────────────────────────────────────────────────────────────────> SDK
//! ```
//! **Invariants.** The commands of a connection take effect, and are answered, in their order.
//! What a client can make the proxy hold or compute is bounded, before the token much more so. A user's
//! commands reach a table only through `users`.
//!
//! **Where to start**: `session.rs`. The commands and the data model are in `undb-redis`, whose modules this crate imports under
//! their own names. Their tests need a session, so they are in `tests` here.

mod clients;
mod commit;
mod config;
mod connection;
mod conversions;
mod gateway;
mod http;
mod idempotent;
mod key_counts;
mod logins;
#[cfg(test)]
mod memory;
mod multi;
mod records;
mod seat;
mod server;
mod session;
mod snapshots;
mod statistics;
mod tables;
#[cfg(test)]
mod tests;
mod users;
mod watchers;
mod zone;

pub use config::{Config, DumpStreamEncoding};
use futures::future::BoxFuture;
pub use tables::ALL as ALL_TABLES;
pub use undb_front::{OtherSite, StartError};

use std::sync::Arc;
use tokio::net::TcpListener;
#[cfg(test)]
use undb_redis::semantics;
use undb_redis::{Failure, bus, collection, command, cursors, import, keyspace, layout, resp, room, staged};
use undb_runtime::admin::{self, Readiness};
use undb_runtime::listen::{self, Listener, Speaks};
use undb_runtime::{Role, Shutdown, TaskFailure, Tasks, Tls, TokenCheck, Tokens, rpc};
use undb_sdk::groups::{Door, Host};
use undb_sdk::{Client, Options, TlsOptions};

/// A proxy that runs.
pub type Running = undb_runtime::Running<ProxyRole>;

/// What its handle shows.
#[derive(Debug)]
pub struct ProxyRole {
    /// Where Redis clients connect.
    pub resp: String,
    /// Where HTTP clients connect.
    pub http: String,
    /// Where gRPC clients connect, if the gateway is on.
    pub grpc: Option<String>,
}

impl Role for ProxyRole {
    type Error = TaskFailure;

    fn outcome(&self, tasks: Result<(), TaskFailure>) -> Result<(), TaskFailure> {
        tasks
    }
}

/// Binds its ports, finds the cluster (for as long as that takes) and serves.
pub fn start(
    config: Config,
    readiness: Readiness,
    shutdown: Shutdown,
) -> BoxFuture<'static, Result<Running, StartError>> {
    Box::pin(async move {
        let resp = rpc::bind(&config.resp, "the Redis protocol").await?;
        let http = rpc::bind(&config.http, "HTTP").await?;
        let grpc = match &config.grpc {
            Some(address) => Some(rpc::bind(address, "the gRPC gateway").await?),
            None => None,
        };
        let tokens = config.token_file.as_ref().map(Tokens::open).transpose()?;
        let address =
            |listener: &TcpListener| listener.local_addr().map(|a| a.to_string()).unwrap_or_default();
        let (resp_address, http_address) = (address(&resp), address(&http));
        let tls = Tls::open_for_clients(config.tls.as_ref(), "resp_tls", config.resp_tls)?;
        let check = TokenCheck::any(tokens);
        let grpc_address = grpc.as_ref().map(address);

        let mut options = Options::new(config.endpoints.clone());
        options.token_file = config.token_file.clone();
        options.tls = config.tls.clone().map(TlsOptions::Files);
        options.cache_dir = config.cache_dir.clone();
        options.zone = config.zone.clone();
        let late_zone = options.late_zone.clone();
        options.sites = config.sites.iter().map(OtherSite::options).collect();
        let door = Door::new(Host::Proxy(config.group.clone()));
        options.door = Some(door.clone());
        let client = undb_front::connect(options, &shutdown).await?;
        let (deputy, cluster_id) = (client.deputy(), client.cluster_id());
        let tables = tables::Tables::new(&config.tables);
        let room = room::Room::new(undb_runtime::memory_bytes());
        let relays = bus::Connector::cluster(client.clone());
        let shared = server::Shared::new(check, tables, config.connections_max, room, opener(client.clone()));
        let shared = Arc::new(shared.behind(door).with_relays(relays).with_client(client.clone()));
        if let Some(encoding) = config.dump_stream_encoding {
            shared.collections.dump_stream_encoding.get_or_init(|| encoding.into());
        }

        let tasks = Tasks::new(shutdown.clone());
        shared.users.get_or_init(|| users::Users::start(deputy, &tasks));
        if let Some(file) = config.zone_file.clone().filter(|_| config.zone.is_empty()) {
            tasks.spawn_until_end("proxy zone", zone::read_when_written(file, late_zone));
        }
        tasks.spawn("proxy collector", shared.collector.clone().run(shutdown.clone()));
        tasks.spawn_until_end("proxy tables", shared.clone().watch_listed_tables());
        let conversions = undb_front::convert_tables(client, conversions::converter(shared.clone()));
        tasks.spawn_until_end("proxy conversions", conversions);
        let router = http::router(shared.clone(), admin::probes(readiness.clone()));
        if let Some(grpc) = grpc {
            let access = gateway::AccessService::new(&config);
            tasks.spawn_critical(
                "proxy grpc",
                gateway::serve(grpc, tls.clone(), shared.clone(), cluster_id, access, shutdown.clone()),
            );
        }
        let resp = Listener::new(resp, tls.clone(), Speaks::Resp);
        let http = Listener::new(http, tls, Speaks::Http);
        tasks.spawn_lasting("proxy resp", server::serve(resp, shared, tasks.clone()));
        tasks.spawn_critical("proxy http", listen::http::serve(http, router, shutdown));
        Ok(Running::new(
            ProxyRole { resp: resp_address, http: http_address, grpc: grpc_address },
            tasks,
            readiness,
        ))
    })
}

fn opener(client: Client) -> server::Opener {
    Box::new(move |name| {
        let client = client.clone();
        Box::pin(async move { Ok(layout::keyspace_of(client.table(&name).await?.reading_raw())) })
    })
}
