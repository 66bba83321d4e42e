//! Runs of sorted records, in memory and in files.
//!
//! ```text
//! record   key length u32 | value length u32 | kind u32 | expire_at_ms u64 | key | value
//! ```

use bytes::{Buf, BufMut, Bytes};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use undb_sdk::BulkRecord;

const HEAD_BYTES: usize = 20;
const READ_BYTES: usize = 128 << 10;
const WRITE_BYTES: usize = 256 << 10;

fn encode_head(record: &BulkRecord) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    let mut rest = &mut head[..];
    rest.put_u32_le(record.key.len() as u32);
    rest.put_u32_le(record.value.len() as u32);
    rest.put_u32_le(record.kind);
    rest.put_u64_le(record.expire_at_ms);
    head
}

/// Returns the lengths of the key and the value of the record at the start of `bytes`.
fn lengths(mut bytes: &[u8]) -> (usize, usize) {
    (bytes.get_u32_le() as usize, bytes.get_u32_le() as usize)
}

/// Locates a record in a buffer.
#[derive(Clone, Copy)]
pub struct Slot {
    /// The first eight bytes of the key, which decide most comparisons without a cache miss.
    prefix: u64,
    offset: usize,
}

impl Slot {
    fn key(self, bytes: &[u8]) -> &[u8] {
        let record = &bytes[self.offset..];
        &record[HEAD_BYTES..][..lengths(record).0]
    }
}

/// Records in the order of their arrival.
#[derive(Default)]
pub struct Buffer {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

impl Buffer {
    pub fn add(&mut self, record: &BulkRecord) {
        let (mut prefix, len) = ([0; 8], record.key.len().min(8));
        prefix[..len].copy_from_slice(&record.key[..len]);
        self.slots.push(Slot { prefix: u64::from_be_bytes(prefix), offset: self.bytes.len() });
        self.bytes.extend_from_slice(&encode_head(record));
        self.bytes.extend_from_slice(&record.key);
        self.bytes.extend_from_slice(&record.value);
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.slots.len() * size_of::<Slot>()
    }

    /// Orders the slots by key, and keeps only the latest of each key.
    fn sort(&mut self) {
        let bytes = &self.bytes[..];
        let by_key =
            |a: &Slot, b: &Slot| a.prefix.cmp(&b.prefix).then_with(|| a.key(bytes).cmp(b.key(bytes)));
        self.slots.sort_unstable_by(|a, b| by_key(a, b).then(b.offset.cmp(&a.offset)));
        self.slots.dedup_by(|a, b| by_key(a, b).is_eq());
    }

    /// Writes the records in key order. The memory is kept for the next records, because fresh memory is slow.
    pub fn drain_into(&mut self, writer: &mut RunWriter<'_>) -> io::Result<()> {
        self.sort();
        for slot in self.slots.drain(..) {
            let record = &self.bytes[slot.offset..];
            let (key_len, value_len) = lengths(record);
            writer.write(slot.key(&self.bytes), &[&record[..HEAD_BYTES + key_len + value_len]])?;
        }
        self.bytes.clear();
        Ok(())
    }

    pub fn into_run(mut self) -> Run {
        self.sort();
        Run::Memory { bytes: self.bytes.into(), slots: self.slots }
    }
}

/// Records in key order, each key once.
pub enum Run {
    Memory {
        bytes: Bytes,
        slots: Vec<Slot>,
    },
    File {
        file: File,
        len: u64,
        /// For each shard, the offset of the first record at or after its start.
        shard_offsets: Vec<u64>,
    },
}

/// Writes a run to a file without a name.
pub struct RunWriter<'a> {
    out: BufWriter<File>,
    len: u64,
    shard_starts: &'a [Bytes],
    shard_offsets: Vec<u64>,
}

impl<'a> RunWriter<'a> {
    pub fn create(dir: &Path, shard_starts: &'a [Bytes]) -> io::Result<Self> {
        let path = dir.join(format!(".undb-sort-{:016x}", rand::random::<u64>()));
        let out = BufWriter::with_capacity(WRITE_BYTES, File::create_new(&path)?);
        std::fs::remove_file(&path)?;
        Ok(Self { out, len: 0, shard_starts, shard_offsets: Vec::new() })
    }

    /// Adds a record whose key is greater than those before.
    pub fn add(&mut self, record: &BulkRecord) -> io::Result<()> {
        self.write(&record.key, &[&encode_head(record), &record.key, &record.value])
    }

    fn write(&mut self, key: &[u8], pieces: &[&[u8]]) -> io::Result<()> {
        while self.shard_starts.get(self.shard_offsets.len()).is_some_and(|start| &start[..] <= key) {
            self.shard_offsets.push(self.len);
        }
        for piece in pieces {
            self.out.write_all(piece)?;
            self.len += piece.len() as u64;
        }
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<Run> {
        self.shard_offsets.resize(self.shard_starts.len(), self.len);
        let file = self.out.into_inner().map_err(io::IntoInnerError::into_error)?;
        Ok(Run::File { file, len: self.len, shard_offsets: self.shard_offsets })
    }
}

/// Reads a run. A large value is read only when its record is taken, so waiting readers need little memory.
pub struct RunReader {
    run: Arc<Run>,
    /// The offset of the current record in a file, or the index of its slot.
    position: u64,
    /// The bytes from the current record on, as far as they have been read.
    ahead: Bytes,
}

impl RunReader {
    /// Begins at the first record whose key is not less than `key`. `shard` is the last one that starts at or before `key`.
    pub fn new(run: Arc<Run>, shard: Option<usize>, key: &[u8]) -> io::Result<Self> {
        let position = match &*run {
            Run::Memory { bytes, slots } => slots.partition_point(|slot| slot.key(bytes) < key) as u64,
            Run::File { shard_offsets, .. } => shard.map_or(0, |shard| shard_offsets[shard]),
        };
        let mut reader = Self { run, position, ahead: Bytes::new() };
        while reader.key()?.is_some_and(|found| &found[..] < key) {
            reader.skip();
        }
        Ok(reader)
    }

    /// Returns the key of the current record, or `None` at the end. The other methods need a key to have been returned.
    pub fn key(&mut self) -> io::Result<Option<Bytes>> {
        let end = match &*self.run {
            Run::Memory { slots, .. } => slots.len() as u64,
            Run::File { len, .. } => *len,
        };
        if self.position >= end {
            self.ahead = Bytes::new();
            return Ok(None);
        }
        self.read_ahead(HEAD_BYTES)?;
        let key_end = HEAD_BYTES + lengths(&self.ahead).0;
        self.read_ahead(key_end)?;
        Ok(Some(self.ahead.slice(HEAD_BYTES..key_end)))
    }

    /// Returns the size of the current record's key and value.
    pub fn record_bytes(&self) -> usize {
        let (key_len, value_len) = lengths(&self.ahead);
        key_len + value_len
    }

    /// Returns the current record, whose key is `key`, and moves to the next.
    pub fn take(&mut self, key: Bytes) -> io::Result<BulkRecord> {
        let len = HEAD_BYTES + self.record_bytes();
        self.read_ahead(len)?;
        let mut head = &self.ahead[8..];
        let (kind, expire_at_ms) = (head.get_u32_le(), head.get_u64_le());
        let value = self.ahead.slice(HEAD_BYTES + key.len()..len);
        self.skip();
        Ok(BulkRecord { key, value, kind, expire_at_ms })
    }

    pub fn skip(&mut self) {
        let (step, consumed) = match &*self.run {
            Run::Memory { .. } => (1, usize::MAX),
            Run::File { .. } => (HEAD_BYTES + self.record_bytes(), HEAD_BYTES + self.record_bytes()),
        };
        self.position += step as u64;
        self.ahead.advance(consumed.min(self.ahead.len()));
    }

    /// Makes sure that the first `wanted` bytes of the current record are in memory.
    fn read_ahead(&mut self, wanted: usize) -> io::Result<()> {
        if self.ahead.len() >= wanted {
            return Ok(());
        }
        self.ahead = match &*self.run {
            Run::Memory { bytes, slots } => bytes.slice(slots[self.position as usize].offset..),
            Run::File { file, len, .. } => {
                let mut bytes = vec![0; wanted.max((len - self.position).min(READ_BYTES as u64) as usize)];
                file.read_exact_at(&mut bytes, self.position)?;
                bytes.into()
            }
        };
        Ok(())
    }
}
