//! Spreads each table's replicas over the stores of its pool, in proportion to their disks.
//!
//! Each table adds one term to the unevenness of `pool`: its weight times the sum of its squared replica counts. This rule
//! and `replicas` both make only moves that lower the whole sum, so neither can undo the other's work.
//!
//! The weight is just enough to move an average shard between two equally full stores whose counts differ by two or three.
//! `replicas` then restores the totals with a shard of another table. The weight is small enough that a large difference in
//! bytes outweighs the table's term.

use super::Round;
use super::pool::{Pool, Seat};
use super::replicas::{Goal, Held, TARGETS_PER_ZONE, is_stopover};
use crate::plan::{Planner, View};
use crate::state::shard_of;
use std::cell::{LazyCell, RefMut};
use std::collections::BTreeMap;
use undb_proto::v1;

/// Two stores may differ by one replica or leader of a table, plus this fraction of the smaller count.
pub(super) const TABLE_MARGIN: f64 = 0.1;
/// Above this many replicas per store, the weight of one replica falls, so that only relative differences count.
const FULL_WEIGHT_REPLICAS_MAX: f64 = 4.0;

/// Where the replicas of one table are. Moves in progress count as completed.
#[derive(Debug)]
pub(super) struct TableReplicas {
    by_store: BTreeMap<u64, u32>,
    weight: f64,
}

impl TableReplicas {
    fn new(view: &View<'_>, pool: &Pool<'_>, table_id: u64) -> Self {
        let (mut by_store, mut shards, mut bytes) = (BTreeMap::new(), 0.0_f64, 0.0);
        for shard in view.state.shards_of_table(table_id).map(shard_of) {
            let moving = view.state.replica_move(shard.shard_id).map(|m| [m.from_store_id, m.to_store_id]);
            let listed = shard.replicas.iter().map(|r| r.store_id);
            let staying = listed.filter(|id| moving.is_none_or(|stores| !stores.contains(id)));
            for store_id in staying.chain(moving.map(|[_, to]| to)) {
                *by_store.entry(store_id).or_insert(0_u32) += 1;
            }
            (shards, bytes) = (shards + 1.0, bytes + view.live_bytes(shard.shard_id) as f64);
        }
        let per_store = f64::from(by_store.values().sum::<u32>()) / pool.seats.len() as f64;
        let weight =
            pool.weight_to_move(bytes / shards.max(1.0)) / (per_store / FULL_WEIGHT_REPLICAS_MAX).max(1.0);
        // The totals already spread a table that has most of the pool's replicas, so its own term fades.
        let others = 1.0 - per_store / pool.replicas_mean.max(1.0);
        Self { by_store, weight: weight * (2.0 * others).clamp(0.0, 1.0) }
    }

    pub fn count(&self, seat: &Seat<'_>) -> f64 {
        self.by_store.get(&seat.id()).copied().map_or(0.0, f64::from)
    }

    /// What one more replica adds to the table's term, before its weight.
    fn cost(&self, seat: &Seat<'_>) -> f64 {
        (self.count(seat) + 0.5) * seat.scale
    }

    /// On equal disks, this is the difference of the two counts, minus one.
    fn surplus(&self, from: &Seat<'_>, to: &Seat<'_>) -> f64 {
        self.cost(from) - from.scale - self.cost(to)
    }

    fn is_uneven(&self, from: &Seat<'_>, to: &Seat<'_>) -> bool {
        self.surplus(from, to) > (TABLE_MARGIN * self.count(to) * to.scale).max(0.5)
    }

    /// Returns by how much a move lowers the table's term. It is negative for a move that crowds the table.
    pub fn gain(&self, from: &Seat<'_>, to: &Seat<'_>) -> f64 {
        self.weight * self.surplus(from, to)
    }

    pub fn note_move(&mut self, from_store_id: u64, to_store_id: u64) {
        self.by_store.entry(from_store_id).and_modify(|count| *count = count.saturating_sub(1));
        *self.by_store.entry(to_store_id).or_default() += 1;
    }
}

impl Round<'_> {
    /// The first call for a table in a plan costs a pass over its shards. Drop the result before the next call.
    pub(super) fn table(&self, view: &View<'_>, pool: &Pool<'_>, table_id: u64) -> RefMut<'_, TableReplicas> {
        RefMut::map(self.tables.borrow_mut(), |tables| {
            tables.entry(table_id).or_insert_with(|| TableReplicas::new(view, pool, table_id))
        })
    }
}

impl<'a> Planner<'a> {
    pub(super) fn spread_table_replicas(&mut self, round: &mut Round<'a>, tables: &[&'a v1::TableRecord]) {
        let mut pools = round.take_pools(&self.view);
        for table in tables {
            let state = self.view.state;
            let first = state.shards_of_table(table.table_id).find_map(|r| shard_of(r).replicas.first());
            let class = first.and_then(|r| state.store(r.store_id)).map(|store| &store.store_cluster[..]);
            if let Some(pool) = class.and_then(|class| pools.get_mut(class))
                && pool.lease.is_none()
                && round.has_room()
            {
                self.spread_replicas_of(round, pool, table.table_id);
            }
        }
        round.pools = Some(pools);
    }

    /// Begins at most one move from each store, starting with the store that holds most of the table.
    fn spread_replicas_of(&mut self, round: &mut Round<'a>, pool: &mut Pool<'a>, table_id: u64) {
        let table = round.table(&self.view, pool, table_id);
        let crowded = table.by_store.iter().filter(|(_, count)| **count > 1);
        let mut sources: Vec<usize> = crowded.filter_map(|(id, _)| pool.place_of(*id)).collect();
        if sources.is_empty() {
            return;
        }
        sources.sort_by(|a, b| table.cost(&pool.seats[*b]).total_cmp(&table.cost(&pool.seats[*a])));
        let targets = self.table_targets(pool, &table);
        drop(table);
        let state = self.view.state;
        let replicas = LazyCell::new(|| {
            let mut by_store: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
            for replica in state.shards_of_table(table_id).flat_map(|record| &shard_of(record).replicas) {
                by_store.entry(replica.store_id).or_default().push(replica.replica_id);
            }
            by_store
        });
        for from in sources {
            let (source, table) = (&pool.seats[from], round.table(&self.view, pool, table_id));
            let is_useful = |to: &usize| {
                pool.seats[*to].coming < self.budget() && table.is_uneven(source, &pool.seats[*to])
            };
            let targets: Vec<usize> = targets.iter().copied().filter(is_useful).collect();
            drop(table);
            if targets.is_empty() || source.leaving >= self.budget() || !round.has_room() {
                continue;
            }
            let ids = replicas.get(&source.id()).into_iter().flatten();
            let held: Vec<Held<'a>> =
                self.held_among(source.id(), ids.filter_map(|id| self.view.report(source.id(), *id)));
            if let Some(best) = self.best_move(round, pool, from, &held, &targets, Goal::Table) {
                self.begin(round, pool, best);
            }
        }
    }

    /// Returns the stores of each zone that hold least of the table and can receive a replica now.
    fn table_targets(&self, pool: &Pool<'a>, table: &TableReplicas) -> Vec<usize> {
        let cost = |at: &usize| table.cost(&pool.seats[*at]);
        let is_busy = |at: &usize| pool.seats[*at].coming >= self.budget();
        let mut targets = Vec::new();
        for zone in pool.zones.values() {
            // This many stores include enough without any replica of the table, so a small table costs little.
            let with_space = zone.iter().copied().filter(|at| !pool.seats[*at].is_nearly_full);
            let mut stores: Vec<usize> = with_space.take(table.by_store.len() + TARGETS_PER_ZONE).collect();
            stores.sort_by(|a, b| cost(a).total_cmp(&cost(b)));
            // A replica waits for a better store that is busy, or it would be moved twice.
            let cost_max = stores.iter().find(|at| is_busy(at)).map_or(f64::INFINITY, |at| cost(at) + 1.0);
            let free = stores.into_iter().filter(|at| !is_busy(at) && cost(at) < cost_max);
            targets.extend(free.take(TARGETS_PER_ZONE).filter(|at| !is_stopover(pool, *at)));
        }
        targets
    }
}
