//! The rate at which a store copies shards. It is either fixed, or follows the latency of foreground work (`controller.rs`).
//!
//! A receiver that falls back reads its stream more slowly, so a copy runs at the lower of its sender's and its receiver's
//! rates. There is no timer: the first request or chunk after the end of an interval closes that interval.

mod controller;

pub use controller::Foreground;

use super::turns::CopyCause;
use controller::{Controller, Copying, KINDS};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use undb_types::RateLimit;

const INTERVAL: Duration = Duration::from_millis(100);
/// A copy still disturbs other work for this long after its last chunk, while it is written and synced.
const AFTERMATH: Duration = Duration::from_secs(2);
/// For this long after the last chunk of a repair, planned copies get only one part in `PLANNED_SHARE` of the rate.
const REPAIR_PAUSE: Duration = Duration::from_secs(1);
const PLANNED_SHARE: u64 = 4;

/// What the rate limits. Each direction has the whole rate, which all its shards share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyWork {
    /// Snapshots that the store sends.
    Send,
    /// Snapshots that the store receives.
    Receive,
    /// Comparisons of new replicas that the store leads.
    Compare,
}

/// A store's copy rate.
pub struct CopyRate {
    is_adaptive: bool,
    origin: Instant,
    /// The end of the current interval, in microseconds since `origin`.
    interval_end_us: AtomicU64,
    /// The worst latency of each kind of work in the current interval, in microseconds; 0 if there was none.
    worst_us: [AtomicU64; KINDS],
    // Leaf lock.
    state: Mutex<State>,
    gauge: metrics::Gauge,
}

struct State {
    controller: Controller,
    limits: [RateLimit; 3],
    /// For each kind of work, until when repairs come first, and the share of planned copies meanwhile.
    during_repairs: [(Option<Instant>, RateLimit); 3],
    /// When the latest chunk may go.
    last_chunk: Option<Instant>,
    has_waited: bool,
}

impl CopyRate {
    /// Without `fixed_bytes_per_s` the rate adapts. A fixed rate of 0 means no limit.
    pub(crate) fn new(fixed_bytes_per_s: Option<u64>, store: u64) -> Self {
        let bytes_per_s = fixed_bytes_per_s.unwrap_or(controller::START);
        let gauge =
            metrics::gauge!("undb_raft_snapshot_limit_bytes_per_second", "store" => store.to_string());
        gauge.set(bytes_per_s as f64);
        let limits = [RateLimit::new(bytes_per_s); 3];
        Self {
            is_adaptive: fixed_bytes_per_s.is_none(),
            origin: Instant::now(),
            interval_end_us: AtomicU64::new(0),
            worst_us: Default::default(),
            state: Mutex::new(State {
                controller: Controller::default(),
                limits,
                during_repairs: [(None, RateLimit::new(0)); 3],
                last_chunk: None,
                has_waited: false,
            }),
            gauge,
        }
    }

    /// Returns the current rate, or `None` if there is no limit.
    pub fn bytes_per_s(&self) -> Option<u64> {
        Some(self.state.lock().limits[0].bytes_per_s).filter(|rate| *rate > 0)
    }

    /// Records how long some foreground work took.
    pub fn note(&self, kind: Foreground, took: Duration) {
        self.note_if(kind, took, || true);
    }

    /// Records a latency if the work was foreground work. That is asked only for the worst latency so far in an interval.
    pub(crate) fn note_if(&self, kind: Foreground, took: Duration, is_foreground: impl FnOnce() -> bool) {
        if !self.is_adaptive {
            return;
        }
        self.close_interval(Instant::now());
        let (worst_us, took_us) = (&self.worst_us[kind as usize], (took.as_micros() as u64).max(1));
        if took_us > worst_us.load(Ordering::Relaxed) && is_foreground() {
            worst_us.fetch_max(took_us, Ordering::Relaxed);
        }
    }

    /// Waits until a chunk of a snapshot may go. Repairs come first.
    pub(crate) async fn take_chunk(&self, work: CopyWork, cause: CopyCause, bytes: u64) {
        if cause == CopyCause::Planned {
            let wait = self.reserve_planned(work, bytes, Instant::now());
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
        }
        self.take(work, bytes).await;
        if cause == CopyCause::Repair {
            self.state.lock().during_repairs[work as usize].0 = Some(Instant::now() + REPAIR_PAUSE);
        }
    }

    fn reserve_planned(&self, work: CopyWork, bytes: u64, now: Instant) -> Duration {
        let mut state = self.state.lock();
        let share = state.limits[work as usize].bytes_per_s / PLANNED_SHARE;
        let (until, limit) = &mut state.during_repairs[work as usize];
        limit.bytes_per_s = share;
        if Some(now) < *until { limit.reserve(bytes, now.into_std()) } else { Duration::ZERO }
    }

    /// Waits until `bytes` may go.
    pub async fn take(&self, work: CopyWork, bytes: u64) {
        let now = Instant::now();
        if self.is_adaptive {
            self.close_interval(now);
        }
        let wait = {
            let mut state = self.state.lock();
            let wait = state.limits[work as usize].reserve(bytes, now.into_std());
            state.last_chunk = state.last_chunk.max(Some(now + wait));
            state.has_waited |= !wait.is_zero();
            wait
        };
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    /// Does nothing before the end of the interval.
    fn close_interval(&self, now: Instant) {
        let now_us = now.saturating_duration_since(self.origin).as_micros() as u64;
        let is_over = || now_us >= self.interval_end_us.load(Ordering::Relaxed);
        if !is_over() {
            return;
        }
        let mut state = self.state.lock();
        if !is_over() {
            return;
        }
        self.interval_end_us.store(now_us + INTERVAL.as_micros() as u64, Ordering::Relaxed);
        let copying = match (state.last_chunk.is_some_and(|at| now < at + AFTERMATH), state.has_waited) {
            (false, _) => Copying::Nothing,
            (true, false) => Copying::BelowRate,
            (true, true) => Copying::AtRate,
        };
        let take = |us: &AtomicU64| Some(us.swap(0, Ordering::Relaxed)).filter(|us| *us > 0);
        let worst = self.worst_us.each_ref().map(|us| take(us).map(Duration::from_micros));
        let bytes_per_s = state.controller.step(copying, worst);
        state.has_waited = state.last_chunk > Some(now);
        state.limits.iter_mut().for_each(|limit| limit.bytes_per_s = bytes_per_s);
        self.gauge.set(bytes_per_s as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Receives for one second, and reports the given latency of appends with each chunk. Returns the rate afterwards.
    async fn copy(rate: &CopyRate, latency_ms: u64, is_foreground: bool) -> Option<u64> {
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(1) {
            rate.take(CopyWork::Receive, MIB).await;
            rate.note_if(Foreground::Append, Duration::from_millis(latency_ms), || is_foreground);
        }
        rate.bytes_per_s()
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_rises_without_clients_falls_when_they_suffer_and_starts_low_again() {
        let rate = CopyRate::new(None, 1);
        assert!(copy(&rate, 500, false).await >= Some(1024 * MIB));
        assert_eq!(copy(&rate, 500, true).await, Some(controller::FLOOR));
        copy(&rate, 500, false).await;
        assert!(copy(&rate, 500, false).await >= Some(1024 * MIB));
        tokio::time::sleep(2 * AFTERMATH).await;
        rate.take(CopyWork::Send, MIB).await;
        assert_eq!(rate.bytes_per_s(), Some(controller::START));
    }

    #[tokio::test(start_paused = true)]
    async fn a_fixed_rate_neither_rises_nor_falls() {
        let rate = CopyRate::new(Some(100 * MIB), 1);
        assert_eq!([copy(&rate, 0, false).await, copy(&rate, 500, true).await], [Some(100 * MIB); 2]);
        let (unlimited, began) = (CopyRate::new(Some(0), 1), Instant::now());
        unlimited.take(CopyWork::Send, 1 << 40).await;
        unlimited.take(CopyWork::Send, 1 << 40).await;
        assert_eq!((unlimited.bytes_per_s(), began.elapsed()), (None, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn a_repair_gets_most_of_the_rate_and_planned_copies_get_all_of_it_afterwards() {
        let (rate, began) = (CopyRate::new(Some(10 * MIB), 1), Instant::now());
        let copy = async |cause| {
            for _ in 0..100 {
                rate.take_chunk(CopyWork::Send, cause, MIB).await;
            }
            began.elapsed().as_secs()
        };
        let (first, second, repair) =
            tokio::join!(copy(CopyCause::Planned), copy(CopyCause::Planned), copy(CopyCause::Repair));
        assert!(repair <= 14 && first.max(second) <= 31, "{repair} s, {first} s and {second} s");
    }
}
