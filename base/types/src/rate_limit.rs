//! Spreads bytes over time. Pure: the caller says what time it is, and does the waiting.

use std::time::{Duration, Instant};

/// Time that nobody used is made up for, up to this much: every sleep takes longer than it was asked to.
const BURST: Duration = Duration::from_millis(10);

/// A rate, and what was promised at it.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateLimit {
    /// 0: no limit. A change holds for the bytes that come after it.
    pub bytes_per_s: u64,
    /// When the bytes promised so far are paid for.
    paid: Option<Instant>,
}

impl RateLimit {
    /// Nothing is promised yet.
    pub fn new(bytes_per_s: u64) -> RateLimit {
        RateLimit { bytes_per_s, paid: None }
    }

    /// How long bytes that come now would wait.
    pub fn backlog(&self, now: Instant) -> Duration {
        let paid = self.paid.filter(|_| self.bytes_per_s > 0);
        paid.map_or(Duration::ZERO, |paid| paid.saturating_duration_since(now))
    }

    /// Gives `bytes` their turn; returns how long they wait for it.
    pub fn reserve(&mut self, bytes: u64, now: Instant) -> Duration {
        let wait = self.backlog(now);
        let start = self.paid.map_or(now, |paid| paid.max(now.checked_sub(BURST).unwrap_or(now)));
        let nanos = bytes.saturating_mul(1_000_000_000).checked_div(self.bytes_per_s);
        self.paid = nanos.map(|nanos| start + Duration::from_nanos(nanos));
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_wait_for_those_before_them() {
        let (mut limit, now) = (RateLimit::new(1000), Instant::now());
        assert_eq!(limit.reserve(500, now), Duration::ZERO);
        assert_eq!(limit.reserve(500, now), Duration::from_millis(500));
        limit.bytes_per_s = 0;
        assert_eq!(limit.reserve(u64::MAX, now), Duration::ZERO);
    }

    #[test]
    fn a_quiet_hour_buys_no_more_than_a_short_burst() {
        let (mut limit, now) = (RateLimit::new(1000), Instant::now());
        limit.reserve(1, now);
        let later = now + Duration::from_secs(3600);
        limit.reserve(1000, later);
        assert_eq!(limit.backlog(later), Duration::from_secs(1) - BURST);
    }
}
