//! Compacts one range of keys, in which scans have skipped many deleted keys (`skipped.rs`).
//!
//! All entries and range deletes of the range go into the last level, where the deleted keys vanish. A table can only be cut
//! at its beginning, so each table that reaches into the range is replaced by a copy of what it has outside the range.
//!
//! ```text
//!   run     [-----xxxxxxx--]               [-----       --]
//!   run         [-xxxx][xxx-----]    ->        [-       -----]
//!   last    [-----xxxxxxx-------]          [-----x------------]
//! ```
//! Runs keep their ids and only lose keys, so the jobs of `compact.rs` continue unaffected.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::deletes::{Key, RangeDeletes};
use crate::error::Result;
use crate::merge::{Merge, Reads, Source};
use crate::output::Output;
use crate::rewrite::{Level, Limit, rewrite};
use crate::shape::{Listed, Run, Shape};
use crate::state::Core;
use crate::table::Compress;

impl Core {
    /// Takes one step in the span that has cost scans the most. Returns false if there is none.
    pub(crate) fn compact_skipped(&self) -> Result<bool> {
        let _compacting = self.compacting.lock();
        self.check()?;
        let Some(mut span) = self.skipped.lock().worst() else { return Ok(false) };
        let shape = Arc::clone(&self.current.load().shape);
        // Other spans in the same tables of the last level are included, so that those tables are rewritten only once.
        let (last, rewritten) = (&shape.last.tables, shape.last.tables_within(&span.low, Some(&span.high)));
        let before = last[..rewritten.start].last().map_or(&[][..], Listed::high);
        self.skipped.lock().widen(&mut span, before, last.get(rewritten.end).map(Listed::low));
        let compacted = self.unless_corrupt(self.compact_range(&shape, &span.low, &span.high));
        // After a failure the whole span is forgotten. Scans report it again.
        let end = compacted.as_ref().ok().and_then(|end| end.as_deref()).unwrap_or(&span.high);
        self.skipped.lock().forget(&span.low, end);
        // It holds the tables that were replaced.
        drop(shape);
        self.sweep();
        compacted.map(|_| true)
    }

    /// Returns the key at which the step has ended, which is above `low` and at most `high`.
    fn compact_range(&self, shape: &Shape, low: &[u8], high: &[u8]) -> Result<Key> {
        let next_run = self.next_run.load(Ordering::Relaxed);
        if shape.all().any(|run| part(run, low, high).is_aside(next_run)) {
            return Ok(high.into());
        }
        let mut upper = Vec::new();
        for run in &shape.runs {
            if has_anything(run, low, high)? {
                upper.push(run);
            }
        }
        // IMPORTANT: after the tables are chosen. A view that opens now sees all that is in them.
        let views = self.open_views();
        let last = part(&shape.last, low, high);
        let can_shrink = |listed: &Listed| {
            listed.table.properties.tombstones > 0 && listed.table.properties.newest <= views.oldest()
        };
        if upper.is_empty() && !last.tables.iter().any(can_shrink) {
            return Ok(high.into());
        }

        let mut output = self.output(RangeDeletes::default(), Compress::LargeEntries);
        copy(&last, &[], Some(low), &mut output)?;
        let deletes = views.thin(upper.iter().flat_map(|run| run.deletes(low, Some(high))).collect());
        let reads = Reads::All { runs: upper.len() + 1 };
        let source = |run| Source::run_within(run, reads, low, Some(high));
        let mut merge = Merge::forward(upper.iter().copied().chain([&last]).map(source).collect(), low)?;
        let limit = Limit { high: Some(high), bytes: output.bytes() + 2 * self.options.table_bytes };
        let end = rewrite(&mut merge, &deletes, &views, Level::Last, limit, &mut output)?;
        let end = end.unwrap_or_else(|| high.into());
        drop(merge);
        copy(&part(&last, low, &end), &end, None, &mut output)?;
        let mut written = output.finish(None)?;
        let last = with_part(&shape.last, low, &end, written.listed());

        let mut changed = Vec::with_capacity(upper.len());
        for run in upper {
            let old = part(run, low, &end);
            let kept = RangeDeletes::of([old.deletes(&[], Some(low)), old.deletes(&end, None)].concat());
            let mut output = self.output(kept, Compress::LargeEntries);
            copy(&old, &[], Some(low), &mut output)?;
            copy(&old, &end, None, &mut output)?;
            let copied = output.finish(None)?;
            changed.push(with_part(run, low, &end, copied.listed()));
            written.append(copied);
        }
        // Meanwhile, flushes and ingestions can only have added runs on top.
        self.commit(written, &[], |current| {
            let newest = |run: &Run| changed.iter().find(|new| new.id == run.id).unwrap_or(run).clone();
            let runs = current.runs.iter().map(newest).filter(|run| !run.tables.is_empty()).collect();
            Shape { runs, last, flushed: current.flushed }
        })?;
        Ok(end)
    }
}

/// The tables of a run that reach into a range.
fn part(run: &Run, low: &[u8], high: &[u8]) -> Run {
    Run::new(run.id, run.tables[run.tables_within(low, Some(high))].to_vec())
}

/// Returns the run with `tables` in place of its tables that reach into a range.
fn with_part(run: &Run, low: &[u8], high: &[u8], tables: Vec<Listed>) -> Run {
    let mut all = run.tables.to_vec();
    all.splice(run.tables_within(low, Some(high)), tables);
    Run::new(run.id, all)
}

/// Returns true if a run has an entry or a range delete within a range.
fn has_anything(run: &Run, low: &[u8], high: &[u8]) -> Result<bool> {
    let merge = Merge::forward(vec![Source::run_within(run, Reads::Some, low, Some(high))], low)?;
    Ok(merge.top().is_some_and(|entry| entry.key() < high)
        || !part(run, low, high).deletes(low, Some(high)).is_empty())
}

/// Copies the entries of a run within a range, unchanged.
fn copy(run: &Run, low: &[u8], high: Option<&[u8]>, output: &mut Output<'_>) -> Result<()> {
    let mut merge = Merge::forward(vec![Source::run_within(run, Reads::All { runs: 1 }, low, high)], low)?;
    while let Some(entry) = merge.top().filter(|entry| high.is_none_or(|high| entry.key() < high)) {
        output.add(entry.key(), entry.number(), entry.value())?;
        merge.advance()?;
    }
    Ok(())
}
