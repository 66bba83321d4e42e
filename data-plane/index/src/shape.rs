//! Which tables there are: sorted runs, the newest first, and the last level below them.
//!
//! ```text
//!   run     [----------][----------]                    a flush, or what some were merged into
//!   run     ~~~~~~[----][----------]                    being merged: what lies before the cut is below already
//!   last    [--------][---------][--------][--------]   one run of all the oldest data
//! ```
//! ## Invariants
//! - The tables of a run do not overlap.
//! - For each key, what an upper run has is newer than what a lower one has.
//! - What a table has below its cut counts for nothing, range deletes included.

use std::ops::Range;
use std::sync::Arc;

use crate::block::Version;
use crate::deletes::{Key, Piece, RangeDeletes};
use crate::error::Result;
use crate::table::{Properties, Table};

/// A table of a run.
#[derive(Clone)]
pub(crate) struct Listed {
    pub(crate) table: Arc<Table>,
    /// What is below counts for nothing: a compaction has moved it.
    pub(crate) cut: Option<Key>,
}

impl Listed {
    pub(crate) fn new(table: Arc<Table>) -> Listed {
        Listed { table, cut: None }
    }

    /// Nothing that counts is below.
    pub(crate) fn low(&self) -> &[u8] {
        match &self.cut {
            Some(cut) if **cut > *self.table.properties.low => cut,
            _ => &self.table.properties.low,
        }
    }

    /// Nothing that counts is above.
    pub(crate) fn high(&self) -> &[u8] {
        &self.table.properties.high
    }

    pub(crate) fn deletes(&self) -> &RangeDeletes {
        &self.table.properties.deletes
    }

    /// Without what is below `key`; none if nothing is left.
    fn from(&self, key: &[u8]) -> Option<Listed> {
        let cut = if self.low() < key { Some(key.into()) } else { self.cut.clone() };
        (self.high() >= key).then(|| Listed { table: Arc::clone(&self.table), cut })
    }
}

/// Tables in order.
#[derive(Clone, Default)]
pub(crate) struct Run {
    /// Never used again in this index.
    pub(crate) id: u64,
    pub(crate) tables: Arc<Vec<Listed>>,
    has_deletes: bool,
}

impl Run {
    pub(crate) fn new(id: u64, tables: Vec<Listed>) -> Run {
        let has_deletes = tables.iter().any(|listed| !listed.deletes().is_empty());
        Run { id, tables: Arc::new(tables), has_deletes }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.tables.iter().map(|listed| listed.table.len).sum()
    }

    /// The bytes that its tables would have without compression.
    pub(crate) fn plain_bytes(&self) -> u64 {
        self.tables.iter().map(|listed| listed.table.plain_len()).sum()
    }

    /// The sum of a property of its tables.
    pub(crate) fn sum(&self, property: impl Fn(&Properties) -> u64) -> u64 {
        self.tables.iter().map(|listed| property(&listed.table.properties)).sum()
    }

    /// The table that may have a key.
    fn table_of(&self, key: &[u8]) -> Option<&Listed> {
        let next = self.tables.partition_point(|listed| listed.low() <= key);
        next.checked_sub(1).map(|nth| &self.tables[nth]).filter(|listed| listed.high() >= key)
    }

    /// The newest version of a key that a reader at `number` sees, and when the key was deleted with its range (0: never).
    pub(crate) fn get<T>(
        &self,
        key: &[u8],
        hash: u64,
        number: u64,
        read: impl Fn(&[u8]) -> T,
    ) -> Result<(Option<Version<T>>, u64)> {
        let Some(listed) = self.table_of(key) else { return Ok((None, 0)) };
        Ok((listed.table.get(key, hash, number, read)?, listed.deletes().newest(key, number)))
    }

    /// Without what is below `key`; without a key nothing is left.
    pub(crate) fn from(&self, key: Option<&[u8]>) -> Run {
        let rest = key.map(|key| self.tables.iter().filter_map(|listed| listed.from(key)).collect());
        Run::new(self.id, rest.unwrap_or_default())
    }

    /// Without what `deletes` hide from everybody at its beginning: a merge reads the first entry, and that may be damaged.
    pub(crate) fn behind_deleted(&self, deletes: &RangeDeletes, oldest_view: u64) -> Run {
        let newest = self.tables.iter().map(|listed| listed.table.properties.newest).max();
        let mut low = self.tables.first().map(Listed::low);
        while let Some((number, end)) = low.and_then(|low| deletes.newest_until(low, oldest_view))
            && newest < Some(number)
        {
            low = Some(end);
        }
        self.from(low)
    }

    /// The tables that may have something from `low` on and below `high`.
    pub(crate) fn tables_within(&self, low: &[u8], high: Option<&[u8]>) -> Range<usize> {
        let first = self.tables.partition_point(|listed| listed.high() < low);
        let behind = self.tables.partition_point(|listed| high.is_none_or(|high| listed.low() < high));
        first..behind.max(first)
    }

    /// True when compactions leave it alone, since a table of it is damaged.
    pub(crate) fn is_aside(&self, next_run: u64) -> bool {
        self.tables.iter().any(|listed| listed.table.is_aside(next_run))
    }

    /// The range deletes that count, from `low` on and below `high`.
    pub(crate) fn deletes(&self, low: &[u8], high: Option<&[u8]>) -> Vec<Piece> {
        let tables = if self.has_deletes { &self.tables[..] } else { &[] };
        tables.iter().flat_map(|listed| listed.deletes().within(low.max(listed.low()), high)).collect()
    }

    /// True when range deletes that are `wanted` cover all from `low` to `high`.
    fn covers(&self, low: &[u8], high: &[u8], wanted: impl Fn(u64) -> bool) -> bool {
        self.has_deletes && self.table_of(low).is_some_and(|listed| listed.deletes().cover(low, high, wanted))
    }
}

/// All tables of an index.
#[derive(Clone, Default)]
pub(crate) struct Shape {
    /// The newest first.
    pub(crate) runs: Vec<Run>,
    pub(crate) last: Run,
    /// The highest number that a flush has made durable.
    pub(crate) flushed: u64,
}

impl Shape {
    /// All runs, the newest first.
    pub(crate) fn all(&self) -> impl DoubleEndedIterator<Item = &Run> + Clone {
        self.runs.iter().chain([&self.last])
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Listed> {
        self.all().flat_map(|run| run.tables.iter())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.all().map(Run::bytes).sum()
    }

    /// Without the tables that newer range deletes cover as a whole, or none if there is no such table. What is older than
    /// `oldest_view` nobody sees any more.
    ///
    /// Costs nothing where no table has range deletes, else a search for each table in each newer run: 2,000 searches at
    /// 100 million keys.
    pub(crate) fn without_covered(&self, oldest_view: u64) -> Option<Shape> {
        if self.runs.iter().all(|run| !run.has_deletes) {
            return None;
        }
        let mut found = false;
        let mut runs: Vec<Run> = Vec::new();
        for (nth, run) in self.all().enumerate() {
            let is_covered = |listed: &&Listed| {
                let wanted = |number| number > listed.table.properties.newest && number <= oldest_view;
                self.runs[..nth].iter().any(|newer| newer.covers(listed.low(), listed.high(), wanted))
            };
            if run.tables.iter().any(|listed| is_covered(&listed)) {
                found = true;
                let kept = run.tables.iter().filter(|listed| !is_covered(listed)).cloned();
                runs.push(Run::new(run.id, kept.collect()));
            } else {
                runs.push(run.clone());
            }
        }
        let last = runs.pop().unwrap_or_default();
        runs.retain(|run| !run.tables.is_empty());
        found.then_some(Shape { runs, last, flushed: self.flushed })
    }
}
