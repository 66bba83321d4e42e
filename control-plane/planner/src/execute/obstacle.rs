//! What keeps a step from starting now. Unlike a proposal, these checks use only present use and the stores that serve.

use crate::model::{Model, RULE};
use crate::{Action, History, Move, Scale, Specs, StoreState, StoreUsage, Usage, disk_need_bytes, text};

/// Rebalancing avoids a store whose disk is fuller than this.
const MEASURED_DISK_USE_MAX: f64 = 0.9;

pub(super) fn obstacle(action: &Action, usage: &Usage, specs: &Specs) -> Option<String> {
    if !usage.is_lively {
        return Some("the cluster's mode is not lively; see `undb status`".into());
    }
    let unavailable = usage.tables.iter().map(|table| table.shards_unavailable).fold(0, u64::saturating_add);
    if unavailable > 0 {
        return Some(format!(
            "the cluster has {}; see `undb status`",
            text::count(unavailable, "unavailable shard")
        ));
    }
    let name = match action {
        Action::Scale(scale) => &scale.store_cluster,
        Action::Move(change) => &change.to,
    };
    if specs.store_clusters.get(name).is_some_and(|spec| spec.paused) {
        return Some(format!("StoreCluster {name} is paused"));
    }
    if matches!(action, Action::Scale(scale) if scale.to > scale.from) {
        return None;
    }
    let is_moved = |id: u64| matches!(action, Action::Move(change) if change.table_id == id);
    let involved = usage.tables.iter().filter(|table| table.store_cluster == *name || is_moved(table.id));
    if let Some(table) =
        involved.filter(|table| table.is_moving || table.is_incomplete).min_by_key(|table| table.id)
    {
        let state = if table.is_moving { "is moving" } else { "has shards that have not reported" };
        return Some(format!("table {} {state}", table.name));
    }
    let serves = |store: &&StoreUsage| store.state == StoreState::Up && store.capacity_bytes > 0;
    let serving = Usage { stores: usage.stores.iter().filter(serves).cloned().collect(), ..usage.clone() };
    // Without specs, the model has exactly the serving stores.
    let (no_history, no_specs) = (History::default(), Specs::default());
    let model = Model::new(&serving, &no_history, &no_specs, 0);
    let stores: Vec<&StoreUsage> =
        serving.stores.iter().filter(|store| store.store_cluster == *name).collect();
    let Some(cluster) = model.cluster_named(name).filter(|_| !stores.is_empty()) else {
        return Some(format!("no store of StoreCluster {name} is serving"));
    };
    match action {
        Action::Scale(scale) => scale_in_obstacle(scale, &model, cluster, &stores),
        Action::Move(change) => move_obstacle(change, &model, cluster, &stores),
    }
}

fn scale_in_obstacle(
    scale: &Scale,
    model: &Model<'_>,
    cluster: usize,
    stores: &[&StoreUsage],
) -> Option<String> {
    let Scale { store_cluster: name, from, to } = scale;
    if stores.len() < *from as usize {
        return Some(format!("StoreCluster {name} has only {} of its {from} stores serving", stores.len()));
    }
    let cluster = &model.clusters[cluster];
    let need = cluster.demand.need();
    if !cluster.fits(&need, *to, RULE) {
        return Some(format!(
            "after the scale-in, StoreCluster {name} {}",
            cluster.describe_excess(&need, *to)
        ));
    }
    // Deleted tables and garbage are not part of the need. The trash is not copied to the remaining stores.
    let mut disks: Vec<u64> = stores.iter().map(|store| store.usable_bytes()).collect();
    disks.sort_unstable();
    let used = sum(stores.iter().map(|store| store.disk_bytes.saturating_sub(store.trash_bytes)));
    let lacking = lacking_bytes(used, sum(disks.into_iter().take(*to as usize)))?;
    Some(format!("the remaining stores of StoreCluster {name} lack {lacking} of free disk space"))
}

fn move_obstacle(change: &Move, model: &Model<'_>, cluster: usize, stores: &[&StoreUsage]) -> Option<String> {
    let Move { table: name, to, .. } = change;
    let (table, cluster) = (&model.tables[model.table_with_id(change.table_id)?], &model.clusters[cluster]);
    let need = cluster.demand.need_with(table);
    if !cluster.fits(&need, cluster.stores, RULE) {
        return Some(format!(
            "with table {name}, StoreCluster {to} {}",
            cluster.describe_excess(&need, cluster.stores)
        ));
    }
    // The trash counts as used, so that a move does not evict the replicas that an earlier move has left there.
    let copies = disk_need_bytes(table.size.live_bytes, table.replication, cluster.amplification);
    let used = sum(stores.iter().map(|store| store.disk_bytes)).saturating_add(copies);
    let lacking = lacking_bytes(used, sum(stores.iter().map(|store| store.usable_bytes())))?;
    Some(format!("StoreCluster {to} lacks {lacking} of free disk space for the replicas of table {name}"))
}

fn lacking_bytes(used: u64, capacity: u64) -> Option<String> {
    let lacking = used.saturating_sub((MEASURED_DISK_USE_MAX * capacity as f64) as u64);
    (lacking > 0).then(|| text::bytes(lacking))
}

fn sum(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}
