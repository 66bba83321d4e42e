//! What a disruption of some stores concerns, and whether any of it has changed: the compare-and-set of the gate.
//!
//! A decision rests on the shards of these stores, on their tables, on the stores of their other replicas, and on the
//! leases over any of those. Each record carries the revision that wrote it, so nothing has to be listed:
//! - a replica that comes, a split or a merge that is planned, a child that is added: a newer shard on these stores;
//! - a shard that has left them, or a lease that has ended, only takes a reason to refuse away.

use crate::State;
use crate::apply::replicas;
use crate::state::shard_of;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// The shards with a replica on these stores, by id.
pub(crate) fn shards_on<'a>(state: &'a State, stores: &BTreeSet<u64>) -> BTreeMap<u64, &'a v1::ShardRecord> {
    let here = stores.iter().flat_map(|id| state.shards_on(*id));
    here.map(|record| (shard_of(record).shard_id, record)).collect()
}

/// The first thing that concerns these stores and was written after `revision`, in words.
pub(crate) fn changed_since(state: &State, stores: &BTreeSet<u64>, revision: u64) -> Option<String> {
    let mut peers = stores.clone();
    for (shard_id, record) in shards_on(state, stores) {
        if record.revision > revision {
            return Some(format!("shard {shard_id}"));
        }
        if let Some(table) = state.table(shard_of(record).table_id).filter(|t| t.revision > revision) {
            return Some(format!("table {}", table.name));
        }
        peers.extend(replicas(record).iter().map(|r| r.store_id));
    }
    if let Some(store) = peers.iter().filter_map(|id| state.store(*id)).find(|s| s.revision > revision) {
        return Some(format!("store {}", store.store_id));
    }
    // Stores under another lease count as down in every phase: only its grant matters. The own one has phases.
    let is_newer = |lease: &&v1::DisruptionLease| {
        let covers = |some: &BTreeSet<u64>| lease.stores.iter().any(|id| some.contains(id));
        lease.token > revision && covers(&peers) || lease.revision > revision && covers(stores)
    };
    state.disruption_leases().find(is_newer).map(|lease| format!("disruption lease {}", lease.lease_id))
}
