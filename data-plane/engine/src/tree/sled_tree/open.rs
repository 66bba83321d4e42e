//! Opening sled's directory, and what its errors mean.

use super::db::Db;
use crate::error::{EngineError, Result};
use crate::tree::shared::Shared;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use undb_types::GroupId;
use undb_vfs::{is_unreadable, preallocate_native};

/// Of all that reads, changes included. A bad sector is damage of this tree: as a failure of the disk it would end the
/// store, and every start of it anew.
pub fn sled_error(what: &str, error: sled::Error) -> EngineError {
    match error {
        sled::Error::Io(source) if is_unreadable(&source) => {
            EngineError::corrupt("sled tree", format!("{what}: {source}"))
        }
        other => flush_error(what, other),
    }
}

/// Of a flush, which reads nothing: what is on the disk is not known, whatever the disk says.
pub fn flush_error(what: &str, error: sled::Error) -> EngineError {
    match error {
        sled::Error::Io(source) => EngineError::io(format!("sled: {what}"), source),
        other => EngineError::corrupt("sled tree", format!("{what}: {other}")),
    }
}

/// Opens or creates the directory of a generation.
pub fn open_db(shared: &Shared, group: GroupId, generation: u64) -> Result<Db> {
    let dir = shared.tree_dir(group, generation);
    let config = |path| {
        sled::Config::default()
            .path(path)
            .cache_capacity(shared.options.sled_cache_bytes)
            .flush_every_ms(None)
    };
    let mut tries_left = LOCK_TRIES;
    loop {
        remove_torn_snapshots(shared, &dir)?;
        let native = shared.fs.native_dir(&dir).map_err(|e| EngineError::io("sled: copy to TMPDIR", e))?;
        // sled panics at some damage, which must cost only this tree.
        let opened = catch_unwind(AssertUnwindSafe(|| config(native.clone()).open()));
        match opened.map_err(|_| EngineError::corrupt("sled tree", "sled cannot recover its files"))? {
            Ok(db) => return Db::new(db, native),
            Err(e) if tries_left > 0 && is_locked(&e) => tries_left -= 1,
            Err(e) => return Err(sled_error("open", e)),
        }
        std::thread::sleep(LOCK_PAUSE);
    }
}

/// Takes the disk space for the rest of the segment that sled is writing. It must be called after sled has written to its file.
///
/// sled fills that rest with zeros whenever it opens. A store's reserve cannot pay that for every tree, so the store could not
/// start on a full disk.
///
/// Returns the length of the file, or `None` after a failure. It does nothing if `allocated_for`, an earlier result, is that length.
pub fn allocate_last_segment(dir: &Path, allocated_for: Option<u64>) -> Option<u64> {
    const SEGMENT_BYTES: u64 = 512 << 10;
    let path = dir.join("db");
    let allocate = || -> std::io::Result<u64> {
        let len = std::fs::metadata(&path)?.len();
        if allocated_for != Some(len) {
            let start = len.saturating_sub(1) / SEGMENT_BYTES * SEGMENT_BYTES;
            // The length stays as it is, so sled notices nothing.
            preallocate_native(&path, start, SEGMENT_BYTES)?;
        }
        Ok(len)
    };
    // The data is durable either way, and the disk may already be full.
    allocate()
        .inspect_err(|error| {
            tracing::debug!(%error, dir = %dir.display(), "failed to preallocate a segment of sled");
        })
        .ok()
}

/// sled writes its own small snapshot, `snap.N`, under the name `snap.N.generating` first. A crash may leave that torn;
/// sled 0.34.7 would take it for the newest snapshot and refuse to open. Without it the one before is used.
fn remove_torn_snapshots(shared: &Shared, dir: &Path) -> Result<()> {
    let failed = |e| EngineError::io("sled: clean up", e);
    for name in shared.fs.list(dir).map_err(failed)? {
        if name.starts_with("snap.") && name.ends_with(".generating") {
            tracing::warn!(dir = %dir.display(), name, "removed an incomplete sled snapshot");
            shared.fs.remove_file(&dir.join(name)).map_err(failed)?;
        }
    }
    Ok(())
}

/// sled lets go of its lock only when its last background job ends, which may be after the tree was dropped.
/// The store's own lock says that no other process is here.
const LOCK_TRIES: u32 = 200;
const LOCK_PAUSE: std::time::Duration = std::time::Duration::from_millis(25);

fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(e) if e.to_string().contains("could not acquire lock"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_segment_is_allocated_only_if_the_length_of_the_file_has_changed() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().expect("a directory");
        let file = std::fs::File::create(dir.path().join("db")).expect("a file");
        file.set_len(100).expect("a sparse file");
        for (allocated_for, has_segment) in [(100, false), (50, true)] {
            assert_eq!(allocate_last_segment(dir.path(), Some(allocated_for)), Some(100));
            let metadata = file.metadata().expect("its metadata");
            assert_eq!((metadata.len(), metadata.blocks() >= 1024), (100, has_segment));
        }
    }

    #[test]
    fn a_bad_sector_costs_the_tree_and_a_failed_flush_the_engine() {
        let eio = || sled::Error::Io(std::io::Error::from_raw_os_error(5));
        assert!(matches!(sled_error("write", eio()), EngineError::Corrupt { .. }));
        assert!(matches!(flush_error("flush", eio()), EngineError::Io { .. }));
    }
}
