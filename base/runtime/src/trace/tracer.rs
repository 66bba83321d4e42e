//! Decides which spans a process records, and queues them for its exporter.

use super::span::FinishedSpan;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::num::NonZeroUsize;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

const TRACES_PER_SECOND_MAX: usize = 100;
/// Bounds a caller that sends all of its requests in one trace. Phases do not count.
const SPANS_PER_SECOND_MAX: usize = 2000;
/// W3C expects the last seven bytes of a trace id to be random.
const RANDOM_IDS: u128 = 1 << 56;

static TRACER: OnceLock<Tracer> = OnceLock::new();

/// Chooses the traces to record.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sampler {
    /// Whether a caller's decision overrides `ratio`.
    pub follows_parent: bool,
    /// The share of traces to record, from 0 to 1.
    pub ratio: f64,
}

impl Sampler {
    /// The decision depends only on the arguments, so processes with the same sampler agree.
    pub(super) fn samples(self, trace_id: u128, parent_is_sampled: Option<bool>) -> bool {
        match parent_is_sampled {
            Some(is_sampled) if self.follows_parent => is_sampled,
            _ => trace_id % RANDOM_IDS < (self.ratio * RANDOM_IDS as f64) as u128,
        }
    }
}

pub(super) struct Tracer {
    pub(super) sampler: Sampler,
    /// This is a leaf lock.
    window: Mutex<RateWindow>,
    queue: mpsc::Sender<FinishedSpan>,
}

/// Turns tracing on for this process, and returns the queue of finished spans. Returns `None` if it is already on.
pub fn install(sampler: Sampler, queue_len: NonZeroUsize) -> Option<mpsc::Receiver<FinishedSpan>> {
    let (queue, spans) = mpsc::channel(queue_len.get());
    let window = Mutex::new(RateWindow::new(Instant::now()));
    TRACER.set(Tracer { sampler, window, queue }).is_ok().then_some(spans)
}

pub(super) fn installed() -> Option<&'static Tracer> {
    TRACER.get()
}

/// Counts spans that were sampled but will not reach the collector.
pub fn count_dropped(reason: &'static str, spans: usize) {
    metrics::counter!("undb_trace_spans_dropped_total", "reason" => reason).increment(spans as u64);
}

impl Tracer {
    /// Whether the rate limit allows one more span of this trace.
    pub(super) fn admit(&self, trace_id: u128) -> bool {
        let now = Instant::now();
        let is_admitted = self.window.lock().admit(trace_id, now);
        if !is_admitted {
            count_dropped("rate_limit", 1);
        }
        is_admitted
    }

    pub(super) fn enqueue(&self, span: FinishedSpan) {
        if self.queue.try_send(span).is_err() {
            count_dropped("queue_full", 1);
        }
    }
}

/// The traces and spans that were admitted in the current second.
struct RateWindow {
    start: Instant,
    traces: HashSet<u128>,
    spans: usize,
}

impl RateWindow {
    fn new(start: Instant) -> Self {
        Self { start, traces: HashSet::new(), spans: 0 }
    }

    fn admit(&mut self, trace_id: u128, now: Instant) -> bool {
        if now.saturating_duration_since(self.start) >= Duration::from_secs(1) {
            *self = Self::new(now);
        }
        let has_room = self.traces.len() < TRACES_PER_SECOND_MAX || self.traces.contains(&trace_id);
        if !has_room || self.spans >= SPANS_PER_SECOND_MAX {
            return false;
        }
        self.traces.insert(trace_id);
        self.spans += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_admits_a_hundred_traces_and_a_bounded_number_of_their_spans() {
        let now = Instant::now();
        let mut window = RateWindow::new(now);
        assert_eq!((1..=1000).filter(|id| window.admit(*id, now)).count(), 100);
        assert_eq!((0..10_000).filter(|_| window.admit(7, now)).count(), SPANS_PER_SECOND_MAX - 100);
        assert!(window.admit(1000, now + Duration::from_secs(1)));
    }

    #[test]
    fn the_sampler_follows_the_parent_or_its_ratio() {
        let quarter = Sampler { follows_parent: true, ratio: 0.25 };
        assert!(quarter.samples(RANDOM_IDS / 4 - 1, None) && !quarter.samples(RANDOM_IDS / 4, None));
        assert!(quarter.samples(u128::MAX, Some(true)) && !quarter.samples(1, Some(false)));
        assert!(Sampler { follows_parent: false, ratio: 1.0 }.samples(u128::MAX, Some(false)));
        assert!(!Sampler { follows_parent: false, ratio: 0.0 }.samples(RANDOM_IDS, Some(true)));
    }
}
