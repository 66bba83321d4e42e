//! Chooses the hours in which a move disturbs requests least.

use crate::model::{Load, Model};
use crate::{Series, forecast_load};
use std::collections::BTreeMap;

pub(super) const WINDOW_HOURS: usize = 6;
/// A window is pointless unless its load is below this fraction of the load in the busiest hours.
const QUIET_FRACTION: f64 = 0.9;

/// The forecast load of StoreClusters by hour of the day, computed when it is first needed.
#[derive(Default)]
pub(super) struct QuietHours(BTreeMap<usize, [Option<f64>; 24]>);

impl QuietHours {
    /// The quietest six hours of both StoreClusters together, or `None` if the load is even or unknown.
    pub fn window(&mut self, model: &Model<'_>, clusters: [usize; 2]) -> Option<String> {
        let days =
            clusters.map(|cluster| *self.0.entry(cluster).or_insert_with(|| daily_load(model, cluster)));
        let load_from = |start: usize| -> Option<(usize, f64)> {
            let hours = (start..start + WINDOW_HOURS).flat_map(|hour| days.map(|day| day[hour % 24]));
            Some((start, hours.sum::<Option<f64>>()?))
        };
        let windows: Vec<(usize, f64)> = (0..24).filter_map(load_from).collect();
        let (start, quietest) = *windows.iter().min_by(|a, b| a.1.total_cmp(&b.1))?;
        let busiest = windows.iter().map(|(_, load)| *load).fold(0.0, f64::max);
        (quietest < QUIET_FRACTION * busiest)
            .then(|| format!("{start:02}:00-{:02}:00", (start + WINDOW_HOURS) % 24))
    }
}

/// The mean forecast of the next week for each hour of the day in UTC. Tables without history load all hours equally.
fn daily_load(model: &Model<'_>, cluster: usize) -> [Option<f64>; 24] {
    let hourly = |table: &usize| match model.tables[*table].load {
        Load::Hourly(series) => Some(series),
        Load::Constant(_) => None,
    };
    let load = Series::sum(model.clusters[cluster].origin_tables.iter().filter_map(hourly));
    if load.is_empty() {
        return [Some(0.0); 24];
    }
    let mut sums = [(0.0, 0.0); 24];
    for (hour, cores) in
        forecast_load(&load, model.now, 7 * 24).hourly.known(model.now, model.now.plus(7 * 24))
    {
        let (sum, count) = &mut sums[hour.0 as usize % 24];
        *sum += cores;
        *count += 1.0;
    }
    sums.map(|(sum, count)| (count > 0.0).then(|| sum / count))
}
