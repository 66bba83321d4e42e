//! The traits, and the small types that cross them.

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::encrypted::HeaderDamaged;
use crate::{Counters, FileKind, Located};

/// How a file is opened. Every mode can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenHow {
    /// An existing file, to read.
    Read,
    /// An existing file, to read and write.
    Write,
    /// A file that must not exist yet, to read and write.
    CreateNew,
    /// An existing file that is written anew from front to back, past the page cache where that is possible. A write may put
    /// zeros into the 4 KiB behind it. While it is written, read it through this handle only. What it held may read
    /// as anything.
    Overwrite,
}

/// What will happen to a part of a file. It changes how long reads and syncs take, never what they give.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    /// It is read soon: the disk begins now, beside its other reads.
    WillNeed,
    /// Nobody reads it soon: it may leave the page cache, and what is not written yet begins its way to the disk.
    DontNeed,
    /// Reads through this handle jump about, in the whole file. Left to its guesses, the kernel reads twice what is asked for.
    Random,
}

/// Room on the disk below a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// What is used and what is free, in bytes: the size of the file system without what it keeps for root.
    pub total: u64,
    /// What an unprivileged process may still write, in bytes.
    pub free: u64,
}

/// Somebody else holds the lock. Found inside the `io::Error` (kind `WouldBlock`) of [`Fs::lock`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is locked by {}; stop it or use another directory", .path.display(), holder(.pid))]
pub struct Locked {
    /// The lock file.
    pub path: PathBuf,
    /// The process that holds it, when its file names one.
    pub pid: Option<u32>,
}

fn holder(pid: &Option<u32>) -> String {
    match pid {
        Some(pid) => format!("process {pid}"),
        None => "another process".to_owned(),
    }
}

/// A file system. Cheap to share; all methods block.
pub trait Fs: Send + Sync + Debug + 'static {
    /// Opens a file.
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn File>>;
    /// Makes a file of `len` bytes for [`OpenHow::Overwrite`], if that takes no writes. It may hold what deleted files held.
    /// False: that cannot be done here, or there is no room, and nothing has changed.
    fn create_unwiped(&self, _path: &Path, _len: u64) -> io::Result<bool> {
        Ok(false)
    }
    /// Renames a file or directory, replacing a file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// The same for a large file that nobody needs: its space goes back in steps, so that syncs of others get in between.
    /// Who still has it open, or meets its name after a crash, may find it shorter.
    fn remove_file_in_steps(&self, path: &Path) -> io::Result<()> {
        self.remove_file(path)
    }
    /// Removes a directory and everything in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory and its parents. The new names are durable after `sync_dir` of each parent.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Names in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// True when something has this name.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// The same, where it is soon enough that they are durable no later than any name that changes there from now on.
    fn order_dir(&self, dir: &Path) -> io::Result<()> {
        self.sync_dir(dir)
    }
    /// Takes an advisory lock, held until the guard is dropped; refuses with [`Locked`] when another has it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// Room on the disk.
    fn space(&self, dir: &Path) -> io::Result<Space>;
    /// A named crash point for work that is done around this trait (sled opens its own
    /// files). A simulated crash makes it fail; the real file system does nothing.
    fn step(&self, _name: &'static str) -> io::Result<()> {
        Ok(())
    }
    /// Returns the directory that a library must use for `dir` if it opens its own files, as sled does.
    fn native_dir(&self, dir: &Path) -> io::Result<PathBuf> {
        Ok(dir.to_owned())
    }
    /// What was written and synced through this file system.
    fn counters(&self) -> Counters;
}

/// An open file. Positional only, so that it can be shared between threads.
pub trait File: Send + Sync + Debug {
    /// Fills `buf` from `offset`, or fails with `UnexpectedEof`.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;
    /// The same if these bytes are in memory; never waits for a disk. False: read them the other way, also to learn of an error.
    fn read_from_memory(&self, _buf: &mut [u8], _offset: u64) -> bool {
        false
    }
    /// Where the kernel finds these bytes while the file is open, for [`read_many`](crate::read_many). None: read them here.
    fn locate(&self, _offset: u64, _len: usize) -> Option<Located<'_>> {
        None
    }
    /// Says what this handle is going to write, before its first write. It changes neither contents nor durability. A wrapper
    /// must pass it on.
    fn set_kind(&self, _kind: FileKind) {}
    /// Writes all of `bytes` at `offset`.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Writes `parts` back to back, as one write.
    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        self.write_all_at(&parts.concat(), offset)
    }
    /// True when each write to a new file waits for the disk, with no page cache between: large ones are cheaper then.
    fn is_unbuffered(&self) -> bool {
        false
    }
    /// Says what will happen to a part, without waiting for it.
    fn advise(&self, _part: Range<u64>, _advice: Advice) {}
    /// Makes the contents and the length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// The same, where it is soon enough that they are durable with the next [`Fs::sync_dir`] of the file's directory, and no later
    /// than any name that changes there from now on.
    fn sync_with_name(&self) -> io::Result<()> {
        self.sync_data()
    }
    /// The disk that has all writes of this handle, if they need no more than a flush of its cache. They are durable then when
    /// another file that says the same is written and synced. For a file with one writer, on one thread. An error is a failed sync.
    fn lacks_only_flush_of(&self) -> io::Result<Option<DiskId>> {
        Ok(None)
    }
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// True when the length is 0.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Cuts the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Takes disk space for `len` bytes and extends the file with zeros to at least that. On a file system that cannot
    /// preallocate, it succeeds and leaves the length unchanged.
    fn allocate(&self, len: u64) -> io::Result<()>;
}

/// True when an error says that the disk, or the quota on it, is full.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// True when an error says that the process, or the machine, has no file descriptor left. Nothing was done
/// then, and it passes when others close theirs.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// True when an error, or one of its causes, says that disk space or file descriptors have run out. Neither is damage.
pub fn is_shortage(error: &(dyn std::error::Error + 'static)) -> bool {
    let shared = || error.downcast_ref::<Arc<io::Error>>().map(Arc::as_ref);
    match error.downcast_ref::<io::Error>().or_else(shared) {
        // The `source` of an `io::Error` skips the error that it wraps.
        Some(error) => {
            is_disk_full(error)
                || is_out_of_descriptors(error)
                || error.get_ref().is_some_and(|inner| is_shortage(inner))
        }
        None => error.source().is_some_and(is_shortage),
    }
}

/// True when an error says that the disk does not give these bytes any more: a bad sector, a checksum of the file
/// system, or the header of an encrypted file. What else lies on the disk may be as good as before.
pub fn is_unreadable(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG))
        || error.get_ref().is_some_and(|inner| inner.is::<HeaderDamaged>())
}

/// Tells one disk from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskId(pub(crate) u64);
