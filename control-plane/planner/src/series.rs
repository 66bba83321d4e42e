//! Hourly values with gaps.
//!
//! A known value is finite and not negative; any other value is stored as a gap. The first and the last stored hours are
//! always known.

use serde::{Deserialize, Serialize};

const HOUR_MS: u64 = 3_600_000;
/// A series drops its oldest hours beyond this span, so that a wrong timestamp cannot exhaust memory.
const SPAN_HOURS_MAX: u32 = 3660 * 24;

/// An hour in UTC, counted from the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Hour(pub u32);

impl Hour {
    /// The hour that contains a Unix time in milliseconds.
    pub fn containing(unix_ms: u64) -> Self {
        Self(u32::try_from(unix_ms / HOUR_MS).unwrap_or(u32::MAX))
    }

    /// The Unix time in milliseconds at which the hour starts.
    pub fn start_ms(self) -> u64 {
        u64::from(self.0) * HOUR_MS
    }

    /// A later hour.
    pub fn plus(self, hours: u32) -> Self {
        Self(self.0.saturating_add(hours))
    }

    /// An earlier hour.
    pub fn minus(self, hours: u32) -> Self {
        Self(self.0.saturating_sub(hours))
    }

    /// The hours from `earlier` to this hour, or 0 if `earlier` is later.
    pub fn since(self, earlier: Self) -> u32 {
        self.0.saturating_sub(earlier.0)
    }
}

/// One value or a gap for each hour, in four bytes. Values keep about seven significant digits.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "SerializedSeries", into = "SerializedSeries")]
pub struct Series {
    start: Hour,
    /// NaN marks a gap.
    values: Vec<f32>,
}

impl Series {
    /// A series of consecutive hours from `start`. The items are `f64` or `Option<f64>`.
    pub fn from_values<V: Into<Option<f64>>>(start: Hour, values: impl IntoIterator<Item = V>) -> Self {
        let hours = (start.0..u32::MAX).take(SPAN_HOURS_MAX as usize);
        let values = hours.zip(values).map(|(_, value)| value.into().map_or(f32::NAN, stored)).collect();
        let mut series = Self { start, values };
        series.trim();
        series.values.shrink_to_fit();
        series
    }

    /// Sets the value of an hour. NaN, an infinite value or a negative value makes the hour a gap.
    pub fn set(&mut self, hour: Hour, value: f64) {
        let value = stored(value);
        if let Some(slot) = hour.0.checked_sub(self.start.0).and_then(|at| self.values.get_mut(at as usize)) {
            *slot = value;
            return self.trim();
        }
        if value.is_nan() || hour.0 == u32::MAX || self.end().since(hour) > SPAN_HOURS_MAX {
            return;
        }
        self.drop_before(hour.minus(SPAN_HOURS_MAX - 1));
        if self.is_empty() {
            self.start = hour;
        }
        if hour < self.start {
            self.values.splice(0..0, std::iter::repeat_n(f32::NAN, self.start.since(hour) as usize));
            self.start = hour;
        }
        let at = hour.since(self.start) as usize;
        if at >= self.values.capacity() {
            // Doubling the capacity would double the planner's memory, which is mostly series.
            self.values.reserve_exact(at + 24 - self.values.len());
        }
        self.values.resize(self.values.len().max(at + 1), f32::NAN);
        self.values[at] = value;
    }

    /// The value of an hour, or `None` for a gap.
    pub fn get(&self, hour: Hour) -> Option<f64> {
        let value = *self.values.get(hour.0.checked_sub(self.start.0)? as usize)?;
        (!value.is_nan()).then_some(f64::from(value))
    }

    /// Whether no hour has a value.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// The first hour that has a value. It equals [`Self::end`] if the series is empty.
    pub fn start(&self) -> Hour {
        self.start
    }

    /// The hour after the last hour that has a value.
    pub fn end(&self) -> Hour {
        self.start.plus(self.values.len() as u32)
    }

    /// Every hour from the start to the end, including gaps.
    pub fn iter(&self) -> impl Iterator<Item = (Hour, Option<f64>)> + '_ {
        (self.start.0..self.end().0).map(|hour| (Hour(hour), self.get(Hour(hour))))
    }

    /// The hours that have a value, from `from` up to but excluding `until`.
    pub fn known(&self, from: Hour, until: Hour) -> impl DoubleEndedIterator<Item = (Hour, f64)> + '_ {
        let hours = from.max(self.start).0..until.min(self.end()).0;
        hours.filter_map(|hour| Some((Hour(hour), self.get(Hour(hour))?)))
    }

    /// Forgets the hours before `hour`.
    pub fn drop_before(&mut self, hour: Hour) {
        self.remove_first((hour.since(self.start) as usize).min(self.values.len()));
        self.trim();
    }

    /// The sum of several series. An hour is a gap only if it is a gap in all of them, so that a new table does not hide
    /// the history of the others.
    pub fn sum<'a>(parts: impl IntoIterator<Item = &'a Series>) -> Self {
        let parts: Vec<&Series> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        let end = parts.iter().map(|part| part.end()).max().unwrap_or_default();
        let start = parts.iter().map(|part| part.start).min().unwrap_or_default();
        let start = start.max(end.minus(SPAN_HOURS_MAX));
        let mut sums = vec![None; end.since(start) as usize];
        for (hour, value) in parts.iter().flat_map(|part| part.known(start, end)) {
            *sums[hour.since(start) as usize].get_or_insert(0.0) += value;
        }
        Self::from_values(start, sums)
    }

    /// The stored values from `from` up to but excluding `until`, with the hour of the first. NaN marks a gap.
    pub(crate) fn slice(&self, from: Hour, until: Hour) -> (Hour, &[f32]) {
        let index = |hour: Hour| (hour.since(self.start) as usize).min(self.values.len());
        (from.max(self.start), &self.values[index(from)..index(until.max(from))])
    }

    fn remove_first(&mut self, hours: usize) {
        self.values.drain(..hours);
        self.start = if self.is_empty() { Hour(0) } else { self.start.plus(hours as u32) };
    }

    fn trim(&mut self) {
        self.values.truncate(self.values.iter().rposition(|value| !value.is_nan()).map_or(0, |at| at + 1));
        self.remove_first(self.values.iter().take_while(|value| value.is_nan()).count());
    }
}

impl PartialEq for Series {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl FromIterator<(Hour, f64)> for Series {
    /// The hours may come in any order. The last value given for an hour is kept.
    fn from_iter<I: IntoIterator<Item = (Hour, f64)>>(points: I) -> Self {
        let mut series = Self::default();
        points.into_iter().for_each(|(hour, value)| series.set(hour, value));
        series
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SerializedSeries {
    start_ms: u64,
    values: Vec<Option<f32>>,
}

impl From<SerializedSeries> for Series {
    fn from(series: SerializedSeries) -> Self {
        let values = series.values.into_iter().map(|value| value.map(f64::from));
        Self::from_values(Hour::containing(series.start_ms), values)
    }
}

impl From<Series> for SerializedSeries {
    fn from(series: Series) -> Self {
        let values = series.values.iter().map(|value| Some(*value).filter(|value| !value.is_nan()));
        Self { start_ms: series.start.start_ms(), values: values.collect() }
    }
}

fn stored(value: f64) -> f32 {
    if value.is_finite() && value >= 0.0 { (value.abs() as f32).min(f32::MAX) } else { f32::NAN }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_invalid_values_are_gaps_and_zero_is_a_value() {
        let series = Series::from_values(Hour(10), [f64::NAN, 0.0, -1.0, f64::INFINITY, 1e300, f64::NAN]);
        let expected = [Some(0.0), None, None, Some(f64::from(f32::MAX))];
        assert_eq!(series.iter().map(|(_, value)| value).collect::<Vec<_>>(), expected);
        assert_eq!((series.start(), series.end()), (Hour(11), Hour(15)));
        assert_eq!((series.get(Hour(0)), series.get(Hour(15))), (None, None));
    }

    #[test]
    fn hours_can_be_set_in_any_order_and_dropped() {
        let mut series: Series = [(Hour(7), 3.0), (Hour(4), 1.0), (Hour(9), 5.0)].into_iter().collect();
        assert_eq!(series, Series::from_values(Hour(4), [Some(1.0), None, None, Some(3.0), None, Some(5.0)]));
        series.drop_before(Hour(5));
        series.set(Hour(9), f64::NAN);
        assert_eq!(series, Series::from_values(Hour(7), [3.0]));
        series.drop_before(Hour(100));
        assert!(series.is_empty());
    }

    #[test]
    fn a_distant_hour_does_not_allocate_the_hours_between() {
        let mut series = Series::from_values(Hour(5), [1.0]);
        series.set(Hour(u32::MAX - 1), 2.0);
        series.set(Hour(6), 3.0);
        series.set(Hour::containing(u64::MAX), 4.0);
        assert_eq!(series.iter().collect::<Vec<_>>(), [(Hour(u32::MAX - 1), Some(2.0))]);
        assert_eq!(Series::sum([&series, &Series::from_values(Hour(5), [1.0])]), series);
    }

    #[test]
    fn a_sum_has_a_gap_only_where_every_part_has_one() {
        let old = Series::from_values(Hour(1), [Some(1.0), None, Some(2.0)]);
        let new = Series::from_values(Hour(3), [10.0, 20.0]);
        let sum = Series::sum([&old, &Series::default(), &new]);
        assert_eq!(sum, Series::from_values(Hour(1), [Some(1.0), None, Some(12.0), Some(20.0)]));
    }

    #[test]
    fn a_gap_is_null_in_json() {
        let series = Series::from_values(Hour(1), [Some(1.5), None, Some(0.0)]);
        let json = serde_json::to_string(&series).expect("serializable");
        assert_eq!(json, r#"{"startMs":3600000,"values":[1.5,null,0.0]}"#);
        assert_eq!(serde_json::from_str::<Series>(&json).expect("readable"), series);
    }
}
