//! Files of deleted segments that wait to be written again. A sync of blocks that a file already has needs no change of the
//! file system, and a file that is not unlinked keeps no disk busy with discards. PostgreSQL recycles its WAL the same way.
//!
//! ```text
//! 0007.seg ─ rename, sync of the directory ─▶ 7.spare ─ new beginning, sync ─ rename ─▶ 0019.seg
//! ```
//! No old frame, entry or footer in such a file validates: their checksums are salted with the id of their segment. That
//! holds as well for a file that a device has made of the extents of any others.
//!
//! Known limit: that of a value record is not, since it is the same on all replicas. Where a disk drops a write that it has
//! synced, and an older record of the same key and length began at the very same byte, that one is read.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use undb_vfs::{Advice, Fs, OpenHow};

use crate::segment_io::may_preallocate;

const SUFFIX: &str = ".spare";

pub(crate) struct Spares {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    /// Leaf lock, never held over I/O.
    files: Mutex<Vec<PathBuf>>,
    wanted: AtomicUsize,
}

impl Spares {
    /// Deletes those of an earlier run: nobody knows whether their names are durable.
    pub fn open(fs: Arc<dyn Fs>, dir: &Path) -> io::Result<Spares> {
        for name in fs.list(dir)?.iter().filter(|name| name.ends_with(SUFFIX)) {
            fs.remove_file(&dir.join(name))?;
        }
        Ok(Spares { fs, dir: dir.to_owned(), files: Mutex::default(), wanted: AtomicUsize::new(0) })
    }

    pub fn count(&self) -> usize {
        self.files.lock().len()
    }

    /// The name for the file of a segment, if any are kept: the disk has room then, and the log is being written.
    pub fn name_for(&self, segment: u64) -> Option<PathBuf> {
        (self.wanted.load(Ordering::Relaxed) > 0).then(|| self.dir.join(format!("{segment}{SUFFIX}")))
    }

    /// True when one more may be kept.
    pub fn is_short(&self) -> bool {
        self.count() < self.wanted.load(Ordering::Relaxed)
    }

    /// IMPORTANT: only when the name is durable, or a crash could bring the old segment back with the bytes of a new one.
    pub fn add(&self, path: PathBuf) {
        // Garbage collection has just read it. Otherwise the writer would drop these pages, while commits wait.
        if let Ok(file) = self.fs.open(&path, OpenHow::Read) {
            file.advise(0..file.len().unwrap_or(0), Advice::DontNeed);
        }
        self.files.lock().push(path);
    }

    /// One to become `segment`. Where none is left a device has one for nothing, and its commits are then one flush in place of two.
    pub fn take(&self, segment: u64, bytes: u64) -> io::Result<Option<PathBuf>> {
        let kept = self.files.lock().pop();
        match (kept, self.name_for(segment)) {
            (None, Some(path)) if may_preallocate(&*self.fs, &self.dir, bytes)? => {
                Ok(self.fs.create_unwiped(&path, bytes)?.then_some(path))
            }
            (kept, _) => Ok(kept),
        }
    }

    /// Keeps so many at most from now on. True when some were deleted.
    pub fn keep(&self, count: usize) -> bool {
        self.wanted.store(count, Ordering::Relaxed);
        let surplus = {
            let mut files = self.files.lock();
            let kept = count.min(files.len());
            files.split_off(kept)
        };
        surplus.iter().for_each(|path| self.delete(path));
        !surplus.is_empty()
    }

    /// Deletes one that was taken, or never added.
    pub fn delete(&self, path: &Path) {
        if let Err(error) = self.fs.remove_file_in_steps(path) {
            tracing::warn!(path = %path.display(), %error, "failed to delete a spare file; it is removed \
                                                            at the next start");
        }
    }
}
