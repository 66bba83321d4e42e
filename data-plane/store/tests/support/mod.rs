//! A cluster in one process: real stores over real gRPC, and a cluster control that only registers
//! stores, hands out addresses and passes orders on.
#![allow(dead_code)] // Each test binary uses a part.

pub mod caller;
pub mod control;
#[path = "../../../../e2e/src/linear/mod.rs"]
pub mod linear;

pub use caller::Caller;
pub use control::FakeControl;

use control::State;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use undb_proto::v1;
use undb_proto::v1::store_client::StoreClient;
use undb_runtime::{Clock, Shutdown, rpc};
use undb_store::{Config, Env, Running, StoreError, start_with};
use undb_vfs::{Fs, SimFs};

pub const PATIENCE: Duration = Duration::from_secs(60);
/// When the clusters' clocks begin.
pub const START_MS: u64 = 1_700_000_000_000;

/// One store of the cluster and what outlives its process.
pub struct Node {
    pub dir: PathBuf,
    pub fs: SimFs,
    /// The cluster's, or its own.
    pub clock: Clock,
    pub running: Option<Running>,
    pub store_id: u64,
    pub address: String,
}

/// A cluster with one table of one shard.
pub struct Cluster {
    pub control: Arc<FakeControl>,
    pub nodes: Vec<Node>,
    pub clock: Clock,
    pub shard: v1::Shard,
    pub table: v1::TableOptions,
    pub tune: fn(&mut Config),
    _dir: TempDir,
}

enum Disk {
    Real,
    /// Of so many bytes.
    Simulated(Option<u64>),
}

/// Returns true if an election or a lagging follower explains why an idempotent order failed.
pub fn is_transient(error: &v1::Error) -> bool {
    use v1::ErrorCode::{Ambiguous, DeadlineExceeded, NotLeader, ServerBusy};
    matches!(error.code(), Ambiguous | DeadlineExceeded | NotLeader | ServerBusy)
        || error.rule() == v1::Rule::NoQuorum
}

impl Cluster {
    /// `count` stores, and one shard of all keys on the first three.
    pub async fn start(count: usize) -> Cluster {
        Self::start_tuned(count, |_| {}).await
    }

    pub async fn start_tuned(count: usize, tune: fn(&mut Config)) -> Cluster {
        Self::start_on(count, tune, None).await
    }

    /// Three stores that elect a new leader only after a long silence, for steps that cannot be repeated after an election.
    pub async fn start_with_rare_elections() -> Cluster {
        Self::start_tuned(3, |config| {
            (config.raft.election_min_ms, config.raft.election_max_ms) = (5000, 6000)
        })
        .await
    }

    /// Each store with a clock of its own.
    pub async fn start_with_clocks(count: usize) -> Cluster {
        Self::start_with(count, |_| {}, Disk::Simulated(None), || Clock::manual(START_MS)).await
    }

    /// On disks of this many bytes each.
    pub async fn start_on(count: usize, tune: fn(&mut Config), disk_bytes: Option<u64>) -> Cluster {
        let clock = Clock::manual(START_MS);
        Self::start_with(count, tune, Disk::Simulated(disk_bytes), || clock.clone()).await
    }

    /// On real files, which may lie outside of a store's directory too.
    pub async fn start_real(count: usize, tune: fn(&mut Config)) -> Cluster {
        let clock = Clock::manual(START_MS);
        Self::start_with(count, tune, Disk::Real, || clock.clone()).await
    }

    async fn start_with(
        count: usize,
        tune: fn(&mut Config),
        disk: Disk,
        clock: impl Fn() -> Clock,
    ) -> Cluster {
        let control = FakeControl::start().await;
        let dir = tempfile::tempdir().expect("tempdir");
        let table = v1::TableOptions {
            name: "t".into(),
            engine: "separated".into(),
            threshold_bytes: 256,
            partitioning: v1::Partitioning::Range as i32,
            ..Default::default()
        };
        let shard = v1::Shard {
            shard_id: 11,
            table_id: 5,
            range: Some(v1::KeyRange::default()),
            epoch: Some(v1::Epoch { version: 1, conf: 1 }),
            ..Default::default()
        };
        let mut cluster =
            Cluster { control, nodes: Vec::new(), clock: clock(), shard, table, tune, _dir: dir };
        for i in 0..count {
            let dir = cluster._dir.path().join(format!("s{i}"));
            let fs = SimFs::new(&dir);
            let files: Option<Arc<dyn Fs>> = match disk {
                Disk::Real => None,
                Disk::Simulated(bytes) => {
                    fs.set_quota(bytes);
                    Some(Arc::new(fs.clone()))
                }
            };
            let (clock, address) = (clock(), String::new());
            cluster.nodes.push(Node { dir, fs, clock, running: None, store_id: 0, address });
            cluster.up_on(i, files).await.expect("a store starts");
        }
        cluster.bootstrap().await;
        cluster
    }

    fn config(&self, i: usize) -> Config {
        let mut config = Config::new(&self.nodes[i].dir, vec![self.control.address.clone()]);
        // At another address a store waits for control.
        let is_alone = self.control.state.lock().is_away;
        config.listen = if is_alone {
            self.nodes[i].address.clone()
        } else {
            undb_runtime::listen::unused_address().expect("a free port").to_string()
        };
        config.heartbeat_ms = 40;
        config.raft.heartbeat_ms = 100;
        config.raft.election_min_ms = 500;
        config.raft.election_max_ms = 1000;
        config.log.segment_bytes = 4 << 20;
        config.engine.maintain_ms = 20;
        (self.tune)(&mut config);
        config
    }

    /// Starts a store that is down.
    pub async fn up(&mut self, i: usize) -> Result<(), StoreError> {
        self.up_over(i, |fs| Arc::new(fs)).await
    }

    /// The same with something between it and its disk.
    pub async fn up_over(
        &mut self,
        i: usize,
        wrap: impl FnOnce(SimFs) -> Arc<dyn Fs>,
    ) -> Result<(), StoreError> {
        self.up_on(i, Some(wrap(self.nodes[i].fs.clone()))).await
    }

    /// The same on these files; none: the real ones.
    pub async fn up_on(&mut self, i: usize, fs: Option<Arc<dyn Fs>>) -> Result<(), StoreError> {
        let config = self.config(i);
        let env = Env { fs, clock: self.nodes[i].clock.clone() };
        let mut tries = 0;
        let running = loop {
            match start_with(config.clone(), env.clone(), Shutdown::new(Duration::from_secs(10))).await {
                // Here all stores are one process: a task of the last one may hold its log for a moment longer.
                Err(StoreError::Log(why)) if why.contains("in use") && tries < 200 => tries += 1,
                Err(error @ StoreError::Io { .. }) if error.to_string().contains("locked") && tries < 200 => {
                    tries += 1
                }
                started => break started?,
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        let node = &mut self.nodes[i];
        node.store_id = running.store_id;
        node.address = running.address.clone();
        node.running = Some(running);
        Ok(())
    }

    /// Ends a store in order.
    pub async fn down(&mut self, i: usize) {
        let running = self.nodes[i].running.take().expect("it is up");
        running.begin_stop();
        running.join().await.expect("an orderly end");
        self.control.forget(self.nodes[i].store_id);
    }

    /// The power of a store fails: what was not synced is lost.
    pub async fn crash(&mut self, i: usize, seed: u64) -> StoreError {
        let running = self.nodes[i].running.take().expect("it is up");
        self.nodes[i].fs.crash(seed);
        running.begin_stop();
        let ended = running.join().await.err();
        self.control.forget(self.nodes[i].store_id);
        self.nodes[i].fs = SimFs::new(&self.nodes[i].dir);
        ended.unwrap_or(StoreError::Stopped)
    }

    pub fn authority(&self, store_id: u64) -> Option<v1::Authority> {
        Some(v1::Authority {
            cluster_id: "test".into(),
            incarnation: 1,
            control_lease: 1,
            store_id,
            share: None,
        })
    }

    pub fn admin(&self, i: usize) -> StoreClient<rpc::Channel> {
        StoreClient::new(rpc::channel(&self.nodes[i].address).expect("an address"))
    }

    async fn bootstrap(&mut self) {
        let voters = self.nodes.iter().take(3).enumerate();
        self.shard.replicas = voters
            .map(|(i, node)| v1::Replica {
                replica_id: 101 + i as u64,
                store_id: node.store_id,
                role: v1::Role::Voter as i32,
            })
            .collect();
        for i in 0..self.shard.replicas.len() {
            self.create(i, 101 + i as u64, true).await.expect("created");
        }
        self.agreed_leader(self.shard.shard_id).await;
    }

    /// Orders store `i` to make a replica.
    pub async fn create(&self, i: usize, replica_id: u64, bootstrap: bool) -> Result<(), v1::Error> {
        let request = v1::CreateReplicaRequest {
            authority: self.authority(self.nodes[i].store_id),
            shard: Some(self.shard.clone()),
            replica_id,
            table: Some(self.table.clone()),
            bootstrap,
            ..Default::default()
        };
        let answer = self.admin(i).create_replica(request).await.expect("an answer");
        answer.into_inner().error.map_or(Ok(()), Err)
    }

    /// Orders store `i` to do a step of a split or a merge.
    pub async fn reshape(
        &self,
        i: usize,
        shard_id: u64,
        version: u64,
        step: v1::reshape_request::Step,
    ) -> Result<v1::ReshapeResponse, v1::Error> {
        let request = v1::ReshapeRequest {
            authority: self.authority(self.nodes[i].store_id),
            shard_id,
            version,
            step: Some(step),
        };
        let answer = self.admin(i).reshape(request).await.expect("an answer").into_inner();
        answer.error.clone().map_or(Ok(answer), Err)
    }

    /// Orders a step at the shard's leader, and repeats it after an election. Returns the node that answered, and its answer.
    /// A merge cannot be repeated, because a failed merge raises the shard's version.
    pub async fn reshape_at_leader(
        &self,
        shard_id: u64,
        version: u64,
        step: v1::reshape_request::Step,
    ) -> (usize, Result<v1::ReshapeResponse, v1::Error>) {
        let began = std::time::Instant::now();
        loop {
            let leader = self.leader_of(shard_id).await;
            match self.reshape(leader, shard_id, version, step.clone()).await {
                Err(error) if is_transient(&error) => {
                    assert!(began.elapsed() < PATIENCE, "no leader takes {step:?}: {error:?}");
                }
                answer => return (leader, answer),
            }
            self.control.next_heartbeat().await;
        }
    }

    /// Splits the shard, whose replicas are prepared, and returns the node that led the split. The order is repeated
    /// after an election, and after the conflict that a leader reports when a follower takes a second to answer.
    pub async fn split(&self, heir: &v1::Shard) -> usize {
        let began = std::time::Instant::now();
        loop {
            let step = v1::reshape_request::Step::Split(heir.clone());
            let (leader, answer) = self.reshape_at_leader(self.shard.shard_id, 1, step).await;
            let Err(error) = answer else { return leader };
            let may_retry = error.code() == v1::ErrorCode::Conflict;
            assert!(may_retry && began.elapsed() < PATIENCE, "the shard is not split: {error:?}");
            self.control.next_heartbeat().await;
        }
    }

    /// Changes the shard's members, and returns the shard afterwards. The order is repeated after an election, and when a
    /// leader on the fast path is too slow to be re-elected.
    pub async fn change_members(
        &self,
        replicas: &[v1::Replica],
        mut expected: Option<v1::Epoch>,
    ) -> Result<v1::Shard, v1::Error> {
        let (shard_id, began, mut was_interrupted) = (self.shard.shard_id, std::time::Instant::now(), false);
        let conf = |epoch: Option<v1::Epoch>| epoch.map(|epoch| epoch.conf);
        loop {
            let leader = self.leader().await;
            let authority = self.authority(self.nodes[leader].store_id);
            let request =
                v1::ChangeMembersRequest { authority, shard_id, expected, replicas: replicas.to_vec() };
            let answer = self.admin(leader).change_members(request).await.expect("an answer").into_inner();
            let Some(error) = answer.error else { return Ok(answer.shard.expect("the shard as it is now")) };
            let epoch = answer.shard.and_then(|shard| shard.epoch);
            let is_outdated = error.code() == v1::ErrorCode::EpochNotMatch && conf(epoch) > conf(expected);
            if is_transient(&error) {
                was_interrupted = true;
            } else if was_interrupted && is_outdated {
                // The interrupted attempt has done a part of the change.
                expected = epoch;
            } else {
                return Err(error);
            }
            assert!(began.elapsed() < PATIENCE, "the members do not change: {error:?}");
            self.control.next_heartbeat().await;
        }
    }

    /// Adds replica 104, on the fourth store, as a learner.
    pub async fn add_learner(&self) {
        let (store_id, role) = (self.nodes[3].store_id, v1::Role::Learner as i32);
        let mut replicas = self.shard.replicas.clone();
        replicas.push(v1::Replica { replica_id: 104, store_id, role });
        self.change_members(&replicas, None).await.expect("the learner is added");
    }

    /// The record of each number, four at a time. Waits where values move on more slowly than they come.
    pub async fn write_patiently(
        &self,
        keys: std::ops::Range<u64>,
        record: impl Fn(u64) -> (String, Vec<u8>),
    ) {
        let (caller, began) = (self.caller(), std::time::Instant::now());
        let put = async |key: &u64| {
            let (name, value) = record(*key);
            while let Err(error) = caller.put(&name, value.clone()).await {
                assert!(began.elapsed() < 3 * PATIENCE, "key {key}: {error:?}");
                self.control.next_heartbeat().await;
            }
        };
        for some in keys.collect::<Vec<_>>().chunks(4) {
            futures::future::join_all(some.iter().map(put)).await;
        }
    }

    /// Returns the node that last reported leading the cluster's shard.
    pub async fn leader(&self) -> usize {
        self.leader_of(self.shard.shard_id).await
    }

    pub async fn leader_of(&self, shard_id: u64) -> usize {
        self.node_of(self.control.wait("a leader", |state| state.leader(shard_id)).await)
    }

    /// Returns the leader of a shard on the first three nodes, once each of them that runs follows it. Until then, a replica
    /// of a new shard that is still standing for election can depose the first winner.
    pub async fn agreed_leader(&self, shard_id: u64) -> usize {
        let agreed = |state: &State| {
            let store = state.leader(shard_id)?;
            let leader = state.report(store, shard_id)?;
            let follows = |node: &Node| {
                let report = state.report(node.store_id, shard_id);
                report.is_some_and(|r| r.term == leader.term && r.leader_replica_id == leader.replica_id)
            };
            self.nodes.iter().take(3).filter(|node| node.running.is_some()).all(follows).then_some(store)
        };
        self.node_of(self.control.wait("a leader that all replicas follow", agreed).await)
    }

    fn node_of(&self, store_id: u64) -> usize {
        self.nodes.iter().position(|node| node.store_id == store_id).expect("one of the nodes")
    }

    /// Waits until a node's report of its replica meets a condition, and returns that report.
    pub async fn report(&self, i: usize, is: impl Fn(&v1::ReplicaReport) -> bool) -> v1::ReplicaReport {
        let (store, shard) = (self.nodes[i].store_id, self.shard.shard_id);
        self.control.wait("a report", |state| state.report(store, shard).filter(|r| is(r)).cloned()).await
    }

    /// Waits until each of the three voters reports this many live keys.
    pub async fn wait_for_keys(&self, live_keys: u64) {
        for i in 0..3 {
            self.report(i, |report| report.live_keys == live_keys).await;
        }
    }

    /// Reads a key from this node's own replica, and moves the leadership there as often as that takes.
    pub async fn get_as_leader(&self, i: usize, key: &'static str) -> Option<v1::Record> {
        let (caller, store, began) = (self.caller(), self.nodes[i].store_id, std::time::Instant::now());
        let get = v1::kv_request::Op::Get(v1::GetRequest { keys: vec![key.into()], ..Default::default() });
        loop {
            match caller.attempt(store, caller.header(store), get.clone()).await {
                Some(Ok(v1::kv_response::Result::Get(mut response))) => {
                    return response.records.remove(0).record;
                }
                other => assert!(began.elapsed() < PATIENCE, "node {i} did not serve {key}: {other:?}"),
            }
            let leader = self.leader().await;
            if leader != i {
                let request = v1::TransferLeaderRequest {
                    authority: self.authority(self.nodes[leader].store_id),
                    shard_id: self.shard.shard_id,
                    to_replica_id: 101 + i as u64,
                };
                self.admin(leader).transfer_leader(request).await.expect("an answer");
            }
            self.control.next_heartbeat().await;
        }
    }

    pub fn caller(&self) -> Caller {
        Caller::new(self.control.clone(), self.shard.clone())
    }
}
