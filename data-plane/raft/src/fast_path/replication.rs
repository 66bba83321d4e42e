//! Sends a leader's entries and heartbeats to one follower.
//!
//! The messages go through the same clients as openraft's, which record the acknowledgements for the lease, and refill a follower
//! that has lost what it acknowledged.

use super::Exit;
use super::local::{LocalReplica, storage_failure};
use super::reelection::has_higher_vote;
use crate::config::APPEND_ENTRIES_MAX;
use crate::doubt::Answer;
use crate::kinds::{Kinds, LogId, Vote};
use crate::owner::Reason;
use crate::transport::{Client, Network, PIPELINE_LEN, PendingAppend, RpcError, Traffic};
use crate::{Group, Member};
use futures::future::{BoxFuture, FutureExt};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest};
use openraft::{ErrorSubject, ErrorVerb};
use std::collections::VecDeque;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;
use undb_runtime::Backoff;

const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_CAP: Duration = Duration::from_secs(1);

enum Phase {
    Ready,
    /// Reads entries, and waits for room on the link. `None`: the entries were purged, or could not be sent.
    Sending(BoxFuture<'static, io::Result<Option<PendingAppend>>>),
    /// After a failure, finds out where to continue.
    Probing(BoxFuture<'static, Probe>),
}

enum Probe {
    /// The leader's log continues after this entry.
    Continue(Option<LogId>),
    /// The follower needs a truncation or a snapshot.
    NeedsRepair,
    Deposed,
    Failed,
}

pub(super) struct Replication {
    pub replica: u64,
    /// The last entry that the follower has acknowledged to this leader.
    pub matched: Option<LogId>,
    store: u64,
    entries: Client,
    control: Client,
    /// The last entry that was sent.
    sent: Option<LogId>,
    in_flight: VecDeque<PendingAppend>,
    phase: Phase,
    backoff: Backoff,
    heartbeat: Option<BoxFuture<'static, Result<AppendResult<Kinds>, RpcError>>>,
    is_heartbeat_due: bool,
    needs_repair: bool,
    /// The leader cannot leave to repair this follower, so it may refill it instead.
    may_refill: bool,
}

impl Replication {
    pub fn new(
        network: &mut Network,
        replica: u64,
        member: &Member,
        vote: Vote,
        matched: Option<LogId>,
    ) -> Self {
        let entries = network.client(replica, member, Traffic::Entries);
        entries.note_acknowledged(vote, matched);
        Self {
            replica,
            matched,
            store: member.store,
            entries,
            control: network.client(replica, member, Traffic::Control),
            sent: matched,
            in_flight: VecDeque::new(),
            // A follower without a match is probed first.
            phase: if matched.is_some() {
                Phase::Ready
            } else {
                Phase::Probing(async { Probe::Failed }.boxed())
            },
            backoff: Backoff::new(RETRY_FIRST, RETRY_CAP),
            heartbeat: None,
            is_heartbeat_due: false,
            needs_repair: false,
            may_refill: false,
        }
    }

    pub fn request_heartbeat(&mut self) {
        self.is_heartbeat_due = true;
    }

    /// Returns true if the follower is receiving entries, and lacks some up to this index.
    pub fn needs(&self, index: u64) -> bool {
        !matches!(self.phase, Phase::Probing(_)) && self.matched.map(|id| id.index) < Some(index)
    }

    pub fn take_needs_repair(&mut self) -> bool {
        std::mem::take(&mut self.needs_repair)
    }

    pub fn allow_refill(&mut self) {
        self.may_refill = true;
    }

    pub fn ask_position(&self) -> impl Future<Output = Option<Answer>> + use<> {
        let client = self.control.clone();
        async move { client.ask_position(None).await.ok() }
    }

    pub fn transfer(&self, request: TransferLeaderRequest<Kinds>) {
        // Detached: it ends with the reply, or after a timeout. The caller watches the view, and asks again.
        tokio::spawn(self.control.start_transfer(request));
    }

    /// Takes the follower's replies. Returns true if it has acknowledged anything.
    pub fn receive(&mut self, context: &mut Context<'_>, local: &LocalReplica) -> Result<bool, Exit> {
        let mut has_reply = false;
        if let Some(Poll::Ready(reply)) =
            self.heartbeat.as_mut().map(|heartbeat| heartbeat.poll_unpin(context))
        {
            self.heartbeat = None;
            has_reply = matched_by(reply)?.is_some();
        }
        while let Some(oldest) = self.in_flight.front_mut()
            && let Poll::Ready(reply) = oldest.poll_unpin(context)
        {
            let last = oldest.last();
            self.in_flight.pop_front();
            let matched = matched_by(reply)?;
            self.matched = self.matched.max(matched.flatten());
            has_reply |= matched.is_some();
            match matched == Some(last) {
                true => self.note_success(),
                false => self.fail(local),
            }
        }
        while let Phase::Probing(probing) = &mut self.phase
            && let Poll::Ready(probe) = probing.poll_unpin(context)
        {
            match probe {
                Probe::Continue(after) => (self.sent, self.phase) = (after, Phase::Ready),
                Probe::Deposed => return Err(Reason::HigherVote.into()),
                Probe::NeedsRepair => {
                    self.needs_repair = true;
                    self.fail(local);
                }
                Probe::Failed => self.fail(local),
            }
        }
        Ok(has_reply)
    }

    fn note_success(&mut self) {
        self.backoff.reset();
        self.may_refill = false;
    }

    /// Sends what is due. A reply that is there at once is left to the next pass.
    pub fn send(&mut self, context: &mut Context<'_>, local: &LocalReplica) -> Result<(), Exit> {
        let positions = &local.positions;
        let (vote, leader_commit) = (positions.vote(), Some(positions.id(positions.committed)));
        let request =
            |prev_log_id| AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit };
        if self.heartbeat.is_none() && std::mem::take(&mut self.is_heartbeat_due) {
            let (client, request) = (self.control.clone(), request(self.matched));
            self.heartbeat = Some(async move { client.start_append(request).await?.await }.boxed());
            context.waker().wake_by_ref();
        }
        loop {
            if matches!(self.phase, Phase::Ready) && self.has_append_due(positions.last) {
                let sending =
                    send(local.group.clone(), self.entries.clone(), request(self.sent), positions.last);
                self.phase = Phase::Sending(sending.boxed());
            }
            let Phase::Sending(sending) = &mut self.phase else { return Ok(()) };
            let Poll::Ready(sent) = sending.poll_unpin(context) else { return Ok(()) };
            let failure = |error| Exit::Stop(storage_failure(ErrorSubject::Logs, ErrorVerb::Read, error));
            let Some(mut pending) = sent.map_err(failure)? else {
                self.fail(local);
                context.waker().wake_by_ref();
                return Ok(());
            };
            if self.in_flight.is_empty() && pending.poll_reply(context).is_ready() {
                context.waker().wake_by_ref();
            }
            (self.sent, self.phase) = (pending.last(), Phase::Ready);
            self.in_flight.push_back(pending);
        }
    }

    /// A position that a probe has found counts only after the follower has acknowledged it, if need be in an empty append.
    fn has_append_due(&self, last: u64) -> bool {
        let is_behind = self.sent.map(|id| id.index) < Some(last);
        (is_behind && self.in_flight.len() < PIPELINE_LEN)
            || (self.in_flight.is_empty() && self.matched < self.sent)
    }

    /// Forgets the appends in flight, so that their failures do not disturb the next attempt.
    fn fail(&mut self, local: &LocalReplica) {
        self.in_flight = VecDeque::new();
        let probing = Probing {
            group: local.group.clone(),
            client: self.entries.clone(),
            store: self.store,
            vote: local.positions.vote(),
            matched: self.matched,
            refill_up_to: self.may_refill.then(|| local.positions.id(local.positions.last)),
        };
        self.phase = Phase::Probing(probing.run(self.backoff.next_delay()).boxed());
    }
}

/// Returns the entry up to which a reply says that the logs match, or `None` if the append has failed.
fn matched_by(reply: Result<AppendResult<Kinds>, RpcError>) -> Result<Option<Option<LogId>>, Exit> {
    match reply {
        Ok(Ok(matched)) => Ok(Some(matched)),
        Ok(Err(AppendError::HigherVote(_))) => Err(Reason::HigherVote.into()),
        Ok(Err(AppendError::Conflict { .. })) | Err(_) => Ok(None),
    }
}

/// Adds the entries up to `last` to a request, as far as they fit, and sends it.
async fn send(
    group: Group,
    client: Client,
    mut request: AppendEntriesRequest<Kinds>,
    last: u64,
) -> io::Result<Option<PendingAppend>> {
    let next = request.prev_log_id.map_or(0, |id| id.index + 1);
    if next <= last {
        let end = (last + 1).min(next + APPEND_ENTRIES_MAX);
        request.entries = group.inner.launcher.log.read_for_follower(next, end).await?;
        if request.entries.first().is_none_or(|entry| entry.log_id.index != next) {
            return Ok(None);
        }
    }
    Ok(client.start_append(request).await.ok())
}

struct Probing {
    group: Group,
    client: Client,
    store: u64,
    vote: Vote,
    matched: Option<LogId>,
    refill_up_to: Option<LogId>,
}

impl Probing {
    async fn run(self, pause: Duration) -> Probe {
        let Self { group, client, store, vote, matched, refill_up_to } = self;
        tokio::time::sleep(pause).await;
        group.inner.pulse.pairs.while_silent(store).await;
        let log = &group.inner.launcher.log;
        let answer = client.ask_position(None).await;
        if matched.is_some() && log.goes_on_behind(matched) {
            // An append can fail although its entries have arrived. They may be large, so they are not sent again.
            let received = answer
                .ok()
                .and_then(|answer| answer.position.last)
                .filter(|last| log.goes_on_behind(Some(*last)));
            return Probe::Continue(matched.max(received));
        }
        let Ok(answer) = answer else { return Probe::Failed };
        if has_higher_vote(&answer, *vote.leader_id()) {
            return Probe::Deposed;
        }
        let last = answer.position.last;
        if log.goes_on_behind(last) {
            return Probe::Continue(last);
        }
        // The group may be unable to elect a leader until this follower has been repaired. A follower that has lost entries
        // must record that first, which the next heartbeat brings about.
        let is_loss_unrecorded = last < matched && !answer.position.in_doubt;
        let Some(up_to) = refill_up_to.filter(|_| !is_loss_unrecorded) else { return Probe::NeedsRepair };
        match Box::pin(client.send_again(vote, last, up_to)).await {
            Ok(()) => Probe::Continue(Some(up_to)),
            Err(_) => Probe::Failed,
        }
    }
}
