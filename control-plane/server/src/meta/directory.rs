//! Whose directory it is: the lock, and the identity.
//!
//! | `identity.json` | |
//! |---|---|
//! | `format_version` | 2; 1 had no `volume`, `replica` and `started`: there both numbers were `member_id`; 3 has `image`, 4 `encryption` |
//! | `cluster_id` | never changes |
//! | `member_id` | the one of the configuration: which place of `members` it was made for |
//! | `volume` | chosen at random with the directory: the votes and entries in it are of this number |
//! | `replica` | the member id that the group gave it; 0: none yet |
//! | `started` | its log has held something: from then on an empty one is a fault |
//! | `heard` | the newest incarnation that another member has said: an older one stays given up (`recover`) |
//! | `image` | the name of its image since it began the group anew (`anew`); absent: `image` |
//! | `encryption` | the keys of all other files (`encryption`); absent: they are plain |

use super::{Config, encryption};
use crate::ServerError;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_keys::{Encryption, KeyFile, Unlocked};
use undb_vfs::{Fs, read_file, write_file_atomic};

const IDENTITY_FORMAT_VERSION: u32 = 2;
/// Of a directory whose image has a name of its own: older builds would not find it.
const IDENTITY_FORMAT_WITH_IMAGE: u32 = 3;
/// Of an encrypted one, whose files older builds would take for damaged.
const IDENTITY_FORMAT_WITH_ENCRYPTION: u32 = 4;
const IDENTITY_FORMAT_VERSION_MAX: u32 = IDENTITY_FORMAT_WITH_ENCRYPTION;
/// Random volumes begin above every member id.
const VOLUME_MIN: u64 = 1 << 32;

/// Who a member is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    pub format_version: u32,
    pub cluster_id: String,
    pub member_id: u64,
    #[serde(default)]
    pub volume: u64,
    #[serde(default)]
    pub replica: u64,
    #[serde(default)]
    pub started: bool,
    #[serde(default, rename = "heard")]
    pub incarnation_seen: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
}

/// A directory that is ours until this is dropped.
pub(super) struct Directory {
    pub identity: Identity,
    pub file: IdentityFile,
    /// IMPORTANT: all files but the identity go through this, which may encrypt them.
    pub fs: Arc<dyn Fs>,
    /// Its keys, until the task that rotates them takes them.
    pub unlocked: Option<Unlocked>,
    _lock: Box<dyn Send + Sync>,
}

/// Where the identity is written. Clones are the same file.
#[derive(Clone)]
pub(super) struct IdentityFile {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    // Held while it is written, by threads that may block: several tasks change a field each.
    known: Arc<Mutex<Identity>>,
}

impl IdentityFile {
    /// The same as `change`, beside other tasks.
    pub async fn save(&self, change: impl FnOnce(&mut Identity) + Send + 'static) -> Result<(), ServerError> {
        let file = self.clone();
        let written = tokio::task::spawn_blocking(move || file.change(change)).await;
        written.map_err(|e| ServerError::Log(format!("writing the identity: {e}")))?
    }

    /// Durable when it returns.
    pub fn change(&self, change: impl FnOnce(&mut Identity)) -> Result<(), ServerError> {
        let mut known = self.known.lock();
        let mut next = known.clone();
        change(&mut next);
        if next.encryption.is_some() {
            next.format_version = IDENTITY_FORMAT_WITH_ENCRYPTION;
        }
        let bytes = serde_json::to_vec_pretty(&next)
            .map_err(|e| ServerError::Damaged { path: self.path.clone(), problem: e.to_string() })?;
        let failed = |source| ServerError::Io { what: "writing", path: self.path.clone(), source };
        write_file_atomic(&*self.fs, &self.path, &bytes).map_err(failed)?;
        *known = next;
        Ok(())
    }
}

impl Directory {
    /// Locks the directory, and makes or checks its identity.
    pub fn open(fs: Arc<dyn Fs>, config: &Config) -> Result<Self, ServerError> {
        let dir = &config.dir;
        let failed = |what| {
            let path = dir.clone();
            move |source: io::Error| ServerError::Io { what, path, source }
        };
        let key_file = config.encryption_key_file.as_deref().map(KeyFile::read).transpose()?;
        undb_vfs::create_dir(&*fs, dir).map_err(failed("creating the directory"))?;
        // Before the identity: two processes that start at the same time would each write one.
        let lock = fs.lock(&dir.join("LOCK")).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => {
                ServerError::DirectoryInUse { dir: dir.clone(), holder: source.to_string() }
            }
            _ => failed("locking")(source),
        })?;
        // IMPORTANT: a process that was killed may have renamed the identity or the image and not synced the name. From here
        // on others rely on both: the log before the image is purged.
        fs.sync_dir(dir).map_err(failed("syncing the directory"))?;
        let path = dir.join("identity.json");
        let is_known = fs.exists(&path).map_err(failed("looking for identity.json"))?;
        let identity = match is_known {
            true => read_identity(&*fs, config, &path)?,
            false => {
                refuse_other_files(&fs.list(dir).map_err(failed("reading the directory"))?, dir)?;
                let encryption = key_file.as_ref().map(Encryption::generate).transpose()?;
                Identity { encryption, ..new_identity(config) }
            }
        };
        let file = IdentityFile { fs: fs.clone(), path, known: Arc::new(Mutex::new(identity.clone())) };
        if !is_known {
            file.change(|_| {})?;
        }
        check(config, &identity)?;
        let unlocked = encryption::unlock(identity.encryption.as_ref(), fs.clone(), dir, key_file.as_ref())?;
        let fs: Arc<dyn Fs> = match &unlocked {
            Some(unlocked) => Arc::new(unlocked.fs.clone()),
            None => fs,
        };
        Ok(Self { identity, file, fs, unlocked, _lock: lock })
    }
}

/// IMPORTANT: without its identity a member would vote again as somebody else, on a log that has its votes.
fn refuse_other_files(names: &[String], dir: &Path) -> Result<(), ServerError> {
    // What a first start left that was killed, and what file systems put there.
    let is_ours = |name: &&String| {
        ["LOCK", "lost+found"].contains(&name.as_str())
            || name.starts_with("identity.json")
            || name.starts_with('.')
    };
    match names.iter().find(|name| !is_ours(name)) {
        None => Ok(()),
        Some(name) => Err(ServerError::OtherFiles { dir: dir.into(), name: name.clone() }),
    }
}

pub(super) fn read_identity(fs: &dyn Fs, config: &Config, path: &Path) -> Result<Identity, ServerError> {
    let bytes = read_file(fs, path).map_err(|source| ServerError::Io {
        what: "reading",
        path: path.into(),
        source,
    })?;
    let damaged = |e: serde_json::Error| ServerError::Damaged { path: path.into(), problem: e.to_string() };
    let value: serde_json::Value = serde_json::from_slice(&bytes).map_err(damaged)?;
    // Before all else: to call it damaged would be advice to move a store's data away.
    if value.get("uuid").is_some() {
        return Err(ServerError::OtherDirectory {
            dir: config.dir.clone(),
            found: "a store".into(),
            wanted: format!("metadata member {}", config.member_id),
        });
    }
    // The version first: a newer identity may have another shape.
    let version = value["format_version"].as_u64().unwrap_or(0);
    if version > u64::from(IDENTITY_FORMAT_VERSION_MAX) {
        return Err(ServerError::NewerFormat {
            path: path.into(),
            found: u32::try_from(version).unwrap_or(u32::MAX),
            supported: IDENTITY_FORMAT_VERSION_MAX,
        });
    }
    let mut identity: Identity = serde_json::from_value(value).map_err(damaged)?;
    if version < 2 {
        (identity.volume, identity.replica) = (identity.member_id, identity.member_id);
    }
    Ok(identity)
}

fn new_identity(config: &Config) -> Identity {
    let cluster_id = match config.cluster_id.as_deref() {
        Some(id) if !id.is_empty() => id.to_owned(),
        _ => crate::running::unique_id(),
    };
    Identity {
        format_version: IDENTITY_FORMAT_VERSION,
        cluster_id,
        member_id: config.member_id,
        volume: new_volume(),
        replica: 0,
        started: false,
        incarnation_seen: 0,
        image: None,
        encryption: None,
    }
}

impl Identity {
    /// The same directory, as if it were new: nothing was ever written to its log.
    pub fn anew(&self) -> Self {
        let format_version = IDENTITY_FORMAT_VERSION;
        Self { format_version, volume: new_volume(), replica: 0, started: false, ..self.clone() }
    }

    /// The same directory as the only member of a group that begins anew.
    pub fn begin_anew(&mut self, replica: u64, image: String) {
        self.format_version = IDENTITY_FORMAT_WITH_IMAGE;
        (self.replica, self.started, self.image) = (replica, true, Some(image));
    }

    /// The name of its image.
    pub fn image(&self) -> &str {
        self.image.as_deref().unwrap_or("image")
    }

    /// True for a directory of an older build, whose volume is its member id.
    pub fn is_numbered(&self) -> bool {
        self.volume < VOLUME_MIN
    }
}

fn new_volume() -> u64 {
    rand::random_range(VOLUME_MIN..u64::MAX / 2)
}

fn check(config: &Config, found: &Identity) -> Result<(), ServerError> {
    let wanted = config.cluster_id.as_deref().filter(|id| !id.is_empty());
    if wanted.is_some_and(|wanted| wanted != found.cluster_id) {
        return Err(ServerError::OtherDirectory {
            dir: config.dir.clone(),
            found: format!("cluster {}", found.cluster_id),
            wanted: format!("cluster {}", wanted.unwrap_or_default()),
        });
    }
    if found.member_id != config.member_id {
        return Err(ServerError::OtherDirectory {
            dir: config.dir.clone(),
            found: format!("member {}", found.member_id),
            wanted: format!("member {}", config.member_id),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_vfs::{OsFs, SimFs};

    #[test]
    fn a_stores_directory_is_not_taken_for_a_damaged_member() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = Config { dir: dir.path().into(), ..Config::default() };
        let store = r#"{"format_version":1,"cluster_id":"c","uuid":"u","store_id":3}"#;
        std::fs::write(dir.path().join("identity.json"), store).expect("written");
        let refused = Directory::open(Arc::new(OsFs::default()), &config).err().expect("refused");
        assert!(refused.to_string().contains("belongs to a store"), "{refused}");
    }

    #[test]
    fn a_directory_with_other_files_begins_no_group() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = Config { dir: dir.path().into(), ..Config::default() };
        for ours in ["lost+found", "identity.json.tmp", "log"] {
            std::fs::write(dir.path().join(ours), "").expect("written");
            let opened = Directory::open(Arc::new(OsFs::default()), &config);
            assert_eq!(opened.is_err(), ours == "log", "{ours}");
            drop(opened);
            std::fs::remove_file(dir.path().join("identity.json")).ok();
        }
    }

    #[test]
    fn an_image_survives_a_power_failure_also_when_its_writer_was_killed() {
        for seed in 0..16 {
            let dir = tempfile::tempdir().expect("a directory");
            let config = Config { dir: dir.path().into(), ..Config::default() };
            let (fs, image) = (SimFs::new(dir.path()), dir.path().join("image"));
            drop(Directory::open(Arc::new(fs.clone()), &config).expect("a new one"));
            write_file_atomic(&fs, &image, b"old").expect("written");
            // Created, written, synced and renamed; then its name would be synced.
            fs.crash_at(fs.ops() + 4);
            write_file_atomic(&fs, &image, b"new").expect_err("killed");
            let fs = fs.kill();
            drop(Directory::open(Arc::new(fs.clone()), &config).expect("opens after a kill"));
            fs.crash(seed);
            assert_eq!(read_file(&SimFs::new(dir.path()), &image).expect("read"), b"new", "seed {seed}");
        }
    }
}
