//! Futures that wait until locks change. They need no runtime, and leave nothing behind when they are dropped.

use crate::command::LockId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The release of one lock, or with `None` any change.
pub(super) type Event = Option<LockId>;

/// Its lock is a leaf lock.
#[derive(Default)]
pub(super) struct Waiters(Arc<Mutex<Waiting>>);

#[derive(Default)]
struct Waiting {
    next: u64,
    /// A wait is over when its entry is gone.
    wakers: BTreeMap<Event, BTreeMap<u64, Option<Waker>>>,
}

/// See `Shard::released` and `Shard::transactions_changed`.
#[must_use = "it does nothing unless it is awaited"]
pub struct LockWait {
    waiting: Arc<Mutex<Waiting>>,
    event: Event,
    number: u64,
}

impl Waiters {
    /// Returns a wait that is already over unless `is_pending`.
    pub fn wait(&self, event: Event, is_pending: bool) -> LockWait {
        let mut waiting = self.0.lock();
        waiting.next += 1;
        let number = waiting.next;
        if is_pending {
            waiting.wakers.entry(event).or_default().insert(number, None);
        }
        LockWait { waiting: Arc::clone(&self.0), event, number }
    }

    pub fn wake(&self, event: Event) {
        let wakers = self.0.lock().wakers.remove(&event);
        wakers.into_iter().flat_map(BTreeMap::into_values).flatten().for_each(Waker::wake);
    }

    pub fn wake_all(&self) {
        let wakers = std::mem::take(&mut self.0.lock().wakers);
        wakers.into_values().flat_map(BTreeMap::into_values).flatten().for_each(Waker::wake);
    }
}

impl Drop for Waiters {
    fn drop(&mut self) {
        self.wake_all();
    }
}

impl Future for LockWait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut waiting = self.waiting.lock();
        let slot = waiting.wakers.get_mut(&self.event).and_then(|wakers| wakers.get_mut(&self.number));
        let Some(slot) = slot else { return Poll::Ready(()) };
        *slot = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Drop for LockWait {
    fn drop(&mut self) {
        let mut waiting = self.waiting.lock();
        let Some(wakers) = waiting.wakers.get_mut(&self.event) else { return };
        wakers.remove(&self.number);
        if wakers.is_empty() {
            waiting.wakers.remove(&self.event);
        }
    }
}
