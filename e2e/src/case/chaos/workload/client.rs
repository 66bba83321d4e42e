//! One table at one site, through the SDK, the gateway, HTTP, Redis and Bolt, and what the errors of each API promise.

use crate::case::chaos::PATIENCE;
use crate::case::chaos::site::Site;
use crate::harness::{HttpResponse, http_response};
use boltr::BoltValue;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, FromRedisValue, Pipeline, RedisError};
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::OnceCell;
use undb_load::graph::{Bolt, BoltOptions};
use undb_sdk::{ErrorCode, Kind, Options, Table};

/// Only a run that fills disks may see writes refused for that reason.
static ALLOWS_FULL_DISKS: AtomicBool = AtomicBool::new(false);

pub fn allow_full_disks(allows: bool) {
    ALLOWS_FULL_DISKS.store(allows, Ordering::Relaxed);
}

fn may_be_full() -> bool {
    ALLOWS_FULL_DISKS.load(Ordering::Relaxed)
}

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The product promises that the call had no effect.
    #[error("refused: {0}")]
    Refused(String),
    /// The call may take effect, now or later.
    #[error("unknown outcome: {0}")]
    Ambiguous(String),
    /// No fault explains this reply.
    #[error("{0}")]
    Wrong(String),
}

pub type Reply<T = ()> = Result<T, CallError>;

pub fn require(holds: bool, finding: impl FnOnce() -> String) -> Reply {
    if holds { Ok(()) } else { Err(CallError::Wrong(finding())) }
}

impl From<undb_sdk::Error> for CallError {
    fn from(error: undb_sdk::Error) -> Self {
        if error.is_ambiguous() {
            Self::Ambiguous(error.to_string())
        } else if error.kind() == Kind::Retry
            || error.code() == ErrorCode::NotPrimary
            || (error.code() == ErrorCode::DiskFull && may_be_full())
        {
            Self::Refused(error.to_string())
        } else {
            Self::Wrong(error.to_string())
        }
    }
}

impl From<RedisError> for CallError {
    fn from(error: RedisError) -> Self {
        let text = error.to_string();
        if error.is_timeout() || error.kind() == redis::ErrorKind::Parse {
            return Self::Wrong(text);
        }
        let errors = error.into_server_errors();
        match errors.as_ref().and_then(|errors| errors.first()).map(|(_, error)| error.code()) {
            None | Some("AMBIGUOUS" | "TOO_OLD") => Self::Ambiguous(text),
            Some("ERR" | "WRONGTYPE" | "CROSSSLOT" | "CORRUPTION" | "INTERNAL") => Self::Wrong(text),
            Some(_) => Self::Refused(text),
        }
    }
}

pub struct Client {
    pub sdk: undb_sdk::Client,
    /// The options with which `sdk` has connected.
    pub options: Options,
    pub table: Table,
    /// The same table, with all calls served by its primary.
    pub primary: Table,
    token: Option<&'static str>,
    http_address: String,
    gateway_address: String,
    gateway: OnceCell<(undb_sdk::Client, Table)>,
    redis_url: String,
    idle: RefCell<Vec<MultiplexedConnection>>,
    /// The two graph proxies of the site.
    bolts: [Bolt; 2],
}

impl Client {
    pub fn new(sdk: undb_sdk::Client, options: Options, table: Table, site: &Site) -> Self {
        let (token, database) = (site.client_token(), Some(table.name().into()));
        let user = token.map(|token| ("neo4j".into(), token.into()));
        let bolt = |name: &str| {
            let address = site.addresses.get(name).cloned().unwrap_or_default();
            Bolt::new(BoltOptions { address, database: database.clone(), user: user.clone() })
        };
        Self {
            token,
            sdk,
            options,
            primary: table.at_primary(),
            http_address: site.http.clone(),
            gateway_address: site.gateway.clone(),
            gateway: OnceCell::new(),
            redis_url: format!("redis://{}", site.redis_address()),
            idle: RefCell::default(),
            bolts: ["graph", "graph-2"].map(bolt),
            table,
        }
    }

    /// Returns a client of the proxy's gateway, and its handle of the table.
    pub async fn gateway(&self) -> Reply<&(undb_sdk::Client, Table)> {
        let connect = async || {
            let options =
                Options::gateway([self.gateway_address.as_str()]).token(self.token.map(String::from));
            let client = undb_sdk::Client::connect(options).await?;
            client.table(self.table.name()).await.map(|table| (client, table.at_primary()))
        };
        self.gateway.get_or_try_init(connect).await.map_err(|error| CallError::Refused(error.to_string()))
    }

    /// Sends a request to the proxy. Unless it reports a fault, the response must have one of the `expected` statuses.
    pub async fn http(&self, request: &str, json: &str, expected: &[u16]) -> Reply<HttpResponse> {
        self.http_at(&self.http_address, request, json, expected).await
    }

    /// Like [`Self::http`], for any proxy of the site.
    pub async fn http_at(
        &self,
        address: &str,
        request: &str,
        json: &str,
        expected: &[u16],
    ) -> Reply<HttpResponse> {
        let sent = tokio::time::timeout(PATIENCE, http_response(address, request, json, self.token)).await;
        let sent = sent.map_err(|_| CallError::Wrong(format!("{request} hangs")))?;
        let response = sent.map_err(|error| CallError::Ambiguous(error.to_string()))?;
        let text = format!("{request} has the status {}: {}", response.status, response.body);
        match response.status {
            status if expected.contains(&status) => Ok(response),
            421 | 429 | 503 => Err(CallError::Refused(text)),
            507 if may_be_full() => Err(CallError::Refused(text)),
            504 => Err(CallError::Ambiguous(text)),
            _ => Err(CallError::Wrong(text)),
        }
    }

    async fn dial(&self) -> Result<MultiplexedConnection, RedisError> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(PATIENCE))
            .set_response_timeout(Some(PATIENCE));
        let client = redis::Client::open(self.redis_url.as_str())?;
        let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        redis::cmd("SELECT").arg(self.table.name()).exec_async(&mut connection).await?;
        Ok(connection)
    }

    /// Lends a Redis connection that no other client uses meanwhile.
    pub async fn with_redis<T>(
        &self,
        calls: impl AsyncFnOnce(&mut MultiplexedConnection) -> Reply<T>,
    ) -> Reply<T> {
        let idle = self.idle.borrow_mut().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => self.dial().await.map_err(|error| CallError::Refused(error.to_string()))?,
        };
        let reply = calls(&mut connection).await;
        match reply {
            Err(CallError::Ambiguous(_)) => self.idle.borrow_mut().clear(),
            _ => self.idle.borrow_mut().push(connection),
        }
        reply
    }

    pub async fn redis(&self, command: &Cmd) -> Reply {
        self.with_redis(async |connection| Ok(command.exec_async(connection).await?)).await
    }

    /// Runs the commands between MULTI and EXEC.
    pub async fn transaction<T: FromRedisValue>(&self, commands: &mut Pipeline) -> Reply<T> {
        // `Pipeline::atomic` would hide the error of a failed EXEC.
        let mut all = redis::pipe();
        for command in [&redis::cmd("MULTI")].into_iter().chain(commands.cmd_iter()) {
            all.add_command(command.clone()).ignore();
        }
        all.cmd("EXEC");
        self.with_redis(async |connection| Ok(all.query_async::<(T,)>(connection).await?.0)).await
    }

    pub async fn cypher(&self, statement: &str) -> Reply<Vec<Vec<BoltValue>>> {
        self.cypher_at(0, statement).await
    }

    /// Like [`Self::cypher`], through the graph proxy 0 or 1.
    pub async fn cypher_at(&self, proxy: usize, statement: &str) -> Reply<Vec<Vec<BoltValue>>> {
        self.bolts[proxy].run(statement, HashMap::new()).await.map_err(|error| CallError::Ambiguous(error.0))
    }
}
