//! Whether a leader that needs openraft may risk an election.
//!
//! openraft cannot resume a term, so such a leader has to be elected again. A group can have a working leader and yet be unable
//! to elect one, for example while one follower is down and the other may have lost entries. The leader therefore checks two
//! things first, and goes on serving meanwhile: a majority may vote, and a majority that includes itself can sync.

use super::local::LocalReplica;
use super::replication::Replication;
use super::rules::Positions;
use crate::RaftError;
use crate::doubt::Answer;
use crate::kinds::LeaderId;
use crate::owner::{Event, Reason};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::oneshot;
use tokio::time::Sleep;

pub(super) enum Outlook {
    /// The leader must append an entry, whose commit shows that a majority can sync.
    NeedsEntry,
    Wins(Reason),
    Loses,
    /// A follower has a higher vote.
    Deposed,
}

pub(super) struct Reelection {
    reason: Reason,
    callers: Vec<oneshot::Sender<RaftError>>,
    answers: FuturesUnordered<BoxFuture<'static, Option<Answer>>>,
    votes_missing: usize,
    /// The first entry that was not committed when the check began.
    probe_index: u64,
    deadline: Pin<Box<Sleep>>,
}

impl Reelection {
    pub fn begin(reason: Reason, local: &LocalReplica, followers: &[Replication]) -> Self {
        Self {
            reason,
            callers: Vec::new(),
            answers: followers.iter().map(|follower| follower.ask_position().boxed()).collect(),
            votes_missing: followers.len().div_ceil(2),
            probe_index: local.positions.committed + 1,
            deadline: Box::pin(tokio::time::sleep(local.group.inner.timing.election_max)),
        }
    }

    pub fn add_caller(&mut self, caller: Option<oneshot::Sender<RaftError>>) {
        self.callers.extend(caller);
    }

    pub fn poll(&mut self, context: &mut Context<'_>, positions: &Positions) -> Poll<Outlook> {
        if self.deadline.poll_unpin(context).is_ready() {
            return Poll::Ready(Outlook::Loses);
        }
        while self.votes_missing > 0 {
            match std::task::ready!(self.answers.poll_next_unpin(context)) {
                None => return Poll::Ready(Outlook::Loses),
                Some(Some(answer)) if has_higher_vote(&answer, positions.leader) => {
                    return Poll::Ready(Outlook::Deposed);
                }
                Some(Some(answer)) if !answer.position.in_doubt => self.votes_missing -= 1,
                Some(_) => {}
            }
        }
        if positions.last < self.probe_index {
            return Poll::Ready(Outlook::NeedsEntry);
        }
        match positions.committed.min(positions.durable) >= self.probe_index {
            true => Poll::Ready(Outlook::Wins(self.reason)),
            false => Poll::Pending,
        }
    }

    pub fn refuse(self, error: &RaftError) {
        self.callers.into_iter().for_each(|caller| drop(caller.send(error.clone())));
    }

    /// Returns the events with which the callers wait for openraft.
    pub fn into_demands(self) -> impl Iterator<Item = Event> {
        self.callers.into_iter().map(move |caller| Event::Demand(self.reason, caller))
    }
}

pub(super) fn has_higher_vote(answer: &Answer, leader: LeaderId) -> bool {
    LeaderId { term: answer.position.term, node_id: answer.voted_for } > leader
}
