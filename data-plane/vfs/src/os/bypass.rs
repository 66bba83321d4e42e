//! Reads large parts of ordinary files past the page cache, for callers that read them only once.
//!
//! A cold read through the page cache allocates pages, copies them, and evicts data that is read more often. That takes at least
//! four times the CPU of a direct read. `O_DIRECT` belongs to a descriptor and not to a read, so each call opens its files again.
//! The kernel writes dirty pages before a direct read, so both descriptors return the same bytes.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;

use bytes::Bytes;
use rustix::fs::{OFlags, fcntl_getfl};

use super::direct::PAGE;
use super::file::page_cache;
use super::ring;
use crate::{Located, Part};

/// A smaller part shares much of its pages with other parts, which the page cache would then serve.
const PART_BYTES_MIN: usize = 16 << 10;
/// Without io_uring, direct reads run one after the other, which is fast enough only for parts of this size.
const SEQUENTIAL_BYTES_MIN: usize = 256 << 10;
/// Limits the descriptors that one call opens. Further files are read through the page cache.
const FILES_MAX: usize = 8;

/// The direct handles of one call, by the file's usual descriptor. `None` means that the usual descriptor is to be used.
struct DirectHandles(Vec<(RawFd, Option<fs::File>)>);

impl DirectHandles {
    /// The first large part of each file decides for all parts of that file.
    fn open(parts: &[Part<'_>]) -> DirectHandles {
        let mut handles: Vec<(RawFd, Option<fs::File>)> = Vec::new();
        for part in parts.iter().filter(|part| part.len >= PART_BYTES_MIN) {
            if let Some(at) = part.locate()
                && handles.len() < FILES_MAX
                && handles.iter().all(|(usual, _)| *usual != at.descriptor.as_raw_fd())
            {
                handles.push((at.descriptor.as_raw_fd(), open_unless_cached(at, part.len)));
            }
        }
        DirectHandles(handles)
    }

    /// Returns where to read a part directly, or `None` if the part is to be read as usual.
    fn locate<'a>(&'a self, part: &Part<'a>) -> Option<Located<'a>> {
        let at = part.locate().filter(|_| part.len >= PART_BYTES_MIN)?;
        let (_, handle) = self.0.iter().find(|(usual, _)| *usual == at.descriptor.as_raw_fd())?;
        Some(Located { descriptor: handle.as_ref()?.as_fd(), sector: PAGE, ..at })
    }
}

/// Returns a direct handle, unless the usual handle is direct already, the bytes are cached, or the system refuses.
fn open_unless_cached(at: Located<'_>, len: usize) -> Option<fs::File> {
    if fcntl_getfl(at.descriptor).ok()?.contains(OFlags::DIRECT) {
        return None;
    }
    let path = format!("/proc/self/fd/{}", at.descriptor.as_raw_fd());
    let file = fs::File::options().read(true).custom_flags(libc::O_DIRECT).open(path).ok()?;
    (!page_cache::has(&file, at.offset, len)).then_some(file)
}

/// Gives `each` the parts that it can read completely, and marks them in `is_read`.
pub(crate) fn read(parts: &[Part<'_>], is_read: &mut [bool], mut each: impl FnMut(usize, Bytes)) {
    let handles = DirectHandles::open(parts);
    if parts.len() > 1 {
        let locate = |nth: usize| handles.locate(&parts[nth]).or_else(|| parts[nth].locate());
        ring::read(parts, locate, |nth, bytes| {
            is_read[nth] = true;
            each(nth, bytes);
        });
    }
    for (nth, part) in parts.iter().enumerate() {
        if !is_read[nth]
            && part.len >= SEQUENTIAL_BYTES_MIN
            && let Some(bytes) = handles.locate(part).and_then(|at| ring::read_alone(part, at))
        {
            is_read[nth] = true;
            each(nth, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::sector_bytes;
    use crate::{Advice, Fs, OpenHow, OsFs, read_many_once};

    #[test]
    fn a_large_part_does_not_enter_the_page_cache_where_direct_reads_are_possible() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        let model: Vec<u8> = (0..SEQUENTIAL_BYTES_MIN + 777).map(|at| (at % 251) as u8).collect();
        let file = OsFs::default().open(&path, OpenHow::CreateNew).expect("create");
        file.write_all_at(&model, 0).expect("write");
        file.sync_data().expect("sync");
        file.advise(0..1 << 20, Advice::DontNeed);
        let probe = fs::File::open(&path).expect("open");
        let is_cached = || page_cache::has(&probe, 0, model.len());
        let (was_cached, mut found) = (is_cached(), Vec::new());
        let part = Part { file: &*file, offset: 5, len: model.len() - 5 };
        read_many_once(&[part], |_, bytes| found.extend_from_slice(&bytes.expect("read")));
        assert!(found == model[5..]);
        assert!(was_cached || !is_cached() || sector_bytes(&probe).is_none());
    }
}
