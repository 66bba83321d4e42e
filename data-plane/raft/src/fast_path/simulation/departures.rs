//! Observes the product's counter of departures from the fast path.

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use parking_lot::Mutex;
use std::sync::Arc;

/// Precedes a reason in the coverage.
pub(super) const PREFIX: &str = "departures: ";

/// The departures that were not taken yet, each with its store and its reason. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Departures(Arc<Mutex<Vec<(u64, String)>>>);

impl Departures {
    pub fn take(&self) -> Vec<(u64, String)> {
        std::mem::take(&mut self.0.lock())
    }
}

impl Recorder for Departures {
    /// The product looks the counter up for each departure.
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        if key.name() == "undb_raft_fast_path_departures_total" {
            let label = |name| key.labels().find(|label| label.key() == name).expect("a label").value();
            self.0.lock().push((label("store").parse().expect("a store"), label("reason").into()));
        }
        Counter::noop()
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
