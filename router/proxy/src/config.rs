//! What the proxy is told.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use undb_sdk::TlsFiles;

/// Configuration of the role `proxy`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Where Redis clients connect, HOST:PORT.
    pub resp: String,
    /// Where HTTP clients connect, HOST:PORT; /healthz and /readyz are here too.
    pub http: String,
    /// Where gRPC clients connect, HOST:PORT. Without it, the gateway is off.
    pub grpc: Option<String>,
    /// Access addresses of the cluster, HOST:PORT each.
    pub endpoints: Vec<String>,
    /// The RouterGroup whose tenants it serves; `default`: those that no group names.
    pub group: String,
    /// File with the token that the cluster asks for, and that clients must give with AUTH or as a bearer
    /// token. None: everybody may come in, so only listen on loopback.
    pub token_file: Option<PathBuf>,
    /// Certificates for what it dials; absent: it speaks plain to the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFiles>,
    /// Whether Redis, HTTP and gRPC clients must use TLS. Unset: they must if `tls` has a certificate.
    pub resp_tls: Option<bool>,
    /// The tables that are served, by their SELECT number: the first is database 0. A name works with SELECT
    /// too. "*" adds every other table, by its name only.
    pub tables: Vec<String>,
    /// Most connections of Redis clients at one time.
    pub connections_max: usize,
    /// How DUMP encodes the stream entries on which servers disagree. Without it, DUMP refuses such a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dump_stream_encoding: Option<DumpStreamEncoding>,
    /// Directory for the last good routes and the tickets of users; one process each. None: memory only.
    pub cache_dir: Option<PathBuf>,
    /// Where it runs, as stores name their zones: reads that allow staleness go to a replica there. Empty: to any.
    pub zone: String,
    /// A file that provides the zone if `zone` is empty. It may be written after the proxy has started.
    pub zone_file: Option<PathBuf>,
    /// The other sites of linked tables.
    pub sites: Vec<undb_front::OtherSite>,
}

/// The values of [`Config::dump_stream_encoding`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DumpStreamEncoding {
    /// The form of Redis 7.0.
    Padded,
    /// The form of Redis 8.8 and Valkey 9.1.
    Compact,
}

impl From<DumpStreamEncoding> for undb_redis::StreamEncoding {
    fn from(encoding: DumpStreamEncoding) -> Self {
        match encoding {
            DumpStreamEncoding::Padded => Self::Padded,
            DumpStreamEncoding::Compact => Self::Compact,
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            resp: "127.0.0.1:7379".into(),
            http: "127.0.0.1:7381".into(),
            grpc: None,
            endpoints: vec!["127.0.0.1:7380".into()],
            group: "default".into(),
            token_file: None,
            tls: None,
            resp_tls: None,
            tables: vec!["default".into()],
            connections_max: 10_000,
            dump_stream_encoding: None,
            cache_dir: None,
            zone: String::new(),
            zone_file: None,
            sites: Vec::new(),
        }
    }
}
