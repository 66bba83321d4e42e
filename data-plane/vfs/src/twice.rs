//! Small files that a store cannot do without, in two copies.
//!
//! ```text
//! write   FILE.copy, then FILE        read   FILE, or FILE.copy where FILE is damaged or gone
//! ```
//! ## Invariants
//! - A FILE that is whole is the truth. Its copy says the same, or is newer by a change of which nobody was told.
//! - A change that a full disk refused is in neither.
//! - Whoever writes one writes both: a newer format in FILE alone is rot.
//!
//! Builds that know of no copies write FILE alone. After a downgrade, the copy that is left may be older than what lies
//! beside it: who deletes by what it says must look first (`engine/src/manifest.rs`).

use std::io;
use std::path::{Path, PathBuf};

use crate::whole_file::replace;
use crate::{Fs, is_disk_full, is_unreadable, read_file, write_file_atomic};

/// What a file with a second copy says.
#[derive(Debug)]
pub struct Found<T> {
    /// As it was decoded.
    pub value: T,
    /// Which of the two must be written anew.
    pub lacks: Lacks,
    /// The bytes of the one that counts.
    pub bytes: Vec<u8>,
}

/// Which of two copies is not as it should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lacks {
    /// They are the same.
    Nothing,
    /// The copy.
    Copy,
    /// The file itself, which was damaged or gone.
    File,
}

/// Where the second copy of a file lies.
pub fn copy_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".copy");
    name.into()
}

/// Replaces a file and its second copy. Errors mean what they mean for [`write_file_atomic`].
pub fn write_file_twice(fs: &dyn Fs, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let copy = copy_path(path);
    replace(fs, &copy, bytes, |dir| fs.order_dir(dir))?;
    let Err(error) = write_file_atomic(fs, path, bytes) else { return Ok(()) };
    if is_disk_full(&error)
        && let Err(why) = remove(fs, &copy)
    {
        // IMPORTANT: the caller goes on as if nothing had changed, so the copy may not say later that it has.
        return Err(io::Error::other(why));
    }
    Err(error)
}

/// Reads a file, or its second copy where the file does not decode; none: neither is there. Changes nothing.
pub fn read_file_twice<T, E>(
    fs: &dyn Fs,
    path: &Path,
    decode: impl Fn(&[u8]) -> Result<T, E>,
) -> io::Result<Option<Result<Found<T>, E>>> {
    let (file, copy) = (bytes_of(fs, path)?, bytes_of(fs, &copy_path(path))?);
    let lacks = if file == copy { Lacks::Nothing } else { Lacks::Copy };
    let mut refusal = None;
    if let Some(bytes) = file {
        match decode(&bytes) {
            Ok(value) => return Ok(Some(Ok(Found { value, lacks, bytes }))),
            Err(error) => refusal = Some(error),
        }
    }
    let Some(bytes) = copy else { return Ok(refusal.map(Err)) };
    Ok(Some(match decode(&bytes) {
        Ok(value) => Ok(Found { value, lacks: Lacks::File, bytes }),
        // What is wrong with the file itself says more.
        Err(error) => Err(refusal.unwrap_or(error)),
    }))
}

impl<T> Found<T> {
    /// Makes both the same again. To be called before anything is done that the file asks for.
    pub fn settle(&self, fs: &dyn Fs, path: &Path) -> io::Result<()> {
        let copy = copy_path(path);
        match self.lacks {
            Lacks::Nothing => Ok(()),
            Lacks::File => write_file_atomic(fs, path, &self.bytes),
            Lacks::Copy => match write_file_atomic(fs, &copy, &self.bytes) {
                // A file that is whole does without a copy, but not with one that contradicts it.
                Err(error) if is_disk_full(&error) => match fs.exists(&copy)? {
                    true => remove(fs, &copy),
                    false => Ok(()),
                },
                written => written,
            },
        }
    }
}

fn remove(fs: &dyn Fs, path: &Path) -> io::Result<()> {
    fs.remove_file(path)?;
    path.parent().map_or(Ok(()), |dir| fs.sync_dir(dir))
}

/// None: it is not there. A sector that cannot be read is damage like any other.
fn bytes_of(fs: &dyn Fs, path: &Path) -> io::Result<Option<Vec<u8>>> {
    if !fs.exists(path)? {
        return Ok(None);
    }
    match read_file(fs, path) {
        Err(error) if is_unreadable(&error) => Ok(Some(Vec::new())),
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Fault, OpKind, SimFs};

    fn decode(bytes: &[u8]) -> Result<Vec<u8>, String> {
        if bytes.starts_with(b"good") { Ok(bytes.to_vec()) } else { Err("damaged".into()) }
    }

    fn read(fs: &SimFs, path: &Path) -> (Vec<u8>, Lacks) {
        let found = read_file_twice(fs, path, decode).expect("read").expect("there").expect("one is good");
        found.settle(fs, path).expect("settled");
        (found.value, found.lacks)
    }

    #[test]
    fn either_of_the_two_may_be_damaged_unreadable_or_gone() {
        let dir = tempfile::tempdir().expect("dir");
        let (fs, path) = (SimFs::new(dir.path()), dir.path().join("FILE"));
        assert!(read_file_twice(&fs, &path, decode).expect("read").is_none());
        write_file_twice(&fs, &path, b"good 1").expect("written");
        assert_eq!(read(&fs, &path), (b"good 1".to_vec(), Lacks::Nothing));
        for (one, lacks) in [(path.clone(), Lacks::File), (copy_path(&path), Lacks::Copy)] {
            fs.flip(&one, 0, 1).expect("flip");
            assert_eq!(read(&fs, &path), (b"good 1".to_vec(), lacks));
            fs.remove_file(&one).expect("remove");
            assert_eq!(read(&fs, &path), (b"good 1".to_vec(), lacks));
            assert_eq!(read(&fs, &path), (b"good 1".to_vec(), Lacks::Nothing), "it is mended");
        }
        // A length is asked for first, so the second read is of the bytes.
        fs.inject(Fault::unreadable().on("FILE").skip(1).times(1));
        assert_eq!(read(&fs, &path), (b"good 1".to_vec(), Lacks::File));
        for one in [path.clone(), copy_path(&path)] {
            fs.flip(&one, 0, 1).expect("flip");
        }
        assert!(read_file_twice(&fs, &path, decode).expect("read").expect("there").is_err());
    }

    #[test]
    fn a_change_is_in_both_or_in_none_whatever_fails_and_whenever_power_does() {
        for op in 0..16 {
            let dir = tempfile::tempdir().expect("dir");
            let (fs, path) = (SimFs::new(dir.path()), dir.path().join("FILE"));
            write_file_twice(&fs, &path, b"good 1").expect("written");
            fs.crash_at(fs.ops() + op);
            let written = write_file_twice(&fs, &path, b"good 2");
            fs.crash(op);
            let fs = SimFs::new(dir.path());
            let (value, _) = read(&fs, &path);
            assert!(value == b"good 2" || (value == b"good 1" && written.is_err()), "operation {op}");
            assert_eq!(read(&fs, &path), (value, Lacks::Nothing));
        }
    }

    #[test]
    fn a_change_that_a_full_disk_refused_does_not_come_back_with_the_copy() {
        let dir = tempfile::tempdir().expect("dir");
        let (fs, path) = (SimFs::new(dir.path()), dir.path().join("FILE"));
        write_file_twice(&fs, &path, b"good 1").expect("written");
        // The copy finds room, the file itself does not.
        fs.inject(Fault::new(OpKind::Write, io::ErrorKind::StorageFull).on("FILE.tmp"));
        let error = write_file_twice(&fs, &path, b"good 2").expect_err("full");
        assert!(is_disk_full(&error));
        assert!(!fs.exists(&copy_path(&path)).expect("exists"));
        assert_eq!(read(&fs, &path), (b"good 1".to_vec(), Lacks::Copy));
    }
}
