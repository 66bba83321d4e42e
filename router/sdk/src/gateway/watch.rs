//! A change stream through a gateway. After an interruption it resumes from the cursor of the last returned batch.

use super::{Endpoint, Failure, invalid_response, wire};
use crate::{ChangeBatch, ChangeCursor, ChangesFrom, Error, Kind, Result, Span, Table};
use futures::future::BoxFuture;
use std::time::Duration;
use tonic::Streaming;
use undb_gateway::v1::{self as gw, watch_request::Start};

/// The pause before a stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Watch {
    table: Table,
    span: gw::Span,
    /// The mutex is never locked. It only makes the stream `Sync`.
    responses: Option<parking_lot::Mutex<Streaming<gw::WatchResponse>>>,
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
                ChangesFrom::TimeMs(time_ms) | ChangesFrom::KnownSinceMs(time_ms) => {
                    Some(Start::FromMs(time_ms))
                }
                ChangesFrom::Cursor(cursor) => Some(Start::Cursor(cursor.to_string())),
            };
            let (cursor, responses) = start_stream(&table, &span, start).await?;
            Ok(Self {
                table,
                span,
                responses: Some(responses.into()),
                failure: None,
                cursor,
                watermark_ms: None,
            })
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
        let Some(responses) = &mut self.responses else {
            tokio::time::sleep(REOPEN_PAUSE).await;
            let start = Some(Start::Cursor(self.cursor.to_string()));
            self.responses = Some(start_stream(&self.table, &self.span, start).await?.1.into());
            return Ok(None);
        };
        // A lasting error is reported when the stream is opened again.
        let Ok(Some(response)) = responses.get_mut().message().await else {
            self.responses = None;
            return Ok(None);
        };
        let coalesced = response.events.iter().any(|event| event.coalesced);
        let events = response.events.into_iter().map(wire::event_from_wire).collect::<Result<_>>()?;
        self.cursor = response.cursor.parse()?;
        self.watermark_ms = self.watermark_ms.max(Some(response.watermark_ms).filter(|time_ms| *time_ms > 0));
        Ok(Some(ChangeBatch { events, coalesced }))
    }
}

/// Opens a stream, and reads its first response, which has no events.
async fn start_stream(
    table: &Table,
    span: &gw::Span,
    start: Option<Start>,
) -> Result<(ChangeCursor, Streaming<gw::WatchResponse>)> {
    let calls = table.through_gateway().ok_or_else(invalid_response)?;
    let request = &gw::WatchRequest { table: table.name().into(), span: Some(span.clone()), start };
    let open = move |endpoint: &Endpoint| {
        let mut stub = endpoint.stub.clone();
        async move {
            let mut responses = stub.watch(request.clone()).await?.into_inner();
            Ok::<_, Failure>((responses.message().await?, responses))
        }
    };
    let opened = calls.gateway.read(table.core.options.timeouts.read, open).await;
    let (first, responses) = opened.map_err(|error| calls.failed(error))?;
    Ok((first.ok_or_else(invalid_response)?.cursor.parse()?, responses))
}
