//! A table: one immutable file of sorted entries.
//!
//! ```text
//!   data blocks of some 4 KiB, filter, index part       the part finds the blocks, the filter says which keys they have
//!   data blocks ...,           filter, index part       (one of each for some 3,000 keys)
//!   upper index                                         finds parts and filters; more than one level with very long keys
//!   properties                                          what is in the table, and its range deletes
//!   footer, 64 bytes                                    where the properties are, version, table id, checksum
//! ```
//! Behind each block: a byte that says how it is packed (0: not at all, 1: zstd), and a checksum salted with table id and place.
//! Only data blocks and their dictionaries, which lie between them, are compressed. The checksum covers the stored bytes.

mod compressor;
mod cursor;
mod format;
mod whole_filter;
mod writer;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use bytes::Bytes;

use crate::block::{Block, Damaged, Version};
use crate::coding::checksum;
use crate::compression::{Dictionary, decompress, file_compresses};
use crate::error::{IndexError, Result};
use crate::filter;
use crate::shared::{CacheId, Home};

pub(crate) use compressor::Compress;
use compressor::LARGE_ENTRY_BYTES;
pub(crate) use cursor::{Feed, TableCursor};
pub(crate) use format::Properties;
use format::{BLOCK_TAIL_LEN, CompressedHead, FOOTER_LEN, Footer, Handle, PLAIN, ZSTD};
use whole_filter::WholeFilter;
pub(crate) use writer::TableWriter;

/// The first and the last key of a table, as the list has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) low: Vec<u8>,
    pub(crate) high: Vec<u8>,
}

/// A table whose properties are in memory: some hundred bytes, its first and last key, its range deletes and its root. All
/// else is in the block cache or on the disk.
pub(crate) struct Table {
    pub(crate) id: u64,
    /// Of the file.
    pub(crate) len: u64,
    pub(crate) properties: Properties,
    /// The top of its index, which every look-up passes: one block.
    root: OnceLock<Block>,
    /// The filter of all its keys, while the budget has room for it. Not on the disk.
    whole_filter: ArcSwapOption<WholeFilter>,
    /// The file could not be read to restore that filter.
    has_filter_failed: AtomicBool,
    cache_id: CacheId,
    home: Arc<Home>,
    /// Why none of it can be read, if so.
    loss: Option<Loss>,
    /// Compactions leave it alone as long as the next run has a smaller number.
    aside_until: AtomicU64,
    /// A sample has been taken to decide whether to compress it. Not on the disk.
    is_examined: AtomicBool,
}

/// What a block is read as.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Block,
    /// It must not need a dictionary itself, so a corrupted table cannot cause endless recursion.
    Dictionary,
}

/// What was wrong when a table was opened, and at which offset.
struct Loss(u64, String);

/// So many runs later, a compaction tries again to read a table in which it met damage: what could not be read may have been
/// deleted, and is then passed by.
const ASIDE_RUNS: u64 = 32;

impl Table {
    pub(crate) fn new(home: &Arc<Home>, id: u64, len: u64, properties: Properties) -> Table {
        let (cache_id, aside_until) = (home.shared.next_id(), AtomicU64::new(0));
        Table {
            id,
            len,
            properties,
            root: OnceLock::new(),
            whole_filter: ArcSwapOption::empty(),
            has_filter_failed: AtomicBool::new(false),
            cache_id,
            home: Arc::clone(home),
            loss: None,
            aside_until,
            is_examined: AtomicBool::new(false),
        }
    }

    /// The length that its file would have without compression.
    pub(crate) fn plain_len(&self) -> u64 {
        self.len.saturating_add(self.properties.saved_bytes.unwrap_or(0))
    }

    /// True if it has large entries, and nobody has tried to compress them.
    pub(crate) fn may_compress(&self) -> bool {
        let Properties { saved_bytes, entries, .. } = self.properties;
        let has_large_entries = self.len.checked_div(entries) >= Some(LARGE_ENTRY_BYTES as u64);
        saved_bytes.is_none() && has_large_entries && !self.is_examined.load(Ordering::Relaxed)
    }

    pub(crate) fn set_examined(&self) {
        self.is_examined.store(true, Ordering::Relaxed);
    }

    /// True if a sample of its file shrinks enough for a rewrite.
    pub(crate) fn sample_compresses(&self) -> Result<bool> {
        file_compresses(self.len, |offset, len| self.read_span(offset, len))
    }

    /// Opens the table that the list names. One that is damaged or gone is there all the same if its `bounds` are known: what
    /// it had must not be taken for absent, and the rest of the index goes on.
    pub(crate) fn open(home: &Arc<Home>, id: u64, len: u64, bounds: Option<Bounds>) -> Result<Table> {
        match (Table::read_properties(home, id, len), bounds) {
            (Err(IndexError::Corrupt { path, offset, what }), Some(Bounds { low, high })) => {
                tracing::error!(path = %path.display(), offset, what, "table of an index cannot be read");
                // The root is never found, so whoever looks for something in here meets the loss.
                let properties = Properties { low, high, index_levels: 1, ..Properties::default() };
                let mut table = Table::new(home, id, len, properties);
                table.loss = Some(Loss(offset, what));
                table.aside_until = AtomicU64::new(u64::MAX);
                Ok(table)
            }
            (read, _) => read,
        }
    }

    /// Two reads.
    fn read_properties(home: &Arc<Home>, id: u64, len: u64) -> Result<Table> {
        let mut table = Table::new(home, id, len, Properties::default());
        let footer_at = len.checked_sub(FOOTER_LEN as u64).ok_or_else(|| table.corrupt(0, "too short"))?;
        let mut footer = [0; FOOTER_LEN];
        let path = home.table_path(id);
        let file = home.file(id, table.cache_id)?;
        file.read_exact_at(&mut footer, footer_at).map_err(|e| IndexError::read(&path, footer_at, e))?;
        let footer = Footer::decode(&footer, &path, id, footer_at)?;
        let bytes = table.read(footer.properties)?;
        let properties = Properties::decode(&bytes);
        table.properties =
            properties.ok_or_else(|| table.corrupt(footer.properties.offset, "no properties"))?;
        Ok(table)
    }

    /// True when none of it can be read.
    pub(crate) fn is_lost(&self) -> bool {
        self.loss.is_some()
    }

    /// True when compactions leave it alone. `next_run` is the number of the next run.
    pub(crate) fn is_aside(&self, next_run: u64) -> bool {
        next_run < self.aside_until.load(Ordering::Relaxed)
    }

    /// Keeps compactions away for a while.
    pub(crate) fn set_aside(&self, next_run: u64) {
        self.aside_until.fetch_max(next_run + ASIDE_RUNS, Ordering::Relaxed);
    }

    pub(crate) fn corrupt(&self, offset: u64, what: &str) -> IndexError {
        IndexError::corrupt(&self.home.table_path(self.id), offset, what)
    }

    fn damaged(&self, offset: u64) -> impl FnOnce(Damaged) -> IndexError {
        move |Damaged| self.corrupt(offset, "a block that cannot be read")
    }

    /// A block out of the cache, or into it.
    fn fetch(&self, handle: Handle) -> Result<Bytes> {
        self.fetch_as(Role::Block, handle)
    }

    fn fetch_as(&self, role: Role, handle: Handle) -> Result<Bytes> {
        if let Some(block) = self.home.shared.block(self.cache_id, handle.offset) {
            return Ok(block);
        }
        let block = self.read_as(role, handle)?;
        self.home.shared.keep_block(self.cache_id, handle.offset, block.clone());
        Ok(block)
    }

    /// A block from the disk.
    fn read(&self, handle: Handle) -> Result<Bytes> {
        self.read_as(Role::Block, handle)
    }

    fn read_as(&self, role: Role, handle: Handle) -> Result<Bytes> {
        let bytes = self.read_span(handle.offset, self.span(handle)?)?;
        self.unpack(role, bytes, handle.offset)
    }

    /// The length of a block with its tail. Whatever a handle says, it ends inside of the file.
    fn span(&self, handle: Handle) -> Result<usize> {
        if let Some(Loss(offset, what)) = &self.loss {
            return Err(self.corrupt(*offset, what));
        }
        let span = handle.len.checked_add(BLOCK_TAIL_LEN as u64);
        let inside = span.filter(|span| handle.offset.checked_add(*span).is_some_and(|end| end <= self.len));
        let inside = inside.and_then(|span| usize::try_from(span).ok());
        inside.ok_or_else(|| self.corrupt(handle.offset, "a block lies beyond the end of the file"))
    }

    fn read_span(&self, offset: u64, len: usize) -> Result<Bytes> {
        let failed = |e| IndexError::read(&self.home.table_path(self.id), offset, e);
        undb_vfs::may_read(len as u64).map_err(failed)?;
        let mut bytes = vec![0; len];
        let file = self.home.file(self.id, self.cache_id)?;
        undb_vfs::read_at(&*file, &mut bytes, offset).map_err(failed)?;
        Ok(bytes.into())
    }

    /// Checks a block, takes its tail off, and decompresses it.
    fn unpack(&self, role: Role, mut bytes: Bytes, offset: u64) -> Result<Bytes> {
        let sum_at = bytes.len() - 8;
        let (covered, sum) = bytes.split_at(sum_at);
        if sum != checksum(covered, self.id, offset).to_le_bytes() {
            return Err(self.corrupt(offset, "wrong checksum"));
        }
        let packing = covered[sum_at - 1];
        bytes.truncate(sum_at - 1);
        match packing {
            PLAIN => Ok(bytes),
            ZSTD => self.decompress(role, &bytes, offset),
            _ => Err(self.corrupt(offset, "compressed in a format that this version does not support")),
        }
    }

    fn decompress(&self, role: Role, bytes: &[u8], offset: u64) -> Result<Bytes> {
        let (CompressedHead { plain_len, dictionary }, frame) = CompressedHead::decode(bytes)
            .ok_or_else(|| self.corrupt(offset, "invalid header of a compressed block"))?;
        undb_vfs::may_read(plain_len as u64)
            .map_err(|e| IndexError::read(&self.home.table_path(self.id), offset, e))?;
        let dictionary = match role {
            _ if dictionary.len == 0 => Bytes::new(),
            Role::Block => self.fetch_as(Role::Dictionary, dictionary)?,
            Role::Dictionary => return Err(self.corrupt(offset, "a dictionary refers to another dictionary")),
        };
        let plain = decompress(frame, plain_len, Dictionary::Bytes(&dictionary));
        plain.map(Bytes::from).map_err(|what| self.corrupt(offset, what))
    }

    fn block(&self, handle: Handle) -> Result<Block> {
        Block::new(self.fetch(handle)?).map_err(self.damaged(handle.offset))
    }

    fn root(&self) -> Result<&Block> {
        match self.root.get() {
            Some(root) => Ok(root),
            None => self.block(self.properties.root).map(|root| self.root.get_or_init(|| root)),
        }
    }

    /// The newest version of a key that is not above `number`; range deletes are not looked at.
    ///
    /// Reads the upper index, a filter, and in most tables without the key nothing else.
    pub(crate) fn get<T>(
        &self,
        key: &[u8],
        hash: u64,
        number: u64,
        read: impl Fn(&[u8]) -> T,
    ) -> Result<Option<Version<T>>> {
        let whole_filter_answer = self.check_whole_filter(hash);
        if whole_filter_answer == Some(false) {
            return Ok(None);
        }
        let Properties { index_levels, root, .. } = self.properties;
        let mut handle = root;
        for level in (0..index_levels).rev() {
            let block = if level + 1 == index_levels { self.root()? } else { &self.block(handle)? };
            let Some(found) = block.at_or_above(key).map_err(self.damaged(handle.offset))? else {
                return Ok(None);
            };
            let (child, filter) = Handle::decode_child(found)
                .ok_or_else(|| self.corrupt(handle.offset, "invalid block handle"))?;
            if let Some(filter) = filter
                && whole_filter_answer.is_none()
                && !filter::may_contain(&self.fetch(filter)?, hash)
            {
                return Ok(None);
            }
            debug_assert!(level > 0 || filter.is_none(), "filters are found one level above the parts");
            handle = child;
        }
        if index_levels == 0 {
            return Ok(None);
        }
        self.block(handle)?.get(key, number, read).map_err(self.damaged(handle.offset))
    }

    /// Deletes the file. Nobody may read it any more, and no list on the disk may name it.
    pub(crate) fn delete(&self) {
        self.home.delete_table(self.id);
    }
}

impl Drop for Table {
    /// A deleted file takes space for as long as it is open, whoever deleted it: this index, or the owner of its directory.
    fn drop(&mut self) {
        self.home.close(self.cache_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::IndexShared;

    /// Blocks with a valid checksum and invalid contents, each alone in a file.
    #[test]
    fn a_compressed_block_that_lies_about_its_length_or_dictionary_is_corrupt() {
        let dir = tempfile::tempdir().expect("a directory");
        let (fs, shared) = (Arc::new(undb_vfs::OsFs::default()), IndexShared::new(1 << 20, 8));
        let home = Arc::new(Home { fs, dir: dir.path().into(), shared });
        let frame = zstd::bulk::compress(&[7; 100], 1).expect("compresses");
        let read = |plain_len, dictionary| {
            let mut bytes = Vec::new();
            CompressedHead { plain_len, dictionary }.encode(&mut bytes);
            bytes.extend_from_slice(&frame);
            let handle = Handle { offset: 0, len: bytes.len() as u64 };
            bytes.push(ZSTD);
            bytes.extend_from_slice(&checksum(&bytes, 1, 0).to_le_bytes());
            std::fs::write(home.table_path(1), &bytes).expect("writes");
            Table::new(&home, 1, bytes.len() as u64, Properties::default()).read(handle)
        };
        let (none, itself) = (Handle::default(), Handle { offset: 0, len: frame.len() as u64 + 3 });
        assert_eq!(read(100, none).expect("a valid block")[..], [7; 100]);
        let outside = Handle { offset: u64::MAX, len: 1 };
        for (len, dictionary) in [(99, none), (101, none), (usize::MAX, none), (100, itself), (100, outside)]
        {
            assert!(matches!(read(len, dictionary), Err(IndexError::Corrupt { .. })), "{len} {dictionary:?}");
        }
    }
}
