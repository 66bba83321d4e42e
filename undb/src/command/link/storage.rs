//! Where the file of a repair is kept: on this machine, behind a pipe, or on the workstation that runs `kubectl undb`.
//!
//! The file is the only copy of the lost writes, so an append returns only when its bytes are durable.

use crate::exit::{Failure, Outcome};
use crate::{output, plugin, stdin};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const USE_PLUGIN: &str =
    "run `kubectl undb link repair` without --pod, which saves the file on your workstation";

/// The file that a repair appends to.
pub(super) struct Destination {
    /// The name of the durable file.
    pub path: PathBuf,
    /// Standard output receives the records, so it must not receive messages.
    pub is_stdout: bool,
    /// This is `None` if the file is on the workstation.
    file: Option<File>,
    /// A pipe cannot confirm that anything is durable, so it receives a copy of the finished file.
    pipe: Option<File>,
}

impl Destination {
    /// Checks that the workstation answers.
    pub fn on_workstation(path: &Path) -> Outcome<Self> {
        plugin::append(&[]).map_err(|error| Failure::file(path, &error))?;
        Ok(Self { path: path.into(), is_stdout: false, file: None, pipe: None })
    }

    pub fn open(named: &Path) -> Outcome<Self> {
        let unwritable = |error: io::Error| Failure::file(named, &error);
        let stdout = stdout_if_named(named);
        let is_stdout = stdout.is_some();
        let is_pipe = named.as_os_str() == "-" || named.metadata().is_ok_and(|found| !found.is_file());
        let open_pipe = || stdout.map_or_else(|| File::options().write(true).open(named), Ok);
        let pipe = is_pipe.then(open_pipe).transpose().map_err(unwritable)?;
        if pipe.as_ref().is_some_and(File::is_terminal) {
            return Err(Failure::usage("a terminal cannot keep the replaced records; give --save a file"));
        }
        if is_temporary_in_pod(if is_pipe { Path::new(".") } else { named }) {
            return Err(Failure::usage(format!(
                "the only copy of the lost writes would be deleted with this Pod; {USE_PLUGIN}, or give --save a file in a \
                 persistent volume"
            )));
        }
        let (path, file) = if is_pipe {
            create_copy()?
        } else {
            (named.into(), open_for_append(named).map_err(unwritable)?)
        };
        Ok(Self { path, is_stdout, file: Some(file), pipe })
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let Some(file) = &mut self.file else { return plugin::append(bytes) };
        file.write_all(bytes)?;
        file.sync_data()
    }

    /// Sends the file to the pipe, if there is one.
    pub fn finish(&mut self) -> Outcome<()> {
        let (Some(file), Some(pipe)) = (&mut self.file, &mut self.pipe) else { return Ok(()) };
        file.rewind().and_then(|()| io::copy(file, pipe)).map(drop).map_err(|error| {
            Failure::local(format!(
                "the table is repaired, but the pipe did not take the replaced records: {error}; they are in {}",
                self.path.display()
            ))
        })
    }
}

fn stdout_if_named(path: &Path) -> Option<File> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
    let own = stdout.metadata().ok()?;
    let is_same = path.metadata().is_ok_and(|named| (named.dev(), named.ino()) == (own.dev(), own.ino()));
    (is_same || path.as_os_str() == "-").then_some(stdout)
}

/// Creates the durable file of a repair into a pipe.
fn create_copy() -> Outcome<(PathBuf, File)> {
    const WHY: &str = "a pipe cannot confirm that the replaced records are stored";
    let name = format!("undb-repair-{:08x}.jsonl", rand::random::<u32>());
    let file = open_for_append(Path::new(&name)).map_err(|error| {
        Failure::local(format!(
            "{WHY}, and the current directory cannot take a copy: {error}. Give --save a file; on Kubernetes, {USE_PLUGIN}"
        ))
    })?;
    output::note(format_args!(
        "{WHY}, so they are also kept in {name}; if the repair is interrupted, run it again with --save {name}"
    ));
    Ok((name.into(), file))
}

/// Opens a file for appending, and ends a line that a crash has cut off.
fn open_for_append(path: &Path) -> io::Result<File> {
    let mut file = File::options().create(true).read(true).append(true).mode(0o600).open(path)?;
    let mut last = *b"\n";
    if let Some(at) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, at)?;
    }
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    // The name must survive a power failure too.
    File::open(path.canonicalize()?.parent().unwrap_or("/".as_ref()))?.sync_all()?;
    file.sync_all().map(|()| file)
}

/// Returns true if a path, which need not exist yet, is in the temporary volume of a Pod.
fn is_temporary_in_pod(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let directory = std::env::temp_dir();
    let absolute = std::path::absolute(path).unwrap_or_default();
    let existing = absolute.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
        && existing.is_some_and(|path| path.starts_with(&directory) && device(&path) == device(&directory))
}

/// The file of a replay, which is read twice.
pub(super) enum Source {
    Local(File),
    Workstation,
}

impl Source {
    /// Copies a pipe into a temporary file.
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut pipe: Box<dyn Read + Send> = if path.as_os_str() == "-" {
            stdin::open()
        } else if path.metadata()?.is_file() {
            return File::open(path).map(Self::Local);
        } else {
            Box::new(File::open(path)?)
        };
        let copy = tempfile::tempfile().and_then(|mut copy| io::copy(&mut pipe, &mut copy).map(|_| copy));
        copy.map(Self::Local).map_err(|error| {
            io::Error::other(format!("cannot copy it to a temporary file in TMPDIR: {error}"))
        })
    }

    /// Starts at the first byte. An earlier reader must no longer be used.
    pub fn reader(&self) -> io::Result<Box<dyn Read + Send>> {
        let Self::Local(file) = self else { return Ok(Box::new(plugin::FileReader::default())) };
        let mut file = file.try_clone()?;
        file.rewind()?;
        Ok(Box::new(file))
    }
}
