//! Many reads at the disk at once: through io_uring where the kernel allows it, else by advice and one after the other.

use std::io;
use std::os::fd::BorrowedFd;

use bytes::Bytes;

use crate::encrypted::Xts;
use crate::{Advice, File};

/// Bytes of a file that are to be read.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    /// Of which file.
    pub file: &'a dyn File,
    /// Where they begin.
    pub offset: u64,
    /// How many.
    pub len: usize,
}

#[cfg(target_os = "linux")]
impl<'a> Part<'a> {
    pub(crate) fn locate(&self) -> Option<Located<'a>> {
        self.file.locate(self.offset, self.len)
    }
}

/// Where the kernel finds such bytes.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only io_uring reads use it"))]
pub struct Located<'a> {
    pub(crate) descriptor: BorrowedFd<'a>,
    pub(crate) offset: u64,
    /// A read begins and ends at a multiple of it; 1 through the page cache.
    pub(crate) sector: usize,
    /// What makes them plain. A sector is then a multiple of its blocks.
    pub(crate) xts: Option<&'a Xts>,
    /// The cache tier would keep the bytes if they were read through [`File::read_exact_at`].
    pub(crate) is_cacheable: bool,
}

/// Gives `each` the number of every part and what [`File::read_exact_at`] would give, in any order, while the disk reads others.
/// Nobody may cut these bytes off their files meanwhile.
#[cfg_attr(not(target_os = "linux"), allow(unused_mut))]
pub fn read_many(parts: &[Part<'_>], mut each: impl FnMut(usize, io::Result<Bytes>)) {
    let mut is_read = vec![false; parts.len()];
    #[cfg(target_os = "linux")]
    if parts.len() > 1 {
        crate::os::ring::read(
            parts,
            |nth| parts[nth].locate(),
            |nth, bytes| {
                is_read[nth] = true;
                each(nth, Ok(bytes));
            },
        );
    }
    // Whatever went wrong there is met again here, so errors come from one place.
    read_remaining(parts, &is_read, each);
}

/// Works like [`read_many`], but fills the cache tier as single reads do. Reads through io_uring bypass that tier, so io_uring is
/// used only if the tier would keep none of the parts.
pub fn read_many_cached(parts: &[Part<'_>], each: impl FnMut(usize, io::Result<Bytes>)) {
    if parts.iter().any(|part| part.file.locate(part.offset, part.len).is_some_and(|at| at.is_cacheable)) {
        read_remaining(parts, &vec![false; parts.len()], each);
    } else {
        read_many(parts, each);
    }
}

/// Works like [`read_many`] for bytes that nobody will read again soon. Large parts that are not in the page cache bypass it.
#[cfg_attr(not(target_os = "linux"), allow(unused_mut))]
pub fn read_many_once(parts: &[Part<'_>], mut each: impl FnMut(usize, io::Result<Bytes>)) {
    let mut is_read = vec![false; parts.len()];
    #[cfg(target_os = "linux")]
    crate::os::bypass::read(parts, &mut is_read, |nth, bytes| each(nth, Ok(bytes)));
    read_remaining(parts, &is_read, each);
}

/// Asks the kernel to prefetch the unread parts, and then reads them one after the other.
fn read_remaining(parts: &[Part<'_>], is_read: &[bool], mut each: impl FnMut(usize, io::Result<Bytes>)) {
    let left = || parts.iter().enumerate().filter(|(nth, _)| !is_read[*nth]);
    for (_, part) in left().skip(1) {
        part.file.advise(part.offset..part.offset.saturating_add(part.len as u64), Advice::WillNeed);
    }
    left().for_each(|(nth, part)| each(nth, read_one(part)));
}

fn read_one(part: &Part<'_>) -> io::Result<Bytes> {
    let mut bytes = vec![0; part.len];
    part.file.read_exact_at(&mut bytes, part.offset)?;
    Ok(bytes.into())
}
