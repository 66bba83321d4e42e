//! Reads through io_uring. Container runtimes forbid it by default, so it is only ever a faster way to the same bytes.
//!
//! ## Invariants
//! - A buffer that the kernel may still write to is never freed.
//! - A ring that waits in the pool has nothing under way.

use std::io::{self, ErrorKind};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::os::fd::AsRawFd;

use bytes::Bytes;
use io_uring::{IoUring, opcode, squeue, types};
use parking_lot::Mutex;

use crate::encrypted::{BLOCK, Xts};
use crate::{Located, Part};

/// Reads of one caller that are under way at once.
const DEPTH: usize = 128;
/// The disk gets requests in such steps, and works on one while memory is found for the next. In a full control group that takes
/// the kernel long.
const STEP_BYTES: usize = 256 << 10;
/// So many answers are worth waking up for.
const WAKE_AFTER: usize = 8;
/// Each takes a descriptor. More callers than this keep a disk busy without.
const RINGS: usize = 8;

/// Each is made when it is first needed. Where the kernel refuses, asking again costs one system call for many reads.
static POOL: [Mutex<Option<IoUring>>; RINGS] = [const { Mutex::new(None) }; RINGS];

/// One read: whole sectors, into memory that begins at one.
struct Read<'a> {
    buffer: Vec<u8>,
    /// Where in the buffer the kernel begins, and where what was asked for does.
    sectors_at: usize,
    wanted_at: usize,
    request: squeue::Entry,
    xts: Option<&'a Xts>,
}

/// Gives `each` the parts that it can read whole, as they arrive. `locate` gets the number of a part.
pub(crate) fn read<'a>(
    parts: &[Part<'_>],
    locate: impl Fn(usize) -> Option<Located<'a>>,
    mut each: impl FnMut(usize, Bytes),
) {
    let Some(mut slot) = POOL.iter().find_map(Mutex::try_lock) else { return };
    let Some(mut ring) = slot.take().or_else(|| IoUring::new(DEPTH as u32).ok()) else { return };
    for (parts, first) in parts.chunks(DEPTH).zip((0..).step_by(DEPTH)) {
        if complete(&mut ring, parts, |nth| locate(first + nth), |nth, bytes| each(first + nth, bytes))
            .is_err()
        {
            // Its buffers are lost. The slot stays locked, so this happens a few times at most.
            return std::mem::forget(slot);
        }
    }
    *slot = Some(ring);
}

/// Reads one part into the same kind of buffer, but without a ring. Returns `None` if it cannot be read completely.
pub(crate) fn read_alone(part: &Part<'_>, at: Located<'_>) -> Option<Bytes> {
    let mut read = prepare(part, at)?;
    let skip = read.wanted_at - read.sectors_at;
    let sectors = &mut read.buffer[read.sectors_at..][..(skip + part.len).next_multiple_of(at.sector)];
    let read_bytes = rustix::io::pread(at.descriptor, sectors, at.offset - skip as u64).ok()?;
    finish(read, read_bytes, part)
}

/// None: the kernel has given less than was asked for.
fn finish(read: Read<'_>, read_bytes: usize, part: &Part<'_>) -> Option<Bytes> {
    let Read { mut buffer, sectors_at, wanted_at, xts, .. } = read;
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

fn prepare<'a>(part: &Part<'_>, at: Located<'a>) -> Option<Read<'a>> {
    let Located { descriptor, offset, sector, xts, .. } = at;
    // To the kernel the highest offset means the position of the file.
    i64::try_from(offset).ok()?;
    let skip = (offset % sector as u64) as usize;
    let len = u32::try_from((skip + part.len).next_multiple_of(sector)).ok()?;
    let mut buffer = vec![0; len as usize + sector - 1];
    let address = buffer.as_ptr().addr();
    let sectors_at = address.next_multiple_of(sector) - address;
    let to = buffer.as_mut_ptr().wrapping_add(sectors_at);
    let request = opcode::Read::new(types::Fd(descriptor.as_raw_fd()), to, len).offset(offset - skip as u64);
    Some(Read { buffer, sectors_at, wanted_at: sectors_at + skip, request: request.build(), xts })
}

/// Submits all, and waits for all.
#[expect(unsafe_code, reason = "the kernel is given memory to write to")]
fn complete<'a>(
    ring: &mut IoUring,
    parts: &[Part<'_>],
    locate: impl Fn(usize) -> Option<Located<'a>>,
    mut each: impl FnMut(usize, Bytes),
) -> io::Result<()> {
    // IMPORTANT: not freed behind an error or a panic. Nobody knows then which are still under way.
    let mut reads = ManuallyDrop::new(Vec::with_capacity(parts.len()));
    let (mut under_way, mut step_bytes) = (0, 0);
    for (nth, part) in parts.iter().enumerate() {
        reads.push(locate(nth).and_then(|at| prepare(part, at)));
        let Some(read) = &reads[nth] else { continue };
        let request = read.request.clone().user_data(nth as u64);
        // SAFETY: the request points into the buffer of its read, which is neither touched nor freed before its completion is
        // taken below. Its descriptor is borrowed for `'a`, which outlives this call.
        unsafe { ring.submission().push(&request) }.map_err(io::Error::other)?;
        under_way += 1;
        step_bytes += part.len;
        if step_bytes >= STEP_BYTES {
            submit(ring, 0)?;
            step_bytes = 0;
        }
    }
    while under_way > 0 {
        submit(ring, under_way.min(WAKE_AFTER))?;
        for done in ring.completion() {
            let (nth, read_bytes) = (done.user_data() as usize, usize::try_from(done.result()).unwrap_or(0));
            under_way -= 1;
            if let Some(bytes) = reads[nth].take().and_then(|read| finish(read, read_bytes, &parts[nth])) {
                each(nth, bytes);
            }
        }
    }
    drop(ManuallyDrop::into_inner(reads));
    Ok(())
}

/// It may return early, and leave requests for the next call.
fn submit(ring: &IoUring, wait_for: usize) -> io::Result<()> {
    match ring.submit_and_wait(wait_for) {
        Err(error) if !matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => Err(error),
        _ => Ok(()),
    }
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
        let parts = [1, 5, u64::MAX].map(|offset| Part { file: &*file, offset, len: 2 });
        read(&parts, |nth| parts[nth].locate(), |nth, bytes| found[nth] = Some(bytes));
        assert_eq!(found, [IoUring::new(1).ok().map(|_| Bytes::from("bc")), None, None]);
    }
}
