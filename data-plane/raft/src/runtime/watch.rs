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
}

struct Channel<T> {
    value: RwLock<T>,
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    is_awaited: AtomicBool,
    // Leaf lock.
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    ids_given: u64,
    /// There is room for the replication tasks of two followers.
    wakers: SmallVec<[(u64, Waker); 2]>,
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
            waiting: Mutex::default(),
        }));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T> Channel<T> {
    fn wake_all(&self) {
        if !self.is_awaited.load(SeqCst) {
            return;
        }
        // Outside of the lock: a waker may be the last owner of a task that has a receiver.
        let mut waiting = self.waiting.lock();
        self.is_awaited.store(false, SeqCst);
        let wakers = std::mem::take(&mut waiting.wakers);
        drop(waiting);
        wakers.into_iter().for_each(|(_, waker)| waker.wake());
    }

    fn receiver(self: &Arc<Self>, seen: u64) -> Receiver<T> {
        self.receivers.fetch_add(1, Relaxed);
        Receiver { channel: self.clone(), seen, id: None }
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

    /// As `changed`. The waker is kept until the next change, or until this receiver is dropped.
    pub fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        if let Poll::Ready(changed) = self.look() {
            return Poll::Ready(changed);
        }
        let mut waiting = self.channel.waiting.lock();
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
    async fn changed(&mut self) -> Result<(), RecvError> {
        // A loop around a channel that is closed, or always new, must not keep its thread.
        crate::driver::cooperative(|context| self.poll_changed(context)).await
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
