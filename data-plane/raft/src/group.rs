//! One open group: propose, read barriers, leadership, members, purging.

use crate::config::Timing;
use crate::doubt::Doubt;
use crate::driver::Driver;
use crate::kinds::Kinds;
use crate::launcher::Launcher;
use crate::neighbours::Neighbours;
use crate::owner::{Event, Owner};
use crate::pause::Pauses;
use crate::pulse::{Pulse, following};
use crate::room::Room;
use crate::state_machine::Shared;
use crate::status::GroupWatch;
use crate::transport::{CopyCause, LinkError, Peers, Traffic};
use crate::view::View;
use crate::{GroupStatus, Member, RaftError};
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::Instant as _;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, ForwardToLeader, InitializeError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use undb_log::Log;
use undb_proto::v1::raft_message::Body;
use undb_runtime::rpc::MESSAGE_BYTES_MAX;
use undb_types::{GroupId, LogId};

/// Largest command. The rest of a message is for the smaller entries and messages that may go with it.
pub const COMMAND_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 4 * 3;

/// One open group. Clones are the same group.
#[derive(Clone)]
pub struct Group {
    pub(crate) inner: Arc<GroupInner>,
}

pub(crate) struct GroupInner {
    pub id: GroupId,
    pub driver: Driver,
    pub owner: Arc<Owner>,
    pub view: Arc<View>,
    pub launcher: Launcher,
    /// Ends the fast path's task.
    pub closing: CancellationToken,
    /// Tracks that task.
    pub task: TaskTracker,
    pub pulse: Arc<Pulse>,
    pub shared: Shared,
    pub room: Room,
    pub log: Log,
    pub doubt: Arc<Doubt>,
    /// The number of forced recoveries that the replica knew of when it was opened.
    pub generation: u64,
    pub peers: Peers,
    pub neighbours: Arc<Neighbours>,
    pub pauses: Arc<Pauses>,
    pub timing: Timing,
    /// Until then no vote is given, unless the leader itself hands over.
    pub quiet_until: Option<Instant>,
    // One change of members at a time from here.
    pub changing: tokio::sync::Mutex<()>,
}

impl Group {
    pub(crate) fn new(inner: GroupInner) -> Self {
        Self { inner: Arc::new(inner) }
    }

    /// Which replica of which shard this is.
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    /// Gives a new group its first voters; every one of them may be asked, with the same map. Does
    /// nothing in a group that has begun.
    pub fn initialize(&self, voters: BTreeMap<u64, Member>) -> BoxFuture<'_, Result<(), RaftError>> {
        Box::pin(async move {
            // Only a group that has begun runs without an instance.
            let Some(raft) = self.inner.owner.instance() else { return Ok(()) };
            match raft.initialize(voters).await {
                Ok(()) => Ok(()),
                Err(openraft::errors::RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(openraft::errors::RaftError::APIError(InitializeError::NotInMembers(e))) => {
                    Err(RaftError::Refused(format!("replica {} is not among the first voters", e.node_id)))
                }
                Err(openraft::errors::RaftError::APIError(InitializeError::InvalidMembership(e))) => {
                    Err(RaftError::Refused(e.to_string()))
                }
                Err(openraft::errors::RaftError::Fatal(e)) => Err(self.stopped(&e)),
            }
        })
    }

    /// Sends a heartbeat to each follower, if this replica leads.
    pub(crate) async fn heartbeat(&self) -> Result<(), RaftError> {
        let Some(raft) = self.inner.owner.instance_or_post(|| Event::Heartbeat)? else { return Ok(()) };
        raft.trigger().heartbeat().await.map_err(|e| self.stopped(&e))
    }

    /// Tells the followers soon what is committed. Otherwise they hear of it with the next write, or some seconds later.
    pub fn announce_commit(&self) {
        self.inner.pulse.change(|memory| memory.want_quorum(Instant::now()));
    }

    /// Asks another replica's machine, beside the log. What it answers is as of its own state.
    pub async fn ask(
        &self,
        replica: u64,
        member: &Member,
        question: Bytes,
        within: Duration,
    ) -> Result<Bytes, RaftError> {
        // The question may be about what is committed, which followers otherwise hear of late.
        self.announce_commit();
        let peers = &self.inner.peers;
        let header = peers.header(self.inner.id, replica, member.store);
        match peers.link(member, Traffic::Entries).ask(header, Body::Ask(question), within).await {
            Ok(Body::AskReply(answer)) => Ok(answer),
            Ok(_) => Err(RaftError::Refused("unexpected response type".into())),
            Err(LinkError::TooLate(_)) => Err(RaftError::Deadline("the other replica does not answer")),
            Err(error) => Err(RaftError::Refused(error.to_string())),
        }
    }

    /// False when so many members' disks are almost full that no quorum may take more data.
    pub fn quorum_has_room(&self) -> bool {
        let voters = || self.status().voters.into_values().map(|member| member.store);
        self.inner.neighbours.quorum_has_room(voters)
    }

    /// Hands the leadership to a voter and waits until it says that it leads. From the moment it is
    /// asked the old leader takes no writes; if the other fails, somebody is elected within an
    /// election timeout.
    pub fn transfer_leader(&self, to: u64) -> BoxFuture<'_, Result<(), RaftError>> {
        Box::pin(async move {
            let mut watch = self.watch();
            let before = watch.status();
            if !before.is_leader {
                return match before.leader == Some(to) {
                    true => Ok(()),
                    false => Err(before.not_leader()),
                };
            }
            if to == before.replica {
                return Ok(());
            }
            if !before.voters.contains_key(&to) {
                return Err(RaftError::Refused(format!("replica {to} is not a voter")));
            }
            let until = Instant::now() + self.inner.timing.transfer;
            // One that is far behind would be refused the votes.
            let left = |until: Instant| until.saturating_duration_since(Instant::now());
            let near = |s: &GroupStatus| !s.is_leader || s.lag(to).is_some_and(|lag| lag <= TRANSFER_LAG_MAX);
            watch.wait_for("the next leader is not caught up", left(until), near).await?;
            loop {
                let status = watch.status();
                if status.is_leader {
                    if let Some(raft) = self.inner.owner.instance_or_post(|| Event::Transfer(to))? {
                        raft.trigger().transfer_leader(to).await.map_err(|e| self.stopped(&e))?;
                    }
                } else if let Some(leader) = status.leader.filter(|l| *l != to && status.term > before.term) {
                    tracing::info!(group = %self.inner.id, leader, "another replica was elected in a transfer");
                    return Err(status.not_leader());
                }
                let step = left(until).min(self.inner.timing.heartbeat * 2);
                match watch.wait_for("the new leader has not confirmed", step, |s| s.leader == Some(to)).await
                {
                    Ok(_) => return Ok(()),
                    Err(RaftError::Deadline(_)) if left(until) > Duration::ZERO => {}
                    Err(e) => return Err(e),
                }
            }
        })
    }

    /// Returns true if this replica has asked another one to take over from its latest term.
    pub fn is_handing_over(&self) -> bool {
        let leader = crate::kinds::LeaderId { term: self.status().term, node_id: self.inner.id.replica.0 };
        self.inner.pulse.memory().successor(leader).is_some()
    }

    /// The status now.
    pub fn status(&self) -> GroupStatus {
        crate::status::now(&self.inner.view, &self.inner.pulse)
    }

    /// How long ago the leader that it follows was heard; of a leader, a quorum. None: it knows of none. The status goes
    /// on to name a leader that is gone.
    pub async fn leader_age(&self) -> Option<Duration> {
        let status = self.status();
        if status.is_leader {
            return status.quorum_age;
        }
        // Who leads renews its vote with each message.
        let last_contact = |state: &openraft::RaftState<Kinds>| match state.vote_ref().is_committed() {
            true => state.vote_last_modified(),
            false => None,
        };
        let age = match self.inner.owner.instance() {
            Some(raft) => raft.with_raft_state(last_contact).await.ok()??.elapsed(),
            None => status
                .leader
                .filter(|_| status.running)
                .map(|_| self.inner.pulse.memory().heard().elapsed())?,
        };
        let vouched = self.vouched_leader_age();
        Some(vouched.map_or(age, |vouched| vouched.min(age)))
    }

    /// How long ago the store of the leader that it follows vouched for it; none: it does not.
    pub(crate) fn vouched_leader_age(&self) -> Option<Duration> {
        let view = self.inner.view.read(|metrics| following(metrics, &self.inner.pulse.pairs));
        self.inner.pulse.memory().leader_vouched_until(&view).map(|at| at.elapsed())
    }

    /// Follows the status.
    pub fn watch(&self) -> GroupWatch {
        GroupWatch { view: self.inner.view.watch(), pulse: self.inner.pulse.clone() }
    }

    /// Returns true if this leader knows that a voter is missing or not working. A copy to a new replica is then a repair.
    pub fn needs_repair(&self) -> bool {
        let voters: Vec<_> = self.status().voters.iter().map(|(id, member)| (*id, member.store)).collect();
        CopyCause::for_learner(&voters, &self.inner.pulse) == CopyCause::Repair
    }

    /// Lets the log go up to `upto`, which must be durable in the machine: takes a snapshot there
    /// (O(1)), and purges what it covers. A leader keeps what it is just sending. Returns the last
    /// entry purged so far; ask again later for the rest.
    pub async fn purge_to_durable(&self, upto: LogId) -> Result<Option<LogId>, RaftError> {
        let (status, asked) = (self.status(), self.inner.pulse.memory().purge_index);
        // openraft purges all that it was asked to, or nothing. A follower that is always a little behind would never reach a
        // mark that moves on.
        let is_held_up =
            status.purged.map(|id| id.index) < asked && status.peers.iter().any(|peer| peer.matched < asked);
        self.purge(upto, asked.filter(|_| is_held_up).map_or(upto.index, |asked| asked.min(upto.index))).await
    }

    /// The same for a log that is too long. A follower that holds it up for more than a moment gets a snapshot instead.
    pub async fn purge_despite_laggards(&self, upto: LogId) -> Result<Option<LogId>, RaftError> {
        // openraft's mark never goes back.
        let index = self.inner.pulse.memory().purge_index.map_or(upto.index, |asked| asked.max(upto.index));
        let epoch = self.inner.pulse.memory().purge_epoch;
        let purged = self.purge(upto, index).await?;
        // IMPORTANT: only now that openraft knows of the purge. Before, it would send the same entries again.
        let mut memory = self.inner.pulse.memory();
        if memory.purge_epoch == epoch {
            memory.given_up_index = Some(index);
        }
        Ok(purged)
    }

    async fn purge(&self, durable: LogId, index: u64) -> Result<Option<LogId>, RaftError> {
        let purged = |s: &GroupStatus| s.purged.is_some_and(|id| id.index >= index);
        // A change of owner forgets the request, so it is repeated.
        for _ in 0..4 {
            self.request_purge(durable, index).await?;
            match self.watch().wait_for("purging", self.inner.timing.heartbeat, purged).await {
                Ok(status) => return Ok(status.purged),
                Err(RaftError::Deadline(_)) => {}
                Err(e) => return Err(e),
            }
        }
        Ok(self.status().purged)
    }

    async fn request_purge(&self, durable: LogId, index: u64) -> Result<(), RaftError> {
        const NOT_TAKEN: &str = "the snapshot was not taken";
        let Some(raft) = self.inner.owner.instance() else {
            let snapshot = self.inner.launcher.machine.snapshot().await;
            let last =
                snapshot.map_err(|e| RaftError::Fatal(e.to_string()))?.and_then(|s| s.meta.last_log_id);
            let snapshot =
                last.filter(|id| id.index >= durable.index).ok_or(RaftError::Deadline(NOT_TAKEN))?;
            self.inner.pulse.want_purge(index);
            return self.inner.owner.instance_or_post(|| Event::Purge { snapshot, index }).map(drop);
        };
        let covered = |s: &GroupStatus| s.snapshot.is_some_and(|id| id.index >= durable.index);
        let mut watch = self.watch();
        let status = watch.status();
        if !covered(&status) {
            // IMPORTANT: openraft applies nothing more once it has a snapshot beyond its own position.
            if self.inner.shared.may_be_ahead_of(status.applied) {
                return Err(RaftError::Deadline(NOT_TAKEN));
            }
            raft.trigger().snapshot().await.map_err(|e| self.stopped(&e))?;
            watch.wait_for(NOT_TAKEN, self.inner.timing.transfer, covered).await?;
        }
        self.inner.pulse.want_purge(index);
        raft.trigger().purge_log(index).await.map_err(|e| self.stopped(&e))
    }

    pub(crate) async fn stop(&self) {
        self.inner.closing.cancel();
        self.inner.owner.notify(Event::Close);
        self.inner.task.close();
        self.inner.task.wait().await;
        if let Some(raft) = self.inner.owner.instance()
            && let Err(error) = raft.try_shutdown().await
        {
            tracing::warn!(group = %self.inner.id, %error, "group did not shut down cleanly");
        }
    }

    /// The error of a group whose core has stopped.
    pub(crate) fn stopped(&self, fatal: &Fatal<Kinds>) -> RaftError {
        match fatal {
            Fatal::Stopped => RaftError::Closed,
            other => RaftError::Fatal(other.to_string()),
        }
    }

    pub(crate) fn forward(&self, to: &ForwardToLeader<Kinds>) -> RaftError {
        // A leader without its lease is no redirect to nobody: the same call may succeed here.
        if to.reason == ForwardReason::LeaseExpired {
            return RaftError::Busy;
        }
        let leader = to.leader_id.zip(to.leader_node.as_ref()).map(|(id, m)| (id, m.store));
        RaftError::NotLeader { leader, term: self.status().term }
    }

    pub(crate) fn write_error(&self, error: ClientWriteError<Kinds>) -> RaftError {
        match error {
            ClientWriteError::ForwardToLeader(to) => self.forward(&to),
            ClientWriteError::LogEntryDiscarded(_) => RaftError::Ambiguous,
            ClientWriteError::ChangeMembershipError(e) => RaftError::Refused(e.to_string()),
            ClientWriteError::PreconditionFailed(_) => RaftError::Busy,
        }
    }
}

/// A replica that is this close has what it lacks before its election.
const TRANSFER_LAG_MAX: u64 = 64;

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Group").field(&self.inner.id).finish()
    }
}
