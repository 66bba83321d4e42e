//! `undb key`: the keys of encrypted stores (docs/encryption.md). Needs no cluster, and never prints a key.

use crate::command::inspect::{Kind, parts_of};
use crate::command::run::role::store_failed;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use undb_store::directory::{KeyFile, read_identity};
use undb_vfs::{MasterKeys, OsFs, write_file_atomic};

const EXAMPLES: &str = "\
Examples:
  undb key new keys                      makes the file, or puts a new first key into it
  undb dev --encryption-key-file keys
  undb key show keys ./undb-data         the keys of the file, and the one that each store needs

Stores go over to a new first key within seconds. Delete the line of an old key when no store needs
it, and no backup of one. What a lost key has encrypted is lost: keep a copy of the file elsewhere.";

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
    let failed = |error: std::io::Error| Failure::file(file, &error);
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
    write_file_atomic(&OsFs::default(), &path, text.as_bytes()).map_err(failed)?;
    // The stores that read it may run as somebody else.
    if let Some(before) = before {
        std::fs::set_permissions(&path, before.permissions()).map_err(failed)?;
        chown(&path, Some(before.uid()), Some(before.gid())).map_err(failed)?;
    }
    let id = KeyFile::read(&path).map_err(store_failed)?.keys().first();
    output::line(format!("key {id} is the first of {}; keep a copy of that file elsewhere", file.display()))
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
