//! The gateway's change streams.

use super::{Caller, Responses, Result, wire};
use futures::StreamExt;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use undb_access::Verb;
use undb_gateway::v1::{self as gw, watch_request::Start};
use undb_sdk::{ChangeStream, ChangesFrom, Error, ErrorCode};
use undb_types::KeyRange;

/// A response without events shows clients and load balancers that the stream is alive.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A client that takes nothing for this long loses its stream.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// A response ends with the first batch that takes it past this size.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Every response carries the cursor, which grows with the number of shards. Responses are spaced out by this much for each
/// byte of the cursor, so that cursors take at most 1 MB per second.
const PAUSE_PER_CURSOR_BYTE: Duration = Duration::from_micros(1);

struct Watch {
    caller: Arc<Caller>,
    table: String,
    range: KeyRange,
    responses: mpsc::Sender<Result<gw::WatchResponse, Status>>,
}

pub(super) async fn open(
    caller: Arc<Caller>,
    request: gw::WatchRequest,
) -> Result<Responses<gw::WatchResponse>> {
    let (table, span) = (caller.open(&request.table).await?, wire::span_from_wire(request.span));
    let range = span.encode(table.partitioning())?;
    caller.allow_range(table.name(), Verb::Read, &range).await?;
    let from = match request.start {
        None | Some(Start::FromStart(false)) => ChangesFrom::Now,
        Some(Start::FromStart(true)) => ChangesFrom::Start,
        Some(Start::FromMs(time_ms)) => ChangesFrom::TimeMs(time_ms),
        Some(Start::Cursor(cursor)) => ChangesFrom::Cursor(cursor.parse()?),
    };
    let place = caller.shared.change_stream_place()?;
    let stream = table.changes(span, from).await?;
    let (responses, received) = mpsc::channel(1);
    let watch = Watch { caller, table: request.table, range, responses };
    // Detached: the server does not poll the stream of a stalled client, so only a task can free its place. It ends with the call.
    tokio::spawn(async move {
        let ended = tokio::select! {
            ended = watch.send_all(stream) => ended,
            () = watch.responses.closed() => return,
        };
        drop(place);
        if let Err(error) = ended {
            let _closed = watch.responses.send(Err(error.into())).await;
        }
    });
    Ok(ReceiverStream::new(received).boxed())
}

impl Watch {
    async fn send_all(&self, mut stream: ChangeStream) -> Result<()> {
        let mut events = Vec::new();
        loop {
            let (cursor, watermark) = (stream.cursor().to_string(), stream.watermark_ms());
            let pause = PAUSE_PER_CURSOR_BYTE.saturating_mul(cursor.len().try_into().unwrap_or(u32::MAX));
            self.send(gw::WatchResponse {
                events: std::mem::take(&mut events),
                cursor,
                watermark_ms: watermark.unwrap_or(0),
            })
            .await?;
            let (sent, mut bytes) = (Instant::now(), 0);
            while bytes < RESPONSE_BYTES_MAX {
                let has_news = !events.is_empty() || watermark.is_some() != stream.watermark_ms().is_some();
                let due = sent + if has_news { pause } else { pause.max(PROGRESS_INTERVAL) };
                if Instant::now() >= due {
                    break;
                }
                let Ok(batch) = timeout_at(due, stream.next()).await else { break };
                let batch = batch?;
                for event in batch.events {
                    let event = wire::event_to_wire(event, batch.coalesced);
                    bytes += event.encoded_len();
                    events.push(event);
                }
            }
        }
    }

    async fn send(&self, response: gw::WatchResponse) -> Result<()> {
        // Rights can be revoked, and the tenant can move to another router group, while the stream runs.
        self.caller.allow_range(&self.table, Verb::Read, &self.range).await?;
        self.caller.charge(0).await?;
        self.caller.may_send(response.encoded_len())?;
        let message = "the client stopped reading; resume from the last cursor";
        match timeout(STALL_TIMEOUT, self.responses.send(Ok(response))).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(Error::Unavailable { code: ErrorCode::Unavailable, message: message.into() }.into()),
        }
    }
}
