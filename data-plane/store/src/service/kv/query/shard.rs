//! The records of shards, as the evaluator takes them. All of this blocks.

use super::{COST_BYTES, Part, Plans, Source};
use crate::admission::audience::is_redis_top;
use crate::admission::budget::Permit;
use crate::replica::read::marked::Mark;
use crate::replica::read::stale::Freshness;
use bytes::Bytes;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};
use undb_engine::command::LockHolder;
use undb_engine::shard::{Caveats, ChangedKeys, ShardError, Sight};
use undb_engine::tree::entry::{Entry, Place};
use undb_engine::tree::{Caching, DELETED_KEY_BYTES, DELETED_KEYS_MAX, Entries, Found, TreeReader};
use undb_proto::v1;
use undb_rows::{Ask, Bounds, Evaluation, Outcome, Record, Records, SummaryRecords, pack};
use undb_types::{KeyRange, Partitioning, encode_key, hash_key_start, key_prefix, prefix_end, redis_kind};

/// Memory is taken in such steps; the first is paid for with the request.
const STEP_BYTES: u64 = COST_BYTES;

/// What a reading may take on a thread that serves other requests too.
const QUICK_RANGES_MAX: usize = 64;
const QUICK_RECORDS_MAX: usize = 512;
const QUICK_BYTES_MAX: usize = 256 << 10;
const QUICK_TIME_MAX: Duration = Duration::from_millis(1);

/// One reading of all parts.
pub struct Read {
    pub bounds: Bounds,
    pub freshness: Freshness,
    pub mark: Mark,
    pub now_ms: u64,
    pub until: Instant,
    pub held: Permit,
    /// What that was before anything was read.
    pub paid_bytes: u64,
    /// The deleted keys that it has skipped.
    pub deleted_keys: usize,
    /// It skips the parts of Redis values, and refuses the values of their top records.
    pub is_for_application: bool,
}

#[derive(Default)]
pub struct Reading {
    pub parts: Vec<Result<PartRows, Trouble>>,
    pub examined: u64,
    /// A bound has ended it.
    is_cut: bool,
}

#[derive(Default)]
pub struct PartRows {
    pub ranges: Vec<v1::QueryRows>,
    pub examined_bytes: u64,
}

pub enum Trouble {
    /// It has met an expiry that only this store's clock knows.
    NeedsTick,
    Locked(LockHolder),
    /// It is a marked read, and its keys may have changed since the mark.
    Changed(v1::Error),
    /// It needs the value of a Redis collection or paged string.
    RedisValue,
    /// `keys`: whose values were being read.
    Failed {
        error: ShardError,
        keys: Vec<Bytes>,
    },
}

/// True when all of them lie in the shard.
pub fn fits(ranges: &[v1::QueryRange], shard: &KeyRange) -> bool {
    let ends_within = |end: &Bytes| shard.end.is_empty() || (!end.is_empty() && *end <= shard.end);
    ranges.iter().all(|range| shard.contains(&range.start) && (range.is_point || ends_within(&range.end)))
}

impl Read {
    /// None: there was no memory for the first record.
    pub(super) fn all(&mut self, plans: &Plans, parts: &[Part]) -> Option<Reading> {
        let mut evaluation = match plans {
            Plans::Rows(plans) => Evaluation::new(plans, self.bounds),
            Plans::Summary(summary) => Evaluation::of_summary(summary, self.bounds),
        };
        let mut parts: Vec<_> = parts.iter().map(|part| self.part(&mut evaluation, plans, part)).collect();
        if let Some(partial) = evaluation.partial()
            && let Some(first) = parts.iter_mut().flatten().find_map(|part| part.ranges.first_mut())
        {
            first.rows = partial.encode();
        }
        let is_stuck = evaluation.has_stopped() && !evaluation.has_got_on();
        (!is_stuck).then_some(Reading {
            parts,
            examined: evaluation.spent().examined as u64,
            is_cut: evaluation.has_stopped(),
        })
    }

    /// Reads on a thread that must not wait. Returns `None` unless that has been quick, complete and without trouble.
    pub(super) fn try_all(&mut self, plans: &Plans, parts: &[Part]) -> Option<Reading> {
        let ranges = || parts.iter().flat_map(|part| part.ranges.iter().map(move |range| (part, range)));
        let is_narrow =
            || ranges().all(|(part, range)| is_of_one_hash_key(part.source.partitioning(), range));
        if ranges().nth(QUICK_RANGES_MAX).is_some() || !is_narrow() || !matches!(plans, Plans::Rows(_)) {
            return None;
        }
        let (bounds, until) = (self.bounds, self.until);
        self.bounds.examined = bounds.examined.min(QUICK_RECORDS_MAX);
        self.bounds.examined_bytes = bounds.examined_bytes.min(QUICK_BYTES_MAX);
        self.until = until.min(Instant::now() + QUICK_TIME_MAX);
        let read = || {
            let is_whole = |reading: &Reading| !reading.is_cut && reading.parts.iter().all(Result::is_ok);
            self.all(plans, parts).filter(|reading| is_whole(reading) && !undb_vfs::was_refused()).ok_or(())
        };
        // The blocking task reports a panic, if it recurs.
        let tried = catch_unwind(AssertUnwindSafe(|| undb_vfs::without_waiting(read)));
        (self.bounds, self.until, self.deleted_keys) = (bounds, until, 0);
        tried.ok()??.ok()
    }

    fn must_stop(&self) -> bool {
        self.deleted_keys >= DELETED_KEYS_MAX || Instant::now() >= self.until
    }

    /// Passes on a marker of deleted keys only as a place to stop. Clients have budgets for examined records, which must not
    /// depend on compaction.
    fn next_of(&mut self, entries: &mut Entries) -> Result<Option<Found>, ShardError> {
        for found in entries {
            let found = found?;
            let deleted = found.1.meta.deleted_keys();
            self.deleted_keys += deleted.unwrap_or(0);
            if deleted.is_none() || self.must_stop() {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn part(
        &mut self,
        evaluation: &mut Evaluation<'_>,
        plans: &Plans,
        part: &Part,
    ) -> Result<PartRows, Trouble> {
        if evaluation.has_stopped() {
            return Ok(PartRows::default());
        }
        let (before, now_ms, mut keys) = (evaluation.spent().examined_bytes, self.now_ms, Vec::new());
        let (partitioning, deleted_before) = (part.source.partitioning(), self.deleted_keys);
        let is_narrow = part.ranges.iter().all(|range| is_of_one_hash_key(partitioning, range));
        let (mut has_redis_value, mut siblings) = (false, Vec::new());
        let run = |reader: &dyn TreeReader, sight: &mut Sight| {
            let mut records = ShardRecords {
                read: &mut *self,
                reader,
                sight,
                partitioning,
                ranges: &part.ranges,
                caching: if is_narrow { Caching::Keep } else { Caching::Pass },
                cursor: Cursor::Point(None),
                end: Bytes::new(),
                hash_prefix: Bytes::new(),
                hash_key_at: 0,
                siblings: &mut siblings,
                unread: &mut keys,
                has_redis_value: &mut has_redis_value,
            };
            match plans {
                Plans::Rows(_) => evaluation.run(&mut records, part.ranges.iter().map(ask)),
                Plans::Summary(summary) => {
                    records.hash_prefix = key_prefix(summary.hash_prefix());
                    records.hash_key_at = hash_key_offset(partitioning);
                    evaluation.summarize(&mut records, part.ranges.len())
                }
            }
        };
        let read = match &part.source {
            Source::Live(_, open) => {
                open.machine.shard().read_many(now_ms, |range| fits(&part.ranges, range), run)
            }
            Source::Pinned(view) => {
                view.records.read_many(run).map(|outcomes| (outcomes, Caveats::default()))
            }
        };
        if let (Source::Live(_, open), Ok((outcomes, Caveats { met_expired, locked: None, .. }))) =
            (&part.source, &read)
        {
            let has_passed = |changed: &ChangedKeys| {
                part.ranges.iter().zip(outcomes).any(|(range, outcome)| has_passed(range, outcome, changed))
                    || siblings.iter().any(|key| changed.contains(key))
            };
            self.mark.check(open, *met_expired, has_passed).map_err(Trouble::Changed)?;
        }
        match read {
            Err(error) => Err(Trouble::Failed { error, keys }),
            Ok((_, Caveats { locked: Some(holder), .. })) if self.freshness != Freshness::Any => {
                Err(Trouble::Locked(holder))
            }
            Ok((_, Caveats { needs_tick: true, .. })) if self.freshness == Freshness::Now => {
                Err(Trouble::NeedsTick)
            }
            Ok(_) if has_redis_value && self.is_for_application => Err(Trouble::RedisValue),
            Ok((outcomes, _)) => Ok(PartRows {
                ranges: outcomes.into_iter().map(to_wire).collect(),
                examined_bytes: (evaluation.spent().examined_bytes - before
                    + (self.deleted_keys - deleted_before) * DELETED_KEY_BYTES)
                    as u64,
            }),
        }
    }
}

struct ShardRecords<'a> {
    read: &'a mut Read,
    reader: &'a dyn TreeReader,
    sight: &'a mut Sight,
    partitioning: Partitioning,
    ranges: &'a [v1::QueryRange],
    caching: Caching,
    cursor: Cursor,
    /// The end of the current range.
    end: Bytes,
    /// The escaped hash prefix of a summary, and where a hash key begins in an encoded key.
    hash_prefix: Bytes,
    hash_key_at: usize,
    /// The keys that a summary has looked up, which may precede its ranges.
    siblings: &'a mut Vec<Bytes>,
    /// The keys of values of which one could not be read.
    unread: &'a mut Vec<Bytes>,
    has_redis_value: &'a mut bool,
}

enum Cursor {
    Point(Option<Found>),
    Range(Entries),
}

impl ShardRecords<'_> {
    fn record(&mut self, (key, entry): Found) -> Record<Entry> {
        Record {
            sort_at: hash_key_start(self.partitioning, &key).map(<[u8]>::len),
            is_live: self.sight.sees(&entry.meta)
                && !(self.read.is_for_application
                    && redis_kind::is_part(self.partitioning, &key, entry.meta.kind)),
            key,
            version: entry.meta.version,
            value_len: entry.meta.value_len as usize,
            place: entry,
        }
    }
}

impl Records for ShardRecords<'_> {
    type Place = Entry;
    type Error = ShardError;

    fn seek(&mut self, nth: usize) -> Result<(), ShardError> {
        let v1::QueryRange { start, end, is_point, .. } = &self.ranges[nth];
        self.end = end.clone();
        self.cursor = match is_point {
            true => Cursor::Point(self.reader.find(start)?),
            false => Cursor::Range(self.reader.range(&KeyRange { start: start.clone(), end: end.clone() })?),
        };
        Ok(())
    }

    fn next(&mut self) -> Result<Option<Record<Entry>>, ShardError> {
        let found = match &mut self.cursor {
            Cursor::Point(found) => found.take(),
            Cursor::Range(entries) => self.read.next_of(entries)?,
        };
        Ok(found.map(|found| self.record(found)))
    }

    fn values(&mut self, records: &[&Record<Entry>]) -> Result<Vec<Bytes>, ShardError> {
        let found: Vec<Found> =
            records.iter().map(|record| (record.key.clone(), record.place.clone())).collect();
        let values = self.reader.values(&found, self.caching).map_err(|error| {
            self.unread.extend(found.into_iter().map(|(key, _)| key));
            ShardError::from(error)
        })?;
        let mut read = records.iter().zip(&values);
        *self.has_redis_value |= read.any(|(record, value)| is_redis_top(record.place.meta.kind, value));
        Ok(values)
    }

    fn may_hold(&mut self, bytes: usize) -> bool {
        let lacks = (self.read.paid_bytes + bytes as u64).saturating_sub(STEP_BYTES + self.read.held.bytes());
        lacks == 0 || self.read.held.add(lacks.next_multiple_of(STEP_BYTES))
    }

    fn is_late(&self) -> bool {
        self.read.must_stop()
    }
}

impl SummaryRecords for ShardRecords<'_> {
    fn has_hash_prefix(&self, hash_part: &[u8]) -> bool {
        hash_part.get(self.hash_key_at..).is_some_and(|escaped| escaped.starts_with(&self.hash_prefix))
    }

    fn skip_hash_key(&mut self, hash_part: &[u8]) -> Result<(), ShardError> {
        if let Cursor::Range(entries) = &mut self.cursor {
            let rest = KeyRange { start: prefix_end(hash_part), end: self.end.clone() };
            *entries =
                if rest.is_empty() { Box::new(std::iter::empty()) } else { self.reader.range(&rest)? };
        }
        Ok(())
    }

    fn find(&mut self, key: Bytes) -> Result<Option<Record<Entry>>, ShardError> {
        let found = self.reader.find(&key)?;
        self.siblings.push(key);
        Ok(found.map(|found| self.record(found)))
    }

    fn inline_value<'r>(&self, record: &'r Record<Entry>) -> Option<&'r [u8]> {
        let Entry { meta, place: Place::Inline(value) } = &record.place else { return None };
        (record.place.is_whole() && !is_redis_top(meta.kind, value)).then_some(value)
    }
}

/// Returns the length of what precedes the hash key in an encoded key.
fn hash_key_offset(partitioning: Partitioning) -> usize {
    encode_key(partitioning, b"", b"").len() - encode_key(Partitioning::Range, b"", b"").len()
}

/// Such reads come again, as gets do. Wider ones would push those out of the cache.
fn is_of_one_hash_key(partitioning: Partitioning, range: &v1::QueryRange) -> bool {
    // The end of all its keys differs in the last byte of the terminator.
    let is_within = |start: &[u8]| range.end.starts_with(&start[..start.len() - 1]);
    range.is_point || hash_key_start(partitioning, &range.start).is_some_and(is_within)
}

/// Returns true if a changed key is in the part of a range that was read.
fn has_passed(range: &v1::QueryRange, outcome: &Outcome, changed: &ChangedKeys) -> bool {
    let end = || outcome.next.clone().unwrap_or_else(|| range.end.clone());
    match range.is_point {
        true => changed.contains(&range.start),
        false => changed.has_any_in(&KeyRange { start: range.start.clone(), end: end() }),
    }
}

fn ask(range: &v1::QueryRange) -> Ask {
    Ask { plan: range.plan as usize, limit: range.limit, draw_below: range.draw_below }
}

fn to_wire(outcome: Outcome) -> v1::QueryRows {
    v1::QueryRows {
        rows: pack(&outcome.rows),
        next: outcome.next.unwrap_or_default(),
        passed: outcome.passed,
        misfits: outcome.misfits,
        first_misfit: outcome.first_misfit.unwrap_or_default(),
    }
}
