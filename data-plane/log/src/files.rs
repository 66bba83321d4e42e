//! Segment files by id, a bounded number of them open.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use quick_cache::sync::Cache;
use undb_vfs::{Advice, File, Fs, OpenHow};

use crate::LogError;
use crate::format::is_cold;

/// The memory that is reserved for an open file: the kernel's file, directory entry and inode, our handle, and its cipher.
pub const OPEN_FILE_BYTES: u64 = 4 << 10;

const SUFFIX: &str = ".seg";
/// Digits of the id in a file name; names sort as ids do.
const DIGITS: usize = 16;
/// So much is allocated for a read without a look at the length of the file, which would be a second system call.
const UNCHECKED_LEN_MAX: usize = 1 << 20;

/// The file of a segment.
pub(crate) fn segment_path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment:0DIGITS$}{SUFFIX}"))
}

/// The segment of a file name.
pub(crate) fn segment_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let plain = digits.len() >= DIGITS && digits.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| digits.parse().ok())?
}

pub(crate) struct Files {
    pub fs: Arc<dyn Fs>,
    pub dir: PathBuf,
    open: Cache<u64, Arc<dyn File>>,
    /// Read while a file is opened, written while one is renamed or removed: no handle of a deleted segment stays in `open`.
    names: RwLock<()>,
    /// How many files have become spare ones.
    recycled: AtomicU64,
    /// The main one, and the cold one.
    tails: [Tail; 2],
}

/// A segment that is written.
#[derive(Default)]
struct Tail {
    segment: AtomicU64,
    /// How much of it is in the file: what lies behind is in memory.
    written: AtomicU64,
    /// If its file may be read through the writer's handle only.
    overwritten: RwLock<Option<(u64, Arc<dyn File>)>>,
}

impl Files {
    pub fn new(fs: Arc<dyn Fs>, dir: PathBuf, open_max: usize) -> Self {
        Files {
            fs,
            dir,
            open: Cache::new(open_max.max(2)),
            names: RwLock::default(),
            recycled: AtomicU64::default(),
            tails: Default::default(),
        }
    }

    pub fn path(&self, segment: u64) -> PathBuf {
        segment_path(&self.dir, segment)
    }

    /// The writer begins with a segment. IMPORTANT: the length is cleared first, so that a reader never
    /// takes the old length for the new segment's.
    pub fn begin_tail(&self, segment: u64, written: u64, overwritten: Option<Arc<dyn File>>) {
        let tail = self.tail(segment);
        *tail.overwritten.write() = overwritten.map(|file| (segment, file));
        tail.written.store(0, Ordering::Release);
        tail.segment.store(segment, Ordering::Release);
        tail.written.store(written, Ordering::Release);
    }

    fn tail(&self, segment: u64) -> &Tail {
        &self.tails[usize::from(is_cold(segment))]
    }

    pub fn tail_is_written(&self, segment: u64, end: u64) {
        self.tail(segment).written.store(end, Ordering::Release);
    }

    /// True when bytes up to `end` of the segment are certainly in its file.
    pub fn is_written(&self, segment: u64, end: u64) -> bool {
        let tail = self.tail(segment);
        let last = tail.segment.load(Ordering::Acquire);
        segment < last || (segment == last && end <= tail.written.load(Ordering::Acquire))
    }

    pub fn get(&self, segment: u64) -> Result<Arc<dyn File>, LogError> {
        if let Some((_, file)) =
            self.tail(segment).overwritten.read().as_ref().filter(|(id, _)| *id == segment)
        {
            return Ok(file.clone());
        }
        if let Some(file) = self.open.get(&segment) {
            return Ok(file);
        }
        let path = self.path(segment);
        undb_vfs::may_wait().map_err(LogError::io("open", &path))?;
        let _named = self.names.read();
        let file = self.fs.open(&path, OpenHow::Read).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => LogError::SegmentGone { segment },
            _ => LogError::io("open", path)(error),
        })?;
        file.advise(0..u64::MAX, Advice::Random);
        self.open.insert(segment, file.clone());
        Ok(file)
    }

    pub fn open_count(&self) -> usize {
        self.open.len()
    }

    pub fn forget(&self, segment: u64) {
        self.open.remove(&segment);
    }

    /// Deletes the file of a segment.
    pub fn remove(&self, segment: u64) -> io::Result<()> {
        self.fs.remove_file(&self.path(segment))?;
        // IMPORTANT: a reader may just have opened it. That handle would keep the disk space for as long as it is cached.
        drop(self.names.write());
        self.forget(segment);
        Ok(())
    }

    /// Makes a spare file of a segment.
    pub fn recycle(&self, segment: u64, spare: &Path) -> io::Result<()> {
        let _nobody_opens = self.names.write();
        self.fs.rename(&self.path(segment), spare)?;
        self.forget(segment);
        self.recycled.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    /// Bytes of a segment file.
    pub fn read(&self, segment: u64, offset: u64, len: usize) -> Result<Vec<u8>, LogError> {
        loop {
            // IMPORTANT: a reader without a pin may be so slow that its file has become another segment meanwhile, with a
            // good record of the same key at the same place. The second try finds its own segment gone.
            let before = self.recycled.load(Ordering::SeqCst);
            let bytes = self.read_once(segment, offset, len)?;
            if self.recycled.load(Ordering::SeqCst) == before {
                return Ok(bytes);
            }
        }
    }

    fn read_once(&self, segment: u64, offset: u64, len: usize) -> Result<Vec<u8>, LogError> {
        let file = self.get(segment)?;
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                LogError::Corrupt { segment, offset, what: format!("file ends within {len} bytes") }
            }
            _ => LogError::io("read", self.path(segment))(error),
        };
        // Bounds the allocation by the file, for an offset and length from a damaged pointer.
        let have = if len > UNCHECKED_LEN_MAX { file.len().map_err(failed)? } else { i64::MAX as u64 };
        if offset.checked_add(len as u64).is_none_or(|end| end > have) {
            return Err(failed(io::ErrorKind::UnexpectedEof.into()));
        }
        let mut bytes = vec![0; len];
        undb_vfs::read_at(&*file, &mut bytes, offset).map_err(failed)?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_names_are_segments() {
        assert_eq!(segment_of("0000000000000042.seg"), Some(42));
        let path = segment_path(Path::new("d"), u64::MAX);
        assert_eq!(segment_of(&path.file_name().expect("name").to_string_lossy()), Some(u64::MAX));
        for name in ["42.seg", "000000000000004x.seg", "0000000000000042.seg.tmp", "+000000000000042.seg"] {
            assert_eq!(segment_of(name), None, "{name}");
        }
    }
}
