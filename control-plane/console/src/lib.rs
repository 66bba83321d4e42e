//! The planner process: usage history, capacity plans and the web console.
//!
//! It samples the usage of the cluster, keeps the history in a system table, forecasts and plans from that history, and
//! serves the pages that show all this. It is only a client of the cluster, so neither serving nor repair ever waits for it.

mod config;
pub mod plans;
pub mod usage;
pub mod web;

pub use config::{Config, HISTORY_TABLE_DEFAULT};

use axum::Router;
use futures::future::BoxFuture;
use std::net::SocketAddr;
use std::time::Duration;
use undb_runtime::admin::{self, Readiness};
use undb_runtime::listen::{self, Listener, Speaks};
use undb_runtime::{Role, RuntimeError, Shutdown, TaskFailure, Tasks, Tls, rpc};
use undb_sdk::{Admin, Options, TlsOptions};
use usage::Usage;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A planner that has been started.
pub type Running = undb_runtime::Running<PlannerRole>;

/// The state of a running planner.
pub struct PlannerRole {
    /// The address of the console.
    pub address: SocketAddr,
    /// The samples, history and forecasts.
    pub usage: Usage,
}

impl Role for PlannerRole {
    type Error = TaskFailure;

    fn outcome(&self, tasks: Result<(), TaskFailure>) -> Result<(), TaskFailure> {
        tasks
    }
}

/// The reason why a planner does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port or a file cannot be used.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// A setting is invalid.
    #[error("{0}")]
    Config(String),
}

/// Starts the planner. It does not wait for the cluster, because the console must also work during an outage.
pub fn start(
    config: Config,
    readiness: Readiness,
    shutdown: Shutdown,
) -> BoxFuture<'static, Result<Running, StartError>> {
    Box::pin(async move {
        config.validate().map_err(StartError::Config)?;
        let listener = rpc::bind(&config.listen, "the console").await?;
        let address = listener.local_addr().map_err(|error| RuntimeError::Serve(error.to_string()))?;
        let requires_login = config.admin_token_file.is_some();
        let tls = Tls::open_for_clients(config.tls.as_ref(), "console_tls", config.console_tls)?;

        let anonymous =
            Options::new(config.endpoints.clone()).tls(config.viewer_tls().map(TlsOptions::Files));
        let mut own = anonymous.clone().tls(config.tls.clone().map(TlsOptions::Files));
        own.token_file.clone_from(&config.admin_token_file);
        own.timeouts.admin = CALL_TIMEOUT;
        let admin = Admin::new(&own).map_err(|error| StartError::Config(error.to_string()))?;
        let tasks = Tasks::new(shutdown.clone());
        let usage = usage::start(&config, own, admin.clone(), &tasks);
        plans::start(&config, admin, usage.clone(), &tasks);

        let probes = admin::probes(readiness.clone());
        let probes = if requires_login { probes } else { listen::http::for_this_machine_only(probes) };
        let router = pages(anonymous, requires_login, tls.is_some(), usage.clone()).merge(probes);
        let listener = Listener::new(listener, tls, Speaks::Http);
        tasks.spawn_critical("console", listen::http::serve(listener, router, shutdown));
        Ok(Running::new(PlannerRole { address, usage }, tasks, readiness))
    })
}

/// Returns the pages of the console. `sdk` has no token, because pages call the cluster with the viewer's token.
fn pages(sdk: Options, requires_login: bool, is_https: bool, usage: Usage) -> Router {
    web::router(web::Settings { sdk, requires_login, is_https }, usage)
}
