//! The commands that a connection has taken and not yet answered, in their order.

use crate::command::pipeline::{Call, Progress};
use crate::resp::Reply;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most commands of one step.
pub const STEP_LEN_MAX: usize = 1000;
/// A step takes no further command once its words have this size, so that log entries stay small.
pub const STEP_BYTES_MAX: usize = 1 << 20;

/// A reply that is ready to be sent.
pub struct Ready {
    pub reply: Reply,
    /// It may report something that has happened, so it cannot be refused.
    pub has_effect: bool,
}

enum State {
    Waiting(Arc<Call>),
    Answered(Ready),
}

struct Slot {
    state: State,
    /// The client has turned its reply off.
    is_muted: bool,
    bytes: usize,
}

pub struct Backlog {
    slots: VecDeque<Slot>,
    bytes: usize,
    /// After a refusal the steps begin small, because each refused one has read all its keys for nothing.
    step_len: usize,
}

impl Default for Backlog {
    fn default() -> Self {
        Self { slots: VecDeque::new(), bytes: 0, step_len: STEP_LEN_MAX }
    }
}

impl Backlog {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the size of the words and replies that it holds.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn push_call(&mut self, call: Call, is_muted: bool, bytes: usize) {
        self.push(Slot { state: State::Waiting(Arc::new(call)), is_muted, bytes });
    }

    pub fn push_reply(&mut self, reply: Reply) {
        let bytes = reply.bytes();
        self.push(Slot {
            state: State::Answered(Ready { reply, has_effect: false }),
            is_muted: false,
            bytes,
        });
    }

    fn push(&mut self, slot: Slot) {
        self.bytes += slot.bytes;
        self.slots.push_back(slot);
    }

    /// Returns the commands that the next step may take.
    pub fn next_calls(&self) -> Vec<Arc<Call>> {
        let (mut calls, mut bytes) = (Vec::with_capacity(self.slots.len().min(self.step_len)), 0);
        for slot in &self.slots {
            let State::Waiting(call) = &slot.state else { continue };
            bytes += slot.bytes;
            if !calls.is_empty() && (calls.len() >= self.step_len || bytes > STEP_BYTES_MAX) {
                break;
            }
            calls.push(call.clone());
        }
        calls
    }

    /// Records the replies of a step that has had the commands of `next_calls`.
    pub fn record(&mut self, progress: Progress) {
        let answered = progress.replies.iter().flatten().count();
        self.step_len =
            STEP_LEN_MAX.min(2 * if progress.was_refused { answered.max(1) } else { self.step_len });
        let waiting = self.slots.iter_mut().filter(|slot| matches!(slot.state, State::Waiting(_)));
        for (slot, reply) in waiting.zip(progress.replies) {
            if let (State::Waiting(call), Some(reply)) = (&slot.state, reply) {
                slot.state = State::Answered(Ready { reply, has_effect: call.may_have_effect() });
            }
        }
    }

    /// Removes the first reply that the client wants, unless a command before it has none yet.
    pub fn pop_ready(&mut self) -> Option<Ready> {
        loop {
            let slot = self.slots.pop_front_if(|slot| matches!(slot.state, State::Answered(_)))?;
            self.bytes -= slot.bytes;
            if let (State::Answered(ready), false) = (slot.state, slot.is_muted) {
                return Some(ready);
            }
        }
    }

    /// Frees the memory that a long pipeline has left.
    pub fn shrink(&mut self) {
        self.slots.shrink_to_fit();
    }
}
