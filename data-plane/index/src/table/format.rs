//! The bytes around the blocks of a table: handles, properties, footer.

use std::path::Path;

use crate::coding::{Reader, checksum, put_bytes, put_varint};
use crate::deletes::RangeDeletes;
use crate::error::{IndexError, Result};

/// The newest format: that of a table with compressed blocks. Other tables keep the first, which older builds read.
pub(crate) const VERSION: u32 = 2;
pub(crate) const PLAIN_VERSION: u32 = 1;
const MAGIC: &[u8; 8] = b"UNDB.tbl";
pub(crate) const FOOTER_LEN: usize = 64;
/// How a block is packed, and its checksum.
pub(crate) const BLOCK_TAIL_LEN: usize = 9;
/// A block that is stored as it is.
pub(crate) const PLAIN: u8 = 0;
/// A block that consists of a [`CompressedHead`] and a zstd frame.
pub(crate) const ZSTD: u8 = 1;
/// Larger blocks are never compressed, so this bounds the memory of a decompression.
pub(crate) const PLAIN_BYTES_MAX: usize = 32 << 20;

/// Where a block is; its length does not count the tail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

impl Handle {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.offset);
        put_varint(out, self.len);
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Handle> {
        Some(Handle { offset: reader.varint()?, len: reader.varint()? })
    }

    /// What an entry of the index points at: a block, and the filter of all keys below it if it has one.
    pub(crate) fn decode_child(bytes: &[u8]) -> Option<(Handle, Option<Handle>)> {
        let mut reader = Reader(bytes);
        let child = Handle::decode(&mut reader)?;
        let filter = if reader.0.is_empty() { None } else { Some(Handle::decode(&mut reader)?) };
        Some((child, filter))
    }
}

/// The beginning of a compressed block: three varints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompressedHead {
    pub(crate) plain_len: usize,
    /// An earlier block of the table, which has no dictionary itself. A length of 0 means that there is no dictionary.
    pub(crate) dictionary: Handle,
}

impl CompressedHead {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.plain_len as u64);
        self.dictionary.encode(out);
    }

    /// Returns the head and the frame.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(CompressedHead, &[u8])> {
        let mut reader = Reader(bytes);
        let plain_len = usize::try_from(reader.varint()?).ok().filter(|len| *len <= PLAIN_BYTES_MAX)?;
        Some((CompressedHead { plain_len, dictionary: Handle::decode(&mut reader)? }, reader.0))
    }
}

/// What is in a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Properties {
    /// The top of the index.
    pub(crate) root: Handle,
    /// Index blocks on the way to a data block; 0: the table has range deletes only.
    pub(crate) index_levels: u32,
    /// Nothing in the table is below.
    pub(crate) low: Vec<u8>,
    /// Nothing in the table is above.
    pub(crate) high: Vec<u8>,
    /// The highest number of an entry.
    pub(crate) newest: u64,
    /// Entries, with versions and tombstones.
    pub(crate) entries: u64,
    pub(crate) keys: u64,
    pub(crate) tombstones: u64,
    pub(crate) deletes: RangeDeletes,
    /// What compression has saved in its data blocks. `None`: compression was not tried.
    pub(crate) saved_bytes: Option<u64>,
}

/// Each property is a tag, a length and bytes, so that later programs can add some.
const ROOT: u64 = 1;
const INDEX_LEVELS: u64 = 2;
const LOW: u64 = 3;
const HIGH: u64 = 4;
const NEWEST: u64 = 5;
const ENTRIES: u64 = 6;
const KEYS: u64 = 7;
const TOMBSTONES: u64 = 8;
const DELETES: u64 = 9;
const SAVED_BYTES: u64 = 10;

impl Properties {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut field = Vec::new();
        let mut put = |tag: u64, encode: &dyn Fn(&mut Vec<u8>)| {
            field.clear();
            encode(&mut field);
            put_varint(out, tag);
            put_bytes(out, &field);
        };
        put(ROOT, &|out| self.root.encode(out));
        put(INDEX_LEVELS, &|out| put_varint(out, self.index_levels.into()));
        put(LOW, &|out| out.extend_from_slice(&self.low));
        put(HIGH, &|out| out.extend_from_slice(&self.high));
        put(NEWEST, &|out| put_varint(out, self.newest));
        put(ENTRIES, &|out| put_varint(out, self.entries));
        put(KEYS, &|out| put_varint(out, self.keys));
        put(TOMBSTONES, &|out| put_varint(out, self.tombstones));
        put(DELETES, &|out| self.deletes.encode(out));
        if let Some(saved_bytes) = self.saved_bytes {
            put(SAVED_BYTES, &|out| put_varint(out, saved_bytes));
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Properties> {
        let mut properties = Properties::default();
        let mut reader = Reader(bytes);
        while !reader.0.is_empty() {
            let tag = reader.varint()?;
            let mut field = Reader(reader.bytes()?);
            match tag {
                ROOT => properties.root = Handle::decode(&mut field)?,
                INDEX_LEVELS => properties.index_levels = field.varint()?.try_into().ok()?,
                LOW => properties.low = field.0.to_vec(),
                HIGH => properties.high = field.0.to_vec(),
                NEWEST => properties.newest = field.varint()?,
                ENTRIES => properties.entries = field.varint()?,
                KEYS => properties.keys = field.varint()?,
                TOMBSTONES => properties.tombstones = field.varint()?,
                DELETES => properties.deletes = RangeDeletes::decode(&mut field)?,
                SAVED_BYTES => properties.saved_bytes = Some(field.varint()?),
                _ => {}
            }
        }
        Some(properties)
    }
}

/// The last bytes of a table.
pub(crate) struct Footer {
    pub(crate) version: u32,
    pub(crate) properties: Handle,
}

impl Footer {
    /// The footer of table `id`, at `offset`.
    pub(crate) fn encode(&self, id: u64, offset: u64) -> [u8; FOOTER_LEN] {
        let mut bytes = Vec::with_capacity(FOOTER_LEN);
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&self.version.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&id.to_le_bytes());
        bytes.extend_from_slice(&self.properties.offset.to_le_bytes());
        bytes.extend_from_slice(&self.properties.len.to_le_bytes());
        // Room to grow.
        bytes.extend_from_slice(&[0; 16]);
        let sum = checksum(&bytes, id, offset);
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes.try_into().expect("the parts are as long as the footer")
    }

    pub(crate) fn decode(bytes: &[u8; FOOTER_LEN], path: &Path, id: u64, offset: u64) -> Result<Footer> {
        let corrupt = |what: &str| IndexError::corrupt(path, offset, what);
        let mut reader = Reader(bytes);
        let unreadable = || corrupt("a footer that cannot be read");
        if reader.take(8) != Some(MAGIC.as_slice()) {
            return Err(corrupt("not a table of an index"));
        }
        let version = reader.u32().ok_or_else(unreadable)?;
        if checksum(&bytes[..FOOTER_LEN - 8], id, offset).to_le_bytes() != bytes[FOOTER_LEN - 8..] {
            return Err(corrupt("wrong checksum"));
        }
        if version > VERSION {
            return Err(IndexError::NewerFormat { path: path.into(), found: version, supported: VERSION });
        }
        // Zeros, and the id, which the checksum has proven.
        reader.take(4 + 8).ok_or_else(unreadable)?;
        let mut number = || reader.u64().ok_or_else(unreadable);
        Ok(Footer { version, properties: Handle { offset: number()?, len: number()? } })
    }
}
