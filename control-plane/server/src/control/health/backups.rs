//! Backup schedules run outside the cluster, and report to it by applying a `BackupReport`. This module is pure.
//!
//! Each success moves the schedule's deadline, so a schedule that stops running is noticed as well as one that fails.

use super::problem::{Cause, span};
use serde::Deserialize;
use std::collections::BTreeMap;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

const NAME_BYTES_MAX: usize = 127;
const ERROR_CHARS_MAX: usize = 150;

#[derive(Deserialize)]
struct Typed {
    kind: String,
}

#[derive(Deserialize)]
pub(super) struct BackupReportObject {
    pub metadata: Metadata,
    spec: Spec,
}

#[derive(Deserialize)]
pub(super) struct Metadata {
    pub name: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    fresh_for_seconds: u64,
    /// If it is absent, the last success stays as it is known.
    succeeded_at_ms: Option<u64>,
    #[serde(default)]
    error: String,
}

impl BackupReportObject {
    /// Returns `None` if the object is of another kind.
    pub fn parse(json: &str) -> Option<Result<Self, v1::Error>> {
        serde_json::from_str::<Typed>(json).ok().filter(|typed| typed.kind == "BackupReport")?;
        let parsed =
            serde_json::from_str::<Self>(json).map_err(|error| error.to_string()).and_then(Self::checked);
        Some(
            parsed.map_err(|why| {
                wire_error(ErrorCode::InvalidArgument, format!("invalid backup report: {why}"))
            }),
        )
    }

    fn checked(self) -> Result<Self, String> {
        let name = &self.metadata.name;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
            return Err(format!(
                "the name must have 1 to {NAME_BYTES_MAX} letters, digits and characters of `-_./`"
            ));
        }
        if self.spec.fresh_for_seconds == 0 {
            return Err("a backup must stay fresh for at least one second".into());
        }
        Ok(self)
    }

    /// Returns the schedule's state after this report. A failure never extends the deadline.
    pub fn applied_to(&self, known: Option<&v1::BackupReport>, now_ms: u64) -> v1::BackupReport {
        let fresh_for_ms = self.spec.fresh_for_seconds.saturating_mul(1000);
        let reported_ms = self.spec.succeeded_at_ms.unwrap_or(0).min(now_ms);
        let succeeded_at_ms = reported_ms.max(known.map_or(0, |known| known.succeeded_at_ms));
        let fresh_until_ms = match (succeeded_at_ms, known) {
            (0, Some(known)) => known.fresh_until_ms,
            (0, None) => now_ms.saturating_add(fresh_for_ms),
            (at_ms, _) => at_ms.saturating_add(fresh_for_ms),
        };
        let error =
            self.spec.error.chars().take(ERROR_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c });
        v1::BackupReport { succeeded_at_ms, fresh_until_ms, error: error.collect() }
    }
}

pub(super) fn is_stale(report: &v1::BackupReport, now_ms: u64) -> bool {
    now_ms > report.fresh_until_ms
}

/// Returns a problem for each stale schedule, and a warning for each fresh one whose last backup failed.
pub(super) fn judge(
    backups: &BTreeMap<String, v1::BackupReport>,
    now_ms: u64,
) -> (Vec<v1::HealthProblem>, Vec<String>) {
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    for (name, report) in backups {
        if is_stale(report, now_ms) {
            let last = match report.succeeded_at_ms {
                0 => "it has never succeeded".to_owned(),
                at_ms => format!("its last success was {} ago", span(now_ms.saturating_sub(at_ms))),
            };
            let error = if report.error.is_empty() { String::new() } else { format!(" ({})", report.error) };
            let message = format!(
                "backup schedule {name} has no fresh backup: {last}{error}; repair its job, or run `undb status \
                 retire --backup {name}` if it has ended"
            );
            problems.push(Cause::Backup.problem(format!("backup {name}"), message));
        } else if !report.error.is_empty() {
            warnings.push(format!("the last backup of schedule {name} failed: {}", report.error));
        }
    }
    (problems, warnings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn parse(name: &str, spec: Value) -> Result<BackupReportObject, v1::Error> {
        let object = json!({"kind": "BackupReport", "metadata": {"name": name}, "spec": spec});
        BackupReportObject::parse(&object.to_string()).expect("the right kind")
    }

    #[test]
    fn only_a_success_moves_the_deadline() {
        let mut backups: BTreeMap<String, v1::BackupReport> = BTreeMap::new();
        let mut report = |spec: Value, now_ms: u64| {
            let next = parse("nightly", spec).expect("valid").applied_to(backups.get("nightly"), now_ms);
            backups.insert("nightly".into(), next);
            let (problems, warnings) = judge(&backups, now_ms);
            (problems.len(), warnings.len())
        };
        let failure = json!({"freshForSeconds": 10, "error": "no space"});
        assert_eq!(report(failure.clone(), 1_000), (0, 1));
        assert_eq!(report(failure.clone(), 12_000), (1, 0));
        assert_eq!(report(json!({"freshForSeconds": 10, "succeededAtMs": 99_000}), 13_000), (0, 0));
        assert_eq!(report(failure, 24_000), (1, 0));
    }

    #[test]
    fn invalid_reports_are_refused_and_other_kinds_are_left_alone() {
        assert!(parse("a b", json!({"freshForSeconds": 1})).is_err());
        assert!(parse("a", json!({"freshForSeconds": 0})).is_err() && parse("a", json!({})).is_err());
        assert!(BackupReportObject::parse(r#"{"kind": "Table"}"#).is_none());
    }
}
