//! Finds concurrency and batch size by climbing: doubles or halves one of them, measures, and keeps what was clearly
//! faster. When nothing is, it rests, and begins again, since a cluster changes. Pure: time is passed in.
//!
//! ```text
//! measure the best --> try a move --faster--> it is the best; the same move again
//!        ^                 `--not faster--> the next move; after the last:
//!        `------------------------------------ rest
//! ```

use std::time::{Duration, Instant};

/// Near the top of the measured curve (docs/graph.md). Below, a doubling gains too little to be told from noise, and the climb stops.
const FIRST: Knobs = Knobs { concurrency: 4, batch_size: 4000 };
const LEAST: Knobs = Knobs { concurrency: 1, batch_size: 16 };
const MOST: Knobs = Knobs { concurrency: 256, batch_size: 16_000 };
const TRIAL: Duration = Duration::from_millis(250);
const REST: Duration = Duration::from_secs(10);
/// Where a round of batches takes longer, more rows under way would only wait.
const ROUND_SECONDS_MAX: f64 = 1.0;
/// Less is noise.
const GAIN: f64 = 1.08;
const MOVES: [Move; 4] = [Move::Larger, Move::More, Move::Smaller, Move::Fewer];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Knobs {
    /// Batches under way.
    pub concurrency: usize,
    /// Rows of one.
    pub batch_size: usize,
}

/// What the user has said; the rest is searched.
#[derive(Clone, Copy, Debug, Default)]
pub struct Given {
    pub concurrency: Option<usize>,
    pub batch_size: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
enum Move {
    Larger,
    More,
    Smaller,
    Fewer,
}

#[derive(Debug)]
pub struct Search {
    given: Given,
    best: Knobs,
    /// Rows a second.
    best_rate: f64,
    /// Which of the moves is being tried; none: the best is measured.
    step: Option<usize>,
    /// Where the best came from: no use to try that again.
    left: Option<Knobs>,
    trial: Trial,
}

#[derive(Debug)]
struct Trial {
    knobs: Knobs,
    since: Instant,
    lasts: Duration,
    /// When the first batch with these knobs ended: the round before it is a mixture.
    counted_from: Option<Instant>,
    batches: usize,
    rows: usize,
}

impl Search {
    pub fn new(given: Given, now: Instant) -> Self {
        let best = given.over(FIRST);
        Self { given, best, best_rate: 0.0, step: None, left: None, trial: Trial::new(best, TRIAL, now) }
    }

    /// What to use now.
    pub fn knobs(&self) -> Knobs {
        self.trial.knobs
    }

    pub fn best(&self) -> Knobs {
        self.best
    }

    /// Other rows come, with which the figures until now cannot be compared.
    pub fn begin_again(&mut self, now: Instant) {
        (self.step, self.left, self.trial) = (None, None, Trial::new(self.best, TRIAL, now));
    }

    /// A batch has ended.
    pub fn ended(&mut self, rows: usize, begun: Instant, now: Instant) {
        let Some(rate) = self.trial.count(rows, begun, now) else { return };
        let from = match self.step {
            None => {
                (self.best_rate, self.left) = (rate, None);
                0
            }
            Some(step) if rate > self.best_rate * GAIN => {
                (self.left, self.best, self.best_rate) = (Some(self.best), self.trial.knobs, rate);
                step
            }
            Some(step) => step + 1,
        };
        let moved = |step: usize| self.given.over(MOVES[step].of(self.best));
        let round_seconds = (self.best.concurrency * self.best.batch_size) as f64 / self.best_rate;
        let is_worth = |step: &usize| match MOVES[*step] {
            Move::Larger | Move::More if round_seconds > ROUND_SECONDS_MAX => false,
            _ => moved(*step) != self.best && Some(moved(*step)) != self.left,
        };
        let step = (from..MOVES.len()).find(is_worth);
        self.trial = match step {
            Some(step) => Trial::new(moved(step), TRIAL, now),
            None => Trial::new(self.best, REST, now),
        };
        self.step = step;
    }
}

impl Given {
    fn over(self, knobs: Knobs) -> Knobs {
        Knobs {
            concurrency: self.concurrency.unwrap_or(knobs.concurrency),
            batch_size: self.batch_size.unwrap_or(knobs.batch_size),
        }
    }
}

impl Move {
    fn of(self, knobs: Knobs) -> Knobs {
        match self {
            Self::Larger => Knobs { batch_size: (knobs.batch_size * 2).min(MOST.batch_size), ..knobs },
            Self::More => Knobs { concurrency: (knobs.concurrency * 2).min(MOST.concurrency), ..knobs },
            Self::Smaller => Knobs { batch_size: (knobs.batch_size / 2).max(LEAST.batch_size), ..knobs },
            Self::Fewer => Knobs { concurrency: (knobs.concurrency / 2).max(LEAST.concurrency), ..knobs },
        }
    }
}

impl Trial {
    fn new(knobs: Knobs, lasts: Duration, since: Instant) -> Self {
        Self { knobs, since, lasts, counted_from: None, batches: 0, rows: 0 }
    }

    /// Rows a second, once it is over.
    fn count(&mut self, rows: usize, begun: Instant, now: Instant) -> Option<f64> {
        let Some(from) = self.counted_from else {
            self.counted_from = (begun >= self.since).then_some(now);
            return None;
        };
        self.batches += 1;
        self.rows += rows;
        // Only whole rounds: batches tend to end together.
        let (rounds, more) = (self.batches / self.knobs.concurrency, self.batches % self.knobs.concurrency);
        (rounds >= 2 && more == 0 && now - from >= self.lasts)
            .then(|| self.rows as f64 / (now - from).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rounds of batches for so many seconds, against a cluster that takes `rate` rows a second.
    fn run(search: &mut Search, now: &mut Instant, seconds: u64, rate: impl Fn(f64, f64) -> f64) -> f64 {
        let rate = |knobs: Knobs| rate(knobs.concurrency as f64, knobs.batch_size as f64);
        let until = *now + Duration::from_secs(seconds);
        while *now < until {
            let (knobs, begun) = (search.knobs(), *now);
            *now += Duration::from_secs_f64((knobs.concurrency * knobs.batch_size) as f64 / rate(knobs));
            (0..knobs.concurrency).for_each(|_| search.ended(knobs.batch_size, begun, *now));
        }
        rate(search.best())
    }

    #[test]
    fn it_climbs_within_seconds_and_comes_down_when_the_cluster_changes() {
        let mut now = Instant::now();
        let mut search = Search::new(Given::default(), now);
        let wide = |concurrency: f64, batch: f64| 10.0 * concurrency.min(32.0) * batch.min(4000.0);
        assert_eq!(run(&mut search, &mut now, 5, wide), 1_280_000.0);
        assert_eq!(search.best(), Knobs { concurrency: 32, batch_size: 4000 });
        let crowded = |concurrency: f64, _| 1e6 / concurrency.max(4.0);
        assert_eq!(run(&mut search, &mut now, 180, crowded), 250_000.0);
    }

    #[test]
    fn what_is_given_stays() {
        let mut now = Instant::now();
        let mut search = Search::new(Given { concurrency: Some(3), batch_size: None }, now);
        run(&mut search, &mut now, 30, |concurrency, batch| 100.0 * concurrency * batch);
        assert_eq!(search.best(), Knobs { concurrency: 3, batch_size: MOST.batch_size });
    }
}
