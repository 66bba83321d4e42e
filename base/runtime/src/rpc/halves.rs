//! Room for messages that are half done: a part has come or is served, and the rest waits for their client.
//!
//! Nobody waits for it: a queue would put everyday requests behind whoever stops half way. When it is full, the oldest
//! message goes. One that is really sent is whole long before so many bytes of others have come.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// Those of all clients of a process.
pub struct Halves {
    bytes_max: usize,
    // Leaf lock; taken only by a call that has nothing to do but wait.
    state: Mutex<State>,
}

struct State {
    /// By ticket, so the oldest first: its bytes, and what ends its wait by being dropped.
    waiting: BTreeMap<u64, (usize, oneshot::Sender<()>)>,
    bytes: usize,
    tickets: u64,
}

impl Halves {
    /// Room for so many bytes.
    pub const fn new(bytes_max: usize) -> Self {
        Self { bytes_max, state: Mutex::new(State { waiting: BTreeMap::new(), bytes: 0, tickets: 0 }) }
    }

    /// Counts `bytes` from its first poll until it is dropped, and returns when they have to make room. A message keeps
    /// its `ticket` over all its waits, so that a byte now and then does not make it younger.
    pub async fn hold(&self, ticket: &mut Option<u64>, bytes: usize) {
        let (tx, rx) = oneshot::channel();
        let _counted = self.count(ticket, bytes, tx);
        let _pushed_out = rx.await;
    }

    fn count(&self, ticket: &mut Option<u64>, bytes: usize, tx: oneshot::Sender<()>) -> Counted<'_> {
        let mut state = self.state.lock();
        state.tickets += 1;
        let ticket = *ticket.get_or_insert(state.tickets);
        state.waiting.insert(ticket, (bytes, tx));
        state.bytes += bytes;
        while state.bytes > self.bytes_max
            && let Some((_, (oldest_bytes, _))) = state.waiting.pop_first()
        {
            state.bytes -= oldest_bytes;
        }
        Counted { halves: self, ticket }
    }
}

struct Counted<'a> {
    halves: &'a Halves,
    ticket: u64,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let mut state = self.halves.state.lock();
        if let Some((bytes, _)) = state.waiting.remove(&self.ticket) {
            state.bytes -= bytes;
        }
    }
}
