//! The simulated stores and groups, the step that runs them, and the checks that follow each step.

use super::departures::{self, Departures};
use super::history::SharedHistory;
use super::machine::{DigestMachine, State};
use super::network::Network;
use super::store::Process;
use super::{Coverage, Step};
use crate::kinds::to_raft;
use crate::{FastPath, Group, Member, Timing};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tempfile::TempDir;
use undb_types::{GroupId, LogId, ReplicaId, ShardId};

pub(super) const FAST_STEPS: &str = "steps of a replica on the fast path";
pub(super) const LEASE_READS: &str = "reads by holds_lease";

const SHARDS: u64 = 2;
const JOURNAL_LINES: usize = 120;

pub(super) struct Store {
    pub timing: Timing,
    pub process: Option<Process>,
    dir: TempDir,
    /// The durable states of the machines at the last crash.
    states: BTreeMap<GroupId, State>,
}

pub(super) struct Shard {
    pub history: SharedHistory,
    /// The voters that the group has or, during a move, is to have.
    pub voters: BTreeMap<u64, Member>,
    /// The replica that a move removes.
    pub leaving: Option<u64>,
    /// The store of each replica that the group has ever had.
    pub placements: BTreeMap<u64, u64>,
    /// The last entry whose durability has been checked.
    checked: Option<LogId>,
}

/// An open replica on a store that runs.
pub(super) struct Running<'a> {
    pub store: u64,
    pub process: &'a Process,
    pub group: &'a Group,
    pub machine: &'a Arc<DigestMachine>,
}

pub(super) struct Cluster {
    pub now: Step,
    pub network: Network,
    pub stores: BTreeMap<u64, Store>,
    pub shards: BTreeMap<ShardId, Shard>,
    pub coverage: Arc<Mutex<Coverage>>,
    /// The stores on which a replica was entering or leaving the fast path in the last step.
    pub in_transition: BTreeSet<u64>,
    /// A lease is renewed while it is used, so groups sleep only while this is false.
    pub reads_by_lease: bool,
    seed: u64,
    random: SmallRng,
    departures: Departures,
    journal: Vec<String>,
}

pub(super) fn group_id(shard: ShardId, replica: u64) -> GroupId {
    GroupId { shard, replica: ReplicaId(replica) }
}

pub(super) fn member(store: u64) -> Member {
    Member { store, address: String::new() }
}

impl Cluster {
    /// Starts the groups on one more store than they have replicas. Seeds alternate between three and five replicas, and
    /// between the fast path on all stores and a mix of modes.
    pub fn start(seed: u64, departures: Departures) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let (replicas, is_mixed) = (if seed & 1 == 0 { 3 } else { 5 }, seed & 2 != 0);
        let sleeps = seed % 5 != 1;
        let mut modes = [FastPath::On, FastPath::Off, FastPath::Flapping]
            .into_iter()
            .cycle()
            .skip(random.random_range(0..3));
        let mut new_store = || Store {
            timing: Timing {
                heartbeat: Duration::from_millis(100),
                election_min: Duration::from_millis(500),
                election_max: Duration::from_millis(1000),
                transfer: Duration::from_secs(3),
                catch_up: Duration::from_secs(3),
                sleeps,
                fast_path: modes.next().filter(|_| is_mixed).unwrap_or(FastPath::On),
            },
            process: None,
            dir: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory"),
            states: BTreeMap::new(),
        };
        let mut cluster = Self {
            now: 0,
            network: Network::install(random.random()),
            stores: (1..=replicas + 1).map(|store| (store, new_store())).collect(),
            shards: BTreeMap::new(),
            coverage: Arc::default(),
            in_transition: BTreeSet::new(),
            reads_by_lease: true,
            seed,
            random,
            departures,
            journal: Vec::new(),
        };
        (1..=replicas + 1).for_each(|store| cluster.restart(store));
        (1..=SHARDS).for_each(|shard| cluster.found(ShardId(shard)));
        cluster
    }

    fn found(&mut self, id: ShardId) {
        let mut stores: Vec<u64> = self.stores.keys().copied().collect();
        stores.shuffle(&mut self.random);
        let placements: BTreeMap<u64, u64> = stores[1..].iter().map(|store| (*store, *store)).collect();
        let voters: BTreeMap<_, _> = placements.iter().map(|(id, store)| (*id, member(*store))).collect();
        let history = SharedHistory::default();
        for (replica, store) in &placements {
            let process = self.process(*store).expect("all stores run");
            process.open(group_id(id, *replica), State::default(), history.clone(), Some(voters.clone()));
        }
        self.shards.insert(id, Shard { history, voters, leaving: None, placements, checked: None });
    }

    pub fn process(&mut self, store: u64) -> Option<&mut Process> {
        self.stores.get_mut(&store)?.process.as_mut()
    }

    pub fn count(&self, what: &str) {
        self.coverage.lock().add(what, 1);
    }

    pub fn note(&mut self, event: String) {
        self.journal.push(format!("{:>6} {event}", self.now));
    }

    pub fn crash(&mut self, id: u64) {
        let store = self.stores.get_mut(&id).expect("a store");
        let Some(process) = store.process.take() else { return };
        let installs = process.replicas.values().map(|replica| replica.machine.installs.load(Relaxed)).sum();
        self.coverage.lock().add("snapshots installed", installs);
        self.network.stop_listening(id);
        let (loss, states) = process.crash(self.random.random());
        store.states = states;
        self.count(&format!("crashes that lost: {loss:?}"));
        self.note(format!("store {id} crashes and loses: {loss:?}"));
    }

    /// Starts a store with its replicas, unless it runs. Its clock is up to 2% fast or slow.
    pub fn restart(&mut self, id: u64) {
        let store = self.stores.get_mut(&id).expect("a store");
        if store.process.is_some() {
            return;
        }
        let clock_rate = self.random.random_range(0.98..1.02);
        let mut process =
            Process::start(id, store.dir.path(), store.timing, clock_rate, &self.network, self.now);
        for (shard_id, shard) in &self.shards {
            for replica in
                shard.voters.keys().chain(&shard.leaving).filter(|replica| shard.placements[replica] == id)
            {
                let group = group_id(*shard_id, *replica);
                process.open(
                    group,
                    store.states.remove(&group).unwrap_or_default(),
                    shard.history.clone(),
                    None,
                );
            }
        }
        store.process = Some(process);
        self.note(format!("store {id} starts"));
    }

    /// IMPORTANT: enter a replica's runtime before a call that reads the clock.
    pub fn running(&self, shard: ShardId) -> Vec<Running<'_>> {
        let mut running = Vec::new();
        for (store, Store { process, .. }) in &self.stores {
            let Some(process) = process.as_ref().filter(|process| !process.is_frozen) else { continue };
            for (id, replica) in &process.replicas {
                if let Some(group) = replica.group.get().filter(|_| id.shard == shard) {
                    running.push(Running { store: *store, process, group, machine: &replica.machine });
                }
            }
        }
        running
    }

    /// Returns the running replica that leads in the latest term.
    pub fn leader(&self, shard: ShardId) -> Option<Running<'_>> {
        let leaders = self.running(shard).into_iter().filter(|replica| replica.group.leads());
        leaders.max_by_key(|replica| replica.group.leader_term())
    }

    pub fn step(&mut self) {
        self.now += 1;
        self.network.deliver(self.now);
        for process in self.stores.values_mut().filter_map(|store| store.process.as_mut()) {
            if !process.is_frozen {
                process.run(self.now);
            }
        }
        self.observe_owners();
        for shard in (1..=SHARDS).map(ShardId) {
            self.check_durability(shard);
            self.check_replicas(shard);
        }
        self.raise_violations();
        for process in self.stores.values_mut().filter_map(|store| store.process.as_mut()) {
            if self.random.random_bool(0.5) && !process.disk.is_hung {
                process.sync();
            }
        }
    }

    pub fn raise_violations(&self) {
        for (id, shard) in &self.shards {
            let violations = std::mem::take(&mut shard.history.lock().violations);
            assert!(violations.is_empty(), "seed {}, shard {}: {violations:#?}", self.seed, id.0);
        }
    }

    /// Notes the changes of owner, and checks that openraft takes over only a durable log.
    fn observe_owners(&mut self) {
        self.in_transition.clear();
        for (store, reason) in self.departures.take() {
            self.in_transition.insert(store);
            self.count(&format!("{}{reason}", departures::PREFIX));
            self.note(format!("a replica on store {store} leaves the fast path: {reason}"));
        }
        let (mut fast, mut slow) = (0, 0);
        for (id, store) in &mut self.stores {
            let Some(Process { replicas, disk, .. }) = &mut store.process else { continue };
            for replica in replicas.values_mut() {
                let Some(group) = replica.group.get() else { continue };
                let owner = (group.is_on_fast_path(), group.inner.owner.instance().is_some());
                if std::mem::replace(&mut replica.owner, owner) != owner {
                    self.in_transition.insert(*id);
                }
                if owner == (true, false) {
                    // During a re-election it is openraft that appends, under a later vote than the view shows.
                    let leader = group.inner.view.read(|metrics| *metrics.vote.leader_id());
                    let last = disk.log.state(group.id()).last.filter(|id| to_raft(*id).leader_id == leader);
                    replica.fast_tail = last.or(replica.fast_tail);
                } else if let Some(tail) = replica.fast_tail.take() {
                    let is_unsynced = disk.log.id_at(group.id(), tail.index) == Some(tail)
                        && disk.log.durable_index(group.id()) < Some(tail.index);
                    self.shards[&group.id().shard].history.lock().require(!is_unsynced, || {
                        format!("openraft took over {} before {tail:?} was durable", group.id())
                    });
                }
                *(if owner.0 { &mut fast } else { &mut slow }) += 1;
            }
        }
        let mut coverage = self.coverage.lock();
        coverage.add(FAST_STEPS, fast);
        coverage.add("steps of a replica on openraft", slow);
    }

    /// An entry is durable on a majority before any replica applies it. A store that is down is assumed to have it.
    fn check_durability(&mut self, id: ShardId) {
        let shard = self.shards.get_mut(&id).expect("a shard");
        let mut history = shard.history.lock();
        let Some(entry) = history.last().filter(|last| Some(*last) != shard.checked) else { return };
        shard.checked = Some(entry);
        let has_entry = |replica: u64, store: &Store| {
            let Some(process) = &store.process else { return true };
            let (log, group) = (&process.disk.log, group_id(id, replica));
            log.state(group).purged.is_some_and(|purged| purged.index >= entry.index)
                || (log.id_at(group, entry.index) == Some(entry)
                    && log.durable_index(group) >= Some(entry.index))
        };
        let holders =
            shard.placements.iter().filter(|(replica, store)| has_entry(**replica, &self.stores[store]));
        let stores: BTreeSet<u64> = holders.map(|(_, store)| *store).collect();
        history.require(stores.len() > shard.voters.len() / 2, || {
            format!("{entry:?} was applied, but is durable only on the stores {stores:?}")
        });
    }

    /// Checks that no replica has stopped, and checks the leaders' leases and tenures.
    fn check_replicas(&self, shard: ShardId) {
        let history = &self.shards[&shard].history;
        for Running { process, group, machine, .. } in self.running(shard) {
            let (_clock, replica) = (process.runtime.enter(), group.id().replica.0);
            if let Some(fatal) = group.fatal() {
                let is_injected =
                    process.disk.has_failed || (process.disk.was_full && group.has_stopped_for_shortage());
                history.lock().require(is_injected, || format!("replica {replica} has stopped: {fatal}"));
            }
            let Some((term, tenure)) = group.leader_term().zip(group.tenure()) else { continue };
            // The view of a leader that is being re-elected still shows the earlier term.
            let stored = process.disk.log.state(group.id()).vote;
            let stored = stored.map(|vote| crate::codec::decode_vote(vote).expect("a vote"));
            let elected = stored.filter(|vote| vote.is_committed()).map(|vote| *vote.leader_id());
            let (holds_lease, applied) =
                (self.reads_by_lease && group.holds_lease(), machine.applied_index());
            let mut history = history.lock();
            history.elected = history.elected.max(elected.map_or((0, 0), |id| (id.term, id.node_id)));
            history.note_tenure(replica, tenure, term);
            if holds_lease {
                let acknowledged = history.acknowledged;
                history.note_read("holds_lease", replica, acknowledged, applied);
                let has_stood = stored
                    .map(|vote| *vote.leader_id())
                    .is_some_and(|id| id.node_id == replica && id.term > term);
                history.require(!has_stood, || {
                    format!("replica {replica} stands for election within its lease")
                });
                history.note_lease((term, replica));
                self.count(LEASE_READS);
            }
        }
    }

    fn print_state(&self) {
        eprintln!("{}", self.journal[self.journal.len().saturating_sub(JOURNAL_LINES)..].join("\n"));
        for shard in self.shards.keys() {
            for Running { store, process, group, .. } in self.running(*shard) {
                let (_clock, mode) = (process.runtime.enter(), self.stores[&store].timing.fast_path);
                let (is_fast, in_doubt) = (group.is_on_fast_path(), group.inner.doubt.is_open());
                eprintln!(
                    "{} on store {store} ({mode:?}), fast path: {is_fast}, in doubt: {in_doubt}",
                    group.id()
                );
                eprintln!("    {:?}\n    {:?}", group.status(), process.disk.log.state(group.id()));
            }
        }
        let (seed, now) = (self.seed, self.now);
        eprintln!(
            "seed {seed} failed at step {now}; repeat it with UNDB_FAST_PATH_SEEDS={seed}..{}",
            seed + 1
        );
    }

    pub fn stop(&mut self) {
        (1..=self.stores.len() as u64).for_each(|store| self.crash(store));
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_state();
        }
        self.stop();
    }
}
