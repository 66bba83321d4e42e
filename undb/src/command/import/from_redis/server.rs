//! Reads the keys of a running Redis with SCAN, DUMP and PTTL, which managed services allow even if they forbid SYNC.
//!
//! Each key is copied at one moment, but different keys are copied at different moments. No message contains the URL
//! as it was given, because the URL can contain a password.

use super::{Batch, Flags, Remainder, now_ms, value_bytes_max};
use crate::exit::{Exit, Failure, Outcome};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisConnectionInfo, RedisError, Value};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc::Sender;
use undb_proxy::ImportedKey;
use undb_rdb::decode_payload;
use undb_runtime::{Tls, TlsFiles};
use undb_sdk::Table;
use url::Url;

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// The DUMP of a very large key takes Redis many seconds.
const REPLY_WITHIN: Duration = Duration::from_secs(300);
const SCAN_KEYS: usize = 1000;
/// The number of keys in a pipeline adapts, so that its replies have about this size.
const PIPELINE_BYTES: usize = 8 << 20;
const PIPELINE_KEYS_MAX: usize = 250;
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// A connection on which the database is selected.
pub struct Server {
    /// The URL without credentials.
    pub name: String,
    /// The database, if the user has chosen one.
    pub database: Option<u32>,
    connection: MultiplexedConnection,
}

/// Returns true if an input is the URL of a server rather than a file.
pub fn is_url(input: &Path) -> bool {
    let schemes = ["redis://", "rediss://", "valkey://", "valkeys://"];
    schemes.iter().any(|scheme| input.as_os_str().as_bytes().starts_with(scheme.as_bytes()))
}

impl Server {
    pub async fn connect(url: &Path, flags: &Flags) -> Outcome<Self> {
        let url = Url::parse(&url.to_string_lossy()).map_err(invalid_url)?;
        let host = url.host_str().ok_or_else(|| invalid_url("it has no host"))?;
        let address = format!("{host}:{}", url.port().unwrap_or(6379));
        let database = database(&url, flags)?;
        let name = format!("{}://{address}", url.scheme());
        let tls = tls(matches!(url.scheme(), "rediss" | "valkeys"), flags)?;
        let password = password(&url, flags)?;
        let open = async {
            let mut connection = match tls {
                Some(tls) => {
                    let stream = undb_runtime::tls::connect(&address, &tls).await;
                    start(stream.map_err(|error| tls_failure(&error))?).await
                }
                None => {
                    start(TcpStream::connect(&address).await.map_err(|error| unreachable(&name, error))?)
                        .await
                }
            }
            .map_err(|error| failure(&name, &error))?;
            let mut greeting = redis::pipe();
            if let Some(password) = password {
                let user = Some(decoded(url.username())).filter(|user| !user.is_empty());
                greeting.cmd("AUTH").arg(user).arg(password);
            }
            // Redis Cluster refuses SELECT.
            if let Some(database @ 1..) = database {
                greeting.cmd("SELECT").arg(database);
            }
            for command in greeting.cmd("SCAN").arg(0).cmd_iter() {
                command.exec_async(&mut connection).await.map_err(|error| failure(&name, &error))?;
            }
            Ok::<_, Failure>(connection)
        };
        let late = |_| unreachable(&name, format_args!("no reply within {}s", CONNECT_WITHIN.as_secs()));
        let connection = tokio::time::timeout(CONNECT_WITHIN, open).await.map_err(late)??;
        let mut server = Self { name, database, connection };
        server.refuse_unsynchronized_replica().await?;
        Ok(server)
    }

    /// A replica answers with no keys, or with those of another history, until its first synchronization has ended.
    async fn refuse_unsynchronized_replica(&mut self) -> Outcome<()> {
        // The survey warns if INFO is not allowed.
        let report: String = redis::cmd("INFO").query_async(&mut self.connection).await.unwrap_or_default();
        let signs = ["master_link_down_since_seconds:-1", "master_sync_in_progress:1"];
        if !report.lines().any(|line| signs.contains(&line)) {
            return Ok(());
        }
        Err(Failure::new(
            Exit::Unavailable,
            format!(
                "{}: this replica has not finished synchronizing with its primary, so it may lack keys; wait until INFO shows \
                 master_link_status:up, or import from the primary",
                self.name
            ),
        ))
    }

    /// Sends every key of the database.
    pub async fn read(mut self, table: &Table, batches: Sender<Batch>) -> Outcome<Remainder> {
        let mut remainder = self.survey().await;
        let (mut batch, mut cursor, mut pipeline_keys) = (Batch::default(), "0".to_owned(), 4);
        loop {
            let mut scan = redis::cmd("SCAN");
            let page = scan.arg(&cursor).arg("COUNT").arg(SCAN_KEYS).query_async(&mut self.connection).await;
            let (next, keys): (String, Vec<Vec<u8>>) = page.map_err(|error| failure(&self.name, &error))?;
            let mut keys = &keys[..];
            while !keys.is_empty() {
                let (part, rest) = keys.split_at(pipeline_keys.min(keys.len()));
                let (dumps, now_ms) = (self.dump(part).await?, now_ms(table));
                let bytes: usize = dumps.iter().flatten().map(|(payload, _)| payload.len()).sum();
                let fitting = PIPELINE_BYTES * part.len() / bytes.max(1);
                (keys, pipeline_keys) = (rest, fitting.clamp(1, PIPELINE_KEYS_MAX.min(2 * pipeline_keys)));
                for (key, dump) in part.iter().zip(dumps) {
                    let Some((payload, ttl_ms)) = dump else {
                        remainder.expired += 1;
                        continue;
                    };
                    let (key, expire_at_ms) = (Bytes::copy_from_slice(key), ttl_ms.map(|ttl| now_ms + ttl));
                    batch.bytes += (key.len() + payload.len()) as u64;
                    // Decoding a large value takes seconds, during which the writes must go on.
                    let decoding =
                        tokio::task::spawn_blocking(move || decode_payload(&payload, value_bytes_max()));
                    match decoding.await.map_err(Failure::internal)? {
                        Ok(value) => batch.keys.push(ImportedKey { key, value: value.into(), expire_at_ms }),
                        Err(error) => batch.rejected.push((key, error.problem.to_string())),
                    }
                    if batch.is_full() {
                        batches.send(std::mem::take(&mut batch)).await.map_err(Failure::internal)?;
                    }
                }
            }
            if next == "0" {
                batches.send(batch).await.map_err(Failure::internal)?;
                return Ok(remainder);
            }
            cursor = next;
        }
    }

    /// Returns the payload and the TTL of each key, or `None` for a key that has disappeared since SCAN.
    async fn dump(&mut self, keys: &[Vec<u8>]) -> Outcome<Vec<Option<(Vec<u8>, Option<u64>)>>> {
        let mut pipeline = redis::pipe();
        for key in keys {
            pipeline.cmd("DUMP").arg(&key[..]).cmd("PTTL").arg(&key[..]);
        }
        let replies: Result<Vec<Value>, _> = pipeline.query_async(&mut self.connection).await;
        let mut replies = replies.map_err(|error| failure(&self.name, &error))?.into_iter();
        let next = |_| match (replies.next(), replies.next()) {
            (Some(Value::Nil), _) | (_, Some(Value::Int(-2))) => Ok(None),
            (Some(Value::BulkString(payload)), Some(Value::Int(ttl_ms))) => {
                Ok(Some((payload, ttl_ms.try_into().ok())))
            }
            _ => Err(Failure::invalid(format!("{}: unexpected reply to DUMP or PTTL", self.name))),
        };
        keys.iter().map(next).collect()
    }

    /// Asks for what SCAN does not show.
    async fn survey(&mut self) -> Remainder {
        let mut remainder = Remainder::default();
        let report: String = redis::cmd("INFO").query_async(&mut self.connection).await.unwrap_or_else(|error| {
            remainder.warnings.push(format!(
                "INFO failed ({error}), so the import cannot tell whether other databases or other nodes of a cluster \
                 have keys; check that yourself"
            ));
            String::new()
        });
        if report.lines().any(|line| line == "master_link_status:down") {
            remainder
                .warnings
                .push("this replica is disconnected from its primary, so its keys may be outdated".into());
        }
        if report.lines().any(|line| line == "cluster_enabled:1") {
            remainder.warnings.push("this is one node of a Redis Cluster; import from every primary".into());
        }
        let sizes = report.lines().filter_map(|line| {
            let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((database.parse::<u64>().ok()?, rest.split(',').next()?.parse::<u64>().ok()?))
        });
        let selected = u64::from(self.database.unwrap_or(0));
        remainder.other_databases.extend(sizes.filter(|(database, keys)| *database != selected && *keys > 0));
        remainder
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

fn tls(is_wanted: bool, flags: &Flags) -> Outcome<Option<Tls>> {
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
    Ok(Some(Tls::open(TlsFiles { ca_file, cert_file, key_file })?))
}

fn invalid_url(cause: impl std::fmt::Display) -> Failure {
    Failure::usage(format!(
        "invalid Redis URL: {cause}; write redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], and percent-encode the password"
    ))
}

fn unreachable(name: &str, cause: impl std::fmt::Display) -> Failure {
    Failure::new(
        Exit::Unavailable,
        format!(
            "{name}: {cause}; check that this is the address of a Redis server, and whether it needs TLS"
        ),
    )
}

fn tls_failure(error: &undb_runtime::tls::DialError) -> Failure {
    Failure::new(
        Exit::Unavailable,
        format!("cannot connect to Redis at {error} (for Redis, the flag is --redis-ca-file)"),
    )
}

fn failure(name: &str, error: &RedisError) -> Failure {
    let (exit, advice) = match error.code() {
        None => return unreachable(name, error),
        Some("NOAUTH" | "WRONGPASS") => {
            (Exit::Denied, "give the password in the URL or with --redis-password-file")
        }
        Some("NOPERM") => (Exit::Denied, "the user needs SCAN, DUMP and PTTL on all keys"),
        Some("LOADING" | "BUSY" | "MASTERDOWN") => (Exit::Unavailable, "try again later"),
        Some(_) if error.detail() == Some("DB index is out of range") => {
            (Exit::Invalid, "check the database number")
        }
        Some(_) => {
            (Exit::Invalid, "if the server cannot run SCAN, DUMP and PTTL, import an RDB file instead")
        }
    };
    Failure::new(exit, format!("{name}: {error}; {advice}"))
}
