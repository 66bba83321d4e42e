//! The configuration of access.

use crate::ServerError;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use undb_runtime::TlsFiles;

/// `undb run access --config FILE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// HOST:PORT to listen on: what clients and tools are given as endpoint.
    pub listen: String,
    /// HOST:PORT of the metadata members.
    pub meta: Vec<String>,
    /// HOST:PORT of the routing processes, as clients reach them.
    pub routers: Vec<String>,
    /// The name of that group of routing processes.
    pub router_group: String,
    /// A file with the token that every call must carry; absent: no token.
    pub token_file: Option<PathBuf>,
    /// The same for everything else: what administrators and the cluster's own processes call. It is
    /// required with `token_file`.
    pub admin_token_file: Option<PathBuf>,
    /// Certificates for what it serves and dials; absent: everything is plain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFiles>,
    /// How long a client may use what it discovered, in seconds.
    pub discover_ttl_seconds: u32,
    /// How long a ticket lasts, in seconds, 30 to 900. Lower it where a deleted ServiceAccount must end sooner.
    pub ticket_seconds: u32,
    /// Who says whose token of a ServiceAccount it is; absent: those tokens are refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesConfig>,
}

/// The table `[kubernetes]`. The defaults are right in a Pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct KubernetesConfig {
    /// `https://HOST` or `https://HOST:PORT`.
    pub api_server: String,
    /// What its certificate is checked against.
    pub ca_file: PathBuf,
    /// The own token, which may create TokenReviews; read for each.
    pub token_file: PathBuf,
    /// What a token must be made for, so that one given to another service opens nothing here.
    pub audience: String,
}

const TICKET_SECONDS_MIN: u32 = 30;
const TICKET_SECONDS_MAX: u32 = (undb_access::TICKET_MS_MAX / 1000) as u32;

impl Default for KubernetesConfig {
    fn default() -> Self {
        let mounted = PathBuf::from("/var/run/secrets/kubernetes.io/serviceaccount");
        Self {
            api_server: "https://kubernetes.default.svc".into(),
            ca_file: mounted.join("ca.crt"),
            token_file: mounted.join("token"),
            audience: "undb".into(),
        }
    }
}

impl KubernetesConfig {
    /// HOST:PORT of the API server.
    pub(super) fn address(&self) -> Result<String, ServerError> {
        let problem = "must have the form https://HOST or https://HOST:PORT".into();
        let refusal = ServerError::Config { field: "kubernetes.api_server", problem };
        let host = self.api_server.strip_prefix("https://").ok_or(refusal)?.trim_end_matches('/');
        let has_port = host.contains(':') && !host.ends_with(']');
        Ok(if has_port { host.into() } else { format!("{host}:443") })
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:7380".into(),
            meta: vec!["127.0.0.1:7390".into()],
            routers: vec!["127.0.0.1:7392".into()],
            router_group: "default".into(),
            token_file: None,
            admin_token_file: None,
            tls: None,
            discover_ttl_seconds: 300,
            ticket_seconds: TICKET_SECONDS_MAX,
            kubernetes: None,
        }
    }
}

impl Config {
    /// Refuses what cannot work.
    pub fn validate(&self) -> Result<(), ServerError> {
        let refuse = |field, problem: &str| Err(ServerError::Config { field, problem: problem.into() });
        if self.meta.is_empty() {
            return refuse("meta", "list HOST:PORT of at least one metadata member");
        }
        if self.routers.is_empty() {
            return refuse("routers", "list HOST:PORT of at least one routing process");
        }
        if !(TICKET_SECONDS_MIN..=TICKET_SECONDS_MAX).contains(&self.ticket_seconds) {
            return refuse("ticket_seconds", "must be between 30 and 900");
        }
        if self.kubernetes.as_ref().is_some_and(|kubernetes| kubernetes.audience.is_empty()) {
            return refuse(
                "kubernetes.audience",
                "is empty; set the audience that tokens are issued for, such as undb",
            );
        }
        Ok(())
    }
}
