//! The change stream of a table, as one JSON object per line (docs/develop/change-streams.md).

use super::scan::{may_read, put_bytes};
use super::tagged_keys::TaggedKeys;
use super::{Asked, Client, Refused, bad};
use crate::Failure;
use crate::server::Shared;
use crate::users::Who;
use crate::watchers::{PROGRESS_INTERVAL, ResponsePermit, STALL_TIMEOUT, WatcherPermit};
use axum::body::{Body, to_bytes};
use axum::extract::{Extension, Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use undb_sdk::hash_tags::{Selection, SelectionWatch, WatchStart};
use undb_sdk::{ChangeBatch, ChangeEvent, ChangeKind, ChangesFrom, ErrorCode, Span};
use undb_types::redis_kind;

/// Enough for the cursor of 100,000 shards.
const CURSOR_BYTES_MAX: usize = 4 << 20;
const CURSOR_TIMEOUT: Duration = Duration::from_secs(30);
/// The usual length of a line without its key and value.
const LINE_BYTES: usize = 100;

/// The parameters of a request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangesQuery {
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    tagged: TaggedKeys,
    from: Option<String>,
    cursor: Option<String>,
    follow: Option<bool>,
}

/// Streams changes. A cursor that is too long for a URL can be the body of a POST request.
pub async fn changes(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Path(name)): Asked<Path<String>>,
    Asked(Query(query)): Asked<Query<ChangesQuery>>,
    body: Body,
) -> Result<Response, Refused> {
    let keys = shared.open_served(&who, &name).await?;
    who.may_read_all(&name, query.prefix.as_bytes()).await?;
    let mut permit = shared.watchers.admit()?;
    let from = start(&query, body).await?;
    let table = keys.sdk_table()?;
    let span = Span::Prefix(query.prefix.clone().into());
    let selection = Selection::new(table, span).map_err(Failure::from)?.for_application();
    let may_search = query.tagged != TaggedKeys::None && may_read(&who, &name, b"").await?;
    let stream = selection.watch(from, may_search).await.map_err(Failure::from)?;
    if stream.is_wide() {
        shared.watchers.admit_wide(&mut permit)?;
    }
    let read_prefix = if stream.reads_whole_table() { String::new() } else { query.prefix.clone() };
    let (lines, body) = mpsc::channel(1);
    let sender = Sender { shared, who, name, query, selection, read_prefix, lines, permit };
    // Detached: the server does not poll the body of a stalled client, so only a task can free its stream. It ends with the body.
    tokio::spawn(sender.run(stream));
    let described =
        [(header::CONTENT_TYPE, "application/x-ndjson"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    Ok((described, Body::from_stream(ReceiverStream::new(body))).into_response())
}

async fn start(query: &ChangesQuery, body: Body) -> Result<WatchStart, Refused> {
    let Ok(Ok(body)) = timeout(CURSOR_TIMEOUT, to_bytes(body, CURSOR_BYTES_MAX)).await else {
        return Err(bad("the body must be a cursor of at most 4 MiB, and must arrive within 30 s"));
    };
    let body = Some(String::from_utf8_lossy(&body)).filter(|body| !body.is_empty());
    match (query.from.as_deref(), query.cursor.as_deref(), body.as_deref()) {
        (from, None, None) => from
            .unwrap_or("now")
            .parse::<ChangesFrom>()
            .map(WatchStart::from)
            .map_err(|why| bad(&format!("from: {why}"))),
        (None, Some(cursor), None) | (None, None, Some(cursor)) => {
            WatchStart::from_cursor(cursor).map_err(|why| bad(&why.to_string()))
        }
        _ => Err(bad("give only one of from, cursor, and a cursor in the body")),
    }
}

struct Sender {
    shared: Arc<Shared>,
    who: Who,
    name: String,
    query: ChangesQuery,
    selection: Selection,
    /// The prefix of the stored keys that the stream reads.
    read_prefix: String,
    lines: mpsc::Sender<Result<Bytes, Infallible>>,
    permit: WatcherPermit,
}

/// The last progress line. Such lines carry the cursor, and show clients and load balancers that the stream is alive.
struct Progress {
    sent: Instant,
    has_watermark: bool,
    /// When the next line is due. A change or the first watermark brings that forward.
    due: Instant,
}

/// Lines that count as a response until they have left the process.
struct CountedLines {
    lines: Bytes,
    _permit: ResponsePermit,
}

impl AsRef<[u8]> for CountedLines {
    fn as_ref(&self) -> &[u8] {
        &self.lines
    }
}

impl Sender {
    async fn run(self, stream: SelectionWatch) {
        let ended = tokio::select! {
            ended = self.send_all(stream) => ended,
            () = self.lines.closed() => return,
        };
        if let Err(failure) = ended {
            let line =
                json!({"type": "error", "code": failure.1.as_str_name(), "message": failure.message()});
            let _gone = timeout(STALL_TIMEOUT, self.lines.send(Ok(format!("{line}\n").into()))).await;
        }
    }

    async fn send_all(&self, mut stream: SelectionWatch) -> Result<(), Failure> {
        let mut progress = self.send_progress(&mut stream, self.next_response().await?).await?;
        while self.query.follow != Some(false) || stream.watermark_ms().is_none() {
            let permit = self.next_response().await?;
            tokio::select! {
                () = sleep_until(progress.due) => progress = self.send_progress(&mut stream, permit).await?,
                batch = stream.next() => {
                    let batch = batch?;
                    if !batch.events.is_empty() || progress.has_watermark != stream.watermark_ms().is_some() {
                        progress.due = progress.sent + PROGRESS_INTERVAL;
                    }
                    self.send_batch(batch, permit).await?;
                }
            }
        }
        let permit = self.next_response().await?;
        stream.poll_progress();
        let line = progress_line(&stream, true);
        self.send(line.len(), || line, permit).await
    }

    async fn next_response(&self) -> Result<ResponsePermit, Failure> {
        self.permit.next_response().await.ok_or_else(stalled)
    }

    async fn send_progress(
        &self,
        stream: &mut SelectionWatch,
        permit: ResponsePermit,
    ) -> Result<Progress, Failure> {
        stream.poll_progress();
        let (line, has_watermark) = (progress_line(stream, false), stream.watermark_ms().is_some());
        self.send(line.len(), || line, permit).await?;
        let sent = Instant::now();
        Ok(Progress { sent, has_watermark, due: sent + self.shared.watchers.idle_progress_interval() })
    }

    async fn send_batch(&self, batch: ChangeBatch, permit: ResponsePermit) -> Result<(), Failure> {
        if batch.events.is_empty() {
            return Ok(());
        }
        let bytes = |ChangeEvent { key, record, .. }: &ChangeEvent| {
            LINE_BYTES + key.hash.len() + key.sort.len() + record.value.len()
        };
        self.send(batch.events.iter().map(bytes).sum(), || self.batch_lines(batch), permit).await
    }

    /// Sends about this many bytes of lines. They are only formatted once the proxy has memory for them.
    async fn send(
        &self,
        bytes: usize,
        lines: impl FnOnce() -> String,
        permit: ResponsePermit,
    ) -> Result<(), Failure> {
        self.shared.watchers.admit_response(&permit, bytes, &self.shared.room).await?;
        // The user's rights can be revoked while the stream runs. The box keeps the state of a login out of every idle watcher.
        Box::pin(self.who.may_read_all(&self.name, self.read_prefix.as_bytes())).await?;
        let lines = super::body::sent(lines().into(), &Arc::new(self.shared.room.unwritten(0)))?;
        // The channel has room, because the previous lines have left.
        self.lines
            .try_send(Ok(Bytes::from_owner(CountedLines { lines, _permit: permit })))
            .map_err(|_| stalled())
    }

    fn batch_lines(&self, batch: ChangeBatch) -> String {
        batch.events.into_iter().map(|event| self.event_json(event).to_string() + "\n").collect()
    }

    fn event_json(&self, event: ChangeEvent) -> Value {
        let coalesced = event.coalesced;
        let mut line = Map::new();
        line.insert("type".into(), event.kind.name().into());
        line.insert("time_ms".into(), event.time_ms().into());
        let (key, record) = (self.selection.name(&event.key), event.record);
        put_bytes(&mut line, "key", &key.hash);
        if !key.sort.is_empty() {
            put_bytes(&mut line, "sort_key", &key.sort);
        }
        if let Some(name) = redis_kind::type_name(record.kind) {
            line.insert("redis_type".into(), name.into());
        }
        if event.kind == ChangeKind::Put && redis_kind::type_name(record.kind).is_none() {
            put_bytes(&mut line, "value", &record.value);
        }
        let numbers = [
            ("version", record.version),
            ("expire_at_ms", record.expire_at_ms),
            ("kind", record.kind.into()),
        ];
        line.extend(
            numbers.into_iter().filter(|(_, number)| *number != 0).map(|(name, n)| (name.into(), n.into())),
        );
        if coalesced {
            line.insert("coalesced".into(), true.into());
        }
        Value::Object(line)
    }
}

fn stalled() -> Failure {
    Failure(
        "ERR the client has stopped reading; resume from the last cursor".into(),
        ErrorCode::DeadlineExceeded,
        None,
    )
}

/// `is_end` marks the last line of a complete response.
fn progress_line(stream: &SelectionWatch, is_end: bool) -> String {
    let mut line =
        json!({"type": "progress", "cursor": stream.cursor(), "watermark_ms": stream.watermark_ms()});
    if is_end {
        line["end"] = true.into();
    }
    if let Some(warning) = &stream.warning {
        line["warning"] = warning.as_str().into();
    }
    format!("{line}\n")
}
