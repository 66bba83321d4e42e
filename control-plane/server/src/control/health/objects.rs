//! Processes, request statistics, events and backup reports, as the objects of `Admin.Get`. It is pure.

use super::backups::is_stale;
use super::ledger::{Ledger, kind_name};
use super::roster::{Reported, Roster};
use crate::control::census::Census;
use crate::control::describe::object;
use serde_json::{Value, json};
use std::collections::BTreeMap;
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
        "state": state, "reason": reason, "version": report.version, "level": report.level,
        "uptimeMs": (responds && report.uptime_ms > 0).then_some(report.uptime_ms), "silentMs": silent_ms,
    });
    object("Process", format!("{}/{}/{}", report.role, report.host, report.address), spec, status)
}

fn measured(roster: &Roster, now_ms: u64) -> BTreeMap<u64, &v1::RequestStats> {
    let current = roster.stores().into_iter().filter(|(_, store)| store.responds(now_ms));
    current.filter_map(|(id, store)| Some((id, store.report.requests.as_ref()?))).collect()
}

pub(super) fn store_requests(view: &View<'_>, roster: &Roster, now_ms: u64) -> Vec<Value> {
    let measured = measured(roster, now_ms);
    let row = |store: &v1::StoreRecord| {
        let is_up = view.is_fresh(store.store_id);
        let mut status = json!({"unavailable": !is_up});
        if let Some(stats) = measured.get(&store.store_id).filter(|_| is_up) {
            let per_s = |latency: Option<v1::LatencyStats>| latency.map_or(0.0, |latency| latency.per_s);
            status["requestsPerSecond"] = json!(per_s(stats.reads) + per_s(stats.writes));
            (status["errorsPerSecond"], status["topError"]) =
                (json!(stats.errors_per_s), json!(stats.top_error));
            add_latency(&mut status, stats.reads, stats.writes);
        }
        object("Requests", store.store_id.to_string(), json!({}), status)
    };
    view.part().map(row).collect()
}

/// Stores do not measure latency by table, so a table gets that of the slowest store that serves its requests.
pub(super) fn table_requests(census: &Census, roster: &Roster, now_ms: u64) -> Vec<Value> {
    let measured = measured(roster, now_ms);
    let mut objects = Vec::new();
    for table in census.tables.values() {
        let usage = &table.usage;
        let is_unavailable =
            usage.state() == v1::TableState::TableReady && usage.shards_available < usage.shards;
        if table.busy_stores.is_empty() && !is_unavailable {
            continue;
        }
        let slowest = |per_s: u64, of: fn(&v1::RequestStats) -> Option<v1::LatencyStats>| {
            let all = table.busy_stores.iter().filter_map(|id| of(measured.get(id)?));
            all.max_by(|a, b| a.p99_seconds.total_cmp(&b.p99_seconds)).filter(|_| per_s > 0)
        };
        let mut status = json!({
            "unavailable": is_unavailable, "requestsPerSecond": usage.reads_per_s + usage.writes_per_s,
            "errorsPerSecond": usage.refused_per_s,
        });
        add_latency(
            &mut status,
            slowest(usage.reads_per_s, |stats| stats.reads),
            slowest(usage.writes_per_s, |stats| stats.writes),
        );
        objects.push(object("Requests", &usage.name, json!({}), status));
    }
    objects
}

fn add_latency(status: &mut Value, reads: Option<v1::LatencyStats>, writes: Option<v1::LatencyStats>) {
    for (kind, latency) in [("read", reads), ("write", writes)] {
        status[format!("{kind}P50Seconds")] = json!(latency.map(|latency| latency.p50_seconds));
        status[format!("{kind}P99Seconds")] = json!(latency.map(|latency| latency.p99_seconds));
    }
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
