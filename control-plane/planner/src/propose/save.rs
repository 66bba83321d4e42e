//! Saves cost by removing stores, after moving tables to cheaper StoreClusters where that helps.
//!
//! A StoreCluster changes only if that saves a tenth of its cost, and every StoreCluster involved stays within [`SAVING`].

use super::target::{Terms, best_target, undo_needless_moves};
use crate::STEPS_MAX;
use crate::model::{Cluster, Demand, Model, Need, SAVING, TOLERANCE};

/// The least saving, as a fraction of the StoreCluster's cost.
const SAVING_MIN: f64 = 0.1;
/// Tables with less than 28 days of history may make up this fraction of a StoreCluster's bytes and of its CPU use.
const YOUNG_TABLES_MAX: f64 = 0.1;

#[derive(Clone, Copy, PartialEq)]
enum Role {
    /// The StoreCluster is changing, unhealthy or too little known, or it already shrinks in this plan.
    Excluded,
    Available,
    /// The StoreCluster receives tables in this plan, so it does not shrink.
    Target,
}

pub(super) fn save(model: &mut Model<'_>) {
    let role = |cluster| if is_predictable(model, cluster) { Role::Available } else { Role::Excluded };
    let mut roles: Vec<Role> = model.clusters.iter().map(role).collect();
    let cost = |index: &usize| model.clusters[*index].cost_per_store().unwrap_or(0.0);
    let mut sources: Vec<usize> = (0..model.clusters.len()).collect();
    sources.sort_by(|a, b| cost(b).total_cmp(&cost(a)));
    for source in sources {
        let cluster = &model.clusters[source];
        let may_shrink =
            cluster.has_full_history && !cluster.is_resting && !cluster.smaller_sizes().is_empty();
        if roles[source] != Role::Available || !may_shrink || model.step_count() >= STEPS_MAX {
            continue;
        }
        shrink(model, source, &roles);
        if model.clusters[source].is_scaled() {
            roles[source] = Role::Excluded;
            model.moved.iter().for_each(|table| roles[model.tables[*table].cluster] = Role::Target);
        }
    }
}

/// Moves one table after another, and keeps the moves up to the point of the highest saving.
fn shrink(model: &mut Model<'_>, source: usize, roles: &[Role]) {
    let cluster = &model.clusters[source];
    let (origin_stores, cost) = (cluster.origin_stores, cluster.cost_per_store().unwrap_or(1.0));
    let smallest = |model: &Model<'_>| {
        let cluster = &model.clusters[source];
        cluster.first_fit(cluster.smaller_sizes(), &cluster.demand.need(), SAVING).unwrap_or(origin_stores)
    };
    let first_move = model.moved.len();
    let (mut best_saving, mut best_moves) = (f64::from(origin_stores - smallest(model)) * cost, 0);
    let (mut added_cost, mut undo_log) = (0.0, Vec::new());
    for (table, need, present_cost) in candidates(model, source, roles) {
        // One step is kept for the scale-in.
        let steps_left = (STEPS_MAX - 1).saturating_sub(model.step_count());
        if steps_left == 0 {
            break;
        }
        let terms = |index: usize, target: &Cluster<'_>| {
            let is_cheaper = roles[index] != Role::Excluded && running_cost(target, &need)? < present_cost;
            is_cheaper.then_some(Terms { limits: SAVING, may_scale: !target.is_resting })
        };
        let Some(target) = best_target(model, table, steps_left, terms) else { continue };
        undo_log.push((table, target.cluster, model.clusters[target.cluster].stores));
        target.apply(model, table);
        added_cost += target.added_cost;
        let saving = f64::from(origin_stores - smallest(model)) * cost - added_cost;
        // The moves must themselves be worth the least saving, beyond what a plain scale-in saves.
        let margin =
            if best_moves == 0 { SAVING_MIN * f64::from(origin_stores) * cost } else { TOLERANCE * cost };
        if saving >= best_saving + margin * (1.0 - TOLERANCE) {
            (best_saving, best_moves) = (saving, undo_log.len());
        }
    }
    for (table, target, stores) in undo_log.drain(best_moves..).rev() {
        model.undo_move(table);
        model.clusters[target].stores = stores;
    }
    if best_moves > 0 || best_saving >= SAVING_MIN * f64::from(origin_stores) * cost * (1.0 - TOLERANCE) {
        model.clusters[source].stores = smallest(model);
        undo_needless_moves(model, first_move, SAVING);
    }
}

/// The tables that would cost less elsewhere, with their need and their present cost, highest saving first.
fn candidates(model: &Model<'_>, source: usize, roles: &[Role]) -> Vec<(usize, Need, f64)> {
    let (cluster, empty) = (&model.clusters[source], Demand::new(model.now));
    let candidate = |index: &usize| {
        let table = &model.tables[*index];
        if table.targets.is_empty() || table.is_resting || !table.has_full_history {
            return None;
        }
        let need = empty.need_with(table);
        let present = running_cost(cluster, &need)?;
        let targets = table.targets.iter().filter(|target| roles[**target] != Role::Excluded);
        let lowest = targets
            .filter_map(|target| running_cost(&model.clusters[*target], &need))
            .fold(present, f64::min);
        (lowest < present).then_some((present - lowest, (*index, need, present)))
    };
    let mut candidates: Vec<_> = cluster.origin_tables.iter().filter_map(candidate).collect();
    candidates.sort_by(|a, b| b.0.total_cmp(&a.0));
    candidates.into_iter().map(|(_, candidate)| candidate).collect()
}

/// The cost of the fraction of stores that `need` takes, by disk or by CPU, whichever is more.
fn running_cost(cluster: &Cluster<'_>, need: &Need) -> Option<f64> {
    let hardware = cluster.hardware.as_ref()?;
    let by_disk =
        need.bytes.iter().sum::<f64>() * cluster.amplification / (SAVING.disk * hardware.typical_disk_bytes);
    let by_cpu = need.peak_cores / (SAVING.cpu * hardware.typical_cores?);
    Some(cluster.cost_per_store()? * by_disk.max(by_cpu))
}

/// Whether the StoreCluster is healthy, and its capacity and its future demand are known well enough to use less headroom.
fn is_predictable(model: &Model<'_>, cluster: &Cluster<'_>) -> bool {
    let (mut all, mut young) = ([0.0; 2], [0.0; 2]);
    for table in cluster.origin_tables.iter().map(|index| &model.tables[*index]) {
        if table.usage.is_moving || table.usage.is_incomplete || table.usage.shards_unavailable > 0 {
            return false;
        }
        for (resource, amount) in
            [table.replicated_bytes() as f64, table.present_cores].into_iter().enumerate()
        {
            all[resource] += amount;
            young[resource] += if table.has_full_history { 0.0 } else { amount };
        }
    }
    young.iter().zip(all).all(|(young, all)| *young <= YOUNG_TABLES_MAX * all)
        && cluster.has_all_stores
        && cluster.spec.is_some_and(|spec| !spec.paused)
        && cluster.hardware.as_ref().is_some_and(|hardware| hardware.typical_cores.is_some())
}
