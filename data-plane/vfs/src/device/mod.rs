//! Files on a block device, or in one large file, without a file system between.
//!
//! ```text
//! | label, label | journal: half 0, half 1 | its mirror | extent 0 | extent 1 | ...
//! ```
//! A file is a list of extents of one size. Names and lists are in memory; the journal has their changes. All writes go past
//! the page cache, so a sync never waits for the dirty pages of another file.
//!
//! ## Invariants
//! - The journal calls bytes a file's own only after they were flushed. Behind them a file reads as zeros, so nobody sees what
//!   an extent held before, and nobody has to wipe it. The log asks for files that show it (`create_unwiped`): it can tell.
//! - An extent is free only when the journal durably says so and its file is open nowhere.
//! - A sync of bytes that a file already owns is one flush. One that adds bytes is a flush, the journal, and a flush.
//!   Files that are synced with their names share these: an index table and both copies of its list cost two flushes together.
//! - The journal has room of its own: files can be removed on a full device.
//! - After a failed flush nothing is written or synced any more: nobody knows whose bytes were lost.
//! - Lock order: a file's writer, the journal, the names, the extents. Only the first two are held over I/O; no reader takes them.
//!
//! Unlike a file system, it forgets what was not synced also when only the process ends.
//!
//! Start at `file.rs`; the bytes are in `label.rs`, `journal.rs` and `catalog.rs`.

mod catalog;
mod disk;
mod extents;
mod file;
mod journal;
mod label;
mod volume;

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::counters::{Classes, FileMeter};
use crate::{Counters, File, Fs, Locked, OpenHow, OsOptions, Space, is_disk_full};
use catalog::{Change, DIRECTORY};
use disk::Disk;
use file::DeviceFile;
use volume::Volume;

/// What an open may do to a device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeviceAccess {
    /// A device whose first and last MiB are zeros becomes ours.
    #[default]
    FormatIfBlank,
    /// It must be ours already; a blank one is `NotFound`.
    Existing,
    /// The same, and no byte of it changes.
    ReadOnly,
}

/// How a device is used.
#[derive(Clone, Copy, Debug)]
pub struct DeviceOptions {
    /// The rate limit, and whether reads go through the page cache.
    pub os: OsOptions,
    /// A plain file that is missing or empty is made with this size. All of it is written once, which takes its time.
    pub create_bytes: Option<u64>,
    /// Whether it may be formatted, and written.
    pub access: DeviceAccess,
    /// What a file takes at least; a multiple of 4 KiB, default 256 KiB. It counts when a device is formatted, and is
    /// doubled then until there are at most 1,048,576 extents.
    pub extent_bytes: u64,
}

impl Default for DeviceOptions {
    fn default() -> Self {
        let (os, access) = Default::default();
        DeviceOptions { os, create_bytes: None, access, extent_bytes: 256 << 10 }
    }
}

/// The files of one device. Clones share everything; it stays locked until they and all its files are dropped.
#[derive(Clone)]
pub struct DeviceFs {
    root: PathBuf,
    volume: Arc<Volume>,
    classes: Arc<Classes>,
    locks: Arc<Mutex<HashSet<PathBuf>>>,
}

impl DeviceFs {
    /// Opens a block device or a plain file, whose files then have paths below `root`. The root is not written down.
    /// Refuses a device that is in use (`WouldBlock`), and one that holds anything foreign or is damaged (`InvalidData`).
    pub fn open(device: &Path, root: &Path, options: DeviceOptions) -> io::Result<DeviceFs> {
        Disk::open(device, &options).and_then(|disk| Self::on(disk, root, &options)).map_err(|error| {
            match error.get_ref().is_some_and(|inner| inner.is::<Locked>()) {
                true => error,
                false => io::Error::new(error.kind(), format!("device {}: {error}", device.display())),
            }
        })
    }

    /// The same in a file that is open already, such as one of [`crate::SimFs`]. Nothing is locked or discarded.
    pub fn over(device: Arc<dyn File>, root: &Path, options: DeviceOptions) -> io::Result<DeviceFs> {
        Self::on(Disk::over(device, options.access)?, root, &options)
    }

    fn on(disk: Disk, root: &Path, options: &DeviceOptions) -> io::Result<DeviceFs> {
        let classes = Arc::new(Classes::default());
        let overhead = FileMeter::new(classes.of(root, &root.join("device")));
        let volume = Arc::new(Volume::open(disk, options, overhead)?);
        Ok(DeviceFs { root: root.to_owned(), volume, classes, locks: Arc::default() })
    }

    /// What the catalog calls a path.
    fn name(&self, path: &Path) -> io::Result<PathBuf> {
        let is_plain = |part| matches!(part, Component::Normal(name) if name.to_str().is_some());
        match path.strip_prefix(&self.root) {
            Ok(name) if name.components().all(is_plain) => Ok(name.components().collect()),
            _ => {
                let (path, root) = (path.display(), self.root.display());
                let what = format!("{path} is not on the device, which holds only plain names below {root}");
                Err(io::Error::new(ErrorKind::InvalidInput, what))
            }
        }
    }

    /// The same, where all above the root stands for the root: who makes a directory syncs its parent.
    fn dir_name(&self, path: &Path) -> io::Result<PathBuf> {
        if self.root.starts_with(path) || path == Path::new(".") {
            Ok(PathBuf::new())
        } else {
            self.name(path)
        }
    }
}

impl Fs for DeviceFs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn File>> {
        let name = self.name(path)?;
        if how != OpenHow::Read {
            self.volume.disk.check_writable()?;
        }
        let node =
            if how == OpenHow::CreateNew { self.volume.create(name)? } else { self.volume.node(&name)? };
        let meter = FileMeter::new(self.classes.of(&self.root, path));
        Ok(Arc::new(DeviceFile { node, volume: self.volume.clone(), meter, how }))
    }

    fn create_unwiped(&self, path: &Path, len: u64) -> io::Result<bool> {
        let name = self.name(path)?;
        self.volume.disk.check_writable()?;
        match self.volume.create_unwiped(name, len) {
            Err(error) if is_disk_full(&error) => Ok(false),
            made => made.map(|()| true),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.volume.change(&Change::Rename { from: self.name(from)?, to: self.name(to)? })
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let name = self.name(path)?;
        self.volume.node(&name)?;
        self.volume.change(&Change::Remove { name })
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let name = self.name(path)?;
        self.volume.catalog().check_directory(&name)?;
        self.volume.change(&Change::Remove { name })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut name = PathBuf::new();
        for part in &self.dir_name(path)? {
            name.push(part);
            let made = self.volume.change(&Change::Create { name: name.clone(), id: DIRECTORY });
            if self.volume.catalog().check_directory(&name).is_err() {
                return made;
            }
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.volume.catalog().list(&self.name(dir)?)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.volume.catalog().id(&self.dir_name(path)?).is_ok())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.volume.catalog().check_directory(&self.dir_name(dir)?)?;
        self.classes.of(&self.root, dir).synced();
        self.volume.commit()
    }

    fn order_dir(&self, dir: &Path) -> io::Result<()> {
        // The journal keeps the order of all changes.
        self.volume.catalog().check_directory(&self.dir_name(dir)?)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        // The lock of the device keeps other processes away.
        let name = self.name(path)?;
        if !self.locks.lock().insert(name.clone()) {
            let locked = Locked { path: path.to_owned(), pid: Some(std::process::id()) };
            return Err(io::Error::new(ErrorKind::WouldBlock, locked));
        }
        Ok(Box::new(LockGuard { locks: self.locks.clone(), name }))
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        let Space { total, free } = self.volume.extents.space();
        // The last half of the names counts as room too. A store must stop in time: to free a file it first makes one.
        let names_free = self.volume.catalog().name_bytes_free as u64;
        let by_names = total.div_ceil(self.volume.label.name_bytes_max() as u64 / 2) * names_free;
        Ok(Space { total, free: free.min(by_names) })
    }

    /// The journal has the class `device`. Zeros count as padding of the file that needs them.
    fn counters(&self) -> Counters {
        self.classes.read()
    }
}

impl std::fmt::Debug for DeviceFs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeviceFs").field("root", &self.root).finish_non_exhaustive()
    }
}

struct LockGuard {
    locks: Arc<Mutex<HashSet<PathBuf>>>,
    name: PathBuf,
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.locks.lock().remove(&self.name);
    }
}

fn damaged(what: impl std::fmt::Display) -> io::Error {
    let next = "nothing was changed; replace this store, and its replicas are rebuilt from other stores";
    io::Error::new(ErrorKind::InvalidData, format!("{what}: {next}"))
}

/// Numbers on the device are little-endian and have eight bytes, but for those of extents and checksums.
fn put_numbers(out: &mut Vec<u8>, numbers: &[u64]) {
    out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

fn take_numbers<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    let (numbers, _) = bytes.split_off(..N * 8)?.as_chunks();
    Some(std::array::from_fn(|i| u64::from_le_bytes(numbers[i])))
}

/// Fills up with zeros to `len` bytes, of which the last four are the crc32c of the others.
fn seal(mut bytes: Vec<u8>, len: usize) -> Vec<u8> {
    bytes.resize(len - 4, 0);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

fn unseal(bytes: &[u8]) -> Option<&[u8]> {
    let (body, crc) = bytes.split_last_chunk()?;
    (crc32c::crc32c(body) == u32::from_le_bytes(*crc)).then_some(body)
}
