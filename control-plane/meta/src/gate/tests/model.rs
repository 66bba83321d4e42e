//! Random worlds that the gate sees only through late, stale and missing reports.
//!
//! The world knows what is true: which stores run, which replicas have caught up, each shard's
//! configuration and leader, now and for the last [`WINDOW`] ticks. Shards split, merge and migrate (`motion`).
//! Four workers of control look at it, two through whatever words reach them and two by asking (`asking`).
//! They are cut off and deposed (`partitions`), decide on copies of metadata that may be behind, and propose later. After
//! every grant that metadata accepts, the truth is asked whether each shard could bear it.
//!
//! A failure of the last moments cannot have been seen by anybody. So a voter counts when it was well at
//! some tick of the window, which is as long as an observation may be old plus a decision may be late;
//! a shard is broken when that is not enough in any configuration that it had in the window.

mod asking;
mod motion;
mod partitions;

use super::*;
use partitions::{Cut, Sent};
use rand::prelude::*;
use std::collections::{BTreeMap, VecDeque};
use undb_proto::v1::DisruptionPhase as Phase;

const TICK_MS: u64 = 1000;
/// Ticks: 5 s of the freshest report, 5 s of the decision on its way, and the rounding of both.
const WINDOW: usize = 11;
const TICKS: u64 = 160;

/// What makes the test of the test: one thing of the gate, or of the state machine, does not work.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Broken {
    Nothing,
    Rule(Rule),
    /// The decision is said to be of the revision that it arrives at.
    CompareAndSet,
    /// A lease is released as soon as its holder says that its stores are back.
    Proof,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Config {
    /// Replica to store, of voters and learners.
    stores: BTreeMap<u64, u64>,
    voters: BTreeSet<u64>,
    incoming: Option<BTreeSet<u64>>,
    conf: u64,
    version: u64,
    table_id: u64,
}

impl Config {
    fn halves(&self) -> impl Iterator<Item = &BTreeSet<u64>> {
        std::iter::once(&self.voters).chain(&self.incoming)
    }
}

/// The truth of one moment.
#[derive(Clone, Debug, Default)]
struct Moment {
    up: BTreeSet<u64>,
    /// Replicas that have caught up.
    near: BTreeSet<u64>,
    configs: BTreeMap<u64, Config>,
    /// Replica that leads, by shard.
    leaders: BTreeMap<u64, u64>,
}

#[derive(Clone, Default)]
struct Group {
    term: u64,
    /// Ticks since each replica acknowledged, as the leader counts.
    silent: BTreeMap<u64, u64>,
}

struct Decider {
    seen: Observations,
    mirror: State,
    /// What it has decided and not proposed yet.
    pending: Vec<Sent>,
    cut: Cut,
    /// Until this tick no word about stores and shards reaches it.
    deaf_until: u64,
}

type Counts = BTreeMap<&'static str, usize>;

struct Model {
    random: StdRng,
    broken: Broken,
    /// Workers hold the control lease and their partitions as the real ones do.
    is_fenced: bool,
    tick: u64,
    state: State,
    truth: Moment,
    past: VecDeque<Moment>,
    groups: BTreeMap<u64, Group>,
    deciders: [Decider; 4],
    next_replica: u64,
    /// The stores that each migrating table goes to.
    migrations: BTreeMap<u64, BTreeSet<u64>>,
    /// How often each thing has happened.
    counts: Counts,
    /// A grant that was wrong.
    wrong: Option<String>,
}

fn world(seed: u64, broken: Broken) -> Model {
    let mut random = StdRng::seed_from_u64(seed);
    let count = random.random_range(3..=7_u64);
    let mut state = cluster(count);
    // Else it is being upgraded: nothing splits, and any change undoes a decision.
    if !seed.is_multiple_of(4) {
        raise_level(&mut state);
    }
    let all: Vec<u64> = (1..=count).collect();
    for name in ["a", "b"] {
        let width = *[1, 3, 3, 3, 5].choose(&mut random).expect("some");
        let width = width.min(if count < 5 { 3 } else { 5 });
        let min_available = random.random_range(0..=width as u32);
        let placements: Vec<Vec<u64>> = (0..random.random_range(1..=3))
            .map(|_| all.sample(&mut random, width).copied().collect())
            .collect();
        table(&mut state, name, min_available, &placements);
    }
    let next_replica =
        apply(&mut state, 1, Op::AllocateIds(v1::AllocateIds { count: 10_000 })).expect("ids").first_id;
    let mut truth = Moment { up: all.iter().copied().collect(), ..Moment::default() };
    for shard in state.shards().map(shard_of) {
        let stores: BTreeMap<u64, u64> = shard.replicas.iter().map(|r| (r.replica_id, r.store_id)).collect();
        let voters: BTreeSet<u64> = stores.keys().copied().collect();
        truth.near.extend(&voters);
        let config = Config {
            stores,
            voters,
            incoming: None,
            conf: 1,
            version: crate::state::epoch_of(shard).version,
            table_id: shard.table_id,
        };
        truth.configs.insert(shard.shard_id, config);
    }
    let decider = || Decider {
        seen: Observations::new(0),
        mirror: state.clone(),
        pending: Vec::new(),
        cut: Cut::default(),
        deaf_until: 0,
    };
    let deciders = [decider(), decider(), decider(), decider()];
    let groups = truth.configs.keys().map(|id| (*id, Group::default())).collect();
    let past = VecDeque::new();
    Model {
        random,
        broken,
        is_fenced: !seed.is_multiple_of(2),
        tick: 10,
        state,
        truth,
        past,
        groups,
        deciders,
        next_replica,
        migrations: BTreeMap::new(),
        counts: Counts::new(),
        wrong: None,
    }
}

impl Model {
    fn run(&mut self) {
        for _ in 0..TICKS {
            self.tick += 1;
            self.stores_fail_and_return();
            self.groups_go_on();
            self.tables_migrate();
            self.members_change();
            self.ranges_change();
            self.past.push_back(self.truth.clone());
            if self.past.len() > WINDOW {
                self.past.pop_front();
            }
            for i in 0..self.deciders.len() {
                self.networks_part(i);
                self.renew(i);
                self.hear(i);
                self.decide(i);
                self.propose(i);
            }
            self.holders_act();
            if self.wrong.is_some() {
                return;
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.tick * TICK_MS
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_range(0..100) < percent
    }

    fn apply(&mut self, op: Op) -> Result<v1::MetaResult, crate::Reject> {
        apply(&mut self.state, self.tick * TICK_MS, op)
    }

    /// Stores under a lease that has stopped them are their holder's.
    fn stores_fail_and_return(&mut self) {
        let stopped: BTreeSet<u64> = self
            .state
            .disruption_leases()
            .filter(|l| l.phase() == Phase::Stopped)
            .flat_map(|l| l.stores.iter().copied())
            .collect();
        let ids: Vec<u64> = self.state.stores().map(|s| s.store_id).collect();
        for id in ids.into_iter().filter(|id| !stopped.contains(id)) {
            if self.truth.up.contains(&id) {
                if self.chance(1) {
                    self.stop(id);
                } else if self.chance(1) {
                    self.bounce(id);
                }
            } else if self.chance(6) {
                self.truth.up.insert(id);
            }
        }
    }

    fn stop(&mut self, store_id: u64) {
        self.truth.up.remove(&store_id);
        for config in self.truth.configs.values() {
            for (id, _) in config.stores.iter().filter(|(_, s)| **s == store_id) {
                self.truth.near.remove(id);
            }
        }
    }

    /// Another process before anybody missed the one before; the owner of control hears it register.
    fn bounce(&mut self, store_id: u64) {
        self.stop(store_id);
        self.truth.up.insert(store_id);
        let configs = &self.truth.configs;
        self.truth.leaders.retain(|shard_id, led| configs[shard_id].stores.get(led) != Some(&store_id));
        let owner = self.random.random_range(0..self.deciders.len());
        self.deciders[owner].seen.restarted(store_id);
    }

    fn is_up(&self, config: &Config, replica_id: u64) -> bool {
        config.stores.get(&replica_id).is_some_and(|s| self.truth.up.contains(s))
    }

    fn groups_go_on(&mut self) {
        for (shard_id, config) in self.truth.configs.clone() {
            let up = |id: &&u64| self.is_up(&config, **id);
            let quorum = config.halves().all(|h| h.iter().filter(up).count() > h.len() / 2);
            let able: Vec<u64> = config.voters.iter().filter(up).copied().collect();
            let led = self.truth.leaders.get(&shard_id).copied();
            // A leader that has lost its quorum goes on saying that it leads.
            let stays =
                led.is_some_and(|l| self.is_up(&config, l) && config.halves().any(|h| h.contains(&l)));
            if !stays {
                self.truth.leaders.remove(&shard_id);
            }
            let leased: BTreeSet<u64> =
                self.state.disruption_leases().flat_map(|l| l.stores.clone()).collect();
            let on_leased = led.is_some_and(|l| config.stores.get(&l).is_some_and(|s| leased.contains(s)));
            // Elections take a while; leases drive leaders away, and now and then one moves by itself.
            if quorum && self.chance(if !stays || on_leased { 30 } else { 1 }) {
                let away: Vec<u64> =
                    able.iter().copied().filter(|id| !leased.contains(&config.stores[id])).collect();
                let from = if away.is_empty() { able } else { away };
                if let Some(next) = from.choose(&mut self.random) {
                    self.truth.leaders.insert(shard_id, *next);
                    self.truth.near.insert(*next);
                    let group = self.groups.entry(shard_id).or_default();
                    *group = Group { term: group.term + 1, silent: BTreeMap::new() };
                }
            }
            let Some(leader) = self.truth.leaders.get(&shard_id).copied() else { continue };
            for id in config.stores.keys() {
                let up = self.is_up(&config, *id);
                let silent = self.groups.entry(shard_id).or_default().silent.entry(*id).or_default();
                *silent = if up { 0 } else { *silent + 1 };
                let near = *id == leader || (up && self.random.random_range(0..100) < 12);
                if near {
                    self.truth.near.insert(*id);
                }
            }
        }
    }

    /// A replica moves: metadata first, then learner, joint, and metadata again.
    fn members_change(&mut self) {
        for shard_id in self.truth.configs.keys().copied().collect::<Vec<_>>() {
            if !self.truth.leaders.contains_key(&shard_id) {
                continue;
            }
            let config = self.truth.configs[&shard_id].clone();
            let at_rest = self.state.shard(shard_id).filter(|record| !crate::apply::is_reshaping(record));
            let Some(record) = at_rest.cloned() else { continue };
            let up = |id: &&u64| self.is_up(&config, **id);
            if !config.halves().all(|h| h.iter().filter(up).count() > h.len() / 2) {
                continue;
            }
            let learner = |r: &&v1::Replica| r.role() == v1::Role::Learner;
            let learners: Vec<v1::Replica> =
                shard_of(&record).replicas.iter().filter(learner).copied().collect();
            if learners.is_empty() {
                if self.chance(if self.migrations.contains_key(&config.table_id) { 30 } else { 2 }) {
                    self.begin_move(shard_id, &config);
                }
            } else if self.chance(15) {
                self.go_on_moving(record, &learners, config);
            }
        }
    }

    /// By the record as its worker knows it.
    fn begin_move(&mut self, shard_id: u64, config: &Config) {
        let Some(worker) = self.worker_of(config.table_id) else { return };
        let Some(mut record) = self.deciders[worker].mirror.shard(shard_id).cloned() else { return };
        let used: BTreeSet<u64> = config.stores.values().copied().collect();
        let targets = self.migrations.get(&config.table_id).unwrap_or(&self.truth.up);
        let free: Vec<u64> =
            targets.intersection(&self.truth.up).copied().filter(|id| !used.contains(id)).collect();
        if free.is_empty() {
            return;
        }
        let count = self.random.random_range(1..=2).min(config.voters.len());
        let chosen: Vec<u64> = free.sample(&mut self.random, count).copied().collect();
        for store_id in chosen {
            let learner =
                v1::Replica { replica_id: self.next_replica, store_id, role: v1::Role::Learner as i32 };
            self.next_replica += 1;
            record.shard.as_mut().expect("whole").replicas.push(learner);
        }
        self.send(worker, self.tick, Op::PutShards(v1::PutShards { shards: vec![record] }));
    }

    fn go_on_moving(&mut self, mut record: v1::ShardRecord, learners: &[v1::Replica], mut config: Config) {
        let shard_id = shard_of(&record).shard_id;
        let ids: Vec<u64> = learners.iter().map(|r| r.replica_id).collect();
        if !config.stores.contains_key(&ids[0]) {
            config.stores.extend(learners.iter().map(|r| (r.replica_id, r.store_id)));
            config.conf += 1;
        } else if let Some(incoming) = config.incoming.take() {
            config.stores.retain(|id, _| incoming.contains(id));
            config.voters = incoming;
            config.conf += 1;
        } else if !config.voters.contains(&ids[0]) {
            if !ids.iter().all(|id| self.truth.near.contains(id)) {
                return;
            }
            let mut incoming = config.voters.clone();
            for leaving in config.voters.iter().copied().sample(&mut self.random, ids.len()) {
                incoming.remove(&leaving);
            }
            incoming.extend(ids);
            config.incoming = Some(incoming);
            config.conf += 1;
        } else {
            let shard = record.shard.as_mut().expect("whole");
            shard.epoch = Some(v1::Epoch { version: config.version, conf: config.conf });
            let voter = |(id, store): (&u64, &u64)| v1::Replica {
                replica_id: *id,
                store_id: *store,
                role: v1::Role::Voter as i32,
            };
            shard.replicas = config.stores.iter().map(voter).collect();
            if self.migrations.contains_key(&config.table_id) {
                self.count("migrated");
            }
            put(&mut self.state, record);
        }
        self.truth.configs.insert(shard_id, config);
    }

    /// Most words arrive; some are lost, some were said a while ago.
    fn hear(&mut self, decider: usize) {
        if self.chance(60) && self.reaches_metadata(decider) {
            self.deciders[decider].mirror = self.state.clone();
        }
        // It ends and begins anew: it has heard nothing, and what it sent may still arrive.
        if self.chance(1) {
            self.deciders[decider].seen = Observations::new(self.now_ms());
            if self.chance(50) {
                self.deciders[decider].pending.clear();
            }
        }
        if self.chance(2) {
            self.deciders[decider].deaf_until = self.tick + self.random.random_range(5..40_u64);
        }
        if self.tick < self.deciders[decider].deaf_until || asking::asks(decider) {
            return;
        }
        let at_ms = self.now_ms();
        for store_id in self.state.stores().map(|s| s.store_id).collect::<Vec<_>>() {
            let up = self.truth.up.contains(&store_id);
            // A store that is down says nothing; now and then somebody sees its process.
            if self.chance(if up { 70 } else { 30 }) && self.reaches(decider, store_id) {
                self.deciders[decider].seen.note_store(store_id, store_seen(at_ms, up));
            }
        }
        for (shard_id, leader) in self.truth.leaders.clone() {
            let at = self.truth.configs[&shard_id].stores.get(&leader).copied();
            if !self.chance(60) || at.is_some_and(|store_id| !self.reaches(decider, store_id)) {
                continue;
            }
            let config = &self.truth.configs[&shard_id];
            let group = &self.groups[&shard_id];
            let peer = |id: &u64| {
                let match_index = if self.truth.near.contains(id) { 5000 } else { 100 };
                let silent = group.silent.get(id).copied().unwrap_or(1000);
                (*id, Progress { match_index, ack_ms_ago: silent * TICK_MS })
            };
            let report = LeaderReport {
                at_ms,
                replica_id: leader,
                term: group.term,
                epoch: undb_types::Epoch { version: config.version, conf: config.conf },
                last_index: 5000,
                stores: config.stores.clone(),
                voters: config.voters.clone(),
                incoming: config.incoming.clone(),
                stalled: Default::default(),
                changing: false,
                live_bytes: 1,
                peers: config.stores.keys().filter(|id| **id != leader).map(peer).collect(),
            };
            self.deciders[decider].seen.note_leader(shard_id, report, &settings());
        }
    }

    fn now(&self) -> Now {
        Now { monotonic_ms: self.now_ms(), wall_ms: self.now_ms() }
    }

    fn judge(&mut self, decider: usize, question: &Question) -> Decision {
        self.count_circumstances(decider, &question.stores);
        self.inquire(decider, question);
        let settings = settings();
        let Decider { seen, mirror, .. } = &self.deciders[decider];
        let mut gate = Gate::new(mirror, seen, &settings, self.now(), question);
        if let Broken::Rule(rule) = self.broken {
            gate.off = Some(rule);
        }
        gate.decide()
    }

    fn decide(&mut self, decider: usize) {
        let is_its_turn = if self.is_fenced { self.believes_to_hold(decider) } else { self.chance(40) };
        if !is_its_turn {
            return;
        }
        let at = self.tick + self.random.random_range(0..8_u64) * self.random.random_range(0..2_u64);
        let lease = self.deciders[decider].mirror.disruption_leases().choose(&mut self.random).cloned();
        let op = match lease.filter(|_| self.chance(60)) {
            Some(lease) => self.go_on_with(decider, &lease),
            None => self.ask_for_some(decider),
        };
        if let Some(op) = op {
            self.send(decider, at, op);
        }
    }

    fn ask_for_some(&mut self, decider: usize) -> Option<Op> {
        let kinds = [
            DisruptionKind::Restart,
            DisruptionKind::Restart,
            DisruptionKind::Remove,
            DisruptionKind::Replace,
        ];
        let kind = *kinds.choose(&mut self.random).expect("some");
        let ids: Vec<u64> = self.state.stores().map(|s| s.store_id).collect();
        let count = *[1, 1, 1, 2].choose(&mut self.random).expect("some");
        let stores = ids.sample(&mut self.random, count).copied().collect();
        let question = Question { kind, stores, step: Step::Acquire };
        let Decision::Granted(decision) = self.judge(decider, &question) else { return None };
        Some(acquire(&question, &format!("{decider}.{}", self.tick), decision))
    }

    fn go_on_with(&mut self, decider: usize, lease: &v1::DisruptionLease) -> Option<Op> {
        let (lease_id, token, ttl_ms) = (lease.lease_id, lease.token, 10_000);
        let renew = |phase: Phase, decision| {
            Some(Op::RenewDisruption(v1::RenewDisruption {
                lease_id,
                token,
                ttl_ms,
                phase: phase as i32,
                decision,
            }))
        };
        match lease.phase() {
            Phase::Draining => match self.judge(decider, &Question::stop(lease)) {
                Decision::Granted(decision) => renew(Phase::SafeToStop, Some(decision)),
                Decision::Denied(_) if self.chance(5) => renew(Phase::CatchingUp, None),
                Decision::Denied(_) => None,
            },
            Phase::CatchingUp => {
                self.inquire(decider, &Question::stop(lease));
                let Decider { seen, mirror, .. } = &self.deciders[decider];
                let (proven_up, decision) = match proven_up(mirror, seen, &settings(), self.now(), lease) {
                    Decision::Granted(decision) => (lease.stores.clone(), decision),
                    Decision::Denied(_) if self.broken == Broken::Proof => {
                        let (revision, at_ms) = (mirror.revision(), self.now_ms());
                        (lease.stores.clone(), v1::GateDecision { revision, at_ms, ..Default::default() })
                    }
                    Decision::Denied(_) => {
                        crate::gate::some_proven_up(mirror, seen, &settings(), self.now(), lease)?
                    }
                };
                let op = v1::ReleaseDisruption { lease_id, token, proven_up, decision: Some(decision) };
                Some(Op::ReleaseDisruption(op))
            }
            _ => None,
        }
    }

    /// Holders stop what they may, start it again, and say so; some stay away for ever.
    fn holders_act(&mut self) {
        for lease in self.state.disruption_leases().cloned().collect::<Vec<_>>() {
            let dead = lease.lease_id % 7 == 0;
            let next = match lease.phase() {
                Phase::SafeToStop if self.chance(50) => Phase::Stopped,
                Phase::Stopped if !dead && self.chance(10) => Phase::CatchingUp,
                _ => continue,
            };
            let (lease_id, token) = (lease.lease_id, lease.token);
            let op =
                v1::RenewDisruption { lease_id, token, ttl_ms: 10_000, phase: next as i32, decision: None };
            if self.apply(Op::RenewDisruption(op)).is_ok() {
                for id in &lease.stores {
                    match next {
                        Phase::Stopped => self.stop(*id),
                        // Its process begins; whether it comes up is another matter.
                        _ if self.chance(80) => {
                            self.truth.up.insert(*id);
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    fn propose(&mut self, decider: usize) {
        let (tick, arrives) = (self.tick, self.reaches_metadata(decider));
        let due: Vec<Sent> =
            self.deciders[decider].pending.extract_if(.., |sent| arrives && sent.arrives <= tick).collect();
        for sent in due {
            let mut op = sent.op;
            if self.broken == Broken::CompareAndSet {
                let current = v1::GateDecision {
                    revision: self.state.revision(),
                    at_ms: self.now_ms(),
                    ..Default::default()
                };
                match &mut op {
                    Op::AcquireDisruption(op) => op.decision = Some(current),
                    Op::RenewDisruption(op) => op.decision = Some(current),
                    _ => {}
                }
            }
            let stop = matches!(&op, Op::RenewDisruption(r) if r.phase() == Phase::SafeToStop);
            let grant = stop || matches!(op, Op::AcquireDisruption(_));
            let released = match &op {
                Op::ReleaseDisruption(op) => self.state.disruption_lease(op.lease_id).cloned(),
                _ => None,
            };
            let decision = match &op {
                Op::AcquireDisruption(op) => op.decision,
                Op::RenewDisruption(op) => op.decision,
                _ => None,
            };
            let is_late = decision.is_some_and(|decision| decision.revision < self.state.revision());
            // Asked again, a lease that has the phase is only kept alive.
            let is_safe =
                |id| self.state.disruption_lease(id).is_some_and(|l| l.phase() == Phase::SafeToStop);
            let is_repeated = matches!(&op, Op::RenewDisruption(op) if is_safe(op.lease_id));
            let Some(result) = self.deliver(Sent { op, ..sent }) else { continue };
            if let Some(mut lease) = released {
                let kept = self.state.disruption_lease(lease.lease_id).map(|kept| kept.stores.clone());
                self.count(if kept.is_some() { "released in part" } else { "released" });
                lease.stores.retain(|id| !kept.iter().flatten().any(|kept| kept == id));
                self.check_release(&lease);
            }
            if let Some(lease) = result.disruption_lease.filter(|_| grant && !is_repeated) {
                self.count(if asking::asks(decider) { "granted by asking" } else { "granted by hearing" });
                if is_late {
                    self.count("granted after other changes");
                }
                let is_here = |c: &&Config| c.stores.values().any(|id| lease.stores.contains(id));
                if self.truth.configs.values().filter(is_here).any(|config| config.incoming.is_some()) {
                    self.count("granted during a cut-over");
                }
                self.check_grant(&lease, stop);
            }
        }
    }

    /// Asks the truth whether the stores were back: since the holder said so, each was well at some tick.
    fn check_release(&mut self, lease: &v1::DisruptionLease) {
        let ticks = (self.tick - lease.phase_since_ms / TICK_MS).min(WINDOW as u64) as usize;
        let since: Vec<&Moment> = self.past.iter().rev().take(ticks).collect();
        for replica in self.state.shards().flat_map(crate::apply::replicas) {
            let well = |m: &&Moment| m.up.contains(&replica.store_id) && m.near.contains(&replica.replica_id);
            let voter = replica.role() == v1::Role::Voter && lease.stores.contains(&replica.store_id);
            if voter && !since.iter().any(well) {
                self.wrong =
                    Some(format!("tick {}: {:?} was released and is not back", self.tick, lease.stores));
            }
        }
    }

    /// Asks the truth whether a grant was right.
    fn check_grant(&mut self, lease: &v1::DisruptionLease, stop: bool) {
        let gone: BTreeSet<u64> =
            self.state.disruption_leases().flat_map(|l| l.stores.iter().copied()).collect();
        // Also the child of a split that metadata does not have yet.
        for (id, config) in self.truth.configs.clone() {
            let mut configs: Vec<Config> =
                self.past.iter().filter_map(|m| m.configs.get(&id).cloned()).collect();
            configs.dedup();
            let touched = |c: &Config| c.stores.values().any(|s| lease.stores.contains(s));
            if !configs.iter().all(touched) {
                continue;
            }
            let min_available = self.state.table(config.table_id).map_or(0, |t| t.min_available as usize);
            let is_single = configs.iter().any(|c| c.stores.len() == 1);
            if lease.kind() == DisruptionKind::Restart && min_available == 0 && is_single {
                continue; // Its owner lets it be away.
            }
            if !configs.iter().any(|c| self.bears(c, lease, &gone, min_available)) {
                self.wrong = Some(format!(
                    "tick {}: {:?} of {:?} (stop {stop}) with {gone:?} gone breaks shard {id}: {configs:?}",
                    self.tick,
                    lease.kind(),
                    lease.stores
                ));
            }
            let led_here = |m: &Moment| {
                let leader = m.leaders.get(&id).and_then(|l| m.configs[&id].stores.get(l));
                leader.is_some_and(|s| lease.stores.contains(s))
            };
            if stop && self.past.iter().all(led_here) {
                self.wrong = Some(format!(
                    "tick {}: {:?} stop with the leader of shard {id}",
                    self.tick, lease.stores
                ));
            }
        }
    }

    fn bears(
        &self,
        config: &Config,
        lease: &v1::DisruptionLease,
        gone: &BTreeSet<u64>,
        min_available: usize,
    ) -> bool {
        let well =
            |id: &u64, store: &u64| self.past.iter().any(|m| m.up.contains(store) && m.near.contains(id));
        let count = |half: &BTreeSet<u64>, without: &BTreeSet<u64>| {
            let stores = half.iter().filter_map(|id| config.stores.get(id).map(|s| (id, s)));
            stores.filter(|(id, store)| !without.contains(store) && well(id, store)).count()
        };
        let enough = |half: &BTreeSet<u64>| count(half, gone) >= (half.len() / 2 + 1).max(min_available);
        if config.halves().all(enough) {
            return true;
        }
        // The ground of a restart: what is asked for has not run, so it takes nothing away.
        let here = config.stores.values().filter(|s| lease.stores.contains(s));
        let out = |store: &u64| self.past.iter().any(|m| !m.up.contains(store));
        lease.kind() == DisruptionKind::Restart && here.clone().all(out)
    }
}

/// What went wrong first in so many worlds, and what has happened in them.
fn search(broken: Broken, worlds: u64) -> (Option<String>, Counts) {
    let mut done = Counts::new();
    for seed in 0..worlds {
        let mut model = world(seed, broken);
        model.run();
        for (what, count) in model.counts {
            *done.entry(what).or_default() += count;
        }
        if let Some(wrong) = model.wrong {
            return (Some(format!("seed {seed}, {wrong}")), done);
        }
    }
    (None, done)
}

/// More of them: `UNDB_GATE_WORLDS=20000 cargo test --release -p undb-meta no_grant_ever`.
fn worlds() -> u64 {
    let usual = if std::env::var_os("UNDB_LONG").is_some() { 300 } else { 100 };
    std::env::var("UNDB_GATE_WORLDS").ok().and_then(|n| n.parse().ok()).unwrap_or(usual)
}

#[test]
fn no_grant_ever_breaks_a_quorum() {
    let (wrong, counts) = search(Broken::Nothing, worlds());
    assert_eq!(wrong, None);
    // A gate that denies everything is safe too.
    // The bounds below are for 300 worlds, so a shorter search is scaled up.
    let often = |what: &str| counts.get(what).copied().unwrap_or(0) as u64 * 300 / worlds().min(300);
    assert!(often("granted by asking") + often("granted by hearing") > 1000, "{counts:?}");
    let all = ["granted by asking", "granted after other changes", "released", "split", "merged", "migrated"];
    assert!(all.iter().all(|what| often(what) > 100), "{counts:?}");
    let circumstances = [
        "asked during a split",
        "asked during a merge",
        "asked during a migration",
        "asked during a cut-over",
        "granted during a cut-over",
        "asked while cut off from metadata",
        "asked while cut off from stores",
        "control lease changed hands",
        "partitions changed hands",
        "fenced by the control lease",
        "fenced by a partition",
    ];
    assert!(circumstances.iter().all(|what| often(what) > 20), "{counts:?}");
    // Rare: it takes a lease of two stores, of which only one comes back.
    assert!(often("released in part") > 0, "{counts:?}");
    println!("{counts:#?}");
}

/// The test of the test. The rules that are not here (a second report, a store's own word, agreement with
/// metadata) look ahead or double another; the cases test them.
#[test]
fn a_gate_with_one_rule_off_is_found_out() {
    let rules = [
        Rule::Fresh,
        Rule::LeaderKnown,
        Rule::BothHalves,
        Rule::Quorum,
        Rule::MinAvailable,
        Rule::CaughtUp,
        Rule::OtherLeases,
        Rule::LeaderElsewhere,
        Rule::NothingLost,
    ];
    let broken = rules.map(Broken::Rule).into_iter().chain([Broken::CompareAndSet, Broken::Proof]);
    let missed: Vec<Broken> = broken.filter(|b| search(*b, 300).0.is_none()).collect();
    assert_eq!(missed, [], "the model does not notice that these do not work");
}
