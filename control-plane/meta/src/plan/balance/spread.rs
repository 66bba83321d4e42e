//! No two replicas of a shard in one zone, and none in one roll group of a zone, wherever the stores allow it. Placement
//! does what it can at the time; what a lost zone, an older version or a person has left behind is mended here.
//!
//! It looks at the shards that are due, so after a new zone has come the agenda's sweep sets the pace: 64 shards a second.

use super::Round;
use super::pool::{Move, Pool};
use crate::plan::{Due, Planner, View};
use crate::state::shard_of;
use undb_proto::v1::{self, MoveCause};

/// Of each zone so many of the emptiest are looked at: among them is one of nearly every roll group.
const TARGETS_PER_ZONE: usize = 24;

/// How many of `others` are in the store's zone, and how many of those in its roll group. Less is better.
pub(in crate::plan) fn clashes(store: &v1::StoreRecord, others: &[&v1::StoreRecord]) -> (usize, usize) {
    let in_zone = others.iter().filter(|other| other.zone == store.zone);
    (
        in_zone.clone().count(),
        in_zone.filter(|other| other.roll_group == store.roll_group && store.roll_group > 0).count(),
    )
}

impl<'a> View<'a> {
    /// The stores of a shard's other replicas.
    pub(super) fn stores_beside(&self, record: &v1::ShardRecord, store_id: u64) -> Vec<&'a v1::StoreRecord> {
        let others = shard_of(record).replicas.iter().filter(|r| r.store_id != store_id);
        others.filter_map(|r| self.state.store(r.store_id)).collect()
    }
}

/// What can be done for a shard.
enum Remedy<'a> {
    Begin(Move<'a>),
    /// The stores that would do are busy.
    Wait(u64, MoveCause),
    None,
}

impl<'a> Planner<'a> {
    pub(super) fn spread(&mut self, round: &mut Round<'a>) {
        let view = &self.view;
        let first_zone = view.part().next().map(|store| &store.zone);
        let has_zones = view.part().any(|store| Some(&store.zone) != first_zone);
        let is_crowded = |record: &&v1::ShardRecord| {
            let stores = view.stores_beside(record, 0);
            let mut clashes = (1..stores.len()).map(|at| clashes(stores[at], &stores[..at]));
            clashes.any(|(in_zone, in_group)| in_group > 0 || has_zones && in_zone > 0)
        };
        let mut crowded: Vec<_> = self.due_shards().into_iter().filter(is_crowded).collect();
        crowded.retain(|record| !round.taken.contains(&shard_of(record).shard_id) && view.is_sound(record));
        if crowded.is_empty() {
            return;
        }
        let mut pools = round.take_pools(&self.view);
        for record in crowded {
            let first = shard_of(record).replicas.first().and_then(|r| self.view.state.store(r.store_id));
            if let Some(pool) = first.and_then(|store| pools.get_mut(&store.store_cluster[..])) {
                self.spread_one(round, pool, record);
            }
        }
        round.pools = Some(pools);
    }

    fn spread_one(&mut self, round: &mut Round<'a>, pool: &mut Pool<'a>, record: &'a v1::ShardRecord) {
        let id = shard_of(record).shard_id;
        let (store_id, cause) = match self.remedy(pool, record) {
            Remedy::None => return,
            Remedy::Begin(chosen) if pool.lease.is_none() && round.has_room() => {
                return self.begin(round, pool, chosen);
            }
            Remedy::Begin(chosen) => (pool.seats[chosen.from].id(), chosen.cause),
            Remedy::Wait(store_id, cause) => (store_id, cause),
        };
        let place = if cause == MoveCause::Zone { "zone" } else { "roll group" };
        let until = pool.lease.map_or("other moves have priority".into(), |lease| {
            format!("disruption lease {} is active", lease.lease_id)
        });
        self.wait(id, store_id, format!("store {store_id} shares its {place} with another replica; {until}"));
    }

    /// From the fullest store that clashes to the emptiest that clashes least.
    fn remedy(&self, pool: &Pool<'a>, record: &'a v1::ShardRecord) -> Remedy<'a> {
        let shard = shard_of(record);
        let mut sources: Vec<usize> =
            shard.replicas.iter().filter_map(|r| pool.place_of(r.store_id)).collect();
        sources.sort_by(|a, b| pool.fullness(&pool.seats[*b]).total_cmp(&pool.fullness(&pool.seats[*a])));
        let mut remedy = Remedy::None;
        for from in sources {
            let source = &pool.seats[from];
            let others = self.view.stores_beside(record, source.id());
            let now = clashes(source.store, &others);
            let targets = pool.zones.values().flat_map(|zone| zone.iter().take(TARGETS_PER_ZONE));
            let ranked =
                targets.filter(|_| now > (0, 0)).map(|to| (clashes(pool.seats[*to].store, &others), *to));
            let better: Vec<_> = ranked
                .filter(|(then, to)| *then < now && self.may_take(record, source, &pool.seats[*to]))
                .collect();
            let Some(then) = better.iter().map(|(then, _)| *then).min() else { continue };
            // Only what a person has just moved, or what a repair put where there was nothing better, rests here.
            let rest_ms = self.view.replica_rest_ms(record, source.id());
            if rest_ms > 0 {
                self.again(Due::Shard(shard.shard_id), rest_ms);
                continue;
            }
            let (cause, amounts) = match then.0 < now.0 {
                true => (MoveCause::Zone, (now.0 as f64 + 1.0, then.0 as f64)),
                false => (MoveCause::RollGroup, (now.1 as f64 + 1.0, then.1 as f64)),
            };
            let free =
                better.iter().filter(|(rank, to)| *rank == then && pool.seats[*to].coming < self.budget());
            let fullness = |to: &usize| pool.fullness(&pool.seats[*to]);
            match free.map(|(_, to)| *to).min_by(|a, b| fullness(a).total_cmp(&fullness(b))) {
                Some(to) if source.leaving < self.budget() => {
                    return Remedy::Begin(Move { record, from, to, cause, amounts });
                }
                _ => remedy = Remedy::Wait(source.id(), cause),
            }
        }
        remedy
    }
}
