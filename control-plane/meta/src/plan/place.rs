//! Which stores: distinct ones, of distinct zones and roll groups where there are enough, the emptiest first. One whose disk
//! is nearly full, or that is just back, is the last choice.
//!
//! A copy goes only where it fits beside those that are on their way, and leaves free what `room` keeps. The
//! last choice is still one: a table that waits for a better store serves nobody.

use super::balance::clashes;
use super::traffic::{Flow, Traffic};
use super::{Planner, View};
use crate::DEFAULT_NAME;
use crate::destruction::is_superseded;
use crate::migration::has_engine;
use crate::room::{is_nearly_full, kept_bytes};
use crate::state::shard_of;
use bytes::Bytes;
use std::collections::BTreeMap;
use undb_proto::v1::{self, Role, StoreState};

const NO_ROOM: &str = "has too little free disk space";
const REFUSES_COPIES: &str = "has rejected new replicas; see the log of cluster control";
const WEIGHS_BYTES_MIN: u64 = 1 << 20;

/// What stores give and get, with what this plan adds.
pub(super) struct Load {
    flows: BTreeMap<u64, Flow>,
    /// Replicas that metadata does not list yet.
    added: BTreeMap<u64, u64>,
}

impl Load {
    pub fn new(traffic: &Traffic) -> Self {
        Self { flows: traffic.by_store.clone(), added: BTreeMap::new() }
    }

    fn flow(&self, store_id: u64) -> Flow {
        self.flows.get(&store_id).copied().unwrap_or_default()
    }

    fn add(&mut self, store_id: u64, role: Role, bytes: u64) {
        *self.added.entry(store_id).or_default() += 1;
        if role == Role::Learner {
            self.flows.entry(store_id).or_default().add(Flow::learner(bytes));
        }
    }
}

/// Where a new replica may go.
pub(super) enum Choice {
    Stores(Vec<u64>),
    /// Stores are there, and all of them receive as much as they may.
    Busy,
    /// Only so many stores are there, and why the others are not.
    Short(usize, String),
}

/// A store as a place for new replicas, with those of this plan. Worked out once a plan: after a large loss hundreds of
/// shards each look at a thousand stores.
#[derive(Clone, Copy)]
pub(super) struct Offer<'a> {
    store: &'a v1::StoreRecord,
    refuses: Option<&'static str>,
    refuses_copies: bool,
    is_last_choice: bool,
    /// Replicas that it is receiving.
    learners: u32,
    /// Beside what is on its way there; none: not even for that.
    room_bytes: Option<u64>,
    bytes: u64,
    replicas: u64,
}

impl<'a> Planner<'a> {
    /// `count` stores for new replicas of a shard, or how many there are.
    pub(super) fn choose(&mut self, record: &v1::ShardRecord, count: usize, role: Role) -> Choice {
        let shard = shard_of(record);
        let is_urgent = role == Role::Learner
            && self.view.state.table(shard.table_id).is_some_and(|t| self.view.is_urgent(t, shard));
        self.choose_within(record, count, role, is_urgent)
    }

    /// Chooses one more store for a shard whose table moves, in addition to the stores that are `taken` already.
    pub(super) fn choose_for_migration(&mut self, record: &v1::ShardRecord, taken: &[u64]) -> Choice {
        let class = self.view.state.table(shard_of(record).table_id).map_or("", |t| &t.store_cluster[..]);
        // Zones are spread among the replicas that stay.
        let mut staying = record.clone();
        if let Some(shard) = staying.shard.as_mut() {
            shard.replicas.retain(|replica| self.is_in_class(class, replica.store_id));
            let learner = |id: &u64| v1::Replica { replica_id: 0, store_id: *id, role: Role::Learner as i32 };
            shard.replicas.extend(taken.iter().map(learner));
        }
        self.choose_within(&staying, 1, Role::Learner, false)
    }

    /// Returns true if a store of the table's StoreCluster lacks the space for a shard, but would take smaller ones.
    pub(super) fn would_take_parts(&mut self, record: &v1::ShardRecord) -> bool {
        let shard = shard_of(record);
        let class = self.view.state.table(shard.table_id).map_or("", |t| &t.store_cluster[..]);
        let part_bytes = self.view.settings.sizes.split_bytes_min..self.view.live_bytes(shard.shard_id);
        self.collect_offers(class);
        self.offers[class].iter().any(|offer| {
            // What a store is receiving counts twice against its space.
            offer.learners == 0
                && offer.refuses.is_none()
                && offer.room_bytes.is_some_and(|room| part_bytes.contains(&room))
                && shard.replicas.iter().all(|r| r.store_id != offer.store.store_id)
        })
    }

    /// Returns how many replicas a store may receive at once. Other copies leave one of several places to repairs.
    fn learners_max(&self, is_urgent: bool) -> u32 {
        self.view.settings.moves_per_store_max.saturating_sub(u32::from(!is_urgent)).max(1)
    }

    /// The same as `Home::has`, without a pass over all stores for each shard.
    pub(super) fn is_at_home(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        replica: &v1::Replica,
    ) -> bool {
        let class = self.view.state.table(table.table_id).map_or("", |t| &t.store_cluster[..]);
        self.is_in_class(class, replica.store_id) && has_engine(table, record, replica.store_id)
    }

    fn is_in_class(&mut self, class: &'a str, store_id: u64) -> bool {
        self.collect_offers(class);
        self.offers[class].binary_search_by_key(&store_id, |offer| offer.store.store_id).is_ok()
    }

    fn collect_offers(&mut self, class: &'a str) {
        if !self.offers.contains_key(class) {
            let offers = self.view.stores_of(class).map(|store| self.offer(store)).collect();
            self.offers.insert(class, offers);
        }
    }

    fn choose_within(
        &mut self,
        record: &v1::ShardRecord,
        count: usize,
        role: Role,
        is_urgent: bool,
    ) -> Choice {
        let learners_max = self.learners_max(is_urgent);
        let shard = shard_of(record);
        let class = self.view.state.table(shard.table_id).map_or("", |t| &t.store_cluster[..]);
        // The place of a move is kept for it.
        let promised = self.view.state.replica_move(shard.shard_id).map_or(0, |m| m.to_store_id);
        let bytes = self.view.live_bytes(shard.shard_id);
        self.collect_offers(class);
        let refuses = |offer: &Offer<'_>| {
            let is_crowded = role == Role::Learner && offer.room_bytes.is_none_or(|room| room < bytes);
            let is_promised = offer.store.store_id == promised;
            let is_shunned = role == Role::Learner && offer.refuses_copies;
            let for_copy = is_crowded.then_some(NO_ROOM).or(is_shunned.then_some(REFUSES_COPIES));
            offer.refuses.or(for_copy).or(is_promised.then_some("is reserved for a move"))
        };
        let is_unused =
            |offer: &&Offer<'_>| shard.replicas.iter().all(|r| r.store_id != offer.store.store_id);
        let offers = self.offers[class].iter().filter(is_unused);
        let mut candidates: Vec<&Offer<'a>> =
            offers.clone().filter(|offer| refuses(offer).is_none()).collect();
        if candidates.len() < count {
            let refusals = offers
                .filter_map(|offer| Some(format!("store {} {}", offer.store.store_id, refuses(offer)?)));
            return Choice::Short(candidates.len(), refusals.collect::<Vec<_>>().join(", "));
        }
        let stays = |r: &&v1::Replica| self.view.lost_replica(r).is_none();
        let mut beside: Vec<_> =
            shard.replicas.iter().filter(stays).filter_map(|r| self.view.state.store(r.store_id)).collect();
        if role == Role::Learner {
            // A copy that still serves waits for the right zone, or it would be moved twice.
            let best = candidates.iter().filter(|_| !is_urgent).map(|o| clashes(o.store, &beside)).min();
            candidates.retain(|o| {
                o.learners < learners_max && best.is_none_or(|best| clashes(o.store, &beside) == best)
            });
            if candidates.len() < count {
                return Choice::Busy;
            }
        }
        let mut chosen = Vec::new();
        for _ in 0..count {
            let best = candidates.iter().enumerate().min_by_key(|(_, offer)| {
                // What has nothing yet goes by numbers: else all shards of a new table would go to one store.
                let weight = if bytes >= WEIGHS_BYTES_MIN { offer.bytes } else { 0 };
                (
                    clashes(offer.store, &beside),
                    offer.is_last_choice,
                    weight,
                    offer.replicas,
                    offer.store.store_id,
                )
            });
            let Some((at, _)) = best else { break };
            let store = candidates.swap_remove(at).store;
            beside.push(store);
            chosen.push(store.store_id);
        }
        chosen.iter().for_each(|store_id| self.add_replica(*store_id, role, bytes));
        Choice::Stores(chosen)
    }

    fn offer(&self, store: &'a v1::StoreRecord) -> Offer<'a> {
        let id = store.store_id;
        let flow = self.load.flow(id);
        let coming = flow.coming_bytes.saturating_add(flow.promised_bytes);
        let stats = self.view.fresh(id).map(|seen| &seen.stats);
        Offer {
            store,
            refuses: self.view.refuses(id),
            refuses_copies: self.view.refuses_copies(id),
            is_last_choice: self.view.is_last_choice(id),
            learners: flow.learners,
            room_bytes: stats.and_then(|stats| room_bytes(stats)?.checked_sub(coming)),
            bytes: stats.map_or(0, |stats| stats.live_bytes).saturating_add(coming),
            replicas: self.replica_count(id) + u64::from(flow.promised),
        }
    }

    /// That metadata lists there, or is about to.
    pub(super) fn replica_count(&self, store_id: u64) -> u64 {
        self.view.state.replica_count(store_id) as u64 + self.load.added.get(&store_id).copied().unwrap_or(0)
    }

    fn add_replica(&mut self, store_id: u64, role: Role, bytes: u64) {
        self.load.add(store_id, role, bytes);
        let Some(offer) = self.view.state.store(store_id).map(|store| self.offer(store)) else { return };
        for offers in self.offers.values_mut() {
            if let Ok(at) = offers.binary_search_by_key(&store_id, |known| known.store.store_id) {
                offers[at] = offer;
            }
        }
    }

    /// The store that a person chose for a replica, or why it cannot go there now.
    pub(super) fn choose_for_move(&mut self, replica_move: &v1::ReplicaMove) -> Result<u64, String> {
        let to = replica_move.to_store_id;
        if let Some(lease) = self.view.lease(to) {
            return Err(format!(
                "store {to} is under disruption lease {} of {}",
                lease.lease_id, lease.holder
            ));
        }
        if let Some(why) = self.view.refuses(to) {
            return Err(format!("store {to} {why} and takes no new replicas now"));
        }
        if self.view.refuses_copies(to) {
            return Err(format!("store {to} {REFUSES_COPIES}"));
        }
        let limit = self.learners_max(false);
        if self.load.flow(to).learners >= limit {
            return Err(format!("store {to} is already receiving {limit} replicas, the maximum for moves"));
        }
        let bytes = self.view.live_bytes(replica_move.shard_id);
        if !self.has_room(to, bytes) {
            return Err(format!(
                "store {to} has no space for {bytes} bytes in addition to the replicas that it is already \
                 receiving"
            ));
        }
        self.add_replica(to, Role::Learner, bytes);
        Ok(to)
    }

    /// A full disk is a fault of every replica on it: one more shard may come only if it fits beside those
    /// that are on their way.
    fn has_room(&self, store_id: u64, bytes: u64) -> bool {
        self.view.fits(store_id, self.load.flow(store_id).coming_bytes.saturating_add(bytes))
    }

    /// One more leaves a store that serves, if it may.
    pub(super) fn gives_more(&self, store_id: u64) -> bool {
        self.load.flow(store_id).leaving < self.view.settings.moves_per_store_max.max(1)
    }

    pub(super) fn note_leaving(&mut self, store_id: u64) {
        self.load.flows.entry(store_id).or_default().add(Flow::leaving());
    }
}

impl<'a> View<'a> {
    /// The stores that tables of a store cluster are placed on.
    pub fn stores_of(&self, class: &str) -> impl Iterator<Item = &'a v1::StoreRecord> + use<'a> {
        let state = self.state;
        let part = |s: &&v1::StoreRecord| s.state() != StoreState::StoreRemoved && !is_superseded(s);
        let own = state.stores().filter(part).any(|s| s.store_cluster == class);
        let class = if own || !self.settings.share_default_stores { class } else { DEFAULT_NAME };
        let class = class.to_owned();
        state.stores().filter(move |s| part(s) && s.store_cluster == class)
    }

    /// What a copy of a shard takes at least, as its leader says. A shard of another worker counts as half of the smallest
    /// size limit, because a higher guess would hold up repairs on small disks. A store itself rejects a copy that does not fit.
    pub fn live_bytes(&self, shard_id: u64) -> u64 {
        let is_foreign =
            || self.state.shard(shard_id).is_some_and(|r| !self.observations.is_ours(shard_of(r).table_id));
        let unknown = || if is_foreign() { self.settings.sizes.split_bytes_min / 2 } else { 0 };
        self.leader(shard_id).map_or_else(unknown, |l| l.report.live_bytes)
    }

    /// True when a store has room for so much more.
    pub(super) fn fits(&self, store_id: u64, bytes: u64) -> bool {
        self.fresh(store_id).is_some_and(|seen| has_free(&seen.stats, bytes))
    }

    /// Why no new replica may go to a store, in a few words that stay the same while it is so.
    pub fn refuses(&self, store_id: u64) -> Option<&'static str> {
        match self.state.store(store_id).map(v1::StoreRecord::state) {
            None | Some(StoreState::StoreRemoved) => return Some("was removed"),
            Some(StoreState::StoreDraining) => return Some("is being drained"),
            Some(StoreState::StoreUp) => {}
            Some(_) => return Some("is cordoned"),
        }
        if self.lease(store_id).is_some() {
            return Some("is under a disruption lease");
        }
        match self.fresh(store_id) {
            None => Some("is unresponsive"),
            Some(seen) if seen.stopping => Some("is stopping"),
            Some(seen) => (!has_free(&seen.stats, 0)).then_some(NO_ROOM),
        }
    }

    /// True when a new replica goes to a store only where no other one would take it.
    fn is_last_choice(&self, store_id: u64) -> bool {
        let nearly_full = |stats: &v1::StoreStats| is_nearly_full(stats.capacity_bytes, stats.free_bytes);
        !self.takes_more(store_id) || self.fresh(store_id).is_none_or(|seen| nearly_full(&seen.stats))
    }
}

/// True when `bytes` more fit beside what is kept free. A store that has not said what it has may have it.
fn has_free(stats: &v1::StoreStats, bytes: u64) -> bool {
    room_bytes(stats).is_some_and(|room| room >= bytes)
}

fn room_bytes(stats: &v1::StoreStats) -> Option<u64> {
    match stats.capacity_bytes {
        0 => Some(u64::MAX),
        // The trash gives way.
        capacity_bytes => {
            stats.free_bytes.saturating_add(stats.trash_bytes).checked_sub(kept_bytes(capacity_bytes))
        }
    }
}

/// The first shards of a table, cut at `split_points` (ascending, not empty): without replicas, which
/// the plan places once there are stores. `first_id` and the ids behind it are theirs.
pub fn first_shards(table_id: u64, first_id: u64, split_points: &[Bytes]) -> Vec<v1::ShardRecord> {
    let starts = std::iter::once(Bytes::new()).chain(split_points.iter().cloned());
    let ends = split_points.iter().cloned().chain(std::iter::once(Bytes::new()));
    let shards = starts.zip(ends).zip(first_id..).map(|((start, end), shard_id)| v1::Shard {
        shard_id,
        table_id,
        range: Some(v1::KeyRange { start, end }),
        epoch: Some(v1::Epoch { version: 1, conf: 1 }),
        replicas: Vec::new(),
        version_base: 0,
    });
    shards
        .map(|shard| v1::ShardRecord { shard: Some(shard), bootstrapping: true, ..Default::default() })
        .collect()
}
