//! Usage history and forecasts.
//!
//! ```text
//! control -ReadUsage--> sample --frame--> recent (memory) --every 5 minutes--> storage (a system table)
//!                                  |           '------------> history <------------'|
//!                                  '--> forecast (28 days by the hour) <--at start--'
//! ```
//! ## Invariants
//! - A value that was not reported is a gap, and never a zero.
//! - Tables and stores are identified by id, so history follows a table through splits and moves, and a new table of the
//!   same name starts empty.
//! - Memory does not grow with time: `recent` has a size limit, and `forecast` keeps 28 days.
//! - All times are those of cluster control, so the clock of this machine does not matter.
//!
//! ## What is kept
//!
//! For the heat map, the planner records the load of up to 128 key ranges of the 100 busiest tables, with the first 64 bytes
//! of each range's first key. It keeps five-minute means for 8 days and hourly means for 400 days, which takes at most 250 KB
//! for each table. A heat map is kept for 8 days, and takes about 30 KB for one range and 3 MB for 128.
//!
//! While the planner cannot save, it keeps up to a day of history in memory, or about two hours with 10,000 tables, and logs
//! the reason.

mod forecast;
mod frame;
mod heat;
mod history;
mod planning;
mod recent;
mod sample;
mod storage;
mod tasks;
#[cfg(test)]
mod tests;

pub use forecast::{Forecasts, Growth, Load, Outlook, StoreClusterForecast, TableForecast};
pub use frame::{Metric, Subject};
pub use heat::{HeatColumn, HeatLoad, HeatRange};
pub use history::{HeatMap, History};
pub use planning::Findings;
pub use sample::{Sample, StoreClusterUsage};
pub use storage::HistoryError;
pub(crate) use tasks::start;
pub use tasks::{forecast_once, load_once};

use forecast::Forecaster;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use recent::Recent;
use std::sync::Arc;
use std::time::Duration;
use storage::{Storage, Tier};
use tokio::time::Instant;
use undb_proto::v1;

const MINUTE_MS: u64 = 60_000;
/// The resolution of the history of the last eight days.
const POINT_MS: u64 = 5 * MINUTE_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The number of subjects whose history is read concurrently at the start.
const LOADS_MAX: usize = 16;

/// The latest sample, the history and the forecasts. Clones share them.
#[derive(Clone)]
pub struct Usage(Arc<Shared>);

/// No lock is held while another is taken.
struct Shared {
    interval_ms: u64,
    current: Mutex<Current>,
    recent: Mutex<Recent>,
    /// Held for seconds once an hour in a large cluster, so pages never take it.
    forecaster: Mutex<Forecaster>,
}

#[derive(Default)]
struct Current {
    /// The age in it is not kept up to date.
    latest: Latest,
    received: Option<Instant>,
    forecasts: Arc<Forecasts>,
    findings: Findings,
    /// `None` until the history table exists and has been opened.
    storage: Option<Arc<Storage>>,
}

/// The latest sample, and the state of the sampling.
#[derive(Clone, Debug, Default)]
pub struct Latest {
    pub sample: Option<Arc<Sample>>,
    /// The age of `sample`.
    pub age: Duration,
    /// The reason why the last attempt to take a sample failed, if it did.
    pub error: Option<String>,
    /// The reason why history cannot be saved now, if there is one.
    pub history_error: Option<String>,
}

impl Usage {
    fn new(interval: Duration) -> Self {
        Self(Arc::new(Shared {
            interval_ms: u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).clamp(1, DAY_MS),
            current: Mutex::default(),
            recent: Mutex::default(),
            forecaster: Mutex::default(),
        }))
    }

    /// Builds the history of the given samples in memory, for tests and benchmarks. Their `now_ms` must ascend.
    pub async fn generated(
        interval: Duration,
        samples: impl IntoIterator<Item = v1::ReadUsageResponse>,
    ) -> Self {
        let usage = Self::new(interval);
        usage.set_storage(Some(Arc::new(Storage::in_memory())));
        let mut saved_ms = 0;
        for response in samples {
            let at_ms = response.now_ms;
            usage.add(response);
            if at_ms.abs_diff(saved_ms) >= HOUR_MS {
                usage.set_history_error(usage.save().await.err().map(|error| error.to_string()));
                saved_ms = at_ms;
            }
        }
        usage.refresh_forecasts();
        usage
    }

    /// Like [`Self::generated`], but keeps only what a planner has in memory, so that a benchmark can measure that.
    pub fn unsaved(interval: Duration, samples: impl IntoIterator<Item = v1::ReadUsageResponse>) -> Self {
        let usage = Self::new(interval);
        samples.into_iter().for_each(|response| usage.add(response));
        usage.refresh_forecasts();
        usage
    }

    /// Returns the latest sample.
    pub fn latest(&self) -> Latest {
        let current = self.0.current.lock();
        Latest { age: current.received.map(|at| at.elapsed()).unwrap_or_default(), ..current.latest.clone() }
    }

    /// Returns the present time by the clock of the samples.
    pub fn now_ms(&self) -> u64 {
        let Latest { sample, age, .. } = self.latest();
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        sample.map_or_else(
            || undb_runtime::Clock::real().now_ms(),
            |sample| sample.at_ms.saturating_add(age_ms),
        )
    }

    /// Returns the forecasts, which are updated with every sample.
    pub fn forecasts(&self) -> Arc<Forecasts> {
        self.0.current.lock().forecasts.clone()
    }

    /// Adds a sample. In a large cluster this can take seconds.
    pub fn record(&self, response: v1::ReadUsageResponse) {
        self.add(response);
        self.refresh_forecasts();
    }

    /// Notes that a sample could not be taken. The time until the next sample becomes a gap.
    pub fn record_error(&self, message: String) {
        self.0.current.lock().latest.error = Some(message);
    }

    fn add(&self, response: v1::ReadUsageResponse) {
        let Latest { sample: previous, error, .. } = self.latest();
        // The ids of another cluster mean other things, and a clock that was set back would leave data in the future.
        let is_unrelated = |previous: &Sample| {
            previous.cluster_id != response.cluster_id
                || previous.at_ms.saturating_sub(response.now_ms) > POINT_MS
        };
        let starts_over = previous.as_deref().is_some_and(is_unrelated);
        if starts_over {
            *self.0.recent.lock() = Recent::default();
            *self.0.forecaster.lock() = Forecaster::default();
        }
        let previous = previous.filter(|_| !starts_over);
        let is_continuous = |previous: &&Sample| {
            error.is_none() && response.now_ms.saturating_sub(previous.at_ms) <= self.0.interval_ms * 5 / 2
        };
        let previous = previous.as_deref().filter(is_continuous);
        let (sample, frame) = Sample::new(response, previous);
        self.0.forecaster.lock().add(&frame);
        self.0.recent.lock().push(frame);
        let mut current = self.0.current.lock();
        (current.latest.sample, current.latest.error) = (Some(Arc::new(sample)), None);
        current.received = Some(Instant::now());
    }

    fn refresh_forecasts(&self) {
        let Some(sample) = self.latest().sample else { return };
        let forecasts = Arc::new(self.0.forecaster.lock().forecast(&sample));
        self.0.current.lock().forecasts = forecasts;
    }

    fn storage(&self) -> Option<Arc<Storage>> {
        self.0.current.lock().storage.clone()
    }

    fn set_storage(&self, storage: Option<Arc<Storage>>) {
        self.0.current.lock().storage = storage;
    }

    fn set_history_error(&self, message: Option<String>) {
        self.0.current.lock().latest.history_error = message;
    }

    /// Writes the points that have not been saved. They stay in memory if that fails, or if there is no storage yet.
    async fn save(&self) -> Result<(), HistoryError> {
        let Some(storage) = self.storage() else { return Ok(()) };
        let points = self.0.recent.lock().unsaved();
        storage.save(&points, self.now_ms()).await?;
        self.0.recent.lock().mark_saved(&points);
        Ok(())
    }

    /// Reads the stored history that forecasts need, for the subjects that lack it.
    async fn load(&self) -> Result<(), HistoryError> {
        let Some(storage) = self.storage() else { return Ok(()) };
        let (subjects, now_ms) = (self.0.forecaster.lock().unloaded(), self.now_ms());
        let from_ms = now_ms.saturating_sub(u64::from(undb_planner::HISTORY_DAYS) * DAY_MS + HOUR_MS);
        let load = |subject: Subject| {
            let (usage, storage) = (self.clone(), storage.clone());
            async move {
                let stored = storage.points(&subject, Tier::Hourly, from_ms, now_ms).await?;
                usage.0.forecaster.lock().load(&subject, &stored.points);
                Ok::<(), HistoryError>(())
            }
        };
        futures::stream::iter(subjects).map(load).buffer_unordered(LOADS_MAX).try_collect().await
    }
}
