//! The times to which a table can be restored. They follow from the backups and the names of the segments.
//!
//! The times of a file cannot be restored if it is dated more than 15 minutes after the storage received it, so the storage's
//! clock must be right too.

use super::link::{self, TimeBasis};
use super::segment::{self, Name, Source, TableFiles};
use super::tables::dropped_in;
use crate::catalog::{self, Backup, State};
use crate::format::TableDone;
use crate::{Error, Place, Result};
use chrono::{DateTime, SecondsFormat};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The storage's clock may be this far behind, as S3 allows.
const STORAGE_CLOCK_ERROR_MS: u64 = 15 * 60_000;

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

/// Returns the times that a backup of a table and these files can restore, in order.
pub(super) fn times_from(table: &TableDone, files: &TableFiles, basis: TimeBasis) -> Vec<Times> {
    let saved = saved_times(table, &names(files));
    let Some(saved_ms) = saved.last().map(|times| *times.end()) else { return saved };
    let mut gaps = link::gaps(table, &files.samples, saved_ms, basis);
    gaps.extend(files.dropped_ms.iter().map(|dropped_ms| (*dropped_ms, u64::MAX)));
    saved.into_iter().flat_map(|times| without_gaps(times, gaps.clone())).collect()
}

fn names(files: &TableFiles) -> Vec<Name> {
    files.segments.iter().map(|file| checked(file.name, file.stored_ms)).collect()
}

/// A segment with a time after its own creation comes from a clock that was ahead, even if its follower could not tell.
fn checked(mut name: Name, stored_ms: u64) -> Name {
    if stored_ms > 0 && name.last_ms > stored_ms.saturating_add(STORAGE_CLOCK_ERROR_MS) {
        name.add_gap(name.from_ms.min(stored_ms), name.last_ms.saturating_add(1));
    }
    name
}

/// Explains why a time cannot be restored, if the table's link is the reason.
pub(super) fn link_advice(table: &TableDone, files: &TableFiles, time_ms: u64) -> Option<&'static str> {
    let has = |spans: Vec<Times>| spans.iter().any(|times| times.contains(&time_ms));
    if has(times_from(table, files, TimeBasis::AsReceived)) {
        return Some(
            "Writes of other sites may not have arrived by then; add --as-received to restore what the follower's \
             site had at that time",
        );
    }
    (has(saved_times(table, &names(files))) && !files.was_dropped_by(time_ms))
        .then_some("The follower's site is not known to have had a complete copy of the linked table then")
}

/// Returns the times for which every change at the follower's site was saved.
fn saved_times(table: &TableDone, names: &[Name]) -> Vec<Times> {
    let mut end_ms = None;
    for name in names.iter().filter(|name| name.to_ms >= table.changes_from_ms) {
        if name.from_ms <= end_ms.unwrap_or(table.changes_from_ms) {
            end_ms = end_ms.max(Some(name.to_ms));
        }
    }
    let Some(end_ms) = end_ms.filter(|_| table.changes_from_ms > 0) else { return Vec::new() };
    let gaps = names.iter().map(|name| (name.gap_from_ms, name.gap_to_ms)).collect();
    // The backup's positions are later than its moment only if the shards were ahead of the time.
    without_gaps((table.last_moment_ms + 1).max(table.changes_from_ms)..=end_ms, gaps)
}

/// Removes the times that lie strictly inside any gap.
pub(super) fn without_gaps(all: Times, mut gaps: Vec<(u64, u64)>) -> Vec<Times> {
    gaps.retain(|(from_ms, to_ms)| from_ms < to_ms);
    gaps.sort_unstable();
    let (mut times, (mut start_ms, end_ms)) = (Vec::new(), all.into_inner());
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
fn by_backup<'a>(
    sources: &BTreeMap<Source, TableFiles>,
    backups: &'a [Backup],
    basis: TimeBasis,
) -> Vec<(&'a str, Restorable)> {
    let mut found = Vec::new();
    for backup in backups {
        let State::Whole(head, done) = &backup.state else { continue };
        for (source, files) in sources {
            let Some(table) = source.in_backup(head, done) else { continue };
            let span =
                |times| Restorable { table: table.name.clone(), cluster_id: head.cluster_id.clone(), times };
            found.extend(
                times_from(table, files, basis).into_iter().map(|times| (backup.id.as_str(), span(times))),
            );
        }
    }
    found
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
pub async fn restorable(place: &Place, backups: &[Backup], basis: TimeBasis) -> Result<Vec<Restorable>> {
    let spans = by_backup(&segment::list_all(place).await?, backups, basis);
    Ok(joined(spans.into_iter().map(|(_, span)| span).collect()))
}

/// Returns the id of the newest backup from which the named tables can be restored to a time.
///
/// Without names, every table of the backup that still existed then must be restorable. An older backup is preferred if it has
/// the same tables and more.
pub async fn backup_for_time(
    place: &Place,
    tables: &[String],
    time_ms: u64,
    basis: TimeBasis,
) -> Result<String> {
    let (backups, sources) = (catalog::list(place).await?, segment::list_all(place).await?);
    let spans = by_backup(&sources, &backups, basis);
    let reaching = spans.iter().filter(|(_, span)| span.times.contains(&time_ms));
    let reaching: BTreeSet<(&str, &str)> = reaching.map(|(id, span)| (*id, span.table.as_str())).collect();
    let (mut lacking, mut best) = (tables.first().cloned(), None::<(&str, &str, BTreeSet<String>)>);
    for backup in backups.iter().rev() {
        let State::Whole(head, done) = &backup.state else { continue };
        let mut names = tables.to_vec();
        if names.is_empty() {
            let dropped = dropped_in(&sources, head, time_ms);
            names.extend(
                done.tables.iter().map(|table| table.name.clone()).filter(|name| !dropped.contains(name)),
            );
            lacking = lacking.or(dropped.into_iter().next());
        }
        let (reached, missed): (BTreeSet<_>, BTreeSet<_>) =
            names.into_iter().partition(|name| reaching.contains(&(backup.id.as_str(), name.as_str())));
        let is_better = best.as_ref().is_none_or(|(_, cluster_id, known)| {
            *cluster_id == head.cluster_id && reached.len() > known.len() && reached.is_superset(known)
        });
        match missed.into_iter().next() {
            None if !reached.is_empty() && is_better => best = Some((&backup.id, &head.cluster_id, reached)),
            // An older backup may have fewer tables, and must not pass for all of them.
            Some(name) if !reached.is_empty() && tables.is_empty() => {
                lacking = Some(name);
                break;
            }
            name => lacking = name.or(lacking),
        }
    }
    if let Some((id, ..)) = best {
        return Ok(id.into());
    }
    let advice = backups.iter().rev().find_map(|backup| {
        let State::Whole(head, done) = &backup.state else { return None };
        sources.iter().find_map(|(source, files)| {
            let table = source.in_backup(head, done).filter(|table| lacking.as_ref() == Some(&table.name))?;
            link_advice(table, files, time_ms)
                .filter(|_| !reaching.contains(&(backup.id.as_str(), table.name.as_str())))
        })
    });
    let spans = joined(spans.into_iter().map(|(_, span)| span).collect());
    for backup in backups.into_iter().filter(|_| spans.is_empty()) {
        if let State::Unreadable(error @ Error::Locked { .. }) = backup.state {
            return Err(error);
        }
    }
    let table = lacking.ok_or_else(|| Error::NotFound(format!("{} has no finished backup", place.name())))?;
    let times: Vec<Times> =
        spans.into_iter().filter(|span| span.table == table).map(|span| span.times).collect();
    Err(unreachable_time(&table, time_ms, &times, advice))
}

/// Returns the error for a time that is in none of `times`.
pub(super) fn unreachable_time(table: &str, time_ms: u64, times: &[Times], advice: Option<&str>) -> Error {
    let earlier = times.iter().map(|times| *times.end()).filter(|end| *end < time_ms).max();
    let later = times.iter().map(|times| *times.start()).filter(|start| *start > time_ms).min();
    let next = match (earlier.map(time_text), later.map(time_text)) {
        (Some(earlier), Some(later)) => {
            format!(
                "not all changes around that time were saved, or a clock was wrong; the nearest exact times are \
                 {earlier} and {later}"
            )
        }
        (Some(earlier), None) => format!("the latest time that can be restored is {earlier}"),
        (None, Some(later)) => format!("the earliest time that can be restored is {later}"),
        (None, None) if advice.is_some() => "no time can be restored exactly".into(),
        (None, None) => {
            "it needs `spec.changes`, a backup taken with that setting, and `undb backup follow`, which saves \
             its first changes after 10 seconds; to restore other tables only, name them with --table (spec.tables in a Restore)"
                .into()
        }
    };
    let advice = advice.map(|advice| format!(". {advice}")).unwrap_or_default();
    Error::NotFound(format!("table {table} cannot be restored to {}: {next}{advice}", time_text(time_ms)))
}

#[cfg(test)]
#[expect(clippy::single_range_in_vec_init, reason = "the results are lists of ranges")]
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
        saved_times(&table, &segments.iter().map(name).collect::<Vec<_>>())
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
    fn the_times_that_a_clock_has_jumped_over_are_left_out() {
        const AHEAD: u64 = 8 * 3_600_000;
        let table = TableDone { changes_from_ms: 10, last_moment_ms: 10, ..TableDone::default() };
        let names = [(10, 20, 21), (20, AHEAD + 30, 31), (AHEAD + 30, AHEAD + 30, 41)].map(
            |(from_ms, to_ms, stored_ms)| {
                checked(Name { from_ms, to_ms, last_ms: to_ms, ..Name::default() }, stored_ms)
            },
        );
        assert_eq!(saved_times(&table, &names), [11..=20]);
        assert_eq!(times((AHEAD, 10), &[[AHEAD, AHEAD + 5, 0, 0]]), [AHEAD..=AHEAD + 5]);
    }

    #[test]
    fn times_inside_a_gap_are_left_out() {
        let segments = [[10, 20, 10, 13], [20, 20, 20, 45], [20, 50, 20, 35], [50, 60, 58, 70]];
        assert_eq!(times((11, 14), &segments), [15..=20, 45..=58]);
        assert_eq!(times((25, 30), &segments), [45..=58]);
    }
}
