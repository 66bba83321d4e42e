//! An open file of the real file system.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use rustix::fs::FallocateFlags;
use undb_types::RateLimit;

use super::direct::Direct;
use super::dirty_pages::DirtyPages;
use super::in_place::{InPlace, placed};
use crate::counters::{FileMeter, padding_bytes};
use crate::{Advice, DiskId, File, FileKind, Located};

/// What the smallest read or write costs a disk.
const REQUEST_BYTES_MIN: usize = 4096;
/// A large request pays piece by piece, so that a vote does not wait behind all of it.
const TURN_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct OsFile {
    pub file: fs::File,
    pub meter: FileMeter,
    pub dirty: DirtyPages,
    pub direct: Option<Direct>,
    pub in_place: InPlace,
    /// Where the last write ended, if what is synced must leave the page cache.
    pub evict_below: Option<AtomicU64>,
    /// Of all files together.
    pub limit: Option<Arc<Mutex<RateLimit>>>,
}

impl OsFile {
    fn wait_for_disk(&self, bytes: usize) {
        let Some(limit) = &self.limit else { return };
        for paid in (0..bytes).step_by(TURN_BYTES) {
            let turn = (bytes - paid).clamp(REQUEST_BYTES_MIN, TURN_BYTES);
            let wait = limit.lock().reserve(turn as u64, Instant::now());
            std::thread::sleep(wait);
        }
    }

    fn count_write(&self, part: Range<u64>) {
        match &self.direct {
            Some(direct) => {
                self.meter.wrote(part.end - part.start);
                self.meter.padded(padding_bytes(&part, direct.sector as u64));
            }
            None => self.dirty.wrote(part, &self.meter),
        }
    }
}

impl Drop for OsFile {
    fn drop(&mut self) {
        // The kernel writes back later what nobody has synced.
        self.dirty.written_back(0..u64::MAX, &self.meter);
    }
}

impl File for OsFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        // What the page cache has takes nothing from a neighbour.
        if self.limit.is_some() && self.read_from_memory(buf, offset) {
            return Ok(());
        }
        self.wait_for_disk(buf.len());
        match &self.direct {
            Some(direct) => direct.read(&self.file, buf, offset),
            None => self.file.read_exact_at(buf, offset),
        }
    }

    fn read_from_memory(&self, buf: &mut [u8], offset: u64) -> bool {
        // IMPORTANT: a read that does not wait still makes the kernel fetch what is missing. The next would be a hit, and nobody pays.
        self.direct.is_none()
            && (self.limit.is_none() || page_cache::has(&self.file, offset, buf.len()))
            && page_cache::read(&self.file, buf, offset)
    }

    fn locate(&self, offset: u64, _len: usize) -> Option<Located<'_>> {
        let sector = self.direct.as_ref().map_or(1, |direct| direct.sector);
        // Under a limit each read waits for its turn.
        self.limit.is_none().then(|| Located {
            descriptor: self.file.as_fd(),
            offset,
            sector,
            xts: None,
            is_cacheable: false,
        })
    }

    fn set_kind(&self, kind: FileKind) {
        self.meter.set_kind(kind);
        #[cfg(target_os = "linux")]
        super::write_hint::set(&self.file, kind);
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_parts_at(&[bytes], offset)
    }

    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        let len = parts.iter().map(|part| part.len()).sum();
        self.wait_for_disk(len);
        self.in_place.changes_up_to(offset.saturating_add(len as u64));
        match (&self.direct, parts) {
            (Some(direct), _) => direct.write(&self.file, parts, offset)?,
            (None, [bytes]) => self.file.write_all_at(bytes, offset)?,
            (None, _) => write_gathered(&self.file, parts, offset)?,
        }
        if let Some(end) = &self.evict_below {
            end.store(offset + len as u64, Ordering::Relaxed);
        }
        self.count_write(offset..offset + len as u64);
        Ok(())
    }

    fn advise(&self, part: Range<u64>, advice: Advice) {
        if advice == Advice::DontNeed {
            self.dirty.written_back(part.clone(), &self.meter);
        }
        // What the kernel reads ahead would not be counted against the limit.
        if advice == Advice::DontNeed || (self.direct.is_none() && self.limit.is_none()) {
            page_cache::advise(&self.file, part, advice);
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.meter.synced();
        self.dirty.written_back(0..u64::MAX, &self.meter);
        self.file.sync_data()?;
        if self.direct.is_some() {
            self.in_place.synced(|| placed(&self.file));
        }
        if let Some(end) = &self.evict_below {
            // Not the page that the next append goes on in: it would be read back first.
            self.advise(0..end.load(Ordering::Relaxed), Advice::DontNeed);
        }
        Ok(())
    }

    fn lacks_only_flush_of(&self) -> io::Result<Option<DiskId>> {
        self.in_place.verified(&self.file)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.in_place.changes_up_to(u64::MAX);
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.in_place.changes_up_to(u64::MAX);
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(()),
            // Some file systems cannot reserve space; the file then grows as it is written.
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }
}

/// Without a copy of ours. The kernel takes 1,024 parts at once, and may write less than it was given.
fn write_gathered(file: &fs::File, parts: &[&[u8]], mut offset: u64) -> io::Result<()> {
    let mut slices: Vec<_> =
        parts.iter().filter(|part| !part.is_empty()).map(|part| io::IoSlice::new(part)).collect();
    let mut left = &mut slices[..];
    while !left.is_empty() {
        let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, left, offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        io::IoSlice::advance_slices(&mut left, written);
        offset += written as u64;
    }
    Ok(())
}

#[cfg(target_os = "linux")]
pub(super) mod page_cache {
    use super::{Advice, Range, fs, io};
    use rustix::fs::{Advice as Kernel, fadvise};
    use rustix::io::{ReadWriteFlags, preadv2};

    /// True when all of this part is in memory. Asks the disk for nothing.
    #[expect(unsafe_code, reason = "rustix lacks this call")]
    pub fn has(file: &fs::File, offset: u64, len: usize) -> bool {
        // SAFETY: it takes a number only.
        let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
        let skip = offset % page as u64;
        let len = len + skip as usize;
        let Ok(map) = memmap2::MmapOptions::new().offset(offset - skip).len(len).map_raw_read_only(file)
        else {
            return false;
        };
        let mut pages = vec![0u8; len.div_ceil(page)];
        // SAFETY: the map has `len` bytes and is never touched, and `pages` has a byte for each page of it.
        let code = unsafe { libc::mincore(map.as_mut_ptr().cast(), len, pages.as_mut_ptr()) };
        code == 0 && pages.iter().all(|page| page & 1 == 1)
    }

    /// True when all of `buf` could be filled without waiting for the disk.
    pub fn read(file: &fs::File, buf: &mut [u8], offset: u64) -> bool {
        let len = buf.len();
        preadv2(file, &mut [io::IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT) == Ok(len)
    }

    pub fn advise(file: &fs::File, part: Range<u64>, advice: Advice) {
        let Some(len) = std::num::NonZeroU64::new(part.end.saturating_sub(part.start)) else { return };
        let advice = match advice {
            Advice::WillNeed => Kernel::WillNeed,
            Advice::DontNeed => Kernel::DontNeed,
            Advice::Random => return never_read_ahead(file),
        };
        // Advice that is not taken costs time only.
        let _ = fadvise(file, part.start, Some(len), advice);
    }

    pub fn never_read_ahead(file: &fs::File) {
        let _ = fadvise(file, 0, None, Kernel::Random);
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) mod page_cache {
    use super::{Advice, Range, fs};

    pub fn has(_file: &fs::File, _offset: u64, _len: usize) -> bool {
        false
    }

    pub fn read(_file: &fs::File, _buf: &mut [u8], _offset: u64) -> bool {
        false
    }

    pub fn advise(_file: &fs::File, _part: Range<u64>, _advice: Advice) {}

    pub fn never_read_ahead(_file: &fs::File) {}
}
