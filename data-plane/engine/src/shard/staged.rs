//! Sorted rows that wait on the disk until a tree installs them. Large values go straight into data files, which the
//! install adopts, so they are written only once.
//!
//! ```text
//! DIR/rows   blocks: body_len u32 LE | crc32c u32 LE of the body | body
//!            row:    key_len, value_len, kind, expire_at_ms, record_len, [data file, offset]   varints
//!                    | key | the value, if record_len is 0
//! DIR/seal   magic "UNDBLOAD" | format u32 LE = 1 | body | crc32c u32 LE of all before
//!            body:   shard, replica, length of the rows file, count, ids of the data files     varints
//! ```
//! ## Invariants
//! - Before the seal nothing is durable. The manifest does not name the data files, so the next open deletes them.
//! - The seal is written after the rows, the data files and the manifest that names them are durable.
//! - No tree points into the data files before the install. They are protected from garbage collection for as long as a
//!   [`StagedRows`] exists, and afterwards they live or die like any other data file.

use crate::engine::Engine;
use crate::error::{EngineError, Result};
use crate::gc::codec::Codec;
use crate::gc::data_file::{DataHead, DataWriter};
use crate::manifest::DataRecord;
use crate::tree::entry::{Entry, Input, Place, Pointer, put_varint};
use crate::tree::shared::Shared;
use crate::tree::{Origin, RecordMeta, SegmentRef};
use bytes::{Buf, Bytes};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_types::{GroupId, ReplicaId, ShardId};
use undb_vfs::{File, FileKind, OpenHow, RowYielder, is_in_background, yield_disk};

const ROWS_FILE: &str = "rows";
const SEAL_FILE: &str = "seal";
const MAGIC: &[u8; 8] = b"UNDBLOAD";
const FORMAT: u32 = 1;
const BLOCK_HEAD_BYTES: usize = 8;
const BLOCK_BYTES: usize = 256 << 10;
/// Bounds the time that the seal takes, however large the load is.
const UNSYNCED_BYTES_MAX: u64 = 32 << 20;
/// The same in background mode. A commit waits at the disk for all that one sync writes.
const BACKGROUND_UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// A row to stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewRow<'a> {
    /// The encoded key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The kind of the value.
    pub kind: u32,
    /// When it expires, or 0.
    pub expire_at_ms: u64,
}

/// Writes rows for one tree. After an error it can only be discarded. All methods block.
pub struct RowStager {
    shared: Arc<Shared>,
    dir: PathBuf,
    group: GroupId,
    threshold: u32,
    rows: Arc<dyn File>,
    rows_len: u64,
    synced_len: u64,
    /// The ids of all data files. The open file has the last one.
    ids: Vec<u64>,
    open: Option<DataWriter>,
    finished: Vec<DataRecord>,
    separated_bytes: u64,
}

/// Durable rows. Their data files are protected until this is dropped.
pub struct StagedRows {
    shared: Arc<Shared>,
    dir: PathBuf,
    seal: Seal,
    /// False if a data file has been deleted while nobody protected it.
    is_complete: bool,
}

impl Engine {
    /// Begins to stage rows for the tree of `group` in `dir`, which must be empty and durable.
    pub fn stage_rows(&self, group: GroupId, dir: &Path) -> Result<RowStager> {
        let handle = self.handle(group).ok_or(EngineError::NoTree(group))?;
        let rows = self.shared.fs.open(&dir.join(ROWS_FILE), OpenHow::CreateNew).map_err(write_failed)?;
        rows.set_kind(FileKind::StagedRows);
        Ok(RowStager {
            shared: Arc::clone(&self.shared),
            dir: dir.into(),
            group,
            threshold: handle.index().map_or(u32::MAX, |tree| tree.threshold().max(1)),
            rows,
            rows_len: 0,
            synced_len: 0,
            ids: Vec::new(),
            open: None,
            finished: Vec::new(),
            separated_bytes: 0,
        })
    }

    /// Returns the rows that an earlier process has sealed in `dir`, if any.
    ///
    /// IMPORTANT: call this before the first [`Engine::gc_step`], which would delete their data files.
    pub fn find_staged_rows(&self, dir: &Path) -> Result<Option<StagedRows>> {
        let path = dir.join(SEAL_FILE);
        let seal = match undb_vfs::read_file(&*self.shared.fs, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => Seal::decode(&path, &bytes.map_err(read_failed)?)?,
        };
        let is_complete = self.shared.protect(&seal.ids);
        Ok(Some(StagedRows { shared: Arc::clone(&self.shared), dir: dir.into(), seal, is_complete }))
    }
}

impl RowStager {
    /// Returns the replica for which the rows are staged.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the size of the values that the install does not have to write.
    pub fn separated_bytes(&self) -> u64 {
        self.separated_bytes
    }

    /// Adds rows whose keys ascend from those before. Between two calls only a few KiB stay in memory.
    pub fn add<'a>(&mut self, rows: impl Iterator<Item = NewRow<'a>>) -> Result<()> {
        let (mut block, mut yielder) = (vec![0; BLOCK_HEAD_BYTES], RowYielder::default());
        for NewRow { key, value, kind, expire_at_ms } in rows {
            yielder.count_row(key.len() + value.len());
            for number in [key.len() as u64, value.len() as u64, kind.into(), expire_at_ms] {
                put_varint(&mut block, number);
            }
            let inline = if value.len() >= self.threshold as usize {
                let pointer = self.separate(key, value)?;
                for number in [pointer.record_len.into(), pointer.segment.id, pointer.offset] {
                    put_varint(&mut block, number);
                }
                &[]
            } else {
                put_varint(&mut block, 0);
                value
            };
            block.extend_from_slice(key);
            block.extend_from_slice(inline);
            if block.len() >= BLOCK_BYTES {
                self.write_block(&mut block)?;
            }
        }
        self.write_block(&mut block)?;
        self.open.as_mut().map_or(Ok(()), DataWriter::release_memory)
    }

    fn separate(&mut self, key: &[u8], value: &[u8]) -> Result<Pointer> {
        if self.open.as_ref().is_some_and(|writer| writer.bytes() >= self.shared.options.data_file_bytes) {
            self.finish_data_file()?;
        }
        let writer = match &mut self.open {
            Some(writer) => writer,
            none => {
                let head = |id| DataHead { id, class: 0, created_ms: 0, codec: Codec::Raw };
                let (id, writer) = self.shared.create_data(head)?;
                writer.set_kind(FileKind::InstalledValues);
                self.ids.push(id);
                none.insert(writer)
            }
        };
        self.separated_bytes += value.len() as u64;
        writer.append(self.group, key, value)
    }

    fn finish_data_file(&mut self) -> Result<()> {
        let Some(writer) = self.open.take() else { return Ok(()) };
        let size = writer.finish().map_err(|error| self.shared.poison_unless_full(error))?;
        let (bytes, record_bytes) = (size.bytes, size.record_bytes);
        self.finished.push(DataRecord { bytes, record_bytes, created_ms: 0, class: 0 });
        Ok(())
    }

    fn write_block(&mut self, block: &mut Vec<u8>) -> Result<()> {
        let (head, body) = block.split_at_mut(BLOCK_HEAD_BYTES);
        if body.is_empty() {
            return Ok(());
        }
        head[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
        head[4..].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
        self.rows.write_all_at(block, self.rows_len).map_err(write_failed)?;
        self.rows_len += block.len() as u64;
        block.truncate(BLOCK_HEAD_BYTES);
        let unsynced_bytes_max =
            if is_in_background() { BACKGROUND_UNSYNCED_BYTES_MAX } else { UNSYNCED_BYTES_MAX };
        if self.rows_len - self.synced_len >= unsynced_bytes_max {
            yield_disk();
            self.rows.sync_data().map_err(write_failed)?;
            self.synced_len = self.rows_len;
        }
        Ok(())
    }

    /// Makes all rows durable. Nothing may be added afterwards.
    pub fn seal(&mut self) -> Result<StagedRows> {
        self.finish_data_file()?;
        self.rows.sync_data().map_err(write_failed)?;
        if !self.ids.is_empty() {
            let files: Vec<_> = self.ids.iter().copied().zip(self.finished.iter().copied()).collect();
            self.shared.commit_data(&files, |_| {})?;
        }
        let seal = Seal { group: self.group, rows_len: self.rows_len, ids: self.ids.clone() };
        undb_vfs::write_file_atomic(&*self.shared.fs, &self.dir.join(SEAL_FILE), &seal.encode())
            .map_err(write_failed)?;
        self.ids.clear();
        Ok(StagedRows { shared: Arc::clone(&self.shared), dir: self.dir.clone(), seal, is_complete: true })
    }

    /// Frees the data files of rows that were not sealed. The caller removes the directory.
    ///
    /// A drop does not do this, because by then another process may own the engine and have reused the ids.
    pub fn discard(mut self) {
        self.open = None;
        self.shared.finished(self.ids);
    }
}

impl StagedRows {
    /// Returns the replica for which the rows were staged.
    pub fn group(&self) -> GroupId {
        self.seal.group
    }

    /// Reads the rows in key order, for an install into the tree of `group`. The version of each is 0.
    pub fn read(&self, group: GroupId) -> impl Iterator<Item = Result<(Bytes, Entry)>> + '_ {
        let (mut file, mut at, mut block) = (None, 0, Bytes::new());
        let mut next = move || {
            if block.is_empty() {
                if at >= self.seal.rows_len {
                    return Ok(None);
                }
                let file = match &mut file {
                    Some(file) => file,
                    none => none.insert(self.open_rows(group)?),
                };
                block = self.read_block(&**file, at)?;
                at += (BLOCK_HEAD_BYTES + block.len()) as u64;
            }
            decode_row(&mut block).map(Some)
        };
        std::iter::from_fn(move || next().transpose())
    }

    fn open_rows(&self, group: GroupId) -> Result<Arc<dyn File>> {
        // Garbage collection looks for a value's key in the tree that its data file names.
        if group != self.seal.group {
            return Err(self.corrupt("they were staged for another replica"));
        }
        if !self.is_complete {
            return Err(self.corrupt("a data file is missing"));
        }
        self.shared.fs.open(&self.dir.join(ROWS_FILE), OpenHow::Read).map_err(read_failed)
    }

    fn read_block(&self, file: &dyn File, at: u64) -> Result<Bytes> {
        let mut head = [0; BLOCK_HEAD_BYTES];
        file.read_exact_at(&mut head, at).map_err(read_failed)?;
        let mut head = &head[..];
        let (len, crc, body_at) = (head.get_u32_le(), head.get_u32_le(), at + BLOCK_HEAD_BYTES as u64);
        if len == 0 || body_at + u64::from(len) > self.seal.rows_len {
            return Err(self.corrupt("a block has a wrong length"));
        }
        let mut body = vec![0; len as usize];
        file.read_exact_at(&mut body, body_at).map_err(read_failed)?;
        if crc32c::crc32c(&body) == crc { Ok(body.into()) } else { Err(self.corrupt("checksum differs")) }
    }

    fn corrupt(&self, detail: &str) -> EngineError {
        EngineError::corrupt(format!("staged rows in {}", self.dir.display()), detail)
    }
}

impl Drop for StagedRows {
    fn drop(&mut self) {
        // After a panic in an install, a tree may point into the files without having counted that.
        if !std::thread::panicking() {
            self.shared.finished(self.seal.ids.drain(..));
        }
    }
}

fn decode_row(block: &mut Bytes) -> Result<(Bytes, Entry)> {
    let mut input = Input(block);
    let (key_len, value_len) = (input.varint_u32()? as usize, input.varint_u32()?);
    let (kind, expire_at_ms) = (input.varint_u32()?, input.varint()?);
    let pointer = match input.varint_u32()? {
        0 => None,
        record_len => {
            let segment = SegmentRef { origin: Origin::Data, id: input.varint()? };
            Some(Pointer { segment, offset: input.varint()?, record_len })
        }
    };
    let (rest, inline_len) = (input.0.len(), if pointer.is_none() { value_len as usize } else { 0 });
    if rest < key_len + inline_len {
        return Err(EngineError::corrupt("staged row", "truncated"));
    }
    block.advance(block.len() - rest);
    let key = block.split_to(key_len);
    let place = pointer.map_or_else(|| Place::Inline(block.split_to(inline_len)), Place::At);
    Ok((key, Entry { meta: RecordMeta { expire_at_ms, kind, value_len, ..RecordMeta::default() }, place }))
}

struct Seal {
    group: GroupId,
    rows_len: u64,
    ids: Vec<u64>,
}

impl Seal {
    fn encode(&self) -> Vec<u8> {
        let mut out = [&MAGIC[..], &FORMAT.to_le_bytes()].concat();
        let head = [self.group.shard.0, self.group.replica.0, self.rows_len, self.ids.len() as u64];
        head.iter().chain(&self.ids).for_each(|number| put_varint(&mut out, *number));
        out.extend_from_slice(&crc32c::crc32c(&out).to_le_bytes());
        out
    }

    fn decode(path: &Path, bytes: &[u8]) -> Result<Seal> {
        let checked =
            bytes.split_last_chunk().filter(|(rest, crc)| crc32c::crc32c(rest).to_le_bytes() == **crc);
        let (format, body) = checked
            .and_then(|(rest, _)| rest.strip_prefix(MAGIC)?.split_first_chunk())
            .ok_or_else(|| EngineError::corrupt(path.display().to_string(), "checksum differs"))?;
        let found = u32::from_le_bytes(*format);
        if found > FORMAT {
            return Err(EngineError::NewerFormat { path: path.into(), found, supported: FORMAT });
        }
        let mut input = Input(body);
        let group = GroupId { shard: ShardId(input.varint()?), replica: ReplicaId(input.varint()?) };
        let rows_len = input.varint()?;
        let ids = (0..input.varint()?).map(|_| input.varint()).collect::<Result<_>>()?;
        input.end()?;
        Ok(Seal { group, rows_len, ids })
    }
}

fn write_failed(error: io::Error) -> EngineError {
    EngineError::io("write staged rows", error)
}

fn read_failed(error: io::Error) -> EngineError {
    EngineError::io("read staged rows", error)
}
