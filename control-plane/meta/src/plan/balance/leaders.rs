//! Leaders: first by load, then by number.
//!
//! A store that serves 30 % more than the mean of its StoreCluster gives leaders away until it is within a tenth. By
//! number stores differ by at most one and 5 %, as far as that brings none above the mean: so a store keeps a shard that
//! is hot by itself, and the others leave it.

use super::memory::{Bounds, load_of};
use crate::plan::{Action, Planner, View};
use crate::state::shard_of;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// Requests a second below which a store has no load worth a move.
pub(super) const LOAD_MIN: f64 = 500.0;
/// Times the mean. Reports are off by an eighth each.
const HOT: f64 = 1.3;
const WARM: f64 = 1.1;
/// Of the mean: by so much more than a leader's load two stores must differ.
const LOAD_MARGIN: f64 = 0.25;
/// Of one plan.
const TRANSFERS_MAX: usize = 512;

/// A store, with this plan's moves.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    led: Bounds,
    load: Bounds,
    /// Leaders that it may still get.
    takes: u32,
    /// Of its StoreCluster.
    class: Class,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Class {
    pub led_mean: f64,
    pub load_mean: f64,
    /// Of the stores that take more; none does: infinite.
    led_min: f64,
}

/// A leader that may move, and the voters that could take over.
#[derive(Clone)]
pub(super) struct Movable {
    pub shard_id: u64,
    pub table_id: u64,
    load: f64,
    pub heirs: Vec<v1::Replica>,
}

/// A leader that should leave a hot store, and whose followers are on stores that cannot take its load.
pub(super) struct HemmedIn {
    pub shard_id: u64,
    pub store_id: u64,
    /// A store that serves less than this could.
    pub target_load_max: f64,
}

pub(super) struct Tallies {
    stores: BTreeMap<u64, Tally>,
    transfers: usize,
}

impl Tally {
    fn is_hot(&self, times: f64) -> bool {
        self.load.least >= LOAD_MIN && self.load.least > self.class.load_mean * times
    }

    /// With a gap of 1 the next round would move it back.
    fn leads_more_than(&self, led: f64) -> bool {
        let gap = self.led.least - led;
        gap >= 2.0 && gap > self.tolerated_gap()
    }

    fn tolerated_gap(&self) -> f64 {
        1.0 + 0.05 * self.class.led_mean
    }

    fn target_load_max(&self, load: f64) -> f64 {
        self.load.least - load - LOAD_MARGIN * self.class.load_mean
    }

    /// True when a leader that comes by number would not have to leave by load.
    fn bears(&self, load: f64, from: &Tally) -> bool {
        load == 0.0 || self.load.most + load <= LOAD_MIN.max(self.class.load_mean).max(from.load.least)
    }
}

impl<'a> View<'a> {
    /// By StoreCluster, of the stores that are heard of.
    pub(super) fn leader_classes(&self, led: impl Fn(u64) -> u64) -> BTreeMap<&'a str, Class> {
        let mut sums: BTreeMap<&str, (f64, Class)> = BTreeMap::new();
        for store in self.part().filter(|s| self.takes_leaders(s.store_id) || led(s.store_id) > 0) {
            let id = store.store_id;
            let none = Class { led_min: f64::INFINITY, ..Class::default() };
            let (count, sum) = sums.entry(&store.store_cluster).or_insert((0.0, none));
            *count += 1.0;
            sum.led_mean += led(id) as f64;
            sum.load_mean += self.fresh(id).map_or(0.0, |seen| seen.stats.load_per_s as f64);
            if self.takes_leaders(id) {
                sum.led_min = sum.led_min.min(led(id) as f64);
            }
        }
        let mean = |(count, sum): (f64, Class)| Class {
            led_mean: sum.led_mean / count,
            load_mean: sum.load_mean / count,
            ..sum
        };
        sums.into_iter().map(|(name, sum)| (name, mean(sum))).collect()
    }
}

impl Planner<'_> {
    pub(super) fn balance_leaders(
        &mut self,
        tables: &[&v1::TableRecord],
        taken: &mut BTreeSet<u64>,
    ) -> Vec<HemmedIn> {
        let mut tallies = self.tallies();
        let mut hot: Vec<(u64, Tally)> =
            tallies.stores.iter().filter(|(_, t)| t.is_hot(HOT)).map(|(id, t)| (*id, *t)).collect();
        hot.sort_by(|a, b| b.1.load.least.total_cmp(&a.1.load.least));
        let hemmed_in =
            hot.into_iter().filter_map(|(id, _)| self.shed_load(id, &mut tallies, taken)).collect();
        self.even_out(&mut tallies, taken);
        self.spread_table_leaders(tables, &mut tallies, taken);
        hemmed_in
    }

    fn tallies(&self) -> Tallies {
        let led = |id: u64| self.led.get(&id).copied().unwrap_or(0);
        let classes = self.view.leader_classes(led);
        let tally = |store: &v1::StoreRecord| {
            let id = store.store_id;
            let takes = if self.view.takes_leaders(id) { self.view.settings.leader_moves_max } else { 0 };
            let (led, load) = (self.view.led_bounds(id, led(id)), self.view.load_bounds(id));
            if led.least < led.most || load.least < load.most {
                self.again_soon();
            }
            Some((id, Tally { led, load, takes, class: *classes.get(&store.store_cluster[..])? }))
        };
        Tallies { stores: self.view.part().filter_map(tally).collect(), transfers: 0 }
    }

    pub(super) fn movable(&self, store_id: u64, taken: &BTreeSet<u64>) -> Vec<Movable> {
        self.view.led_by(store_id).filter_map(|(shard_id, _)| self.movable_leader(shard_id, taken)).collect()
    }

    pub(super) fn movable_leader(&self, shard_id: u64, taken: &BTreeSet<u64>) -> Option<Movable> {
        let record = self.view.state.shard(shard_id).filter(|_| !taken.contains(&shard_id))?;
        let (shard, leader) = (shard_of(record), self.view.calm_leader(record)?);
        if self.view.leader_rests(shard_id) {
            self.again_soon();
            return None;
        }
        let is_heir = |r: &&v1::Replica| {
            r.store_id != leader.store_id
                && self.caught_up(&leader, r.replica_id)
                && self.view.reaches_members(r.store_id, shard)
        };
        let heirs = shard.replicas.iter().filter(is_heir).copied().collect();
        Some(Movable { shard_id, table_id: shard.table_id, load: load_of(leader.report) as f64, heirs })
    }

    /// Moves leaders off a hot store, the most useful first. Where none can go, it gives the one that should.
    fn shed_load(&mut self, from: u64, tallies: &mut Tallies, taken: &mut BTreeSet<u64>) -> Option<HemmedIn> {
        let mut movable = self.movable(from, taken);
        movable.retain(|m| m.load > 0.0);
        let before = tallies.transfers;
        loop {
            let source = *tallies.stores.get(&from).filter(|source| source.is_hot(WARM))?;
            let gain = |m: &Movable, to: &Tally| m.load * (source.target_load_max(m.load) - to.load.most);
            let Some((at, heir)) =
                tallies.best(&movable, |m, to| Some(gain(m, to)).filter(|gain| *gain > 0.0))
            else {
                // One that is a small part of the store's load is not worth a copy.
                let is_worth =
                    |m: &&Movable| m.load >= source.load.least / 10.0 && source.target_load_max(m.load) > 0.0;
                let best = movable.iter().filter(is_worth).max_by(|a, b| a.load.total_cmp(&b.load));
                return best.filter(|_| tallies.transfers == before && before < TRANSFERS_MAX).map(|m| {
                    HemmedIn {
                        shard_id: m.shard_id,
                        store_id: from,
                        target_load_max: source.target_load_max(m.load),
                    }
                });
            };
            let (leader, to) = (movable.swap_remove(at), heir.store_id);
            let (high, low) = (source.load.least, tallies.stores.get(&to)?.load.most);
            let reason = format!(
                "store {from} serves {high} requests per second, store {to} serves {low}; this shard \
                 serves {}",
                leader.load
            );
            taken.insert(leader.shard_id);
            self.transfer(tallies, from, &leader, heir, reason);
        }
    }

    /// From the store that leads most to the one that leads least, again and again.
    fn even_out(&mut self, tallies: &mut Tallies, taken: &mut BTreeSet<u64>) {
        let is_above = |tally: &Tally| tally.leads_more_than(tally.class.led_min);
        let above = tallies.stores.iter().filter(|(_, tally)| is_above(tally));
        let mut sources: BTreeSet<(u64, u64)> =
            above.map(|(id, tally)| (tally.led.least as u64, *id)).collect();
        let mut movables: BTreeMap<u64, Vec<Movable>> = BTreeMap::new();
        while let Some((led, from)) = sources.pop_last().filter(|_| tallies.transfers < TRANSFERS_MAX) {
            let Some(source) = tallies.stores.get(&from).copied().filter(is_above) else { continue };
            let movable = movables.entry(from).or_insert_with(|| self.movable(from, taken));
            // Of equal gaps the leader with least load: fewest clients notice.
            let gain = |m: &Movable, to: &Tally| {
                let fits = source.leads_more_than(to.led.most) && to.bears(m.load, &source);
                fits.then(|| source.led.least - to.led.most + 0.5 / (1.0 + m.load))
            };
            let Some((at, heir)) = tallies.best(movable, gain) else { continue };
            let (leader, to) = (movable.swap_remove(at), heir.store_id);
            let low = tallies.stores.get(&to).map_or(0.0, |tally| tally.led.most);
            taken.insert(leader.shard_id);
            let reason = format!("store {from} leads {} shards, store {to} leads {low}", source.led.least);
            self.transfer(tallies, from, &leader, heir, reason);
            sources.insert((led.saturating_sub(1), from));
        }
    }

    pub(super) fn transfer(
        &mut self,
        tallies: &mut Tallies,
        from: u64,
        leader: &Movable,
        heir: v1::Replica,
        reason: String,
    ) {
        for (store_id, sign) in [(from, -1.0), (heir.store_id, 1.0)] {
            let Some(tally) = tallies.stores.get_mut(&store_id) else { continue };
            tally.led.add(sign);
            tally.load.add(sign * leader.load * self.view.observations.workers());
            tally.takes -= u32::from(store_id != from);
        }
        tallies.transfers += 1;
        self.push(
            Action::TransferLeader {
                store_id: from,
                shard_id: leader.shard_id,
                to_replica_id: heir.replica_id,
            },
            reason,
        );
    }
}

impl Tallies {
    /// Returns true if store `to` may get this leader in this plan, and its load fits there.
    pub fn can_receive(&self, from: u64, to: u64, leader: &Movable) -> bool {
        let (Some(from), Some(to)) = (self.stores.get(&from), self.stores.get(&to)) else { return false };
        // The limit leaves space for the second transfer of an exchange.
        self.transfers + 1 < TRANSFERS_MAX && to.takes > 0 && to.bears(leader.load, from)
    }

    /// Returns true if a transfer makes the totals no less even, or leaves both stores so near the mean that `even_out`
    /// moves nothing between such stores.
    pub fn stay_even(&self, from: u64, to: u64) -> bool {
        let (Some(from), Some(to)) = (self.stores.get(&from), self.stores.get(&to)) else { return false };
        let (mean, slack) = (from.class.led_mean, from.tolerated_gap() / 2.0);
        from.led.least > to.led.most
            || (from.led.least - 1.0 >= mean - slack && to.led.most + 1.0 <= mean + slack)
    }

    /// Which of them, and to whom.
    fn best(
        &self,
        movable: &[Movable],
        gain: impl Fn(&Movable, &Tally) -> Option<f64>,
    ) -> Option<(usize, v1::Replica)> {
        let pairs =
            movable.iter().enumerate().flat_map(|(at, m)| m.heirs.iter().map(move |heir| (at, m, *heir)));
        let gains = pairs.filter_map(|(at, m, heir)| {
            let to = self
                .stores
                .get(&heir.store_id)
                .filter(|to| to.takes > 0 && self.transfers < TRANSFERS_MAX)?;
            Some((gain(m, to)?, at, heir))
        });
        gains.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, at, heir)| (at, heir))
    }
}
