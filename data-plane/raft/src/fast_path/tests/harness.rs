//! Replicas that do only what a test tells them to do, and the messages that it sends to them.

use super::faults::{FaultyMachine, Hang};
use super::support::registers::{Disk, Op, number};
use super::support::{self, Cluster, LONG, SHARD};
use crate::codec::{self, AppendReply};
use crate::kinds::{Command, Entry, Kinds, LeaderId, LogId, Vote, to_raft};
use crate::owner::{Instance, Reason};
use crate::pulse::{Candidacy, Memory};
use crate::transport::{LinkError, Traffic};
use crate::{FastPath, Group, Member, RaftError, Timing};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use undb_proto::v1::raft_message::Body;
use undb_vfs::{OpKind, SimFs};

/// The length of every lease and promise. No test runs this long.
pub const LEASE: Duration = Duration::from_secs(10 * 3600);
/// The leader that the test plays for a [`Stage::follower`].
pub const LEADER: LeaderId = LeaderId { term: 5, node_id: 2 };
/// A later leader or candidate.
pub const RIVAL: LeaderId = LeaderId { term: 6, node_id: 3 };
/// The store from which the test sends its requests. It has no replica.
const SENDER: u64 = 9;

/// A replica enters the fast path after a few times `election_min / 2`.
fn timing(fast_path: FastPath) -> Timing {
    Timing {
        heartbeat: Duration::from_millis(20),
        election_min: Duration::from_millis(40),
        election_max: LEASE,
        transfer: LONG,
        catch_up: LONG,
        sleeps: true,
        fast_path,
    }
}

/// Fails the test if the future hangs.
pub async fn soon<T>(what: &str, future: impl IntoFuture<Output = T>) -> T {
    timeout(LONG, future).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}

pub async fn until(what: &str, mut is_true: impl FnMut() -> bool) {
    let waiting = async {
        while !is_true() {
            sleep(Duration::from_millis(2)).await;
        }
    };
    soon(what, waiting).await;
}

/// Leaves time for something that must not happen. On a slow machine, a test can only miss it.
pub async fn linger() {
    sleep(Duration::from_millis(200)).await;
}

pub fn id(leader: LeaderId, index: u64) -> LogId {
    LogId { leader_id: leader, index }
}

pub fn vote(leader: LeaderId) -> Vote {
    Vote::new_committed(leader.term, leader.node_id)
}

/// Returns an entry that adds 1 to the counter.
pub fn increment(log_id: LogId) -> Entry {
    Entry { log_id, payload: EntryPayload::Normal(Command(Op::Add("n".into(), 1).encode())) }
}

pub fn members(replicas: impl IntoIterator<Item = u64>) -> BTreeMap<u64, Member> {
    replicas.into_iter().map(|store| (store, Member { store, address: String::new() })).collect()
}

/// Returns an entry that makes replicas 1 to 3 the voters.
pub fn membership(log_id: LogId) -> Entry {
    Entry { log_id, payload: EntryPayload::Membership(members(1..=3).into()) }
}

/// Returns the log with which a [`Stage::follower`] begins. Entry 1 is the first of [`LEADER`].
pub fn first_entries() -> Vec<Entry> {
    let blank = Entry { log_id: id(LEADER, 1), payload: EntryPayload::Blank };
    vec![membership(id(LeaderId { term: 0, node_id: 0 }, 0)), blank]
}

pub fn heartbeat(leader: LeaderId, prev: LogId, commit: Option<LogId>) -> AppendEntriesRequest<Kinds> {
    AppendEntriesRequest {
        vote: vote(leader),
        prev_log_id: Some(prev),
        entries: Vec::new(),
        leader_commit: commit,
    }
}

/// Returns an append of [`LEADER`] with an increment at each index.
pub fn increments(indexes: RangeInclusive<u64>, commit: u64) -> AppendEntriesRequest<Kinds> {
    let request = heartbeat(LEADER, id(LEADER, indexes.start() - 1), Some(id(LEADER, commit)));
    AppendEntriesRequest { entries: indexes.map(|index| increment(id(LEADER, index))).collect(), ..request }
}

pub fn vote_request(candidate: LeaderId, last: LogId) -> VoteRequest<Kinds> {
    VoteRequest::new(Vote::new(candidate.term, candidate.node_id), Some(last))
}

/// One open replica.
#[derive(Clone)]
pub struct Replica {
    pub group: Group,
    pub machine: Arc<FaultyMachine>,
    pub disk: Arc<SimFs>,
}

impl Replica {
    /// Hands an append to the replica at once. The future waits for the reply, and returns `None` if the replica has stopped.
    pub fn append(
        &self,
        request: AppendEntriesRequest<Kinds>,
    ) -> impl Future<Output = Option<AppendReply>> + Unpin + use<> {
        let reply = self.group.inner.owner.append(request);
        Box::pin(async move { soon("the reply to an append", reply).await.ok()?.ok() })
    }

    pub async fn accept(&self, request: AppendEntriesRequest<Kinds>) {
        assert_eq!(self.append(request).await, Some(AppendReply::Success));
    }

    /// Waits until the owner has handled all earlier appends. It refuses this one, which has no other effect.
    pub async fn drain_mailbox(&self) {
        let deposed = LeaderId { term: 0, node_id: 1 };
        let reply = self.append(heartbeat(deposed, id(deposed, 0), None)).await;
        assert!(matches!(reply, Some(AppendReply::HigherVote(_))), "{reply:?}");
    }

    /// Returns a number that identifies the replica's current stay on the fast path, or `None` if it runs on openraft.
    pub async fn stay(&self) -> Option<u64> {
        // The view shows the fast path before the change of owner is complete.
        self.group.is_on_fast_path().then_some(())?;
        self.drain_mailbox().await;
        self.group.is_on_fast_path().then(|| self.group.inner.pulse.owner_epoch.load(Ordering::SeqCst))
    }

    /// Waits until the replica is on the fast path, and returns its [`Self::stay`].
    pub async fn entered(&self) -> Option<u64> {
        let entering = async {
            loop {
                if let Some(stay) = self.stay().await {
                    return Some(stay);
                }
                // A leader checks some conditions again only when its view changes, or after a lease.
                if self.group.leads() {
                    self.group.heartbeat().await.expect("the leader runs");
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        soon("entering the fast path", entering).await
    }

    /// Keeps the replica on openraft while the result is held.
    pub async fn pin_to_openraft(&self) -> Instance {
        soon("an instance", self.group.inner.owner.demand(Reason::Requested)).await.expect("an instance")
    }

    /// Makes a replica on openraft leave its messages in the mailbox. The instance runs while the result is held.
    pub async fn hold_messages(&self) -> Instance {
        let owner = &self.group.inner.owner;
        let instance = owner.instance().expect("an instance");
        let has_closed = || {
            owner.take_was_demanded();
            owner.close_instance()
        };
        until("the replica holds its messages", has_closed).await;
        instance
    }

    pub async fn leave(&self) -> Result<(), RaftError> {
        soon("leaving the fast path", self.group.leave_fast_path()).await
    }

    pub fn start_leaving(&self) -> JoinHandle<Result<(), RaftError>> {
        let replica = self.clone();
        tokio::spawn(async move { replica.leave().await })
    }

    /// Proposes an increment, and returns the counter's new value.
    pub async fn add(&self) -> Result<u64, RaftError> {
        let (done, outcome) = tokio::sync::oneshot::channel();
        self.group.submit(Op::Add("n".into(), 1).encode(), |outcome| drop(done.send(outcome)));
        soon("the answer to a proposal", outcome)
            .await
            .expect("an outcome")
            .map(|(_, response)| number(&response))
    }

    /// Proposes an increment, and returns when the leader has appended it.
    pub async fn start_adding(&self) -> JoinHandle<Result<u64, RaftError>> {
        let (replica, before) = (self.clone(), self.last());
        let adding = tokio::spawn(async move { replica.add().await });
        until("the proposal is appended", || self.last() > before).await;
        adding
    }

    pub fn counter(&self) -> u64 {
        self.machine.registers.get("n")
    }

    pub fn installs(&self) -> usize {
        *self.machine.registers.installs.lock()
    }

    pub fn last(&self) -> LogId {
        to_raft(self.group.inner.log.state(self.group.id()).last.expect("an entry"))
    }

    pub fn log(&self) -> Vec<undb_log::Entry> {
        let range = 0..self.last().index + 1;
        self.group.inner.log.read(self.group.id(), range, usize::MAX).expect("the log is readable")
    }

    /// Returns the leader or candidate that the log's vote names.
    pub fn voted_for(&self) -> LeaderId {
        let stored = self.group.inner.log.state(self.group.id()).vote.expect("a vote");
        *codec::decode_vote(stored).expect("a valid vote").leader_id()
    }

    pub fn committed(&self) -> Option<u64> {
        self.group.status().committed.map(|id| id.index)
    }

    pub async fn applied(&self, index: u64) {
        until("an entry is applied", || self.group.status().applied.map(|id| id.index) >= Some(index)).await;
    }

    /// Waits until this leader knows that a follower has synced its whole log.
    pub async fn matched_by(&self, follower: u64) {
        let has_all = || {
            let (peers, last) = (self.group.status().peers, Some(self.last().index));
            peers.iter().any(|peer| peer.replica == follower && peer.matched == last)
        };
        until("a follower has acknowledged the whole log", has_all).await;
    }

    /// Purges everything that is applied, as far as the followers allow it. Returns the last applied entry.
    pub async fn purge(&self) -> undb_types::LogId {
        let durable = self.machine.registers.flush().expect("an applied entry");
        self.group.purge_to_durable(durable).await.expect("the purge is requested");
        durable
    }

    pub async fn purged(&self, last: undb_types::LogId) {
        until("the log is purged", || self.group.status().purged == Some(last)).await;
        assert_eq!(self.group.inner.log.state(self.group.id()).purged, Some(last));
    }

    pub async fn stopped(&self) {
        until("the replica stops with an error", || self.group.status().fatal.is_some()).await;
    }

    pub fn hang_syncs(&self) -> Hang {
        Hang::disk(&self.disk, |kind| kind == OpKind::Sync)
    }

    /// Returns true if a promise forbids a vote for [`RIVAL`] at this time.
    pub fn is_promised_at(&self, at: Instant) -> bool {
        let candidacy = Candidacy { candidate: RIVAL, transferred_by: None };
        self.group.inner.pulse.memory().promise.forbids(candidacy, at)
    }

    /// Ends the promise, as the passing of a lease would.
    pub fn end_promise(&self) {
        let blank = Memory::new(0, self.group.inner.timing, Instant::now());
        self.group.inner.pulse.memory().promise = blank.promise;
    }
}

/// The stores of one shard, on simulated disks. Replica N is on store N.
pub struct Stage {
    pub cluster: Cluster,
    machine_disks: BTreeMap<u64, Disk>,
    unreachable: BTreeSet<u64>,
}

impl Stage {
    async fn new() -> Self {
        let cluster = Cluster::start_simulated([]).await;
        Self { cluster, machine_disks: BTreeMap::new(), unreachable: BTreeSet::new() }
    }

    /// Starts only replica 1 of three, which has applied the [`first_entries`]. The test plays the other two.
    pub async fn follower(fast_path: FastPath) -> (Self, Replica) {
        let mut stage = Self::new().await;
        let follower = stage.start(1, fast_path).await;
        let (entries, leader_commit) = (first_entries(), Some(id(LEADER, 1)));
        follower
            .accept(AppendEntriesRequest { vote: vote(LEADER), prev_log_id: None, entries, leader_commit })
            .await;
        follower.applied(1).await;
        if fast_path == FastPath::On {
            follower.entered().await;
        }
        (stage, follower)
    }

    /// Starts a group that replica 1 leads. The replicas with the fast path have entered it.
    pub async fn group<const N: usize>(modes: [FastPath; N]) -> (Self, [Replica; N]) {
        let (mut stage, mut replicas) = (Self::new().await, Vec::new());
        for (store, mode) in (1..).zip(modes) {
            replicas.push(stage.start(store, mode).await);
        }
        let leader = &replicas[0];
        leader.group.initialize(members(1..=N as u64)).await.expect("the group is initialized");
        until("the first election", || leader.group.leads()).await;
        leader.applied(1).await;
        for (replica, mode) in replicas.iter().zip(modes) {
            catch_up(leader, replica).await;
            if mode == FastPath::On {
                replica.entered().await;
            }
        }
        for follower in 2..=N as u64 {
            leader.matched_by(follower).await;
        }
        (stage, replicas.try_into().ok().expect("a replica for each mode"))
    }

    pub async fn three() -> (Self, [Replica; 3]) {
        Self::group([FastPath::On; 3]).await
    }

    pub async fn start_store(&mut self, store: u64, fast_path: FastPath) {
        self.cluster.timing = timing(fast_path);
        self.cluster.start_store(store).await;
        self.set_reachable(store, true);
    }

    pub async fn open(&mut self, store: u64) -> Replica {
        let machine = FaultyMachine::open(self.machine_disks.entry(store).or_default());
        let opening = self.cluster.stores[&store].host.open(support::group(SHARD, store), machine.clone());
        let group = opening.await.expect("the replica opens");
        // A replica that returns would otherwise stay on openraft for a lease.
        group.inner.pulse.memory().may_stand |= !group.inner.doubt.is_open();
        Replica { group, machine, disk: self.cluster.sims[&store].clone() }
    }

    pub async fn start(&mut self, store: u64, fast_path: FastPath) -> Replica {
        self.start_store(store, fast_path).await;
        self.open(store).await
    }

    /// Takes the replica, because it keeps the store's log open.
    pub async fn stop(&mut self, replica: Replica) {
        let store = replica.group.id().replica.0;
        drop(replica);
        self.stop_store(store).await;
    }

    pub async fn stop_store(&mut self, store: u64) {
        // Another test may get the store's port.
        self.set_reachable(store, false);
        self.cluster.stop_store(store).await;
    }

    /// Stops a store, and leaves its replica in doubt, as a crash does that tears the tail of the log.
    pub async fn stop_store_in_doubt(&mut self, store: u64) {
        // The log's lists of groups share one format, and only the list of certain losses can be written on request.
        let groups = [support::group(SHARD, store)].into();
        self.cluster.stores[&store].log.mark_forgotten(&groups).expect("the list is written");
        self.stop_store(store).await;
        let directory = self.cluster.dir.path().join(format!("store-{store}"));
        std::fs::rename(directory.join("FORGOTTEN"), directory.join("UNCONFIRMED"))
            .expect("the list is renamed");
    }

    /// Allows or prevents new connections to a store.
    pub fn set_reachable(&mut self, store: u64, is_reachable: bool) {
        match is_reachable {
            true => self.unreachable.remove(&store),
            false => self.unreachable.insert(store),
        };
        let callers = |store: &u64| (1..=SENDER).zip(std::iter::repeat(*store));
        self.cluster.book.cut(self.unreachable.iter().flat_map(callers));
    }

    /// Sends a request to replica 1 over the network, so that it passes all checks of the service.
    pub async fn ask(&mut self, body: Body) -> Result<Body, LinkError> {
        if !self.cluster.stores.contains_key(&SENDER) {
            self.start_store(SENDER, FastPath::Off).await;
        }
        let peers = &self.cluster.stores[&SENDER].host.inner.peers;
        let header = peers.header(support::group(SHARD, RIVAL.node_id), 1, 1);
        peers.link(&self.cluster.member(1), Traffic::Control).ask(header, body, LONG).await
    }

    /// Returns true if replica 1 grants this vote.
    pub async fn grants(&mut self, request: &VoteRequest<Kinds>) -> bool {
        is_granted(self.ask(Body::Vote(codec::encode_vote_request(request))).await)
    }

    pub async fn grants_pre_vote(&mut self, request: &VoteRequest<Kinds>) -> bool {
        is_granted(self.ask(Body::PreVote(codec::encode_vote_request(request))).await)
    }
}

fn is_granted(answer: Result<Body, LinkError>) -> bool {
    match answer {
        Ok(Body::VoteReply(reply) | Body::PreVoteReply(reply)) => {
            codec::decode_vote_reply(reply).expect("a valid reply").vote_granted
        }
        Err(LinkError::Refused { .. }) => false,
        other => panic!("a vote was neither granted nor refused: {other:?}"),
    }
}

/// Sends heartbeats until a replica has applied the leader's whole log.
pub async fn catch_up(leader: &Replica, replica: &Replica) {
    let catching_up = async {
        while replica.group.status().applied.map(to_raft) != Some(leader.last()) {
            leader.group.heartbeat().await.expect("the leader runs");
            sleep(Duration::from_millis(10)).await;
        }
    };
    soon("a replica applies the leader's whole log", catching_up).await;
}

/// Returns the result of a task.
pub async fn outcome<T>(task: JoinHandle<T>) -> T {
    task.await.expect("the task does not panic")
}
