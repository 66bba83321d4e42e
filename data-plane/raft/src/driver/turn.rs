//! One turn of a driver, and the wake-ups that wait for its end.

use super::work::Work;
use super::{SHARD, Scheduler};
use futures::task::AtomicWaker;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::{Duration, Instant};
use undb_types::ShardId;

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
    next: VecDeque<Work>,
    deferred: Vec<Waker>,
}

impl Turn {
    const NONE: Self = Self { scheduler: std::ptr::null(), next: VecDeque::new(), deferred: Vec::new() };
}

/// Runs one turn. Tasks must not unwind.
pub(super) fn run(scheduler: &Arc<Scheduler>) {
    let (began, _entered) = (Instant::now(), scheduler.enter());
    TURN.with_borrow_mut(|turn| turn.scheduler = Arc::as_ptr(scheduler));
    let (mut backlog, mut have_chains_ended) = (scheduler.inbox.lock().ready.len(), true);
    while backlog > 0
        && let Some((shard, tasks)) = scheduler.next_ready()
    {
        have_chains_ended &= run_chain(scheduler, shard, tasks);
        backlog -= 1;
        if began.elapsed() >= TURN_MAX {
            break;
        }
    }
    let mut owed = if backlog == 0 && have_chains_ended { NEW_WORK_MIN } else { 1 };
    while let Some((shard, first)) = scheduler.next_new_work() {
        run_chain(scheduler, shard, [first]);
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

/// Runs tasks of a shard, and then the tasks that they wake. Returns false if some of them must wait for a later turn.
fn run_chain(scheduler: &Scheduler, shard: ShardId, first: impl IntoIterator<Item = Work>) -> bool {
    SHARD.set(shard);
    TURN.with_borrow_mut(|turn| turn.next.extend(first));
    for _ in 0..CHAIN_POLLS_MAX {
        let Some(work) = TURN.with_borrow_mut(|turn| turn.next.pop_front()) else { return true };
        BUDGET_LEFT.set(Some(BUDGET));
        work.run();
    }
    TURN.with_borrow_mut(|turn| {
        let has_ended = turn.next.is_empty();
        if !has_ended {
            scheduler.inbox.lock().ready.put_back(shard, turn.next.drain(..));
        }
        has_ended
    })
}

/// Adds a task to the current chain. Returns the task if this thread is not in a turn of its driver.
pub(super) fn run_next(scheduler: &Scheduler, work: Work) -> Option<Work> {
    // A task can be woken while the thread's locals are being destroyed.
    if !TURN.try_with(|turn| std::ptr::eq(turn.borrow().scheduler, scheduler)).unwrap_or(false) {
        return Some(work);
    }
    TURN.with_borrow_mut(|turn| turn.next.push_back(work));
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
    poll_fn(move |context| {
        let left = BUDGET_LEFT.get();
        if left == Some(0) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        // Outside a turn, the budget is tokio's.
        let of_tokio = match left {
            Some(_) => None,
            None => Some(ready!(tokio::task::coop::poll_proceed(context))),
        };
        let output = ready!(poll(context));
        BUDGET_LEFT.set(left.map(|left| left - 1));
        of_tokio.inspect(|budget| budget.made_progress());
        Poll::Ready(output)
    })
}
