//! Takes a replica over from openraft when nothing is left to decide.

use super::leave::{self, start_failure};
use super::local::{LocalReplica, show_stopped, storage_failure};
use super::rules::Positions;
use crate::Group;
use crate::error::log_io;
use crate::host::Raft;
use crate::kinds::{Kinds, LeaderId, Metrics, Vote, to_raft};
use crate::owner::Reason;
use crate::runtime::{Sender, watch_channel};
use crate::storage::blocking;
use crate::view::Source;
use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use openraft::errors::Fatal;
use openraft::{ErrorSubject, ErrorVerb, ServerState};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use undb_runtime::Backoff;

/// A sync does not always change openraft's metrics, so the log is looked at this often.
const SYNC_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Returns when the instance has been replaced, or with the reason why the replica has stopped.
pub(super) async fn enter(
    group: &Group,
    mut raft: Raft,
    closing: &CancellationToken,
) -> Result<LocalReplica, Fatal<Kinds>> {
    let (owner, timing) = (&group.inner.owner, group.inner.timing);
    // An attempt holds up the replica's traffic, so a failed one is not repeated soon.
    let (mut backoff, mut pause) =
        (Backoff::new(timing.election_min * 2, timing.election_min * 32), Duration::ZERO);
    loop {
        let leader = closing
            .run_until_cancelled(until_steady(group, std::mem::take(&mut pause)))
            .await
            .unwrap_or(Err(Fatal::Stopped))?;
        if !owner.close_instance() {
            continue;
        }
        if timeout(timing.heartbeat * 2, drain(group, &raft, leader)).await != Ok(true) {
            owner.open_instance(&raft, Vec::new(), false);
            pause = backoff.next_delay();
            continue;
        }
        let (metrics, last_metrics) = shut_down(group, raft).await;
        match settled_positions(group, &last_metrics, leader) {
            Some(positions) => {
                group.inner.pulse.memory().promise.forget_candidates();
                metrics.send_if_modified(|view| {
                    let state = std::mem::replace(view, last_metrics).state;
                    (view.state, view.running_state) = (state, Ok(()));
                    true
                });
                return Ok(LocalReplica::new(group.clone(), positions, metrics));
            }
            None => {
                leave::step_down(&metrics);
                let restarted = restart(group, last_metrics).await;
                raft = restarted.inspect_err(|fatal| show_stopped(group, &metrics, fatal))?;
            }
        }
    }
}

/// Waits until the replica has been steady under one leader at two checks in a row. In between, nobody must have needed
/// openraft, and the replica must have finished the work that it had at the first check.
async fn until_steady(group: &Group, pause: Duration) -> Result<LeaderId, Fatal<Kinds>> {
    let (view, timing) = (&group.inner.view, group.inner.timing);
    let (mut watch, mut before) = (view.watch(), None);
    let (mut committed, mut last_index) = (None, None);
    if !pause.is_zero() {
        sleep(pause).await;
    }
    loop {
        watch.mark_seen();
        view.read(|metrics| metrics.running_state.clone())?;
        let was_demanded = group.inner.owner.take_was_demanded();
        let durable = group.inner.log.durable_index(group.id());
        let (now, keeps_up) = view.read(|metrics| {
            let keeps_up = metrics.last_applied >= committed && durable >= last_index;
            (committed, last_index) = (metrics.local_committed, metrics.last_log_index);
            (steady_leader(group, metrics), keeps_up)
        });
        match now {
            Some(leader) if before == now && keeps_up && !was_demanded => return Ok(leader),
            Some(_) => {}
            // Some conditions change without the view, such as the end of a doubt.
            None => drop(timeout(timing.election_max, watch.changed()).await),
        }
        before = now;
        sleep(timing.election_min / 2).await;
    }
}

/// Returns the replica's leader if openraft has nothing to decide.
fn steady_leader(group: &Group, metrics: &Metrics) -> Option<LeaderId> {
    let inner = &group.inner;
    let (leader, applied, config) =
        (*metrics.vote.leader_id(), metrics.last_applied?, &metrics.membership_config);
    let is_established = metrics.running_state.is_ok()
        && metrics.vote.is_committed()
        && metrics.current_term == leader.term
        && applied.leader_id == leader;
    let membership = config.membership();
    let is_uniform = *config.log_id() <= Some(applied)
        && matches!(&membership.get_joint_config()[..], [voters] if voters.len() == membership.nodes().count())
        && [metrics.id, leader.node_id].iter().all(|replica| membership.get_node(replica).is_some());
    let is_sound = !inner.doubt.is_open() && inner.pulse.memory().may_stand;
    if !is_established || !is_uniform || !is_sound {
        return None;
    }
    if leader.node_id != metrics.id {
        return Some(leader);
    }
    let needs_no_repair = membership.nodes().filter(|(id, _)| **id != metrics.id).all(|(id, member)| {
        let matched = metrics.replication.as_ref().and_then(|matched| *matched.get(id)?);
        (matched.is_some() && inner.launcher.log.goes_on_behind(matched))
            || inner.pulse.pairs.is_silent(member.store)
    });
    let memory = inner.pulse.memory();
    let leads =
        metrics.state == ServerState::Leader && memory.leads_as(leader) && memory.successor(leader).is_none();
    (leads && needs_no_repair).then_some(leader)
}

/// Waits until the instance has finished its work. Returns false if the replica is no longer steady.
async fn drain(group: &Group, raft: &Raft, leader: LeaderId) -> bool {
    group.inner.owner.calls_ended().await;
    // A caller that has given up may have left a message in the instance's queue.
    if raft.with_raft_state(|_| ()).await.is_err() {
        return false;
    }
    let mut watch = raft.metrics();
    loop {
        {
            let metrics = watch.borrow_and_update();
            if steady_leader(group, &metrics) != Some(leader) {
                return false;
            }
            if settled_positions(group, &metrics, leader).is_some() {
                return true;
            }
        }
        let _changed = timeout(SYNC_CHECK_INTERVAL, watch.changed()).await;
    }
}

/// Returns the positions if the log is durable and agrees with openraft, and everything committed is applied. A leader must
/// have committed its whole log, so that it later counts majorities only for entries that it has appended itself.
fn settled_positions(group: &Group, metrics: &Metrics, leader: LeaderId) -> Option<Positions> {
    let (log, id) = (&group.inner.log, group.id());
    let state = log.state(id);
    let (last, applied) = (to_raft(state.last.or(state.purged)?), metrics.last_applied?);
    let vote = Vote::new_committed(leader.term, leader.node_id);
    let is_settled = state.vote.and_then(|vote| crate::codec::decode_vote(vote).ok()) == Some(vote)
        && metrics.current_term == leader.term
        && metrics.current_leader == Some(leader.node_id)
        && *metrics.membership_config.log_id() <= Some(applied)
        && (last.leader_id, applied.leader_id) == (leader, leader)
        && metrics.last_log_index == Some(last.index)
        && log.durable_index(id) >= Some(last.index)
        && metrics.local_committed == Some(applied)
        && (leader.node_id != metrics.id || applied == last);
    let leader_commit = metrics.cluster_committed.map_or(0, |id| id.index).max(applied.index);
    is_settled.then_some(Positions {
        leader,
        last: last.index,
        durable: last.index,
        committed: applied.index,
        leader_commit,
    })
}

/// Stops the instance. Returns the channel that the view reads from now on, and the instance's last metrics.
async fn shut_down(group: &Group, raft: Raft) -> (Sender<Metrics>, Metrics) {
    let (inner, instance) = (&group.inner, raft.metrics());
    let (sender, metrics) = watch_channel(instance.borrow_watched().clone());
    inner.view.replace(Source { metrics, is_fast_path: true });
    let has_failed = raft.try_shutdown().await.is_err();
    inner.pulse.retire_clients();
    inner.pulse.memory().forget_laggards();
    let mut last = instance.borrow_watched().clone();
    if let Some(leader) = last.current_leader.filter(|leader| *leader != last.id) {
        inner.pulse.memory().promise_since_heard(LeaderId { term: last.current_term, node_id: leader });
    }
    if has_failed {
        // The positions of an instance that has failed are never settled.
        last.last_applied = None;
    }
    (sender, last)
}

/// Starts openraft again as after a restart of the process, because the instance did something while it was stopping.
async fn restart(group: &Group, last_metrics: Metrics) -> Result<Raft, Fatal<Kinds>> {
    match last_metrics.running_state {
        Err(Fatal::Stopped) => {}
        Err(fatal) => return Err(fatal),
        Ok(()) => return Err(Fatal::Panicked),
    }
    leave::count_departure(group, Reason::Unexpected);
    let log = group.inner.log.clone();
    let flushed = blocking(move || log.flush().map_err(log_io)).await;
    flushed.map_err(|error| storage_failure(ErrorSubject::Logs, ErrorVerb::Write, error))?;
    let raft = group.inner.launcher.start().await.map_err(start_failure)?;
    leave::hand_over(group, &raft, Vec::new()).await;
    Ok(raft)
}
