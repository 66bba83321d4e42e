//! A rate as a bucket that may be overdrawn. Pure: the caller says what time it is.
//!
//! A request passes whenever there is no debt, whatever it costs: so a large one is never starved, and a read can pay for its bytes
//! when they are known. The debt is counted in what was taken and not in time, so a new share shortens the wait at once.

use std::time::{Duration, Instant};

/// What was not used is kept for so long.
const BURST_S: f64 = 1.0;
/// Control looks at shares once a second. Nobody is told to wait longer for one that is too small.
const SHARE_WAIT_S_MAX: f64 = 1.0;
const WAIT_S_MAX: f64 = 3600.0;

/// One rate of one replica.
#[derive(Clone, Copy, Debug)]
pub struct Bucket {
    per_s: f64,
    /// Of the whole table: no share is ever larger.
    whole_per_s: f64,
    tokens: f64,
    filled: Instant,
    /// What those will take who were told to come again.
    promised: f64,
}

impl Bucket {
    /// A full one.
    pub fn new(per_s: f64, whole_per_s: f64, now: Instant) -> Self {
        Self { per_s, whole_per_s, tokens: per_s * BURST_S, filled: now, promised: 0.0 }
    }

    /// The rates of `self` from now on, with the debt or the savings of the one before.
    pub fn after(mut self, before: Option<Bucket>, now: Instant) -> Self {
        if let Some(mut before) = before {
            before.fill(now);
            self.tokens = before.tokens.min(self.tokens);
        }
        self
    }

    fn fill(&mut self, now: Instant) {
        let earned = now.saturating_duration_since(self.filled).as_secs_f64() * self.per_s;
        self.filled = self.filled.max(now);
        self.tokens = (self.tokens + earned).min(self.per_s * BURST_S);
        self.promised = (self.promised - earned).max(0.0);
    }

    /// None: a request may pass now. Else after how long it will, behind those who were told before it.
    pub fn wait(&mut self, cost: f64, now: Instant) -> Option<Duration> {
        self.fill(now);
        if self.tokens > 0.0 {
            return None;
        }
        let (debt, ahead) = (-self.tokens, self.promised.max(-self.tokens));
        // Some never come again.
        self.promised = (ahead + cost).min(self.per_s * SHARE_WAIT_S_MAX);
        // Of a rate of 0 `min` takes the bound, also for 0 / 0.
        let seconds = (ahead / self.per_s).min(SHARE_WAIT_S_MAX).max(debt / self.whole_per_s);
        Some(Duration::from_secs_f64(seconds.clamp(0.001, WAIT_S_MAX)))
    }

    pub fn take(&mut self, cost: f64) {
        self.tokens -= cost;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_who_wait_as_told_pass_one_after_the_other() {
        let now = Instant::now();
        let mut bucket = Bucket::new(10.0, 10.0, now);
        bucket.take(11.0);
        let waits: Vec<Duration> = (0..5).filter_map(|_| bucket.wait(1.0, now)).collect();
        assert_eq!(waits.iter().map(Duration::as_millis).collect::<Vec<_>>(), [100, 200, 300, 400, 500]);
        for wait in waits {
            assert_eq!(bucket.wait(1.0, now + wait + Duration::from_millis(1)), None);
            bucket.take(1.0);
        }
    }

    #[test]
    fn a_small_share_is_waited_for_a_second_and_a_debt_to_the_whole_quota_in_full() {
        let now = Instant::now();
        let mut bucket = Bucket::new(1.0, 1000.0, now);
        assert_eq!(bucket.wait(501.0, now), None, "however large");
        bucket.take(501.0);
        assert_eq!(bucket.wait(1.0, now), Some(Duration::from_secs(1)));
        bucket.take(29_500.0);
        assert_eq!(bucket.wait(1.0, now), Some(Duration::from_secs(30)));
        let mut larger = Bucket::new(1000.0, 1000.0, now).after(Some(bucket), now);
        assert!(larger.wait(1.0, now + Duration::from_secs(29)).is_some(), "a new share forgives nothing");
        assert_eq!(larger.wait(1.0, now + Duration::from_secs(31)), None);
    }

    #[test]
    fn a_quiet_hour_buys_one_second_and_a_rate_of_nothing_lets_nobody_pass() {
        let now = Instant::now();
        let (mut bucket, later) = (Bucket::new(100.0, 100.0, now), now + Duration::from_secs(3600));
        assert_eq!(bucket.wait(100.0, later), None);
        bucket.take(100.0);
        assert!(bucket.wait(1.0, later).is_some());
        assert_eq!(Bucket::new(0.0, 100.0, now).wait(1.0, later), Some(Duration::from_secs(1)));
    }
}
