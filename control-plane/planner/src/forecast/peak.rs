//! The peak load to provide for. The maximum of a forecast by hour is too low for that, because it averages bursts away.

use super::{HISTORY_DAYS, HISTORY_DAYS_MIN, history_days, history_start, median, present_use};
use crate::{Hour, Series};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The peak to provide for is this multiple of the measured peak.
pub const PEAK_MARGIN: f64 = 1.2;
/// A day whose peak is below this fraction of the highest was idle or not measured.
const IDLE_FRACTION: f64 = 1e-6;

/// The hourly load that the coming weeks are unlikely to exceed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Peak {
    /// The load, in the unit of the series, including [`PEAK_MARGIN`].
    pub value: f64,
    /// How it was found.
    pub method: PeakMethod,
    /// The days of history that it is based on.
    pub history_days: u32,
}

/// How a peak was found. `Display` gives a phrase for users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PeakMethod {
    /// The history is too short, so the latest value is used.
    PresentUse,
    /// The second-highest daily peak, so that a single incident does not size a StoreCluster for four weeks. It is raised
    /// by its distance from the median daily peak, up to the highest, so that bursty load gets a wider margin.
    SecondHighestDay,
}

/// The peak to provide for, or `None` if the load is unknown. For a StoreCluster, pass the [`Series::sum`] of its tables:
/// the sum of their peaks is too high if they peak at different hours.
pub fn forecast_peak(load: &Series, now: Hour) -> Option<Peak> {
    let history_days = history_days(load, now);
    let (method, measured) = if history_days < HISTORY_DAYS_MIN {
        (PeakMethod::PresentUse, present_use(load, now)?)
    } else {
        // Calendar days keep the result stable from hour to hour. Rolling days would at times cut one burst in two.
        let mut peaks = DailyPeaks::default();
        for day in history_start(now).0 / 24..=now.0 / 24 {
            let start = Hour(day * 24);
            let hours = load.known(start.max(history_start(now)), start.plus(24).min(now));
            peaks.add(hours.map(|(_, value)| value).fold(0.0, f64::max));
        }
        (PeakMethod::SecondHighestDay, peaks.expected())
    };
    Some(Peak { value: PEAK_MARGIN * measured, method, history_days })
}

impl fmt::Display for PeakMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PresentUse => write!(f, "{PEAK_MARGIN} times present use"),
            Self::SecondHighestDay => {
                write!(f, "{PEAK_MARGIN} times the second-highest daily peak, raised for bursts")
            }
        }
    }
}

/// The peaks of the calendar days that the history touches.
#[derive(Default)]
pub(crate) struct DailyPeaks {
    peaks: [f64; HISTORY_DAYS as usize + 1],
    days: usize,
}

impl DailyPeaks {
    pub fn add(&mut self, peak: f64) {
        self.peaks[self.days] = peak;
        self.days += 1;
    }

    /// The peak before [`PEAK_MARGIN`], as [`PeakMethod::SecondHighestDay`] describes it.
    pub fn expected(mut self) -> f64 {
        self.peaks.sort_unstable_by(f64::total_cmp);
        let [.., second, highest] = self.peaks;
        let idle_days = self.peaks.partition_point(|peak| *peak <= highest * IDLE_FRACTION);
        let usual = median(&mut self.peaks[idle_days..]).unwrap_or(0.0);
        (second + (second - usual).max(0.0)).min(highest)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NOW, days_of};
    use super::*;

    fn peak(load: &Series) -> Option<f64> {
        forecast_peak(load, NOW).map(|peak| peak.value)
    }

    #[test]
    fn one_incident_is_ignored_and_a_second_one_counts() {
        let with_bursts =
            |bursts: &[u32]| days_of(40, |hour| if bursts.contains(&hour) { 500.0 } else { 10.0 });
        assert_eq!(peak(&with_bursts(&[700, 701, 702])), Some(12.0));
        assert_eq!(peak(&with_bursts(&[700, 900])), Some(600.0));
        assert_eq!(peak(&with_bursts(&[100, 900])), Some(12.0), "the first burst is older than 28 days");
    }

    #[test]
    fn the_margin_widens_with_the_spread_of_daily_peaks_up_to_the_highest() {
        let with_peaks = |usual: f64, highest: f64| {
            peak(&days_of(28, |hour| match hour / 24 {
                3 => highest,
                9 => 30.0,
                _ => usual,
            }))
        };
        assert_eq!([30.0, 20.0, 10.0].map(|usual| with_peaks(usual, 500.0)), [36.0, 48.0, 60.0].map(Some));
        assert_eq!(with_peaks(10.0, 35.0), Some(42.0));
    }

    #[test]
    fn days_without_measurements_do_not_widen_the_margin() {
        assert_eq!(peak(&days_of(8, |hour| if hour == 50 { 500.0 } else { 10.0 })), Some(12.0));
    }

    #[test]
    fn tables_that_peak_at_different_hours_share_capacity() {
        let busy_at = |busy: u32| days_of(28, |hour| if hour % 24 == busy { 10.0 } else { 0.0 });
        assert_eq!(peak(&Series::sum([&busy_at(3), &busy_at(15)])), Some(12.0));
        assert_eq!(peak(&Series::sum([&busy_at(3), &busy_at(3)])), Some(24.0));
    }

    #[test]
    fn short_history_counts_present_use_and_no_history_has_no_peak() {
        assert_eq!(peak(&days_of(6, |hour| if hour < 100 { 500.0 } else { 10.0 })), Some(12.0));
        assert_eq!(peak(&Series::default()), None);
    }
}
