//! Who waits for which answer on a stream that carries many calls at once.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// How many calls may pass until those that were given up are looked for.
const SWEEP_EVERY: usize = 1024;
/// A search for overdue calls visits all calls. The next search waits this long for each, which bounds their share of the CPU.
const PAUSE_PER_CALL: Duration = Duration::from_micros(5);

/// When a call is overdue. The progress of a slow transfer can postpone that.
#[derive(Clone, Copy, Debug)]
pub struct CallDeadline {
    /// The deadline without any progress.
    pub at: Instant,
    /// How long the call may go on after the latest progress.
    pub timeout: Duration,
    /// Progress does not postpone the deadline beyond this.
    pub latest: Instant,
}

/// Calls under way, by id. Once the stream has ended nobody is taken any more, so that nobody waits in vain.
#[derive(Debug)]
pub struct Waiters<T> {
    // Leaf lock.
    calls: Mutex<Option<Calls<T>>>,
    /// Signals that `next_expiry` has become earlier.
    rescheduled: Notify,
}

#[derive(Debug)]
struct Calls<T> {
    by_id: foldhash::HashMap<u64, (oneshot::Sender<T>, Option<CallDeadline>)>,
    /// When to search for overdue calls next.
    next_expiry: Option<Instant>,
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        let calls = Calls { by_id: Default::default(), next_expiry: None };
        Self { calls: Mutex::new(Some(calls)), rescheduled: Notify::new() }
    }
}

impl<T> Waiters<T> {
    /// Waits for the answer to a call; none: the stream has ended.
    pub fn wait(&self, id: u64) -> Option<oneshot::Receiver<T>> {
        let (tx, rx) = oneshot::channel();
        self.add(id, tx).then_some(rx)
    }

    /// The same for a caller that waits already. False: the stream has ended, and the caller learns so.
    pub fn add(&self, id: u64, waiter: oneshot::Sender<T>) -> bool {
        self.add_with(id, waiter, None)
    }

    /// Like [`Waiters::add`], with a deadline that [`Waiters::expire_stalled`] enforces.
    pub fn add_with(&self, id: u64, waiter: oneshot::Sender<T>, deadline: Option<CallDeadline>) -> bool {
        let mut calls = self.calls.lock();
        let Some(Calls { by_id, next_expiry }) = calls.as_mut() else { return false };
        // Callers that give up may leave their entry behind.
        if by_id.len() % SWEEP_EVERY == SWEEP_EVERY - 1 {
            by_id.retain(|_, (waiter, _)| !waiter.is_closed());
        }
        by_id.insert(id, (waiter, deadline));
        let deadline = deadline.map(|deadline| deadline.at);
        if deadline.is_some_and(|deadline| next_expiry.is_none_or(|next| deadline < next)) {
            *next_expiry = deadline;
            drop(calls);
            self.rescheduled.notify_one();
        }
        true
    }

    /// Answers each call with `late` when its deadline has passed, using one timer for all calls. Never returns: the owner of
    /// the stream runs it beside the code that reads answers.
    ///
    /// The time of the latest progress postpones deadlines. `late` gets true if a call has run out of time although there was progress.
    pub async fn expire_stalled(
        &self,
        latest_progress: impl Fn() -> Option<Instant>,
        late: impl Fn(bool) -> T,
    ) -> std::convert::Infallible {
        loop {
            let next_expiry = self.calls.lock().as_ref().and_then(|calls| calls.next_expiry);
            let rescheduled = self.rescheduled.notified();
            let Some(at) = next_expiry else {
                rescheduled.await;
                continue;
            };
            if tokio::time::timeout_at(at, rescheduled).await.is_err() {
                for (waiter, has_progress) in self.take_overdue(Instant::now(), latest_progress()) {
                    let _gave_up = waiter.send(late(has_progress));
                }
            }
        }
    }

    fn take_overdue(&self, now: Instant, progress: Option<Instant>) -> Vec<(oneshot::Sender<T>, bool)> {
        let mut calls = self.calls.lock();
        let Some(Calls { by_id, next_expiry }) = calls.as_mut() else { return Vec::new() };
        let overdue = by_id.extract_if(|_, (_, deadline)| {
            let Some(CallDeadline { at, timeout, latest }) = deadline else { return false };
            if let Some(progress) = progress {
                *at = (progress + *timeout).min(*latest).max(*at);
            }
            *at <= now
        });
        let has_progress = |deadline: CallDeadline| progress.is_some_and(|at| at + deadline.timeout > now);
        let overdue =
            overdue.map(|(_, (waiter, deadline))| (waiter, deadline.is_some_and(has_progress))).collect();
        let pause = PAUSE_PER_CALL * u32::try_from(by_id.len()).unwrap_or(u32::MAX);
        *next_expiry = by_id
            .values()
            .filter_map(|(_, deadline)| deadline.map(|deadline| deadline.at))
            .min()
            .map(|at| at.max(now + pause));
        overdue
    }

    /// Hands an answer over. One that nobody waits for any more is dropped.
    pub fn answer(&self, id: u64, answer: T) {
        if let Some(waiter) = self.forget(id) {
            let _gave_up = waiter.send(answer);
        }
    }

    /// Its caller gave up, or learns by the drop that there is no answer.
    pub fn forget(&self, id: u64) -> Option<oneshot::Sender<T>> {
        self.calls.lock().as_mut()?.by_id.remove(&id).map(|(waiter, _)| waiter)
    }

    /// True while somebody waits for this answer.
    pub fn is_wanted(&self, id: u64) -> bool {
        self.calls.lock().as_ref().is_some_and(|calls| calls.by_id.contains_key(&id))
    }

    /// The stream has ended: everybody gets `answer`.
    pub fn end(&self, answer: impl Fn() -> T) {
        let left = self.calls.lock().take();
        for (waiter, _) in left.into_iter().flat_map(|calls| calls.by_id.into_values()) {
            let _gave_up = waiter.send(answer());
        }
    }

    /// True once the stream has ended.
    pub fn has_ended(&self) -> bool {
        self.calls.lock().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_gets_its_own_answer_and_the_end_reaches_all_others() {
        let waiters = Waiters::default();
        let (one, two) = (waiters.wait(1).expect("open"), waiters.wait(2).expect("open"));
        waiters.answer(2, "two");
        waiters.answer(9, "nobody asked");
        assert_eq!(two.await, Ok("two"));
        waiters.end(|| "over");
        assert_eq!(one.await, Ok("over"));
        assert!(waiters.wait(3).is_none() && waiters.has_ended());
    }

    #[tokio::test(start_paused = true)]
    async fn progress_postpones_a_deadline_up_to_its_limit() {
        let (waiters, start) = (Waiters::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        let call = async |id: u64, latest| {
            let (waiter, answer) = oneshot::channel();
            let deadline = CallDeadline { at: after(1), timeout: Duration::from_secs(1), latest };
            assert!(waiters.add_with(id, waiter, Some(deadline)));
            (answer.await.expect("an answer"), start.elapsed().as_secs())
        };
        let progress = || Some(Instant::now().min(after(5)));
        let ended = tokio::select! {
            ended = async { tokio::join!(call(1, after(3)), call(2, after(60))) } => ended,
            never = waiters.expire_stalled(progress, |has_progress| has_progress) => match never {},
        };
        assert_eq!(ended, ((true, 3), (false, 6)));
    }

    #[test]
    fn who_gave_up_takes_no_room_for_ever() {
        let waiters = Waiters::<u8>::default();
        for id in 0..10 * SWEEP_EVERY as u64 {
            drop(waiters.wait(id));
        }
        assert!(waiters.calls.lock().as_ref().expect("open").by_id.len() <= SWEEP_EVERY);
    }

    #[tokio::test(start_paused = true)]
    async fn each_call_expires_at_its_own_deadline_whatever_the_order_of_their_arrival() {
        let (waiters, start) = (Waiters::default(), Instant::now());
        let call = async |id: u64, after_ms: u64, deadline_ms: Option<u64>| {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            let (waiter, answer) = oneshot::channel();
            let at = deadline_ms.map(|ms| start + Duration::from_millis(ms));
            assert!(waiters.add_with(
                id,
                waiter,
                at.map(|at| CallDeadline { at, timeout: Duration::ZERO, latest: at })
            ));
            (answer.await.expect("an answer"), start.elapsed().as_millis())
        };
        let answering = async {
            for (id, after_ms) in [(3, 50), (4, 9_950)] {
                tokio::time::sleep(Duration::from_millis(after_ms)).await;
                waiters.answer(id, "answered");
            }
        };
        let calls = async {
            tokio::join!(
                call(1, 0, Some(900)),
                call(2, 10, Some(300)),
                call(3, 20, Some(100)),
                call(4, 0, None),
                answering
            )
        };
        let (first, second, third, fourth, ()) = tokio::select! {
            calls = calls => calls,
            never = waiters.expire_stalled(|| None, |_| "late") => match never {},
        };
        assert_eq!([first, second], [("late", 900), ("late", 300)]);
        assert_eq!([third, fourth], [("answered", 50), ("answered", 10_000)]);
    }
}
