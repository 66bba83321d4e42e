//! Small files that are read and replaced as a whole.

use std::io;
use std::path::Path;

use crate::{Fs, OpenHow, is_disk_full};

/// Replaces `path` with `bytes`: after a crash it holds the old contents or the new, never a mixture.
/// Durable when this returns. An error that says that the disk is full means that `path` is as it was; after any
/// other it may be the old file or the new one.
pub fn write_file_atomic(fs: &dyn Fs, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(fs, path, bytes, |dir| fs.sync_dir(dir))
}

/// The same, as durable as `settle` makes the directory.
pub(crate) fn replace(
    fs: &dyn Fs,
    path: &Path,
    bytes: &[u8],
    settle: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "a file needs a directory and a name"));
    };
    let temporary = dir.join(format!("{}.tmp", name.to_string_lossy()));
    if fs.exists(&temporary)? {
        fs.remove_file(&temporary)?;
    }
    let file = fs.open(&temporary, OpenHow::CreateNew)?;
    file.write_all_at(bytes, 0)?;
    crate::yield_disk();
    file.sync_with_name()?;
    crate::yield_disk();
    // IMPORTANT: the rename comes after the sync, or a crash leaves a new name without contents.
    fs.rename(&temporary, path)?;
    settle(dir).map_err(|error| match is_disk_full(&error) {
        true => io::Error::other(error),
        false => error,
    })
}

/// Creates a directory that is to outlast a power failure, and its parents. Durable when this returns.
pub fn create_dir(fs: &dyn Fs, path: &Path) -> io::Result<()> {
    let mut dirs = Vec::new();
    for dir in path.ancestors().filter(|dir| !dir.as_os_str().is_empty()) {
        let is_there = fs.exists(dir)?;
        dirs.push((dir, is_there));
        // Its name too: a process that was killed may have made it, and not synced it.
        if is_there {
            break;
        }
    }
    for (dir, was_there) in dirs.into_iter().rev() {
        fs.create_dir_all(dir)?;
        let Some(parent) = dir.parent() else { continue };
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        match fs.sync_dir(parent) {
            // Where we may not read, we have made nothing.
            Err(error) if was_there && error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// All bytes of a file.
pub fn read_file(fs: &dyn Fs, path: &Path) -> io::Result<Vec<u8>> {
    let file = fs.open(path, OpenHow::Read)?;
    let len = usize::try_from(file.len()?).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}
