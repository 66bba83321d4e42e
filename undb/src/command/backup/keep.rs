//! `undb backup prune` and `undb backup delete`.

use super::place::Keys;
use crate::bytes_text::size;
use crate::exit::{Exit, Outcome};
use crate::output;
use undb_backup::{Backup, Freed, Policy, State};

const EXAMPLES: &str = "\
Examples:
  undb backup prune /mnt/backups --keep-last 3 --keep-daily 14 --keep-weekly 8 --dry-run

A backup stays if any rule keeps it, and the newest always does. Backups of other tables or of
another cluster are counted apart. Hours, days and weeks without a backup do not count.
It may run while backups are taken. Unfinished ones stay: `undb backup delete` gives one up.";

/// Delete the backups that a policy does not keep
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("policy").required(true).multiple(true))]
pub struct PruneArgs {
    /// A directory, or the URL of an object store
    place: String,
    /// Keep so many of the newest
    #[arg(long, value_name = "N", group = "policy")]
    keep_last: Option<usize>,
    /// Keep the last of each of so many hours
    #[arg(long, value_name = "N", group = "policy")]
    keep_hourly: Option<usize>,
    /// Keep the last of each of so many days (UTC)
    #[arg(long, value_name = "N", group = "policy")]
    keep_daily: Option<usize>,
    /// Keep the last of each of so many weeks
    #[arg(long, value_name = "N", group = "policy")]
    keep_weekly: Option<usize>,
    /// Only say which would go
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    keys: Keys,
}

/// Delete backups by name; what others share with them stays
#[derive(Debug, clap::Args)]
pub struct DeleteArgs {
    /// A directory, or the URL of an object store
    place: String,
    /// Which; also unfinished and damaged ones
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
    #[command(flatten)]
    keys: Keys,
}

/// Prunes.
pub async fn prune(args: PruneArgs) -> Outcome {
    let place = args.keys.open(&args.place)?;
    let policy = Policy {
        last: args.keep_last.unwrap_or(0),
        hourly: args.keep_hourly.unwrap_or(0),
        daily: args.keep_daily.unwrap_or(0),
        weekly: args.keep_weekly.unwrap_or(0),
    };
    if !args.dry_run {
        let freed = undb_backup::prune(&place, &policy).await?;
        // Else each run that was killed would keep its files, and those of the backup before it, unnoticed.
        for Backup { id, state } in undb_backup::list(&place).await? {
            if matches!(state, State::Unfinished(_)) {
                let name = &args.place;
                output::note(format_args!(
                    "backup {id} is unfinished and stays; unless it runs, `undb backup delete {name} {id}` frees its room"
                ));
            }
        }
        return report(&freed);
    }
    let ids = undb_backup::unwanted(&place, &policy).await?;
    ids.iter().try_for_each(|id| output::line(format!("backup {id} would be deleted")))?;
    output::line(format!("{} backups would go; nothing was changed", ids.len()))?;
    Ok(Exit::Ok)
}

/// Deletes.
pub async fn delete(args: DeleteArgs) -> Outcome {
    report(&undb_backup::delete(&args.keys.open(&args.place)?, &args.ids).await?)
}

fn report(freed: &Freed) -> Outcome {
    freed.backups.iter().try_for_each(|id| output::line(format!("backup {id} is deleted")))?;
    output::line(format!("{} files with {} are removed", freed.files, size(freed.bytes)))?;
    Ok(Exit::Ok)
}
