//! Future sizes, the disk space that they need, and the time until a limit is reached.
//!
//! Disk use itself is never extrapolated, because garbage collection makes it a sawtooth. Live bytes are.

use super::{Growth, GrowthMethod};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A StoreCluster counts as full at this fraction of its disk capacity.
pub const DISK_USE_MAX: f64 = 0.8;
/// The space amplification cap of a store that reports none.
pub const SPACE_AMPLIFICATION_DEFAULT: f64 = 1.6;
/// A limit that is further away is not reported.
pub const RUNWAY_DAYS_MAX: f64 = 365.0;
/// The highest cap that a store accepts. A higher measurement is garbage from a recent deletion, which does not grow with
/// the data.
const SPACE_AMPLIFICATION_MAX: f64 = 3.0;
/// Below this many live bytes per store, the log and preallocated files dominate disk use.
const MEASURABLE_STORE_BYTES: u64 = 8 << 30;

/// The time until a limit is reached. `Display` gives a phrase for users.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "state", content = "days")]
pub enum Runway {
    /// The limit has been reached.
    Reached,
    /// The limit is reached in this many days.
    Days(f64),
    /// The limit is not reached within [`RUNWAY_DAYS_MAX`].
    OverAYear,
    /// The limit has not been reached, and the history is too short for a forecast, or the capacity is unknown.
    Unknown,
}

impl Runway {
    /// The days left, if the limit has been reached or is in sight.
    pub fn days(self) -> Option<f64> {
        match self {
            Self::Reached => Some(0.0),
            Self::Days(days) => Some(days),
            Self::OverAYear | Self::Unknown => None,
        }
    }
}

impl fmt::Display for Runway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Reached => f.write_str("reached"),
            Self::Days(days) if days < 1.0 => f.write_str("under a day"),
            Self::Days(days) if days < 2.0 => f.write_str("1 day"),
            Self::Days(days) => write!(f, "{} days", days.floor()),
            Self::OverAYear => f.write_str("over a year"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

/// The future size of one table. All sizes count the keys and values of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SizeForecast {
    /// The present size.
    pub live_bytes: u64,
    /// The result of [`forecast_growth`](super::forecast_growth).
    pub growth: Growth,
    /// The table's hard size quota, at which growth stops.
    pub quota_bytes: Option<u64>,
}

impl SizeForecast {
    /// The expected size after `days`.
    pub fn bytes_after(&self, days: f64) -> u64 {
        // The cast saturates, and turns NaN into 0.
        let change = (self.growth.bytes_per_day * days.max(0.0)) as i128;
        let ceiling = self.quota_bytes.unwrap_or(u64::MAX).max(self.live_bytes);
        i128::from(self.live_bytes).saturating_add(change).clamp(0, i128::from(ceiling)) as u64
    }

    /// The largest expected size within `days`, which is the present size if the table shrinks.
    pub fn bytes_max_within(&self, days: f64) -> u64 {
        self.bytes_after(days).max(self.live_bytes)
    }

    /// The time until the table reaches its quota, or `None` if it has no quota.
    pub fn days_until_quota(&self) -> Option<Runway> {
        self.quota_bytes.map(|quota| self.days_until(quota))
    }

    /// The time until the table reaches a size, such as its soft quota.
    pub fn days_until(&self, limit_bytes: u64) -> Runway {
        if self.live_bytes >= limit_bytes {
            Runway::Reached
        } else if self.growth.method == GrowthMethod::PresentUse {
            Runway::Unknown
        } else if self.bytes_after(RUNWAY_DAYS_MAX) < limit_bytes {
            Runway::OverAYear
        } else {
            Runway::Days(
                ((limit_bytes - self.live_bytes) as f64 / self.growth.bytes_per_day).min(RUNWAY_DAYS_MAX),
            )
        }
    }
}

/// The future disk need of one StoreCluster. Space that a shrinking table will free is not counted on.
#[derive(Clone, Debug, PartialEq)]
pub struct DiskForecast {
    capacity_bytes: u64,
    space_amplification: f64,
    tables: Vec<(SizeForecast, u32)>,
}

impl DiskForecast {
    /// A StoreCluster without tables, given the total capacity of its stores and their [`space_amplification`].
    pub fn new(capacity_bytes: u64, space_amplification: f64) -> Self {
        Self { capacity_bytes, space_amplification, tables: Vec::new() }
    }

    /// Adds a table with its replication factor.
    pub fn add_table(&mut self, size: SizeForecast, replication: u32) {
        self.tables.push((size, replication));
    }

    /// The disk space that the tables need after `days`.
    pub fn need_bytes_after(&self, days: f64) -> u64 {
        let need = |(size, replication): &(SizeForecast, u32)| {
            disk_need_bytes(size.bytes_max_within(days), *replication, self.space_amplification)
        };
        self.tables.iter().map(need).fold(0, u64::saturating_add)
    }

    /// The time until the need reaches [`DISK_USE_MAX`] of the capacity.
    pub fn days_until_full(&self) -> Runway {
        if self.capacity_bytes == 0 {
            return Runway::Unknown;
        }
        let is_full =
            |days: f64| self.need_bytes_after(days) as f64 >= DISK_USE_MAX * self.capacity_bytes as f64;
        if is_full(0.0) {
            return Runway::Reached;
        }
        if !is_full(RUNWAY_DAYS_MAX) {
            let is_forecast =
                |(size, _): &(SizeForecast, u32)| size.growth.method != GrowthMethod::PresentUse;
            let is_known = self.tables.is_empty() || self.tables.iter().any(is_forecast);
            return if is_known { Runway::OverAYear } else { Runway::Unknown };
        }
        // The need never falls, so bisection finds the day. Twenty rounds are exact to a minute.
        let (mut before, mut after) = (0.0, RUNWAY_DAYS_MAX);
        for _ in 0..20 {
            let middle = (before + after) / 2.0;
            if is_full(middle) { after = middle } else { before = middle }
        }
        Runway::Days(after)
    }
}

/// The disk bytes that each live byte takes, from the totals of a StoreCluster's `stores`. Subtract the trash from
/// `disk_bytes`, because stores free it on demand. Stores that are too small to measure are assumed to reach their `cap`.
pub fn space_amplification(live_bytes: u64, disk_bytes: u64, stores: usize, cap: f64) -> f64 {
    if stores == 0 || live_bytes / (stores as u64) < MEASURABLE_STORE_BYTES {
        return cap;
    }
    plausible_amplification(disk_bytes as f64 / live_bytes as f64)
}

/// The highest of the space amplification caps that stores report, in percent. An older store reports 0, and has the default.
pub fn highest_cap(percents: impl IntoIterator<Item = u32>) -> f64 {
    let factor =
        |percent: u32| if percent == 0 { SPACE_AMPLIFICATION_DEFAULT } else { f64::from(percent) / 100.0 };
    percents
        .into_iter()
        .map(factor)
        .reduce(f64::max)
        .map_or(SPACE_AMPLIFICATION_DEFAULT, plausible_amplification)
}

/// The disk space that all replicas of a table need.
pub fn disk_need_bytes(live_bytes: u64, replication: u32, space_amplification: f64) -> u64 {
    (live_bytes as f64 * f64::from(replication) * plausible_amplification(space_amplification)) as u64
}

pub(crate) fn plausible_amplification(measured: f64) -> f64 {
    if measured.is_nan() { SPACE_AMPLIFICATION_DEFAULT } else { measured.clamp(1.0, SPACE_AMPLIFICATION_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(live_bytes: u64, bytes_per_day: f64, quota_bytes: Option<u64>) -> SizeForecast {
        let growth = Growth { bytes_per_day, method: GrowthMethod::Mean, error: None, history_days: 28 };
        SizeForecast { live_bytes, growth, quota_bytes }
    }

    fn days_until_full(capacity_bytes: u64, tables: &[SizeForecast]) -> String {
        let mut disk = DiskForecast::new(capacity_bytes, 2.0);
        tables.iter().for_each(|table| disk.add_table(*table, 3));
        disk.days_until_full().to_string()
    }

    #[test]
    fn growth_stops_at_the_quota_and_shrinking_stops_at_zero() {
        assert_eq!([10.0, 1000.0].map(|days| table(100, 5.0, Some(200)).bytes_after(days)), [150, 200]);
        assert_eq!(table(300, 5.0, Some(200)).bytes_after(10.0), 300);
        assert_eq!([10.0, 1000.0].map(|days| table(100, -5.0, None).bytes_after(days)), [50, 0]);
        assert_eq!(table(u64::MAX - 1, 1e300, None).bytes_after(1.0), u64::MAX);
    }

    #[test]
    fn the_time_until_a_quota_is_reported_only_when_it_is_known() {
        assert_eq!(table(100, 5.0, Some(200)).days_until_quota(), Some(Runway::Days(20.0)));
        assert_eq!(table(200, -5.0, Some(200)).days_until_quota(), Some(Runway::Reached));
        assert_eq!(table(100, -5.0, Some(200)).days_until_quota(), Some(Runway::OverAYear));
        assert_eq!(table(100, 5.0, None).days_until_quota(), None);
        assert_eq!(table(100, 5.0, Some(200)).days_until(201), Runway::OverAYear);
        assert_eq!(SizeForecast::default().days_until(200), Runway::Unknown);
    }

    #[test]
    fn a_disk_is_full_at_eighty_percent_of_replicated_and_amplified_bytes() {
        // 80 % of 75,000 bytes hold 10,000 live bytes, with three replicas and an amplification of 2.
        assert_eq!(days_until_full(75_000, &[table(4000, 100.0, None)]), "60 days");
        assert_eq!(days_until_full(75_000, &[table(10_000, 0.0, None)]), "reached");
        assert_eq!(days_until_full(75_000, &[table(4000, 100.0, Some(9000))]), "over a year");
        let mixed = [table(0, 1000.0, Some(5000)), table(0, 100.0, None), table(1000, -100.0, None)];
        assert_eq!(days_until_full(75_000, &mixed), "40 days");
        assert_eq!(days_until_full(75_000, &[SizeForecast::default()]), "unknown");
        assert_eq!(days_until_full(0, &mixed), "unknown");
    }

    #[test]
    fn space_amplification_is_measured_only_on_large_stores() {
        assert_eq!(space_amplification(3 << 20, 3 << 30, 3, 2.5), 2.5);
        assert_eq!(space_amplification(0, 0, 0, 1.6), 1.6);
        assert_eq!(space_amplification(400 << 30, 500 << 30, 3, 2.5), 1.25);
        assert_eq!(space_amplification(40 << 30, 500 << 30, 3, 1.6), 3.0);
        assert_eq!(disk_need_bytes(1000, 3, 1.25), 3750);
    }

    #[test]
    fn the_highest_cap_counts_and_an_older_store_has_the_default() {
        let caps = [[130, 130], [130, 0], [0, 250], [130, u32::MAX]].map(highest_cap);
        assert_eq!(caps, [1.3, 1.6, 2.5, 3.0]);
        assert_eq!(highest_cap([0; 0]), 1.6);
    }
}
