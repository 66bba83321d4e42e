//! The first replicas of a shard. One of them, its founder, begins the group when the others are there to vote for it:
//! one election that is won at once, by the store that was chosen to lead. If all began, who leads would be chance, and a
//! late one would depose the winner.
//!
//! The founder is the first listed whose store is not away. Where it does not come to lead, the others begin too.
//!
//! Only so many shards of a table are on their way to a leader at a time. A thousand elections at once outlast their
//! timeouts on a slow machine, and each that is repeated makes the others later still.

use super::{Action, Lost, Planner, View};
use crate::state::shard_of;
use undb_proto::v1;

/// Of one table, so that one which cannot be made holds up no other.
const FOUNDING_MAX: usize = 64;

impl View<'_> {
    /// For each new shard without a leader the store that is to lead it. They count as its leaders, or those of a table
    /// that is half made would be moved for balance, and back.
    pub(super) fn founders(&self) -> impl Iterator<Item = u64> + '_ {
        let new = self.state.stores().flat_map(|store| self.state.founded_by(store.store_id)).map(shard_of);
        new.filter(|shard| self.leader(shard.shard_id).is_none())
            .filter_map(|shard| Some(shard.replicas.first()?.store_id))
    }
}

impl Planner<'_> {
    /// Puts the store first that leads least.
    pub(super) fn founder_first(&mut self, mut stores: Vec<u64>) -> Vec<u64> {
        let rank = |id: u64| (!self.view.takes_leaders(id), self.led.get(&id).copied().unwrap_or(0));
        if let Some(at) = (0..stores.len()).min_by_key(|at| rank(stores[*at])) {
            stores.swap(0, at);
            *self.led.entry(stores[0]).or_default() += 1;
        }
        stores
    }

    /// The first replicas that are there or are waited for. The store of any other makes no replica, or none soon:
    /// the shard begins without it, and then it is replaced.
    pub(super) fn awaited<'s>(&self, shard: &'s v1::Shard) -> Vec<&'s v1::Replica> {
        let view = &self.view;
        let is_awaited = |r: &&v1::Replica| {
            let lost = view.lost(r.store_id);
            !matches!(lost, Some(Lost::Removed | Lost::Superseded | Lost::Down | Lost::Overdue))
                && (view.report(r.store_id, r.replica_id).is_some()
                    || view.silent_ms(r.store_id) < view.settings.disconnected_ms)
        };
        shard.replicas.iter().filter(is_awaited).collect()
    }

    /// False while enough shards before it are on their way. One that waits for stores takes nobody's turn.
    pub(super) fn has_turn(&mut self, shard: &v1::Shard) -> bool {
        let fresh = shard.replicas.iter().filter(|r| self.view.is_fresh(r.store_id)).count();
        if self.view.leader(shard.shard_id).is_some() || fresh <= shard.replicas.len() / 2 {
            return true;
        }
        let founding = self.founding.entry(shard.table_id).or_default();
        *founding += 1;
        *founding <= FOUNDING_MAX
    }

    /// Asks for the next step of a new shard.
    pub(super) fn found(&mut self, shard: &v1::Shard, awaited: &[&v1::Replica]) {
        let (view, id) = (&self.view, shard.shard_id);
        let report = |r: &v1::Replica| view.report(r.store_id, r.replica_id);
        let is_missing = |r: &v1::Replica| view.is_fresh(r.store_id) && report(r).is_none();
        let is_faulty = |r: &v1::Replica| report(r).is_some_and(|report| !report.fault.is_empty());
        let has_begun = |r: &v1::Replica| report(r).is_some_and(has_begun);
        let founded_ms = view.observations.founded.get(&id);
        let elects =
            founded_ms.is_some_and(|at| view.now.monotonic_ms.saturating_sub(*at) < view.settings.fresh_ms());
        let all_begin = view.leader(id).is_none() && !elects && awaited.iter().any(|r| has_begun(r));
        let is_unfounded = view.leader(id).is_none() && !awaited.iter().any(|r| has_begun(r));
        let founder = awaited.iter().find(|r| is_unfounded && !is_faulty(r));
        let voters_are_there = awaited.iter().all(|r| Some(r) == founder || !is_missing(r));
        let order = |r: &&v1::Replica| {
            let bootstrap = all_begin || Some(r) == founder;
            let is_due = match bootstrap {
                true => {
                    (all_begin || voters_are_there)
                        && view.is_fresh(r.store_id)
                        && !is_faulty(r)
                        // One that has only voted may have lost its founder before the first entry came.
                        && !report(r).is_some_and(knows_members)
                }
                false => is_missing(r),
            };
            let (store_id, replica_id) = (r.store_id, r.replica_id);
            is_due.then(|| Action::CreateReplica { store_id, shard: shard.clone(), replica_id, bootstrap })
        };
        for action in awaited.iter().filter_map(order).collect::<Vec<_>>() {
            self.push(action, format!("first replicas of shard {id}"));
        }
    }
}

/// It knows its members, or has voted.
fn has_begun(report: &v1::ReplicaReport) -> bool {
    report.term > 0 || knows_members(report)
}

fn knows_members(report: &v1::ReplicaReport) -> bool {
    report.shard.as_ref().is_some_and(|shard| !shard.replicas.is_empty())
}
