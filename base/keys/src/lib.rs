//! Key files, as stores, metadata and backups use them (docs/operate/encryption.md).
//!
//! ```text
//! identity.json, "encryption"    the id of a key of the key file, and the data keys wrapped by that one
//! another first key in the file  one more data key; all are wrapped by the new key; the identity is written; new files take it
//! ```
//! The keys of a directory are in its identity, so that no state exists in which it has files and nothing says how to read them.
//! Never: writes a file; shows a key. The ciphers of files are in `undb-vfs`.

mod directory;

pub use directory::{Encryption, Unlocked};

use ring::hmac;
use std::path::{Path, PathBuf};
use undb_vfs::{MasterKeys, OsFs, read_file};

/// Begins a line of a key file, before the id of a key that is lost.
const REPLACES: &str = "# replaces ";

/// The key file is not the one that is needed. Nothing is wrong with the data.
#[derive(Debug, thiserror::Error)]
#[error("encryption: {} {problem}", path.display())]
pub struct WrongKey {
    /// Of the key file, or of what it should open.
    pub path: PathBuf,
    /// With the next step.
    pub problem: String,
}

/// A key file as it was read.
#[derive(Debug)]
pub struct KeyFile {
    path: PathBuf,
    keys: MasterKeys,
    /// The same keys with their ids, for [`KeyFile::derive`]. Their `Debug` shows only the algorithm.
    roots: Vec<(String, hmac::Key)>,
    /// Ids of keys that a person has declared lost.
    replaced: Vec<String>,
}

impl KeyFile {
    /// Blocks.
    pub fn read(path: &Path) -> Result<Self, WrongKey> {
        let refuse = |problem| WrongKey { path: path.to_owned(), problem };
        let bytes = read_file(&OsFs::default(), path).map_err(|error| {
            refuse(format!(
                "cannot be read ({error}): restore the key file; if nothing is encrypted yet, create one \
                 with `undb key new`"
            ))
        })?;
        let text = String::from_utf8_lossy(&bytes);
        let keys = MasterKeys::parse(&text).map_err(|error| {
            refuse(format!("is not a valid key file ({error}): correct it, or name the right file"))
        })?;
        let replaced = text.lines().filter_map(|line| line.trim().strip_prefix(REPLACES));
        let replaced = replaced.map(|id| id.trim().to_owned()).collect();
        Ok(Self { path: path.to_owned(), keys, roots: text.lines().filter_map(root_of).collect(), replaced })
    }

    /// As it was given.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Its keys.
    pub fn keys(&self) -> &MasterKeys {
        &self.keys
    }

    /// A secret for one purpose, which gives nothing away of that key or of its other uses; none: the file lacks the key.
    /// It is HMAC-SHA256 of the purpose, keyed with the 64 digits in lower case.
    pub fn derive(&self, key_id: &str, purpose: &str) -> Option<Vec<u8>> {
        let (_, root) = self.roots.iter().find(|(id, _)| id == key_id)?;
        Some(hmac::sign(root, purpose.as_bytes()).as_ref().to_vec())
    }

    /// True when it has that key, or says that it takes its place.
    fn follows(&self, key_id: &str) -> bool {
        self.roots.iter().any(|(id, _)| id == key_id) || self.replaced.iter().any(|id| id == key_id)
    }

    fn refuse(&self, problem: String) -> WrongKey {
        WrongKey { path: self.path.clone(), problem }
    }
}

/// None: this line holds no key.
fn root_of(line: &str) -> Option<(String, hmac::Key)> {
    let id = MasterKeys::parse(line).ok()?.first().to_string();
    Some((id, hmac::Key::new(hmac::HMAC_SHA256, line.trim().to_ascii_lowercase().as_bytes())))
}
