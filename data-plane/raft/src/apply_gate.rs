//! Keeps a replica from applying entries for a moment, so that several groups can be read at one instant.
//!
//! Replication, elections and lease reads continue during a hold. Holds do not wait for each other. Nothing depends on a hold
//! for safety: its holder checks afterwards that the state machine has not moved.

use crate::Group;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Entries wait for holds during at most one in this many parts of the time, if holders respect [`Group::next_hold_at`].
const TIME_PARTS: u32 = 10;
/// Holds may use their part of this much earlier time.
const CREDIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct ApplyGate {
    /// Leaf lock.
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    holds: usize,
    applies: usize,
    /// The waits of entries so far have used the holds' part of the time up to here.
    used_until: Option<Instant>,
    /// An entry has been waiting since then.
    waiting_since: Option<Instant>,
}

impl State {
    /// Includes the wait in progress. Otherwise overlapping holds could keep an entry waiting for ever.
    fn used_until(&self) -> Option<Instant> {
        let Some(began) = self.waiting_since else { return self.used_until };
        let earliest = began.checked_sub(CREDIT).unwrap_or(began);
        Some(self.used_until.map_or(earliest, |used| used.max(earliest)) + began.elapsed() * TIME_PARTS)
    }
}

/// Charges an entry's wait to the holds when it is dropped.
struct Waiting<'a>(&'a ApplyGate);

impl<'a> Waiting<'a> {
    fn begin(gate: &'a ApplyGate) -> Self {
        gate.state.lock().waiting_since.get_or_insert_with(Instant::now);
        Self(gate)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        (state.used_until, state.waiting_since) = (state.used_until(), None);
    }
}

/// An apply is in progress until this is dropped.
pub(crate) struct Passage<'a>(&'a ApplyGate);

/// The replica begins to apply no further entry until this is dropped.
pub struct ApplyHold(Arc<ApplyGate>);

impl ApplyGate {
    /// Waits until there is no hold.
    pub async fn pass(&self) -> Passage<'_> {
        if !self.try_pass() {
            let _waiting = Waiting::begin(self);
            // Boxed, because few entries wait.
            Box::pin(self.wait_until(|| self.try_pass())).await;
        }
        Passage(self)
    }

    fn try_pass(&self) -> bool {
        let mut state = self.state.lock();
        state.applies += usize::from(state.holds == 0);
        state.holds == 0
    }

    async fn wait_until(&self, is_done: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_done() {
                return;
            }
            changed.await;
        }
    }

    fn hold(self: &Arc<Self>) -> ApplyHold {
        self.state.lock().holds += 1;
        ApplyHold(Arc::clone(self))
    }

    fn next_hold_at(&self) -> Option<Instant> {
        self.state.lock().used_until().filter(|until| *until > Instant::now())
    }
}

impl Drop for Passage<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.applies -= 1;
        if state.holds > 0 {
            drop(state);
            self.0.changed.notify_waiters();
        }
    }
}

impl ApplyHold {
    /// Waits for the end of an apply that began before the hold.
    pub async fn settled(&self) {
        self.0.wait_until(|| self.0.state.lock().applies == 0).await;
    }
}

impl Drop for ApplyHold {
    fn drop(&mut self) {
        self.0.state.lock().holds -= 1;
        self.0.changed.notify_waiters();
    }
}

impl Group {
    /// Stops applying entries until the result is dropped. Writes wait meanwhile, so the caller must bound that time.
    pub fn hold_applies(&self) -> ApplyHold {
        self.inner.shared.gate().hold()
    }

    /// Returns the time before which no hold should begin, if earlier holds have delayed this replica's entries too much.
    pub fn next_hold_at(&self) -> Option<Instant> {
        self.inner.shared.gate().next_hold_at()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::pin::pin;

    #[tokio::test(start_paused = true)]
    async fn an_apply_waits_for_all_holds_and_a_hold_for_the_apply_in_progress() {
        let gate = Arc::new(ApplyGate::default());
        let running = gate.pass().await;
        let (first, second) = (gate.hold(), gate.hold());
        assert!(first.settled().now_or_never().is_none());
        drop(running);
        first.settled().await;
        let mut next = pin!(gate.pass());
        drop(first);
        assert!(next.as_mut().now_or_never().is_none());
        drop(second);
        assert!(next.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn overlapping_holds_are_refused_before_they_starve_an_entry() {
        let gate = Arc::new(ApplyGate::default());
        let _hold = gate.hold();
        let mut entry = pin!(gate.pass());
        assert!(entry.as_mut().now_or_never().is_none());
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(gate.next_hold_at(), None);
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert!(gate.next_hold_at().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn holds_that_delay_entries_get_a_tenth_of_the_time() {
        let (gate, began) = (Arc::new(ApplyGate::default()), Instant::now());
        for _ in 0..20 {
            if let Some(at) = gate.next_hold_at() {
                tokio::time::sleep_until(at).await;
            }
            let hold = gate.hold();
            let release = async move {
                tokio::time::sleep(Duration::from_millis(50)).await;
                drop(hold);
            };
            drop(tokio::join!(gate.pass(), release));
        }
        // Nineteen holds have been paid for, two of them by the credit.
        assert!((8500..8700).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    }
}
