//! Where an export goes, such that a failed one never looks complete.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempPath;

const BUFFER_BYTES: usize = 256 << 10;

/// A file or a stream. Dropping it without [`Destination::complete`] removes the file.
pub struct Destination {
    writer: BufWriter<Box<dyn Write>>,
    pending: Option<PendingFile>,
}

struct PendingFile {
    file: File,
    temporary: TempPath,
    target: PathBuf,
    may_replace: bool,
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

impl Destination {
    pub fn stream(writer: Box<dyn Write>) -> Self {
        Self { writer: BufWriter::with_capacity(BUFFER_BYTES, writer), pending: None }
    }

    /// Writes to `NAME.RANDOM.partial` next to the file. A pipe or a device is written directly.
    pub fn file(path: &Path, may_replace: bool) -> io::Result<Self> {
        let (target, mode) = match std::fs::metadata(path) {
            Ok(found) if !found.is_file() => {
                return Ok(Self::stream(Box::new(OpenOptions::new().write(true).open(path)?)));
            }
            Ok(_) if !may_replace => return Err(io::ErrorKind::AlreadyExists.into()),
            Ok(found) => (path.canonicalize()?, found.permissions().mode()),
            Err(_) => (path.to_owned(), 0o600),
        };
        let prefix = format!("{:.50}.", target.file_name().unwrap_or_default().to_string_lossy());
        let (file, temporary) = tempfile::Builder::new()
            .prefix(&prefix)
            .suffix(".partial")
            .permissions(Permissions::from_mode(mode))
            .tempfile_in(directory_of(&target))?
            .into_parts();
        let stream = Self::stream(Box::new(file.try_clone()?));
        Ok(Self { pending: Some(PendingFile { file, temporary, target, may_replace }), ..stream })
    }

    pub fn writer(&mut self) -> &mut dyn Write {
        &mut self.writer
    }

    /// Returns a directory for temporary files.
    pub fn spool_dir(&self) -> PathBuf {
        self.pending
            .as_ref()
            .map_or_else(std::env::temp_dir, |pending| directory_of(&pending.target).to_owned())
    }

    /// Makes the file durable, and gives it its name.
    pub fn complete(mut self) -> io::Result<()> {
        self.writer.flush()?;
        let Some(PendingFile { file, temporary, target, may_replace }) = self.pending else { return Ok(()) };
        file.sync_all()?;
        if !may_replace && target.exists() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        temporary.persist(&target)?;
        File::open(directory_of(&target))?.sync_all()
    }

    /// Removes the file. A stream cannot be taken back, so it ends with `mark`, which makes it invalid.
    pub fn abandon(mut self, mark: &[u8]) {
        if self.pending.is_none() {
            let _reader_may_be_gone = self.writer.write_all(mark).and_then(|()| self.writer.flush());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_appears_only_when_it_is_complete() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("a.csv");
        let begin = |text: &str, may_replace| {
            let mut destination = Destination::file(&path, may_replace)?;
            destination.writer().write_all(text.as_bytes())?;
            destination.writer().flush().map(|()| destination)
        };
        let first = begin("first", false).expect("begun");
        assert!(!path.exists());
        first.complete().expect("completed");
        assert_eq!(
            path.metadata().expect("it exists").permissions().mode() & 0o077,
            0,
            "only its owner reads it"
        );
        assert_eq!(
            begin("second", false).err().map(|error| error.kind()),
            Some(io::ErrorKind::AlreadyExists)
        );
        begin("third", true).expect("begun").abandon(b"!");
        assert_eq!(std::fs::read_to_string(&path).expect("kept"), "first");
        assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 1);
        begin("fourth", true).and_then(Destination::complete).expect("completed");
        assert_eq!(std::fs::read_to_string(&path).expect("replaced"), "fourth");
    }
}
