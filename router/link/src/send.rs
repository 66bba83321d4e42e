//! Turns the change stream of a table into the responses of one `Pull`.
//!
//! A site leaves out the caller's own writes, and a write that loses is no change. A third site thus relays each change once.
//! A seeded model test removes the conflict rules (docs/internals/links.md) one at a time, and requires each removal to make
//! sites diverge.

use crate::boundary::Boundaries;
use crate::collections::{HoldBack, Outgoing, is_page_deletion};
use crate::records::{bytes_of, pack, read_some, site_record};
use crate::transactions::{NONE_OPEN, OpenTransactions};
use crate::{Error, Result};
use futures::FutureExt;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use undb_proto::v1::site_record::Presence;
use undb_proto::v1::{self, SiteRecord, pull_request};
use undb_sdk::{ChangeBatch, ChangeKind, ChangeStream, ChangesFrom, Span, Table};
use undb_types::{ERASED_VERSION, KeyRange, RateLimit, encode_key, redis_kind, site_of, stamp_time_ms};

const RESPONSE_BYTES: usize = 1 << 20;
const CURSOR_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The cursor of a table with many shards is sent less often, so that it takes no more than this.
const CURSOR_BYTES_PER_MS: usize = 256;

pub(crate) struct Sender {
    table: Table,
    stream: ChangeStream,
    /// The id of the caller, and the time from which its own writes are left out.
    caller: (u8, u64),
    /// When this site joined the link.
    joined_ms: u64,
    rate: RateLimit,
    /// Records whose expiry has changed. The stream lacks their values, so they are read.
    unread: VecDeque<SiteRecord>,
    held: HoldBack,
    /// Page deletions that were held back. They can be too many for the response that has their top record.
    late_deletions: VecDeque<SiteRecord>,
    /// It is `None` for a caller that does not understand boundaries.
    boundaries: Option<Boundaries>,
    transactions: OpenTransactions,
    /// The last response was a boundary with open transactions, which are checked before the stream is read again.
    is_check_due: bool,
    is_active: bool,
    /// The highest position of any change that came from a scan.
    scanned_to: u64,
    /// When the last cursor was sent, and how long it occupies the connection.
    last_cursor: (Instant, Duration),
    /// The caller holds back some records until the next cursor.
    is_awaited: bool,
    has_moved: bool,
}

impl Sender {
    pub async fn open(table: Table, caller: u8, is_active: bool, request: v1::PullRequest) -> Result<Self> {
        let from = match request.from {
            Some(pull_request::From::Start(_)) => ChangesFrom::Start,
            Some(pull_request::From::Cursor(cursor)) => ChangesFrom::Cursor(cursor.parse()?),
            Some(pull_request::From::TimeMs(time_ms)) => ChangesFrom::RemoteTimeMs(time_ms),
            Some(pull_request::From::Oldest(_)) => ChangesFrom::KnownSinceMs(0),
            None => return Err(Error::Invalid("the request does not say where to begin".into())),
        };
        Ok(Self {
            boundaries: request.wants_boundaries.then(|| Boundaries::new(&table)),
            stream: table.changes(Span::All, from).await?,
            held: HoldBack::new(table.partitioning()),
            late_deletions: VecDeque::new(),
            table,
            caller: (caller, request.own_from_ms),
            joined_ms: request.joined_ms,
            rate: RateLimit::new(request.bytes_per_second),
            unread: VecDeque::new(),
            transactions: OpenTransactions::new(),
            is_check_due: false,
            is_active,
            scanned_to: 0,
            last_cursor: (Instant::now(), Duration::ZERO),
            is_awaited: true,
            has_moved: true,
        })
    }

    /// Waits for records, or for a cursor that is due.
    pub async fn next(&mut self) -> Result<v1::PullResponse> {
        loop {
            if std::mem::take(&mut self.is_check_due) {
                self.transactions.check(&self.table, self.stream.cursor().positions()).await?;
                self.is_awaited = true;
            }
            let records = match () {
                () if !self.unread.is_empty() => self.read_values().await?,
                () if !self.late_deletions.is_empty() => self.take_late_deletions(),
                () => self.collect().await?,
            };
            self.check_linked(&records).await?;
            self.is_awaited |= self.boundaries.is_some() && !records.is_empty();
            let mut response = pack(records)?;
            (response.boundary, response.scanned_to) = (Some(false), self.scanned_to);
            let has_sent_all = self.unread.is_empty() && self.late_deletions.is_empty();
            if self.has_moved && has_sent_all && Instant::now() >= self.cursor_due() {
                if let Some(boundaries) = &mut self.boundaries {
                    response.boundary = Some(
                        boundaries.is_at_one(&self.table, &mut self.stream).await? && self.held.is_empty(),
                    );
                }
                if response.boundary == Some(true) {
                    response.open_from = Some(self.transactions.open_from(self.stream.cursor().positions()));
                    self.is_check_due = self.transactions.is_check_due();
                }
                let is_open = response.open_from.is_some_and(|version| version != NONE_OPEN);
                (response.cursor, response.watermark_ms) = self.progress();
                let interval = Duration::from_millis((response.cursor.len() / CURSOR_BYTES_PER_MS) as u64);
                (self.last_cursor, self.has_moved, self.is_awaited) =
                    ((Instant::now(), interval), is_open, false);
            }
            let bytes = response.records.len() + response.cursor.len();
            if bytes > 0 {
                let wait = self.rate.reserve(bytes as u64, std::time::Instant::now());
                if !wait.is_zero() {
                    tokio::time::sleep(wait).await;
                }
                return Ok(response);
            }
        }
    }

    fn cursor_due(&self) -> Instant {
        let (sent, interval) = self.last_cursor;
        sent + if self.is_awaited { interval } else { interval.max(CURSOR_INTERVAL_MIN) }
    }

    /// Returns the cursor and the watermark, which must not cover the changes that are held back.
    fn progress(&self) -> (String, u64) {
        if self.held.is_empty() {
            return (self.stream.cursor().to_string(), self.stream.watermark_ms().unwrap_or(0));
        }
        let mut cursor = self.stream.cursor().clone();
        self.held.resume_points().for_each(|(range, position)| cursor.rewind(&range, position));
        (cursor.to_string(), 0)
    }

    fn take_late_deletions(&mut self) -> Vec<SiteRecord> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < RESPONSE_BYTES
            && let Some(record) = self.late_deletions.pop_front()
        {
            bytes += bytes_of(&record);
            records.push(record);
        }
        records
    }

    /// Refuses to send what was written after the table had left its link, which this process may not know yet. Such a
    /// version names no site, and neither does that of a write just before a shard heard of a new link.
    async fn check_linked(&self, records: &[SiteRecord]) -> Result<()> {
        let is_suspect = |record: &SiteRecord| {
            site_of(record.version) == 0 && stamp_time_ms(record.version) >= self.joined_ms
        };
        if records.iter().any(is_suspect) {
            let shards = self.table.change_bounds(&KeyRange::all(), false).await?;
            if shards.iter().any(|(_, bounds)| bounds.link.unwrap_or_default().site == 0) {
                return Err(Error::Invalid("not all shards of its table belong to the link".into()));
            }
        }
        Ok(())
    }

    /// Takes the next batch, and all that are ready behind it.
    async fn collect(&mut self) -> Result<Vec<SiteRecord>> {
        let mut next = match self.has_moved {
            true => timeout_at(self.cursor_due(), self.stream.next()).await.ok(),
            false => Some(self.stream.next().await),
        };
        let (mut records, mut bytes) = (Vec::new(), 0);
        while let Some(batch) = next.take() {
            bytes += self.add(batch?, &mut records)?;
            if bytes < RESPONSE_BYTES {
                next = self.stream.next().now_or_never();
            }
        }
        Ok(records)
    }

    /// Returns the bytes that the batch had.
    fn add(&mut self, batch: ChangeBatch, records: &mut Vec<SiteRecord>) -> Result<usize> {
        let ((caller, own_from_ms), mut bytes) = (self.caller, size_of::<ChangeBatch>());
        let (own_site, is_only_writer) = self.table.link_site();
        self.has_moved = true;
        for event in batch.events {
            let mut record = site_record(
                encode_key(self.table.partitioning(), &event.key.hash, &event.key.sort),
                event.record,
            );
            record.position = event.position;
            if batch.is_scanned {
                self.scanned_to = self.scanned_to.max(event.position);
                self.transactions.note_skipped_states();
            }
            bytes += bytes_of(&record);
            let is_callers = site_of(record.version) == caller
                && own_from_ms > 0
                && stamp_time_ms(record.version) >= own_from_ms;
            match event.kind {
                _ if is_callers => continue,
                ChangeKind::Delete if record.version == ERASED_VERSION => continue,
                ChangeKind::Put | ChangeKind::SetExpiry => {}
                ChangeKind::Delete => record.set_presence(Presence::Deleted),
                ChangeKind::Expire => record.set_presence(Presence::Expired),
                other => {
                    return Err(Error::Invalid(format!(
                        "a link cannot send a change of type {}",
                        other.name()
                    )));
                }
            }
            // A record of an earlier primary does not say whether a transaction has written it.
            let is_inherited = is_only_writer && site_of(record.version) != own_site;
            if event.kind != ChangeKind::Expire && (event.is_transactional || is_inherited) {
                self.transactions.note(record.version);
            }
            let change = Outgoing {
                record,
                position: event.position,
                lacks_value: event.kind == ChangeKind::SetExpiry,
            };
            if let Some(change) = self.held.admit(change, self.stream.cursor().positions()) {
                self.queue(change, records);
            }
        }
        for change in self.held.release(self.stream.cursor().positions()) {
            if is_page_deletion(&change.record) {
                self.late_deletions.push_back(change.record);
            } else {
                bytes += bytes_of(&change.record);
                self.queue(change, records);
            }
        }
        Ok(bytes)
    }

    fn queue(&mut self, change: Outgoing, records: &mut Vec<SiteRecord>) {
        match change.lacks_value {
            true => self.unread.push_back(change.record),
            false => records.push(change.record),
        }
    }

    /// A record that is gone by now has expired, or a later change follows in the stream. Either way it may count as expired.
    async fn read_values(&mut self) -> Result<Vec<SiteRecord>> {
        let keys: Vec<_> = self.unread.iter().take(64).map(|record| record.key.clone()).collect();
        let found = read_some(&self.table, &keys, false).await?;
        let changed = self.unread.drain(..found.len());
        // With a single writer, the caller has the value that the record had when its expiry changed.
        let caller_has_value =
            |kind| self.boundaries.is_some() && (!self.is_active || redis_kind::is_composite(kind));
        let current = |(changed, found): (SiteRecord, SiteRecord)| match found.version {
            // The current value belongs to a later write, whose other records may be far behind in the stream.
            version if version != changed.version && caller_has_value(changed.kind) => {
                Some(SiteRecord { keeps_value: true, ..changed })
            }
            // A later state of a collection must arrive in the order of the stream, together with its pages.
            0 if changed.kind == redis_kind::PAGE => None,
            version if version != changed.version && redis_kind::has_pages(found.kind) => None,
            0 => Some(SiteRecord { presence: Presence::Expired.into(), ..changed }),
            _ => Some(SiteRecord { position: changed.position, ..found }),
        };
        let mut records: Vec<SiteRecord> = changed.zip(found).filter_map(current).collect();
        // A later state than the stream has reached must wait for the rest of its batch or transaction.
        for record in records.iter_mut().filter(|record| record.version > record.position) {
            record.position = record.version;
            self.transactions.note(record.version);
        }
        Ok(records)
    }
}
