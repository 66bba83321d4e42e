//! The directory of `undb dev`: one process at a time, and as many stores as before or more.

use crate::exit::{Exit, Failure, Outcome};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use undb_vfs::{Fs, Locked, OsFs};

const FORMAT_VERSION: u32 = 1;
const STORES_DEFAULT: u32 = 3;

#[derive(Debug, Serialize, Deserialize)]
struct Layout {
    format_version: u32,
    stores: u32,
}

/// A locked directory.
pub struct Directory {
    pub path: PathBuf,
    pub stores: u32,
    _lock: Box<dyn Send + Sync>,
}

impl Directory {
    /// Makes or opens it.
    pub fn open(path: &Path, stores: Option<u32>) -> Outcome<Self> {
        let fs = OsFs::new(path);
        let failed = |e: std::io::Error| {
            let why = if path.is_file() { "a file with this name exists".into() } else { e.to_string() };
            Failure::local(format!(
                "cannot create the directory {}: {why}; choose another with --dir",
                path.display()
            ))
        };
        refuse_foreign(path)?;
        undb_vfs::create_dir(&fs, path).map_err(failed)?;
        let path = std::fs::canonicalize(path).map_err(failed)?;
        let lock = fs.lock(&path.join("LOCK")).map_err(|e| in_use(&path, &e))?;
        let file = path.join("dev.json");
        let known = read(&file)?;
        let stores = count(&path, known.as_ref().map(|l| l.stores), stores)?;
        if known.is_none_or(|l| l.stores != stores) {
            let layout = Layout { format_version: FORMAT_VERSION, stores };
            let text = serde_json::to_vec_pretty(&layout).map_err(Failure::internal)?;
            undb_vfs::write_file_atomic(&fs, &file, &text).map_err(|e| Failure::file(&file, &e))?;
        }
        Ok(Self { path, stores, _lock: lock })
    }

    /// Returns the file with the directory's own admin token, which the first call generates.
    pub fn admin_token_file(&self) -> Outcome<PathBuf> {
        let file = self.path.join("admin-token");
        if !file.exists() {
            let token = format!("{:032x}\n", rand::random::<u128>());
            undb_vfs::write_file_atomic(&OsFs::new(&self.path), &file, token.as_bytes())
                .map_err(|error| Failure::file(&file, &error))?;
        }
        Ok(file)
    }
}

/// A directory with somebody else's files is not ours to fill. A `LOCK` says nothing: RocksDB and our own stores
/// have one too.
fn refuse_foreign(path: &Path) -> Outcome<()> {
    let Ok(mut entries) = std::fs::read_dir(path) else { return Ok(()) };
    // What a first start leaves that ended before it had written `dev.json`.
    let begun = |name: &OsStr| name == "LOCK" || name == "dev.json.tmp";
    if path.join("dev.json").exists() || entries.all(|entry| entry.is_ok_and(|e| begun(&e.file_name()))) {
        return Ok(());
    }
    let what = if path.join("identity.json").exists() {
        "is the data directory of a single role"
    } else {
        "holds other files"
    };
    Err(Failure::local(format!(
        "{} {what}; set --dir to an empty directory or to one that `undb dev` created",
        path.display()
    )))
}

fn in_use(path: &Path, error: &std::io::Error) -> Failure {
    let held = error.get_ref().and_then(|inner| inner.downcast_ref::<Locked>());
    match held {
        Some(locked) => {
            let holder = locked.pid.map_or("another process".into(), |pid| format!("process {pid}"));
            Failure::local(format!(
                "{} is in use by {holder}; stop that process, or choose another directory with --dir",
                path.display()
            ))
        }
        None => Failure::file(path, error),
    }
}

fn read(file: &Path) -> Outcome<Option<Layout>> {
    let text = match std::fs::read_to_string(file) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(Failure::file(file, &e)),
    };
    let layout: Layout = serde_json::from_str(&text)
        .map_err(|e| Failure::new(Exit::Corrupt, format!("{} is corrupt: {e}", file.display())))?;
    if layout.format_version > FORMAT_VERSION {
        return Err(Failure::local(format!(
            "{} has format version {}, but this build supports only up to {FORMAT_VERSION}; use the \
             build that wrote it, or a newer one",
            file.display(),
            layout.format_version
        )));
    }
    Ok(Some(layout))
}

fn count(path: &Path, known: Option<u32>, wanted: Option<u32>) -> Outcome<u32> {
    match (known, wanted) {
        (Some(known), Some(wanted)) if wanted < known => Err(Failure::usage(format!(
            "--stores {wanted}: {} already has {known} stores with data; use {known} or more, or \
             another --dir",
            path.display()
        ))),
        (known, wanted) => Ok(wanted.or(known).unwrap_or(STORES_DEFAULT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_stores_is_remembered_and_does_not_shrink() {
        let dir = tempfile::tempdir().expect("temp dir");
        let open = |stores| Directory::open(dir.path(), stores).map(|d| d.stores);
        assert_eq!(open(Some(2)).expect("new"), 2);
        assert_eq!(open(None).expect("as before"), 2);
        assert_eq!(open(Some(4)).expect("grows"), 4);
        let failure = open(Some(3)).expect_err("would lose data");
        assert_eq!(failure.exit, Exit::Usage);
    }

    #[test]
    fn a_directory_in_use_or_of_somebody_else_is_refused() {
        let dir = tempfile::tempdir().expect("temp dir");
        let held = Directory::open(dir.path(), None).expect("new");
        let failure = Directory::open(dir.path(), None).err().expect("in use");
        assert!(failure.message.contains("in use") && failure.exit == Exit::Local, "{failure:?}");
        drop(held);
        let other = tempfile::tempdir().expect("temp dir");
        std::fs::write(other.path().join("photo.jpg"), "x").expect("write");
        let failure = Directory::open(other.path(), None).err().expect("foreign");
        assert!(failure.message.contains("holds other files"), "{failure:?}");
        let failure = Directory::open(&other.path().join("photo.jpg"), None).err().expect("a file");
        assert!(failure.message.contains("a file with this name exists"), "{failure:?}");
    }

    #[test]
    fn a_lock_file_makes_no_directory_ours() {
        let dir = tempfile::tempdir().expect("temp dir");
        let put = |name: &str| std::fs::write(dir.path().join(name), "").expect("write");
        let there = || std::fs::read_dir(dir.path()).expect("there").count();
        put("LOCK");
        for foreign in ["CURRENT", "identity.json"] {
            put(foreign);
            assert!(Directory::open(dir.path(), None).is_err(), "{foreign}");
            assert_eq!(there(), 2, "nothing is made beside {foreign}");
            std::fs::remove_file(dir.path().join(foreign)).expect("removed");
        }
        Directory::open(dir.path(), None).expect("a first start that was cut off");
    }
}
