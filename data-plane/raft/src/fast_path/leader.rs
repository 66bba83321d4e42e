//! A leader on the fast path.

use super::Exit;
use super::local::LocalReplica;
use super::reelection::{Outlook, Reelection};
use super::replication::Replication;
use crate::RaftError;
use crate::codec::AppendReply;
use crate::kinds::{Command, Entry, LogId, Membership};
use crate::owner::{Event, Reason};
use crate::proposals::Proposed;
use crate::transport::Network;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchSender;
use openraft::errors::Fatal;
use openraft::raft::TransferLeaderRequest;
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::{Context, Poll};
use tokio::sync::oneshot;

struct Leader<'a> {
    local: &'a mut LocalReplica,
    followers: Vec<Replication>,
    /// The replica to which the leadership is being transferred. From then on, this leader appends nothing.
    successor: Option<u64>,
    /// Set while the leader checks whether it would be elected again.
    reelection: Option<Box<Reelection>>,
    /// The followers' clients work while this exists.
    _network: Network,
}

pub(super) async fn lead(local: &mut LocalReplica) -> Result<Infallible, Exit> {
    let mut network = local.group.inner.launcher.network();
    let followers = {
        let (view, vote) = (local.metrics.borrow_watched(), local.positions.vote());
        let matched = |replica| view.replication.as_ref().and_then(|matched| *matched.get(&replica)?);
        let others = view.membership_config.membership().nodes().filter(|(replica, _)| **replica != view.id);
        others.map(|(id, member)| Replication::new(&mut network, *id, member, vote, matched(*id))).collect()
    };
    let mut leader = Leader { local, followers, successor: None, reelection: None, _network: network };
    let Err(exit) = leader.run().await;
    leader.local.held.extend(leader.reelection.into_iter().flat_map(|reelection| reelection.into_demands()));
    Err(exit)
}

impl Leader<'_> {
    async fn run(&mut self) -> Result<Infallible, Exit> {
        loop {
            match poll_fn(|context| self.poll_event(context)).await? {
                Some(event) => self.handle(event).await?,
                None => drop(self.append(EntryPayload::Blank).await?),
            }
        }
    }

    async fn handle(&mut self, event: Event) -> Result<(), Exit> {
        let leader = self.local.positions.leader;
        match event {
            Event::Propose(command, proposer) => match self.successor {
                Some(successor) => proposer.send(Proposed::Refused(self.local.not_leader(successor))),
                None => {
                    let id = self.append(EntryPayload::Normal(Command(command))).await?;
                    self.local.group.inner.shared.proposals().push(id, proposer);
                }
            },
            Event::Synced(synced) => self.local.note_synced(synced).map_err(Exit::Stop)?,
            Event::Heartbeat if self.successor.is_some() => {}
            Event::Heartbeat => self.followers.iter_mut().for_each(Replication::request_heartbeat),
            Event::Transfer(to) => self.transfer(to),
            Event::Purge { snapshot, index } => self.local.request_purge(snapshot, index),
            Event::Append(request, replier) if *request.vote.leader_id() <= leader => {
                drop(replier.send(Ok(AppendReply::HigherVote(self.local.positions.vote()))));
            }
            Event::Append(..) => return self.step_down(event, Reason::HigherVote),
            Event::Demand(reason, caller) if reason.keeps_leadership() => {
                self.seek_reelection(reason, Some(caller))
            }
            // These were meant for a follower, and have been overtaken by this replica's election.
            Event::Demand(Reason::Election | Reason::Transfer, caller) => drop(caller.send(RaftError::Busy)),
            Event::Demand(reason, _) => return self.step_down(event, reason),
            Event::Close => return Err(Exit::Stop(Fatal::Stopped)),
        }
        Ok(())
    }

    fn step_down(&mut self, cause: Event, reason: Reason) -> Result<(), Exit> {
        self.local.held.push(cause);
        Err(reason.into())
    }

    async fn append(&mut self, payload: EntryPayload<Command, Membership>) -> Result<LogId, Exit> {
        let log_id = self.local.positions.id(self.local.positions.last + 1);
        self.local.append([Entry { log_id, payload }], log_id.index).await?;
        Ok(log_id)
    }

    /// Asks a follower to stand for election, as openraft does. The follower's instance decides everything else.
    fn transfer(&mut self, to: u64) {
        let Some(follower) = self.followers.iter().find(|follower| follower.replica == to) else { return };
        let positions = &self.local.positions;
        self.successor = Some(to);
        follower.transfer(TransferLeaderRequest::new(
            positions.vote(),
            to,
            Some(positions.id(positions.last)),
        ));
        if let Some(reelection) = self.reelection.take() {
            reelection.refuse(&self.local.not_leader(to));
        }
    }

    fn seek_reelection(&mut self, reason: Reason, caller: Option<oneshot::Sender<RaftError>>) {
        if let Some(successor) = self.successor {
            self.followers.iter_mut().for_each(Replication::allow_refill);
            return drop(caller.map(|caller| caller.send(self.local.not_leader(successor))));
        }
        let begin = || Box::new(Reelection::begin(reason, self.local, &self.followers));
        self.reelection.get_or_insert_with(begin).add_caller(caller);
    }

    /// Makes progress when no event is left. `None` asks for a blank entry.
    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Event>, Exit>> {
        if let Poll::Ready(event) = self.local.group.inner.owner.poll_event(context) {
            return Poll::Ready(Ok(Some(event)));
        }
        self.receive(context)?;
        let matched = self.followers.iter().map(|follower| follower.matched.map(|id| id.index));
        self.local.positions.commit_by_majority(matched);
        // IMPORTANT: before anybody learns of the commit. A read barrier waits for what the view shows as committed.
        self.local.publish();
        for follower in &mut self.followers {
            follower.send(context, self.local)?;
        }
        self.local.poll_apply(context)?;
        self.local
            .poll_purge(context, |index| self.followers.iter().any(|follower| follower.needs(index)))?;
        self.poll_reelection(context)
    }

    /// Takes the followers' replies, and shows them in the view.
    fn receive(&mut self, context: &mut Context<'_>) -> Result<(), Exit> {
        let (mut has_reply, mut needs_repair) = (false, false);
        for follower in &mut self.followers {
            has_reply |= follower.receive(context, self.local)?;
            needs_repair |= follower.take_needs_repair();
        }
        if needs_repair {
            self.seek_reelection(Reason::FollowerRepair, None);
        }
        // A reply to a heartbeat changes nothing here, but a read may be waiting for it.
        if has_reply {
            self.local.metrics.send_if_modified(|view| {
                for follower in &self.followers {
                    view.replication.get_or_insert_default().insert(follower.replica, follower.matched);
                }
                true
            });
        }
        Ok(())
    }

    fn poll_reelection(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Event>, Exit>> {
        let Some(reelection) = &mut self.reelection else { return Poll::Pending };
        match std::task::ready!(reelection.poll(context, &self.local.positions)) {
            Outlook::NeedsEntry => Poll::Ready(Ok(None)),
            Outlook::Wins(reason) => Poll::Ready(Err(reason.into())),
            Outlook::Deposed => Poll::Ready(Err(Reason::HigherVote.into())),
            Outlook::Loses => {
                self.reelection.take().into_iter().for_each(|reelection| reelection.refuse(&RaftError::Busy));
                self.followers.iter_mut().for_each(Replication::allow_refill);
                Poll::Pending
            }
        }
    }
}
