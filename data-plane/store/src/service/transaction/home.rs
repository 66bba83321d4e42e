//! A commit at its home's leader: checks the request, and drives one coordinator after another until one has an answer.
//!
//! An attempt that holds no locks may wait for anything. So after an attempt has yielded, the next one passes the part that
//! stopped it first, and the other parts only afterwards.

use super::Answer;
use super::resolve::LockResolver;
use super::route::{Origin, StepSender, Undelivered, is_refusal, outcome_of};
use super::step::{TURN_PATIENCE, TransactionParticipant, place_id, previous_bytes};
use crate::admission::Intake;
use crate::admission::overload::ConnectionWrites;
use crate::admission::quota::throttled::ThrottledTables;
use crate::common::lifecycle::Lifecycle;
use crate::common::meters::Meters;
use crate::common::names::Names;
use crate::protocol::commit::{check_commit, commit_to_wire, part_from_wire, table_of};
use crate::protocol::route::Route;
use crate::protocol::wire::{busy, locked, outcome_to_wire, raft_error, request_id};
use crate::replica::Open;
use crate::replica::clock_bound::ClockBound;
use crate::replica::load::{Tally, only_overdraws};
use crate::replica::locks::{Role, halfway};
use crate::replica::response::Reply;
use crate::replica::router::Target;
use crate::replica::transactions::DrivenAttempt;
use crate::replica::write::turns::{self, UnansweredWrite};
use crate::replica::write::writer::{self, grows};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::command::{
    Action, Attempt, AttemptId, Command, LockHolder, Outcome, Part, TransactionCommand,
};
use undb_engine::transaction::{self, Completion, Coordinator, Response, Step, Transaction};
use undb_proto::v1::commit_response::Outcome as WireOutcome;
use undb_proto::v1::step_request::Payment;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::Host;
use undb_runtime::Clock;
use undb_types::{KeyRange, stamp_time_ms};

/// Bounds the time for which a silent participant keeps the locks of the others, whatever the client's deadline is.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(30);

/// Proposes a Prepare or a Decide, which is refused for the same reasons as a write.
pub(super) async fn propose_part(
    open: &Open,
    command: Command,
    writes: Option<&Arc<ConnectionWrites>>,
    overdraws: bool,
    after_ms: u64,
    deadline: Instant,
) -> writer::Answer {
    let (grows, writes) = (grows(&command), writes.filter(|_| !open.lacks_quorum.load(Ordering::Relaxed)));
    let adjust = |proposal: &mut writer::Proposal| {
        proposal.counted = writes.map(|writes| writes.count(Instant::now()));
        proposal.overdraws_from = overdraws.then(|| open.machine.shard().stats().bytes);
        (proposal.grows, proposal.after_ms) = (grows, after_ms);
    };
    open.writer.write_with(command, deadline, adjust).await
}

/// Runs the commits whose home shard this store leads.
pub struct CommitScheduler {
    pub names: Arc<Names>,
    pub clock: Clock,
    pub meters: Arc<Meters>,
    pub lifecycle: Arc<Lifecycle>,
    pub host: Host,
    pub intake: Arc<Intake>,
    pub throttled: Arc<ThrottledTables>,
    pub clock_bound: Arc<ClockBound>,
    pub participant: Arc<TransactionParticipant>,
    pub steps: Arc<StepSender>,
    pub lock_resolver: Arc<LockResolver>,
}

/// Serves a commit whose rights have been checked.
pub fn begin_commit(
    scheduler: &Arc<CommitScheduler>,
    target: &Target,
    open: Arc<Open>,
    header: v1::Header,
    request: v1::CommitRequest,
    deadline: Instant,
    reply: Reply,
) {
    let deadline = deadline.min(reply.began + COMMIT_TIME_MAX);
    let commit = match Commit::admit(scheduler, target, open, header, request, deadline, &reply) {
        Ok(commit) => commit,
        Err(error) => return reply.send(Err(error)),
    };
    let (scheduler, tasks) = (scheduler.clone(), &scheduler.lifecycle.tasks);
    tasks.spawn("kv commit", async move {
        let work = async {
            if let Some((driven, completion)) = commit.run(reply).await {
                scheduler.lock_resolver.complete(driven, completion).await;
            }
        };
        scheduler.lifecycle.closing.run_until_cancelled(work).await;
    });
}

struct Commit {
    scheduler: Arc<CommitScheduler>,
    open: Arc<Open>,
    header: v1::Header,
    request: v1::CommitRequest,
    /// The parts as the coordinator takes them.
    parts: Vec<(Bytes, Part)>,
    anchor: Bytes,
    /// The encoded route to this shard.
    home: Bytes,
    spans_tables: bool,
    pays_in_advance: bool,
    writes: Arc<ConnectionWrites>,
    after_ms: u64,
    /// No wait lasts beyond this time, and no attempt begins after it.
    waits_until: Instant,
    prepare_deadline: Instant,
    deadline: Instant,
}

/// The answer to a step of the coordinator.
enum Event {
    Prepare(u32, Response, Option<Failure>),
    Decide(Response, Option<Failure>),
    Abort,
}

/// Why a part has no outcome.
enum Failure {
    /// It could not wait any longer for a turn or a lock.
    Yielded,
    Error(v1::Error),
}

/// What has stopped an attempt.
#[derive(Clone, Copy, Default)]
struct Obstacle {
    part: Option<u32>,
    lock: Option<LockHolder>,
}

enum AttemptEnd {
    /// The client has its reply. A commit with participants must still be completed.
    Replied(Option<(DrivenAttempt, Completion)>),
    Stopped(Obstacle),
}

impl Commit {
    fn admit(
        scheduler: &Arc<CommitScheduler>,
        target: &Target,
        open: Arc<Open>,
        header: v1::Header,
        mut request: v1::CommitRequest,
        deadline: Instant,
        reply: &Reply,
    ) -> Answer<Self> {
        let anchor = check_commit(&header, &request.parts)?;
        if !open.group.leads() {
            return Err(raft_error(open.group.not_leader()));
        }
        let (is_whole, writes) = (request.parts.len() == 1, reply.outlet.writes.clone());
        if !is_whole && writes.count(reply.began).is_excess(reply.began) {
            return Err(scheduler.intake.admission.refusal(reply.began));
        }
        let spans_tables = request.parts.iter().any(|part| table_of(part) != header.table_id);
        let own =
            scheduler.participant.admit_part(target, &open, &request.parts[0], is_whole, spans_tables)?;
        let mut parts = vec![(Bytes::new(), own)];
        for part in &mut request.parts[1..] {
            part.ticket.clear();
            parts.push((Route::of(part).encode(), part_from_wire(part, &KeyRange::all(), None)?));
        }
        let mut address = request.parts[0].shard.clone().unwrap_or_default();
        address.store_ids.retain(|id| *id != scheduler.names.store_id);
        address.store_ids.insert(0, scheduler.names.store_id);
        request.parts[0].shard = Some(address.clone());
        if request.began_ms == 0 {
            request.began_ms = scheduler.clock.now_ms().max(1);
        }
        let waits_until = halfway(deadline);
        Ok(Self {
            scheduler: scheduler.clone(),
            pays_in_advance: reply.tally.as_ref().is_some_and(Tally::pays_separately),
            home: Route { address, key: Bytes::new() }.encode(),
            after_ms: reply.order.as_ref().map_or(0, |order| order.after_ms),
            prepare_deadline: waits_until + (deadline - waits_until) / 2,
            open,
            header,
            request,
            parts,
            anchor,
            spans_tables,
            writes,
            waits_until,
            deadline,
        })
    }

    fn origin(&self) -> Origin<'_> {
        Origin {
            request_id: self.header.request_id,
            writes: &self.writes,
            traceparent: &self.header.traceparent,
            deadline: self.prepare_deadline,
        }
    }

    async fn run(self, mut reply: Reply) -> Option<(DrivenAttempt, Completion)> {
        if self.pays_in_advance
            && let Err((part, error)) =
                self.scheduler.pay_in_advance(&self.request.parts, &self.origin()).await
        {
            // The payment has already counted the demand.
            reply.tally = None;
            reply.send(part_failed(part, error).map(v1::kv_response::Result::Commit));
            return None;
        }
        let (mut reply, mut obstacle) = (Some(reply), Obstacle::default());
        let error = loop {
            let passed = match self.pass_home(obstacle).await {
                Ok(passed) => passed,
                Err(error) => break error,
            };
            match self.attempt(obstacle.part.filter(|part| *part > 0), passed, &mut reply).await {
                AttemptEnd::Replied(completion) => return completion,
                AttemptEnd::Stopped(_) if Instant::now() >= self.waits_until => break locked(),
                AttemptEnd::Stopped(next) => obstacle = next,
            }
            self.scheduler.meters.transactions.restarts.increment(1);
        };
        let mut reply = reply?;
        // A split would not help, so this is no sign of an overloaded shard.
        reply.tally = None;
        reply.send(Err(error));
        None
    }

    /// Waits, without holding locks, for whatever has stopped the last attempt in this shard.
    async fn pass_home(&self, obstacle: Obstacle) -> Answer<Option<UnansweredWrite>> {
        if self.parts.len() > 1 {
            self.open.transactions.refuse_if_draining()?;
        }
        match obstacle {
            Obstacle { part: Some(0), lock: Some(holder) } => {
                let mut waiter = self.open.locks.waiter(Role::Writer, self.waits_until);
                waiter.wait(holder, || (&self.parts[0].1).into()).await.map(|()| None)
            }
            Obstacle { part: Some(0), lock: None } => {
                let passed = self.pass_turns(self.waits_until).await;
                passed
                    .map(Some)
                    .ok_or_else(|| busy("another client has a turn at the keys of this commit", 1))
            }
            _ => Ok(None),
        }
    }

    async fn pass_turns(&self, until: Instant) -> Option<UnansweredWrite> {
        let (id, turn) = (place_id(self.header.request_id, 0), self.request.parts[0].turn);
        turns::admit_part(&self.open, &self.parts[0].1, id, turn, until).await
    }

    /// Runs one attempt until all its steps have been answered. The Prepare of the part `first` precedes the others.
    async fn attempt(
        &self,
        first: Option<u32>,
        mut passed: Option<UnansweredWrite>,
        reply: &mut Option<Reply>,
    ) -> AttemptEnd {
        let id = AttemptId { clock: self.open.machine.shard().attempt_clock(), nonce: rand::random() };
        let driven = (self.parts.len() > 1).then(|| DrivenAttempt::claim(&self.open, id, true)).flatten();
        let (anchor, home) = (self.anchor.clone(), self.home.clone());
        let (mut coordinator, steps) = Coordinator::start(Transaction {
            request: self.header.request_id.and_then(request_id),
            attempt: Attempt { id, began_ms: self.request.began_ms, anchor, home },
            wants_results: self.request.wants_results,
            parts: self.parts.clone(),
        });
        let first = if self.parts.len() == 2 { Some(1) } else { first };
        let (steps, mut deferred): (Vec<_>, Vec<_>) = steps.into_iter().partition(|step| {
            first.is_none() || matches!(step, Step::Prepare { part, .. } if Some(*part) == first)
        });
        let (mut steps, mut running) =
            (VecDeque::from(steps), FuturesUnordered::<BoxFuture<'_, Event>>::new());
        let (mut failures, mut obstacle, mut completion) = (Vec::new(), None, None);
        loop {
            while let Some(step) = steps.pop_front() {
                match step {
                    Step::Prepare { part, .. } if obstacle.is_some() || reply.is_none() => {
                        steps.extend(coordinator.on_prepare(part, Response::Refused));
                    }
                    Step::Prepare { part, command, .. } => {
                        running.push(self.prepare(part, command, first != Some(part)).boxed());
                    }
                    Step::Decide { command, after } => {
                        running.push(self.decide(command, after, passed.take()).boxed())
                    }
                    Step::Abort { part, command } => running.push(self.abort(part, command).boxed()),
                    Step::Complete(begun) => completion = Some(begun),
                    Step::Reply(result) => {
                        driven.iter().for_each(DrivenAttempt::end_pending);
                        passed = None;
                        obstacle = self.conclude(result, &mut failures, reply);
                    }
                }
            }
            match running.next().await {
                Some(Event::Prepare(part, response, failure)) => {
                    failures.extend(failure.map(|failure| (part, failure)));
                    steps.extend(coordinator.on_prepare(part, response));
                    steps.extend(deferred.drain(..));
                }
                Some(Event::Decide(response, failure)) => {
                    failures.extend(failure.map(|failure| (0, failure)));
                    steps.extend(coordinator.on_decide(response));
                }
                Some(Event::Abort) => {}
                None => {
                    return obstacle
                        .map_or_else(|| AttemptEnd::Replied(driven.zip(completion)), AttemptEnd::Stopped);
                }
            }
        }
    }

    async fn prepare(&self, number: u32, mut command: Command, holds_locks: bool) -> Event {
        // The participant converts the part itself, because only it knows its range and its table's partitioning.
        if let Action::Transaction(transaction) = &mut command.action
            && let TransactionCommand::Prepare(prepare) = &mut **transaction
        {
            prepare.part = Part::default();
        }
        let part = &self.request.parts[number as usize];
        let route = Route::of(part);
        let step = v1::StepRequest {
            parts: vec![part.clone()],
            spans_tables: self.spans_tables,
            began_ms: if holds_locks { self.request.began_ms } else { 0 },
            home_time_ms: self.scheduler.host.now_ms().max(self.open.latest_time_ms()),
            payment: if self.pays_in_advance { Payment::Paid } else { Payment::Unpaid }.into(),
            ..route.step(command)
        };
        let (response, failure) =
            match self.scheduler.steps.send_step(&route, &step, Some(&self.origin())).await {
                Ok(response) => match outcome_of(&response) {
                    // A coordinator would send such a Prepare again, but the participant has already done all the waiting.
                    Some(Outcome::Locked(_)) => (Response::Refused, Some(Failure::Yielded)),
                    Some(outcome) => match self.admit_receipt(&outcome) {
                        Ok(()) => (Response::Outcome(outcome), None),
                        // The part is locked, and this makes the coordinator abort it.
                        Err(error) => (Response::Unknown, Some(Failure::Error(error))),
                    },
                    None if response.must_yield => (Response::Refused, Some(Failure::Yielded)),
                    None => (Response::Unknown, None),
                },
                Err(Undelivered { error, is_in_doubt }) => {
                    self.scheduler.throttled.note(table_of(part), &error);
                    (
                        if is_in_doubt { Response::Unknown } else { Response::Refused },
                        Some(Failure::Error(error)),
                    )
                }
            };
        Event::Prepare(number, response, failure)
    }

    /// The commit's stamp is above every receipt, and every shard of the transaction adopts it.
    fn admit_receipt(&self, outcome: &Outcome) -> Answer<()> {
        let Outcome::Prepared { receipt, .. } = outcome else { return Ok(()) };
        self.scheduler.clock_bound.admit_time(&self.open, stamp_time_ms(*receipt), "the transaction")
    }

    async fn abort(&self, number: u32, command: Command) -> Event {
        let route = Route::of(&self.request.parts[number as usize]);
        // A participant that misses this asks.
        let _is_delivered = self.scheduler.steps.send_step(&route, &route.step(command), None).await;
        Event::Abort
    }

    async fn decide(
        &self,
        command: Command,
        after: Option<LockHolder>,
        passed: Option<UnansweredWrite>,
    ) -> Event {
        let is_whole = self.parts.len() == 1;
        let yielded = || Event::Decide(Response::Refused, Some(Failure::Yielded));
        let is_refused = matches!(&command.action, Action::Transaction(transaction)
            if matches!(&**transaction, TransactionCommand::Decide(decide) if decide.refusal.is_some()));
        let mut waiter = self.open.locks.waiter(Role::Writer, self.waits_until);
        let mut passed = passed;
        if let Some(holder) = after {
            if waiter.wait(holder, || (&self.parts[0].1).into()).await.is_err() {
                return yielded();
            }
        } else if passed.is_none() && !is_refused {
            passed = self
                .pass_turns(if is_whole { self.waits_until } else { Instant::now() + TURN_PATIENCE })
                .await;
            if passed.is_none() {
                return yielded();
            }
        }
        let _proposal = match (!is_whole).then(|| self.open.transactions.begin_proposal()).transpose() {
            Ok(proposal) => proposal,
            Err(error) => return Event::Decide(Response::Refused, Some(Failure::Error(error))),
        };
        // An attempt that has prepared its parts has been admitted, and refusing it now would waste that work.
        let writes = is_whole.then_some(&self.writes);
        let own = &self.request.parts[0];
        let overdraws = only_overdraws(&own.mutations);
        match propose_part(&self.open, command, writes, overdraws, self.after_ms, self.deadline).await {
            Ok(outcome) => {
                if !matches!(outcome, Outcome::Locked(_) | Outcome::AttemptFenced) {
                    turns::end(&self.open, own.turn);
                }
                drop(passed);
                Event::Decide(Response::Outcome(outcome), None)
            }
            // IMPORTANT: only these prove that Decide is in no log, and so allow an abort.
            Err(error)
                if matches!(
                    error.code(),
                    ErrorCode::NotLeader | ErrorCode::ServerBusy | ErrorCode::DiskFull
                ) =>
            {
                Event::Decide(Response::Refused, Some(Failure::Error(error)))
            }
            Err(error) => Event::Decide(Response::Unknown, Some(Failure::Error(error))),
        }
    }

    /// Answers the client, or returns what the next attempt must pass first.
    fn conclude(
        &self,
        result: transaction::Reply,
        failures: &mut Vec<(u32, Failure)>,
        reply: &mut Option<Reply>,
    ) -> Option<Obstacle> {
        let mut failure_of =
            |part| failures.extract_if(.., |(of, _)| *of == part).last().map(|(_, failure)| failure);
        let unknown = || wire_error(ErrorCode::Ambiguous, "the outcome of the commit is unknown");
        let answer = match result {
            transaction::Reply::Retry { blocked } => {
                let (part, lock) = blocked.unzip();
                return Some(Obstacle { part, lock });
            }
            transaction::Reply::Outcome(outcome) => {
                if let Some(reply) = reply {
                    self.account(&outcome, reply);
                }
                commit_to_wire(outcome)
            }
            transaction::Reply::Unknown => Err(match failure_of(0) {
                Some(Failure::Error(error)) if !is_refusal(&error) => error,
                _ => unknown(),
            }),
            transaction::Reply::PartFailed { part, response } => {
                let error = match (failure_of(part), response) {
                    (Some(Failure::Yielded), _) => return Some(Obstacle { part: Some(part), lock: None }),
                    (Some(Failure::Error(error)), _) => error,
                    (None, Response::Outcome(outcome)) => {
                        outcome_to_wire(outcome).err().unwrap_or_else(unknown)
                    }
                    (None, _) => unknown(),
                };
                part_failed(part, error)
            }
        };
        reply.take()?.send(answer.map(v1::kv_response::Result::Commit));
        None
    }

    fn account(&self, outcome: &Outcome, reply: &mut Reply) {
        let meters = &self.scheduler.meters.transactions;
        match outcome {
            Outcome::Committed { version, results, is_repeat, .. } => {
                meters.commits[usize::from(self.parts.len() > 1)].increment(u64::from(!is_repeat));
                reply.order.iter_mut().for_each(|order| order.written_ms = stamp_time_ms(*version));
                if let Some(tally) = &reply.tally {
                    let own =
                        self.request.parts[0].indexes.iter().filter_map(|index| results.get(*index as usize));
                    tally.charge(previous_bytes(own));
                }
            }
            Outcome::Conflict | Outcome::ConditionFailed { .. } => meters.conflicts.increment(1),
            _ => {}
        }
    }
}

fn part_failed(part: u32, mut error: v1::Error) -> Answer<v1::CommitResponse> {
    if part == 0 {
        return Err(error);
    }
    // The attempt can never commit, so the client need not be in doubt about it.
    if matches!(error.code(), ErrorCode::Ambiguous | ErrorCode::DeadlineExceeded) {
        error.set_code(ErrorCode::Unavailable);
    }
    Ok(v1::CommitResponse {
        outcome: WireOutcome::PartFailed.into(),
        part,
        part_error: Some(error),
        ..Default::default()
    })
}
