//! What to do after an attempt that did not answer. Pure: time and chance are passed in.
//!
//! ```text
//! a call       10 s by default; its attempts 1 s, 2 s, then 4 s each, and longer for a large request or a slow transfer
//! a round      every replica of the shard once; between rounds 2 to 200 ms, or to 500 ms where a store is busy
//! a store      three failures in a row keep it out for 0.5 to 5 s
//! a client     over its budget of retries (10 % of successes and 10/s) it slows down, and does not fail
//! ```

use std::time::{Duration, Instant};
use undb_proto::v1::{self, ErrorCode};

use crate::Error;

/// What an attempt ran into.
#[derive(Clone, Debug)]
pub(crate) enum Trouble {
    /// The store answered with an error.
    Wire(v1::Error),
    /// The stream to the store broke, or there was none. `sent`: the request may have got through.
    Lost { sent: bool, reason: String },
    /// No answer in this attempt's time.
    TimedOut,
    /// The same from a store that is alive but overloaded, so no other replica would do better.
    Slow,
    /// The call's deadline came while a slow transfer on the connection was still advancing.
    SlowTransfer,
    /// An overloaded store has refused a write, and the client's window for that store delays the next attempt.
    Throttled,
    /// It had no turn among the large requests to its store, or no place in the window of writes.
    Unsent,
}

impl Trouble {
    /// True when a write may have been applied by this attempt.
    pub(crate) fn leaves_doubt(&self) -> bool {
        match self {
            Trouble::Wire(error) => error.code().kind() == undb_proto::ErrorKind::Unknown,
            Trouble::Lost { sent, .. } => *sent,
            Trouble::TimedOut | Trouble::Slow | Trouble::SlowTransfer => true,
            Trouble::Throttled | Trouble::Unsent => false,
        }
    }

    /// Returns true if the store serves requests, but has too many.
    pub(crate) fn is_overload(&self) -> bool {
        match self {
            Trouble::Wire(error) => {
                error.store_is_overloaded
                    || matches!(error.code(), ErrorCode::ServerBusy | ErrorCode::QuotaExceeded)
            }
            Trouble::Lost { .. } | Trouble::TimedOut => false,
            Trouble::Slow | Trouble::SlowTransfer | Trouble::Throttled | Trouble::Unsent => true,
        }
    }

    /// For metrics; from a closed set.
    pub(crate) fn label(&self) -> &'static str {
        match self {
            Trouble::Wire(error) => error.code().as_str_name(),
            Trouble::Lost { .. } => "LOST",
            Trouble::TimedOut | Trouble::Slow | Trouble::SlowTransfer => "TIMED_OUT",
            Trouble::Throttled => ErrorCode::ServerBusy.as_str_name(),
            Trouble::Unsent => "UNSENT",
        }
    }
}

impl std::fmt::Display for Trouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Trouble::Wire(error) if error.message.is_empty() => f.write_str(error.code().as_str_name()),
            Trouble::Wire(error) => write!(f, "{}: {}", error.code().as_str_name(), error.message),
            Trouble::Lost { reason, .. } => write!(f, "connection lost: {reason}"),
            Trouble::TimedOut => f.write_str("a store did not answer in time"),
            Trouble::Slow => f.write_str("an overloaded store did not answer in time"),
            Trouble::SlowTransfer => {
                f.write_str("data was still moving over a slow connection; raise the timeout")
            }
            Trouble::Throttled => f.write_str("SERVER_BUSY: the store is overloaded with writes"),
            Trouble::Unsent => f.write_str("too many requests are waiting for this store; try again later"),
        }
    }
}

/// What to do next.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Ask this leader, at once.
    Leader { replica: u64, term: u64 },
    /// Ask another replica of the shard, at once while there is one that was not asked.
    Other,
    /// Take over the shards that the answer carries; if they bring nothing new, refresh the route.
    Learn,
    /// Refresh the route, then go on.
    Refresh,
    /// The same again at once.
    Again,
    /// The same again after at least this long.
    Wait(Duration),
    /// The same again after just this long, which the store has reckoned; if the call has less time, it ends with this.
    Turn(Duration, Error),
    /// The same, for what is over in moments and costs the store nothing to say.
    Soon(Duration),
    /// The call is over.
    Stop(Error),
}

/// The behaviour for each kind of trouble: one line a code.
pub(crate) fn next_step(trouble: &Trouble) -> Step {
    let error = match trouble {
        Trouble::Lost { .. } | Trouble::TimedOut => return Step::Other,
        Trouble::Slow | Trouble::SlowTransfer => return Step::Wait(Duration::ZERO),
        Trouble::Throttled => return Step::Again,
        Trouble::Unsent => {
            let (code, message) = (ErrorCode::ServerBusy, trouble.to_string());
            return Step::Stop(Error::Unavailable { code, message });
        }
        Trouble::Wire(error) => error,
    };
    let wait = Duration::from_millis(u64::from(error.retry_after_ms));
    match error.code() {
        ErrorCode::NotLeader if error.leader_replica_id != 0 => {
            Step::Leader { replica: error.leader_replica_id, term: error.term }
        }
        ErrorCode::NotLeader => Step::Other,
        ErrorCode::EpochNotMatch => Step::Learn,
        ErrorCode::Splitting => Step::Soon(wait),
        ErrorCode::ShardNotFound | ErrorCode::StoreMismatch | ErrorCode::Fenced => Step::Refresh,
        ErrorCode::QuotaExceeded if !wait.is_zero() => Step::Turn(wait, Error::from_wire(error)),
        ErrorCode::ServerBusy
        | ErrorCode::QuotaExceeded
        | ErrorCode::ReadIndexNotReady
        | ErrorCode::RecoveryInProgress
        | ErrorCode::Frozen => Step::Wait(wait),
        ErrorCode::Unavailable => Step::Other,
        // The id makes asking again safe: a store that applied it answers with what it did.
        ErrorCode::Ambiguous | ErrorCode::DeadlineExceeded => Step::Wait(wait),
        // TOO_OLD, and all that will not change.
        _ => Step::Stop(Error::from_wire(error)),
    }
}

/// True when this refusal comes from the shard's own state, after it looked the request id up: then no
/// earlier attempt was applied either.
pub(crate) fn settles_doubt(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::WrongKind | ErrorCode::NotAnInteger | ErrorCode::Overflow | ErrorCode::NotPrimary
    )
}

const BACKOFF_FIRST: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The pause before round `round` (from 0): doubles from 2 ms to 500 ms, drawn from its upper half so
/// that clients spread. `draw` is in [0, 1).
pub(crate) fn backoff(round: u32, draw: f64) -> Duration {
    let full = BACKOFF_FIRST.saturating_mul(1 << round.min(8)).min(BACKOFF_MAX);
    full.mul_f64(0.5 + draw.clamp(0.0, 1.0) / 2.0)
}

/// A split is waited for in such pauses, outside of the budget, for so long. All calls to a busy shard meet it at once.
pub(crate) const SOON_PAUSE_MAX: Duration = Duration::from_millis(20);
pub(crate) const SOON_FOR: Duration = Duration::from_secs(1);

/// While a shard elects, its replicas refuse at next to no cost, and every pause is added to the failover.
const LEADERLESS_PAUSE_MAX: Duration = Duration::from_millis(200);

/// The longest pause after a round that found no leader. Drawn, since the calls of many shards lose theirs at once.
pub(crate) fn leaderless_pause_max(draw: f64) -> Duration {
    LEADERLESS_PAUSE_MAX.mul_f64(0.75 + draw.clamp(0.0, 1.0) / 4.0)
}

/// What one of several large writers gets of a cluster that has too much to do: stores took 7 MiB a second from all
/// of them. Whoever gives up sooner sends the same again, and the cluster does nothing else. A store that is gone is
/// not waited for: keep-alive ends its stream after 4 s.
const BYTES_PER_SECOND: f64 = (1 << 20) as f64;

/// How long attempt `attempt` (from 0) may take: `first` and what a request of `bytes` needs on top, then twice
/// that, four times, no more.
pub(crate) fn attempt_timeout(first: Duration, bytes: usize, attempt: u32) -> Duration {
    let sending = Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND);
    (first + sending).saturating_mul(1 << attempt.min(2))
}

/// Retries earn their right from successes: 10 % of them, plus ten a second. A client over its budget
/// goes on at the slowest pace instead of failing, so that a failover is ridden out and a storm is not fed.
#[derive(Debug)]
pub(crate) struct Budget {
    tokens: f64,
    refilled: Instant,
}

const BUDGET_PER_SECOND: f64 = 10.0;
const BUDGET_PER_SUCCESS: f64 = 0.1;
const BUDGET_MAX: f64 = 1000.0;
const BUDGET_START: f64 = 100.0;

impl Budget {
    pub(crate) fn new(now: Instant) -> Self {
        Self { tokens: BUDGET_START, refilled: now }
    }

    pub(crate) fn success(&mut self) {
        self.tokens = (self.tokens + BUDGET_PER_SUCCESS).min(BUDGET_MAX);
    }

    /// The pause before a retry that would wait `planned`.
    pub(crate) fn pace(&mut self, now: Instant, planned: Duration) -> Duration {
        let elapsed = now.saturating_duration_since(self.refilled).as_secs_f64();
        self.refilled = now;
        self.tokens = (self.tokens + elapsed * BUDGET_PER_SECOND).min(BUDGET_MAX);
        if self.tokens >= 1.0 {
            self.tokens -= 1.0;
            planned
        } else {
            planned.max(BACKOFF_MAX)
        }
    }
}

/// Keeps calls away from a store or a router that does not answer: closed -> open after three failures in a row ->
/// one probe after a pause -> closed, or open for longer.
#[derive(Debug, Default)]
pub(crate) struct Breaker {
    failures: u32,
    open_until: Option<Instant>,
}

const BREAKER_FAILURES: u32 = 3;
const BREAKER_PAUSE: Duration = Duration::from_millis(500);
const BREAKER_PAUSE_MAX: Duration = Duration::from_secs(5);

impl Breaker {
    /// Like `is_open`, but reads the clock only if the breaker has opened since its last success.
    pub(crate) fn is_open_now(&self) -> bool {
        self.open_until.is_some() && self.is_open(Instant::now())
    }

    /// True while calls should go elsewhere.
    pub(crate) fn is_open(&self, now: Instant) -> bool {
        self.open_until.is_some_and(|until| now < until)
    }

    pub(crate) fn success(&mut self) {
        *self = Self::default();
    }

    /// True when this one has opened it.
    pub(crate) fn failure(&mut self, now: Instant) -> bool {
        // Calls that were under way fail together. Counted each, one stall of a store that has just won a thousand
        // elections would keep it out for the longest time.
        if self.is_open(now) {
            return false;
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures >= BREAKER_FAILURES {
            let doublings = (self.failures - BREAKER_FAILURES).min(4);
            self.open_until = Some(now + (BREAKER_PAUSE * (1 << doublings)).min(BREAKER_PAUSE_MAX));
        }
        self.is_open(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_proto::wire_error;

    fn wire(code: ErrorCode) -> Trouble {
        Trouble::Wire(wire_error(code, ""))
    }

    #[test]
    fn every_code_has_its_behaviour() {
        let hinted = v1::Error { leader_replica_id: 7, term: 3, ..wire_error(ErrorCode::NotLeader, "") };
        assert!(matches!(next_step(&Trouble::Wire(hinted)), Step::Leader { replica: 7, term: 3 }));
        assert!(matches!(next_step(&wire(ErrorCode::NotLeader)), Step::Other));
        assert!(matches!(next_step(&wire(ErrorCode::EpochNotMatch)), Step::Learn));
        assert!(matches!(next_step(&wire(ErrorCode::ShardNotFound)), Step::Refresh));
        assert!(matches!(next_step(&wire(ErrorCode::Ambiguous)), Step::Wait(_)));
        assert!(matches!(next_step(&wire(ErrorCode::TooLarge)), Step::Stop(_)));
        assert!(matches!(next_step(&wire(ErrorCode::TooOld)), Step::Stop(Error::Ambiguous { .. })));
        assert!(matches!(next_step(&Trouble::TimedOut), Step::Other));
        let busy = v1::Error { retry_after_ms: 30, ..wire_error(ErrorCode::ServerBusy, "") };
        assert!(matches!(next_step(&Trouble::Wire(busy)), Step::Wait(d) if d == Duration::from_millis(30)));
    }

    #[test]
    fn only_attempts_that_may_have_arrived_leave_doubt() {
        assert!(Trouble::TimedOut.leaves_doubt() && Trouble::SlowTransfer.leaves_doubt());
        assert!(Trouble::Lost { sent: true, reason: String::new() }.leaves_doubt());
        assert!(!Trouble::Lost { sent: false, reason: String::new() }.leaves_doubt());
        assert!(wire(ErrorCode::Ambiguous).leaves_doubt());
        assert!(!wire(ErrorCode::NotLeader).leaves_doubt());
        assert!(!Trouble::Unsent.leaves_doubt());
    }

    #[test]
    fn backoff_grows_and_stays_within_bounds() {
        assert_eq!(backoff(0, 1.0), Duration::from_millis(2));
        assert_eq!(backoff(3, 0.0), Duration::from_millis(8));
        for round in 0..100 {
            for draw in [0.0, 0.3, 0.999] {
                let pause = backoff(round, draw);
                assert!(pause >= Duration::from_millis(1) && pause <= BACKOFF_MAX);
            }
        }
    }

    #[test]
    fn a_large_request_has_more_time_and_a_small_one_has_not() {
        let seconds = |bytes, attempt| attempt_timeout(Duration::from_secs(1), bytes, attempt).as_secs();
        assert_eq!([0, 1, 2, 3].map(|attempt| seconds(100, attempt)), [1, 2, 4, 4]);
        assert_eq!([0, 1].map(|attempt| seconds(3 << 20, attempt)), [4, 8]);
    }

    #[test]
    fn a_spent_budget_slows_down_and_successes_refill_it() {
        let now = Instant::now();
        let mut budget = Budget::new(now);
        let short = Duration::from_millis(2);
        let quick = (0..1000).filter(|_| budget.pace(now, short) == short).count();
        assert_eq!(quick, BUDGET_START as usize);
        assert_eq!(budget.pace(now, short), BACKOFF_MAX);
        (0..11).for_each(|_| budget.success());
        assert_eq!(budget.pace(now, short), short);
        assert_eq!(budget.pace(now + Duration::from_secs(1), short), short);
    }

    #[test]
    fn calls_that_fail_together_open_a_breaker_for_the_shortest_time() {
        let now = Instant::now();
        let mut breaker = Breaker::default();
        assert_eq!((0..512).filter(|_| breaker.failure(now)).count(), 1);
        assert!(breaker.is_open(now) && !breaker.is_open(now + BREAKER_PAUSE));
    }

    #[test]
    fn a_breaker_opens_after_three_failures_and_probes_later() {
        let now = Instant::now();
        let mut breaker = Breaker::default();
        breaker.failure(now);
        breaker.failure(now);
        assert!(!breaker.is_open(now));
        breaker.failure(now);
        assert!(breaker.is_open(now));
        let later = now + BREAKER_PAUSE;
        assert!(!breaker.is_open(later));
        breaker.failure(later);
        assert!(breaker.is_open(later + BREAKER_PAUSE), "open for longer");
        breaker.success();
        assert!(!breaker.is_open(later));
    }
}
