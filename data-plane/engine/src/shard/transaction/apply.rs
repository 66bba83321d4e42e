//! Applying the commands of transactions.

use super::conflicts::joined_ranges;
use super::stored::{self, Lock, PendingChange};
use crate::command::{
    Action, AttemptId, Command, Commit, Decide, IndexedResults, LockId, MutationResult, Op, Outcome,
    PENDING_VERSION, Part, Prepare, Record, RejectCode, TransactionCommand, first_refusal, resolve_results,
};
use crate::rules::enforces;
use crate::shard::clients::OUTCOME_BYTES_MAX;
use crate::shard::overlay::{Current, SlotId, Value};
use crate::shard::run::{Run, Stop, check_shape, reject};
use crate::shard::{Result, Shape, ShardError, Tracking};
use crate::transaction::CommitRecord;
use crate::tree::{Presence, RecordMeta, TREE_KEY_BYTES_MAX};
use bytes::Bytes;
use std::collections::BTreeSet;
use undb_types::{LARGE_BATCH_LEN_MAX, SiteAccess, TRANSACTION_RECORDS_MAX};

/// What the results or the record of a remembered outcome may take, so that the whole is within `OUTCOME_BYTES_MAX`.
const REMEMBERED_BYTES_MAX: usize = OUTCOME_BYTES_MAX - 64;

/// Returns true if the home remembers these results. It goes by the lengths of values, which a replica knows without reading them.
pub(crate) fn can_remember_results(results: &IndexedResults) -> bool {
    let previous = |result: &MutationResult| result.previous.as_ref().map(|r| 29 + r.meta.value_len as usize);
    match results.iter().filter_map(|(_, result)| previous(result)).sum::<usize>() {
        0 => results.len() <= LARGE_BATCH_LEN_MAX,
        bytes => bytes + 21 * results.len() <= REMEMBERED_BYTES_MAX,
    }
}

/// Returns a refusal as the home remembers it, which is without a large value.
pub(crate) fn remembered_refusal(refusal: &Outcome) -> Outcome {
    match refusal {
        Outcome::ConditionFailed { failed, current: Some(Record { meta, .. }) }
            if meta.value_len as usize > REMEMBERED_BYTES_MAX =>
        {
            Outcome::ConditionFailed { failed: *failed, current: Some(Record { meta: *meta, value: None }) }
        }
        other => other.clone(),
    }
}

/// Returns what is remembered of a transaction's command under its request id, if anything.
pub(in crate::shard) fn remembered_outcome(outcome: &Outcome) -> Option<Outcome> {
    match outcome {
        Outcome::Committed { version, results, lacks_results, .. } => {
            let lacks_results = *lacks_results || !can_remember_results(results);
            let results = if lacks_results { Vec::new() } else { results.clone() };
            Some(Outcome::Committed { version: *version, results, lacks_results, is_repeat: true })
        }
        Outcome::Locked(_) if !enforces("locked_not_remembered") => Some(outcome.clone()),
        _ => outcome.is_final_refusal().then(|| remembered_refusal(outcome)),
    }
}

/// The results of a part's mutations, or the conflict or failed condition that refuses it.
type Evaluation = Result<IndexedResults, Outcome>;

impl Run<'_> {
    pub(in crate::shard) fn transaction(
        &mut self,
        command: &TransactionCommand,
        records: &[Option<u32>],
    ) -> Result<Outcome, Stop> {
        match command {
            TransactionCommand::Prepare(prepare) => return self.prepare(prepare, records),
            TransactionCommand::Decide(decide) => return self.decide(decide, records),
            TransactionCommand::Ask { lock, anchor } => return self.ask(*lock, anchor),
            TransactionCommand::Finish { lock, commit } => self.finish(*lock, *commit)?,
            TransactionCommand::Forget(attempts) => {
                for attempt in attempts.iter().filter(|attempt| self.locks.record(**attempt).is_some()) {
                    stored::erase_record(&mut self.system, *attempt);
                    self.lock_changes.forget(*attempt);
                }
            }
            TransactionCommand::RaiseClock { above } => {
                self.require_shape(|shape| !shape.is_frozen)?;
                self.stamp_above(*above);
            }
        }
        Ok(Outcome::Done)
    }

    /// Corrects the remembered outcome for a second copy of the very Decide that has committed, whose parts must not be aborted.
    pub(in crate::shard) fn repeated(&self, command: &Command, mut outcome: Outcome) -> Outcome {
        if let (Action::Transaction(command), Outcome::Committed { is_repeat, .. }) =
            (&command.action, &mut outcome)
            && let TransactionCommand::Decide(decide) = &**command
        {
            *is_repeat = self.locks.record(decide.attempt).is_none();
        }
        outcome
    }

    /// Gives this command and the rest of the entry a new stamp. A shard without stamps has them from now on.
    fn stamp_above(&mut self, above: u64) -> u64 {
        let tracking =
            self.state.tracking.get_or_insert(Tracking { clock: self.version, ..Tracking::default() });
        tracking.clock = tracking.clock.max(above);
        self.version = tracking.stamp(self.state.now_ms);
        self.version
    }

    /// The same for a command that leaves state of a transaction behind.
    fn transaction_stamp(&mut self, above: u64) -> u64 {
        self.state.fence.get_or_insert(0);
        self.stamp_above(above)
    }

    fn require_shape(&self, fits: impl Fn(&Shape) -> bool) -> Result<(), Stop> {
        match self.shape.is_none_or(fits) {
            true => Ok(()),
            false => reject(RejectCode::Reshaped, ShardError::Reshaped.to_string()),
        }
    }

    /// Refuses a part that belongs to another shard or site.
    fn require_owner(&mut self, part: &Part) -> Result<(), Stop> {
        let keys =
            || part.mutations.iter().map(|m| &m.key).chain(part.checks.iter().map(|check| &check.start));
        self.require_shape(|shape| !shape.is_frozen && keys().all(|key| shape.serves(key)))?;
        let link = self.state.tracking.unwrap_or_default().link;
        let may_run = link.access.is_primary()
            || link.access == SiteAccess::ActiveSecondary && self.is_local_part(part)?;
        match (may_run, link.is_named_primary()) {
            (true, _) => Ok(()),
            (false, true) => reject(RejectCode::NotPrimaryYet, link.refusal()),
            (false, false) => reject(RejectCode::NotPrimary, link.refusal()),
        }
    }

    /// Returns true for a part that reads nothing, and whose writes a secondary site would also take one by one. Entries from before
    /// level 5 never have a local mutation in a transaction.
    fn is_local_part(&mut self, part: &Part) -> Result<bool, Stop> {
        for mutation in &part.mutations {
            if !mutation.is_local || !self.is_plain(mutation)? {
                return Ok(false);
            }
        }
        Ok(part.checks.is_empty() && !part.mutations.is_empty())
    }

    /// Runs a part's mutations on the overlay.
    fn evaluate_part(
        &mut self,
        part: &Part,
        records: &[Option<u32>],
        own: AttemptId,
    ) -> Result<Evaluation, Stop> {
        Ok(match self.evaluate(&part.mutations, records, Some(own))? {
            Outcome::Applied { results } => Ok(part.indexes.iter().copied().zip(results).collect()),
            Outcome::ConditionFailed { failed, current } => {
                Err(Outcome::ConditionFailed { failed: part.indexes[failed as usize], current })
            }
            other => Err(other),
        })
    }

    fn prepare(&mut self, prepare: &Prepare, records: &[Option<u32>]) -> Result<Outcome, Stop> {
        let Prepare { attempt, number, part, wants_results } = prepare;
        if let Some(held) = self.locks.get(LockId { attempt: attempt.id, part: *number }) {
            return Ok(Outcome::Prepared { receipt: held.lock.receipt, results: Vec::new() });
        }
        self.require_owner(part)?;
        check_part(part)?;
        if enforces("prepare_respects_locks") {
            self.respect_locks_of_part(part, attempt.id)?;
        }
        if !self.checks_hold(part, attempt.id)? {
            return Ok(Outcome::Conflict);
        }
        let version = std::mem::replace(&mut self.version, PENDING_VERSION);
        let evaluation = self.evaluate_part(part, records, attempt.id);
        self.version = version;
        let results = match evaluation? {
            Ok(results) => results,
            Err(refusal) => return Ok(refusal),
        };
        let writes = self.take_writes(part)?;
        let points =
            part.checks.iter().filter(|check| check.is_point && (check.count > 0 || enforces("lock_gaps")));
        let conditions = part.mutations.iter().filter(|mutation| mutation.op == Op::Check).map(|m| &m.key);
        let shared_keys: BTreeSet<_> = points.map(|check| &check.start).chain(conditions).cloned().collect();
        let mut lock = Lock {
            attempt: attempt.clone(),
            part: *number,
            receipt: self.transaction_stamp(0),
            prepared_ms: self.state.now_ms,
            writes,
            shared_keys: shared_keys.into_iter().filter(|_| enforces("lock_reads")).collect(),
            shared_ranges: joined_ranges(&part.checks),
            pieces: 0,
            log_index: self.index,
            may_be_merged: part.mutations.iter().any(|mutation| mutation.is_merged),
        };
        lock.shared_ranges.retain(|_| enforces("lock_reads") && enforces("lock_gaps"));
        lock.store(&mut self.system);
        self.locks.acquire(lock, self.lock_changes);
        Ok(Outcome::Prepared {
            receipt: self.version,
            results: if *wants_results { results } else { Vec::new() },
        })
    }

    /// Returns the keys of a part that has just been evaluated, including the fields of the hashes that it replaces.
    fn keys_written_by(&self, part: &Part) -> BTreeSet<Bytes> {
        let is_field = |before: &Option<RecordMeta>| {
            before.is_some_and(|meta| meta.kind == undb_types::redis_kind::FIELD)
        };
        let fields = self.overlay.replaced().filter(|(_, before)| is_field(before));
        fields
            .map(|(slot, _)| self.overlay.slot(slot).key.clone())
            .chain(part.written_keys().cloned())
            .collect()
    }

    /// Takes the changes of a part out of the overlay again.
    fn take_writes(&mut self, part: &Part) -> Result<Vec<(Bytes, PendingChange)>> {
        let mut evaluated = Vec::new();
        for key in self.keys_written_by(part) {
            let slot = self.overlay.load(self.tree, &key)?;
            evaluated.push((key, slot, self.overlay.slot(slot).current.clone()));
        }
        self.overlay.abort();
        let pending = |(key, slot, after): (Bytes, SlotId, Option<Current>)| {
            let before = self.overlay.slot(slot).current.as_ref().map(|current| current.meta);
            let change = match after {
                _ if before == after.as_ref().map(|current| current.meta) => PendingChange::None,
                // The record had expired, and is left to the sweep.
                Some(current) if current.meta.presence == Presence::Expired => PendingChange::None,
                Some(current) if !current.meta.is_tombstone() => PendingChange::Set(current),
                _ => PendingChange::Delete,
            };
            (key, change)
        };
        Ok(evaluated.into_iter().map(pending).collect())
    }

    fn decide(&mut self, decide: &Decide, records: &[Option<u32>]) -> Result<Outcome, Stop> {
        let Decide { attempt, anchor, part, participants, wants_results, .. } = decide;
        if let Some(record) = self.locks.record(*attempt) {
            let (version, results) = (record.stamp, Vec::new());
            return Ok(Outcome::Committed {
                version,
                results,
                lacks_results: *wants_results,
                is_repeat: false,
            });
        }
        self.require_shape(|shape| shape.serves(anchor))?;
        self.require_owner(part)?;
        if let Some(refusal) = &decide.refusal {
            return self.refuse(decide, refusal.clone(), records);
        }
        if !participants.is_empty() && self.state.fence.is_some_and(|fence| attempt.clock <= fence) {
            return Ok(Outcome::AttemptFenced);
        }
        let mut results = match self.run_home_part(decide, records)? {
            Ok(results) => results,
            Err(refusal) => return Ok(refusal),
        };
        // This is the commit point. Nothing below refuses.
        let version = self.version;
        if !participants.is_empty() {
            self.mark_as_transactional(part)?;
            let record =
                CommitRecord { attempt: *attempt, stamp: version, participants: participants.clone() };
            stored::store_record(&mut self.system, &record);
            self.locks.add_record(record, self.lock_changes);
        }
        if *wants_results {
            results.extend(decide.results.iter().flatten().cloned());
            resolve_results(&mut results, version);
        } else {
            results = Vec::new();
        }
        let lacks_results = *wants_results && decide.results.is_none();
        Ok(Outcome::Committed { version, results, lacks_results, is_repeat: false })
    }

    fn run_home_part(&mut self, decide: &Decide, records: &[Option<u32>]) -> Result<Evaluation, Stop> {
        let Decide { attempt, part, participants, .. } = decide;
        check_part(part)?;
        if enforces("decide_respects_locks") {
            self.respect_locks_of_part(part, *attempt)?;
        }
        if !self.checks_hold(part, *attempt)? {
            return Ok(Err(Outcome::Conflict));
        }
        if let Some(highest) = participants.iter().map(|participant| participant.receipt).max() {
            self.transaction_stamp(if enforces("stamp_above_prepares") { highest } else { 0 });
        }
        self.evaluate_part(part, records, *attempt)
    }

    /// Returns the refusal of another part, unless the home's part has one that takes precedence. Nothing is written.
    fn refuse(
        &mut self,
        decide: &Decide,
        refusal: Outcome,
        records: &[Option<u32>],
    ) -> Result<Outcome, Stop> {
        if refusal == Outcome::Conflict {
            return Ok(refusal);
        }
        let own = self.run_home_part(decide, records);
        self.overlay.abort();
        match own {
            Ok(Err(own)) => Ok(first_refusal(refusal, own)),
            Ok(Ok(_)) | Err(Stop::Reject(..) | Stop::Locked(_)) => Ok(refusal),
            Err(failure @ Stop::Fail(_)) => Err(failure),
        }
    }

    fn mark_as_transactional(&mut self, part: &Part) -> Result<()> {
        for key in self.keys_written_by(part) {
            let slot = self.overlay.load(self.tree, &key)?;
            if let Some(mut current) = self.overlay.slot(slot).current.clone()
                && current.meta.version == self.version
            {
                current.meta.is_transactional = true;
                self.overlay.set(slot, Some(current));
            }
        }
        Ok(())
    }

    fn ask(&mut self, lock: LockId, anchor: &Bytes) -> Result<Outcome, Stop> {
        self.require_shape(|shape| shape.serves(anchor))?;
        if let Some(record) = self.locks.record(lock.attempt) {
            let participant = record.participants.iter().find(|participant| participant.part == lock.part);
            return Ok(Outcome::Decided(
                participant.map(|p| Commit { stamp: record.stamp, receipt: p.receipt }),
            ));
        }
        self.transaction_stamp(0);
        self.state.fence = self.state.fence.max(Some(lock.attempt.clock));
        Ok(Outcome::Decided(None))
    }

    fn finish(&mut self, id: LockId, commit: Option<Commit>) -> Result<()> {
        let Some(held) = self.locks.finish(id, self.lock_changes) else { return Ok(()) };
        let lock = &held.lock;
        lock.erase(&mut self.system);
        let Some(Commit { stamp, .. }) = commit.filter(|commit| commit.receipt == lock.receipt) else {
            return Ok(());
        };
        let position = self.transaction_stamp(if enforces("finish_raises_clock") { stamp } else { 0 });
        let is_in_log = lock.log_index > self.locks.retain_log(self.tree);
        // Only a forced recovery takes locked keys away from a shard.
        let shape = self.shape;
        for (key, change) in lock.writes.iter().filter(|(key, _)| shape.is_none_or(|s| s.range.contains(key)))
        {
            let slot = self.overlay.load(self.tree, key)?;
            let record =
                self.overlay.slot(slot).current.clone().filter(|current| !current.meta.is_tombstone());
            let mut next = match (change, record) {
                (PendingChange::Set(Current { meta, value: Value::New(value, at) }), _) => {
                    Some(Current { meta: *meta, value: Value::New(value.clone(), at.filter(|_| is_in_log)) })
                }
                (PendingChange::Set(Current { meta, .. }), Some(record)) => {
                    Some(Current { meta: *meta, ..record })
                }
                (PendingChange::Delete, record) if record.is_some() || self.marks_every_delete() => {
                    self.tombstone_of(&record.map(|record| record.meta).unwrap_or_default())
                }
                _ => continue,
            };
            if let Some(Current { meta, .. }) = &mut next {
                (meta.version, meta.later_position, meta.is_transactional) = (stamp, position, true);
            }
            self.overlay.set(slot, next);
            self.overlay.skipping.extend(lock.may_be_merged.then(|| key.clone()));
        }
        Ok(())
    }

    /// Returns what a transaction's delete leaves. Expiry was judged at Prepare, so it is never an expiry.
    fn tombstone_of(&self, record: &RecordMeta) -> Option<Current> {
        let tracking = self.state.tracking.filter(Tracking::is_on)?;
        let meta = tracking.tombstone(record, false, self.version, self.state.now_ms);
        Some(Current { meta, value: Value::New(Bytes::new(), None) })
    }
}

fn check_part(part: &Part) -> Result<(), Stop> {
    if part.indexes.len() != part.mutations.len() {
        return reject(RejectCode::Invalid, "a part of a transaction needs one index for each mutation");
    }
    if part.mutations.iter().any(|m| matches!(m.op, Op::DeleteRange { .. } | Op::Replicate(_) | Op::Mark(_)))
    {
        return reject(
            RejectCode::Invalid,
            "a transaction cannot contain a range delete or a replicated write",
        );
    }
    if part.checks.len() > TRANSACTION_RECORDS_MAX {
        let message =
            format!("{} checks in one transaction; at most {TRANSACTION_RECORDS_MAX}", part.checks.len());
        return reject(RejectCode::TooLarge, message);
    }
    if let Some(len) = part.checks.iter().map(|check| check.start.len()).find(|len| *len > TREE_KEY_BYTES_MAX)
    {
        return reject(
            RejectCode::TooLarge,
            format!("a check has a key of {len} bytes; at most {TREE_KEY_BYTES_MAX}"),
        );
    }
    check_shape(&part.mutations)
}
