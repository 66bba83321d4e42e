//! Runs consecutive commands of any kinds in one transaction, with one read in advance and one commit.

use super::{Call, Replies, Setback, Terms, troubles};
use crate::Failure;
use crate::command::{Context, Job, Outcome, Work};
use crate::resp::Reply;
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;

/// A transaction with this many commands gains little from sharing its commit, so it waits in a lane only to avoid conflicts.
const APART_LEN_MIN: usize = 16;

/// What the last attempt has found besides its replies.
#[derive(Clone, Copy, Default)]
struct Notes {
    culprit: Option<usize>,
    is_crowded: bool,
}

struct Step {
    calls: Vec<Arc<Call>>,
    terms: Terms,
    notes: Mutex<Notes>,
}

/// Returns true if a command could take away or see what blocked clients are about to take from these keys.
fn must_wait_for_blocked(call: &Call, awaited: &[&Bytes]) -> bool {
    match call.name() {
        "lpush" | "rpush" | "zadd" | "xadd" => false,
        // A script may use keys that it has not declared.
        name => name.starts_with("eval") || name == "exec" || call.keys().any(|key| awaited.contains(&key)),
    }
}

impl Step {
    async fn run(self: Arc<Self>, cx: Context) -> Outcome {
        let staged = cx.transaction()?;
        let (mut replies, mut bytes, mut awaited) = (Vec::with_capacity(self.calls.len()), 0, Vec::new());
        *self.notes.lock() = Notes::default();
        for (index, call) in self.calls.iter().enumerate() {
            if !awaited.is_empty() && must_wait_for_blocked(call, &awaited) {
                break;
            }
            let (writes, wakes) = (staged.writes(), staged.wakes());
            let outcome = call.call(cx.clone()).await;
            let has_written = staged.writes() != writes;
            // Half of a command must never be committed.
            let half =
                outcome.as_ref().err().filter(|_| has_written).map(|failure| staged.fail(failure.clone()));
            if let Some(failure) = half.or_else(|| staged.failure()) {
                self.notes.lock().culprit = Some(index);
                return Err(failure);
            } else if staged.is_torn() {
                return Err(Failure::CONTENDED);
            }
            let reply = outcome.unwrap_or_else(|failure| Reply::Error(failure.0));
            bytes += reply.bytes();
            let is_crowded = !self.terms.may_keep(&reply, bytes);
            if !is_crowded || has_written || index == 0 {
                replies.push(reply);
            }
            if is_crowded {
                self.notes.lock().is_crowded = true;
                break;
            }
            if staged.wakes() != wakes {
                cx.bus.prepare_wake().await;
                awaited.extend(call.keys().filter(|key| cx.bus.has_waiter(key)));
            }
        }
        Ok(Reply::Array(replies))
    }
}

/// Runs the first commands, and at least one.
pub(super) async fn transact(cx: &Context, calls: &[&Arc<Call>], terms: &Terms) -> Result<Replies, Setback> {
    let calls: Vec<Arc<Call>> = calls.iter().copied().cloned().collect();
    let step = Arc::new(Step { calls, terms: terms.clone(), notes: Mutex::default() });
    let job = || {
        let keys = step.calls.iter().flat_map(|call| match &**call {
            Call::Command(command, args) => command.keys_to_read(args),
            Call::Exec(exec) => exec.keys_to_read(),
        });
        let step = step.clone();
        let work: Work = Box::new(move |cx| Box::pin(step.clone().run(cx)));
        Job::new(cx.clone(), keys.collect(), work)
    };
    let outcome = if !step.calls.iter().any(|call| call.may_have_effect()) {
        job().read().await
    } else if step.calls.len() < APART_LEN_MIN || troubles::has_conflicts(cx) {
        job().run().await
    } else if let Some(outcome) = job().try_once().await {
        outcome
    } else {
        troubles::note_conflict(cx);
        job().run().await
    };
    let Notes { culprit, is_crowded } = *step.notes.lock();
    match outcome {
        Ok(Reply::Array(replies)) => Ok(Replies { replies, is_crowded }),
        Ok(_) => Err(Failure::INTERRUPTED.into()),
        Err(failure) => Err(Setback { failure, culprit }),
    }
}
