//! A table as the planner sees it: its forecasts, and where it may go.

use super::{HORIZON_MS, Load, REPLICATION_MAX, has_full_history};
use crate::forecast::history_start;
use crate::{
    HISTORY_DAYS_MIN, HORIZON_DAYS, Hour, SizeForecast, TableHistory, TableUsage, forecast_growth,
    history_days,
};

pub(crate) struct Table<'a> {
    pub usage: &'a TableUsage,
    /// From 1 to `REPLICATION_MAX`.
    pub replication: u32,
    pub size: SizeForecast,
    /// The largest size within the horizon.
    pub bytes_ahead: u64,
    pub load: Load<'a>,
    pub present_cores: f64,
    pub has_full_history: bool,
    /// The table has moved within the last 14 days.
    pub is_resting: bool,
    /// The index of the table's StoreCluster before the plan.
    pub origin: usize,
    /// The index of its StoreCluster under the placement that is being tried.
    pub cluster: usize,
    /// The other StoreClusters to which it may move now, in ascending order.
    pub targets: Vec<usize>,
}

impl<'a> Table<'a> {
    /// A table that may not move.
    pub fn new(
        usage: &'a TableUsage,
        history: Option<&'a TableHistory>,
        cluster: usize,
        present_cores: f64,
        now_ms: u64,
    ) -> Self {
        let now = Hour::containing(now_ms);
        let sizes = history.map(|history| &history.live_bytes);
        let last_size = || sizes?.known(history_start(now), now).next_back().map(|(_, bytes)| bytes as u64);
        let live_bytes = usage.live_bytes.max(if usage.is_incomplete { last_size().unwrap_or(0) } else { 0 });
        let growth = sizes.map(|sizes| forecast_growth(sizes, now)).unwrap_or_default();
        let size = SizeForecast { live_bytes, growth, quota_bytes: usage.quota_bytes };
        let cores = history.map(|history| &history.cpu_cores);
        let hourly = cores.filter(|cores| history_days(cores, now) >= HISTORY_DAYS_MIN);
        let moved_at_ms = history.and_then(|history| history.moved_at_ms);
        Self {
            usage,
            replication: usage.replication.clamp(1, REPLICATION_MAX as u32),
            size,
            bytes_ahead: size.bytes_max_within(HORIZON_DAYS.into()),
            load: hourly.map_or(Load::Constant(present_cores), Load::Hourly),
            present_cores,
            has_full_history: [sizes, cores]
                .iter()
                .all(|series| series.is_some_and(|s| has_full_history(s, now))),
            is_resting: moved_at_ms.is_some_and(|at| now_ms.saturating_sub(at) < HORIZON_MS),
            origin: cluster,
            cluster,
            targets: Vec::new(),
        }
    }

    /// The keys and values of all replicas, which a move copies.
    pub fn replicated_bytes(&self) -> u64 {
        self.size.live_bytes.saturating_mul(self.replication.into())
    }
}
