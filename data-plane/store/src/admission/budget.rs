//! Bytes that requests and their answers hold together. Taking is one atomic step; a permit gives back when
//! dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Who waits for the whole needs more than the permits of small requests give back.
const WAKES_BYTES: u64 = 64 << 10;

/// So many parties that give nothing back can hold the whole.
const PARTS: u64 = 4;

/// A bound on bytes in use. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    limit: AtomicU64,
    used: AtomicU64,
    freed: Notify,
    /// How many wait for `freed`. Notifying takes a lock, even if nobody waits.
    waiting: AtomicUsize,
    /// Permits of so many bytes wake those who wait.
    wakes_bytes: u64,
    whole: Option<Budget>,
}

impl Inner {
    fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed).max(self.whole.as_ref().map_or(0, |whole| whole.limit() / PARTS))
    }
}

/// Bytes taken from a budget.
#[derive(Debug)]
pub struct Permit {
    budget: Budget,
    bytes: u64,
}

impl Budget {
    /// At most `limit` bytes at once; one larger request may run alone.
    pub fn new(limit: u64) -> Self {
        Self::within(limit, WAKES_BYTES, None)
    }

    /// The part of one party. What it takes counts for both, and is refused when either has no more.
    /// It has a quarter of what the whole has at the moment, and at least `limit`.
    pub fn part(&self, limit: u64) -> Self {
        // Few wait for it, and for little. IMPORTANT: not 0. A take that fails drops an empty permit, so whoever waits would
        // wake itself, for ever, on a thread that should send the answers which it waits for.
        Self::within(limit, 1, Some(self.clone()))
    }

    fn within(limit: u64, wakes_bytes: u64, whole: Option<Budget>) -> Self {
        let (used, freed, waiting) = Default::default();
        Self(Arc::new(Inner { limit: limit.into(), used, freed, waiting, wakes_bytes, whole }))
    }

    /// The most that may be in use.
    pub fn limit(&self) -> u64 {
        self.0.limit()
    }

    /// What is taken stays so.
    pub fn set_limit(&self, limit: u64) {
        self.0.limit.store(limit, Ordering::Relaxed);
    }

    /// True when `bytes` more fit here, whatever is left of the whole.
    pub fn has_room(&self, bytes: u64) -> bool {
        let used = self.used();
        used == 0 || used.saturating_add(bytes) <= self.limit()
    }

    /// Takes `bytes`, or nothing when that is too much now.
    pub fn take(&self, bytes: u64) -> Option<Permit> {
        let mut permit = self.nothing();
        permit.add(bytes).then_some(permit)
    }

    /// The same, waiting a little for others to end. Cancel safe.
    pub async fn take_by(&self, bytes: u64, until: Instant) -> Option<Permit> {
        // A part that has room is waiting for its whole.
        let short = &*self.0.whole.as_ref().filter(|_| self.has_room(bytes)).unwrap_or(self).0;
        short.waiting.fetch_add(1, Ordering::SeqCst);
        let _waiting = Waiting(short);
        loop {
            // IMPORTANT: listen first, or what is freed between the two is missed.
            let freed = short.freed.notified();
            if let Some(permit) = self.take(bytes) {
                return Some(permit);
            }
            timeout_at(until, freed).await.ok()?;
        }
    }

    /// A permit for no bytes.
    pub fn nothing(&self) -> Permit {
        Permit { budget: self.clone(), bytes: 0 }
    }

    /// Bytes in use.
    pub fn used(&self) -> u64 {
        self.0.used.load(Ordering::Relaxed)
    }

    /// It and what it is a part of.
    fn levels(&self) -> impl Iterator<Item = &Inner> {
        std::iter::successors(Some(self), |budget| budget.0.whole.as_ref()).map(|budget| &*budget.0)
    }

    fn uncount(&self, bytes: u64) {
        for level in self.levels() {
            level.used.fetch_sub(bytes, Ordering::SeqCst);
        }
    }

    fn give_back(&self, bytes: u64) {
        if bytes == 0 {
            return;
        }
        self.uncount(bytes);
        let wakes = |level: &&Inner| bytes >= level.wakes_bytes && level.waiting.load(Ordering::SeqCst) > 0;
        for level in self.levels().filter(wakes) {
            level.freed.notify_waiters();
        }
    }
}

impl Permit {
    /// Takes over the bytes of another permit of the same budget, so that both are given back in one step.
    pub fn merge(&mut self, mut other: Permit) {
        debug_assert!(Arc::ptr_eq(&self.budget.0, &other.budget.0));
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Moves up to `bytes` into a new permit.
    pub fn split(&mut self, bytes: u64) -> Permit {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Permit { budget: self.budget.clone(), bytes }
    }

    /// Takes more, or nothing more when that is too much now.
    pub fn add(&mut self, bytes: u64) -> bool {
        self.add_beside(bytes, 0)
    }

    /// Like `add`, but the request also counts as alone while other permits hold at most `others_max`.
    pub fn add_beside(&mut self, bytes: u64, others_max: u64) -> bool {
        let mut fits = true;
        for level in self.budget.levels() {
            let before = level.used.fetch_add(bytes, Ordering::SeqCst);
            // Only ours: whatever it needs, it runs alone.
            let alone = before <= self.bytes + others_max;
            fits &= alone || before.saturating_add(bytes) <= level.limit();
        }
        if fits {
            self.bytes += bytes;
        } else {
            self.budget.uncount(bytes);
        }
        fits
    }

    /// What it has taken.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts what is really held, be it more than the limit: it is there.
    pub fn settle(&mut self, bytes: u64) {
        for level in self.budget.levels() {
            level.used.fetch_add(bytes, Ordering::Relaxed);
        }
        self.budget.give_back(std::mem::replace(&mut self.bytes, bytes));
    }
}

/// Counts a caller of `take_by` until it is dropped.
struct Waiting<'a>(&'a Inner);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.give_back(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_shrinks_with_its_whole() {
        let whole = Budget::new(400);
        let part = whole.part(10);
        let _held = part.take(20).expect("it fits");
        assert!(part.take(80).is_some());
        whole.set_limit(100);
        assert!(part.take(6).is_none() && part.take(5).is_some());
    }
    use std::time::Duration;

    #[test]
    fn what_does_not_fit_is_refused_and_dropping_gives_back() {
        let budget = Budget::new(100);
        let first = budget.take(60).expect("fits");
        assert!(budget.take(60).is_none());
        assert_eq!(budget.used(), 60);
        drop(first);
        assert!(budget.take(100).is_some());
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn one_request_that_is_larger_than_the_limit_runs_alone() {
        let budget = Budget::new(100);
        let large = budget.take(500).expect("alone");
        assert!(budget.take(1).is_none());
        drop(large);
        let mut growing = budget.take(50).expect("fits");
        assert!(growing.add(500), "nobody else is there");
        let mut other = budget.nothing();
        assert!(!other.add(1));
        growing.settle(70);
        assert!(other.add(30) && !other.add(1));
    }

    #[test]
    fn one_party_takes_no_more_than_its_part() {
        let whole = Budget::new(100);
        let (greedy, other) = (whole.part(40), whole.part(40));
        let held = greedy.take(40).expect("fits");
        assert!(greedy.take(1).is_none());
        assert!(other.take(40).is_some_and(|_| whole.used() == 80));
        let rest = whole.take(50).expect("fits");
        assert!(other.take(11).is_none(), "the whole is in use");
        drop((held, rest));
        assert_eq!((whole.used(), greedy.used(), other.used()), (0, 0, 0));
    }

    #[test]
    fn who_waits_for_a_part_that_is_used_up_does_not_wake_itself() {
        let part = Budget::new(100).part(40);
        let _held = part.take(40).expect("fits");
        let freed = part.0.freed.notified();
        assert!(part.take(1).is_none());
        assert!(futures::FutureExt::now_or_never(freed).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_is_served_when_others_end_and_gives_up_in_time() {
        let budget = Budget::new(WAKES_BYTES);
        let held = budget.take(WAKES_BYTES).expect("fits");
        let until = Instant::now() + Duration::from_secs(1);
        assert!(budget.take_by(1, until).await.is_none());
        let waits = budget.take_by(WAKES_BYTES, until + Duration::from_secs(1));
        let frees = async { drop(held) };
        let (served, ()) = tokio::join!(waits, frees);
        assert!(served.is_some());
    }
}
