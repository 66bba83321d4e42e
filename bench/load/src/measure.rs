//! The two loops.

use crate::keys::{Zipf, name};
use crate::plan::{Draw, Op, Plan, Workload};
use crate::report::{Amplification, Latencies, Report};
use crate::target::{Target, TargetError};
use crate::values::value;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Share of the closed loop's throughput that the open loop asks for.
pub const OPEN_SHARE: f64 = 0.7;
/// The timer counts whole milliseconds. Taken for latency, that would make a slow target look like a fast one.
const TIMER_LATE_MAX: Duration = Duration::from_millis(2);
const MAX_US: u64 = 600_000_000;
/// A worker collects this many latencies before it locks the shared histograms.
const SAMPLES_PER_LOCK: usize = 32;

/// How far a run is: a phase, what is done of it, and how much there is.
pub type Progress = Arc<dyn Fn(&'static str, u64, u64) + Send + Sync>;

/// What one worker, or all of them together, measured.
#[derive(Debug)]
pub struct Tally {
    /// Latencies of reads, in microseconds.
    pub read: Histogram<u64>,
    /// The same of writes.
    pub write: Histogram<u64>,
    /// Requests that failed.
    pub errors: u64,
    /// One of them.
    pub error: Option<String>,
}

impl Default for Tally {
    fn default() -> Self {
        let histogram = || Histogram::new_with_bounds(1, MAX_US, 3).expect("bounds are in order");
        Self { read: histogram(), write: histogram(), errors: 0, error: None }
    }
}

impl Tally {
    fn record(&mut self, op: Op, took_us: u64) {
        let histogram = if op == Op::Read { &mut self.read } else { &mut self.write };
        histogram.saturating_record(took_us);
    }

    pub(crate) fn fail(&mut self, error: String) {
        self.errors += 1;
        self.error = Some(error);
    }

    /// And what another has measured.
    pub fn add(&mut self, other: Tally) {
        let _ = self.read.add(&other.read);
        let _ = self.write.add(&other.write);
        self.errors += other.errors;
        self.error = other.error.or(self.error.take());
    }

    /// Requests that were answered.
    pub fn done(&self) -> u64 {
        self.read.len() + self.write.len()
    }
}

/// One run against a target.
pub async fn run<T: Target>(
    target: Arc<T>,
    target_name: &str,
    plan: &Plan,
    progress: Progress,
) -> Result<Report, TargetError> {
    let load = Load::new(target, plan, progress);
    let mut report = Report::empty(target_name, plan);
    if plan.load_first && plan.workload != Workload::Load {
        let loaded = load.fill(None).await;
        report.errors += loaded.errors;
        report.error = loaded.error;
    }
    let before = load.target.counters().await?;
    let started = Instant::now();
    let closed = match plan.workload {
        Workload::Load => load.fill(plan.load_duration_max).await,
        _ => load.closed(plan.duration / 2).await,
    };
    let took = started.elapsed().as_secs_f64();
    report.throughput_per_s = closed.done() as f64 / took;
    report.throughput_mb_per_s = report.throughput_per_s * plan.value_bytes as f64 / 1e6;
    let mut measured = closed;
    if plan.workload != Workload::Load {
        let rate = plan.rate.unwrap_or(report.throughput_per_s * OPEN_SHARE);
        report.rate_per_s = rate;
        let open = load.open(rate, plan.duration / 2).await;
        report.errors += measured.errors;
        report.error = measured.error.or(report.error);
        measured = open;
    }
    report.read = Latencies::from(&measured.read);
    report.write = Latencies::from(&measured.write);
    report.errors += measured.errors;
    report.error = measured.error.or(report.error);
    if let (Some(before), Some(after)) = (before, load.target.counters().await?) {
        report.amplification = Amplification::between(before, after);
    }
    Ok(report)
}

/// The loops of a plan, each by itself. In them the workload `load` is writes alone.
pub struct Load<T: ?Sized> {
    target: Arc<T>,
    plan: Plan,
    /// None: uniform.
    zipf: Option<Zipf>,
    progress: Progress,
    /// Of the loop that runs. One for all: hundreds of workers would spend their time on making and adding histograms.
    tally: Mutex<Tally>,
}

impl<T: Target + ?Sized> Load<T> {
    /// Nothing is sent yet. One loop runs at a time.
    pub fn new(target: Arc<T>, plan: &Plan, progress: Progress) -> Arc<Self> {
        let zipf = (plan.draw == Draw::Zipf).then(|| Zipf::new(plan.keys));
        Arc::new(Self { target, plan: plan.clone(), zipf, progress, tally: Mutex::default() })
    }

    /// Every key once, or as many as there is time for.
    pub async fn fill(self: &Arc<Self>, duration_max: Option<Duration>) -> Tally {
        let next = Arc::new(AtomicU64::new(0));
        let (keys, started) = (self.plan.keys, Instant::now());
        self.workers(1, move |mut worker| {
            let next = next.clone();
            async move {
                while duration_max.is_none_or(|max| started.elapsed() < max) {
                    let key = next.fetch_add(1, Ordering::Relaxed);
                    if key >= keys {
                        return;
                    }
                    worker.one(Op::Update, key, Instant::now()).await;
                    (worker.load.progress)("load", key + 1, keys);
                }
            }
        })
        .await
    }

    /// As fast as the answers come.
    pub async fn closed(self: &Arc<Self>, duration: Duration) -> Tally {
        let started = Instant::now();
        self.workers(2, move |mut worker| async move {
            // The end of one request is the start of the next, so a request reads the clock once.
            let mut now = Instant::now();
            loop {
                let passed = now - started;
                if passed >= duration {
                    return;
                }
                (worker.load.progress)("closed loop", passed.as_millis() as u64, duration.as_millis() as u64);
                now = worker.drawn(now).await;
            }
        })
        .await
    }

    /// At fixed times. A request that starts late counts from when it was due.
    pub async fn open(self: &Arc<Self>, rate: f64, duration: Duration) -> Tally {
        self.open_until(rate, duration, Arc::default()).await
    }

    /// Like `open`, but ends early when `stop` is set.
    pub async fn open_until(self: &Arc<Self>, rate: f64, duration: Duration, stop: Arc<AtomicBool>) -> Tally {
        let total = (rate * duration.as_secs_f64()) as u64;
        let next = Arc::new(AtomicU64::new(0));
        let started = Instant::now();
        self.workers(3, move |mut worker| {
            let (next, stop) = (next.clone(), stop.clone());
            async move {
                loop {
                    let n = next.fetch_add(1, Ordering::Relaxed);
                    if n >= total {
                        return;
                    }
                    let since = wait_until(started + Duration::from_secs_f64(n as f64 / rate)).await;
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    worker.drawn(since).await;
                    (worker.load.progress)("open loop", n + 1, total);
                }
            }
        })
        .await
    }

    fn rng(&self, worker: usize, salt: u64) -> SmallRng {
        SmallRng::seed_from_u64(
            self.plan.seed ^ (worker as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ salt,
        )
    }

    async fn workers<F, W>(self: &Arc<Self>, salt: u64, worker: F) -> Tally
    where
        F: Fn(Worker<T>) -> W,
        W: Future<Output = ()> + Send + 'static,
    {
        let new = |i| Worker { load: self.clone(), rng: self.rng(i, salt), samples: Vec::new() };
        let mut running: JoinSet<()> = (0..self.plan.threads.max(1)).map(|i| worker(new(i))).collect();
        while let Some(ended) = running.join_next().await {
            if let Err(error) = ended {
                self.tally.lock().fail(format!("a worker ended: {error}"));
            }
        }
        std::mem::take(&mut *self.tally.lock())
    }
}

/// Sends one request at a time. Its last latencies are added to the tally when it is dropped.
struct Worker<T: ?Sized> {
    load: Arc<Load<T>>,
    rng: SmallRng,
    /// The operations and latencies in microseconds that are not in the tally yet.
    samples: Vec<(Op, u64)>,
}

impl<T: Target + ?Sized> Worker<T> {
    async fn drawn(&mut self, since: Instant) -> Instant {
        let op = self.load.plan.workload.op(self.rng.random_range(0..100));
        let key = match &self.load.zipf {
            Some(zipf) => zipf.next(&mut self.rng),
            None => self.rng.random_range(0..self.load.plan.keys.max(1)),
        };
        self.one(op, key, since).await
    }

    /// Returns the time at which the request ended.
    async fn one(&mut self, op: Op, key: u64, since: Instant) -> Instant {
        let (load, rng) = (&*self.load, &mut self.rng);
        let request = async {
            if op != Op::Update {
                load.target.read(name(key)).await?;
            }
            if op != Op::Read {
                load.target.write(name(key), value(load.plan.value_bytes, rng)).await?;
            }
            Ok(())
        };
        let result: Result<(), TargetError> = request.await;
        let ended = Instant::now();
        match result {
            Ok(()) => self.samples.push((op, (ended - since).as_micros() as u64)),
            Err(error) => load.tally.lock().fail(error.0),
        }
        if self.samples.len() == SAMPLES_PER_LOCK {
            self.flush();
        }
        ended
    }
}

impl<T: ?Sized> Worker<T> {
    fn flush(&mut self) {
        let mut tally = self.load.tally.lock();
        self.samples.drain(..).for_each(|(op, took_us)| tally.record(op, took_us));
    }
}

impl<T: ?Sized> Drop for Worker<T> {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Says from when the latency of a request counts that is due then.
async fn wait_until(due: Instant) -> Instant {
    if Instant::now() >= due {
        return due;
    }
    tokio::time::sleep_until(due.into()).await;
    Instant::now().min(due + TIMER_LATE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures::future::BoxFuture;
    use std::collections::HashMap;
    use std::sync::Mutex;

    #[derive(Default)]
    struct Map {
        records: Mutex<HashMap<Bytes, usize>>,
    }

    impl Target for Map {
        fn read(&self, key: Bytes) -> BoxFuture<'_, Result<Option<usize>, TargetError>> {
            Box::pin(async move { Ok(self.records.lock().expect("not poisoned").get(&key).copied()) })
        }

        fn write(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, Result<(), TargetError>> {
            Box::pin(async move {
                self.records.lock().expect("not poisoned").insert(key, value.len());
                Ok(())
            })
        }
    }

    fn plan(workload: Workload) -> Plan {
        Plan {
            workload,
            keys: 100,
            draw: Draw::Zipf,
            value_bytes: 10,
            threads: 4,
            duration: Duration::from_millis(40),
            load_duration_max: None,
            rate: Some(1000.0),
            load_first: true,
            seed: 7,
        }
    }

    #[tokio::test]
    async fn load_writes_every_key_once() {
        let map = Arc::new(Map::default());
        let report =
            run(map.clone(), "map", &plan(Workload::Load), Arc::new(|_, _, _| {})).await.expect("no error");
        assert_eq!((report.write.count, report.errors), (100, 0));
        assert_eq!(map.records.lock().expect("not poisoned").len(), 100);
    }

    #[tokio::test]
    async fn a_load_ends_when_its_time_is_over_but_not_one_that_another_workload_needs() {
        let cut = |workload| Plan { load_duration_max: Some(Duration::ZERO), ..plan(workload) };
        for (workload, keys) in [(Workload::Load, 0), (Workload::C, 100)] {
            let map = Arc::new(Map::default());
            run(map.clone(), "map", &cut(workload), Arc::new(|_, _, _| {})).await.expect("no error");
            assert_eq!(map.records.lock().expect("not poisoned").len(), keys);
        }
    }

    #[tokio::test]
    async fn uniform_keys_are_seldom_drawn_twice() {
        let map = Arc::new(Map::default());
        let plan = Plan { keys: 1_000_000, draw: Draw::Uniform, ..plan(Workload::Load) };
        let load = Load::new(map.clone(), &plan, Arc::new(|_, _, _| {}));
        assert_eq!(load.open(1e6, Duration::from_millis(1)).await.done(), 1000);
        assert!(map.records.lock().expect("not poisoned").len() > 980);
    }

    #[tokio::test]
    async fn the_open_loop_ends_when_it_is_stopped() {
        let stop = Arc::new(AtomicBool::new(false));
        let stopper = stop.clone();
        let progress = Arc::new(move |_, done, _| stopper.store(done == 5, Ordering::Relaxed));
        let load =
            Load::new(Arc::new(Map::default()), &Plan { threads: 1, ..plan(Workload::Load) }, progress);
        assert_eq!(load.open_until(1e6, Duration::from_secs(1), stop).await.done(), 5);
    }

    #[tokio::test]
    async fn the_open_loop_asks_for_its_rate_whatever_the_answers() {
        let map = Arc::new(Map::default());
        let report = run(map, "map", &plan(Workload::A), Arc::new(|_, _, _| {})).await.expect("no error");
        assert_eq!(report.read.count + report.write.count, 20, "1,000 a second for 20 ms");
        assert!(report.row().contains("map"));
    }
}
