//! Leaders that must go: away from stores that are being drained, that end, or that may be stopped. A leader that cannot reach
//! a member of its shard goes too, if another voter reaches all of them.
//!
//! To a voter that has caught up, on a store under no lease: the one that leads least.
//!
//! One that is just back will do, so a roll is not slowed by suspicion.

use super::{Action, LeaderView, Planner, View};
use crate::impairment::{Impairment, StoreConditions};
use crate::state::shard_of;
use std::collections::BTreeMap;
use undb_proto::v1::{self, DisruptionPhase as Phase, Role, StoreState};

/// Shards that each store leads, or is about to.
pub(super) fn led(view: &View<'_>) -> BTreeMap<u64, u64> {
    let mut led: BTreeMap<u64, u64> = view.part().map(|s| (s.store_id, view.led_count(s.store_id))).collect();
    for store_id in view.founders() {
        *led.entry(store_id).or_default() += 1;
    }
    led
}

impl View<'_> {
    /// Why leaders must leave a store at once, if so.
    pub fn leaders_leave(&self, store_id: u64) -> Option<String> {
        if let Some(lease) = self.lease(store_id)
            && matches!(lease.phase(), Phase::Draining | Phase::SafeToStop | Phase::Stopped)
        {
            return Some(format!(
                "store {store_id} may be stopped under disruption lease {} of {}",
                lease.lease_id, lease.holder
            ));
        }
        if self.state.store(store_id).map(|s| s.state()) == Some(StoreState::StoreDraining) {
            return Some(format!("store {store_id} is being drained"));
        }
        self.fresh(store_id).is_some_and(|s| s.stopping).then(|| format!("store {store_id} is shutting down"))
    }
}

impl Planner<'_> {
    pub(super) fn evacuate(&mut self) {
        for record in self.due_shards().into_iter().filter(|r| !r.bootstrapping) {
            let Some(leader) = self.view.leader(shard_of(record).shard_id) else { continue };
            if let Some(reason) = self.view.leaders_leave(leader.store_id) {
                self.hand_over(shard_of(record), &leader, &reason);
            } else if let Some(reason) = self.why_better_connected(shard_of(record), &leader) {
                self.hand_over(shard_of(record), &leader, &reason);
            }
        }
    }

    fn why_better_connected(&self, shard: &v1::Shard, leader: &LeaderView<'_>) -> Option<String> {
        let (view, from) = (&self.view, leader.store_id);
        let to = shard.replicas.iter().map(|r| r.store_id).find(|to| view.is_link_broken(from, *to))?;
        let is_better = |r: &v1::Replica| self.can_succeed(leader, r) && self.is_preferred(shard, r.store_id);
        shard.replicas.iter().any(is_better).then(|| Impairment::LinkBroken { from, to }.to_string())
    }

    fn can_succeed(&self, leader: &LeaderView<'_>, replica: &v1::Replica) -> bool {
        replica.role() == Role::Voter
            && replica.replica_id != leader.report.replica_id
            && self.view.may_lead(replica.store_id)
            && self.caught_up(leader, replica.replica_id)
    }

    fn is_preferred(&self, shard: &v1::Shard, store_id: u64) -> bool {
        self.view.takes_leaders(store_id) && self.view.reaches_members(store_id, shard)
    }

    /// Moves the leader to a voter that has caught up.
    pub(super) fn hand_over(&mut self, shard: &v1::Shard, leader: &LeaderView<'_>, reason: &str) {
        let fit = |r: &&v1::Replica| self.can_succeed(leader, r);
        let rank = |r: &&v1::Replica| {
            let led = self.led.get(&r.store_id).copied().unwrap_or(0);
            (!self.is_preferred(shard, r.store_id), !self.view.takes_leaders(r.store_id), led, r.store_id)
        };
        let Some(to) = shard.replicas.iter().filter(fit).min_by_key(rank).copied() else {
            let text = "the leader cannot be transferred: no other voter has caught up on a store that \
                        accepts leaders";
            self.wait(shard.shard_id, leader.store_id, format!("{text}; {reason}"));
            return;
        };
        // Counted at once: one plan moves all leaders of a store, and they must not all go to the same one.
        // Two rules may ask for the same leader, so a store may give more than it has.
        self.led.entry(leader.store_id).and_modify(|led| *led = led.saturating_sub(1));
        *self.led.entry(to.store_id).or_default() += 1;
        let action = Action::TransferLeader {
            store_id: leader.store_id,
            shard_id: shard.shard_id,
            to_replica_id: to.replica_id,
        };
        self.push(action, reason);
    }
}
