//! Work that nobody waits for lets commits go first.
//!
//! A commit is up to four requests to the disk, one after the other, and each would queue behind one of garbage collection or of a
//! merge. The kernel's priorities do not help: they end at the device, and a thread that has a low one keeps it while it holds a lock.
//! As in `no_wait.rs` the mode belongs to the thread. Outside of it both ways to yield do nothing.
//!
//! ## Invariants
//! - Maintenance yields for half of its time at most, however busy the log is, because it must keep up with writers. A transfer
//!   yields for seven eighths at most. Both limits hold for each part of the work, such as one under a lock.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// How readily work yields.
#[derive(Clone, Copy)]
struct YieldPolicy {
    /// How long it computes between two yields. The kernel would allow 3 to 4 ms, while the threads that it has woken wait.
    slice: Duration,
    /// It yields for at most this many times as long as it works.
    yield_ratio: u32,
}

const MAINTENANCE: YieldPolicy = YieldPolicy { slice: Duration::from_micros(300), yield_ratio: 1 };
/// Many transfers run at once, and most of their yields go to each other. A woken thread may wait for one slice of each, and
/// with the ratio of maintenance they would have no yields left for it.
const TRANSFER: YieldPolicy = YieldPolicy { slice: Duration::from_micros(100), yield_ratio: 7 };

/// A commit may be waiting for room that this work would free.
const WAIT_MAX: Duration = Duration::from_millis(3);

/// Time without yields counts for so long.
const CREDIT: Duration = Duration::from_millis(20);

/// Says whether the one writer of a log is at the disk.
#[derive(Debug, Default)]
pub struct Foreground {
    is_busy: Mutex<bool>,
    ended: Condvar,
}

struct Work {
    behind: Arc<Foreground>,
    policy: YieldPolicy,
    /// From then on it has worked long enough to yield again.
    even_at: Instant,
    running_since: Instant,
    yielded: Duration,
}

thread_local! {
    static WORK: RefCell<Option<Work>> = const { RefCell::new(None) };
}

/// Puts the mode back, also behind a panic.
struct Restore(Option<Work>);

impl Drop for Restore {
    fn drop(&mut self) {
        WORK.set(self.0.take());
    }
}

impl Foreground {
    /// A commit is at the disk.
    pub fn begin(&self) {
        *self.is_busy.lock() = true;
    }

    /// Not any more. All who wait go on, also if the next one begins at once.
    pub fn end(&self) {
        *self.is_busy.lock() = false;
        self.ended.notify_all();
    }

    /// What `work` gives, and for how long it has yielded.
    pub fn in_background<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> (T, Duration) {
        self.run(MAINTENANCE, work)
    }

    /// Runs a part of a transfer in background mode. A transfer reads or writes a whole shard, as a planned copy, a comparison,
    /// a backup or a bulk load does. Writers do not depend on its progress, so it yields more readily than maintenance.
    pub fn run_transfer<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        self.run(TRANSFER, work).0
    }

    fn run<T>(self: &Arc<Self>, policy: YieldPolicy, work: impl FnOnce() -> T) -> (T, Duration) {
        let (behind, began) = (Arc::clone(self), Instant::now());
        let _restore = Restore(WORK.replace(Some(Work {
            behind,
            policy,
            even_at: began,
            running_since: began,
            yielded: Duration::ZERO,
        })));
        (work(), WORK.take().map_or(Duration::ZERO, |work| work.yielded))
    }
}

impl Work {
    fn pause(&mut self, wait: impl FnOnce(&Foreground)) {
        let now = Instant::now();
        if self.even_at <= now {
            wait(&self.behind);
            self.record_wait(now, now.elapsed());
        }
    }

    fn record_wait(&mut self, began: Instant, waited: Duration) {
        // More than that, and the whole process was stopped. It must not go without yields for as long again.
        let counted = waited.min(CREDIT);
        self.yielded += counted;
        let credit = (began - self.even_at).min(CREDIT);
        self.even_at = began + waited + counted / self.policy.yield_ratio - credit;
    }
}

/// Suspends background mode for a part of the work that a request may be waiting for.
pub fn without_yielding<T>(work: impl FnOnce() -> T) -> T {
    let _restore = Restore(WORK.take());
    work()
}

/// Places the yield points of a loop over rows. Reading the clock for every small row would slow the loop down.
#[derive(Debug, Default)]
pub struct RowYielder {
    /// The rows and their bytes since the last yield of the processor.
    rows: usize,
    bytes: usize,
    /// The bytes since the last yield of the disk.
    disk_bytes: usize,
}

impl RowYielder {
    const CPU_ROWS: usize = 32;
    const CPU_BYTES: usize = 16 << 10;
    const DISK_BYTES: usize = 256 << 10;

    /// Counts a row of which the loop has handled `bytes`, and yields if that is due. The rules of [`yield_disk`] apply.
    #[inline]
    pub fn count_row(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += bytes;
        if self.rows < Self::CPU_ROWS && self.bytes < Self::CPU_BYTES {
            return;
        }
        self.disk_bytes += self.bytes;
        (self.rows, self.bytes) = (0, 0);
        if self.disk_bytes < Self::DISK_BYTES {
            yield_cpu();
        } else {
            self.disk_bytes = 0;
            yield_disk();
        }
    }
}

/// True while this thread yields. It should then ask the disk for little at a time; otherwise large requests are cheaper.
pub fn is_in_background() -> bool {
    WORK.with_borrow(Option::is_some)
}

/// To be called before a sync, a discard, or a large read or write; never under a lock that a commit needs.
pub fn yield_disk() {
    // What memory answers is all computation.
    yield_cpu();
    let wait = |foreground: &Foreground| {
        let mut is_busy = foreground.is_busy.lock();
        if *is_busy {
            foreground.ended.wait_for(&mut is_busy, WAIT_MAX);
        }
    };
    WORK.with_borrow_mut(|work| work.as_mut().map(|work| work.pause(wait)));
}

/// To be called often in a long computation; never under a lock that a request needs.
pub fn yield_cpu() {
    WORK.with_borrow_mut(|work| {
        if let Some(work) = work.as_mut().filter(|work| work.running_since.elapsed() > work.policy.slice) {
            work.pause(|_| std::thread::yield_now());
            work.running_since = Instant::now();
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work(policy: YieldPolicy, even_at: Instant) -> Work {
        Work { behind: Arc::default(), policy, even_at, running_since: even_at, yielded: Duration::ZERO }
    }

    #[test]
    fn work_that_has_yielded_for_half_of_its_time_goes_on() {
        let began = Instant::now();
        for (owed, may_wait) in [(Duration::ZERO, true), (Duration::from_secs(86_400), false)] {
            let mut has_waited = false;
            work(MAINTENANCE, began + owed).pause(|_| has_waited = true);
            assert_eq!(has_waited, may_wait);
        }
    }

    #[test]
    fn a_transfer_owes_less_work_for_a_wait_than_maintenance_and_every_wait_is_followed_by_work() {
        let owed = |policy, waited| {
            let began = Instant::now();
            let mut work = work(policy, began);
            work.record_wait(began, waited);
            work.even_at - (began + waited)
        };
        let (short, long) = (Duration::from_millis(7), Duration::from_secs(60));
        assert_eq!([owed(MAINTENANCE, short), owed(TRANSFER, short)], [short, short / 7]);
        assert_eq!([owed(MAINTENANCE, long), owed(TRANSFER, long)], [CREDIT, CREDIT / 7]);
    }

    #[test]
    fn background_mode_resumes_after_a_part_that_does_not_yield() {
        let modes = || [is_in_background(), without_yielding(is_in_background), is_in_background()];
        assert_eq!(Arc::new(Foreground::default()).run_transfer(modes), [true, false, true]);
    }

    #[test]
    fn a_loop_reaches_a_yield_point_after_many_small_rows_or_one_large_row() {
        let rows_until_yield = |bytes| {
            let mut yielder = RowYielder::default();
            (1..1000).find(|_| {
                yielder.count_row(bytes);
                yielder.rows == 0
            })
        };
        assert_eq!([0, 4 << 10, 1 << 20].map(rows_until_yield), [Some(32), Some(4), Some(1)]);
    }

    #[test]
    fn work_waits_for_a_commit_but_not_for_ever_and_leaves_its_thread_as_it_was() {
        let foreground = Arc::new(Foreground::default());
        foreground.begin();
        std::thread::scope(|scope| {
            let waker = scope.spawn(|| while !foreground.ended.notify_one() {});
            while !waker.is_finished() {
                foreground.in_background(yield_disk);
            }
        });
        foreground.in_background(yield_disk);
        assert!(!is_in_background());
    }
}
