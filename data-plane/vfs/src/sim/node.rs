//! One file: the real one holds what is durable, blocks in memory what was written since.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use rustix::io::Errno;

use super::fault::{Crashed, OpKind, Verdict};
use super::{Loss, SimFs, prefix};
use crate::counters::FileMeter;
use crate::os::in_place::{InPlace, Placed};
use crate::{Advice, DiskId, File, FileKind, OpenHow};

const BLOCK: u64 = 4096;
const SECTOR: usize = 512;

#[derive(Debug)]
pub(super) struct Node {
    real: fs::File,
    state: Mutex<State>,
    pub(super) kind: Mutex<FileKind>,
}

#[derive(Debug)]
struct State {
    len: u64,
    /// Real bytes from here on read as zeros: the file was cut and perhaps extended again.
    real_visible: u64,
    blocks: BTreeMap<u64, Block>,
    /// Those that the disk does not give any more.
    bad: BTreeSet<u64>,
    allocated: u64,
    /// By what its last writer said.
    lacks_only_flush: bool,
}

#[derive(Debug)]
struct Block {
    bytes: Vec<u8>,
    /// A failed sync dropped it: still readable, never durable.
    lost: bool,
}

impl Node {
    pub(super) fn new(real: fs::File) -> io::Result<Self> {
        let len = real.metadata()?.len();
        let (blocks, bad) = (BTreeMap::new(), BTreeSet::new());
        let state = State { len, real_visible: len, blocks, bad, allocated: len, lacks_only_flush: false };
        Ok(Node { real, state: Mutex::new(state), kind: Mutex::default() })
    }

    /// Takes over what somebody wrote to the real file by another way.
    pub(super) fn refresh(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.blocks.is_empty() && state.len == state.real_visible {
            let len = self.real.metadata()?.len();
            (state.len, state.real_visible, state.allocated) = (len, len, state.allocated.max(len));
        }
        Ok(())
    }

    /// True when this knows more than the real file.
    pub(super) fn is_dirty(&self) -> bool {
        let state = self.state.lock();
        !state.blocks.is_empty() || !state.bad.is_empty() || state.len != state.real_visible
    }

    pub(super) fn allocated(&self) -> u64 {
        self.state.lock().allocated
    }

    pub(super) fn flip(&self, offset: u64, mask: u8) -> io::Result<()> {
        let mut state = self.state.lock();
        if offset >= state.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(block) = state.blocks.get_mut(&(offset / BLOCK)) {
            block.bytes[(offset % BLOCK) as usize] ^= mask;
        }
        if offset < self.real.metadata()?.len() {
            let mut byte = [0];
            self.real.read_exact_at(&mut byte, offset)?;
            self.real.write_all_at(&[byte[0] ^ mask], offset)?;
        }
        Ok(())
    }

    pub(super) fn spoil(&self, offset: u64) {
        self.state.lock().bad.insert(offset / BLOCK);
    }

    /// One block as it reads now.
    fn block(&self, state: &State, at: u64) -> io::Result<Vec<u8>> {
        if let Some(block) = state.blocks.get(&at) {
            return Ok(block.bytes.clone());
        }
        self.real_block(at, state.real_visible)
    }

    fn real_block(&self, at: u64, visible: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; BLOCK as usize];
        let have = visible.saturating_sub(at * BLOCK).min(BLOCK) as usize;
        self.real.read_exact_at(&mut bytes[..have], at * BLOCK)?;
        Ok(bytes)
    }

    fn read(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.state.lock();
        let end = offset.checked_add(buf.len() as u64).ok_or(io::ErrorKind::InvalidInput)?;
        if end > state.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if state.bad.range(offset / BLOCK..end.div_ceil(BLOCK)).next().is_some() {
            return Err(Errno::IO.into());
        }
        // Most of a file is read as it was synced; tests read whole segments.
        if state.blocks.is_empty() && end <= state.real_visible {
            return self.real.read_exact_at(buf, offset);
        }
        let mut at = offset;
        while at < end {
            let block = self.block(&state, at / BLOCK)?;
            let from = (at % BLOCK) as usize;
            let take = (BLOCK as usize - from).min((end - at) as usize);
            let to = (at - offset) as usize;
            buf[to..to + take].copy_from_slice(&block[from..from + take]);
            at += take as u64;
        }
        Ok(())
    }

    /// Writes what `granted` bytes of growth allow; the rest is `StorageFull`, as a short write is.
    fn write(&self, bytes: &[u8], offset: u64, take: impl FnOnce(u64) -> u64) -> io::Result<()> {
        let mut state = self.state.lock();
        let end = offset.checked_add(bytes.len() as u64).ok_or(io::ErrorKind::InvalidInput)?;
        // Only growth takes room: what is overwritten fits on a full disk too.
        let want = end.saturating_sub(state.allocated);
        let granted = take(want);
        state.allocated += granted;
        let end = end.min(if want > granted { state.allocated.max(offset) } else { end });
        let bytes_fit = &bytes[..(end - offset) as usize];
        let mut at = offset;
        while at < end {
            let mut block = self.block(&state, at / BLOCK)?;
            let into = (at % BLOCK) as usize;
            let len = (BLOCK as usize - into).min((end - at) as usize);
            let from = (at - offset) as usize;
            block[into..into + len].copy_from_slice(&bytes_fit[from..from + len]);
            state.blocks.insert(at / BLOCK, Block { bytes: block, lost: false });
            at += len as u64;
        }
        state.len = state.len.max(end);
        if want > granted { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn set_len(&self, len: u64) -> u64 {
        let mut state = self.state.lock();
        if len < state.len {
            state.blocks.retain(|at, _| at * BLOCK < len);
            if let Some(block) = state.blocks.get_mut(&(len / BLOCK)) {
                block.bytes[(len % BLOCK) as usize..].fill(0);
            }
            state.real_visible = state.real_visible.min(len);
        }
        state.len = len;
        let freed = state.allocated.saturating_sub(len);
        state.allocated -= freed;
        freed
    }

    fn allocate(
        &self,
        len: u64,
        take: impl FnOnce(u64) -> u64,
        give_back: impl FnOnce(u64),
    ) -> io::Result<()> {
        let mut state = self.state.lock();
        let want = len.saturating_sub(state.allocated);
        let granted = take(want);
        if granted < want {
            give_back(granted);
            return Err(io::ErrorKind::StorageFull.into());
        }
        state.allocated += granted;
        state.len = state.len.max(len);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.real_visible < self.real.metadata()?.len() {
            self.real.set_len(state.real_visible)?;
        }
        self.real.set_len(state.len)?;
        let mut blocks = std::mem::take(&mut state.blocks);
        for (at, block) in &blocks {
            if !block.lost {
                let len = state.len.saturating_sub(at * BLOCK).min(BLOCK) as usize;
                self.real.write_all_at(&block.bytes[..len], at * BLOCK)?;
            }
        }
        blocks.retain(|_, block| block.lost);
        state.blocks = blocks;
        state.real_visible = state.len;
        Ok(())
    }

    fn fail_sync(&self) {
        for block in self.state.lock().blocks.values_mut() {
            block.lost = true;
        }
    }

    /// Lets a random part of what was not synced reach the real file.
    pub(super) fn lose(&self, rng: &mut StdRng) -> Loss {
        let state = self.state.lock();
        let Ok(old_len) = self.real.metadata().map(|m| m.len()) else { return Loss::Nothing };
        let cut = state.real_visible < old_len;
        let mode = rng.random_range(0..4);
        let (mut len, mut visible) = (old_len, old_len);
        let takes_len = mode == 1 || (mode > 1 && rng.random_bool(0.7));
        if takes_len && (cut || state.len != old_len) {
            visible = state.real_visible;
            let grown = state.len.saturating_sub(visible) as usize;
            len = visible + if mode == 1 { grown } else { prefix(rng, grown) } as u64;
        }
        let _ = self.real.set_len(visible.min(old_len));
        let _ = self.real.set_len(len);
        let (mut kept, mut is_torn) = (0, false);
        for (at, block) in &state.blocks {
            let start = at * BLOCK;
            if block.lost || start >= len || mode == 0 {
                continue;
            }
            let Ok(before) = self.real_block(*at, len) else { continue };
            let mut bytes = before.clone();
            // Blocks that were never durable may show what the disk held before.
            let fate = if mode == 1 { 0 } else { rng.random_range(0..if start >= old_len { 5 } else { 4 }) };
            match fate {
                0 | 1 => bytes.copy_from_slice(&block.bytes),
                2 => continue,
                3 => {
                    for (old, new) in bytes.chunks_mut(SECTOR).zip(block.bytes.chunks(SECTOR)) {
                        if rng.random_bool(0.5) {
                            old.copy_from_slice(new);
                        }
                    }
                }
                _ => rng.fill_bytes(&mut bytes),
            }
            let keep = (len - start).min(BLOCK) as usize;
            let _ = self.real.write_all_at(&bytes[..keep], start);
            let is_new = bytes[..keep] == block.bytes[..keep];
            kept += usize::from(is_new);
            is_torn |= !is_new && bytes[..keep] != before[..keep];
        }
        match kept {
            _ if is_torn => Loss::Torn,
            _ if kept == state.blocks.len() && (kept == 0 || len >= state.len) => Loss::Nothing,
            0 => Loss::Whole,
            _ => Loss::Part,
        }
    }
}

#[derive(Debug)]
pub(super) struct SimFile {
    pub(super) fs: SimFs,
    pub(super) node: Arc<Node>,
    pub(super) meter: FileMeter,
    pub(super) path: PathBuf,
    pub(super) how: OpenHow,
    pub(super) in_place: InPlace,
}

impl SimFile {
    fn run<T>(&self, kind: OpKind, body: impl FnOnce(&Node) -> io::Result<T>) -> io::Result<T> {
        let writes = matches!(kind, OpKind::Write | OpKind::Resize);
        if writes && self.how == OpenHow::Read {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        if kind == OpKind::Resize {
            self.in_place.changes_up_to(u64::MAX);
        }
        self.fs.run(kind, &self.path, |_| {
            if writes {
                self.node.state.lock().lacks_only_flush = self.in_place.inside().is_some();
            }
            body(&self.node)
        })
    }

    /// The files that its sync makes durable, or fails to.
    fn covered(&self) -> Vec<Arc<Node>> {
        let mut nodes = vec![self.node.clone()];
        if self.in_place.inside().is_some() {
            let files = self.fs.shared.disk.files.lock();
            nodes.extend(files.nodes.values().filter(|node| node.state.lock().lacks_only_flush).cloned());
        }
        nodes
    }
}

impl File for SimFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.run(OpKind::Read, |node| node.read(buf, offset))
    }

    fn set_kind(&self, kind: FileKind) {
        self.meter.set_kind(kind);
        *self.node.kind.lock() = kind;
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.in_place.changes_up_to(offset.saturating_add(bytes.len() as u64));
        self.run(OpKind::Write, |node| node.write(bytes, offset, |want| self.fs.shared.take(want)))?;
        self.meter.wrote(bytes.len() as u64);
        Ok(())
    }

    fn advise(&self, _part: Range<u64>, advice: Advice) {
        self.fs.shared.prefetches.fetch_add(u64::from(advice == Advice::WillNeed), Ordering::Relaxed);
    }

    fn sync_data(&self) -> io::Result<()> {
        let _running = self.fs.shared.disk.running.read();
        self.meter.synced();
        match self.fs.shared.gate.enter(OpKind::Sync, &self.path) {
            Ok(Verdict::Go) => {
                self.covered().iter().try_for_each(|node| node.sync())?;
                let disk = DiskId(Arc::as_ptr(&self.fs.shared.disk).addr() as u64);
                let placed = || Placed { disk, bytes: self.node.state.lock().len, blocks: 0 };
                self.in_place.synced(|| (self.how == OpenHow::Overwrite).then(placed));
                Ok(())
            }
            // Nothing is for sure; the loss decides.
            Ok(Verdict::GoAndCrash) => Err(Crashed::error()),
            Err(error) => {
                if !self.fs.crashed() {
                    self.covered().iter().for_each(|node| node.fail_sync());
                }
                Err(error)
            }
        }
    }

    fn lacks_only_flush_of(&self) -> io::Result<Option<DiskId>> {
        Ok(self.in_place.inside().map(|placed| placed.disk))
    }

    fn len(&self) -> io::Result<u64> {
        self.run(OpKind::Read, |node| Ok(node.state.lock().len))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.run(OpKind::Resize, |node| {
            let freed = node.set_len(len);
            self.fs.shared.give_back(freed);
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let shared = &self.fs.shared;
        if !shared.disk.can_preallocate.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.run(OpKind::Resize, |node| {
            node.allocate(len, |want| shared.take(want), |back| shared.give_back(back))
        })
    }
}
