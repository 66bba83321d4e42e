//! One run of the simulation: rounds of faults, and the progress that must follow each of them.

use super::clients::Clients;
use super::cluster::Cluster;
use super::departures::Departures;
use super::faults::Faults;
use super::network::Condition;
use super::{Coverage, SECOND, STEP, Step};
use crate::{FastPath, Timing};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use undb_types::ShardId;

const ROUNDS: usize = 2;
const ROUND_SECONDS: usize = 9;
/// The probabilities of a write to a group in a step. Without load, groups sleep.
const LOADS: [f64; 4] = [0.0, 0.02, 0.05, 0.15];
const LIGHT_LOAD: f64 = 0.02;
/// Required progress must be made within this simulated time.
const PROGRESS_WITHIN: Step = 30 * SECOND;
/// After this part of it, simulated time passes no faster than real time. The simulation does not wait for blocking threads,
/// and a busy machine may run them late.
const FULL_SPEED_FOR: Step = 10 * SECOND;

struct Scenario {
    cluster: Cluster,
    clients: Clients,
    faults: Faults,
    random: SmallRng,
}

pub(super) fn run(seed: u64) -> Coverage {
    let departures = Departures::default();
    let _recording = metrics::set_default_local_recorder(&departures);
    let mut random = SmallRng::seed_from_u64(!seed);
    let mut scenario = Scenario {
        cluster: Cluster::start(seed, departures.clone()),
        clients: Clients::new(random.random()),
        faults: Faults::new(random.random()),
        random,
    };
    scenario.require_recovery();
    scenario.challenge_idle_leaders();
    for _ in 0..ROUNDS {
        scenario.run_faults();
        scenario.require_recovery();
    }
    scenario.require_progress_without_minority();
    scenario.require_recovery();
    scenario.finish()
}

impl Scenario {
    fn run_faults(&mut self) {
        for _ in 0..ROUND_SECONDS {
            let load = *LOADS.choose(&mut self.random).expect("a load");
            self.cluster.reads_by_lease = load > 0.0 || self.random.random();
            for _ in 0..SECOND {
                self.faults.step(&mut self.cluster, &mut self.clients);
                self.clients.step(&mut self.cluster, load);
                self.cluster.step();
            }
        }
        self.faults.heal(&mut self.cluster);
        self.cluster.reads_by_lease = true;
    }

    /// Cuts one follower off from each leader while nobody writes. Its log stays complete, so only the other followers' promises
    /// keep it from being elected within the leader's lease. Random faults seldom bring this about.
    fn challenge_idle_leaders(&mut self) {
        let mut routes = Vec::new();
        for (id, shard) in &self.cluster.shards {
            let Some(leader) = self.cluster.leader(*id).map(|leader| leader.store) else { continue };
            let followers = shard.voters.values().map(|voter| voter.store).filter(|store| *store != leader);
            let follower = followers.choose(&mut self.random).expect("a follower");
            routes.extend([(leader, follower), (follower, leader)]);
        }
        self.cluster.note(format!("cutting {routes:?} for three seconds"));
        routes.iter().for_each(|route| self.cluster.network.set_condition(*route, Some(Condition::Cut)));
        (0..3 * SECOND).for_each(|_| self.cluster.step());
        routes.iter().for_each(|route| self.cluster.network.set_condition(*route, None));
    }

    /// Runs until a condition holds for every group at once, and fails if that takes too long.
    fn require(&mut self, what: &str, load: f64, mut holds: impl FnMut(&Cluster, ShardId) -> bool) {
        self.cluster.note(format!("waiting until {what}"));
        for waited in 0.. {
            let missing: Vec<_> =
                self.cluster.shards.keys().filter(|shard| !holds(&self.cluster, **shard)).collect();
            if missing.is_empty() {
                break;
            }
            assert!(waited < PROGRESS_WITHIN, "no progress in {missing:?}: expected that {what}");
            if waited == FULL_SPEED_FOR {
                self.cluster.count(&format!("long waits until {what}"));
            }
            if waited >= FULL_SPEED_FOR {
                std::thread::sleep(STEP);
            }
            self.clients.step(&mut self.cluster, load);
            self.cluster.step();
        }
    }

    /// Requires an acknowledgement of an entry that no replica has applied yet.
    fn require_writes(&mut self) {
        let last = |cluster: &Cluster, shard| cluster.shards[&shard].history.lock().last().map(|id| id.index);
        let before: Vec<_> =
            self.cluster.shards.keys().map(|shard| (*shard, last(&self.cluster, *shard))).collect();
        self.require("a write succeeds", LIGHT_LOAD, |cluster, shard| {
            let acknowledged = cluster.shards[&shard].history.lock().acknowledged;
            before.iter().any(|(id, last)| *id == shard && acknowledged > *last)
        });
    }

    fn require_recovery(&mut self) {
        self.require_writes();
        self.require("the move ends", LIGHT_LOAD, |cluster, shard| cluster.shards[&shard].leaving.is_none());
        // Flapping replicas may never be on the fast path at the same time.
        let mut entered = BTreeSet::new();
        self.require("all replicas return to the fast path", LIGHT_LOAD, |cluster, shard| {
            for replica in cluster.running(shard) {
                if replica.group.is_on_fast_path()
                    || cluster.stores[&replica.store].timing.fast_path == FastPath::Off
                {
                    entered.insert(replica.group.id());
                }
            }
            entered.iter().filter(|id| id.shard == shard).count() == cluster.shards[&shard].voters.len()
        });
        // Every applied entry was compared with the history, so such replicas have every acknowledged write.
        self.require("all replicas converge", 0.0, |cluster, id| {
            let shard = &cluster.shards[&id];
            let last = shard.history.lock().last().map(|id| id.index);
            let current = cluster.running(id).into_iter().filter(|replica| {
                replica.machine.applied_index() == last && !replica.group.inner.doubt.is_open()
            });
            current.count() == shard.voters.len()
        });
    }

    /// Crashes a leader's store, and as many others as every group can lose.
    fn require_progress_without_minority(&mut self) {
        let (shard, voters) =
            self.cluster.shards.iter().map(|(id, shard)| (*id, shard.voters.len())).next().expect("a shard");
        let mut down: BTreeSet<u64> =
            self.cluster.leader(shard).map(|leader| leader.store).into_iter().collect();
        while down.len() < voters / 2 {
            down.extend(self.cluster.stores.keys().choose(&mut self.random));
        }
        down.iter().for_each(|store| self.cluster.crash(*store));
        self.require_writes();
        self.require("a leader with a minority down uses the fast path", LIGHT_LOAD, {
            let mut entered = BTreeSet::new();
            move |cluster, shard| {
                // A host whose groups never sleep sends no pings, so it cannot tell that a follower's store is down.
                let may_stay = |timing: Timing| timing.fast_path == FastPath::Off || !timing.sleeps;
                let is_done = cluster.leader(shard).is_some_and(|leader| {
                    leader.group.is_on_fast_path() || may_stay(cluster.stores[&leader.store].timing)
                });
                entered.extend(is_done.then_some(shard));
                entered.contains(&shard)
            }
        });
        self.require_writes();
        down.iter().for_each(|store| self.cluster.restart(*store));
    }

    fn finish(mut self) -> Coverage {
        for shard in self.cluster.shards.values() {
            let mut history = shard.history.lock();
            history.check_tenures();
            self.cluster
                .coverage
                .lock()
                .add("re-elections within a tenure", history.extended_tenures() as u64);
        }
        self.cluster.raise_violations();
        self.cluster.stop();
        let mut coverage = std::mem::take(&mut *self.cluster.coverage.lock());
        coverage.add("simulated seconds", self.cluster.now / SECOND);
        coverage
    }
}
