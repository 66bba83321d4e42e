//! Rewrites a table that was written without compression, if a sample of it shrinks enough.
//!
//! Flushes never compress, and a table that receives no more writes is never merged. The copy has the same entries and range
//! deletes as the table, and takes its place in the same run.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::error::Result;
use crate::output::Output;
use crate::shape::{Listed, Run, Shape};
use crate::state::Core;
use crate::table::{Compress, Feed, Table, TableCursor};

/// A table of fewer blocks is not worth a change of the list of tables.
const BLOCKS_MIN: u64 = 8;

impl Core {
    /// What a new table compresses, if compression is enabled.
    pub(crate) fn if_enabled(&self, compress: Compress) -> Compress {
        if self.compresses.load(Ordering::Relaxed) { compress } else { Compress::Nothing }
    }

    /// The tables with an id below `below` that have yet to be examined, the oldest run first.
    pub(crate) fn uncompressed(&self, below: u64) -> Vec<Arc<Table>> {
        if !self.compresses.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let (shape, next_run) =
            (Arc::clone(&self.current.load().shape), self.next_run.load(Ordering::Relaxed));
        let bytes_min = BLOCKS_MIN * self.options.block_bytes as u64;
        let is_due = |table: &&Arc<Table>| {
            table.id < below && table.len >= bytes_min && table.may_compress() && !table.is_aside(next_run)
        };
        let tables = shape.all().rev().flat_map(|run| run.tables.iter());
        tables.map(|listed| &listed.table).filter(is_due).cloned().collect()
    }

    /// Examines one of these tables, and rewrites it if that pays. False: none is left. The caller holds `compacting`.
    pub(crate) fn compress_next(&self, below: u64) -> Result<bool> {
        self.check()?;
        let Some(table) = self.uncompressed(below).into_iter().next() else { return Ok(false) };
        self.unless_corrupt(self.compress_table(&table))?;
        table.set_examined();
        drop(table);
        self.sweep();
        Ok(true)
    }

    fn compress_table(&self, table: &Arc<Table>) -> Result<()> {
        if !table.sample_compresses()? {
            return Ok(());
        }
        let deletes = table.properties.deletes.clone();
        let options = crate::IndexOptions { table_bytes: u64::MAX, ..self.options };
        let mut output = Output::new(&self.home, &self.next_table, options, deletes, Compress::Everything);
        let mut cursor = TableCursor::new(Arc::clone(table), Feed::ahead(1));
        let mut has_entry = cursor.seek(&[])?;
        while has_entry {
            let entry = cursor.entry();
            output.add(entry.key(), entry.number(), entry.value())?;
            has_entry = cursor.next()?;
        }
        let written = output.finish(None)?;
        let Some(copy) = written.listed().pop() else { return Ok(()) };
        let replace = |listed: &Listed| match listed.table.id == table.id {
            true => Listed { cut: listed.cut.clone(), ..copy.clone() },
            false => listed.clone(),
        };
        let replace_in = |run: &Run| Run::new(run.id, run.tables.iter().map(replace).collect());
        self.commit(written, &[], |current| Shape {
            runs: current.runs.iter().map(replace_in).collect(),
            last: replace_in(&current.last),
            flushed: current.flushed,
        })
    }
}
