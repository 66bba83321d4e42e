//! Chooses the copy rate from the latency of foreground work. Pure: the caller reports each interval of about 100 ms.
//!
//! | The interval had | The rate |
//! |---|---|
//! | no copy | returns to between [`FLOOR`] and [`START`] |
//! | a latency above its tolerance | is halved, or falls by a quarter under a light load, down to the interval's floor |
//! | copies that did not wait for the rate | stays, so that it is never far above what the copies achieve |
//! | no foreground work, nor had the last few | doubles |
//! | only tolerable latencies | rises by a sixteenth |
//!
//! The rate therefore settles where about one interval in twelve is slow. The tolerance follows the usual latency, which is learned
//! only while nothing is copied or the rate is at its floor. Otherwise the copies would raise their own tolerance.
//!
//! Under a light load, a request that is late by a few milliseconds delays no other request. It has met one sync or one time slice
//! of a copy, which a lower rate makes rarer but not shorter. So the tolerance is then at least [`LIGHT_LOAD_TOLERANCE`], and the
//! rate settles where about one interval in six is slow. A load stops being light when its requests begin to pile up.

use std::collections::VecDeque;
use std::time::Duration;

/// The lowest rate, in bytes per second, while work with a deadline runs. Repairs must finish however busy a store is.
pub const FLOOR: u64 = 16 << 20;
/// The lowest rate while only planned copies and their comparisons run.
pub const PLANNED_FLOOR: u64 = 4 << 20;
/// The rate at which copying begins.
pub const START: u64 = 64 << 20;
const CEILING: u64 = 4 << 30;
/// A store is idle after this many intervals in a row without foreground work.
const IDLE_INTERVALS: u32 = 5;
/// The usual latency is the 90th percentile of the worst latencies of this many intervals.
const HISTORY_LEN: usize = 32;
/// With fewer intervals than this, the tolerance is `DEFAULT_TOLERANCE`.
const HISTORY_LEN_MIN: usize = 8;
const DEFAULT_TOLERANCE: Duration = Duration::from_millis(10);
/// The lowest tolerance under a light load. The p99 of writes during a move is about twice this.
const LIGHT_LOAD_TOLERANCE: Duration = Duration::from_millis(4);
/// Added to every tolerance, so that scheduling noise does not count against very fast requests.
const NOISE: Duration = Duration::from_millis(1);

/// A kind of foreground work. Each kind has its own usual latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreground {
    /// A client's read of some keys.
    Read,
    /// A client's write, on the leader.
    Write,
    /// A follower's append of clients' writes that are not committed yet.
    Append,
}

pub const KINDS: usize = 3;

/// What copies did during an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copying {
    Nothing,
    BelowRate,
    AtRate,
}

/// What happened during an interval.
#[derive(Clone, Copy, Debug)]
pub struct Interval {
    pub copying: Copying,
    /// The lowest rate that the running copies accept.
    pub floor: u64,
    /// The worst latency of each kind of work.
    pub worst: [Option<Duration>; KINDS],
    /// On average, less than one request was in progress.
    pub is_load_light: bool,
}

pub struct Controller {
    bytes_per_s: u64,
    /// Intervals since the last one with foreground work.
    quiet_intervals: u32,
    /// The worst latency of recent undisturbed intervals, by kind of work.
    histories: [VecDeque<Duration>; KINDS],
}

impl Default for Controller {
    fn default() -> Self {
        Self { bytes_per_s: START, quiet_intervals: IDLE_INTERVALS, histories: Default::default() }
    }
}

impl Controller {
    /// Returns the rate for the next interval.
    pub fn step(&mut self, Interval { copying, floor, worst, is_load_light }: Interval) -> u64 {
        let rate = self.bytes_per_s.max(floor);
        let is_undisturbed = copying == Copying::Nothing || rate == floor;
        let tolerance_min = if is_load_light { LIGHT_LOAD_TOLERANCE } else { Duration::ZERO };
        let mut is_slow = false;
        for (history, worst) in self.histories.iter_mut().zip(worst) {
            let Some(worst) = worst else { continue };
            is_slow |= worst > tolerance(history).max(tolerance_min);
            if is_undisturbed {
                history.push_front(worst);
                history.truncate(HISTORY_LEN);
            }
        }
        let is_quiet = worst.iter().all(Option::is_none);
        self.quiet_intervals = if is_quiet { self.quiet_intervals.saturating_add(1) } else { 0 };
        let next = match copying {
            Copying::Nothing => rate.clamp(FLOOR, START),
            _ if is_slow && is_load_light => rate - rate / 4,
            _ if is_slow => rate / 2,
            Copying::BelowRate => rate,
            Copying::AtRate if self.quiet_intervals >= IDLE_INTERVALS => rate * 2,
            Copying::AtRate => rate + rate / 16,
        };
        self.bytes_per_s = next.clamp(floor, CEILING);
        self.bytes_per_s
    }
}

fn tolerance(history: &VecDeque<Duration>) -> Duration {
    if history.len() < HISTORY_LEN_MIN {
        return DEFAULT_TOLERANCE;
    }
    let mut sorted = Vec::from_iter(history.iter().copied());
    sorted.sort_unstable();
    sorted[(sorted.len() - 1) * 9 / 10] * 3 / 2 + NOISE
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn only(kind: Foreground, ms: u64) -> [Option<Duration>; KINDS] {
        let mut worst = [None; KINDS];
        worst[kind as usize] = Some(Duration::from_millis(ms));
        worst
    }

    /// An interval of a repair on a store whose load, if it has any, is heavy.
    fn heavy(copying: Copying, worst: [Option<Duration>; KINDS]) -> Interval {
        Interval { copying, floor: FLOOR, worst, is_load_light: false }
    }

    /// An interval of a planned copy that waits for the rate, with this worst latency of writes.
    fn planned(ms: u64, is_load_light: bool) -> Interval {
        let worst = only(Foreground::Write, ms);
        Interval { copying: Copying::AtRate, floor: PLANNED_FLOOR, worst, is_load_light }
    }

    fn accustomed_to(kind: Foreground, ms: u64) -> Controller {
        let mut controller = Controller::default();
        for _ in 0..HISTORY_LEN {
            controller.step(heavy(Copying::Nothing, only(kind, ms)));
        }
        controller
    }

    /// Returns the rate of each interval of a copy during which the latency of writes depends on the rate.
    fn rates(controller: &mut Controller, intervals: usize, ms_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let step = |_| {
            controller.step(heavy(Copying::AtRate, only(Foreground::Write, ms_at(controller.bytes_per_s))))
        };
        (0..intervals).map(step).collect()
    }

    #[test]
    fn an_idle_store_doubles_the_rate_only_while_copies_use_it() {
        let mut controller = Controller::default();
        let mut step = |copying| controller.step(heavy(copying, [None; KINDS])) / MIB;
        assert_eq!([Copying::AtRate; 7].map(&mut step), [128, 256, 512, 1024, 2048, 4096, 4096]);
        let steps = [Copying::Nothing, Copying::BelowRate, Copying::AtRate, Copying::BelowRate];
        assert_eq!(steps.map(step), [64, 64, 128, 128]);
    }

    #[test]
    fn any_slow_kind_of_work_halves_the_rate_down_to_the_floor() {
        for kind in [Foreground::Read, Foreground::Write, Foreground::Append] {
            let mut controller = accustomed_to(kind, 4);
            let rates = [8; 3].map(|ms| controller.step(heavy(Copying::BelowRate, only(kind, ms))));
            assert_eq!(rates, [START / 2, FLOOR, FLOOR]);
        }
    }

    #[test]
    fn the_rate_settles_below_the_point_where_latency_suffers() {
        let knee = 300 * MIB;
        let rates =
            rates(&mut accustomed_to(Foreground::Write, 4), 1200, |rate| if rate > knee { 40 } else { 5 });
        assert!(rates[30..].iter().all(|rate| (knee / 2..knee * 11 / 10).contains(rate)), "{rates:?}");
        assert!(rates.iter().filter(|rate| **rate > knee).count() <= rates.len() / 11);
    }

    #[test]
    fn a_copy_does_not_raise_its_own_tolerance() {
        let rates = rates(&mut accustomed_to(Foreground::Write, 8), 10_000, |rate| 4 + rate / (16 * MIB));
        assert!(rates.iter().all(|rate| *rate < 180 * MIB), "{:?}", rates.iter().max());
    }

    #[test]
    fn latency_that_the_copy_does_not_cause_is_learned_at_the_floor() {
        for mut controller in [Controller::default(), accustomed_to(Foreground::Write, 2)] {
            let rates = rates(&mut controller, 80, |_| 50);
            assert!(rates[2] == FLOOR && rates[79] > 4 * START, "{rates:?}");
        }
    }

    #[test]
    fn one_stall_does_not_change_the_usual_latency() {
        let mut controller = accustomed_to(Foreground::Write, 4);
        controller.step(heavy(Copying::Nothing, only(Foreground::Write, 5000)));
        assert_eq!(controller.step(heavy(Copying::AtRate, only(Foreground::Write, 8))), START / 2);
    }

    #[test]
    fn planned_copies_fall_below_the_floor_of_repairs_but_no_copy_begins_there() {
        let mut controller = accustomed_to(Foreground::Write, 4);
        assert_eq!([(); 5].map(|()| controller.step(planned(50, false)) / MIB), [32, 16, 8, 4, 4]);
        assert_eq!(controller.step(heavy(Copying::AtRate, only(Foreground::Write, 50))), FLOOR);
        assert_eq!([(); 2].map(|()| controller.step(planned(50, false)) / MIB), [8, 4]);
        assert_eq!(controller.step(Interval { copying: Copying::Nothing, ..planned(4, false) }), FLOOR);
    }

    #[test]
    fn a_few_late_requests_slow_a_copy_only_under_a_heavy_load() {
        // Every third interval has a write that takes four times as long as usual.
        let mean_rate = |is_load_light| {
            let mut controller = accustomed_to(Foreground::Write, 1);
            let step = |n: i32| controller.step(planned(if n % 3 == 0 { 4 } else { 1 }, is_load_light));
            (0..30).map(step).sum::<u64>() / 30
        };
        assert!(mean_rate(true) > 2 * START, "{}", mean_rate(true));
        assert!(mean_rate(false) < START / 4, "{}", mean_rate(false));
    }

    #[test]
    fn under_a_light_load_the_rate_stays_close_to_the_point_where_latency_suffers() {
        let (mut controller, knee) = (accustomed_to(Foreground::Write, 2), 100 * MIB);
        let step = |_| controller.step(planned(if controller.bytes_per_s > knee { 8 } else { 3 }, true));
        let rates: Vec<u64> = (0..1200).map(step).collect();
        assert!(rates[10..].iter().all(|rate| (knee * 3 / 4..knee * 11 / 10).contains(rate)), "{rates:?}");
        assert!(rates.iter().filter(|rate| **rate > knee).count() <= rates.len() / 5);
    }
}
