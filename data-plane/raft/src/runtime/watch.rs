//! One value, and those who wait for it to change. It behaves as `tokio::sync::watch` does.
//!
//! openraft publishes up to ten values each time that a group does anything, and nearly always nobody waits for them. Tokio's
//! channel takes eight locks to find that out.
//!
//! ## Invariants
//! - `version` changes under the value's write lock, so who holds the read lock sees the two agree.
//! - A receiver looks at `version` again after it has joined `waiting`, and a sender at `is_awaited` after it has changed
//!   `version`, both in sequential order: one of them sees the other, and no change is missed.

use openraft::async_runtime::watch::{self, RecvError, SendError, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::task::{Context, Poll, Waker};

/// Makes channels.
pub struct Watch;

/// Changes the value.
pub struct Sender<T>(Arc<Channel<T>>);

/// Reads the value, and waits for the next.
pub struct Receiver<T> {
    channel: Arc<Channel<T>>,
    seen: u64,
    /// Its name in `waiting`, once it has waited.
    id: Option<u64>,
    /// The waker that it last left in `waiting`, and `wake_ups` at that time. The waker is still there while that count stays.
    left: Option<(Waker, u64)>,
}

struct Channel<T> {
    value: RwLock<T>,
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    is_awaited: AtomicBool,
    /// Counts how often `waiting` was emptied.
    wake_ups: AtomicU64,
    // Leaf lock.
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    ids_given: u64,
    /// There is room for the replication tasks of two followers.
    wakers: SmallVec<(u64, Waker), 2>,
}

impl watch::Watch for Watch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender(Arc::new(Channel {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            is_awaited: AtomicBool::new(false),
            wake_ups: AtomicU64::new(0),
            waiting: Mutex::default(),
        }));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T> Channel<T> {
    fn wake_all(&self) {
        if self.is_awaited.load(SeqCst) {
            self.wake_waiting();
        }
    }

    #[inline(never)]
    fn wake_waiting(&self) {
        // Outside of the lock: a waker may be the last owner of a task that has a receiver.
        let mut waiting = self.waiting.lock();
        self.is_awaited.store(false, SeqCst);
        self.wake_ups.fetch_add(1, SeqCst);
        let wakers = std::mem::take(&mut waiting.wakers);
        drop(waiting);
        wakers.into_iter().for_each(|(_, waker)| waker.wake());
    }

    fn receiver(self: &Arc<Self>, seen: u64) -> Receiver<T> {
        self.receivers.fetch_add(1, Relaxed);
        Receiver { channel: self.clone(), seen, id: None, left: None }
    }
}

impl<T: Send + Sync> WatchSender<Watch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Relaxed) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|old| {
            std::mem::swap(old, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, SeqCst);
        drop(value);
        self.0.wake_all();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.receiver(self.0.version.load(SeqCst))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Relaxed);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.wake_all();
        }
    }
}

impl<T> Receiver<T> {
    /// True once all senders are gone.
    pub fn is_closed(&self) -> bool {
        self.channel.senders.load(SeqCst) == 0
    }

    pub fn is_same_channel(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.channel, &other.channel)
    }

    /// As `changed`. The waker is kept until the next change, or until this receiver is dropped.
    pub fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        if let Poll::Ready(changed) = self.look() {
            return Poll::Ready(changed);
        }
        // openraft polls several channels whenever one of them has changed.
        let is_waiting = self.left.as_ref().is_some_and(|(waker, wake_ups)| {
            waker.will_wake(context.waker()) && *wake_ups == self.channel.wake_ups.load(SeqCst)
        });
        if is_waiting { Poll::Pending } else { self.join_waiting(context) }
    }

    #[inline(never)]
    fn join_waiting(&mut self, context: &Context<'_>) -> Poll<Result<(), RecvError>> {
        let mut waiting = self.channel.waiting.lock();
        let wake_ups = self.channel.wake_ups.load(SeqCst);
        let id = *self.id.get_or_insert_with(|| {
            waiting.ids_given += 1;
            waiting.ids_given
        });
        match waiting.wakers.iter_mut().find(|(known, _)| *known == id) {
            Some((_, waker)) => waker.clone_from(context.waker()),
            None => waiting.wakers.push((id, context.waker().clone())),
        }
        self.channel.is_awaited.store(true, SeqCst);
        drop(waiting);
        let kept = self.left.take().map(|(waker, _)| waker).filter(|waker| waker.will_wake(context.waker()));
        self.left = Some((kept.unwrap_or_else(|| context.waker().clone()), wake_ups));
        self.look()
    }

    fn look(&mut self) -> Poll<Result<(), RecvError>> {
        // First, so that the last value of a sender that is gone is seen.
        let is_closed = self.is_closed();
        let version = self.channel.version.load(SeqCst);
        match std::mem::replace(&mut self.seen, version) != version {
            true => Poll::Ready(Ok(())),
            false if is_closed => Poll::Ready(Err(RecvError(()))),
            false => Poll::Pending,
        }
    }
}

impl<T: Send + Sync> WatchReceiver<Watch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        // A loop around a channel that is closed, or always new, must not keep its thread.
        crate::driver::cooperative(|context| self.poll_changed(context))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.channel.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.channel.value.read();
        self.seen = self.channel.version.load(SeqCst);
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.channel.receiver(self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.channel.receivers.fetch_sub(1, Relaxed);
        let Some(id) = self.id else { return };
        let mut waiting = self.channel.waiting.lock();
        let at = waiting.wakers.iter().position(|(known, _)| *known == id);
        let _waker = at.map(|at| waiting.wakers.remove(at));
        drop(waiting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Wake;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    #[test]
    fn the_latest_waker_hears_of_a_change_after_repeated_polls_and_a_late_wake_up() {
        let (sender, mut receiver) = <Watch as watch::Watch>::channel(0);
        let counts = [(); 2].map(|()| Arc::<Count>::default());
        let wakers = counts.clone().map(Waker::from);
        let mut is_pending =
            |at: usize| receiver.poll_changed(&mut Context::from_waker(&wakers[at])).is_pending();
        assert!(is_pending(0) && is_pending(0) && is_pending(1));
        // A sender can wake a receiver that has already seen its change.
        sender.0.wake_all();
        assert!(is_pending(1) && is_pending(1));
        assert!(sender.send(1).is_ok());
        assert_eq!(counts.map(|count| count.0.load(SeqCst)), [0, 2]);
        assert!(!is_pending(1));
    }
}
