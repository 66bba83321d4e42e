//! Keeps one subscription for each part of a stream's key range, and joins the call to each store that leads a part.
//!
//! ## Invariants
//! - Every key belongs to exactly one part, which is either being located or subscribed.
//! - The cursor advances only with a response that is returned to the caller. A new subscription starts from the cursor, and
//!   the responses of earlier ones are dropped, so an interruption neither loses nor repeats a change.
//! - Calls run in tasks of their own, because they take locks that other calls of the client need while the caller pauses.

use super::calls::StoreSource;
use super::cursor::{self, ChangeCursor};
use super::locate::{LOCATING_MAX, Located};
use super::{ChangeBatch, ChangeEvent, ChangeKind};
use crate::retry::backoff;
use crate::table::unfit;
use crate::{Error, ErrorCode, Key, Kind, Result, Table};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use undb_proto::v1::{self, change_event};
use undb_types::{KeyRange, POSITION_SPANS_MAX, Partitioning, decode_key};

/// The most bytes of keys in one request. Stores accept twice as much.
const REQUEST_KEY_BYTES_MAX: usize = 512 << 10;
const RESPONSES_QUEUED_MAX: usize = 4;
/// A part that has failed this many times in a row is logged.
const WARNING_FAILURES: u32 = 2;

/// Some keys of one shard.
#[derive(Clone)]
struct Part {
    range: KeyRange,
    resolved_ms: u64,
    failures: u32,
}

struct Connection {
    requests: mpsc::UnboundedSender<v1::ChangesRequest>,
    task: AbortHandle,
    subscriptions: HashMap<u64, Part>,
}

/// A response of a store, or the reason why the connection with this task id has ended.
type Received = (u64, Result<v1::ChangesResponse, (tokio::task::Id, Error)>);

pub(super) struct Reader {
    table: Table,
    cursor: ChangeCursor,
    /// The reader also reads shards that record their changes only for a backup.
    accepts_lease: bool,
    /// The number of parts at each watermark.
    watermarks: BTreeMap<u64, usize>,
    locating: JoinSet<(Part, Result<Located>)>,
    locating_turns: Arc<Semaphore>,
    /// By store.
    connections: HashMap<u64, Connection>,
    connection_tasks: JoinSet<()>,
    sender: mpsc::Sender<Received>,
    received: mpsc::Receiver<Received>,
    next_id: u64,
    failure: Option<Error>,
}

impl Reader {
    pub fn new(table: Table, cursor: ChangeCursor, accepts_lease: bool) -> Self {
        let ranges = table.known_parts(&cursor.positions.range());
        let (sender, received) = mpsc::channel(RESPONSES_QUEUED_MAX);
        let mut reader = Self {
            table,
            cursor,
            accepts_lease,
            watermarks: BTreeMap::from([(0, ranges.len())]),
            locating: JoinSet::new(),
            locating_turns: Arc::new(Semaphore::new(LOCATING_MAX)),
            connections: HashMap::new(),
            connection_tasks: JoinSet::new(),
            sender,
            received,
            next_id: 0,
            failure: None,
        };
        for range in ranges {
            reader.locate(Part { range, resolved_ms: 0, failures: 0 });
        }
        reader
    }

    pub fn cursor(&self) -> &ChangeCursor {
        &self.cursor
    }

    pub fn watermark_ms(&self) -> Option<u64> {
        self.watermarks.keys().next().copied().filter(|lowest| *lowest > 0)
    }

    pub async fn next(&mut self) -> Result<ChangeBatch> {
        loop {
            if let Some(failure) = &self.failure {
                return Err(failure.clone());
            }
            let step = tokio::select! {
                Some(located) = self.locating.join_next() => match located {
                    Ok((part, Ok(shard))) => self.subscribe(part, shard).map(|()| None),
                    Ok((part, Err(error))) if error.kind() == Kind::Retry => {
                        self.retry(part, &error);
                        Ok(None)
                    }
                    Ok((_, Err(error))) => Err(error),
                    Err(error) => Err(Error::Fatal { code: ErrorCode::Internal, message: error.to_string() }),
                },
                Some((store, received)) = self.received.recv() => match received {
                    Ok(response) => self.accept(store, response),
                    Err((task, error)) => {
                        if self.connections.get(&store).is_some_and(|connection| connection.task.id() == task) {
                            self.disconnect(store, &error);
                        }
                        Ok(None)
                    }
                },
                Some(_) = self.connection_tasks.join_next() => Ok(None),
            };
            match step {
                Ok(Some(batch)) => return Ok(batch),
                Ok(None) => {}
                Err(error) => {
                    self.locating.abort_all();
                    self.connection_tasks.abort_all();
                    self.failure = Some(error);
                }
            }
        }
    }

    /// Stores keep serving a deleted table while it is retained, and its name may belong to a new table by now.
    fn check_table(&self) -> Result<()> {
        match self.table.route.is_gone() || self.table.id() != self.cursor.table_id {
            true => Err(Error::TableNotFound { table: self.table.name().to_owned() }),
            false => Ok(()),
        }
    }

    fn locate(&mut self, part: Part) {
        let (table, turns, accepts_lease) =
            (self.table.clone(), self.locating_turns.clone(), self.accepts_lease);
        let pause =
            if part.failures == 0 { Duration::ZERO } else { backoff(2 * part.failures, rand::random()) };
        self.locating.spawn(async move {
            tokio::time::sleep(pause).await;
            let _turn = turns.acquire().await;
            let located = table.locate_changes(&part.range, false, accepts_lease, Instant::now()).await;
            (part, located)
        });
    }

    fn retry(&mut self, mut part: Part, error: &Error) {
        part.failures = part.failures.saturating_add(1).min(u16::MAX.into());
        if part.failures == WARNING_FAILURES {
            tracing::warn!(table = self.table.name(), %error, "a change stream is interrupted; retrying");
        }
        self.locate(part);
    }

    fn subscribe(&mut self, part: Part, mut shard: Located) -> Result<()> {
        self.check_table()?;
        let positions = self.cursor.positions.within(&shard.range).ok_or_else(unfit)?;
        let mut key_bytes = 0;
        let fitting = positions.spans().take(POSITION_SPANS_MAX).take_while(|(range, _)| {
            key_bytes += range.start.len();
            key_bytes <= REQUEST_KEY_BYTES_MAX
        });
        shard.range.end = fitting.last().ok_or_else(unfit)?.0.end;
        if let Some(range) = shard.rest_of(&part.range) {
            *self.watermarks.entry(part.resolved_ms).or_default() += 1;
            self.locate(Part { range, failures: 0, ..part });
        }
        let (store, positions) = (shard.header.store_id, positions.within(&shard.range).ok_or_else(unfit)?);
        self.next_id += 1;
        let id = self.next_id;
        let connection = self.connection(store, shard.address);
        connection.subscriptions.insert(id, Part { range: shard.range, ..part });
        let request = v1::ChangesRequest {
            id,
            header: Some(shard.header),
            positions: Some((&positions).into()),
            ..Default::default()
        };
        // A connection that has ended reports that itself.
        let _ended = connection.requests.send(request);
        Ok(())
    }

    fn connection(&mut self, store: u64, address: String) -> &mut Connection {
        self.connections.entry(store).or_insert_with(|| {
            let (requests, outgoing) = mpsc::unbounded_channel();
            let (table, sender) = (self.table.clone(), self.sender.clone());
            let task = self.connection_tasks.spawn(async move {
                let source = StoreSource { table, store, address };
                let Err(error) = source.read(outgoing, &sender).await;
                let _closed = sender.send((store, Err((tokio::task::id(), error)))).await;
            });
            Connection { requests, task, subscriptions: HashMap::new() }
        })
    }

    fn disconnect(&mut self, store: u64, error: &Error) {
        let Some(connection) = self.connections.remove(&store) else { return };
        connection.task.abort();
        for part in connection.subscriptions.into_values() {
            self.retry(part, error);
        }
    }

    fn accept(&mut self, store: u64, response: v1::ChangesResponse) -> Result<Option<ChangeBatch>> {
        self.check_table()?;
        let connection = self.connections.get_mut(&store);
        let Some(part) = connection.and_then(|connection| connection.subscriptions.get_mut(&response.id))
        else {
            return Ok(None);
        };
        if let Some(error) = &response.error {
            return self.end_subscription(store, response.id, error).map(|()| None);
        }
        let positions = response.positions.and_then(|positions| positions.to_positions());
        let positions = positions.filter(|positions| positions.range() == part.range).ok_or_else(unfit)?;
        let partitioning = self.table.partitioning();
        let is_scanned = response.coalesced;
        let events = response
            .events
            .into_iter()
            .filter_map(|event| decode(partitioning, event, is_scanned).transpose());
        let batch = ChangeBatch { events: events.collect::<Result<_>>()?, is_scanned, ..Default::default() };
        for (range, position) in positions.spans() {
            self.cursor.positions.set(&range, position);
        }
        part.failures = 0;
        if response.resolved_ms > part.resolved_ms {
            let before = std::mem::replace(&mut part.resolved_ms, response.resolved_ms);
            *self.watermarks.entry(response.resolved_ms).or_default() += 1;
            if let Some(count) = self.watermarks.remove(&before).filter(|count| *count > 1) {
                self.watermarks.insert(before, count - 1);
            }
        }
        Ok(Some(batch))
    }

    /// Any lasting reason, such as missing rights or a deleted table, is reported when the part is located again.
    fn end_subscription(&mut self, store: u64, id: u64, refusal: &v1::Error) -> Result<()> {
        let error = Error::from_wire(refusal);
        match refusal.code() {
            ErrorCode::CursorExpired => return Err(cursor::expired(None, refusal.watermark_ms)),
            ErrorCode::InvalidArgument => return Err(error),
            _ => {}
        }
        let Some(connection) = self.connections.get_mut(&store) else { return Ok(()) };
        let part = connection.subscriptions.remove(&id);
        // The call may have been opened with a signed access token that is no longer valid.
        let has_old_token =
            matches!(refusal.code(), ErrorCode::Unauthenticated | ErrorCode::PermissionDenied);
        if has_old_token || connection.subscriptions.is_empty() {
            self.disconnect(store, &error);
        }
        part.into_iter().for_each(|part| self.retry(part, &error));
        Ok(())
    }
}

/// Returns `None` for a key that no client can name, which older stores accepted.
fn decode(
    partitioning: Partitioning,
    event: v1::ChangeEvent,
    is_scanned: bool,
) -> Result<Option<ChangeEvent>> {
    let kind = match event.kind() {
        change_event::Kind::Put => ChangeKind::Put,
        change_event::Kind::Delete => ChangeKind::Delete,
        change_event::Kind::Expire => ChangeKind::Expire,
        change_event::Kind::SetExpiry => ChangeKind::SetExpiry,
        change_event::Kind::Unspecified => {
            let message =
                "a store sent a kind of change that this client does not know; upgrade the client".into();
            return Err(Error::Rejected { code: ErrorCode::NotSupported, message });
        }
    };
    let record = event.record.ok_or_else(unfit)?;
    let Ok((hash, sort)) = decode_key(partitioning, &record.key) else { return Ok(None) };
    Ok(Some(ChangeEvent {
        kind,
        key: Key { hash, sort },
        record: record.into(),
        position: event.position,
        is_transactional: event.is_transactional,
        joint_position: event.joint_position,
        coalesced: is_scanned || event.skips_states,
    }))
}
