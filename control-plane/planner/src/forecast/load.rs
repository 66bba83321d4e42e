//! Load by hour: a weighted mean of five patterns, corrected by the latest hours.
//!
//! A pattern's weight falls steeply with its error over the last seven days, so a pattern that is clearly best decides
//! alone, and patterns that are about equally good average out each other's noise. If the latest hours were all above or
//! all below the patterns, the forecast starts from that level and returns to the patterns gradually.
//!
//! Choosing the single best pattern was barely better than repeating yesterday on the recorded traces
//! (docs/benchmarks/planner.md).

use super::{BacktestError, HISTORY_DAYS_MIN, history_days, history_start, median, present_use};
use crate::{Hour, Series};
use serde::{Deserialize, Serialize};
use std::fmt;

const DAY: u32 = 24;
const WEEK: u32 = 7 * DAY;
const HORIZON_HOURS_MAX: u32 = 366 * DAY;
/// A pattern with twice the error of another gets a sixteenth of its weight.
const WEIGHT_EXPONENT: i32 = 4;
/// Lighter patterns are left out, which keeps the description of the method short.
const WEIGHT_MIN: f64 = 0.02;
/// The latest hours that must agree on a change of level. A shorter burst is not carried forward.
const SHIFT_HOURS: u32 = 3;
/// The fraction of a change of level that remains after each hour. Half of it remains after 14 hours.
const SHIFT_DECAY: f64 = 0.95;
/// In the order of declaration, so that a pattern is its own index.
const PATTERNS: [LoadPattern; 5] = [
    LoadPattern::Yesterday,
    LoadPattern::MedianDay,
    LoadPattern::LastWeek,
    LoadPattern::MedianWeek,
    LoadPattern::RecentLevel,
];

type PerPattern<T> = [T; PATTERNS.len()];

/// The expected load of the coming hours.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LoadForecast {
    /// How the forecast was made.
    pub method: LoadMethod,
    /// The forecast from `now` on. An hour of the day that the history never covers is a gap.
    pub hourly: Series,
    /// The method's absolute error over the last seven days, as a fraction of the actual load. `None` if it is untested.
    pub error: Option<f64>,
    /// The days of history that the forecast is based on.
    pub history_days: u32,
}

/// How a load forecast was made. `Display` gives a phrase for users.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LoadMethod {
    /// The history is too short, so the latest value is continued.
    PresentUse,
    /// A weighted mean of patterns, heaviest first.
    Patterns(Vec<WeightedPattern>),
}

/// A pattern and its part in a forecast.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WeightedPattern {
    /// The pattern.
    pub pattern: LoadPattern,
    /// The weights of a forecast add up to 1.
    pub weight: f64,
}

/// A way to predict an hour from earlier hours. Gaps are skipped in favour of older values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LoadPattern {
    /// The same hour of the latest day.
    Yesterday,
    /// The median of the same hour over seven days.
    MedianDay,
    /// The same hour of the latest week.
    LastWeek,
    /// The median of the same hour over four weeks. It needs 14 days of history.
    MedianWeek,
    /// The median of the latest 24 hours, which suits load that has no daily cycle.
    RecentLevel,
}

/// Forecasts the `horizon_hours` from `now` on, up to a year.
pub fn forecast_load(load: &Series, now: Hour, horizon_hours: u32) -> LoadForecast {
    let history_days = history_days(load, now);
    let hours = (0..horizon_hours.min(HORIZON_HOURS_MAX)).map(|ahead| now.plus(ahead));
    if history_days < HISTORY_DAYS_MIN {
        let present = present_use(load, now);
        let hourly = Series::from_values(now, hours.map(|_| present));
        return LoadForecast { method: LoadMethod::PresentUse, hourly, error: None, history_days };
    }
    let has_two_weeks = history_days >= 14;
    let predictor = |origin: Hour| Predictor::new(load, history_start(now), origin, has_two_weeks);
    // The backtest looks as far ahead as the forecast, if the history allows that.
    let lead = if horizon_hours > DAY && has_two_weeks { WEEK } else { DAY };
    let rounds: Vec<(Predictor<'_>, Vec<Trial>)> = (1..=WEEK / lead)
        .map(|back| predictor(now.minus(back * lead)))
        .map(|past| (past, past.trials(past.origin, past.origin.plus(lead)).collect()))
        .collect();
    let trials = rounds.iter().flat_map(|(_, trials)| trials);
    let weights = weights(trials, has_two_weeks);
    let mut error = BacktestError::default();
    for (past, trials) in &rounds {
        let shift = past.shift(&weights);
        for trial in trials {
            if let Some(expected) = combine(&trial.predictions, &weights) {
                error.add(shifted(expected, shift, trial.hour.since(past.origin)), trial.actual);
            }
        }
    }
    let present = predictor(now);
    let shift = present.shift(&weights);
    let forecast =
        |hour: Hour| Some(shifted(combine(&present.predict(hour), &weights)?, shift, hour.since(now)));
    let hourly = Series::from_values(now, hours.map(forecast));
    let patterns = PATTERNS.into_iter().zip(weights).filter(|(_, weight)| *weight > 0.0);
    let mut patterns: Vec<_> =
        patterns.map(|(pattern, weight)| WeightedPattern { pattern, weight }).collect();
    patterns.sort_by(|a, b| b.weight.total_cmp(&a.weight));
    LoadForecast { method: LoadMethod::Patterns(patterns), hourly, error: error.fraction(), history_days }
}

/// Predicts hours from the values between `start` and `origin`.
#[derive(Clone, Copy)]
struct Predictor<'a> {
    load: &'a Series,
    start: Hour,
    origin: Hour,
    has_two_weeks: bool,
    recent_level: Option<f64>,
}

impl<'a> Predictor<'a> {
    fn new(load: &'a Series, start: Hour, origin: Hour, has_two_weeks: bool) -> Self {
        let mut latest: Vec<f64> = load.known(origin.minus(DAY), origin).map(|(_, value)| value).collect();
        Self { load, start, origin, has_two_weeks, recent_level: median(&mut latest) }
    }

    fn predict(&self, hour: Hour) -> PerPattern<Option<f64>> {
        let yesterday = self.seasonal_median(hour, DAY, 1);
        PATTERNS.map(|pattern| match pattern {
            LoadPattern::Yesterday => yesterday,
            LoadPattern::MedianDay => self.seasonal_median(hour, DAY, 7),
            LoadPattern::LastWeek => self.seasonal_median(hour, WEEK, 1),
            LoadPattern::MedianWeek => self.seasonal_median(hour, WEEK, 4).filter(|_| self.has_two_weeks),
            // An hour of the day that was never measured stays a gap.
            LoadPattern::RecentLevel => yesterday.and(self.recent_level),
        })
    }

    /// The median of the latest `count` values, at most seven, that are whole periods before `hour`.
    fn seasonal_median(&self, hour: Hour, period: u32, count: usize) -> Option<f64> {
        let latest = hour.0.checked_sub((hour.since(self.origin) / period + 1) * period)?;
        let earlier = (self.start.0..=latest).rev().step_by(period as usize);
        let (mut values, mut found) = ([0.0; 7], 0);
        for value in earlier.filter_map(|at| self.load.get(Hour(at))).take(count) {
            values[found] = value;
            found += 1;
        }
        median(&mut values[..found])
    }

    fn trials(&self, from: Hour, until: Hour) -> impl Iterator<Item = Trial> {
        self.load.known(from, until).map(|(hour, actual)| Trial {
            hour,
            predictions: self.predict(hour),
            actual,
        })
    }

    /// The amount by which all of the latest hours differed from their forecast of a day earlier, or 0 if they disagree.
    fn shift(&self, weights: &PerPattern<f64>) -> f64 {
        let earlier = Self::new(self.load, self.start, self.origin.minus(DAY), self.has_two_weeks);
        let latest = earlier.trials(self.origin.minus(SHIFT_HOURS), self.origin);
        let residuals = latest.filter_map(|trial| Some(trial.actual - combine(&trial.predictions, weights)?));
        residuals.reduce(|a, b| 0_f64.clamp(a.min(b), a.max(b))).unwrap_or(0.0)
    }
}

impl fmt::Display for LoadPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Yesterday => "yesterday",
            Self::MedianDay => "median day",
            Self::LastWeek => "last week",
            Self::MedianWeek => "median week",
            Self::RecentLevel => "recent level",
        })
    }
}

impl fmt::Display for LoadMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Patterns(patterns) = self else { return f.write_str("present use") };
        if let [only] = patterns.as_slice() {
            return only.pattern.fmt(f);
        }
        let parts = patterns.iter().map(|part| format!("{:.0}% {}", part.weight * 100.0, part.pattern));
        f.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

/// One hour of the backtest.
struct Trial {
    hour: Hour,
    predictions: PerPattern<Option<f64>>,
    actual: f64,
}

fn weights<'a>(trials: impl Iterator<Item = &'a Trial> + Clone, has_two_weeks: bool) -> PerPattern<f64> {
    // A weekly pattern may cover only some hours, so each pattern is compared with `Yesterday` on the hours that it covers.
    let relative_error = |index: usize| {
        let (mut own, mut reference) = (BacktestError::default(), BacktestError::default());
        for trial in trials.clone() {
            let yesterday = trial.predictions[LoadPattern::Yesterday as usize];
            if let (Some(prediction), Some(yesterday)) = (trial.predictions[index], yesterday) {
                own.add(prediction, trial.actual);
                reference.add(yesterday, trial.actual);
            }
        }
        let floor = own.actual * 1e-6 + 1e-60;
        own.is_tested.then(|| (own.error + floor) / (reference.error + floor))
    };
    let errors: PerPattern<Option<f64>> = std::array::from_fn(relative_error);
    let least = errors.into_iter().flatten().fold(1.0, f64::min);
    // An untested pattern counts as much as the best one: most workloads have a weekly cycle.
    let mut weights = errors.map(|error| (least / error.unwrap_or(least)).powi(WEIGHT_EXPONENT));
    if !has_two_weeks {
        weights[LoadPattern::MedianWeek as usize] = 0.0;
    }
    let total: f64 = weights.iter().sum();
    let weights = weights.map(|weight| if weight < WEIGHT_MIN * total { 0.0 } else { weight });
    let total: f64 = weights.iter().sum();
    weights.map(|weight| weight / total)
}

/// The weighted mean. If no weighted pattern has a value for this hour, the median day stands in.
fn combine(predictions: &PerPattern<Option<f64>>, weights: &PerPattern<f64>) -> Option<f64> {
    let known = predictions.iter().zip(weights).filter_map(|(value, weight)| Some(((*value)?, weight)));
    let (sum, total) =
        known.fold((0.0, 0.0), |(sum, total), (value, weight)| (sum + value * weight, total + weight));
    if total > 0.0 { Some(sum / total) } else { predictions[LoadPattern::MedianDay as usize] }
}

/// Adds what remains of a change of level. Load is never negative.
fn shifted(expected: f64, shift: f64, hours_ahead: u32) -> f64 {
    (expected + shift * SHIFT_DECAY.powf(f64::from(hours_ahead + 1))).max(0.0)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NOW, days_of};
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    fn weekly(hour: u32) -> f64 {
        f64::from(100 + hour % 24 * 10) * if hour / 24 % 7 < 5 { 1.0 } else { 0.25 }
    }

    fn assert_follows(forecast: &LoadForecast, hours: u32, expected: impl Fn(u32) -> f64, tolerance: f64) {
        for ahead in 0..hours {
            let found = forecast.hourly.get(NOW.plus(ahead)).expect("a value");
            assert!(
                (found / expected(ahead) - 1.0).abs() <= tolerance,
                "{ahead}: {found}, {}",
                forecast.method
            );
        }
    }

    #[test]
    fn a_weekly_cycle_is_continued_even_across_gaps() {
        let gaps = |hour: u32| hour.is_multiple_of(5) || (400..460).contains(&hour);
        let load = days_of(28, |hour| if gaps(hour) { f64::NAN } else { weekly(hour) });
        let forecast = forecast_load(&load, NOW, 336);
        assert_follows(&forecast, 336, weekly, 1e-6);
        assert_eq!(forecast.method.to_string(), "50% last week, 50% median week");
        assert_eq!(forecast.hourly.end(), NOW.plus(336));
    }

    #[test]
    fn a_step_change_is_followed_within_days() {
        let load = days_of(28, |hour| if hour < 24 * 24 { 100.0 } else { 1000.0 });
        assert_follows(&forecast_load(&load, NOW, 24), 24, |_| 1000.0, 0.05);
    }

    #[test]
    fn a_change_of_level_is_carried_forward_and_fades_but_a_short_burst_is_not() {
        let raised_for = |hours: u32| {
            let load = days_of(28, |hour| weekly(hour) + if hour < 28 * 24 - hours { 0.0 } else { 100.0 });
            let hourly = forecast_load(&load, NOW, 168).hourly;
            [0, 100].map(|ahead| hourly.get(NOW.plus(ahead)).expect("a value") - weekly(ahead))
        };
        let [soon, later] = raised_for(3);
        assert!((90.0..100.0).contains(&soon) && later.abs() < 1.0, "{soon}, {later}");
        assert!(raised_for(2)[0].abs() < 1.0);
    }

    #[test]
    fn an_hour_of_the_day_that_was_never_measured_stays_a_gap() {
        let load = days_of(28, |hour| if hour % 24 == 5 { f64::NAN } else { 10.0 });
        let hourly = forecast_load(&load, NOW, 24).hourly;
        assert_eq!([4, 5].map(|ahead| hourly.get(NOW.plus(ahead))), [Some(10.0), None]);
    }

    #[test]
    fn noise_is_averaged_out_and_shows_in_the_error() {
        let mut random = StdRng::seed_from_u64(1);
        let load = days_of(28, |_| random.random_range(50.0..150.0));
        let forecast = forecast_load(&load, NOW, 24);
        let distance = |series: &Series, from: Hour| -> f64 {
            series.known(from, from.plus(24)).map(|(_, value)| (value - 100.0).abs()).sum()
        };
        assert!(distance(&forecast.hourly, NOW) < 0.7 * distance(&load, NOW.minus(24)));
        assert!(forecast.method.to_string().contains("recent level"), "{}", forecast.method);
        assert!((0.2..0.35).contains(&forecast.error.expect("tested")), "{:?}", forecast.error);
    }

    #[test]
    fn short_history_continues_present_use_and_no_history_is_a_gap() {
        let forecast = forecast_load(&days_of(6, f64::from), NOW, 24);
        assert_follows(&forecast, 24, |_| 143.0, 0.0);
        assert_eq!((forecast.method, forecast.error), (LoadMethod::PresentUse, None));
        assert!(forecast_load(&Series::default(), NOW, 24).hourly.is_empty());
        assert!(forecast_load(&days_of(6, f64::from), NOW.plus(48), 24).hourly.is_empty());
        assert!(!forecast_load(&days_of(13, weekly), NOW, 24).method.to_string().contains("median week"));
    }

    #[test]
    fn an_idle_table_is_forecast_as_zero_without_error() {
        let forecast = forecast_load(&days_of(28, |_| 0.0), NOW, 2);
        assert_eq!((forecast.hourly, forecast.error), (Series::from_values(NOW, [0.0, 0.0]), Some(0.0)));
    }
}
