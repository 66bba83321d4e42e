//! Connects a proxy to the message relay of a table (docs/internals/relay.md).

use crate::invoke::{Anchor, Unanswered};
use crate::route::ShardRoute;
use crate::{Consistency, Error, ErrorCode, Result, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use undb_proto::v1::{self, kv_request};
use undb_relay::v1::relay_client::RelayClient;
use undb_relay::v1::{Event, Join, Request, event, request};
use undb_runtime::rpc;
use undb_types::KeyRange;

const JOIN_TIMEOUT: Duration = Duration::from_secs(6);
/// When this many requests wait for the network, the sender waits.
const REQUESTS_QUEUED_MAX: usize = 32;
/// The id of the `Join`. No other request has it.
const JOIN_ID: u64 = u64::MAX;

/// The receiving half of one stream to a table's relay. The caller opens another stream when this one ends.
pub struct RelayEvents {
    home: Table,
    /// The table at the site that runs the relay.
    serving: Table,
    join: Join,
    early: Vec<Event>,
    events: Streaming<Event>,
}

impl Table {
    /// Opens a stream to the table's relay, which is the leader of its first shard at its primary site.
    #[doc(hidden)] // For proxies.
    pub fn join_relay(&self) -> BoxFuture<'_, Result<(mpsc::Sender<Request>, RelayEvents)>> {
        Box::pin(async move {
            let serving = self.relay_site();
            let (join, address) = serving.locate_relay().await?;
            let store = join.store_id;
            let attach = async {
                // A connection of its own, so that published messages do not delay reads and writes.
                let channel = serving.core.store_channel(store, &address);
                let (channel, origin) = channel.map_err(|error| interrupted(store, &error.to_string()))?;
                let mut client = RelayClient::with_origin(channel, origin)
                    .max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
                let (requests, outgoing) = mpsc::channel(REQUESTS_QUEUED_MAX);
                let first = Request { id: JOIN_ID, kind: Some(request::Kind::Join(join.clone())) };
                requests.try_send(first).map_err(|error| interrupted(store, &error.to_string()))?;
                let response = client.attach(ReceiverStream::new(outgoing)).await;
                let mut events = response.map_err(|status| refused(store, &status))?.into_inner();
                let mut early = Vec::new();
                loop {
                    match receive(store, &mut events).await? {
                        Event { kind: Some(event::Kind::Answer(answer)) } if answer.id == JOIN_ID => break,
                        other => early.insert(0, other),
                    }
                }
                Ok::<_, Error>((requests, early, events))
            };
            let attached = tokio::time::timeout(JOIN_TIMEOUT, attach).await;
            let (requests, early, events) =
                attached.map_err(|_| interrupted(store, "no answer in time"))??;
            Ok((requests, RelayEvents { home: self.clone(), serving, join, early, events }))
        })
    }

    fn relay_site(&self) -> Table {
        let primary = self.other_site(v1::SiteRule::Primary, Consistency::Linearizable);
        primary.as_deref().unwrap_or(self).at_this_site().reading(Consistency::Linearizable)
    }

    /// Finds the leader of the first shard with a small read, which follows the rules of all calls.
    async fn locate_relay(&self) -> Result<(Join, String)> {
        let first = Bytes::new();
        let op = |_: &ShardRoute| {
            let range = Some(KeyRange { start: Bytes::new(), end: Bytes::from_static(&[0]) }.into());
            Some(kv_request::Op::Scan(v1::ScanRequest {
                range,
                limit: 1,
                keys_only: true,
                ..Default::default()
            }))
        };
        self.read("relay").run(&Anchor::At(first.clone()), &op).await.map_err(Unanswered::into_error)?;
        let routes = self.route.current();
        let shard = routes.locate(&first);
        let store_id = shard.leader_store().unwrap_or_default();
        let cluster_id = self
            .core
            .discovery
            .load()
            .header(routes.table_id, shard.id, shard.epoch.into(), store_id)
            .cluster_id;
        let join = Join { cluster_id, store_id, table_id: routes.table_id, shard_id: shard.id };
        Ok((join, routes.address(store_id).unwrap_or_default().to_owned()))
    }
}

impl RelayEvents {
    /// Waits for the next event. It is cancel-safe.
    pub async fn next(&mut self) -> Result<Event> {
        match self.early.pop() {
            Some(event) => Ok(event),
            None => receive(self.join.store_id, &mut self.events).await,
        }
    }

    /// Returns false once the table was deleted or replaced, or another site has become its primary. The store does not end
    /// the stream in these cases.
    pub fn is_current(&self) -> bool {
        let is_same_table = !self.serving.route.is_gone() && self.serving.id() == self.join.table_id;
        is_same_table
            && !self.home.route.is_gone()
            && Arc::ptr_eq(&self.home.relay_site().route, &self.serving.route)
    }
}

async fn receive(store: u64, events: &mut Streaming<Event>) -> Result<Event> {
    let event = events.message().await.map_err(|status| refused(store, &status))?;
    event.ok_or_else(|| interrupted(store, "the store has closed it"))
}

fn refused(store: u64, status: &tonic::Status) -> Error {
    match Error::from_status(status) {
        Error::Unavailable { .. } => interrupted(store, status.message()),
        other => other,
    }
}

fn interrupted(store: u64, why: &str) -> Error {
    let message = format!("the stream to the relay on store {store} was interrupted: {why}");
    Error::Unavailable { code: ErrorCode::Unavailable, message }
}
