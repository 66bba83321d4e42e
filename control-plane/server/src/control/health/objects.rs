//! Processes, events and backup reports, as the objects of `Admin.Get`. It is pure.

use super::backups::is_stale;
use super::ledger::{Ledger, kind_name};
use super::roster::{Reported, Roster};
use crate::control::describe::object;
use serde_json::{Value, json};
use undb_meta::plan::View;
use undb_proto::v1;

const EVENTS_MAX: usize = 1_000;

/// A store of an older release does not report itself, and is listed without a version.
pub(super) fn processes(view: &View<'_>, roster: &Roster, now_ms: u64) -> Vec<Value> {
    let mut objects: Vec<Value> = Vec::new();
    for process in roster.all().filter(|process| process.report.role != "store") {
        objects.push(process_object(&process.report, process.silent_ms(now_ms), process.responds(now_ms)));
    }
    let stores = roster.stores();
    for store in view.part() {
        let id = store.store_id;
        let level = view.observations.store(id).map_or(0, |seen| seen.stats.level);
        // A report from before a downgrade names the wrong version.
        let is_current = |process: &&&Reported| process.responds(now_ms) || !view.is_fresh(id);
        let known = stores.get(&id).filter(is_current).map(|process| process.report.clone());
        let known = known.unwrap_or_else(|| v1::ProcessReport {
            role: "store".into(),
            id,
            level,
            ..Default::default()
        });
        let report = v1::ProcessReport { address: store.address.clone(), ..known };
        objects.push(process_object(&report, view.silent_ms(id), view.is_fresh(id)));
    }
    objects
}

fn process_object(report: &v1::ProcessReport, silent_ms: u64, responds: bool) -> Value {
    let reason = report.probe_failure.as_ref().map_or(&report.not_ready, |failure| &failure.message);
    let (state, reason) = match (responds, reason.is_empty()) {
        (false, _) => ("Silent", ""),
        (true, false) => ("NotReady", reason.as_str()),
        (true, true) => ("Up", ""),
    };
    let spec = json!({
        "role": report.role, "group": report.group, "host": report.host, "node": report.node,
        "address": report.address, "storeId": (report.id > 0).then_some(report.id),
    });
    let status = json!({
        "state": state, "reason": reason, "version": report.version, "commit": report.commit,
        "level": report.level,
        "uptimeMs": (responds && report.uptime_ms > 0).then_some(report.uptime_ms), "silentMs": silent_ms,
    });
    object("Process", format!("{}/{}/{}", report.role, report.host, report.address), spec, status)
}

/// Returns the newest events, oldest first.
pub(super) fn events(ledger: &Ledger) -> Vec<Value> {
    let newest = &ledger.events[ledger.events.len().saturating_sub(EVENTS_MAX)..];
    let row = |entry: &v1::AuditEntry| {
        let event = entry.event.as_ref()?;
        let status = json!({"atMs": entry.last_ms, "type": kind_name(event.kind()), "message": entry.what});
        Some(object("Event", entry.number.to_string(), json!({"subject": event.subject}), status))
    };
    newest.iter().filter_map(row).collect()
}

pub(super) fn backup_reports(ledger: &Ledger, now_ms: u64) -> Vec<Value> {
    let row = |(name, report): (&String, &v1::BackupReport)| {
        let status = json!({
            "ready": !is_stale(report, now_ms), "reason": report.error, "freshUntilMs": report.fresh_until_ms,
            "succeededAtMs": (report.succeeded_at_ms > 0).then_some(report.succeeded_at_ms),
        });
        object("BackupReport", name, json!({}), status)
    };
    ledger.backups.iter().map(row).collect()
}
