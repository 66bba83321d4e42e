//! What one query may use, and has used.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use undb_graph_model::{Error, Limit, Result};

use super::shared::{Memory, Page};

#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Looked at, also those that a filter, a sample or deduplication leaves out. Vertices can be read beyond it.
    pub edges: u64,
    /// The memory that the query may hold at once. What it reads counts until it is released.
    pub bytes: u64,
    pub time: Duration,
    /// A query that the cache answers wholly may miss the writes that other processes have made within this time.
    pub cache_age: Duration,
}

impl Default for Budget {
    fn default() -> Self {
        Self { edges: 10_000_000, bytes: 256 << 20, time: Duration::from_secs(30), cache_age: Duration::ZERO }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Statistics {
    /// Sent to stores.
    pub requests: u64,
    /// Records that stores have looked at.
    pub rows_read: u64,
    /// Rows that they have sent.
    pub rows_sent: u64,
    /// As the budget counts them.
    pub edges: u64,
    /// The most that the query held at once, as the budget counts them.
    pub bytes: u64,
    /// The vertices, edge lists and index lookups that came from the cache.
    pub cache_hits: u64,
}

/// Memory of the process is taken in steps, since all queries meet at its counter.
const STEP_BYTES: u64 = 32 << 10;
/// No clock overflows by it.
const TIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

pub(super) struct Meter {
    pub budget: Budget,
    pub until: Instant,
    is_stopped: AtomicBool,
    memory: Arc<Memory>,
    used: Mutex<Used>,
}

#[derive(Default)]
struct Used {
    statistics: Statistics,
    /// What the query holds now.
    bytes: u64,
    /// What it has taken of the process's memory for that.
    held_bytes: u64,
    cache_misses: u64,
    is_out_of_bytes: bool,
    first_spent: Option<Limit>,
}

impl Meter {
    pub fn new(budget: Budget, memory: Arc<Memory>) -> Self {
        let until = Instant::now() + budget.time.min(TIME_MAX);
        Self { budget, until, is_stopped: false.into(), memory, used: Mutex::default() }
    }

    pub fn statistics(&self) -> Statistics {
        self.used.lock().statistics
    }

    pub fn count(&self, change: impl FnOnce(&mut Statistics)) {
        change(&mut self.used.lock().statistics);
    }

    pub fn count_cache_misses(&self, misses: u64) {
        self.used.lock().cache_misses += misses;
    }

    pub fn spent(&self, limit: Limit) -> Error {
        self.used.lock().first_spent.get_or_insert(limit);
        Error::Spent(limit)
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    pub fn check_time(&self) -> Result<()> {
        if self.is_stopped.load(Relaxed) {
            return Err(Error::Spent(Limit::Time));
        }
        if Instant::now() < self.until { Ok(()) } else { Err(self.spent(Limit::Time)) }
    }

    /// Before `bytes` are kept. They count until they are released, or the query ends.
    pub fn keep(&self, bytes: usize) -> Result<()> {
        let mut used = self.used.lock();
        let sum = used.bytes.saturating_add(bytes as u64);
        if used.is_out_of_bytes || sum > self.budget.bytes {
            used.is_out_of_bytes = true;
            drop(used);
            return Err(self.spent(Limit::Bytes));
        }
        if sum > used.held_bytes {
            let more = (sum - used.held_bytes).max(STEP_BYTES);
            self.memory.take(more)?;
            used.held_bytes += more;
        }
        used.bytes = sum;
        used.statistics.bytes = used.statistics.bytes.max(sum);
        Ok(())
    }

    /// A budget that was exhausted stays exhausted.
    pub fn release(&self, bytes: usize) {
        let mut used = self.used.lock();
        used.bytes = used.bytes.saturating_sub(bytes as u64);
        let spare = used.held_bytes - used.bytes;
        if spare > 2 * STEP_BYTES {
            self.memory.give_back(spare - STEP_BYTES);
            used.held_bytes -= spare - STEP_BYTES;
        }
    }

    pub fn bytes_left(&self) -> u64 {
        self.budget.bytes - self.used.lock().bytes
    }

    pub fn edges_left(&self) -> u64 {
        self.budget.edges - self.statistics().edges
    }

    pub fn look_at(&self, edges: u64) -> Result<()> {
        let mut used = self.used.lock();
        let sum = used.statistics.edges.saturating_add(edges);
        used.statistics.edges = sum.min(self.budget.edges);
        drop(used);
        if sum <= self.budget.edges { Ok(()) } else { Err(self.spent(Limit::Edges)) }
    }

    /// No larger than what is left of the budget.
    pub fn page(&self, wanted_bytes: u64) -> Result<Page<'_>> {
        self.check_time()?;
        self.keep(0)?;
        self.memory.page(wanted_bytes.min(self.bytes_left()))
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        let used = self.used.get_mut();
        self.memory.give_back(used.held_bytes);
        metrics::counter!("undb_graph_read_requests_total").increment(used.statistics.requests);
        metrics::counter!("undb_graph_read_edges_total").increment(used.statistics.edges);
        metrics::counter!("undb_graph_cache_lookups_total", "result" => "hit")
            .increment(used.statistics.cache_hits);
        metrics::counter!("undb_graph_cache_lookups_total", "result" => "miss").increment(used.cache_misses);
        if let Some(limit) = used.first_spent {
            metrics::counter!("undb_graph_budgets_spent_total", "budget" => limit.to_string()).increment(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Shared;

    #[test]
    fn released_bytes_return_to_the_budget_and_the_process_but_stay_in_the_peak() {
        let shared = Shared::default();
        let meter = Meter::new(Budget { bytes: 4 << 20, ..Budget::default() }, shared.memory(None));
        for _ in 0..10 {
            assert_eq!(meter.keep(3 << 20), Ok(()));
            meter.release(3 << 20);
        }
        assert_eq!((meter.statistics().bytes, meter.bytes_left()), (3 << 20, 4 << 20));
        assert_eq!(shared.memory_bytes(), STEP_BYTES);
        assert_eq!(meter.keep(5 << 20), Err(Error::Spent(Limit::Bytes)));
        drop(meter);
        assert_eq!(shared.memory_bytes(), 0);
    }
}
