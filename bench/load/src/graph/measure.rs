//! A closed loop: each worker asks again when it has its answer.

use futures::future::BoxFuture;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Answer, Asked, Question, Social};
use crate::{Latencies, Tally, TargetError};

/// The draws of a warm-up are others than those that are measured.
const WARM_UP_FROM: u64 = 1 << 39;
/// Or a server that is away would be asked in a hot loop.
const AFTER_FAILURE: Duration = Duration::from_millis(20);

#[derive(Clone, Debug)]
pub struct Plan {
    /// The network that the server has.
    pub social: Social,
    pub question: Question,
    /// Queries under way at once.
    pub concurrency: usize,
    pub warm_up: Duration,
    /// No query begins later.
    pub duration: Duration,
    /// The n-th query is the same on every server. A run ends with these, or with its duration.
    pub draws: Range<u64>,
}

#[derive(Debug, Default)]
pub struct Measured {
    /// All latencies are in `read`, those of inserts too.
    pub tally: Tally,
    pub took: Duration,
    pub rows: u64,
    /// Answers with a row.
    pub non_empty: u64,
    pub partial: u64,
    /// Equal on two servers that gave the same answers to the same draws.
    pub digest: u64,
}

/// One run, for people and as JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub query: String,
    pub concurrency: usize,
    /// Answers.
    pub count: u64,
    pub per_s: f64,
    pub mean_us: f64,
    pub p50_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
    pub rows_mean: f64,
    /// From 0 to 1.
    pub non_empty_share: f64,
    pub partial_share: f64,
    pub errors: u64,
    /// One of them.
    pub error: Option<String>,
    /// In hex: readers of JSON round large numbers.
    pub digest: String,
}

/// Warms up, then measures.
pub fn measure(asked: Arc<dyn Asked>, plan: &Plan) -> BoxFuture<'_, Measured> {
    Box::pin(async move {
        if !plan.warm_up.is_zero() {
            closed(&asked, &Plan { duration: plan.warm_up, draws: WARM_UP_FROM..u64::MAX, ..plan.clone() })
                .await;
        }
        closed(&asked, plan).await
    })
}

async fn closed(asked: &Arc<dyn Asked>, plan: &Plan) -> Measured {
    let Plan { social, question, duration, .. } = *plan;
    let (draws, measured) =
        (Arc::new(Mutex::new(plan.draws.clone())), Arc::new(Mutex::new(Measured::default())));
    let began = Instant::now();
    let worker = |_| {
        let (asked, draws, measured) = (asked.clone(), draws.clone(), measured.clone());
        async move {
            while began.elapsed() < duration {
                let Some(nth) = draws.lock().next() else { return };
                let draw = question.draw(social, nth);
                let since = Instant::now();
                let answer = asked.ask(question, &draw).await;
                let (took, has_failed) = (since.elapsed(), answer.is_err());
                measured.lock().note(nth, took, answer);
                if has_failed {
                    tokio::time::sleep(AFTER_FAILURE).await;
                }
            }
        }
    };
    let mut running: JoinSet<()> = (0..plan.concurrency.max(1)).map(worker).collect();
    while let Some(ended) = running.join_next().await {
        if let Err(error) = ended {
            measured.lock().tally.fail(format!("a worker ended: {error}"));
        }
    }
    let measured = std::mem::take(&mut *measured.lock());
    Measured { took: began.elapsed(), ..measured }
}

impl Measured {
    /// The answer to the `nth` draw.
    pub fn note(&mut self, nth: u64, took: Duration, answer: Result<Answer, TargetError>) {
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => return self.tally.fail(error.0),
        };
        self.tally.read.saturating_record(took.as_micros() as u64);
        self.rows = self.rows.saturating_add(answer.rows);
        self.non_empty += u64::from(answer.rows > 0);
        self.partial += u64::from(answer.is_partial);
        self.digest = self.digest.wrapping_add(xxh3_64_with_seed(&answer.digest.to_le_bytes(), nth));
    }

    /// And what was measured at another time.
    pub fn add(&mut self, other: Measured) {
        self.tally.add(other.tally);
        self.took += other.took;
        self.rows = self.rows.saturating_add(other.rows);
        self.non_empty += other.non_empty;
        self.partial += other.partial;
        self.digest = self.digest.wrapping_add(other.digest);
    }

    pub fn report(&self, plan: &Plan) -> Report {
        let Latencies { p50_us, p99_us, max_us, count, .. } = Latencies::from(&self.tally.read);
        let each = |sum: u64| sum as f64 / count.max(1) as f64;
        Report {
            query: plan.question.name(),
            concurrency: plan.concurrency,
            count,
            per_s: count as f64 / self.took.as_secs_f64().max(1e-9),
            mean_us: self.tally.read.mean(),
            p50_us,
            p99_us,
            max_us,
            rows_mean: each(self.rows),
            non_empty_share: each(self.non_empty),
            partial_share: each(self.partial),
            errors: self.tally.errors,
            error: self.tally.error.clone(),
            digest: format!("{:016x}", self.digest),
        }
    }
}

impl Report {
    /// The names of `row`.
    pub fn header() -> String {
        let names =
            ["answers", "a second", "mean ms", "p50 ms", "p99 ms", "rows", "not empty", "partial", "errors"];
        format!("{:<20}{}", "query", names.map(|name| format!("{name:>10}")).concat())
    }

    /// One line for people.
    pub fn row(&self) -> String {
        let ms = |us: f64| format!("{:.2}", us / 1000.0);
        let percent = |share: f64| format!("{:.1}%", share * 100.0);
        let cells = [
            self.count.to_string(),
            format!("{:.1}", self.per_s),
            ms(self.mean_us),
            ms(self.p50_us as f64),
            ms(self.p99_us as f64),
            format!("{:.1}", self.rows_mean),
            percent(self.non_empty_share),
            percent(self.partial_share),
            self.errors.to_string(),
        ];
        format!("{:<20}{}", self.query, cells.map(|cell| format!(" {cell:>9}")).concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::{Draw, Mix, Query, Returns};
    use futures::future::BoxFuture;

    /// Of each four answers one fails, one is empty, and one is partial.
    #[derive(Default)]
    struct Moody(Mutex<u64>);

    impl Asked for Moody {
        fn ask<'a>(&'a self, _: Question, _: &'a Draw) -> BoxFuture<'a, Result<Answer, TargetError>> {
            let mut asked = self.0.lock();
            *asked += 1;
            Box::pin(std::future::ready(match *asked % 4 {
                0 => Err(TargetError("away".into())),
                turn => Ok(Answer { rows: turn - 1, digest: 0, is_partial: turn == 3 }),
            }))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failed_empty_and_partial_answers_are_counted_apart() {
        let plan = Plan {
            social: Social { persons: 10, mix: Mix::Data1, seed: 1 },
            question: Question::new(Query::Go1, Returns::Ids),
            concurrency: 3,
            warm_up: Duration::ZERO,
            duration: Duration::from_secs(3600),
            draws: 0..8,
        };
        let report = measure(Arc::new(Moody::default()), &plan).await.report(&plan);
        assert_eq!((report.count, report.errors, report.error.as_deref()), (6, 2, Some("away")));
        assert_eq!(
            (report.rows_mean, report.non_empty_share, report.partial_share),
            (1.0, 4.0 / 6.0, 2.0 / 6.0)
        );
    }
}
