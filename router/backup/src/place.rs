//! Where backups lie, and the files in it. A file is there whole and durably, or not at all.

use crate::bucket::{self, Bucket};
use crate::cipher::{self, DataKey};
use crate::format::{BODY_BYTES_MAX, Body, Done, Head, Link, hex, is_id};
use crate::pace::on_thread;
use crate::{Error, Result};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use prost::Message;
use std::ffi::OsString;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use undb_keys::KeyFile;

/// A directory, or a prefix in a bucket. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Place {
    store: Arc<dyn ObjectStore>,
    with_checksums: Option<Arc<dyn ObjectStore>>,
    /// The server has accepted an upload only with a checksum.
    needs_checksums: Arc<AtomicBool>,
    name: String,
    is_directory: bool,
    keys: Option<Arc<KeyFile>>,
    allows_unencrypted: bool,
}

impl Place {
    /// A directory that exists, `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`. Credentials and endpoints are
    /// those of the environment: `AWS_*`, `GOOGLE_*`, `AZURE_*`.
    pub fn open(name: &str) -> Result<Place> {
        let text =
            |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
        Place::open_with(name, &std::env::vars_os().filter_map(text).collect::<Vec<_>>())
    }

    pub(crate) fn open_with(name: &str, variables: &[(String, String)]) -> Result<Place> {
        let refused = |why: &dyn std::fmt::Display| Error::Invalid(format!("{name}: {why}"));
        let Some((scheme, rest)) = name.split_once("://") else {
            check_is_no_url(name)?;
            if !std::path::Path::new(name).is_dir() {
                return Err(Error::NotFound(format!("{name} does not exist, or is not a directory")));
            }
            let directory = LocalFileSystem::new_with_prefix(name).map_err(|error| refused(&error))?;
            let store = Arc::new(directory.with_fsync(true).with_automatic_cleanup(true));
            return Ok(Place { is_directory: true, ..Place::of(store, name) });
        };
        let Bucket { store, with_checksums } =
            bucket::open(scheme, rest, variables).map_err(|why| refused(&why))?;
        Ok(Place { with_checksums, ..Place::of(store, name) })
    }

    /// The same, and a directory is made if it is not there: for its owner alone, since it will hold every record.
    pub fn create(name: &str) -> Result<Place> {
        if !name.contains("://") {
            check_is_no_url(name)?;
            if std::path::Path::new(name).is_file() {
                return Err(Error::Invalid(format!(
                    "{name} is a file; a backup location must be a directory"
                )));
            }
            make_directory(name.as_ref())
                .map_err(|error| Error::Storage { place: name.into(), why: error.to_string() })?;
        }
        Place::open(name)
    }

    /// All of a store. It must list what was written before, and refuse to create what is there.
    pub fn of(store: Arc<dyn ObjectStore>, name: &str) -> Place {
        Place {
            store,
            with_checksums: None,
            needs_checksums: Arc::default(),
            name: name.into(),
            is_directory: false,
            keys: None,
            allows_unencrypted: false,
        }
    }

    /// With keys, new backups are encrypted by the first, and all of them open older ones. Plain ones are not restored.
    pub fn with_keys(self, keys: Option<KeyFile>) -> Place {
        Place { keys: keys.map(Arc::new), ..self }
    }

    /// Sets whether records from encrypted stores may be written here without a key.
    pub fn allowing_unencrypted(self, allows_unencrypted: bool) -> Place {
        Place { allows_unencrypted, ..self }
    }

    /// Fails if a table that is on encrypted stores must not be written here.
    pub(crate) fn admit_encrypted_table(&self, table: &str) -> Result<()> {
        if self.keys.is_some() || self.allows_unencrypted {
            return Ok(());
        }
        Err(Error::Unencrypted { table: table.into() })
    }

    /// The key that new backups take; none: they are plain.
    pub(crate) fn key_id(&self) -> Option<String> {
        self.keys.as_ref().map(|file| file.keys().first().to_string())
    }

    /// Who gives a key expects records that a holder of it has written. A plain backup, also under the id of an encrypted
    /// one, can be of anybody who can write to the place.
    pub fn refuse_plain(&self, head: &Head) -> Result<()> {
        if self.keys.is_none() || head.key.is_some() {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "backup {} is not encrypted, so the key cannot authenticate it; if it was taken without \
             encryption, restore it without the key file (--encryption-key-file, UNDB_BACKUP_KEY_FILE, or \
             `encryption` of the backup location)",
            head.id
        )))
    }

    /// As it was given.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the path of a location that is a local directory.
    pub(crate) fn directory(&self) -> Option<&std::path::Path> {
        self.is_directory.then(|| self.name.as_ref())
    }

    /// The folders that are named as backups are, oldest first.
    pub(crate) async fn ids(&self) -> Result<Vec<String>> {
        let found = self.store.list_with_delimiter(None).await.map_err(|error| self.failed(&error))?;
        let names = found.common_prefixes.iter().filter_map(Path::filename);
        let mut ids: Vec<String> = names.filter(|name| is_id(name)).map(String::from).collect();
        ids.sort();
        Ok(ids)
    }

    /// All files below a folder.
    pub(crate) fn files(&self, folder: &Path) -> BoxStream<'_, Result<ObjectMeta>> {
        self.store.list(Some(folder)).map_err(|error| self.failed(&error)).boxed()
    }

    pub(crate) async fn has(&self, path: &Path) -> Result<bool> {
        match self.store.head(path).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// None: there is no such file.
    async fn bytes(&self, path: &Path) -> Result<Option<Bytes>> {
        let found = match self.store.get(path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(|error| self.failed(&error))?,
        };
        if found.meta.size > 2 * BODY_BYTES_MAX as u64 {
            return Err(Error::Damaged(format!("{path} is larger than a backup file can be")));
        }
        found.bytes().await.map(Some).map_err(|error| self.failed(&error))
    }

    /// The same, opened and checked. `key` is that of its folder.
    async fn read(&self, path: &Path, key: Option<&DataKey>) -> Result<Option<Body>> {
        let Some(file) = self.bytes(path).await? else { return Ok(None) };
        unseal(path, file, key.cloned()).await.map(Some)
    }

    /// The same for a file that holds a message, in the folder of this backup.
    pub(crate) async fn read_as<M: Message + Default>(&self, head: &Head, path: &Path) -> Result<Option<M>> {
        self.read(path, head.key.as_ref()).await?.map(|body| body.decode(path.as_ref())).transpose()
    }

    /// None: that backup has none.
    pub(crate) async fn head(&self, id: &str) -> Result<Option<Head>> {
        let path = head_path(id);
        let Some(file) = self.bytes(&path).await? else { return Ok(None) };
        let key_id = cipher::key_id(path.as_ref(), &file)?.unwrap_or_default();
        let head: Head = unseal(&path, file, self.key_of_head(id, &key_id)?).await?.decode(path.as_ref())?;
        // IMPORTANT: anybody can write a plain head. If its key counted, a backup that goes on would encrypt for them.
        if head.key_id != key_id || head.key.is_some() == key_id.is_empty() {
            return Err(Error::Damaged(format!("{path} is not encrypted the way its header says")));
        }
        Ok(Some(head))
    }

    /// Writes a file that belongs to no backup, encrypted with the first key if there is one.
    pub(crate) async fn write_alone(&self, path: &Path, body: Body) -> Result<()> {
        let key_id = self.key_id().unwrap_or_default();
        let file = seal(path, body, self.key_of_head(path.as_ref(), &key_id)?, &key_id).await?;
        self.put(path, file.into(), PutMode::Overwrite).await.map_err(|error| self.failed(&error))
    }

    /// Reads a file of [`Place::write_alone`]. With keys, an unencrypted file is refused, because anybody could have written it.
    pub(crate) async fn read_alone<M: Message + Default>(&self, path: &Path) -> Result<M> {
        let file = self.bytes(path).await?.ok_or_else(|| Error::Damaged(format!("{path} is missing")))?;
        let key_id = cipher::key_id(path.as_ref(), &file)?.unwrap_or_default();
        if key_id.is_empty() && self.keys.is_some() {
            return Err(Error::Invalid(format!(
                "{path} is not encrypted, so the key cannot authenticate it; omit the key file, or use another \
                 location for encrypted backups"
            )));
        }
        unseal(path, file, self.key_of_head(path.as_ref(), &key_id)?).await?.decode(path.as_ref())
    }

    /// None: it names no key.
    fn key_of_head(&self, id: &str, key_id: &str) -> Result<Option<DataKey>> {
        if key_id.is_empty() {
            return Ok(None);
        }
        let locked = |next: String| Error::Locked { id: id.into(), key_id: key_id.into(), next };
        let Some(keys) = &self.keys else {
            return Err(locked(
                "name the file that contains this key with --encryption-key-file; on Kubernetes, name its \
                 Secret in `encryption` of the backup location"
                    .into(),
            ));
        };
        let lacks =
            || locked(format!("{} lacks that key; add it on an additional line", keys.path().display()));
        DataKey::of_heads(keys, key_id).map(Some).ok_or_else(lacks)
    }

    /// What a link names; that it is missing is damage.
    pub(crate) async fn object(&self, link: &Link) -> Result<Body> {
        let path = object_path(link);
        match self.read(&path, link.key.as_ref()).await? {
            Some(body) if body.sum == link.sum => Ok(body),
            Some(_) => Err(Error::Damaged(format!("{path} has the contents of another file"))),
            None => Err(Error::Damaged(format!("{path} is missing"))),
        }
    }

    /// The same for an object that is a message.
    pub(crate) async fn object_as<M: Message + Default>(&self, link: &Link) -> Result<M> {
        self.object(link).await?.decode(object_path(link).as_ref())
    }

    /// Into the folder of this backup. Gives the bytes of the file.
    pub(crate) async fn write(&self, head: &Head, path: &Path, body: Body) -> Result<u64> {
        let file = seal(path, body, head.key.clone(), "").await?;
        let bytes = file.len() as u64;
        self.put(path, file.into(), PutMode::Overwrite).await.map_err(|error| self.failed(&error))?;
        Ok(bytes)
    }

    /// An empty file. It needs no block, so backups can be deleted from a disk that is full.
    pub(crate) async fn mark(&self, path: &Path) -> Result<()> {
        self.put(path, PutPayload::new(), PutMode::Overwrite).await.map_err(|error| self.failed(&error))
    }

    /// A head that is there stays as it is.
    pub(crate) async fn write_head(&self, head: &Head) -> Result<()> {
        let (path, key) = (head_path(&head.id), self.key_of_head(&head.id, &head.key_id)?);
        self.put_once(&path, seal(&path, Body::of(head), key, &head.key_id).await?).await
    }

    /// The same for an end.
    pub(crate) async fn write_done(&self, head: &Head, done: &Done) -> Result<()> {
        let path = done_path(&head.id);
        self.put_once(&path, seal(&path, Body::of(done), head.key.clone(), "").await?).await
    }

    async fn put_once(&self, path: &Path, file: Vec<u8>) -> Result<()> {
        // Some servers ignore the precondition. On those, this check leaves only simultaneous writes unprotected.
        if self.is_bucket() && self.has(path).await.is_ok_and(|exists| exists) {
            return Ok(());
        }
        match self.put(path, file.into(), PutMode::Create).await {
            Ok(()) | Err(object_store::Error::AlreadyExists { .. }) => Ok(()),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// Returns true if the server lets a create-only upload replace a file. The test uploads the unchanged head of this backup.
    pub async fn ignores_preconditions(&self, id: &str) -> bool {
        if !self.is_bucket() {
            return false;
        }
        let path = head_path(id);
        let Ok(Some(file)) = self.bytes(&path).await else { return false };
        self.put(&path, file.into(), PutMode::Create).await.is_ok()
    }

    /// Uploads a file, with a checksum if the server rejects it otherwise, as S3 does under Object Lock.
    async fn put(&self, path: &Path, file: PutPayload, mode: PutMode) -> object_store::Result<()> {
        let Some(checked) = &self.with_checksums else {
            return self.store.put_opts(path, file, mode.into()).await.map(drop);
        };
        if !self.needs_checksums.load(Ordering::Relaxed) {
            match self.store.put_opts(path, file.clone(), mode.clone().into()).await {
                Err(error) if is_bad_request(&error) => {}
                uploaded => return uploaded.map(drop),
            }
        }
        checked.put_opts(path, file, mode.into()).await?;
        self.needs_checksums.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn is_bucket(&self) -> bool {
        self.name.contains("://")
    }

    /// Into the folder of a backup, and reads it back. Gives the bytes of the file too.
    pub(crate) async fn add(&self, head: &Head, body: Body) -> Result<(Link, u64)> {
        let link = Link { backup: head.id.clone(), sum: body.sum.clone(), key: head.key.clone() };
        let bytes = self.write(head, &object_path(&link), body).await?;
        match self.object(&link).await {
            Err(error @ (Error::Damaged(_) | Error::Newer { .. })) => Err(Error::Storage {
                place: self.name.clone(),
                why: format!("data that was just written cannot be read back: {error}"),
            }),
            read => read.map(|_| (link, bytes)),
        }
    }

    /// Those that are gone already are no error.
    pub(crate) async fn remove(&self, paths: Vec<Path>) -> Result<()> {
        let mut removed = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(outcome) = removed.next().await {
            match outcome {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed(&error)),
            }
        }
        Ok(())
    }

    fn failed(&self, error: &object_store::Error) -> Error {
        let mut said = error.to_string();
        // The HTTP client says only that a request has failed. Why, its last cause knows.
        let mut cause: &(dyn std::error::Error + 'static) = error;
        while let Some(below) = cause.source() {
            cause = below;
        }
        if !said.contains(&cause.to_string()) {
            said = format!("{said}: {cause}");
        }
        // The library's words are all there is to go by: most of its errors are of one kind.
        let next = if said.contains("169.254.169.254") {
            "; no credentials are set, so this machine's instance role was tried: `undb backup --help` \
             lists the variables to set"
        } else if said.contains("peer certificate") {
            "; if the server uses a private CA, name the CA certificate in SSL_CERT_FILE"
        } else if self.is_bucket() && said.contains("timed out") {
            "; if the connection is slow, lower --parallel, or allow a request more time with AWS_TIMEOUT, \
             GOOGLE_TIMEOUT or AZURE_TIMEOUT (default 10m)"
        } else if self.is_bucket() {
            "; check the bucket name and the settings that `undb backup --help` lists"
        } else if cause
            .downcast_ref::<std::io::Error>()
            .is_some_and(|e| e.kind() == std::io::ErrorKind::StorageFull)
        {
            "; free space with `undb backup prune` or `undb backup delete`"
        } else {
            ""
        };
        Error::Storage { place: self.name.clone(), why: format!("{said}{next}") }
    }
}

/// The library has no error kind for this status, and keeps the error that holds it private, so only the text identifies it.
fn is_bad_request(error: &object_store::Error) -> bool {
    error.to_string().contains("400 Bad Request")
}

async fn seal(path: &Path, body: Body, key: Option<DataKey>, key_id: &str) -> Result<Vec<u8>> {
    let (path, key_id) = (path.to_string(), key_id.to_owned());
    on_thread(move || match key {
        Some(key) => body.seal().map(|plain| key.encrypt(&key_id, &path, &plain)),
        None => body.seal(),
    })
    .await
}

async fn unseal(path: &Path, file: Bytes, key: Option<DataKey>) -> Result<Body> {
    let path = path.to_string();
    on_thread(move || match key {
        Some(key) => key.decrypt(&path, &file).and_then(|plain| Body::unseal(&path, &plain)),
        None => Body::unseal(&path, &file),
    })
    .await
}

/// With a slash too few, a backup that is believed to be elsewhere would lie in a new directory of this machine.
fn check_is_no_url(name: &str) -> Result<()> {
    match name.split_once(':').or_else(|| name.split_once("//")) {
        Some((scheme @ ("s3" | "gs" | "az"), _)) => Err(Error::Invalid(format!(
            "{name}: write {scheme}://BUCKET/PREFIX, or ./{name} if you mean a directory"
        ))),
        _ => Ok(()),
    }
}

fn make_directory(path: &std::path::Path) -> std::io::Result<()> {
    let path = std::path::absolute(path)?;
    let new = path.ancestors().take_while(|folder| !folder.exists()).count();
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    // Their names must outlive a power failure as the files in them do.
    path.ancestors().skip(1).take(new).try_for_each(|parent| std::fs::File::open(parent)?.sync_all())
}

pub(crate) fn head_path(id: &str) -> Path {
    Path::from_iter([id, "head"])
}

pub(crate) fn done_path(id: &str) -> Path {
    Path::from_iter([id, "done"])
}

pub(crate) fn deleted_path(id: &str) -> Path {
    Path::from_iter([id, "deleted"])
}

pub(crate) fn parts_path(id: &str, table_id: u64) -> Path {
    Path::from_iter([id, "parts", table_id.to_string().as_str()])
}

pub(crate) fn objects_path(id: &str) -> Path {
    Path::from_iter([id, "objects"])
}

pub(crate) fn object_path(link: &Link) -> Path {
    let name = link.key.as_ref().map_or_else(|| hex(&link.sum), |key| hex(&key.name_of(&link.sum)));
    objects_path(&link.backup).join(name)
}
