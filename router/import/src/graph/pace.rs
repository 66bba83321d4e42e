//! Finds concurrency and batch size, and is the back-pressure too. No more rows are under way than the cluster has shown
//! to bear: a window as that of `window.rs`, but of rows, since one batch may be too much already. It doubles each round
//! until a batch takes a second, is halved when one meets a busy store or is slow, and grows slowly from there. Pure.
//!
//! The window is filled with few, large batches, since a row costs less in a large one (the curve in docs/benchmarks/graph.md).
//! Rates of different settings are not compared: from one second to the next they differ by more than the settings do.

use super::super::window::{Met, SLOW};
use std::time::{Duration, Instant};

/// The bounds where the user gives none. A larger batch would be several commits, one after the other.
pub const MOST: Knobs = Knobs { concurrency: 256, batch_size: 10_000 };
const ROOM_FIRST: usize = 4000;
/// Where room lacks, batches get smaller before they get fewer than this: one is prepared while the other is at the stores.
const CONCURRENCY_KEPT: usize = 2;
/// A batch takes room for at least so many rows: however small, it is a request to every shard that it meets.
const BATCH_ROOM_MIN: usize = 250;
/// Of the room, in a round, once it was too much.
const GROWTH_AFTER_CUT: usize = 8;
/// Under a limit, a batch has no more rows than a tenth of a second allows.
const BATCHES_PER_SECOND_MIN: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Knobs {
    /// Batches under way.
    pub concurrency: usize,
    /// Rows of one.
    pub batch_size: usize,
}

#[derive(Debug)]
pub struct Pace {
    bounds: Knobs,
    /// Rows that may be under way.
    room: usize,
    /// How much of the room is taken, and the most that ever was: room that nobody has used proves nothing.
    taken: usize,
    taken_max: usize,
    cut_at: Option<Instant>,
    cuts: u64,
    rows_per_second_max: Option<usize>,
    due: Instant,
}

impl Pace {
    pub fn new(bounds: Knobs, rows_per_second_max: Option<usize>, now: Instant) -> Self {
        let room = ROOM_FIRST;
        Self { bounds, room, taken: 0, taken_max: 0, cut_at: None, cuts: 0, rows_per_second_max, due: now }
    }

    /// What may be under way now.
    pub fn knobs(&self) -> Knobs {
        let limit = self.rows_per_second_max.map_or(usize::MAX, |rate| rate.div_ceil(BATCHES_PER_SECOND_MIN));
        let share = self.room / self.bounds.concurrency.min(CONCURRENCY_KEPT);
        let batch_size = self.bounds.batch_size.min(share).min(limit).max(1);
        let fitting = self.room / batch_size.max(BATCH_ROOM_MIN);
        Knobs { concurrency: self.bounds.concurrency.min(fitting).max(1), batch_size }
    }

    /// How often it has backed off.
    pub fn cuts(&self) -> u64 {
        self.cuts
    }

    /// No batch begins before it.
    pub fn due(&self) -> Instant {
        self.due
    }

    pub fn begun(&mut self, rows: usize, now: Instant) {
        self.taken += rows.max(BATCH_ROOM_MIN);
        self.taken_max = self.taken_max.max(self.taken);
        if let Some(rate) = self.rows_per_second_max {
            let takes = Duration::from_secs_f64(rows as f64 / rate as f64);
            // A timer that is late is made up for; a pause is not.
            self.due = (self.due + takes).max(now + takes / 2);
        }
    }

    pub fn ended(&mut self, rows: usize, met: Met, begun: Instant, now: Instant) {
        let rows = rows.max(BATCH_ROOM_MIN);
        self.taken -= rows;
        // What began before the last cut says nothing about the room since.
        if self.cut_at.is_some_and(|cut_at| begun < cut_at) {
            return;
        }
        if met == Met::Busy || now - begun > SLOW {
            self.room = (self.room.min(self.taken_max) / 2).max(1);
            self.cut_at = Some(now);
            self.cuts += 1;
        } else if now - begun < SLOW / 2 && self.room < self.taken_max * 2 {
            self.room += if self.cut_at.is_some() { rows.div_ceil(GROWTH_AFTER_CUT) } else { rows };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_of(knobs: Knobs, takes: Duration, met: Met, pace: &mut Pace, now: &mut Instant) {
        let begun = *now;
        (0..knobs.concurrency).for_each(|_| pace.begun(knobs.batch_size, begun));
        *now += takes;
        (0..knobs.concurrency).for_each(|_| pace.ended(knobs.batch_size, met, begun, *now));
    }

    /// A round of batches, each of 10 ms; gives its rows.
    fn round(pace: &mut Pace, now: &mut Instant, met: impl Fn(usize) -> Met) -> usize {
        let knobs = pace.knobs();
        let rows = knobs.concurrency * knobs.batch_size;
        round_of(knobs, Duration::from_millis(10), met(rows), pace, now);
        rows
    }

    #[test]
    fn it_finds_as_few_and_large_batches_as_keep_a_cluster_busy_and_follows_a_change() {
        let mut now = Instant::now();
        let mut pace = Pace::new(MOST, None, now);
        for (rate, concurrency) in [(15_000, 2..3), (400_000, 40..80), (1000, 2..3)] {
            for _ in 0..50 {
                let knobs = pace.knobs();
                let takes = Duration::from_secs(1) * (knobs.concurrency * knobs.batch_size) as u32 / rate;
                round_of(knobs, takes, Met::Quiet, &mut pace, &mut now);
            }
            let found = pace.knobs();
            assert!(concurrency.contains(&found.concurrency), "{rate}: {found:?}");
            let rows = (found.concurrency * found.batch_size) as u32;
            assert!((rate..=2 * rate).contains(&rows), "{rate}: {found:?}");
        }
    }

    #[test]
    fn a_slow_reader_saves_no_room_up_and_the_first_cut_bites() {
        let mut now = Instant::now();
        let mut pace = Pace::new(MOST, None, now);
        let read = Knobs { concurrency: 1, batch_size: 2000 };
        (0..1000).for_each(|_| round_of(read, Duration::from_millis(10), Met::Quiet, &mut pace, &mut now));
        assert_eq!(pace.knobs(), Knobs { concurrency: 2, batch_size: 2000 });
        round_of(read, Duration::from_millis(10), Met::Busy, &mut pace, &mut now);
        assert_eq!(pace.knobs(), Knobs { concurrency: 2, batch_size: 500 });
    }

    #[test]
    fn the_largest_settings_get_what_the_cluster_bears_and_one_cut_a_round() {
        for (concurrency, batch_size) in [(1000, 100_000), (1000, 250), (1, 100_000)] {
            let mut now = Instant::now();
            let mut pace = Pace::new(Knobs { concurrency, batch_size }, None, now);
            let bears = |rows| if rows > 20_000 { Met::Busy } else { Met::Quiet };
            let rounds: Vec<usize> = (0..100).map(|_| round(&mut pace, &mut now, bears)).collect();
            assert_eq!(rounds[..5], [4000, 8000, 16_000, 32_000, 16_000]);
            assert!(rounds[5..].iter().all(|rows| (9000..23_000).contains(rows)), "{rounds:?}");
            assert_eq!((0..30).map(|_| round(&mut pace, &mut now, |_| Met::Busy)).last(), Some(1));
            assert!((0..100).any(|_| round(&mut pace, &mut now, bears) > 10_000), "it comes back");
        }
    }

    #[test]
    fn tiny_batches_begin_few_and_become_many() {
        let mut now = Instant::now();
        let mut pace = Pace::new(Knobs { concurrency: 1000, batch_size: 1 }, None, now);
        let rounds: Vec<usize> = (0..8).map(|_| round(&mut pace, &mut now, |_| Met::Quiet)).collect();
        assert_eq!(rounds, [16, 32, 64, 128, 256, 512, 1000, 1000]);
    }

    #[test]
    fn a_limit_spreads_the_rows_and_a_pause_saves_none_up() {
        let start = Instant::now();
        let mut pace = Pace::new(MOST, Some(1000), start);
        assert_eq!(pace.knobs().batch_size, 100);
        (0..20).for_each(|_| pace.begun(100, pace.due()));
        assert_eq!((pace.due() - start).as_millis(), 2000);
        let later = start + Duration::from_secs(60);
        pace.begun(100, later);
        assert!(pace.due() > later);
    }
}
