//! Whether a member's log and images are encrypted (docs/operate/encryption.md): by the same layer and keys as a store's files.
//!
//! A directory is encrypted from its first start, or never. Without its key it is refused before log or image are opened:
//! nothing can take them for damaged, or for lost.

use super::Config;
use super::directory::{Directory, IdentityFile, read_identity};
use crate::ServerError;
use crate::running::Shell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use undb_keys::{Encryption, KeyFile, Unlocked, WrongKey};
use undb_vfs::{Fs, OsFs};

const LOOK_EVERY: Duration = Duration::from_secs(5);

/// What the identity of the member in `dir` says of its keys, for tools; none: it is plain.
pub fn encryption_of(dir: &Path) -> Result<Option<Encryption>, ServerError> {
    let config = Config { dir: dir.into(), ..Config::default() };
    Ok(read_identity(&OsFs::default(), &config, &dir.join("identity.json"))?.encryption)
}

/// Log and images of the member in `dir`, encrypted or not, for tools.
pub fn decrypted_files_of(dir: &Path, key_file: Option<&KeyFile>) -> Result<Arc<dyn Fs>, ServerError> {
    let below: Arc<dyn Fs> = Arc::new(OsFs::new(dir));
    match encryption_of(dir)? {
        Some(encryption) => Ok(Arc::new(encryption.unlock(below, dir, key_file)?.fs)),
        None => Ok(below),
    }
}

/// None: it is plain, and is meant to be.
pub(super) fn unlock(
    found: Option<&Encryption>,
    below: Arc<dyn Fs>,
    dir: &Path,
    key_file: Option<&KeyFile>,
) -> Result<Option<Unlocked>, WrongKey> {
    match (found, key_file) {
        (Some(encryption), _) => encryption.unlock(below, dir, key_file).map(Some),
        (None, None) => Ok(None),
        (None, Some(_)) => {
            let problem = "is not encrypted, and an existing member cannot be encrypted: remove the key \
                           file setting, or replace the member with one that has an empty directory \
                           (docs/operate/encryption.md)";
            Err(WrongKey { path: dir.into(), problem: problem.into() })
        }
    }
}

/// Has an encrypted member follow its key file while it runs, and say which key it needs.
pub(super) fn spawn_follower(shell: &Shell, config: &Config, directory: &mut Directory) {
    if let (Some(unlocked), Some(path)) = (directory.unlocked.take(), config.encryption_key_file.clone()) {
        shell.tasks.spawn_until_end(
            "meta-key-file",
            follow(unlocked, path, directory.file.clone(), shell.concerns.clone()),
        );
    }
}

/// A key file that is gone or wrong changes nothing.
async fn follow(mut unlocked: Unlocked, path: PathBuf, file: IdentityFile, concerns: undb_runtime::Concerns) {
    let gauge = |key: &str| metrics::gauge!("undb_meta_encryption_key", "key" => key.to_owned());
    let (mut complaint, mut _raised) = (None, None);
    loop {
        let (before, path, file) = (unlocked.key_id().to_owned(), path.clone(), file.clone());
        let looking = tokio::task::spawn_blocking(move || {
            let problem = rotate(&mut unlocked, &path, &file).err().map(|error| error.to_string());
            (unlocked, problem)
        });
        let Ok((back, problem)) = looking.await else { return };
        unlocked = back;
        let key = unlocked.key_id();
        gauge(key).set(1.0);
        if before != key {
            gauge(&before).set(0.0);
            tracing::info!(key, "encryption key rotated");
        }
        if let Some(error) = problem.as_deref().filter(|_| problem != complaint) {
            tracing::error!(
                key,
                error,
                in_status = true,
                "failed to switch to the new key file: keep the current key"
            );
        }
        _raised = problem.as_ref().map(|error| {
            let message = format!(
                "cannot use its key file, and still needs key {key}; correct the file before the member \
                 restarts ({error})"
            );
            concerns.raise(undb_runtime::Concern::warning("key file", message))
        });
        complaint = problem;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Blocks.
fn rotate(unlocked: &mut Unlocked, path: &Path, file: &IdentityFile) -> Result<(), ServerError> {
    unlocked.rotate(&KeyFile::read(path)?, |keys| file.change(|identity| identity.encryption = Some(keys)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_vfs::{MasterKeys, SimFs, read_file, write_file_atomic};

    const SECRET: &[u8] = b"the key that signs tickets";

    /// A directory, a key file beside it, and the configuration that names both.
    fn member() -> (tempfile::TempDir, PathBuf, Config) {
        let top = tempfile::tempdir().expect("a directory");
        let (dir, keys) = (top.path().join("meta"), top.path().join("keys"));
        std::fs::create_dir(&dir).expect("made");
        std::fs::write(&keys, MasterKeys::generate().expect("a key")).expect("written");
        let config = Config { dir, encryption_key_file: Some(keys.clone()), ..Config::default() };
        (top, keys, config)
    }

    fn open(config: &Config) -> Result<Directory, ServerError> {
        Directory::open(Arc::new(OsFs::default()), config)
    }

    #[test]
    fn a_directory_is_refused_without_its_key_and_a_plain_one_with_a_key() {
        let (top, keys, config) = member();
        let directory = open(&config).expect("a new one");
        // It must stay one that older builds refuse.
        directory.file.change(|identity| identity.begin_anew(7, "image-7".into())).expect("written");
        drop(directory);
        assert_eq!(open(&config).expect("with its key").identity.format_version, 4);
        let refusal = |config: &Config| open(config).err().expect("refused").to_string();
        assert!(
            refusal(&Config { encryption_key_file: None, ..config.clone() }).contains("is encrypted with")
        );
        std::fs::write(&keys, MasterKeys::generate().expect("a key")).expect("written");
        assert!(refusal(&config).contains("add that key"));

        let plain = Config { dir: top.path().join("plain"), ..Config::default() };
        drop(open(&plain).expect("a new one"));
        assert!(refusal(&Config { encryption_key_file: Some(keys), ..plain }).contains("is not encrypted"));
    }

    #[test]
    fn a_power_failure_at_any_step_of_a_rotation_loses_no_image() {
        for step in 0.. {
            let (_top, keys, config) = member();
            let (fs, image) = (SimFs::new(&config.dir), config.dir.join("image"));
            let mut directory = Directory::open(Arc::new(fs.clone()), &config).expect("a new one");
            write_file_atomic(&*directory.fs, &image, SECRET).expect("written");
            let (old, new) =
                (std::fs::read_to_string(&keys).expect("read"), MasterKeys::generate().expect("a key"));
            std::fs::write(&keys, format!("{new}{old}")).expect("written");
            fs.crash_at(fs.ops() + step);
            let mut unlocked = directory.unlocked.take().expect("encrypted");
            let is_rotated = rotate(&mut unlocked, &keys, &directory.file).is_ok();
            let is_written = write_file_atomic(&*directory.fs, &image, SECRET).is_ok();
            drop((directory, unlocked));
            fs.crash(step);
            if is_rotated {
                std::fs::write(&keys, new).expect("written");
            }
            let directory = open(&config).expect("it opens");
            assert_eq!(read_file(&*directory.fs, &image).expect("read"), SECRET, "step {step}");
            let below = std::fs::read(&image).expect("read");
            assert!(!below.windows(SECRET.len()).any(|bytes| bytes == SECRET), "step {step}");
            if is_rotated && is_written {
                return;
            }
        }
    }
}
