//! The demand and capacity of every StoreCluster, under a placement and sizes that the search changes.
//!
//! StoreClusters are sorted by name and tables by ID, and every tie is broken by that order. This makes a plan independent
//! of the order of its input.

mod capacity;
mod cluster;
mod demand;
mod table;

use crate::forecast::history_start;
use crate::{
    HISTORY_DAYS, HORIZON_DAYS, History, Hour, Series, Specs, StoreUsage, TableUsage, Usage, request_cost,
    table_cpu_cores,
};
use std::collections::BTreeMap;

pub(crate) use capacity::{Capacity, Hardware};
pub(crate) use cluster::{Cluster, Fractions, RULE, SAVING, STORES_MAX, TOLERANCE};
pub(crate) use demand::{Demand, Load, Need};
pub(crate) use table::Table;

const REPLICATION_MAX: usize = 7;
const HORIZON_MS: u64 = HORIZON_DAYS as u64 * 24 * 3_600_000;

pub(crate) struct Model<'a> {
    pub now: Hour,
    pub clusters: Vec<Cluster<'a>>,
    pub tables: Vec<Table<'a>>,
    /// The tables that are away from their origin, in the order in which they were moved.
    pub moved: Vec<usize>,
}

impl<'a> Model<'a> {
    pub fn new(usage: &'a Usage, history: &'a History, specs: &'a Specs, now_ms: u64) -> Self {
        let now = Hour::containing(now_ms);
        let mut members: BTreeMap<&str, (Vec<&StoreUsage>, Vec<&TableUsage>)> =
            specs.store_clusters.keys().map(|name| (name.as_str(), Default::default())).collect();
        usage.stores.iter().for_each(|store| members.entry(&store.store_cluster).or_default().0.push(store));
        usage.tables.iter().for_each(|table| members.entry(&table.store_cluster).or_default().1.push(table));
        let mut model = Self { now, clusters: Vec::new(), tables: Vec::new(), moved: Vec::new() };
        for (index, (name, (stores, tables))) in members.into_iter().enumerate() {
            let (spec, past) = (specs.store_clusters.get(name), history.store_clusters.get(name));
            model.clusters.push(Cluster::new(name, spec, &stores, past, now));
            let cores = ordered_sum(stores.iter().map(|store| rate(store.cpu_cores)));
            let cost = ordered_sum(tables.iter().map(|table| cost_of(table)));
            for table in tables {
                let present_cores = table_cpu_cores(cores, cost_of(table), cost);
                model.tables.push(Table::new(
                    table,
                    history.tables.get(&table.id),
                    index,
                    present_cores,
                    now_ms,
                ));
            }
        }
        model.tables.sort_by_key(|table| (table.usage.id, &table.usage.name));
        for index in 0..model.tables.len() {
            model.tables[index].targets = model.targets(&model.tables[index], specs);
            let (table, cluster) = (&model.tables[index], &mut model.clusters[model.tables[index].origin]);
            cluster.demand.add(table);
            cluster.origin_tables.push(index);
        }
        model
    }

    pub fn cluster_named(&self, name: &str) -> Option<usize> {
        self.clusters.binary_search_by_key(&name, |cluster| cluster.name).ok()
    }

    pub fn table_with_id(&self, id: u64) -> Option<usize> {
        self.tables.binary_search_by_key(&id, |table| table.usage.id).ok()
    }

    /// Moves a table from its origin to `target`.
    pub fn move_table(&mut self, table: usize, target: usize) {
        self.place(table, target);
        self.moved.push(table);
    }

    pub fn undo_move(&mut self, table: usize) {
        self.place(table, self.tables[table].origin);
        self.moved.retain(|moved| *moved != table);
    }

    /// The steps that lead from the present state to this model.
    pub fn step_count(&self) -> usize {
        self.moved.len() + self.clusters.iter().filter(|cluster| cluster.is_scaled()).count()
    }

    fn place(&mut self, table: usize, target: usize) {
        let table = &mut self.tables[table];
        self.clusters[table.cluster].demand.remove(table);
        self.clusters[target].demand.add(table);
        table.cluster = target;
    }

    fn targets(&self, table: &Table<'_>, specs: &Specs) -> Vec<usize> {
        let usage = table.usage;
        let is_movable = !usage.is_system && !usage.is_moving && !usage.is_incomplete;
        let Some(spec) = specs.tables.get(&usage.name).filter(|_| is_movable) else { return Vec::new() };
        let accepts_tables =
            |cluster: &Cluster<'_>| cluster.hardware.is_some() && cluster.spec.is_some_and(|s| !s.paused);
        let listed = spec.store_clusters.iter().filter_map(|name| self.cluster_named(name));
        let mut targets: Vec<usize> = listed
            .filter(|target| *target != table.origin && accepts_tables(&self.clusters[*target]))
            .collect();
        targets.sort_unstable();
        targets.dedup();
        targets
    }
}

/// Whether a series spans the 28 days, and a tenth of its hours at most are gaps.
fn has_full_history(series: &Series, now: Hour) -> bool {
    let start = history_start(now);
    // A caller that keeps exactly 28 days may already have dropped the first hour.
    series.start() <= start.plus(1) && series.known(start, now).count() * 10 >= HISTORY_DAYS as usize * 24 * 9
}

fn cost_of(table: &TableUsage) -> f64 {
    request_cost(rate(table.reads_per_s), rate(table.writes_per_s), table.replication.max(1))
}

/// A measured rate, or 0 if it is invalid. The upper bound keeps sums finite.
fn rate(measured: f64) -> f64 {
    if measured.is_finite() { measured.clamp(0.0, 1e18) } else { 0.0 }
}

/// A sum that does not depend on the order of its terms, as a plain sum of floats does.
fn ordered_sum(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_unstable_by(f64::total_cmp);
    values.iter().sum()
}
