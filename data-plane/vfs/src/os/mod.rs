//! The real file system.

#[cfg(target_os = "linux")]
pub(crate) mod bypass;
mod direct;
mod dirty_pages;
mod file;
mod huge_page;
pub(crate) mod in_place;
#[cfg(target_os = "linux")]
pub(crate) mod ring;
#[cfg(target_os = "linux")]
mod write_hint;

use std::fs;
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use undb_types::RateLimit;

use crate::counters::{Classes, FileMeter};
use crate::{Counters, File, Fs, Locked, OpenHow, Space, is_out_of_descriptors};
use direct::Direct;
pub(crate) use direct::Tail;
use file::{OsFile, page_cache};

/// What goes through the page cache. On a file system that cannot do without it, everything does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PageCache {
    /// All.
    Always,
    /// All but a file that is being overwritten, whose syncs are cheaper without.
    #[default]
    ExceptOverwrites,
    /// New files only, and only until they are synced.
    Never,
}

/// How the real file system is used.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsOptions {
    /// What goes through the kernel's cache.
    pub page_cache: PageCache,
    /// What all files together may read from the disk and write to it; callers wait for their turn. 0: no limit.
    pub bytes_per_s: u64,
}

/// The real file system. Paths are used as given; the root only names the classes of its counters.
#[derive(Debug, Default)]
pub struct OsFs {
    root: PathBuf,
    classes: Classes,
    page_cache: PageCache,
    limit: Option<Arc<Mutex<RateLimit>>>,
}

impl OsFs {
    /// Counters are kept by the first path component below `root`.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        OsFs::with(root, OsOptions::default())
    }

    /// The same with other options than the default ones.
    pub fn with(root: impl Into<PathBuf>, OsOptions { page_cache, bytes_per_s }: OsOptions) -> Self {
        let limit = (bytes_per_s > 0).then(|| Arc::new(Mutex::new(RateLimit::new(bytes_per_s))));
        OsFs { root: root.into(), classes: Classes::default(), page_cache, limit }
    }
}

fn shrink_unnamed(file: fs::File) -> io::Result<()> {
    let found = file.metadata()?;
    // With another name it is somebody's copy.
    let steps = if found.nlink() > 0 { 0 } else { found.len().div_ceil(SHRINK_BYTES) };
    (0..steps).rev().try_for_each(|left| {
        crate::yield_disk();
        file.set_len(left * SHRINK_BYTES)
    })
}

/// A disk that discards takes about a millisecond for each MiB, and may do nothing else meanwhile. RocksDB has the same in
/// `bytes_max_delete_chunk`. A file system with a journal may still put the steps together.
const SHRINK_BYTES: u64 = 1 << 20;
const DESCRIPTORS_AGAIN: Duration = Duration::from_millis(20);
/// Ten seconds: idle connections, which take most descriptors, are closed within less.
const DESCRIPTORS_TRIES: usize = 500;

fn pause() {
    std::thread::sleep(DESCRIPTORS_AGAIN);
}

/// Opens what is needed to write or to sync, again while there is no descriptor for it. Above, an error here
/// means that nobody knows what is on the disk, and ends a store.
fn patiently(pause: impl Fn(), open: impl Fn() -> io::Result<fs::File>) -> io::Result<fs::File> {
    for _ in 1..DESCRIPTORS_TRIES {
        match open() {
            Err(error) if is_out_of_descriptors(&error) => pause(),
            opened => return opened,
        }
    }
    open()
}

impl Fs for OsFs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(how != OpenHow::Read).create_new(how == OpenHow::CreateNew);
        // Whoever reads can fail and be asked again.
        let file =
            if how == OpenHow::Read { options.open(path)? } else { patiently(pause, || options.open(path))? };
        let is_direct = match how {
            OpenHow::Overwrite => self.page_cache != PageCache::Always,
            OpenHow::Read => self.page_cache == PageCache::Never,
            OpenHow::Write | OpenHow::CreateNew => false,
        };
        let direct = if is_direct { Direct::begin(&file) } else { None };
        if self.limit.is_some() {
            // It would look like a hit in the page cache, which is not counted.
            page_cache::never_read_ahead(&file);
        }
        Ok(Arc::new(OsFile {
            evict_below: (self.page_cache == PageCache::Never && direct.is_none()).then(Default::default),
            in_place: Default::default(),
            meter: FileMeter::new(self.classes.of(&self.root, path)),
            dirty: Default::default(),
            limit: self.limit.clone(),
            file,
            direct,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_file_in_steps(&self, path: &Path) -> io::Result<()> {
        let file = fs::OpenOptions::new().write(true).open(path);
        fs::remove_file(path)?;
        // Where this fails, the space goes back at once.
        let _ = file.and_then(shrink_unnamed);
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        list_real(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.classes.of(&self.root, dir).synced();
        patiently(pause, || fs::File::open(dir))?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut file =
            fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => {
                let mut text = String::new();
                let _ = file.read_to_string(&mut text);
                let locked = Locked { path: path.to_owned(), pid: text.trim().parse().ok() };
                return Err(io::Error::new(io::ErrorKind::WouldBlock, locked));
            }
            Err(fs::TryLockError::Error(error)) => return Err(error),
        }
        file.set_len(0)?;
        file.rewind()?;
        writeln!(file, "{}", std::process::id())?;
        Ok(Box::new(HeldLock(file)))
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        space_real(dir)
    }

    fn counters(&self) -> Counters {
        self.classes.read()
    }
}

/// A locked file. Closing it is not enough to unlock it, because a child process shares the lock between `fork` and `exec`.
struct HeldLock(fs::File);

impl Drop for HeldLock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// Takes a handle out of the page cache, and says in what units such a one writes. None: that cannot be done here.
pub(crate) fn sector_bytes(file: &fs::File) -> Option<usize> {
    Direct::begin(file).map(|direct| direct.sector)
}

/// True when files in this directory are memory that the kernel cannot take back (tmpfs).
pub(crate) fn is_in_memory(dir: &Path) -> bool {
    // TMPFS_MAGIC of linux/magic.h.
    rustix::fs::statfs(dir).is_ok_and(|found| found.f_type == 0x0102_1994)
}

/// Takes the disk space for a range of a file that a library writes itself, in an [`Fs::native_dir`]. The file keeps its length.
#[cfg(target_os = "linux")]
pub fn preallocate_native(path: &Path, offset: u64, len: u64) -> io::Result<()> {
    let file = fs::File::options().write(true).open(path)?;
    Ok(rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, offset, len)?)
}

/// Does nothing, because this system cannot take space beyond the end of a file in the way that Linux can.
#[cfg(not(target_os = "linux"))]
pub fn preallocate_native(_path: &Path, _offset: u64, _len: u64) -> io::Result<()> {
    Ok(())
}

pub(crate) fn list_real(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

pub(crate) fn space_real(dir: &Path) -> io::Result<Space> {
    let stat = rustix::fs::statvfs(dir)?;
    let used = stat.f_blocks.saturating_sub(stat.f_bfree);
    Ok(Space { total: (used + stat.f_bavail) * stat.f_frsize, free: stat.f_bavail * stat.f_frsize })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    #[cfg(target_os = "linux")]
    fn only_tmpfs_counts_as_memory() {
        assert_eq!(["/dev/shm", "/proc"].map(|dir| is_in_memory(Path::new(dir))), [true, false]);
    }

    #[test]
    fn a_lock_is_released_although_a_copy_of_its_descriptor_is_open() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("LOCK");
        let held = HeldLock(fs::File::create(&path).expect("created"));
        held.0.try_lock().expect("locked");
        let _inherited = held.0.try_clone().expect("a copy");
        assert!(OsFs::default().lock(&path).is_err());
        drop(held);
        assert!(OsFs::default().lock(&path).is_ok());
    }

    #[test]
    fn all_files_share_one_limit() {
        let dir = tempfile::tempdir().expect("temp dir");
        let fs = OsFs::with(dir.path(), OsOptions { bytes_per_s: 100_000_000, ..OsOptions::default() });
        let before = std::time::Instant::now();
        for (name, len) in [("a", 100_000), ("b", 10_000_000)] {
            let file = fs.open(&dir.path().join(name), OpenHow::CreateNew).expect("create");
            file.write_all_at(&vec![0; len], 0).expect("write");
        }
        assert!(fs.limit.expect("set").lock().backlog(before) >= Duration::from_millis(101));
    }

    #[test]
    fn a_read_that_memory_cannot_answer_pays_too() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let fs = OsFs::with("", OsOptions { bytes_per_s: 100_000_000, ..OsOptions::default() });
        let before = std::time::Instant::now();
        let file = fs.open(file.path(), OpenHow::Read).expect("open");
        file.read_exact_at(&mut vec![0; 10_000_000], 0).expect_err("no cache has what lies behind the end");
        assert!(fs.limit.expect("set").lock().backlog(before) >= Duration::from_millis(100));
    }

    #[test]
    fn a_sync_that_finds_no_descriptor_waits_for_one() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (missing, paused) = (Cell::new(3), Cell::new(0));
        let open = || match missing.replace(missing.get() - 1) {
            1.. => Err(rustix::io::Errno::MFILE.into()),
            _ => fs::File::open(dir.path()),
        };
        patiently(|| paused.set(paused.get() + 1), open).expect("there is one again");
        assert_eq!(paused.get(), 3);
        let broken = patiently(|| panic!("no use in waiting"), || Err(rustix::io::Errno::IO.into()));
        assert_eq!(
            broken.expect_err("another error").raw_os_error(),
            Some(rustix::io::Errno::IO.raw_os_error())
        );
    }
}
