//! `undb restore`.

use super::place::Keys;
use super::{pace, report_lacking, resumable};
use crate::connect::Connect;
use crate::exit::{Exit, Outcome};
use crate::output;
use std::time::Instant;
use undb_backup::{Restore, Restored};

const EXAMPLES: &str = "\
Examples:
  undb backup list /mnt/backups                                their ids
  undb restore /mnt/backups ID                                 all its tables, under their names
  undb restore /mnt/backups ID --table orders --as orders-before
  undb restore s3://bucket/undb ID --shards 64 --endpoint other:7380

A table is made, or must be empty: a restore overwrites nothing. Let nobody use it before the
command has ended well; until then it is not ready, and `undb status` says so. One that was cut off
leaves some shards empty, and goes on with --resume.
Records expire when they would have. Their versions are new.";

/// Bring tables of a backup into this or another cluster
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
    place: String,
    /// Of the backup
    id: String,
    /// Only this table of it; may be given several times
    #[arg(long, value_name = "NAME")]
    table: Vec<String>,
    /// Give the one table this name
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Make it with so many shards; unset: as its spec says, or more if it has outgrown that
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: Option<u32>,
    /// Make it on these stores
    #[arg(long, value_name = "NAME")]
    store_cluster: Option<String>,
    /// Make it with so many copies
    #[arg(long, value_name = "N")]
    replication: Option<u32>,
    /// Go on with a restore that was cut off; all that the table has is compared with the backup first
    #[arg(long)]
    resume: bool,
    /// Do not read the backup beforehand; damage then ends the restore half way
    #[arg(long)]
    no_verify: bool,
    /// Also where one table is from before Redis's hash tags and the other is not
    #[arg(long)]
    ignore_hash_tags: bool,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    pace: pace::Flags,
    #[command(flatten)]
    connect: Connect,
}

/// Restores.
pub async fn run(args: Args) -> Outcome {
    let (place, started) = (args.keys.open(&args.place)?, Instant::now());
    let (_, done) = undb_backup::find_whole(&place, &args.id).await?;
    let client = args.connect.client().await?;
    let wanted = Restore {
        tables: args.table,
        name: args.name,
        shards: args.shards,
        store_cluster: args.store_cluster,
        replication: args.replication,
        labels: Vec::new(),
        resumes: args.resume,
        skips_verify: args.no_verify,
        ignores_hash_tags: args.ignore_hash_tags,
    };
    let how = "the restore is NOT whole; the same command with --resume goes on";
    let restored = undb_backup::restore(&client, &place, &args.id, &wanted, &args.pace.pace()).await;
    let restored = restored.map_err(|error| resumable(error, how))?;
    for Restored { name, shards, tally } in &restored {
        output::line(format!(
            "table {name} is restored, in {shards} shards: {} records written, {} were there, {} have expired since",
            tally.written, tally.found, tally.expired
        ))?;
    }
    let bytes = restored.iter().map(|table| table.tally.written_bytes).sum();
    output::line(format!("backup {} is restored: {}", args.id, pace::speed(bytes, started)))?;
    if wanted.tables.is_empty() { report_lacking(&done) } else { Ok(Exit::Ok) }
}
