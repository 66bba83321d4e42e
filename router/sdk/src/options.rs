//! What a client is told: where, who, and how long.

use std::path::PathBuf;
use std::time::Duration;
use undb_runtime::{Bearer, Credentials, Tls, TlsOptions, Tokens};

use crate::{Error, Result};

/// How to reach a cluster. Start from [`Options::new`] instead of naming every field, because releases add fields.
#[derive(Clone)]
pub struct Options {
    /// Access addresses, `HOST:PORT`; any one that answers is enough.
    pub endpoints: Vec<String>,
    /// The endpoints are the gRPC gateways of proxies, and all calls go through one of them; see [`Options::gateway`].
    pub use_gateway: bool,
    /// A token of the cluster, sent as `authorization: Bearer TOKEN` with every call; or that of a user or a ServiceAccount,
    /// with which the client logs in by itself. None on an open cluster, and for a user whose certificate says who it is.
    pub token: Option<String>,
    /// A file with the token, instead of `token`; read again when it changes.
    pub token_file: Option<PathBuf>,
    /// The cluster's CA, and a certificate to show if it asks for one; none where it speaks plain.
    /// Files are read again when they change.
    pub tls: Option<TlsOptions>,
    /// Who is charged; empty: the token's own tenant.
    pub tenant: String,
    /// How long to wait for what.
    pub timeouts: Timeouts,
    /// Directory for the last good routes and a user's tickets, so that a client can start while the control plane is away.
    /// None: memory only. One process at a time.
    pub cache_dir: Option<PathBuf>,
    /// Where this client runs, as stores name their zones: reads that allow staleness go to a replica there. Empty: to any.
    pub zone: String,
    /// How to reach the other sites of linked tables. Calls that this site must not serve then go to the primary, also after
    /// a switchover. Without it they fail with `NOT_PRIMARY`.
    pub sites: Vec<Options>,
    /// Calls return and change the internal records of Redis values, and can therefore damage those values. It is meant for tools
    /// that copy a table record by record, and has no effect on a gateway.
    pub raw_records: bool,
    /// For proxies: the client takes routes from the group of this door, and keeps it told of all groups.
    #[doc(hidden)]
    pub door: Option<std::sync::Arc<crate::groups::Door>>,
    /// For proxies: a zone that becomes known after the client has connected. It replaces `zone`.
    #[doc(hidden)]
    pub late_zone: std::sync::Arc<std::sync::OnceLock<String>>,
    /// For proxies: a call that runs out of time fails with `DeadlineExceeded` only if its store is overloaded, and otherwise
    /// with `Unavailable`.
    #[doc(hidden)]
    pub reports_outages: bool,
}

/// It leaves out the token and the TLS keys, because clients and tables print their options.
impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("endpoints", &self.endpoints)
            .field("use_gateway", &self.use_gateway)
            .field("tenant", &self.tenant)
            .field("timeouts", &self.timeouts)
            .field("zone", &self.zone)
            .field("sites", &self.sites)
            .finish_non_exhaustive()
    }
}

impl Options {
    /// Defaults, at these addresses.
    pub fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            use_gateway: false,
            token: None,
            token_file: None,
            tls: None,
            tenant: String::new(),
            timeouts: Timeouts::default(),
            cache_dir: None,
            zone: String::new(),
            sites: Vec::new(),
            raw_records: false,
            door: None,
            late_zone: std::sync::Arc::default(),
            reports_outages: false,
        }
    }

    /// Returns the defaults for a client that sends all calls through the gRPC gateway of a proxy, and so needs to reach no
    /// store. It fails over between the endpoints. Pushdown queries, bulk loads, exports and [`crate::Admin`] are not available.
    pub fn gateway<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self { use_gateway: true, ..Self::new(endpoints) }
    }

    /// With this token, if there is one.
    pub fn token(mut self, token: Option<String>) -> Self {
        self.token = token;
        self
    }

    /// Adds another site of linked tables; see [`Options::sites`].
    pub fn site(mut self, site: Options) -> Self {
        self.sites.push(site);
        self
    }

    /// Sets the field `raw_records`.
    pub fn with_raw_records(self) -> Self {
        Self { raw_records: true, ..self }
    }

    /// Over TLS, if there is any.
    pub fn tls(mut self, tls: Option<TlsOptions>) -> Self {
        self.tls = tls;
        self
    }

    /// What every connection of a client shows.
    pub(crate) fn credentials(&self) -> Result<Credentials> {
        let refuse = |e: undb_runtime::RuntimeError| Error::invalid(e.to_string());
        let bearer: Bearer = match &self.token_file {
            Some(file) => Some(Tokens::open(file).map_err(refuse)?).into(),
            None => Bearer::new(self.token.as_deref()).map_err(refuse)?,
        };
        let tls = self.tls.clone().map(Tls::open).transpose().map_err(refuse)?;
        Ok(Credentials::new(bearer, tls))
    }

    /// Whose tickets the client has, if it is a user; `found` is what access has said of it, now or before a restart.
    pub(crate) fn user(&self, found: &undb_proto::v1::DiscoverResponse) -> Result<Option<String>> {
        let token = match &self.token_file {
            Some(file) => undb_runtime::read_token_file(file).map_err(|e| Error::invalid(e.to_string()))?,
            None => self.token.clone().unwrap_or_default(),
        };
        // By the token first: one of a user must go to no store, whatever a route cache says.
        if let Some(user) = undb_access::user_of_token(&token) {
            return Ok(Some(user.to_owned()));
        }
        // A token of the cluster may look like that of a ServiceAccount too.
        let may_be_user = token.is_empty() || undb_access::is_service_account_token(&token);
        let said = undb_access::read_unverified(&found.ticket).map(|ticket| ticket.subject);
        Ok(said.filter(|subject| may_be_user && !subject.is_empty()))
    }

    /// With these timeouts.
    pub fn timeouts(mut self, timeouts: Timeouts) -> Self {
        self.timeouts = timeouts;
        self
    }
}

/// How long to wait for what. A call ends by its total whatever happens to its attempts.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// Finding the cluster in [`crate::Client::connect`]. Default 5 s.
    pub connect: Duration,
    /// A read with all its attempts. Default 10 s; lower it where a late answer is worth nothing.
    pub read: Duration,
    /// A write with all its attempts; after it the outcome is `Ambiguous`. Default 10 s.
    pub write: Duration,
    /// The first attempt at one store; later ones wait longer, and each a second more for every MiB that it
    /// sends. Default 1 s.
    pub attempt: Duration,
    /// An admin call. Default 30 s.
    pub admin: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(5),
            read: Duration::from_secs(10),
            write: Duration::from_secs(10),
            attempt: Duration::from_secs(1),
            admin: Duration::from_secs(30),
        }
    }
}
