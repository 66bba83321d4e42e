//! A connection to a running Redis, which is opened again if the server closes it.
//!
//! No message contains the URL as it was given, because the URL can contain a password.

use super::{Flags, pinned};
use crate::failure::{Failure, FailureKind, Outcome};
use percent_encoding::percent_decode_str;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, FromRedisValue, Pipeline, RedisConnectionInfo, RedisError};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use undb_runtime::tls::DialError;
use undb_runtime::{Tls, TlsFiles};
use url::Url;

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// The DUMP of a very large key takes Redis many seconds.
const REPLY_WITHIN: Duration = Duration::from_secs(300);
/// How often one request is repeated on a new connection.
const RECONNECTS_MAX: usize = 3;
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// A server, and what is needed to log in to it.
pub struct Endpoint {
    /// The URL without credentials.
    pub name: String,
    /// The database, if the user has chosen one.
    pub database: Option<u32>,
    address: String,
    tls: Option<(Tls, TlsFiles)>,
    user: Option<Vec<u8>>,
    password: Option<Vec<u8>>,
}

/// A connection on which the database is selected.
pub struct Connection<'a> {
    endpoint: &'a Endpoint,
    redis: MultiplexedConnection,
    /// The reply to INFO when the connection was opened. The user may not be allowed to ask for it.
    pub info: Result<String, RedisError>,
}

impl Endpoint {
    pub fn parse(url: &Path, flags: &Flags) -> Outcome<Self> {
        let url = Url::parse(&url.to_string_lossy()).map_err(invalid_url)?;
        let host = url.host_str().ok_or_else(|| invalid_url("it has no host"))?;
        let address = format!("{host}:{}", url.port().unwrap_or(6379));
        Ok(Self {
            name: format!("{}://{address}", url.scheme()),
            database: database(&url, flags)?,
            address,
            tls: tls(matches!(url.scheme(), "rediss" | "valkeys"), flags)?,
            user: Some(decoded(url.username())).filter(|user| !user.is_empty()),
            password: password(&url, flags)?,
        })
    }

    /// Connects, and checks that the server's keys can be read.
    pub async fn connect(&self) -> Outcome<Connection<'_>> {
        let late = |_| unreachable(&self.name, format_args!("no reply within {}s", CONNECT_WITHIN.as_secs()));
        let mut redis = tokio::time::timeout(CONNECT_WITHIN, self.log_in()).await.map_err(late)??;
        let info = redis::cmd("INFO").query_async(&mut redis).await;
        let mut connection = Connection { endpoint: self, redis, info };
        // A replica answers with no keys, or with those of another history, until its first synchronization has ended.
        if connection.reports("master_link_down_since_seconds:-1")
            || connection.reports("master_sync_in_progress:1")
        {
            return Err(Failure::new(
                FailureKind::Unavailable,
                format!(
                    "{}: this replica has not finished synchronizing with its primary, so it may lack keys; wait until INFO shows \
                     master_link_status:up, or import from the primary",
                    self.name
                ),
            ));
        }
        if !connection.reports("cluster_enabled:0") {
            // Without it, a replica of Redis Cluster redirects every read. Where it is refused but needed, DUMP fails.
            let _refused = redis::cmd("READONLY").exec_async(&mut connection.redis).await;
        }
        Ok(connection)
    }

    async fn log_in(&self) -> Outcome<MultiplexedConnection> {
        let Self { name, address, .. } = self;
        let started = match &self.tls {
            Some((tls, files)) => {
                let stream = match undb_runtime::tls::connect(address, tls).await {
                    Ok(stream) => stream,
                    Err(error @ DialError::Tcp { .. }) => return Err(tls_failure(&error)),
                    Err(error) => pinned::connect(address, files).await.ok_or_else(|| tls_failure(&error))?,
                };
                start(stream).await
            }
            None => start(TcpStream::connect(address).await.map_err(|error| unreachable(name, error))?).await,
        };
        let mut redis = started.map_err(|error| failure(name, &error))?;
        let mut greeting = redis::pipe();
        if let Some(password) = &self.password {
            greeting.cmd("AUTH").arg(&self.user).arg(password);
        }
        // Redis Cluster refuses SELECT.
        if let Some(database @ 1..) = self.database {
            greeting.cmd("SELECT").arg(database);
        }
        for command in greeting.cmd("SCAN").arg(0).cmd_iter() {
            command.exec_async(&mut redis).await.map_err(|error| failure(name, &error))?;
        }
        Ok(redis)
    }
}

impl Connection<'_> {
    /// Returns the lines of INFO.
    pub fn info_lines(&self) -> impl Iterator<Item = &str> {
        self.info.as_deref().unwrap_or_default().lines()
    }

    /// Returns true if INFO has this line.
    pub fn reports(&self, line: &str) -> bool {
        self.info_lines().any(|reported| reported == line)
    }

    /// Returns the number of changes since the server's last save, according to INFO.
    pub fn changes(&self) -> Option<u64> {
        self.info_lines().find_map(|line| line.strip_prefix("rdb_changes_since_last_save:")?.parse().ok())
    }

    /// Sends INFO again.
    pub async fn refresh_info(&mut self) -> Outcome {
        if self.info.is_ok() {
            let (info,) = self.query(redis::pipe().cmd("INFO")).await?;
            self.info = Ok(info);
        }
        Ok(())
    }

    pub async fn cluster_nodes(&mut self) -> Result<String, RedisError> {
        redis::cmd("CLUSTER").arg("NODES").query_async(&mut self.redis).await
    }

    fn run_id(&self) -> Option<&str> {
        self.info_lines().find_map(|line| line.strip_prefix("run_id:"))
    }

    /// Sends commands that only read, and repeats them if the connection is lost. A server closes it, for example, if the
    /// import spends longer than the server's `timeout` on writing a large key.
    pub async fn query<T: FromRedisValue>(&mut self, commands: &Pipeline) -> Outcome<T> {
        let (endpoint, mut reconnects) = (self.endpoint, 0);
        loop {
            let error = match commands.query_async(&mut self.redis).await {
                Ok(replies) => return Ok(replies),
                Err(error) => error,
            };
            if !error.is_connection_dropped() || reconnects == RECONNECTS_MAX {
                return Err(failure(&endpoint.name, &error));
            }
            reconnects += 1;
            let next = endpoint.connect().await?;
            // A cursor of SCAN belongs to one process. Another process would accept it, and silently skip keys.
            if self.run_id().is_none() || self.run_id() != next.run_id() {
                return Err(Failure::new(
                    FailureKind::Unavailable,
                    format!(
                        "{}: the connection was lost ({error}), and the server has restarted or does not show its run_id in \
                         INFO, so the scan cannot continue; run the import again",
                        endpoint.name
                    ),
                ));
            }
            *self = next;
        }
    }
}

async fn start<S>(stream: S) -> Result<MultiplexedConnection, RedisError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let settings = RedisConnectionInfo::default().set_skip_set_lib_name();
    let config = AsyncConnectionConfig::new().set_response_timeout(Some(REPLY_WITHIN));
    let (connection, driver) = MultiplexedConnection::new_with_config(&settings, stream, config).await?;
    // Detached: it ends with the connection.
    tokio::spawn(driver);
    Ok(connection)
}

fn database(url: &Url, flags: &Flags) -> Outcome<Option<u32>> {
    if url.query().is_some() || url.fragment().is_some() {
        return Err(invalid_url("options after ? or # are not supported"));
    }
    let path = Some(url.path().trim_start_matches('/')).filter(|path| !path.is_empty());
    let in_url =
        path.map(str::parse).transpose().map_err(|_| invalid_url("its path is not a database number"))?;
    match (in_url, flags.database) {
        (Some(in_url), Some(flag)) if in_url != flag => Err(Failure::usage(format!(
            "the URL names database {in_url}, but --database is {flag}; give only one"
        ))),
        _ => Ok(in_url.or(flags.database)),
    }
}

fn decoded(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

fn password(url: &Url, flags: &Flags) -> Outcome<Option<Vec<u8>>> {
    if let Some(path) = &flags.redis_password_file {
        let mut password = std::fs::read(path).map_err(|error| Failure::file(path, &error))?;
        while password.pop_if(|last| matches!(*last, b'\r' | b'\n')).is_some() {}
        return Ok(Some(password));
    }
    let from_environment = || std::env::var_os("REDISCLI_AUTH").map(OsStringExt::into_vec);
    Ok(url.password().map(decoded).or_else(from_environment).filter(|password| !password.is_empty()))
}

fn tls(is_wanted: bool, flags: &Flags) -> Outcome<Option<(Tls, TlsFiles)>> {
    if !is_wanted {
        if flags.redis_ca_file.is_some() || flags.redis_cert_file.is_some() {
            return Err(Failure::usage("the certificates of Redis need a URL that starts with rediss://"));
        }
        return Ok(None);
    }
    let system = || SYSTEM_CA_FILES.iter().map(PathBuf::from).find(|path| path.is_file());
    let ca_file =
        flags.redis_ca_file.clone().or_else(|| std::env::var_os("SSL_CERT_FILE").map(PathBuf::from));
    let missing = || Failure::local("this system has no CA certificates; give --redis-ca-file FILE");
    let ca_file = ca_file.or_else(system).ok_or_else(missing)?;
    let (cert_file, key_file) = (flags.redis_cert_file.clone(), flags.redis_key_file.clone());
    let files = TlsFiles { ca_file, cert_file, key_file };
    Ok(Some((Tls::open(files.clone())?, files)))
}

fn invalid_url(cause: impl std::fmt::Display) -> Failure {
    Failure::usage(format!(
        "invalid Redis URL: {cause}; write redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], and percent-encode the password"
    ))
}

fn unreachable(name: &str, cause: impl std::fmt::Display) -> Failure {
    Failure::new(
        FailureKind::Unavailable,
        format!(
            "{name}: {cause}; check that this is the address of a Redis server, and whether it needs TLS"
        ),
    )
}

fn tls_failure(error: &DialError) -> Failure {
    Failure::new(
        FailureKind::Unavailable,
        format!("cannot connect to Redis at {error} (for Redis, the flag is --redis-ca-file)"),
    )
}

/// Redis gives this error only the general code `ERR`, so only its text identifies it.
fn is_unknown_database(error: &RedisError) -> bool {
    error.detail() == Some("DB index is out of range")
}

fn failure(name: &str, error: &RedisError) -> Failure {
    let (kind, advice) = match error.code() {
        None => return unreachable(name, error),
        Some("NOAUTH" | "WRONGPASS") => {
            (FailureKind::Denied, "give the password in the URL or with --redis-password-file")
        }
        Some("NOPERM") => (FailureKind::Denied, "the user needs SCAN, DUMP and PTTL on all keys"),
        Some("MOVED" | "ASK") => (
            FailureKind::Unavailable,
            "wait until no slot is being moved; on a replica of Redis Cluster, the user also needs READONLY",
        ),
        Some("LOADING" | "BUSY" | "MASTERDOWN") => (FailureKind::Unavailable, "try again later"),
        Some(_) if is_unknown_database(error) => (FailureKind::Invalid, "check the database number"),
        Some(_) => {
            (FailureKind::Invalid, "if the server cannot run SCAN, DUMP and PTTL, import an RDB file instead")
        }
    };
    Failure::new(kind, format!("{name}: {error}; {advice}"))
}
