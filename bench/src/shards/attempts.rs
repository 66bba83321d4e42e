//! Counts the attempts that fail in this process's SDK. The SDK retries them, so the result of a call does not show them.

use crate::Result;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A metrics recorder that ignores everything except failed attempts.
#[derive(Clone, Default)]
pub struct FailedAttempts {
    busy: Arc<AtomicU64>,
    timed_out: Arc<AtomicU64>,
    other: Arc<AtomicU64>,
}

impl FailedAttempts {
    /// Makes this the recorder of the process.
    pub fn install(&self) -> Result<()> {
        Ok(metrics::set_global_recorder(self.clone()).map_err(|error| error.to_string())?)
    }

    /// Returns how many attempts were refused as busy, timed out, and failed otherwise since the last call.
    pub fn take(&self) -> [u64; 3] {
        [&self.busy, &self.timed_out, &self.other].map(|count| count.swap(0, Ordering::Relaxed))
    }
}

impl Recorder for FailedAttempts {
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        if key.name() != "undb_sdk_retries_total" {
            return Counter::noop();
        }
        match key.labels().find(|label| label.key() == "reason").map(|label| label.value()) {
            Some("SERVER_BUSY") => Counter::from_arc(self.busy.clone()),
            // A store responds with the last two if the deadline passes before or after it proposes the write.
            Some("TIMED_OUT" | "DEADLINE_EXCEEDED" | "AMBIGUOUS") => {
                Counter::from_arc(self.timed_out.clone())
            }
            _ => Counter::from_arc(self.other.clone()),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }

    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_and_timeouts_are_counted_apart() {
        let attempts = FailedAttempts::default();
        metrics::with_local_recorder(&attempts, || {
            for reason in ["SERVER_BUSY", "TIMED_OUT", "AMBIGUOUS", "NOT_LEADER"] {
                metrics::counter!("undb_sdk_retries_total", "reason" => reason).increment(1);
            }
            metrics::counter!("undb_sdk_calls_total", "reason" => "SERVER_BUSY").increment(1);
        });
        assert_eq!([attempts.take(), attempts.take()], [[1, 2, 1], [0, 0, 0]]);
    }
}
