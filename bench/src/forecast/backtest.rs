//! Makes forecasts once a day from the seventh day of a series on, and compares them with what followed.
//!
//! The rows on peaks count series with at least 14 forecasts.
//!
//! The traces have no table sizes, so growth is tested on the running sum of the load.

use undb_planner::{
    HISTORY_DAYS_MIN, HORIZON_DAYS, Hour, Series, forecast_growth, forecast_load, forecast_peak, history_days,
};

const DAY: u32 = 24;
const WEEK: u32 = 7 * DAY;

/// A figure is `None` if the series is too short for it.
#[derive(Debug, Default, PartialEq)]
pub struct Backtest {
    /// The absolute error relative to the naive forecast: a day ahead, a week ahead with at least 14 days of history, and a
    /// week ahead with less.
    pub errors: [Option<f64>; 3],
    /// The weeks, one starting on each day, and those whose peak was provided for.
    pub weeks: u32,
    weeks_covered: u32,
    /// The median ratio of the provided peak to the actual peak.
    pub provided: Option<f64>,
    /// The median error of 14 days of growth, as a fraction of it, if size is the running sum of the load.
    pub growth_error: Option<f64>,
}

impl Backtest {
    pub fn coverage(&self) -> Option<f64> {
        (self.weeks > 0).then(|| f64::from(self.weeks_covered) / f64::from(self.weeks))
    }
}

pub fn backtest(load: &Series) -> Backtest {
    let mut result = Backtest::default();
    let (mut errors, mut provided, mut growth_errors) = ([Comparison::default(); 3], Vec::new(), Vec::new());
    let sizes = running_sum(load);
    for now in (load.start().0..load.end().0).step_by(DAY as usize).map(Hour) {
        let days = history_days(load, now);
        if days < HISTORY_DAYS_MIN {
            continue;
        }
        errors[0].add(load, now, DAY);
        errors[if days >= 14 { 1 } else { 2 }].add(load, now, WEEK);
        let actual_peak = load.known(now, now.plus(WEEK)).map(|(_, value)| value).reduce(f64::max);
        if let Some((peak, actual)) =
            forecast_peak(load, now).zip(actual_peak).filter(|_| is_within(load, now, WEEK))
        {
            result.weeks += 1;
            result.weeks_covered += u32::from(peak.value >= actual);
            provided.extend((actual > 0.0).then(|| peak.value / actual));
        }
        growth_errors.extend(growth_error(&sizes, now));
    }
    Backtest {
        errors: errors.map(Comparison::ratio),
        provided: median(provided),
        growth_error: median(growth_errors),
        ..result
    }
}

/// The summed absolute errors of the forecast and of the naive forecast, on the hours that both cover.
#[derive(Clone, Copy, Default)]
struct Comparison {
    forecast: f64,
    naive: f64,
}

impl Comparison {
    /// The naive forecast repeats the previous `horizon` hours.
    fn add(&mut self, load: &Series, now: Hour, horizon: u32) {
        if !is_within(load, now, horizon) {
            return;
        }
        let hourly = forecast_load(load, now, horizon).hourly;
        for (hour, actual) in load.known(now, now.plus(horizon)) {
            if let Some((forecast, naive)) = hourly.get(hour).zip(load.get(hour.minus(horizon))) {
                self.forecast += (forecast - actual).abs();
                self.naive += (naive - actual).abs();
            }
        }
    }

    /// There is no ratio if the naive forecast was never wrong.
    fn ratio(self) -> Option<f64> {
        (self.naive > 0.0).then(|| self.forecast / self.naive)
    }
}

/// Whether the series lasts for the `hours` from `now`, to the end of its last sampling interval.
fn is_within(load: &Series, now: Hour, hours: u32) -> bool {
    let mut last = load.known(load.start(), load.end()).rev().map(|(hour, _)| hour);
    let interval = last.next().zip(last.next()).map_or(1, |(last, before)| last.since(before).min(DAY));
    now.plus(hours) <= load.end().plus(interval - 1)
}

/// The load continues unchanged through a gap, but the size is not reported.
fn running_sum(load: &Series) -> Series {
    let (mut sum, mut rate) = (0.0, 0.0);
    let size = |(_, value): (Hour, Option<f64>)| {
        rate = value.unwrap_or(rate);
        sum += rate;
        value.map(|_| sum)
    };
    Series::from_values(load.start(), load.iter().map(size))
}

fn growth_error(sizes: &Series, now: Hour) -> Option<f64> {
    let (latest, size) = sizes.known(now.minus(DAY), now).next_back()?;
    let actual = Some(sizes.get(latest.plus(HORIZON_DAYS * DAY))? - size).filter(|growth| *growth > 0.0)?;
    Some((forecast_growth(sizes, now).bytes_per_day * f64::from(HORIZON_DAYS) - actual).abs() / actual)
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_horizons_after_the_seventh_day_are_scored() {
        let days = |days: u32| {
            backtest(&Series::from_values(Hour(0), (0..days * DAY).map(|hour| f64::from(hour % 50))))
        };
        assert_eq!(days(7), Backtest::default());
        assert_eq!(days(8).errors.map(|error| error.is_some()), [true, false, false]);
        assert_eq!(days(14).errors.map(|error| error.is_some()), [true, false, true]);
        assert_eq!((days(21).errors[1].is_some(), days(21).weeks), (true, 8));
    }

    #[test]
    fn a_burst_is_missed_by_the_seven_weeks_that_contain_it() {
        let load = Series::from_values(
            Hour(0),
            (0..41 * DAY).map(|hour| if hour == 20 * DAY { 100.0 } else { 10.0 }),
        );
        let result = backtest(&load);
        assert_eq!((result.weeks, result.coverage(), result.provided), (28, Some(0.75), Some(1.2)));
    }
}
