//! Stores and their groups, as far as cluster control can tell them from real ones: who holds what, who leads, and what a
//! heartbeat says. Groups sleep, elections and copies take no time, and nobody reads or writes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use undb_meta::State;
use undb_meta::plan::Action;
use undb_proto::v1::{self, Role};
use undb_types::partition_of;

/// So much that no shard is small enough to be merged, or large enough to be split.
const SHARD_BYTES: u64 = 256 << 20;
const DISK_BYTES: u64 = 4 << 40;

pub struct World {
    pub stores: BTreeMap<u64, Store>,
    groups: HashMap<u64, Group>,
    /// What must never happen and did.
    pub violations: Vec<String>,
}

#[derive(Default)]
pub struct Store {
    pub is_down: bool,
    /// Replica ids, by shard.
    replicas: BTreeMap<u64, u64>,
    /// Shards, since the last heartbeats.
    pub changed: BTreeSet<u64>,
}

struct Group {
    shard: v1::Shard,
    leader: u64,
    term: u64,
}

/// What a store remembers of its heartbeats to one worker.
#[derive(Default)]
pub struct Link {
    partitions: u64,
    number: u64,
    is_kept: bool,
    /// The stores that it has said to answer.
    pairs: BTreeSet<u64>,
    stores_revision: u64,
}

pub enum Beat {
    Whole(v1::HeartbeatRequest),
    Changes(v1::HeartbeatChangesRequest),
}

impl World {
    /// Everything is as metadata says, and the first replica of each shard leads.
    pub fn of(state: &State) -> Self {
        let stores = state.stores().map(|store| (store.store_id, Store::default())).collect();
        let mut world = Self { stores, groups: HashMap::new(), violations: Vec::new() };
        for shard in state.shards().filter_map(|record| record.shard.clone()) {
            for replica in &shard.replicas {
                world.store(replica.store_id).replicas.insert(shard.shard_id, replica.replica_id);
            }
            let leader = shard.replicas.first().map_or(0, |replica| replica.replica_id);
            world.groups.insert(shard.shard_id, Group { shard, leader, term: 1 });
        }
        world
    }

    /// For good. Gives the shards that had a replica there.
    pub fn lose(&mut self, store_ids: &[u64]) -> BTreeSet<u64> {
        store_ids.iter().for_each(|id| self.store(*id).is_down = true);
        let shard_ids: BTreeSet<u64> =
            store_ids.iter().flat_map(|id| self.stores[id].replicas.keys()).copied().collect();
        for id in &shard_ids {
            let live = self.live_voters(&self.groups[id].shard.replicas);
            let has_majority = self.has_majority(*id);
            if let Some(group) =
                self.groups.get_mut(id).filter(|g| !has_majority || !live.contains(&g.leader))
            {
                (group.leader, group.term) =
                    (live.first().copied().filter(|_| has_majority).unwrap_or(0), group.term + 1);
            }
            self.wake(*id);
        }
        shard_ids
    }

    pub fn has_majority(&self, shard_id: u64) -> bool {
        self.is_majority(&self.groups[&shard_id].shard.replicas)
    }

    /// It has so many voters and no other members, all on stores that live, and metadata knows.
    pub fn is_whole(&self, state: &State, shard_id: u64, copies: usize) -> bool {
        let shard = &self.groups[&shard_id].shard;
        let recorded = state.shard(shard_id).and_then(|record| record.shard.as_ref());
        shard.replicas.len() == copies
            && self.live_voters(&shard.replicas).len() == copies
            && recorded == Some(shard)
    }

    /// Does what a store is told. Gives the stores that are then asked about the shard, and the shard; none: it is no call.
    pub fn obey(&mut self, action: &Action) -> Option<(Vec<u64>, u64)> {
        let (store_id, shard_id) = match action {
            Action::CreateReplica { store_id, shard, .. } => (*store_id, shard.shard_id),
            Action::ChangeMembers { store_id, shard_id, .. }
            | Action::TransferLeader { store_id, shard_id, .. }
            | Action::DestroyReplica { store_id, shard_id, .. } => (*store_id, *shard_id),
            _ => return None,
        };
        if self.stores[&store_id].is_down {
            return Some((Vec::new(), shard_id));
        }
        let leads = self.stores[&store_id].replicas.get(&shard_id) == Some(&self.groups[&shard_id].leader);
        let mut asked = vec![store_id];
        match action {
            Action::CreateReplica { replica_id, .. } => {
                self.store(store_id).replicas.entry(shard_id).or_insert(*replica_id);
            }
            Action::DestroyReplica { replica_id, .. } => self.destroy(store_id, shard_id, *replica_id),
            Action::ChangeMembers { expected, replicas, .. } if leads => {
                self.change(shard_id, (*expected).into(), replicas)
            }
            Action::TransferLeader { to_replica_id, .. } if leads => {
                asked.extend(self.transfer(shard_id, *to_replica_id))
            }
            _ => {}
        }
        self.store(store_id).changed.insert(shard_id);
        Some((asked, shard_id))
    }

    fn destroy(&mut self, store_id: u64, shard_id: u64, replica_id: u64) {
        if self.groups[&shard_id].shard.replicas.iter().any(|member| member.replica_id == replica_id) {
            self.violations
                .push(format!("replica {replica_id} of shard {shard_id} was a member, and destroyed"));
        }
        if self.stores[&store_id].replicas.get(&shard_id) == Some(&replica_id) {
            self.store(store_id).replicas.remove(&shard_id);
        }
    }

    fn change(&mut self, shard_id: u64, expected: v1::Epoch, replicas: &[v1::Replica]) {
        if !self.is_majority(replicas) {
            return self.violations.push(format!("shard {shard_id} was asked to lose its majority"));
        }
        self.wake(shard_id);
        if let Some(group) =
            self.groups.get_mut(&shard_id).filter(|group| group.shard.epoch == Some(expected))
        {
            group.shard.epoch = Some(v1::Epoch { conf: expected.conf + 1, ..expected });
            group.shard.replicas = replicas.to_vec();
        }
        self.wake(shard_id);
    }

    fn transfer(&mut self, shard_id: u64, to_replica_id: u64) -> Option<u64> {
        let group = self.groups.get_mut(&shard_id)?;
        let to = group
            .shard
            .replicas
            .iter()
            .find(|r| r.replica_id == to_replica_id && !self.stores[&r.store_id].is_down);
        let store_id = to?.store_id;
        (group.leader, group.term) = (to_replica_id, group.term + 1);
        self.wake(shard_id);
        Some(store_id)
    }

    pub fn report(&self, store_id: u64, shard_id: u64) -> Option<v1::ReplicaReport> {
        let (replica_id, group) = (*self.stores[&store_id].replicas.get(&shard_id)?, &self.groups[&shard_id]);
        let is_leader = group.leader == replica_id;
        let peer = |r: &v1::Replica| match self.stores[&r.store_id].is_down {
            true => {
                v1::PeerProgress { replica_id: r.replica_id, last_ack_ms_ago: u64::MAX, ..Default::default() }
            }
            false => v1::PeerProgress {
                replica_id: r.replica_id,
                asleep_on_store_id: r.store_id,
                ..Default::default()
            },
        };
        let peers = group.shard.replicas.iter().filter(|r| is_leader && r.replica_id != replica_id);
        Some(v1::ReplicaReport {
            shard: Some(group.shard.clone()),
            replica_id,
            term: group.term,
            leader_replica_id: group.leader,
            is_leader,
            peers: peers.map(peer).collect(),
            live_bytes: SHARD_BYTES,
            ..Default::default()
        })
    }

    /// What a store answers when it is asked for these shards; none: for all.
    pub fn listed(&self, store_id: u64, only: Option<&BTreeSet<u64>>) -> v1::ListReplicasResponse {
        let ids =
            self.stores[&store_id].replicas.keys().filter(|id| only.is_none_or(|only| only.contains(id)));
        let replicas = ids.filter_map(|id| self.report(store_id, *id)).collect();
        v1::ListReplicasResponse { replicas, store: Some(Default::default()), ..Default::default() }
    }

    /// The next heartbeat to the worker of some partitions.
    pub fn beat(&self, store_id: u64, link: &mut Link, partitions: u64) -> Beat {
        let store = &self.stores[&store_id];
        let is_whole = !std::mem::take(&mut link.is_kept) || link.partitions != partitions;
        let is_theirs = |id: &&u64| partition_of(self.groups[id].shard.table_id) & partitions != 0;
        let reports = |ids: &mut dyn Iterator<Item = &u64>| -> Vec<v1::ReplicaReport> {
            ids.filter(is_theirs).filter_map(|id| self.report(store_id, *id)).collect()
        };
        let live_bytes = SHARD_BYTES * store.replicas.len() as u64;
        let stats = v1::StoreStats {
            live_bytes,
            capacity_bytes: DISK_BYTES,
            free_bytes: DISK_BYTES - live_bytes,
            ..Default::default()
        };
        (link.partitions, link.number) = (partitions, link.number + 1);
        let beat = v1::HeartbeatRequest {
            store_id,
            number: link.number,
            stats: Some(stats),
            stores_revision: link.stores_revision,
            partitions_left_out: !partitions,
            replicas: if is_whole {
                reports(&mut store.replicas.keys())
            } else {
                reports(&mut store.changed.iter())
            },
            ..Default::default()
        };
        let peers = beat.replicas.iter().flat_map(|report| &report.peers).map(|peer| peer.asleep_on_store_id);
        if is_whole {
            // They go with the first changes.
            link.pairs = peers.collect();
            return Beat::Whole(beat);
        }
        let pair_ms_ago =
            std::mem::take(&mut link.pairs).into_iter().chain(peers).map(|id| (id, 0)).collect();
        Beat::Changes(v1::HeartbeatChangesRequest {
            heartbeat: Some(beat),
            since_number: link.number - 1,
            gone_shard_ids: store
                .changed
                .iter()
                .filter(|id| !store.replicas.contains_key(id))
                .copied()
                .collect(),
            pair_ms_ago,
            pairs_as_before: true,
        })
    }

    pub fn store(&mut self, store_id: u64) -> &mut Store {
        self.stores.entry(store_id).or_default()
    }

    fn wake(&mut self, shard_id: u64) {
        for replica in &self.groups[&shard_id].shard.replicas {
            self.stores.entry(replica.store_id).or_default().changed.insert(shard_id);
        }
    }

    fn live_voters(&self, replicas: &[v1::Replica]) -> Vec<u64> {
        let lives = |r: &&v1::Replica| r.role() == Role::Voter && !self.stores[&r.store_id].is_down;
        replicas.iter().filter(lives).map(|r| r.replica_id).collect()
    }

    fn is_majority(&self, replicas: &[v1::Replica]) -> bool {
        self.live_voters(replicas).len() > replicas.iter().filter(|r| r.role() == Role::Voter).count() / 2
    }
}

impl Link {
    pub fn answered(&mut self, answer: &v1::HeartbeatResponse) {
        (self.is_kept, self.stores_revision) = (answer.kept_number == self.number, answer.stores_revision);
    }
}
