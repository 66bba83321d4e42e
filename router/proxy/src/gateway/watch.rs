//! The gateway's change streams.

use super::{Caller, Responses, Result, wire};
use crate::watchers::{ResponsePermit, WatcherPermit};
use futures::StreamExt;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Response, Status};
use undb_access::Verb;
use undb_gateway::v1::{self as gw, watch_request::Start};
use undb_runtime::rpc::framing;
use undb_sdk::{ChangeStream, ChangesFrom, Error, ErrorCode};
use undb_types::KeyRange;

/// A response ends with the first batch that takes it past this size.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Every response carries the cursor, which grows with the number of shards. Responses are spaced out by this much for each
/// byte of the cursor, so that cursors take at most 1 MB per second.
const PAUSE_PER_CURSOR_BYTE: Duration = Duration::from_micros(1);

/// The box keeps the channel small, which allocates 32 items at a time.
type Outgoing = Box<Result<(gw::WatchResponse, ResponsePermit), Status>>;

/// The responses of a watch, which pass the generated server as an extension of an empty response.
#[derive(Clone)]
struct OwnBody(Arc<Mutex<Option<mpsc::Receiver<Outgoing>>>>);

/// Gives the response of a watch its body, and returns any other response unchanged.
///
/// The generated server would keep a buffer for each watcher that stays as large as its largest response, and cannot tell when a
/// response has left the process.
pub(super) fn with_own_body(mut response: http::Response<Body>) -> http::Response<Body> {
    match response.extensions_mut().remove().and_then(|OwnBody(received)| received.lock().take()) {
        Some(received) => framing::response(ReceiverStream::new(received).map(|outgoing| *outgoing)),
        None => response,
    }
}

struct Watch {
    caller: Arc<Caller>,
    table: String,
    range: KeyRange,
    permit: WatcherPermit,
    responses: mpsc::Sender<Outgoing>,
}

/// Opens a watch. Its response must go through [`with_own_body`].
pub(super) async fn open(
    caller: Arc<Caller>,
    request: gw::WatchRequest,
) -> Result<Response<Responses<gw::WatchResponse>>> {
    // Thousands of calls can wait here together. The copy frees the 8 KiB buffer into which the request was read, and the boxes
    // free the state of a login.
    let span = request.span.map(|span| gw::Span::decode(span.encode_to_vec().as_slice()).unwrap_or(span));
    let (table, span) = (Box::pin(caller.open(&request.table)).await?, wire::span_from_wire(span)?);
    let range = span.encode(table.partitioning())?;
    Box::pin(caller.allow_range(table.name(), Verb::Read, &range)).await?;
    let from = match request.start {
        None | Some(Start::FromStart(false)) => ChangesFrom::Now,
        Some(Start::FromStart(true)) => ChangesFrom::Start,
        Some(Start::FromMs(time_ms)) => ChangesFrom::TimeMs(time_ms),
        Some(Start::Cursor(cursor)) => ChangesFrom::Cursor(cursor.parse()?),
    };
    let mut permit = caller.shared.watchers.admit()?;
    let stream = table.shared_changes(span, from).await?;
    if stream.is_wide() {
        caller.shared.watchers.admit_wide(&mut permit)?;
    }
    let (responses, received) = mpsc::channel(1);
    let watch = Watch { caller, table: request.table, range, permit, responses };
    // Detached: the server does not poll the stream of a stalled client, so only a task can free its place. It ends with the call.
    tokio::spawn(async move {
        let ended = tokio::select! {
            ended = watch.send_all(stream) => ended,
            () = watch.responses.closed() => return,
        };
        drop(watch.permit);
        if let Err(error) = ended {
            let _closed = watch.responses.send(Box::new(Err(error.into()))).await;
        }
    });
    let mut response = Response::new(futures::stream::empty().boxed());
    response.extensions_mut().insert(OwnBody(Arc::new(Mutex::new(Some(received)))));
    Ok(response)
}

impl Watch {
    async fn send_all(&self, mut stream: ChangeStream) -> Result<()> {
        let (mut events, mut permit) = (Vec::new(), self.permit.next_response().await.ok_or_else(stalled)?);
        loop {
            stream.poll_progress();
            let (cursor, watermark) = (stream.cursor().to_string(), stream.watermark_ms());
            let pause = PAUSE_PER_CURSOR_BYTE.saturating_mul(cursor.len().try_into().unwrap_or(u32::MAX));
            let response = gw::WatchResponse {
                events: std::mem::take(&mut events),
                cursor,
                watermark_ms: watermark.unwrap_or(0),
            };
            self.send(response, permit).await?;
            permit = self.permit.next_response().await.ok_or_else(stalled)?;
            let (sent, mut bytes) = (Instant::now(), 0);
            // A response without events shows clients and load balancers that the stream is alive.
            let idle_pause = pause.max(self.caller.shared.watchers.idle_progress_interval());
            while bytes < RESPONSE_BYTES_MAX {
                let has_news = !events.is_empty() || watermark.is_some() != stream.watermark_ms().is_some();
                let due = sent + if has_news { pause } else { idle_pause };
                if Instant::now() >= due {
                    break;
                }
                let Ok(batch) = timeout_at(due, stream.next()).await else { break };
                let batch = batch?;
                for event in batch.events {
                    let event = wire::event_to_wire(event);
                    bytes += event.encoded_len();
                    events.push(event);
                }
            }
        }
    }

    async fn send(&self, response: gw::WatchResponse, permit: ResponsePermit) -> Result<()> {
        let (shared, bytes) = (&self.caller.shared, response.encoded_len());
        shared.watchers.admit_response(&permit, bytes, &shared.room).await?;
        // Rights can be revoked, and the tenant can move to another router group, while the stream runs. The box keeps the
        // state of a login out of every idle watcher.
        Box::pin(self.caller.allow_range(&self.table, Verb::Read, &self.range)).await?;
        self.caller.charge(0).await?;
        self.caller.may_send(bytes)?;
        // The channel has room, because the previous response has left.
        self.responses.try_send(Box::new(Ok((response, permit)))).map_err(|_| stalled().into())
    }
}

fn stalled() -> Error {
    let message = "the client stopped reading; resume from the last cursor".into();
    Error::Unavailable { code: ErrorCode::Unavailable, message }
}
