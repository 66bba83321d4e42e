//! Whether a store's files are encrypted, and with which keys (docs/encryption.md).
//!
//! ```text
//! identity.json, "encryption"    the id of a key of the key file, and the data keys wrapped by that one
//! another first key in the file  one more data key; all are wrapped by the new key; the identity is written; new files take it
//! ```
//! The keys are in the identity so that no state exists in which a store has files, and does not know how to read them.
//!
//! ## Invariants
//! - A store is encrypted from its first start, or never. All its files are, but for the identity, the marks of tiers and locks.
//! - Without its key it is refused before any of them is opened: nothing can take them for damaged.
//! - No file has a data key that is not durable in the identity.

use super::{Directory, Identity, identity};
use crate::error::StoreError;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_vfs::{DataKeys, EncryptedFs, Fs, KeyError, MasterKeys, OsFs, WrappedKeys, is_disk_full, read_file};

/// Begins a line of a key file, before the id of a key that is lost.
const REPLACES: &str = "# replaces ";

/// What the identity of an encrypted store says. Nothing of it is secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// The only key of the key file that this store needs.
    pub key_id: String,
    /// Wrapped by that key.
    pub data_keys: String,
}

/// A key file as it was read.
#[derive(Debug)]
pub struct KeyFile {
    path: PathBuf,
    keys: MasterKeys,
    /// Ids of keys that a person has declared lost.
    replaced: Vec<String>,
}

/// The keys of a store that runs.
pub(super) struct Unlocked {
    pub fs: EncryptedFs,
    /// A rotation to this key has failed: the identity on the disk may be that of either.
    in_doubt: Option<String>,
}

impl KeyFile {
    /// Blocks.
    pub fn read(path: &Path) -> Result<Self, StoreError> {
        let refuse = |problem| StoreError::WrongKey { path: path.to_owned(), problem };
        let bytes = read_file(&OsFs::default(), path).map_err(|error| {
            refuse(format!(
                "cannot be read ({error}): bring the key file back; for a new store `undb key new` makes one"
            ))
        })?;
        let text = String::from_utf8_lossy(&bytes);
        let replaced = text.lines().filter_map(|line| line.trim().strip_prefix(REPLACES));
        let replaced = replaced.map(|id| id.trim().to_owned()).collect();
        let keys = MasterKeys::parse(&text).map_err(|error| {
            refuse(format!("is no key file ({error}): correct it, or name the right one"))
        })?;
        Ok(Self { path: path.to_owned(), keys, replaced })
    }

    /// True when it has that key, or says that it takes its place.
    fn follows(&self, key_id: &str) -> bool {
        self.keys.ids().any(|id| id.to_string() == key_id) || self.replaced.iter().any(|id| id == key_id)
    }

    /// Its keys.
    pub fn keys(&self) -> &MasterKeys {
        &self.keys
    }
}

/// Any files of the store in `dir`, by the paths that they have on their disks, for tools.
pub fn decrypted_files_of(dir: &Path, key_file: Option<&KeyFile>) -> Result<Arc<dyn Fs>, StoreError> {
    let fs: Arc<dyn Fs> = Arc::new(OsFs::new(dir));
    match identity::read(&*fs, dir)? {
        Some(identity) => identity.in_the_clear(fs, dir, key_file),
        None => Ok(fs),
    }
}

impl Identity {
    /// The files of this store, which is in `dir`, encrypted or not.
    pub(super) fn in_the_clear(
        &self,
        below: Arc<dyn Fs>,
        dir: &Path,
        key_file: Option<&KeyFile>,
    ) -> Result<Arc<dyn Fs>, StoreError> {
        Ok(self.decrypt(&below, dir, key_file)?.map_or(below, |fs| Arc::new(fs)))
    }

    /// None: they are not encrypted.
    fn decrypt(
        &self,
        below: &Arc<dyn Fs>,
        dir: &Path,
        key_file: Option<&KeyFile>,
    ) -> Result<Option<EncryptedFs>, StoreError> {
        let Some(Encryption { key_id, data_keys }) = self.encryption.clone() else { return Ok(None) };
        let Some(KeyFile { path, keys, .. }) = key_file else {
            let problem = format!(
                "is encrypted with key {key_id}: name the file that has it with encryption_key_file, or --encryption-key-file"
            );
            return Err(StoreError::WrongKey { path: dir.to_owned(), problem });
        };
        let keys = keys.open(&WrappedKeys { key_id, data_keys }).map_err(|error| {
            let next = match error {
                KeyError::Missing { .. } => "add that key as a further line; the data is whole",
                _ => "start the release that wrote identity.json, or bring that file back as it was",
            };
            StoreError::WrongKey {
                path: path.clone(),
                problem: format!("does not open {} ({error}): {next}", dir.display()),
            }
        })?;
        Ok(Some(EncryptedFs::new(below.clone(), keys)))
    }
}

impl Directory {
    /// Takes a key for a new store, and asks any other for the one that it has. From here on `fs` encrypts.
    /// IMPORTANT: before `attach`, after which a store with tiers is not new any more.
    pub fn unlock(&mut self, key_file: Option<&KeyFile>) -> Result<(), StoreError> {
        if let (Some(key_file), None) = (key_file, &self.identity.encryption) {
            if !self.is_unused()? {
                let problem = "is not encrypted, and a store cannot become so later: leave the key file out, or start a new store with it and drain this one";
                return Err(StoreError::WrongKey { path: self.path.clone(), problem: problem.into() });
            }
            let keys = DataKeys::generate().map_err(|source| self.failed(source))?;
            self.write_keys(key_file, &keys)?;
        }
        let fs = self.identity.decrypt(&self.below, &self.path, key_file)?;
        self.unlocked = fs.map(|fs| Unlocked { fs, in_doubt: None });
        self.lay_over(self.below.clone());
        match key_file.map_or(Ok(()), |key_file| self.rotate(key_file)) {
            // Only a store that runs can make room. It tries again.
            Err(StoreError::Io { source, .. }) if is_disk_full(&source) => Ok(()),
            rotated => rotated,
        }
    }

    /// Goes over to the first key of the file, unless that is in use. No other file is written than the identity.
    pub fn rotate(&mut self, key_file: &KeyFile) -> Result<(), StoreError> {
        let wanted = key_file.keys.first().to_string();
        let in_use = self.key_id().unwrap_or_default().to_owned();
        let Some(unlocked) = self.unlocked.as_mut().filter(|u| u.in_doubt.is_some() || in_use != wanted)
        else {
            return Ok(());
        };
        // IMPORTANT: all replicas may share the file. A stranger's that is there for seconds would be the only one to open them.
        if !key_file.follows(&in_use) && !unlocked.in_doubt.as_ref().is_some_and(|id| key_file.follows(id)) {
            let problem = format!(
                "lacks key {in_use}, which is in use: add it as a further line, or if it is lost the line `{REPLACES}{in_use}`"
            );
            return Err(StoreError::WrongKey { path: key_file.path.clone(), problem });
        }
        unlocked.in_doubt = Some(wanted.clone());
        let fs = unlocked.fs.clone();
        // Who has the old key and an old copy of the identity must not read what is written from now on.
        let keys = fs.keys().with_another().map_err(|source| self.failed(source))?;
        self.write_keys(key_file, &keys)?;
        // IMPORTANT: after the identity, or a crash leaves files that nobody can read.
        fs.set_keys(keys);
        self.unlocked = Some(Unlocked { fs, in_doubt: None });
        tracing::info!(dir = %self.path.display(), key = wanted, "encryption key rotated");
        Ok(())
    }

    /// The key that this store needs to start; none: it is not encrypted.
    pub fn key_id(&self) -> Option<&str> {
        self.identity.encryption.as_ref().map(|encryption| encryption.key_id.as_str())
    }

    fn write_keys(&mut self, key_file: &KeyFile, keys: &DataKeys) -> Result<(), StoreError> {
        let WrappedKeys { key_id, data_keys } =
            key_file.keys.wrap(keys).map_err(|source| self.failed(source))?;
        let identity = Identity {
            format_version: self.identity.format_version.max(identity::FORMAT_WITH_ENCRYPTION),
            encryption: Some(Encryption { key_id, data_keys }),
            ..self.identity.clone()
        };
        identity.write(&*self.below, &self.path)?;
        self.identity = identity;
        Ok(())
    }

    fn failed(&self, source: io::Error) -> StoreError {
        StoreError::Io { path: self.path.clone(), source }
    }
}
