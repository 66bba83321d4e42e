//! The time of one engine's process. It stands still while other engines have their turn.

use parking_lot::RwLock;
use std::time::{Duration, Instant, SystemTime};

static STOOD: RwLock<Duration> = RwLock::new(Duration::ZERO);

pub fn now() -> Instant {
    // IMPORTANT: the lock first. A thread that wakes before the pause is counted would take it for a latency.
    let stood = STOOD.read();
    Instant::now() - *stood
}

/// The same in milliseconds since 1970.
pub fn now_ms() -> u64 {
    let stood = STOOD.read();
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.saturating_sub(*stood).as_millis() as u64)
}

/// No time passes during `wait`, and whoever asks for it waits too.
pub fn stand_still<T>(wait: impl FnOnce() -> T) -> T {
    let (mut stood, began) = (STOOD.write(), Instant::now());
    let result = wait();
    *stood += began.elapsed();
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_no_part_of_a_latency() {
        let pause = Duration::from_millis(20);
        let (really_began, began) = (Instant::now(), now());
        stand_still(|| std::thread::sleep(pause));
        assert!(now() - began + pause <= really_began.elapsed());
    }
}
