//! Reads at a replica that does not lead: it asks its leader how far the log is committed, and waits until it has applied that.
//!
//! The leader answers after a quorum has confirmed it, as it does for a read of its own. That wakes a group that sleeps, and tells
//! the follower of the last commit, which it would otherwise hear of late.

use crate::transport::{LinkError, Traffic};
use crate::view::current_leader;
use crate::{Barrier, Group, GroupStatus, RaftError};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use std::time::Duration;
use undb_proto::v1::raft_message::Body;

impl Group {
    /// After `Ok` what is applied here is as new as everything that was acknowledged before the call. Waits `within` for the
    /// leader, and as long again for the entries.
    pub async fn catch_up(&self, within: Duration) -> Result<(), RaftError> {
        let status = self.status();
        if status.is_leader {
            return self.barrier(Barrier::ReadIndex).await;
        }
        let leader = status.leader.and_then(|id| Some((id, status.voters.get(&id)?)));
        let Some((leader, member)) = leader else { return Err(status.not_leader()) };
        let peers = &self.inner.peers;
        let header = peers.header(self.inner.id, leader, member.store);
        let index =
            match peers.link(member, Traffic::Control).ask(header, Body::ReadIndex(true), within).await {
                Ok(Body::ReadIndexReply(index)) => index,
                Ok(_) => return Err(RaftError::Refused("unexpected response type".into())),
                Err(LinkError::TooLate(_)) => return Err(RaftError::Deadline("the leader does not answer")),
                Err(error) => return Err(RaftError::Refused(error.to_string())),
            };
        let has_it = |status: &GroupStatus| status.applied.is_some_and(|id| id.index >= index);
        self.watch().wait_for("this replica lags", within, has_it).await.map(drop)
    }

    /// The leader's part.
    pub(crate) async fn read_index(&self) -> Result<u64, RaftError> {
        let committed = || self.inner.view.read(|metrics| metrics.local_committed.map_or(0, |id| id.index));
        let before = committed();
        self.barrier(Barrier::ReadIndex).await?;
        // IMPORTANT: behind the barrier. Until then a new leader may not know all that is committed.
        let index = committed();
        if index > before {
            self.announce_commit();
        }
        Ok(index)
    }

    /// True when it takes itself for the leader. Cheaper than `status`, and no ground for a read.
    pub fn leads(&self) -> bool {
        self.leader_term().is_some()
    }

    /// Returns the term in which this replica leads, if it does. It is cheaper than `status`.
    pub fn leader_term(&self) -> Option<u64> {
        self.inner.view.read(|metrics| (metrics.state == ServerState::Leader).then_some(metrics.current_term))
    }

    /// Returns the first term of this replica's unbroken leadership, if it leads. Unlike the term, it stays the same when the
    /// leader is re-elected in order to leave the fast path.
    pub fn tenure(&self) -> Option<u64> {
        self.leader_term().map(|term| self.inner.pulse.memory().tenure(term))
    }

    /// Returns why the group has stopped, as `status` does. It is cheaper than `status` while the group runs.
    pub fn fatal(&self) -> Option<String> {
        let is_running = {
            let source = self.inner.view.source();
            !source.metrics.is_closed() && source.metrics.borrow_watched().running_state.is_ok()
        };
        if is_running { None } else { self.status().fatal }
    }

    /// Returns true if the group has stopped for lack of disk space or file descriptors.
    pub fn has_stopped_for_shortage(&self) -> bool {
        let state = self.inner.view.read(|metrics| metrics.running_state.clone());
        state.is_err_and(|fatal| crate::shortage::is_shortage(&fatal))
    }

    /// What a proposal would be told, if it follows another replica. Does not wake the group.
    pub fn redirect(&self) -> Option<RaftError> {
        let source = self.inner.view.source();
        let metrics = source.metrics.borrow_watched();
        let leader = current_leader(&metrics)
            .filter(|leader| *leader != metrics.id && metrics.running_state.is_ok())?;
        let store = metrics.membership_config.membership().get_node(&leader)?.store;
        Some(RaftError::NotLeader { leader: Some((leader, store)), term: metrics.current_term })
    }

    /// False while it has nothing of its group's state.
    pub fn has_applied(&self) -> bool {
        self.inner.view.read(|metrics| metrics.last_applied.is_some())
    }

    /// True when this machine was suspended within what its clock takes for the last `span`: more time has passed.
    pub fn may_have_slept(&self, span: Duration) -> bool {
        self.inner.pauses.touch(span)
    }

    /// The refusal that names the leader.
    pub fn not_leader(&self) -> RaftError {
        self.status().not_leader()
    }
}
