//! `undb backup create, follow, list, verify, prune, delete` and `undb restore`. The work is that of `undb_backup`.

pub mod restore;

mod create;
mod follow;
mod job;
mod keep;
mod look;
mod pace;
mod place;

use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use undb_backup::format::{Done, Lacking, TableDone};
use undb_backup::{Error, TimeBasis, time_text};
use undb_sdk::ErrorCode;

const EXAMPLES: &str = "\
Examples:
  undb backup create /mnt/backups --all             incremental backup of every table
  undb backup create s3://bucket/undb --table orders --rate 50Mi
  undb backup follow /mnt/backups --all             save changes, for point-in-time restore
  undb backup list /mnt/backups
  undb backup verify /mnt/backups ID                read and check every record
  undb backup prune /mnt/backups --keep-last 3 --keep-daily 14
  undb restore /mnt/backups ID --table orders --as orders-before

LOCATION is a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
az://CONTAINER/PREFIX. Object stores are configured by environment variables: AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT, AWS_ALLOW_HTTP, AWS_TIMEOUT;
GOOGLE_SERVICE_ACCOUNT; AZURE_STORAGE_ACCOUNT_NAME and others. Profiles in ~/.aws are not read.
Set SSL_CERT_FILE to trust a private CA.

A backup is one consistent cut of all its tables. If it cannot be, `create` exits with code 10.
With --encryption-key-file the backup is encrypted, and every command needs that file. Tables on
encrypted stores need it, unless you pass --allow-unencrypted.";

/// Create, list, verify and prune online backups
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    Create(Box<create::Args>),
    Follow(Box<follow::Args>),
    List(look::ListArgs),
    Verify(look::VerifyArgs),
    Prune(keep::PruneArgs),
    Delete(keep::DeleteArgs),
    #[command(hide = true)]
    Job(Box<job::Args>),
}

/// Runs what was typed.
pub async fn run(args: Args) -> Outcome {
    match args.verb {
        Verb::Create(args) => create::run(*args).await,
        Verb::Follow(args) => follow::run(*args).await,
        Verb::List(args) => look::list(args).await,
        Verb::Verify(args) => look::verify(args).await,
        Verb::Prune(args) => keep::prune(args).await,
        Verb::Delete(args) => keep::delete(args).await,
        Verb::Job(args) => job::run(*args).await,
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error {
            Error::Cluster(error) => return error.into(),
            Error::Storage { .. } => Exit::Unavailable,
            Error::Damaged(_) | Error::Unfinished { .. } => Exit::Corrupt,
            Error::Newer { .. } => Exit::Unsupported,
            Error::NotFound(_) => Exit::NotFound,
            Error::Occupied { .. }
            | Error::Locked { .. }
            | Error::Inconsistent { .. }
            | Error::Unencrypted { .. }
            | Error::Invalid(_) => Exit::Invalid,
        };
        Failure::new(exit, error)
    }
}

/// Lets a command treat a backup that is not a consistent cut like any other.
#[derive(Debug, clap::Args)]
struct AllowInconsistent {
    /// Accept a backup that is not one consistent cut, and so can have a part of a transaction
    #[arg(long, env = "UNDB_BACKUP_ALLOW_INCONSISTENT", value_parser = clap::builder::BoolishValueParser::new())]
    allow_inconsistent: bool,
}

/// Lets a command write encrypted data in plaintext.
#[derive(Debug, clap::Args)]
struct AllowUnencrypted {
    /// Allow data from encrypted stores in a backup without a key, or a restore of it to unencrypted stores
    #[arg(long, env = "UNDB_BACKUP_ALLOW_UNENCRYPTED", value_parser = clap::builder::BoolishValueParser::new())]
    allow_unencrypted: bool,
}

/// Names the tables that could not be read for a backup.
fn report_lacking(done: &Done) -> Outcome {
    for Lacking { name, why } in &done.lacking {
        output::line(format!("table {name} is NOT in the backup, because it could not be read: {why}"))?;
    }
    Ok(if done.lacking.is_empty() { Exit::Ok } else { Exit::Partial })
}

/// Says how current the tables were that other sites write to.
fn report_watermarks<'a>(tables: impl IntoIterator<Item = &'a TableDone>) -> Outcome<()> {
    for TableDone { name, link_copy, .. } in tables {
        match link_copy.map(|copy| copy.watermark_ms) {
            None => {}
            Some(0) => output::line(format!("table {name} is a linked copy, and its watermark is unknown"))?,
            Some(watermark_ms) => output::line(format!(
                "table {name} is a linked copy, with the writes of other sites up to the watermark {}",
                time_text(watermark_ms)
            ))?,
        }
    }
    Ok(())
}

fn time_basis(as_received: bool) -> TimeBasis {
    if as_received { TimeBasis::AsReceived } else { TimeBasis::Exact }
}

/// With how to go on, where that may help.
fn resumable(error: Error, how: &str) -> Failure {
    let lacks_room = matches!(&error, Error::Cluster(error) if matches!(error.code(), ErrorCode::DiskFull | ErrorCode::TableFull));
    let mut failure = Failure::from(error);
    if lacks_room || matches!(failure.exit, Exit::Unavailable | Exit::Ambiguous) {
        failure.message = format!("{}; {how}", failure.message);
    }
    failure
}
