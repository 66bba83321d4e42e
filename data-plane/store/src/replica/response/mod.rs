//! The way back of one request. It holds a read's place in its session, and any request's bytes of the
//! store's budget, until the answer has left the session's queue.
//!
//! Answers go out in any order. Small ones do not wait until all large ones before them have crossed the network, only
//! for one.

pub(crate) mod causal;
pub(crate) mod repeats;

use super::load::Tally;
use crate::admission::audience::Audience;
use crate::admission::budget::{Budget, Permit};
use crate::admission::comparisons::LongComparisons;
use crate::admission::connection::Flow;
use crate::admission::overload::ConnectionWrites;
use crate::common::meters::{Kind, Meters};
use crate::common::request_window::RequestWindow;
use causal::CausalOrder;
use prost::Message;
use repeats::{Repeatable, Repeats};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use undb_proto::v1;
use undb_runtime::trace::Span;
use v1::kv_response::Result as Answer;

/// An answer on its way out.
pub struct Outgoing {
    /// What is sent.
    pub response: v1::KvResponse,
    /// What it holds, of the store's memory and of its connection's part; to be kept as long as it does.
    pub held: Permit,
    is_by_leader: bool,
    slot: Option<OwnedSemaphorePermit>,
    table_id: u64,
    took: Duration,
}

/// Counts the answers of one message for their tables.
pub fn count_by_table(answers: &[Outgoing], window: &RequestWindow) {
    let mut recorder = window.recorder();
    for Outgoing { response, table_id, took, .. } in answers {
        match &response.result {
            Some(Answer::Error(error)) => recorder.refused(*table_id, error.code()),
            Some(Answer::Turn(_) | Answer::Step(_) | Answer::Snapshot(_)) => {}
            Some(answer) => {
                let is_write = matches!(answer, Answer::Write(_) | Answer::Commit(_));
                recorder.served(*table_id, is_write, *took, requests_in(answer));
            }
            None => {}
        }
    }
}

/// Returns how many requests an answer serves. Each get of a batch counts as one.
fn requests_in(answer: &Answer) -> usize {
    match answer {
        Answer::Get(get) => get.batch_ids.len().max(1),
        _ => 1,
    }
}

/// Returns the responses of one message as they are sent at this time, and the memory that they hold. Their slots are
/// released together.
pub fn pack(answers: Vec<Outgoing>, now_ms: u64) -> (Vec<v1::KvResponse>, Option<Permit>) {
    let mut responses = Vec::with_capacity(answers.len());
    let (mut all_held, mut slots): (Option<Permit>, Option<OwnedSemaphorePermit>) = (None, None);
    for Outgoing { response, held, is_by_leader, slot, .. } in answers {
        responses.push(v1::KvResponse { now_ms: if is_by_leader { now_ms } else { 0 }, ..response });
        match &mut all_held {
            Some(all_held) => all_held.merge(held),
            None => all_held = Some(held),
        }
        match (&mut slots, slot) {
            (Some(slots), Some(slot)) => slots.merge(slot),
            (Some(_), None) => {}
            (None, slot) => slots = slot,
        }
    }
    (responses, all_held)
}

/// Answers that share one message on the wire.
const SHARED_MAX: usize = 256;
/// Bytes after which a message is closed.
const SHARED_BYTES: usize = 1 << 20;
/// An answer of so many bytes has a message of its own.
const LARGE_BYTES: usize = 64 << 10;

/// Where the answers of a session go in.
pub struct Queue {
    small: mpsc::UnboundedSender<Outgoing>,
    large: mpsc::UnboundedSender<Outgoing>,
}

/// Where they come out.
pub struct Answers {
    small: mpsc::UnboundedReceiver<Outgoing>,
    large: mpsc::UnboundedReceiver<Outgoing>,
    /// They take turns when both wait.
    large_is_next: bool,
}

/// The queue is bounded by its connection's memory for answers: a session reads no request while that is full.
pub fn queue() -> (Queue, Answers) {
    let ((small, out_small), (large, out_large)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    (Queue { small, large }, Answers { small: out_small, large: out_large, large_is_next: false })
}

impl Queue {
    /// True once nobody takes answers any more.
    pub fn is_closed(&self) -> bool {
        self.small.is_closed()
    }

    /// Waits for that.
    pub async fn closed(&self) {
        self.small.closed().await;
    }

    fn put(&self, outgoing: Outgoing, bytes: usize) {
        let way = if bytes < LARGE_BYTES { &self.small } else { &self.large };
        // The session may be gone; its client asks again.
        let _gone = way.send(outgoing);
    }
}

impl Answers {
    /// The answers of the next message: the small ones that are there, or one large one. None: there will be no more.
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Vec<Outgoing>> {
        if std::mem::take(&mut self.large_is_next)
            && let Ok(large) = self.large.try_recv()
        {
            return Some(vec![large]);
        }
        let first = tokio::select! {
            biased;
            Some(small) = self.small.recv() => small,
            Some(large) = self.large.recv() => return Some(vec![large]),
            else => return None,
        };
        self.large_is_next = true;
        let mut bytes = size_of_answer(&first.response);
        let mut message = Vec::with_capacity(SHARED_MAX.min(1 + self.small.len()));
        message.push(first);
        while message.len() < SHARED_MAX && bytes < SHARED_BYTES {
            let Ok(next) = self.small.try_recv() else { break };
            bytes += size_of_answer(&next.response);
            message.push(next);
        }
        Some(message)
    }
}

/// Bytes of an answer, about.
pub fn size_of_answer(response: &v1::KvResponse) -> usize {
    let records = |records: &[v1::Record]| records.iter().map(|r| 48 + r.key.len() + r.value.len()).sum();
    match &response.result {
        Some(Answer::Get(get)) => {
            get.records.iter().map(|r| 48 + r.record.as_ref().map_or(0, |r| r.value.len())).sum()
        }
        Some(Answer::Scan(scan)) => records(&scan.records),
        Some(Answer::Query(query)) => {
            query.encoded_len() + query.parts.iter().map(|part| size_of_val(&part.ranges[..])).sum::<usize>()
        }
        Some(
            Answer::Write(v1::WriteResponse { results, .. })
            | Answer::Commit(v1::CommitResponse { results, .. }),
        ) => results.iter().map(|r| 48 + r.previous.as_ref().map_or(0, |p| p.value.len())).sum(),
        Some(Answer::Snapshot(snapshot)) => 64 + snapshot.encoded_len(),
        Some(Answer::Step(step)) => 64 + step.outcome.len(),
        Some(Answer::SiteWrites(writes)) => writes.encoded_len() + size_of_val(&writes.records[..]),
        Some(Answer::Error(error)) => error.encoded_len() + size_of_val(&error.shards[..]),
        _ => 64,
    }
}

/// True of what only a leader says. It has heard from a quorum what time it is; another store may know its own clock
/// only.
fn is_by_leader(response: &v1::KvResponse) -> bool {
    match &response.result {
        Some(Answer::Error(error)) => error.code() == v1::ErrorCode::TooOld,
        // It may lead none of its shards.
        Some(Answer::Query(_) | Answer::Snapshot(_)) => false,
        _ => true,
    }
}

/// What all replies of a session share.
pub struct Outlet {
    pub queue: Queue,
    /// The connection's part of the memory: answers that its client has not taken yet, and those to come.
    pub answers: Budget,
    pub writes: Arc<ConnectionWrites>,
    /// The part of the store's concurrent scans that this session's caller may take.
    pub scans: Arc<Semaphore>,
    pub flow: Weak<Flow>,
    pub repeats: Weak<Repeats>,
    pub meters: Arc<Meters>,
}

/// Answers one request, once.
pub struct Reply {
    pub id: u64,
    pub outlet: Arc<Outlet>,
    /// A write has none.
    pub slot: Option<OwnedSemaphorePermit>,
    pub bytes: Permit,
    pub kind: Kind,
    pub audience: Audience,
    pub comparisons: LongComparisons,
    pub table_id: u64,
    /// It reads a pinned view, so its store may lead no shard.
    pub is_pinned: bool,
    pub began: Instant,
    /// From when its replica is known.
    pub tally: Option<Tally>,
    pub order: Option<Box<CausalOrder>>,
    pub repeatable: Option<Repeatable>,
    pub tagged_write: Option<super::key_fence::TaggedWrite>,
    pub span: Span,
}

impl Reply {
    /// Returns a reply for the get of a batch that was checked last. It takes over a slot and `bytes` of the batch's memory.
    pub fn split(&mut self, id: u64, bytes: u64) -> Self {
        Self {
            id,
            outlet: self.outlet.clone(),
            slot: self.slot.as_mut().and_then(|slots| slots.split(1)),
            bytes: self.bytes.split(bytes),
            tally: self.tally.take(),
            order: self.order.take(),
            repeatable: None,
            tagged_write: None,
            comparisons: LongComparisons::default(),
            span: Span::default(),
            ..*self
        }
    }

    /// Sends the answer, and never waits.
    pub fn send(mut self, answer: Result<Answer, v1::Error>) {
        if let Some(request) = self.repeatable.take() {
            return request.send(self, answer);
        }
        let Outlet { queue, answers, flow, meters, .. } = &*self.outlet;
        let (table_id, took) = (self.table_id, self.began.elapsed());
        let answer = match answer.and_then(|answer| self.comparisons.check(answer)) {
            Ok(mut answer) => {
                self.audience.hide_values(&mut answer);
                meters.served(self.kind, took, requests_in(&answer));
                answer
            }
            Err(error) => {
                meters.refused(self.kind, error.code());
                self.span.fail(error.code().as_str_name());
                Answer::Error(error)
            }
        };
        self.span.end();
        let is_by_follower = self.is_pinned || self.tally.as_ref().is_some_and(Tally::is_by_follower);
        if let Some(tally) = self.tally {
            tally.took(took);
            tally.answered(&answer);
        }
        let (clock, requests) = (self.order.map(|order| order.clock()), requests_in(&answer));
        let response = v1::KvResponse { id: self.id, result: Some(answer), now_ms: 0, clock };
        let (mut held, bytes) = (answers.nothing(), size_of_answer(&response));
        held.settle((size_of::<Outgoing>() + bytes) as u64);
        drop(self.bytes);
        // Before it is sent, or it might be taken before it is counted.
        if let Some(flow) = flow.upgrade() {
            flow.untaken.fetch_add(1, Ordering::Relaxed);
        }
        let is_by_leader = !is_by_follower && is_by_leader(&response);
        // Small gets that share an answer must not wait behind large ones.
        let outgoing = Outgoing { response, held, is_by_leader, slot: self.slot, table_id, took };
        queue.put(outgoing, bytes / requests);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_small_answer_waits_for_one_large_one_at_most() {
        let (queue, mut answers) = queue();
        let (slots, budget) = (Arc::new(Semaphore::new(100)), Budget::new(0));
        let put = |id: u64, len: usize| {
            let record = v1::Record { value: vec![0; len].into(), ..Default::default() };
            let records = vec![v1::MaybeRecord { record: Some(record) }];
            let result = Some(Answer::Get(v1::GetResponse { records, ..Default::default() }));
            let response = v1::KvResponse { id, result, ..Default::default() };
            let bytes = size_of_answer(&response);
            let slot = Some(slots.clone().try_acquire_owned().expect("a slot"));
            queue.put(
                Outgoing {
                    response,
                    held: budget.nothing(),
                    is_by_leader: true,
                    slot,
                    table_id: 1,
                    took: Duration::ZERO,
                },
                bytes,
            );
        };
        (1..=3).for_each(|id| put(id, 1 << 20));
        let mut next = async || {
            let message = answers.next().await.expect("there are more");
            message.iter().map(|answer| answer.response.id).collect::<Vec<_>>()
        };
        assert_eq!(next().await, [1]);
        (11..=12).for_each(|id| put(id, 10));
        assert_eq!(next().await, [11, 12]);
        // Neither do large ones wait for ever.
        (13..=14).for_each(|id| put(id, 10));
        assert_eq!(next().await, [2]);
        assert_eq!(next().await, [13, 14]);
        assert_eq!(next().await, [3]);
        drop(queue);
        assert!(answers.next().await.is_none());
    }
}
