//! Growth in size, from the daily increases of a table's live bytes.
//!
//! The default is a trimmed mean, which one large import or deletion does not disturb. Another method replaces it only on
//! strong evidence, because a wrong choice extrapolates a single import for weeks.

use super::{BacktestError, HISTORY_DAYS, HISTORY_DAYS_MIN, history_days, history_start, median};
use crate::{Hour, Series};
use serde::{Deserialize, Serialize};
use std::fmt;

const WEEK_DAYS: usize = 7;
/// The backtest covers this many days.
const BACKTEST_DAYS: usize = 14;
/// Another method must have less than this fraction of the trimmed mean's error.
const CLEAR_WIN: f64 = 0.5;
/// Growth has sped up if three days of the last week exceed the earlier median by this factor.
const SPEED_UP: f64 = 1.5;

/// The expected change in a table's size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Growth {
    /// Negative for a table that shrinks, and 0 if the history is too short.
    pub bytes_per_day: f64,
    /// How the rate was found.
    pub method: GrowthMethod,
    /// The method's absolute error up to a week ahead, as a fraction of the actual change. `None` if it is untested.
    pub error: Option<f64>,
    /// The days of history that the rate is based on.
    pub history_days: u32,
}

/// How a growth rate was found. `Display` gives a phrase for users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum GrowthMethod {
    /// The history is too short, so no growth is assumed.
    #[default]
    PresentUse,
    /// The mean daily increase, without the two highest and the two lowest.
    TrimmedMean,
    /// The mean of all daily increases, which suits regular imports and purges.
    Mean,
    /// The mean of the last seven daily increases, without the highest and the lowest. It suits a changed rate.
    LastWeek,
}

/// Forecasts growth from an hourly series of live bytes.
pub fn forecast_growth(live_bytes: &Series, now: Hour) -> Growth {
    let history_days = history_days(live_bytes, now);
    if history_days < HISTORY_DAYS_MIN {
        return Growth { history_days, ..Growth::default() };
    }
    let increases = daily_increases(live_bytes, now);
    let method = choose(&increases);
    let error = backtest(method, &increases).fraction();
    Growth { bytes_per_day: method.rate(&increases), method, error, history_days }
}

impl GrowthMethod {
    fn rate(self, increases: &[Increase]) -> f64 {
        match self {
            Self::PresentUse => 0.0,
            Self::TrimmedMean => trimmed_mean(increases, 2),
            Self::Mean => total(increases).rate(),
            Self::LastWeek => trimmed_mean(split_last_week(increases).1, 1),
        }
    }
}

impl fmt::Display for GrowthMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PresentUse => "present use",
            Self::TrimmedMean => "trimmed mean",
            Self::Mean => "mean",
            Self::LastWeek => "last 7 days",
        })
    }
}

/// The change from one day to the next day that has a value.
#[derive(Clone, Copy)]
struct Increase {
    bytes: f64,
    days: f64,
}

impl Increase {
    fn rate(&self) -> f64 {
        if self.days > 0.0 { self.bytes / self.days } else { 0.0 }
    }
}

/// Oldest first. Days are compared at the same hour where possible, so that a daily cycle in size cancels out.
fn daily_increases(live_bytes: &Series, now: Hour) -> Vec<Increase> {
    let start = history_start(now);
    let end = live_bytes.known(start, now).next_back().map_or(start, |(latest, _)| latest.plus(1));
    let last_of =
        |day: u32| live_bytes.known(end.minus((day + 1) * 24).max(start), end.minus(day * 24)).next_back();
    let points: Vec<(Hour, f64)> = (0..HISTORY_DAYS).rev().filter_map(last_of).collect();
    let increase = |pair: &[(Hour, f64)]| Increase {
        bytes: pair[1].1 - pair[0].1,
        days: f64::from(pair[1].0.since(pair[0].0)) / 24.0,
    };
    points.windows(2).map(increase).collect()
}

fn choose(increases: &[Increase]) -> GrowthMethod {
    let (mut method, mut error_max) = (GrowthMethod::TrimmedMean, 0.0);
    for candidate in [GrowthMethod::TrimmedMean, GrowthMethod::Mean, GrowthMethod::LastWeek] {
        let error = backtest(candidate, increases).error;
        if candidate == GrowthMethod::TrimmedMean {
            error_max = CLEAR_WIN * error;
        } else if error < error_max {
            (method, error_max) = (candidate, error);
        }
    }
    // A backtest needs two weeks to notice a new rate, and a disk can fill in that time.
    let (earlier, last_week) = split_last_week(increases);
    let Some(usual) = median(&mut earlier.iter().map(Increase::rate).collect::<Vec<_>>()) else {
        return method;
    };
    let rate = method.rate(increases);
    let fast_days = last_week.iter().filter(|day| day.rate() > SPEED_UP * usual.max(0.0)).count();
    let has_sped_up = fast_days >= 3 && GrowthMethod::LastWeek.rate(increases) > rate;
    let has_levelled_off = method == GrowthMethod::TrimmedMean
        && rate > 0.0
        && last_week.iter().all(|day| day.rate() < rate / 2.0);
    if has_sped_up || has_levelled_off { GrowthMethod::LastWeek } else { method }
}

fn backtest(method: GrowthMethod, increases: &[Increase]) -> BacktestError {
    let mut error = BacktestError::default();
    let first = increases.len().saturating_sub(BACKTEST_DAYS).max(WEEK_DAYS - 1);
    // Whole weeks are fair to a weekly cycle, so shorter forecasts are tested only if the history has no whole week.
    let end =
        if increases.len() >= first + WEEK_DAYS { increases.len() - WEEK_DAYS + 1 } else { increases.len() };
    for origin in first..end {
        let (past, future) = increases.split_at(origin);
        let actual = total(&future[..future.len().min(WEEK_DAYS)]);
        error.add(method.rate(past) * actual.days, actual.bytes);
    }
    error
}

fn split_last_week(increases: &[Increase]) -> (&[Increase], &[Increase]) {
    increases.split_at(increases.len().saturating_sub(WEEK_DAYS))
}

fn total(increases: &[Increase]) -> Increase {
    let add =
        |sum: Increase, day: &Increase| Increase { bytes: sum.bytes + day.bytes, days: sum.days + day.days };
    increases.iter().fold(Increase { bytes: 0.0, days: 0.0 }, add)
}

/// The mean without the `trim` highest and the `trim` lowest rates.
fn trimmed_mean(increases: &[Increase], trim: usize) -> f64 {
    let mut sorted = increases.to_vec();
    sorted.sort_by(|a, b| a.rate().total_cmp(&b.rate()));
    let trim = trim.min(sorted.len().saturating_sub(1) / 2);
    total(&sorted[trim..sorted.len() - trim]).rate()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NOW, days_of};
    use super::*;

    /// The growth of a table that changes by `increase(day)` over each of 28 days.
    fn growth(increase: impl Fn(u32) -> f64) -> Growth {
        let mut size = 1e6;
        let sizes = days_of(28, |hour| {
            size += increase(hour / 24) / 24.0;
            size
        });
        forecast_growth(&sizes, NOW)
    }

    #[track_caller]
    fn assert_rate(growth: Growth, expected: f64, tolerance: f64) {
        assert!((growth.bytes_per_day - expected).abs() <= tolerance, "{growth:?}");
    }

    #[test]
    fn steady_growth_and_shrinking_are_continued() {
        for rate in [2400.0, 0.0, -2400.0] {
            let growth = growth(|_| rate);
            assert_rate(growth, rate, 0.0);
            assert_eq!((growth.method, growth.error), (GrowthMethod::TrimmedMean, Some(0.0)));
        }
    }

    #[test]
    fn one_import_or_deletion_on_any_day_is_not_extrapolated() {
        for (when, change) in (0..28).flat_map(|day| [(day, 5e6), (day, -9e5)]) {
            assert_rate(growth(|day| if day == when { change } else { 2400.0 }), 2400.0, 1.0);
        }
    }

    #[test]
    fn weekly_imports_and_purges_count() {
        for weekday in 0..7 {
            let imports = growth(|day| if day % 7 == weekday { 70_000.0 } else { 0.0 });
            assert_rate(imports, 10_000.0, 2300.0);
            assert_eq!(imports.method, GrowthMethod::Mean);
            assert_rate(growth(|day| if day % 7 == weekday { -60_000.0 } else { 10_000.0 }), 0.0, 2300.0);
        }
    }

    #[test]
    fn a_new_rate_is_followed_within_a_week() {
        for days_ago in 7..=17 {
            assert_rate(growth(|day| if day >= 28 - days_ago { 24_000.0 } else { 240.0 }), 24_000.0, 1.0);
            assert_rate(growth(|day| if day >= 28 - days_ago { 0.0 } else { 24_000.0 }), 0.0, 1.0);
        }
        assert_rate(growth(|day| if day >= 25 { 24_000.0 } else { 0.0 }), 9600.0, 1.0);
    }

    #[test]
    fn gaps_and_a_daily_cycle_do_not_change_the_rate() {
        let is_gap = |hour: u32| (200..330).contains(&hour) || hour > 660;
        let sizes = days_of(28, |hour| if is_gap(hour) { f64::NAN } else { f64::from(hour * 100) });
        assert_rate(forecast_growth(&sizes, NOW), 2400.0, 0.01);
        assert_rate(forecast_growth(&days_of(28, |hour| f64::from(hour % 24 * 1000)), NOW), 0.0, 0.0);
    }

    #[test]
    fn short_history_assumes_no_growth() {
        let growth = forecast_growth(&days_of(6, f64::from), NOW);
        assert_eq!(growth, Growth { history_days: 6, ..Growth::default() });
        assert_rate(forecast_growth(&days_of(7, f64::from), NOW), 24.0, 0.0);
    }
}
