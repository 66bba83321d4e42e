//! What Backups and Restores report alike. Pure.

use super::job::{Found, Progress};
use crate::conditions::{Condition, time};
use crate::driver::Event;
use undb_crd::RunStatus;
use undb_spec::job::Report;
use undb_types::counted;

pub(super) const PENDING: &str = "Pending";
pub(super) const CHECKING: &str = "Checking";
pub(super) const RUNNING: &str = "Running";
pub(super) const COMPLETED: &str = "Completed";
pub(super) const PARTIAL: &str = "Partial";
pub(super) const FAILED: &str = "Failed";

pub(super) fn phase(run: &RunStatus) -> &str {
    run.phase.as_deref().unwrap_or(PENDING)
}

pub(super) fn has_ended(run: &RunStatus) -> bool {
    has_data(run) || phase(run) == FAILED
}

/// It has ended, and what it has is whole.
pub(super) fn has_data(run: &RunStatus) -> bool {
    matches!(phase(run), COMPLETED | PARTIAL)
}

pub(super) fn say(run: &mut RunStatus, phase: &str, message: impl Into<String>) {
    (run.phase, run.message) = (Some(phase.into()), Some(message.into()));
}

pub(super) fn fail(run: &mut RunStatus, message: String, now_ms: u64) {
    say(run, FAILED, message);
    run.completed_at = Some(time(now_ms));
}

/// As its Job stands. `after_failure`: what that leaves, and what to do.
pub(super) fn follow(run: &mut RunStatus, found: &Found, after_failure: &str, now_ms: u64) {
    run.started_at.get_or_insert_with(|| time(now_ms));
    run.attempts = Some(found.attempts);
    match &found.progress {
        Progress::Absent | Progress::Unreported => say(run, RUNNING, "the Job is being created"),
        Progress::Going(words) | Progress::Stuck(_, words) => say(run, RUNNING, words),
        Progress::Failed(why) => fail(run, format!("{why}. {after_failure}"), now_ms),
        Progress::Succeeded(report) => complete(run, report),
    }
}

fn complete(run: &mut RunStatus, report: &Report) {
    let took_ms = report.ended_ms.saturating_sub(report.begun_ms).max(1);
    let all = size(report.bytes);
    (run.tables, run.records, run.bytes) = (Some(report.tables), Some(report.records), Some(report.bytes));
    run.speed = Some(format!("{}/s", size(report.bytes.saturating_mul(1000) / took_ms)));
    run.completed_at = Some(time(report.ended_ms));
    let mut has =
        format!("{}, {}, {all}", counted(report.tables, "table"), counted(report.records, "record"));
    (run.consistent, run.consistent_at) = (Some(report.cut_ms.is_some()), report.cut_ms.map(time));
    if report.cut_ms.is_none() {
        let why = report.no_cut.as_deref().unwrap_or("the Job did not report one; an older image cannot");
        has = format!("{has}; NOT a consistent cut: {why}");
    }
    run.size = Some(all);
    if report.lacking_count == 0 {
        return say(run, COMPLETED, has);
    }
    let (count, names) = (report.lacking_count, report.lacking.join(", "));
    let lacks = format!(
        "{count} tables are NOT in the backup ({names}), because they could not be read or are newer than it"
    );
    say(run, PARTIAL, format!("{has}; {lacks}"));
}

/// From the phase alone where it has ended: they come back after a pass that failed.
pub(super) fn conditions(run: &RunStatus, progress: &Progress) -> [Condition; 3] {
    let message = run.message.clone().unwrap_or_default();
    let (reason, is_stalled) = match progress {
        Progress::Stuck(reason, _) => (reason.as_str(), true),
        _ => (phase(run), matches!(phase(run), FAILED | PARTIAL)),
    };
    let stalled = match is_stalled {
        true => Condition::new("Stalled", true, reason, message.clone()),
        false => Condition::new("Stalled", false, "NotStalled", ""),
    };
    [
        Condition::new("Ready", phase(run) == COMPLETED, reason, message.clone()),
        Condition::new("Reconciling", !has_ended(run) && !is_stalled, reason, message),
        stalled,
    ]
}

/// One, at its end.
pub(super) fn events(before: Option<&RunStatus>, now: &RunStatus) -> Vec<Event> {
    if before.is_some_and(has_ended) || !has_ended(now) {
        return Vec::new();
    }
    let message = now.message.clone().unwrap_or_default();
    vec![if phase(now) == COMPLETED {
        Event::normal(COMPLETED, message)
    } else {
        Event::warning(phase(now), message)
    }]
}

/// 1.5GiB: without a space, which would shift the columns of `kubectl get` for scripts.
pub(super) fn size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, shift)| bytes >> *shift > 0) {
        Some((unit, shift)) => format!("{:.1}{unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes}B"),
    }
}

/// In UTC, by a pattern of `strftime`.
pub(super) fn stamp(at_ms: u64, pattern: &str) -> String {
    super::schedule::utc(at_ms).format(pattern).to_string()
}
