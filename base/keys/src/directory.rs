//! The keys of an encrypted directory: as its identity keeps them, and while its process runs.
//!
//! No file has a data key that is not durable in the identity.

use crate::{KeyFile, REPLACES, WrongKey};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use std::sync::Arc;
use undb_vfs::{DataKeys, EncryptedFs, Fs, KeyError, WrappedKeys};

/// What the identity of an encrypted directory says. Nothing of it is secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// The only key of the key file that this directory needs.
    pub key_id: String,
    /// Wrapped by that key.
    pub data_keys: String,
}

/// The keys of a directory that is in use.
pub struct Unlocked {
    /// Its files, in the clear.
    pub fs: EncryptedFs,
    key_id: String,
    /// A rotation to this key has failed: the identity on the disk may be that of either.
    in_doubt: Option<String>,
}

impl Encryption {
    /// For a directory that has no files yet.
    pub fn generate(key_file: &KeyFile) -> Result<Self, WrongKey> {
        Ok(Self::wrap(key_file, DataKeys::generate())?.0)
    }

    /// `dir` is for errors. Nothing is read or written.
    pub fn unlock(
        &self,
        below: Arc<dyn Fs>,
        dir: &Path,
        key_file: Option<&KeyFile>,
    ) -> Result<Unlocked, WrongKey> {
        let Encryption { key_id, data_keys } = self.clone();
        let Some(key_file) = key_file else {
            let problem = format!(
                "is encrypted with key {key_id}: name the file that contains this key with \
                 encryption_key_file or --encryption-key-file"
            );
            return Err(WrongKey { path: dir.to_owned(), problem });
        };
        let keys = key_file.keys.open(&WrappedKeys { key_id, data_keys }).map_err(|error| {
            let next = match error {
                KeyError::Missing { .. } => "add that key on an additional line; the data is intact",
                _ => "start the release that wrote identity.json, or restore the original identity.json",
            };
            key_file.refuse(format!("cannot decrypt {} ({error}): {next}", dir.display()))
        })?;
        Ok(Unlocked { fs: EncryptedFs::new(below, keys), key_id: self.key_id.clone(), in_doubt: None })
    }

    /// Making keys and wrapping them fail alike: only where the system gives no random numbers.
    fn wrap(key_file: &KeyFile, keys: io::Result<DataKeys>) -> Result<(Self, DataKeys), WrongKey> {
        let failed = |error: io::Error| key_file.refuse(format!("cannot be used: {error}"));
        let keys = keys.map_err(failed)?;
        let WrappedKeys { key_id, data_keys } = key_file.keys.wrap(&keys).map_err(failed)?;
        Ok((Self { key_id, data_keys }, keys))
    }
}

impl Unlocked {
    /// The key that the next start needs.
    pub fn key_id(&self) -> &str {
        &self.key_id
    }

    /// Goes over to the first key of the file, unless that is in use. `write` makes the identity durable with what it is given.
    pub fn rotate<E: From<WrongKey>>(
        &mut self,
        key_file: &KeyFile,
        write: impl FnOnce(Encryption) -> Result<(), E>,
    ) -> Result<(), E> {
        let (wanted, in_use) = (key_file.keys.first().to_string(), &self.key_id);
        if self.in_doubt.is_none() && *in_use == wanted {
            return Ok(());
        }
        // IMPORTANT: all replicas may share the file. A stranger's that is there for seconds would be the only one to open them.
        if !key_file.follows(in_use) && !self.in_doubt.as_ref().is_some_and(|id| key_file.follows(id)) {
            let problem = format!(
                "lacks key {in_use}, which is in use: add it on an additional line or, if the key is lost, \
                 add the line `{REPLACES}{in_use}`"
            );
            return Err(key_file.refuse(problem).into());
        }
        // Who has the old key and an old copy of the identity must not read what is written from now on.
        let (encryption, keys) = Encryption::wrap(key_file, self.fs.keys().with_another())?;
        self.in_doubt = Some(wanted.clone());
        write(encryption)?;
        // IMPORTANT: after the identity, or a crash leaves files that nobody can read.
        self.fs.set_keys(keys);
        (self.key_id, self.in_doubt) = (wanted, None);
        Ok(())
    }
}
