//! Counts the memory that a proxy holds for its clients.
//!
//! A reservation never fails, because the memory is often allocated already. Each proxy decides what to refuse or delay while a
//! pool is over its limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::sync::Notify;

/// The sum of some reservations, and its limit.
#[derive(Debug)]
pub struct MemoryPool {
    limit: usize,
    bytes: AtomicUsize,
    /// The pool in which these reservations count too.
    whole: Option<Arc<MemoryPool>>,
    /// Signals that the sum has returned to within the limit.
    relieved: Notify,
}

impl MemoryPool {
    /// Creates an empty pool with a limit in bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        Self::within(None, limit)
    }

    /// Creates a pool with its own limit, whose reservations also count in this pool.
    pub fn part(self: &Arc<Self>, limit: usize) -> Arc<Self> {
        Self::within(Some(self.clone()), limit)
    }

    fn within(whole: Option<Arc<Self>>, limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, bytes: AtomicUsize::new(0), whole, relieved: Notify::new() })
    }

    /// Returns the limit in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the sum of the reservations.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Returns true if the reservations exceed the limit.
    pub fn is_over_limit(&self) -> bool {
        self.bytes() > self.limit
    }

    /// Waits until the reservations are within the limit.
    pub async fn until_within_limit(&self) {
        loop {
            // IMPORTANT: before the check, or memory that is freed between the two wakes nobody.
            let relieved = self.relieved.notified();
            if !self.is_over_limit() {
                return;
            }
            relieved.await;
        }
    }

    /// Counts this many bytes until the result is dropped.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.replace(0, bytes);
        Reservation { pool: self.clone(), bytes: AtomicUsize::new(bytes) }
    }

    fn replace(&self, old: usize, new: usize) {
        if old == new {
            return;
        }
        // The difference wraps if the reservation shrinks, so that adding it subtracts.
        let difference = new.wrapping_sub(old);
        let before = self.bytes.fetch_add(difference, Relaxed);
        if before > self.limit && before.wrapping_add(difference) <= self.limit {
            self.relieved.notify_waiters();
        }
        if let Some(whole) = &self.whole {
            whole.replace(old, new);
        }
    }
}

/// Bytes that count in a pool until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    pool: Arc<MemoryPool>,
    bytes: AtomicUsize,
}

impl Reservation {
    /// Returns the pool in which it counts.
    pub fn pool(&self) -> &MemoryPool {
        &self.pool
    }

    /// Returns its size.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Changes its size.
    pub fn resize(&self, bytes: usize) {
        self.pool.replace(self.bytes.swap(bytes, Relaxed), bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pool.replace(*self.bytes.get_mut(), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_part_counts_in_the_whole_and_a_waiter_continues_at_the_limit() {
        let whole = MemoryPool::new(100);
        let part = whole.part(50);
        let (first, second) = (whole.reserve(70), part.reserve(40));
        assert_eq!((whole.bytes(), part.bytes(), part.is_over_limit()), (110, 40, false));
        let mut waiting = whole.until_within_limit().boxed();
        for (bytes, is_within_limit) in [(60, false), (31, false), (30, true)] {
            second.resize(bytes);
            assert_eq!((&mut waiting).now_or_never().is_some(), is_within_limit);
        }
        drop((first, second));
        assert_eq!((whole.bytes(), part.bytes()), (0, 0));
    }
}
