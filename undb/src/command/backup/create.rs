//! `undb backup create`.

use super::place::Keys;
use super::{pace, report_lacking, resumable};
use crate::bytes_text::{size, span};
use crate::connect::Connect;
use crate::exit::Outcome;
use crate::output;
use std::time::Instant;
use undb_backup::Wanted;

const EXAMPLES: &str = "\
Examples:
  undb backup create /mnt/backups --all
  undb backup create s3://bucket/undb --table orders --table users --rate 50Mi
  undb backup create /mnt/backups --all --encryption-key-file keys
  undb backup create /mnt/backups --resume ID       one that was cut off; its shards so far stay

It reads all records, and writes what differs from the last backup of the table in that place.
All that it writes or shares is read back before it is called whole.
Each backup can be restored and deleted without any other. Only --encryption-key-file encrypts it.";

/// Take a backup, or go on with one
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("what").required(true))]
pub struct Args {
    /// A directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
    place: String,
    /// This table; may be given several times
    #[arg(long, value_name = "NAME", group = "what")]
    table: Vec<String>,
    /// Every table; one that cannot be read is left out and named, and the exit code is 10
    #[arg(long, group = "what")]
    all: bool,
    /// Go on with this backup, which was cut off
    #[arg(long, value_name = "ID", group = "what")]
    resume: Option<String>,
    /// Share no file with earlier backups
    #[arg(long, conflicts_with = "resume")]
    full: bool,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    pace: pace::Flags,
    #[command(flatten)]
    connect: Connect,
}

/// Takes it.
pub async fn run(args: Args) -> Outcome {
    let (client, started) = (args.connect.client().await?, Instant::now());
    let (place, id) = match args.resume {
        Some(id) => (args.keys.open(&args.place)?, id),
        None => {
            let place = args.keys.create(&args.place)?;
            let wanted = Wanted { tables: args.table, is_full: args.full, ..Wanted::default() };
            let id = undb_backup::begin(&client, &place, &wanted).await?;
            let name = &args.place;
            output::note(format_args!(
                "backup {id} has begun; if it is cut off, `undb backup create {name} --resume {id}` goes on"
            ));
            (place, id)
        }
    };
    let how = format!("`undb backup create {} --resume {id}` goes on", args.place);
    let done = undb_backup::finish(&client, &place, &id, &args.pace.pace()).await;
    let done = done.map_err(|error| resumable(error, &how))?;
    let (all, state) = (done.size(), if done.lacking.is_empty() { "whole" } else { "PARTIAL" });
    output::line(format!(
        "backup {id} is {state} after {}: {} tables, {} records, {}; {} written",
        span(started.elapsed().as_secs_f64()),
        done.tables.len(),
        all.records,
        size(all.bytes),
        size(all.written_bytes)
    ))?;
    if !done.gone.is_empty() {
        output::line(format!("deleted meanwhile, and not in it: {}", done.gone.join(", ")))?;
    }
    report_lacking(&done)
}
