//! What time it is for the cluster, whatever the clock of this machine says.
//!
//! A leader says with each answer what a majority of the stores takes for the time. From there on this process's
//! monotonic clock goes, so that a wall clock which is wrong, or jumps, changes nothing. Before the first answer,
//! only the wall clock is there.
//!
//! Request ids need the time too (`request_id.rs`). A shard refuses those that may be older than what it has forgotten, and
//! with many short-lived clients it forgets soon. So an id is never stamped with an earlier time than the cluster's.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use undb_proto::v1::TableClock;
use undb_runtime::Clock;

/// An answer that says an earlier time by less than this was only longer on its way.
const DELAY_MS_MAX: i64 = 200;
const UNKNOWN: i64 = i64::MIN;

/// The time of one cluster.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    clock: Clock,
    /// The cluster's time less our monotonic one, in ms.
    offset_ms: AtomicI64,
    /// The time of the latest change that was seen in each table that is used in causal order.
    changes_ms: Mutex<HashMap<u64, u64>>,
}

impl ClusterTime {
    pub fn new(clock: Clock) -> Self {
        Self { clock, offset_ms: AtomicI64::new(UNKNOWN), changes_ms: Mutex::default() }
    }

    fn monotonic_ms(&self) -> i64 {
        i64::try_from(self.clock.monotonic().as_millis()).unwrap_or(i64::MAX)
    }

    /// Takes what an answer says; 0: nothing.
    pub fn observe(&self, now_ms: u64) {
        let Some(reported_ms) = i64::try_from(now_ms).ok().filter(|reported_ms| *reported_ms > 0) else {
            return;
        };
        let new = reported_ms.saturating_sub(self.monotonic_ms());
        let old = self.offset_ms.load(Ordering::Relaxed);
        if old == UNKNOWN || new > old || old.saturating_sub(new) >= DELAY_MS_MAX {
            self.offset_ms.store(new, Ordering::Relaxed);
        }
    }

    /// Records the clock of a response.
    pub fn observe_change(&self, clock: &TableClock) {
        let mut changes_ms = self.changes_ms.lock();
        let latest_ms = changes_ms.entry(clock.table_id).or_default();
        *latest_ms = clock.time_ms.max(*latest_ms);
    }

    /// Returns the time that the next write to a table must follow.
    pub fn latest_change_ms(&self, table_id: u64) -> u64 {
        self.changes_ms.lock().get(&table_id).copied().unwrap_or(0)
    }

    /// In ms since 1970; none: nobody has said it yet.
    pub fn now_ms(&self) -> Option<u64> {
        // What is unknown lies before 1970.
        u64::try_from(self.offset_ms.load(Ordering::Relaxed).saturating_add(self.monotonic_ms())).ok()
    }

    /// When a new request id is first sent.
    pub fn stamp_ms(&self) -> u64 {
        self.now_ms().unwrap_or_else(|| self.clock.now_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const NOW: u64 = 1_700_000_000_000;
    const YEAR: u64 = 365 * 24 * 3_600_000;

    #[test]
    fn the_stores_say_the_time_and_a_wall_clock_that_jumps_changes_nothing() {
        let clock = Clock::manual(NOW + YEAR);
        let time = ClusterTime::new(clock.clone());
        time.observe(0);
        assert_eq!(time.now_ms(), None);
        time.observe(NOW);
        clock.set_wall_ms(5);
        clock.advance(Duration::from_secs(10));
        assert_eq!(time.now_ms(), Some(NOW + 10_000));
        time.observe(NOW + 9_900);
        assert_eq!(time.now_ms(), Some(NOW + 10_000), "a slow answer");
        time.observe(NOW + 9_000);
        assert_eq!(time.now_ms(), Some(NOW + 9_000), "the stores' clocks were set");
    }

    #[test]
    fn ids_have_the_time_of_the_stores_once_it_is_known() {
        let clock = Clock::manual(NOW - YEAR);
        let time = ClusterTime::new(clock.clone());
        assert_eq!(time.stamp_ms(), NOW - YEAR);
        time.observe(NOW);
        assert_eq!(time.stamp_ms(), NOW);
        clock.set_wall_ms(NOW + YEAR);
        assert_eq!(time.stamp_ms(), NOW, "the clock here is its own problem");
    }
}
