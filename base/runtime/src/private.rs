//! Files that only their owner reads.

use rustix::fs::Mode;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// From now on nothing that this process makes can be read by other users of the machine.
pub fn make_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// The same for a directory that an older version made. One of somebody else, such as the root of a volume, is
/// theirs to guard.
pub fn close_directory(dir: &Path) {
    let Ok(found) = std::fs::metadata(dir) else { return };
    let is_open = found.mode() & 0o077 != 0;
    if is_open && found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() {
        let closed = std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700));
        if let Err(error) = closed {
            tracing::warn!(%error, dir = %dir.display(), "other users of this machine can read the data");
            let message =
                format!("other users can read {}; run `chmod 700` on it, and restart", dir.display());
            crate::Concerns::warn_until_restart("open directory", message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_an_older_version_is_closed_to_others() {
        let dir = tempfile::tempdir().expect("temp dir");
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).expect("ours");
        close_directory(dir.path());
        assert_eq!(std::fs::metadata(dir.path()).expect("there").mode() & 0o777, 0o700);
        close_directory(Path::new("/nowhere"));
    }
}
