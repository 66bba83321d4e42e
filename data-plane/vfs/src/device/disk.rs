//! The device as a row of sectors: locked, read, written, flushed, discarded.

use std::fs;
use std::io::{self, ErrorKind, Seek};
use std::ops::Range;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use super::{DeviceAccess, DeviceOptions};
use crate::os::sector_bytes;
use crate::{Advice, File, Fs, Locked, OpenHow, OsFs, OsOptions, PageCache, is_unreadable};

/// No sector is larger: writing one block never harms another.
pub(super) const BLOCK: usize = 4096;
pub(super) static ZEROS: [u8; 128 << 10] = [0; 128 << 10];
/// A handle writes one thing at a time, and a commit must not queue behind garbage collection and merges.
const WRITERS: usize = 8;

pub(super) struct Disk {
    pub bytes: u64,
    /// Writes begin and end at multiples of this.
    pub sector_bytes: u64,
    /// This open made it, so it is all zeros.
    pub is_new: bool,
    /// Reads as the options say. The kernel drops from its cache what is written past it.
    pub cached: Arc<dyn File>,
    /// Reads past the page cache.
    pub direct: Arc<dyn File>,
    /// Holds the lock. None: the caller opened the device.
    pub locked: Option<fs::File>,
    writers: Vec<Mutex<Arc<dyn File>>>,
    access: DeviceAccess,
    /// Writes and discards that have ended, and how many of them a flush has covered. One is that of whoever had it before.
    changes: AtomicU64,
    flushed: AtomicU64,
    /// Taken before a writer.
    flushing: Mutex<()>,
    poisoned: OnceLock<String>,
}

impl Disk {
    pub fn over(file: Arc<dyn File>, access: DeviceAccess) -> io::Result<Disk> {
        Ok(Disk {
            bytes: file.len()?,
            sector_bytes: 512,
            is_new: false,
            cached: file.clone(),
            direct: file.clone(),
            locked: None,
            writers: vec![Mutex::new(file)],
            access,
            changes: 1.into(),
            flushed: 0.into(),
            flushing: Mutex::default(),
            poisoned: OnceLock::new(),
        })
    }

    pub fn open(path: &Path, options: &DeviceOptions) -> io::Result<Disk> {
        let create_bytes = options.create_bytes.filter(|_| options.access == DeviceAccess::FormatIfBlank);
        let mut locked = lock(path, &DeviceOptions { create_bytes, ..*options })?;
        let found = locked.metadata()?;
        let create_bytes = create_bytes.filter(|_| found.is_file() && found.len() == 0);
        if let Some(bytes) = create_bytes {
            // Half a file would pass for a smaller device at the next start.
            fill(path, bytes).inspect_err(|_| drop(locked.set_len(0)))?;
        }
        let page_cache = match options.os.page_cache {
            PageCache::Always => PageCache::ExceptOverwrites,
            other => other,
        };
        let os = OsFs::with(path, OsOptions { page_cache, ..options.os });
        let how = if options.access == DeviceAccess::ReadOnly { OpenHow::Read } else { OpenHow::Overwrite };
        Ok(Disk {
            bytes: locked.seek(io::SeekFrom::End(0))?,
            sector_bytes: sector_bytes(&locked).unwrap_or(BLOCK) as u64,
            is_new: create_bytes.is_some(),
            cached: os.open(path, OpenHow::Read)?,
            direct: os.open(path, how)?,
            locked: Some(locked),
            writers: (0..WRITERS).map(|_| os.open(path, how).map(Mutex::new)).collect::<io::Result<_>>()?,
            access: options.access,
            changes: 1.into(),
            flushed: 0.into(),
            flushing: Mutex::default(),
            poisoned: OnceLock::new(),
        })
    }

    /// Whole blocks; none for each that the disk does not give any more.
    pub fn read_blocks(&self, at: u64, count: usize) -> io::Result<Vec<Option<Vec<u8>>>> {
        let mut bytes = vec![0; count * BLOCK];
        match self.direct.read_exact_at(&mut bytes, at) {
            Ok(()) => Ok(bytes.chunks(BLOCK).map(|block| Some(block.to_vec())).collect()),
            Err(error) if !is_unreadable(&error) => Err(error),
            Err(_) if count == 1 => Ok(vec![None]),
            Err(_) => {
                (0..count).map(|i| Ok(self.read_blocks(at + (i * BLOCK) as u64, 1)?.remove(0))).collect()
            }
        }
    }

    /// Whole sectors.
    pub fn write(&self, parts: &[&[u8]], at: u64) -> io::Result<()> {
        self.changed(self.writer()?.write_parts_at(parts, at))
    }

    /// IMPORTANT: behind the change. A flush that began during it must not pass for having covered it.
    fn changed<T>(&self, result: T) -> T {
        self.changes.fetch_add(1, SeqCst);
        result
    }

    /// How many have ended so far.
    pub fn changes(&self) -> u64 {
        self.changes.load(SeqCst)
    }

    pub fn flush(&self) -> io::Result<()> {
        self.flush_first(self.changes())
    }

    /// Makes so many changes durable. One flush serves all files, so a commit to a hot and a cold segment needs no second.
    pub fn flush_first(&self, count: u64) -> io::Result<()> {
        let is_due = || self.flushed.load(SeqCst) < count;
        // IMPORTANT: one at a time, until the poison is set. One that succeeds beside a failed one may not be told of the loss.
        let alone = is_due().then(|| self.flushing.lock());
        if alone.is_some() && is_due() {
            let changes = self.changes();
            self.writer()?.sync_data().map_err(|error| self.poison(&error))?;
            self.flushed.store(changes, SeqCst);
        }
        self.check_writable()
    }

    fn writer(&self) -> io::Result<MutexGuard<'_, Arc<dyn File>>> {
        let writer = self.writers.iter().find_map(Mutex::try_lock).unwrap_or_else(|| self.writers[0].lock());
        self.check_writable().map(|()| writer)
    }

    pub fn check_writable(&self) -> io::Result<()> {
        match self.poisoned.get() {
            Some(why) => Err(io::Error::other(why.clone())),
            None if self.access == DeviceAccess::ReadOnly => Err(ErrorKind::ReadOnlyFilesystem.into()),
            None => Ok(()),
        }
    }

    /// Ends all writing. The error never says that the disk is full, since callers would try again.
    pub fn poison(&self, error: &io::Error) -> io::Error {
        let why = || format!("the device may have lost writes ({error}); check it, then restart the store");
        io::Error::other(self.poisoned.get_or_init(why).clone())
    }

    /// Tells page cache and device that nobody needs a part. True: it reads as zeros now, durably after the next flush.
    pub fn discard(&self, part: Range<u64>) -> bool {
        self.cached.advise(part.clone(), Advice::DontNeed);
        // A hole in a plain file would give its room away.
        let is_device = |file: &fs::File| file.metadata().is_ok_and(|found| !found.is_file());
        self.locked.as_ref().is_some_and(|file| is_device(file) && self.changed(punch(file, part)))
    }
}

/// The kernel refuses where the device cannot make zeros by itself; it never writes them instead.
#[cfg(target_os = "linux")]
fn punch(file: &fs::File, part: Range<u64>) -> bool {
    use rustix::fs::{FallocateFlags as Flags, fallocate};
    fallocate(file, Flags::PUNCH_HOLE | Flags::KEEP_SIZE, part.start, part.end - part.start).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn punch(_file: &fs::File, _part: Range<u64>) -> bool {
    false
}

fn lock(path: &Path, options: &DeviceOptions) -> io::Result<fs::File> {
    let mut how = fs::OpenOptions::new();
    how.read(true).write(options.access != DeviceAccess::ReadOnly);
    let kind = fs::metadata(path).map(|found| found.file_type()).ok();
    if kind.is_some_and(|kind| kind.is_block_device()) {
        // Unlike a lock this also holds against mounts, and against another node of the same device in another container.
        return how.custom_flags(rustix::fs::OFlags::EXCL.bits() as i32).open(path).map_err(|error| {
            let busy = "it is mounted, or used by another process; unmount it, stop that process, or name \
                        another device";
            if error.kind() == ErrorKind::ResourceBusy {
                io::Error::new(ErrorKind::WouldBlock, busy)
            } else {
                error
            }
        });
    }
    if kind.is_some_and(|kind| !kind.is_file()) {
        return Err(io::Error::new(ErrorKind::InvalidInput, "name a block device or a plain file instead"));
    }
    // A file there would be in memory, and gone with all its data when the machine restarts.
    if kind.is_none() && path.starts_with("/dev") && !path.starts_with("/dev/shm") {
        return Err(io::Error::new(
            ErrorKind::NotFound,
            "there is no such device; attach it or name another",
        ));
    }
    let file = how.create(options.create_bytes.is_some()).truncate(false).open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => {
            Err(io::Error::new(ErrorKind::WouldBlock, Locked { path: path.to_owned(), pid: None }))
        }
        Err(fs::TryLockError::Error(error)) => Err(error),
    }
}

/// Blocks that are only reserved cost the file system a commit of its own when they are first written, and every sync of
/// the log would wait for it.
fn fill(path: &Path, bytes: u64) -> io::Result<()> {
    let (os, zeros) = (OsFs::default(), vec![0; 1 << 20]);
    let (file, bytes) = (os.open(path, OpenHow::Overwrite)?, bytes - bytes % BLOCK as u64);
    os.sync_dir(path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))?;
    file.set_len(bytes)?;
    file.allocate(bytes)?;
    for at in (0..bytes).step_by(zeros.len()) {
        file.write_all_at(&zeros[..(bytes - at).min(zeros.len() as u64) as usize], at)?;
    }
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Fault, OpKind, SimFs};
    use std::sync::mpsc::channel;
    use std::time::Duration;

    #[test]
    fn no_flush_succeeds_beside_one_that_fails() {
        let dir = tempfile::tempdir().expect("a directory");
        let fs = SimFs::new(dir.path());
        let file = fs.open(&dir.path().join("device"), OpenHow::CreateNew).expect("create");
        let mut disk = Disk::over(file.clone(), DeviceAccess::FormatIfBlank).expect("a disk");
        disk.writers.push(Mutex::new(file));
        let (began, has_begun) = channel();
        let first = Mutex::new(Some(fs.clone()));
        fs.watch(move |_, _| {
            let Some(fs) = first.lock().take() else { return };
            began.send(()).expect("awaited");
            // The second gets its chance to overtake.
            std::thread::sleep(Duration::from_millis(200));
            fs.inject(Fault::new(OpKind::Sync, ErrorKind::Other).times(1));
        });
        std::thread::scope(|scope| {
            scope.spawn(|| disk.flush().expect_err("the first fails"));
            has_begun.recv().expect("begun");
            disk.flush().expect_err("so does the second");
        });
    }
}
