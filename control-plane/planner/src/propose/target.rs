//! Chooses the StoreCluster that receives a table.

use crate::model::{Cluster, Fractions, Model, RULE};

/// A StoreCluster that can receive a table.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub cluster: usize,
    /// The number of stores that it then needs.
    pub stores: u32,
    /// The cost of the stores to add. A store without a stated cost counts as 1.
    pub added_cost: f64,
    /// The higher of its disk use and its CPU use afterwards, as a fraction of the limit.
    pressure: f64,
}

/// What a StoreCluster may do to receive a table.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    pub limits: Fractions,
    pub may_scale: bool,
}

impl Target {
    pub fn apply(self, model: &mut Model<'_>, table: usize) {
        model.move_table(table, self.cluster);
        model.clusters[self.cluster].stores = self.stores;
    }
}

/// The target that adds the least cost and, among equals, is least used afterwards. That favours a StoreCluster whose peak
/// comes at other hours than the table's. `terms` returns `None` for a StoreCluster that must not be chosen.
pub(super) fn best_target(
    model: &Model<'_>,
    table: usize,
    steps_left: usize,
    terms: impl Fn(usize, &Cluster<'_>) -> Option<Terms>,
) -> Option<Target> {
    let table = &model.tables[table];
    let offer = |index: &usize| {
        let cluster = &model.clusters[*index];
        let Terms { limits, may_scale } = terms(*index, cluster)?;
        let need = cluster.demand.need_with(table);
        let stores = if cluster.fits(&need, cluster.stores, limits) {
            cluster.stores
        } else if may_scale && (cluster.is_scaled() || steps_left >= 2) {
            cluster.first_fit(cluster.larger_sizes(), &need, limits)?.max(cluster.stores)
        } else {
            return None;
        };
        let used = cluster.use_of(&need, stores);
        Some(Target {
            cluster: *index,
            stores,
            added_cost: f64::from(stores - cluster.stores) * cluster.cost_per_store().unwrap_or(1.0),
            pressure: (used.disk / limits.disk).max(used.cpu / limits.cpu),
        })
    };
    let offers = table.targets.iter().filter(|_| steps_left > 0).filter_map(offer);
    offers.min_by(|a, b| a.added_cost.total_cmp(&b.added_cost).then(a.pressure.total_cmp(&b.pressure)))
}

/// Undoes those of the moves since `first_move` that their source does not need in order to stay within `limits`,
/// largest first. Then removes the added stores that the targets of those moves no longer need.
pub(super) fn undo_needless_moves(model: &mut Model<'_>, first_move: usize, limits: Fractions) {
    let mut moved = model.moved[first_move..].to_vec();
    moved.sort_by_key(|table| std::cmp::Reverse(model.tables[*table].replicated_bytes()));
    for index in moved {
        let table = &model.tables[index];
        let (source, target) = (&model.clusters[table.origin], table.cluster);
        if source.fits(&source.demand.need_with(table), source.stores, limits) {
            model.undo_move(index);
            let still_receives = model.moved.iter().any(|table| model.tables[*table].cluster == target);
            let target = &mut model.clusters[target];
            target.stores = target.stores.min(target.size_for(if still_receives { limits } else { RULE }));
        }
    }
}
