//! `undb restore`.

use super::place::Keys;
use super::{
    AllowInconsistent, AllowUnencrypted, pace, report_lacking, report_watermarks, resumable, time_basis,
};
use crate::bytes_text::counted;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::collections::BTreeMap;
use std::time::Instant;
use undb_backup::format::{Done, Head, Lacking};
use undb_backup::{Backup, Consistency, Error, Place, Restore, Restored, State, TimeBasis};

const EXAMPLES: &str = "\
Examples:
  undb backup list /mnt/backups                     list the backup IDs
  undb restore /mnt/backups latest                  restore all tables of the newest backup
  undb restore /mnt/backups ID --table orders --as orders-before
  undb restore /mnt/backups --at 2027-01-31T12:00:00Z --table orders --as orders-before
  undb restore s3://bucket/undb ID --shards 64 --endpoint other:7380

A restore never overwrites data: each table is created, or must be empty. The table refuses other
clients until its restore has finished, and `undb get tables` shows it as not ready. Continue an
interrupted restore with --resume and the backup's ID, or abandon it by deleting the table.
Records keep their expiry times and get new versions.

A restore that would not be one consistent cut is refused, unless you pass --allow-inconsistent.";

/// Restore tables from a backup into this or another cluster
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Backup location: a directory or an object store URL
    #[arg(value_name = "LOCATION")]
    place: String,
    /// Backup ID, or `latest` for the newest finished backup that has the tables named with --table
    #[arg(value_name = "ID|latest", required_unless_present = "at")]
    id: Option<String>,
    /// Restore the state at this time (RFC 3339, or milliseconds since 1970); needs `undb backup follow`
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<u64>,
    /// With --at, accept what the backed-up site of a linked table had received by that time
    #[arg(long, requires = "at")]
    as_received: bool,
    /// Restore only this table; may be repeated
    #[arg(long, value_name = "NAME")]
    table: Vec<String>,
    /// Restore a single table under this name
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Number of shards of the new table [default: as in its spec, or more if the data needs them]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: Option<u32>,
    /// StoreCluster of the new table
    #[arg(long, value_name = "NAME")]
    store_cluster: Option<String>,
    /// Replication factor of the new table
    #[arg(long, value_name = "N")]
    replication: Option<u32>,
    /// Resume an interrupted restore; existing records are first compared with the backup
    #[arg(long)]
    resume: bool,
    /// Do not verify the backup first; corruption then stops the restore partway
    #[arg(long)]
    no_verify: bool,
    /// Treat the backup as if no key in it were stored under a {hash tag}
    #[arg(long)]
    ignore_hash_tags: bool,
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

/// Restores.
pub async fn run(args: Args) -> Outcome {
    let (place, started) = (args.keys.open(&args.place)?, Instant::now());
    let basis = time_basis(args.as_received);
    let mut listed = Vec::new();
    let id = match (args.id.filter(|id| id != "latest"), args.at) {
        (Some(id), _) => id,
        (None, Some(time_ms)) => undb_backup::backup_for_time(&place, &args.table, time_ms, basis).await?,
        (None, None) => {
            listed = undb_backup::list(&place).await?;
            latest(&place, &listed, &args.table)?
        }
    };
    let (head, done) = undb_backup::find_whole(&place, &id).await?;
    if !listed.is_empty() {
        note_later_changes(&place, &listed, (&head, &done), &args.table).await;
    }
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
        allows_inconsistent: args.cut.allow_inconsistent,
        allows_unencrypted: args.plaintext.allow_unencrypted,
        time_ms: args.at,
        basis,
    };
    let how = format!("the restore of backup {id} is NOT complete; run it again with this ID and --resume");
    let restored = undb_backup::restore(&client, &place, &id, &wanted, &args.pace.pace()).await;
    let restored = restored.map_err(|error| match (&error, newest_cut(&listed, &head, &wanted.tables)) {
        (Error::Inconsistent { .. }, Some(cut)) => {
            Failure::invalid(format!("{error}. The latest consistent cut is backup {cut}"))
        }
        _ => resumable(error, &how),
    })?;
    for Restored { name, shards, tally, was_finished, .. } in &restored {
        if *was_finished {
            output::line(format!(
                "table {name} was restored earlier, and is left as it is: 0 records written"
            ))?;
            continue;
        }
        output::line(format!(
            "table {name} is restored, in {}: {} written, {} already present, {} expired",
            counted(shards, "shard"),
            counted(tally.written, "record"),
            tally.found,
            tally.expired
        ))?;
    }
    let bytes = restored.iter().map(|table| table.tally.written_bytes).sum();
    let changes =
        args.at.map(|time_ms| format!(" with the changes before {}", undb_backup::time_text(time_ms)));
    output::line(format!(
        "backup {id} is restored{}: {}",
        changes.unwrap_or_default(),
        pace::speed(bytes, started)
    ))?;
    if let Some(consistency) = Consistency::of_all(restored.iter().map(|table| table.consistency.clone())) {
        output::line(format!("the restored data is {consistency}"))?;
    }
    let is_all = wanted.tables.is_empty();
    let exit = if is_all { report_lacking(&done)? } else { Exit::Ok };
    let Some(time_ms) = args.at else {
        report_watermarks(done.tables.iter().filter(|table| is_all || wanted.tables.contains(&table.name)))?;
        let omitted =
            if is_all && wanted.name.is_none() { only_in_older(&listed, &head) } else { BTreeMap::new() };
        for (name, older) in &omitted {
            output::line(format!(
                "table {name} is NOT restored: the latest backup is only of some tables; restore it from backup {older} with --table"
            ))?;
        }
        return Ok(if omitted.is_empty() { exit } else { Exit::Partial });
    };
    let omitted =
        if is_all { undb_backup::omitted_tables(&place, &head, &done, time_ms).await? } else { Vec::new() };
    for Lacking { name, why } in &omitted {
        output::line(format!(
            "table {name} is NOT restored: {why}; restore it from another backup with --table"
        ))?;
    }
    Ok(if omitted.is_empty() { exit } else { Exit::Partial })
}

fn parse_time(text: &str) -> Result<u64, &'static str> {
    match text.parse() {
        Ok(undb_sdk::ChangesFrom::TimeMs(time_ms)) => Ok(time_ms),
        _ => Err("expected a time with its zone, such as 2027-01-31T12:00:00Z, or milliseconds since 1970"),
    }
}

/// The ID of the newest finished backup that has these tables. An unreadable backup counts too, so that a missing key or
/// corruption fails the restore instead of silently selecting older data.
fn latest(place: &Place, backups: &[Backup], tables: &[String]) -> Outcome<String> {
    let finished =
        backups.iter().filter(|backup| matches!(backup.state, State::Whole(..) | State::Unreadable(_)));
    let has_tables = |state: &State| match state {
        State::Whole(_, done) => {
            tables.iter().all(|name| done.tables.iter().any(|table| table.name == *name))
        }
        _ => true,
    };
    let with = if tables.is_empty() { String::new() } else { format!(" with {}", tables.join(" and ")) };
    let Some((newer, found)) = finished.rev().enumerate().find(|(_, backup)| has_tables(&backup.state))
    else {
        let place = place.name();
        let message = format!("{place} has no finished backup{with}; see `undb backup list {place}`");
        return Err(Failure::new(Exit::NotFound, message));
    };
    let present_ms = undb_runtime::Clock::real().now_ms().saturating_add(undb_backup::AHEAD_MS_MAX);
    if backups.len() > 1 && matches!(&found.state, State::Whole(head, _) if head.begun_ms > present_ms) {
        return Err(Failure::usage(format!(
            "backup {} is dated in the future, so the latest backup is unknown; check this machine's clock, or give an ID \
             from `undb backup list {}`",
            found.id,
            place.name()
        )));
    }
    match newer {
        0 => output::note(format_args!("the latest backup is {}", found.id)),
        _ => output::note(format_args!(
            "the latest backup{with} is {}; skipped {}",
            found.id,
            counted(newer, "newer backup")
        )),
    }
    Ok(found.id.clone())
}

/// Returns the ID of the newest backup that is a cut of exactly the selected tables of `head`.
fn newest_cut<'a>(backups: &'a [Backup], head: &Head, tables: &[String]) -> Option<&'a str> {
    let is_selected = |name: &String| tables.is_empty() || tables.contains(name);
    let identities = |head: &Head| {
        let selected = head.tables.iter().filter(|table| is_selected(&table.name));
        let ids = selected.map(|table| (table.name.clone(), table.table_id, table.created_ms));
        (head.cluster_id.clone(), ids.collect::<Vec<_>>())
    };
    let wanted = identities(head);
    let is_cut = |backup: &&Backup| {
        let State::Whole(head, done) = &backup.state else { return false };
        let in_cut = done.tables.iter().filter(|table| is_selected(&table.name) && table.cut_ms != 0);
        in_cut.count() == wanted.1.len() && identities(head) == wanted
    };
    backups.iter().rev().find(is_cut).map(|backup| backup.id.as_str())
}

/// Returns the tables that the latest backup lacks because it is only of some tables, each with the newest backup that has it.
fn only_in_older<'a>(backups: &'a [Backup], latest: &Head) -> BTreeMap<&'a str, &'a str> {
    let mut omitted = BTreeMap::new();
    for backup in backups.iter().rev() {
        let State::Whole(head, done) = &backup.state else { continue };
        if head.cluster_id != latest.cluster_id {
            continue;
        }
        for table in &done.tables {
            omitted.entry(table.name.as_str()).or_insert(backup.id.as_str());
        }
        // A table that only earlier backups have was deleted.
        if head.is_of_all {
            break;
        }
    }
    latest.tables.iter().for_each(|table| _ = omitted.remove(table.name.as_str()));
    omitted
}

/// Says that saved changes reach beyond a backup. The restore does not need them, so it ignores those that cannot be listed.
async fn note_later_changes(
    place: &Place,
    backups: &[Backup],
    (head, done): (&Head, &Done),
    tables: &[String],
) {
    let spans = undb_backup::restorable(place, backups, TimeBasis::Exact).await.unwrap_or_default();
    let is_later = |span: &&undb_backup::Restorable| {
        span.cluster_id == head.cluster_id
            && *span.times.end() > done.ended_ms
            && (tables.is_empty() || tables.contains(&span.table))
    };
    if let Some(latest_ms) = spans.iter().filter(is_later).map(|span| *span.times.end()).max() {
        output::note(format_args!(
            "changes up to {} were saved after this backup, and are not restored; to get them, choose a time from \
             `undb backup list {} --times`, and restore with --at",
            undb_backup::time_text(latest_ms),
            place.name()
        ));
    }
}
