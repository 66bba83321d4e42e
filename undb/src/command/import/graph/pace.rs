//! Back-pressure. Whatever concurrency and batch size are asked for, no more rows are under way than the cluster has
//! shown to bear: a window as that of `window.rs`, but of rows, since one batch may be too much already. It doubles
//! each round until a batch meets a busy store or is slow, is halved then, and grows slowly from there. Pure.

use super::super::window::{Met, SLOW};
use super::search::{Given, Knobs, Search};
use std::time::{Duration, Instant};

const ROOM_FIRST: usize = 4000;
/// Where room lacks, batches get smaller before they get fewer than this: a commit is many round trips, one after the other.
const CONCURRENCY_KEPT: usize = 4;
/// A batch takes room for at least so many rows: however small, it is a request to every shard that it meets.
const BATCH_ROOM_MIN: usize = 250;
/// Of the room, in a round, once it was too much.
const GROWTH_AFTER_CUT: usize = 8;
/// Under a limit, a batch has no more rows than a tenth of a second allows.
const BATCHES_PER_SECOND_MIN: usize = 10;

#[derive(Debug)]
pub struct Pace {
    search: Search,
    /// Rows that may be under way.
    room: usize,
    cut_at: Option<Instant>,
    cuts: u64,
    rows_per_second_max: Option<usize>,
    due: Instant,
}

impl Pace {
    pub fn new(given: Given, rows_per_second_max: Option<usize>, now: Instant) -> Self {
        let search = Search::new(given, now);
        Self { search, room: ROOM_FIRST, cut_at: None, cuts: 0, rows_per_second_max, due: now }
    }

    /// What may be under way now.
    pub fn knobs(&self) -> Knobs {
        let wanted = self.search.knobs();
        let limit = self.rows_per_second_max.map_or(usize::MAX, |rate| rate.div_ceil(BATCHES_PER_SECOND_MIN));
        let share = self.room / wanted.concurrency.min(CONCURRENCY_KEPT);
        let batch_size = wanted.batch_size.min(share).min(limit).max(1);
        let fitting = self.room / batch_size.max(BATCH_ROOM_MIN);
        Knobs { concurrency: wanted.concurrency.min(fitting).max(1), batch_size }
    }

    /// What was given, or found.
    pub fn best(&self) -> Knobs {
        self.search.best()
    }

    /// How often it has backed off.
    pub fn cuts(&self) -> u64 {
        self.cuts
    }

    /// No batch begins before it.
    pub fn due(&self) -> Instant {
        self.due
    }

    pub fn next_file(&mut self, now: Instant) {
        self.search.begin_again(now);
    }

    pub fn begun(&mut self, rows: usize, now: Instant) {
        if let Some(rate) = self.rows_per_second_max {
            let takes = Duration::from_secs_f64(rows as f64 / rate as f64);
            // A timer that is late is made up for; a pause is not.
            self.due = (self.due + takes).max(now + takes / 2);
        }
    }

    pub fn ended(&mut self, rows: usize, met: Met, begun: Instant, now: Instant) {
        self.search.ended(rows, begun, now);
        // What began before the last cut says nothing about the room since.
        if self.cut_at.is_some_and(|cut_at| begun < cut_at) {
            return;
        }
        let wanted = self.search.knobs();
        let wanted = wanted.concurrency.saturating_mul(wanted.batch_size.max(BATCH_ROOM_MIN));
        if met == Met::Busy || now - begun > SLOW {
            self.room = (self.room.min(wanted) / 2).max(1);
            self.cut_at = Some(now);
            self.cuts += 1;
        } else if now - begun < SLOW / 2 && self.room < wanted.saturating_mul(2) {
            let rows = rows.max(BATCH_ROOM_MIN);
            self.room += if self.cut_at.is_some() { rows.div_ceil(GROWTH_AFTER_CUT) } else { rows };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A round of batches, each of 10 ms; gives its rows.
    fn round(pace: &mut Pace, now: &mut Instant, met: impl Fn(usize) -> Met) -> usize {
        let (knobs, begun) = (pace.knobs(), *now);
        let rows = knobs.concurrency * knobs.batch_size;
        *now += Duration::from_millis(10);
        (0..knobs.concurrency).for_each(|_| pace.ended(knobs.batch_size, met(rows), begun, *now));
        rows
    }

    #[test]
    fn the_largest_settings_get_what_the_cluster_bears_and_one_cut_a_round() {
        for (concurrency, batch_size) in [(1000, 100_000), (1000, 250), (1, 100_000)] {
            let mut now = Instant::now();
            let given = Given { concurrency: Some(concurrency), batch_size: Some(batch_size) };
            let mut pace = Pace::new(given, None, now);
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
        let mut pace = Pace::new(Given { concurrency: Some(1000), batch_size: Some(1) }, None, now);
        let rounds: Vec<usize> = (0..8).map(|_| round(&mut pace, &mut now, |_| Met::Quiet)).collect();
        assert_eq!(rounds, [16, 32, 64, 128, 256, 512, 1000, 1000]);
    }

    #[test]
    fn a_limit_spreads_the_rows_and_a_pause_saves_none_up() {
        let start = Instant::now();
        let mut pace = Pace::new(Given::default(), Some(1000), start);
        assert_eq!(pace.knobs().batch_size, 100);
        (0..20).for_each(|_| pace.begun(100, pace.due()));
        assert_eq!((pace.due() - start).as_millis(), 2000);
        let later = start + Duration::from_secs(60);
        pace.begun(100, later);
        assert!(pace.due() > later);
    }
}
