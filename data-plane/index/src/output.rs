//! The tables that a flush or a compaction writes. They are deleted again if it does not come to its end.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::deletes::RangeDeletes;
use crate::error::Result;
use crate::options::IndexOptions;
use crate::shape::Listed;
use crate::shared::Home;
use crate::table::{Compress, Table, TableWriter};

/// Tables in the making: sorted, and none much larger than the options say.
pub(crate) struct Output<'a> {
    home: &'a Arc<Home>,
    next_table: &'a AtomicU64,
    options: IndexOptions,
    compress: Compress,
    may_prefetch: bool,
    /// Range deletes that the tables are to have, each its part.
    deletes: RangeDeletes,
    /// From where on the table in the making has range deletes.
    low: Vec<u8>,
    writer: Option<TableWriter>,
    tables: Vec<Arc<Table>>,
    /// Files to delete when this is dropped.
    created: Vec<u64>,
}

impl<'a> Output<'a> {
    pub(crate) fn new(
        home: &'a Arc<Home>,
        next_table: &'a AtomicU64,
        options: IndexOptions,
        deletes: RangeDeletes,
        compress: Compress,
    ) -> Output<'a> {
        let (tables, created) = (Vec::new(), Vec::new());
        Output {
            home,
            next_table,
            options,
            compress,
            may_prefetch: true,
            deletes,
            low: Vec::new(),
            writer: None,
            tables,
            created,
        }
    }

    /// For tables that live long, however small they are. Their keys are not hot.
    pub(crate) fn without_prefetch(mut self) -> Output<'a> {
        self.may_prefetch = false;
        self
    }

    /// The key that was added last.
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        self.writer.as_ref()?.last_key()
    }

    /// Bytes so far, before compression.
    pub(crate) fn bytes(&self) -> u64 {
        let done: u64 = self.tables.iter().map(|table| table.plain_len()).sum();
        done + self.writer.as_ref().map_or(0, TableWriter::bytes)
    }

    /// Adds what follows in order.
    pub(crate) fn add(&mut self, key: &[u8], number: u64, value: Option<&[u8]>) -> Result<()> {
        let full = self.writer.as_ref().filter(|writer| writer.bytes() >= self.options.table_bytes);
        // All versions of a key are in one table.
        if full.is_some_and(|writer| writer.last_key() != Some(key)) {
            self.end_table(Some(key))?;
        }
        // A writer is large, and `writer()` moves it.
        match &mut self.writer {
            Some(writer) => writer.add(key, number, value),
            None => self.writer()?.add(key, number, value),
        }
    }

    fn writer(&mut self) -> Result<&mut TableWriter> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let id = self.next_table.fetch_add(1, Ordering::Relaxed);
                self.created.push(id);
                let writer = TableWriter::create(self.home, id, self.options.block_bytes, self.compress)?;
                if self.may_prefetch { writer } else { writer.without_prefetch() }
            }
        };
        Ok(self.writer.insert(writer))
    }

    fn end_table(&mut self, next: Option<&[u8]>) -> Result<()> {
        let deletes = RangeDeletes::of(self.deletes.within(&self.low, next));
        if !deletes.is_empty() {
            self.writer()?;
        }
        if let Some(writer) = self.writer.take() {
            self.tables.push(Arc::new(writer.finish(deletes)?));
        }
        self.low = next.unwrap_or_default().to_vec();
        Ok(())
    }

    /// Ends the last table, with the range deletes below `end`. The files are durable with their directory.
    pub(crate) fn finish(mut self, end: Option<&[u8]>) -> Result<Written<'a>> {
        self.end_table(end)?;
        Ok(Written(self))
    }
}

/// Tables that are complete, and that no list names yet.
pub(crate) struct Written<'a>(Output<'a>);

impl Written<'_> {
    pub(crate) fn listed(&self) -> Vec<Listed> {
        self.0.tables.iter().map(|table| Listed::new(Arc::clone(table))).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.tables.is_empty()
    }

    /// Takes over other tables, which are then kept or deleted together with these.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.0.tables.append(&mut other.0.tables);
        self.0.created.append(&mut other.0.created);
    }

    /// They stay: the list on the disk names them, or may.
    pub(crate) fn keep(mut self) {
        self.0.created.clear();
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        self.writer = None;
        self.created.iter().for_each(|id| self.home.delete_table(*id));
    }
}
