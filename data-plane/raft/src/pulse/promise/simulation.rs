//! A seeded simulation of read leases that rest only on heartbeat lists, with crashes, partitions, slow messages, drifting
//! clocks and suspended machines.
//!
//! Promises, acknowledgements and the length of a lease are the real code. Elections are a model of openraft's, without the
//! protection that appends give. A read is stale if it is served after a later leader has been elected.

use super::{Candidacy, Promise};
use crate::config::Timing;
use crate::kinds::LeaderId;
use crate::lease::read_lease;
use crate::pulse::{Ack, Memory};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

const STEP: Duration = Duration::from_millis(25);
const STEPS: u32 = 1200;
const SEEDS: u64 = 300;

/// The conditions of a lease. A run can leave one out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    /// A follower gives no vote while it has promised not to.
    VoterKeepsPromise,
    /// It does not ask for votes either.
    CandidateKeepsPromise,
    /// It gives no promise after a vote that its published state does not show yet.
    NoPromiseAfterVote,
    /// It gives a promise only to the leader that its vote names.
    PromiseOnlyToOwnLeader,
    /// After a restart it gives no vote for one lease.
    QuietAfterRestart,
    /// The lease counts from when the heartbeat was sent.
    CountFromSending,
    /// The lease is shorter than the promise.
    MarginForDrift,
    /// A lease ends when its machine was suspended.
    NoticeSuspension,
    /// A leader ends its lease before it transfers its leadership.
    EndBeforeTransfer,
    /// A leader ends its lease before it votes.
    EndBeforeVote,
}

use Condition::*;

#[derive(Clone, Copy)]
enum Message {
    /// The first append of a new leader.
    Elected(LeaderId),
    Heartbeat(LeaderId, Instant),
    Accepted(LeaderId, Instant),
    Transfer(LeaderId),
    Vote(Candidacy),
    Granted(LeaderId),
}

/// A vote, and whether its candidate is known to be elected.
type Vote = (LeaderId, bool);

struct Replica {
    clock: Instant,
    /// How far the clock advances in a step.
    tick: Duration,
    /// The only state that survives a crash.
    vote: Vote,
    /// The vote as openraft's metrics show it, some time after it has changed.
    published: Vote,
    /// It has asked for votes since its start.
    has_stood: bool,
    memory: Memory,
    quiet_until: Instant,
    suspended_steps: u32,
    resumed: Option<Instant>,
}

struct Simulation {
    without: Option<Condition>,
    random: SmallRng,
    timing: Timing,
    voters: [BTreeSet<u64>; 1],
    replicas: Vec<Replica>,
    step: u32,
    /// The step of delivery, the sender, the receiver and the message.
    network: Vec<(u32, usize, usize, Message)>,
    is_cut: [[bool; 3]; 3],
    latest_leader: Option<LeaderId>,
    reads: u64,
    stale_reads: u64,
}

impl Simulation {
    fn run(seed: u64, without: Option<Condition>) -> Self {
        let (mut random, timing, start) = (SmallRng::seed_from_u64(seed), Timing::default(), Instant::now());
        let vote = (LeaderId { term: 0, node_id: 0 }, false);
        let replica = |id| Replica {
            clock: start,
            tick: STEP.mul_f64(if random.random() { 0.955 } else { 1.045 }),
            vote,
            published: vote,
            has_stood: false,
            memory: Memory::new(id, timing, start),
            quiet_until: start,
            suspended_steps: 0,
            resumed: None,
        };
        let mut simulation = Self {
            replicas: (0..3).map(replica).collect(),
            without,
            random,
            timing,
            voters: [BTreeSet::from([0, 1, 2])],
            step: 0,
            network: Vec::new(),
            is_cut: Default::default(),
            latest_leader: None,
            reads: 0,
            stale_reads: 0,
        };
        while simulation.step < STEPS {
            simulation.step += 1;
            (0..3).for_each(|id| simulation.advance(id));
        }
        simulation
    }

    fn has(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    fn happens(&mut self, once_in: u32) -> bool {
        self.random.random_ratio(1, once_in)
    }

    fn advance(&mut self, id: usize) {
        let replica = &mut self.replicas[id];
        if replica.suspended_steps > 0 {
            replica.suspended_steps -= 1;
            replica.resumed = Some(replica.clock);
            return;
        }
        replica.clock += replica.tick;
        self.read(id);
        self.inject_faults(id);
        let step = self.step;
        let due: Vec<_> = self.network.extract_if(.., |(at, _, to, _)| *to == id && *at <= step).collect();
        due.into_iter().for_each(|(_, from, _, message)| self.receive(id, from, message));
        if self.happens(6) {
            self.replicas[id].published = self.replicas[id].vote;
        }
        let Replica { clock, quiet_until, ref memory, .. } = self.replicas[id];
        let is_leaving = self.leadership(id).is_some_and(|leader| memory.successor(leader).is_some());
        // The first moment after a promise is the most dangerous one for an election.
        let patience =
            if memory.promise.until.is_some_and(|until| clock < until + 2 * STEP) { 1 } else { 40 };
        match self.leadership(id) {
            Some(leader) if !is_leaving && self.happens(8) => {
                self.broadcast(id, Message::Heartbeat(leader, clock))
            }
            Some(leader) if self.happens(300) => {
                let successor = (id + 1) % 3;
                if self.has(EndBeforeTransfer) {
                    self.replicas[id].memory.hand_over(leader, successor as u64);
                }
                self.send(id, successor, Message::Transfer(leader));
            }
            None if clock >= quiet_until && self.happens(patience) => self.stand(id, None),
            _ => {}
        }
    }

    fn inject_faults(&mut self, id: usize) {
        if self.happens(300) {
            self.is_cut = Default::default();
            let (other, is_isolated) = (self.random.random_range(0..3), self.happens(2));
            self.is_cut[id][other] = true;
            for other in (0..3).filter(|_| is_isolated) {
                (self.is_cut[id][other], self.is_cut[other][id]) = (true, true);
            }
        }
        if self.happens(500) {
            self.replicas[id].suspended_steps = self.random.random_range(1..200);
        }
        if self.happens(300) {
            let quiet = if self.has(QuietAfterRestart) { self.timing.election_max } else { Duration::ZERO };
            let replica = &mut self.replicas[id];
            // A leader that restarts must be elected again.
            replica.vote.1 &= replica.vote.0.node_id != id as u64;
            (replica.published, replica.has_stood) = (replica.vote, false);
            replica.memory = Memory::new(id as u64, self.timing, replica.clock);
            replica.quiet_until = replica.clock + quiet;
        }
    }

    fn leadership(&self, id: usize) -> Option<LeaderId> {
        let (leader, is_elected) = self.replicas[id].published;
        (is_elected && leader.node_id == id as u64).then_some(leader)
    }

    fn read(&mut self, id: usize) {
        let Some(leader) = self.leadership(id) else { return };
        let Replica { clock, resumed, ref memory, .. } = self.replicas[id];
        let promise = self.timing.election_max;
        let lease = if self.has(MarginForDrift) { read_lease(promise) } else { promise };
        let has_lease = memory.quorum_acked(leader, &self.voters, clock).is_some_and(|at| clock - at < lease);
        let was_suspended = self.has(NoticeSuspension) && resumed.is_some_and(|at| clock - at <= promise);
        if has_lease && !was_suspended && memory.successor(leader).is_none() {
            self.reads += 1;
            self.stale_reads += u64::from(self.latest_leader > Some(leader));
        }
    }

    fn stand(&mut self, id: usize, transferred_by: Option<LeaderId>) {
        let candidate = LeaderId { term: self.replicas[id].vote.0.term + 1, node_id: id as u64 };
        let (candidacy, keeps_promise) =
            (Candidacy { candidate, transferred_by }, self.has(CandidateKeepsPromise));
        let replica = &mut self.replicas[id];
        if replica.memory.promise.admit(candidacy, replica.clock) || !keeps_promise {
            (replica.vote, replica.has_stood) = ((candidate, false), true);
            self.broadcast(id, Message::Vote(candidacy));
        }
    }

    fn receive(&mut self, id: usize, from: usize, message: Message) {
        let without = self.without;
        let has = |condition| without != Some(condition);
        let Replica { clock: now, vote, published, has_stood, memory, quiet_until, .. } =
            &mut self.replicas[id];
        match message {
            Message::Elected(leader) => *vote = (*vote).max((leader, true)),
            Message::Heartbeat(leader, sent) => {
                let follows = *published == (leader, true) || !has(PromiseOnlyToOwnLeader);
                if !follows {
                    // The leader falls back to an ordinary heartbeat.
                    *vote = (*vote).max((leader, true));
                    return;
                }
                if !has(NoPromiseAfterVote) {
                    memory.promise = Promise { admitted: None, ..memory.promise };
                }
                if memory.promise.give(leader, *now) {
                    self.send(id, from, Message::Accepted(leader, sent));
                }
            }
            Message::Accepted(leader, sent) => {
                let sent = if has(CountFromSending) { sent } else { *now };
                memory.acknowledge(Ack { replica: from as u64, leader, sent, commit: None });
            }
            Message::Transfer(leader) if vote.0 == leader => self.stand(id, Some(leader)),
            Message::Vote(candidacy) => {
                let is_quiet = now < quiet_until && candidacy.transferred_by != Some(vote.0);
                if is_quiet || (!memory.promise.admit(candidacy, *now) && has(VoterKeepsPromise)) {
                    return;
                }
                if candidacy.candidate > vote.0 {
                    *vote = (candidacy.candidate, false);
                    if has(EndBeforeVote) {
                        memory.grant(candidacy.candidate);
                    }
                    self.send(id, from, Message::Granted(candidacy.candidate));
                }
            }
            Message::Granted(candidate) if *has_stood && *vote == (candidate, false) => {
                vote.1 = true;
                self.latest_leader = self.latest_leader.max(Some(candidate));
                self.broadcast(id, Message::Elected(candidate));
            }
            Message::Transfer(_) | Message::Granted(_) => {}
        }
    }

    fn broadcast(&mut self, from: usize, message: Message) {
        (0..3).filter(|to| *to != from).for_each(|to| self.send(from, to, message));
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        let delay = if self.happens(6) { self.random.random_range(0..120) } else { 0 };
        if !self.is_cut[from][to] {
            self.network.push((self.step + delay, from, to, message));
        }
    }
}

#[test]
fn no_read_is_stale_with_all_conditions() {
    let mut reads = 0;
    for seed in 0..SEEDS {
        let simulation = Simulation::run(seed, None);
        assert_eq!(simulation.stale_reads, 0, "seed {seed}");
        reads += simulation.reads;
    }
    assert!(reads > SEEDS * u64::from(STEPS) / 10, "leases held for only {reads} steps");
}

#[test]
fn each_condition_is_needed_to_prevent_a_stale_read() {
    for condition in [
        VoterKeepsPromise,
        CandidateKeepsPromise,
        NoPromiseAfterVote,
        PromiseOnlyToOwnLeader,
        QuietAfterRestart,
        CountFromSending,
        MarginForDrift,
        NoticeSuspension,
        EndBeforeTransfer,
        EndBeforeVote,
    ] {
        let is_stale = |seed| Simulation::run(seed, Some(condition)).stale_reads > 0;
        assert!((0..10 * SEEDS).any(is_stale), "no stale read without {condition:?}");
    }
}
