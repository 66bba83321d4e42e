//! Checks of reads, and their validation without a log entry.

use crate::command::{Check, LockHolder};
use crate::rules::enforces;
use crate::shard::{Page, Result, ScanRequest, Shard, Sight};
use crate::tree::{RecordMeta, Row, TREE_KEY_BYTES_MAX, TreeReader};
use bytes::Bytes;
use undb_types::{KeyPrefixes, KeyRange, TRANSACTION_RECORDS_MAX};

/// A check fails if its range has more tombstones and expired records than this. A page of a scan passes far fewer.
const DEAD_RECORDS_MAX: usize = TRANSACTION_RECORDS_MAX;
/// The checks of one command fail if their filters leave out more records than this, because their counts do not limit that work.
const FILTERED_RECORDS_MAX: usize = 2 * TRANSACTION_RECORDS_MAX;

/// Makes the checks of reads that begin after [`Shard::check_basis`] has returned it.
///
/// A check is valid only if its read reported neither `locked` nor `needs_tick`.
#[derive(Clone, Copy, Debug)]
pub struct CheckBasis {
    shard_id: u64,
    index: u64,
}

impl CheckBasis {
    /// Returns the check of a key, given its row in a `Reading`.
    pub fn of_key(self, key: &Bytes, row: Option<&Row>) -> Check {
        self.with_rows(Check { start: key.clone(), is_point: true, ..Check::default() }, row)
    }

    /// Returns the check of the keys that a page has passed, or only of those in `filter`.
    pub fn of_page(self, request: &ScanRequest, page: &Page, filter: Option<KeyPrefixes>) -> Check {
        let KeyRange { start, end } = page.passed(request);
        self.with_rows(Check { start, end, filter, ..Check::default() }, &page.rows)
    }

    fn with_rows<'a>(self, check: Check, rows: impl IntoIterator<Item = &'a Row>) -> Check {
        let mut tally = Tally::default();
        rows.into_iter().for_each(|row| tally.visit(&check, &row.key, &row.meta, |_| true));
        let (Self { shard_id, index }, Tally { count, position, .. }) = (self, tally);
        Check { count, position, shard_id, index, ..check }
    }
}

/// Whether checks have held since they were read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Validity {
    /// They have held at every moment.
    Unchanged,
    /// They hold now, but a record may have come and gone.
    Unknown,
    /// The check with this index does not hold.
    Changed(u32),
}

/// The answer of [`Shard::validate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validation {
    /// It counts only without `needs_tick` and `locked`.
    pub validity: Validity,
    /// Commit a tick and validate again.
    pub needs_tick: bool,
    /// Wait for this lock and validate again.
    pub locked: Option<LockHolder>,
}

/// What has been found so far in the keys of a check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    count: u64,
    position: u64,
    dead: usize,
    has_expired: bool,
    /// The records that filters have left out, also in the earlier checks of the command.
    filtered: usize,
}

impl Tally {
    /// Begins the next check of a command.
    pub fn next_check(self) -> Self {
        Self { filtered: self.filtered, ..Self::default() }
    }

    /// Counts a record or a tombstone in the range of a check. It calls `is_live` only if the filter includes the key.
    pub fn visit(
        &mut self,
        check: &Check,
        key: &[u8],
        meta: &RecordMeta,
        is_live: impl FnOnce(&RecordMeta) -> bool,
    ) {
        if check.counts(key) {
            self.add(meta, is_live(meta));
        } else {
            self.filtered += usize::from(meta.deleted_keys().is_none());
        }
    }

    /// Counts a record or a tombstone. Markers of deleted keys differ between replicas, and count for nothing.
    pub fn add(&mut self, meta: &RecordMeta, is_live: bool) {
        if is_live {
            (self.count, self.position) = (self.count + 1, self.position.max(meta.position()));
        } else if meta.deleted_keys().is_none() {
            self.dead += 1;
            self.has_expired |= !meta.is_tombstone();
        }
    }

    /// Returns true if the check fails whatever else is found.
    pub fn exceeds(&self, check: &Check) -> bool {
        (self.count > check.count && enforces("check_count"))
            || (self.position > check.position && enforces("check_highest"))
            || self.dead > DEAD_RECORDS_MAX
            || self.filtered > FILTERED_RECORDS_MAX
    }

    pub fn matches(&self, check: &Check) -> bool {
        !self.exceeds(check)
            && (self.count == check.count || !enforces("check_count"))
            && (self.position == check.position || !enforces("check_highest"))
    }
}

impl Shard {
    /// Call this before a read whose checks are wanted. From the first call on, the replica keeps evidence of removals.
    pub fn check_basis(&self, shard_id: u64) -> CheckBasis {
        CheckBasis { shard_id, index: self.removals.activate() }
    }

    /// Repeats checks in one view, as of `now_ms` on the reader's clock. `shard_id` is this shard's id. It blocks, and fails with
    /// `Reshaped` unless the shard serves the start of every check. See also [`Check::restrict_to`].
    pub fn validate(&self, shard_id: u64, checks: &[Check], now_ms: u64) -> Result<Validation> {
        let applied = self.removals.activate();
        let fits = |range: &KeyRange| checks.iter().all(|check| range.contains(&check.start));
        let (validity, caveats) = self.read_many(now_ms, fits, |reader, sight| {
            let (shape, mut validity, mut tally) = (self.shape(), Validity::Unchanged, Tally::default());
            for (nth, check) in (0..).zip(checks) {
                if shape.as_ref().is_some_and(|shape| !check.is_within(&shape.range)) {
                    return Ok(Validity::Changed(nth));
                }
                tally = count(reader, sight, check, tally.next_check())?;
                if !tally.matches(check) {
                    return Ok(Validity::Changed(nth));
                }
                // A record's position never comes back, so one record needs no evidence.
                let is_certain = (check.is_point && check.count == 1)
                    || (check.shard_id == shard_id
                        && shard_id != 0
                        && check.index <= applied
                        && self.removals.has_none_since(check, tally.has_expired));
                if !is_certain {
                    validity = Validity::Unknown;
                }
            }
            Ok(validity)
        })?;
        Ok(Validation { validity, needs_tick: caveats.needs_tick, locked: caveats.locked })
    }
}

fn count(reader: &dyn TreeReader, sight: &mut Sight, check: &Check, mut tally: Tally) -> Result<Tally> {
    if !check.is_point {
        for found in reader.range(&check.range())? {
            let (key, entry) = found?;
            tally.visit(check, &key, &entry.meta, |meta| sight.sees(meta));
            if tally.exceeds(check) {
                break;
            }
        }
    } else if (1..=TREE_KEY_BYTES_MAX).contains(&check.start.len())
        && let Some((_, entry)) = reader.find(&check.start)?
    {
        tally.add(&entry.meta, sight.sees(&entry.meta));
    }
    Ok(tally)
}
