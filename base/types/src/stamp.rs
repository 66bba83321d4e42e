//! Stamps: the hybrid logical clock that gives the records of a tracked table their versions.
//!
//! ```text
//! 42 bits of milliseconds since 1970 | 8 bits of counter | 3 bits for the id of the site, or 0
//! ```
//! A stamp is below 2^53, so JSON and JavaScript represent it exactly. A counter that overflows borrows the next millisecond.

const SITE_BITS: u32 = 3;
const TIME_SHIFT: u32 = 8 + SITE_BITS;
const TIME_MS_MAX: u64 = (1 << 42) - 1;

/// The highest stamp.
pub const STAMP_MAX: u64 = (1 << 53) - 1;

/// A shard is *ahead* if its time or its stamps exceed the cluster's time by more than this. It leaves room for two stores and a
/// linked site, each of whose clocks may be five seconds off.
pub const SHARD_AHEAD_MS_MAX: u64 = 15_000;

/// Returns the lowest stamp of a millisecond.
pub fn first_stamp_at(time_ms: u64) -> u64 {
    time_ms.min(TIME_MS_MAX) << TIME_SHIFT
}

/// Returns the time of a stamp, in milliseconds since 1970.
pub fn stamp_time_ms(stamp: u64) -> u64 {
    stamp >> TIME_SHIFT
}

/// Returns the lowest stamp that is above `clock` and not before `now_ms`.
pub fn next_stamp(clock: u64, now_ms: u64) -> u64 {
    (clock | ((1 << SITE_BITS) - 1)).saturating_add(1).max(first_stamp_at(now_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_follow_the_time_and_never_go_back() {
        let first = next_stamp(17, 1_800_000_000_000);
        assert_eq!(stamp_time_ms(first), 1_800_000_000_000);
        assert_eq!(next_stamp(first, 5), first + 8);
        let after_a_busy_millisecond = (0..256).fold(first, |clock, _| next_stamp(clock, 0));
        assert_eq!(after_a_busy_millisecond, first_stamp_at(1_800_000_000_001));
        assert!(next_stamp(0, u64::MAX) < 1 << 53);
    }
}
