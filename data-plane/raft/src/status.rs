//! What a group looks like from here, and waiting for it to change.

use crate::kinds::{Metrics, from_raft};
use crate::pulse::{Pulse, leading};
use crate::view::{View, ViewWatch, current_leader};
use crate::{Member, RaftError};
use openraft::Instant;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant as Deadline;
use undb_types::LogId;

/// One group, as this replica knows it now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// This replica.
    pub replica: u64,
    /// The term.
    pub term: u64,
    /// The leader's replica, if one is known.
    pub leader: Option<u64>,
    /// True while this replica leads; its lease may be over nevertheless.
    pub is_leader: bool,
    /// Index of the last entry in the log here.
    pub last_index: Option<u64>,
    /// The last entry known to be committed that is here.
    pub committed: Option<LogId>,
    /// The last entry that a quorum has, as far as a leader has said since this replica started.
    pub cluster_committed: Option<LogId>,
    /// The last entry applied.
    pub applied: Option<LogId>,
    /// The last entry of the newest snapshot taken or installed.
    pub snapshot: Option<LogId>,
    /// The last entry purged from the log.
    pub purged: Option<LogId>,
    /// Voters; while `joint`, of both halves.
    pub voters: BTreeMap<u64, Member>,
    /// Learners.
    pub learners: BTreeMap<u64, Member>,
    /// The halves of the configuration; one unless `joint`.
    pub configs: Vec<BTreeSet<u64>>,
    /// A change of voters is half done.
    pub joint: bool,
    /// The newest configuration is committed.
    pub config_committed: bool,
    /// Since a quorum was last heard from; leader only.
    pub quorum_age: Option<Duration>,
    /// The others; leader only.
    pub peers: Vec<PeerStatus>,
    /// Why the group stopped, if something broke. A group that was closed has none.
    pub fatal: Option<String>,
    /// The group runs.
    pub running: bool,
    /// It has nothing to do, and sends nothing.
    pub is_asleep: bool,
}

/// What a leader knows about another replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The replica.
    pub replica: u64,
    /// Where it is.
    pub store: u64,
    /// Its log is known to agree with the leader's up to here.
    pub matched: Option<u64>,
    /// Since it last answered, or its store for it while the group slept; `None`: never. While it has entries to sync,
    /// answers to heartbeats do not count.
    pub ack_age: Option<Duration>,
    /// The group sleeps and this replica has everything: `ack_age` is that of its store in `Host::pairs`, and follows it.
    pub is_asleep: bool,
    /// It lacks entries, and has acknowledged none of them for ten seconds.
    pub is_stalled: bool,
}

/// A follower that is merely busy makes some progress within this time.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// A condition may be about ages, and they grow without a change.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// The status of a group now.
pub(crate) fn now(view: &View, pulse: &Pulse) -> GroupStatus {
    let source = view.source();
    let is_closed = source.metrics.is_closed();
    let metrics = source.metrics.borrow_watched();
    let mut status = GroupStatus::of(&metrics);
    // A core that panicked had no time to say so, but its end of the channel is gone.
    if status.running && is_closed {
        status.running = false;
        status.fatal = Some("the group's task panicked".into());
    }
    let leading = leading(&metrics, &pulse.pairs).filter(|_| status.running);
    let memory = pulse.memory();
    status.is_asleep = memory.is_asleep();
    let Some(view) = leading else { return status };
    let now = Deadline::now();
    let younger = |age: Option<Duration>, vouched: Option<Deadline>| {
        age.into_iter().chain(vouched.map(|at| now.saturating_duration_since(at))).min()
    };
    // openraft does not see the answers to heartbeats in lists.
    let heard = memory.quorum_vouched_until(&view, now).max(memory.quorum_acked(view.id, view.configs, now));
    status.quorum_age = younger(status.quorum_age, heard);
    for peer in &mut status.peers {
        let Some(seen) = view.peers.iter().find(|seen| seen.replica == peer.replica) else { continue };
        let vouched = memory.vouched_until(view.id, seen);
        let stalled = memory.stalls.since(peer.replica, view.id, peer.matched).map(|at| at.elapsed());
        let heard = vouched.max(memory.acked(view.id, peer.replica));
        peer.ack_age = younger(peer.ack_age, heard).map(|age| age.max(stalled.unwrap_or_default()));
        peer.is_asleep = status.is_asleep && seen.has_all && vouched.is_some();
        let behind_since = memory.stalls.behind_since(peer.replica, view.id, peer.matched);
        peer.is_stalled = behind_since.is_some_and(|at| at.elapsed() >= STALLED_AFTER);
    }
    status
}

impl GroupStatus {
    pub(crate) fn of(metrics: &Metrics) -> Self {
        let stored = &metrics.membership_config;
        let membership = stored.membership();
        let configs = membership.get_joint_config().clone();
        let (mut voters, mut learners) = (BTreeMap::new(), BTreeMap::new());
        for (id, member) in membership.nodes() {
            let is_voter = configs.iter().any(|config| config.contains(id));
            let members = if is_voter { &mut voters } else { &mut learners };
            members.insert(*id, member.clone());
        }
        let is_leader = metrics.state == ServerState::Leader;
        Self {
            replica: metrics.id,
            term: metrics.current_term,
            leader: current_leader(metrics),
            is_leader,
            last_index: metrics.last_log_index,
            committed: metrics.local_committed.map(from_raft),
            cluster_committed: metrics.cluster_committed.map(from_raft),
            applied: metrics.last_applied.map(from_raft),
            snapshot: metrics.snapshot.map(from_raft),
            purged: metrics.purged.map(from_raft),
            voters,
            learners,
            joint: configs.len() > 1,
            configs,
            config_committed: stored.log_id() == metrics.committed_membership_config.log_id(),
            quorum_age: metrics.last_quorum_acked.filter(|_| is_leader).map(|at| at.elapsed()),
            peers: peers(metrics),
            fatal: match &metrics.running_state {
                Err(Fatal::Stopped) | Ok(()) => None,
                Err(fatal) => Some(fatal.to_string()),
            },
            running: metrics.running_state.is_ok(),
            is_asleep: false,
        }
    }

    /// (replica, store) of the leader, if it is known and a member.
    pub fn leader_at(&self) -> Option<(u64, u64)> {
        let leader = self.leader?;
        let member = self.voters.get(&leader).or_else(|| self.learners.get(&leader))?;
        Some((leader, member.store))
    }

    /// Entries of this leader's log that a replica is not known to have; none before it has acknowledged any: it may
    /// not exist, and a short log would make that look like little.
    pub fn lag(&self, replica: u64) -> Option<u64> {
        let last = self.last_index.map_or(0, |i| i + 1);
        if replica == self.replica {
            return Some(0);
        }
        let peer = self.peers.iter().find(|p| p.replica == replica)?;
        Some(last.saturating_sub(peer.matched? + 1))
    }

    /// Returns true if these peers have the log up to `index`, or this replica does not lead and so cannot send it.
    pub fn awaits_none_of(&self, replicas: &[u64], index: Option<u64>) -> bool {
        let mut peers = self.peers.iter().filter(|peer| replicas.contains(&peer.replica));
        !self.is_leader || peers.all(|peer| peer.matched >= index)
    }

    pub(crate) fn not_leader(&self) -> RaftError {
        RaftError::NotLeader { leader: self.leader_at(), term: self.term }
    }
}

fn peers(metrics: &Metrics) -> Vec<PeerStatus> {
    let Some(replication) = &metrics.replication else { return Vec::new() };
    let acks = metrics.heartbeat.as_ref();
    let others = replication.iter().filter(|(id, _)| **id != metrics.id);
    others
        .map(|(id, matched)| PeerStatus {
            replica: *id,
            store: metrics.membership_config.membership().get_node(id).map_or(0, |member| member.store),
            matched: matched.map(|id| id.index),
            ack_age: acks.and_then(|a| a.get(id).copied().flatten()).map(|at| at.elapsed()),
            is_asleep: false,
            is_stalled: false,
        })
        .collect()
}

/// Follows a group's status. Changes that come fast are seen as one.
#[derive(Clone)]
pub struct GroupWatch {
    pub(crate) view: ViewWatch,
    pub(crate) pulse: Arc<Pulse>,
}

impl GroupWatch {
    /// The status now.
    pub fn status(&self) -> GroupStatus {
        now(self.view.view(), &self.pulse)
    }

    /// Waits for the next change since the last call; false when the group is gone. Safe to cancel.
    pub async fn changed(&mut self) -> bool {
        self.view.changed().await.is_ok()
    }

    /// Waits until `wanted` holds; the status then, or the error of a group that stopped, or
    /// `Deadline(what)`. Safe to cancel.
    pub async fn wait_for(
        &mut self,
        what: &'static str,
        within: Duration,
        mut wanted: impl FnMut(&GroupStatus) -> bool,
    ) -> Result<GroupStatus, RaftError> {
        let deadline = Deadline::now() + within;
        loop {
            let status = self.status();
            if wanted(&status) {
                return Ok(status);
            }
            if let Some(fatal) = status.fatal {
                return Err(RaftError::Fatal(fatal));
            }
            if !status.running {
                return Err(RaftError::Closed);
            }
            match tokio::time::timeout_at(deadline.min(Deadline::now() + LOOK_AGAIN_AFTER), self.changed())
                .await
            {
                Ok(true) => {}
                Err(_) if Deadline::now() < deadline => {}
                Ok(false) => return Err(RaftError::Closed),
                Err(_) => return Err(RaftError::Deadline(what)),
            }
        }
    }
}
