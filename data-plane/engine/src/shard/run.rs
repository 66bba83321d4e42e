//! Running one entry's commands against the overlay.

use super::batch::batch;
use super::clients::{CLOCK_AHEAD_MS_MAX, Clients, Seen, read_record, remembered_outcome};
use super::expiry;
use super::overlay::{Current, Overlay, SlotId, Value};
use super::state::State;
use super::transaction::{self, LockChanges, Locks};
use super::whole_values::{AffectedValues, is_hidden, refuse_damage};
use super::{Result, Shape, ShardError, Tracking};
use crate::command::{
    Action, AttemptId, Condition, DecodedCommand, Decoder, Expiry, LockHolder, Mutation, MutationResult,
    NewExpiry, Op, Outcome, REMOVE_LEN_MAX, Record, RejectCode, RequestId, put_outcome,
};
use crate::error::EngineError;
use crate::rules::enforces;
use crate::tree::{RecordMeta, SystemChanges, TREE_KEY_BYTES_MAX, Tree, TreeBatch};
use bytes::Bytes;
use undb_log::LogOffset;
use undb_types::{KeyRange, LARGE_BATCH_LEN_MAX, VALUE_BYTES_MAX};

/// One entry being applied.
pub(super) struct Run<'a> {
    pub tree: &'a dyn Tree,
    pub state: &'a mut State,
    pub clients: &'a mut Clients,
    /// None: the first one, which only its store knows, and has checked.
    pub shape: Option<&'a Shape>,
    pub locks: &'a Locks,
    pub lock_changes: &'a mut LockChanges,
    /// The entry's index in the log.
    pub index: u64,
    /// Of every record that the entry writes, until a command of a transaction takes a new stamp.
    pub version: u64,
    pub default_ttl_ms: u64,
    pub sets_joint_positions: bool,
    /// What has expired by then may be swept: the entry's own time, which may be behind the replicated one.
    pub sweep_ms: u64,
    /// Where the expiry index begins; sweeps move it.
    pub first_expiry_ms: u64,
    pub at: Option<LogOffset>,
    /// Bytes of values that the answer to one command may carry; of more, those that are left are not read.
    pub answer_bytes_max: u64,
    /// What the command that runs has asked for so far.
    pub answer_bytes: u64,
    /// What others found when they compared values for this entry, see `verdicts.rs`; empty: nobody was asked.
    pub of_peers: Vec<bool>,
    /// What was found here.
    pub found: Vec<bool>,
    pub overlay: Overlay,
    pub system: SystemChanges,
    /// Memory for the results of the next command.
    pub results: Vec<MutationResult>,
}

/// Why a mutation stops its command.
pub(super) enum Stop {
    Reject(RejectCode, String),
    Locked(LockHolder),
    Fail(ShardError),
}

impl<E: Into<ShardError>> From<E> for Stop {
    fn from(e: E) -> Self {
        Stop::Fail(e.into())
    }
}

pub(super) fn reject<T>(code: RejectCode, message: impl Into<String>) -> Result<T, Stop> {
    Err(Stop::Reject(code, message.into()))
}

impl Run<'_> {
    /// Runs all commands of the entry, and appends their outcomes to the answer, if somebody waits for one.
    pub(super) fn commands(
        &mut self,
        mut decoder: Decoder<'_>,
        mut answer: Option<&mut Vec<u8>>,
    ) -> Result<()> {
        self.clients.expire(self.state, &mut self.system);
        let mut done = None;
        while let Some(command) = decoder.next_command(done)? {
            let outcome = self.command(&command)?;
            if let Some(answer) = &mut answer {
                put_outcome(answer, &outcome);
            }
            if let Outcome::Applied { results } = outcome {
                self.results = results;
            }
            done = Some(command);
        }
        Ok(())
    }

    pub(super) fn into_batch(self) -> Result<TreeBatch, EngineError> {
        batch(self.overlay.into_slots(), self.system, self.state)
    }

    /// Runs a command, unless an attempt before did.
    fn command(&mut self, command: &DecodedCommand) -> Result<Outcome> {
        let DecodedCommand { command, records } = command;
        if let Some(request) = &command.request {
            let now_ms = self.state.now_ms;
            if request.first_attempt_ms > now_ms.saturating_add(CLOCK_AHEAD_MS_MAX) {
                return Ok(clock_ahead(request, now_ms));
            }
            match self.clients.seen(request, self.state, self.tree, &self.system)? {
                Seen::Never if !self.clients.admits(request, now_ms) => {
                    return Ok(clock_ahead(request, now_ms));
                }
                Seen::Never => {}
                Seen::Before(key) => return Ok(self.repeated(command, self.remembered(&key)?)),
                Seen::TooOld { watermark_ms } => return Ok(Outcome::TooOld { watermark_ms }),
            }
        }
        // IMPORTANT: not remembered. It comes again under the same id, to this shard too once that has the keys again.
        if let (Some(shape), Action::Write(mutations)) = (self.shape, &command.action)
            && !mutations.iter().all(|mutation| shape.takes(mutation))
        {
            return Ok(Outcome::Rejected {
                code: RejectCode::Reshaped,
                message: ShardError::Reshaped.to_string(),
            });
        }
        self.answer_bytes = 0;
        let outcome = match &command.action {
            Action::Tick => Outcome::Done,
            Action::Sweep { limit } => self.sweep(*limit)?,
            Action::Write(mutations) => self.atomically(|run| run.write(mutations, records))?,
            Action::Transaction(step) => {
                let outcome = self.atomically(|run| run.transaction(step, records))?;
                if let Some(request) = &command.request
                    && let Some(remembered) = transaction::remembered_outcome(&outcome)
                {
                    self.remember(request, &remembered)?;
                }
                return Ok(outcome);
            }
        };
        // IMPORTANT: a write that has met a lock is not remembered either. It comes again once the lock is gone.
        if let Some(request) = &command.request
            && (!matches!(outcome, Outcome::Locked(_)) || !enforces("locked_not_remembered"))
        {
            // IMPORTANT: `answer_bytes_max` differs between replicas, what they remember must not. It is never less than
            // what is remembered at most, so an answer that lacks values is one that nobody remembers.
            let is_whole = self.answer_bytes <= self.answer_bytes_max;
            self.remember(request, if is_whole { &outcome } else { &Outcome::Forgotten })?;
        }
        Ok(outcome)
    }

    fn remember(&mut self, request: &RequestId, outcome: &Outcome) -> Result<()> {
        self.clients.remember(request, outcome, self.state, self.tree, &mut self.system)
    }

    fn remembered(&self, key: &[u8]) -> Result<Outcome> {
        Ok(remembered_outcome(&read_record(self.tree, &self.system, key)?)?)
    }

    /// Runs a command, and takes its changes back if it stops.
    fn atomically(&mut self, run: impl FnOnce(&mut Self) -> Result<Outcome, Stop>) -> Result<Outcome> {
        match run(self) {
            Ok(outcome) => {
                self.set_joint_positions();
                self.overlay.commit();
                Ok(outcome)
            }
            Err(Stop::Reject(code, message)) => {
                self.overlay.abort();
                self.answer_bytes = 0;
                Ok(Outcome::Rejected { code, message })
            }
            Err(Stop::Locked(holder)) => {
                self.overlay.abort();
                Ok(Outcome::Locked(holder))
            }
            Err(Stop::Fail(e)) => Err(e),
        }
    }

    fn write(&mut self, mutations: &[Mutation], records: &[Option<u32>]) -> Result<Outcome, Stop> {
        check_shape(mutations)?;
        if enforces("writes_wait") {
            self.respect_locks(mutations, None)?;
        }
        self.check_site(mutations)?;
        self.evaluate(mutations, records, None)
    }

    /// Tests the guards and conditions of mutations, and runs them on the overlay. `own` is the attempt that they belong to.
    pub(super) fn evaluate(
        &mut self,
        mutations: &[Mutation],
        records: &[Option<u32>],
        own: Option<AttemptId>,
    ) -> Result<Outcome, Stop> {
        self.check_kinds(mutations)?;
        // All conditions speak of the state before the command.
        for (i, mutation) in mutations.iter().enumerate() {
            let Some(condition) = &mutation.condition else { continue };
            let slot = self.overlay.load(self.tree, &mutation.key)?;
            if !self.holds(slot, condition)? {
                let current = match self.overlay.live(slot, self.state.now_ms) {
                    Some(current) => Some(self.record(slot, &current, mutation.return_previous)?),
                    None => None,
                };
                return Ok(Outcome::ConditionFailed { failed: i as u32, current });
            }
        }
        let affected = self.affected_values(mutations)?;
        let mut results = std::mem::take(&mut self.results);
        results.clear();
        results.reserve_exact(mutations.len());
        for (i, mutation) in mutations.iter().enumerate() {
            let at = match (self.at, records.get(i)) {
                (Some(at), Some(Some(place))) => {
                    Some(LogOffset { segment: at.segment, offset: at.offset + u64::from(*place) })
                }
                _ => None,
            };
            results.push(self.mutate(mutation, at)?);
        }
        self.keep_values_whole(affected, own)?;
        if let Some(Mutation { op: Op::Mark(update), .. }) = mutations.last() {
            self.mark(update, &results);
        }
        Ok(Outcome::Applied { results })
    }

    /// Rejects a command if one of its kind guards matches the live record.
    fn check_kinds(&mut self, mutations: &[Mutation]) -> Result<(), Stop> {
        for mutation in mutations.iter().filter(|mutation| mutation.unless_kinds > Mutation::WHOLE_VALUES) {
            // A range delete applies its guard only to the parts of a live value.
            if matches!(mutation.op, Op::DeleteRange { .. }) {
                continue;
            }
            let kind = self.live_kind(&mutation.key)?;
            if !(1..u16::BITS).contains(&kind) || mutation.unless_kinds & (1 << kind) == 0 {
                continue;
            }
            if kind == undb_types::redis_kind::PAGED_STRING
                && mutation.return_previous
                && mutation.unless_kinds & Mutation::WHOLE_VALUES != 0
            {
                let message = "the previous record is a Redis string that is stored in pages, which a write cannot return; \
                               write without asking for it, or use a Redis client";
                return reject(RejectCode::WrongKind, message);
            }
            return refuse_damage(kind);
        }
        Ok(())
    }

    fn holds(&mut self, slot: SlotId, condition: &Condition) -> Result<bool, Stop> {
        let live = self.overlay.live(slot, self.state.now_ms);
        Ok(match condition {
            Condition::Absent => live.is_none(),
            Condition::Present => live.is_some(),
            Condition::Version(version) => live.map_or(0, |current| current.meta.version) == *version,
            Condition::Value(value) => match live {
                Some(current) if current.meta.value_len as usize == value.len() => {
                    let is_equal = match self.of_peers.get(self.found.len()) {
                        Some(of_peers) => *of_peers,
                        None => self.overlay.value(self.tree, slot)? == value,
                    };
                    self.found.push(is_equal);
                    is_equal
                }
                _ => false,
            },
        })
    }

    /// A record for the answer. A few bytes may ask for the same large value a thousand times.
    fn record(&mut self, slot: SlotId, current: &Current, with_value: bool) -> Result<Record, Stop> {
        if with_value {
            self.answer_bytes += u64::from(current.meta.value_len);
        }
        let reads = with_value && self.answer_bytes <= self.answer_bytes_max;
        if reads {
            crate::error::may_read(self.answer_bytes)?;
        }
        let value = if reads { Some(self.overlay.value(self.tree, slot)?) } else { None };
        Ok(Record { meta: current.meta, value })
    }

    fn mutate(&mut self, mutation: &Mutation, at: Option<LogOffset>) -> Result<MutationResult, Stop> {
        let key = &mutation.key;
        let slot = self.overlay.load(self.tree, key)?;
        let live = self.overlay.live(slot, self.state.now_ms);
        let mut result = MutationResult { existed: live.is_some(), ..Default::default() };
        if let (true, Some(current)) = (mutation.return_previous, &live) {
            result.previous = Some(self.record(slot, current, true)?);
        }
        // Only increments share an entry with another write of their key.
        let repeats_key = matches!(mutation.op, Op::Increment { .. })
            && live.as_ref().is_some_and(|current| current.meta.version == self.version);
        if (mutation.is_merged || repeats_key) && self.state.tracking.is_some_and(|tracking| tracking.is_on())
        {
            self.overlay.skipping.push(key.clone());
        }
        let next = match &mutation.op {
            Op::Check => {
                result.version = live.map_or(0, |current| current.meta.version);
                return Ok(result);
            }
            Op::DeleteRange { end } => return self.delete_range(key, end, mutation.unless_kinds),
            Op::Replicate(foreign) => {
                result.number = self.replicate(slot, foreign, at) as i64;
                return Ok(result);
            }
            Op::Mark(_) => return Ok(result),
            Op::Delete => None,
            Op::Put { value, kind, expiry } => self.put(value, *kind, *expiry, live.as_ref(), at),
            Op::Increment { by, initial, ttl_ms } => {
                let (number, next) = self.increment(slot, live.as_ref(), *by, *initial, *ttl_ms)?;
                result.number = number;
                Some(next)
            }
            Op::SetExpiry(expiry) => live.map(|current| self.set_expiry(current, *expiry)),
        };
        // An expiry that has passed already: there is no record.
        let next = next.filter(|current| !expiry::expired(current.meta.expire_at_ms, self.state.now_ms));
        result.version = next.as_ref().map_or(0, |current| current.meta.version);
        match next {
            Some(next) => self.overlay.set(slot, Some(next)),
            None if result.existed || !matches!(mutation.op, Op::SetExpiry(_)) => self.delete(slot),
            None => self.remove(slot),
        }
        Ok(result)
    }

    /// Removes the record of a slot. In a tracked shard it leaves a tombstone, and an earlier tombstone stays.
    pub(super) fn remove(&mut self, slot: SlotId) {
        let record = self.overlay.slot(slot).current.as_ref().map(|current| current.meta);
        let Some(record) = record.filter(|record| !record.is_tombstone()) else { return };
        let (now_ms, tracking) = (self.state.now_ms, self.state.tracking.filter(Tracking::is_on));
        let has_expired = expiry::expired(record.expire_at_ms, now_ms);
        let tombstone =
            tracking.map(|tracking| tracking.tombstone(&record, has_expired, self.version, now_ms));
        self.overlay.set(slot, tombstone.map(|meta| Current { meta, value: Value::New(Bytes::new(), None) }));
    }

    /// Removes a tombstone whose retention has ended. Readers can no longer resume from before it.
    fn discard(&mut self, slot: SlotId, tombstone: &RecordMeta) {
        if let Some(tracking) = &mut self.state.tracking {
            tracking.floor = tracking.floor.max(tombstone.position());
            tracking.discarded = tracking.discarded.max(tombstone.version);
        }
        self.overlay.set(slot, None);
    }

    fn put(
        &self,
        value: &Bytes,
        kind: u32,
        expiry: Expiry,
        live: Option<&Current>,
        at: Option<LogOffset>,
    ) -> Option<Current> {
        let expire_at_ms = match (expiry, live) {
            (Expiry::TtlMs(ttl_ms), _) => self.after(ttl_ms),
            (Expiry::AtMs(at_ms), _) => at_ms.max(1),
            (Expiry::Never, _) => 0,
            (Expiry::Keep, Some(current)) => current.meta.expire_at_ms,
            (Expiry::Keep | Expiry::Default, _) => self.default_expiry(),
        };
        let meta = RecordMeta {
            version: self.version,
            expire_at_ms,
            kind,
            value_len: value.len() as u32,
            ..RecordMeta::default()
        };
        Some(Current { meta, value: Value::New(value.clone(), at) })
    }

    fn increment(
        &self,
        slot: SlotId,
        live: Option<&Current>,
        by: i64,
        initial: i64,
        ttl_ms: u64,
    ) -> Result<(i64, Current), Stop> {
        let (before, expire_at_ms) = match live {
            Some(current) if current.meta.kind != 0 => {
                return reject(RejectCode::WrongKind, "the record is not a plain value");
            }
            Some(current) => match self.number(slot, current)? {
                Some(number) => (number, current.meta.expire_at_ms),
                None => {
                    return reject(
                        RejectCode::NotAnInteger,
                        "the value is not an integer of 64 bits in decimal",
                    );
                }
            },
            None if ttl_ms != 0 => (initial, self.after(ttl_ms)),
            None => (initial, self.default_expiry()),
        };
        let Some(number) = before.checked_add(by) else {
            return reject(RejectCode::Overflow, "the sum does not fit an integer of 64 bits");
        };
        let text = Bytes::from(number.to_string());
        let meta = RecordMeta {
            version: self.version,
            expire_at_ms,
            value_len: text.len() as u32,
            ..RecordMeta::default()
        };
        Ok((number, Current { meta, value: Value::New(text, None) }))
    }

    /// A value as a number. One that is longer than any number is not read: it may lie where reading can fail.
    fn number(&self, slot: SlotId, current: &Current) -> Result<Option<i64>, Stop> {
        if current.meta.value_len as usize > NUMBER_LEN_MAX {
            return Ok(None);
        }
        Ok(parse_number(&self.overlay.value(self.tree, slot)?))
    }

    fn set_expiry(&self, current: Current, expiry: NewExpiry) -> Current {
        let expire_at_ms = match expiry {
            NewExpiry::Never => 0,
            NewExpiry::TtlMs(ttl_ms) => self.after(ttl_ms),
            NewExpiry::AtMs(at_ms) => at_ms.max(1),
        };
        Current {
            meta: RecordMeta {
                version: self.version,
                expire_at_ms,
                later_position: 0,
                is_transactional: false,
                joint_position: 0,
                ..current.meta
            },
            ..current
        }
    }

    fn after(&self, ttl_ms: u64) -> u64 {
        self.state.now_ms.saturating_add(ttl_ms).max(1)
    }

    fn default_expiry(&self) -> u64 {
        if self.default_ttl_ms == 0 { 0 } else { self.after(self.default_ttl_ms) }
    }

    /// With [`Mutation::WHOLE_VALUES`] in `guard`, it keeps the parts of a value whose top record is before the range. If `guard` also
    /// has their kind, it is rejected instead.
    fn delete_range(&mut self, start: &Bytes, end: &Bytes, guard: u16) -> Result<MutationResult, Stop> {
        let range = KeyRange { start: start.clone(), end: end.clone() };
        if range.is_empty() {
            return Ok(MutationResult::default());
        }
        let (keys, next) = self.overlay.keys(self.tree, &range, REMOVE_LEN_MAX)?;
        self.respect_locks_in(&KeyRange { end: next.clone().unwrap_or(range.end), ..range }, &keys)?;
        let mut result = MutationResult { next, ..Default::default() };
        let mut affected = AffectedValues::default();
        for key in keys {
            let slot = self.overlay.load(self.tree, &key)?;
            let mut is_counted = self.overlay.live(slot, self.state.now_ms).is_some();
            if guard & Mutation::WHOLE_VALUES != 0 {
                let kind = self.live_kind(&key)?;
                if self.has_live_owner(&key, kind)? {
                    if guard & (1 << kind) != 0 {
                        return refuse_damage(kind);
                    }
                    continue;
                }
                // The range may end before the last field.
                if end.starts_with(&key) {
                    self.note_removed_header(&key, &mut affected)?;
                }
                is_counted &= !is_hidden(&key, kind);
            }
            result.number += i64::from(is_counted);
            self.remove(slot);
        }
        result.number += self.keep_values_whole(affected, None)?;
        result.existed = result.number > 0;
        Ok(result)
    }

    fn sweep(&mut self, limit: u32) -> Result<Outcome> {
        let limit = (limit as usize).min(REMOVE_LEN_MAX);
        let (page, mut first_left_ms) = self.unlocked_expiries(limit + 1)?;
        let mut removed = 0;
        let mut more = false;
        for (i, (index_key, key)) in page.into_iter().enumerate() {
            let expire_at_ms = expiry::expire_at_ms(&index_key)?;
            let due = expiry::expired(expire_at_ms, self.sweep_ms);
            if !due || i == limit {
                more = due;
                first_left_ms = first_left_ms.min(expire_at_ms);
                break;
            }
            let id = self.overlay.load(self.tree, &key)?;
            let slot = self.overlay.slot(id);
            let current = slot.current.as_ref().map(|current| current.meta);
            if let Some(due) = current.filter(|meta| meta.expire_at_ms == expire_at_ms) {
                if due.is_tombstone() {
                    self.discard(id, &due);
                } else {
                    self.remove(id);
                    removed += 1;
                }
            } else if slot.stored.meta().is_none_or(|meta| meta.expire_at_ms != expire_at_ms) {
                // It points at nothing; the record it was made for is gone.
                self.system.remove(&index_key);
            }
        }
        self.overlay.commit();
        self.first_expiry_ms = self.first_expiry_ms.max(first_left_ms);
        Ok(Outcome::Swept { removed, more })
    }

    /// Returns at least the first `limit` records of the expiry index, apart from those that are due but locked. Also returns the
    /// earliest expiry of the latter, or `u64::MAX`.
    fn unlocked_expiries(&self, limit: usize) -> Result<(Vec<(Bytes, Bytes)>, u64)> {
        let (mut found, mut first_locked_ms) = (Vec::new(), u64::MAX);
        let mut after = Some(expiry::start_key(self.first_expiry_ms));
        while let Some(start) = after.filter(|_| found.len() < limit) {
            let page = self.tree.scan_system(expiry::PREFIX, Some(&start), limit)?;
            after = page.last().filter(|_| page.len() == limit).map(|(index_key, _)| index_key.clone());
            for (index_key, key) in page {
                let expire_at_ms = expiry::expire_at_ms(&index_key)?;
                if expiry::expired(expire_at_ms, self.sweep_ms) && self.is_locked(&key) {
                    first_locked_ms = first_locked_ms.min(expire_at_ms);
                } else {
                    found.push((index_key, key));
                }
            }
        }
        Ok((found, first_locked_ms))
    }
}

fn clock_ahead(request: &RequestId, now_ms: u64) -> Outcome {
    let ahead_ms = request.first_attempt_ms.saturating_sub(now_ms);
    let message = format!("the client's clock is {ahead_ms} ms ahead of the store's; set one of them right");
    Outcome::Rejected { code: RejectCode::ClockAhead, message }
}

pub(super) fn check_shape(mutations: &[Mutation]) -> Result<(), Stop> {
    // Stores of earlier levels never logged more than `BATCH_LEN_MAX`, so their logs apply as they did.
    if mutations.len() > LARGE_BATCH_LEN_MAX {
        return reject(
            RejectCode::TooLarge,
            format!("{} mutations in one batch; at most {LARGE_BATCH_LEN_MAX}", mutations.len()),
        );
    }
    for mutation in mutations {
        let len = mutation.key.len();
        let range = matches!(mutation.op, Op::DeleteRange { .. });
        if range && mutations.len() > 1 {
            return reject(RejectCode::Invalid, "a delete-range must be alone in its request");
        }
        if len > TREE_KEY_BYTES_MAX {
            let message = format!("encoded key of {len} bytes; at most {TREE_KEY_BYTES_MAX}");
            return reject(RejectCode::TooLarge, message);
        }
        if len == 0 && !range {
            return reject(RejectCode::Invalid, "the encoded key is empty");
        }
        if let Some(value) = mutation.op.value()
            && value.len() > VALUE_BYTES_MAX
        {
            let message = format!("value of {} bytes; at most {VALUE_BYTES_MAX}", value.len());
            return reject(RejectCode::TooLarge, message);
        }
    }
    Ok(())
}

/// Length of the longest i64 in decimal.
const NUMBER_LEN_MAX: usize = 20;

/// An i64 in the one way that it is written: no plus, no spaces, no leading zeros.
fn parse_number(text: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(text).ok()?;
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}
