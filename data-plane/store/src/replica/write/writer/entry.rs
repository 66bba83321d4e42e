//! The way of one entry, from its batch to its answers.
//!
//! An entry needs no task and no timer of its own. It is built in a job of the group's driver, and answered in another. One timer
//! for each shard answers the entries that are late.

use super::awaited::AwaitedEntry;
use super::{Answer, InFlight, Proposal, State, THROTTLED_MAX, Writer, ambiguous, not_proposed_in_time};
use crate::admission::large::{Large, LargeEntryPermit};
use crate::admission::write_limit::CompletedEntry;
use crate::protocol::wire::{busy, raft_error};
use crate::replica::write::batcher::Batch;
use bytes::Bytes;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use undb_engine::command::{DecodedCommand, EntryHeader, Outcome, decode, decode_outcomes, encode};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::RaftError;

/// After a refusal for want of time: about what a large entry takes.
const LARGE_RETRY_MS: u32 = 500;

/// What the writer needs to answer an entry when it has its outcome.
struct ProposedEntry {
    place: InFlight,
    /// The positions in its batch of the commands that were left out because of their deadlines.
    expired: Vec<usize>,
    /// The number of its commands.
    count: usize,
    payload: Bytes,
    driver_wait: Duration,
}

impl Writer {
    /// Proposes a batch at once, unless it must wait for garbage collection or for other large entries.
    pub(super) fn send(self, batch: Batch<Proposal>, place: InFlight, driver_wait: Duration) {
        // An entry of deletes is not slowed. What comes meanwhile makes the next entries larger.
        let pause = match batch.tokens.iter().any(|proposal| proposal.grows) {
            true => self.inner.throttle.reserve(batch.bytes as u64, Instant::now().into_std()),
            false => Duration::ZERO,
        };
        if pause.is_zero() && !Large::needs_permit(batch.bytes) {
            return self.propose(batch, place, None, driver_wait);
        }
        // In a task, the next entry would overtake this one.
        let acquire = || self.inner.large.acquire(batch.bytes, latest_deadline(&batch)).now_or_never();
        if let Some(permit) = pause.is_zero().then(acquire).flatten() {
            return self.propose_with_permit(batch, place, permit, driver_wait);
        }
        // Detached: it ends with the pause and the deadline of the batch.
        tokio::spawn(async move {
            if !pause.is_zero() {
                tokio::time::sleep(pause.min(THROTTLED_MAX)).await;
            }
            let permit = self.inner.large.acquire(batch.bytes, latest_deadline(&batch)).await;
            self.propose_with_permit(batch, place, permit, driver_wait);
        });
    }

    /// Refuses the batch if it has got no permit.
    fn propose_with_permit(
        self,
        batch: Batch<Proposal>,
        place: InFlight,
        permit: Option<LargeEntryPermit>,
        driver_wait: Duration,
    ) {
        if permit.is_some() {
            return self.propose(batch, place, permit, driver_wait);
        }
        let joined = place.joined().into_iter().map(|(_, proposal)| proposal);
        for proposal in batch.tokens.into_iter().chain(joined) {
            let why = "large writes currently take longer than this request's deadline allows";
            (proposal.answer)(Err(busy(why, LARGE_RETRY_MS)));
        }
        drop(place);
        self.pump();
    }

    fn propose(
        self,
        mut batch: Batch<Proposal>,
        place: InFlight,
        large_permit: Option<LargeEntryPermit>,
        driver_wait: Duration,
    ) {
        let (inner, now, deadline) = (&self.inner, Instant::now(), latest_deadline(&batch));
        let expired = answer_expired(&mut batch, now);
        let Batch { commands, tokens: callers, .. } = batch;
        if commands.is_empty() {
            return self.answer(place, &expired, callers, Vec::new(), &[]);
        }
        callers.iter().for_each(|proposal| proposal.span.phase("commit"));
        inner.meters.entry_commands.record(commands.len() as f64);
        let header = EntryHeader {
            now_ms: callers.iter().map(|proposal| proposal.after_ms).fold(inner.host.now_ms(), u64::max),
            default_ttl_ms: inner.options.lock().ttl_ms_or(inner.first_ttl_ms),
            sets_joint_positions: true,
        };
        let payload = encode(header, &commands);
        let (bytes, memory) = (payload.len() as u64, inner.budget.nothing());
        let entry = AwaitedEntry { callers, proposed_at: now, deadline, bytes, memory, large_permit };
        let mut state = inner.state.lock();
        state.awaited.insert(place.number, entry);
        self.set_timer(&mut state, deadline);
        drop(state);
        let proposed =
            ProposedEntry { place, expired, count: commands.len(), payload: payload.clone(), driver_wait };
        let writer = self.clone();
        inner.group.submit(payload, move |outcome| writer.conclude(proposed, outcome));
    }

    /// Makes the shard's timer fire no later than `at`.
    fn set_timer(&self, state: &mut State, at: Instant) {
        if state.timer.as_ref().is_some_and(|(fires, task)| *fires <= at && !task.is_finished()) {
            return;
        }
        let inner = Arc::downgrade(&self.inner);
        let timer = async move {
            tokio::time::sleep_until(at).await;
            let Some(writer) = inner.upgrade().map(|inner| Writer { inner }) else { return };
            writer.expire(Instant::now());
            let mut state = writer.inner.state.lock();
            state.timer = None;
            if let Some(next) = state.awaited.next_deadline() {
                writer.set_timer(&mut state, next);
            }
        };
        // Detached: only until the handle is dropped.
        state.timer = Some((at, AbortOnDropHandle::new(tokio::spawn(timer))));
    }

    fn conclude(self, proposed: ProposedEntry, outcome: Result<(undb_types::LogId, Bytes), RaftError>) {
        let (ProposedEntry { place, expired, count, payload, driver_wait }, inner) = (proposed, &self.inner);
        let Some(entry) = inner.state.lock().awaited.remove(place.number) else { return };
        let AwaitedEntry { callers, proposed_at, mut memory, large_permit, .. } = entry;
        drop(large_permit);
        // With records that were asked for these may be as large as any, and stay until each answer counts itself.
        memory.settle(outcome.as_ref().map_or(0, |(_, answers)| answers.len() as u64));
        let now = Instant::now();
        inner.meters.commit_seconds.record((now - proposed_at).as_secs_f64());
        if outcome.is_ok() {
            let (shard_id, latency) = (inner.group.id().shard.0, driver_wait + (now - proposed_at));
            inner.admission.completed(CompletedEntry { shard_id, writes: count as u32, latency }, now);
        }
        let answers = answers(outcome, count);
        // Decoding in this rare case spares every write a copy of its command.
        let repeatable = match answers.iter().any(|answer| matches!(answer, Ok(Outcome::Locked(_)))) {
            true => decode(&payload).map(|entry| entry.commands).unwrap_or_default(),
            false => Vec::new(),
        };
        self.answer(place, &expired, callers, answers, &repeatable);
    }

    /// Answers the callers of an entry and their further attempts, and schedules the next entry.
    fn answer(
        self,
        place: InFlight,
        expired: &[usize],
        callers: Vec<Proposal>,
        answers: Vec<Answer>,
        repeatable: &[DecodedCommand],
    ) {
        let settle = |i: usize, mut proposal: Proposal, answer: Answer| {
            // Before the reply, so that the client's next turn does not wait for this write.
            proposal.unanswered = None;
            match (answer, repeatable.get(i)) {
                (Ok(Outcome::Locked(holder)), Some(decoded)) if proposal.waits_for_locks => {
                    self.clone().retry_after_lock(decoded.command.clone(), proposal, holder);
                }
                (answer, _) => (proposal.answer)(answer),
            }
        };
        for (i, proposal) in place.joined() {
            match expired.binary_search(&i) {
                Ok(_) => (proposal.answer)(Err(not_proposed_in_time())),
                Err(expired_before) => {
                    settle(i - expired_before, proposal, answers[i - expired_before].clone())
                }
            }
        }
        for (i, (proposal, answer)) in callers.into_iter().zip(answers).enumerate() {
            settle(i, proposal, answer);
        }
        drop(place);
        self.pump();
    }
}

fn answers(proposed: Result<(undb_types::LogId, Bytes), RaftError>, count: usize) -> Vec<Answer> {
    let all = |error: v1::Error| vec![Err(error); count];
    let response = match proposed {
        // It may have been appended before the group stopped.
        Err(RaftError::Fatal(why)) => return all(ambiguous(&format!("the replica stopped: {why}"))),
        Err(error) => return all(raft_error(error)),
        Ok((_, response)) => response,
    };
    match decode_outcomes(&response) {
        Ok(outcomes) if outcomes.outcomes.len() == count => outcomes.outcomes.into_iter().map(Ok).collect(),
        // Applied before: its outcomes are gone.
        Ok(_) => all(ambiguous("the write was committed, but its outcome is no longer known")),
        Err(error) => all(wire_error(ErrorCode::Internal, error.to_string())),
    }
}

fn latest_deadline(batch: &Batch<Proposal>) -> Instant {
    batch.tokens.iter().map(|proposal| proposal.deadline).max().unwrap_or_else(Instant::now)
}

/// Answers and removes the commands whose deadline has passed. Returns their former positions, in ascending order.
fn answer_expired(batch: &mut Batch<Proposal>, now: Instant) -> Vec<usize> {
    let expired = (0..batch.tokens.len()).filter(|i| batch.tokens[*i].deadline <= now).collect();
    let mut proposals = batch.tokens.iter();
    batch.commands.retain(|_| proposals.next().is_some_and(|proposal| proposal.deadline > now));
    for proposal in batch.tokens.extract_if(.., |proposal| proposal.deadline <= now) {
        (proposal.answer)(Err(not_proposed_in_time()));
    }
    expired
}
