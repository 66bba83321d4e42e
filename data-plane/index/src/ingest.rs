//! Ingestion: sorted pairs are written as finished tables, which join the index in one step.
//!
//! The pairs bypass the memtable, and their tables go as deep as possible, so that compaction does not write them again:
//!
//! 1. Into the last level, if none of its tables spans their keys. A spanning table that is no larger than the new ones is
//!    split in two.
//! 2. Otherwise into the deepest run that has a gap for them and that no compaction job is using.
//! 3. Otherwise into a new run.
//!
//! ## Invariants
//! - No memtable or table has an entry in the range, not even a tombstone or an old version. So the position of the new tables
//!   matters only relative to range deletes.
//! - The new tables are above every run with a range delete in the range, and their entries have the number of the newest such
//!   delete, or 0. A delete does not hide entries with its own number. That number is flushed, so a reopened index sees it.
//! - Until the list names the tables, an error deletes them, and after a crash the next open does.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::batch::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::compact::Jobs;
use crate::deletes::RangeDeletes;
use crate::error::{IndexError, Result};
use crate::merge::{Merge, Reads, Source};
use crate::output::{Output, Written};
use crate::shape::{Listed, Run, Shape};
use crate::state::{Contents, Core};
use crate::table::{Compress, Feed, TableCursor};

/// Writes sorted pairs into tables that no reader sees yet. Dropping it deletes the tables.
pub struct Ingestion<'a> {
    core: &'a Core,
    output: Output<'a>,
    /// Every key must be at least `low` and below `high`.
    low: Vec<u8>,
    high: Vec<u8>,
    /// The batch number of every entry.
    number: u64,
}

/// What [`Ingestion::finish`] does while a step of compaction is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhileCompacting {
    /// It waits for the step, and then places the tables as deep as possible.
    Wait,
    /// It adds the tables as the newest run, which compaction later rewrites.
    AddOnTop,
}

impl<'a> Ingestion<'a> {
    pub(crate) fn begin(core: &'a Core, low: &[u8], high: &[u8]) -> Option<Ingestion<'a>> {
        let contents = core.current.load_full();
        let number = newest_delete(&contents, low, high);
        let is_usable = low < high
            && number <= contents.shape.flushed
            && matches!(has_entries(&contents, low, high), Ok(false));
        is_usable.then(|| Ingestion {
            core,
            output: core.output(RangeDeletes::default(), Compress::LargeSavings).without_prefetch(),
            low: low.to_vec(),
            high: high.to_vec(),
            number,
        })
    }

    /// Adds a pair. A key that is out of order or out of range is refused with [`io::ErrorKind::InvalidInput`], and changes
    /// nothing. After any other error, drop the ingestion.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        if self.output.last_key().is_some_and(|last| key <= last) {
            return Err(invalid(self.core, "keys must be added in ascending order, and only once"));
        }
        if key < &self.low[..] || key >= &self.high[..] {
            return Err(invalid(self.core, "a key is outside the range of the ingestion"));
        }
        if key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
            return Err(invalid(self.core, "a key or a value is longer than the index allows"));
        }
        self.output.add(key, self.number, Some(value))
    }

    /// Makes all pairs durable and visible in one step. Views that are already open may see them too.
    pub fn finish(self, while_compacting: WhileCompacting) -> Result<()> {
        let Ingestion { core, output, low, high, number } = self;
        let mut written = output.finish(None)?;
        let tables = written.listed();
        let (Some(first), Some(last)) = (tables.first(), tables.last()) else { return Ok(()) };
        let new = NewTables { low: first.low(), high: [last.high(), &[0]].concat(), number, tables: &tables };
        let jobs = match while_compacting {
            WhileCompacting::Wait => Some(core.compacting.lock()),
            WhileCompacting::AddOnTop => core.compacting.try_lock(),
        };
        let contents = core.current.load_full();
        // A table that has become unreadable is no reason to fail, because the range was empty at the beginning.
        if newest_delete(&contents, &low, &high) > number
            || has_entries(&contents, &low, &high).unwrap_or(false)
        {
            return Err(invalid(core, "the range was changed during the ingestion"));
        }
        let to_split = new.table_to_split(&contents.shape).filter(|_| jobs.is_some());
        let split_last = match to_split {
            Some(nth) => split(core, &contents.shape.last, nth, &new, &mut written)?,
            None => None,
        };
        drop(contents);
        let new_run = || Run::new(core.next_run.fetch_add(1, Ordering::Relaxed), tables.clone());
        core.commit(written, &[], |current| {
            // Only compaction changes the last level, and `jobs` has kept it out since the split.
            let last = split_last.unwrap_or_else(|| current.last.clone());
            let mut shape = Shape { last, ..current.clone() };
            match &jobs {
                Some(jobs) => new.place(&mut shape, jobs, new_run),
                None => shape.runs.insert(0, new_run()),
            }
            shape
        })?;
        drop(jobs);
        core.sweep();
        Ok(())
    }
}

/// The finished tables of an ingestion.
struct NewTables<'a> {
    tables: &'a [Listed],
    /// Their first key.
    low: &'a [u8],
    /// The key immediately after their last key.
    high: Vec<u8>,
    number: u64,
}

impl NewTables<'_> {
    /// The position of the newest run with a range delete that the new tables must be above.
    fn deleting_run(&self, shape: &Shape) -> Option<usize> {
        shape.runs.iter().position(|run| {
            let deletes = run.deletes(self.low, Some(&self.high));
            deletes.iter().flat_map(|piece| &piece.numbers).any(|number| *number <= self.number)
        })
    }

    /// The table that keeps the new ones out of the last level, if splitting it costs less than merging them later.
    fn table_to_split(&self, shape: &Shape) -> Option<usize> {
        let spanning = shape.last.tables_within(self.low, Some(&self.high));
        let [listed] = &shape.last.tables[spanning.clone()] else { return None };
        let new_bytes: u64 = self.tables.iter().map(|new| new.table.plain_len()).sum();
        (listed.table.plain_len() <= new_bytes && self.deleting_run(shape).is_none())
            .then_some(spanning.start)
    }

    /// Returns the run with the new tables in it, or `None` if one of its tables spans their keys.
    fn added_to(&self, run: &Run) -> Option<Run> {
        let spanning = run.tables_within(self.low, Some(&self.high));
        let (before, after) = run.tables.split_at(spanning.start);
        spanning.is_empty().then(|| Run::new(run.id, [before, self.tables, after].concat()))
    }

    /// Adds the new tables at the deepest position that is allowed.
    fn place(&self, shape: &mut Shape, jobs: &Jobs, new_run: impl FnOnce() -> Run) {
        let deleting_run = self.deleting_run(shape);
        if deleting_run.is_none()
            && let Some(last) = self.added_to(&shape.last)
        {
            shape.last = last;
            return;
        }
        let end = deleting_run.unwrap_or(shape.runs.len());
        // A job moves keys in ascending order, so its runs must not gain keys that it has already passed.
        for run in shape.runs[..end].iter_mut().rev().filter(|run| !jobs.uses(run)) {
            if let Some(larger) = self.added_to(run) {
                *run = larger;
                return;
            }
        }
        shape.runs.insert(end, new_run());
    }
}

/// Returns the last level with a gap for the new tables in place of its table `nth`. The entries before the gap are copied
/// into a table that is added to `written`, and the old table keeps those after it. Returns `None` if the table cannot be read.
fn split<'a>(
    core: &'a Core,
    last: &Run,
    nth: usize,
    new: &NewTables<'_>,
    written: &mut Written<'a>,
) -> Result<Option<Run>> {
    let listed = &last.tables[nth];
    let copy = || -> Result<Written<'a>> {
        let mut output = core.output(RangeDeletes::default(), Compress::LargeEntries);
        let mut cursor = TableCursor::new(Arc::clone(&listed.table), Feed::ahead(1));
        let mut has_entry = cursor.seek(listed.low())?;
        while has_entry && cursor.entry().key() < new.low {
            let entry = cursor.entry();
            output.add(entry.key(), entry.number(), entry.value())?;
            has_entry = cursor.next()?;
        }
        output.finish(None)
    };
    let before = match core.unless_corrupt(copy()) {
        Ok(Some(before)) => before,
        Err(error) if !error.is_out_of_descriptors() => return Err(error),
        _ => return Ok(None),
    };
    let mut tables = [&last.tables[..nth], &before.listed()[..]].concat();
    tables.extend(last.from(Some(&new.high)).tables.iter().cloned());
    written.append(before);
    Ok(Some(Run::new(last.id, tables)))
}

/// The number of the newest range delete that reaches into a range, or 0.
fn newest_delete(contents: &Contents, low: &[u8], high: &[u8]) -> u64 {
    let in_memory = contents.memtables().flat_map(|memtable| memtable.deletes(low, Some(high)));
    let flushed = contents.shape.runs.iter().flat_map(|run| run.deletes(low, Some(high)));
    in_memory.chain(flushed).flat_map(|piece| piece.numbers).max().unwrap_or(0)
}

/// Returns true if the range has an entry, whether or not any reader sees it. Searches each table that spans the range once.
fn has_entries(contents: &Contents, low: &[u8], high: &[u8]) -> Result<bool> {
    let memtables = contents.memtables().map(|memtable| Source::memtable(memtable, vec![u64::MAX]));
    let runs = contents.shape.all().map(|run| Source::run_within(run, Reads::Some, low, Some(high)));
    let merge = Merge::forward(memtables.chain(runs).collect(), low)?;
    Ok(merge.top().is_some_and(|entry| entry.key() < high))
}

fn invalid(core: &Core, why: &'static str) -> IndexError {
    IndexError::io("ingest into", &core.home.dir, io::Error::new(io::ErrorKind::InvalidInput, why))
}
