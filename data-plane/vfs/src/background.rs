//! Work that nobody waits for lets commits go first.
//!
//! A commit is up to four requests to the disk, one after the other, and each would queue behind one of garbage collection or of a
//! merge. The kernel's priorities do not help: they end at the device, and a thread that has a low one keeps it while it holds a lock.
//! As in `no_wait.rs` the mode belongs to the thread. Outside of it both ways to yield do nothing.
//!
//! ## Invariants
//! - Work yields for half of its time at most, however busy the log is. That holds for each part of it, such as one under a lock.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// The kernel lets a thread compute for 3 to 4 ms, while those that it has woken wait.
const SLICE: Duration = Duration::from_micros(300);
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
    /// Then it has worked for as long as it has yielded.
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
        let (behind, began) = (Arc::clone(self), Instant::now());
        let _restore = Restore(WORK.replace(Some(Work {
            behind,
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
            // More than that, and the whole process was stopped. It must not go without yields for as long again.
            let waited = now.elapsed().min(CREDIT);
            self.yielded += waited;
            self.even_at = now - (now - self.even_at).min(CREDIT) + 2 * waited;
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
        if let Some(work) = work.as_mut().filter(|work| work.running_since.elapsed() > SLICE) {
            work.pause(|_| std::thread::yield_now());
            work.running_since = Instant::now();
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_has_yielded_for_half_of_its_time_goes_on() {
        let began = Instant::now();
        for (owed, may_wait) in [(Duration::ZERO, true), (Duration::from_secs(86_400), false)] {
            let mut has_waited = false;
            Work { behind: Arc::default(), even_at: began + owed, running_since: began, yielded: owed }
                .pause(|_| has_waited = true);
            assert_eq!(has_waited, may_wait);
        }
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
