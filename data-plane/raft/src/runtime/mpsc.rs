//! A bounded queue with one receiver. It behaves as `tokio::sync::mpsc` does.
//!
//! Tokio's spreads over several cache lines and goes round through blocks of 32 messages. Of a thousand groups none is in the
//! processor's cache, and each step looks into three queues. This one is one lock, and begins at its first place whenever it is
//! empty.

use crate::driver::cooperative;
use openraft::async_runtime::mpsc::{
    self, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError,
};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Places that an empty queue keeps.
const KEPT_LEN: usize = 16;

/// Makes queues.
pub struct Mpsc;

/// Adds messages.
pub struct Sender<T>(Arc<Mutex<Queue<T>>>);

/// Does not keep the queue open.
pub struct WeakSender<T>(Arc<Mutex<Queue<T>>>);

/// Takes them.
pub struct Receiver<T>(Arc<Mutex<Queue<T>>>);

/// Under a leaf lock: wakers are woken and messages dropped outside of it.
struct Queue<T> {
    messages: VecDeque<T>,
    len_max: usize,
    senders: usize,
    is_received: bool,
    receiver: Option<Waker>,
    /// Senders that found it full. That is rare, so all of them try again.
    waiting: Vec<Waker>,
}

impl mpsc::Mpsc for Mpsc {
    type Sender<T: Send> = Sender<T>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = WeakSender<T>;

    fn channel<T: Send>(len_max: usize) -> (Sender<T>, Receiver<T>) {
        let (messages, waiting) = (VecDeque::new(), Vec::new());
        let queue = Queue { messages, len_max, senders: 1, is_received: true, receiver: None, waiting };
        let queue = Arc::new(Mutex::new(queue));
        (Sender(queue.clone()), Receiver(queue))
    }
}

impl<T> Sender<T> {
    fn poll_send(&self, message: &mut Option<T>, context: &Context<'_>) -> Poll<Result<(), SendError<T>>> {
        let mut queue = self.0.lock();
        if !queue.is_received {
            return Poll::Ready(message.take().map_or(Ok(()), |message| Err(SendError(message))));
        }
        if queue.messages.len() >= queue.len_max {
            if !queue.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                queue.waiting.push(context.waker().clone());
            }
            return Poll::Pending;
        }
        queue.messages.extend(message.take());
        let receiver = queue.receiver.take();
        drop(queue);
        receiver.into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl<T: Send> MpscSender<Mpsc, T> for Sender<T> {
    /// IMPORTANT: never yields while there is room. Appends are handed to their group in order by one poll each.
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let mut message = Some(message);
        poll_fn(move |context| self.poll_send(&mut message, context))
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.clone())
    }
}

impl<T: Send> MpscWeakSender<Mpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut queue = self.0.lock();
        (queue.senders > 0).then(|| {
            queue.senders += 1;
            Sender(self.0.clone())
        })
    }
}

impl<T> Receiver<T> {
    /// If it is empty, `waker` is woken when that changes.
    fn take(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut queue = self.0.lock();
        let Some(message) = queue.messages.pop_front() else {
            if let Some(waker) =
                waker.filter(|new| !queue.receiver.as_ref().is_some_and(|old| old.will_wake(new)))
            {
                queue.receiver = Some(waker.clone());
            }
            return Err(if queue.senders == 0 { TryRecvError::Disconnected } else { TryRecvError::Empty });
        };
        if queue.messages.is_empty() {
            queue.messages.clear();
            queue.messages.shrink_to(KEPT_LEN);
        }
        let waiting = std::mem::take(&mut queue.waiting);
        drop(queue);
        waiting.into_iter().for_each(Waker::wake);
        Ok(message)
    }
}

impl<T: Send> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        cooperative(|context| match self.take(Some(context.waker())) {
            Err(TryRecvError::Empty) => Poll::Pending,
            taken => Poll::Ready(taken.ok()),
        })
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.take(None)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.senders -= 1;
        let receiver = if queue.senders == 0 { queue.receiver.take() } else { None };
        drop(queue);
        receiver.into_iter().for_each(Waker::wake);
    }
}

impl<T> Drop for Receiver<T> {
    /// Messages hold the ways back to their callers, who learn by this that no answer comes.
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.is_received = false;
        let (_messages, _waker) = (std::mem::take(&mut queue.messages), queue.receiver.take());
        let waiting = std::mem::take(&mut queue.waiting);
        drop(queue);
        waiting.into_iter().for_each(Waker::wake);
    }
}
