//! The configuration of any role, and what can be checked without starting the role.

use super::listeners::Listeners;
use super::role::{Role, server_failed, store_failed};
use crate::exit::{Failure, Outcome};
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use undb_runtime::{RoleTokens, RuntimeError, Tls, TlsFiles, config};
use undb_server::{access, control, meta, routing};

/// The content of a role's configuration file.
#[allow(clippy::large_enum_variant, reason = "a process has one")]
pub enum Settings {
    Meta(meta::Config),
    Control(control::Config),
    Router(routing::Config),
    Access(access::Config),
    Store(undb_store::Config),
    Proxy(undb_proxy::Config),
    Graph(undb_graph_proxy::Config),
    Planner(undb_console::Config),
    Link(undb_link::Config),
}

/// Receives the name and the line of a setting that this build does not know.
type OnUnknown<'a> = &'a mut dyn FnMut(&str, usize);

fn read<T: DeserializeOwned>(path: &Path, unknown: Option<OnUnknown<'_>>) -> Result<T, RuntimeError> {
    match unknown {
        Some(unknown) => config::load_known(path, unknown),
        None => config::load(path),
    }
}

impl Settings {
    /// Reads the file of a role. With `unknown`, an unknown setting is reported to it instead of being an error.
    pub fn load(role: Role, path: &Path, unknown: Option<OnUnknown<'_>>) -> Outcome<Self> {
        Ok(match role {
            Role::Meta => Self::Meta(read(path, unknown)?),
            Role::Control => Self::Control(read(path, unknown)?),
            Role::Router => Self::Router(read(path, unknown)?),
            Role::Access => Self::Access(read(path, unknown)?),
            Role::Store => Self::Store(read(path, unknown)?),
            Role::Proxy => Self::Proxy(read(path, unknown)?),
            Role::Graph => Self::Graph(read(path, unknown)?),
            Role::Planner => Self::Planner(read(path, unknown)?),
            Role::Link => Self::Link(read(path, unknown)?),
        })
    }

    /// Whether the role encrypts its files.
    pub fn is_encrypted(&self) -> bool {
        match self {
            Self::Store(config) => config.encryption_key_file.is_some(),
            Self::Meta(config) => config.encryption_key_file.is_some(),
            _ => false,
        }
    }

    pub fn listeners(&self) -> Listeners<'_> {
        match self {
            Self::Meta(c) => of_cluster(&c.listen, &c.admin_token_file, c.token_file.is_some(), &c.tls),
            Self::Control(c) => of_cluster(&c.listen, &c.admin_token_file, c.token_file.is_some(), &c.tls),
            Self::Router(c) => of_cluster(&c.listen, &c.admin_token_file, c.token_file.is_some(), &c.tls),
            Self::Access(c) => of_cluster(&c.listen, &c.admin_token_file, c.token_file.is_some(), &c.tls),
            Self::Store(c) => {
                let has_client_token = c.token_file.is_some() || !c.token.is_empty();
                of_cluster(&c.listen, &c.admin_token_file, has_client_token, &c.tls)
            }
            Self::Link(c) => Listeners {
                token_settings: "admin_token_file, or [tls]",
                ..of_cluster(&c.listen, &c.admin_token_file, false, &c.tls)
            },
            Self::Proxy(c) => Listeners {
                addresses: [("resp", c.resp.as_str()), ("http", c.http.as_str())]
                    .into_iter()
                    .chain(c.grpc.as_deref().map(|grpc| ("grpc", grpc)))
                    .collect(),
                token_settings: "token_file",
                has_token: c.token_file.is_some(),
                tls: c.tls.as_ref(),
                tls_switch: Some(("resp_tls", c.resp_tls)),
            },
            Self::Graph(c) => Listeners {
                addresses: vec![("bolt", c.bolt.as_str()), ("http", c.http.as_str())],
                token_settings: "token_file",
                has_token: c.token_file.is_some(),
                tls: c.tls.as_ref(),
                tls_switch: Some(("client_tls", c.client_tls)),
            },
            Self::Planner(c) => Listeners {
                addresses: vec![("listen", c.listen.as_str())],
                token_settings: "admin_token_file",
                has_token: c.admin_token_file.is_some(),
                tls: c.tls.as_ref(),
                tls_switch: Some(("console_tls", c.console_tls)),
            },
        }
    }

    /// Reads the role's tokens. A proxy has only the client token, and a planner or a link process only the admin token.
    pub fn tokens(&self) -> Result<RoleTokens, RuntimeError> {
        if let Self::Store(config) = self {
            return config.tokens();
        }
        let (client, admin) = self.token_files();
        RoleTokens::open(client, admin)
    }

    /// Returns the role's `token_file` and `admin_token_file`.
    pub fn token_files(&self) -> (Option<&Path>, Option<&Path>) {
        let (client, admin) = match self {
            Self::Meta(c) => (&c.token_file, &c.admin_token_file),
            Self::Control(c) => (&c.token_file, &c.admin_token_file),
            Self::Router(c) => (&c.token_file, &c.admin_token_file),
            Self::Access(c) => (&c.token_file, &c.admin_token_file),
            Self::Store(c) => (&c.token_file, &c.admin_token_file),
            Self::Proxy(c) => (&c.token_file, &None),
            Self::Graph(c) => (&c.token_file, &None),
            Self::Planner(c) => (&None, &c.admin_token_file),
            Self::Link(c) => (&None, &c.admin_token_file),
        };
        (client.as_deref(), admin.as_deref())
    }

    /// Runs the checks of the role's start that bind no port and open no data, and returns all that fail.
    pub async fn refusals(&self, allows_plaintext: bool) -> Vec<Failure> {
        let values = match self {
            Self::Meta(config) => config.validate().map_err(server_failed),
            Self::Control(config) => config.validate().map_err(server_failed),
            Self::Router(config) => config.validate().map_err(server_failed),
            Self::Access(config) => config.validate().map_err(server_failed),
            Self::Store(config) => config.validate().map_err(store_failed),
            Self::Planner(config) => config.validate().map_err(Failure::invalid),
            Self::Proxy(_) | Self::Graph(_) | Self::Link(_) => Ok(()),
        };
        let tokens = self.tokens().and_then(|tokens| match self {
            Self::Proxy(_) | Self::Graph(_) | Self::Planner(_) | Self::Link(_) => Ok(()),
            _ => tokens.validate(),
        });
        let listeners = self.listeners();
        let tls = match listeners.tls_switch {
            Some((setting, switched)) => Tls::open_for_clients(listeners.tls, setting, switched),
            None => listeners.tls.map(Tls::open_server).transpose(),
        };
        let files = [tokens.err(), tls.err()].into_iter().flatten().map(Failure::from);
        values.err().into_iter().chain(files).chain(listeners.refusals(allows_plaintext).await).collect()
    }
}

/// Describes the one listener of a role that the cluster's own processes call.
fn of_cluster<'a>(
    listen: &'a str,
    admin_token_file: &Option<PathBuf>,
    has_client_token: bool,
    tls: &'a Option<TlsFiles>,
) -> Listeners<'a> {
    Listeners {
        addresses: vec![("listen", listen)],
        token_settings: "token_file and admin_token_file, or [tls]",
        has_token: has_client_token || admin_token_file.is_some(),
        tls: tls.as_ref(),
        tls_switch: None,
    }
}
