//! Replicas go from the fullest stores of a pool to the emptiest, and never so that their shard is spread worse.
//!
//! With few, large shards any move may only turn a gap round. Then a larger one is exchanged for a smaller one.

use super::Round;
use super::leaders::{HemmedIn, LOAD_MIN};
use super::memory::load_of;
use super::pool::{Move, Pool};
use crate::plan::Planner;
use crate::state::shard_of;
use std::cell::LazyCell;
use undb_proto::v1::{self, MoveCause};

/// Of each zone so many of the emptiest are looked at for one move, and of all zones so many.
pub(super) const TARGETS_PER_ZONE: usize = 6;
const TARGETS_MAX: usize = 32;
/// In means. An exchange costs two copies, and is for gaps that somebody would notice.
const EXCHANGE_GAP_MIN: f64 = 0.08;
/// With more replicas a store has one of the right size, and to try all pairs would take long.
const EXCHANGE_REPLICAS_MAX: f64 = 64.0;

/// A replica that may leave its store.
#[derive(Clone, Copy)]
pub(super) struct Held<'a> {
    record: &'a v1::ShardRecord,
    bytes: f64,
    leads: bool,
}

/// What a move is meant to even out. Either kind of move must also lower the unevenness as a whole.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Goal {
    /// The bytes and replicas of the stores.
    Totals,
    /// The replicas of the shard's table.
    Table,
}

impl<'a> Planner<'a> {
    pub(super) fn balance_replicas(&mut self, round: &mut Round<'a>) {
        let mut pools = round.take_pools(&self.view);
        for pool in pools.values_mut() {
            if pool.lease.is_some() {
                self.again_soon();
                continue;
            }
            let mut sources: Vec<usize> = (0..pool.seats.len()).collect();
            sources.sort_by(|a, b| pool.fullness(&pool.seats[*b]).total_cmp(&pool.fullness(&pool.seats[*a])));
            // One each, the fullest first. Where something was begun the next plan goes on.
            let mut targets = self.targets(pool);
            for from in sources {
                if round.has_room()
                    && pool.seats[from].leaving < self.budget()
                    && self.relieve(round, pool, from, &targets)
                {
                    targets = self.targets(pool);
                }
            }
        }
        round.pools = Some(pools);
    }

    /// The emptiest that may receive more: mostly by bytes, and one of each zone by number.
    fn targets(&self, pool: &Pool<'a>) -> Vec<usize> {
        let mut targets = Vec::new();
        for zone in pool.zones.values() {
            let free = || zone.iter().copied().filter(|at| pool.seats[*at].coming < self.budget());
            targets.extend(free().take(TARGETS_PER_ZONE));
            targets.extend(free().skip(TARGETS_PER_ZONE).min_by_key(|at| pool.seats[*at].replicas as u64));
        }
        targets.sort_by(|a, b| pool.fullness(&pool.seats[*a]).total_cmp(&pool.fullness(&pool.seats[*b])));
        targets.truncate(TARGETS_MAX);
        targets
    }

    /// True when something was begun.
    fn relieve(
        &mut self,
        round: &mut Round<'a>,
        pool: &mut Pool<'a>,
        from: usize,
        targets: &[usize],
    ) -> bool {
        let source = &pool.seats[from];
        let may_gain = |to: &usize| pool.may_gain(source, &pool.seats[*to]) || may_exchange(pool, from, *to);
        let targets: Vec<usize> =
            targets.iter().copied().filter(may_gain).filter(|to| !is_stopover(pool, *to)).collect();
        if targets.is_empty() {
            return false;
        }
        let held = self.held(source.id());
        if let Some(best) = self.best_move(round, pool, from, &held, &targets, Goal::Totals) {
            self.begin(round, pool, best);
            return true;
        }
        let mut partners = targets.iter().filter(|to| may_exchange(pool, from, **to)).take(TARGETS_PER_ZONE);
        let Some(pair) = partners.find_map(|to| self.best_exchange(round, pool, from, &held, *to)) else {
            return false;
        };
        pair.into_iter().for_each(|half| self.begin(round, pool, half));
        true
    }

    fn held(&self, store_id: u64) -> Vec<Held<'a>> {
        self.held_among(
            store_id,
            self.view.fresh(store_id).into_iter().flat_map(|seen| seen.replicas.values()),
        )
    }

    pub(super) fn held_among(
        &self,
        store_id: u64,
        reports: impl Iterator<Item = &'a v1::ReplicaReport>,
    ) -> Vec<Held<'a>> {
        let Some(seen) = self.view.fresh(store_id) else { return Vec::new() };
        // A leader that carries much of a store's load is there for that reason.
        let load_max = (seen.stats.load_per_s as f64 / 10.0).max(LOAD_MIN / 2.0);
        let held = |report: &v1::ReplicaReport| {
            let record = self.view.state.shard(report.shard.as_ref()?.shard_id)?;
            let is_listed = shard_of(record).replicas.iter().any(|r| r.replica_id == report.replica_id);
            let is_pinned = report.is_leader && load_of(report) as f64 >= load_max;
            (is_listed && !is_pinned).then_some(Held {
                record,
                bytes: report.live_bytes as f64,
                leads: report.is_leader,
            })
        };
        reports.filter_map(held).collect()
    }

    pub(super) fn best_move(
        &self,
        round: &Round<'a>,
        pool: &Pool<'a>,
        from: usize,
        held: &[Held<'a>],
        targets: &[usize],
        goal: Goal,
    ) -> Option<Move<'a>> {
        let source = &pool.seats[from];
        let mut best: Option<(f64, Move<'a>)> = None;
        for replica in held {
            // Once for all targets: a zone with less room than the others is looked at in vain in every turn.
            let others = LazyCell::new(|| self.view.stores_beside(replica.record, source.id()));
            for (to, target) in targets.iter().map(|to| (*to, &pool.seats[*to])) {
                let gain = pool.gain(source, target, replica.bytes);
                if goal == Goal::Totals && gain.sum() <= 0.0
                    || super::clashes(target.store, &others) > super::clashes(source.store, &others)
                {
                    continue;
                }
                let table = round.table(&self.view, pool, shard_of(replica.record).table_id);
                // A follower moves without anybody noticing.
                let worth = (gain.sum() + table.gain(source, target)) * if replica.leads { 0.9 } else { 1.0 };
                let is_better = worth > best.map_or(0.0, |(known, _)| known);
                if is_better && self.may_move(round, pool, replica.record, from, to) {
                    let (cause, amounts) = match goal {
                        Goal::Table => (MoveCause::Table, (table.count(source), table.count(target))),
                        Goal::Totals if gain.bytes > gain.replicas => {
                            (MoveCause::Bytes, (source.bytes.least, target.bytes.most))
                        }
                        Goal::Totals => (MoveCause::Replicas, (source.replicas, target.replicas)),
                    };
                    best = Some((worth, Move { record: replica.record, from, to, cause, amounts }));
                }
            }
        }
        best.map(|(_, best)| best)
    }

    fn best_exchange(
        &self,
        round: &Round<'a>,
        pool: &Pool<'a>,
        from: usize,
        held: &[Held<'a>],
        to: usize,
    ) -> Option<[Move<'a>; 2]> {
        let (source, target) = (&pool.seats[from], &pool.seats[to]);
        let there: Vec<&Held<'a>> =
            held.iter().filter(|r| self.may_move(round, pool, r.record, from, to)).collect();
        let mut back = self.held(target.id());
        back.retain(|r| self.may_move(round, pool, r.record, to, from));
        let pairs = there.iter().flat_map(|large| back.iter().map(move |small| (*large, small)));
        let gains = pairs
            .map(|(large, small)| (pool.gain(source, target, large.bytes - small.bytes).bytes, large, small));
        // A quarter of what an exchange of the very best sizes would bring.
        let enough = pool.bytes_gap(source, target).powi(2) / 16.0;
        let is_worth =
            |(gain, large, small): &(f64, &Held<'_>, &Held<'_>)| large.bytes > small.bytes && *gain > enough;
        let with_tables = gains.filter(is_worth).map(|(gain, large, small)| {
            let [first, second] = [large, small].map(|held| shard_of(held.record).table_id);
            let of_table = |id, from, to| round.table(&self.view, pool, id).gain(from, to);
            let of_tables = match first == second {
                true => 0.0,
                false => of_table(first, source, target) + of_table(second, target, source),
            };
            (gain + of_tables, large, small)
        });
        let (_, large, small) =
            with_tables.filter(|(gain, ..)| *gain > 0.0).max_by(|a, b| a.0.total_cmp(&b.0))?;
        let (high, low) = (source.bytes.least, target.bytes.most);
        Some([
            Move { record: large.record, from, to, cause: MoveCause::Bytes, amounts: (high, low) },
            Move {
                record: small.record,
                from: to,
                to: from,
                cause: MoveCause::Exchange,
                amounts: (low, high),
            },
        ])
    }

    fn may_move(
        &self,
        round: &Round<'a>,
        pool: &Pool<'a>,
        record: &v1::ShardRecord,
        from: usize,
        to: usize,
    ) -> bool {
        let (from, to) = (&pool.seats[from], &pool.seats[to]);
        let others = self.view.stores_beside(record, from.id());
        super::clashes(to.store, &others) <= super::clashes(from.store, &others)
            && self.may_take(record, from, to)
            && self.may_leave(round, record, from.id())
    }

    /// A follower of a hot shard goes to a store with little load, and the leader follows it there in a later plan.
    pub(super) fn make_way_for_leaders(&mut self, round: &mut Round<'a>, hemmed_in: &[HemmedIn]) {
        let mut pools = round.take_pools(&self.view);
        for hot in hemmed_in {
            let class = self.view.state.store(hot.store_id).map_or("", |store| &store.store_cluster);
            let Some(pool) = pools.get_mut(class).filter(|pool| pool.lease.is_none() && round.has_room())
            else {
                continue;
            };
            if let Some(chosen) = self.way_for(round, pool, hot) {
                self.begin(round, pool, chosen);
            }
        }
        round.pools = Some(pools);
    }

    fn way_for(&self, round: &Round<'a>, pool: &Pool<'a>, hot: &HemmedIn) -> Option<Move<'a>> {
        let record = self.view.state.shard(hot.shard_id)?;
        let is_on_its_way = |(id, _)| self.view.state.replica_move(id).is_some();
        let load = |at: &usize| self.view.load_bounds(pool.seats[*at].id()).most;
        let followers = shard_of(record).replicas.iter().filter(|r| r.store_id != hot.store_id);
        let followers: Vec<usize> = followers.map(|r| pool.place_of(r.store_id)).collect::<Option<_>>()?;
        // One that could take the lead is only behind, or has had its share of this plan.
        if self.view.led_by(hot.store_id).any(is_on_its_way)
            || followers.iter().any(|at| load(at) < hot.target_load_max)
        {
            return None;
        }
        // One at a time: a store's load says nothing of the leaders that it is about to get.
        let is_cold = |at: &usize| pool.seats[*at].coming == 0 && load(at) < hot.target_load_max;
        let mut cold: Vec<usize> = (0..pool.seats.len()).filter(is_cold).collect();
        cold.sort_by(|a, b| load(a).total_cmp(&load(b)));
        let mut pairs =
            cold.iter().take(TARGETS_MAX).flat_map(|to| followers.iter().map(move |from| (*from, *to)));
        let (from, to) = pairs.find(|(from, to)| {
            pool.seats[*from].leaving < self.budget() && self.may_move(round, pool, record, *from, *to)
        })?;
        Some(Move { record, from, to, cause: MoveCause::Load, amounts: (load(&from), load(&to)) })
    }
}

/// True for a store that would pass on what it gets, once an emptier one that is busy now has time.
pub(super) fn is_stopover(pool: &Pool<'_>, to: usize) -> bool {
    let seat = &pool.seats[to];
    // With three zones a replica stays in its own.
    let reached = pool.zones.iter().filter(|(zone, _)| pool.zones.len() > 3 || **zone == seat.store.zone);
    let mut emptiest = reached.filter_map(|(_, zone)| Some(&pool.seats[*zone.first()?]));
    emptiest.any(|other| other.coming > 0 && pool.may_gain(seat, other))
}

fn may_exchange(pool: &Pool<'_>, from: usize, to: usize) -> bool {
    let is_quiet = |at: usize| {
        let seat = &pool.seats[at];
        seat.coming + seat.leaving == 0 && seat.replicas <= EXCHANGE_REPLICAS_MAX
    };
    is_quiet(from) && is_quiet(to) && pool.bytes_gap(&pool.seats[from], &pool.seats[to]) > EXCHANGE_GAP_MIN
}
