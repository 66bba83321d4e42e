//! Gives a repeated write or commit its first answer where the log does not.
//!
//! A shard recognizes a request id when it applies the command. A repetition that is refused earlier, for example by the quota that its
//! first attempt has used up, never gets that far. The id is therefore looked up before such a refusal is sent.

mod large_answers;

use super::Reply;
use crate::admission::Intake;
use crate::common::lifecycle::Lifecycle;
use crate::protocol::commit::commit_to_wire;
use crate::protocol::wire::{busy, request_id};
use crate::replica::Open;
use crate::replica::locks::halfway;
use crate::replica::read::pass;
use crate::replica::read::stale::Freshness;
use crate::replica::registry::ReplicaRegistry;
use crate::replica::site::reports_positions;
use crate::replica::write::respond_with;
use large_answers::LargeAnswers;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use undb_engine::command::{Outcome, RequestId};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Response;
use undb_proto::v1::{self, ErrorCode};
use undb_types::{LARGE_BATCH_LEN_MAX, stamp_time_ms};

/// A shard certainly remembers results of this size, if each counts as `RESULT_BYTES` and its previous value.
const REMEMBERED_BYTES: usize = 960;
const RESULT_BYTES: usize = 64;
/// Large answers take at most this fraction of the limit for request memory, in addition to that memory.
const MEMORY_DIVISOR: u64 = 8;
/// The most threads that wait to look up a request id.
pub(crate) const REPEAT_LOOKUPS_MAX: usize = 8;

type Answer = Result<Response, v1::Error>;

/// A write or a commit that has a request id, and whose rights have been checked.
#[derive(Clone, Copy)]
pub(crate) struct Repeatable {
    shard_id: u64,
    id: RequestId,
    is_commit: bool,
    omits_versions: bool,
    deadline: Instant,
}

/// Finds the first answers of repeated writes.
pub struct Repeats {
    pub lifecycle: Arc<Lifecycle>,
    pub intake: Arc<Intake>,
    pub replicas: Arc<ReplicaRegistry>,
    /// Leaf lock.
    pub large_answers: Mutex<LargeAnswers>,
    pub lookups: Arc<Semaphore>,
}

impl Repeatable {
    pub fn of(header: &v1::Header, op: &Op, deadline: Instant) -> Option<Self> {
        let id =
            header.request_id.filter(|_| matches!(op, Op::Write(_) | Op::Commit(_))).and_then(request_id)?;
        let v1::Header { shard_id, omits_versions, .. } = *header;
        Some(Self { shard_id, id, is_commit: matches!(op, Op::Commit(_)), omits_versions, deadline })
    }

    /// Sends the answer of an earlier attempt if that differs, and otherwise `answer`. It never waits.
    pub fn send(self, reply: Reply, answer: Answer) {
        let is_refused = self.is_refused_early(&answer);
        let is_too_old = answer.as_ref().is_err_and(|error| error.code() == ErrorCode::TooOld);
        let is_large = answer.as_ref().is_ok_and(has_large_results);
        let repeats = (is_refused || is_too_old || is_large).then(|| reply.outlet.repeats.upgrade());
        let Some(repeats) = repeats.flatten() else { return reply.send(answer) };
        if let Some(first) = self.large_answer(&repeats) {
            return send_first(reply, Ok(first));
        }
        if is_refused && let Some(open) = repeats.replicas.serving(self.shard_id) {
            return repeats.clone().lifecycle.spawn_until_closing("kv repeated request", async move {
                send_first(reply, self.first_answer(&repeats, &open, answer).await);
            });
        }
        if let Ok(response) = &answer
            && is_large
            && !results_of(response).iter().any(lacks_value)
        {
            // The copy does not keep the outcomes of a whole entry in memory.
            let encoded =
                v1::KvResponse { result: Some(response.clone()), ..Default::default() }.encode_to_vec();
            let bytes_max = (repeats.intake.budget.limit() / MEMORY_DIVISOR) as usize;
            repeats.large_answers.lock().insert((self.shard_id, self.id), encoded.into(), bytes_max);
        }
        reply.send(answer);
    }

    /// Returns true for a refusal that has not considered the request id, and that may last. Overload is left out, because its
    /// refusals must be cheap and clients retry them.
    fn is_refused_early(&self, answer: &Answer) -> bool {
        match answer {
            Ok(response) => matches!(response, Response::Commit(commit) if commit.part_error.is_some()),
            Err(error) => match error.code() {
                ErrorCode::QuotaExceeded | ErrorCode::TableFull | ErrorCode::DiskFull => true,
                ErrorCode::ServerBusy | ErrorCode::InvalidArgument => {
                    self.is_commit && !error.store_is_overloaded
                }
                _ => false,
            },
        }
    }

    fn large_answer(&self, repeats: &Repeats) -> Option<Response> {
        let encoded = repeats.large_answers.lock().get(&(self.shard_id, self.id))?;
        let response = v1::KvResponse::decode(encoded).ok()?.result?;
        (matches!(response, Response::Commit(_)) == self.is_commit).then_some(response)
    }

    /// Returns the answer that the shard remembers, or else the refusal.
    async fn first_answer(&self, repeats: &Repeats, open: &Arc<Open>, refusal: Answer) -> Answer {
        // A new leader may not have applied the first attempt yet.
        let is_current = pass(open, Freshness::Now, halfway(self.deadline)).await.is_ok();
        let error = match &refusal {
            Ok(Response::Commit(commit)) => commit.part_error.as_ref(),
            other => other.as_ref().err(),
        };
        match timeout_at(halfway(self.deadline), self.look_up(repeats, open)).await.ok().flatten() {
            Some(Some(outcome)) => self.answer_with(open, outcome),
            Some(None) if is_current => refusal,
            // Clients do not retry this refusal. The same holds for DISK_FULL, but a leader with a full disk may never become current.
            _ if error.is_some_and(|error| error.code() == ErrorCode::TableFull) => Err(busy(
                "the table is full, and its leader cannot tell yet whether this request has run before",
                50,
            )),
            _ => refusal,
        }
    }

    /// Returns the outcome of an earlier attempt, if there was one. The outer `None` means that the lookup has failed.
    async fn look_up(&self, repeats: &Repeats, open: &Arc<Open>) -> Option<Option<Outcome>> {
        if let Some(found) = open.machine.shard().try_earlier_outcome(&self.id) {
            return found.ok();
        }
        let permit = repeats.lookups.clone().acquire_owned().await.ok()?;
        let (open, id) = (open.clone(), self.id);
        let look_up = move || {
            let _permit = permit;
            open.machine.shard().earlier_outcome(&id)
        };
        tokio::task::spawn_blocking(look_up).await.ok()?.ok()
    }

    fn answer_with(&self, open: &Arc<Open>, outcome: Outcome) -> Answer {
        if self.is_commit {
            return commit_to_wire(outcome).map(Response::Commit);
        }
        let linked = reports_positions(open).then(|| Arc::downgrade(open));
        respond_with(linked.as_ref(), outcome, self.omits_versions)
    }
}

fn send_first(mut reply: Reply, answer: Answer) {
    if let (Ok(Response::Commit(commit)), Some(order)) = (&answer, &mut reply.order) {
        order.written_ms = stamp_time_ms(commit.version);
    }
    reply.send(answer);
}

/// Returns true if the shard may remember this response only in part. It goes by the lengths of values, even if they are missing.
fn has_large_results(response: &Response) -> bool {
    let results = results_of(response);
    let previous = results.iter().flat_map(|result| &result.previous);
    match previous.map(|record| record.value_len as usize).reduce(usize::saturating_add) {
        Some(bytes) => bytes + RESULT_BYTES * results.len() > REMEMBERED_BYTES,
        None => results.len() > LARGE_BATCH_LEN_MAX,
    }
}

fn results_of(response: &Response) -> &[v1::MutationResult] {
    match response {
        Response::Write(write) => &write.results,
        Response::Commit(commit) => &commit.results,
        _ => &[],
    }
}

/// Returns true for the record of a failed condition whose value was not asked for, or was not remembered.
fn lacks_value(result: &v1::MutationResult) -> bool {
    result.previous.as_ref().is_some_and(|record| record.value.len() < record.value_len as usize)
}
