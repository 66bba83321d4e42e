//! Sorted sources as one: the memtables and runs that a scan or a compaction goes through.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Result;
use crate::memtable::{Memtable, MemtableCursor};
use crate::shape::Run;
use crate::table::{Feed, TableCursor};

/// Which way a merge goes. It never turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// Keys up, numbers down.
    Forward,
    /// Keys down, numbers up.
    Backward,
}

/// What is merged.
pub(crate) enum Source {
    Memtable(MemtableCursor),
    Run(RunCursor),
}

impl Source {
    /// For readers with these numbers, which ascend.
    pub(crate) fn memtable(table: &Arc<Memtable>, readers: Vec<u64>) -> Source {
        Source::Memtable(MemtableCursor::new(Arc::clone(table), readers))
    }

    pub(crate) fn run(run: &Run, reads: Reads) -> Source {
        Source::run_within(run, reads, &[], None)
    }

    /// Looks into no table that has nothing from `low` on and below `high`: one that is damaged costs nobody else.
    pub(crate) fn run_within(run: &Run, reads: Reads, low: &[u8], high: Option<&[u8]>) -> Source {
        Source::Run(RunCursor {
            run: run.clone(),
            reads,
            tables: run.tables_within(low, high),
            at: 0,
            cursor: None,
        })
    }

    /// Goes on to the first entry at or above `key`, if all that is skipped is older than `number`.
    fn skip(&mut self, key: &[u8], number: u64) -> Option<Result<bool>> {
        match self {
            Source::Run(cursor) if cursor.newest() < number => Some(cursor.skip(key)),
            _ => None,
        }
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => Ok(cursor.seek(key)),
            Source::Run(cursor) => cursor.seek(key),
        }
    }

    fn seek_below(&mut self, key: Option<&[u8]>) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => Ok(cursor.seek_below(key)),
            Source::Run(cursor) => cursor.seek_below(key),
        }
    }

    fn step(&mut self, direction: Direction) -> Result<bool> {
        match (self, direction) {
            (Source::Memtable(cursor), Direction::Forward) => Ok(cursor.next()),
            (Source::Memtable(cursor), Direction::Backward) => Ok(cursor.prev()),
            (Source::Run(cursor), Direction::Forward) => cursor.next(),
            (Source::Run(cursor), Direction::Backward) => cursor.prev(),
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Source::Memtable(cursor) => cursor.key(),
            Source::Run(cursor) => cursor.table().entry().key(),
        }
    }

    pub(crate) fn number(&self) -> u64 {
        match self {
            Source::Memtable(cursor) => cursor.number(),
            Source::Run(cursor) => cursor.table().entry().number(),
        }
    }

    /// None: a tombstone.
    pub(crate) fn value(&self) -> Option<&[u8]> {
        match self {
            Source::Memtable(cursor) => cursor.value(),
            Source::Run(cursor) => cursor.table().entry().value(),
        }
    }

    pub(crate) fn owned_value(&self) -> Option<Bytes> {
        match self {
            Source::Memtable(cursor) => cursor.owned_value(),
            Source::Run(cursor) => cursor.table().entry().owned_value(),
        }
    }
}

/// For whom a run is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reads {
    /// For a user: through the cache.
    Some,
    /// For a compaction of so many runs: past the cache, much at once.
    All { runs: usize },
}

/// Walks over the tables of a run, one after the other.
pub(crate) struct RunCursor {
    run: Run,
    reads: Reads,
    /// The tables that it looks into.
    tables: Range<usize>,
    at: usize,
    cursor: Option<TableCursor>,
}

impl RunCursor {
    fn open(&mut self, at: usize) -> &mut TableCursor {
        let feed = match self.reads {
            Reads::Some => Feed::Cached,
            Reads::All { runs } => Feed::ahead(runs),
        };
        self.at = at;
        self.cursor.insert(TableCursor::new(Arc::clone(&self.run.tables[at].table), feed))
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        let first = self.run.tables.partition_point(|listed| listed.high() < key);
        self.seek_from(first.max(self.tables.start), key)
    }

    fn seek_from(&mut self, first: usize, key: &[u8]) -> Result<bool> {
        let run = self.run.clone();
        for (at, listed) in run.tables.iter().enumerate().take(self.tables.end).skip(first) {
            if self.open(at).seek(key.max(listed.low()))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The highest number in the table that it is in.
    fn newest(&self) -> u64 {
        self.run.tables[self.at].table.properties.newest
    }

    /// To the first entry at or above `key` in this table, or to the next table. Reads nothing of what lies between.
    fn skip(&mut self, key: &[u8]) -> Result<bool> {
        let is_behind = self.run.tables[self.at].high() < key;
        let Some(cursor) = self.cursor.as_mut().filter(|_| !is_behind) else {
            return self.seek_from(self.at + 1, &[]);
        };
        if cursor.seek(key)? { Ok(true) } else { self.seek_from(self.at + 1, &[]) }
    }

    fn seek_below(&mut self, key: Option<&[u8]>) -> Result<bool> {
        let behind = self.run.tables.partition_point(|listed| key.is_none_or(|key| listed.low() < key));
        for at in (self.tables.start..behind.min(self.tables.end)).rev() {
            if self.open(at).seek_below(key)? && self.is_above_cut() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_above_cut(&self) -> bool {
        self.run.tables[self.at].cut.as_ref().is_none_or(|cut| *self.table().entry().key() >= **cut)
    }

    fn next(&mut self) -> Result<bool> {
        let Some(cursor) = &mut self.cursor else { return Ok(false) };
        if cursor.next()? { Ok(true) } else { self.seek_from(self.at + 1, &[]) }
    }

    fn prev(&mut self) -> Result<bool> {
        let Some(cursor) = &mut self.cursor else { return Ok(false) };
        if cursor.prev()? && self.is_above_cut() {
            return Ok(true);
        }
        for at in (self.tables.start..self.at).rev() {
            if self.open(at).seek_below(None)? && self.is_above_cut() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn table(&self) -> &TableCursor {
        self.cursor.as_ref().expect("a cursor on an entry has a table")
    }
}

/// Gives the entries of all sources in order.
pub(crate) struct Merge {
    direction: Direction,
    sources: Vec<Source>,
    /// The sources that have more, by their entries; the next one last. Stays nearly sorted, since neighbours often come
    /// from one source.
    order: Vec<usize>,
}

impl Merge {
    /// From the first key at or above `low`.
    pub(crate) fn forward(sources: Vec<Source>, low: &[u8]) -> Result<Merge> {
        Merge::new(sources, Direction::Forward, |source| source.seek(low))
    }

    /// From the last key below `high` down; without one from the last of all.
    pub(crate) fn backward(sources: Vec<Source>, high: Option<&[u8]>) -> Result<Merge> {
        Merge::new(sources, Direction::Backward, |source| source.seek_below(high))
    }

    fn new(
        mut sources: Vec<Source>,
        direction: Direction,
        seek: impl Fn(&mut Source) -> Result<bool>,
    ) -> Result<Merge> {
        let mut order = Vec::with_capacity(sources.len());
        for (nth, source) in sources.iter_mut().enumerate() {
            if seek(source)? {
                order.push(nth);
            }
        }
        let mut merge = Merge { direction, sources, order: Vec::new() };
        order.sort_by(|a, b| merge.compare(*b, *a));
        merge.order = order;
        Ok(merge)
    }

    /// Which of two sources comes first.
    fn compare(&self, a: usize, b: usize) -> Ordering {
        let (x, y) = (&self.sources[a], &self.sources[b]);
        let forward = x.key().cmp(y.key()).then_with(|| y.number().cmp(&x.number())).then_with(|| a.cmp(&b));
        match self.direction {
            Direction::Forward => forward,
            Direction::Backward => forward.reverse(),
        }
    }

    /// The source with the next entry.
    pub(crate) fn top(&self) -> Option<&Source> {
        self.order.last().map(|nth| &self.sources[*nth])
    }

    pub(crate) fn advance(&mut self) -> Result<()> {
        let Some(top) = self.order.pop() else { return Ok(()) };
        if self.sources[top].step(self.direction)? {
            self.queue(top);
        }
        Ok(())
    }

    /// Skips what the next source has below `key`, if that is all older than `number`. False: it is not, and nothing moved. Of a
    /// forward merge.
    pub(crate) fn skip(&mut self, key: &[u8], number: u64) -> Result<bool> {
        let Some(top) = self.order.last().copied() else { return Ok(false) };
        let Some(skipped) = self.sources[top].skip(key, number) else { return Ok(false) };
        self.order.pop();
        if skipped? {
            self.queue(top);
        }
        Ok(true)
    }

    fn queue(&mut self, source: usize) {
        let mut place = self.order.len();
        while place > 0 && self.compare(self.order[place - 1], source).is_lt() {
            place -= 1;
        }
        self.order.insert(place, source);
    }

    /// Takes another source into a forward merge, with all that it has.
    pub(crate) fn join(&mut self, mut source: Source) -> Result<()> {
        let has_some = source.seek(&[])?;
        self.sources.push(source);
        if has_some {
            self.queue(self.sources.len() - 1);
        }
        Ok(())
    }
}
