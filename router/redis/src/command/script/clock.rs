//! The microseconds that TIME returns in scripts.
//!
//! Scripts use this time as a unique name, for example for the members of a sliding-window rate limiter. The stores' time has
//! only milliseconds, so the proxy's monotonic clock supplies the rest.

use parking_lot::Mutex;
use std::time::Instant;

/// If the stores' time goes back by more than this, the clock follows instead of waiting for it.
const STEP_BACK_US: u64 = 1_000_000;

/// A strictly increasing time that stays within two milliseconds of the stores' time.
#[derive(Default)]
pub struct Clock {
    /// The last time that was returned, and when. Leaf lock.
    last: Mutex<Option<(u64, Instant)>>,
}

impl Clock {
    /// Returns the time in microseconds since 1970, given the stores' time.
    pub fn next_us(&self, stores_ms: u64, now: Instant) -> u64 {
        let (stores_us, mut last) = (stores_ms * 1000, self.last.lock());
        let (last_us, returned) = last.unwrap_or((0, now));
        let mut next_us = last_us + now.saturating_duration_since(returned).as_micros() as u64;
        if !(stores_us..stores_us + 2000).contains(&next_us) {
            // A random phase keeps different proxies from returning the same values.
            next_us = stores_us + rand::random_range(0..1000);
        }
        if last_us < stores_us + STEP_BACK_US {
            next_us = next_us.max(last_us + 1);
        }
        *last = Some((next_us, now));
        next_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_time_increases_strictly_and_follows_the_stores() {
        let (clock, now) = (Clock::default(), Instant::now());
        let later = now + Duration::from_micros(300);
        let first = clock.next_us(5000, now);
        assert_eq!(first / 1000, 5000);
        assert_eq!(clock.next_us(5000, now), first + 1);
        assert_eq!(clock.next_us(5000, later), first + 301);
        assert_eq!(clock.next_us(4990, later), first + 302);
        assert_eq!(clock.next_us(9000, later) / 1000, 9000);
        assert_eq!(clock.next_us(2000, later) / 1000, 2000);
    }
}
