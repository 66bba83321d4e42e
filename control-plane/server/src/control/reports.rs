//! What stores said: the observations that the plan takes, and the leaders that routing follows.

use super::kept::Kept;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, watch};
use undb_meta::State;
use undb_meta::plan::Observations;
use undb_proto::v1;

pub(super) type Leaders = Arc<BTreeMap<u64, v1::LeaderInfo>>;

/// Soft state of the owner. Begins anew with every lease.
pub(super) struct Reports {
    disconnected_ms: u64,
    // Leaf lock.
    observations: Mutex<Observations>,
    // Leaf lock.
    kept: Mutex<Kept>,
    leaders: watch::Sender<Leaders>,
    /// Something happened that the plan may depend on.
    pub stirred: Notify,
}

impl Reports {
    pub fn new(now_ms: u64, disconnected_ms: u64) -> Self {
        Self {
            disconnected_ms,
            observations: Mutex::new(Observations::new(now_ms)),
            kept: Mutex::default(),
            leaders: watch::Sender::default(),
            stirred: Notify::new(),
        }
    }

    /// Forgets everything: what was heard under an older lease is about another time. What was not heard goes on.
    pub fn begin(&self, state: &State, now_ms: u64) {
        *self.observations.lock() = Observations::following(state, now_ms);
        *self.kept.lock() = Kept::default();
        self.leaders.send_replace(Arc::default());
    }

    /// Plans or describes with a copy of what was heard: no heartbeat waits for it.
    pub fn read<T>(&self, read: impl FnOnce(&Observations) -> T) -> T {
        let copy = self.observations.lock().clone();
        read(&copy)
    }

    pub fn registered(&self, store_id: u64, now_ms: u64) {
        self.observations.lock().registered(store_id, now_ms, self.disconnected_ms);
        self.stirred.notify_one();
    }

    /// What control has done itself.
    pub fn note(&self, note: impl FnOnce(&mut Observations)) {
        note(&mut self.observations.lock());
    }

    pub fn founded(&self, shard_id: u64, now_ms: u64) {
        self.observations.lock().founded(shard_id, now_ms);
    }

    /// Stores that have been silent for so long that an empty one may take their place.
    pub fn disconnected<'a>(
        &self,
        stores: impl Iterator<Item = &'a v1::StoreRecord>,
        now_ms: u64,
    ) -> Vec<u64> {
        let observations = self.observations.lock();
        let silent =
            |s: &&v1::StoreRecord| observations.silent_ms(s.store_id, now_ms) >= self.disconnected_ms;
        stores.filter(silent).map(|s| s.store_id).collect()
    }

    /// The whole heartbeat that changes stand for; none: the one before it is not here.
    pub fn whole(&self, changes: v1::HeartbeatChangesRequest) -> Option<v1::HeartbeatRequest> {
        self.kept.lock().whole(changes)
    }

    /// A heartbeat, whole.
    pub fn heartbeat(&self, request: v1::HeartbeatRequest, now_ms: u64) {
        self.kept.lock().keep(&request);
        let leaders = leaders_of(&request.replicas);
        let mut observations = self.observations.lock();
        let seen = observations.note_report(request.store_id, now_ms, self.disconnected_ms, request.replicas);
        (seen.stopping, seen.clock_ms) = (request.stopping, request.clock_ms);
        seen.stats = request.stats.unwrap_or_default();
        drop(observations);
        self.note_leaders(leaders);
    }

    /// A store's answer to ListReplicas.
    pub fn listed(&self, store_id: u64, answer: v1::ListReplicasResponse, now_ms: u64) {
        let leaders = leaders_of(&answer.replicas);
        if answer.shard_id == 0 {
            self.observations.lock().note_report(store_id, now_ms, self.disconnected_ms, answer.replicas);
        } else {
            self.observations.lock().note_shard(store_id, answer.shard_id, now_ms, answer.replicas);
        }
        self.note_leaders(leaders);
        self.stirred.notify_one();
    }

    /// Follows the leaders of all shards.
    pub fn leaders(&self) -> watch::Receiver<Leaders> {
        self.leaders.subscribe()
    }

    /// A leader of a higher term replaces one; within a term only its epoch moves.
    fn note_leaders(&self, reported: Vec<v1::LeaderInfo>) {
        self.leaders.send_if_modified(|leaders| {
            let mut changed = false;
            for info in reported {
                let known = leaders.get(&info.shard_id);
                let newer = known.is_none_or(|k| rank(&info) > rank(k));
                if newer {
                    Arc::make_mut(leaders).insert(info.shard_id, info);
                    changed = true;
                }
            }
            changed
        });
    }
}

fn rank(info: &v1::LeaderInfo) -> (u64, u64, u64) {
    let epoch = info.epoch.unwrap_or_default();
    (info.term, epoch.version, epoch.conf)
}

/// Leaders by themselves and by their followers: a follower may know the new leader of a store that
/// cannot reach us.
fn leaders_of(replicas: &[v1::ReplicaReport]) -> Vec<v1::LeaderInfo> {
    let known = replicas.iter().filter(|r| r.leader_replica_id != 0 || r.is_leader);
    known
        .filter_map(|r| {
            let shard = r.shard.as_ref()?;
            let replica_id = if r.is_leader { r.replica_id } else { r.leader_replica_id };
            Some(v1::LeaderInfo { shard_id: shard.shard_id, replica_id, term: r.term, epoch: shard.epoch })
        })
        .collect()
}
