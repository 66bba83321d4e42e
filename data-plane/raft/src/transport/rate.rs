//! The rate at which a store copies shards. It is either fixed, or follows the latency of foreground work (`controller.rs`).
//!
//! A receiver that falls back reads its stream more slowly, so a copy runs at the lower of its sender's and its receiver's
//! rates. There is no timer: the first request or chunk after the end of an interval closes that interval.
//!
//! An adaptive rate protects latency, so it also charges for rows, and also paces what clients export and load. A fixed rate is an
//! administrator's limit on the bytes of copies, and does neither.

mod controller;

pub use controller::Foreground;

use super::turns::CopyCause;
use controller::{Controller, Copying, FLOOR, Interval, KINDS, PLANNED_FLOOR};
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
/// What a row counts for in addition to its bytes. Handling a row takes about as much CPU time as handling this many bytes.
const ROW_COST_BYTES: u64 = 256;
/// The least that [`CopyRate::take`] reserves at once.
const PIECE_BYTES_MIN: u64 = 2 << 20;

/// What the rate limits. Each direction has the whole rate, which all its shards share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyWork {
    /// Snapshots that the store sends.
    Send,
    /// Snapshots that the store receives.
    Receive,
    /// Comparisons of new replicas that the store leads.
    Compare,
    /// Exports for backups and clients, and first copies of change streams.
    Export,
    /// Parts of bulk loads that the store receives.
    Load,
}

const WORKS: usize = 5;

/// A store's copy rate.
pub struct CopyRate {
    is_adaptive: bool,
    origin: Instant,
    /// The end of the current interval, in microseconds since `origin`.
    interval_end_us: AtomicU64,
    /// The worst latency of each kind of work in the current interval, in microseconds; 0 if there was none.
    worst_us: [AtomicU64; KINDS],
    /// The sum of all latencies in the current interval, in microseconds. It stops growing at the length of an interval.
    busy_us: AtomicU64,
    // Leaf lock.
    state: Mutex<State>,
    gauge: metrics::Gauge,
}

struct State {
    controller: Controller,
    limits: [RateLimit; WORKS],
    /// For each kind of work, until when repairs come first, and the share of planned copies meanwhile.
    during_repairs: [(Option<Instant>, RateLimit); WORKS],
    /// When the latest chunk may go.
    last_chunk: Option<Instant>,
    /// The same for work with a deadline: repairs, exports and loads.
    last_chunk_with_deadline: Option<Instant>,
    has_waited: bool,
}

impl CopyRate {
    /// Without `fixed_bytes_per_s` the rate adapts. A fixed rate of 0 means no limit.
    pub(crate) fn new(fixed_bytes_per_s: Option<u64>, store: u64) -> Self {
        let bytes_per_s = fixed_bytes_per_s.unwrap_or(controller::START);
        let gauge =
            metrics::gauge!("undb_raft_snapshot_limit_bytes_per_second", "store" => store.to_string());
        gauge.set(bytes_per_s as f64);
        let limits = [RateLimit::new(bytes_per_s); WORKS];
        Self {
            is_adaptive: fixed_bytes_per_s.is_none(),
            origin: Instant::now(),
            interval_end_us: AtomicU64::new(0),
            worst_us: Default::default(),
            busy_us: AtomicU64::new(0),
            state: Mutex::new(State {
                controller: Controller::default(),
                limits,
                during_repairs: [(None, RateLimit::new(0)); WORKS],
                last_chunk: None,
                last_chunk_with_deadline: None,
                has_waited: false,
            }),
            gauge,
        }
    }

    /// Returns the current rate, or `None` if there is no limit.
    pub fn bytes_per_s(&self) -> Option<u64> {
        Some(self.state.lock().limits[CopyWork::Compare as usize].bytes_per_s).filter(|rate| *rate > 0)
    }

    /// Records how long each of some requests took, which were served together.
    pub fn note(&self, kind: Foreground, took: Duration, requests: u64) {
        self.record(kind, took, requests, || true);
    }

    /// Records a latency if the work was foreground work. That is asked only for the worst latency so far in an interval.
    pub(crate) fn note_if(&self, kind: Foreground, took: Duration, is_foreground: impl FnOnce() -> bool) {
        self.record(kind, took, 1, is_foreground);
    }

    fn record(&self, kind: Foreground, took: Duration, requests: u64, is_foreground: impl FnOnce() -> bool) {
        if !self.is_adaptive {
            return;
        }
        self.close_interval(Instant::now());
        let (worst_us, took_us) = (&self.worst_us[kind as usize], (took.as_micros() as u64).max(1));
        if took_us > worst_us.load(Ordering::Relaxed) && is_foreground() {
            worst_us.fetch_max(took_us, Ordering::Relaxed);
        }
        // The threads of a busy store only read the sum for most of an interval.
        if self.busy_us.load(Ordering::Relaxed) < INTERVAL.as_micros() as u64 {
            self.busy_us.fetch_add(took_us.saturating_mul(requests), Ordering::Relaxed);
        }
    }

    /// Waits until a chunk of a snapshot may go. Repairs come first, and do not pay for their rows.
    pub(crate) async fn take_chunk(&self, work: CopyWork, cause: CopyCause, bytes: u64, rows: u64) {
        let cost = if cause == CopyCause::Planned { self.cost(bytes, rows) } else { bytes };
        if cause == CopyCause::Planned {
            let wait = self.reserve_planned(work, cost, Instant::now());
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
        }
        self.wait_for_turn(work, cost, cause == CopyCause::Repair).await;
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

    fn cost(&self, bytes: u64, rows: u64) -> u64 {
        if self.is_adaptive { bytes.saturating_add(rows.saturating_mul(ROW_COST_BYTES)) } else { bytes }
    }

    /// Waits until work on this many bytes and rows may go on.
    pub async fn take(&self, work: CopyWork, bytes: u64, rows: u64) {
        let is_for_client = matches!(work, CopyWork::Export | CopyWork::Load);
        if is_for_client && !self.is_adaptive {
            return;
        }
        let mut cost = self.cost(bytes, rows);
        // A reservation keeps its rate. A large one, made just when the rate had fallen, would hold up others for seconds after
        // the rate has recovered.
        while cost > 0 {
            let piece = self.bytes_per_s().map_or(cost, |rate| cost.min(PIECE_BYTES_MIN.max(rate / 2)));
            self.wait_for_turn(work, piece, is_for_client).await;
            cost -= piece;
        }
    }

    async fn wait_for_turn(&self, work: CopyWork, cost: u64, has_deadline: bool) {
        let now = Instant::now();
        if self.is_adaptive {
            self.close_interval(now);
        }
        let wait = {
            let mut state = self.state.lock();
            let limit = &mut state.limits[work as usize];
            if has_deadline && self.is_adaptive {
                // The controller follows at the end of the interval.
                limit.bytes_per_s = limit.bytes_per_s.max(FLOOR);
            }
            let wait = limit.reserve(cost, now.into_std());
            state.last_chunk = state.last_chunk.max(Some(now + wait));
            if has_deadline {
                state.last_chunk_with_deadline = state.last_chunk_with_deadline.max(Some(now + wait));
            }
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
        let is_recent = |chunk: Option<Instant>| chunk.is_some_and(|at| now < at + AFTERMATH);
        let floor = if is_recent(state.last_chunk_with_deadline) { FLOOR } else { PLANNED_FLOOR };
        let copying = match (is_recent(state.last_chunk), state.has_waited) {
            (false, _) => Copying::Nothing,
            (true, false) => Copying::BelowRate,
            (true, true) => Copying::AtRate,
        };
        let take = |us: &AtomicU64| Some(us.swap(0, Ordering::Relaxed)).filter(|us| *us > 0);
        let worst = self.worst_us.each_ref().map(|us| take(us).map(Duration::from_micros));
        let is_load_light = self.busy_us.swap(0, Ordering::Relaxed) < INTERVAL.as_micros() as u64;
        let bytes_per_s = state.controller.step(Interval { copying, floor, worst, is_load_light });
        state.has_waited = state.last_chunk > Some(now);
        state.limits.iter_mut().for_each(|limit| limit.bytes_per_s = bytes_per_s);
        self.gauge.set(bytes_per_s as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Receives a repair for one second, and reports the given latency of appends with each chunk. Returns the rate afterwards.
    async fn copy(rate: &CopyRate, latency_ms: u64, is_foreground: bool) -> Option<u64> {
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(1) {
            rate.take_chunk(CopyWork::Receive, CopyCause::Repair, MIB, 0).await;
            rate.note_if(Foreground::Append, Duration::from_millis(latency_ms), || is_foreground);
        }
        rate.bytes_per_s()
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_rises_without_clients_falls_when_they_suffer_and_starts_low_again() {
        let rate = CopyRate::new(None, 1);
        assert!(copy(&rate, 500, false).await >= Some(1024 * MIB));
        assert_eq!(copy(&rate, 500, true).await, Some(FLOOR));
        copy(&rate, 500, false).await;
        assert!(copy(&rate, 500, false).await >= Some(1024 * MIB));
        tokio::time::sleep(2 * AFTERMATH).await;
        rate.take(CopyWork::Send, MIB, 0).await;
        assert_eq!(rate.bytes_per_s(), Some(controller::START));
    }

    #[tokio::test(start_paused = true)]
    async fn a_fixed_rate_neither_rises_nor_falls() {
        let rate = CopyRate::new(Some(100 * MIB), 1);
        assert_eq!([copy(&rate, 0, false).await, copy(&rate, 500, true).await], [Some(100 * MIB); 2]);
        let (unlimited, began) = (CopyRate::new(Some(0), 1), Instant::now());
        unlimited.take(CopyWork::Send, 1 << 40, 0).await;
        unlimited.take(CopyWork::Send, 1 << 40, 0).await;
        assert_eq!((unlimited.bytes_per_s(), began.elapsed()), (None, Duration::ZERO));
    }

    /// Returns how long the second of two chunks with 1 MiB and 12,288 rows waits, in multiples of what 1 MiB takes at the start.
    async fn cost_of_chunk(fixed: Option<u64>, take: impl AsyncFn(&CopyRate, u64, u64)) -> u128 {
        let (rate, began) = (CopyRate::new(fixed, 1), Instant::now());
        take(&rate, MIB, 12_288).await;
        take(&rate, 1, 0).await;
        began.elapsed().as_millis() / 15
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_adaptive_rate_charges_for_rows_and_paces_clients_and_repairs_pay_only_for_bytes() {
        for (fixed, expected) in [(None, [4, 1, 4, 4, 4]), (Some(controller::START), [1, 1, 1, 0, 0])] {
            let mut costs = Vec::new();
            for cause in [CopyCause::Planned, CopyCause::Repair] {
                let take = async |rate: &CopyRate, bytes: u64, rows: u64| {
                    rate.take_chunk(CopyWork::Send, cause, bytes, rows).await
                };
                costs.push(cost_of_chunk(fixed, take).await);
            }
            for work in [CopyWork::Compare, CopyWork::Export, CopyWork::Load] {
                let take = async |rate: &CopyRate, bytes: u64, rows: u64| rate.take(work, bytes, rows).await;
                costs.push(cost_of_chunk(fixed, take).await);
            }
            assert_eq!(costs, expected, "{fixed:?}");
        }
    }

    /// Works for six intervals, during which every 25 ms some writes take 15 ms each. Returns the lowest rate.
    async fn lowest_rate(work: CopyWork, writes: u64) -> u64 {
        let (rate, mut lowest) = (CopyRate::new(None, 1), u64::MAX);
        for _ in 0..24 {
            rate.take(work, 1, 0).await;
            rate.note(Foreground::Write, Duration::from_millis(15), writes);
            lowest = lowest.min(rate.bytes_per_s().expect("a limit"));
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        lowest
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_falls_fast_when_requests_pile_up_and_furthest_for_planned_work() {
        assert_eq!(lowest_rate(CopyWork::Compare, 4).await, PLANNED_FLOOR);
        assert_eq!(lowest_rate(CopyWork::Export, 4).await, FLOOR);
        assert!((2 * PLANNED_FLOOR..controller::START).contains(&lowest_rate(CopyWork::Compare, 1).await));
    }

    #[tokio::test(start_paused = true)]
    async fn a_repair_gets_most_of_the_rate_and_planned_copies_get_all_of_it_afterwards() {
        let (rate, began) = (CopyRate::new(Some(10 * MIB), 1), Instant::now());
        let copy = async |cause| {
            for _ in 0..100 {
                rate.take_chunk(CopyWork::Send, cause, MIB, 0).await;
            }
            began.elapsed().as_secs()
        };
        let (first, second, repair) =
            tokio::join!(copy(CopyCause::Planned), copy(CopyCause::Planned), copy(CopyCause::Repair));
        assert!(repair <= 14 && first.max(second) <= 31, "{repair} s, {first} s and {second} s");
    }
}
