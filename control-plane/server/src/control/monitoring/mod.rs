//! Exports the health of the whole cluster as metrics, from the process that holds the control lease.
//!
//! `sample` computes the values, and `gauges` publishes them. The alerts in charts/undb/monitoring read them.
//!
//! A gauge whose value is unknown is NaN, because the recorder cannot remove a series, and 0 would look healthy.
//!
//! ## Invariants
//! - A process publishes only what it knows now. All of these gauges are NaN while it does not hold the lease.
//! - A new holder has heard from no store, so every shard looks unavailable to it. It publishes nothing until the
//!   stores have had time to report.

mod gauges;
mod sample;

use super::census::Census;
use super::shared::Control;
use gauges::{Gauges, Sample};
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::plan::View;

const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// A longer interval would delay the alert for an unavailable shard beyond two minutes.
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// Between those bounds, sampling takes one part in this many of a core.
const SAMPLING_SHARE: u32 = 50;

/// The driver sets these gauges in each planning round, so they would keep their last values on a standby.
const PLANNING_GAUGES: [&str; 5] = [
    "undb_control_frozen",
    "undb_control_open_shards",
    "undb_control_planned_tasks",
    "undb_control_replica_moves",
    "undb_control_waiting_tasks",
];

/// The epochs of the control lease and of the assignment of partitions. Reports are discarded when either changes.
type Term = (u64, u64);

/// Keeps the gauges current. It never returns.
pub(super) async fn keep(control: Control) {
    // The lease sets this gauge only when it changes hands, and a standby must report 0 too.
    metrics::gauge!("undb_control_lease_held").increment(0.0);
    let mut gauges = Gauges::default();
    let (mut term, mut term_began, mut due) = (None, Instant::now(), Instant::now());
    loop {
        tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
        if control.duty().is_none() {
            PLANNING_GAUGES.into_iter().for_each(|name| metrics::gauge!(name).set(0.0));
        }
        let current = term_of(&control);
        if current != term {
            (term, term_began, due) = (current, Instant::now(), Instant::now());
            gauges.publish(Sample::default());
        }
        if term.is_none() || Instant::now() < due {
            continue;
        }
        control.gather().await;
        let began = Instant::now();
        let sample = control.settled_view(&control.0.meta.state(), |view| {
            sample::stores_had_time(view, term_began.elapsed())
                .then(|| sample::take(view, &mut control.0.census.lock()))
        });
        let (Some(mut sample), took) = (sample, began.elapsed()) else { continue };
        let verdict = control.verdict().await;
        // The term can end while the other workers and metadata are asked.
        if term_of(&control) == term {
            sample::add_verdict(&verdict, &mut sample);
            gauges.publish(sample);
            control.0.health.record(verdict);
            due = began + HealthSampler::interval(took);
        }
    }
}

/// Takes the same samples as a control process, so that benchmarks can measure their cost without one.
#[derive(Default)]
pub struct HealthSampler {
    census: Census,
    gauges: Gauges,
}

impl HealthSampler {
    /// Updates the census and publishes the gauges.
    pub fn sample(&mut self, view: &View<'_>) {
        self.gauges.publish(sample::take(view, &mut self.census));
    }

    /// Returns the time from the start of a sample that took this long to the start of the next.
    pub fn interval(took: Duration) -> Duration {
        (took * SAMPLING_SHARE).clamp(SAMPLE_INTERVAL_MIN, SAMPLE_INTERVAL_MAX)
    }
}

/// Returns `None` unless this process holds the control lease.
fn term_of(control: &Control) -> Option<Term> {
    let duty = control.duty().filter(|duty| duty.is_holder)?;
    Some((duty.lease, control.0.meta.state().workers().epoch))
}
