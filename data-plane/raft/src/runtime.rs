//! Tokio as openraft's runtime, except that tasks run on their group's driver, and that the watch channel is the one that the
//! fast path uses for a replica's view.

mod watch;

pub(crate) use watch::{Receiver, Sender};

use crate::driver::{self, JoinError, Task};
use futures::FutureExt;
use openraft::OptionalSend;
use openraft::async_runtime::AsyncRuntime;
use openraft::impls::TokioRuntime as Tokio;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Returns a channel of the kind in which openraft publishes its metrics.
pub(crate) fn watch_channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
    <watch::Watch as openraft::async_runtime::watch::Watch>::channel(value)
}

/// The result of one of openraft's tasks. The task continues if this is dropped.
pub enum JoinHandle<T> {
    /// The task is taken out only when the handle is dropped.
    Driver(Option<Task<T>>),
    Tokio(tokio::task::JoinHandle<T>),
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Driver(Some(task)) => task.poll_unpin(context),
            Self::Driver(None) => Poll::Ready(Err(JoinError::Cancelled)),
            Self::Tokio(task) => task
                .poll_unpin(context)
                .map_err(|error| if error.is_panic() { JoinError::Panicked } else { JoinError::Cancelled }),
        }
    }
}

impl<T> Drop for JoinHandle<T> {
    fn drop(&mut self) {
        if let Self::Driver(task) = self {
            task.take().into_iter().for_each(Task::detach);
        }
    }
}

/// Everything but tasks and `Watch` is tokio's.
#[derive(Debug)]
pub struct Runtime(Tokio);

impl AsyncRuntime for Runtime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = <Tokio as AsyncRuntime>::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <Tokio as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Tokio as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Watch = watch::Watch;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match driver::spawn_on_current(future) {
            Ok(task) => JoinHandle::Driver(Some(task)),
            // Detached: openraft ends its own tasks.
            Err(future) => JoinHandle::Tokio(Tokio::spawn(future.boxed())),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        at: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout_at(at, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        *error == JoinError::Panicked
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Tokio::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn it_passes_what_openraft_asks_of_a_runtime() {
        openraft_rt::testing::Suite::<super::Runtime>::test_all();
    }
}
