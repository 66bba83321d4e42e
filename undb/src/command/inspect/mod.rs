//! `undb inspect`: what lies on disk, read offline. Never needs a running cluster.
//!
//! ```text
//! DIR   undb dev's directory -> control/meta/, store-N/ | a store's | a metadata member's | a log's | an engine's
//! FILE  log segment | D-segment | MANIFEST | metadata image | identity.json | replicas/*.json
//! verify DIR   a stopped store: index references = segments = live bytes, every value read
//! ```

mod engine;
mod log;
mod meta;
mod store;
mod verify;

use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::path::{Path, PathBuf};
use undb_store::directory::KeyFile;
use undb_vfs::Fs;

const EXAMPLES: &str = "\
Examples:
  undb inspect ./undb-data                          every component of an `undb dev` directory
  undb inspect ./undb-data/store-1/log              segments, Raft groups and any torn tail
  undb inspect ./undb-data/store-1/log/SEGMENT --entries
  undb inspect ./undb-data/store-1/engine
  undb inspect verify ./undb-data/store-1           exit with code 12 if the data is inconsistent
  undb inspect ./undb-data/store-1 --encryption-key-file keys

Neither command changes the directory. `inspect verify` requires a stopped store, and runs crash
recovery in memory. It copies sled replicas and indexes of release 1 to TMPDIR.";

/// Inspect the files of a store or metadata member offline
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub struct Args {
    /// A data directory, or a file in one
    #[arg(required = true)]
    path: Option<PathBuf>,
    #[command(subcommand)]
    action: Option<Action>,
    /// For a log segment, list every entry as well as the frames
    #[arg(long)]
    entries: bool,
    #[command(flatten)]
    keys: KeyFlag,
}

#[derive(Debug, clap::Args)]
struct KeyFlag {
    /// Key file of an encrypted store or metadata member
    #[arg(long, value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Verify all records and log entries of a stopped store, and recount its live data
    #[command(after_help = EXAMPLES)]
    Verify {
        /// Data directory of a store or of `undb dev`
        path: PathBuf,
        #[command(flatten)]
        keys: KeyFlag,
    },
}

/// Finds out what it is and prints it.
pub fn run(args: Args) -> Outcome {
    let (path, keys) = match (&args.action, &args.path) {
        (Some(Action::Verify { path, keys }), _) => (path, keys),
        (None, Some(path)) => (path, &args.keys),
        (None, None) => return Err(Failure::invalid("specify a directory or a file")),
    };
    let key_file = keys.encryption_key_file.as_deref().map(KeyFile::read).transpose()?;
    let meta = std::fs::metadata(path).map_err(|e| Failure::file(path, &e))?;
    let parts = if meta.is_dir() { parts_of(path) } else { Vec::new() };
    if args.action.is_some() {
        return verify::run(&parts, path, key_file.as_ref());
    }
    let mut out = String::new();
    if !meta.is_dir() {
        file(&*store::files_around(path, key_file.as_ref())?, path, &args, &mut out)?;
        output::bytes(out.as_bytes())?;
        return Ok(Exit::Ok);
    }
    if parts.is_empty() {
        return Err(Failure::invalid(format!(
            "{} is not a UNDB directory; specify the directory of `undb dev`, a store, a metadata \
             member, a log or an engine",
            path.display()
        )));
    }
    for (i, part) in parts.iter().enumerate() {
        if i > 0 {
            out.push('\n');
        }
        out.push_str(&format!("== {} ({})\n", part.path.display(), part.kind.name()));
        let around = || store::files_around(&part.path, key_file.as_ref());
        match part.kind {
            Kind::Store => store::print(&part.path, key_file.as_ref(), &mut out)?,
            Kind::Meta => meta::print(&part.path, key_file.as_ref(), &mut out)?,
            Kind::Log => log::print(&*around()?, &part.path, &mut out)?,
            Kind::Engine => engine::print(&*around()?, &part.path, &mut out)?,
        }
    }
    output::bytes(out.as_bytes())?;
    Ok(Exit::Ok)
}

/// What a directory is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Store,
    Meta,
    Log,
    Engine,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Meta => "metadata member",
            Self::Log => "log",
            Self::Engine => "engine",
        }
    }
}

/// A directory that was recognised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub path: PathBuf,
    pub kind: Kind,
}

/// The directory itself, or those in it, at most two levels down, that are known.
pub fn parts_of(path: &Path) -> Vec<Part> {
    parts_within(path, LEVELS)
}

const LEVELS: usize = 2;

fn parts_within(path: &Path, levels: usize) -> Vec<Part> {
    if let Some(kind) = kind_of(path) {
        return vec![Part { path: path.into(), kind }];
    }
    let Some(below) = levels.checked_sub(1) else { return Vec::new() };
    let Ok(entries) = std::fs::read_dir(path) else { return Vec::new() };
    let mut children: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    children.sort();
    children.iter().filter(|child| child.is_dir()).flat_map(|child| parts_within(child, below)).collect()
}

fn kind_of(path: &Path) -> Option<Kind> {
    let has = |name: &str| path.join(name).exists();
    if has("identity.json") {
        let store = has("engine") || has("replicas");
        return Some(if store { Kind::Store } else { Kind::Meta });
    }
    if has("MANIFEST") || has("trees") {
        return Some(Kind::Engine);
    }
    log::is_log(path).then_some(Kind::Log)
}

fn file(fs: &dyn Fs, path: &Path, args: &Args, out: &mut String) -> Outcome<()> {
    let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default();
    let parent = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match name {
        "MANIFEST" => engine::print_manifest(fs, path, out),
        "image" => meta::print_image(fs, path, out),
        _ if name.starts_with("image-") => meta::print_image(fs, path, out),
        _ if name.ends_with(".data") => engine::print_data_file(fs, parent, name, out),
        _ if name.ends_with(".json") => print_json(fs, path, out),
        _ => log::print_segment(fs, parent, path, args.entries, out),
    }
}

fn print_json(fs: &dyn Fs, path: &Path, out: &mut String) -> Outcome<()> {
    let bytes = undb_vfs::read_file(fs, path).map_err(|e| Failure::file(path, &e))?;
    let value: serde_json::Value = serde_json::from_slice(&bytes)
        .map_err(|e| Failure::new(Exit::Corrupt, format!("{} is corrupt: {e}", path.display())))?;
    out.push_str(&serde_json::to_string_pretty(&value).map_err(Failure::internal)?);
    out.push('\n');
    Ok(())
}

/// The failure for a file that does not read.
fn damaged(path: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Corrupt, format!("{}: {error}", path.display()))
}
