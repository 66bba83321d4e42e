//! Slows writers to the speed at which garbage is collected, before the cap is reached. Time is passed in.
//!
//! They are never stopped, and slowed only by a collector that is at work: one that fails, or finds nothing to move, would not
//! be helped by it.
//!
//! A store slows the shards that it leads, to their share of its log. Known limit: other leaders slow theirs by their own
//! collectors, so a store with a much slower disk than its peers can pass its cap. The reserve of its disk still holds.

use super::GcReport;
use parking_lot::Mutex;
use std::time::{Duration, Instant};
use undb_types::RateLimit;

/// With this part of the headroom used, writers are as fast as the collector. With half as much they are free.
pub(super) const PRESSURE_EVEN: f64 = 0.3;
/// Writers keep this share of the collector's speed however far behind it is: after a large delete that is far, and not
/// their fault.
const SPEED_SHARE_MIN: f64 = 0.7;
/// The shards that a store leads do not pay for more than five copies.
const OWN_SHARE_MIN: f64 = 0.2;
const BYTES_PER_S_MIN: u64 = 4 << 20;
/// How much of the jobs before is remembered with each new one. Files of old values free far less than those of new ones.
const MEMORY: f64 = 0.75;

/// The gate that writes pass on their way to the log. Leaf lock.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    limit: RateLimit,
    /// What the last jobs freed, and how long they took.
    freed_bytes: f64,
    seconds: f64,
    /// What has passed here since the last step, and where the log stood then.
    own_bytes: u64,
    logged_bytes: u64,
}

impl Throttle {
    /// Takes note of a step of garbage collection. Returns what writers may write a second from now on; 0: no limit.
    pub fn collected(&self, report: &GcReport, took: Duration) -> u64 {
        let mut state = self.0.lock();
        state.limit.bytes_per_s = 0;
        let all_bytes = report
            .logged_bytes
            .saturating_sub(std::mem::replace(&mut state.logged_bytes, report.logged_bytes));
        let own_share = (std::mem::take(&mut state.own_bytes) + 1) as f64 / (all_bytes + 1) as f64;
        if report.moved_bytes == 0 {
            return 0;
        }
        state.freed_bytes = state.freed_bytes * MEMORY + report.freed_bytes as f64;
        state.seconds = state.seconds * MEMORY + took.saturating_sub(report.yielded).as_secs_f64();
        if report.is_behind() {
            let share =
                (PRESSURE_EVEN / report.pressure).max(SPEED_SHARE_MIN) * own_share.clamp(OWN_SHARE_MIN, 1.0);
            state.limit.bytes_per_s =
                ((state.freed_bytes / state.seconds * share) as u64).max(BYTES_PER_S_MIN);
        }
        state.limit.bytes_per_s
    }

    /// How long a write that comes now would wait.
    pub fn backlog(&self, now: Instant) -> Duration {
        self.0.lock().limit.backlog(now)
    }

    /// Gives a write its turn; returns how long it waits for it.
    pub fn reserve(&self, bytes: u64, now: Instant) -> Duration {
        let mut state = self.0.lock();
        state.own_bytes += bytes;
        state.limit.reserve(bytes, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn job(pressure: f64) -> GcReport {
        GcReport { moved_bytes: 1, freed_bytes: 100_000_000, pressure, ..GcReport::default() }
    }

    #[test]
    fn writers_become_slower_than_the_collector_before_the_cap_and_never_stop_rocksdb_11603() {
        let rate = |pressure| Throttle::default().collected(&job(pressure), SECOND);
        assert_eq!(rate(0.1), 0);
        assert!(rate(0.2) > 100_000_000 && rate(0.5) < 100_000_000 && rate(1000.0) > 50_000_000);
    }

    #[test]
    fn what_a_store_writes_as_a_follower_counts_too() {
        let throttle = Throttle::default();
        throttle.reserve(1_000_000, Instant::now());
        let rate = throttle.collected(&GcReport { logged_bytes: 3_000_000, ..job(PRESSURE_EVEN) }, SECOND);
        assert_eq!(rate / 1_000_000, 33);
    }

    #[test]
    fn a_collector_that_moves_nothing_slows_nobody() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        throttle.collected(&job(PRESSURE_EVEN), SECOND);
        throttle.reserve(100_000_000, now);
        assert_eq!(throttle.backlog(now), SECOND);
        throttle.collected(&GcReport { moved_bytes: 0, ..job(5.0) }, SECOND);
        assert_eq!(throttle.reserve(1, now), Duration::ZERO);
    }
}
