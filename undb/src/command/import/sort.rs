//! Sorts records by key within bounded memory; of those with one key the last stays.
//!
//! ```text
//! records --memory is full--> a sorted run on the disk --16 runs of one size--> a longer one ... --> one
//! run      (key length u32 | value length u32 | kind u32 | expire_at_ms u64 | key | value)...
//! ```
//! A run's file has no name: however the process ends, nothing is left. The disk needs room for the records twice.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use undb_sdk::BulkRecord;

/// Of each, one record and a buffer are in memory.
const MERGED_MAX: usize = 16;
const BUFFER_BYTES: usize = 256 << 10;
const HEAD_BYTES: usize = 20;
/// What a record takes in memory beside its key and value.
const RECORD_BYTES: usize = 2 * size_of::<BulkRecord>();

/// Takes records in any order.
pub struct Sorter {
    dir: PathBuf,
    memory_bytes: usize,
    records: Vec<BulkRecord>,
    bytes: usize,
    /// The oldest first, each with how often it was merged.
    runs: Vec<(u32, Run)>,
}

/// Records in key order, each key once.
pub struct Run {
    file: BufReader<File>,
    /// Where the next one begins.
    offset: u64,
}

impl Sorter {
    /// Runs go into `dir`.
    pub fn new(dir: PathBuf, memory_bytes: usize) -> Self {
        Self { dir, memory_bytes, records: Vec::new(), bytes: 0, runs: Vec::new() }
    }

    pub fn add(&mut self, record: BulkRecord) -> io::Result<()> {
        self.bytes += RECORD_BYTES + record.key.len() + record.value.len();
        self.records.push(record);
        if self.bytes >= self.memory_bytes { self.spill() } else { Ok(()) }
    }

    pub fn finish(mut self) -> io::Result<Run> {
        self.spill()?;
        while self.runs.len() > 1 {
            self.merge_last(self.runs.len().min(MERGED_MAX))?;
        }
        self.runs.pop().map(|(_, run)| run).ok_or_else(|| io::Error::other("no run was written"))
    }

    fn spill(&mut self) -> io::Result<()> {
        let mut records = std::mem::take(&mut self.records);
        self.bytes = 0;
        // The sort is stable, so the last of a key comes first.
        records.reverse();
        records.sort_by(|a, b| a.key.cmp(&b.key));
        self.runs.push((0, self.write(records.into_iter().map(Ok))?));
        while let Some(last) = self.runs.last_chunk::<MERGED_MAX>()
            && last[0].0 == last[MERGED_MAX - 1].0
        {
            self.merge_last(MERGED_MAX)?;
        }
        Ok(())
    }

    fn merge_last(&mut self, count: usize) -> io::Result<()> {
        let mut runs = self.runs.split_off(self.runs.len() - count);
        let mut heads = Vec::new();
        for (_, run) in &mut runs {
            heads.push(run.read()?);
        }
        // The smallest key first, and of one key the youngest run.
        let turn = |i: usize, head: &Option<BulkRecord>| Some((Reverse(head.as_ref()?.key.clone()), i));
        let mut turns: BinaryHeap<_> =
            heads.iter().enumerate().filter_map(|(i, head)| turn(i, head)).collect();
        let times = runs[0].0 + 1;
        let merged = std::iter::from_fn(|| {
            let (_, i) = turns.pop()?;
            let record = runs[i].1.read().map(|next| std::mem::replace(&mut heads[i], next));
            turns.extend(turn(i, &heads[i]));
            record.transpose()
        });
        self.runs.push((times, self.write(merged)?));
        Ok(())
    }

    /// Of those with one key the first is written.
    fn write(&self, sorted: impl Iterator<Item = io::Result<BulkRecord>>) -> io::Result<Run> {
        let path = self.dir.join(format!(".undb-sort-{:016x}", rand::random::<u64>()));
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, File::create_new(&path)?);
        std::fs::remove_file(&path)?;
        let mut last = None;
        for record in sorted {
            let BulkRecord { key, value, kind, expire_at_ms } = record?;
            if last.as_ref() == Some(&key) {
                continue;
            }
            let [key_len, value_len, kind] =
                [key.len() as u32, value.len() as u32, kind].map(u32::to_le_bytes);
            for part in [&key_len[..], &value_len, &kind, &expire_at_ms.to_le_bytes(), &key, &value] {
                out.write_all(part)?;
            }
            last = Some(key);
        }
        let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        let mut run = Run { file: BufReader::with_capacity(BUFFER_BYTES, file), offset: 0 };
        run.go_to(0)?;
        Ok(run)
    }
}

impl Run {
    /// The next record.
    pub fn read(&mut self) -> io::Result<Option<BulkRecord>> {
        use bytes::Buf;
        if self.file.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut head = [0; HEAD_BYTES];
        self.file.read_exact(&mut head)?;
        let mut head = &head[..];
        let (key_len, value_len) = (head.get_u32_le() as usize, head.get_u32_le() as usize);
        let mut both = vec![0; key_len + value_len];
        self.file.read_exact(&mut both)?;
        self.offset += (HEAD_BYTES + both.len()) as u64;
        let mut key = bytes::Bytes::from(both);
        let value = key.split_off(key_len);
        Ok(Some(BulkRecord { key, value, kind: head.get_u32_le(), expire_at_ms: head.get_u64_le() }))
    }

    /// Where the next record begins.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Goes on at an earlier `offset`.
    pub fn go_to(&mut self, offset: u64) -> io::Result<()> {
        self.offset = self.file.seek(SeekFrom::Start(offset))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn records_come_back_in_order_with_the_last_of_each_key_whatever_the_memory() {
        let dir = tempfile::tempdir().expect("temp dir");
        for (count, memory_bytes) in [(0, 1), (3000, 1000), (3000, 20_000), (3000, 1 << 30)] {
            let (mut sorter, mut wanted) = (Sorter::new(dir.path().into(), memory_bytes), BTreeMap::new());
            for i in 0..count {
                let key = bytes::Bytes::from((i * i % 701).to_string());
                let record =
                    BulkRecord { key: key.clone(), value: i.to_string().into(), kind: 7, expire_at_ms: i };
                wanted.insert(key, record.clone());
                sorter.add(record).expect("written");
                assert!(sorter.bytes < memory_bytes && sorter.runs.len() < 3 * MERGED_MAX);
            }
            let mut run = sorter.finish().expect("merged");
            let found: Vec<_> = std::iter::from_fn(|| run.read().expect("read")).collect();
            assert_eq!(found, wanted.into_values().collect::<Vec<_>>());
            assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0);
        }
    }
}
