//! The times to which a table can be restored. They follow from the backups and the names of the segments.

use super::segment::{self, Name, Source};
use crate::catalog::{self, Backup, State};
use crate::format::TableDone;
use crate::{Error, Place, Result};
use chrono::{DateTime, SecondsFormat};
use std::ops::RangeInclusive;

/// Times in milliseconds since 1970.
type Times = RangeInclusive<u64>;

/// A table that can be restored to any time of a span.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restorable {
    /// The table's name in its backups.
    pub table: String,
    /// The cluster that had the table.
    pub cluster_id: String,
    /// The times, in milliseconds since 1970 by the stores' clocks.
    pub times: Times,
}

/// Formats a time as RFC 3339, in UTC.
pub fn time_text(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or_else(|| format!("{time_ms} ms"), |time| time.to_rfc3339_opts(SecondsFormat::Millis, true))
}

/// Returns the times that a backup of a table and these segments can restore, in order.
pub(super) fn times_from(table: &TableDone, names: &[Name]) -> Vec<Times> {
    let mut end_ms = None;
    for name in names.iter().filter(|name| name.to_ms >= table.changes_from_ms) {
        if name.from_ms <= end_ms.unwrap_or(table.changes_from_ms) {
            end_ms = end_ms.max(Some(name.to_ms));
        }
    }
    let Some(end_ms) = end_ms.filter(|_| table.changes_from_ms > 0) else { return Vec::new() };
    let mut gaps: Vec<(u64, u64)> = names.iter().map(|name| (name.gap_from_ms, name.gap_to_ms)).collect();
    gaps.sort_unstable();
    let (mut times, mut start_ms) = (Vec::new(), table.last_moment_ms + 1);
    for (from_ms, to_ms) in gaps {
        if to_ms > start_ms {
            times.push(start_ms..=from_ms.min(end_ms));
            start_ms = to_ms;
        }
    }
    times.push(start_ms..=end_ms);
    times.retain(|times| !times.is_empty());
    times
}

/// Returns, for each table of each backup, the backup's id and the times that it can restore. The oldest backup comes first.
async fn by_backup<'a>(place: &Place, backups: &'a [Backup]) -> Result<Vec<(&'a str, Restorable)>> {
    let sources = segment::list_all(place).await?.into_iter();
    let sources: Vec<(Source, Vec<Name>)> =
        sources.map(|(source, files)| (source, files.iter().map(|file| file.name).collect())).collect();
    let mut found = Vec::new();
    for backup in backups {
        let State::Whole(head, done) = &backup.state else { continue };
        for (source, names) in &sources {
            let Some(table) = source.in_backup(head, done) else { continue };
            let span =
                |times| Restorable { table: table.name.clone(), cluster_id: head.cluster_id.clone(), times };
            found.extend(times_from(table, names).into_iter().map(|times| (backup.id.as_str(), span(times))));
        }
    }
    Ok(found)
}

fn joined(mut spans: Vec<Restorable>) -> Vec<Restorable> {
    spans.sort_by_key(|span| (span.table.clone(), span.cluster_id.clone(), *span.times.start()));
    spans.dedup_by(|next, kept| {
        let is_same = (&next.table, &next.cluster_id) == (&kept.table, &kept.cluster_id);
        let touches = is_same && *next.times.start() <= kept.times.end() + 1;
        if touches {
            kept.times = *kept.times.start()..=*kept.times.end().max(next.times.end());
        }
        touches
    });
    spans
}

/// Returns the spans of time to which each table can be restored from these backups.
pub async fn restorable(place: &Place, backups: &[Backup]) -> Result<Vec<Restorable>> {
    Ok(joined(by_backup(place, backups).await?.into_iter().map(|(_, span)| span).collect()))
}

/// Returns the id of the newest backup from which the named tables, or all its tables, can be restored to a time.
pub async fn backup_for_time(place: &Place, tables: &[String], time_ms: u64) -> Result<String> {
    let backups = catalog::list(place).await?;
    let spans = by_backup(place, &backups).await?;
    let reaches = |id: &str, table: &str| {
        spans.iter().any(|(of, span)| *of == id && span.table == table && span.times.contains(&time_ms))
    };
    let mut lacking = tables.first().cloned();
    for backup in backups.iter().rev() {
        let State::Whole(_, done) = &backup.state else { continue };
        let all = || done.tables.iter().map(|table| table.name.clone()).collect();
        let names: Vec<String> = if tables.is_empty() { all() } else { tables.to_vec() };
        let (reached, missed): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| reaches(&backup.id, name));
        match missed.into_iter().next() {
            None if !reached.is_empty() => return Ok(backup.id.clone()),
            // An older backup may have fewer tables, and must not pass for all of them.
            Some(name) if !reached.is_empty() && tables.is_empty() => {
                lacking = Some(name);
                break;
            }
            name => lacking = name.or(lacking),
        }
    }
    let spans = joined(spans.into_iter().map(|(_, span)| span).collect());
    for backup in backups.into_iter().filter(|_| spans.is_empty()) {
        if let State::Unreadable(error @ Error::Locked { .. }) = backup.state {
            return Err(error);
        }
    }
    let table = lacking.ok_or_else(|| Error::NotFound(format!("{} has no finished backup", place.name())))?;
    let times: Vec<Times> =
        spans.into_iter().filter(|span| span.table == table).map(|span| span.times).collect();
    Err(unreachable_time(&table, time_ms, &times))
}

/// Returns the error for a time that is in none of `times`.
pub(super) fn unreachable_time(table: &str, time_ms: u64, times: &[Times]) -> Error {
    let earlier = times.iter().map(|times| *times.end()).filter(|end| *end < time_ms).max();
    let later = times.iter().map(|times| *times.start()).filter(|start| *start > time_ms).min();
    let next = match (earlier.map(time_text), later.map(time_text)) {
        (Some(earlier), Some(later)) => {
            format!(
                "not all changes around that time were saved; the nearest exact times are {earlier} and {later}"
            )
        }
        (Some(earlier), None) => format!("the latest time that can be restored is {earlier}"),
        (None, Some(later)) => format!("the earliest time that can be restored is {later}"),
        (None, None) => {
            "it needs `spec.changes`, a backup taken with that setting, and `undb backup follow`, which saves \
             its first changes after 10 seconds; to restore other tables only, name them with --table (spec.tables in a Restore)"
                .into()
        }
    };
    Error::NotFound(format!("table {table} cannot be restored to {}: {next}", time_text(time_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(backup: (u64, u64), segments: &[[u64; 4]]) -> Vec<Times> {
        let table = TableDone { changes_from_ms: backup.0, last_moment_ms: backup.1, ..TableDone::default() };
        let name = |&[from_ms, to_ms, gap_from_ms, gap_to_ms]: &[u64; 4]| Name {
            from_ms,
            to_ms,
            gap_from_ms,
            gap_to_ms,
            ..Name::default()
        };
        times_from(&table, &segments.iter().map(name).collect::<Vec<_>>())
    }

    #[test]
    fn times_run_from_the_end_of_a_backup_to_the_first_break() {
        let segments = [[10, 20, 0, 0], [20, 30, 0, 0], [30, 40, 0, 0], [50, 60, 0, 0]];
        assert_eq!(times((15, 22), &segments), [23..=40]);
        assert_eq!(times((50, 52), &segments), [53..=60]);
        for unconnected in [(0, 0), (5, 12), (45, 55), (35, 41), (61, 62)] {
            assert!(times(unconnected, &segments).is_empty(), "{unconnected:?}");
        }
    }

    #[test]
    fn times_inside_a_gap_are_left_out() {
        let segments = [[10, 20, 10, 13], [20, 20, 20, 45], [20, 50, 20, 35], [50, 60, 58, 70]];
        assert_eq!(times((11, 14), &segments), [15..=20, 45..=58]);
        assert_eq!(times((25, 30), &segments), [45..=58]);
    }
}
