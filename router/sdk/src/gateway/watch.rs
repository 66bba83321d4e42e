//! A change stream through a gateway. After an interruption it resumes from the cursor of the last returned batch.

use super::{Endpoint, Failure, Stub, connect_stub, invalid_response, wire};
use crate::{ChangeBatch, ChangeCursor, ChangesFrom, Error, Kind, Result, Span, Table};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tonic::Streaming;
use undb_gateway::v1::{self as gw, watch_request::Start};
use undb_runtime::Credentials;

/// The pause before a stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);
/// A gateway serves 100 calls on a connection. The rest is left for reads and writes.
const WATCHES_PER_CONNECTION_MAX: usize = 50;

/// The connections that carry the watches of one endpoint. The first is the one that all other calls use.
#[derive(Debug, Default)]
pub(super) struct WatchConnections(Mutex<Vec<Weak<Stub>>>);

impl Endpoint {
    /// Returns a connection with room for another watch, which counts for as long as it keeps the result.
    fn watch_connection(&self, credentials: &Credentials) -> Result<Arc<Stub>> {
        let mut connections = self.watch_connections.0.lock();
        let free = connections.iter().position(|stub| stub.strong_count() < WATCHES_PER_CONNECTION_MAX);
        let number = free.unwrap_or_else(|| {
            connections.push(Weak::new());
            connections.len() - 1
        });
        if let Some(stub) = connections[number].upgrade() {
            return Ok(stub);
        }
        let stub = if number == 0 { self.stub.clone() } else { connect_stub(&self.address, credentials)? };
        let stub = Arc::new(stub);
        connections[number] = Arc::downgrade(&stub);
        Ok(stub)
    }
}

struct OpenCall {
    /// The mutex is never locked. It only makes the stream `Sync`.
    responses: Mutex<Streaming<gw::WatchResponse>>,
    _connection: Arc<Stub>,
}

pub(crate) struct Watch {
    table: Table,
    span: gw::Span,
    call: Option<OpenCall>,
    failure: Option<Error>,
    pub cursor: ChangeCursor,
    pub watermark_ms: Option<u64>,
}

impl Watch {
    pub fn open(table: Table, span: &Span, from: ChangesFrom) -> BoxFuture<'static, Result<Self>> {
        let span = wire::span_to_wire(span);
        Box::pin(async move {
            let start = match from {
                ChangesFrom::Now => None,
                ChangesFrom::Start => Some(Start::FromStart(true)),
                ChangesFrom::TimeMs(time_ms)
                | ChangesFrom::RemoteTimeMs(time_ms)
                | ChangesFrom::KnownSinceMs(time_ms) => Some(Start::FromMs(time_ms)),
                ChangesFrom::Cursor(cursor) => Some(Start::Cursor(cursor.to_string())),
            };
            let (cursor, call) = start_stream(&table, &span, start).await?;
            Ok(Self { table, span, call: Some(call), failure: None, cursor, watermark_ms: None })
        })
    }

    pub fn next(&mut self) -> BoxFuture<'_, Result<ChangeBatch>> {
        Box::pin(async move {
            loop {
                if let Some(failure) = &self.failure {
                    return Err(failure.clone());
                }
                match self.step().await {
                    Ok(Some(batch)) => return Ok(batch),
                    Err(error) if error.kind() != Kind::Retry => self.failure = Some(error),
                    Ok(None) | Err(_) => {}
                }
            }
        })
    }

    async fn step(&mut self) -> Result<Option<ChangeBatch>> {
        let Some(call) = &mut self.call else {
            tokio::time::sleep(REOPEN_PAUSE).await;
            let start = Some(Start::Cursor(self.cursor.to_string()));
            self.call = Some(start_stream(&self.table, &self.span, start).await?.1);
            return Ok(None);
        };
        // A lasting error is reported when the stream is opened again.
        let Ok(Some(response)) = call.responses.get_mut().message().await else {
            self.call = None;
            return Ok(None);
        };
        let coalesced = response.events.iter().any(|event| event.coalesced);
        let events = response.events.into_iter().map(wire::event_from_wire).collect::<Result<_>>()?;
        self.cursor = response.cursor.parse()?;
        self.watermark_ms = self.watermark_ms.max(Some(response.watermark_ms).filter(|time_ms| *time_ms > 0));
        Ok(Some(ChangeBatch { events, coalesced, is_scanned: coalesced }))
    }
}

/// Opens a stream, and reads its first response, which has no events.
async fn start_stream(
    table: &Table,
    span: &gw::Span,
    start: Option<Start>,
) -> Result<(ChangeCursor, OpenCall)> {
    let calls = table.through_gateway().ok_or_else(invalid_response)?;
    let request = &gw::WatchRequest { table: table.name().into(), span: Some(span.clone()), start };
    let open = move |endpoint: &Endpoint| {
        let connection = endpoint.watch_connection(&table.core.credentials);
        async move {
            let connection = connection.map_err(|error| Failure::Refused(wire::error_to_wire(&error)))?;
            let mut responses = Stub::clone(&connection).watch(request.clone()).await?.into_inner();
            let first = responses.message().await?;
            Ok::<_, Failure>((first, OpenCall { responses: responses.into(), _connection: connection }))
        }
    };
    let opened = calls.gateway.read(table.core.options.timeouts.read, open).await;
    let (first, call) = opened.map_err(|error| calls.failed(error))?;
    Ok((first.ok_or_else(invalid_response)?.cursor.parse()?, call))
}
