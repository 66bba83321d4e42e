//! A replica whose log may have lost what it had acknowledged (`Log::is_unconfirmed`): the tail was cut when it was
//! opened, and nothing could prove that a crash had torn it. If it voted as before, it could help to elect a leader
//! that lacks a committed write.
//!
//! ```text
//! in doubt --all other voters said how far their logs are--> bounded: votes for whoever has as much
//!     |                                                          |
//!     +--a leader's commit in its own term, past where its log--> sound <
//!        ended after this replica had started
//! ```
//! ## Invariants
//! - First of all it asks which vote it may have lost, and acknowledges nothing until then (`recall.rs`).
//! - After that it takes entries and snapshots, but while in doubt it neither votes nor stands.
//! - The leader that it had acknowledged entries to may still lead, and counts it for them: they may be committed after
//!   it has lost them. So it is sound only once it has all that the leader's log held when asked after the start; what
//!   it had acknowledged is in there. The leader sends that once more (`transport/network/refill.rs`). A commit alone
//!   says nothing: openraft takes it also from entries that it refuses because those before them are missing.
//! - It is sound only once that is on the disk: until then a power failure could take it again, and nobody would know.
//! - Bounded, it acts for the voter with the longest log: what was committed is in there. After a power failure
//!   everywhere, when all are in doubt, somebody is elected that way.
//! - When neither a leader nor all voters are heard for long, a quorum has to do, as if the log were whole: otherwise a
//!   lost disk after a power failure would stop the shard for ever. IMPORTANT: not for a replica that has lost for
//!   certain what it had acknowledged (`Log::has_forgotten`). It may have been the only one of that quorum to have it.
//! - So too when a voter has said how far it is, and is gone again. What only its log has was committed only if one of
//!   those who are there has lost it, and that is what the rule above puts up with for a voter that never came. After
//!   the same time the quorum is asked anew, and what the other had said of its log is forgotten. What it said of its
//!   term is not: a vote in that one may be what was lost.
//! - If the voters that have forgotten entries form a quorum, they may have been the only ones with a committed entry. Even the
//!   longest log can then lack it, so they elect no leader until an administrator accepts the loss.

mod evidence;
mod recall;

use crate::codec;
use crate::error::log_io;
use crate::group::Group;
use crate::kinds::{Kinds, LeaderId, LogId, StoredMembership, to_raft};
use crate::storage::blocking;
use crate::transport::Traffic;
use crate::{GroupStatus, Member};
use futures::future::join_all;
use openraft::raft::VoteRequest;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::task::Wake;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use undb_log::{Log, LogError};
use undb_proto::v1::raft_message::Body;
use undb_types::GroupId;

/// In multiples of the longest election: how long all voters are waited for.
const GRACE: u32 = 15;

/// What a person can do where the rule for a lost disk does not hold.
const WAITS_FOR_ALL: &str = "cannot elect a leader: this replica has lost writes that it acknowledged, and no reachable \
                             voter is known to have them. Start the other voters, or see \
                             docs/operate/runbooks/restored-volume.md";

/// How far a replica is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// The term in which it voted last.
    pub term: u64,
    /// The last entry of its log.
    pub last: Option<LogId>,
    /// It may have acknowledged more than that.
    pub in_doubt: bool,
}

/// What a replica answers when it is asked for its position. An older build says no more than that.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answer {
    pub position: Position,
    /// Who has its vote in that term; 0: not known.
    pub voted_for: u64,
    /// The newest that it knows.
    pub membership: StoredMembership,
    /// It has certainly lost entries that it acknowledged.
    pub has_forgotten: bool,
}

/// A leader, and where its log ended when it was asked after this replica had started: what this replica had
/// acknowledged to it lies before.
#[derive(Clone, Copy, Debug)]
struct Leader {
    /// A term may see two leaders, one after the other.
    id: LeaderId,
    last: Option<LogId>,
}

impl Leader {
    /// What a replica has answered as this leader; none: it is in another term by now, or has itself lost a part of its
    /// log. Then its end says nothing about what it led.
    fn of_answer(id: LeaderId, answer: Position) -> Option<Self> {
        (answer.term == id.term && !answer.in_doubt).then_some(Self { id, last: answer.last })
    }
}

#[derive(Clone, Copy, Debug)]
enum State {
    Sound,
    /// In doubt, and it does not know yet which leaders it must refuse.
    Recalling,
    InDoubt,
    Bounded(Position),
}

/// What one replica may do in elections.
pub(crate) struct Doubt {
    state: watch::Sender<State>,
    /// `Log::has_forgotten` when the group was opened.
    pub has_forgotten: bool,
    /// The same of `Log::has_forgotten_vote`.
    has_forgotten_vote: bool,
    /// A leader has tried to replace entries that this replica knows to be committed.
    has_diverged: AtomicBool,
}

impl Doubt {
    pub fn new(in_doubt: bool) -> Self {
        let state = if in_doubt { State::Recalling } else { State::Sound };
        let (state, has_diverged) = (watch::Sender::new(state), AtomicBool::new(false));
        Self { state, has_forgotten: false, has_forgotten_vote: false, has_diverged }
    }

    /// As the log says. IMPORTANT: not on a thread that serves everybody. The log answers once it has written down that
    /// other groups are confirmed, and after a loss that is a small file for each of them.
    pub fn of(log: &Log, group: GroupId) -> Self {
        Self {
            has_forgotten: log.has_forgotten(group),
            has_forgotten_vote: log.has_forgotten_vote(group),
            ..Self::new(log.is_unconfirmed(group))
        }
    }

    /// True until a leader has vouched for the log.
    pub fn is_open(&self) -> bool {
        !matches!(*self.state.borrow(), State::Sound)
    }

    /// True when a leader may count it: it refuses those that it has voted away.
    pub fn may_follow(&self) -> bool {
        !matches!(*self.state.borrow(), State::Recalling)
    }

    /// True when it may give its vote. A term that others know may be one in which it voted already, and forgot;
    /// a question before the election (`real`: false) promises nothing.
    pub fn may_vote(&self, request: &VoteRequest<Kinds>, real: bool) -> bool {
        match *self.state.borrow() {
            State::Sound => true,
            State::Recalling | State::InDoubt => false,
            State::Bounded(least) => {
                let new_term = request.vote.leader_id().term > least.term;
                request.last_log_id >= least.last && (new_term || !real)
            }
        }
    }

    /// Binds it to what voters say now.
    fn bind(&self, least: Position) {
        self.state.send_modify(|state| {
            let known_term = match *state {
                State::Bounded(known) => known.term,
                State::Sound | State::Recalling | State::InDoubt => 0,
            };
            *state = State::Bounded(Position { term: least.term.max(known_term), ..least });
        });
    }

    /// Lets who waits to stand look again: its log may have grown.
    fn look_again(&self) {
        self.state.send_modify(|_| {});
    }

    /// Waits until it may stand for election with a log that ends where `last` says; false: never.
    pub async fn may_stand(&self, last: impl Fn() -> Option<LogId>) -> bool {
        let allowed = |state: &State| match state {
            State::Sound => true,
            State::Recalling | State::InDoubt => false,
            State::Bounded(least) => last() >= least.last,
        };
        self.state.subscribe().wait_for(allowed).await.is_ok()
    }
}

/// Where this replica is now.
fn position(group: &Group) -> Position {
    own_answer(group).position
}

/// What this replica tells one that asks.
pub(crate) fn own_answer(group: &Group) -> Answer {
    let state = group.inner.log.state(group.id());
    let (term, vote, membership) = group.inner.view.read(|metrics| {
        (metrics.current_term, *metrics.vote.leader_id(), (*metrics.membership_config).clone())
    });
    // During a re-election, the view still shows the previous vote.
    let stored = state.vote.and_then(|vote| codec::decode_vote(vote).ok());
    let vote = stored.map_or(vote, |stored| vote.max(*stored.leader_id()));
    let (term, last) = (term.max(vote.term), state.last.map(to_raft));
    let position = Position { term, last, in_doubt: group.inner.doubt.is_open() };
    let voted_for = if vote.term == term { vote.node_id } else { 0 };
    Answer { position, voted_for, membership, has_forgotten: group.has_forgotten() }
}

/// Ends the doubt about a group's log. Returns when it is over or the group is closed.
pub(crate) async fn settle(group: Group) {
    let inner = &group.inner;
    let (step, grace) = (inner.timing.heartbeat * 4, inner.timing.election_max * GRACE);
    // From then on a quorum has to do, unless a leader was heard meanwhile.
    let mut due = Instant::now() + grace;
    let mut watch = group.watch();
    let mut leader: Option<Leader> = None;
    let mut is_told = false;
    tracing::warn!(group = %inner.id, "the log may be missing entries; this replica will not vote until \
                                       it has heard from a leader or from all voters");
    if !recall::recall_vote(&group).await {
        // The group has stopped, as below.
        inner.doubt.state.send_replace(State::Sound);
        return;
    }
    inner.doubt.state.send_replace(State::InDoubt);
    loop {
        let status = group.status();
        if !status.running {
            // Whoever waits to stand for election has nothing to wait for.
            inner.doubt.state.send_replace(State::Sound);
            return;
        }
        // Each is asked once: the end of a log that is written to moves on.
        if leader.is_none_or(|known| Some(known.id) != leader_of(&status)) {
            leader = ask_leader(&group, &status).await;
        }
        if leader.is_some_and(|leader| is_vouched_for(&status, leader)) && confirm(&group, &status).await {
            return;
        }
        let mut silent = false;
        if Instant::now() >= due {
            let left = grace.saturating_sub(group.leader_age().await.unwrap_or(grace));
            silent = left.is_zero();
            // IMPORTANT: not at once. To its watchers this question is a change of the group, and wakes this loop.
            due = Instant::now() + left.max(step);
        }
        let in_doubt = matches!(*inner.doubt.state.borrow(), State::InDoubt);
        let quorum_is_enough = silent && !inner.doubt.has_forgotten;
        if in_doubt || quorum_is_enough {
            if let Some(least) = ask(&group, &status, quorum_is_enough).await {
                tracing::info!(group = %inner.id, ?least, "voters have said how far their logs are");
                inner.doubt.bind(least);
                due = Instant::now() + grace;
            } else if silent && inner.doubt.has_forgotten && !std::mem::replace(&mut is_told, true) {
                tracing::error!(group = %inner.id, in_status = true, "{WAITS_FOR_ALL}");
            }
        }
        inner.doubt.look_again();
        // What the group hears changes its status; silence is worth another question.
        let _changed = timeout(step, watch.changed()).await;
    }
}

/// Ends the doubt; false: what came back is not on the disk yet.
async fn confirm(group: &Group, status: &GroupStatus) -> bool {
    let (log, id) = (group.inner.log.clone(), group.id());
    let index = status.committed.map_or(0, |id| id.index);
    if let Err(error) = blocking(move || confirm_durable(&log, id, index).map_err(log_io)).await {
        tracing::warn!(group = %id, %error, "log not confirmed yet");
        return false;
    }
    group.inner.doubt.state.send_replace(State::Sound);
    // The owner reports a replica again only after its group was awake.
    group.inner.pulse.wake_by_ref();
    tracing::info!(group = %id, "log confirmed");
    true
}

/// IMPORTANT: openraft counts an entry as committed here as soon as it has taken it, and may not even have appended it.
fn confirm_durable(log: &Log, id: GroupId, index: u64) -> Result<(), LogError> {
    log.flush()?;
    log.wait_durable(id, index)?;
    log.confirm(id);
    Ok(())
}

/// True when a leader has said since the start how far its group is, this replica is as far, and the leader has
/// committed an entry of its own: then it knows of everything that was committed before.
fn is_vouched_for(status: &GroupStatus, leader: Leader) -> bool {
    let announced = status.cluster_committed.filter(|id| to_raft(*id).leader_id == leader.id);
    let has_all = leader_of(status) == Some(leader.id) && status.committed.map(to_raft) >= leader.last;
    announced.is_some() && status.committed >= announced && has_all
}

fn leader_of(status: &GroupStatus) -> Option<LeaderId> {
    Some(LeaderId { term: status.term, node_id: status.leader? })
}

/// Where the leader is; nobody counts this replica for anything once it leads itself.
async fn ask_leader(group: &Group, status: &GroupStatus) -> Option<Leader> {
    let id = leader_of(status)?;
    if status.is_leader {
        return Some(Leader { id, last: None });
    }
    let answer = ask_one(group, id.node_id, status.voters.get(&id.node_id)?).await?;
    Leader::of_answer(id, answer.position)
}

async fn ask_one(group: &Group, replica: u64, member: &Member) -> Option<Answer> {
    let peers = &group.inner.peers;
    let within = group.inner.timing.heartbeat * 4;
    let header = peers.header(group.id(), replica, member.store);
    let link = peers.link(member, Traffic::Control);
    match link.ask(header, Body::Position(Default::default()), within).await {
        Ok(Body::PositionReply(position)) => codec::decode_position(position).ok(),
        _ => None,
    }
}

/// The furthest of all voters, this one included; none: not all have answered.
async fn ask(group: &Group, status: &GroupStatus, quorum_is_enough: bool) -> Option<Position> {
    let others = status.voters.iter().filter(|(id, _)| **id != status.replica);
    let asked = others.map(|(id, member)| async move { Some((*id, ask_one(group, *id, member).await?)) });
    let answers: Vec<(u64, Answer)> = join_all(asked).await.into_iter().flatten().collect();
    let forgetful = answers.iter().filter(|(_, answer)| answer.has_forgotten).map(|(id, _)| *id);
    if is_quorum(status, &forgetful.chain(group.has_forgotten().then_some(status.replica)).collect()) {
        return None;
    }
    let answers: Vec<Position> = answers.into_iter().map(|(_, answer)| answer.position).collect();
    let further = |far: Position, one: Position| Position {
        term: far.term.max(one.term),
        last: far.last.max(one.last),
        ..far
    };
    is_enough(status, answers.len(), quorum_is_enough)
        .then(|| answers.into_iter().fold(position(group), further))
}

/// Returns true if these replicas are a majority of the voters, or of either half of a joint configuration.
fn is_quorum(status: &GroupStatus, replicas: &BTreeSet<u64>) -> bool {
    status.configs.iter().any(|voters| voters.intersection(replicas).count() > voters.len() / 2)
}

/// True when so many others make all voters, or a quorum. IMPORTANT: this replica stands for itself only if it is a voter
/// as far as it knows. Its promotion may be what it has lost, and then the voter that it takes the place of may be the
/// one that has what it had acknowledged.
fn is_enough(status: &GroupStatus, answers: usize, quorum_is_enough: bool) -> bool {
    let counted = answers + usize::from(status.voters.contains_key(&status.replica));
    let voters = status.voters.len();
    voters > 0 && (counted == voters || (quorum_is_enough && counted > voters / 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::Vote;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use undb_log::LogOptions;
    use undb_vfs::{Fault, OpKind, SimFs};

    fn at(term: u64, index: u64) -> Option<LogId> {
        Some(to_raft(undb_types::LogId { term, leader: 1, index }))
    }

    #[test]
    fn a_vote_goes_to_who_has_as_much_as_the_longest_log_in_a_new_term() {
        let doubt = Doubt::new(true);
        let asks = |term, last, real| doubt.may_vote(&VoteRequest::new(Vote::new(term, 2), last), real);
        assert!(!asks(9, at(5, 100), true));
        doubt.state.send_replace(State::Bounded(Position { term: 5, last: at(5, 10), in_doubt: false }));
        assert!(asks(6, at(5, 10), true));
        assert!(!asks(6, at(5, 9), true) && !asks(6, at(4, 99), true) && !asks(6, None, false));
        assert!(!asks(5, at(5, 10), true) && asks(5, at(5, 10), false));
        assert!(Doubt::new(false).may_vote(&VoteRequest::new(Vote::new(1, 2), None), true));
    }

    #[test]
    fn of_a_voter_that_is_gone_again_only_the_term_counts() {
        let doubt = Doubt::new(true);
        doubt.bind(Position { term: 7, last: at(5, 100), in_doubt: true });
        doubt.bind(Position { term: 6, last: at(5, 99), in_doubt: true });
        let votes = |term| doubt.may_vote(&VoteRequest::new(Vote::new(term, 2), at(5, 99)), true);
        assert!(votes(8) && !votes(7));
    }

    #[tokio::test]
    async fn a_log_that_was_too_short_stands_once_a_leader_has_made_it_long_enough_and_is_gone() {
        let doubt = Doubt::new(true);
        doubt.bind(Position { term: 5, last: at(5, 100), in_doubt: true });
        let index = AtomicU64::new(99);
        let mut stands = std::pin::pin!(doubt.may_stand(|| at(5, index.load(Ordering::Relaxed))));
        assert!(futures::poll!(stands.as_mut()).is_pending());
        index.store(100, Ordering::Relaxed);
        doubt.look_again();
        assert!(stands.await);
    }

    #[test]
    fn a_commit_below_what_was_acknowledged_ends_no_doubt() {
        let committed = |index| Some(undb_types::LogId { term: 5, leader: 1, index });
        let status = |index| GroupStatus {
            term: 5,
            leader: Some(1),
            committed: committed(index),
            cluster_committed: committed(index),
            ..GroupStatus::of(&openraft::RaftMetrics::new_initial(2))
        };
        let leader = Leader { id: LeaderId { term: 5, node_id: 1 }, last: at(5, 20) };
        // The leader may count this replica for 11 to 20, and commit them with another's answer.
        assert!(!is_vouched_for(&status(10), leader));
        assert!(is_vouched_for(&status(20), leader) && is_vouched_for(&status(25), leader));
        for id in [LeaderId { term: 4, node_id: 1 }, LeaderId { term: 5, node_id: 3 }] {
            assert!(!is_vouched_for(&status(25), Leader { id, ..leader }), "that was another leader's log");
        }
    }

    #[test]
    fn a_replica_that_knows_of_no_promotion_waits_for_all_who_vote() {
        let voters = (1..=3).map(|id| (id, Member::default())).collect();
        let voter = GroupStatus { voters, ..GroupStatus::of(&openraft::RaftMetrics::new_initial(2)) };
        assert!(is_enough(&voter, 2, false) && !is_enough(&voter, 1, false) && is_enough(&voter, 1, true));
        let learner = GroupStatus { replica: 4, ..voter };
        assert!(!is_enough(&learner, 2, false) && is_enough(&learner, 3, false));
        assert!(!is_enough(&learner, 1, true) && is_enough(&learner, 2, true));
    }

    #[test]
    fn a_former_leader_is_not_taken_for_the_one_of_the_term_it_has_gone_on_to() {
        let id = LeaderId { term: 5, node_id: 1 };
        let answer = Position { term: 5, last: at(5, 20), in_doubt: false };
        assert!(Leader::of_answer(id, answer).is_some_and(|leader| leader.last == answer.last));
        assert!(Leader::of_answer(id, Position { term: 6, ..answer }).is_none());
        assert!(Leader::of_answer(id, Position { in_doubt: true, ..answer }).is_none());
    }

    #[test]
    fn doubt_lasts_until_what_came_back_is_on_the_disk() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let group = GroupId { shard: undb_types::ShardId(1), replica: undb_types::ReplicaId(1) };
        let append = |log: &Log, index| {
            let id = undb_types::LogId { term: 1, leader: 1, index };
            let entry = undb_log::Entry { id, kind: codec::KIND_COMMAND, payload: vec![1u8; 100].into() };
            log.append(group, vec![entry], Box::new(|_result| {}));
        };
        let open = |fs: &SimFs| {
            let options = LogOptions { preallocate: false, reserve_bytes: 1 << 20, ..LogOptions::default() };
            Log::open(Arc::new(fs.clone()), dir.path(), options).expect("the log opens")
        };
        let log = open(&SimFs::new(dir.path()));
        append(&log, 0);
        log.close();
        // A list that cannot be read names every group.
        std::fs::write(dir.path().join("UNCONFIRMED"), b"").expect("written");
        let fs = SimFs::new(dir.path());
        let log = open(&fs);
        assert!(confirm_durable(&log, group, 1).is_err() && log.is_unconfirmed(group), "not even appended");
        fs.inject(Fault::new(OpKind::Sync, std::io::ErrorKind::Other).on(".seg"));
        append(&log, 1);
        assert!(confirm_durable(&log, group, 1).is_err() && log.is_unconfirmed(group), "not synced");
        drop(log);
        let log = open(&SimFs::new(dir.path()));
        assert!(confirm_durable(&log, group, 0).is_ok() && !log.is_unconfirmed(group));
    }
}
