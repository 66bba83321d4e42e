//! New work that waits until the driver has finished the work in progress.
//!
//! An entry that is proposed costs CPU time on every replica until it is applied. If an overloaded store proposed entries as
//! fast as they arrive, their acknowledgements would take longer than a lease, and heartbeats and elections would add to the
//! load. The delay therefore accumulates here, before a proposal, where it also makes the entries larger.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The driver is overloaded when new work has waited for this long, and at least this many tasks are still waiting. The
/// second condition excludes a process that was only paused. The wait is shorter than the SDK's first attempt, so that a client
/// gets a refusal and not a timeout.
const OVERLOAD_WAIT: Duration = Duration::from_millis(500);
const OVERLOAD_LEN: usize = 32;

/// A first-in, first-out queue that notices overload.
pub(super) struct Admission<T>(VecDeque<(Instant, T)>);

impl<T> Default for Admission<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> Admission<T> {
    pub fn push(&mut self, work: T, now: Instant) {
        self.0.push_back((now, work));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the oldest work, and whether the driver is overloaded.
    pub fn pop(&mut self, now: Instant) -> Option<(T, bool)> {
        let (since, work) = self.0.pop_front()?;
        Some((work, self.0.len() >= OVERLOAD_LEN && now.duration_since(since) >= OVERLOAD_WAIT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_needs_a_long_wait_and_a_long_queue_and_ends_before_the_queue_is_empty() {
        let (mut queue, start) = (Admission::default(), Instant::now());
        (0..OVERLOAD_LEN + 2).for_each(|number| queue.push(number, start));
        assert_eq!(queue.pop(start + OVERLOAD_WAIT / 2), Some((0, false)));
        assert_eq!(queue.pop(start + OVERLOAD_WAIT), Some((1, true)));
        assert_eq!(queue.pop(start + OVERLOAD_WAIT * 100), Some((2, false)));
    }
}
