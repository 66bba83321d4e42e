//! Whether this machine slept lately. A leader's lease is measured with the runtime's clock, CLOCK_MONOTONIC, which stands still
//! while a machine is suspended; the others' clocks went on, and may have elected somebody else meanwhile.
//!
//! CLOCK_BOOTTIME counts the sleep. How far the two are apart is constant until then.
//!
//! What this cannot see is a hypervisor that stops all clocks of its guest together (a snapshot that is resumed,
//! some live migrations): no clock of the guest tells. There a leader may answer reads from before the pause for
//! up to one lease after it, unless reads ask a quorum (`Barrier::ReadIndex`).

use rustix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The two clocks are read one after the other; a thread that was interrupted in between sees less than this,
/// or asks a quorum for nothing.
const JITTER_NS: i64 = 10_000_000;

/// Notices pauses. Shared by all groups of a host.
pub(crate) struct Pauses {
    began: Instant,
    /// CLOCK_BOOTTIME less CLOCK_MONOTONIC, when they were last read.
    apart_ns: AtomicI64,
    /// On CLOCK_MONOTONIC: when the last pause was noticed.
    noticed_ns: AtomicI64,
}

#[cfg(target_os = "linux")]
const COUNTS_SUSPEND: ClockId = ClockId::Boottime;
/// On macOS, CLOCK_MONOTONIC counts the sleep, and the runtime's clock is CLOCK_UPTIME_RAW, which does not.
#[cfg(not(target_os = "linux"))]
const COUNTS_SUSPEND: ClockId = ClockId::Monotonic;

fn boottime_ns() -> i64 {
    let time = clock_gettime(COUNTS_SUSPEND);
    time.tv_sec.saturating_mul(1_000_000_000).saturating_add(time.tv_nsec)
}

impl Pauses {
    pub fn new() -> Self {
        Self {
            began: Instant::now(),
            apart_ns: AtomicI64::new(boottime_ns()),
            noticed_ns: AtomicI64::new(i64::MIN),
        }
    }

    /// True when a lease of this length may have begun before a pause.
    pub fn touch(&self, lease: Duration) -> bool {
        // A simulated clock stands still while its thread waits for the processor, which would look like a pause.
        #[cfg(test)]
        if crate::fast_path::simulation::is_running() {
            return false;
        }
        self.touch_at(
            lease,
            i64::try_from(self.began.elapsed().as_nanos()).unwrap_or(i64::MAX),
            boottime_ns(),
        )
    }

    fn touch_at(&self, lease: Duration, monotonic_ns: i64, boottime_ns: i64) -> bool {
        let apart_ns = boottime_ns - monotonic_ns;
        if apart_ns > self.apart_ns.load(Ordering::Acquire) + JITTER_NS {
            self.noticed_ns.fetch_max(monotonic_ns, Ordering::AcqRel);
        }
        // IMPORTANT: after that, or another thread would find neither the distance grown nor a pause noticed.
        self.apart_ns.store(apart_ns, Ordering::Release);
        let lease_ns = i64::try_from(lease.as_nanos()).unwrap_or(i64::MAX);
        monotonic_ns.saturating_sub(lease_ns) <= self.noticed_ns.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_from_before_a_pause_does_not_count_after_it() {
        let pauses = Pauses { apart_ns: AtomicI64::new(7), ..Pauses::new() };
        let lease = Duration::from_secs(2);
        let second = 1_000_000_000;
        assert!(!pauses.touch_at(lease, second, second + 7));
        // An hour went by while the monotonic clock stood still.
        let slept = 3600 * second + 7;
        assert!(pauses.touch_at(lease, second, second + slept));
        assert!(pauses.touch_at(lease, 2 * second, 2 * second + slept));
        assert!(!pauses.touch_at(lease, 4 * second, 4 * second + slept));
    }

    #[test]
    fn this_machine_has_not_slept_since_the_test_began() {
        assert!(!Pauses::new().touch(Duration::ZERO));
    }
}
