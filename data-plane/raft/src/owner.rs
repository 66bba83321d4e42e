//! Routes the work of a replica to its current owner: an instance of openraft, or the fast path.
//!
//! While no instance takes calls, the work waits in a mailbox as events. The fast path handles them, or they go to the next
//! instance in their order.

use crate::RaftError;
use crate::codec::AppendReply;
use crate::driver::Driver;
use crate::host::Raft;
use crate::kinds::{Kinds, LogId};
use crate::proposals::{Proposed, Proposer};
use crate::pulse::Pulse;
use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::io;
use std::mem::discriminant;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// Why a replica needs openraft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It stands for election.
    Election,
    /// It may grant a vote or a pre-vote.
    Vote,
    /// It has met a later leader or candidate.
    HigherVote,
    /// Its leader transfers the leadership.
    Transfer,
    /// It receives a snapshot.
    Snapshot,
    /// It changes the membership, or receives such a change.
    Membership,
    /// One of its followers needs a truncation or a snapshot.
    FollowerRepair,
    /// It has received an append, or has reached a state, that the fast path has no rule for.
    Unexpected,
    /// `Group::leave_fast_path` was called.
    Requested,
}

impl Reason {
    /// Returns true if a leader must still lead when openraft has taken over.
    pub fn keeps_leadership(self) -> bool {
        matches!(self, Self::Membership | Self::FollowerRepair | Self::Requested)
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Vote => "vote",
            Self::HigherVote => "higher_vote",
            Self::Transfer => "transfer",
            Self::Snapshot => "snapshot",
            Self::Membership => "membership",
            Self::FollowerRepair => "follower_repair",
            Self::Unexpected => "unexpected",
            Self::Requested => "requested",
        }
    }
}

pub(crate) type AppendReplier = oneshot::Sender<Result<AppendReply, String>>;

/// Work for a replica that has no instance of openraft.
pub(crate) enum Event {
    Propose(Bytes, Proposer),
    Append(AppendEntriesRequest<Kinds>, AppendReplier),
    Heartbeat,
    /// Transfers the leadership to this replica.
    Transfer(u64),
    /// Purges the log up to `index`. The state machine is durable up to `snapshot`.
    Purge {
        snapshot: LogId,
        index: u64,
    },
    /// Asks for an instance. The sender carries a refusal, and is dropped when the caller should ask again.
    Demand(Reason, oneshot::Sender<RaftError>),
    /// The entries that the fast path has appended are durable up to this index.
    Synced(io::Result<u64>),
    /// The group is being closed.
    Close,
}

impl Event {
    /// Returns true if this event, which is in the mailbox, has no effect once `later` is there too.
    pub fn is_superseded_by(&self, later: &Self) -> bool {
        match self {
            Self::Heartbeat | Self::Transfer(_) => discriminant(self) == discriminant(later),
            Self::Purge { index, .. } => matches!(later, Self::Purge { index: later, .. } if later >= index),
            Self::Demand(_, caller) => caller.is_closed(),
            Self::Propose(..) | Self::Append(..) | Self::Synced(_) | Self::Close => false,
        }
    }
}

/// An instance that keeps running while this is held.
pub(crate) struct Instance {
    raft: Raft,
    _token: TaskTrackerToken,
}

impl std::ops::Deref for Instance {
    type Target = Raft;

    fn deref(&self) -> &Raft {
        &self.raft
    }
}

pub(crate) struct Owner {
    driver: Driver,
    pulse: Arc<Pulse>,
    /// The routine calls into the instance. The fast path waits for them before it takes over.
    calls: TaskTracker,
    /// The callers that need openraft itself. The fast path does not take over while there is one.
    demands: TaskTracker,
    // Only the driver's locks are taken under it.
    slot: Mutex<Slot>,
}

#[derive(Default)]
struct Slot {
    /// The instance, while it takes calls.
    raft: Option<Raft>,
    /// The instance takes the peers' messages, but a leader's own work waits for the end of its re-election.
    is_reelecting: bool,
    was_demanded: bool,
    /// Set if the replica has stopped without an instance.
    stopped: Option<RaftError>,
    events: VecDeque<Event>,
    waker: Option<Waker>,
}

/// What the callers use.
impl Owner {
    pub fn new(raft: Raft, driver: Driver, pulse: Arc<Pulse>) -> Arc<Self> {
        let slot = Mutex::new(Slot { raft: Some(raft), ..Slot::default() });
        Arc::new(Self { driver, pulse, calls: TaskTracker::new(), demands: TaskTracker::new(), slot })
    }

    /// Returns the instance for a routine call, if one takes calls.
    pub fn instance(&self) -> Option<Instance> {
        self.instance_of(&self.slot.lock())
    }

    fn instance_of(&self, slot: &Slot) -> Option<Instance> {
        let raft = slot.raft.as_ref().filter(|_| !slot.is_reelecting)?.clone();
        Some(Instance { raft, _token: self.calls.token() })
    }

    /// Returns the instance for a routine call. If there is none, this posts the event that does the same.
    pub fn instance_or_post(&self, event: impl FnOnce() -> Event) -> Result<Option<Instance>, RaftError> {
        let slot = self.slot.lock();
        match self.instance_of(&slot) {
            Some(instance) => Ok(Some(instance)),
            None => post(slot, event()).map(|()| None),
        }
    }

    /// Hands a proposal to the fast path. It is `Returned` if an instance takes calls or the replica has stopped.
    pub fn propose(&self, command: Bytes, proposer: Proposer) {
        let slot = self.slot.lock();
        if slot.stopped.is_some() || (slot.raft.is_some() && !slot.is_reelecting) {
            return proposer.send(Proposed::Returned);
        }
        let _has_not_stopped = post(slot, Event::Propose(command, proposer));
    }

    /// Returns an instance, for which the fast path makes way if necessary.
    pub async fn demand(&self, reason: Reason) -> Result<Instance, RaftError> {
        loop {
            let refusal = {
                let mut slot = self.slot.lock();
                slot.was_demanded = true;
                let must_wait = slot.is_reelecting && reason.keeps_leadership();
                if let Some(raft) = slot.raft.as_ref().filter(|_| !must_wait) {
                    return Ok(Instance { raft: raft.clone(), _token: self.demands.token() });
                }
                let (sender, refusal) = oneshot::channel();
                post(slot, Event::Demand(reason, sender))?;
                refusal
            };
            if let Ok(refusal) = refusal.await {
                return Err(refusal);
            }
        }
    }

    /// Hands a leader's append to the owner. Appends keep the order of these calls, because a replica answers one that has
    /// overtaken another with a conflict. The channel closes without a reply if the replica stops.
    pub fn append(
        &self,
        request: AppendEntriesRequest<Kinds>,
    ) -> oneshot::Receiver<Result<AppendReply, String>> {
        let (replier, reply) = oneshot::channel();
        let slot = self.slot.lock();
        match &slot.raft {
            Some(raft) => self.forward_append(raft, request, replier),
            None => drop(post(slot, Event::Append(request, replier))),
        }
        reply
    }

    fn forward_append(&self, raft: &Raft, request: AppendEntriesRequest<Kinds>, mut replier: AppendReplier) {
        let (instance, pulse) =
            (Instance { raft: raft.clone(), _token: self.calls.token() }, self.pulse.clone());
        let last = request.last_log_id();
        let appending = async move {
            let appended = tokio::select! {
                biased;
                appended = instance.append_entries(request) => appended,
                () = replier.closed() => return,
            };
            let reply =
                appended.map(|result| AppendReply::of(result, last)).map_err(|error| error.to_string());
            // IMPORTANT: while the instance is held. If the fast path takes over, its promise begins at this time.
            if reply.as_ref().is_ok_and(|reply| !matches!(reply, AppendReply::HigherVote(_))) {
                pulse.memory().hear_leader(Instant::now());
            }
            let _stream_has_ended = replier.send(reply);
        };
        // Detached: it ends with its reply, or with the stream that waits for it.
        self.driver.spawn(appending).detach();
    }

    /// Posts an event that only the fast path needs.
    pub fn notify(&self, event: Event) {
        let _has_stopped = post(self.slot.lock(), event);
    }
}

/// What the replica's own task uses (`fast_path/`).
impl Owner {
    pub fn poll_event(&self, context: &Context<'_>) -> Poll<Event> {
        let mut slot = self.slot.lock();
        if let Some(event) = slot.events.pop_front() {
            return Poll::Ready(event);
        }
        slot.waker.get_or_insert_with(|| context.waker().clone());
        Poll::Pending
    }

    /// Returns true if somebody has needed openraft since the last call.
    pub fn take_was_demanded(&self) -> bool {
        std::mem::take(&mut self.slot.lock().was_demanded) || !self.demands.is_empty()
    }

    /// Holds all further work in the mailbox, unless somebody needs openraft. Returns true if it does so.
    pub fn close_instance(&self) -> bool {
        let mut slot = self.slot.lock();
        !slot.was_demanded && self.demands.is_empty() && slot.raft.take().is_some()
    }

    /// Waits for the end of the routine calls that began before `close_instance`.
    pub async fn calls_ended(&self) {
        self.calls.close();
        self.calls.wait().await;
    }

    /// Lets an instance take calls, and gives it `held` and then the events in the mailbox.
    pub fn open_instance(&self, raft: &Raft, held: Vec<Event>, is_reelecting: bool) {
        let mut slot = self.slot.lock();
        (slot.raft, slot.is_reelecting) = (Some(raft.clone()), is_reelecting);
        let mut returned = Vec::new();
        for event in held.into_iter().chain(std::mem::take(&mut slot.events)) {
            match event {
                // IMPORTANT: under the lock, so that no later append overtakes it.
                Event::Append(request, replier) => self.forward_append(raft, request, replier),
                Event::Demand(reason, _) if !reason.keeps_leadership() => returned.push(event),
                event if is_reelecting => slot.events.push_back(event),
                event => returned.push(event),
            }
        }
        drop(slot);
        self.pulse.memory().forget_laggards();
        returned.into_iter().for_each(|event| self.return_to_caller(raft, event));
    }

    fn return_to_caller(&self, raft: &Raft, event: Event) {
        let instance = Instance { raft: raft.clone(), _token: self.calls.token() };
        // The callers of a heartbeat or a transfer watch the view, which shows if the instance has stopped.
        let trigger = match event {
            Event::Propose(_, proposer) => return proposer.send(Proposed::Returned),
            Event::Heartbeat => None,
            Event::Transfer(to) => Some(to),
            Event::Append(..) | Event::Purge { .. } | Event::Demand(..) | Event::Synced(_) | Event::Close => {
                return;
            }
        };
        let triggering = async move {
            match trigger {
                Some(to) => instance.trigger().transfer_leader(to).await,
                None => instance.trigger().heartbeat().await,
            }
        };
        // Detached: it ends when the instance has taken the message, or has stopped.
        self.driver.spawn(triggering).detach();
    }

    /// Refuses all further work, unless an instance takes calls and so refuses them itself.
    pub fn stop(&self, error: RaftError) {
        let mut slot = self.slot.lock();
        (slot.stopped, slot.is_reelecting) = (Some(error), false);
        let (events, _waker) = (std::mem::take(&mut slot.events), slot.waker.take());
        drop(slot);
        for event in events {
            if let Event::Propose(_, proposer) = event {
                proposer.send(Proposed::Returned);
            }
        }
    }
}

fn post(mut slot: MutexGuard<'_, Slot>, event: Event) -> Result<(), RaftError> {
    if let Some(error) = &slot.stopped {
        return Err(error.clone());
    }
    // The mailbox is not read while the log's queue is full. Only these events have senders that limit their number.
    if !matches!(event, Event::Propose(..) | Event::Append(..) | Event::Synced(_)) {
        slot.events.retain(|earlier| !earlier.is_superseded_by(&event));
    }
    slot.events.push_back(event);
    let waker = slot.waker.take();
    drop(slot);
    waker.into_iter().for_each(Waker::wake);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::LeaderId;

    #[test]
    fn repeated_and_abandoned_requests_do_not_fill_the_mailbox() {
        let slot = Mutex::new(Slot::default());
        let send = |event: Event| post(slot.lock(), event).expect("the replica runs");
        let (caller, _refusal) = oneshot::channel();
        send(Event::Demand(Reason::Vote, caller));
        for index in 1..=3 {
            let (abandoned, refusal) = oneshot::channel();
            send(Event::Demand(Reason::Election, abandoned));
            drop(refusal);
            send(Event::Synced(Ok(index)));
            send(Event::Heartbeat);
            send(Event::Transfer(index));
            let snapshot = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
            send(Event::Purge { snapshot, index });
        }
        let events: Vec<Event> = slot.into_inner().events.into();
        assert!(matches!(
            &events[..],
            [
                Event::Demand(Reason::Vote, _),
                Event::Synced(Ok(1)),
                Event::Synced(Ok(2)),
                Event::Synced(Ok(3)),
                Event::Heartbeat,
                Event::Transfer(3),
                Event::Purge { index: 3, .. },
            ]
        ));
    }
}
