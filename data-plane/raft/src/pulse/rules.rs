//! What a replica remembers of its peers' answers, and what it does next. Pure.

use super::promise::Promise;
use super::stalls::Stalls;
use crate::config::Timing;
use crate::kinds::LeaderId;
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::Instant;

/// What is known of another store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sight {
    /// Not asked yet, or it does not understand the question.
    #[default]
    Unknown,
    /// No alarm was missed after `since`, and it was alive at `alive` or later.
    Answers {
        since: Instant,
        alive: Instant,
    },
    Silent,
}

impl Sight {
    pub fn alive(&self) -> Option<Instant> {
        let Self::Answers { alive, .. } = self else { return None };
        Some(*alive)
    }

    pub fn since(&self) -> Option<Instant> {
        let Self::Answers { since, .. } = self else { return None };
        Some(*since)
    }

    /// True when nothing but time has passed.
    pub fn goes_on_as(&self, next: &Self) -> bool {
        self == next || (self.since().is_some() && self.since() == next.since())
    }
}

/// An append or heartbeat that a peer took.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ack {
    pub replica: u64,
    pub leader: LeaderId,
    /// Not later than the message left. The peer gives no vote for one lease from then on.
    pub sent: Instant,
    /// The commit index that it carried.
    pub commit: Option<u64>,
}

/// A replica that leads.
pub(crate) struct Leading<'a> {
    pub id: LeaderId,
    /// The voters; two halves while they change.
    pub configs: &'a [BTreeSet<u64>],
    pub commit: Option<u64>,
    pub peers: Vec<Peer>,
}

impl Leading<'_> {
    /// Returns the peers whose stores are not known to be down.
    pub fn reachable(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.sight != Sight::Silent)
    }
}

/// Another replica, and its store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub replica: u64,
    pub store: u64,
    pub sight: Sight,
    /// Its log is as long as the leader's.
    pub has_all: bool,
}

/// A replica that does not lead.
pub(crate) struct Following {
    /// Who has its vote.
    pub vote: LeaderId,
    /// That one, if it was elected and is another member.
    pub leader: Option<Peer>,
    pub is_voter: bool,
    /// No other replica votes.
    pub is_alone: bool,
}

/// What a replica does now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Sleep,
    /// Nothing, but look again.
    Wait,
    Heartbeat,
    /// For election.
    Stand,
    /// Ask the leader whether it leads; its store vouches for a yes.
    Ask,
}

/// What others may take a replica for. Each change is an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Posture {
    Leads(LeaderId),
    /// It hands over, or has no quorum.
    Falters(LeaderId),
    VotedFor(LeaderId),
}

/// Of one replica.
pub(crate) struct Memory {
    replica: u64,
    timing: Timing,
    posture: Option<Posture>,
    is_alarming: bool,
    /// When each store last raised an alarm for this shard.
    alarms: Vec<(u64, Instant)>,
    /// The stores by whose fate it is woken.
    pub watched: Vec<u64>,
    is_asleep: bool,
    /// Until then it slept or waited for a write, and had nothing to hear from anybody.
    woke: Option<Instant>,
    /// When its vote changed last.
    voted: Instant,

    /// The newest of each peer.
    acks: Vec<Ack>,
    pub stalls: Stalls,
    beat: Option<Instant>,
    /// How long after its last message a leader announces a commit that no further write has announced.
    pub announce_after: Duration,
    /// When a sleeping leader must be woken for that.
    pub announce_at: Option<Instant>,
    /// Those that have no outcome yet.
    pub writes: usize,
    /// Up to where its log is to be purged.
    pub purge_index: Option<u64>,
    /// A follower that lacks entries up to here gets no more of them.
    pub given_up_index: Option<u64>,
    /// How often a request for a purge may have been lost, because the replica's owner changed.
    pub purge_epoch: u64,
    /// Somebody waits for a quorum to take a message that is sent after this.
    wanted: Option<Instant>,
    /// Like `wanted`, for a read lease that is in use. Nobody waits for it, so a heartbeat in a list is enough.
    renewal: Option<Instant>,
    /// A follower did not accept a heartbeat in a list since the group last slept.
    was_list_refused: bool,
    /// It told another replica to take over from this leader: that one needs no lease to end.
    handed_over: Option<(LeaderId, u64)>,
    /// The highest vote that it gave to another.
    granted: Option<LeaderId>,
    /// The terms of its latest unbroken run of re-elections.
    tenure: Option<RangeInclusive<u64>>,

    pub promise: Promise,
    /// False while a lease may rest on what it did before it was opened, or its log may lack something.
    pub may_stand: bool,
    /// When its leader was heard last, or raised an alarm.
    heard: Instant,
    /// When that one's store stopped vouching for it.
    doubted: Instant,
    /// A leader said yes to a question of this time.
    trusted: Option<(LeaderId, Instant)>,
    asked: Option<Instant>,
    stood: Option<Instant>,
    /// From 0 to 1: where in its span the next election is.
    chance: f64,
}

impl Memory {
    pub fn new(replica: u64, timing: Timing, now: Instant) -> Self {
        Self {
            replica,
            timing,
            posture: None,
            is_alarming: false,
            alarms: Vec::new(),
            watched: Vec::new(),
            is_asleep: false,
            woke: None,
            voted: now,
            acks: Vec::new(),
            stalls: Stalls::default(),
            beat: None,
            announce_after: Duration::ZERO,
            announce_at: None,
            writes: 0,
            purge_index: None,
            given_up_index: None,
            purge_epoch: 0,
            wanted: None,
            renewal: None,
            was_list_refused: false,
            handed_over: None,
            granted: None,
            tenure: None,
            promise: Promise::new(timing.election_max),
            may_stand: false,
            heard: now,
            doubted: now,
            trusted: None,
            asked: None,
            stood: None,
            chance: 0.0,
        }
    }

    pub fn is_asleep(&self) -> bool {
        self.is_asleep
    }

    /// True once after each change that others must hear of.
    pub fn take_alarm(&mut self) -> bool {
        std::mem::take(&mut self.is_alarming)
    }

    /// The replica's next owner knows of no purge, so it would never send a snapshot to a follower that gets no entries.
    pub fn forget_laggards(&mut self) {
        (self.given_up_index, self.purge_epoch) = (None, self.purge_epoch + 1);
    }

    /// It was closed, or has stopped.
    pub fn end(&mut self) {
        self.take_posture(None);
        self.is_asleep = false;
    }

    pub fn hear_alarm(&mut self, store: u64, now: Instant) {
        self.alarms.retain(|(known, _)| *known != store);
        self.alarms.push((store, now));
    }

    fn alarm(&self, store: u64) -> Option<Instant> {
        self.alarms.iter().find(|(known, _)| *known == store).map(|(_, at)| *at)
    }

    /// Until when the peer's store vouches for its answer to a question of that time.
    fn vouched(&self, peer: &Peer, asked: Instant) -> Option<Instant> {
        let is_watched = peer.sight.since()? < asked && self.alarm(peer.store) < Some(asked);
        peer.sight.alive().filter(|_| is_watched)
    }

    fn take_posture(&mut self, posture: Option<Posture>) {
        self.is_alarming |= std::mem::replace(&mut self.posture, posture) != posture;
    }

    fn begin_look(&mut self, vote: LeaderId, now: Instant, chance: f64) {
        self.announce_at = None;
        let before =
            self.posture.map(|(Posture::Leads(id) | Posture::Falters(id) | Posture::VotedFor(id))| id);
        if before != Some(vote) {
            (self.voted, self.heard, self.chance) = (now, now, chance);
            // Nobody was vouched for to this leader, and what an earlier one knew of replicas that are gone can go.
            self.woke = None;
            self.acks.retain(|ack| ack.leader >= vote);
        } else if self.is_asleep {
            self.woke = Some(now);
        }
    }

    fn end_look(&mut self, step: Step) -> Step {
        self.is_asleep = step == Step::Sleep;
        self.was_list_refused &= !self.is_asleep;
        step
    }
}

/// A leader.
impl Memory {
    pub fn acknowledge(&mut self, ack: Ack) {
        match self.acks.iter_mut().find(|known| known.replica == ack.replica) {
            // Heartbeats and appends travel apart, and overtake each other.
            Some(known) if known.leader == ack.leader => {
                (known.sent, known.commit) = (known.sent.max(ack.sent), known.commit.max(ack.commit));
            }
            Some(known) if known.leader < ack.leader => *known = ack,
            Some(_) => {}
            None => self.acks.push(ack),
        }
    }

    fn ack(&self, leader: LeaderId, replica: u64) -> Option<&Ack> {
        self.acks.iter().find(|ack| ack.replica == replica && ack.leader == leader)
    }

    /// Returns when the newest message that a peer has acknowledged was sent.
    pub fn acked(&self, leader: LeaderId, replica: u64) -> Option<Instant> {
        self.ack(leader, replica).map(|ack| ack.sent)
    }

    /// A quorum took messages that were sent at this time or later.
    pub fn quorum_acked(&self, leader: LeaderId, configs: &[BTreeSet<u64>], now: Instant) -> Option<Instant> {
        self.of_quorum(configs, now, |replica| self.acked(leader, replica))
    }

    /// The latest time that a majority of each half has reached; this replica is always at `now`.
    fn of_quorum(
        &self,
        configs: &[BTreeSet<u64>],
        now: Instant,
        time: impl Fn(u64) -> Option<Instant>,
    ) -> Option<Instant> {
        let time = |replica: &u64| if *replica == self.replica { Some(now) } else { time(*replica) };
        let of_half = |voters: &BTreeSet<u64>| {
            let mut times: SmallVec<Instant, 5> = voters.iter().filter_map(time).collect();
            times.sort_unstable();
            times.iter().rev().nth(voters.len() / 2).copied()
        };
        configs.iter().map(of_half).min().flatten()
    }

    /// Asks for heartbeats until a quorum has taken one that is sent after `at`.
    pub fn want_quorum(&mut self, at: Instant) {
        self.wanted = self.wanted.max(Some(at));
    }

    /// Asks for the renewal of a read lease that began at `at`.
    pub fn want_renewal(&mut self, at: Instant) {
        self.renewal = self.renewal.max(Some(at));
    }

    /// Returns true if a heartbeat has nothing to tell the followers, and no result that openraft must see. A leader with a
    /// write in progress sends its heartbeats through openraft, so that it loses its quorum if it is stuck.
    pub fn may_list(&self, view: &Leading) -> bool {
        let is_informed = |peer: &Peer| {
            let knows_commit = self.ack(view.id, peer.replica).is_some_and(|ack| ack.commit >= view.commit);
            peer.sight.alive().is_some() && peer.has_all && knows_commit
        };
        let is_settled = self.writes == 0 && self.wanted.is_none() && self.leads_as(view.id);
        is_settled
            && !self.was_list_refused
            && view.reachable().next().is_some()
            && view.reachable().all(is_informed)
    }

    /// Makes the next look send an ordinary heartbeat.
    pub fn note_list_refused(&mut self) {
        (self.was_list_refused, self.beat) = (true, None);
    }

    /// Notes a heartbeat that somebody else sends.
    pub fn note_heartbeat(&mut self, now: Instant) {
        self.beat = Some(now);
    }

    pub fn hand_over(&mut self, leader: LeaderId, to: u64) {
        self.handed_over = self.handed_over.max(Some((leader, to)));
    }

    pub fn grant(&mut self, candidate: LeaderId) {
        self.granted = self.granted.max(Some(candidate));
    }

    /// Returns the leadership that this replica has ended in order to stand as this candidate.
    pub fn succeeds_itself(&self, candidate: LeaderId) -> Option<LeaderId> {
        let (leader, to) = self.handed_over?;
        (to == self.replica && leader.term + 1 == candidate.term).then_some(leader)
    }

    /// Records that this replica has led in `term` and in the next, and no other replica in between.
    pub fn extend_tenure(&mut self, term: u64) {
        self.tenure = Some(self.tenure(term)..=term + 1);
    }

    /// Returns the first term of the tenure in which this replica leads in `term`.
    pub fn tenure(&self, term: u64) -> u64 {
        self.tenure.as_ref().filter(|terms| terms.contains(&term)).map_or(term, |terms| *terms.start())
    }

    /// Who may be elected with this leader's own help, and so within its lease.
    pub fn successor(&self, leader: LeaderId) -> Option<u64> {
        let handed = self.handed_over.filter(|(from, _)| *from >= leader).map(|(_, to)| to);
        handed.or(self.granted.filter(|candidate| *candidate > leader).map(|candidate| candidate.node_id))
    }

    /// True when it was found leading and not faltering. Should that end, an alarm follows.
    pub fn leads_as(&self, leader: LeaderId) -> bool {
        self.posture == Some(Posture::Leads(leader))
    }

    /// Returns the leadership under which this replica sends entries to a store, if it does.
    pub fn replicates_to(&self, store: u64) -> Option<LeaderId> {
        match self.posture {
            Some(Posture::Leads(id) | Posture::Falters(id)) if self.watched.contains(&store) => Some(id),
            _ => None,
        }
    }

    pub fn falters_as(&self, leader: LeaderId) -> bool {
        self.posture == Some(Posture::Falters(leader))
    }

    /// Until when a peer is known to have been there and to have had everything, by its store's word.
    pub fn vouched_until(&self, leader: LeaderId, peer: &Peer) -> Option<Instant> {
        let alive = self.vouched(peer, self.ack(leader, peer.replica)?.sent)?;
        // Once there is work again, only its own answers count: it may be stuck, though its store is not.
        if self.is_asleep { Some(alive) } else { self.woke.min(Some(alive)) }
    }

    /// The same of a quorum.
    pub fn quorum_vouched_until(&self, view: &Leading, now: Instant) -> Option<Instant> {
        let peer = |replica| view.peers.iter().find(|peer| peer.replica == replica);
        self.of_quorum(view.configs, now, |replica| self.vouched_until(view.id, peer(replica)?))
    }

    pub fn look_leading(&mut self, view: &Leading, now: Instant, chance: f64) -> Step {
        self.begin_look(view.id, now, chance);
        let acked = self.quorum_acked(view.id, view.configs, now);
        self.wanted = self.wanted.filter(|wanted| acked <= Some(*wanted));
        self.renewal = self.renewal.filter(|renewal| acked <= Some(*renewal));
        let silence = now - acked.max(self.woke).unwrap_or(self.voted).max(self.voted);
        let is_leaving = self.successor(view.id).is_some();
        let is_cut_off = silence >= self.timing.election_max;
        let posture = if is_leaving || is_cut_off { Posture::Falters } else { Posture::Leads };
        self.take_posture(Some(posture(view.id)));
        let step = match is_leaving || self.keeps_quiet(silence) {
            true => Step::Wait,
            false => self.lead(view, now, is_cut_off),
        };
        if step == Step::Heartbeat {
            self.beat = Some(now);
        }
        self.end_look(step)
    }

    /// A leader without a quorum is quiet for half of the time. Its heartbeats would keep a follower that it still reaches from
    /// voting, and with that one the others may be a quorum (openraft, issue 2080).
    fn keeps_quiet(&self, silence: Duration) -> bool {
        let lease = self.timing.election_max;
        silence
            .checked_sub(lease)
            .is_some_and(|over| (over.as_nanos() / (2 * lease).as_nanos()).is_multiple_of(2))
    }

    fn lead(&mut self, view: &Leading, now: Instant, is_cut_off: bool) -> Step {
        let ack = |peer: &Peer| self.ack(view.id, peer.replica);
        let vouched = |peer: &Peer| self.vouched(peer, ack(peer)?.sent);
        let peer = |replica| view.peers.iter().find(|peer| peer.replica == replica);
        let has_quorum = !is_cut_off && self.of_quorum(view.configs, now, |r| vouched(peer(r)?)).is_some();
        // A store that comes back wakes the group.
        let counted = || view.peers.iter().filter(|peer| !has_quorum || peer.sight != Sight::Silent);
        let is_wanted = self.wanted.is_some() || self.renewal.is_some();
        let are_vouched = has_quorum && counted().all(|peer| vouched(peer).is_some());
        let is_calm = are_vouched && !is_wanted;
        if is_calm && self.writes == 0 && counted().all(|peer| peer.has_all) {
            let untold = counted().filter_map(ack).filter(|ack| ack.commit < view.commit);
            let Some(last_message) = untold.map(|ack| ack.sent).min() else { return Step::Sleep };
            // Only the commit is left to tell. The next write would, and a heartbeat costs half as much as one.
            if now < last_message + self.announce_after {
                self.announce_at = Some(last_message + self.announce_after);
                return Step::Sleep;
            }
        }
        // The answers to entries that are on their way say all that those to a heartbeat would. With a thousand shards that take
        // a write or two a second, it would go beside every other one.
        let patience = |peer: &Peer| match is_calm && (self.writes > 0 || !peer.has_all) {
            true => (4 * self.timing.heartbeat).min(self.timing.election_max / 2),
            false => self.timing.heartbeat,
        };
        let is_older = |at: Option<Instant>, age| at.is_none_or(|at| now - at >= age);
        let is_missed = |peer: &Peer| is_older(ack(peer).map(|ack| ack.sent), patience(peer));
        let is_needed = is_wanted || counted().any(is_missed);
        // If the stores answer and a follower has not answered the last heartbeat, it is most likely waiting in a queue of an
        // overloaded store. Another one would only add to that load, unless a quorum is needed and can be had without it.
        let is_unanswered = |peer: &Peer| ack(peer).map(|ack| ack.sent) < self.beat;
        let is_queued = are_vouched
            && if is_wanted { counted().all(is_unanswered) } else { counted().any(is_unanswered) };
        let pause = if is_queued { self.timing.election_max / 3 } else { Duration::ZERO };
        if is_needed && is_older(self.beat, pause.max(self.timing.heartbeat)) {
            Step::Heartbeat
        } else {
            Step::Wait
        }
    }
}

/// A follower.
impl Memory {
    pub fn hear_leader(&mut self, now: Instant) {
        self.heard = now;
    }

    /// Returns when the leader was last heard, or a later time.
    pub fn heard(&self) -> Instant {
        self.heard
    }

    /// Replaces openraft's lease for this leader with a promise that lasts at least as long.
    pub fn promise_since_heard(&mut self, leader: LeaderId) {
        self.promise.inherit_lease(leader, self.heard);
    }

    pub fn trust(&mut self, leader: LeaderId, asked: Instant) {
        self.trusted = Some((leader, asked));
    }

    /// An election that had to wait for its turn is not needed when a leader or a candidate was heard meanwhile.
    pub fn has_heard_since(&self, at: Instant) -> bool {
        self.heard > at || self.trusted.is_some()
    }

    /// An election is over. The next is timed from now, or a slow disk would never let one end.
    pub fn note_stood(&mut self, now: Instant, chance: f64) {
        (self.stood, self.chance) = (Some(now), chance);
    }

    /// Until when the leader is known to have led, by its store's word.
    pub fn leader_vouched_until(&self, view: &Following) -> Option<Instant> {
        let (_, asked) = self.trusted.filter(|(leader, _)| *leader == view.vote)?;
        self.vouched(view.leader.as_ref()?, asked)
    }

    pub fn look_following(&mut self, view: &Following, now: Instant, chance: f64) -> Step {
        self.begin_look(view.vote, now, chance);
        self.take_posture(Some(Posture::VotedFor(view.vote)));
        let step = self.follow(view, now);
        if step == Step::Ask {
            self.asked = Some(now);
        }
        self.end_look(step)
    }

    fn follow(&mut self, view: &Following, now: Instant) -> Step {
        if !view.is_voter || self.leader_vouched_until(view).is_some() {
            return Step::Sleep;
        }
        if let (Some(_), Some(leader)) = (self.trusted.take(), &view.leader) {
            self.doubted = now;
            // After an alarm a successor may be on its way. Nobody waits for a store that has died.
            self.heard = self.alarm(leader.store).map_or(self.heard, |alarm| alarm.max(self.heard));
        }
        let Timing { heartbeat, election_min, election_max, .. } = self.timing;
        let round = election_min + (election_max - election_min).mul_f64(self.chance);
        let due = match view.leader {
            _ if view.is_alone => now,
            Some(_) if self.stood > Some(self.doubted.max(self.heard)) => self.heard + election_max,
            // The others refuse until their lease is over, which that of a group that slept is.
            Some(_) => self.doubted.max(self.heard + election_max) + election_min.mul_f64(self.chance),
            None => self.heard + round,
        };
        // Stores notice a death up to a ping apart, and until then refuse even the question. Its vote would have changed had there
        // been an election.
        let was_early = view.leader.is_some_and(|leader| leader.sight == Sight::Silent)
            && now - self.doubted < election_max;
        let pause = if was_early { heartbeat.mul_f64(1.0 + self.chance) } else { round };
        if self.may_stand && now >= due && self.stood.is_none_or(|at| now - at >= pause) {
            return Step::Stand;
        }
        let can_ask = view.leader.is_some_and(|leader| leader.sight.alive().is_some());
        match can_ask && self.asked.is_none_or(|at| now - at >= heartbeat) {
            true => Step::Ask,
            false => Step::Wait,
        }
    }
}

#[cfg(test)]
mod tests;
