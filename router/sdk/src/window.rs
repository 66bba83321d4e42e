//! Limits the small writes that a client has in flight to one store, while that store is overloaded.
//!
//! There is no limit until the store refuses a write with `store_is_overloaded`. The place of a refused write is not filled
//! again, so the window shrinks within one round trip to what the store accepts. While callers wait, successes widen it again.
//! Other refusals, such as those for one shard or one table, leave it as it is.
//!
//! The oldest call gets the next place, so a call that was refused does not lose its turn.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

const LIMIT_MIN: usize = 4;
/// The window grows by one place after this many successes.
const SUCCESSES_PER_PLACE: u32 = 8;
/// After this long without a refusal the window doubles with each round trip, and it ends as soon as nobody waits.
const RECOVERED_AFTER: Duration = Duration::from_secs(2);
/// A store that has refused a write this recently is alive.
const BUSY_FOR: Duration = Duration::from_millis(500);
/// How long a refused write keeps its place if the window cannot shrink any further.
const REFUSED_PAUSE: Duration = Duration::from_millis(20);

/// The start of a call, and a number that makes the key unique.
type WaiterKey = (Instant, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Succeeded,
    Overloaded,
    Other,
}

/// The size of a window. Pure; time is passed in.
#[derive(Debug, Default)]
struct Size {
    in_flight: usize,
    /// The limit, and the time of the latest refusal.
    limited: Option<(usize, Instant)>,
    successes: u32,
}

impl Size {
    fn has_room(&self) -> bool {
        self.limited.is_none_or(|(limit, _)| self.in_flight < limit)
    }

    fn finish(&mut self, outcome: Outcome, has_waiters: bool, now: impl FnOnce() -> Instant) {
        self.in_flight -= 1;
        if outcome == Outcome::Overloaded {
            let limit = self.limited.map_or(self.in_flight, |(limit, _)| limit.min(self.in_flight));
            self.limited = Some((limit.max(LIMIT_MIN), now()));
            return;
        }
        let Some((limit, refused_at)) = &mut self.limited else { return };
        let has_recovered = now().saturating_duration_since(*refused_at) >= RECOVERED_AFTER;
        match (has_recovered, has_waiters) {
            (true, false) => self.limited = None,
            (true, true) => *limit += 1,
            (false, true) if outcome == Outcome::Succeeded => {
                self.successes = (self.successes + 1) % SUCCESSES_PER_PLACE;
                *limit += usize::from(self.successes == 0);
            }
            (false, _) => {}
        }
    }
}

#[derive(Debug, Default)]
struct State {
    size: Size,
    /// Not empty only while the window is full.
    waiters: BTreeMap<WaiterKey, oneshot::Sender<()>>,
    next_number: u64,
}

/// Leaf lock.
#[derive(Debug, Default)]
pub(crate) struct WriteWindow(Mutex<State>);

/// A place in the window, or in the queue for one. Dropping it gives the place up.
pub(crate) struct WindowPermit<'a> {
    window: &'a WriteWindow,
    queued: Option<WaiterKey>,
    pub outcome: Outcome,
}

impl WindowPermit<'_> {
    pub fn has_waited(&self) -> bool {
        self.queued.is_some()
    }

    /// Waits before a refused write gives up a place that would be filled again at once. Otherwise a store that refuses
    /// everything would be asked as fast as it can answer.
    pub async fn pause_after_refusal(&self, deadline: Instant) {
        let is_smallest = self.window.0.lock().size.in_flight <= LIMIT_MIN;
        if is_smallest {
            Box::pin(tokio::time::sleep_until(deadline.min(Instant::now() + REFUSED_PAUSE))).await;
        }
    }
}

impl WriteWindow {
    /// Waits for a place for a call that began at `started`. Returns `None` if there is none before `until`. Cancel safe.
    pub async fn acquire(&self, started: Instant, until: Instant) -> Option<WindowPermit<'_>> {
        let (key, granted) = {
            let mut state = self.0.lock();
            if state.size.has_room() {
                state.size.in_flight += 1;
                return Some(WindowPermit { window: self, queued: None, outcome: Outcome::Other });
            }
            state.next_number += 1;
            let (key, (grant, granted)) = ((started, state.next_number), oneshot::channel());
            state.waiters.insert(key, grant);
            (key, granted)
        };
        let permit = WindowPermit { window: self, queued: Some(key), outcome: Outcome::Other };
        // Boxed, because few calls wait.
        Box::pin(tokio::time::timeout_at(until, granted)).await.is_ok().then_some(permit)
    }

    /// Returns true if a write would have to wait.
    pub fn is_full(&self) -> bool {
        !self.0.lock().size.has_room()
    }

    /// Returns true if the store has only just said that it is overloaded.
    pub fn is_store_busy(&self) -> bool {
        self.0.lock().size.limited.is_some_and(|(_, refused_at)| refused_at.elapsed() < BUSY_FOR)
    }
}

impl Drop for WindowPermit<'_> {
    fn drop(&mut self) {
        let State { size, waiters, .. } = &mut *self.window.0.lock();
        if self.queued.is_some_and(|key| waiters.remove(&key).is_some()) {
            return;
        }
        size.finish(self.outcome, !waiters.is_empty(), Instant::now);
        while size.has_room()
            && let Some((_, grant)) = waiters.pop_first()
        {
            size.in_flight += 1;
            // A waiter that has just given up returns the place when its permit is dropped.
            let _gone = grant.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn the_window_shrinks_to_what_the_store_takes_and_grows_again() {
        let (mut size, now) = (Size { in_flight: 1000, ..Size::default() }, Instant::now());
        size.finish(Outcome::Other, false, || now);
        assert!(size.limited.is_none(), "only overload limits it");
        (0..899).for_each(|_| size.finish(Outcome::Overloaded, true, || now));
        assert_eq!((size.limited, size.has_room()), (Some((100, now)), false));
        (0..2 * SUCCESSES_PER_PLACE).for_each(|_| size.finish(Outcome::Succeeded, true, || now));
        (0..2 * SUCCESSES_PER_PLACE).for_each(|_| size.finish(Outcome::Succeeded, false, || now));
        assert_eq!(size.limited, Some((102, now)));
        (0..10).for_each(|_| size.finish(Outcome::Other, true, || now + RECOVERED_AFTER));
        assert_eq!(size.limited, Some((112, now)));
        size.finish(Outcome::Succeeded, false, || now + RECOVERED_AFTER);
        assert!(size.limited.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_call_gets_the_next_place_and_no_place_is_lost() {
        let (window, now) = (WriteWindow::default(), Instant::now());
        let acquire =
            |ms| Box::pin(window.acquire(now + Duration::from_millis(ms), now + Duration::from_secs(1)));
        acquire(0).await.expect("there is no limit").outcome = Outcome::Overloaded;
        let mut held: Vec<_> = std::iter::from_fn(|| acquire(0).now_or_never()?).collect();
        assert_eq!(held.len(), LIMIT_MIN);
        let [mut newer, mut older, mut cancelled] = [3, 2, 1].map(acquire);
        assert!(
            [&mut newer, &mut older, &mut cancelled].into_iter().all(|call| call.now_or_never().is_none())
        );
        held.pop();
        drop(cancelled);
        held.push(older.await.expect("it gets the place of the cancelled call"));
        assert!(newer.await.is_none(), "its time is over");
        drop(held);
        let state = window.0.lock();
        assert_eq!((state.size.in_flight, state.waiters.len()), (0, 0));
    }
}
