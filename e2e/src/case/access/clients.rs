//! The ways in: the SDK, Redis, HTTP, and a bare ticket. And a writer on each of the first three.

use super::{Stage, until};
use crate::case::Failure;
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use undb_access::ticket_text;
use undb_proto::v1::{self, kv_client::KvClient, router_client::RouterClient, tickets_client::TicketsClient};
use undb_runtime::{Bearer, rpc};
use undb_sdk::{Client, Options, Table};

const PAUSE: Duration = Duration::from_millis(10);
/// So many writes on each way show that it goes on.
const PROGRESS: u64 = 10;

pub(super) fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

pub(super) async fn open(options: &Options, table: &str) -> Result<Table, undb_sdk::Error> {
    Client::connect(options.clone()).await?.table(table).await
}

fn channel(address: &str, token: &str) -> Result<rpc::AuthChannel, String> {
    rpc::auth_channel(address, Bearer::new(Some(token)).map_err(text)?).map_err(text)
}

/// A ticket as access gives it.
pub(super) async fn ticket(access: &str, token: &str, table: &str) -> Result<Bytes, String> {
    let request = v1::LoginRequest { table: table.into(), ..Default::default() };
    let answer = TicketsClient::new(channel(access, token)?).login(request).await.map_err(text)?.into_inner();
    answer.error.map_or(Ok(answer.ticket), |error| Err(error.message))
}

/// Whether a store lets in who shows this.
pub(super) async fn enter(store: &str, bearer: &str) -> Result<(), String> {
    let mut client = KvClient::new(channel(store, bearer)?);
    let opened = client.session(futures::stream::empty::<v1::KvRequests>()).await;
    opened.map(drop).map_err(|status| status.message().to_owned())
}

/// Whether a router gives the route for a ticket.
pub(super) async fn resolve(router: &str, ticket: &[u8], table: &str) -> Result<(), String> {
    let request = v1::ResolveRequest { table: table.into(), wants_trust: true, ..Default::default() };
    let answer = RouterClient::new(channel(router, &ticket_text(ticket))?).resolve(request).await;
    match answer.map_err(|status| status.message().to_owned())?.into_inner() {
        v1::ResolveResponse { trust: Some(_), .. } => Err("a user was given the trust record".into()),
        v1::ResolveResponse { route: Some(_), .. } => Ok(()),
        other => Err(other.error.unwrap_or_default().message),
    }
}

/// The whole answer to a request like `GET /path`.
pub(super) async fn http(address: &str, token: &str, line: &str) -> Result<String, String> {
    let mut stream = TcpStream::connect(address).await.map_err(text)?;
    let head =
        format!("host: localhost\r\nauthorization: Bearer {token}\r\nconnection: close\r\ncontent-length: 0");
    stream.write_all(format!("{line} HTTP/1.1\r\n{head}\r\n\r\n").as_bytes()).await.map_err(text)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.map_err(text)?;
    Ok(answer)
}

/// What redis-cli prints for these lines, without empty ones.
pub(super) async fn redis_cli(address: &str, lines: &str) -> Result<Vec<String>, String> {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let mut command = tokio::process::Command::new("redis-cli");
    command
        .args(["-h", host, "-p", port])
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped());
    let mut child =
        command.kill_on_drop(true).spawn().map_err(|e| format!("redis-cli: {e}; install redis-tools"))?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(lines.as_bytes()).await.map_err(text)?;
    }
    let printed = child.wait_with_output().await.map_err(text)?.stdout;
    Ok(String::from_utf8_lossy(&printed).lines().filter(|line| !line.is_empty()).map(str::to_owned).collect())
}

/// One connection that stays open, for commands whose answer is `+OK`.
struct Redis(BufStream<TcpStream>);

impl Redis {
    async fn open(address: &str, token: &str, table: &str) -> Result<Self, String> {
        let mut redis = Self(BufStream::new(TcpStream::connect(address).await.map_err(text)?));
        redis.ask(&format!("AUTH {token}")).await?;
        redis.ask(&format!("SELECT {table}")).await?;
        Ok(redis)
    }

    async fn ask(&mut self, line: &str) -> Result<(), String> {
        self.0.write_all(format!("{line}\r\n").as_bytes()).await.map_err(text)?;
        self.0.flush().await.map_err(text)?;
        let mut answer = String::new();
        self.0.read_line(&mut answer).await.map_err(text)?;
        if answer == "+OK\r\n" { Ok(()) } else { Err(answer.trim_end().to_owned()) }
    }
}

enum Way {
    Sdk(Table),
    Redis(Redis),
    Http { address: String, token: String, table: String },
}

impl Way {
    async fn write(&mut self, key: &str) -> Result<(), String> {
        match self {
            Way::Sdk(table) => {
                table.put(key, "v").await.map(drop).map_err(|e| format!("{} {e}", e.code_name()))
            }
            Way::Redis(redis) => redis.ask(&format!("SET {key} v")).await,
            Way::Http { address, token, table } => {
                let answer = http(address, token, &format!("PUT /v1/tables/{table}/kv/{key}")).await?;
                if answer.starts_with("HTTP/1.1 204") { Ok(()) } else { Err(answer) }
            }
        }
    }
}

/// What has become of the writes of one way.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    pub written: u64,
    pub failed: u64,
    pub last_failure: String,
}

/// Ends when it is dropped.
pub(super) struct Load {
    tallies: Vec<Arc<Mutex<Tally>>>,
    _writers: JoinSet<()>,
}

impl Load {
    /// By the SDK alone.
    pub async fn direct(options: &Options, table: &str) -> Result<Self, String> {
        Ok(Self::of(vec![Way::Sdk(open(options, table).await.map_err(text)?)]))
    }

    /// By the SDK, Redis and HTTP, in this order.
    pub async fn start(stage: &Stage, options: &Options, token: &str, table: &str) -> Result<Self, String> {
        Ok(Self::of(vec![
            Way::Sdk(open(options, table).await.map_err(text)?),
            Way::Redis(Redis::open(&stage.resp, token, table).await?),
            Way::Http { address: stage.http.clone(), token: token.into(), table: table.into() },
        ]))
    }

    fn of(ways: Vec<Way>) -> Self {
        let (mut tallies, mut writers) = (Vec::new(), JoinSet::new());
        for (number, mut way) in ways.into_iter().enumerate() {
            let tally = Arc::new(Mutex::new(Tally::default()));
            tallies.push(tally.clone());
            writers.spawn(async move {
                for round in 0..u64::MAX {
                    match way.write(&format!("load:{number}:{}", round % 100)).await {
                        Ok(()) => tally.lock().written += 1,
                        Err(why) => {
                            let mut tally = tally.lock();
                            (tally.failed, tally.last_failure) = (tally.failed + 1, why);
                        }
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            });
        }
        Self { tallies, _writers: writers }
    }

    pub fn tallies(&self) -> Vec<Tally> {
        self.tallies.iter().map(|tally| tally.lock().clone()).collect()
    }

    /// Waits until every way has written more.
    pub async fn goes_on(&self, when: &str) -> Result<(), Failure> {
        let before = self.tallies();
        until(&format!("writes {when}"), async || {
            let now = self.tallies();
            let is_on = now.iter().zip(&before).all(|(now, before)| now.written >= before.written + PROGRESS);
            is_on.then_some(()).ok_or_else(|| format!("{now:?}"))
        })
        .await
    }

    /// The same, and none has ever failed. Says how many there were.
    pub async fn is_unharmed(&self, when: &str) -> Result<u64, Failure> {
        self.goes_on(when).await?;
        let tallies = self.tallies();
        match tallies.iter().all(|tally| tally.failed == 0) {
            true => Ok(tallies.iter().map(|tally| tally.written).sum()),
            false => Err(Failure::Found(format!("requests that are allowed failed {when}: {tallies:?}"))),
        }
    }
}
