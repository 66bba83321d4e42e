//! What a heartbeat says of replicas: of all, or, where control keeps the heartbeat before, of those that have changed.
//!
//! IMPORTANT: what is taken from the list of changes is said once. So any heartbeat that control has not confirmed to
//! keep is followed by a whole one.

use crate::changed::Changed;
use crate::store::Store;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// Of one run of a store.
pub struct Reporter {
    changed: Changed,
    /// Of the last heartbeat. It begins by chance, so that control does not take one of an earlier run for it.
    number: u64,
    is_kept: bool,
    /// Live bytes and load by shard, as last said, and their sums.
    said: BTreeMap<u64, (u64, u64)>,
    live_bytes_sum: u64,
    load_sum: u64,
}

/// One heartbeat's part.
pub struct Reported {
    pub number: u64,
    pub replicas: Vec<v1::ReplicaReport>,
    /// Of all replicas.
    pub live_bytes: u64,
    pub load_per_s: u64,
    /// The call that they go in, still without its heartbeat; none: these are all.
    pub changes: Option<v1::HeartbeatChangesRequest>,
}

impl Reporter {
    pub fn new(store: &Store) -> Self {
        let (changed, number) = (store.changed(), rand::random::<u64>() >> 1);
        Self { changed, number, is_kept: false, said: BTreeMap::new(), live_bytes_sum: 0, load_sum: 0 }
    }

    /// What the next heartbeat says.
    pub fn next(&mut self, store: &Store) -> Reported {
        // IMPORTANT: the ages first. A group that they do not vouch for any more is in the list by then.
        let pairs = store.host.pairs();
        let mut shards: BTreeSet<u64> = self.changed.take();
        let is_kept = std::mem::take(&mut self.is_kept);
        if !is_kept {
            shards.extend(store.shards.replicas.read().keys());
        }
        let (mut replicas, mut gone_shard_ids) = (Vec::new(), Vec::new());
        for shard in shards {
            let (live_bytes, load) = self.said.remove(&shard).unwrap_or_default();
            self.live_bytes_sum -= live_bytes;
            self.load_sum -= load;
            let Some(report) = store.replica(shard).map(|replica| replica.report()) else {
                gone_shard_ids.push(shard);
                continue;
            };
            let load = report.load.as_ref().map_or(0, |load| load.reads_per_s + load.writes_per_s);
            self.said.insert(shard, (report.live_bytes, load));
            self.load_sum += load;
            self.live_bytes_sum += report.live_bytes;
            replicas.push(report);
        }
        let changes = is_kept.then(|| v1::HeartbeatChangesRequest {
            heartbeat: None,
            since_number: self.number,
            gone_shard_ids,
            pair_ms_ago: pairs.into_iter().map(|(store, age)| (store, age.as_millis() as u64)).collect(),
        });
        self.number += 1;
        Reported {
            number: self.number,
            replicas,
            live_bytes: self.live_bytes_sum,
            load_per_s: self.load_sum,
            changes,
        }
    }

    /// Control has answered the last one.
    pub fn answered(&mut self, answer: &v1::HeartbeatResponse) {
        self.is_kept = answer.error.is_none() && answer.kept_number == self.number;
    }
}
