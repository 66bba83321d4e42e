//! Forecasts from hourly history.
//!
//! Every function reads only the 28 days before `now`, so a backtest cannot see the future and an unfinished hour does not
//! count. Every result is finite, whatever the history contains.
//!
//! A table's growth stops at its `quota.bytes`, and space that a shrinking table will free is not counted in advance.
//!
//! ## Methods
//!
//! | Question | Method |
//! |---|---|
//! | Load by hour | A weighted mean of daily and weekly patterns, which favours those that have recently been most accurate. The weekly patterns need 14 days of history to tell a cycle from noise. |
//! | Peak to provide for | 1.2 times the second-highest daily peak, taken on the CPU use of the whole StoreCluster. If daily peaks vary, the second-highest is first raised by its distance from the median daily peak, but not above the highest. A single incident on steady load does not count, and tables that peak at different hours share capacity. |
//! | Growth in size | The mean daily increase without the two highest and the two lowest (`trimmed mean`), so that one import is not extrapolated. The plain `mean` is used if it halves the backtest error, as it does with weekly imports. The `last 7 days` are used when growth speeds up or levels off. |
//! | Disk need | Live bytes × replication factor × space amplification (disk bytes per live byte). The amplification is measured, and kept between 1 and 3. While stores hold less than 8 GiB each, the highest of their configured caps is taken instead. |

mod cpu;
mod disk;
mod growth;
mod load;
mod peak;

use crate::{Hour, Series};

pub use cpu::{request_cost, table_cpu_cores};
pub use disk::{
    DISK_USE_MAX, DiskForecast, RUNWAY_DAYS_MAX, Runway, SPACE_AMPLIFICATION_DEFAULT, SizeForecast,
    disk_need_bytes, highest_cap, space_amplification,
};
pub use growth::{Growth, GrowthMethod, forecast_growth};
pub use load::{LoadForecast, LoadMethod, LoadPattern, WeightedPattern, forecast_load};
pub use peak::{PEAK_MARGIN, Peak, PeakMethod, forecast_peak};

pub(crate) use disk::plausible_amplification;
pub(crate) use peak::DailyPeaks;

/// The days of history that forecasts read.
pub const HISTORY_DAYS: u32 = 28;
/// With fewer days of history, only present use counts.
pub const HISTORY_DAYS_MIN: u32 = 7;

/// The number of full days of history before `now`, at most [`HISTORY_DAYS`]. A day without any value does not count.
pub fn history_days(series: &Series, now: Hour) -> u32 {
    let Some((first, _)) = series.known(history_start(now), now).next() else { return 0 };
    let has_value = |day: &u32| series.known(now.minus((day + 1) * 24), now.minus(day * 24)).next().is_some();
    (0..now.since(first) / 24).filter(has_value).count() as u32
}

pub(crate) fn history_start(now: Hour) -> Hour {
    now.minus(HISTORY_DAYS * 24)
}

/// The latest value, unless it is more than a day old.
fn present_use(series: &Series, now: Hour) -> Option<f64> {
    series.known(now.minus(24), now).next_back().map(|(_, value)| value)
}

fn median(values: &mut [f64]) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let upper = *values.get(values.len() / 2)?;
    Some((values[(values.len() - 1) / 2] + upper) / 2.0)
}

/// The absolute error of a backtest, as a fraction of the actual values.
#[derive(Default)]
struct BacktestError {
    error: f64,
    actual: f64,
    is_tested: bool,
}

impl BacktestError {
    fn add(&mut self, forecast: f64, actual: f64) {
        self.error += (forecast - actual).abs();
        self.actual += actual.abs();
        self.is_tested = true;
    }

    /// If every actual value was zero, any other forecast has an error of 100 %.
    fn fraction(&self) -> Option<f64> {
        let scale = if self.actual > 0.0 { self.actual } else { self.error };
        self.is_tested.then(|| if scale > 0.0 { self.error / scale } else { 0.0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    /// Midnight in UTC.
    pub(super) const NOW: Hour = Hour(20_000 * 24);

    /// A series that ends at `NOW`. The function gets the hours since the start.
    pub(super) fn days_of(days: u32, value: impl FnMut(u32) -> f64) -> Series {
        Series::from_values(NOW.minus(days * 24), (0..days * 24).map(value))
    }

    #[test]
    fn only_full_days_with_values_count_as_history() {
        assert_eq!(history_days(&Series::default(), NOW), 0);
        assert_eq!(history_days(&days_of(7, |_| 0.0), NOW), 7);
        assert_eq!(history_days(&days_of(7, |_| 0.0), NOW.minus(1)), 6);
        assert_eq!(history_days(&days_of(90, |_| 1.0), NOW), 28);
        let with_outage = days_of(20, |hour| if (24..19 * 24).contains(&hour) { f64::NAN } else { 1.0 });
        assert_eq!(history_days(&with_outage, NOW), 2);
    }

    #[test]
    fn every_result_is_finite_whatever_the_history_contains() {
        let extremes = [0.0, 1e-44, 1.0, 1e300, f64::MAX, f64::NAN, f64::INFINITY, -5.0];
        for seed in 0..100 {
            let mut random = StdRng::seed_from_u64(seed);
            let now = [Hour(0), Hour(200), NOW, NOW, Hour(u32::MAX)][seed as usize % 5];
            let (hours, gaps) = (random.random_range(0..800), random.random::<f64>());
            let values = (0..hours).map(|_| {
                (!random.random_bool(gaps)).then(|| extremes[random.random_range(0..extremes.len())])
            });
            let series = Series::from_values(now.minus(hours), values);
            let (load, growth) = (forecast_load(&series, now, 200), forecast_growth(&series, now));
            let peak = forecast_peak(&series, now).map(|peak| peak.value);
            for figure in [load.error, growth.error, Some(growth.bytes_per_day), peak].into_iter().flatten() {
                assert!(figure.is_finite(), "seed {seed}: {load:?} {growth:?} {peak:?}");
            }
            let size = SizeForecast { live_bytes: 1, growth, quota_bytes: Some(u64::MAX) };
            let mut disk = DiskForecast::new(u64::MAX, f64::NAN);
            disk.add_table(size, 7);
            for runway in [size.days_until_quota(), Some(disk.days_until_full())].into_iter().flatten() {
                assert!(
                    runway.days().is_none_or(|days| (0.0..=RUNWAY_DAYS_MAX).contains(&days)),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn no_forecast_reads_the_future() {
        let value = |hour: u32| f64::from(hour * 3 + hour % 24 * 40);
        let (all, then) = (days_of(40, value), NOW.minus(240));
        let past: Series = all.known(Hour(0), then).collect();
        assert_eq!(forecast_load(&all, then, 168), forecast_load(&past, then, 168));
        assert_eq!(forecast_growth(&all, then), forecast_growth(&past, then));
        assert_eq!(forecast_peak(&all, then), forecast_peak(&past, then));
    }
}
