//! Time as a value that is passed in, so that tests own it.
//!
//! A server calls [`Clock::resist_jumps`]. From then on its time is *anchored* to a monotonic clock that also counts suspension,
//! and follows the wall clock only while the two differ by at most [`Clock::OFFSET_MS_MAX`]. Only the cluster can move the anchor
//! (docs/internals/clocks.md).

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

#[cfg(target_os = "linux")]
const COUNTS_SUSPEND: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const COUNTS_SUSPEND: ClockId = ClockId::Monotonic;
/// A smaller difference from the cluster's time may be the delay of a message.
const DRIFT_MS_MAX: u64 = 1_000;
const UNANCHORED: i64 = i64::MIN;

/// All real clocks of a process share it.
static PROCESS_ANCHOR: Anchor = Anchor::new();

/// Wall time and monotonic time. Clones share one manual time.
#[derive(Clone, Debug)]
pub struct Clock(Source);

#[derive(Clone, Debug)]
enum Source {
    Real { origin: Instant },
    Manual(Arc<Mutex<Manual>>, Arc<Anchor>),
}

#[derive(Debug)]
struct Anchor {
    /// The time minus `Clock::since_boot_ms`.
    offset_ms: AtomicI64,
    is_confirmed: AtomicBool,
}

impl Anchor {
    const fn new() -> Self {
        Self { offset_ms: AtomicI64::new(UNANCHORED), is_confirmed: AtomicBool::new(false) }
    }
}

#[derive(Debug)]
struct Manual {
    wall_ms: u64,
    monotonic: Duration,
}

impl Default for Clock {
    fn default() -> Self {
        Self::real()
    }
}

impl Clock {
    /// Two clocks agree if they differ by at most this much.
    pub const OFFSET_MS_MAX: u64 = 5_000;

    /// The machine's time. Monotonic time follows a paused tokio runtime.
    pub fn real() -> Self {
        Self(Source::Real { origin: Instant::now() })
    }

    /// A time that only `advance` and `set_wall_ms` change.
    pub fn manual(wall_ms: u64) -> Self {
        let manual = Manual { wall_ms, monotonic: Duration::ZERO };
        Self(Source::Manual(Arc::new(Mutex::new(manual)), Arc::new(Anchor::new())))
    }

    /// Milliseconds since 1970. It can step in either direction, so never measure a duration with it.
    pub fn now_ms(&self) -> u64 {
        let (wall_ms, offset_ms) = (self.wall_ms(), self.anchor().offset_ms.load(Relaxed));
        if offset_ms == UNANCHORED {
            return wall_ms;
        }
        let anchored_ms = u64::try_from(offset_ms.saturating_add(self.since_boot_ms())).unwrap_or(0);
        if Self::agree(wall_ms, anchored_ms) { wall_ms } else { anchored_ms }
    }

    /// Returns true if two times differ by at most [`Self::OFFSET_MS_MAX`].
    pub fn agree(one_ms: u64, other_ms: u64) -> bool {
        one_ms.abs_diff(other_ms) <= Self::OFFSET_MS_MAX
    }

    /// Makes `now_ms` ignore jumps of the wall clock from now on. For a real clock, this affects the whole process.
    pub fn resist_jumps(&self) {
        let offset_ms = self.offset_of(self.wall_ms());
        let _was_anchored = self.anchor().offset_ms.compare_exchange(UNANCHORED, offset_ms, Relaxed, Relaxed);
    }

    /// Returns true once this clock has agreed with the cluster's time.
    pub fn is_confirmed(&self) -> bool {
        self.anchor().is_confirmed.load(Relaxed)
    }

    /// Takes the time on which the cluster agrees. A confirmed clock moves far only if its own wall clock says the same.
    pub fn confirm(&self, cluster_ms: u64) {
        let (wall_ms, own_ms) = (self.wall_ms(), self.now_ms());
        let has_drifted = own_ms.abs_diff(cluster_ms) > DRIFT_MS_MAX;
        if Self::agree(wall_ms, cluster_ms) {
            self.set(wall_ms);
        } else if !self.is_confirmed() || (has_drifted && Self::agree(own_ms, cluster_ms)) {
            self.set(cluster_ms);
        }
        self.anchor().is_confirmed.store(true, Relaxed);
    }

    /// Takes the control plane's time while the cluster agrees on none. An unconfirmed clock does not run ahead of it.
    pub fn limit(&self, latest_ms: u64) {
        if self.is_confirmed() {
            return;
        }
        let wall_ms = self.wall_ms();
        if Self::agree(wall_ms, latest_ms) {
            self.set(wall_ms);
        } else if self.now_ms() > latest_ms {
            self.set(latest_ms);
        }
    }

    fn set(&self, time_ms: u64) {
        self.anchor().offset_ms.store(self.offset_of(time_ms), Relaxed);
    }

    fn offset_of(&self, time_ms: u64) -> i64 {
        i64::try_from(time_ms).unwrap_or(i64::MAX).saturating_sub(self.since_boot_ms())
    }

    fn anchor(&self) -> &Anchor {
        match &self.0 {
            Source::Real { .. } => &PROCESS_ANCHOR,
            Source::Manual(_, anchor) => anchor,
        }
    }

    fn since_boot_ms(&self) -> i64 {
        let elapsed: Duration = match &self.0 {
            Source::Real { .. } => clock_gettime(COUNTS_SUSPEND).try_into().unwrap_or_default(),
            Source::Manual(manual, _) => manual.lock().monotonic,
        };
        i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
    }

    /// What the machine's wall clock says, in milliseconds since 1970, even after a jump.
    pub fn wall_ms(&self) -> u64 {
        match &self.0 {
            Source::Real { .. } => {
                let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
            }
            Source::Manual(manual, _) => manual.lock().wall_ms,
        }
    }

    /// Time since this clock was made; never goes back.
    pub fn monotonic(&self) -> Duration {
        match &self.0 {
            Source::Real { origin } => origin.elapsed(),
            Source::Manual(manual, _) => manual.lock().monotonic,
        }
    }

    /// Moves a manual clock forward; a real one goes by itself.
    pub fn advance(&self, by: Duration) {
        if let Source::Manual(manual, _) = &self.0 {
            let mut manual = manual.lock();
            manual.wall_ms = manual.wall_ms.saturating_add(by.as_millis().try_into().unwrap_or(u64::MAX));
            manual.monotonic = manual.monotonic.saturating_add(by);
        }
    }

    /// Sets a manual clock's wall time, also backwards, as an administrator might.
    pub fn set_wall_ms(&self, wall_ms: u64) {
        if let Source::Manual(manual, _) = &self.0 {
            manual.lock().wall_ms = wall_ms;
        }
    }
}

/// For how long this thread has had a processor.
pub fn thread_cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_of_a_manual_clock_share_their_time() {
        let clock = Clock::manual(1_000);
        let clone = clock.clone();
        clock.advance(Duration::from_millis(250));
        assert_eq!((clone.now_ms(), clone.monotonic()), (1_250, Duration::from_millis(250)));
        clock.set_wall_ms(5);
        assert_eq!((clone.now_ms(), clone.monotonic()), (5, Duration::from_millis(250)));
    }

    const NOW: u64 = 1_700_000_000_000;
    const HOUR: u64 = 3_600_000;

    fn started_at(wall_ms: u64) -> Clock {
        let clock = Clock::manual(wall_ms);
        clock.resist_jumps();
        clock
    }

    #[test]
    fn a_server_follows_small_steps_of_the_wall_clock_and_ignores_jumps() {
        for jumped_ms in [NOW + HOUR, NOW - HOUR, 0, u64::MAX] {
            let clock = started_at(NOW);
            clock.set_wall_ms(jumped_ms);
            clock.resist_jumps();
            clock.advance(Duration::from_secs(1));
            assert_eq!(clock.now_ms(), NOW + 1_000);
            clock.set_wall_ms(NOW + 3_000);
            assert_eq!(clock.now_ms(), NOW + 3_000);
        }
    }

    #[test]
    fn a_confirmed_clock_moves_only_when_its_wall_clock_and_the_cluster_agree() {
        for other_ms in [NOW + HOUR, NOW - HOUR] {
            let clock = started_at(NOW);
            clock.confirm(NOW);
            clock.confirm(other_ms);
            clock.limit(other_ms);
            assert_eq!(clock.now_ms(), NOW);
            clock.set_wall_ms(other_ms);
            clock.confirm(NOW);
            assert_eq!(clock.now_ms(), NOW);
            clock.confirm(other_ms);
            assert_eq!(clock.now_ms(), other_ms);
        }
    }

    #[test]
    fn a_server_that_starts_with_a_wrong_clock_takes_the_time_of_the_cluster() {
        for wrong_ms in [NOW + HOUR, NOW - HOUR] {
            let clock = started_at(wrong_ms);
            clock.limit(NOW);
            assert_eq!((clock.now_ms(), clock.is_confirmed()), (NOW.min(wrong_ms), false));
            clock.confirm(NOW);
            assert_eq!((clock.now_ms(), clock.wall_ms(), clock.is_confirmed()), (NOW, wrong_ms, true));
        }
    }
}
