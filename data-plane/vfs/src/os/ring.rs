//! Reads through io_uring. Container runtimes forbid it by default, so it is only ever a faster way to the same bytes.
//!
//! ## Invariants
//! - A buffer that the kernel may still write to is never freed.
//! - A ring that waits in the pool has nothing under way.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsRawFd;

use bytes::Bytes;
use io_uring::{IoUring, opcode, squeue, types};
use parking_lot::Mutex;

use crate::encrypted::{BLOCK, Xts};
use crate::{Located, Part};

/// Reads of one caller that are under way at once.
const DEPTH: usize = 128;
/// Each takes a descriptor. More callers than this keep a disk busy without.
const RINGS: usize = 8;

/// Each is made when it is first needed. Where the kernel refuses, asking again costs one system call for many reads.
static POOL: [Mutex<Option<IoUring>>; RINGS] = [const { Mutex::new(None) }; RINGS];

/// One read: whole sectors, into memory that begins at one.
struct Read<'a> {
    nth: usize,
    buffer: Vec<u8>,
    /// Where in the buffer the kernel begins, and where what was asked for does.
    sectors_at: usize,
    wanted_at: usize,
    request: squeue::Entry,
    read_bytes: usize,
    xts: Option<&'a Xts>,
}

/// Fills in the parts that it can read whole.
pub(crate) fn read(parts: &[Part<'_>], found: &mut [Option<Bytes>]) {
    let Some(mut slot) = POOL.iter().find_map(Mutex::try_lock) else { return };
    let Some(mut ring) = slot.take().or_else(|| IoUring::new(DEPTH as u32).ok()) else { return };
    for (parts, found) in parts.chunks(DEPTH).zip(found.chunks_mut(DEPTH)) {
        let mut reads: Vec<Read<'_>> = parts.iter().enumerate().filter_map(prepare).collect();
        if complete(&mut ring, &mut reads).is_err() {
            // IMPORTANT: nobody knows which are still under way. The slot stays locked, so this happens a few times at most.
            return std::mem::forget((reads, slot));
        }
        for read in reads {
            let nth = read.nth;
            found[nth] = finish(read, &parts[nth]);
        }
    }
    *slot = Some(ring);
}

/// None: the kernel has given less than was asked for.
fn finish(read: Read<'_>, part: &Part<'_>) -> Option<Bytes> {
    let Read { mut buffer, sectors_at, wanted_at, read_bytes, xts, .. } = read;
    let (wanted, filled) = (wanted_at..wanted_at + part.len, &mut buffer[..sectors_at + read_bytes]);
    if let Some(xts) = xts {
        let skip = part.offset as usize % BLOCK;
        let blocks =
            filled.get_mut(wanted_at - skip..)?.get_mut(..(skip + part.len).next_multiple_of(BLOCK))?;
        xts.decrypt(blocks, part.offset - skip as u64);
    }
    (filled.len() >= wanted.end).then(|| cut(buffer, wanted))
}

/// A small value must not keep whole sectors in memory.
fn cut(buffer: Vec<u8>, wanted: Range<usize>) -> Bytes {
    match wanted.len() < buffer.len() / 2 {
        true => Bytes::copy_from_slice(&buffer[wanted]),
        false => Bytes::from(buffer).slice(wanted),
    }
}

fn prepare<'a>((nth, part): (usize, &Part<'a>)) -> Option<Read<'a>> {
    let Located { descriptor, offset, sector, xts } = part.file.locate(part.offset, part.len)?;
    // To the kernel the highest offset means the position of the file.
    i64::try_from(offset).ok()?;
    let skip = (offset % sector as u64) as usize;
    let len = u32::try_from((skip + part.len).next_multiple_of(sector)).ok()?;
    let mut buffer = vec![0; len as usize + sector - 1];
    let address = buffer.as_ptr().addr();
    let sectors_at = address.next_multiple_of(sector) - address;
    let to = buffer.as_mut_ptr().wrapping_add(sectors_at);
    let request = opcode::Read::new(types::Fd(descriptor.as_raw_fd()), to, len).offset(offset - skip as u64);
    Some(Read {
        nth,
        buffer,
        sectors_at,
        wanted_at: sectors_at + skip,
        request: request.build(),
        read_bytes: 0,
        xts,
    })
}

/// Submits all, and waits for all.
#[expect(unsafe_code, reason = "the kernel is given memory to write to")]
fn complete(ring: &mut IoUring, reads: &mut [Read<'_>]) -> io::Result<()> {
    for (read, tag) in reads.iter().zip(0..) {
        // SAFETY: the request points into the buffer of its read, which is not touched before all completions are taken below,
        // and never freed after an error. Its descriptor is borrowed from a part, which outlives this call.
        unsafe { ring.submission().push(&read.request.clone().user_data(tag)) }.map_err(io::Error::other)?;
    }
    let mut left = reads.len();
    while left > 0 {
        match ring.submit_and_wait(left) {
            Err(error) if !matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {
                return Err(error);
            }
            _ => {}
        }
        for done in ring.completion() {
            reads[done.user_data() as usize].read_bytes = usize::try_from(done.result()).unwrap_or(0);
            left -= 1;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Fs, OpenHow, OsFs};

    #[test]
    fn where_the_kernel_has_rings_they_read_all_but_what_lies_behind_the_end() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = OsFs::default().open(&dir.path().join("file"), OpenHow::CreateNew).expect("create");
        file.write_all_at(b"abcdef", 0).expect("write");
        let mut found = [None, None, None];
        read(&[1, 5, u64::MAX].map(|offset| Part { file: &*file, offset, len: 2 }), &mut found);
        assert_eq!(found, [IoUring::new(1).ok().map(|_| Bytes::from("bc")), None, None]);
    }
}
