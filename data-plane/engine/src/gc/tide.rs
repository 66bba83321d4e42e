//! How busy a store is compared with its own last day. Pure: the time and the bytes written to the log are passed in.
//!
//! Garbage collection uses this to free space before the busy hours, and compression to find quiet hours. The history is kept
//! in memory only. After a start, the store counts as busy until the history shows otherwise.

use std::collections::VecDeque;

const PERIOD_MS: u64 = 10 * 60 * 1000;
const PERIODS_PER_DAY: usize = 144;
/// The peak is the rate that was reached in this many periods, so a short bulk load does not make the rest of the day look quiet.
const PEAK_PERIODS: usize = 12;
/// The rate of the current period is averaged over at least this long.
const ELAPSED_MS_MIN: u64 = 60 * 1000;
/// The space target starts to fall below the first share of the peak, and is lowest at the second.
const LOAD_BUSY: f64 = 0.6;
const LOAD_LOW: f64 = 0.25;
/// Compression runs at this share of the peak or less.
const LOAD_QUIET: f64 = 0.4;
/// A store is idle when it has written less than a log segment in this time.
pub(super) const IDLE_AFTER_MS: u64 = 30 * 60 * 1000;

#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    at_ms: u64,
    logged_bytes: u64,
}

/// The write rates of the last day.
#[derive(Debug, Default)]
pub(super) struct Tide {
    /// Bytes written in each finished period, the newest last.
    periods: VecDeque<u64>,
    /// The same in ascending order.
    sorted: Vec<u64>,
    /// `None` before the first observation.
    latest: Option<Reading>,
    period_start: Reading,
    idle_start: Reading,
}

impl Tide {
    /// Records that the log has taken `logged_bytes` since it was opened.
    pub fn observe(&mut self, now_ms: u64, logged_bytes: u64, segment_bytes: u64) {
        let now = Reading { at_ms: now_ms, logged_bytes };
        let is_first = self.latest.replace(now).is_none();
        if is_first || now_ms < self.period_start.at_ms {
            self.period_start = now;
        }
        let has_filled = logged_bytes.saturating_sub(self.idle_start.logged_bytes) >= segment_bytes;
        if is_first || has_filled || now_ms < self.idle_start.at_ms {
            self.idle_start = now;
        }
        let finished = (now_ms - self.period_start.at_ms) / PERIOD_MS;
        if finished > 0 {
            let rate = self.current_rate();
            self.periods.extend(std::iter::repeat_n(rate, finished.min(PERIODS_PER_DAY as u64) as usize));
            self.periods.drain(..self.periods.len().saturating_sub(PERIODS_PER_DAY));
            self.sorted = self.periods.iter().copied().collect();
            self.sorted.sort_unstable();
            self.period_start = now;
        }
    }

    /// Bytes per period, at the rate since the current period began.
    fn current_rate(&self) -> u64 {
        let (now, start) = (self.latest.unwrap_or_default(), self.period_start);
        let elapsed_ms = (now.at_ms - start.at_ms).max(ELAPSED_MS_MIN);
        now.logged_bytes.saturating_sub(start.logged_bytes).saturating_mul(PERIOD_MS) / elapsed_ms
    }

    /// A rise counts within a minute, and a fall only after a whole period.
    fn rate(&self) -> u64 {
        self.current_rate().max(self.periods.back().copied().unwrap_or(0))
    }

    /// The write rate as a share of the daily peak, from 0 to 1. It is 1 while no peak is known, unless the store is idle.
    pub fn load(&self) -> f64 {
        match self.sorted.iter().rev().nth(PEAK_PERIODS - 1).filter(|peak| **peak > 0) {
            _ if self.is_idle() => 0.0,
            Some(peak) => (self.rate() as f64 / *peak as f64).min(1.0),
            None => 1.0,
        }
    }

    /// How far the space target is lowered: 0 in busy hours, and 1 at low tide.
    pub fn ebb(&self) -> f64 {
        ((LOAD_BUSY - self.load()) / (LOAD_BUSY - LOAD_LOW)).clamp(0.0, 1.0)
    }

    /// Bytes written in the last day. No more space than this has to be free when the next day begins.
    pub fn day_bytes(&self) -> u64 {
        self.periods.iter().sum()
    }

    /// True when next to nothing has been written for half an hour.
    pub fn is_idle(&self) -> bool {
        self.latest.is_some_and(|now| now.at_ms - self.idle_start.at_ms >= IDLE_AFTER_MS)
    }

    /// True when optional work may run. Under a load that never falls, that is the quietest quarter of the day.
    pub fn is_quiet(&self) -> bool {
        let knows_day = self.sorted.len() == PERIODS_PER_DAY;
        self.load() <= LOAD_QUIET || (knows_day && self.rate() <= self.sorted[PERIODS_PER_DAY / 4])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60 * 1000;

    #[derive(Default)]
    struct Clocked {
        tide: Tide,
        now: Reading,
    }

    impl Clocked {
        fn run(&mut self, minutes: u64, bytes_per_minute: u64) -> &Tide {
            for _ in 0..minutes {
                self.tide.observe(self.now.at_ms, self.now.logged_bytes, 100);
                self.now.at_ms += MINUTE_MS;
                self.now.logged_bytes += bytes_per_minute;
            }
            self.tide.observe(self.now.at_ms, self.now.logged_bytes, 100);
            &self.tide
        }
    }

    #[test]
    fn the_target_slides_with_the_share_of_the_peak_and_returns_within_a_minute() {
        let mut store = Clocked::default();
        assert_eq!(store.run(180, 1000).ebb(), 0.0);
        assert_eq!(store.run(20, 700).ebb(), 0.0);
        assert!((0.2..0.4).contains(&store.run(20, 500).ebb()) && !store.tide.is_quiet());
        assert!(store.run(20, 200).ebb() == 1.0 && store.tide.is_quiet() && !store.tide.is_idle());
        assert!(store.run(1, 1000).ebb() == 0.0 && !store.tide.is_quiet());
    }

    #[test]
    fn a_bulk_load_is_no_peak_and_a_peak_is_forgotten_after_a_day() {
        let mut store = Clocked::default();
        store.run(60, 100_000);
        assert_eq!(store.run(180, 1000).load(), 1.0);
        assert_eq!(store.run(20 * 60, 100).load(), 0.1);
        assert_eq!(store.run(4 * 60, 100).load(), 1.0);
        assert_eq!(store.tide.day_bytes(), 24 * 60 * 100);
    }

    #[test]
    fn a_steady_load_keeps_its_target_and_has_quiet_hours_after_a_day() {
        let mut store = Clocked::default();
        assert!(!store.run(23 * 60, 1000).is_quiet());
        assert!(store.run(60, 1000).is_quiet() && store.tide.ebb() == 0.0);
        assert!(!store.run(10, 1100).is_quiet());
    }

    #[test]
    fn a_store_is_idle_after_half_an_hour_with_less_than_a_segment() {
        let mut store = Clocked::default();
        assert!(!store.run(29, 1).is_idle());
        assert!(store.run(1, 1).is_idle() && store.tide.is_quiet());
        assert!(!store.run(1, 100).is_idle());
    }

    #[test]
    fn the_clock_may_jump_in_both_directions() {
        let mut store = Clocked::default();
        store.run(185, 1000);
        store.now.at_ms = 5;
        assert_eq!(store.run(30, 1000).load(), 1.0);
        store.now.at_ms = u64::MAX / 2;
        assert_eq!(store.run(0, 0).day_bytes(), 0);
    }
}
