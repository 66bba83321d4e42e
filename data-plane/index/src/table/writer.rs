//! Writes a table from its first byte to its last. Memory: one block of each kind, and a buffer.

use std::path::PathBuf;
use std::sync::Arc;

use undb_vfs::{Advice, File, FileKind, OpenHow, yield_cpu, yield_disk};

use super::Table;
use super::compressor::{BlockCompressor, Compress};
use super::format::{Footer, Handle, PLAIN, PLAIN_VERSION, Properties, VERSION, ZSTD};
use crate::block::BlockBuilder;
use crate::coding::{checksum, common};
use crate::deletes::RangeDeletes;
use crate::error::{IndexError, Result};
use crate::filter;
use crate::shared::Home;

/// Bytes that are given to the file at once.
const WRITE_BYTES: usize = 256 << 10;
/// An index part ends at this size, or when its filter does.
const PART_BYTES: usize = 4 << 10;
/// Keys of one filter: some 4 KiB.
const FILTER_KEYS: usize = 3_200;
/// A block of the upper index ends at this size: that of a full table is one, unless its keys are long.
const UPPER_BYTES: usize = 16 << 10;

/// A table with more keys gets its whole filter only later, from its file, because their hashes would take too much memory.
const WHOLE_FILTER_KEYS_MAX: usize = 1 << 20;
/// A table with more keys or bytes lives long, and is not prefetched.
const SMALL_KEYS: usize = 128 << 10;
const SMALL_BYTES: u64 = 8 << 20;

/// A table in the making.
pub(crate) struct TableWriter {
    home: Arc<Home>,
    id: u64,
    path: PathBuf,
    file: Arc<dyn File>,
    block_bytes: usize,
    /// What the file does not have yet.
    buffer: Vec<u8>,
    /// What it has.
    written: u64,
    data: BlockBuilder,
    /// Entries in `data`.
    data_entries: usize,
    compressor: Option<BlockCompressor>,
    saved_bytes: u64,
    /// Of the keys since the last filter.
    hashes: Vec<u64>,
    /// Of those before; none: the table gets no whole filter.
    all_hashes: Option<Vec<u64>>,
    may_prefetch: bool,
    /// The lowest first. The key of an entry is not below the keys of what it points at, and below those that follow.
    index: Vec<BlockBuilder>,
    properties: Properties,
}

impl TableWriter {
    pub(crate) fn create(
        home: &Arc<Home>,
        id: u64,
        block_bytes: usize,
        compress: Compress,
    ) -> Result<TableWriter> {
        let path = home.table_path(id);
        let file = home.fs.open(&path, OpenHow::CreateNew).map_err(|e| IndexError::io("create", &path, e))?;
        file.set_kind(FileKind::IndexTable);
        Ok(TableWriter {
            home: Arc::clone(home),
            id,
            path,
            file,
            block_bytes,
            buffer: Vec::new(),
            written: 0,
            data: BlockBuilder::default(),
            data_entries: 0,
            compressor: BlockCompressor::new(compress),
            saved_bytes: 0,
            hashes: Vec::new(),
            all_hashes: Some(Vec::new()),
            may_prefetch: true,
            index: Vec::new(),
            properties: Properties::default(),
        })
    }

    /// The table is not prefetched, even if it is small.
    pub(crate) fn without_prefetch(self) -> TableWriter {
        TableWriter { may_prefetch: false, ..self }
    }

    /// Bytes so far, before compression.
    pub(crate) fn bytes(&self) -> u64 {
        self.written + self.saved_bytes + (self.buffer.len() + self.data.len()) as u64
    }

    /// The key of the last entry.
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        (!self.data.is_empty()).then(|| self.data.last_key())
    }

    /// Adds what follows in order: keys up, of one key the numbers down.
    pub(crate) fn add(&mut self, key: &[u8], number: u64, value: Option<&[u8]>) -> Result<()> {
        if self.last_key() != Some(key) {
            // Only here, so that all versions of a key are in one block.
            if self.data.len() >= self.block_bytes {
                self.end_block(Some(key))?;
            }
            if self.properties.entries == 0 {
                self.properties.low = key.to_vec();
            }
            self.properties.keys += 1;
            self.hashes.push(filter::hash(key));
        }
        self.properties.entries += 1;
        self.properties.tombstones += u64::from(value.is_none());
        self.properties.newest = self.properties.newest.max(number);
        self.data.add(key, number, value);
        self.data_entries += 1;
        Ok(())
    }

    /// Ends a data block; `next` is the first key behind it.
    fn end_block(&mut self, next: Option<&[u8]>) -> Result<()> {
        let mut key = self.data.last_key().to_vec();
        match next {
            Some(next) => shorten(&mut key, next),
            None => self.properties.high = key.clone(),
        }
        let handle = self.put_data_block();
        self.point_at(0, &key, &[handle]);
        yield_cpu();
        if self.index[0].len() >= PART_BYTES || self.hashes.len() >= FILTER_KEYS {
            self.end_part()?;
        }
        self.write_buffer(WRITE_BYTES)
    }

    fn put_data_block(&mut self) -> Handle {
        let (buffer, id, written) = (&mut self.buffer, self.id, self.written);
        let entries = std::mem::take(&mut self.data_entries);
        let Some(compressor) = &mut self.compressor else {
            return put_block(buffer, id, written, |out| self.data.finish(out));
        };
        let mut put = |plain: &[u8], compressed: Option<&[u8]>| {
            let (packing, bytes) = compressed.map_or((PLAIN, plain), |bytes| (ZSTD, bytes));
            put_block_as(packing, buffer, id, written, |out| out.extend_from_slice(bytes))
        };
        compressor.renew_dictionary(&mut put);
        let mut plain = Vec::with_capacity(self.data.len() + 4);
        self.data.finish(&mut plain);
        let handle = put(&plain, compressor.compress(&plain, entries).as_deref());
        self.saved_bytes += plain.len() as u64 - handle.len;
        handle
    }

    /// Adds an entry to a level of the index.
    fn point_at(&mut self, level: usize, key: &[u8], handles: &[Handle]) {
        if self.index.len() == level {
            self.index.push(BlockBuilder::default());
        }
        let mut value = Vec::with_capacity(24);
        handles.iter().for_each(|handle| handle.encode(&mut value));
        self.index[level].add(key, 0, Some(&value));
    }

    /// Ends the lowest index block and its filter; then those above that are full.
    fn end_part(&mut self) -> Result<()> {
        let hashes = std::mem::take(&mut self.hashes);
        let filter = put_block(&mut self.buffer, self.id, self.written, |out| filter::build(&hashes, out));
        self.all_hashes.take_if(|all| all.len() + hashes.len() > WHOLE_FILTER_KEYS_MAX);
        if let Some(all) = &mut self.all_hashes {
            all.extend(&hashes);
        }
        self.hashes = hashes;
        self.hashes.clear();
        self.end_index_block(0, Some(filter));
        let mut level = 1;
        while self.index.get(level).is_some_and(is_full) {
            self.end_index_block(level, None);
            level += 1;
        }
        self.write_buffer(WRITE_BYTES)
    }

    fn end_index_block(&mut self, level: usize, filter: Option<Handle>) {
        let key = self.index[level].last_key().to_vec();
        let (buffer, block) = (&mut self.buffer, &mut self.index[level]);
        let handle = put_block(buffer, self.id, self.written, |out| block.finish(out));
        let handles = [handle, filter.unwrap_or_default()];
        self.point_at(level + 1, &key, &handles[..1 + usize::from(filter.is_some())]);
    }

    /// Writes the buffer if it has so many bytes.
    fn write_buffer(&mut self, bytes_min: usize) -> Result<()> {
        if self.buffer.len() >= bytes_min {
            yield_disk();
            let written = self.file.write_all_at(&self.buffer, self.written);
            written.map_err(|e| IndexError::io("write", &self.path, e))?;
            // To the disk piece by piece: a whole table at its sync would hold up the log. Pages on their way there stay cached.
            self.file.advise(self.written..self.written + self.buffer.len() as u64, Advice::DontNeed);
            self.written += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Writes the rest. The file is durable when the directory is synced.
    pub(crate) fn finish(mut self, deletes: RangeDeletes) -> Result<Table> {
        if !self.data.is_empty() {
            self.end_block(None)?;
        }
        if !self.hashes.is_empty() {
            self.end_part()?;
        }
        self.end_index();
        if let (Some(first), Some(last)) = (deletes.pieces().first(), deletes.pieces().last()) {
            let has_entries = self.properties.entries > 0;
            if !has_entries || *first.low < *self.properties.low {
                self.properties.low = first.low.to_vec();
            }
            if !has_entries || *last.high > *self.properties.high {
                self.properties.high = last.high.to_vec();
            }
        }
        self.properties.deletes = deletes;
        let is_tried =
            self.saved_bytes > 0 || self.compressor.as_ref().is_some_and(BlockCompressor::is_thorough);
        self.properties.saved_bytes = is_tried.then_some(self.saved_bytes);
        let version = if self.saved_bytes > 0 { VERSION } else { PLAIN_VERSION };
        let properties = &self.properties;
        let properties = put_block(&mut self.buffer, self.id, self.written, |out| properties.encode(out));
        let footer_at = self.written + self.buffer.len() as u64;
        self.buffer.extend_from_slice(&Footer { version, properties }.encode(self.id, footer_at));
        self.write_buffer(0)?;
        yield_disk();
        self.file.sync_with_name().map_err(|e| IndexError::io("sync", &self.path, e))?;
        self.home.shared.wrote(self.written);
        let table = Table::new(&self.home, self.id, self.written, self.properties);
        let Some(hashes) = self.all_hashes else { return Ok(table) };
        let is_small = hashes.len() <= SMALL_KEYS && self.written <= SMALL_BYTES;
        // Small tables have the hot keys. A device has written this one past the page cache, and would fetch it block by block.
        if self.may_prefetch
            && is_small
            && let Ok(file) = self.home.file(self.id, table.cache_id)
        {
            file.advise(0..self.written, Advice::WillNeed);
        }
        Ok(table.with_whole_filter(&hashes))
    }

    /// Ends what is open of the index, from below; the highest block is the root.
    fn end_index(&mut self) {
        let mut level = 1;
        while level + 1 < self.index.len() {
            if !self.index[level].is_empty() {
                self.end_index_block(level, None);
            }
            level += 1;
        }
        if let Some(root) = self.index.last_mut() {
            self.properties.root = put_block(&mut self.buffer, self.id, self.written, |out| root.finish(out));
        }
        self.properties.index_levels = self.index.len() as u32;
    }
}

/// True when a block of the upper index has at least four entries, or the index would never come to an end.
fn is_full(block: &BlockBuilder) -> bool {
    block.len() >= UPPER_BYTES.max(4 * block.last_key().len())
}

/// Appends a block with its tail; says where it will be.
fn put_block(buffer: &mut Vec<u8>, id: u64, written: u64, encode: impl FnOnce(&mut Vec<u8>)) -> Handle {
    put_block_as(PLAIN, buffer, id, written, encode)
}

fn put_block_as(
    packing: u8,
    buffer: &mut Vec<u8>,
    id: u64,
    written: u64,
    encode: impl FnOnce(&mut Vec<u8>),
) -> Handle {
    let begin = buffer.len();
    let offset = written + begin as u64;
    encode(buffer);
    let len = (buffer.len() - begin) as u64;
    buffer.push(packing);
    let sum = checksum(&buffer[begin..], id, offset);
    buffer.extend_from_slice(&sum.to_le_bytes());
    Handle { offset, len }
}

/// Cuts `key` to a shorter one that is not below it, and still below `next`, if there is one.
fn shorten(key: &mut Vec<u8>, next: &[u8]) {
    let same = common(key, next);
    if let (Some(byte), Some(above)) = (key.get(same).copied(), next.get(same).copied())
        && byte < u8::MAX
        && byte + 1 < above
    {
        key.truncate(same + 1);
        key[same] = byte + 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_separates_two_keys_lies_between_them() {
        for (key, next) in
            [("abc", "abe"), ("abcd", "x"), ("abc", "abcd"), ("a\u{7f}", "b"), ("", "a"), ("ax", "by")]
        {
            let mut between = key.as_bytes().to_vec();
            shorten(&mut between, next.as_bytes());
            assert!(key.as_bytes() <= &*between && &*between < next.as_bytes(), "{key} {between:?} {next}");
        }
    }
}
