//! An encrypted file: any bytes for its callers, whole blocks of the cipher below.
//!
//! ```text
//! below:   header, 8 KiB | the caller's bytes | 16 bytes more
//! ```
//! The 16 bytes keep the last block whole whatever the length is, also one that a crash has left; and the length is written
//! nowhere. Stealing ciphertext instead would make an append change the block before, which may lie in another sector.
//!
//! An append encrypts the block in which it begins anew, and a reader beside it could get half of each version. So the end of the
//! last write, the *edge*, is kept in memory, and readers take it from there.
//!
//! ## Invariants
//! - A block lies within one sector: after a crash it is the old one or the new one, and both begin with what was durable.
//! - What stands behind the end means nothing, and is cleared before a file grows over it.
//! - Callers read beside a write only where that begins in the edge or behind it, as an append does.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::header::HEADER_BYTES;
use super::xts::{BLOCK, Xts};
use crate::{Advice, File, FileKind, Located, OpenHow};

/// The log begins a write 8 bytes before the end of its last one.
const EDGE_LEN_MAX: usize = 4 * BLOCK;
const STEP: u64 = BLOCK as u64;

#[derive(Debug)]
pub(super) struct EncryptedFile {
    pub file: Arc<dyn File>,
    pub node: Arc<Node>,
    pub how: OpenHow,
}

/// What the handles of a file share while it is written.
#[derive(Debug)]
pub(super) struct Node {
    xts: Xts,
    /// Nothing was ever written from here on. Held for a whole write or resize, and taken before `known`.
    untouched: Mutex<u64>,
    /// Never held over a read or a write.
    known: Mutex<Known>,
}

#[derive(Clone, Copy, Debug)]
struct Known {
    /// The file is at least so long.
    len: u64,
    edge: Edge,
}

/// The last blocks of the last write, plain.
#[derive(Clone, Copy)]
struct Edge {
    at: u64,
    len: usize,
    bytes: [u8; EDGE_LEN_MAX],
}

impl Node {
    pub fn new(xts: Xts, how: OpenHow) -> Self {
        let untouched = Mutex::new(if how == OpenHow::CreateNew { 0 } else { u64::MAX });
        Self { xts, untouched, known: Mutex::new(Known { len: 0, edge: Edge::of(&[], 0) }) }
    }
}

impl File for EncryptedFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.read(buf, offset, |blocks, at| self.file.read_exact_at(blocks, at))
    }

    fn read_from_memory(&self, buf: &mut [u8], offset: u64) -> bool {
        let read = |blocks: &mut [u8], at| match self.file.read_from_memory(blocks, at) {
            true => Ok(()),
            false => Err(io::ErrorKind::WouldBlock.into()),
        };
        self.read(buf, offset, read).is_ok()
    }

    fn locate(&self, offset: u64, len: usize) -> Option<Located<'_>> {
        let end = offset.checked_add(len as u64)?;
        let known = self.known(end).ok().filter(|known| end <= known.len)?;
        let span = blocks_of(offset..end);
        if !known.edge.within(&span).is_empty() {
            return None;
        }
        let below = self.file.locate(HEADER_BYTES + span.start, (span.end - span.start) as usize)?;
        Some(Located {
            offset: below.offset + (offset - span.start),
            sector: below.sector.max(BLOCK),
            xts: Some(&self.node.xts),
            ..below
        })
    }

    fn set_kind(&self, kind: FileKind) {
        self.file.set_kind(kind);
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_parts_at(&[bytes], offset)
    }

    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        if parts.iter().all(|part| part.is_empty()) {
            return Ok(());
        }
        let mut untouched = self.node.untouched.lock();
        if offset > self.known(offset)?.len {
            self.resize(&mut untouched, offset, |below| self.file.set_len(below))?;
        }
        self.write(&mut untouched, parts, offset)
    }

    fn advise(&self, part: Range<u64>, advice: Advice) {
        let below = |at: u64| at.saturating_add(HEADER_BYTES);
        let span = blocks_of(part.start..part.end.min(i64::MAX as u64 / 2));
        let takes_header = span.start == 0 && advice == Advice::DontNeed;
        self.file.advise(if takes_header { 0 } else { below(span.start) }..below(span.end), advice);
    }

    fn is_unbuffered(&self) -> bool {
        self.file.is_unbuffered()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_with_name(&self) -> io::Result<()> {
        self.file.sync_with_name()
    }

    fn len(&self) -> io::Result<u64> {
        len_of(&*self.file)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut untouched = self.node.untouched.lock();
        let resized = self.resize(&mut untouched, len, |below| self.file.set_len(below));
        let mut known = self.node.known.lock();
        known.len = known.len.min(len);
        if known.edge.span().end > len {
            known.edge = Edge::of(&[], 0);
        }
        resized
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.resize(&mut self.node.untouched.lock(), len, |below| self.file.allocate(below))
    }
}

impl EncryptedFile {
    /// With the exact length if that is less than `end`.
    fn known(&self, end: u64) -> io::Result<Known> {
        let mut known = self.node.known.lock();
        if known.len < end {
            known.len = self.len()?;
        }
        Ok(*known)
    }

    fn read(
        &self,
        buf: &mut [u8],
        offset: u64,
        read_below: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        if buf.is_empty() {
            return Ok(());
        }
        let end = offset.saturating_add(buf.len() as u64);
        // IMPORTANT: the edge is taken before the read. Afterwards it may have moved on from a block that was read torn.
        let Known { len, edge } = self.known(end)?;
        if end > len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let span = blocks_of(offset..end);
        let mut blocks = vec![0; (span.end - span.start) as usize];
        read_below(&mut blocks, HEADER_BYTES + span.start)?;
        self.node.xts.decrypt(&mut blocks, span.start);
        edge.lay_over(&mut blocks, span.start);
        buf.copy_from_slice(&blocks[(offset - span.start) as usize..][..buf.len()]);
        Ok(())
    }

    /// At the end of the file or before it. Without bytes it clears what stands behind the end.
    fn write(&self, untouched: &mut u64, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        let end = offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let Known { len, edge } = self.known(end + 1)?;
        let span = blocks_of(offset..end);
        let mut blocks = Vec::with_capacity((span.end - span.start) as usize + BLOCK);
        if span.start < offset {
            blocks.extend_from_slice(&self.block(span.start, &edge)?[..(offset - span.start) as usize]);
        }
        parts.iter().for_each(|part| blocks.extend_from_slice(part));
        if end < span.end && end < len.min(*untouched) && self.how != OpenHow::Overwrite {
            blocks.extend_from_slice(&self.block(span.end - STEP, &edge)?[(end % STEP) as usize..]);
        }
        blocks.resize((span.end - span.start) as usize, 0);
        let edge = Edge::of(&blocks, span.start);
        self.node.xts.encrypt(&mut blocks, span.start);
        if end >= len {
            blocks.resize((end + STEP - span.start) as usize, 0);
        }
        // Before the write: one that fails may have left a part.
        *untouched = end.max(*untouched);
        self.file.write_all_at(&blocks, HEADER_BYTES + span.start)?;
        let mut known = self.node.known.lock();
        *known = Known { len: known.len.max(end), edge };
        Ok(())
    }

    /// One that begins before the end of the file, plain.
    fn block(&self, at: u64, edge: &Edge) -> io::Result<[u8; BLOCK]> {
        let mut block = [0; BLOCK];
        if !edge.span().contains(&at) {
            self.file.read_exact_at(&mut block, HEADER_BYTES + at)?;
            self.node.xts.decrypt(&mut block, at);
        }
        edge.lay_over(&mut block, at);
        Ok(block)
    }

    /// `change` gets the length below.
    fn resize(
        &self,
        untouched: &mut u64,
        len: u64,
        change: impl FnOnce(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let below = len.checked_add(HEADER_BYTES + STEP).ok_or(io::ErrorKind::FileTooLarge)?;
        let before = self.len()?;
        if len > before && *untouched > before {
            self.write(untouched, &[], before)?;
        }
        change(below)
    }
}

impl Edge {
    /// Of whole blocks that begin at `at`.
    fn of(blocks: &[u8], at: u64) -> Self {
        let (len, mut bytes) = (blocks.len().min(EDGE_LEN_MAX), [0; EDGE_LEN_MAX]);
        bytes[..len].copy_from_slice(&blocks[blocks.len() - len..]);
        Self { at: at + (blocks.len() - len) as u64, len, bytes }
    }

    fn span(&self) -> Range<u64> {
        self.at..self.at + self.len as u64
    }

    fn within(&self, other: &Range<u64>) -> Range<u64> {
        self.at.max(other.start)..self.span().end.min(other.end)
    }

    fn lay_over(&self, blocks: &mut [u8], at: u64) {
        let both = self.within(&(at..at + blocks.len() as u64));
        if !both.is_empty() {
            let from = |start: u64| (both.start - start) as usize..(both.end - start) as usize;
            blocks[from(at)].copy_from_slice(&self.bytes[from(self.at)]);
        }
    }
}

/// Without the bytes, which are a user's.
impl std::fmt::Debug for Edge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Edge({:?})", self.span())
    }
}

/// How many bytes of a caller a file below has.
pub(super) fn len_of(below: &dyn File) -> io::Result<u64> {
    Ok(below.len()?.saturating_sub(HEADER_BYTES + STEP))
}

fn blocks_of(bytes: Range<u64>) -> Range<u64> {
    bytes.start - bytes.start % STEP..bytes.end.next_multiple_of(STEP)
}
