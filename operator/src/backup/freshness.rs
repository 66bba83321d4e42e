//! Tells the metrics and the health verdict how old the newest backup of each BackupSchedule is.
//!
//! Both get points in time rather than ages, so they stay correct between reconciliations.

use super::copies::FRESH_SECONDS;
use crate::conditions::{self, time_ms};
use crate::ctx::Ctx;
use crate::declared::{self, BACKUP_REPORTS};
use crate::error::Result;
use crate::read;
use kube::ResourceExt;
use serde::Serialize;
use serde_json::{Value, json};
use undb_crd::BackupSchedule;

/// The name of a BackupSchedule follows this in the name of its report.
pub const REPORT_PREFIX: &str = "backupschedule/";

/// Reports a schedule's stored status to cluster control, unless that knows it already.
pub(super) async fn report(ctx: &Ctx, schedule: &BackupSchedule) -> Result<()> {
    let (namespace, backup) = (schedule.namespace().unwrap_or_default(), &schedule.spec.backup);
    let reference = backup.control_plane_ref.as_ref().map(|reference| reference.name.as_str());
    let parent = read::control_plane(ctx, &namespace, reference).await?;
    let control = ctx.control.connect(&namespace, &parent.name_any()).await?;

    let status = schedule.status.clone().unwrap_or_default();
    let stalled = conditions::find(&status.conditions, "Stalled").filter(|found| found.status == "True");
    let report = Report {
        fresh_for_seconds: backup.fresh_for_seconds.unwrap_or(FRESH_SECONDS),
        succeeded_at_ms: status.last_successful_time.as_ref().map(time_ms),
        error: stalled.map_or_else(String::new, |stalled| stalled.message.replace(char::is_control, " ")),
    };
    let name = format!("{REPORT_PREFIX}{}", schedule.name_any());
    let known = declared::shown(control.as_ref(), BACKUP_REPORTS, &name).await?;
    if known.is_some_and(|known| report.is_in(&known["status"])) {
        return Ok(());
    }
    let object = json!({"kind": "BackupReport", "metadata": {"name": name}, "spec": report});
    control.apply(object.to_string()).await.map(drop)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    fresh_for_seconds: u64,
    succeeded_at_ms: Option<u64>,
    error: String,
}

impl Report {
    /// Cluster control keeps the latest success that it has heard of, and the beginning of a long error.
    fn is_in(&self, known: &Value) -> bool {
        let (succeeded_at_ms, error) =
            (known["succeededAtMs"].as_u64(), known["reason"].as_str().unwrap_or_default());
        let deadline = |at_ms: u64| at_ms.saturating_add(self.fresh_for_seconds.saturating_mul(1000));
        succeeded_at_ms >= self.succeeded_at_ms
            && succeeded_at_ms.is_none_or(|at_ms| known["freshUntilMs"] == deadline(at_ms))
            && self.error.starts_with(error)
            && self.error.is_empty() == error.is_empty()
    }
}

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
