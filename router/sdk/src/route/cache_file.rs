//! The file of the route cache: a map that is kept in memory, and replaces the file atomically after it has changed.
//!
//! ```text
//! Entries, as protobuf | CRC-32C of that: u32
//! ```
//! A thread writes the file, so callers never wait for the disk, and a burst of route updates costs few writes. Only the owner can
//! read the file, because its tickets open tables. A lock on the directory keeps other clients out.

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

const FILE_NAME: &str = "routes.cache";
const TEMPORARY_NAME: &str = "routes.cache.tmp";
/// The least time between two writes in the background.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// A client that was just dropped holds the lock until its last call has ended, so the lock is tried several times.
const LOCK_ATTEMPTS: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, PartialEq, Message)]
struct Entries {
    #[prost(btree_map = "string, bytes", tag = "1")]
    by_key: BTreeMap<String, Bytes>,
}

impl Entries {
    fn read(path: &Path) -> Option<Self> {
        let contents = fs::read(path).ok()?;
        let (body, checksum) = contents.split_last_chunk()?;
        Self::decode(body).ok().filter(|_| crc32c::crc32c(body) == u32::from_be_bytes(*checksum))
    }
}

/// What the clients and the writing thread share.
struct Shared {
    dir: PathBuf,
    /// Leaf lock.
    entries: Mutex<Entries>,
    /// It is `None` once the cache is closed. Lock rank: before `entries`.
    disk: Mutex<Option<Disk>>,
}

struct Disk {
    locked_dir: File,
    written: Entries,
}

impl Shared {
    fn flush(&self) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let entries = self.entries.lock().clone();
        let Some(disk) = disk.as_mut().filter(|disk| disk.written != entries) else { return Ok(()) };
        let (mut contents, temporary) = (entries.encode_to_vec(), self.dir.join(TEMPORARY_NAME));
        contents.extend(crc32c::crc32c(&contents).to_be_bytes());
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        file.write_all(&contents)?;
        file.sync_all()?;
        fs::rename(temporary, self.dir.join(FILE_NAME))?;
        disk.locked_dir.sync_all()?;
        disk.written = entries;
        Ok(())
    }

    fn flush_or_warn(&self) {
        if let Err(error) = self.flush() {
            tracing::warn!(%error, dir = %self.dir.display(), "cannot write the route cache");
        }
    }
}

/// An open cache. Dropping it writes the last changes, and releases the directory.
pub(super) struct CacheFile {
    shared: Arc<Shared>,
    /// Wakes the writing thread, which ends when this is dropped.
    changed: SyncSender<()>,
}

impl CacheFile {
    pub async fn open(dir: &Path) -> io::Result<Arc<Self>> {
        fs::create_dir_all(dir)?;
        let (locked_dir, mut attempts) = (File::open(dir)?, 1);
        while let Err(error) = locked_dir.try_lock() {
            if attempts == LOCK_ATTEMPTS || !matches!(error, TryLockError::WouldBlock) {
                return Err(error.into());
            }
            attempts += 1;
            tokio::time::sleep(LOCK_PAUSE).await;
        }
        let entries = Entries::read(&dir.join(FILE_NAME)).unwrap_or_default();
        let disk = Mutex::new(Some(Disk { locked_dir, written: entries.clone() }));
        let shared = Arc::new(Shared { dir: dir.to_owned(), entries: Mutex::new(entries), disk });
        let ((changed, changes), writer) = (sync_channel(1), shared.clone());
        std::thread::Builder::new().name("undb route cache".into()).spawn(move || {
            for () in changes {
                writer.flush_or_warn();
                std::thread::sleep(WRITE_INTERVAL);
            }
        })?;
        Ok(Arc::new(Self { shared, changed }))
    }

    pub fn get(&self, key: &str) -> Option<Bytes> {
        self.shared.entries.lock().by_key.get(key).cloned()
    }

    /// Stores an entry, or removes it.
    pub fn set(&self, key: &str, value: Option<Bytes>) {
        match value {
            Some(value) => self.shared.entries.lock().by_key.insert(key.to_owned(), value),
            None => self.shared.entries.lock().by_key.remove(key),
        };
        let _is_already_due = self.changed.try_send(());
    }

    pub fn retain(&self, keeps: impl Fn(&str, &[u8]) -> bool) {
        self.shared.entries.lock().by_key.retain(|key, value| keeps(key, value));
        let _is_already_due = self.changed.try_send(());
    }

    /// Blocks until all changes are durable.
    pub fn flush(&self) -> io::Result<()> {
        self.shared.flush()
    }
}

impl Drop for CacheFile {
    fn drop(&mut self) {
        self.shared.flush_or_warn();
        // A child process that is being started can have a copy of the descriptor, so closing it might not release the lock.
        if let Some(disk) = self.shared.disk.lock().take() {
            let _is_closed_anyway = disk.locked_dir.unlock();
        }
    }
}

/// It leaves out the entries, because they include tickets.
impl std::fmt::Debug for CacheFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CacheFile").field("dir", &self.shared.dir).finish_non_exhaustive()
    }
}
