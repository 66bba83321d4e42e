//! Change streams: the puts, deletes and expiries of a tracked table, in order for each key.
//!
//! ```text
//! mod.rs       the public types, and opening a stream
//! calls.rs     the calls to the stores, which the streams of a client share
//! catch_up.rs  brings a narrow stream to the point where it can join a feed
//! cursor.rs    the cursor, its text form, and where a stream starts
//! cut.rs       what a backup needs for a consistent cut
//! feeds.rs     the readers that the narrow streams of a table share
//! locate.rs    finds a shard's leader and the bounds of its stream
//! narrow.rs    a stream that alternates between catching up and following a feed
//! openings.rs  the requests that narrow streams share when they open together
//! reader.rs    keeps one subscription for each part of the key range
//! settled.rs   whole reads at a site that receives a linked table
//! ```

mod calls;
mod catch_up;
mod cursor;
mod cut;
mod feeds;
mod locate;
mod narrow;
mod openings;
mod reader;
mod settled;

pub(crate) use calls::ChangeCalls;
pub use cursor::{ChangeCursor, ChangesFrom};

use crate::hash_tags::EventRenamer;
use crate::{Error, ErrorCode, Key, Record, Result, Span, Table};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use locate::{LOCATING_MAX, Located};
use narrow::NarrowStream;
use openings::Openings;
use reader::Reader;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use undb_proto::v1;
use undb_types::{KeyRange, Positions, first_stamp_at, stamp_time_ms};

/// A start time of another site may be this far ahead of the stores' clocks. It then means the present.
const CLOCK_SKEW_MS: u64 = 60_000;
/// A stream waits this long for its start time, because the client's clock may be ahead of the stores' clocks.
const START_WAIT_MS_MAX: u64 = 5_000;

/// What happened to a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// It was written. An increment is reported as a put of the sum.
    Put,
    /// It was deleted.
    Delete,
    /// Its time to live ended.
    Expire,
    /// It has a new expiry and version. Its value is unchanged, and is not part of the event.
    SetExpiry,
}

impl ChangeKind {
    /// Returns the name that the command line and HTTP use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Expire => "expire",
            Self::SetExpiry => "set_expiry",
        }
    }
}

/// One change of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeEvent {
    /// What happened.
    pub kind: ChangeKind,
    /// The record's key.
    pub key: Key,
    /// The record after the change. Only a put has a value. An expired record keeps its last version.
    pub record: Record,
    /// Grows with every change of this key. The changes of one atomic write share it.
    pub position: u64,
    /// A transaction made the change, and the record's version is its commit stamp. A gateway does not report this.
    #[doc(hidden)]
    pub is_transactional: bool,
    /// In a linked table, the position of the key's last write that may have changed other values too, or 0 if that may be this write.
    /// A gateway does not report this.
    #[doc(hidden)]
    pub joint_position: u64,
    /// Earlier changes of this key may be missing. [`ChangeBatch::coalesced`] is true if this holds for any event of the batch.
    pub coalesced: bool,
}

impl ChangeEvent {
    /// Returns when the change was made, in milliseconds since 1970. A record that was written before its table recorded
    /// changes has a time near 0.
    pub fn time_ms(&self) -> u64 {
        stamp_time_ms(self.position)
    }
}

/// Changes that belong to one step of the cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// The changes. There are none if only the cursor or the watermark has advanced.
    pub events: Vec<ChangeEvent>,
    /// Earlier changes of some of these keys may be missing, because the reader was behind, because the changes have come through a
    /// link, or because several commands have shared a commit.
    pub coalesced: bool,
    /// The reader was behind, so the events skip states that this site has stored. Through a gateway, it is the same as `coalesced`.
    #[doc(hidden)]
    pub is_scanned: bool,
}

/// An open change stream. It follows splits, merges, moves and failovers, and retries until the cluster is available.
///
/// A stream that is not read costs the stores no disk space, and does not delay other streams. Dropping it closes it.
pub struct ChangeStream {
    source: Source,
    pub(crate) renamer: Option<EventRenamer>,
}

enum Source {
    /// The first narrow streams of a client have a reader of their own too, and hold a permit for it.
    Stores(Box<Reader>, Option<OwnedSemaphorePermit>),
    Shared(Box<NarrowStream>),
    Gateway(Box<crate::gateway::Watch>),
}

impl Source {
    async fn next(&mut self) -> Result<ChangeBatch> {
        match self {
            Self::Stores(reader, _) => reader.next().await,
            Self::Shared(stream) => stream.next().await,
            Self::Gateway(watch) => watch.next().await,
        }
    }

    fn cursor(&self) -> &ChangeCursor {
        match self {
            Self::Stores(reader, _) => reader.cursor(),
            Self::Shared(stream) => stream.cursor(),
            Self::Gateway(watch) => &watch.cursor,
        }
    }
}

impl ChangeStream {
    /// Waits for the next batch. Dropping the future loses nothing.
    ///
    /// An error is final, for example [`ErrorCode::CursorExpired`] or a deleted table. Later calls return it again.
    pub async fn next(&mut self) -> Result<ChangeBatch> {
        let mut batch = match &mut self.renamer {
            Some(renamer) => {
                if renamer.is_idle(self.source.cursor()) {
                    renamer.accept(self.source.next().await?);
                }
                renamer.take().await?
            }
            None => self.source.next().await?,
        };
        batch.coalesced = batch.is_scanned || batch.events.iter().any(|event| event.coalesced);
        Ok(batch)
    }

    /// Returns the cursor after all batches that have been returned. Save it once their events are processed.
    pub fn cursor(&self) -> &ChangeCursor {
        self.renamer.as_ref().and_then(EventRenamer::cursor).unwrap_or_else(|| self.source.cursor())
    }

    /// Returns a time, in milliseconds since 1970, such that every write acknowledged before it has been returned or
    /// superseded by a returned one. It is `None` until the stream has caught up once, and it never goes back.
    pub fn watermark_ms(&self) -> Option<u64> {
        match &self.source {
            Source::Stores(reader, _) => reader.watermark_ms(),
            Source::Shared(stream) => stream.watermark_ms(),
            Source::Gateway(watch) => watch.watermark_ms,
        }
    }

    /// Advances the cursor and the watermark as far as that needs no event. From then on, `next` need not return empty batches,
    /// so that thousands of idle streams are not woken for every watermark.
    #[doc(hidden)] // For proxies.
    pub fn poll_progress(&mut self) {
        if let Source::Shared(stream) = &mut self.source {
            stream.poll_progress();
        }
    }

    /// Returns true if the stream needs subscriptions and buffers of its own, however many streams the client has.
    #[doc(hidden)] // For proxies.
    pub fn is_wide(&self) -> bool {
        !matches!(self.source, Source::Shared(_) | Source::Stores(_, Some(_)))
    }
}

impl std::fmt::Debug for ChangeStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeStream").field("watermark_ms", &self.watermark_ms()).finish_non_exhaustive()
    }
}

impl Table {
    /// Opens a stream of the changes of a span. The table needs `spec.changes`, and all shards of the span must be available.
    pub async fn changes(&self, span: Span, from: ChangesFrom) -> Result<ChangeStream> {
        // Links and backups read whole tables, and must not wait for other streams.
        let may_share = span != Span::All;
        self.open_changes(span, &from, may_share).await
    }

    /// Like [`Table::changes`], but the streams of a whole table can share subscriptions too, if the table has few shards.
    #[doc(hidden)] // For proxies.
    pub async fn shared_changes(&self, span: Span, from: ChangesFrom) -> Result<ChangeStream> {
        self.open_changes(span, &from, true).await
    }

    async fn open_changes(&self, span: Span, from: &ChangesFrom, may_share: bool) -> Result<ChangeStream> {
        crate::snapshot::refuse_in_snapshot(self)?;
        let range = span.encode(self.partitioning()).map_err(|error| match error.code() {
            code @ ErrorCode::NotSupported => {
                let message = "a prefix or key range needs a table with range partitioning; read all changes, or those of one key";
                Error::Rejected { code, message: message.into() }
            }
            _ => error,
        })?;
        if range.is_empty() {
            return Err(Error::invalid("the span of a change stream has no keys"));
        }
        if self.through_gateway().is_some() {
            let watch = crate::gateway::Watch::open(self.clone(), &span, from.clone()).await?;
            return Ok(ChangeStream { source: Source::Gateway(Box::new(watch)), renamer: None });
        }
        // The stores check a user's rights and charge the quota for each subscription, so a user's streams share none.
        let is_narrow = may_share && self.core.login.is_none() && narrow::is_narrow(self, &range);
        let permit = if is_narrow { self.core.change_calls.sharing.own_reader() } else { None };
        let source = if is_narrow && permit.is_none() {
            Source::Shared(Box::new(NarrowStream::open(self, &range, from).await?))
        } else {
            let cursor = self.first_cursor(&range, from, None).await?;
            Source::Stores(Box::new(Reader::new(self.clone(), cursor, false)), permit)
        };
        Ok(ChangeStream { source, renamer: EventRenamer::new(self, range) })
    }

    /// Returns the cursor at which a stream begins, if all its shards can serve it. With `openings`, it shares its requests.
    fn first_cursor<'a>(
        &'a self,
        range: &'a KeyRange,
        from: &'a ChangesFrom,
        openings: Option<&'a Arc<Openings>>,
    ) -> BoxFuture<'a, Result<ChangeCursor>> {
        Box::pin(async move {
            let cluster_id = self.core.discovery.load().cluster_id.clone();
            let mut cursor =
                ChangeCursor { cluster_id, table_id: self.id(), positions: Positions::new(range.clone(), 0) };
            if let ChangesFrom::Cursor(saved) = from {
                saved.check_matches(&cursor)?;
                cursor = saved.clone();
            }
            let mut wait_ms_left = START_WAIT_MS_MAX;
            let shards = loop {
                let shards = match openings {
                    Some(openings) => openings.locate(self, range).await?,
                    None => Arc::new(self.locate_all(range, true).await?),
                };
                let ChangesFrom::TimeMs(time_ms) = from else { break shards };
                let clock_ms = shards.iter().map(|shard| stamp_time_ms(shard.bounds.clock)).min();
                let ahead_ms = time_ms.saturating_sub(clock_ms.unwrap_or(u64::MAX));
                if ahead_ms == 0 {
                    break shards;
                }
                wait_ms_left = wait_ms_left.checked_sub(ahead_ms).ok_or_else(|| future_start(ahead_ms))?;
                tokio::time::sleep(Duration::from_millis(ahead_ms)).await;
            };
            for shard in shards.iter().filter(|shard| !shard.range.intersect(range).is_empty()) {
                let store = shard.header.store_id;
                if shard.bounds.is_full && !self.core.change_calls.is_open(store) {
                    let message = format!("store {store} has too many readers of changes; close some");
                    return Err(Error::Unavailable { code: ErrorCode::ServerBusy, message });
                }
                start(&mut cursor.positions, shard, from)?;
            }
            Ok(cursor)
        })
    }

    /// Returns the state of the change stream of each shard of a range. `advances` first moves their clocks to the present.
    #[doc(hidden)]
    pub async fn change_bounds(
        &self,
        range: &KeyRange,
        advances: bool,
    ) -> Result<Vec<(KeyRange, v1::ChangeBounds)>> {
        Ok(self
            .locate_all(range, advances)
            .await?
            .into_iter()
            .map(|shard| (shard.range, shard.bounds))
            .collect())
    }

    async fn locate_all(&self, range: &KeyRange, is_opening: bool) -> Result<Vec<Located>> {
        let parts: Vec<_> =
            self.known_parts(range).into_iter().map(|part| self.locate_part(part, is_opening)).collect();
        futures::stream::iter(parts).buffer_unordered(LOCATING_MAX).try_concat().await
    }

    /// Divides a range at the boundaries of the shards that this client knows.
    fn known_parts(&self, range: &KeyRange) -> Vec<KeyRange> {
        self.shard_ranges()
            .iter()
            .map(|shard| shard.intersect(range))
            .filter(|part| !part.is_empty())
            .collect()
    }

    async fn locate_part(&self, part: KeyRange, is_opening: bool) -> Result<Vec<Located>> {
        let deadline = Instant::now() + self.core.options.timeouts.read;
        let (mut rest, mut shards) = (Some(part), Vec::new());
        while let Some(wanted) = rest {
            let shard = self.locate_changes(&wanted, is_opening, false, deadline).await?;
            rest = shard.rest_of(&wanted);
            shards.push(shard);
        }
        Ok(shards)
    }
}

fn future_start(ahead_ms: u64) -> Error {
    Error::invalid(format!(
        "the start time of a change stream is {} s in the future; start from now, or check this machine's clock",
        ahead_ms.div_ceil(1000)
    ))
}

/// Sets the first positions of one shard's keys, and checks that the shard can serve them.
fn start(positions: &mut Positions, shard: &Located, from: &ChangesFrom) -> Result<()> {
    let bounds = &shard.bounds;
    match from {
        ChangesFrom::Now => positions.set(&shard.range, bounds.clock),
        ChangesFrom::RemoteTimeMs(time_ms) if *time_ms > stamp_time_ms(bounds.clock) + CLOCK_SKEW_MS => {
            return Err(future_start(time_ms - stamp_time_ms(bounds.clock)));
        }
        ChangesFrom::TimeMs(time_ms) | ChangesFrom::RemoteTimeMs(time_ms) => {
            positions
                .set(&shard.range, first_stamp_at(*time_ms).saturating_sub(1).clamp(1, bounds.clock.max(1)));
        }
        ChangesFrom::KnownSinceMs(time_ms) => {
            positions.set(&shard.range, first_stamp_at(*time_ms).min(bounds.clock).max(bounds.floor));
        }
        ChangesFrom::Start | ChangesFrom::Cursor(_) => {}
    }
    let is_served =
        |(_, position): (KeyRange, u64)| position == 0 || (bounds.floor..=bounds.clock).contains(&position);
    match positions.within(&shard.range).is_none_or(|own| own.spans().all(is_served)) {
        true => Ok(()),
        false => {
            let start_ms = if let ChangesFrom::TimeMs(time_ms) | ChangesFrom::RemoteTimeMs(time_ms) = from {
                Some(*time_ms)
            } else {
                None
            };
            Err(cursor::expired(start_ms, stamp_time_ms(bounds.floor)))
        }
    }
}
