//! The events that wait to be sent to one member.

use crate::memory::{ENTRY_BYTES, Reserved};
use crate::v1::{Event, event};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;

/// Why a member gets no more events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// The hub was closed, or the member has left.
    #[error("the relay was closed")]
    Closed,
    /// The outbox was full.
    #[error("this proxy did not read the relay's messages fast enough")]
    TooSlow,
}

/// A bounded queue with one reader. When it is full, it drops its events and ends.
#[derive(Debug)]
pub struct Outbox {
    bytes_max: usize,
    // Leaf lock.
    queue: Mutex<Queue>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    events: VecDeque<Queued>,
    bytes: usize,
    ended: Option<Ended>,
}

#[derive(Debug)]
struct Queued {
    event: event::Kind,
    bytes: usize,
    /// The memory of a message, which all outboxes that hold the message share.
    _message: Option<Arc<Reserved>>,
}

impl Outbox {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, queue: Mutex::default(), changed: Notify::new() }
    }

    pub(crate) fn push(&self, event: event::Kind) {
        self.push_holding(event, None);
    }

    pub(crate) fn push_holding(&self, event: event::Kind, message: Option<Arc<Reserved>>) {
        let bytes = event.encoded_len() + ENTRY_BYTES;
        let mut queue = self.queue.lock();
        if queue.ended.is_some() {
            return;
        }
        if queue.bytes + bytes > self.bytes_max {
            *queue = Queue { ended: Some(Ended::TooSlow), ..Queue::default() };
        } else {
            queue.bytes += bytes;
            queue.events.push_back(Queued { event, bytes, _message: message });
        }
        self.changed.notify_one();
    }

    /// Accepts no more events. The queued events can still be read.
    pub(crate) fn close(&self) {
        self.queue.lock().ended.get_or_insert(Ended::Closed);
        self.changed.notify_one();
    }

    /// Returns the next event, if one is queued.
    pub fn try_next(&self) -> Result<Option<Event>, Ended> {
        let mut queue = self.queue.lock();
        let Some(Queued { event, bytes, .. }) = queue.events.pop_front() else {
            return queue.ended.map_or(Ok(None), Err);
        };
        queue.bytes -= bytes;
        if queue.events.is_empty() {
            queue.events.shrink_to(64);
        }
        Ok(Some(Event { kind: Some(event) }))
    }

    /// Waits for the next event. It is cancel-safe.
    pub async fn next(&self) -> Result<Event, Ended> {
        loop {
            if let Some(event) = self.try_next()? {
                return Ok(event);
            }
            self.changed.notified().await;
        }
    }
}
