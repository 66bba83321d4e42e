//! A client that sends all calls through the gRPC gateway of a proxy (docs/reference/protocol.md).
//!
//! ```text
//! mod.rs           the endpoints, and the retry loop
//! table.rs         the calls on a table
//! gets.rs          the stream that carries single gets
//! transactions.rs  reads with checks, and commits
//! snapshots.rs     opening, reading, renewing and closing snapshots
//! catalog.rs       creating, listing and deleting tables
//! check_token.rs   the tokens that carry checks
//! watch.rs         a change stream that resumes from its cursor
//! wire.rs          conversions between the SDK's types and the gateway's messages, in both directions
//! ```
//!
//! ## Invariants
//! - A write keeps its idempotency key once any attempt may have been applied.
//! - A write goes only to an endpoint that has answered since its last failure. A proxy that is down therefore does not make
//!   the outcome ambiguous.
//! - A handle that has a snapshot sends no ordinary read, and no write.

mod catalog;
mod check_token;
mod gets;
mod snapshots;
mod table;
mod transactions;
mod watch;
pub mod wire;

pub(crate) use table::Described;
pub(crate) use watch::Watch;

use crate::retry::{Budget, backoff, settles_doubt};
use crate::route::{ExpectedPort, PortCheck};
use crate::time::ClusterTime;
use crate::{Error, ErrorCode, Kind, Options, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Code, Request, Status};
use undb_gateway::v1::{self as gw, gateway_client::GatewayClient};
use undb_runtime::{Clock, Credentials, rpc, trace};

type Stub = GatewayClient<rpc::AuthChannel>;

/// The proxies of a client. It uses one at a time.
#[derive(Debug)]
pub(crate) struct Gateway {
    endpoints: Vec<Endpoint>,
    current: AtomicUsize,
    budget: Mutex<Budget>,
    pub time: Arc<ClusterTime>,
    pub is_user: bool,
}

#[derive(Debug)]
struct Endpoint {
    address: String,
    stub: Stub,
    has_answered: AtomicBool,
    gets: gets::Gets,
    watch_connections: watch::WatchConnections,
}

/// Why an attempt failed.
#[derive(Clone, Debug)]
enum Failure {
    /// The proxy sent this error.
    Refused(Box<gw::Error>),
    /// The connection failed. `sent`: the request may have arrived.
    Lost { sent: bool, reason: String },
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let rejected = |code: ErrorCode, message: &str| {
            Self::Refused(wire::error_to_wire(&Error::Rejected { code, message: message.into() }))
        };
        match (wire::error_in(&status), status.code()) {
            (Some(error), _) => Self::Refused(error),
            (None, Code::Unauthenticated) => rejected(ErrorCode::Unauthenticated, status.message()),
            (None, Code::OutOfRange) => rejected(ErrorCode::TooLarge, status.message()),
            (None, Code::Unimplemented) => rejected(
                ErrorCode::NotSupported,
                "that address is not a gateway; use the `grpc` address of a proxy, which `undb dev` prints",
            ),
            (None, _) => Self::Lost { sent: true, reason: status.message().to_owned() },
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Batch,
    /// Any of its shards can refuse it without knowing of earlier attempts, so no refusal settles their outcome.
    Commit,
}

/// The state of one call across its attempts.
struct Retries<'a> {
    gateway: &'a Gateway,
    started: Instant,
    deadline: Instant,
    round: u32,
    /// It is `None` for a call that is safe to repeat.
    write: Option<WriteKind>,
    may_be_applied: bool,
}

impl Gateway {
    /// Returns once one of the endpoints has described the cluster.
    pub async fn connect(
        options: &Options,
        credentials: &Credentials,
    ) -> Result<(Self, gw::DescribeResponse)> {
        if options.endpoints.is_empty() {
            return Err(Error::invalid("no endpoint given; give HOST:PORT of a proxy's gateway"));
        }
        if !options.sites.is_empty() {
            return Err(Error::invalid(
                "`sites` has no effect with a gateway; configure the proxy's `sites` instead",
            ));
        }
        let endpoint = |address: &String| {
            Ok(Endpoint {
                address: address.clone(),
                stub: connect_stub(address, credentials)?,
                has_answered: false.into(),
                gets: Default::default(),
                watch_connections: Default::default(),
            })
        };
        let mut gateway = Self {
            endpoints: options.endpoints.iter().map(endpoint).collect::<Result<_>>()?,
            current: usize::from(rand::random::<u16>()).into(),
            budget: Mutex::new(Budget::new(std::time::Instant::now())),
            time: Arc::new(ClusterTime::new(Clock::real())),
            is_user: false,
        };
        let cluster = gateway.greet(options, credentials).await.map_err(|error| match error {
            Error::DeadlineExceeded { last, .. } => {
                Error::Unreachable { addresses: options.endpoints.clone(), cause: last }
            }
            other => other,
        })?;
        gateway.is_user = !cluster.user.is_empty();
        Ok((gateway, cluster))
    }

    /// Describes the cluster, and stops early if the endpoints are the ports of other protocols.
    async fn greet(&self, options: &Options, credentials: &Credentials) -> Result<gw::DescribeResponse> {
        let mut retries = self.retries(options.timeouts.connect);
        let mut port_check = PortCheck::new(ExpectedPort::Gateway);
        loop {
            let failure = match retries.attempt(|endpoint| endpoint.describe("")).await {
                Ok(described) => {
                    self.time.observe(described.now_ms);
                    return Ok(described);
                }
                Err(failure) => failure,
            };
            let has_tried_all = (retries.round as usize + 1).is_multiple_of(self.endpoints.len());
            if has_tried_all && matches!(failure, Failure::Lost { .. }) {
                port_check.run(&options.endpoints, credentials, retries.deadline).await?;
            }
            retries.pause(failure).await?;
        }
    }

    async fn describe(&self, table: &str, timeout: Duration) -> Result<gw::DescribeResponse> {
        let described = self.read(timeout, |endpoint| endpoint.describe(table)).await?;
        self.time.observe(described.now_ms);
        Ok(described)
    }

    fn retries(&self, timeout: Duration) -> Retries<'_> {
        let started = Instant::now();
        Retries {
            gateway: self,
            started,
            deadline: started + timeout,
            round: 0,
            write: None,
            may_be_applied: false,
        }
    }

    /// Runs a call that is safe to repeat.
    async fn read<'a, T, F>(&'a self, timeout: Duration, attempt: impl Fn(&'a Endpoint) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut retries = self.retries(timeout);
        loop {
            match retries.attempt(&attempt).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => retries.pause(failure).await?,
            }
        }
    }
}

impl Endpoint {
    async fn describe(&self, table: &str) -> Result<gw::DescribeResponse, Failure> {
        Ok(self.stub.clone().describe(gw::DescribeRequest { table: table.into() }).await?.into_inner())
    }
}

impl<'a> Retries<'a> {
    /// Makes one attempt at the current endpoint, and moves on to the next endpoint if this one is unavailable.
    async fn attempt<T, F>(&self, attempt: impl Fn(&'a Endpoint) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let Gateway { endpoints, current, budget, .. } = self.gateway;
        let turn = current.load(Ordering::Relaxed);
        let endpoint = &endpoints[turn % endpoints.len()];
        let late = |sent| Failure::Lost { sent, reason: "no answer in time".into() };
        let result = async {
            if self.write.is_some() && !endpoint.has_answered.load(Ordering::Relaxed) {
                let probe = timeout_at(self.deadline, Box::pin(endpoint.describe("")))
                    .await
                    .map_err(|_| late(false))?;
                if let Err(Failure::Lost { reason, .. }) = probe {
                    return Err(Failure::Lost { sent: false, reason });
                }
            }
            timeout_at(self.deadline, attempt(endpoint)).await.map_err(|_| late(true))?
        };
        let mut result = result.await;
        endpoint.has_answered.store(!matches!(result, Err(Failure::Lost { .. })), Ordering::Relaxed);
        match &mut result {
            Ok(_) => budget.lock().success(),
            Err(Failure::Refused(error)) if error.kind() == gw::error::Kind::Rejected => {}
            Err(failure) => {
                if let Failure::Lost { reason, .. } = failure {
                    *reason = format!("the gateway at {}: {reason}", endpoint.address);
                }
                // Calls that fail together move on only once.
                let _moved = current.compare_exchange(
                    turn,
                    turn.wrapping_add(1),
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                );
            }
        }
        result
    }

    /// Waits until the next attempt is due, or returns the error that ends the call.
    async fn pause(&mut self, failure: Failure) -> Result<()> {
        let (error, wait) = match failure {
            Failure::Refused(error) => {
                (wire::error_from_wire(&error), Duration::from_millis(error.retry_after_ms.into()))
            }
            Failure::Lost { sent: true, reason } if self.write.is_some() => {
                (Error::Ambiguous { reason }, Duration::ZERO)
            }
            Failure::Lost { reason, .. } => {
                (Error::Unavailable { code: ErrorCode::Unavailable, message: reason }, Duration::ZERO)
            }
        };
        self.may_be_applied |= error.is_ambiguous();
        if matches!(error.kind(), Kind::Reject | Kind::Fatal) {
            return Err(self.end(error));
        }
        metrics::counter!("undb_sdk_retries_total", "reason" => error.code_name()).increment(1);
        let planned = backoff(self.round, rand::random()).max(wait);
        let next = Instant::now() + self.gateway.budget.lock().pace(std::time::Instant::now(), planned);
        self.round += 1;
        if next >= self.deadline {
            return Err(self.end(match error {
                Error::QuotaExceeded { .. } | Error::Ambiguous { .. } => error,
                _ => Error::DeadlineExceeded { waited: self.started.elapsed(), last: error.to_string() },
            }));
        }
        sleep_until(next).await;
        Ok(())
    }

    fn end(&self, error: Error) -> Error {
        // NOT_PRIMARY settles nothing here, because another proxy may have sent the write to another site.
        let is_settled = self.write != Some(WriteKind::Commit)
            && settles_doubt(error.code())
            && error.code() != ErrorCode::NotPrimary;
        match self.may_be_applied && !error.is_ambiguous() && !is_settled {
            true => Error::Ambiguous { reason: format!("an earlier attempt got no answer; then: {error}") },
            false => error,
        }
    }
}

/// Returns a stub with a new connection.
fn connect_stub(address: &str, credentials: &Credentials) -> Result<Stub> {
    let channel =
        rpc::patient_channel(address, credentials.clone()).map_err(|e| Error::invalid(e.to_string()))?;
    // A response can have 64 MiB of values, and their metadata.
    Ok(Stub::new(channel).max_decoding_message_size(2 * rpc::MESSAGE_BYTES_MAX))
}

/// Returns a request that continues the caller's trace.
fn traced<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(value) = trace::current().and_then(|context| context.to_string().parse().ok()) {
        request.metadata_mut().insert("traceparent", value);
    }
    request
}

/// Like [`traced`], and tells the gateway how long the client waits, so that a refusal arrives in time.
fn timed<T>(message: T, timeout: Duration) -> Request<T> {
    // gRPC cannot express every duration.
    const TIMEOUT_MAX: Duration = Duration::from_secs(86_400);
    let mut request = traced(message);
    request.set_timeout(timeout.min(TIMEOUT_MAX));
    request
}

fn invalid_response() -> Error {
    Error::Fatal { code: ErrorCode::Internal, message: "the gateway sent an invalid response".into() }
}
