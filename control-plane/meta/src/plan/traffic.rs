//! Copies that are on their way, by store. Every plan needs them all, also those of other workers, and after a large loss there
//! are thousands: so they are kept from plan to plan, and counted anew only for shards that have changed.
//!
//! ## Invariant
//! `by_store` is the sum of `by_shard`.

use super::View;
use crate::apply::replicas;
use crate::state::shard_of;
use std::collections::BTreeMap;
use undb_proto::v1::Role;

/// A store says how large a shard is, and the sum of all must not overflow.
const SHARD_BYTES_MAX: u64 = 1 << 48;

/// Of one store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Flow {
    pub learners: u32,
    /// Of the shards that its learners receive. What of them is there already counts twice.
    pub coming_bytes: u64,
    /// Replicas that a learner is being made for, though they still serve.
    pub leaving: u32,
    /// Moves that lead here and have no learner yet. They weigh when another store is chosen, never against themselves.
    pub promised: u32,
    pub promised_bytes: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Traffic {
    /// What each shard with a learner or a move adds to which store.
    by_shard: BTreeMap<u64, Vec<(u64, Flow)>>,
    pub by_store: BTreeMap<u64, Flow>,
}

impl Traffic {
    pub fn count(view: &View<'_>) -> Self {
        let mut traffic = Self::default();
        let learning = view.state.shards_with_learner().map(|record| shard_of(record).shard_id);
        for shard_id in learning.chain(view.state.replica_moves().map(|moved| moved.shard_id)) {
            traffic.note(view, shard_id);
        }
        traffic
    }

    /// A shard's record, move or reports have changed, or the standing of one of its stores.
    pub fn note(&mut self, view: &View<'_>, shard_id: u64) {
        for (store_id, flow) in self.by_shard.remove(&shard_id).unwrap_or_default() {
            let sum = self.by_store.entry(store_id).or_default();
            sum.learners -= flow.learners;
            sum.coming_bytes -= flow.coming_bytes;
            sum.leaving -= flow.leaving;
            sum.promised -= flow.promised;
            sum.promised_bytes -= flow.promised_bytes;
            if *sum == Flow::default() {
                self.by_store.remove(&store_id);
            }
        }
        let flows = flows(view, shard_id);
        for (store_id, flow) in &flows {
            self.by_store.entry(*store_id).or_default().add(*flow);
        }
        if !flows.is_empty() {
            self.by_shard.insert(shard_id, flows);
        }
    }
}

impl Flow {
    pub fn leaving() -> Self {
        Self { leaving: 1, ..Self::default() }
    }

    pub fn learner(bytes: u64) -> Self {
        Self { learners: 1, coming_bytes: bytes.min(SHARD_BYTES_MAX), ..Self::default() }
    }

    fn promise(bytes: u64) -> Self {
        Self { promised: 1, promised_bytes: bytes.min(SHARD_BYTES_MAX), ..Self::default() }
    }

    pub fn add(&mut self, other: Self) {
        self.learners += other.learners;
        self.coming_bytes += other.coming_bytes;
        self.leaving += other.leaving;
        self.promised += other.promised;
        self.promised_bytes += other.promised_bytes;
    }
}

fn flows(view: &View<'_>, shard_id: u64) -> Vec<(u64, Flow)> {
    let replicas = view.state.shard(shard_id).map_or(&[][..], replicas);
    let learners = replicas.iter().filter(|r| r.role() == Role::Learner);
    let mut flows: Vec<_> =
        learners.map(|r| (r.store_id, Flow::learner(view.live_bytes(shard_id)))).collect();
    if !flows.is_empty() {
        // The most urgent loss is what the learner is for.
        let lost = replicas.iter().filter_map(|r| Some((view.lost_replica(r)?, r.store_id))).min();
        flows.extend(
            lost.filter(|(why, _)| why.is_planned()).map(|(_, store_id)| (store_id, Flow::leaving())),
        );
    }
    let target = view.state.replica_move(shard_id).map(|moved| moved.to_store_id);
    let target = target.filter(|to| replicas.iter().all(|replica| replica.store_id != *to));
    flows.extend(target.map(|to| (to, Flow::promise(view.live_bytes(shard_id)))));
    flows
}
