//! Which segments to empty. Pure.
//!
//! Victims come by cost and benefit, `(1 - u)² / u * age`: young segments are given time to die by themselves. That is the order
//! in which waiting gains least (Lomet and Luo, "Efficiently Reclaiming Space in a Log Structured Store", 2021), if values die
//! the more seldom the older their file is.
//!
//! Files are measured by their records, so one without holes is never rewritten.

use crate::tree::SegmentRef;
use std::time::Duration;

/// A segment that could be emptied.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Candidate {
    /// Which.
    pub segment: SegmentRef,
    /// Bytes of its file.
    pub bytes: u64,
    /// Bytes of the records that were written to it (a log segment: of the file). Measured by these, a file
    /// without holes is full however small it is, so it is never rewritten in vain.
    pub record_bytes: u64,
    /// Bytes of live records in it.
    pub live_bytes: u64,
    /// How long ago it was written.
    pub age_ms: u64,
    /// How often its values have survived a collection.
    pub class: u8,
}

/// Segments fuller than this are never worth moving.
const UTILISATION_MAX: f64 = 0.95;

/// Picks victims until they free `job_bytes`, or would hold more live bytes than that. Age counts up to `age_max`.
pub fn choose(mut candidates: Vec<Candidate>, job_bytes: u64, age_max: Duration) -> Vec<Candidate> {
    let score = |candidate: &Candidate| score(candidate, age_max);
    candidates.retain(|c| utilisation(c) < UTILISATION_MAX);
    // Scores are not negative, so their bits sort as they do.
    candidates.sort_by_cached_key(|c| (std::cmp::Reverse(score(c).to_bits()), c.segment));
    let (mut freed_bytes, mut live_bytes) = (0u64, 0u64);
    let mut victims = Vec::new();
    for candidate in candidates {
        let full = live_bytes + candidate.live_bytes > job_bytes && !victims.is_empty();
        if freed_bytes >= job_bytes || full {
            break;
        }
        freed_bytes += candidate.bytes.saturating_sub(candidate.live_bytes);
        live_bytes += candidate.live_bytes;
        victims.push(candidate);
    }
    victims
}

fn utilisation(candidate: &Candidate) -> f64 {
    candidate.live_bytes as f64 / candidate.record_bytes.max(1) as f64
}

fn score(candidate: &Candidate, age_max: Duration) -> f64 {
    let u = utilisation(candidate).max(1e-6);
    (1.0 - u).powi(2) / u * Duration::from_millis(candidate.age_ms.max(1)).min(age_max).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Origin;

    fn candidate(id: u64, live_bytes: u64, age_ms: u64) -> Candidate {
        let segment = SegmentRef { origin: Origin::Data, id };
        Candidate { segment, bytes: 1000, record_bytes: 1000, live_bytes, age_ms, class: 0 }
    }

    fn ids(victims: Vec<Candidate>) -> Vec<u64> {
        victims.iter().map(|v| v.segment.id).collect()
    }

    #[test]
    fn the_emptier_and_the_older_come_first() {
        let candidates = vec![candidate(1, 500, 100), candidate(2, 200, 100), candidate(3, 500, 10_000)];
        // 0.5 * 100, 3.2 * 100, 0.5 * 10,000
        assert_eq!(ids(choose(candidates, 10_000, Duration::MAX)), vec![3, 2, 1]);
    }

    #[test]
    fn a_file_of_last_week_that_is_nearly_full_comes_last_when_age_counts_little() {
        let order = |age_max| {
            ids(choose(vec![candidate(1, 940, 600_000_000), candidate(2, 200, 60_000)], 10_000, age_max))
        };
        assert_eq!([Duration::MAX, Duration::from_secs(600)].map(order), [[1, 2], [2, 1]]);
    }

    #[test]
    fn a_job_is_bounded_but_never_empty() {
        let candidates = vec![candidate(1, 500, 100), candidate(2, 500, 100)];
        assert_eq!(ids(choose(candidates, 100, Duration::MAX)), vec![1]);
    }

    #[test]
    fn full_segments_are_never_rewritten() {
        assert!(choose(vec![candidate(1, 1000, 1 << 40)], 10_000, Duration::MAX).is_empty());
        let small = Candidate { record_bytes: 50, ..candidate(1, 50, 1 << 40) };
        assert!(choose(vec![small], 10_000, Duration::MAX).is_empty(), "most of it is header");
    }
}
