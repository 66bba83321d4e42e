//! The cache tier: what was read from a slow disk is read from a fast one the next time.
//!
//! Log, index and engine read a block or a value always by the same offset and length, so those are the key, with a version of the
//! file.
//!
//! ## Invariants
//! - Whatever happens to the cache's file, a read gives what the file behind it holds.
//! - A change of bytes that were read gives the file a version that no file has had. An append does not.
//! - Callers do not open a name while they rename it.

mod ring;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::{Advice, Counters, DiskId, File, FileKind, Fs, Located, OpenHow, Space};
use ring::Key;
pub use ring::{Cache, CacheCounts, CacheSize};

/// Larger reads are mostly those of merges, scans and garbage collection, which do not come again.
const READ_BYTES_MAX: usize = 96 << 10;

/// A file system with a [`Cache`] before it.
#[derive(Debug)]
pub struct CachedFs {
    fs: Arc<dyn Fs>,
    cache: Arc<Cache>,
    below: PathBuf,
    /// Outlasts the handles: callers keep only some of their files open.
    versions: Mutex<BTreeMap<PathBuf, Arc<Mutex<Version>>>>,
}

#[derive(Debug)]
struct Version {
    id: u64,
    /// Nothing from here on is in the cache.
    read_end: u64,
}

impl Default for Version {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self { id: NEXT.fetch_add(1, Ordering::Relaxed), read_end: 0 }
    }
}

impl CachedFs {
    /// Caches the files of `fs` that lie below a directory.
    pub fn new(fs: Arc<dyn Fs>, below: impl Into<PathBuf>, cache: Arc<Cache>) -> Self {
        Self { fs, cache, below: below.into(), versions: Mutex::default() }
    }

    /// Takes out what is known of a file, or of all in a directory.
    fn forget(&self, path: &Path) -> Vec<(PathBuf, Arc<Mutex<Version>>)> {
        let mut versions = self.versions.lock();
        let names = versions.range(path.to_owned()..).map(|(name, _)| name);
        let names: Vec<PathBuf> = names.take_while(|name| name.starts_with(path)).cloned().collect();
        names.iter().filter_map(|name| versions.remove_entry(name)).collect()
    }
}

impl Fs for CachedFs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn File>> {
        let file = self.fs.open(path, how)?;
        if !path.starts_with(&self.below) {
            return Ok(file);
        }
        let version = self.versions.lock().entry(path.to_owned()).or_default().clone();
        Ok(Arc::new(CachedFile { file, cache: self.cache.clone(), version }))
    }

    fn create_unwiped(&self, path: &Path, len: u64) -> io::Result<bool> {
        self.fs.create_unwiped(path, len)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.rename(from, to)?;
        let moved = self.forget(from);
        self.forget(to);
        let renamed =
            |name: PathBuf| to.iter().chain(name.iter().skip(from.iter().count())).collect::<PathBuf>();
        self.versions.lock().extend(moved.into_iter().map(|(name, version)| (renamed(name), version)));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_file(path).inspect(|()| drop(self.forget(path)))
    }

    fn remove_file_in_steps(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_file_in_steps(path).inspect(|()| drop(self.forget(path)))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_dir_all(path).inspect(|()| drop(self.forget(path)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.fs.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.fs.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs.sync_dir(dir)
    }

    fn order_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs.order_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.fs.lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.fs.space(dir)
    }

    fn step(&self, name: &'static str) -> io::Result<()> {
        self.fs.step(name)
    }

    fn counters(&self) -> Counters {
        self.fs.counters()
    }
}

#[derive(Debug)]
struct CachedFile {
    file: Arc<dyn File>,
    cache: Arc<Cache>,
    version: Arc<Mutex<Version>>,
}

impl CachedFile {
    fn key(&self, offset: u64, len: usize) -> Key {
        let mut version = self.version.lock();
        version.read_end = version.read_end.max(offset.saturating_add(len as u64));
        ((u128::from(offset) << 64) | u128::from(version.id)).to_le_bytes()
    }

    fn is_cached(&self, offset: u64, len: usize) -> bool {
        len <= READ_BYTES_MAX && self.cache.has(&self.key(offset, len), len)
    }

    /// IMPORTANT: behind the change, also one that failed. Whoever has read the old bytes has taken the old version before.
    fn changed(&self, from: u64, outcome: io::Result<()>) -> io::Result<()> {
        let mut version = self.version.lock();
        if from < version.read_end {
            *version = Version::default();
        }
        outcome
    }
}

impl File for CachedFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        if buf.len() > READ_BYTES_MAX {
            return self.file.read_exact_at(buf, offset);
        }
        let key = self.key(offset, buf.len());
        if !self.cache.get(&key, buf) {
            self.file.read_exact_at(buf, offset)?;
            self.cache.put(&key, buf);
        }
        Ok(())
    }

    /// The cache is a disk too. What it lacks goes the long way, or it would never get what is read most.
    fn read_from_memory(&self, buf: &mut [u8], offset: u64) -> bool {
        self.is_cached(offset, buf.len()) && self.file.read_from_memory(buf, offset)
    }

    /// So scans and garbage collection take from the cache what is there, and push nothing out.
    fn locate(&self, offset: u64, len: usize) -> Option<Located<'_>> {
        let located = self.file.locate(offset, len).filter(|_| !self.is_cached(offset, len))?;
        Some(Located { is_cacheable: len <= READ_BYTES_MAX, ..located })
    }

    fn set_kind(&self, kind: FileKind) {
        self.file.set_kind(kind);
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.changed(offset, self.file.write_all_at(bytes, offset))
    }

    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        self.changed(offset, self.file.write_parts_at(parts, offset))
    }

    fn advise(&self, part: Range<u64>, advice: Advice) {
        let len = part.end.saturating_sub(part.start) as usize;
        if advice != Advice::WillNeed || !self.is_cached(part.start, len) {
            self.file.advise(part, advice);
        }
    }

    fn is_unbuffered(&self) -> bool {
        self.file.is_unbuffered()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_with_name(&self) -> io::Result<()> {
        self.file.sync_with_name()
    }

    fn lacks_only_flush_of(&self) -> io::Result<Option<DiskId>> {
        self.file.lacks_only_flush_of()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.changed(len, self.file.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }
}
