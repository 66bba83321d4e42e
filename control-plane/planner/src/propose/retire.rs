//! Empties a StoreCluster. The largest tables are placed first, since they are the hardest to fit.

use super::target::{Terms, best_target};
use crate::model::{Model, RULE};
use crate::{STEPS_MAX, Shortfall, disk_need_bytes, text};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The tables that a message names for each obstacle.
const NAMES_MAX: usize = 5;

/// Returns a shortfall if tables remain. System tables are left, because they do not prevent the StoreCluster's deletion.
pub(super) fn retire(model: &mut Model<'_>, source: usize) -> Option<Shortfall> {
    let mut tables = model.clusters[source].origin_tables.clone();
    tables.retain(|table| !model.tables[*table].usage.is_system);
    tables.sort_by_key(|table| Reverse(model.tables[*table].bytes_ahead));
    let mut remaining: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut disk_bytes = 0_u64;
    for index in tables {
        let steps_left = STEPS_MAX.saturating_sub(model.step_count());
        if let Some(target) =
            best_target(model, index, steps_left, |_, _| Some(Terms { limits: RULE, may_scale: true }))
        {
            target.apply(model, index);
            continue;
        }
        let table = &model.tables[index];
        let obstacle = if table.usage.is_moving || table.usage.is_incomplete {
            "Retire it again once these tables have finished moving and all of their shards have reported"
        } else if table.targets.is_empty() {
            "List another running StoreCluster in spec.planning.storeClusters of these tables"
        } else if steps_left < 2 {
            "This plan is full, so retire it again afterwards for these tables"
        } else {
            "Add stores to the StoreClusters that these tables list, or raise their spec.planning.maxReplicas"
        };
        remaining.entry(obstacle).or_default().push(&table.usage.name);
        let need =
            disk_need_bytes(table.bytes_ahead, table.replication, model.clusters[source].amplification);
        disk_bytes = disk_bytes.saturating_add(need);
    }
    let count: usize = remaining.values().map(Vec::len).sum();
    let name = model.clusters[source].name;
    let mut message =
        format!("StoreCluster {name} still holds {} after this plan.", text::count(count as u64, "table"));
    for (obstacle, names) in remaining {
        let more = names.len().saturating_sub(NAMES_MAX);
        let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
        message += &format!(" {obstacle}: {}{rest}.", names[..names.len() - more].join(", "));
    }
    (count > 0).then(|| Shortfall { store_cluster: name.into(), disk_bytes, message, ..Shortfall::default() })
}
