//! `undb backup create`.

use super::place::Keys;
use super::{AllowInconsistent, AllowUnencrypted, pace, report_lacking, report_watermarks, resumable};
use crate::bytes_text::{counted, size, span};
use crate::connect::Connect;
use crate::exit::{Exit, Outcome};
use crate::output;
use std::time::Instant;
use undb_backup::Wanted;

const EXAMPLES: &str = "\
Examples:
  undb backup create /mnt/backups --all
  undb backup create s3://bucket/undb --table orders --table users --rate 50Mi
  undb backup create /mnt/backups --all --encryption-key-file keys
  undb backup create /mnt/backups --resume ID       resume an interrupted backup

Backups are incremental: all records are read, but only changes since the table's last backup in
the same location are written. Every file is read back before the backup counts as complete.
Each backup can be restored or deleted independently. It is encrypted only if you pass
--encryption-key-file, which tables on encrypted stores require.

The exit code is 10 if the backup lacks tables, or is not one consistent cut. A standby or an
active-active table never gives a cut; pass --allow-inconsistent to accept that.";

/// Create a backup, or resume an interrupted one
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("what").required(true))]
pub struct Args {
    /// Backup location: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
    #[arg(value_name = "LOCATION")]
    place: String,
    /// Table to back up; may be repeated
    #[arg(long, value_name = "NAME", group = "what")]
    table: Vec<String>,
    /// Back up every table; unreadable tables are skipped and reported with exit code 10
    #[arg(long, group = "what")]
    all: bool,
    /// Resume the interrupted backup with this ID
    #[arg(long, value_name = "ID", group = "what")]
    resume: Option<String>,
    /// Create a full backup that shares no files with earlier backups
    #[arg(long, conflicts_with = "resume")]
    full: bool,
    #[command(flatten)]
    cut: AllowInconsistent,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    plaintext: AllowUnencrypted,
    #[command(flatten)]
    pace: pace::Flags,
    #[command(flatten)]
    connect: Connect,
}

/// Takes it.
pub async fn run(args: Args) -> Outcome {
    let (client, started) = (args.connect.client().await?, Instant::now());
    let allows_unencrypted = args.plaintext.allow_unencrypted;
    let (place, id) = match args.resume {
        Some(id) => (args.keys.open(&args.place)?.allowing_unencrypted(allows_unencrypted), id),
        None => {
            let place = args.keys.create(&args.place)?.allowing_unencrypted(allows_unencrypted);
            let wanted = Wanted { tables: args.table, is_full: args.full, ..Wanted::default() };
            let id = undb_backup::begin(&client, &place, &wanted).await?;
            let name = &args.place;
            output::note(format_args!(
                "backup {id} has started; if it is interrupted, resume it with `undb backup create \
                 {name} --resume {id}`"
            ));
            if place.ignores_preconditions(&id).await {
                output::note(format_args!(
                    "warning: the server of {name} ignores `If-None-Match: *`; do not prune, or resume this \
                     backup a second time, while it runs"
                ));
            }
            (place, id)
        }
    };
    let how = format!("resume with `undb backup create {} --resume {id}`", args.place);
    let done = undb_backup::finish(&client, &place, &id, &args.pace.pace()).await;
    let done = done.map_err(|error| resumable(error, &how))?;
    let misses_cut = done.cut().why_not().is_some() && !args.cut.allow_inconsistent;
    let state = match (done.lacking.is_empty(), misses_cut) {
        (true, false) => "complete",
        (true, true) => "INCONSISTENT",
        (false, _) => "PARTIAL",
    };
    let all = done.size();
    output::line(format!(
        "backup {id} is {state} after {}: {}, {}, {}; {} written",
        span(started.elapsed().as_secs_f64()),
        counted(done.tables.len(), "table"),
        counted(all.records, "record"),
        size(all.bytes),
        size(all.written_bytes)
    ))?;
    if !done.gone.is_empty() {
        output::line(format!("deleted during the backup and not included: {}", done.gone.join(", ")))?;
    }
    output::line(format!("the backup is {}", done.cut()))?;
    report_watermarks(&done.tables)?;
    let exit = report_lacking(&done)?;
    if misses_cut {
        output::note(format_args!(
            "undb: backup {id} can have a part of a transaction; remove the cause and take a new backup, or pass \
             --allow-inconsistent to this command and to `undb restore`"
        ));
    }
    Ok(if misses_cut { Exit::Partial } else { exit })
}
