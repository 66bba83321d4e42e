//! Runs the tasks of many groups in turns, one group at a time.
//!
//! Each step of a write passes through several of openraft's tasks. On a general scheduler, with a thousand busy groups, a
//! group's state has left the processor's cache before its next task runs. A driver is a single tokio task that polls these
//! tasks itself. A task that another task wakes runs next, so a group's work finishes while its state is in the cache.
//! All ready tasks of a group run together, so openraft handles a sync and the followers' answers in one pass.
//!
//! ```text
//! wake-ups from sockets, the log's writer and timers ──► inbox ──► turn: a group's tasks, then those that they wake; repeat
//!                                                                   └──► deferred wake-ups: the log's writer, links, sessions
//! ```
//!
//! New work waits until the driver has finished the work in progress. An entry that is proposed costs CPU time on every replica
//! until it is applied. If an overloaded store proposed entries as fast as they arrive, their acknowledgements would take longer
//! than a lease, and heartbeats and elections would add to the load. The delay therefore accumulates before a proposal, where it
//! also makes the entries larger.
//!
//! ## Invariants
//! - The tasks of a shard that are spawned from outside a turn are first polled in the order in which they were spawned.
//! - A turn never waits for more work. It runs the shards that were ready at its start and then new work,
//!   each within a time limit. It starts at least one task of each kind, so neither kind starves.
//! - A panic ends only its own task or job.
//! - If the tokio runtime shuts down, all tasks are dropped, as tokio's own tasks are.

mod ready;
mod turn;
mod work;

pub use turn::after_turn;
pub(crate) use turn::{cooperative, defer};

use async_task::FallibleTask;
use futures::FutureExt;
use parking_lot::Mutex;
use ready::{Ready, Tasks};
use slab::Slab;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use undb_types::ShardId;
use work::Work;

thread_local! {
    /// The driver that runs the tasks which openraft spawns on this thread.
    static CURRENT: RefCell<Option<Arc<Scheduler>>> = const { RefCell::new(None) };
    /// The shard that those tasks belong to.
    static SHARD: Cell<ShardId> = const { Cell::new(ShardId(0)) };
}

/// The drivers of one host.
pub(crate) struct Drivers(Vec<Driver>);

impl Drivers {
    /// Starts drivers for three quarters of the runtime's threads. The other threads are left for the network.
    pub fn start() -> Self {
        let threads = tokio::runtime::Handle::current().metrics().num_workers();
        Self((0..(threads * 3 / 4).max(1)).map(|_| Driver::start()).collect())
    }

    /// Returns the driver of a shard's groups.
    pub fn of(&self, shard: ShardId) -> Driver {
        // The hash spreads the ids of one store's shards, which can be multiples of one number.
        let hash = shard.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        self.0[hash as usize % self.0.len()].for_shard(shard)
    }
}

/// A handle of a driver, for the tasks of one shard. The driver ends when all handles are dropped and its last task has ended.
#[derive(Clone)]
pub(crate) struct Driver(Arc<Handle>, ShardId);

struct Handle(Arc<Scheduler>);

impl Drop for Handle {
    fn drop(&mut self) {
        let mut inbox = self.0.inbox.lock();
        inbox.is_released = true;
        let driver = inbox.driver.take();
        drop(inbox);
        driver.into_iter().for_each(Waker::wake);
    }
}

/// Both locks are leaves: no task is woken or dropped while one is held.
#[derive(Default)]
struct Scheduler {
    inbox: Mutex<Inbox>,
    /// A waker of each task that has not ended.
    tasks: Mutex<Slab<Option<Waker>>>,
}

#[derive(Default)]
struct Inbox {
    /// The tasks that were spawned or woken outside a turn of this driver.
    ready: Ready,
    new_work: VecDeque<(ShardId, Work)>,
    /// Set while the driver waits for work.
    driver: Option<Waker>,
    /// No handle is left.
    is_released: bool,
    /// The driver has ended.
    is_closed: bool,
}

impl Inbox {
    fn has_work(&self) -> bool {
        !self.ready.is_empty() || !self.new_work.is_empty()
    }
}

/// The reason that a task has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error("the task panicked")]
    Panicked,
    #[error("the task was cancelled")]
    Cancelled,
}

/// The result of a task. Dropping it cancels the task.
pub struct Task<T>(FallibleTask<Result<T, JoinError>>);

impl<T> Task<T> {
    /// Lets the task run to its end.
    pub fn detach(self) {
        self.0.detach();
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(context).map(|result| result.unwrap_or(Err(JoinError::Cancelled)))
    }
}

impl Driver {
    fn start() -> Self {
        let scheduler = Arc::<Scheduler>::default();
        // Detached: it ends after its last handle and task.
        tokio::spawn(Running { scheduler: scheduler.clone() }.run());
        Self(Arc::new(Handle(scheduler)), ShardId(0))
    }

    fn for_shard(&self, shard: ShardId) -> Self {
        Self(self.0.clone(), shard)
    }

    /// Runs a future as a task of this driver.
    pub fn spawn<F: Future<Output: Send> + Send + 'static>(&self, future: F) -> Task<F::Output> {
        // Detached: only if the caller detaches the returned task.
        self.0.0.spawn(self.1, future)
    }

    /// Runs a job that continues work in progress. The job never runs within this call, so the caller may hold locks.
    pub fn run_soon(&self, job: impl FnOnce() + Send + 'static) {
        self.0.0.schedule(self.1, Work::Job(Box::new(job)));
    }

    /// Runs a job that starts new work, after the work in progress.
    pub fn admit(&self, job: impl FnOnce() + Send + 'static) {
        self.0.0.deliver(Work::Job(Box::new(job)), |inbox, job| inbox.new_work.push_back((self.1, job)));
    }

    /// Awaits a future in the caller's task. The tasks that openraft spawns from it run on this driver.
    pub async fn adopt<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|context| {
            let _entered = self.0.0.enter();
            SHARD.set(self.1);
            future.as_mut().poll(context)
        })
        .await
    }
}

/// Spawns a task on the driver of the calling task. Returns the future if the caller has no driver.
pub(crate) fn spawn_on_current<F: Future<Output: Send> + Send + 'static>(
    future: F,
) -> Result<Task<F::Output>, F> {
    match CURRENT.with_borrow(Clone::clone) {
        // Detached: only if the caller detaches the returned task.
        Some(scheduler) => Ok(scheduler.spawn(SHARD.get(), future)),
        None => Err(future),
    }
}

/// Restores the previous values of `CURRENT` and `SHARD` when it is dropped.
struct Entered(Option<Arc<Scheduler>>, ShardId);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
        SHARD.set(self.1);
    }
}

/// Removes a task from `Scheduler::tasks` when its future is dropped.
struct Registration {
    scheduler: Arc<Scheduler>,
    key: usize,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let _waker = self.scheduler.tasks.lock().try_remove(self.key);
    }
}

impl Scheduler {
    fn enter(self: &Arc<Self>) -> Entered {
        Entered(CURRENT.replace(Some(self.clone())), SHARD.get())
    }

    fn spawn<F: Future<Output: Send> + Send + 'static>(
        self: &Arc<Self>,
        shard: ShardId,
        future: F,
    ) -> Task<F::Output> {
        let key = self.tasks.lock().insert(None);
        let (registration, scheduler) = (Registration { scheduler: self.clone(), key }, self.clone());
        // Combinators hold the future once. An async block would hold it twice.
        let future = AssertUnwindSafe(future).catch_unwind().map(move |result| {
            drop(registration);
            result.map_err(|_| JoinError::Panicked)
        });
        let schedule = move |task| scheduler.schedule(shard, Work::Task(task));
        // Detached: the driver drops the tasks in `tasks` when it ends.
        let (runnable, task) = async_task::spawn(future, schedule);
        self.tasks.lock()[key] = Some(runnable.waker());
        self.schedule(shard, Work::Task(runnable));
        Task(task.fallible())
    }

    fn schedule(&self, shard: ShardId, work: Work) {
        if let Some(work) = turn::run_next(self, work) {
            self.deliver(work, |inbox, work| inbox.ready.push(shard, work));
        }
    }

    fn next_ready(&self) -> Option<(ShardId, Tasks)> {
        self.inbox.lock().ready.pop()
    }

    fn next_new_work(&self) -> Option<(ShardId, Work)> {
        self.inbox.lock().new_work.pop_front()
    }

    /// Adds a task to the inbox with `add`, and wakes the driver.
    fn deliver(&self, work: Work, add: impl FnOnce(&mut Inbox, Work)) {
        let mut inbox = self.inbox.lock();
        if inbox.is_closed {
            drop(inbox);
            return drop(work);
        }
        add(&mut inbox, work);
        let driver = inbox.driver.take();
        drop(inbox);
        driver.into_iter().for_each(Waker::wake);
    }
}

/// The state of the driver's tokio task.
struct Running {
    scheduler: Arc<Scheduler>,
}

impl Running {
    async fn run(self) {
        while poll_fn(|context| self.poll_work(context)).await {
            // Tokio's budget would end a turn after a few groups. Each task has its own budget instead (`turn::cooperative`).
            tokio::task::unconstrained(async { turn::run(&self.scheduler) }).await;
            let has_more = self.scheduler.inbox.lock().has_work();
            if has_more {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Resolves to false when there will be no more work.
    fn poll_work(&self, context: &Context<'_>) -> Poll<bool> {
        let mut inbox = self.scheduler.inbox.lock();
        if inbox.has_work() {
            return Poll::Ready(true);
        }
        inbox.driver = Some(context.waker().clone());
        let is_released = inbox.is_released;
        drop(inbox);
        if is_released && self.scheduler.tasks.lock().is_empty() { Poll::Ready(false) } else { Poll::Pending }
    }
}

impl Drop for Running {
    /// A waiting task is owned by its wakers, which its own channels hold, so nothing else would drop it.
    fn drop(&mut self) {
        let wakers: Vec<Waker> =
            self.scheduler.tasks.lock().iter_mut().filter_map(|(_, waker)| waker.take()).collect();
        wakers.into_iter().for_each(Waker::wake);
        let mut inbox = self.scheduler.inbox.lock();
        inbox.is_closed = true;
        let _tasks = (std::mem::take(&mut inbox.ready), std::mem::take(&mut inbox.new_work));
        drop(inbox);
    }
}

#[cfg(test)]
mod tests;
