//! `undb backup list` and `undb backup verify`. Neither needs a cluster.

use super::place::Keys;
use super::{pace, report_lacking, report_watermarks, time_basis};
use crate::bytes_text::{counted, size};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::{Map, Value, json};
use std::time::Instant;
use undb_backup::format::Head;
use undb_backup::{Backup, Error, Restorable, State, TimeBasis, time_text};

/// More are counted, in a column.
const NAMED_MAX: usize = 4;

/// List the backups in a location, oldest first
#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Backup location: a directory or an object store URL
    #[arg(value_name = "LOCATION")]
    place: String,
    /// Print one JSON object per line, with all table names
    #[arg(long)]
    json: bool,
    /// List the times to which `undb restore --at` can restore each table, instead of the backups
    #[arg(long)]
    times: bool,
    /// With --times, list the times for `undb restore --at --as-received`
    #[arg(long, requires = "times")]
    as_received: bool,
    #[command(flatten)]
    keys: Keys,
}

/// Verify backups by reading every record
#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    /// Backup location: a directory or an object store URL
    #[arg(value_name = "LOCATION")]
    place: String,
    /// Backups to verify [default: all finished backups, and the saved changes]
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    pace: pace::Flags,
}

/// Lists.
pub async fn list(args: ListArgs) -> Outcome {
    let place = args.keys.open(&args.place)?;
    let backups = undb_backup::list(&place).await?;
    if args.times {
        return list_times(
            &undb_backup::restorable(&place, &backups, time_basis(args.as_received)).await?,
            args.json,
        );
    }
    let shown: Vec<Value> = backups.iter().filter_map(describe).collect();
    if shown.is_empty() {
        output::note(format_args!(
            "{} has no backups; use the same location that you passed to `undb backup create`",
            args.place
        ));
    }
    if args.json {
        shown.iter().try_for_each(|backup| output::line(backup.to_string()))?;
        return Ok(Exit::Ok);
    }
    let mut rows = vec![Vec::from(
        ["ID", "STATE", "RECORDS", "SIZE", "WRITTEN", "KEY", "CONSISTENT", "TABLES"].map(String::from),
    )];
    rows.extend(shown.iter().map(row));
    if shown.iter().any(|backup| watermark(backup).is_some()) {
        let cells = shown.iter().map(|backup| watermark(backup).unwrap_or("-".into()));
        for (row, cell) in rows.iter_mut().zip(std::iter::once("WATERMARK".into()).chain(cells)) {
            row.insert(row.len() - 1, cell);
        }
    }
    output::bytes(output::aligned(&rows).as_bytes())?;
    if !undb_backup::restorable(&place, &backups, TimeBasis::AsReceived).await?.is_empty() {
        output::note("changes are saved here too; add --times to list the times that can be restored");
    }
    Ok(Exit::Ok)
}

/// Returns the lowest watermark of a backup's linked copies.
fn watermark(backup: &Value) -> Option<String> {
    let lowest_ms = backup["watermarksMs"].as_object()?.values().filter_map(Value::as_u64).min()?;
    Some(if lowest_ms == 0 { "unknown".into() } else { time_text(lowest_ms) })
}

fn list_times(spans: &[Restorable], is_json: bool) -> Outcome {
    if spans.is_empty() {
        output::note(
            "no time can be restored yet; that needs a backup, and later changes from `undb backup follow`. For \
             a table that other sites write to, see also --as-received",
        );
    }
    let mut rows = vec![Vec::from(["TABLE", "FROM", "TO", "CLUSTER"].map(String::from))];
    for Restorable { table, cluster_id, times } in spans {
        let (from_ms, to_ms) = (*times.start(), *times.end());
        if is_json {
            output::line(
                json!({"table": table, "cluster": cluster_id, "fromMs": from_ms, "toMs": to_ms}).to_string(),
            )?;
        }
        rows.push(vec![table.clone(), time_text(from_ms), time_text(to_ms), cluster_id.clone()]);
    }
    if !is_json {
        output::bytes(output::aligned(&rows).as_bytes())?;
    }
    Ok(Exit::Ok)
}

fn describe(Backup { id, state }: &Backup) -> Option<Value> {
    let key = |head: &Head| Some(head.key_id.clone()).filter(|id| !id.is_empty());
    Some(match state {
        State::Deleted => return None,
        State::Unreadable(Error::Locked { key_id, .. }) => {
            json!({"id": id, "state": "locked", "key": key_id, "reason": "--encryption-key-file with that key shows them"})
        }
        State::Unreadable(error) => json!({"id": id, "state": "unreadable", "reason": error.to_string()}),
        State::Unfinished(head) => {
            let tables: Vec<&String> = head.tables.iter().map(|table| &table.name).collect();
            json!({"id": id, "state": "unfinished", "cluster": head.cluster_id, "begunAtMs": head.begun_ms, "key": key(head), "tables": tables})
        }
        State::Whole(head, done) => {
            let tables: Vec<&String> = done.tables.iter().map(|table| &table.name).collect();
            let lacking: Vec<&String> = done.lacking.iter().map(|table| &table.name).collect();
            let watermarks: Map<String, Value> = done
                .tables
                .iter()
                .filter_map(|table| Some((table.name.clone(), table.link_copy?.watermark_ms.into())))
                .collect();
            let (all, state) = (done.size(), if lacking.is_empty() { "whole" } else { "partial" });
            let cut = done.cut();
            json!({
                "id": id, "state": state, "cluster": head.cluster_id, "begunAtMs": head.begun_ms, "endedAtMs": done.ended_ms,
                "tables": tables, "lacking": lacking, "records": all.records, "bytes": all.bytes, "writtenBytes": all.written_bytes,
                "key": key(head), "watermarksMs": watermarks,
                "consistent": cut.time_ms().is_some(), "consistentAtMs": cut.time_ms(), "inconsistentReason": cut.why_not(),
            })
        }
    })
}

fn row(backup: &Value) -> Vec<String> {
    let field = |pointer: &str| output::field(backup, pointer);
    let bytes = |name: &str| backup[name].as_u64().map_or("-".into(), size);
    let names: Vec<&str> =
        backup["tables"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let tables = match names.len() {
        0 => field("/reason"),
        1..=NAMED_MAX => names.join(", "),
        len => format!("{} and {} more (--json)", names[..NAMED_MAX].join(", "), len - NAMED_MAX),
    };
    vec![
        field("/id"),
        field("/state"),
        field("/records"),
        bytes("bytes"),
        bytes("writtenBytes"),
        field("/key"),
        backup["consistent"].as_bool().map_or("-", |is_cut| if is_cut { "yes" } else { "NO" }).into(),
        tables,
    ]
}

/// Verifies.
pub async fn verify(args: VerifyArgs) -> Outcome {
    let (place, mut ids) = (args.keys.open(&args.place)?, args.ids);
    let is_all = ids.is_empty();
    if is_all {
        let has_ended = |backup: &Backup| matches!(backup.state, State::Whole(..) | State::Unreadable(_));
        ids.extend(undb_backup::list(&place).await?.into_iter().filter(has_ended).map(|backup| backup.id));
    }
    if ids.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("{} has no finished backup", args.place)));
    }
    let mut exit = Exit::Ok;
    for id in ids {
        let started = Instant::now();
        match undb_backup::verify(&place, &id, &args.pace.pace()).await {
            Ok(done) => {
                let all = done.size();
                output::line(format!(
                    "backup {id} is good: {}, {}",
                    counted(all.records, "record"),
                    pace::speed(all.bytes, started)
                ))?;
                output::line(format!("the backup is {}", done.cut()))?;
                report_watermarks(&done.tables)?;
                // Said, but no damage.
                report_lacking(&done)?;
            }
            Err(error) => {
                let failure = Failure::from(error);
                output::note(format_args!("undb: {}", failure.message));
                exit = if exit == Exit::Corrupt { exit } else { failure.exit };
            }
        }
    }
    match if is_all { undb_backup::verify_changes(&place).await? } else { 0 } {
        0 => {}
        files => output::line(format!("the saved changes are good: {}", counted(files, "file")))?,
    }
    Ok(exit)
}
