//! A follower on the fast path.

use super::Exit;
use super::local::LocalReplica;
use super::rules::Verdict;
use crate::codec::AppendReply;
use crate::kinds::Kinds;
use crate::owner::{AppendReplier, Event, Reason};
use crate::proposals::Proposed;
use openraft::errors::Fatal;
use openraft::raft::AppendEntriesRequest;
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::{Context, Poll};
use tokio::time::Instant;

struct Follower<'a> {
    local: &'a mut LocalReplica,
    /// The accepted appends, each with the index that must be durable before it is acknowledged.
    unsynced: Vec<(u64, AppendReplier)>,
}

pub(super) async fn follow(local: &mut LocalReplica) -> Result<Infallible, Exit> {
    let mut follower = Follower { local, unsynced: Vec::new() };
    let Err(exit) = follower.run().await;
    // The leader would otherwise count these appends as failed, and pause before it sends them again.
    if matches!(exit, Exit::Leave(_)) {
        super::leave::wait_until_durable(follower.local).await.map_err(Exit::Stop)?;
        follower.acknowledge_durable();
    }
    Err(exit)
}

impl Follower<'_> {
    async fn run(&mut self) -> Result<Infallible, Exit> {
        loop {
            let event = poll_fn(|context| self.poll_event(context)).await?;
            let leader = self.local.positions.leader.node_id;
            match event {
                Event::Append(request, replier) => self.receive(request, replier).await?,
                Event::Synced(synced) => {
                    self.local.note_synced(synced).map_err(Exit::Stop)?;
                    self.acknowledge_durable();
                }
                Event::Purge { snapshot, index } => self.local.request_purge(snapshot, index),
                Event::Propose(_, proposer) => {
                    proposer.send(Proposed::Refused(self.local.not_leader(leader)))
                }
                Event::Demand(Reason::Membership, caller) => drop(caller.send(self.local.not_leader(leader))),
                Event::Demand(reason, _) => {
                    self.local.held.push(event);
                    return Err(reason.into());
                }
                Event::Heartbeat | Event::Transfer(_) => {}
                Event::Close => return Err(Exit::Stop(Fatal::Stopped)),
            }
        }
    }

    /// Applies and purges when no event is left.
    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Result<Event, Exit>> {
        if let Poll::Ready(event) = self.local.group.inner.owner.poll_event(context) {
            return Poll::Ready(Ok(event));
        }
        self.local.poll_apply(context)?;
        self.local.poll_purge(context, |_| false)?;
        Poll::Pending
    }

    async fn receive(
        &mut self,
        request: AppendEntriesRequest<Kinds>,
        replier: AppendReplier,
    ) -> Result<(), Exit> {
        let verdict = match self.local.positions.judge_append(&request) {
            Verdict::Accept { .. } | Verdict::Conflict if !self.promise() => Verdict::Leave(Reason::Vote),
            verdict => verdict,
        };
        match verdict {
            Verdict::Accept { held, reply_at } => {
                if held < request.entries.len() {
                    self.local.append(request.entries.into_iter().skip(held), reply_at).await?;
                }
                self.local.positions.learn_commit(request.leader_commit.map_or(0, |id| id.index));
                self.local.publish();
                self.unsynced.push((reply_at, replier));
                self.acknowledge_durable();
            }
            Verdict::Conflict => drop(replier.send(Ok(AppendReply::Conflict))),
            Verdict::HigherVote => {
                drop(replier.send(Ok(AppendReply::HigherVote(self.local.positions.vote()))))
            }
            Verdict::Leave(reason) => {
                self.local.held.push(Event::Append(request, replier));
                return Err(reason.into());
            }
        }
        Ok(())
    }

    /// Promises not to vote, because the leader's lease rests on each acknowledgement. Returns false if it is too late.
    fn promise(&self) -> bool {
        let (mut memory, now) = (self.local.group.inner.pulse.memory(), Instant::now());
        memory.hear_leader(now);
        memory.promise.give(self.local.positions.leader, now)
    }

    fn acknowledge_durable(&mut self) {
        let durable = self.local.positions.durable;
        for (_, replier) in self.unsynced.extract_if(.., |(index, _)| *index <= durable) {
            let _stream_has_ended = replier.send(Ok(AppendReply::Success));
        }
    }
}
