//! An open sled database whose flushes survive a power failure.
//!
//! On Linux, sled 0.34 flushes with `sync_file_range`, which persists neither the length of its file nor the disk's cache. It
//! never syncs its configuration, its directories, or the files in which it keeps large values.

use super::open::{allocate_last_segment, flush_error};
use crate::error::{EngineError, Result};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};

pub struct Db {
    sled: sled::Db,
    dir: PathBuf,
    /// Held during a flush. Leaf lock.
    synced: Mutex<Synced>,
}

#[derive(Default)]
struct Synced {
    /// The path and length of each file with a large value. sled never rewrites one.
    blobs: HashSet<(PathBuf, u64)>,
    /// The last result of `allocate_last_segment`.
    allocated_for: Option<u64>,
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// sled deletes old values in the background.
fn unless_deleted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl Db {
    /// Takes a database that has just been opened in `dir`, and makes what it has recovered durable.
    pub fn new(sled: sled::Db, dir: PathBuf) -> Result<Self> {
        let db = Self { sled, dir, synced: Mutex::default() };
        db.flush_durably("open")?;
        let names = sync(&db.dir.join("conf")).and_then(|()| sync(&db.dir));
        names.map_err(|error| EngineError::io("sled: open", error))?;
        Ok(db)
    }

    /// Makes all earlier writes durable. `what` names the caller's step in an error.
    pub fn flush_durably(&self, what: &str) -> Result<()> {
        let mut synced = self.synced.lock();
        self.sled.flush().map_err(|error| flush_error(what, error))?;
        let files = self.sync_blobs(&mut synced).and_then(|()| sync(&self.dir.join("db")));
        files.map_err(|error| EngineError::io(format!("sled: {what}"), error))?;
        synced.allocated_for = allocate_last_segment(&self.dir, synced.allocated_for);
        Ok(())
    }

    fn sync_blobs(&self, synced: &mut Synced) -> io::Result<()> {
        let (dir, mut blobs) = (self.dir.join("blobs"), HashSet::new());
        for entry in std::fs::read_dir(&dir)? {
            let entry = entry?;
            blobs.extend(unless_deleted(entry.metadata())?.map(|metadata| (entry.path(), metadata.len())));
        }
        for (path, _) in blobs.difference(&synced.blobs) {
            unless_deleted(sync(path))?;
        }
        if !blobs.is_subset(&synced.blobs) {
            sync(&dir)?;
        }
        synced.blobs = blobs;
        Ok(())
    }
}

impl Deref for Db {
    type Target = sled::Db;

    fn deref(&self) -> &sled::Db {
        &self.sled
    }
}

impl Drop for Db {
    fn drop(&mut self) {
        // sled would panic when it closes on a disk that has failed. The store is about to exit then.
        if unless_deleted(sync(&self.dir.join("db"))).is_err_and(|error| undb_vfs::is_unreadable(&error)) {
            std::mem::forget(self.sled.clone());
        }
    }
}
