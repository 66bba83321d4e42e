//! From counts to what heartbeats say: rates that are smoothed, and said anew only when they are off by more than chance. Pure.

use super::sample::Shape;
use std::time::Duration;
use undb_proto::v1;

/// The weight of the last look.
const WEIGHT: f64 = 0.3;
/// After so many looks without a request a shard is idle: a leader that has gone must not be taken for busy.
const SILENT_LOOKS: u32 = 3;
/// Of less, nothing is said: a lone request must not cost two heartbeats.
const SAID_PER_S_MIN: f64 = 2.0;
/// Of fewer requests no key is hot, whatever its share.
const HOT_PER_S_MIN: u64 = 100;
/// Requests that are answered sooner than this, on average, have not waited in a queue.
const QUEUED_SECONDS_MIN: f64 = 0.002;

/// Of one replica between two looks, or a second. A request counts once for each of its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts {
    pub reads: f64,
    pub writes: f64,
    pub read_bytes: f64,
    pub written_bytes: f64,
    /// Were told to come again.
    pub refused_reads: f64,
    pub refused_writes: f64,
    pub refused_write_bytes: f64,
    /// Of the reads, served or not.
    pub as_follower: f64,
    /// The requests that were answered, each counted once, and the sum of their durations.
    pub answered: f64,
    pub answer_seconds: f64,
}

impl Counts {
    pub fn asked(&self) -> f64 {
        self.reads + self.writes + self.refused_reads + self.refused_writes
    }

    fn blend(&self, other: &Counts, mix: impl Fn(f64, f64) -> f64) -> Counts {
        Counts {
            reads: mix(self.reads, other.reads),
            writes: mix(self.writes, other.writes),
            read_bytes: mix(self.read_bytes, other.read_bytes),
            written_bytes: mix(self.written_bytes, other.written_bytes),
            refused_reads: mix(self.refused_reads, other.refused_reads),
            refused_writes: mix(self.refused_writes, other.refused_writes),
            refused_write_bytes: mix(self.refused_write_bytes, other.refused_write_bytes),
            as_follower: mix(self.as_follower, other.as_follower),
            answered: mix(self.answered, other.answered),
            answer_seconds: mix(self.answer_seconds, other.answer_seconds),
        }
    }
}

/// Of one replica that is asked.
#[derive(Debug, Default)]
pub struct Smoother {
    per_s: Counts,
    looks: u32,
    silent_looks: u32,
    /// Without the keys.
    said: Option<v1::ShardLoad>,
}

impl Smoother {
    /// Takes in what was counted within `took`.
    pub fn look(&mut self, counts: Counts, took: Duration) {
        self.looks = self.looks.saturating_add(1);
        self.silent_looks = if counts.asked() > 0.0 { 0 } else { self.silent_looks + 1 };
        // The mean at first: a new leader has the whole load at once, and must not look like a place for more.
        let (weight, seconds) = (WEIGHT.max(1.0 / f64::from(self.looks)), took.as_secs_f64().max(0.001));
        self.per_s = self.per_s.blend(&counts, |old, new| old + weight * (new / seconds - old));
        let now = rates(&self.per_s);
        let is_refused = counts.refused_reads + counts.refused_writes > 0.0;
        let is_news = match &self.said {
            Some(said) => differs(said, &now),
            None => self.per_s.asked() >= SAID_PER_S_MIN || is_refused,
        };
        if is_news {
            self.said = Some(now);
        }
    }

    /// True when it may be forgotten.
    pub fn is_idle(&self) -> bool {
        self.silent_looks >= SILENT_LOOKS
    }

    /// What is said; none: next to nothing is asked.
    pub fn load(&self, shape: &Shape) -> Option<v1::ShardLoad> {
        let mut load = self.said.clone().filter(|_| !self.is_idle())?;
        load.median_key = shape.median.clone();
        if load.asked_per_s >= HOT_PER_S_MIN {
            (load.hot_key, load.hot_key_share) = (shape.hot_key.clone(), shape.hot_share);
        }
        Some(load)
    }
}

fn rates(per_s: &Counts) -> v1::ShardLoad {
    // Nobody knows how large a refused read would have been: like the others.
    let unread_bytes =
        if per_s.reads > 0.0 { per_s.refused_reads * per_s.read_bytes / per_s.reads } else { 0.0 };
    let asked_write_bytes = per_s.written_bytes + per_s.refused_write_bytes;
    v1::ShardLoad {
        reads_per_s: per_s.reads.round() as u64,
        writes_per_s: per_s.writes.round() as u64,
        bytes_per_s: (per_s.read_bytes + per_s.written_bytes).round() as u64,
        asked_per_s: per_s.asked().ceil() as u64,
        asked_bytes_per_s: (per_s.read_bytes + unread_bytes + asked_write_bytes).ceil() as u64,
        asked_write_bytes_per_s: asked_write_bytes.ceil() as u64,
        asked_as_follower_per_s: per_s.as_follower.round() as u64,
        queue_len: queue_len(per_s),
        ..Default::default()
    }
}

/// By Little's law, the seconds that requests take in each second are the mean number of requests in progress.
fn queue_len(per_s: &Counts) -> u32 {
    let is_queued = per_s.answer_seconds >= per_s.answered * QUEUED_SECONDS_MIN;
    (per_s.answer_seconds as u32).checked_ilog2().filter(|_| is_queued).map_or(0, |exponent| 1 << exponent)
}

/// True when a rate is off by more than an eighth and what chance does to so few requests.
fn differs(said: &v1::ShardLoad, now: &v1::ShardLoad) -> bool {
    let is_off = |said: u64, now: u64, requests: u64| {
        let slack = 0.125 + 1.5 / (requests.max(1) as f64).sqrt();
        said.abs_diff(now) as f64 > said.max(1) as f64 * slack
    };
    said.queue_len != now.queue_len
        || is_off(said.reads_per_s, now.reads_per_s, said.reads_per_s)
        || is_off(said.writes_per_s, now.writes_per_s, said.writes_per_s)
        || is_off(said.asked_per_s, now.asked_per_s, said.asked_per_s)
        || is_off(said.asked_as_follower_per_s, now.asked_as_follower_per_s, said.asked_as_follower_per_s)
        || is_off(said.bytes_per_s, now.bytes_per_s, said.reads_per_s + said.writes_per_s)
        || is_off(said.asked_bytes_per_s, now.asked_bytes_per_s, said.asked_per_s)
        || is_off(said.asked_write_bytes_per_s, now.asked_write_bytes_per_s, said.writes_per_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is said after each second with so many reads.
    fn said(reads: impl IntoIterator<Item = u64>) -> Vec<Option<u64>> {
        let mut smoother = Smoother::default();
        let look = |reads: u64| {
            let counts =
                Counts { reads: reads as f64, read_bytes: reads as f64 * 100.0, ..Counts::default() };
            smoother.look(counts, Duration::from_secs(1));
            smoother.load(&Shape::default()).map(|load| load.reads_per_s)
        };
        reads.into_iter().map(look).collect()
    }

    #[test]
    fn a_steady_load_is_said_at_once_and_then_never_again() {
        let noisy = said((0..100).map(|second| [1000, 900, 1100, 950, 1080][second % 5]));
        assert!(noisy.iter().all(|said| *said == Some(1000)), "{noisy:?}");
    }

    #[test]
    fn a_load_that_doubles_is_followed_within_seconds() {
        let last = said([1000; 10].into_iter().chain([2000; 8])).pop().flatten();
        assert!(last.is_some_and(|said| said > 1700), "{last:?}");
    }

    #[test]
    fn nothing_is_said_of_lone_requests_and_of_a_load_that_has_ended() {
        assert_eq!(said([1, 0, 0, 1, 0, 1]), [None; 6]);
        assert_eq!(said([5000, 0, 0, 0])[3], None);
    }

    #[test]
    fn what_was_refused_is_demand_and_no_load() {
        let mut smoother = Smoother::default();
        let counts = Counts { reads: 20.0, read_bytes: 2000.0, refused_reads: 60.0, ..Counts::default() };
        smoother.look(counts, Duration::from_secs(2));
        let load = smoother.load(&Shape::default()).expect("it is asked");
        assert_eq!((load.reads_per_s, load.asked_per_s), (10, 40));
        assert_eq!((load.bytes_per_s, load.asked_bytes_per_s), (1000, 4000));
    }
}
