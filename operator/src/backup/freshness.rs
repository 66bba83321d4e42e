//! The metrics that say how old the newest backup of each BackupSchedule is.
//!
//! They are points in time rather than ages, so they stay correct between reconciliations.

use super::copies::FRESH_SECONDS;
use crate::conditions::time_ms;
use kube::ResourceExt;
use undb_crd::BackupSchedule;

/// Sets the gauges of a schedule from its stored status.
pub(super) fn publish(schedule: &BackupSchedule, now_ms: u64) {
    let labels =
        [("resource_namespace", schedule.namespace().unwrap_or_default()), ("schedule", schedule.name_any())];
    let seconds = |ms: u64| (ms / 1000) as f64;
    let last = schedule.status.as_ref().and_then(|status| status.last_successful_time.as_ref());
    let last_ms = last.map(time_ms);
    // A schedule that has never succeeded becomes stale as well.
    let since_ms = last_ms.or_else(|| schedule.creation_timestamp().as_ref().map(time_ms)).unwrap_or(now_ms);
    let fresh_seconds = schedule.spec.backup.fresh_for_seconds.unwrap_or(FRESH_SECONDS);
    metrics::gauge!("undb_backup_last_success_timestamp_seconds", &labels)
        .set(last_ms.map_or(f64::NAN, seconds));
    metrics::gauge!("undb_backup_fresh_until_timestamp_seconds", &labels)
        .set(seconds(since_ms) + fresh_seconds as f64);
    // A gauge cannot be removed, so queries recognize a deleted schedule by the age of this one.
    metrics::gauge!("undb_backup_schedule_seen_timestamp_seconds", &labels).set(seconds(now_ms));
}
