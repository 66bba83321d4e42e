//! One of each role on one listener: what `undb dev` runs.

use crate::client::MetaClient;
use crate::running::Bound;
use crate::{Running, ServerError, access, control, meta, routing};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use undb_runtime::Shutdown;
use undb_runtime::rpc::Routes;
use undb_vfs::OsFs;

/// The control plane in one process. Its directory holds `meta/` and `routes`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// HOST:PORT to listen on, for everybody.
    pub listen: String,
    /// HOST:PORT at which stores and clients reach it; default: what it listens on.
    pub advertise: Option<String>,
    /// Its own directory.
    pub dir: PathBuf,
    /// A file with the token that every call must carry; absent: no token.
    pub token_file: Option<PathBuf>,
    /// The same for what administrators call. It is required with `token_file`.
    pub admin_token_file: Option<PathBuf>,
    /// As in the configuration of a metadata member.
    pub cold_backup_url: Option<String>,
    /// The same.
    pub encryption_key_file: Option<PathBuf>,
    /// What cluster control decides by.
    pub tuning: control::Tuning,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:7380".into(),
            advertise: None,
            dir: "undb-data/control".into(),
            token_file: None,
            admin_token_file: None,
            cold_backup_url: None,
            encryption_key_file: None,
            // A StoreCluster is only a class here: its tables share the stores of `default`.
            tuning: control::Tuning { share_default_stores: true, ..control::Tuning::default() },
        }
    }
}

/// Starts all four roles. Stores are given its `address` as that of cluster control.
pub fn start(config: Config, shutdown: Shutdown) -> BoxFuture<'static, Result<Running, ServerError>> {
    Box::pin(async move {
        config.tuning.validate()?;
        let tokens = [&config.token_file, &config.admin_token_file];
        let bound = Bound::open(&config.listen, &config.advertise, tokens, &None, shutdown).await?;
        let shell = &bound.shell;
        let here = vec![shell.advertise.clone()];
        // Alone it waits for nobody; after a restart it stays quiet for twice the election time.
        let meta_config = meta::Config {
            dir: config.dir.join("meta"),
            cold_backup_url: config.cold_backup_url.clone(),
            encryption_key_file: config.encryption_key_file.clone(),
            heartbeat_ms: 100,
            election_ms: 300,
            ..meta::Config::default()
        };
        let member = meta::open(meta_config, shell, Arc::new(OsFs::default())).await?;
        let client = MetaClient::start(&here, shell.credentials.clone(), &shell.tasks)?;
        let control = control::open(config.tuning, shell, client.clone())?;
        control.note_alone();
        let routing_config = routing::Config {
            meta: here.clone(),
            last_good_file: Some(config.dir.join("routes")),
            ..routing::Config::default()
        };
        let routing = routing::open(routing_config, shell, client.clone()).await?;
        let access_config = access::Config { meta: here.clone(), routers: here, ..access::Config::default() };
        let routes = member.add_to(Routes::default(), shell);
        let routes = control::add_to(routes, &control, shell);
        let routes = routing::add_to(routes, &routing, shell);
        let callers = access::Callers::start("access", client, &shell.tasks);
        let routes = access::add_to(routes, access_config, &callers, shell);
        Ok(bound.serve(routes))
    })
}
