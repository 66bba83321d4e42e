//! What can go wrong, one variant per thing that a caller does differently.

use std::io;
use std::path::{Path, PathBuf};

use undb_vfs::{is_disk_full, is_out_of_descriptors, is_unreadable};

/// The index's result.
pub type Result<T, E = IndexError> = std::result::Result<T, E>;

/// What [`IndexError::read`] was doing.
const READ: &str = "read";

/// Why the index refused or failed.
#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    /// The file system failed. What is in memory is as it was; nothing new is durable.
    #[error("cannot {action} {}", .path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// On which file or directory.
        path: PathBuf,
        /// What the file system said.
        #[source]
        source: io::Error,
    },
    /// No room. Nothing is lost: the same call works once there is.
    #[error("no space left to {action} {}", .path.display())]
    DiskFull {
        /// What was tried.
        action: &'static str,
        /// On which file or directory.
        path: PathBuf,
    },
    /// Bytes that were durable are wrong. Build the index again from its source.
    #[error("{} is corrupt at offset {offset}: {what}", .path.display())]
    Corrupt {
        /// Which file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
    /// Written by a newer program.
    #[error(
        "{} has format version {found}, this program reads up to {supported}; run the version that wrote it",
        .path.display()
    )]
    NewerFormat {
        /// Which file.
        path: PathBuf,
        /// Its version.
        found: u32,
        /// The newest one known here.
        supported: u32,
    },
    /// The list of tables could not be replaced, and nobody knows which one is on the disk: reads go on, nothing is
    /// flushed or compacted until the index is opened again.
    #[error("the index accepts no more changes to its files: {0}; reopen it")]
    Poisoned(String),
}

impl IndexError {
    /// An error of a write, a sync or a name.
    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> IndexError {
        match is_disk_full(&source) {
            true => IndexError::DiskFull { action, path: path.into() },
            false => IndexError::Io { action, path: path.into(), source },
        }
    }

    /// An error of a read. A file that is shorter than it was, is gone, or has a bad sector is damage; what else fails
    /// (out of descriptors, say) may pass.
    pub(crate) fn read(path: &Path, offset: u64, source: io::Error) -> IndexError {
        let kinds = [io::ErrorKind::UnexpectedEof, io::ErrorKind::InvalidData, io::ErrorKind::NotFound];
        match is_unreadable(&source) || kinds.contains(&source.kind()) {
            true => IndexError::corrupt(path, offset, source.to_string()),
            false => IndexError::Io { action: READ, path: path.into(), source },
        }
    }

    /// True when there was no file descriptor for a read. Nothing was changed, and it passes when others close theirs.
    pub fn is_out_of_descriptors(&self) -> bool {
        matches!(self, IndexError::Io { action, source, .. } if *action == READ && is_out_of_descriptors(source))
    }

    pub(crate) fn corrupt(path: &Path, offset: u64, what: impl Into<String>) -> IndexError {
        IndexError::Corrupt { path: path.into(), offset, what: what.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_sector_is_damage_of_the_index_and_a_want_of_descriptors_is_not() {
        let (eio, ebadmsg, emfile) = (5, 74, 24);
        for (errno, is_damage) in [(eio, true), (ebadmsg, true), (emfile, false)] {
            let error = IndexError::read(Path::new("table"), 0, io::Error::from_raw_os_error(errno));
            assert_eq!(matches!(error, IndexError::Corrupt { .. }), is_damage, "{error}");
            assert_eq!(error.is_out_of_descriptors(), errno == emfile, "{error}");
        }
    }
}
