//! When a commit waits for more callers. Pure; time is passed in.
//!
//! Callers that come again as soon as they are answered fall into two halves that take turns, with a sync for each. So after a
//! commit that had a crowd, the next waits until most of that is back, and at most thrice as long as the last one took. The journal of ext4
//! does the same. Few callers never wait, nor do large commits, whose cost is their bytes.
//!
//! Callers that come at their own pace gain nothing by it. At most four fifths of their crowd arrive in time, and then waiting rests.

use std::time::{Duration, Instant};

/// A commit waits at most so many times as long as the last one took.
pub(crate) const WAIT_FACTOR: u32 = 3;
const CROWD_MIN: usize = 16;
/// After so many more waits in vain than good ones, so many commits do not wait.
const MISSES_MAX: u32 = 32;
const REST_COMMITS: u32 = 512;
/// After a rest so few are enough for the next.
const MISSES_AGAIN: u32 = 8;
/// Measured with values of 4 KiB: 256 KiB cost 7 % of the throughput, and 64 KiB add a third to the p99.
const LARGE_BYTES: usize = 96 << 10;

#[derive(Debug, Default)]
pub(crate) struct Gather {
    /// Callers that the writer has not taken yet, and those that it took last.
    waiting: usize,
    taken: usize,
    /// Both together, when the last sync ended. It falls slowly.
    crowd: usize,
    /// The writer has set itself a timer.
    has_timer: bool,
    misses: u32,
    /// Commits that are left of a rest.
    rest: u32,
}

impl Gather {
    pub fn came(&mut self) {
        self.waiting += 1;
    }

    pub fn took(&mut self, queued_bytes: usize) {
        let is_miss = self.wants_more(queued_bytes) && 6 * self.waiting < 5 * self.crowd;
        let misses =
            if is_miss { self.misses + 1 } else { self.misses.saturating_sub(self.has_timer.into()) };
        let (misses, rest) = match misses {
            MISSES_MAX => (MISSES_MAX - MISSES_AGAIN, REST_COMMITS),
            _ => (misses, self.rest.saturating_sub(1)),
        };
        let has_left = !self.has_timer || 8 * self.waiting < self.crowd;
        let crowd = if has_left { 0 } else { self.crowd };
        *self = Gather { taken: self.waiting, crowd, misses, rest, ..Gather::default() };
    }

    /// Before anybody is answered, so that nobody counts twice.
    pub fn synced(&mut self) {
        // Who has missed a commit is still awaited. Or a few that have the processors would go round and round without the others.
        self.crowd = (self.taken + self.waiting).max(self.crowd * 31 / 32);
    }

    /// The writer could go on, and waits until then at most. Gives for how long from `now`; none: it goes on.
    pub fn wait(&mut self, until: Instant, now: Instant, queued_bytes: usize) -> Option<Duration> {
        self.has_timer = now < until && self.rest == 0 && self.crowd >= CROWD_MIN;
        self.wants_more(queued_bytes).then(|| until - now)
    }

    /// True while the writer need not be woken: it waits for more, and wakes by itself.
    pub fn wants_more(&self, queued_bytes: usize) -> bool {
        let is_back = 16 * self.waiting >= 15 * self.crowd;
        self.has_timer && !is_back && queued_bytes < LARGE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn after(answered: usize, behind: usize) -> Gather {
        let mut gather = Gather::default();
        (0..answered).for_each(|_| gather.came());
        gather.took(0);
        (0..behind).for_each(|_| gather.came());
        gather.synced();
        gather
    }

    #[test]
    fn a_commit_waits_until_most_of_a_crowd_is_back() {
        let (mut gather, now) = (after(16, 16), Instant::now());
        assert!(!gather.wants_more(0), "a writer that sleeps without a timer must be woken");
        assert_eq!(gather.wait(now + MS, now, 0), Some(MS));
        (0..13).for_each(|_| gather.came());
        assert!(gather.wants_more(0));
        gather.came();
        assert!(!gather.wants_more(0));
    }

    /// Callers come while it waits, if it does, and while it is synced. True: it has waited.
    fn commit(gather: &mut Gather, while_waiting: u32, while_syncing: u32) -> bool {
        let now = Instant::now();
        let waits = gather.wait(now + MS, now, 0).is_some();
        (0..while_waiting).filter(|_| waits).for_each(|_| gather.came());
        gather.took(0);
        (0..while_syncing).for_each(|_| gather.came());
        gather.synced();
        waits
    }

    #[test]
    fn callers_that_come_at_their_own_pace_seldom_wait() {
        let mut gather = after(20, 20);
        let waits = (0..10_000).filter(|_| commit(&mut gather, 20 * WAIT_FACTOR, 20)).count();
        assert!((100..300).contains(&waits), "{waits}");
    }

    #[test]
    fn callers_that_miss_a_commit_are_awaited_by_the_next_but_not_a_crowd_that_has_left() {
        let mut gather = after(32, 0);
        assert_eq!([10, 10, 1, 1].map(|back| commit(&mut gather, back, 0)), [true, true, true, false]);
    }

    #[test]
    fn few_callers_large_commits_and_the_first_after_a_pause_do_not_wait() {
        let now = Instant::now();
        assert_eq!(after(8, 7).wait(now + MS, now, 0), None);
        assert_eq!(after(16, 16).wait(now + MS, now, LARGE_BYTES), None);
        assert_eq!(after(16, 16).wait(now, now + MS, 0), None);
    }
}
