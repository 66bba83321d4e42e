//! Writes that lack nothing but a flush of the disk's cache, so that the sync of one file serves another.
//!
//! ext4 sends a direct write over written blocks straight to these blocks, and changes nothing that is needed to find them. Its
//! sync of such a file is a flush of the whole disk. InnoDB's `O_DIRECT_NO_FSYNC` rests on the same. POSIX promises none of it, so
//! all else has a sync of its own: other file systems (they may copy on write), DAX, holes, reserved blocks, a file that grows.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::{fs, io};

use crate::DiskId;

/// Where a file lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Placed {
    pub disk: DiskId,
    /// So many from its beginning are in written blocks.
    pub bytes: u64,
    /// A hash of where those are.
    pub blocks: u64,
}

/// Of a handle that writes past the page cache.
#[derive(Debug, Default)]
pub(crate) struct InPlace {
    /// As of its first sync, and so durably.
    placed: OnceLock<Option<Placed>>,
    /// The furthest that anything was changed.
    changed_end: AtomicU64,
}

impl InPlace {
    /// IMPORTANT: behind a sync. Before it, where the blocks are may be known in memory only.
    pub fn synced(&self, placed: impl FnOnce() -> Option<Placed>) {
        self.placed.get_or_init(placed);
    }

    pub fn changes_up_to(&self, end: u64) {
        self.changed_end.fetch_max(end, SeqCst);
    }

    /// None: not all changes were inside.
    pub fn inside(&self) -> Option<Placed> {
        self.placed.get()?.filter(|placed| self.changed_end.load(SeqCst) <= placed.bytes)
    }

    /// The same, if the kernel agrees. Four system calls, none of which needs the disk.
    pub(super) fn verified(&self, file: &fs::File) -> io::Result<Option<DiskId>> {
        let Some(before) = self.inside() else { return Ok(None) };
        #[cfg(target_os = "linux")]
        ext4::check_writeback(file)?;
        // `e4defrag` moves the blocks of an open file, and `chattr +j` ends its direct writes.
        Ok((placed(file) == Some(before)).then_some(before.disk))
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn placed(_file: &fs::File) -> Option<Placed> {
    None
}

#[cfg(target_os = "linux")]
pub(super) use ext4::placed;

#[cfg(target_os = "linux")]
mod ext4 {
    use std::os::fd::AsRawFd;

    use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, fstatfs, makedev, statx};
    use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

    use super::{DiskId, Placed, fs, io};
    use crate::os::direct::PAGE;

    const MAGIC: rustix::fs::FsWord = 0xEF53;
    /// What lies behind so many counts as unknown.
    const EXTENTS: usize = 256;
    const FS_IOC_FIEMAP: Opcode = opcode::read_write::<Head>(b'f', 11);
    /// The only flag that is harmless.
    const FIEMAP_EXTENT_LAST: u32 = 1;

    /// `struct fiemap` of linux/fiemap.h. `SEEK_HOLE` would not do: it takes reserved blocks for data once they have been read.
    #[repr(C)]
    struct Map(Head, [Extent; EXTENTS]);

    #[repr(C)]
    #[derive(Default)]
    struct Head {
        start: u64,
        length: u64,
        flags: u32,
        mapped_extents: u32,
        extent_count: u32,
        reserved: u32,
    }

    #[repr(C)]
    #[derive(Clone, Copy, Default)]
    struct Extent {
        logical: u64,
        physical: u64,
        length: u64,
        reserved64: [u64; 2],
        flags: u32,
        reserved: [u32; 3],
    }

    pub fn placed(file: &fs::File) -> Option<Placed> {
        let stat = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::SIZE | StatxFlags::DIOALIGN).ok()?;
        let is_direct = stat.stx_dio_offset_align > 0 && !stat.stx_attributes.contains(StatxAttributes::DAX);
        if fstatfs(file).ok()?.f_type != MAGIC || !is_direct {
            return None;
        }
        let Map(head, extents) = map(file, stat.stx_size)?;
        let (mut end, mut blocks) = (0, 0);
        for extent in extents.get(..head.mapped_extents as usize)? {
            if extent.logical != end || extent.flags & !FIEMAP_EXTENT_LAST != 0 {
                break;
            }
            end += extent.length;
            blocks = xxhash_rust::xxh3::xxh3_64_with_seed(&extent.physical.to_le_bytes(), blocks ^ end);
        }
        let disk = DiskId(makedev(stat.stx_dev_major, stat.stx_dev_minor));
        // Writes are filled up to the end of their sector.
        Some(Placed { disk, bytes: end.min(stat.stx_size) / PAGE as u64 * PAGE as u64, blocks })
    }

    /// Where a reader keeps pages in the cache, ext4 writes through them after all, and tells only the next sync if that fails.
    #[expect(unsafe_code, reason = "rustix lacks this call")]
    pub fn check_writeback(file: &fs::File) -> io::Result<()> {
        let all = libc::SYNC_FILE_RANGE_WAIT_BEFORE
            | libc::SYNC_FILE_RANGE_WRITE
            | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        // SAFETY: it takes numbers only, and the descriptor is open.
        match unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, all) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    #[expect(unsafe_code, reason = "the kernel is given memory to write to")]
    fn map(file: &fs::File, length: u64) -> Option<Map> {
        let head = Head { length, extent_count: EXTENTS as u32, ..Head::default() };
        let mut map = Map(head, [Extent::default(); EXTENTS]);
        // SAFETY: the layout is the kernel's, which writes the head and `extent_count` extents at most. Any bytes are valid there.
        unsafe { ioctl(file, Updater::<FS_IOC_FIEMAP, Map>::new(&mut map)) }.ok()?;
        Some(map)
    }
}
