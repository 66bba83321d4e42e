//! Whether a command meets a lock, and whether the checks of a part hold, when its entry is applied.

use super::checks::Tally;
use crate::command::{AttemptId, Check, LockHolder, Mutation, Op, Part, RejectCode};
use crate::rules::enforces;
use crate::shard::run::{Run, Stop, reject};
use crate::shard::{Result, Shard};
use crate::tree::{RecordMeta, RowOrder};
use bytes::Bytes;
use std::collections::BTreeMap;
use undb_types::KeyRange;

fn stop_at(holder: Option<LockHolder>) -> Result<(), Stop> {
    holder.map_or(Ok(()), |holder| Err(Stop::Locked(holder)))
}

/// Returns the ranges of checks sorted, with those that overlap joined.
pub(super) fn joined_ranges(checks: &[Check]) -> Vec<KeyRange> {
    let ranges = checks.iter().filter(|check| !check.is_point).map(Check::range);
    let mut ranges: Vec<_> = ranges.filter(|range| !range.is_empty()).collect();
    ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    ranges.dedup_by(|next, joined| {
        let overlaps = joined.contains(&next.start);
        if overlaps && !joined.covers(next) {
            joined.end = next.end.clone();
        }
        overlaps
    });
    ranges
}

impl Shard {
    /// Returns a lock of another attempt that these checks and mutations would meet now. It never waits for an apply, and only
    /// saves a proposal: the command can still be answered `Locked`.
    pub fn conflicting_lock(
        &self,
        checks: &[Check],
        mutations: &[Mutation],
        own: Option<AttemptId>,
    ) -> Option<LockHolder> {
        if self.locks.is_empty() {
            return None;
        }
        let locks = || self.locks.current(own);
        let of_check = |check: &Check| match check.is_point {
            true => locks().exclusive_on(&check.start),
            false => locks().exclusive_in(&check.range()),
        };
        let of_mutation = |mutation: &Mutation| match mutation.op {
            Op::Check => locks().exclusive_on(&mutation.key),
            Op::DeleteRange { .. } | Op::Mark(_) => None,
            _ => locks().any_on(&mutation.key),
        };
        mutations.iter().find_map(of_mutation).or_else(|| checks.iter().find_map(of_check))
    }
}

impl Run<'_> {
    /// Stops mutations that meet a lock of another attempt than `own`. A range delete looks for locks once it knows its keys.
    pub(in crate::shard) fn respect_locks(
        &mut self,
        mutations: &[Mutation],
        own: Option<AttemptId>,
    ) -> Result<(), Stop> {
        if self.locks.is_empty() {
            return Ok(());
        }
        for mutation in mutations {
            match mutation.op {
                Op::DeleteRange { .. } | Op::Mark(_) => {}
                Op::Check => self.respect_locks_of_read(&mutation.key, own)?,
                _ => stop_at(self.locks.current(own).any_on(&mutation.key))?,
            }
        }
        Ok(())
    }

    /// Stops a range delete that has passed this range, and is about to remove these keys.
    pub(in crate::shard) fn respect_locks_in(&self, passed: &KeyRange, keys: &[Bytes]) -> Result<(), Stop> {
        if self.locks.is_empty() {
            return Ok(());
        }
        let locks = self.locks.current(None);
        stop_at(locks.exclusive_in(passed).or_else(|| keys.iter().find_map(|key| locks.any_on(key))))
    }

    /// Stops at another attempt's lock on a key that no mutation names. Returns false if another part of `own` writes the key.
    pub(in crate::shard) fn may_remove(&self, key: &Bytes, own: Option<AttemptId>) -> Result<bool, Stop> {
        if self.locks.is_empty() {
            return Ok(true);
        }
        stop_at(self.locks.current(own).any_on(key))?;
        Ok(self.locks.current(None).exclusive_on(key).is_none())
    }

    /// Returns true if a sweep must leave this key.
    pub(in crate::shard) fn is_locked(&self, key: &Bytes) -> bool {
        !self.locks.is_empty() && self.locks.current(None).any_on(key).is_some() && enforces("expiry_waits")
    }

    fn respect_locks_of_read(&mut self, key: &Bytes, own: Option<AttemptId>) -> Result<(), Stop> {
        stop_at(self.locks.current(own).exclusive_on(key))?;
        let Some(reader) = self.locks.current(own).any_on(key) else { return Ok(()) };
        let now_ms = self.state.now_ms;
        stop_at(self.meta_of(key)?.filter(|meta| meta.has_expired(now_ms)).map(|_| reader))
    }

    pub(super) fn respect_locks_of_part(&mut self, part: &Part, own: AttemptId) -> Result<(), Stop> {
        if self.locks.is_empty() {
            return Ok(());
        }
        self.respect_locks(&part.mutations, Some(own))?;
        for check in part.checks.iter().filter(|check| check.is_point) {
            self.respect_locks_of_read(&check.start, Some(own))?;
        }
        for range in joined_ranges(&part.checks) {
            stop_at(self.locks.current(Some(own)).exclusive_in(&range))?;
        }
        if part.written_keys().any(|key| self.locks.current(None).exclusive_on(key).is_some()) {
            return reject(RejectCode::Invalid, "two parts of the transaction write the same key");
        }
        Ok(())
    }

    /// Returns the record or tombstone of a key, as the commands so far have left it.
    pub(super) fn meta_of(&mut self, key: &Bytes) -> Result<Option<RecordMeta>> {
        let slot = self.overlay.load(self.tree, key)?;
        Ok(self.overlay.slot(slot).current.as_ref().map(|current| current.meta))
    }

    /// Returns true if a record that this part mutates has expired since another part of the attempt checked it. The two parts
    /// would otherwise see it in different states.
    fn has_expired_since_check(&mut self, part: &Part, own: AttemptId) -> Result<bool> {
        let own_locks = self.locks.of_attempt(own);
        if own_locks.is_empty() {
            return Ok(false);
        }
        for Mutation { key, .. } in &part.mutations {
            let Some(meta) = self.meta_of(key)?.filter(|meta| meta.has_expired(self.state.now_ms)) else {
                continue;
            };
            let mut earlier =
                own_locks.iter().map(|held| &held.lock).filter(|lock| meta.is_live(lock.prepared_ms));
            if earlier.any(|lock| lock.shared_keys.binary_search(key).is_ok() || lock.has_range_with(key)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns true if all checks hold. It stops at an expired record in a range if another attempt has a lock on that record.
    pub(super) fn checks_hold(&mut self, part: &Part, own: AttemptId) -> Result<bool, Stop> {
        if self.has_expired_since_check(part, own)? {
            return Ok(false);
        }
        let checks = &part.checks;
        let has_ranges = checks.iter().any(|check| !check.is_point);
        let changed = if has_ranges { self.overlay.changed() } else { BTreeMap::new() };
        let mut tally = Tally::default();
        for check in checks {
            tally = tally.next_check();
            if self.shape.is_some_and(|shape| !check.is_within(&shape.range)) {
                return Ok(false);
            } else if !check.is_point {
                tally = self.tally_range(check, &changed, own, tally)?;
            } else if let Some(meta) = self.meta_of(&check.start)? {
                tally.add(&meta, meta.is_live(self.state.now_ms));
            }
            if !tally.matches(check) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// `changed` has the keys that earlier commands of the entry have changed.
    fn tally_range(
        &self,
        check: &Check,
        changed: &BTreeMap<Bytes, Option<RecordMeta>>,
        own: AttemptId,
        mut tally: Tally,
    ) -> Result<Tally, Stop> {
        let (range, now_ms) = (check.range(), self.state.now_ms);
        if range.is_empty() {
            return Ok(tally);
        }
        let order = RowOrder { reverse: false, keys_only: true, expected: None };
        let stored =
            self.tree.scan_with_markers(&range, order)?.map(|row| row.map(|row| (row.key, row.meta)));
        let stored = stored.filter(|row| !row.as_ref().is_ok_and(|(key, _)| changed.contains_key(key)));
        let in_entry = changed.range(range.start.clone()..).take_while(|(key, _)| range.contains(key));
        for row in in_entry.filter_map(|(key, meta)| Some(Ok((key.clone(), (*meta)?)))).chain(stored) {
            let (key, meta) = row?;
            if meta.has_expired(now_ms) && !self.locks.is_empty() {
                stop_at(self.locks.current(Some(own)).any_on(&key))?;
            }
            tally.visit(check, &key, &meta, |meta| meta.is_live(now_ms));
            if tally.exceeds(check) {
                break;
            }
        }
        Ok(tally)
    }
}
