//! Reads and writes past the page cache (`O_DIRECT`). The kernel takes whole sectors in aligned memory only; callers ask for
//! any bytes.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;

use super::huge_page::with_huge_page;

/// Memory is aligned to this, and no sector is larger.
pub(super) const PAGE: usize = 4096;
/// So much is read or written at once, whatever the size of a value.
const CHUNK: usize = 1 << 20;

/// What a file that is opened so needs beside its descriptor.
#[derive(Debug)]
pub(super) struct Direct {
    pub sector: usize,
    /// An append begins inside a sector that was just written, and finds the beginning of it here.
    last: Mutex<Tail>,
}

/// The end of the last write.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    pub bytes: Vec<u8>,
    pub at: u64,
}

impl Tail {
    /// The log begins a write a little before the end of its last one.
    pub const SECTORS: usize = 2;

    pub fn get(&self, at: u64, len: usize) -> Option<&[u8]> {
        self.bytes.get(at.checked_sub(self.at)? as usize..)?.get(..len)
    }
}

/// Memory that begins at a page.
#[derive(Debug, Default)]
struct Aligned(Vec<u8>);

impl Aligned {
    /// What it held is kept unless it must grow.
    fn bytes(&mut self, len: usize) -> &mut [u8] {
        if self.0.len() < len + PAGE {
            self.0 = vec![0; len + PAGE];
        }
        let address = self.0.as_ptr().addr();
        &mut self.0[address.next_multiple_of(PAGE) - address..][..len]
    }
}

impl Direct {
    /// Takes an open file out of the page cache. None: its file system cannot do that, and nothing has changed.
    #[cfg(target_os = "linux")]
    pub fn begin(file: &fs::File) -> Option<Direct> {
        use rustix::fs::{AtFlags, OFlags, StatxFlags, fcntl_getfl, fcntl_setfl, statx};
        // Kernels before 6.1 do not say what they need. They keep the page cache: a wrong guess would fail a write.
        let stat = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
        let logical = Some(stat.stx_dio_offset_align as usize).filter(|bytes| *bytes > 0)?;
        // A disk that only pretends to have small sectors reads before it writes one. A partition has no queue of its own.
        let device = match stat.stx_rdev_major {
            0 => format!("/sys/dev/block/{}:{}", stat.stx_dev_major, stat.stx_dev_minor),
            itself => format!("/sys/dev/block/{itself}:{}", stat.stx_rdev_minor),
        };
        let physical = ["queue", "../queue"].iter().find_map(|queue| {
            fs::read_to_string(format!("{device}/{queue}/physical_block_size")).ok()?.trim().parse().ok()
        });
        let sector = physical.unwrap_or(PAGE).min(PAGE).max(logical).max(stat.stx_dio_mem_align as usize);
        if !PAGE.is_multiple_of(sector) {
            return None;
        }
        fcntl_setfl(file, fcntl_getfl(file).ok()? | OFlags::DIRECT).ok()?;
        Some(Direct { sector, last: Mutex::default() })
    }

    #[cfg(not(target_os = "linux"))]
    pub fn begin(_file: &fs::File) -> Option<Direct> {
        None
    }

    pub fn read(&self, file: &fs::File, buf: &mut [u8], mut offset: u64) -> io::Result<()> {
        let mut aligned = Aligned::default();
        for chunk in buf.chunks_mut(CHUNK) {
            let skip = (offset % self.sector as u64) as usize;
            let wanted = skip + chunk.len();
            let sectors = aligned.bytes(wanted.next_multiple_of(self.sector));
            let mut have = 0;
            while have < wanted {
                // Only the end of the file ends a read inside a sector.
                if !have.is_multiple_of(self.sector) {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                let at = offset - skip as u64 + have as u64;
                match rustix::io::retry_on_intr(|| rustix::io::pread(file, &mut sectors[have..], at))? {
                    0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                    read => have += read,
                }
            }
            chunk.copy_from_slice(&sectors[skip..wanted]);
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    /// Writes `parts` back to back, and zeros up to the end of the last sector.
    pub fn write(&self, file: &fs::File, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        let tail = &mut *self.last.lock();
        // Taken away: after a write that fails, it says nothing about the file.
        let known = std::mem::take(tail);
        *tail = with_huge_page(|page| self.write_from(&mut page[..CHUNK], file, parts, offset, &known))?;
        Ok(())
    }

    fn write_from(
        &self,
        buffer: &mut [u8],
        file: &fs::File,
        parts: &[&[u8]],
        offset: u64,
        tail: &Tail,
    ) -> io::Result<Tail> {
        let mut filled = (offset % self.sector as u64) as usize;
        let mut at = offset - filled as u64;
        match tail.get(at, filled) {
            Some(known) => buffer[..filled].copy_from_slice(known),
            None => self.read(file, &mut buffer[..filled], at)?,
        }
        for mut part in parts.iter().copied() {
            while !part.is_empty() {
                if filled == CHUNK {
                    file.write_all_at(buffer, at)?;
                    (at, filled) = (at + CHUNK as u64, 0);
                }
                let (fits, rest) = part.split_at(part.len().min(CHUNK - filled));
                buffer[filled..][..fits.len()].copy_from_slice(fits);
                (filled, part) = (filled + fits.len(), rest);
            }
        }
        let len = filled.next_multiple_of(self.sector);
        buffer[filled..len].fill(0);
        file.write_all_at(&buffer[..len], at)?;
        let from = len.saturating_sub(Tail::SECTORS * self.sector);
        Ok(Tail { bytes: buffer[from..len].to_vec(), at: at + from as u64 })
    }
}
