//! Opens streams to the relay of a table: on a store, or within the process when there is no cluster.

use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;
use undb_relay::v1::{Event, Request};
use undb_relay::{Hub, Memory, Outbox};
use undb_sdk::{Client, Error, ErrorCode, RelayEvents};

/// Both halves of a stream.
pub type Stream = (mpsc::Sender<Request>, Events);

type Connect = dyn Fn(String) -> BoxFuture<'static, Result<Stream, Error>> + Send + Sync;

/// Opens a stream to the relay of the named table.
#[derive(Clone)]
pub struct Connector(pub(super) Arc<Connect>);

/// The receiving half of a stream.
pub enum Events {
    Store(Box<RelayEvents>),
    InProcess(Arc<Outbox>),
}

impl Connector {
    /// Connects to the stores of a cluster.
    pub fn cluster(client: Client) -> Self {
        Self(Arc::new(move |name| {
            let client = client.clone();
            Box::pin(async move {
                let (requests, events) = client.table(&name).await?.join_relay().await?;
                Ok((requests, Events::Store(Box::new(events))))
            })
        }))
    }

    /// Runs a relay for each table within this process.
    pub fn in_process() -> Self {
        let (memory, hubs) = (Memory::new(u64::MAX), Mutex::new(HashMap::new()));
        Self(Arc::new(move |name| {
            let stream = join(hubs.lock().entry(name).or_insert_with(|| Hub::new(memory.clone())));
            Box::pin(std::future::ready(Ok(stream)))
        }))
    }
}

impl Events {
    /// Waits for the next event. It is cancel-safe.
    pub async fn next(&mut self) -> Result<Event, Error> {
        match self {
            Self::Store(events) => events.next().await,
            Self::InProcess(outbox) => outbox.next().await.map_err(|ended| interrupted(&ended.to_string())),
        }
    }

    /// Returns false if the table's name now leads to another relay.
    pub fn is_current(&self) -> bool {
        match self {
            Self::Store(events) => events.is_current(),
            Self::InProcess(_) => true,
        }
    }
}

pub(super) fn interrupted(why: &str) -> Error {
    Error::Unavailable { code: ErrorCode::Unavailable, message: why.to_owned() }
}

/// Opens a stream to a hub of this process.
pub(super) fn join(hub: &Arc<Hub>) -> Stream {
    let (member, (requests, mut incoming)) = (hub.join(), mpsc::channel(32));
    let events = Events::InProcess(member.outbox());
    // Detached: it ends when the stream's sender is dropped.
    tokio::spawn(async move {
        while let Some(request) = incoming.recv().await {
            member.handle(request, Instant::now());
        }
    });
    (requests, events)
}
