//! A file on the device: any bytes for its callers, whole sectors in extents below.
//!
//! ```text
//! 0 ─── bytes ─── written ─── zeros on the device ─── own ─── zeros to readers, anything on the device ─── len
//! ```
//! A sync needs the journal only when `own` or `len` have moved. They stand still in a file that is overwritten, and in one
//! that was allocated from extents which are known to be zeros.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock};

use super::catalog::{Change, Layout};
use super::disk::{BLOCK, ZEROS};
use super::extents::{Extent, Extents};
use super::volume::Volume;
use crate::counters::{FileMeter, padding_bytes};
use crate::os::Tail;
use crate::{Advice, File, FileKind, Located, OpenHow};

/// What the journal takes for a sync. Where writes are smaller, zeros ahead of them cost fewer bytes, and save a flush.
const SMALL_WRITE_BYTES: u64 = 2 * BLOCK as u64;

/// What all handles of a file share. Its extents are free when it is dropped.
pub(super) struct Node {
    id: u64,
    pool: Arc<Extents>,
    /// Changed only by who holds `writer`.
    shape: RwLock<Shape>,
    writer: Mutex<Writer>,
}

struct Shape {
    layout: Layout,
    written: u64,
    /// How often it has given extents back.
    cuts: u64,
}

#[derive(Default)]
struct Writer {
    /// What the catalog has: `len`, `own`, and the number of extents.
    synced: (u64, u64, usize),
    /// The journal may lack that.
    awaits_commit: bool,
    /// Those of the disk, behind the last write.
    changes: u64,
    /// An append finds the beginning of its sector here.
    tail: Tail,
    /// A sliding mean.
    write_bytes: u64,
}

/// When the journal hears of a sync.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Commit {
    Now,
    WithNext,
}

pub(super) struct DeviceFile {
    pub node: Arc<Node>,
    pub volume: Arc<Volume>,
    pub meter: FileMeter,
    pub how: OpenHow,
}

impl File for DeviceFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        if !buf.is_empty() && offset.saturating_add(buf.len() as u64) > self.len()? {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.read(buf, offset)
    }

    fn read_from_memory(&self, buf: &mut [u8], offset: u64) -> bool {
        // Held over the read, so that the extent does not become another file's meanwhile.
        let Some(shape) = self.node.shape.try_read() else { return false };
        let Some(end) = offset.checked_add(buf.len() as u64).filter(|end| *end <= shape.written) else {
            return false;
        };
        matches!(&self.runs(&shape, offset..end)[..], [run] if self.reader().read_from_memory(buf, run.start))
    }

    fn locate(&self, offset: u64, len: usize) -> Option<Located<'_>> {
        let shape = self.node.shape.read();
        let end = offset.checked_add(len as u64).filter(|end| *end <= shape.written)?;
        let [run] = &self.runs(&shape, offset..end)[..] else { return None };
        self.reader().locate(run.start, len)
    }

    fn set_kind(&self, kind: FileKind) {
        self.meter.set_kind(kind);
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_parts_at(&[bytes], offset)
    }

    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        let mut writer = self.writer()?;
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if len == 0 {
            return Ok(());
        }
        let end = offset.saturating_add(len as u64);
        self.grow(end)?;
        writer.write_bytes = (7 * writer.write_bytes + len as u64) / 8;
        let own = self.node.shape.read().layout.own;
        for at in (own..offset).step_by(ZEROS.len()) {
            let gap = at..offset.min(at + ZEROS.len() as u64);
            self.meter.padded(gap.end - at);
            self.write(&mut writer, &[&ZEROS[..(gap.end - at) as usize]], gap)?;
        }
        self.write(&mut writer, parts, offset..end)?;
        self.meter.wrote(len as u64);
        Ok(())
    }

    fn advise(&self, part: Range<u64>, advice: Advice) {
        let disk = match (advice, self.how) {
            (Advice::WillNeed, _) => self.reader(),
            // It has put nothing into the page cache.
            (_, OpenHow::CreateNew) => return,
            _ => &*self.volume.disk.cached,
        };
        let shape = self.node.shape.read();
        let runs = self.runs(&shape, part.start..part.end.min(shape.written));
        drop(shape);
        runs.into_iter().for_each(|run| disk.advise(run, advice));
    }

    fn is_unbuffered(&self) -> bool {
        true
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync(Commit::Now)
    }

    fn sync_with_name(&self) -> io::Result<()> {
        self.sync(Commit::WithNext)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.node.shape.read().layout.len)
    }

    /// The extents behind the end are free after the next sync.
    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut writer = self.writer()?;
        writer.tail = Tail::default();
        let Shape { layout, written, .. } = &mut *self.node.shape.write();
        (layout.len, layout.own, *written) = (len, layout.own.min(len), len.min(*written));
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let _writer = self.writer()?;
        let zeros = self.grow(len)?;
        let layout = &mut self.node.shape.write().layout;
        layout.len = layout.len.max(len);
        if layout.own == zeros.start {
            layout.own = zeros.end.min(layout.len);
        }
        Ok(())
    }
}

impl DeviceFile {
    fn sync(&self, commit: Commit) -> io::Result<()> {
        let mut writer = self.node.writer.lock();
        self.meter.synced();
        let shape = self.node.shape.read();
        let Layout { len, own, ref extents } = shape.layout;
        let count = extents.len().min(len.div_ceil(self.volume.label.extent_bytes) as usize);
        if writer.synced == (len, own, count) && count == extents.len() {
            drop(shape);
            if std::mem::take(&mut writer.awaits_commit) {
                self.volume.commit()?;
            }
            // Not what garbage collection has written since.
            return self.volume.disk.flush_first(writer.changes);
        }
        let kept = writer.synced.2.min(count);
        let (layout, cut) =
            (Layout { len, own, extents: extents[kept..count].to_vec() }, extents[count..].to_vec());
        drop(shape);
        self.volume.change(&Change::Sync { id: self.node.id, kept: kept as u64, layout })?;
        // The journal keeps the order of changes. IMPORTANT: extents that were cut off are free only behind a commit.
        let awaits_commit = commit == Commit::WithNext && cut.is_empty();
        if !awaits_commit {
            self.volume.commit()?;
        }
        (writer.synced, writer.awaits_commit) = ((len, own, count), awaits_commit);
        if !cut.is_empty() {
            let mut shape = self.node.shape.write();
            shape.layout.extents.truncate(count);
            shape.cuts += 1;
            self.node.pool.give_back(&cut);
        }
        Ok(())
    }

    fn writer(&self) -> io::Result<MutexGuard<'_, Writer>> {
        if self.how == OpenHow::Read {
            Err(ErrorKind::PermissionDenied.into())
        } else {
            Ok(self.node.writer.lock())
        }
    }

    /// What a writer brought into the page cache, its next write would have to throw out.
    fn reader(&self) -> &dyn File {
        if self.how == OpenHow::Read { &*self.volume.disk.cached } else { &*self.volume.disk.direct }
    }

    /// Gives zeros behind the end.
    fn read(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        loop {
            let shape = self.node.shape.read();
            let (runs, cuts) = (
                self.runs(&shape, offset..shape.written.min(offset.saturating_add(buf.len() as u64))),
                shape.cuts,
            );
            drop(shape);
            let mut done = 0;
            for run in runs {
                let len = (run.end - run.start) as usize;
                self.reader().read_exact_at(&mut buf[done..][..len], run.start)?;
                done += len;
            }
            buf[done..].fill(0);
            // IMPORTANT: no lock was held, so what was cut off meanwhile may be another file's by now.
            if self.node.shape.read().cuts == cuts {
                return Ok(());
            }
        }
    }

    /// Writes `parts` to `place`, which has its extents and begins at `own` or before.
    fn write(&self, writer: &mut Writer, parts: &[&[u8]], place: Range<u64>) -> io::Result<()> {
        let sector = self.volume.disk.sector_bytes;
        let (start, end) = (place.start - place.start % sector, place.end.next_multiple_of(sector));
        // Taken away: after a write that fails, it says nothing about the file.
        let tail = std::mem::take(&mut writer.tail);
        let mut before = vec![0; (place.start - start) as usize];
        match tail.get(start, before.len()) {
            Some(known) => before.copy_from_slice(known),
            None => self.read(&mut before, start)?,
        }
        let mut behind = vec![0; (end - place.end) as usize];
        if self.how != OpenHow::Overwrite {
            self.read(&mut behind, place.end)?;
        }
        let shape = self.node.shape.read();
        let mut ahead = 0;
        if place.end > shape.layout.own && writer.write_bytes < SMALL_WRITE_BYTES {
            let room =
                shape.layout.len.min(shape.layout.extents.len() as u64 * self.volume.label.extent_bytes);
            ahead = room.next_multiple_of(sector).saturating_sub(end).min(ZEROS.len() as u64);
        }
        self.meter.padded(padding_bytes(&place, sector) + ahead);
        let runs = self.runs(&shape, start..end + ahead);
        drop(shape);
        let sectors = [&[&before[..]], parts, &[&behind, &ZEROS[..ahead as usize]]].concat();
        let mut done = 0;
        let result = runs.into_iter().try_for_each(|run| {
            let from = done;
            done += run.end - run.start;
            self.volume.disk.write(&slice(&sectors, from..done), run.start)
        });
        writer.changes = self.volume.disk.changes();
        let Shape { layout, written, .. } = &mut *self.node.shape.write();
        // A write that has failed may have spoilt zeros.
        result.inspect_err(|_| layout.own = *written)?;
        *written = place.end.max(*written);
        layout.len = layout.len.max(place.end);
        layout.own = layout.own.max(end + ahead).min(layout.len);
        let at = end.saturating_sub(Tail::SECTORS as u64 * sector).max(start);
        writer.tail = Tail { bytes: slice(&sectors, at - start..end - start).concat(), at };
        Ok(())
    }

    /// Takes the extents that `len` bytes lack. Gives the part at the beginning of the new room that is known to be zeros.
    fn grow(&self, len: u64) -> io::Result<Range<u64>> {
        let extent_bytes = self.volume.label.extent_bytes;
        let room = self.node.shape.read().layout.extents.len() as u64 * extent_bytes;
        if len <= room {
            return Ok(room..room);
        }
        let taken = self.volume.take(len - room)?;
        self.node.shape.write().layout.extents.extend(taken.iter().map(|(extent, _)| extent));
        let zeros = taken.iter().take_while(|(_, holds)| *holds == Extent::Zeros).count();
        Ok(room..room + zeros as u64 * extent_bytes)
    }

    /// Where a part of the file lies on the device, in as few pieces as can be.
    fn runs(&self, shape: &Shape, part: Range<u64>) -> Vec<Range<u64>> {
        let label = &self.volume.label;
        let (mut runs, mut at) = (Vec::<Range<u64>>::new(), part.start);
        while at < part.end {
            let (index, within) = (at / label.extent_bytes, at % label.extent_bytes);
            let start = label.extent_at(shape.layout.extents[index as usize]) + within;
            let len = (label.extent_bytes - within).min(part.end - at);
            match runs.last_mut() {
                Some(last) if last.end == start => last.end += len,
                _ => runs.push(start..start + len),
            }
            at += len;
        }
        runs
    }
}

/// The bytes `wanted` of `parts` back to back, without a copy.
fn slice<'a>(parts: &[&'a [u8]], wanted: Range<u64>) -> Vec<&'a [u8]> {
    let mut at = 0;
    let pieces = parts.iter().map(|part| {
        let [from, to] =
            [wanted.start, wanted.end].map(|edge| part.len().min(edge.saturating_sub(at) as usize));
        at += part.len() as u64;
        &part[from..to]
    });
    pieces.filter(|piece| !piece.is_empty()).collect()
}

impl Node {
    pub fn new(id: u64, layout: Layout, pool: &Arc<Extents>) -> Arc<Node> {
        let writer = Writer { synced: (layout.len, layout.own, layout.extents.len()), ..Writer::default() };
        let shape = Shape { written: layout.own, layout, cuts: 0 };
        Arc::new(Node { id, pool: pool.clone(), shape: RwLock::new(shape), writer: Mutex::new(writer) })
    }

    /// Gives an empty file extents with whatever is in them. The catalog hears of it at the first sync.
    pub fn own(&self, layout: Layout) {
        let _writer = self.writer.lock();
        *self.shape.write() = Shape { written: layout.own, layout, cuts: 0 };
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.pool.give_back(&self.shape.get_mut().layout.extents);
    }
}

impl Drop for DeviceFile {
    fn drop(&mut self) {
        // Most files are never written again, and there are many thousands.
        if let Ok(mut writer) = self.writer() {
            writer.tail = Tail::default();
        }
    }
}

impl std::fmt::Debug for DeviceFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeviceFile")
            .field("id", &self.node.id)
            .field("how", &self.how)
            .finish_non_exhaustive()
    }
}
