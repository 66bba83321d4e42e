//! Plans run over ranges, until all is done or a bound is reached.
//!
//! ```text
//! record ── by its key ──> waiting ── values of many, in one read ──> filter, distinct, wanted ──> rows of its range
//! ```
//! Records wait across ranges: a thousand ranges of one record keep a disk as busy as one range of a thousand. Where the
//! filter needs no value, limit and sample come before the values are read.
//!
//! ## Invariants
//! - It stops only between two records, when nothing waits. All before `next` is done, and nothing behind it.
//! - It gets on by a record or a range, whatever the bounds, unless it gets no memory.

mod summarize;

use std::collections::{BinaryHeap, HashSet};

use bytes::Bytes;

use crate::prepared::{Kept, Prepared, Sight};
use crate::{Picked, Plan};
use summarize::Summarizer;

pub use summarize::SummaryRecords;

/// Values that are read together: enough to keep a disk busy.
const WAITING_MAX: usize = 256;
const WAITING_BYTES_MAX: usize = 2 << 20;
/// What a row takes in memory beside its bytes.
const ROW_BYTES: usize = 256;

/// Where the records come from, and what the evaluation may take.
pub trait Records {
    /// Where a value is.
    type Place;
    type Error;

    /// Begins the range of the ask with this number.
    fn seek(&mut self, nth: usize) -> Result<(), Self::Error>;
    fn next(&mut self) -> Result<Option<Record<Self::Place>>, Self::Error>;
    /// One for each.
    fn values(&mut self, records: &[&Record<Self::Place>]) -> Result<Vec<Bytes>, Self::Error>;
    /// False: so many bytes in all must not be held.
    fn may_hold(&mut self, bytes: usize) -> bool;
    fn is_late(&self) -> bool;
}

pub struct Record<P> {
    pub key: Bytes,
    /// Where its sort key begins. None: the key is malformed.
    pub sort_at: Option<usize>,
    pub version: u64,
    pub value_len: usize,
    /// False: it is only counted as examined.
    pub is_live: bool,
    pub place: P,
}

/// What is asked of one range.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ask {
    /// Its place among the plans, which the caller has checked.
    pub plan: usize,
    pub limit: Option<u32>,
    /// The caller has a whole sample already, with draws up to this: only lower ones are of use.
    pub draw_below: Option<u64>,
}

/// What an evaluation has spent, or may.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spent {
    pub rows: usize,
    /// Of these rows. The last one may go beyond its bound.
    pub bytes: usize,
    /// Records.
    pub examined: usize,
    /// Of their keys, and of the values that were read.
    pub examined_bytes: usize,
}

pub type Bounds = Spent;

/// What has come of one range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// In key order.
    pub rows: Vec<Picked>,
    /// Where it goes on. None: it is done.
    pub next: Option<Bytes>,
    /// So much of the limit is used up, also by rows that were left out as not distinct. Of a sample, none is.
    pub passed: u32,
    pub misfits: u32,
    pub first_misfit: Option<Bytes>,
}

/// One request: its bounds, and which rows are distinct, hold over all its runs.
pub struct Evaluation<'a> {
    plans: Vec<Prepared<'a>>,
    bounds: Bounds,
    spent: Spent,
    seen: HashSet<Bytes>,
    has_got_on: bool,
    has_stopped: bool,
    /// Set if the rows are reduced to a summary instead of being returned.
    summarizer: Option<Summarizer<'a>>,
}

impl<'a> Evaluation<'a> {
    pub fn new(plans: &'a [Plan], bounds: Bounds) -> Self {
        let (plans, spent) = (plans.iter().map(Prepared::new).collect(), Spent::default());
        Evaluation {
            plans,
            bounds,
            spent,
            seen: HashSet::new(),
            has_got_on: false,
            has_stopped: false,
            summarizer: None,
        }
    }

    /// The outcomes of the first of these ranges; the others were not begun. After an error rows may be missing from later
    /// runs, as twins of some that were never given.
    pub fn run<R: Records>(
        &mut self,
        records: &mut R,
        asks: impl IntoIterator<Item = Ask>,
    ) -> Result<Vec<Outcome>, R::Error> {
        let mut run = Run { all: self, records, ranges: Vec::new(), waiting: Vec::new(), waiting_bytes: 0 };
        for ask in asks {
            if !run.may_go_on(0)? {
                break;
            }
            run.range(ask)?;
        }
        run.settle()?;
        Ok(run.ranges.into_iter().map(|range| range.outcome).collect())
    }

    pub fn spent(&self) -> Spent {
        self.spent
    }

    /// True once a bound is reached: further runs give nothing.
    pub fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    pub fn has_got_on(&self) -> bool {
        self.has_got_on
    }
}

struct Run<'r, 'a, R: Records> {
    all: &'r mut Evaluation<'a>,
    records: &'r mut R,
    ranges: Vec<Range>,
    waiting: Vec<Waiting<R::Place>>,
    waiting_bytes: usize,
}

struct Range {
    ask: Ask,
    /// The lowest so far; none: it is no sample.
    draws: Option<BinaryHeap<u64>>,
    /// Its rows that wait, and all that ever did.
    waiting: u32,
    waited: u32,
    outcome: Outcome,
}

struct Waiting<P> {
    range: usize,
    record: Record<P>,
    sort_at: usize,
    /// In a summary, it is the sibling.
    is_head: bool,
    needs_value: bool,
    draw: u64,
}

impl<R: Records> Run<'_, '_, R> {
    fn range(&mut self, ask: Ask) -> Result<(), R::Error> {
        let (nth, plan) = (self.ranges.len(), &self.all.plans[ask.plan]);
        let is_sample = plan.plan.sample.is_some() && ask.limit.is_some_and(|limit| limit > 0);
        let (filters_values, needs_values) = (plan.filters_values, plan.needs_values());
        let draws = is_sample.then(BinaryHeap::new);
        self.ranges.push(Range { ask, draws, waiting: 0, waited: 0, outcome: Outcome::default() });
        self.records.seek(nth)?;
        while let Some(record) = self.records.next()? {
            if !self.may_go_on(record.key.len() + if needs_values { record.value_len } else { 0 })? {
                let range = &mut self.ranges[nth];
                range.outcome.next = (!range.is_full()).then_some(record.key);
                return Ok(());
            }
            let is_head = self.look(nth, record);
            if filters_values && self.ranges[nth].may_be_full() {
                self.settle()?;
            }
            let range = &self.ranges[nth];
            if range.is_full() || (ask.limit == Some(0) && !is_head) {
                break;
            }
        }
        self.all.has_got_on = true;
        Ok(())
    }

    /// Whether there is room for a record of so many bytes. If not, nothing waits any more.
    fn may_go_on(&mut self, bytes: usize) -> Result<bool, R::Error> {
        self.is_within_bounds(bytes, true)
    }

    fn is_within_bounds(&mut self, bytes: usize, reads_clock: bool) -> Result<bool, R::Error> {
        let (spent, bounds) = (self.all.spent, self.all.bounds);
        if self.waiting.len() >= WAITING_MAX.min(bounds.rows.saturating_sub(spent.rows))
            || self.waiting_bytes >= WAITING_BYTES_MAX.min(bounds.bytes.saturating_sub(spent.bytes))
        {
            self.settle()?;
        }
        let spent = self.all.spent;
        let is_spent = spent.rows >= bounds.rows
            || spent.bytes >= bounds.bytes
            || spent.examined >= bounds.examined
            || spent.examined_bytes >= bounds.examined_bytes;
        let summary_bytes = self.all.summarizer.as_ref().map_or(0, Summarizer::held_bytes);
        let held = spent.bytes
            + (spent.rows + self.waiting.len()) * ROW_BYTES
            + self.waiting_bytes
            + summary_bytes
            + bytes;
        self.all.has_stopped = self.all.has_stopped
            || (self.all.has_got_on && (is_spent || (reads_clock && self.records.is_late())))
            || !self.records.may_hold(held);
        if self.all.has_stopped {
            self.settle()?;
        }
        Ok(!self.all.has_stopped)
    }

    /// Lets a record wait, unless its key says that it is not wanted. True: it is a head.
    fn look(&mut self, nth: usize, record: Record<R::Place>) -> bool {
        let (all, range) = (&mut *self.all, &mut self.ranges[nth]);
        all.has_got_on = true;
        all.spent.examined += 1;
        all.spent.examined_bytes += record.key.len();
        if !record.is_live {
            return false;
        }
        let plan = &all.plans[range.ask.plan];
        let seen = record.sort_at.and_then(|at| Some((at, plan.sight(record.key.get(at..)?).ok()?)));
        let Some((sort_at, sight)) = seen else {
            range.misfit(record.key, &mut all.spent);
            return false;
        };
        let is_head = sight == Sight::Head;
        let draw = if range.draws.is_some() && !is_head { plan.draw(&record.key) } else { 0 };
        let waits = match sight {
            Sight::Unwanted => false,
            Sight::Head => true,
            Sight::Row if plan.filters_values => range.has_room(draw),
            Sight::Row => range.admit(draw),
        };
        if waits {
            range.waiting += 1;
            range.waited += 1;
            // Also a value that is not read: it may lie in the index, and wait with its record.
            self.waiting_bytes += ROW_BYTES + record.key.len() + record.value_len;
            let needs_value = is_head || plan.needs_values();
            self.waiting.push(Waiting { range: nth, record, sort_at, is_head, needs_value, draw });
        }
        is_head
    }

    /// Makes rows of all that waits.
    fn settle(&mut self) -> Result<(), R::Error> {
        let Some(first) = self.waiting.first().map(|one| one.range) else { return Ok(()) };
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|one| self.ranges[one.range].is_drawn(one.draw));
        let wanted: Vec<_> = waiting.iter().filter(|one| one.needs_value).map(|one| &one.record).collect();
        let values = if wanted.is_empty() { Vec::new() } else { self.records.values(&wanted)? };
        let mut values = values.into_iter();
        for one in waiting.drain(..) {
            let value = if one.needs_value { values.next().expect("a value for each") } else { Bytes::new() };
            self.all.spent.examined_bytes += value.len();
            if self.all.summarizer.is_some() { self.fold(&one, &value) } else { self.pick(one, value) }
        }
        (self.waiting, self.waiting_bytes) = (waiting, 0);
        self.ranges[first..].iter_mut().for_each(|range| range.settle(&mut self.all.spent));
        Ok(())
    }

    fn pick(&mut self, one: Waiting<R::Place>, value: Bytes) {
        let (all, range) = (&mut *self.all, &mut self.ranges[one.range]);
        let (plan, Record { mut key, version, .. }) = (&all.plans[range.ask.plan], one.record);
        // It was read ahead.
        if plan.filters_values && range.is_full() {
            return;
        }
        let kept = match one.is_head {
            true => Ok(Some(Kept { value, identity: Bytes::new() })),
            false => plan.keep(&key[one.sort_at..], value),
        };
        let Kept { value, identity } = match kept {
            Ok(Some(kept)) => kept,
            Ok(None) => return,
            Err(_) => return range.misfit(key, &mut all.spent),
        };
        if plan.filters_values && !one.is_head && !range.admit(one.draw) {
            return;
        }
        // A row of a sample may yet give way to one of another request: only the caller knows which stay.
        if range.draws.is_none() && !identity.is_empty() && !all.seen.insert(identity.clone()) {
            return;
        }
        let sort = key.split_off(one.sort_at);
        let row = Picked { hash_part: key, sort, value, identity, version, draw: one.draw };
        all.spent.rows += 1;
        all.spent.bytes += row.bytes();
        range.outcome.rows.push(row);
    }
}

impl Range {
    /// It has had rows, and takes no more.
    fn is_full(&self) -> bool {
        self.outcome.passed > 0 && Some(self.outcome.passed) == self.ask.limit
    }

    /// The rows that wait could fill it. The more have failed its filter, the more are read ahead.
    fn may_be_full(&self) -> bool {
        let Some(limit) = self.ask.limit.filter(|_| self.draws.is_none()) else { return false };
        let failed = (self.waited - self.waiting).saturating_sub(self.outcome.passed);
        self.waiting >= (limit - self.outcome.passed).max(failed)
    }

    /// The highest draw of a sample that is whole.
    fn last_draw(&self) -> Option<u64> {
        let draws = self.draws.as_ref().filter(|draws| Some(draws.len() as u32) == self.ask.limit)?;
        draws.peek().copied()
    }

    fn is_drawn(&self, draw: u64) -> bool {
        self.last_draw().is_none_or(|last| draw <= last)
    }

    fn has_room(&self, draw: u64) -> bool {
        match self.draws {
            Some(_) => self.last_draw().or(self.ask.draw_below).is_none_or(|last| draw < last),
            None => self.ask.limit.is_none_or(|limit| self.outcome.passed < limit),
        }
    }

    /// Counts a row that has passed the filter, if there is room for it.
    fn admit(&mut self, draw: u64) -> bool {
        let (has_room, is_whole) = (self.has_room(draw), self.last_draw().is_some());
        match &mut self.draws {
            Some(draws) if has_room => {
                if is_whole {
                    draws.pop();
                }
                draws.push(draw);
            }
            _ => self.outcome.passed += u32::from(has_room),
        }
        has_room
    }

    /// Lets go of the rows that others have pushed out of its sample.
    fn settle(&mut self, spent: &mut Spent) {
        self.waiting = 0;
        let Some(last) = self.last_draw() else { return };
        for row in self.outcome.rows.extract_if(.., |row| row.draw > last) {
            spent.rows -= 1;
            spent.bytes -= row.bytes();
        }
    }

    fn misfit(&mut self, key: Bytes, spent: &mut Spent) {
        self.outcome.misfits += 1;
        if self.outcome.first_misfit.is_none() {
            spent.bytes += key.len();
            self.outcome.first_misfit = Some(key);
        }
    }
}
