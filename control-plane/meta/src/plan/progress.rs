//! How far a table that moves is, from its records and its leaders' reports. A look at each of its shards.

use super::View;
use super::migrate::{Home, is_moving, may_copy, window_opens_in};
use crate::migration::{is_under_way, window_minutes};
use crate::state::shard_of;
use undb_proto::v1;

const MINUTES_PER_DAY: u64 = 24 * 60;
/// A small copy takes its time for being made and compared, whatever it holds. So its rate says nothing of those that are more than
/// so many times as large, unless it has `TELLING_BYTES_MIN`.
const LARGER_TIMES_MAX: u64 = 4;
const TELLING_BYTES_MIN: u64 = 64 << 20;
/// A bandwidth that allows for less is not what a move waits for.
const LIMITED_S_MIN: u64 = 60;
/// A move is stalled when it has verified nothing for this long, plus `STALLED_TIMES` as long as its running copies should take.
const STALLED_MS_MIN: u64 = 120_000;
const STALLED_TIMES: u64 = 4;
/// The rate that is assumed for that while no copy of a telling size has been measured.
const SLOW_BYTES_PER_S: u64 = 4 << 20;

/// Of one migration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub shards: u64,
    pub shards_done: u64,
    pub shards_moving: u64,
    /// Each copy counted.
    pub left_bytes: u64,
    pub percent: u32,
    /// Of the copies so far; 0: there was none, or the move stands still.
    pub bytes_per_s: u64,
    /// None: not known, or it stands still.
    pub seconds_left: Option<u64>,
    /// Seconds since the last progress, if that is far longer than the copies should take.
    pub stalled_s: Option<u64>,
    /// For so long that a person would wonder.
    pub is_held_by_bandwidth: bool,
    /// Minutes until copies may begin; none: too few stores say what time it is.
    pub window_opens_in: Option<u64>,
}

pub fn progress(view: &View<'_>, table: &v1::TableRecord, migration: &v1::Migration) -> Progress {
    let pace = migration.pace.unwrap_or_default();
    let measured = migration.compared_bytes.saturating_mul(1000).checked_div(migration.busy_ms).unwrap_or(0);
    let bytes_per_s = if pace.bytes_per_s == 0 { measured } else { measured.min(pace.bytes_per_s) };
    let records = view.table_shards(table.table_id);
    let shards = records.len() as u64;
    let mut progress = Progress { shards, bytes_per_s, window_opens_in: Some(0), ..Progress::default() };
    if !is_under_way(migration) {
        return Progress { shards_done: shards, percent: 100, ..progress };
    }
    let home = Home::of(view, table);
    // An empty shard takes its time too.
    let (mut weight, mut weight_left) = (0_u128, 0_u128);
    let (mut copies_left, mut is_sized) = (0, true);
    // Else the percentage would jump while control takes over, and has heard of some shards only.
    let bytes_of = |record: &v1::ShardRecord| Some(view.leader(shard_of(record).shard_id)?.report.live_bytes);
    let known: Vec<u128> = records.iter().filter_map(|record| bytes_of(record)).map(u128::from).collect();
    let mean_bytes = known.iter().sum::<u128>().checked_div(known.len() as u128).unwrap_or(0) as u64;
    for record in records {
        let (bytes, copies) = (bytes_of(record).unwrap_or(mean_bytes), home.copies_left(record) as u64);
        copies_left += copies;
        is_sized &= copies == 0 || bytes_of(record).is_some();
        let has_arrived = home.has_arrived(view, record);
        progress.shards_done += u64::from(has_arrived);
        progress.shards_moving += u64::from(!has_arrived && is_moving(view, record));
        progress.left_bytes = progress.left_bytes.saturating_add(bytes.saturating_mul(copies));
        weight += u128::from(bytes.max(1)) * u128::from(table.replication);
        weight_left += u128::from(bytes.max(1)) * u128::from(copies);
    }
    let percent = ((weight - weight_left) * 100).checked_div(weight).unwrap_or(0);
    progress.percent = percent.min(99) as u32;
    let held_ms = migration.paid_until_ms.saturating_sub(view.now.wall_ms);
    progress.is_held_by_bandwidth = pace.bytes_per_s > 0 && held_ms > LIMITED_S_MIN * 1000;
    progress.window_opens_in = window_opens_in(view, &pace);
    let is_frozen = view.state.mode() == v1::Mode::Frozen;
    let may_start = may_copy(view, migration) && !is_frozen;
    progress.stalled_s = stalled_s(view, &home, records, migration, may_start && copies_left > 0);
    let goes_on =
        is_sized && !pace.paused && migration.halted.is_empty() && !is_frozen && progress.stalled_s.is_none();
    let work_s = work_s(migration, &progress, copies_left).filter(|_| goes_on);
    progress.seconds_left = work_s
        .zip(progress.window_opens_in)
        .map(|(work_s, wait_minutes)| with_closed_hours(work_s, window_minutes(&pace, 0).0, wait_minutes));
    if progress.stalled_s.is_some() || (!may_start && progress.shards_moving == 0) {
        progress.bytes_per_s = 0;
    }
    progress
}

/// Returns for how long the move has made no progress, if it should have.
fn stalled_s(
    view: &View<'_>,
    home: &Home<'_>,
    records: &[&v1::ShardRecord],
    migration: &v1::Migration,
    should_start: bool,
) -> Option<u64> {
    let (mut first_start_ms, mut moving_bytes) = (None::<u64>, 0_u64);
    for record in records {
        let shard_id = shard_of(record).shard_id;
        let is_running = |found: &v1::Comparison| found.state() == v1::ComparisonState::ComparisonRunning;
        let is_compared =
            || view.leader(shard_id).is_some_and(|l| l.report.comparison.iter().any(is_running));
        match view.state.replica_move(shard_id).filter(|moved| moved.of_migration) {
            Some(moved) => {
                first_start_ms = Some(first_start_ms.unwrap_or(u64::MAX).min(moved.started_at_ms));
                let bytes = view.live_bytes(shard_id).saturating_mul(home.copies_left(record) as u64);
                moving_bytes = moving_bytes.saturating_add(bytes);
            }
            // Metadata does not record when a repair or a change of the factor began.
            None if is_moving(view, record) || is_compared() => return None,
            None => {}
        }
    }
    let idle_since_ms = should_start.then_some(migration.started_at_ms.max(migration.paid_until_ms));
    let since_ms = first_start_ms.or(idle_since_ms)?.max(migration.compared_at_ms);
    let measured = migration.compared_bytes.saturating_mul(1000).checked_div(migration.busy_ms);
    let bytes_per_s =
        measured.filter(|_| migration.compared_bytes >= TELLING_BYTES_MIN).unwrap_or(SLOW_BYTES_PER_S);
    let expected_ms = moving_bytes.saturating_mul(1000) / bytes_per_s.max(1);
    let waited_ms = view.now.wall_ms.saturating_sub(since_ms);
    (waited_ms > expected_ms.saturating_mul(STALLED_TIMES).saturating_add(STALLED_MS_MIN))
        .then_some(waited_ms / 1000)
}

/// True when a shard of a table that moves has not arrived, and nothing of it is on its way.
pub fn awaits_turn(view: &View<'_>, table: &v1::TableRecord, record: &v1::ShardRecord) -> bool {
    crate::migration::under_way(table).is_some()
        && !Home::of(view, table).has_arrived(view, record)
        && !is_moving(view, record)
}

/// What the copies that are left will take. None: nothing tells yet.
fn work_s(migration: &v1::Migration, far: &Progress, copies_left: u64) -> Option<u64> {
    let copied_bytes = migration.compared_bytes.checked_div(migration.compared_replicas).unwrap_or(0);
    let next_bytes = far.left_bytes.checked_div(copies_left).unwrap_or(0);
    let is_telling = copied_bytes >= TELLING_BYTES_MIN || next_bytes <= copied_bytes * LARGER_TIMES_MAX;
    let at = |bytes_per_s: u64| (bytes_per_s > 0).then(|| far.left_bytes.div_ceil(bytes_per_s));
    let limited_s = at(migration.pace.unwrap_or_default().bytes_per_s).filter(|s| *s >= LIMITED_S_MIN);
    at(far.bytes_per_s).filter(|_| is_telling).or(limited_s)
}

/// Each window that is used up is followed by the rest of its day.
fn with_closed_hours(work_s: u64, open_minutes: u64, wait_minutes: u64) -> u64 {
    let closed_minutes = (work_s / (open_minutes * 60)).saturating_mul(MINUTES_PER_DAY - open_minutes);
    work_s.saturating_add(closed_minutes.saturating_add(wait_minutes).saturating_mul(60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_counts_the_hours_outside_the_window() {
        assert_eq!(with_closed_hours(100_000, MINUTES_PER_DAY, 0), 100_000);
        assert_eq!(with_closed_hours(3600, 8 * 60, 120), 3 * 3600);
        assert_eq!(with_closed_hours(20 * 3600, 8 * 60, 0), (20 + 2 * 16) * 3600);
    }
}
