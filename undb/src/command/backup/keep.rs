//! `undb backup prune` and `undb backup delete`.

use super::place::Keys;
use crate::bytes_text::{counted, size};
use crate::exit::{Exit, Outcome};
use crate::output;
use undb_backup::{Backup, Freed, Policy, State};

const EXAMPLES: &str = "\
Examples:
  undb backup prune /mnt/backups --keep-last 3 --keep-daily 14 --keep-weekly 8 --dry-run

A backup is kept if any rule keeps it, and the newest backup is always kept. Backups of different
tables or clusters are counted separately. Hours, days and weeks without a backup do not count.
The rules also apply to the consistent cuts alone, so other backups never displace a cut.
Pruning is safe while backups run. It keeps unfinished backups; use `undb backup delete` for them.
It also keeps a backup whose restore is unfinished.";

/// Delete backups according to a retention policy
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("policy").required(true).multiple(true))]
pub struct PruneArgs {
    /// Backup location: a directory or an object store URL
    #[arg(value_name = "LOCATION")]
    place: String,
    /// Keep the newest N backups
    #[arg(long, value_name = "N", group = "policy")]
    keep_last: Option<usize>,
    /// Keep the last backup of each of N hours
    #[arg(long, value_name = "N", group = "policy")]
    keep_hourly: Option<usize>,
    /// Keep the last backup of each of N days (UTC)
    #[arg(long, value_name = "N", group = "policy")]
    keep_daily: Option<usize>,
    /// Keep the last backup of each of N weeks
    #[arg(long, value_name = "N", group = "policy")]
    keep_weekly: Option<usize>,
    /// List the backups that would be deleted without deleting them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    keys: Keys,
}

/// Delete backups by ID; files that other backups share are kept
#[derive(Debug, clap::Args)]
pub struct DeleteArgs {
    /// Backup location: a directory or an object store URL
    #[arg(value_name = "LOCATION")]
    place: String,
    /// Backups to delete; they may be unfinished or corrupt
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
    /// Delete a backup even if its restore is unfinished; that restore can then never finish
    #[arg(long)]
    force: bool,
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
    for id in undb_backup::pinned(&place).await? {
        output::note(format_args!("backup {id} is kept until its restore is finished or abandoned"));
    }
    if !args.dry_run {
        let freed = undb_backup::prune(&place, &policy).await?;
        // Else each run that was killed would keep its files, and those of the backup before it, unnoticed.
        for Backup { id, state } in undb_backup::list(&place).await? {
            if matches!(state, State::Unfinished(_)) {
                let name = &args.place;
                output::note(format_args!(
                    "backup {id} is unfinished and was kept; if it is no longer running, free its space \
                     with `undb backup delete {name} {id}`"
                ));
            }
        }
        return report(&freed);
    }
    let ids = undb_backup::unwanted(&place, &policy).await?;
    ids.iter().try_for_each(|id| output::line(format!("backup {id} would be deleted")))?;
    output::line(format!("{} would be deleted; nothing was changed", counted(ids.len(), "backup")))?;
    Ok(Exit::Ok)
}

/// Deletes.
pub async fn delete(args: DeleteArgs) -> Outcome {
    let place = args.keys.open(&args.place)?;
    if args.force {
        undb_backup::unpin(&place, &args.ids).await?;
    }
    report(&undb_backup::delete(&place, &args.ids).await?)
}

fn report(freed: &Freed) -> Outcome {
    freed.backups.iter().try_for_each(|id| output::line(format!("backup {id} is deleted")))?;
    output::line(format!("removed {} ({})", counted(freed.files, "file"), size(freed.bytes)))?;
    Ok(Exit::Ok)
}
