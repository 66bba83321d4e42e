//! Keeps the hourly history that forecasts need, and applies the methods of `undb_planner` to it.

use super::frame::{Frame, Metric, Subject, Values};
use super::sample::{Sample, StoreClusterUsage, cpu_limit_cores, is_complete};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::swap;
use undb_planner::{
    DISK_USE_MAX, DiskForecast, GrowthMethod, HISTORY_DAYS, History, Hour, LoadMethod, RUNWAY_DAYS_MAX,
    Runway, Series, SizeForecast, StoreUsage, forecast_growth, forecast_load, forecast_peak, highest_cap,
    space_amplification,
};
use undb_proto::v1;

/// The forecasts for the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Forecasts {
    pub at_ms: u64,
    /// The StoreClusters that have stores of their own, sorted by name.
    pub store_clusters: Vec<StoreClusterForecast>,
    /// Sorted by table id.
    pub tables: Vec<TableForecast>,
}

impl Forecasts {
    pub fn store_cluster(&self, name: &str) -> Option<&StoreClusterForecast> {
        self.store_clusters.iter().find(|forecast| forecast.name == name)
    }

    pub fn table(&self, table_id: u64) -> Option<&TableForecast> {
        self.tables.get(self.tables.binary_search_by_key(&table_id, |forecast| forecast.table_id).ok()?)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreClusterForecast {
    pub name: String,
    /// The stores that are not being drained.
    pub stores: usize,
    /// The disk space that its tables need now.
    pub used_bytes: u64,
    /// The need at which it counts as full, or 0 if no store has reported its capacity.
    pub limit_bytes: u64,
    /// The growth of `used_bytes`, or `None` while the history is too short.
    pub growth: Option<Growth>,
    pub full: Outlook,
    pub cpu_limit_cores: Option<f64>,
    /// The CPU use to provide for.
    pub peak_cpu_cores: Option<f64>,
    pub load: Option<Load>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TableForecast {
    pub table_id: u64,
    pub name: String,
    pub store_cluster: String,
    pub live_bytes: u64,
    pub quota_bytes: Option<u64>,
    /// `None` while the history is too short.
    pub growth: Option<Growth>,
    /// `None` if the table has no size quota.
    pub quota: Option<Outlook>,
    pub load: Option<Load>,
}

/// An expected change in size.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Growth {
    pub bytes_per_day: f64,
    pub method: String,
    /// The error that the method had in the recent past, as a fraction.
    pub backtest_error: Option<f64>,
}

/// The expected load of the busiest of the next 24 hours.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Load {
    pub peak_requests_per_second: f64,
    pub method: String,
    /// The error that the method had in the recent past, as a fraction.
    pub backtest_error: Option<f64>,
}

/// The time until a limit is reached.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase", tag = "state", content = "days")]
pub enum Outlook {
    Reached,
    InDays(f64),
    NotGrowing,
    TooLittleHistory,
}

impl Outlook {
    /// Returns the days left, which are infinite without growth and NaN if they are unknown.
    pub fn days(self) -> f64 {
        match self {
            Self::Reached => 0.0,
            Self::InDays(days) => days,
            Self::NotGrowing => f64::INFINITY,
            Self::TooLittleHistory => f64::NAN,
        }
    }

    /// Beyond the horizon of a runway, the growth of its last day is continued.
    fn new(runway: Runway, limit_bytes: u64, bytes_after: impl Fn(f64) -> u64) -> Self {
        match runway {
            Runway::Reached => Self::Reached,
            Runway::Days(days) => Self::InDays(days),
            Runway::Unknown => Self::TooLittleHistory,
            Runway::OverAYear => {
                let bytes = bytes_after(RUNWAY_DAYS_MAX);
                match bytes.saturating_sub(bytes_after(RUNWAY_DAYS_MAX - 1.0)) {
                    0 => Self::NotGrowing,
                    per_day => Self::InDays(
                        RUNWAY_DAYS_MAX + limit_bytes.saturating_sub(bytes) as f64 / per_day as f64,
                    ),
                }
            }
        }
    }
}

impl fmt::Display for Outlook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Reached => f.write_str("now"),
            Self::InDays(days) if days > RUNWAY_DAYS_MAX => write!(f, "in {}", Runway::OverAYear),
            Self::InDays(days) => write!(f, "in {}", Runway::Days(days)),
            Self::NotGrowing => f.write_str("not growing"),
            Self::TooLittleHistory => f.write_str("too little history"),
        }
    }
}

/// The hourly means of one metric.
#[derive(Default)]
struct Hourly {
    series: Series,
    /// The number of samples in the mean of the current hour.
    samples: u32,
}

#[derive(Default)]
struct Tracked {
    /// In the order of [`metrics_of`].
    hourly: [Hourly; 4],
    /// Whether the stored history has been read.
    is_loaded: bool,
    /// Forecasts ignore the current hour, so they change only once an hour.
    trend: Option<(undb_planner::Growth, Option<Load>)>,
}

/// Returns the metrics that forecasts and plans need of a subject.
fn metrics_of(subject: &Subject) -> Option<&'static [Metric]> {
    use Metric::{CpuCores, LiveBytes, RequestsPerSecond, SpaceAmplification, Stores};
    match subject {
        Subject::Table(_) => Some(&[LiveBytes, RequestsPerSecond, CpuCores]),
        Subject::StoreCluster(_) => Some(&[CpuCores, RequestsPerSecond, Stores, SpaceAmplification]),
        Subject::Store(_) => None,
    }
}

#[derive(Default)]
pub(super) struct Forecaster {
    hour: Hour,
    /// The subjects of the latest sample.
    subjects: BTreeMap<Subject, Tracked>,
}

impl Forecaster {
    pub fn add(&mut self, sample: &Frame) {
        self.subjects.retain(|subject, _| sample.values(subject).is_some());
        let hour = Hour::containing(sample.last_ms());
        if hour > self.hour {
            self.hour = hour;
            for tracked in self.subjects.values_mut() {
                tracked.trend = None;
                for hourly in &mut tracked.hourly {
                    hourly.series.drop_before(hour.minus(HISTORY_DAYS * 24));
                    hourly.samples = 0;
                }
            }
        }
        for (subject, values) in &sample.rows {
            let Some(metrics) = metrics_of(subject) else { continue };
            let tracked = self.subjects.entry(subject.clone()).or_default();
            for (hourly, &metric) in tracked.hourly.iter_mut().zip(metrics) {
                let Some(value) = subject.value(values, metric) else { continue };
                let mean = hourly.series.get(self.hour).unwrap_or(value);
                hourly.samples += 1;
                hourly.series.set(self.hour, mean + (value - mean) / f64::from(hourly.samples));
            }
        }
    }

    pub fn unloaded(&self) -> Vec<Subject> {
        self.subjects
            .iter()
            .filter(|(_, tracked)| !tracked.is_loaded)
            .map(|(subject, _)| subject.clone())
            .collect()
    }

    /// Adds stored hourly points, which must be in the order of their times. Hours that memory has are kept.
    pub fn load(&mut self, subject: &Subject, points: &[(u64, Values)]) {
        let (Some(tracked), Some(metrics)) = (self.subjects.get_mut(subject), metrics_of(subject)) else {
            return;
        };
        let (from, until) = (self.hour.minus(HISTORY_DAYS * 24), self.hour.plus(1));
        for (hourly, &metric) in tracked.hourly.iter_mut().zip(metrics) {
            let point = |(at_ms, values): &(u64, Values)| {
                Some((Hour::containing(*at_ms), subject.value(values, metric)?))
            };
            let stored = points.iter().filter_map(point).filter(|(hour, _)| (from..until).contains(hour));
            hourly.series = stored.chain(hourly.series.known(from, until)).collect();
        }
        (tracked.is_loaded, tracked.trend) = (true, None);
    }

    pub fn forecast(&mut self, sample: &Sample) -> Forecasts {
        let mut sizes = BTreeMap::new();
        let mut tables = Vec::with_capacity(sample.tables.len());
        for table in &sample.tables {
            let subject = Subject::Table(table.table_id);
            let (growth, load) = self.trend(&subject);
            let size = SizeForecast {
                live_bytes: self.live_bytes(&subject, table),
                growth,
                quota_bytes: table.quota.map(|quota| quota.bytes).filter(|bytes| *bytes > 0),
            };
            let until_quota =
                |bytes| Outlook::new(size.days_until(bytes), bytes, |days| size.bytes_after(days));
            tables.push(TableForecast {
                table_id: table.table_id,
                name: table.name.clone(),
                store_cluster: table.store_cluster.clone(),
                live_bytes: size.live_bytes,
                quota_bytes: size.quota_bytes,
                growth: combined_growth(&[(size, 1)], growth.bytes_per_day),
                quota: size.quota_bytes.map(until_quota),
                load,
            });
            sizes.insert(table.table_id, size);
        }
        let with_stores =
            sample.store_clusters.iter().filter(|store_cluster| !store_cluster.store_ids.is_empty());
        let store_clusters =
            with_stores.map(|store_cluster| self.store_cluster(sample, store_cluster, &sizes)).collect();
        Forecasts { at_ms: sample.at_ms, store_clusters, tables }
    }

    /// Calls `plan` with the history. The series are moved there and back, because a copy would double the memory.
    pub fn lend_history<T>(&mut self, tables: &[v1::TableUsage], plan: impl FnOnce(&History) -> T) -> T {
        let mut history = History::default();
        for table in tables.iter().filter(|table| table.moved_at_ms > 0) {
            history.tables.entry(table.table_id).or_default().moved_at_ms = Some(table.moved_at_ms);
        }
        self.swap_series(&mut history);
        let result = plan(&history);
        self.swap_series(&mut history);
        result
    }

    fn swap_series(&mut self, history: &mut History) {
        for (subject, Tracked { hourly: [first, _, third, fourth], .. }) in &mut self.subjects {
            match subject {
                Subject::Table(id) => {
                    let table = history.tables.entry(*id).or_default();
                    swap(&mut first.series, &mut table.live_bytes);
                    swap(&mut third.series, &mut table.cpu_cores);
                }
                Subject::StoreCluster(name) => {
                    let store_cluster = history.store_clusters.entry(name.clone()).or_default();
                    swap(&mut third.series, &mut store_cluster.stores);
                    swap(&mut fourth.series, &mut store_cluster.space_amplification);
                }
                Subject::Store(_) => {}
            }
        }
    }

    /// Gives each store its share of its StoreCluster's mean CPU use in the last full hour, or else in this hour.
    pub fn use_recent_cpu(&self, stores: &mut [StoreUsage]) {
        let mut counts = BTreeMap::<String, f64>::new();
        stores.iter().for_each(|store| *counts.entry(store.store_cluster.clone()).or_default() += 1.0);
        for store in stores {
            let tracked = self.subjects.get(&Subject::StoreCluster(store.store_cluster.clone()));
            let recent =
                tracked.and_then(|t| t.hourly[0].series.known(self.hour.minus(1), self.hour.plus(1)).next());
            if let Some((_, cores)) = recent {
                store.cpu_cores = cores / counts[&store.store_cluster];
            }
        }
    }

    fn trend(&mut self, subject: &Subject) -> (undb_planner::Growth, Option<Load>) {
        let Some(Tracked { hourly: [size, requests, ..], trend, .. }) = self.subjects.get_mut(subject) else {
            return Default::default();
        };
        let compute = || {
            let is_table = matches!(subject, Subject::Table(_));
            let growth = if is_table { forecast_growth(&size.series, self.hour) } else { Default::default() };
            (growth, next_day(&requests.series, self.hour))
        };
        trend.get_or_insert_with(compute).clone()
    }

    /// While some shards do not report, the last complete size stands in.
    fn live_bytes(&self, subject: &Subject, table: &v1::TableUsage) -> u64 {
        let tracked = self.subjects.get(subject).filter(|_| !is_complete(table));
        let last = tracked
            .and_then(|tracked| tracked.hourly[0].series.known(Hour(0), self.hour.plus(1)).next_back());
        table.live_bytes.max(last.map_or(0, |(_, bytes)| bytes as u64))
    }

    fn store_cluster(
        &mut self,
        sample: &Sample,
        store_cluster: &StoreClusterUsage,
        sizes: &BTreeMap<u64, SizeForecast>,
    ) -> StoreClusterForecast {
        let is_staying = |store: &&v1::StoreStatus| {
            store.store.as_ref().is_some_and(|record| record.state() != v1::StoreState::StoreDraining)
        };
        let stores: Vec<_> =
            store_cluster.store_ids.iter().filter_map(|id| sample.store(*id)).filter(is_staying).collect();
        let stats: Vec<&v1::StoreStats> = stores.iter().filter_map(|store| store.stats.as_ref()).collect();
        // A store that has not reported a value is taken to be like the others.
        let total = |value: fn(&v1::StoreStats) -> Option<f64>| {
            let known: Vec<f64> = stats.iter().copied().filter_map(value).collect();
            (!known.is_empty()).then(|| known.iter().sum::<f64>() / known.len() as f64 * stores.len() as f64)
        };
        let bytes = |value: fn(&v1::StoreStats) -> Option<f64>| total(value).unwrap_or(0.0) as u64;
        let amplification = space_amplification(
            bytes(|stats| Some(stats.live_bytes as f64)),
            bytes(|stats| Some(stats.disk_bytes.saturating_sub(stats.trash_bytes) as f64)),
            stores.len(),
            highest_cap(stats.iter().map(|stats| stats.space_amplification_max_percent)),
        );
        let capacity_bytes = bytes(usable_bytes);
        let sized = |table: &v1::TableUsage| Some((*sizes.get(&table.table_id)?, table.replication));
        let tables: Vec<(SizeForecast, u32)> =
            sample.tables_on(store_cluster).into_iter().filter_map(sized).collect();
        let mut disk = DiskForecast::new(capacity_bytes, amplification);
        tables.iter().for_each(|(size, replication)| disk.add_table(*size, *replication));

        let subject = Subject::StoreCluster(store_cluster.name.clone());
        let peak = self
            .subjects
            .get(&subject)
            .and_then(|tracked| forecast_peak(&tracked.hourly[0].series, self.hour));
        let (used_bytes, limit_bytes) =
            (disk.need_bytes_after(0.0), (capacity_bytes as f64 * DISK_USE_MAX) as u64);
        StoreClusterForecast {
            name: store_cluster.name.clone(),
            stores: stores.len(),
            used_bytes,
            limit_bytes,
            growth: combined_growth(&tables, disk.need_bytes_after(1.0).saturating_sub(used_bytes) as f64),
            full: Outlook::new(disk.days_until_full(), limit_bytes, |days| disk.need_bytes_after(days)),
            cpu_limit_cores: total(cpu_limit_cores),
            peak_cpu_cores: peak.map(|peak| peak.value),
            load: self.trend(&subject).1,
        }
    }
}

/// Returns the capacity of a store without what other programs use of its file system.
fn usable_bytes(stats: &v1::StoreStats) -> Option<f64> {
    (stats.capacity_bytes > 0)
        .then(|| stats.capacity_bytes.min(stats.disk_bytes.saturating_add(stats.free_bytes)) as f64)
}

/// Describes the growth of tables, given with their replication factors. Their errors are weighted by their growth.
fn combined_growth(tables: &[(SizeForecast, u32)], bytes_per_day: f64) -> Option<Growth> {
    let (mut methods, mut error_sum, mut weight_sum) = (BTreeSet::new(), 0.0, 0.0);
    for (size, replication) in
        tables.iter().filter(|(size, _)| size.growth.method != GrowthMethod::PresentUse)
    {
        methods.insert(size.growth.method.to_string());
        if let Some(error) = size.growth.error {
            let weight = size.growth.bytes_per_day.abs().max(1.0) * f64::from(*replication);
            (error_sum, weight_sum) = (error_sum + error * weight, weight_sum + weight);
        }
    }
    let method = Vec::from_iter(methods).join(", ");
    let backtest_error = (weight_sum > 0.0).then(|| error_sum / weight_sum);
    (!method.is_empty()).then_some(Growth { bytes_per_day, method, backtest_error })
}

fn next_day(requests: &Series, now: Hour) -> Option<Load> {
    let forecast = forecast_load(requests, now, 24);
    let peak = forecast.hourly.known(now, now.plus(24)).map(|(_, load)| load).reduce(f64::max)?;
    (forecast.method != LoadMethod::PresentUse).then(|| Load {
        peak_requests_per_second: peak,
        method: forecast.method.to_string(),
        backtest_error: forecast.error,
    })
}
