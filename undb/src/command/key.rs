//! `undb key`: the keys of encrypted stores, metadata and backups (docs/operate/encryption.md). Needs no cluster, and never prints a key.

use crate::command::inspect::{Kind, Part, parts_of};
use crate::command::run::role::{server_failed, store_failed};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use undb_keys::{Encryption, KeyFile, WrongKey};
use undb_store::directory::read_identity;
use undb_vfs::{MasterKeys, OsFs};

const EXAMPLES: &str = "\
Examples:
  undb key new keys                      create the key file, or add a new first key to it
  undb dev --encryption-key-file keys
  undb key show keys ./undb-data         list the file's keys and the key that each directory needs
  undb backup list LOCATION              show the key that each backup needs

Stores and metadata members switch to a new first key within seconds. Delete an old key's line only
when no store, member, backup or disk snapshot needs it. Data encrypted with a lost key cannot be
recovered, so keep a copy of the key file elsewhere.";

/// Generate keys for encryption at rest, or show which keys are in use
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, disable_help_subcommand = true)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Add a new first key to a key file, creating the file if necessary
    #[command(after_help = EXAMPLES)]
    New {
        /// The key file
        file: PathBuf,
    },
    /// List the key IDs in key files, and the key that each store or metadata member needs; they may be
    /// running
    #[command(after_help = EXAMPLES)]
    Show {
        /// Key files, or data directories of stores, metadata members or `undb dev`
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
}

/// Does it.
pub fn run(args: Args) -> Outcome {
    match args.action {
        Action::New { file } => new(&file)?,
        Action::Show { paths } => show(&paths)?,
    }
    Ok(Exit::Ok)
}

fn new(file: &Path) -> Outcome<()> {
    let failed = |error: io::Error| Failure::file(file, &error);
    // Behind a link it is the file that changes: stores may know it by its other name.
    let path = std::fs::canonicalize(file).or_else(|_| std::path::absolute(file)).map_err(failed)?;
    let mut text = MasterKeys::generate().map_err(failed)?;
    let before = path.metadata().ok();
    if path.try_exists().map_err(failed)? {
        // A slip of the hand must not change some other file.
        KeyFile::read(&path)?;
        text.push_str(&std::fs::read_to_string(&path).map_err(failed)?);
    }
    undb_runtime::make_files_private();
    replace(&path, &text, before.as_ref()).map_err(failed)?;
    let id = KeyFile::read(&path)?.keys().first();
    let place = if before.is_some() { "now the first key in" } else { "the only key in the NEW file" };
    output::line(format!("key {id} is {place} {}; keep a copy of that file elsewhere", file.display()))
}

/// At no moment is the file half written, or unreadable for stores that run as somebody else.
fn replace(path: &Path, text: &str, before: Option<&Metadata>) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let mut file = File::create_new(&temporary)?;
    let mut write = || {
        if let Some(before) = before {
            fchown(&file, Some(before.uid()), Some(before.gid()))?;
            file.set_permissions(before.permissions())?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)
    };
    write().inspect_err(|_| drop(std::fs::remove_file(&temporary)))?;
    path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

fn show(paths: &[PathBuf]) -> Outcome<()> {
    let mut rows = vec![["KEY", "WHERE", "USE"].map(String::from).to_vec()];
    let mut add =
        |key: String, path: &Path, role: &str| rows.push(vec![key, path.display().to_string(), role.into()]);
    for path in paths {
        if !path.is_dir() {
            for (nth, id) in KeyFile::read(path)?.keys().ids().enumerate() {
                add(id.to_string(), path, if nth == 0 { "active key" } else { "decryption only" });
            }
            continue;
        }
        let mut parts = parts_of(path);
        parts.retain(|part| matches!(part.kind, Kind::Store | Kind::Meta));
        if parts.is_empty() {
            let path = path.display();
            return Err(Failure::invalid(format!(
                "{path} contains no store or metadata member; specify the data directory of one, or of \
                 `undb dev`"
            )));
        }
        for part in parts {
            match encryption_of(&part)? {
                Some(encryption) => add(encryption.key_id, &part.path, "needs it"),
                None => add("-".into(), &part.path, "not encrypted"),
            }
        }
    }
    output::bytes(output::aligned(&rows).as_bytes())
}

fn encryption_of(part: &Part) -> Outcome<Option<Encryption>> {
    if part.kind == Kind::Meta {
        return undb_server::meta::encryption_of(&part.path).map_err(server_failed);
    }
    let identity = read_identity(&OsFs::default(), &part.path).map_err(store_failed)?;
    Ok(identity.and_then(|identity| identity.encryption))
}

impl From<WrongKey> for Failure {
    fn from(error: WrongKey) -> Self {
        Failure::local(error)
    }
}
