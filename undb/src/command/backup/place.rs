//! The key file of all commands on backups, and how they open their place with it.

use crate::exit::Outcome;
use std::path::PathBuf;
use undb_backup::Place;
use undb_keys::KeyFile;

/// What opens encrypted backups.
#[derive(Debug, clap::Args)]
pub struct Keys {
    /// Key file from `undb key new`; the first key encrypts new backups, and any key can decrypt
    #[arg(long, value_name = "FILE", env = "UNDB_BACKUP_KEY_FILE")]
    encryption_key_file: Option<PathBuf>,
}

impl Keys {
    /// A place that is there.
    pub fn open(&self, name: &str) -> Outcome<Place> {
        let keys = self.read()?;
        Ok(Place::open(name)?.with_keys(keys))
    }

    /// The same, and a directory is made.
    pub fn create(&self, name: &str) -> Outcome<Place> {
        let keys = self.read()?;
        Ok(Place::create(name)?.with_keys(keys))
    }

    fn read(&self) -> Outcome<Option<KeyFile>> {
        Ok(self.encryption_key_file.as_deref().map(KeyFile::read).transpose()?)
    }
}
