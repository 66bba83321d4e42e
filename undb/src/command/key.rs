//! `undb key`: the keys of encrypted stores (docs/encryption.md). Needs no cluster, and never prints a key.

use crate::command::inspect::{Kind, parts_of};
use crate::command::run::role::store_failed;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use undb_store::directory::{KeyFile, read_identity};
use undb_vfs::{MasterKeys, OsFs};

const EXAMPLES: &str = "\
Examples:
  undb key new keys                      makes the file, or puts a new first key into it
  undb dev --encryption-key-file keys
  undb key show keys ./undb-data         the keys of the file, and the one that each store needs

Stores go over to a new first key within seconds. Delete the line of an old key when no store needs
it, and no copy of its disk. What a lost key has encrypted is lost: keep the file elsewhere too.";

/// Make a key for encryption at rest, or see which keys are in use
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, disable_help_subcommand = true)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Put a new key before those of a key file, which is made if it is not there
    #[command(after_help = EXAMPLES)]
    New {
        /// The key file
        file: PathBuf,
    },
    /// Name the keys of key files, and the key that each store needs; stores may be running
    #[command(after_help = EXAMPLES)]
    Show {
        /// Key files, and directories of stores or of `undb dev`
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
        KeyFile::read(&path).map_err(store_failed)?;
        text.push_str(&std::fs::read_to_string(&path).map_err(failed)?);
    }
    undb_runtime::make_files_private();
    replace(&path, &text, before.as_ref()).map_err(failed)?;
    let id = KeyFile::read(&path).map_err(store_failed)?.keys().first();
    let place = if before.is_some() { "the first of" } else { "the only one of the NEW file" };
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
            for (nth, id) in KeyFile::read(path).map_err(store_failed)?.keys().ids().enumerate() {
                add(
                    id.to_string(),
                    path,
                    if nth == 0 { "stores go over to it" } else { "opens stores that need it" },
                );
            }
            continue;
        }
        let stores: Vec<_> = parts_of(path).into_iter().filter(|part| part.kind == Kind::Store).collect();
        if stores.is_empty() {
            let path = path.display();
            return Err(Failure::invalid(format!(
                "{path} has no store; name the directory of one, or of `undb dev`"
            )));
        }
        for store in stores {
            let identity = read_identity(&OsFs::default(), &store.path).map_err(store_failed)?;
            match identity.and_then(|identity| identity.encryption) {
                Some(encryption) => add(encryption.key_id, &store.path, "this store needs it"),
                None => add("-".into(), &store.path, "not encrypted"),
            }
        }
    }
    output::bytes(output::aligned(&rows).as_bytes())
}
