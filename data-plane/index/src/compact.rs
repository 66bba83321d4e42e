//! Compaction, in steps of about two tables.
//!
//! A job merges neighbouring runs into one below them, from the first key to the last. Each step takes the next keys of all of
//! them, writes them below, and cuts them off above: so a step and the space it needs are bounded, whatever the job has to do,
//! and after a crash nothing is lost but the step. Steps leave out tables of the last level into which nothing falls.
//!
//! A job may rewrite the whole index, and flushes go on meanwhile. What they add is merged by younger jobs, which go first:
//! so there are never many runs. Every fourth step is the oldest job's, so that it ends while the load lasts. A job knows its
//! runs by their ids, and no other merges them.
//!
//! A full compaction is a job of all runs that there are when it is asked for. It is the oldest, and its steps are taken only by
//! whoever has asked, at their pace. It ends by compressing the tables that it has left out (`compress_tables.rs`).
//!
//! A table that cannot be read costs no other: its run is left as it is, what is newer and what is older is merged apart, and
//! nothing goes into a last level that has such a table. Later it is tried again, since what cannot be read in it may have been
//! deleted with its range; then it is passed by.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::deletes::{Key, RangeDeletes};
use crate::error::{IndexError, Result};
use crate::merge::{Merge, Reads, Source};
use crate::output::Output;
use crate::plan::{Plan, Size, plan};
use crate::rewrite::{Level, Limit, rewrite};
use crate::shape::{Listed, Run, Shape};
use crate::state::Core;
use crate::table::Compress;

/// What is being merged. Forgotten when the index is closed: the runs are then found as they are.
#[derive(Default)]
pub(crate) struct Jobs {
    /// The youngest last.
    open: Vec<Job>,
    /// Taken so far, of all jobs.
    steps: u64,
    /// The full compaction: older than all of `open`.
    full: Option<Job>,
    /// The full compaction still has to compress the tables below this id; 0 if there is no full compaction.
    compress_below: u64,
}

impl Jobs {
    /// Returns true if a job reads or writes this run.
    pub(crate) fn uses(&self, run: &Run) -> bool {
        self.open.iter().chain(&self.full).any(|job| job.has(run) || job.target == Some(run.id))
    }
}

/// How far a full compaction is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FullCompaction {
    /// It needs more steps.
    Merging {
        /// Of the tables that it may still have to read.
        left_bytes: u64,
    },
    /// All that was flushed when it began is in the last level.
    Done,
    /// It was given up, for this reason. What it has merged stays merged.
    Stopped(&'static str),
}

/// A merge that takes several steps.
struct Job {
    /// Runs that are merged.
    inputs: Vec<u64>,
    /// The run that is made; none: the last level.
    target: Option<u64>,
}

impl Job {
    fn has(&self, run: &Run) -> bool {
        self.inputs.contains(&run.id)
    }

    /// True when it would read a damaged table. Whatever it has done already stays as it is.
    fn meets_damage(&self, shape: &Shape, next_run: u64) -> bool {
        let inputs = shape.runs.iter().filter(|run| self.has(run));
        let last = self.target.is_none().then_some(&shape.last);
        inputs.chain(last).any(|run| run.is_aside(next_run))
    }

    /// Of a job that goes into the last level.
    fn progress(&self, shape: &Shape) -> FullCompaction {
        let inputs = || shape.runs.iter().filter(|run| self.has(run));
        let Some(next) = inputs().filter_map(|run| run.tables.first()).map(Listed::low).min() else {
            return FullCompaction::Done;
        };
        let ahead = &shape.last.tables[shape.last.tables_within(next, None)];
        let ahead_bytes: u64 = ahead.iter().map(|listed| listed.table.len).sum();
        FullCompaction::Merging { left_bytes: ahead_bytes + inputs().map(Run::bytes).sum::<u64>() }
    }
}

/// Tables of the last level that a step rewrites.
struct Region {
    first: usize,
    /// The beginning of the first table behind it.
    high: Option<Key>,
    tables: Vec<Listed>,
}

impl Region {
    /// From the table that may have `key` on: one, or several small ones.
    fn at(last: &Run, key: &[u8], table_bytes: u64) -> Region {
        let first = last.tables.partition_point(|listed| listed.high() < key);
        let mut bytes = 0;
        let is_inside = |listed: &&Listed| {
            let inside = bytes < table_bytes;
            bytes += listed.table.plain_len();
            inside
        };
        let tables: Vec<Listed> = last.tables[first..].iter().take_while(is_inside).cloned().collect();
        let high = last.tables.get(first + tables.len()).map(|listed| listed.low().into());
        Region { first, high, tables }
    }
}

impl Core {
    /// One step. False: there is nothing to do.
    pub(crate) fn compact(&self, compress: Compress) -> Result<bool> {
        let mut jobs = self.compacting.lock();
        self.check()?;
        // Beside a corrupt table there may be other work.
        let worked = self.unless_corrupt(self.work(&mut jobs, compress))?.unwrap_or(true);
        self.sweep();
        Ok(worked)
    }

    /// Returns `None` if the work met a corrupt table, which is then excluded from compaction.
    pub(crate) fn unless_corrupt<T>(&self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(IndexError::Corrupt { path, offset, what }) if self.set_aside(&path) => {
                tracing::error!(path = %path.display(), offset, what, "index table is corrupted; \
                                                                       excluding it from compaction");
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Takes the place of all jobs. Their runs are found as they are, as after a restart.
    pub(crate) fn begin_full(&self) -> FullCompaction {
        let mut jobs = self.compacting.lock();
        let shape = Arc::clone(&self.current.load().shape);
        let job = Job { inputs: shape.runs.iter().map(|run| run.id).collect(), target: None };
        let progress = job.progress(&shape);
        jobs.open.clear();
        jobs.full = (progress != FullCompaction::Done).then_some(job);
        self.with_compression(&mut jobs, progress, self.next_table.load(Ordering::Relaxed))
    }

    /// The progress of the full compaction, given that of its merge.
    fn with_compression(&self, jobs: &mut Jobs, merge: FullCompaction, below: u64) -> FullCompaction {
        let progress = match merge {
            FullCompaction::Done => match self.uncompressed(below).iter().map(|table| table.len).sum() {
                0 => FullCompaction::Done,
                left_bytes => FullCompaction::Merging { left_bytes },
            },
            other => other,
        };
        jobs.compress_below = if matches!(progress, FullCompaction::Merging { .. }) { below } else { 0 };
        progress
    }

    /// One step of the full compaction. An error gives it up: while it stands, nothing else goes into the last level.
    pub(crate) fn step_full(&self) -> Result<FullCompaction> {
        let mut jobs = self.compacting.lock();
        let below = std::mem::take(&mut jobs.compress_below);
        let merge = match jobs.full.take() {
            Some(job) => self.merge_full(&mut jobs, job)?,
            None if below == 0 => return Ok(FullCompaction::Done),
            None => self.compress_next(below).map(|_| FullCompaction::Done)?,
        };
        Ok(self.with_compression(&mut jobs, merge, below))
    }

    fn merge_full(&self, jobs: &mut Jobs, job: Job) -> Result<FullCompaction> {
        const DAMAGED: FullCompaction = FullCompaction::Stopped("an index file is corrupted");
        self.check()?;
        let shape = Arc::clone(&self.current.load().shape);
        // Range deletes may have taken all its runs.
        if job.progress(&shape) == FullCompaction::Done {
            return Ok(FullCompaction::Done);
        }
        if job.meets_damage(&shape, self.next_run.load(Ordering::Relaxed)) {
            return Ok(DAMAGED);
        }
        if self.unless_corrupt(self.step(&shape, &job, Compress::Everything))?.is_none() {
            return Ok(DAMAGED);
        }
        // It holds the tables that were replaced.
        drop(shape);
        self.sweep();
        let progress = job.progress(&self.current.load().shape);
        jobs.full = (progress != FullCompaction::Done).then_some(job);
        Ok(progress)
    }

    /// True when a step is being taken, or the next one would merge.
    pub(crate) fn is_merging(&self, shape: &Shape) -> bool {
        let is_due =
            || plan(&sizes(shape, &shape.runs), shape.last.plain_bytes(), self.options.fan_in).is_some();
        self.compacting.try_lock().is_none_or(|jobs| !jobs.open.is_empty() || jobs.full.is_some()) || is_due()
    }

    fn work(&self, jobs: &mut Jobs, compress: Compress) -> Result<bool> {
        Ok(self.drop_covered()? || self.go_on(jobs, compress)? || self.clean(compress)?)
    }

    /// Drops tables whose keys were all deleted with their ranges, without reading them.
    fn drop_covered(&self) -> Result<bool> {
        let shape = Arc::clone(&self.current.load().shape);
        // A view of the tables alone may open meanwhile, as far back as the last flush.
        let oldest_view = self.oldest_view().min(shape.flushed);
        if shape.without_covered(oldest_view).is_none() {
            return Ok(false);
        }
        let nothing = self.output(RangeDeletes::default(), Compress::Nothing).finish(None)?;
        // Once more, since a flush may have added a run.
        let change =
            |current: &Shape| current.without_covered(oldest_view).unwrap_or_else(|| current.clone());
        self.commit(nothing, &[], change)?;
        Ok(true)
    }

    pub(crate) fn output(&self, deletes: RangeDeletes, compress: Compress) -> Output<'_> {
        Output::new(&self.home, &self.next_table, self.options, deletes, self.if_enabled(compress))
    }

    /// A step of the youngest job, which may be a new one, or of the oldest.
    fn go_on(&self, jobs: &mut Jobs, compress: Compress) -> Result<bool> {
        let shape = Arc::clone(&self.current.load().shape);
        // IMPORTANT: before the next job is chosen among the runs above the youngest. A range delete may have emptied that, and
        // then nothing would keep the runs of the older ones apart.
        jobs.open.retain(|job| shape.runs.iter().any(|run| job.has(run)));
        let next_run = self.next_run.load(Ordering::Relaxed);
        jobs.open.retain(|job| !job.meets_damage(&shape, next_run));
        let next = self.next_job(&shape, jobs.open.last().or(jobs.full.as_ref()));
        jobs.open.extend(next);
        let Some(youngest) = jobs.open.len().checked_sub(1) else { return Ok(false) };
        jobs.steps += 1;
        let nth = if jobs.steps.is_multiple_of(4) { 0 } else { youngest };
        // Kept when the step fails: it is tried again.
        if self.step(&shape, &jobs.open[nth], compress)? {
            jobs.open.remove(nth);
        }
        Ok(true)
    }

    /// What to merge of the runs that are newer than those of the `youngest` job.
    fn next_job(&self, shape: &Shape, youngest: Option<&Job>) -> Option<Job> {
        let last_bytes = shape.last.plain_bytes();
        let is_newer = |run: &&Run| youngest.is_none_or(|job| !job.has(run) && job.target != Some(run.id));
        let newer: Vec<&Run> = shape.runs.iter().take_while(is_newer).collect();
        let next_run = self.next_run.load(Ordering::Relaxed);
        let mut parts = newer.split(|run| run.is_aside(next_run)).peekable();
        while let Some(part) = parts.next() {
            // IMPORTANT: past other runs, those of a job or a damaged one, nothing goes into the last level: they are older.
            let reaches_last = youngest.is_none() && parts.peek().is_none() && !shape.last.is_aside(next_run);
            let last_bytes = if reaches_last { last_bytes } else { u64::MAX };
            let sizes = sizes(shape, part.iter().copied());
            let Some(plan) = plan(&sizes, last_bytes, self.options.fan_in) else { continue };
            return Some(match plan {
                Plan::Down(inputs) => Job { inputs, target: None },
                Plan::Together(inputs) => {
                    Job { inputs, target: Some(self.next_run.fetch_add(1, Ordering::Relaxed)) }
                }
            });
        }
        None
    }

    /// Moves the next keys of a job. True: it is done.
    fn step(&self, shape: &Shape, job: &Job, compress: Compress) -> Result<bool> {
        let inputs: Vec<&Run> = shape.runs.iter().filter(|run| job.has(run)).collect();
        let pieces =
            |high: Option<&[u8]>| inputs.iter().flat_map(|run| run.deletes(&[], high)).collect::<Vec<_>>();
        let (all_deletes, oldest_view) = (RangeDeletes::of(pieces(None)), self.oldest_view());
        // One more for the last level.
        let reads = Reads::All { runs: inputs.len() + 1 };
        let source = |run: &Run| Source::run(&run.behind_deleted(&all_deletes, oldest_view), reads);
        let mut merge = Merge::forward(inputs.iter().map(|run| source(run)).collect(), &[])?;
        let first_delete = all_deletes.pieces().first().map(|piece| Key::clone(&piece.low));
        let first_entry = merge.top().map(|entry| Key::from(entry.key()));
        let region = match [first_entry, first_delete].into_iter().flatten().min() {
            Some(key) if job.target.is_none() => {
                Some(Region::at(&shape.last, &key, self.options.table_bytes))
            }
            _ => None,
        };
        let (level, high) = match &region {
            Some(region) => (Level::Last, region.high.as_deref()),
            None => (Level::Upper, None),
        };
        // After the tables are chosen: a view that opens now sees all that is in them.
        let views = self.open_views();
        let deletes = views.thin(pieces(high));
        if let Some(region) = &region {
            merge.join(source(&Run::new(0, region.tables.clone())))?;
        }
        let kept_deletes = if level == Level::Last { RangeDeletes::default() } else { deletes.clone() };
        let mut output = self.output(kept_deletes, compress);
        let limit = Limit { high, bytes: 2 * self.options.table_bytes };
        let end = rewrite(&mut merge, &deletes, &views, level, limit, &mut output)?;
        drop(merge);
        let written = output.finish(end.as_deref())?;
        let tables = written.listed();
        self.commit(written, &[], |current| moved(current, job, region.as_ref(), tables, end.as_deref()))?;
        Ok(end.is_none())
    }

    /// Rewrites a table of the last level that holds much that only views saw which are closed by now.
    fn clean(&self, compress: Compress) -> Result<bool> {
        let shape = Arc::clone(&self.current.load().shape);
        let oldest_view = self.oldest_view();
        let is_stale = |listed: &Listed| {
            let properties = &listed.table.properties;
            let hidden = properties.entries.saturating_sub(properties.keys);
            hidden > properties.entries / 8 && properties.newest <= oldest_view
        };
        let next_run = self.next_run.load(Ordering::Relaxed);
        let is_due = |listed: &Listed| is_stale(listed) && !listed.table.is_aside(next_run);
        let Some(first) = shape.last.tables.iter().position(is_due) else { return Ok(false) };
        let region = Region { first, high: None, tables: vec![shape.last.tables[first].clone()] };
        let views = self.open_views();
        let source = Source::run(&Run::new(0, region.tables.clone()), Reads::All { runs: 1 });
        let mut merge = Merge::forward(vec![source], &[])?;
        let mut output = self.output(RangeDeletes::default(), compress);
        let limit = Limit { high: None, bytes: u64::MAX };
        rewrite(&mut merge, &RangeDeletes::default(), &views, Level::Last, limit, &mut output)?;
        drop(merge);
        let written = output.finish(None)?;
        let tables = written.listed();
        self.commit(written, &[], |current| {
            let mut last = current.last.tables.to_vec();
            last.splice(first..=first, tables);
            Shape { last: Run::new(current.last.id, last), ..current.clone() }
        })?;
        Ok(true)
    }
}

/// Some runs of a shape as the plan sees them.
fn sizes<'a>(shape: &Shape, runs: impl IntoIterator<Item = &'a Run>) -> Vec<Size> {
    let entry_bytes = shape.last.plain_bytes() / shape.last.sum(|properties| properties.entries).max(1);
    let size = |run: &Run| Size {
        run: run.id,
        bytes: run.plain_bytes(),
        removed_bytes: run.sum(|properties| properties.tombstones) * entry_bytes,
    };
    runs.into_iter().map(size).collect()
}

/// The shape after a step that wrote `tables` with all that the job's runs had below `end`. What was flushed in the meantime
/// stays above.
fn moved(
    current: &Shape,
    job: &Job,
    region: Option<&Region>,
    tables: Vec<Listed>,
    end: Option<&[u8]>,
) -> Shape {
    let mut shape = Shape { runs: Vec::new(), ..current.clone() };
    let mut below = 0;
    let mut made: Vec<Listed> = Vec::new();
    for run in &current.runs {
        if Some(run.id) == job.target {
            made = run.tables.to_vec();
            below = shape.runs.len();
            continue;
        }
        let rest = if job.has(run) { run.from(end) } else { run.clone() };
        if !rest.tables.is_empty() {
            shape.runs.push(rest);
        }
        if job.has(run) {
            below = shape.runs.len();
        }
    }
    match (job.target, region) {
        (Some(target), _) => {
            made.extend(tables);
            if !made.is_empty() {
                shape.runs.insert(below, Run::new(target, made));
            }
        }
        (None, Some(region)) => {
            let (before, behind) = current.last.tables.split_at(region.first);
            let rest = Run::new(0, behind.to_vec()).from(end);
            let last = before.iter().cloned().chain(tables).chain(rest.tables.iter().cloned());
            shape.last = Run::new(current.last.id, last.collect());
        }
        // Nothing was left of the runs.
        (None, None) => {}
    }
    shape
}
