//! Moves for balance begin here or not at all. Workers of control decide side by side, each from a copy that is a moment
//! old: only here are a store's budget and a lease that has just been granted certain.

use super::Done;
use crate::{Feature, Reject, State};
use undb_proto::v1;

impl State {
    pub(super) fn balance(&mut self, op: v1::Balance) -> Done {
        self.require(Feature::Motion, "a rebalancing move")?;
        let v1::Balance { shard_id, from_store_id, to_store_id, why, .. } = op;
        if why.is_none() {
            return Err(Reject::invalid("a rebalancing move must have a reason"));
        }
        let is_as_seen = self
            .shard(shard_id)
            .is_some_and(|record| record.revision == op.shard_revision && !super::is_reshaping(record));
        if !is_as_seen || self.replica_move(shard_id).is_some() {
            return Err(Reject::conflict(format!("shard {shard_id} has changed, or is moving")));
        }
        let class = self.store(from_store_id).map_or("", |store| &store.store_cluster);
        if let Some(lease) = self.live_lease_in(class, self.now_ms) {
            return Err(Reject::conflict(format!(
                "rebalancing is paused during disruption lease {}",
                lease.lease_id
            )));
        }
        let leaving = self.replica_moves().filter(|m| m.from_store_id == from_store_id).count();
        let coming = self.replica_moves().filter(|m| m.to_store_id == to_store_id).count();
        if leaving.max(coming) >= op.per_store_max as usize {
            let message = format!(
                "{leaving} replicas are leaving store {from_store_id}, and {coming} are moving to store \
                 {to_store_id}"
            );
            return Err(Reject::conflict(message));
        }
        let (mut result, mut change) =
            self.start_move(v1::StartMove { shard_id, from_store_id, to_store_id })?;
        for begun in change.replica_moves.iter_mut().chain(&mut result.replica_move) {
            begun.why = why;
            self.replica_moves.insert(shard_id, *begun);
        }
        Ok((result, change))
    }

    /// A lease for a store of this store cluster whose holder is still heard of. One that has expired stops no balance:
    /// nobody may ever come to release it.
    pub fn live_lease_in(&self, class: &str, now_ms: u64) -> Option<&v1::DisruptionLease> {
        let is_of_class = |id: &u64| self.store(*id).is_some_and(|store| store.store_cluster == class);
        self.disruption_leases()
            .find(|lease| lease.expires_at_ms > now_ms && lease.stores.iter().any(is_of_class))
    }
}
