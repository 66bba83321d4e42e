//! Queries of the history, which combine the stored points with those in memory.

use super::frame::{Frame, Mean, Metric, Subject, Values};
use super::heat::{HeatColumn, HeatMean};
use super::recent::SAMPLES_KEPT_MS;
use super::storage::{HistoryError, Stored, Tier};
use super::{HOUR_MS, POINT_MS, Usage};
use std::sync::Arc;
use std::time::Duration;

const POINTS_MAX: usize = 10_000;
/// A page does not wait longer for the history table.
const READ_TIMEOUT: Duration = Duration::from_millis(1500);

/// The history of one subject. Point `i` is the mean over the `step_ms` that begin at `from_ms + i * step_ms`.
#[derive(Clone, Debug)]
pub struct History {
    pub from_ms: u64,
    pub step_ms: u64,
    /// The reason why stored history is missing from the result, if there is one.
    pub error: Option<String>,
    subject: Subject,
    points: Vec<Values>,
}

impl History {
    /// Returns one value for each point, or `None` for a gap.
    pub fn values(&self, metric: Metric) -> Vec<Option<f64>> {
        self.points.iter().map(|values| self.subject.value(values, metric)).collect()
    }
}

/// The load of a table by key range and time, in steps like those of [`History`].
#[derive(Clone, Debug)]
pub struct HeatMap {
    pub from_ms: u64,
    pub step_ms: u64,
    /// A column is `None` if there was no sample, or if the table was not among the busiest.
    pub columns: Vec<Option<HeatColumn>>,
    /// The reason why stored history is missing from the result, if there is one.
    pub error: Option<String>,
}

/// The equal steps into which a query divides its time range.
#[derive(Clone, Copy)]
struct Grid {
    from_ms: u64,
    step_ms: u64,
    len: usize,
}

impl Grid {
    /// The step is the smallest multiple of `unit_ms` that gives at most `len_max` steps, plus one for rounding.
    fn new(from_ms: u64, to_ms: u64, len_max: usize, unit_ms: u64) -> Self {
        let units =
            to_ms.saturating_sub(from_ms).div_ceil(len_max.clamp(1, POINTS_MAX) as u64).div_ceil(unit_ms);
        let step_ms = units.max(1).saturating_mul(unit_ms);
        let len = (to_ms.max(from_ms) / step_ms - from_ms / step_ms + 1) as usize;
        Self { from_ms: from_ms / step_ms * step_ms, step_ms, len }
    }

    fn start_of(self, index: usize) -> u64 {
        self.from_ms.saturating_add(self.step_ms.saturating_mul(index as u64))
    }

    /// Returns the steps that an interval overlaps, each with the length of the overlap.
    fn overlaps(self, from_ms: u64, until_ms: u64) -> impl Iterator<Item = (usize, f64)> {
        let first =
            usize::try_from(from_ms.saturating_sub(self.from_ms) / self.step_ms).unwrap_or(usize::MAX);
        (first..self.len).map_while(move |index| {
            let overlap_ms =
                until_ms.min(self.start_of(index + 1)).saturating_sub(from_ms.max(self.start_of(index)));
            (overlap_ms > 0).then_some((index, overlap_ms as f64))
        })
    }

    /// Calls `add` for everything that overlaps a step, from the coarsest source to the finest.
    fn fill<'a, T: 'a>(
        self,
        (tier, stored): (Tier, &'a Stored<T>),
        memory: &'a InMemory,
        select: impl Fn(&'a Frame) -> Option<&'a T>,
        mut add: impl FnMut(usize, &T, f64),
    ) {
        let stored =
            stored.points.iter().map(|(at_ms, item)| (*at_ms, at_ms.saturating_add(tier.step_ms()), item));
        let item = |frame: &'a Arc<Frame>| Some((frame.from_ms, frame.until_ms, select(frame.as_ref())?));
        // Where steps are finer than points, a point would cover up the gaps between the samples that it was made from.
        let first_sample = memory.samples.first().filter(|_| self.step_ms < POINT_MS);
        let points_until_ms = first_sample.map_or(u64::MAX, |sample| sample.until_ms);
        let points = stored.chain(memory.points.iter().filter_map(&item));
        let points = points.filter(|(_, until_ms, _)| *until_ms <= points_until_ms);
        for (from_ms, until_ms, item) in points.chain(memory.samples.iter().filter_map(&item)) {
            self.overlaps(from_ms, until_ms).for_each(|(index, weight)| add(index, item, weight));
        }
    }
}

struct InMemory {
    points: Vec<Arc<Frame>>,
    samples: Vec<Arc<Frame>>,
}

impl Usage {
    /// Returns the history of a subject in at most `points_max` points, plus one for rounding.
    pub async fn history(&self, subject: &Subject, from_ms: u64, to_ms: u64, points_max: usize) -> History {
        let (now_ms, memory) = (self.now_ms(), self.in_memory());
        let is_old = now_ms.saturating_sub(from_ms) > Tier::FiveMinutes.retention_ms() + HOUR_MS;
        let fine = Grid::new(from_ms, to_ms, points_max, self.finest_step_ms(from_ms));
        let (tier, grid) = match is_old || fine.step_ms >= HOUR_MS {
            true => (Tier::Hourly, Grid::new(from_ms, to_ms, points_max, HOUR_MS)),
            false => (Tier::FiveMinutes, fine),
        };
        let stored = match self.storage() {
            Some(storage) => {
                in_time(storage.points(subject, tier, grid.from_ms, grid.start_of(grid.len))).await
            }
            None => Stored::failed(self.latest().history_error),
        };
        let mut means = vec![Mean::default(); grid.len];
        let add = |index: usize, values: &Values, weight| means[index].add(values, weight);
        grid.fill((tier, &stored), &memory, |frame| frame.values(subject), add);
        let (subject, points) = (subject.clone(), means.iter().map(Mean::values).collect());
        History { from_ms: grid.from_ms, step_ms: grid.step_ms, error: stored.error, subject, points }
    }

    /// Returns the heat map of a table in at most `columns_max` columns, plus one for rounding.
    pub async fn heat(&self, table_id: u64, from_ms: u64, to_ms: u64, columns_max: usize) -> HeatMap {
        let (grid, memory) =
            (Grid::new(from_ms, to_ms, columns_max, self.finest_step_ms(from_ms)), self.in_memory());
        let stored = match self.storage() {
            Some(storage) => in_time(storage.heat(table_id, grid.from_ms, grid.start_of(grid.len))).await,
            None => Stored::failed(self.latest().history_error),
        };
        let mut means = vec![HeatMean::default(); grid.len];
        let add = |index: usize, column: &HeatColumn, weight| means[index].add(column, weight);
        grid.fill((Tier::FiveMinutes, &stored), &memory, |frame| frame.heat.get(&table_id), add);
        let columns = means.into_iter().map(HeatMean::column).collect();
        HeatMap { from_ms: grid.from_ms, step_ms: grid.step_ms, columns, error: stored.error }
    }

    fn finest_step_ms(&self, from_ms: u64) -> u64 {
        let has_samples = self.now_ms().saturating_sub(from_ms) <= SAMPLES_KEPT_MS;
        if has_samples { self.0.interval_ms.min(POINT_MS) } else { POINT_MS }
    }

    /// Queries call this before they read the storage, so that they cannot miss a point that is saved in between.
    fn in_memory(&self) -> InMemory {
        let recent = self.0.recent.lock();
        InMemory {
            points: recent.points.frames.iter().cloned().collect(),
            samples: recent.samples.frames.iter().cloned().collect(),
        }
    }
}

async fn in_time<T>(read: impl Future<Output = Result<Stored<T>, HistoryError>>) -> Stored<T> {
    let reason = match tokio::time::timeout(READ_TIMEOUT, read).await {
        Ok(Ok(stored)) => return stored,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the history table did not answer in time".to_owned(),
    };
    Stored::failed(Some(format!("cannot read the stored history: {reason}")))
}
