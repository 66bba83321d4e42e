//! Findings that no step addresses.

use crate::forecast::history_start;
use crate::model::{Load, Model, Table};
use crate::{Advice, AdviceKind, HISTORY_DAYS, HORIZON_DAYS, Runway, text};

/// The engine matters too little for a smaller table.
const ENGINE_TABLE_BYTES_MIN: u64 = 1 << 30;
/// Records below this size suit `lsm`, and records from the next size on suit `separated`. Between them, either will do.
const SMALL_RECORD_BYTES: u64 = 128;
const LARGE_RECORD_BYTES: u64 = 4096;

/// All findings about the state before the plan, most urgent kind first.
pub(super) fn advice(model: &Model<'_>) -> Vec<Advice> {
    let unmeasured = model
        .clusters
        .iter()
        .filter(|cluster| cluster.hardware.is_none() && !cluster.origin_tables.is_empty());
    let mut advice: Vec<Advice> = unmeasured
        .map(|cluster| Advice {
            kind: AdviceKind::UnknownCapacity,
            subject: cluster.name.into(),
            message: format!(
                "StoreCluster {} cannot be planned, because no store of it has reported its capacity. Check `undb get stores`.",
                cluster.name
            ),
        })
        .collect();
    // The largest tables come first, since a plan keeps only some of the advice.
    let mut tables: Vec<&Table<'_>> = model.tables.iter().filter(|table| !table.usage.is_system).collect();
    tables.sort_by_key(|table| std::cmp::Reverse(table.size.live_bytes));
    for table in tables {
        let findings = [
            (AdviceKind::Quota, quota(table)),
            (AdviceKind::HotKey, hot_key(table)),
            (AdviceKind::Engine, engine(model, table)),
            (AdviceKind::IdleTable, idle(model, table)),
        ];
        let name = &table.usage.name;
        advice.extend(findings.into_iter().filter_map(|(kind, finding)| {
            Some(Advice { kind, message: format!("Table {name} {}", finding?), subject: name.clone() })
        }));
    }
    advice.sort_by_key(|advice| advice.kind);
    advice
}

fn quota(table: &Table<'_>) -> Option<String> {
    let (quota, runway) = (text::bytes(table.size.quota_bytes?), table.size.days_until_quota()?);
    let finding = match runway {
        Runway::Reached => format!("has reached its quota of {quota}"),
        Runway::Days(days) if days <= HORIZON_DAYS.into() => {
            format!("reaches its quota of {quota} in {runway}")
        }
        _ => return None,
    };
    Some(format!("{finding}. Raise spec.quota.bytes, or delete data."))
}

fn hot_key(table: &Table<'_>) -> Option<String> {
    (table.usage.hot_keys > 0).then(|| {
        format!(
            "has {}, which more stores cannot relieve. See `undb describe table {}`, and spread the requests over more keys or use stale reads.",
            text::count(table.usage.hot_keys.into(), "hot key"),
            table.usage.name
        )
    })
}

fn engine(model: &Model<'_>, table: &Table<'_>) -> Option<String> {
    let usage =
        Some(table.usage).filter(|usage| usage.live_bytes >= ENGINE_TABLE_BYTES_MIN && !usage.is_moving)?;
    let record_bytes = usage.live_bytes.checked_div(usage.live_keys)?;
    let better = match model.clusters[table.origin].spec?.engine.as_str() {
        "separated" | "device" if record_bytes < SMALL_RECORD_BYTES => "lsm",
        "lsm" if record_bytes >= LARGE_RECORD_BYTES => "separated",
        _ => return None,
    };
    let size = text::bytes(record_bytes);
    Some(format!(
        "has records of {size} on average. Consider moving it to a StoreCluster with the {better} engine."
    ))
}

fn idle(model: &Model<'_>, table: &Table<'_>) -> Option<String> {
    let Load::Hourly(cores) = table.load else { return None };
    let is_idle = table.has_full_history
        && table.size.live_bytes > 0
        && table.usage.reads_per_s + table.usage.writes_per_s == 0.0
        && cores.known(history_start(model.now), model.now).all(|(_, cores)| cores == 0.0);
    is_idle.then(|| {
        let size = text::bytes(table.size.live_bytes);
        format!("holds {size}, but has had no measurable load for {HISTORY_DAYS} days. Check whether it is still needed.")
    })
}
