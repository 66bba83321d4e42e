//! The store's directory: what lies where, who may open it.
//!
//! ```text
//! identity.json          who this store is (identity.rs)                       never deleted
//! authority.json         newest incarnation and control lease seen; older      never deleted
//!                        orders are FENCED
//! *.json.copy            second copies of these two                            never deleted
//! compared.json          how far shards were compared (compare/progress.rs)    may be deleted
//! shares.json            shares of quotas (control/quotas.rs)                  may be deleted
//! addresses.json         where other stores are (addresses.rs)                 may be deleted
//! DUPLICATE              refuses the start of a known copy (duplicate.rs)      by an administrator
//! LOCK                   held while a process runs; contains its pid
//! replicas/S-R.json      one replica: range, epoch, options (descriptor.rs)    stays as a tombstone
//! bulk/S-ID/             files of a bulk load (storage/staging)                once installed or given up
//! log/                   segments of the shared log (undb-log)
//! engine/                trees and D-segments (undb-engine)
//! trash/                 what was destroyed by order (undb-engine)
//! ```
//! Log and engine may lie elsewhere: `tiers.rs`. All but the identity may be encrypted: `encryption.rs`.
//!
//! IMPORTANT: identity first. A directory with data and no identity is refused, because an empty
//! voter that has forgotten its votes could elect a second leader.
//!
//! A flipped bit in one of these files is noticed (`sealed.rs`). It costs nothing where there is a second copy, and
//! one replica where there is none.

mod descriptor;
mod duplicate;
mod encryption;
mod identity;
pub(crate) mod sealed;
mod tiers;

pub use crate::common::tier::Tier;
pub(crate) use descriptor::Trashed;
pub use descriptor::{Descriptor, Descriptors, Parent, ReplicaState, Replicas};
pub use encryption::decrypted_files_of;
pub use identity::{FORMAT_VERSION, Identity, read as read_identity};
pub use tiers::{Tiers, files_of};
pub use undb_keys::{Encryption, KeyFile};

use crate::common::error::StoreError;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_vfs::{Cache, Fs, Locked, read_file_twice, write_file_twice};

/// An opened, locked directory.
pub struct Directory {
    /// Where it is.
    pub path: PathBuf,
    /// Through which all files go.
    pub fs: Arc<dyn Fs>,
    /// Who the store is.
    pub identity: Identity,
    /// True when this start made the identity.
    pub fresh: bool,
    /// The cache tier, if `fs` reads through one.
    pub cache: Option<Arc<Cache>>,
    /// The files as they are on their disks: `fs` without encryption.
    below: Arc<dyn Fs>,
    unlocked: Option<undb_keys::Unlocked>,
    locks: Vec<Box<dyn Send + Sync>>,
}

/// The newest authority that has spoken to this store; older ones are fenced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuthoritySeen {
    /// Incarnation of the metadata.
    pub incarnation: u32,
    /// Epoch of the control lease within it.
    pub control_lease: u64,
}

impl Directory {
    /// Opens `path`, making it and a new identity when it is empty.
    pub fn open(fs: Arc<dyn Fs>, path: &Path) -> Result<Self, StoreError> {
        let at = |source| StoreError::Io { path: path.to_path_buf(), source };
        undb_vfs::create_dir(&*fs, path).map_err(at)?;
        let lock = lock(&*fs, path)?;
        let found = identity::open(&*fs, path)?;
        let fresh = found.is_none();
        let identity = match found {
            Some(identity) => identity,
            None => {
                refuse_data_without_identity(&*fs, path)?;
                let identity = Identity::generate();
                identity.write(&*fs, path)?;
                identity
            }
        };
        for name in ["log", "engine", "replicas", "trash"] {
            fs.create_dir_all(&path.join(name)).map_err(at)?;
        }
        // IMPORTANT: also for what a process that was killed has renamed here, identity and authority: both are relied upon now.
        fs.sync_dir(path).map_err(at)?;
        let (path, below, locks) = (path.to_path_buf(), fs.clone(), vec![lock]);
        Ok(Self { path, fs, identity, fresh, cache: None, below, unlocked: None, locks })
    }

    /// What a tier is to lie over.
    pub(crate) fn below(&self) -> Arc<dyn Fs> {
        self.below.clone()
    }

    /// IMPORTANT: encryption stays on top, or the cache tier would hold plain bytes.
    pub(crate) fn lay_over(&mut self, below: Arc<dyn Fs>) {
        self.below = below.clone();
        self.fs = match &self.unlocked {
            Some(unlocked) => Arc::new(unlocked.fs.over(below)),
            None => below,
        };
    }

    /// True when nothing but the identity was ever written, so that the layout may still be chosen.
    fn is_unused(&self) -> Result<bool, StoreError> {
        let log =
            self.below.list(&self.log()).map_err(|source| StoreError::Io { path: self.log(), source })?;
        Ok(log.is_empty() && self.identity.tiers.is_none() && !self.identity.registered())
    }

    /// Where the shared log lies.
    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Where the trees lie.
    pub fn engine(&self) -> PathBuf {
        self.path.join("engine")
    }

    /// The replicas' descriptors.
    pub fn replicas(&self) -> Replicas {
        Replicas::new(self.fs.clone(), self.path.join("replicas"))
    }

    /// Takes over what control said of this store, and at which address it did, durably.
    pub fn adopt(&mut self, cluster_id: &str, store_id: u64, address: &str) -> Result<(), StoreError> {
        self.identity.cluster_id = cluster_id.to_string();
        self.identity.store_id = store_id;
        self.identity.address = address.to_string();
        self.identity.write(&*self.below, &self.path)
    }

    /// From now on builds below this level do not open it. `reached` is the level that the cluster already has.
    pub fn keep_level(&mut self, level: u32, reached: u32) -> Result<(), StoreError> {
        let format_version = self.identity.format_version.max(identity::FORMAT_WITH_LEVEL);
        let marked = Identity { format_version, level, reached_level: reached, ..self.identity.clone() };
        marked.write(&*self.below, &self.path)?;
        self.identity = marked;
        Ok(())
    }

    /// The newest authority that was written down.
    pub fn authority(&self) -> Result<AuthoritySeen, StoreError> {
        let path = self.path.join("authority.json");
        let at = |source| StoreError::Io { path: path.clone(), source };
        let found = read_file_twice(&*self.fs, &path, |bytes| sealed::decode(&path, bytes));
        let Some(found) = found.map_err(at)?.transpose()? else { return Ok(AuthoritySeen::default()) };
        found.settle(&*self.fs, &path).map_err(at)?;
        Ok(found.value)
    }
}

/// Writes the newest authority down, durably.
pub(crate) fn write_authority(fs: &dyn Fs, dir: &Path, seen: AuthoritySeen) -> Result<(), StoreError> {
    let path = dir.join("authority.json");
    let bytes = sealed::encode(&seen)?;
    write_file_twice(fs, &path, &bytes).map_err(|source| StoreError::Io { path, source })
}

fn lock(fs: &dyn Fs, path: &Path) -> Result<Box<dyn Send + Sync>, StoreError> {
    let file = path.join("LOCK");
    fs.lock(&file).map_err(|source| {
        let held = source.get_ref().and_then(|inner| inner.downcast_ref::<Locked>());
        match held.map(|locked| locked.pid) {
            Some(pid) => {
                let holder = pid.map_or("another process".into(), |pid| format!("process {pid}"));
                StoreError::DirectoryInUse { path: path.to_path_buf(), holder }
            }
            None => StoreError::Io { path: file.clone(), source },
        }
    })
}

fn refuse_data_without_identity(fs: &dyn Fs, path: &Path) -> Result<(), StoreError> {
    for name in ["log", "engine", "replicas"] {
        let inside = path.join(name);
        let at = |source| StoreError::Io { path: inside.clone(), source };
        if fs.exists(&inside).map_err(at)? && !fs.list(&inside).map_err(at)?.is_empty() {
            return Err(StoreError::IdentityMissing { path: path.to_path_buf() });
        }
    }
    // What a start left that was killed before it had an identity, and what file systems put there.
    let ours = ["log", "engine", "replicas", "trash", "LOCK", "lost+found"];
    let is_ours =
        |name: &str| ours.contains(&name) || name.starts_with("identity.json") || name.starts_with('.');
    let at = |source| StoreError::Io { path: path.to_path_buf(), source };
    match fs.list(path).map_err(at)?.into_iter().find(|name| !is_ours(name)) {
        Some(name) => {
            let dir = path.display();
            Err(StoreError::Config(format!(
                "{dir} holds other files ({name}); give this store an empty directory"
            )))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_vfs::OsFs;

    fn fs() -> Arc<dyn Fs> {
        Arc::new(OsFs::default())
    }

    #[test]
    fn an_identity_survives_and_is_not_fresh_the_second_time() {
        let dir = tempfile::tempdir().expect("tempdir");
        let mut first = Directory::open(fs(), dir.path()).expect("new directory");
        assert!(first.fresh);
        first.adopt("c1", 7, "here:1").expect("written");
        let uuid = first.identity.uuid.clone();
        drop(first);
        let second = Directory::open(fs(), dir.path()).expect("known directory");
        assert!(!second.fresh);
        assert_eq!((second.identity.uuid, second.identity.store_id), (uuid, 7));
    }

    #[test]
    fn a_directory_in_use_is_refused_with_the_pid() {
        let dir = tempfile::tempdir().expect("tempdir");
        let _held = Directory::open(fs(), dir.path()).expect("new directory");
        let error = Directory::open(fs(), dir.path()).err().expect("refused").to_string();
        assert!(error.contains("in use"), "{error}");
        assert!(error.contains(&std::process::id().to_string()), "{error}");
    }

    #[test]
    fn data_without_an_identity_is_refused() {
        let dir = tempfile::tempdir().expect("tempdir");
        drop(Directory::open(fs(), dir.path()).expect("new directory"));
        std::fs::write(dir.path().join("log").join("1.seg"), b"x").expect("write");
        for name in ["identity.json", "identity.json.copy"] {
            std::fs::remove_file(dir.path().join(name)).expect("remove");
        }
        let error = Directory::open(fs(), dir.path()).err().expect("refused");
        assert!(matches!(error, StoreError::IdentityMissing { .. }), "{error}");
    }

    #[test]
    fn a_directory_with_other_files_is_refused_and_stays_as_it_is() {
        let dir = tempfile::tempdir().expect("tempdir");
        std::fs::write(dir.path().join("thesis.tex"), b"x").expect("write");
        let error = Directory::open(fs(), dir.path()).err().expect("refused").to_string();
        assert!(error.contains("thesis.tex") && error.contains("empty directory"), "{error}");
        assert!(!dir.path().join("log").exists());
        let disk = tempfile::tempdir().expect("tempdir");
        std::fs::create_dir(disk.path().join("lost+found")).expect("the root of a file system has it");
        assert!(Directory::open(fs(), disk.path()).is_ok());
    }

    #[test]
    fn a_metadata_members_directory_is_not_taken_for_a_newer_store() {
        let dir = tempfile::tempdir().expect("tempdir");
        let of_member = r#"{"format_version":2,"cluster_id":"c","member_id":1,"volume":5}"#;
        std::fs::write(dir.path().join("identity.json"), of_member).expect("write");
        let error = Directory::open(fs(), dir.path()).err().expect("refused").to_string();
        assert!(error.contains("belongs to a metadata member"), "{error}");
    }

    #[test]
    fn a_newer_format_is_refused_and_names_both_versions() {
        let dir = tempfile::tempdir().expect("tempdir");
        drop(Directory::open(fs(), dir.path()).expect("new directory"));
        let file = dir.path().join("identity.json");
        let text = std::fs::read_to_string(&file).expect("read");
        let newer = text.replace("\"format_version\": 1", "\"format_version\": 9");
        assert_ne!(text, newer);
        // A newer build would write both copies, and a checksum that fits.
        let (newer, _checksum) = newer.split_once(",\n  \"checksum\"").expect("the last field");
        for path in [file.clone(), undb_vfs::copy_path(&file)] {
            std::fs::write(path, format!("{newer}\n}}")).expect("write");
        }
        let error = Directory::open(fs(), dir.path()).err().expect("refused").to_string();
        assert!(error.contains("version 9") && error.contains("up to 4"), "{error}");
    }

    #[test]
    fn a_directory_of_a_higher_level_is_not_opened() {
        let dir = tempfile::tempdir().expect("tempdir");
        let open = || Directory::open(fs(), dir.path());
        open().expect("new directory").keep_level(undb_types::LEVEL, 0).expect("written");
        open().expect("of this level").keep_level(undb_types::LEVEL + 1, 0).expect("written");
        let error = open().err().expect("refused").to_string();
        assert!(error.contains("start the version that the cluster runs"), "{error}");
    }

    #[test]
    fn a_flipped_bit_in_identity_or_authority_costs_nothing() {
        let dir = tempfile::tempdir().expect("tempdir");
        let seen = AuthoritySeen { incarnation: 2, control_lease: 77 };
        let mut first = Directory::open(fs(), dir.path()).expect("new directory");
        first.adopt("c1", 7, "here:1").expect("written");
        write_authority(&*first.fs, dir.path(), seen).expect("written");
        let identity = first.identity.clone();
        drop(first);
        for name in ["identity.json", "identity.json.copy", "authority.json", "authority.json.copy"] {
            let path = dir.path().join(name);
            let good = std::fs::read(&path).expect("read");
            for at in 0..good.len() {
                let mut bad = good.clone();
                bad[at] ^= 1 << (at % 8);
                std::fs::write(&path, bad).expect("write");
                let directory = Directory::open(fs(), dir.path()).expect("one copy is whole");
                assert_eq!(directory.identity, identity, "{name}, byte {at}");
                assert_eq!(directory.authority().expect("read"), seen, "{name}, byte {at}");
            }
            std::fs::write(&path, good).expect("write");
        }
    }

    #[test]
    fn the_directory_of_an_older_build_gets_checksums_and_copies() {
        let dir = tempfile::tempdir().expect("tempdir");
        drop(Directory::open(fs(), dir.path()).expect("new directory"));
        std::fs::remove_file(dir.path().join("identity.json.copy")).expect("remove");
        let older = r#"{ "format_version": 1, "cluster_id": "c", "uuid": "u", "store_id": 4 }"#;
        std::fs::write(dir.path().join("identity.json"), older).expect("write");
        std::fs::write(dir.path().join("authority.json"), r#"{"incarnation":1,"control_lease":9}"#)
            .expect("write");
        let directory = Directory::open(fs(), dir.path()).expect("an older directory");
        assert_eq!((directory.identity.store_id, &*directory.identity.uuid), (4, "u"));
        assert_eq!(directory.authority().expect("read").control_lease, 9);
        for name in ["identity.json", "identity.json.copy"] {
            assert!(sealed::has_checksum(&std::fs::read(dir.path().join(name)).expect("read")), "{name}");
        }
        assert!(dir.path().join("authority.json.copy").exists());
    }
}
