//! Large entries need permits, over all shards of a store: together they would all be late, and a write that is late
//! is sent again.
//!
//! One that cannot be done in its caller's time is refused while that still helps: before it goes to the others.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// Smaller entries pass.
const LARGE_BYTES: usize = 2 << 20;
/// Bytes of large entries that wait for their commit at once: two of the largest values, so that the second
/// travels while the first is synced.
const IN_FLIGHT_BYTES: usize = 40 << 20;

/// The turnstile. Clones are the same.
#[derive(Clone)]
pub struct Large {
    places: Arc<Semaphore>,
    /// How long a commit takes lately. Leaf lock.
    pace: Arc<Mutex<Duration>>,
}

/// Lets one entry be proposed. Dropping it frees its place.
pub struct LargeEntryPermit {
    // None: the entry is small.
    _place: Option<OwnedSemaphorePermit>,
    large: Large,
    began: Instant,
}

impl Default for Large {
    fn default() -> Self {
        Self { places: Arc::new(Semaphore::new(IN_FLIGHT_BYTES)), pace: Arc::default() }
    }
}

impl Large {
    /// Returns false if `acquire` would never wait for an entry of this size.
    pub fn needs_permit(bytes: usize) -> bool {
        bytes >= LARGE_BYTES
    }

    /// Waits for the permit for an entry of so many bytes; none when it would be late. Cancel safe.
    pub async fn acquire(&self, bytes: usize, until: Instant) -> Option<LargeEntryPermit> {
        let permit = |place| LargeEntryPermit { _place: place, large: self.clone(), began: Instant::now() };
        if !Self::needs_permit(bytes) {
            return Some(permit(None));
        }
        let places = u32::try_from(bytes.min(IN_FLIGHT_BYTES)).unwrap_or(u32::MAX);
        let place = timeout_at(until, self.places.clone().acquire_many_owned(places)).await.ok()?.ok()?;
        let mut pace = self.pace.lock();
        if until.saturating_duration_since(Instant::now()) < *pace {
            // A guess that is never tested again would refuse for ever.
            *pace = pace.mul_f64(0.8);
            return None;
        }
        drop(pace);
        Some(permit(Some(place)))
    }
}

impl Drop for LargeEntryPermit {
    fn drop(&mut self) {
        if self._place.is_some() {
            let mut pace = self.large.pace.lock();
            *pace = (*pace * 3 + self.began.elapsed()) / 4;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: usize = 16 << 20;

    #[tokio::test(start_paused = true)]
    async fn large_entries_go_two_at_a_time_and_small_ones_pass() {
        let large = Large::default();
        let soon = || Instant::now() + Duration::from_secs(1);
        let first = large.acquire(VALUE, soon()).await.expect("free");
        let _second = large.acquire(VALUE, soon()).await.expect("free");
        assert!(large.acquire(VALUE, soon()).await.is_none(), "both places are taken");
        assert!(large.acquire(1000, soon()).await.is_some());
        drop(first);
        assert!(large.acquire(VALUE, soon() + Duration::from_secs(9)).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_would_be_late_is_refused_and_the_guess_is_tested_again() {
        let large = Large::default();
        let permit = large.acquire(VALUE, Instant::now() + Duration::from_secs(60)).await.expect("free");
        tokio::time::advance(Duration::from_secs(20)).await;
        drop(permit);
        // Commits take five seconds, as far as is known.
        let mut refused = 0;
        while large.acquire(VALUE, Instant::now() + Duration::from_secs(2)).await.is_none() {
            refused += 1;
        }
        assert!((1..10).contains(&refused), "{refused}");
    }
}
