//! Summarizes the latency and the errors of a store's last minute. It reads the metrics that the store exports, so
//! the console and Prometheus agree, and requests pay nothing extra.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};
use undb_proto::ErrorKind;
use undb_proto::v1::{self, ErrorCode};

const WINDOW: Duration = Duration::from_secs(60);
const LATENCY_METRIC: &str = "undb_store_request_seconds";
const ERROR_METRIC: &str = "undb_store_refused_requests_total";

/// The cumulative count of each bucket, by its upper bound in microseconds. The last bound is `u64::MAX`.
type Buckets = BTreeMap<u64, u64>;

/// The counts since the process started.
#[derive(Default)]
struct Totals {
    reads: Buckets,
    writes: Buckets,
    errors: BTreeMap<ErrorCode, u64>,
}

/// The totals of the last minute, oldest first.
pub(super) struct RequestWindow {
    store_label: Option<String>,
    history: VecDeque<(Instant, Totals)>,
}

impl RequestWindow {
    pub fn new(store_label: Option<String>) -> Self {
        Self { store_label, history: VecDeque::new() }
    }

    /// Returns `None` the first time.
    pub async fn measure(&mut self) -> Option<v1::RequestStats> {
        let page = tokio::task::spawn_blocking(|| undb_runtime::admin::install_metrics().render());
        let page = page.await.ok()?;
        self.add(&page, Instant::now())
    }

    fn add(&mut self, page: &str, now: Instant) -> Option<v1::RequestStats> {
        let totals = Totals::parse(page, self.store_label.as_deref());
        while self.history.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= WINDOW) {
            self.history.pop_front();
        }
        let stats = self.history.front().map(|(at, old)| totals.since(old, now.duration_since(*at)));
        self.history.push_back((now, totals));
        stats
    }
}

impl Totals {
    fn parse(page: &str, store_label: Option<&str>) -> Self {
        let mut totals = Self::default();
        for line in page.lines() {
            let _is_counted = totals.add_line(line, store_label);
        }
        totals
    }

    fn add_line(&mut self, line: &str, store_label: Option<&str>) -> Option<()> {
        let (name, rest) = line.split_once('{')?;
        let is_latency = name.strip_suffix("_bucket") == Some(LATENCY_METRIC);
        if !is_latency && name != ERROR_METRIC {
            return None;
        }
        let (labels, count) = rest.rsplit_once("} ")?;
        let count: u64 = count.parse().ok()?;
        let label = |key: &str| {
            labels.split(',').find_map(|pair| pair.strip_prefix(key)?.strip_prefix("=\"")?.strip_suffix('"'))
        };
        if store_label.is_some() && label("store") != store_label {
            return None;
        }
        if is_latency {
            // The cast saturates, so `+Inf` becomes the last bound.
            let bound_us = (label("le")?.parse::<f64>().ok()? * 1e6).round() as u64;
            let buckets = if label("op")? == "write" { &mut self.writes } else { &mut self.reads };
            *buckets.entry(bound_us).or_default() += count;
        } else {
            let code = ErrorCode::from_str_name(label("code")?)?;
            // A redirect is how clients normally find a new leader.
            if !matches!(code.kind(), ErrorKind::Redirect) {
                *self.errors.entry(code).or_default() += count;
            }
        }
        Some(())
    }

    fn since(&self, old: &Self, elapsed: Duration) -> v1::RequestStats {
        let seconds = elapsed.as_secs_f64().max(0.001);
        let errors = increase(&self.errors, &old.errors);
        let top = errors.iter().filter(|(_, count)| **count > 0).max_by_key(|(_, count)| **count);
        v1::RequestStats {
            reads: latency(&increase(&self.reads, &old.reads), seconds),
            writes: latency(&increase(&self.writes, &old.writes), seconds),
            errors_per_s: errors.values().sum::<u64>() as f64 / seconds,
            top_error: top.map(|(code, _)| code.as_str_name().to_owned()).unwrap_or_default(),
        }
    }
}

fn increase<K: Copy + Ord>(new: &BTreeMap<K, u64>, old: &BTreeMap<K, u64>) -> BTreeMap<K, u64> {
    new.iter().map(|(key, count)| (*key, count.saturating_sub(old.get(key).copied().unwrap_or(0)))).collect()
}

fn latency(buckets: &Buckets, seconds: f64) -> Option<v1::LatencyStats> {
    let total = buckets.values().last().copied().filter(|total| *total > 0)? as f64;
    Some(v1::LatencyStats {
        per_s: total / seconds,
        p50_seconds: seconds_at(buckets, total * 0.5),
        p99_seconds: seconds_at(buckets, total * 0.99),
    })
}

/// Returns the latency of the request with this rank. It interpolates within a bucket, as Prometheus does.
fn seconds_at(buckets: &Buckets, rank: f64) -> f64 {
    let (mut lower_us, mut below) = (0.0, 0.0);
    for (bound_us, count) in buckets.iter().filter(|(bound_us, _)| **bound_us < u64::MAX) {
        let (upper_us, count) = (*bound_us as f64, *count as f64);
        if count >= rank {
            return (lower_us + (upper_us - lower_us) * (rank - below) / (count - below)) / 1e6;
        }
        (lower_us, below) = (upper_us, count);
    }
    lower_us / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_has_one_stores_last_minute_without_redirects() {
        let recorder = undb_runtime::admin::install_metrics();
        let serve = |store: &'static str, op: &'static str, seconds: f64, count: usize| {
            let histogram = metrics::histogram!(LATENCY_METRIC, "store" => store, "op" => op);
            (0..count).for_each(|_| histogram.record(seconds));
        };
        let (mut window, began) = (RequestWindow::new(Some("measured".into())), Instant::now());
        let mut after = |seconds: u64| window.add(&recorder.render(), began + Duration::from_secs(seconds));
        serve("measured", "get", 9.0, 500);
        assert_eq!(after(0), None);

        serve("measured", "get", 0.002, 90);
        serve("measured", "scan", 0.7, 10);
        serve("other", "write", 0.1, 10);
        for (code, count) in [("NOT_LEADER", 70), ("SERVER_BUSY", 15), ("DISK_FULL", 5)] {
            metrics::counter!(ERROR_METRIC, "store" => "measured", "op" => "get", "code" => code)
                .increment(count);
        }
        let stats = after(10).expect("a second sample");
        let reads = stats.reads.expect("there were reads");
        assert_eq!((reads.per_s, stats.writes), (10.0, None));
        assert!((0.001..0.0025).contains(&reads.p50_seconds), "{reads:?}");
        assert!((0.5..1.0).contains(&reads.p99_seconds), "{reads:?}");
        assert_eq!((stats.errors_per_s, stats.top_error.as_str()), (2.0, "SERVER_BUSY"));
        assert_eq!(after(70), Some(v1::RequestStats::default()));
    }
}
