//! Finding the cluster, and asking its routers.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, ErrorCode, access_client::AccessClient, router_client::RouterClient};
use undb_runtime::{Credentials, backoff, rpc};

use super::{ExpectedPort, PortCheck};
use crate::client::Core;
use crate::login::showing;
use crate::{Error, Options, Result};

const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// What the cluster is and who routes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Discovery {
    pub cluster_id: String,
    pub incarnation: u32,
    pub routers: Vec<String>,
}

impl Discovery {
    /// What a store checks of every call to a shard.
    pub fn header(&self, table_id: u64, shard_id: u64, epoch: v1::Epoch, store_id: u64) -> v1::Header {
        let (cluster_id, incarnation) = (self.cluster_id.clone(), self.incarnation);
        v1::Header {
            cluster_id,
            incarnation,
            table_id,
            shard_id,
            epoch: Some(epoch),
            store_id,
            ..Default::default()
        }
    }
}

impl From<&v1::DiscoverResponse> for Discovery {
    fn from(r: &v1::DiscoverResponse) -> Self {
        Self { cluster_id: r.cluster_id.clone(), incarnation: r.incarnation, routers: r.routers.clone() }
    }
}

/// Asks all access addresses at once, again and again until `deadline`; the first good answer counts.
pub(crate) async fn discover(
    options: &Options,
    credentials: &Credentials,
    deadline: Instant,
) -> Result<v1::DiscoverResponse> {
    if options.endpoints.is_empty() {
        return Err(Error::invalid("no endpoint given; give HOST:PORT of an access address"));
    }
    let (mut round, mut port_check) = (0, PortCheck::new(ExpectedPort::Access));
    loop {
        let mut asked: FuturesUnordered<_> =
            options.endpoints.iter().map(|endpoint| discover_at(endpoint, options, credentials)).collect();
        let mut cause = String::new();
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(found) => return Ok(found),
                // A wrong token stays wrong: the caller is told now and not at the deadline.
                Err(error) if matches!(error, Error::Rejected { .. } | Error::InvalidArgument { .. }) => {
                    return Err(error);
                }
                Err(error) => cause = error.to_string(),
            }
        }
        port_check.run(&options.endpoints, credentials, deadline).await?;
        let pause = backoff::delay(Duration::from_millis(50), Duration::from_secs(1), round, rand::random());
        round += 1;
        if Instant::now() + pause >= deadline {
            return Err(Error::Unreachable { addresses: options.endpoints.clone(), cause });
        }
        tokio::time::sleep(pause).await;
    }
}

async fn discover_at(
    endpoint: &str,
    options: &Options,
    credentials: &Credentials,
) -> Result<v1::DiscoverResponse> {
    let channel =
        rpc::auth_channel(endpoint, credentials.clone()).map_err(|e| Error::invalid(e.to_string()))?;
    let mut client = AccessClient::new(channel);
    let router_group = options.door.as_ref().and_then(|door| door.group()).unwrap_or_default().to_owned();
    let asked = client.discover(v1::DiscoverRequest { router_group, ..Default::default() });
    let response = within(ASK_TIMEOUT, asked).await?.into_inner();
    if let Some(error) = &response.error {
        return Err(Error::from_wire(error));
    }
    if response.routers.is_empty() {
        let message = format!("{endpoint} knows no router yet");
        return Err(Error::Unavailable { code: ErrorCode::Unavailable, message });
    }
    Ok(response)
}

/// What a router says of a table.
pub(crate) enum Resolved {
    Route(v1::TableRoute),
    /// As it is known.
    Same,
    /// It knows no such table, and does not know that one was deleted.
    Absent,
}

/// A table's route if it is newer than `known`. Asks the routers one after the other; when none answers,
/// finds out anew who they are and tries once more. Each is waited for as long as `patience` says, and a second at least.
pub(crate) async fn resolve(
    core: &Core,
    table: &str,
    known: Option<(u32, u64)>,
    patience: impl Fn() -> Duration + Copy,
) -> Result<Resolved> {
    let asked = core.discovery.load_full();
    match resolve_at(core, table, known, patience).await {
        Err(error) if error.kind() == undb_proto::ErrorKind::Retry => {
            // Else a router has said who they are, and may know better: access keeps nothing over a restart.
            if core.discovery.load().routers == asked.routers {
                core.rediscover(Instant::now() + ASK_TIMEOUT).await?;
            }
            resolve_at(core, table, known, patience).await
        }
        other => other,
    }
}

async fn resolve_at(
    core: &Core,
    table: &str,
    known: Option<(u32, u64)>,
    patience: impl Fn() -> Duration + Copy,
) -> Result<Resolved> {
    let discovery = core.discovery.load_full();
    let request = v1::ResolveRequest {
        cluster_id: discovery.cluster_id.clone(),
        table: table.to_owned(),
        known: known.map(|(incarnation, version)| v1::RouteVersion { incarnation, version }),
        // It travels in the call's metadata.
        token: String::new(),
        ..Default::default()
    };
    let issued = core.ticket(table).await?;
    let mut last = Error::Unreachable { addresses: discovery.routers.clone(), cause: "no router".into() };
    for router in core.in_order_of_asking(&discovery.routers) {
        let channel = match core.router_channel(router) {
            Ok(channel) => channel,
            Err(error) => {
                last = error;
                continue;
            }
        };
        let mut client = RouterClient::new(channel).max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
        let asked = client.resolve(showing(issued.as_deref(), request.clone()));
        let answer = within(patience().max(ASK_TIMEOUT), asked).await.map(|r| r.into_inner());
        match answer {
            Err(Error::Unavailable { .. }) => core.router_was_silent(router),
            _ => core.router_has_answered(router),
        }
        match answer {
            Ok(v1::ResolveResponse { error: Some(error), goaway: Some(goaway), .. }) => {
                core.turn_to(goaway.endpoints);
                return Err(Error::from_wire(&error));
            }
            Ok(v1::ResolveResponse { error: Some(error), .. }) if error.rule() == v1::Rule::EmptiesTable => {
                return Ok(Resolved::Absent);
            }
            Ok(v1::ResolveResponse { error: Some(error), .. }) => {
                let error = table_error(&error, table);
                if error.kind() != undb_proto::ErrorKind::Retry {
                    return Err(error);
                }
                last = error;
            }
            Ok(v1::ResolveResponse { not_modified: true, .. }) => return Ok(Resolved::Same),
            Ok(v1::ResolveResponse { route: Some(route), .. }) => return Ok(Resolved::Route(route)),
            Ok(_) => {
                last = Error::Unavailable { code: ErrorCode::Unavailable, message: "empty answer".into() }
            }
            Err(Error::Unavailable { message, .. }) => {
                let cause = format!("{message}; routing processes (`undb run router`) should answer there");
                last = Error::Unreachable { addresses: discovery.routers.clone(), cause };
            }
            Err(error) => last = error,
        }
    }
    Err(core.after_refusal(issued, last).await)
}

/// An error about a table names the table.
pub(crate) fn table_error(error: &v1::Error, table: &str) -> Error {
    match error.code() {
        ErrorCode::TableNotFound => Error::TableNotFound { table: table.to_owned() },
        _ => Error::from_wire(error),
    }
}

async fn within<T>(patience: Duration, call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T> {
    match tokio::time::timeout(patience, call).await {
        Ok(result) => result.map_err(|status| Error::from_status(&status)),
        Err(_) => {
            let message = format!("no answer in {} s", patience.as_secs());
            Err(Error::Unavailable { code: ErrorCode::Unavailable, message })
        }
    }
}
