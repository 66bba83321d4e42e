//! The state of a replica, as status, leases and the ticker read it.
//!
//! The replica's current owner publishes the state: either openraft, or the fast path. Readers go through to the owner's own
//! channel, because a copy could lag.

use crate::kinds::Metrics;
use crate::runtime::Receiver;
use openraft::async_runtime::watch::{RecvError, WatchReceiver};
use parking_lot::{RwLock, RwLockReadGuard};
use std::sync::Arc;
use std::task::{Context, Poll};

/// The channel of one owner.
pub(crate) struct Source {
    pub metrics: Receiver<Metrics>,
    pub is_fast_path: bool,
}

/// Rank: before the metrics. It must not be read twice by one thread at a time.
pub(crate) struct View(RwLock<Source>);

impl View {
    pub fn new(metrics: Receiver<Metrics>) -> Arc<Self> {
        Arc::new(Self(RwLock::new(Source { metrics, is_fast_path: false })))
    }

    /// The owner does not change while the result is held, so a closed channel means that the replica has stopped.
    pub fn source(&self) -> RwLockReadGuard<'_, Source> {
        self.0.read()
    }

    pub fn read<T>(&self, read: impl FnOnce(&Metrics) -> T) -> T {
        read(&self.source().metrics.borrow_watched())
    }

    /// IMPORTANT: the previous owner must stop only after this call. Its end then wakes the watchers.
    pub fn replace(&self, source: Source) {
        let previous = std::mem::replace(&mut *self.0.write(), source);
        drop(previous);
    }

    pub fn watch(self: &Arc<Self>) -> ViewWatch {
        ViewWatch { view: self.clone(), metrics: self.source().metrics.clone() }
    }
}

/// Follows a view across changes of owner.
#[derive(Clone)]
pub(crate) struct ViewWatch {
    view: Arc<View>,
    metrics: Receiver<Metrics>,
}

impl ViewWatch {
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Ignores the changes so far. Call it before reading the view.
    pub fn mark_seen(&mut self) {
        drop(self.metrics.borrow_and_update());
    }

    /// Waits for a change, and fails once the replica has stopped. Cancel safe.
    pub fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> {
        crate::driver::cooperative(|context| self.poll_changed(context))
    }

    /// The waker is kept until the next change, or until this watch is dropped.
    pub fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        let polled = self.metrics.poll_changed(context);
        let source = self.view.source();
        if source.metrics.is_same_channel(&self.metrics) {
            return polled;
        }
        self.metrics = source.metrics.clone();
        Poll::Ready(Ok(()))
    }
}

/// Returns the replica that is known to have been elected with the current vote.
///
/// openraft forgets this when it takes over from the fast path (`fast_path/leave.rs`), but an applied entry proves it.
pub(crate) fn current_leader(metrics: &Metrics) -> Option<u64> {
    metrics.current_leader.or_else(|| {
        let voted_for = *metrics.vote.leader_id();
        let is_current = voted_for.term == metrics.current_term && voted_for.term > 0;
        let was_elected = metrics.last_applied.is_some_and(|id| id.leader_id == voted_for);
        (is_current && was_elected && voted_for.node_id != metrics.id).then_some(voted_for.node_id)
    })
}
