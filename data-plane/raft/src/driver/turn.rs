//! One turn of a driver, and the wake-ups that wait for its end.

use super::Scheduler;
use async_task::Runnable;
use futures::task::AtomicWaker;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

/// A turn runs no further task from the backlog after this time. Turns grow with the backlog, so that a store that is short
/// of CPU sends fewer and larger messages. With a short limit, their cost would add to the overload.
const TURN_MAX: Duration = Duration::from_millis(50);
/// A turn starts new work until it has lasted this long.
const NEW_WORK_UNTIL: Duration = Duration::from_millis(4);
/// A turn that has finished its backlog starts at least this much new work, however long that took. Otherwise a store that
/// is short of CPU would spend a sync and a message on each entry.
const NEW_WORK_MIN: usize = 16;
/// The most polls in a chain of tasks that wake each other, before the rest of the chain goes to the end of the backlog.
const CHAIN_POLLS_MAX: usize = 32;
/// The most operations that a task completes in one poll.
const BUDGET: u32 = 128;

thread_local! {
    static TURN: RefCell<Turn> = const { RefCell::new(Turn::NONE) };
    /// What is left of the budget of the task that is being polled, during a turn.
    static BUDGET_LEFT: Cell<Option<u32>> = const { Cell::new(None) };
}

struct Turn {
    /// Identifies the driver, and is null between turns.
    scheduler: *const Scheduler,
    /// The tasks that were woken during the current chain.
    next: VecDeque<Runnable>,
    deferred: Vec<Waker>,
}

impl Turn {
    const NONE: Self = Self { scheduler: std::ptr::null(), next: VecDeque::new(), deferred: Vec::new() };
}

/// Runs one turn. Tasks must not unwind.
pub(super) fn run(scheduler: &Arc<Scheduler>, backlog: &mut VecDeque<Runnable>) {
    let (began, _entered) = (Instant::now(), scheduler.enter());
    TURN.with_borrow_mut(|turn| turn.scheduler = Arc::as_ptr(scheduler));
    for _ in 0..backlog.len() {
        backlog.pop_front().into_iter().for_each(|first| run_chain(first, backlog));
        if began.elapsed() >= TURN_MAX {
            break;
        }
    }
    let mut owed = if backlog.is_empty() { NEW_WORK_MIN } else { 1 };
    while let Some(first) = scheduler.next_new_work() {
        run_chain(first, backlog);
        owed = owed.saturating_sub(1);
        if owed == 0 && began.elapsed() >= NEW_WORK_UNTIL {
            break;
        }
    }
    BUDGET_LEFT.set(None);
    let deferred = TURN.with_borrow_mut(|turn| {
        turn.scheduler = std::ptr::null();
        std::mem::take(&mut turn.deferred)
    });
    deferred.into_iter().for_each(Waker::wake);
}

/// Runs a task, and then the tasks that it wakes.
fn run_chain(first: Runnable, backlog: &mut VecDeque<Runnable>) {
    let woken = std::iter::from_fn(|| TURN.with_borrow_mut(|turn| turn.next.pop_front()));
    for runnable in std::iter::once(first).chain(woken).take(CHAIN_POLLS_MAX) {
        BUDGET_LEFT.set(Some(BUDGET));
        runnable.run();
    }
    TURN.with_borrow_mut(|turn| backlog.append(&mut turn.next));
}

/// Adds a task to the current chain. Returns the task if this thread is not in a turn of its driver.
pub(super) fn run_next(scheduler: &Scheduler, runnable: Runnable) -> Option<Runnable> {
    // A task can be woken while the thread's locals are being destroyed.
    if !TURN.try_with(|turn| std::ptr::eq(turn.borrow().scheduler, scheduler)).unwrap_or(false) {
        return Some(runnable);
    }
    TURN.with_borrow_mut(|turn| turn.next.push_back(runnable));
    None
}

/// Wakes a waker once at the end of the current turn, or immediately if there is no turn.
pub(crate) fn defer(waker: &Waker) {
    if BUDGET_LEFT.get().is_none() {
        return waker.wake_by_ref();
    }
    TURN.with_borrow_mut(|turn| {
        if !turn.deferred.iter().any(|known| known.will_wake(waker)) {
            turn.deferred.push(waker.clone());
        }
    });
}

struct DeferringWaker(AtomicWaker);

impl Wake for DeferringWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.take().iter().for_each(defer);
    }
}

/// Awaits a future that collects the output of many groups. If a group wakes it, it continues only at the end of the driver's
/// turn, so it finds the output of the whole turn and can send it as one message.
pub async fn after_turn<F: Future>(future: F) -> F::Output {
    let deferring = Arc::new(DeferringWaker(AtomicWaker::new()));
    let (waker, mut future) = (Waker::from(deferring.clone()), pin!(future));
    poll_fn(|context| {
        deferring.0.register(context.waker());
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

/// Polls an operation that counts against the task's budget, so that a task that always has input still yields.
pub(crate) fn cooperative<T>(mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> impl Future<Output = T> {
    tokio::task::coop::cooperative(poll_fn(move |context| {
        let left = BUDGET_LEFT.get();
        if left == Some(0) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let polled = poll(context);
        if polled.is_ready() {
            BUDGET_LEFT.set(left.map(|left| left - 1));
        }
        polled
    }))
}
