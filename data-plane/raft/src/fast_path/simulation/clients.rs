//! The requests of clients and operators. Each runs as a task of the store that serves it, and ends if that store crashes.

use super::cluster::{Cluster, Running, group_id, member};
use super::machine::State;
use crate::{Barrier, RaftError};
use bytes::Bytes;
use futures::FutureExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use undb_types::ShardId;

pub(super) const FAST_WRITES: &str = "writes acknowledged on the fast path";

const DEADLINE: Duration = Duration::from_secs(4);

pub(super) struct Clients {
    random: SmallRng,
    commands: u64,
    /// At most one call changes a group's members at a time, so that a late call cannot undo a later move.
    moves: BTreeMap<ShardId, JoinHandle<bool>>,
}

impl Clients {
    pub fn new(seed: u64) -> Self {
        Self { random: SmallRng::seed_from_u64(seed), commands: 0, moves: BTreeMap::new() }
    }

    /// Sends the requests of one step. `load` is the probability of a burst of writes to each group.
    pub fn step(&mut self, cluster: &mut Cluster, load: f64) {
        for shard in cluster.shards.keys().copied().collect::<Vec<_>>() {
            if self.random.random_bool(load) {
                let burst = if self.random.random_ratio(1, 25) { 24 } else { 1 };
                (0..burst).for_each(|_| self.write(cluster, shard));
            }
            if self.random.random_bool(load / 3.0) {
                self.read(cluster, shard);
            }
            if cluster.now.is_multiple_of(20) {
                self.continue_move(cluster, shard);
            }
        }
    }

    /// Chooses any replica, but mostly one that considers itself the leader.
    fn choose<'a>(&mut self, cluster: &'a Cluster, shard: ShardId, leader_bias: f64) -> Option<Running<'a>> {
        let wants_leader = self.random.random_bool(leader_bias);
        let replicas = cluster.running(shard).into_iter();
        replicas.filter(|replica| !wants_leader || replica.group.leads()).choose(&mut self.random)
    }

    fn write(&mut self, cluster: &Cluster, shard: ShardId) {
        let Some(replica) = self.choose(cluster, shard, 0.9) else { return };
        self.commands += 1;
        let (command, group) = (self.commands, replica.group.clone());
        let (history, coverage) = (cluster.shards[&shard].history.clone(), cluster.coverage.clone());
        // Detached: it has a deadline.
        replica.process.runtime.spawn(async move {
            let payload = Bytes::copy_from_slice(&command.to_le_bytes());
            let proposal = async {
                if command % 4 == 0 {
                    return group.propose(payload).await;
                }
                let (done, outcome) = tokio::sync::oneshot::channel();
                group.submit(payload, |outcome| drop(done.send(outcome)));
                outcome.await.unwrap_or(Err(RaftError::Ambiguous))
            };
            let outcome = match timeout(DEADLINE, proposal).await {
                Ok(Ok((id, answer))) => {
                    history.lock().note_acknowledged(command, id, &answer);
                    if group.is_on_fast_path() { FAST_WRITES } else { "writes acknowledged on openraft" }
                }
                Ok(Err(RaftError::NotLeader { .. } | RaftError::Busy | RaftError::DiskFull)) => {
                    history.lock().note_refused(command);
                    "writes refused"
                }
                Ok(Err(_)) | Err(_) => "writes with an unknown outcome",
            };
            coverage.lock().add(outcome, 1);
        });
    }

    fn read(&mut self, cluster: &Cluster, shard: ShardId) {
        let kinds = [
            ("Barrier::Lease", Some(Barrier::Lease)),
            ("Barrier::ReadIndex", Some(Barrier::ReadIndex)),
            ("catch_up", None),
        ];
        let (how, barrier) = *kinds.choose(&mut self.random).expect("a kind");
        let Some(replica) = self.choose(cluster, shard, if barrier.is_some() { 0.9 } else { 0.0 }) else {
            return;
        };
        let (group, machine) = (replica.group.clone(), replica.machine.clone());
        let (history, coverage) = (cluster.shards[&shard].history.clone(), cluster.coverage.clone());
        // Detached: both calls have deadlines.
        replica.process.runtime.spawn(async move {
            let acknowledged = history.lock().acknowledged;
            let result = match barrier {
                Some(barrier) => group.barrier(barrier).await,
                None => group.catch_up(DEADLINE).await,
            };
            if result.is_ok() {
                let seen = machine.applied_index();
                history.lock().note_read(how, group.id().replica.0, acknowledged, seen);
                coverage.lock().add(&format!("reads by {how}"), 1);
            }
        });
    }

    pub fn leave_fast_path(&mut self, cluster: &Cluster, shard: ShardId) {
        let Some(replica) = self.choose(cluster, shard, 0.6) else { return };
        let group = replica.group.clone();
        // Detached: it has a deadline.
        replica.process.runtime.spawn(async move { timeout(DEADLINE, group.leave_fast_path()).await });
    }

    pub fn transfer_leader(&mut self, cluster: &Cluster, shard: ShardId) {
        let Some(leader) = self.choose(cluster, shard, 1.0) else { return };
        let to = *cluster.shards[&shard].voters.keys().choose(&mut self.random).expect("a voter");
        let group = leader.group.clone();
        // Detached: it has a deadline.
        leader.process.runtime.spawn(async move { group.transfer_leader(to).await });
    }

    /// Flushes most replicas' machines and purges their logs, so that a follower that lags needs a snapshot.
    pub fn purge(&mut self, cluster: &Cluster, shard: ShardId) {
        for Running { process, group, machine, .. } in cluster.running(shard) {
            let durable = machine.flush_behind(process.disk.log.durable_index(group.id()));
            let Some(upto) = durable.filter(|id| id.index > 0 && self.random.random_ratio(3, 4)) else {
                continue;
            };
            let (group, spares_laggards) = (group.clone(), self.random.random());
            // Detached: both calls have deadlines.
            process.runtime.spawn(async move {
                match spares_laggards {
                    true => group.purge_to_durable(upto).await,
                    false => group.purge_despite_laggards(upto).await,
                }
            });
        }
    }

    /// Begins to replace a voter with a new replica on the spare store, unless a move is in progress.
    pub fn begin_move(&mut self, cluster: &mut Cluster, id: ShardId) {
        let shard = cluster.shards.get_mut(&id).expect("a shard");
        if shard.leaving.is_some() {
            return;
        }
        let is_spare = |store: &u64| shard.voters.values().all(|voter| voter.store != *store);
        let store = cluster.stores.keys().copied().find(is_spare).expect("a spare store");
        let old = *shard.voters.keys().choose(&mut self.random).expect("a voter");
        let new = shard.placements.keys().max().expect("a replica") + 1;
        shard.voters.remove(&old);
        shard.voters.insert(new, member(store));
        shard.placements.insert(new, store);
        shard.leaving = Some(old);
        let history = shard.history.clone();
        if let Some(process) = cluster.process(store) {
            process.open(group_id(id, new), State::default(), history, None);
        }
        cluster.note(format!("shard {}: replica {new} on store {store} is to replace replica {old}", id.0));
    }

    /// Asks the leader until the move is done, and then closes the replica that was removed.
    fn continue_move(&mut self, cluster: &mut Cluster, id: ShardId) {
        let Some(old) = cluster.shards[&id].leaving else { return };
        if self.moves.get(&id).is_some_and(|call| !call.is_finished()) {
            return;
        }
        if let Some(Ok(true)) = self.moves.remove(&id).and_then(FutureExt::now_or_never) {
            let shard = cluster.shards.get_mut(&id).expect("a shard");
            shard.leaving = None;
            let store = shard.placements[&old];
            if let Some(process) = cluster.process(store) {
                process.close(group_id(id, old));
            }
            cluster.count("moves");
            return cluster.note(format!("shard {}: replica {old} has been replaced", id.0));
        }
        let Some(leader) = cluster.leader(id) else { return };
        let (group, voters) = (leader.group.clone(), cluster.shards[&id].voters.clone());
        let call = async move {
            timeout(DEADLINE, group.change_members(voters, BTreeMap::new())).await == Ok(Ok(()))
        };
        // Detached: it has a deadline.
        self.moves.insert(id, leader.process.runtime.spawn(call));
    }
}
