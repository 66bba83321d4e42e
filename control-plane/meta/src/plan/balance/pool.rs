//! The stores of one StoreCluster that take part in balance, what each has, and what a move between two is worth.
//!
//! Unevenness is one number: the sum over the stores of (bytes / mean)² + (replicas / mean)² / 4. Only moves that lower it
//! are made, so bytes and numbers never pull against each other: an empty shard goes by numbers alone, a large one by
//! bytes. Bytes count by the share of the disk that they take. `table_replicas` adds a term for each table.

use super::memory::Bounds;
use super::{BEGUN_MAX, Round};
use crate::plan::{Action, Planner, View, move_reason};
use crate::room::is_nearly_full;
use crate::state::shard_of;
use std::collections::BTreeMap;
use undb_proto::v1::{self, MoveCause, Role};

/// Of the mean: by so much more than what moves two stores must differ.
pub(super) const BYTES_MARGIN: f64 = 0.03;
const REPLICAS_MARGIN: f64 = 0.05;
const REPLICAS_WEIGHT: f64 = 0.25;
/// Stores that hold less are as good as empty, and only their numbers count.
const BYTES_MEAN_MIN: f64 = (1 << 20) as f64;

/// By StoreCluster.
pub(super) type Pools<'a> = BTreeMap<&'a str, Pool<'a>>;

#[derive(Debug, Default)]
pub(super) struct Pool<'a> {
    /// By id.
    pub seats: Vec<Seat<'a>>,
    pub bytes_mean: f64,
    pub replicas_mean: f64,
    /// Places in `seats` by zone, the emptiest first.
    pub zones: BTreeMap<&'a str, Vec<usize>>,
    /// While it is live nothing begins.
    pub lease: Option<&'a v1::DisruptionLease>,
}

/// A store, with the moves that are under way and those of this plan.
#[derive(Clone, Debug)]
pub(super) struct Seat<'a> {
    pub store: &'a v1::StoreRecord,
    pub bytes: Bounds,
    pub replicas: f64,
    /// What a byte counts here: above 1 on a disk that is smaller than most.
    pub scale: f64,
    pub is_nearly_full: bool,
    pub coming: u32,
    pub leaving: u32,
}

/// By how much something lowers the unevenness, in its two parts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gain {
    pub bytes: f64,
    pub replicas: f64,
}

impl Gain {
    pub fn sum(self) -> f64 {
        self.bytes + self.replicas
    }
}

impl Seat<'_> {
    pub fn id(&self) -> u64 {
        self.store.store_id
    }
}

impl<'a> Pool<'a> {
    pub fn place_of(&self, store_id: u64) -> Option<usize> {
        self.seats.binary_search_by_key(&store_id, Seat::id).ok()
    }

    /// In means.
    pub fn bytes_gap(&self, from: &Seat<'_>, to: &Seat<'_>) -> f64 {
        (from.bytes.least * from.scale - to.bytes.most * to.scale) / self.bytes_mean.max(BYTES_MEAN_MIN)
    }

    /// Of moving a replica of so many bytes. For an exchange they are the difference, and only that part counts.
    pub fn gain(&self, from: &Seat<'_>, to: &Seat<'_>, bytes: f64) -> Gain {
        let size = bytes * (from.scale + to.scale) / 2.0 / self.bytes_mean.max(BYTES_MEAN_MIN);
        let one = 1.0 / self.replicas_mean.max(1.0);
        Gain {
            bytes: size * (self.bytes_gap(from, to) - size - BYTES_MARGIN),
            replicas: REPLICAS_WEIGHT * one * ((from.replicas - to.replicas - 1.0) * one - REPLICAS_MARGIN),
        }
    }

    /// Returns a gain that slightly outweighs the harm of moving a replica of this size between two equal stores.
    pub fn weight_to_move(&self, bytes: f64) -> f64 {
        let (size, one) = (bytes / self.bytes_mean.max(BYTES_MEAN_MIN), 1.0 / self.replicas_mean.max(1.0));
        1.25 * (size * (size + BYTES_MARGIN) + REPLICAS_WEIGHT * one * (one + REPLICAS_MARGIN))
    }

    /// False when no shard of any size is worth moving.
    pub fn may_gain(&self, from: &Seat<'_>, to: &Seat<'_>) -> bool {
        let best_size = (self.bytes_gap(from, to) - BYTES_MARGIN).max(0.0) / 2.0;
        best_size * best_size + self.gain(from, to, 0.0).replicas > 0.0
    }

    /// How much one more replica of the mean size adds to the unevenness.
    pub fn fullness(&self, seat: &Seat<'_>) -> f64 {
        seat.bytes.most * seat.scale / self.bytes_mean.max(BYTES_MEAN_MIN)
            + REPLICAS_WEIGHT * seat.replicas / self.replicas_mean.max(1.0)
    }

    /// Means and orders, once all seats are there.
    fn complete(&mut self, view: &View<'a>) {
        let stats = |seat: &Seat<'_>| view.fresh(seat.id()).map(|seen| seen.stats).unwrap_or_default();
        let count = self.seats.len() as f64;
        let capacity_mean =
            self.seats.iter().map(|seat| stats(seat).capacity_bytes as f64).sum::<f64>() / count;
        if self.seats.iter().all(|seat| stats(seat).capacity_bytes > 0) {
            self.seats
                .iter_mut()
                .for_each(|seat| seat.scale = capacity_mean / stats(seat).capacity_bytes as f64);
        }
        self.bytes_mean = self.seats.iter().map(|seat| stats(seat).live_bytes as f64).sum::<f64>() / count;
        self.replicas_mean = self.seats.iter().map(|seat| seat.replicas).sum::<f64>() / count;
        let mut order: Vec<usize> = (0..self.seats.len()).collect();
        order.sort_by(|a, b| self.fullness(&self.seats[*a]).total_cmp(&self.fullness(&self.seats[*b])));
        for at in order {
            self.zones.entry(&self.seats[at].store.zone).or_default().push(at);
        }
    }
}

impl<'a> View<'a> {
    /// A pass over the stores, the moves and the learners.
    pub(super) fn pools(&self) -> Pools<'a> {
        let mut seats: BTreeMap<u64, Seat<'a>> =
            self.part().filter_map(|store| Some((store.store_id, self.seat(store)?))).collect();
        self.count_what_moves(&mut seats);
        let mut pools = Pools::new();
        for seat in seats.into_values() {
            pools.entry(&seat.store.store_cluster).or_default().seats.push(seat);
        }
        for (class, pool) in &mut pools {
            pool.lease = self.state.live_lease_in(class, self.now.wall_ms);
            pool.complete(self);
        }
        pools
    }

    fn seat(&self, store: &'a v1::StoreRecord) -> Option<Seat<'a>> {
        let id = store.store_id;
        let stats = self.fresh(id).filter(|seen| seen.reported && self.takes_more(id))?.stats;
        let bytes = stats.live_bytes as f64;
        Some(Seat {
            store,
            bytes: Bounds { least: bytes, most: bytes },
            replicas: self.state.replica_count(id) as f64,
            scale: 1.0,
            is_nearly_full: is_nearly_full(stats.capacity_bytes, stats.free_bytes),
            coming: 0,
            leaving: 0,
        })
    }

    /// How much of a copy is there already nobody knows for sure: the bounds have it both ways.
    fn count_what_moves(&self, seats: &mut BTreeMap<u64, Seat<'a>>) {
        for found in self.state.replica_moves() {
            let bytes = found.why.map_or(0, |why| why.bytes).max(self.live_bytes(found.shard_id)) as f64;
            let members =
                self.state.shard(found.shard_id).map_or(&[][..], |record| &shard_of(record).replicas);
            let is_listed = |store_id: u64| members.iter().any(|r| r.store_id == store_id);
            if let Some(from) = seats.get_mut(&found.from_store_id) {
                (from.leaving, from.bytes.least) = (from.leaving + 1, from.bytes.least - bytes);
                from.replicas -= f64::from(is_listed(found.from_store_id));
            }
            if let Some(to) = seats.get_mut(&found.to_store_id) {
                (to.coming, to.bytes.most) = (to.coming + 1, to.bytes.most + bytes);
                to.replicas += f64::from(!is_listed(found.to_store_id));
            }
        }
        for shard in self.state.shards_with_learner().map(shard_of) {
            let moves_to = self.state.replica_move(shard.shard_id).map(|found| found.to_store_id);
            for learner in
                shard.replicas.iter().filter(|r| r.role() == Role::Learner && Some(r.store_id) != moves_to)
            {
                if let Some(to) = seats.get_mut(&learner.store_id) {
                    (to.coming, to.bytes.most) =
                        (to.coming + 1, to.bytes.most + self.live_bytes(shard.shard_id) as f64);
                }
            }
        }
    }
}

/// A move within a pool.
#[derive(Clone, Copy, Debug)]
pub(super) struct Move<'a> {
    pub record: &'a v1::ShardRecord,
    /// Places in its seats.
    pub from: usize,
    pub to: usize,
    pub cause: MoveCause,
    /// What the two have of that.
    pub amounts: (f64, f64),
}

impl<'a> Round<'a> {
    /// Whoever takes them puts them back.
    pub(super) fn take_pools(&mut self, view: &View<'a>) -> Pools<'a> {
        self.pools.take().unwrap_or_else(|| view.pools())
    }

    pub(super) fn has_room(&self) -> bool {
        self.begun < BEGUN_MAX
    }
}

impl<'a> Planner<'a> {
    /// Less than for repairs, so that those always find a place.
    pub(super) fn budget(&self) -> u32 {
        self.view.settings.balance_moves_per_store_max.min(self.view.settings.moves_per_store_max)
    }

    /// True when a shard may lie on that store, and fits there.
    pub(super) fn may_take(&self, record: &v1::ShardRecord, from: &Seat<'_>, to: &Seat<'_>) -> bool {
        let shard = shard_of(record);
        let coming_bytes = (to.bytes.most - to.bytes.least) as u64;
        (from.is_nearly_full || !to.is_nearly_full)
            && shard.replicas.iter().all(|r| r.store_id != to.id())
            // A copy that was removed there and is still on its disk.
            && self.view.reports_of(shard.shard_id).all(|(store_id, _)| store_id != to.id())
            && self.view.fits(to.id(), coming_bytes.saturating_add(self.view.live_bytes(shard.shard_id)))
    }

    /// True when the replica on a store may be moved now.
    pub(super) fn may_leave(&self, round: &Round<'_>, record: &v1::ShardRecord, store_id: u64) -> bool {
        if round.taken.contains(&shard_of(record).shard_id) || !self.view.is_sound(record) {
            return false;
        }
        let rests = self.view.replica_rest_ms(record, store_id) > 0;
        if rests {
            self.again_soon();
        }
        !rests
    }

    pub(super) fn begin(&mut self, round: &mut Round<'a>, pool: &mut Pool<'a>, chosen: Move<'a>) {
        let shard_id = shard_of(chosen.record).shard_id;
        let bytes = self.view.live_bytes(shard_id);
        let from = &mut pool.seats[chosen.from];
        from.bytes.add(-(bytes as f64));
        (from.replicas, from.leaving) = (from.replicas - 1.0, from.leaving + 1);
        let from_store_id = from.id();
        let to = &mut pool.seats[chosen.to];
        (to.bytes.most, to.replicas, to.coming) =
            (to.bytes.most + bytes as f64, to.replicas + 1.0, to.coming + 1);
        let (to_store_id, (from_amount, to_amount)) = (to.id(), chosen.amounts);
        let why = v1::MoveWhy {
            cause: chosen.cause as i32,
            from_amount: from_amount as u64,
            to_amount: to_amount as u64,
            bytes,
        };
        let op = v1::Balance {
            shard_id,
            from_store_id,
            to_store_id,
            shard_revision: chosen.record.revision,
            per_store_max: self.budget(),
            why: Some(why),
        };
        round.table(&self.view, pool, shard_of(chosen.record).table_id).note_move(from_store_id, to_store_id);
        round.taken.insert(shard_id);
        round.begun += 1;
        self.push(
            Action::Balance(op),
            format!("shard {shard_id}: {}", move_reason(&why, from_store_id, to_store_id)),
        );
    }
}
