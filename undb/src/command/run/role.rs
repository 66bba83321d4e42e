//! The roles: their configurations and how each is started and waited for.

use super::settings::Settings;
use crate::exit::{Exit, Failure, Outcome};
use undb_runtime::admin::{Pages, Readiness};
use undb_runtime::{RuntimeError, Shutdown, Tls, close_directory};
use undb_server::ServerError;
use undb_server::report::{self, Process};
use undb_store::StoreError;

/// What a process can be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// Member of the Raft group that stores the metadata: tables, shards, stores and policies
    Meta,
    /// Cluster control, which places, repairs, rebalances, splits and merges shards
    Control,
    /// Routing server, which tells clients where shards and their leaders are
    Router,
    /// Access server, the entry point for discovery, logins and admin requests
    Access,
    /// Storage node, which holds shard replicas and serves reads and writes
    Store,
    /// Proxy for Redis, HTTP and gRPC clients
    Proxy,
    /// Graph proxy, which serves openCypher over Bolt and HTTP
    Graph,
    /// Planner, which records usage history, plans capacity and serves the web console
    Planner,
    /// Link process, which replicates tables between sites
    Link,
}

impl Role {
    /// Every field with its unit and default.
    pub fn documented_config(self) -> &'static str {
        match self {
            Self::Meta => include_str!("config/meta.toml"),
            Self::Control => include_str!("config/control.toml"),
            Self::Router => include_str!("config/router.toml"),
            Self::Access => include_str!("config/access.toml"),
            Self::Store => include_str!("config/store.toml"),
            Self::Proxy => include_str!("config/proxy.toml"),
            Self::Graph => include_str!("config/graph.toml"),
            Self::Planner => include_str!("config/planner.toml"),
            Self::Link => include_str!("config/link.toml"),
        }
    }

    /// Runs it until it ends. `readiness` gets its checks, `pages` what it has to show.
    pub async fn run(
        self,
        settings: Settings,
        readiness: &Readiness,
        pages: &Pages,
        shutdown: &Shutdown,
    ) -> Outcome<()> {
        let server = match settings {
            Settings::Meta(config) => {
                close_directory(&config.dir);
                undb_server::meta::start(config, shutdown.clone()).await
            }
            Settings::Control(config) => undb_server::control::start(config, shutdown.clone()).await,
            Settings::Router(config) => undb_server::routing::start(config, shutdown.clone()).await,
            Settings::Access(config) => undb_server::access::start(config, shutdown.clone()).await,
            Settings::Store(config) => return store(config, readiness, pages, shutdown).await,
            Settings::Proxy(config) => return proxy(config, readiness, shutdown).await,
            Settings::Graph(config) => return graph(config, readiness, shutdown).await,
            Settings::Planner(config) => return planner(config, readiness, shutdown).await,
            Settings::Link(config) => return link(config, readiness, shutdown).await,
        };
        let running = server.map_err(server_failed)?;
        tracing::info!(role = self.name(), address = %running.address, "role serves");
        started(readiness);
        let checks = running.readiness.clone();
        readiness.register(self.name(), move || first_reason(&checks));
        running.join().await.map_err(Failure::local)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Control => "control",
            Self::Router => "router",
            Self::Access => "access",
            Self::Store => "store",
            Self::Proxy => "proxy",
            Self::Graph => "graph",
            Self::Planner => "planner",
            Self::Link => "link",
        }
    }
}

fn started(readiness: &Readiness) {
    readiness.register("started", || Ok(()));
}

fn process(role: Role, address: &str, readiness: &Readiness) -> Process {
    Process { role: role.name(), address: address.into(), readiness: readiness.clone(), ..Process::default() }
}

/// Folds the checks of a part into one of the process.
fn first_reason(checks: &Readiness) -> Result<(), String> {
    match checks.not_ready().into_iter().next() {
        Some((name, reason)) => Err(format!("{name}: {reason}")),
        None => Ok(()),
    }
}

async fn store(
    config: undb_store::Config,
    readiness: &Readiness,
    pages: &Pages,
    shutdown: &Shutdown,
) -> Outcome<()> {
    close_directory(&config.dir);
    // The store explains a bad token file or certificate better, so that error is returned only if it starts.
    let credentials = store_credentials(&config);
    if let Ok(credentials) = &credentials {
        report::learn_time(config.control.clone(), credentials.clone()).await;
    }
    let running = undb_store::start(config.clone(), shutdown.clone()).await.map_err(store_failed)?;
    tracing::info!(role = "store", address = running.address, store = running.store_id, "role serves");
    started(readiness);
    let checks = running.readiness.clone();
    readiness.register("store", move || checks.check());
    pages.register("/replicas", running.replicas_page());
    let requests = Some(std::sync::Arc::new(running.request_stats()) as _);
    let concerns = running.concerns.clone();
    Process {
        store_id: running.store_id,
        requests,
        concerns,
        ..process(Role::Store, &running.address, readiness)
    }
    .start_reporting(config.control, credentials?, shutdown);
    running.join().await.map_err(store_failed)
}

fn store_credentials(config: &undb_store::Config) -> Outcome<undb_runtime::Credentials> {
    let tls = config.tls.clone().map(Tls::open).transpose()?;
    Ok(undb_runtime::Credentials::new(config.tokens()?.shown(), tls))
}

async fn proxy(config: undb_proxy::Config, readiness: &Readiness, shutdown: &Shutdown) -> Outcome<()> {
    let running =
        undb_proxy::start(config.clone(), readiness.clone(), shutdown.clone()).await.map_err(proxy_failed)?;
    tracing::info!(
        role = "proxy",
        resp = running.resp,
        http = running.http,
        grpc = running.grpc,
        "role serves"
    );
    started(readiness);
    let credentials = report::credentials(config.token_file.as_deref(), None, config.tls)?;
    Process { group: config.group, ..process(Role::Proxy, &running.resp, readiness) }.start_reporting(
        config.endpoints,
        credentials,
        shutdown,
    );
    running.join().await.map_err(Failure::local)
}

async fn graph(config: undb_graph_proxy::Config, readiness: &Readiness, shutdown: &Shutdown) -> Outcome<()> {
    let running = undb_graph_proxy::start(config.clone(), None, readiness.clone(), shutdown.clone())
        .await
        .map_err(proxy_failed)?;
    tracing::info!(role = "graph", bolt = running.bolt, http = running.http, "role serves");
    started(readiness);
    let credentials = report::credentials(config.token_file.as_deref(), None, config.tls)?;
    Process { group: config.group, ..process(Role::Graph, &running.bolt, readiness) }.start_reporting(
        config.endpoints,
        credentials,
        shutdown,
    );
    running.join().await.map_err(Failure::local)
}

async fn planner(config: undb_console::Config, readiness: &Readiness, shutdown: &Shutdown) -> Outcome<()> {
    let running = undb_console::start(config.clone(), readiness.clone(), shutdown.clone())
        .await
        .map_err(planner_failed)?;
    tracing::info!(role = "planner", console = %running.address, "role serves");
    started(readiness);
    let credentials = report::credentials(None, config.admin_token_file.as_deref(), config.tls)?;
    process(Role::Planner, &running.address.to_string(), readiness).start_reporting(
        config.endpoints,
        credentials,
        shutdown,
    );
    running.join().await.map_err(Failure::local)
}

async fn link(config: undb_link::Config, readiness: &Readiness, shutdown: &Shutdown) -> Outcome<()> {
    let running = undb_link::start(config.clone(), readiness.clone(), shutdown.clone()).await?;
    tracing::info!(role = "link", address = %running.address, "role serves");
    started(readiness);
    let credentials = report::credentials(None, config.admin_token_file.as_deref(), config.tls)?;
    process(Role::Link, &running.address.to_string(), readiness).start_reporting(
        config.endpoints,
        credentials,
        shutdown,
    );
    running.join().await.map_err(Failure::local)
}

/// Converts the error of a planner that did not start.
pub fn planner_failed(error: undb_console::StartError) -> Failure {
    match error {
        undb_console::StartError::Runtime(error) => error.into(),
        undb_console::StartError::Config(message) => Failure::invalid(message),
    }
}

/// A server that did not start.
pub fn server_failed(error: ServerError) -> Failure {
    match error {
        ServerError::Runtime(error) => error.into(),
        ServerError::Config { .. } => Failure::invalid(error),
        ServerError::Damaged { .. } => Failure::new(Exit::Corrupt, error),
        _ => Failure::local(error),
    }
}

/// A store that did not start, or ended by itself.
pub fn store_failed(error: StoreError) -> Failure {
    let exit = match &error {
        StoreError::Config(_) => Exit::Invalid,
        StoreError::Corrupt { .. } | StoreError::Damaged { .. } | StoreError::IdentityMissing { .. } => {
            Exit::Corrupt
        }
        StoreError::Stopped => Exit::Interrupted,
        StoreError::Internal(_) | StoreError::Raft(_) => Exit::Internal,
        _ => Exit::Local,
    };
    Failure::new(exit, error)
}

/// A proxy that did not start.
pub fn proxy_failed(error: undb_proxy::StartError) -> Failure {
    match error {
        undb_proxy::StartError::Runtime(error) => RuntimeError::into(error),
        undb_proxy::StartError::Cluster(error) => error.into(),
        undb_proxy::StartError::Ended => Failure::new(Exit::Interrupted, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use undb_runtime::config;

    /// The documented file says exactly what the code does without a file, field by field.
    fn documents<T: Serialize + DeserializeOwned>(role: Role, default: &T, optional: &[&str]) {
        let text = role.documented_config();
        let parsed: T = config::parse(text, role.name()).expect("the documented file is read");
        let json = |value: &T| serde_json::to_value(value).expect("plain data");
        assert_eq!(json(&parsed), json(default), "{role:?}");
        for field in fields(&json(default)) {
            assert!(
                text.contains(&format!("\n{field} = "))
                    || optional.contains(&field.as_str()) && text.contains(&format!("\n# {field} = ")),
                "{role:?}: {field} is not documented"
            );
        }
    }

    /// The commented-out table is one that is read, with every field of it.
    #[test]
    fn the_table_tls_of_every_role_is_documented() {
        let roles = <Role as clap::ValueEnum>::value_variants();
        for &role in roles {
            let text = role.documented_config();
            let (_, table) = text.split_once("# [tls]\n").expect("a table tls");
            let lines = table.lines().filter(|l| l.contains("_file = "));
            let table: String = lines.map(|l| format!("{}\n", l.trim_start_matches("# "))).collect();
            let files: undb_runtime::TlsFiles = config::parse(&table, role.name()).expect("it is read");
            assert!(files.cert_file.is_some() && files.key_file.is_some(), "{role:?}");
        }
    }

    /// So the printed files work beside one another as they are.
    #[test]
    fn no_two_roles_listen_on_one_address_by_default() {
        let roles = <Role as clap::ValueEnum>::value_variants();
        let lines = roles.iter().flat_map(|role| role.documented_config().lines());
        let address = |line: &str| {
            let (field, address) = line.split_once(" = ")?;
            ["listen", "resp", "bolt", "http"].contains(&field).then(|| address.to_owned())
        };
        let all: Vec<String> = lines.filter_map(address).collect();
        let different: std::collections::BTreeSet<&String> = all.iter().collect();
        assert_eq!((all.len(), different.len()), (11, 11), "{all:?}");
    }

    fn fields(value: &serde_json::Value) -> Vec<String> {
        let serde_json::Value::Object(map) = value else { return Vec::new() };
        map.iter()
            .flat_map(|(key, below)| match below {
                serde_json::Value::Object(_) => fields(below),
                _ => vec![key.clone()],
            })
            .collect()
    }

    #[test]
    fn every_field_is_documented_with_its_default() {
        use undb_server::{access, control, meta, routing};
        documents(
            Role::Meta,
            &meta::Config::default(),
            &[
                "advertise",
                "cluster_id",
                "join",
                "begun_file",
                "cold_backup_url",
                "cold_backup_password_file",
                "token_file",
                "admin_token_file",
            ],
        );
        documents(
            Role::Control,
            &control::Config::default(),
            &["advertise", "token_file", "admin_token_file", "split_bytes"],
        );
        documents(
            Role::Router,
            &routing::Config::default(),
            &["advertise", "token_file", "admin_token_file", "last_good_file"],
        );
        documents(Role::Access, &access::Config::default(), &["token_file", "admin_token_file"]);
        documents(
            Role::Proxy,
            &undb_proxy::Config::default(),
            &["grpc", "resp_tls", "token_file", "cache_dir", "zone_file"],
        );
        documents(
            Role::Graph,
            &undb_graph_proxy::Config::default(),
            &["client_tls", "token_file", "cache_dir", "memory_bytes"],
        );
        documents(Role::Link, &undb_link::Config::default(), &["advertise", "admin_token_file"]);
        documents(Role::Planner, &undb_console::Config::default(), &["admin_token_file", "console_tls"]);
        let store = undb_store::Config::new("undb-store", vec!["127.0.0.1:7391".into()]);
        documents(Role::Store, &store, &["snapshot_bytes_per_s"]);
    }
}
