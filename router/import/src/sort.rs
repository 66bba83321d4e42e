//! Sorts records by key within bounded memory. Of the records with one key, the last one is kept.
//!
//! ```text
//! records --half of the memory is full--> a sorted run on the disk --64 runs of one size--> a longer run
//! the remaining runs, and the records still in memory --merged while they are read--> cursors
//! ```
//! A thread writes one half of the memory while the other half fills. A run's file has no name, so nothing is left
//! however the process ends. The disk needs space for at most twice the records.

mod cursor;
mod run;

pub use cursor::{Cursor, Sorted};

use bytes::Bytes;
use run::{Buffer, Run, RunWriter};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use undb_sdk::BulkRecord;

/// The maximum number of runs that one cursor merges. It has a read buffer for each.
const MERGED_MAX: usize = 64;

/// Takes records in any order.
pub struct Sorter {
    dir: PathBuf,
    shard_starts: Arc<[Bytes]>,
    buffer_bytes_max: usize,
    buffer: Buffer,
    /// Owns the runs while it adds one, and returns them with the emptied buffer.
    spilling: Option<JoinHandle<io::Result<(Runs, Buffer)>>>,
    added_bytes: u64,
}

/// The runs on the disk.
struct Runs {
    dir: PathBuf,
    shard_starts: Arc<[Bytes]>,
    /// The oldest comes first. Each has the number of merges that produced it.
    list: Vec<(u32, Arc<Run>)>,
}

impl Sorter {
    /// Runs are written to `dir`. A cursor can begin at any key, but begins fastest at one of the ascending `shard_starts`.
    pub fn new(dir: PathBuf, memory_bytes: usize, shard_starts: Arc<[Bytes]>) -> Self {
        let (buffer, buffer_bytes_max) = (Buffer::default(), memory_bytes / 2);
        Self { dir, shard_starts, buffer_bytes_max, buffer, spilling: None, added_bytes: 0 }
    }

    pub fn add(&mut self, record: &BulkRecord) -> io::Result<()> {
        self.added_bytes += (record.key.len() + record.value.len()) as u64;
        self.buffer.add(record);
        if self.buffer.memory_bytes() >= self.buffer_bytes_max { self.spill() } else { Ok(()) }
    }

    /// Returns the size of all keys and values so far, including those that a later record replaces.
    pub fn added_bytes(&self) -> u64 {
        self.added_bytes
    }

    pub fn finish(mut self) -> io::Result<Sorted> {
        let newest = Arc::new(std::mem::take(&mut self.buffer).into_run());
        let (mut runs, _) = self.await_spill()?;
        while runs.list.len() >= MERGED_MAX {
            runs.merge_last((runs.list.len() + 2 - MERGED_MAX).min(MERGED_MAX))?;
        }
        Ok(Sorted::new(
            runs.list.into_iter().map(|(_, run)| run).chain([newest]).collect(),
            self.shard_starts,
        ))
    }

    fn spill(&mut self) -> io::Result<()> {
        let (mut runs, empty) = self.await_spill()?;
        let mut full = std::mem::replace(&mut self.buffer, empty);
        let spill = move || runs.add(&mut full).map(|()| (runs, full));
        self.spilling = Some(std::thread::Builder::new().name("undb-sort".into()).spawn(spill)?);
        Ok(())
    }

    fn await_spill(&mut self) -> io::Result<(Runs, Buffer)> {
        match self.spilling.take() {
            Some(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            None => {
                let (dir, shard_starts) = (self.dir.clone(), self.shard_starts.clone());
                Ok((Runs { dir, shard_starts, list: Vec::new() }, Buffer::default()))
            }
        }
    }
}

impl Runs {
    /// Moves the records of `buffer` into a new run.
    fn add(&mut self, buffer: &mut Buffer) -> io::Result<()> {
        let mut writer = RunWriter::create(&self.dir, &self.shard_starts)?;
        buffer.drain_into(&mut writer)?;
        self.list.push((0, Arc::new(writer.finish()?)));
        while let Some(last) = self.list.last_chunk::<MERGED_MAX>()
            && last[0].0 == last[MERGED_MAX - 1].0
        {
            self.merge_last(MERGED_MAX)?;
        }
        Ok(())
    }

    fn merge_last(&mut self, count: usize) -> io::Result<()> {
        let merged = self.list.split_off(self.list.len() - count);
        let merges = merged[0].0 + 1;
        let sorted = Sorted::new(merged.into_iter().map(|(_, run)| run).collect(), self.shard_starts.clone());
        let (mut cursor, mut writer) =
            (sorted.cursor(b"")?, RunWriter::create(&self.dir, &self.shard_starts)?);
        while let Some(record) = cursor.read()? {
            writer.add(&record)?;
        }
        self.list.push((merges, Arc::new(writer.finish()?)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn rest(cursor: &mut Cursor) -> Vec<BulkRecord> {
        std::iter::from_fn(|| cursor.read().expect("read")).collect()
    }

    #[test]
    fn records_come_back_in_order_with_the_last_of_each_key_whatever_the_memory() {
        let dir = tempfile::tempdir().expect("temp dir");
        let shard_starts: Arc<[Bytes]> = ["", "3", "31", "5", "z"].map(Bytes::from).into();
        for (count, memory_bytes) in [(0, 1), (127, 1), (3000, 4000), (3000, 40_000), (3000, 1 << 30)] {
            let mut sorter = Sorter::new(dir.path().into(), memory_bytes, shard_starts.clone());
            let mut wanted = BTreeMap::new();
            for i in 0..count {
                // Some keys differ only after eight bytes, and some values are larger than a read buffer.
                let number = i * i % 701;
                let key =
                    Bytes::from(format!("{}{}{number}", number % 7, "-".repeat(number as usize % 2 * 8)));
                let value = i.to_string().repeat(if i % 997 == 9 { 70_000 } else { 1 }).into();
                let record = BulkRecord { key: key.clone(), value, kind: 7, expire_at_ms: i };
                sorter.add(&record).expect("written");
                wanted.insert(key, record);
                assert!(sorter.buffer.memory_bytes() <= memory_bytes / 2);
            }
            let sorted = sorter.finish().expect("merged");
            assert!(sorted.run_count() <= MERGED_MAX);
            let mut cursor = sorted.cursor(b"").expect("opened");
            for start in ["", "6", "3", "305", "4-", "zz"].map(Bytes::from) {
                cursor.go_to(&start).expect("found");
                let wanted: Vec<_> = wanted.range(start..).map(|(_, record)| record.clone()).collect();
                let first = wanted.first().map(|record| (&record.key, record.key.len() + record.value.len()));
                assert_eq!(cursor.peek(), first);
                assert!(rest(&mut cursor) == wanted, "{count} records in {memory_bytes} bytes");
            }
            assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0);
        }
    }

    #[test]
    fn a_run_that_cannot_be_written_fails_the_sort() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut sorter = Sorter::new(dir.path().join("missing"), 1, Arc::default());
        sorter.add(&BulkRecord { key: "k".into(), ..Default::default() }).expect("the write has only begun");
        assert_eq!(sorter.finish().err().map(|error| error.kind()), Some(io::ErrorKind::NotFound));
    }
}
