//! Disk space that is held back in a preallocated file, and given up in steps when the disk is full. Nothing is read from it.
//!
//! | Part of the file | Is given up | Pays for |
//! |---|---|---|
//! | The upper half | at once, when little else is free | index flushes, garbage collection and small files |
//! | The next quarter | in steps, whenever nothing else is free | small files and deletes |
//! | The next eighth | in steps, when a write of the log finds no space | deletes |
//! | The last eighth | in the same way | starts, votes and the first entries of new leaders |
//!
//! A restart keeps what is left of the file. Another program can take whatever is free, but not what is still held, so the
//! reserve lasts for many crashes.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use undb_vfs::{File, Fs, OpenHow, is_disk_full};

const FILE_NAME: &str = "reserve";
const STEPS: u64 = 256;
const STEP_BYTES_MIN: u64 = 4096;
const WRITE_BYTES: u64 = 1 << 20;

pub(crate) struct Reserve {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    bytes: u64,
    /// The space that must stay free when more than the last eighth is taken back.
    margin: u64,
    /// Held while the file changes.
    resizing: Mutex<()>,
    held: AtomicU64,
}

impl Reserve {
    /// Takes over the file of an earlier run.
    pub fn open(fs: Arc<dyn Fs>, dir: PathBuf, bytes: u64, margin: u64) -> Self {
        let path = dir.join(FILE_NAME);
        let adopted = fs.open(&path, OpenHow::Write).and_then(|file| {
            let len = file.len()?.min(bytes);
            file.set_len(len)?;
            // A copy of the directory may have made the file sparse.
            file.allocate(len).map(|()| len)
        });
        if adopted.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            let _replaced_later = fs.remove_file(&path);
        }
        Reserve {
            fs,
            dir,
            bytes,
            margin,
            resizing: Mutex::new(()),
            held: AtomicU64::new(adopted.unwrap_or(0)),
        }
    }

    fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    pub fn is_whole(&self) -> bool {
        self.held() == self.bytes
    }

    /// Returns true if less than the last eighth is left.
    pub fn is_low(&self) -> bool {
        self.held() < self.bytes / 8
    }

    /// Gives up a part if the disk is almost full, and otherwise takes back what the free space allows.
    pub fn adjust(&self) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let (free, held) = (self.fs.space(&self.dir)?.free, self.held());
        let (half, eighth) = (self.bytes / 2, self.bytes / 8);
        if held > half && free < self.margin.min(half) {
            self.shrink(half);
            return Ok(());
        }
        let working_bytes = self.bytes / 64;
        if held >= self.bytes / 4 + working_bytes && free < working_bytes {
            self.shrink(held - working_bytes);
            return Ok(());
        }
        let targets = [(self.bytes, self.margin), (half, self.margin), (eighth, eighth / 2)];
        match targets.into_iter().find(|(target, margin)| *target > held && free >= target - held + margin) {
            Some((target, _)) => self.grow(target),
            None => Ok(()),
        }
    }

    /// Gives up one step. Returns false if nothing was left.
    pub fn release_step(&self) -> bool {
        let _resizing = self.resizing.lock();
        let held = self.held();
        if held > 0 {
            self.shrink(held.saturating_sub((self.bytes / STEPS).max(STEP_BYTES_MIN)));
        }
        held > 0
    }

    fn grow(&self, target: u64) -> io::Result<()> {
        let path = self.dir.join(FILE_NAME);
        let how = if self.fs.exists(&path)? { OpenHow::Write } else { OpenHow::CreateNew };
        match self.fs.open(&path, how).and_then(|file| occupy(&*file, target)) {
            Ok(()) => self.held.store(target, Ordering::Relaxed),
            // A failed allocation may keep a part of what it asked for.
            Err(error) if is_disk_full(&error) => self.shrink(self.held()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn shrink(&self, target: u64) {
        let path = self.dir.join(FILE_NAME);
        // A raw device frees the space only with the sync.
        let truncate = || {
            let file = self.fs.open(&path, OpenHow::Write)?;
            file.set_len(target).and_then(|()| file.sync_data())
        };
        // A removal needs neither free space nor a file descriptor.
        let is_truncated = target > 0 && truncate().is_ok();
        if !is_truncated {
            let _nothing_else_helps = self.fs.remove_file(&path);
        }
        self.held.store(if is_truncated { target } else { 0 }, Ordering::Relaxed);
    }
}

/// Makes a file take `len` bytes of the disk. If the file system cannot preallocate, the bytes are written.
fn occupy(file: &dyn File, len: u64) -> io::Result<()> {
    file.allocate(len)?;
    let allocated = file.len()?;
    if allocated >= len {
        return Ok(());
    }
    // A file system that compresses or deduplicates would need no space for zeros.
    let random = RandomState::new();
    for start in (allocated..len).step_by(WRITE_BYTES as usize) {
        let end = len.min(start + WRITE_BYTES);
        let words = (start..end).step_by(size_of::<u64>()).flat_map(|at| random.hash_one(at).to_le_bytes());
        file.write_all_at(&words.take((end - start) as usize).collect::<Vec<u8>>(), start)?;
    }
    file.sync_data()
}
