//! Files whose bytes are encrypted below, and plain to their callers (docs/operate/encryption.md).
//!
//! ```text
//! key file ── first key ── wraps ──> data keys ── newest, and the salt of a header ──> key of one file ──> AES-256-XTS
//!              keys.rs                keys.rs          header.rs                           xts.rs, file.rs
//! ```
//! A file's key follows from its header, not from its name as in the registries of TiKV and CockroachDB: so a rename is
//! as atomic as it is below.
//!
//! ## Invariants
//! - No byte of a caller reaches the file system below as it is. Names, lengths and what was never written are not hidden.
//! - Each new file has a key of its own, and gets another when it is opened to be overwritten.
//! - A header is durable before a byte behind it is written. So a file that has bytes and no header is damaged, and is
//!   never taken for one that a crash cut off.
//! - Callers make a data key durable before they give it to [`EncryptedFs::set_keys`], and never take one away.

mod file;
mod header;
mod keys;
mod xts;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

use crate::{Counters, File, Fs, OpenHow, Space};
use file::{EncryptedFile, Node};
pub(crate) use header::HeaderDamaged;
use header::{Header, Salt};
pub use keys::{DataKeys, KeyError, KeyId, MasterKeys, WrappedKeys};
#[cfg_attr(not(target_os = "linux"), allow(unused_imports, reason = "only io_uring reads use BLOCK"))]
pub(crate) use xts::{BLOCK, Xts};

/// Encrypts all files of another file system. Clones share everything.
#[derive(Clone, Debug)]
pub struct EncryptedFs {
    fs: Arc<dyn Fs>,
    shared: Arc<Shared>,
}

/// Both are leaf locks.
#[derive(Debug)]
struct Shared {
    keys: RwLock<DataKeys>,
    /// Files that were opened to be written: their readers must know where that goes on.
    written: Mutex<HashMap<Salt, Weak<Node>>>,
}

impl EncryptedFs {
    /// New files take the newest of `keys`.
    pub fn new(fs: Arc<dyn Fs>, keys: DataKeys) -> Self {
        Self { fs, shared: Arc::new(Shared { keys: RwLock::new(keys), written: Mutex::default() }) }
    }

    /// The same with another way to the files below.
    pub fn over(&self, fs: Arc<dyn Fs>) -> Self {
        Self { fs, shared: self.shared.clone() }
    }

    /// Those that are in use.
    pub fn keys(&self) -> DataKeys {
        self.shared.keys.read().clone()
    }

    /// Takes what [`DataKeys::with_another`] has made of [`EncryptedFs::keys`], once that is durable.
    pub fn set_keys(&self, keys: DataKeys) {
        *self.shared.keys.write() = keys;
    }

    /// Gives a file another key. What it held means nothing any more.
    fn begin(&self, file: &dyn File) -> io::Result<Header> {
        let header = Header { key: self.shared.keys.read().newest(), salt: keys::random()? };
        header.write(file)?;
        Ok(header)
    }

    fn create(&self, file: &dyn File, path: &Path) -> io::Result<Header> {
        let begun = self.begin(file).and_then(|header| file.sync_data().map(|()| header));
        if begun.is_err() {
            // The caller may try the same name again. If this fails too, an empty file stays.
            let _ = self.fs.remove_file(path);
        }
        begun
    }

    /// The header of a file that is there.
    fn resume(&self, file: &dyn File, how: OpenHow) -> io::Result<Header> {
        let header = match (Header::read(file)?, how) {
            (Some(header), OpenHow::Read) => return Ok(header),
            (Some(header), _) if file::len_of(file)? > 0 => return Ok(header),
            // It is empty, so any key does.
            (None, OpenHow::Read) => {
                return Ok(Header { key: self.shared.keys.read().newest(), salt: Salt::default() });
            }
            // Its maker may have been killed before the sync.
            (Some(header), _) => header.write(file).map(|()| header)?,
            (None, _) => self.begin(file)?,
        };
        file.sync_data()?;
        Ok(header)
    }

    fn node(&self, header: &Header, how: OpenHow) -> io::Result<Arc<Node>> {
        if let Some(node) = self.shared.written.lock().get(&header.salt).and_then(Weak::upgrade) {
            return Ok(node);
        }
        let key = self.shared.keys.read().of_file(header.key, &header.salt).map_err(io::Error::other)?;
        let node = Arc::new(Node::new(Xts::new(&key), how));
        if how != OpenHow::Read {
            let mut written = self.shared.written.lock();
            written.retain(|_, node| node.strong_count() > 0);
            written.insert(header.salt, Arc::downgrade(&node));
        }
        Ok(node)
    }
}

impl Fs for EncryptedFs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn File>> {
        let file = self.fs.open(path, how)?;
        let header = match how {
            OpenHow::CreateNew => self.create(&*file, path)?,
            // Durable with the first sync, before which nobody knows what is in such a file.
            OpenHow::Overwrite => self.begin(&*file)?,
            OpenHow::Read | OpenHow::Write => self.resume(&*file, how)?,
        };
        Ok(Arc::new(EncryptedFile { node: self.node(&header, how)?, file, how }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_file(path)
    }

    fn remove_file_in_steps(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_file_in_steps(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_dir_all(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.fs.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.fs.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs.sync_dir(dir)
    }

    fn order_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs.order_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.fs.lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.fs.space(dir)
    }

    fn step(&self, name: &'static str) -> io::Result<()> {
        self.fs.step(name)
    }

    fn counters(&self) -> Counters {
        self.fs.counters()
    }
}

/// True when a file begins as those of an [`EncryptedFs`] do, for tools that have no key.
pub fn is_encrypted(fs: &dyn Fs, path: &Path) -> bool {
    fs.open(path, OpenHow::Read).is_ok_and(|file| header::has_magic(&*file))
}
