//! Reads: the tree, minus what has expired.
//!
//! A reader's clock counts too: a record is gone at max(replicated time, reader's clock). Where only the
//! clock says so, the answer has `needs_tick`: a leader must then commit a tick before it answers, or a
//! later leader with a slower clock could show the record again.
//!
//! Every read also reports a lock that it must wait for, as of its view (`transaction/locks.rs`).

use super::expiry::expired;
use super::transaction::NotingReader;
use super::{Result, Shape, Shard, expiry};
use crate::command::LockHolder;
use crate::rules::enforces;
use crate::tree::{
    DELETED_KEY_BYTES, DELETED_KEYS_MAX, Expected, Lookup, RecordMeta, Row, RowOrder, Rows,
    TREE_KEY_BYTES_MAX, TreeReader, Wants,
};
use bytes::Bytes;
use undb_types::{KeyRange, prefix_end};

/// Records of a page when the request names no limit.
pub const SCAN_LIMIT_DEFAULT: usize = 1000;
/// Most records of a page.
pub const SCAN_LIMIT_MAX: usize = 10_000;
/// Bytes of a page when the request names no bound.
pub const SCAN_BYTES_DEFAULT: usize = 1 << 20;
/// Most bytes of a page, its last record apart.
pub const SCAN_BYTES_MAX: usize = 8 << 20;
/// Expired rows that one page may step over, so that no request takes long. Their values are read too: of those,
/// `SCAN_BYTES_MAX`.
const SKIPPED_LEN_MAX: usize = 10_000;

/// The answer to a get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    /// One per key asked for, in that order.
    pub rows: Vec<Option<Row>>,
    /// Commit a tick and read again before answering linearizably.
    pub needs_tick: bool,
    /// It has met an expired record, which may have been alive at an earlier mark.
    pub met_expired: bool,
    /// A key had an exclusive lock, or an expired record had any lock. The rows are complete, but only a reader that accepts any
    /// staleness may use them. Others wait for [`Shard::released`] and read again.
    pub locked: Option<LockHolder>,
}

/// Why the result of [`Shard::read_many`] may have to be read again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caveats {
    /// Commit a tick and read again before answering linearizably.
    pub needs_tick: bool,
    /// As in a [`Reading`].
    pub met_expired: bool,
    /// As in a [`Reading`], for the keys that were looked up and the parts of ranges that were passed.
    pub locked: Option<LockHolder>,
}

impl Caveats {
    fn into_reading(self, rows: Vec<Option<Row>>) -> Reading {
        Reading { rows, needs_tick: self.needs_tick, met_expired: self.met_expired, locked: self.locked }
    }
}

/// A get whose keys have been looked up. It keeps files from being deleted until [`Shard::finish_gets`] has read its values.
pub struct PendingGet {
    lookup: Lookup,
    caveats: Caveats,
}

/// What to scan.
#[derive(Clone, Debug, Default)]
pub struct ScanRequest {
    /// Where; a prefix scan is a range too.
    pub range: KeyRange,
    /// From the end.
    pub reverse: bool,
    /// Most live records; 0: the default. Bounded by `SCAN_LIMIT_MAX`.
    pub limit: usize,
    /// Bytes of keys and values after which the page ends; 0: the default. Bounded by `SCAN_BYTES_MAX`.
    pub bytes_max: usize,
    /// No values.
    pub keys_only: bool,
    /// A page that reaches its limit passes no key beyond its last record, so it cannot tell whether more records follow.
    pub stops_at_limit: bool,
}

impl ScanRequest {
    /// After how many records, and how many bytes, its page ends.
    pub fn bounds(&self) -> (usize, usize) {
        (
            bound(self.limit, SCAN_LIMIT_DEFAULT, SCAN_LIMIT_MAX),
            bound(self.bytes_max, SCAN_BYTES_DEFAULT, SCAN_BYTES_MAX),
        )
    }

    /// Returns the position directly beyond a key, unless the range ends there.
    pub(super) fn position_beyond(&self, key: Bytes) -> Option<Bytes> {
        if self.reverse {
            return (key > self.range.start).then_some(key);
        }
        // The position begins the next page's check, so it must not be longer than a key.
        let next =
            if key.len() < TREE_KEY_BYTES_MAX { [&key[..], &[0]].concat().into() } else { prefix_end(&key) };
        (!next.is_empty() && self.range.contains(&next)).then_some(next)
    }
}

/// A page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Live records; may be empty although there is more.
    pub rows: Vec<Row>,
    /// Go on here (forward: inclusive start; reverse: exclusive end). None: the range is exhausted.
    pub next: Option<Bytes>,
    /// What a quota charges for the expired and deleted records that were skipped.
    pub skipped_bytes: usize,
    /// Commit a tick and read again before answering linearizably.
    pub needs_tick: bool,
    /// As in a [`Reading`].
    pub met_expired: bool,
    /// As in a [`Reading`], for the keys that the page has passed.
    pub locked: Option<LockHolder>,
}

impl Page {
    /// Takes the rows of one page. `beyond` says where the scan continues after a key at which the page has reached its size.
    pub(super) fn fill(
        request: &ScanRequest,
        rows: impl Iterator<Item = crate::error::Result<Row>>,
        sight: &mut Sight,
        mut note_expired: impl FnMut(Bytes),
        beyond: impl FnOnce(Bytes) -> Result<Option<Bytes>>,
    ) -> Result<Page> {
        let ((limit, bytes_max), mut page) = (request.bounds(), Page::default());
        let (mut bytes, mut skipped, mut skipped_bytes, mut deleted) = (0, 0, 0, 0);
        let mut last: Option<Bytes> = None;
        for row in rows {
            let row = row?;
            // Even a full page goes on over deleted keys, so that it usually knows whether the range is exhausted.
            if let Some(keys) = row.meta.deleted_keys() {
                deleted += keys;
                if deleted >= DELETED_KEYS_MAX {
                    // The key is deleted and is not the first of the range, so both directions can resume at it.
                    page.next = Some(row.key);
                    break;
                }
                last = Some(row.key);
                continue;
            }
            if page.rows.len() >= limit || skipped >= SKIPPED_LEN_MAX || skipped_bytes >= SCAN_BYTES_MAX {
                // Reverse goes on below the last row seen, forward at this one.
                page.next = if request.reverse { last } else { Some(row.key) };
                break;
            }
            last = Some(row.key.clone());
            let row_bytes = row.key.len() + if request.keys_only { 0 } else { row.meta.value_len as usize };
            if sight.sees(&row.meta) {
                bytes += row_bytes;
                let key = row.key.clone();
                page.rows.push(row);
                if request.stops_at_limit && page.rows.len() >= limit {
                    page.next = request.position_beyond(key);
                    break;
                }
                if bytes >= bytes_max {
                    page.next = beyond(key)?;
                    break;
                }
            } else {
                skipped += 1;
                skipped_bytes += row_bytes;
                if !row.meta.is_tombstone() {
                    note_expired(row.key);
                }
            }
        }
        page.skipped_bytes = skipped_bytes + deleted * DELETED_KEY_BYTES;
        (page.needs_tick, page.met_expired) = (sight.needs_tick, sight.met_expired);
        Ok(page)
    }

    /// Returns the keys that it has passed, including the gaps between its records.
    pub fn passed(&self, request: &ScanRequest) -> KeyRange {
        let mut range = request.range.clone();
        if let Some(next) = &self.next {
            *(if request.reverse { &mut range.start } else { &mut range.end }) = next.clone();
        }
        range
    }
}

impl Shard {
    /// The live records of some keys as of `now_ms` on the reader's clock.
    pub fn get(&self, keys: &[Bytes], now_ms: u64, no_value: bool) -> Result<Reading> {
        self.get_where(keys, now_ms, |_| !no_value)
    }

    /// The same, as of one moment. `wants` says by its length whether a value is read.
    pub fn get_where(&self, keys: &[Bytes], now_ms: u64, wants: impl FnMut(u64) -> bool) -> Result<Reading> {
        let get = self.look_up_with(keys, now_ms, wants, |reads| {
            self.tree.get_all(keys, reads).map(Lookup::complete)
        })?;
        Ok(get.caveats.into_reading(get.lookup.rows))
    }

    /// Does the first half of [`Shard::get_where`]: it fixes the get's moment and makes all calls of `wants`.
    pub fn begin_get(
        &self,
        keys: &[Bytes],
        now_ms: u64,
        wants: impl FnMut(u64) -> bool,
    ) -> Result<PendingGet> {
        self.look_up_with(keys, now_ms, wants, |reads| self.tree.look_up(keys, reads))
    }

    /// Reads the values of this shard's pending gets from the disk together, and returns the result of each get in order.
    pub fn finish_gets(&self, gets: Vec<PendingGet>) -> Vec<Result<Reading>> {
        let (lookups, caveats): (Vec<_>, Vec<_>) =
            gets.into_iter().map(|get| (get.lookup, get.caveats)).unzip();
        let results = self.tree.read_values(lookups).into_iter().zip(caveats);
        results.map(|(rows, caveats)| -> Result<Reading> { Ok(caveats.into_reading(rows?)) }).collect()
    }

    fn look_up_with(
        &self,
        keys: &[Bytes],
        now_ms: u64,
        mut wants: impl FnMut(u64) -> bool,
        look_up: impl Fn(&mut Wants<'_>) -> crate::error::Result<Lookup>,
    ) -> Result<PendingGet> {
        let mut sight = Sight::new(self, now_ms);
        let mut reads = |meta: &RecordMeta| sight.sees(meta) && wants(u64::from(meta.value_len));
        let (mut first, mut has_changed) = (None::<Lookup>, false);
        // `wants` is asked only once for each value. So a second view only confirms that the records are those of the first.
        let open = || {
            match &first {
                None => first = Some(look_up(&mut reads)?),
                Some(first) => {
                    let meta = |row: &Option<Row>| row.as_ref().map(|row| row.meta);
                    has_changed = !self
                        .tree
                        .get_all(keys, &mut |_| false)?
                        .iter()
                        .map(meta)
                        .eq(first.rows.iter().map(meta));
                }
            }
            Ok(())
        };
        let fits = |shape: &Shape| keys.iter().all(|key| shape.serves(key));
        let ((), watch) = self.shape.read(fits, || self.locks.view(open))?;
        let mut lookup = first.unwrap_or_default();
        let locked = watch.and_then(|watch| {
            let expired = lookup.rows.iter().flatten().filter(|row| row.meta.has_expired(sight.now_ms));
            let expired: Vec<_> = expired.map(|row| row.key.clone()).collect();
            watch.blocker(keys, &[], &expired).or(has_changed.then(LockHolder::default))
        });
        for row in &mut lookup.rows {
            *row = row.take().filter(|row| sight.sees(&row.meta));
        }
        Ok(PendingGet { lookup, caveats: sight.caveats(locked) })
    }

    /// [`Shard::get_where`] for a thread that must not wait. None: something is not in memory; `wants` may have been called.
    pub fn try_get_where(
        &self,
        keys: &[Bytes],
        now_ms: u64,
        wants: impl FnMut(u64) -> bool,
    ) -> Option<Result<Reading>> {
        undb_vfs::without_waiting(|| self.get_where(keys, now_ms, wants))
    }

    /// A page of live records as of `now_ms` on the reader's clock.
    pub fn scan(&self, request: &ScanRequest, now_ms: u64) -> Result<Page> {
        self.shape.read(|shape| shape.serves_all(&request.range), || self.page(request, now_ms))
    }

    /// Many small reads as of `now_ms` on the reader's clock, all within a range that `fits`. Returns what they have found, and
    /// whether it must be read again.
    pub fn read_many<T>(
        &self,
        now_ms: u64,
        fits: impl Fn(&KeyRange) -> bool,
        read: impl FnOnce(&dyn TreeReader, &mut Sight) -> Result<T>,
    ) -> Result<(T, Caveats)> {
        let mut sight = Sight::new(self, now_ms);
        let fits = |shape: &Shape| !shape.is_frozen && fits(&shape.range);
        let (found, locked) = self.shape.read(fits, || {
            let (reader, watch) = self.locks.view(|| Ok(self.tree.reader()?))?;
            let Some(watch) = watch else { return Ok((read(&*reader, &mut sight)?, None)) };
            let reader = NotingReader::new(&*reader, sight.now_ms);
            Ok((read(&reader, &mut sight)?, reader.blocker(&watch)))
        })?;
        Ok((found, sight.caveats(locked)))
    }

    fn page(&self, request: &ScanRequest, now_ms: u64) -> Result<Page> {
        if request.range.is_empty() {
            return Ok(Page::default());
        }
        let ((limit, bytes_max), mut sight) = (request.bounds(), Sight::new(self, now_ms));
        // One more row says where the next page begins.
        let expected = Some(Expected { rows: limit + 1, bytes: bytes_max });
        let order = RowOrder { reverse: request.reverse, keys_only: request.keys_only, expected };
        let (rows, watch) = self.locks.view(|| Ok(self.tree.scan_with_markers(&request.range, order)?))?;
        let mut expired = Vec::new();
        let note_expired = |key| expired.extend(watch.is_some().then_some(key));
        let mut page =
            Page::fill(request, rows, &mut sight, note_expired, |key| self.next_page(request, key))?;
        page.locked = watch.and_then(|watch| watch.blocker(&[], &[page.passed(request)], &expired));
        Ok(page)
    }

    /// What a page will read, as the index says: its records, and one more if it ends by their number.
    pub fn bytes_ahead(&self, request: &ScanRequest) -> u64 {
        let (limit, bytes_max) = request.bounds();
        // What fails here fails the page too, which then says why.
        let keys = self.keys_with_markers(&request.range, request.reverse).into_iter().flatten();
        let (mut rows, mut bytes, mut deleted) = (0, 0, 0);
        for row in keys.map_while(Result::ok) {
            match row.meta.deleted_keys() {
                Some(keys) => deleted += keys,
                None => (rows, bytes) = (rows + 1, bytes + row.key.len() + row.meta.value_len as usize),
            }
            if rows > limit || bytes >= bytes_max || deleted >= DELETED_KEYS_MAX {
                break;
            }
        }
        bytes as u64
    }

    fn keys_with_markers(&self, range: &KeyRange, reverse: bool) -> Result<Rows<'static>> {
        Ok(self.tree.scan_with_markers(range, RowOrder { reverse, keys_only: true, expected: None })?)
    }

    /// Where a scan goes on behind its last key. By the index alone: the next value may be as large as any.
    fn next_page(&self, request: &ScanRequest, last: Bytes) -> Result<Option<Bytes>> {
        let mut rest = request.range.clone();
        match request.reverse {
            true => rest.end = last.clone(),
            false => rest.start = last.clone(),
        }
        // An empty end would mean that there is none.
        if rest.is_empty() || (request.reverse && last.is_empty()) {
            return Ok(None);
        }
        let mut rows = self.keys_with_markers(&rest, request.reverse)?;
        let next = rows.find(|row| !row.as_ref().is_ok_and(|row| row.key == last)).transpose()?;
        Ok(next.map(|row| if request.reverse { last } else { row.key }))
    }

    /// True when a sweep whose entry says `now_ms` would remove something. Cheap when there is nothing to do.
    ///
    /// IMPORTANT: the replicated time does not count here. A clock that was wrong once may have put it far ahead, and
    /// a sweep destroys: only the caller, who can ask other clocks, says what time it surely is.
    pub fn sweep_due(&self, now_ms: u64) -> Result<bool> {
        let look = self.first_expiry.look();
        if look.from_ms > now_ms {
            return Ok(false);
        }
        let start = expiry::start_key(look.from_ms);
        let first_ms = match self.tree.scan_system(expiry::PREFIX, Some(&start), 1)?.first() {
            Some((key, _)) => expiry::expire_at_ms(key)?,
            None => u64::MAX,
        };
        self.first_expiry.found(look, first_ms);
        Ok(first_ms != u64::MAX && expired(first_ms, now_ms))
    }
}

fn bound(asked: usize, default: usize, max: usize) -> usize {
    if asked == 0 { default } else { asked.min(max) }
}

/// What a reader may see, and whether its clock alone hid something.
pub struct Sight {
    replicated_ms: u64,
    now_ms: u64,
    needs_tick: bool,
    met_expired: bool,
}

impl Sight {
    fn new(shard: &Shard, now_ms: u64) -> Self {
        let replicated_ms = shard.now_ms();
        Sight { replicated_ms, now_ms: now_ms.max(replicated_ms), needs_tick: false, met_expired: false }
    }

    /// Sees every record, for a reader whose expired records have already become tombstones.
    pub(super) fn timeless() -> Self {
        Sight { replicated_ms: 0, now_ms: 0, needs_tick: false, met_expired: false }
    }

    fn caveats(&self, locked: Option<LockHolder>) -> Caveats {
        Caveats { needs_tick: self.needs_tick, met_expired: self.met_expired, locked }
    }

    /// False: it has expired, or is a tombstone.
    pub fn sees(&mut self, meta: &RecordMeta) -> bool {
        if meta.is_tombstone() {
            return false;
        }
        let gone = expired(meta.expire_at_ms, self.now_ms);
        self.needs_tick |= gone && !expired(meta.expire_at_ms, self.replicated_ms);
        self.met_expired |= gone && enforces("expired_is_changed");
        !gone
    }
}
