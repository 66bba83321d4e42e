//! Tells the kernel how long the data of a file is expected to live (`F_SET_RW_HINT`).
//!
//! A flash drive that receives the hint can keep data of different lifetimes in different erase blocks, and then copies less.
//! Only the order of the values has a meaning. Whether a hint reaches the drive depends on the file system and the driver.
//! The hint belongs to the inode in memory, so a recycled file keeps its old hint until it gets a new one.

use std::fs;
use std::os::fd::AsRawFd;

use crate::FileKind;

// These constants are those of linux/fcntl.h, which libc lacks.
const F_SET_RW_HINT: libc::c_int = 1036;
const RWH_WRITE_LIFE_NOT_SET: u64 = 0;
const RWH_WRITE_LIFE_SHORT: u64 = 2;
const RWH_WRITE_LIFE_MEDIUM: u64 = 3;
const RWH_WRITE_LIFE_LONG: u64 = 4;
const RWH_WRITE_LIFE_EXTREME: u64 = 5;

fn hint_of(kind: FileKind) -> u64 {
    match kind {
        FileKind::HotLog | FileKind::StagedRows => RWH_WRITE_LIFE_SHORT,
        FileKind::IndexTable => RWH_WRITE_LIFE_MEDIUM,
        FileKind::ColdLog => RWH_WRITE_LIFE_LONG,
        // These values have outlived a collection, or are a whole shard, most of which is cold.
        FileKind::MovedValues | FileKind::InstalledValues => RWH_WRITE_LIFE_EXTREME,
        FileKind::Other => RWH_WRITE_LIFE_NOT_SET,
    }
}

/// Sets the hint for a kind of file. A refusal is ignored, because the file works as well without a hint.
#[expect(unsafe_code, reason = "rustix lacks this call")]
pub(super) fn set(file: &fs::File, kind: FileKind) {
    let hint = hint_of(kind);
    // SAFETY: the descriptor is open, and the kernel only reads the eight bytes of `hint` during the call.
    unsafe { libc::fcntl(file.as_raw_fd(), F_SET_RW_HINT, &raw const hint) };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cache, CacheSize, CachedFs, DataKeys, EncryptedFs, Fs, MountedFs, OpenHow, OsFs};
    use std::path::Path;
    use std::sync::Arc;

    const F_GET_RW_HINT: libc::c_int = 1035;

    /// Returns `None` if the kernel has no hints.
    #[expect(unsafe_code, reason = "rustix lacks this call")]
    fn hint_at(path: &Path) -> Option<u64> {
        let (file, mut hint) = (fs::File::open(path).expect("open"), 0_u64);
        // SAFETY: the descriptor is open, and the kernel writes only the eight bytes of `hint`.
        let code = unsafe { libc::fcntl(file.as_raw_fd(), F_GET_RW_HINT, &raw mut hint) };
        (code == 0).then_some(hint)
    }

    #[test]
    fn a_hint_passes_through_all_wrappers_and_a_recycled_file_gets_a_new_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let probe = dir.path().join("probe");
        fs::write(&probe, b"").expect("created");
        let has_hints = hint_at(&probe).is_some();

        let size = CacheSize { file_bytes: 1 << 20, memory_bytes_max: 1 << 20 };
        let cache = Cache::create(&OsFs::default(), dir.path(), size).expect("a cache");
        let cached = CachedFs::new(Arc::new(MountedFs::new(Arc::new(OsFs::default()))), dir.path(), cache);
        let fs = EncryptedFs::new(Arc::new(cached), DataKeys::generate().expect("keys"));
        let path = dir.path().join("file");
        let _keeps_the_inode = fs.open(&path, OpenHow::CreateNew).expect("created");
        for (kind, hint) in [
            (FileKind::HotLog, 2),
            (FileKind::ColdLog, 4),
            (FileKind::IndexTable, 3),
            (FileKind::MovedValues, 5),
            (FileKind::Other, 0),
        ] {
            let file = fs.open(&path, OpenHow::Overwrite).expect("open");
            file.set_kind(kind);
            file.write_all_at(b"bytes", 0).expect("written, with or without a hint");
            assert_eq!(hint_at(&path), has_hints.then_some(hint), "{kind:?}");
        }
    }
}
