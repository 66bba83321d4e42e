//! The process's metrics recorder.
//!
//! Counters and gauges are the Prometheus exporter's. Its histograms keep every sample in memory until a thread sorts them into
//! buckets, which costs a busy server several percent of its CPU. The histograms here count in their buckets at once, so that the
//! requests of a batch are recorded in one step.

use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::formatting::{sanitize_metric_name, write_metric_line, write_type_line};
use metrics_exporter_prometheus::{LabelSet, PrometheusBuilder, PrometheusRecorder};
use parking_lot::RwLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

const SECONDS_BUCKETS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const BYTES_BUCKETS: [f64; 8] =
    [256.0, 1024.0, 4096.0, 16_384.0, 65_536.0, 262_144.0, 1_048_576.0, 16_777_216.0];
/// For every other histogram.
const COUNT_BUCKETS: [f64; 9] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 256.0, 1024.0];

/// Returns the process's one recorder, which the first call installs. Nothing is counted before that, so a binary calls it first.
pub fn install_metrics() -> &'static Metrics {
    static METRICS: OnceLock<Arc<Metrics>> = OnceLock::new();
    METRICS.get_or_init(|| {
        let _starts_the_clock = crate::process::uptime();
        let metrics = Arc::new(Metrics::new());
        if metrics::set_global_recorder(metrics.clone()).is_err() {
            tracing::warn!("another metrics recorder was installed before ours");
        }
        metrics
    })
}

/// Records metrics, and renders them for Prometheus.
pub struct Metrics {
    exporter: PrometheusRecorder,
    // Leaf lock.
    histograms: RwLock<foldhash::HashMap<Key, Arc<Buckets>>>,
}

impl Metrics {
    fn new() -> Self {
        Self { exporter: PrometheusBuilder::new().build_recorder(), histograms: RwLock::default() }
    }

    /// Returns all metrics in Prometheus's text format.
    pub fn render(&self) -> String {
        let mut page = self.exporter.handle().render();
        let mut histograms: Vec<_> = self.histograms.read().clone().into_iter().collect();
        histograms.sort_by(|(a, _), (b, _)| a.name().cmp(b.name()));
        for family in histograms.chunk_by(|(a, _), (b, _)| a.name() == b.name()) {
            let name = sanitize_metric_name(family[0].0.name());
            write_type_line(&mut page, &name, None, None, "histogram");
            for (key, buckets) in family {
                buckets.render(&mut page, &name, &LabelSet::from_key_and_global(key, &Default::default()));
            }
            page.push('\n');
        }
        page
    }
}

impl Recorder for Metrics {
    // The manual describes the metrics, so the page has no help texts.
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.exporter.register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.exporter.register_gauge(key, metadata)
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        let known = self.histograms.read().get(key).cloned();
        Histogram::from_arc(known.unwrap_or_else(|| {
            self.histograms
                .write()
                .entry(key.clone())
                .or_insert_with(|| Buckets::for_name(key.name()))
                .clone()
        }))
    }
}

struct Buckets {
    bounds: &'static [f64],
    /// The samples above the previous bound and up to each bound, and then those above all bounds.
    counts: Box<[AtomicU64]>,
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl Buckets {
    fn for_name(name: &str) -> Arc<Self> {
        let bounds: &[f64] = match name.rsplit('_').next() {
            Some("seconds") => &SECONDS_BUCKETS,
            Some("bytes") => &BYTES_BUCKETS,
            _ => &COUNT_BUCKETS,
        };
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Arc::new(Self { bounds, counts, sum: AtomicU64::new(0.0_f64.to_bits()) })
    }

    fn render(&self, page: &mut String, name: &str, labels: &LabelSet) {
        let mut total = 0;
        let bounds = self.bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        for (bound, count) in bounds.zip(&self.counts) {
            total += count.load(Relaxed);
            write_metric_line(page, name, Some("bucket"), labels, Some(("le", bound)), total, None);
        }
        let sum = f64::from_bits(self.sum.load(Relaxed));
        write_metric_line::<&str, _>(page, name, Some("sum"), labels, None, sum, None);
        write_metric_line::<&str, _>(page, name, Some("count"), labels, None, total, None);
    }
}

impl HistogramFn for Buckets {
    fn record(&self, value: f64) {
        self.record_many(value, 1);
    }

    fn record_many(&self, value: f64, count: usize) {
        self.counts[self.bounds.partition_point(|bound| *bound < value)].fetch_add(count as u64, Relaxed);
        let add = |sum| Some((f64::from_bits(sum) + value * count as f64).to_bits());
        let _always_updated = self.sum.try_update(Relaxed, Relaxed, add);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record_samples() {
        for (name, table) in
            [("test_call_seconds", "a"), ("test_batch_commands", "\""), ("test_call_bytes", "a")]
        {
            for histogram in [metrics::histogram!(name, "table" => table), metrics::histogram!(name)] {
                histogram.record_many(0.25, 3);
                [0.0, 64.0, 4097.0, 1e9].into_iter().for_each(|value| histogram.record(value));
            }
        }
        metrics::histogram!("test_call_seconds", "table" => "a").record(0.5);
        metrics::counter!("test_calls_total").increment(2);
        metrics::gauge!("test_connections").set(3.0);
    }

    #[test]
    fn the_page_has_the_same_lines_as_that_of_the_exporter() {
        use metrics_exporter_prometheus::Matcher::Suffix;
        let exporter = PrometheusBuilder::new()
            .set_buckets_for_metric(Suffix("_seconds".into()), &SECONDS_BUCKETS)
            .and_then(|builder| builder.set_buckets_for_metric(Suffix("_bytes".into()), &BYTES_BUCKETS))
            .and_then(|builder| builder.set_buckets(&COUNT_BUCKETS))
            .expect("the buckets are not empty")
            .build_recorder();
        let ours = Metrics::new();
        metrics::with_local_recorder(&exporter, record_samples);
        metrics::with_local_recorder(&ours, record_samples);
        let lines = |page: String| {
            let mut lines: Vec<String> = page.lines().map(str::to_owned).collect();
            lines.sort();
            lines
        };
        assert!(ours.render().contains("test_call_seconds_bucket{table=\"a\",le=\"0.25\"} 4\n"));
        assert_eq!(lines(ours.render()), lines(exporter.handle().render()));
    }
}
