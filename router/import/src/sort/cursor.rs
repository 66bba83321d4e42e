//! Reads several runs as one sequence. Any number of cursors can read the same runs at once.

use super::run::{Run, RunReader};
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::io;
use std::sync::Arc;
use undb_sdk::BulkRecord;

/// The result of a sort. It is cheap to clone.
#[derive(Clone)]
pub struct Sorted {
    /// The oldest comes first.
    runs: Arc<[Arc<Run>]>,
    shard_starts: Arc<[Bytes]>,
}

impl Sorted {
    pub(super) fn new(runs: Arc<[Arc<Run>]>, shard_starts: Arc<[Bytes]>) -> Self {
        Self { runs, shard_starts }
    }

    /// Returns a cursor at the first record whose key is not less than `key`.
    pub fn cursor(&self, key: &[u8]) -> io::Result<Cursor> {
        let (shard, mut readers, mut heads) = (self.shard_of(key), Vec::new(), BinaryHeap::new());
        for (index, run) in self.runs.iter().enumerate() {
            let mut reader = RunReader::new(run.clone(), shard, key)?;
            heads.extend(reader.key()?.map(|key| (Reverse(key), index)));
            readers.push(reader);
        }
        Ok(Cursor { sorted: self.clone(), readers, heads })
    }

    /// Returns the first keys of the shards that the table had when the sort began.
    pub fn shard_starts(&self) -> &[Bytes] {
        &self.shard_starts
    }

    /// Returns the index of the last of these keys that is not greater than `key`.
    pub fn shard_of(&self, key: &[u8]) -> Option<usize> {
        self.shard_starts.partition_point(|start| &start[..] <= key).checked_sub(1)
    }

    #[cfg(test)]
    pub(super) fn run_count(&self) -> usize {
        self.runs.len()
    }
}

/// Yields records in key order, each key once. After an error it must be moved with [`Cursor::go_to`] or dropped.
pub struct Cursor {
    sorted: Sorted,
    readers: Vec<RunReader>,
    /// The current key of each reader. The smallest key is on top, and for equal keys the newest run.
    heads: BinaryHeap<(Reverse<Bytes>, usize)>,
}

impl Cursor {
    /// Returns the key of the next record, and the size of its key and value.
    pub fn peek(&self) -> Option<(&Bytes, usize)> {
        self.heads.peek().map(|(Reverse(key), index)| (key, self.readers[*index].record_bytes()))
    }

    pub fn read(&mut self) -> io::Result<Option<BulkRecord>> {
        let mut newest: Option<BulkRecord> = None;
        while let Some(mut top) = self.heads.peek_mut() {
            let reader = &mut self.readers[top.1];
            match &newest {
                None => newest = Some(reader.take(std::mem::take(&mut top.0.0))?),
                Some(record) if record.key == top.0.0 => reader.skip(),
                Some(_) => break,
            }
            match reader.key()? {
                Some(key) => top.0 = Reverse(key),
                None => drop(PeekMut::pop(top)),
            }
        }
        Ok(newest)
    }

    /// Moves to the first record whose key is not less than `key`.
    pub fn go_to(&mut self, key: &[u8]) -> io::Result<()> {
        *self = self.sorted.cursor(key)?;
        Ok(())
    }
}
