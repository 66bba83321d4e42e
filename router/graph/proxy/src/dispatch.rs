//! Decides on which thread a query runs.
//!
//! A query may compute for all of its time, and connections, health checks and the answers of stores must not wait for it. It
//! therefore needs a thread of its own. But most queries are short, and waking another thread for each of their rounds costs more
//! than they do. So a query starts in the task of its connection, and moves to its own thread once it has computed for a while.
//! It can move only where it yields, so it must call [`move_to_own_thread`] before any step that may be long.

use futures::FutureExt;
use std::cell::Cell;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use undb_runtime::trace::{self, with_trace_context};

const SHARED_THREAD_FOR: Duration = Duration::from_millis(2);

thread_local! {
    /// The query that this thread is polling has asked to move.
    static WANTS_TO_MOVE: Cell<bool> = const { Cell::new(false) };
}

/// Runs a query, and returns `None` if it panics. Dropping this ends the query when it next yields.
pub async fn run<T: Send + 'static>(query: impl Future<Output = T> + Send + 'static) -> Option<T> {
    let mut query = Box::pin(AssertUnwindSafe(query).catch_unwind().map(Result::ok));
    let mut computed = Duration::ZERO;
    let ended = poll_fn(|task| {
        let began = Instant::now();
        WANTS_TO_MOVE.set(false);
        let polled = query.as_mut().poll(task);
        computed += began.elapsed();
        match polled {
            Poll::Pending if WANTS_TO_MOVE.get() || computed > SHARED_THREAD_FOR => Poll::Ready(None),
            polled => polled.map(Some),
        }
    });
    if let Some(result) = ended.await {
        return result;
    }
    let (mut answer, answered) = oneshot::channel();
    let (runtime, context) = (tokio::runtime::Handle::current(), trace::current());
    // Ends with `answered`.
    tokio::task::spawn_blocking(move || {
        runtime.block_on(async {
            tokio::select! {
                result = with_trace_context(context, query) => drop(answer.send(result)),
                () = answer.closed() => {}
            }
        });
    });
    answered.await.ok().flatten()
}

/// Returns on the query's own thread. The query must await it directly, and not beside other futures.
pub async fn move_to_own_thread() {
    WANTS_TO_MOVE.set(true);
    tokio::task::yield_now().await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread::current;

    #[tokio::test]
    async fn a_query_moves_when_it_asks_to_or_has_computed_for_long() {
        let shared = current().id();
        assert_eq!(run(async { current().id() }).await, Some(shared));
        let asking = async {
            move_to_own_thread().await;
            current().id()
        };
        assert!(run(asking).await.is_some_and(|thread| thread != shared));
        let computing = async {
            std::thread::sleep(2 * SHARED_THREAD_FOR);
            tokio::task::yield_now().await;
            current().id()
        };
        assert!(run(computing).await.is_some_and(|thread| thread != shared));
    }

    #[tokio::test]
    async fn a_panic_ends_only_its_query_on_either_thread() {
        for moves in [false, true] {
            let query = async move {
                if moves {
                    move_to_own_thread().await;
                }
                std::panic::resume_unwind(Box::new("a bug"))
            };
            assert_eq!(run::<()>(query).await, None);
        }
    }

    #[tokio::test]
    async fn a_query_that_is_dropped_ends_on_its_own_thread() {
        let ((moved, has_moved), (held, is_dropped)) = (oneshot::channel(), oneshot::channel::<()>());
        let query = async move {
            let _held = held;
            move_to_own_thread().await;
            moved.send(()).expect("the test waits");
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = run(query) => unreachable!("the query never ends"),
            _ = has_moved => {}
        }
        assert!(is_dropped.await.is_err());
    }
}
