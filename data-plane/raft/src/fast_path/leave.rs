//! Hands a replica from the fast path to a new instance of openraft.
//!
//! The instance starts with the stored vote reported as uncommitted (`storage.rs`). With a committed vote, it would begin a new
//! lease, and so delay a failover by two seconds. The promises that the fast path has given protect the leader instead.

use super::local::{LocalReplica, storage_failure};
use super::rules::is_hopeless;
use crate::Group;
use crate::host::Raft;
use crate::kinds::{Kinds, LeaderId, LogId, Metrics, SnapshotMeta, to_raft};
use crate::launcher::StartError;
use crate::owner::{Event, Reason};
use crate::runtime::Sender;
use crate::state_machine::ResumePoint;
use crate::view::Source;
use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use openraft::errors::Fatal;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{ErrorSubject, ErrorVerb, ServerState};
use std::future::poll_fn;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

pub(super) async fn leave(
    local: &mut LocalReplica,
    reason: Reason,
    closing: &CancellationToken,
) -> Result<Raft, Fatal<Kinds>> {
    let (group, leader) = (local.group.clone(), local.positions.leader);
    let is_reelected = local.is_leader() && reason.keeps_leadership();
    count_departure(&group, reason);
    group.inner.pulse.retire_clients();
    local.publish();
    // IMPORTANT: a leader ends its lease before it stands or votes.
    match is_reelected {
        true => group.inner.pulse.change(|memory| memory.hand_over(leader, leader.node_id)),
        false => step_down(&local.metrics),
    }
    local.detach_apply();
    wait_until_durable(local).await?;
    let raft = group.inner.launcher.resume(resume_point(local)).await.map_err(start_failure)?;
    let mut held = std::mem::take(&mut local.held);
    if is_reelected {
        group.inner.owner.open_instance(&raft, std::mem::take(&mut held), true);
        let reelection = stand_again(&group, &raft, local.positions.id(local.positions.last));
        let _decided =
            closing.run_until_cancelled(timeout(group.inner.timing.election_max, reelection)).await;
    }
    hand_over(&group, &raft, held).await;
    // The leader must send an ordinary heartbeat, because the instance knows of no commit yet.
    group.inner.pulse.pairs.raise_alarm(group.id().shard);
    Ok(raft)
}

pub(super) fn count_departure(group: &Group, reason: Reason) {
    let labels = [("store", group.inner.peers.store_label()), ("reason", reason.label().into())];
    metrics::counter!("undb_raft_fast_path_departures_total", &labels).increment(1);
    tracing::debug!(group = %group.id(), reason = reason.label(), "leaving the fast path");
}

/// Shows in the view that the replica does not lead.
pub(super) fn step_down(metrics: &Sender<Metrics>) {
    metrics.send_if_modified(|view| {
        let was_leader = view.state == ServerState::Leader;
        if was_leader {
            (view.state, view.current_leader, view.replication) = (ServerState::Follower, None, None);
        }
        was_leader
    });
}

/// openraft takes all entries that it finds at its start for durable, and would acknowledge them.
pub(super) async fn wait_until_durable(local: &mut LocalReplica) -> Result<(), Fatal<Kinds>> {
    while local.positions.durable < local.positions.last {
        match poll_fn(|context| local.group.inner.owner.poll_event(context)).await {
            Event::Synced(synced) => local.note_synced(synced)?,
            Event::Close => return Err(Fatal::Stopped),
            event => {
                local.held.retain(|earlier| !earlier.is_superseded_by(&event));
                local.held.push(event);
            }
        }
    }
    Ok(())
}

fn resume_point(local: &LocalReplica) -> ResumePoint {
    let view = local.metrics.borrow_watched();
    let snapshot =
        SnapshotMeta { last_log_id: view.snapshot, last_membership: (*view.membership_config).clone() };
    ResumePoint { applied: local.positions.id(local.applied), snapshot }
}

pub(super) fn start_failure(error: StartError) -> Fatal<Kinds> {
    match error {
        StartError::Fatal(fatal) => fatal,
        StartError::APIError(error) => {
            storage_failure(ErrorSubject::Store, ErrorVerb::Read, std::io::Error::other(error.to_string()))
        }
    }
}

/// Lets the view and the callers use an instance.
pub(super) async fn hand_over(group: &Group, raft: &Raft, held: Vec<Event>) {
    // After its first answer, the instance has published its metrics. If it has failed, they show that.
    let _started = raft.with_raft_state(|_| ()).await;
    group.inner.view.replace(Source { metrics: raft.metrics(), is_fast_path: false });
    group.inner.owner.open_instance(raft, held, false);
}

/// Returns when the election has a winner. The view goes on showing the old leadership meanwhile, without a lease, so that
/// clients wait instead of looking for another leader.
async fn stand_again(group: &Group, raft: &Raft, last: LogId) -> Option<()> {
    let (old, mut watch) = (last.leader_id, raft.metrics());
    raft.trigger().elect(false).await.ok()?;
    loop {
        let is_decided = {
            let metrics = watch.borrow_and_update();
            let has_lost = metrics.current_leader.is_some_and(|leader| leader != metrics.id);
            has_lost || metrics.last_applied.is_some_and(|id| id.leader_id > old)
        };
        if is_decided {
            break;
        }
        watch.changed().await.ok()?;
    }
    // If the next entry is this replica's, nobody else has committed an entry, and hence served a read, in between.
    let next = group.inner.log.id_at(group.id(), last.index + 1).map(|id| to_raft(id).leader_id);
    if next == Some(LeaderId { term: old.term + 1, ..old }) {
        group.inner.pulse.memory().extend_tenure(old.term);
    }
    Some(())
}

impl Group {
    /// Refuses a vote or a pre-vote that is no reason to leave the fast path.
    pub(crate) fn refuse_on_fast_path(&self, request: &VoteRequest<Kinds>) -> Option<VoteResponse<Kinds>> {
        let source = self.inner.view.source();
        let metrics = source.is_fast_path.then(|| source.metrics.borrow_watched())?;
        let last = LogId { leader_id: *metrics.vote.leader_id(), index: metrics.last_log_index? };
        let now = Instant::now();
        let has_lease =
            self.quorum_acked(&metrics, now).is_some_and(|at| now - at < self.inner.timing.election_max);
        (has_lease || is_hopeless(request, &metrics.vote, last))
            .then(|| VoteResponse::new(metrics.vote, Some(last), false))
    }

    /// Tells the target of a transfer that its log is durable. An instance that has replaced the fast path learns that only
    /// from an append, and the leader sends no more of them.
    pub(crate) async fn prepare_for_transfer(&self, raft: &Raft, request: &TransferLeaderRequest<Kinds>) {
        let state = self.inner.log.state(self.id());
        let (vote, prev_log_id) = (*request.from_leader(), state.last.or(state.purged).map(to_raft));
        let is_target = *request.to_node_id() == self.id().replica.0;
        if self.may_use_fast_path()
            && is_target
            && vote.is_committed()
            && request.last_log_id() == prev_log_id.as_ref()
        {
            let heartbeat =
                AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
            // The transfer itself reports a refusal or a failure.
            let _accepted = raft.append_entries(heartbeat).await;
        }
    }
}
