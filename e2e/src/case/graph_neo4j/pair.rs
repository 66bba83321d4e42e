//! Warms up and measures one query on two systems that have the same graph. Only one system works at a time.

use super::Bench;
use super::table::{Row, both, median, range};
use crate::case::Failure;
use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_load::graph::{Bolt, BoltOptions, Churn, Measured, Plan, Query, Question, Returns, Social, measure};

pub const CLIENTS: usize = 4;
pub const ROUNDS: usize = 5;
pub const WRITES_PER_SECOND: u32 = 50;
/// The time for which one system is measured in a round, and in a window of the warm-up.
const WINDOW: Duration = Duration::from_millis(900);
/// A warm-up ends when the mean rate of this many windows is at most [`RISE_MAX`] times that of as many before them.
const WINDOWS_COMPARED: usize = 4;
const RISE_MAX: f64 = 1.02;
/// A warm-up that has not settled ends after the time of this many windows.
const WARM_UP_WINDOWS_MAX: u32 = 50;
/// Each measurement has this many draws of its own, so that none repeats the queries of an earlier one.
const DRAWS_PER_MEASUREMENT: u64 = 1 << 24;
const COMPARED_ANSWERS_MIN: u64 = 5;
/// Reads everything that a writer changes. It uses the index and one hop, so that a cache can serve it.
const PERSONS_AND_EDGES: &str = "UNWIND range($first, $last) AS id MATCH (a:Person {id: id}) \
    OPTIONAL MATCH (a)-[:KNOWS]->(b) RETURN a.id, a.birthday, b.id";
const PERSONS_PER_STATEMENT: u64 = 100;

pub struct Pair {
    social: Social,
    names: [&'static str; 2],
    servers: [Arc<Bolt>; 2],
    window: Duration,
    next_draw: Cell<u64>,
}

/// How the warm-up of one system ended.
pub struct WarmUp {
    took: Duration,
    is_settled: bool,
}

/// The measurements of one query on both systems.
#[derive(Default)]
pub struct Rounds {
    /// The queries a second in each round.
    rates: [Vec<f64>; 2],
    totals: [Measured; 2],
}

/// The same draws, sent to both systems by one client.
pub struct Answers {
    count: u64,
    pub mean_ms: [f64; 2],
    pub difference: Option<String>,
}

impl Pair {
    pub fn new(bench: &Bench, social: Social, names: [&'static str; 2], servers: [BoltOptions; 2]) -> Pair {
        let servers = servers.map(|options| Arc::new(Bolt::new(options)));
        Pair { social, names, servers, window: WINDOW.mul_f64(bench.scale), next_draw: Cell::new(0) }
    }

    /// Plans one window with all clients and new draws.
    fn plan(&self, query: Query) -> Plan {
        let first = self.next_draw.replace(self.next_draw.get() + DRAWS_PER_MEASUREMENT);
        Plan {
            social: self.social,
            question: Question::new(query, Returns::Ids),
            concurrency: CLIENTS,
            warm_up: Duration::ZERO,
            duration: self.window,
            draws: first..first + DRAWS_PER_MEASUREMENT,
        }
    }

    /// Runs the query on each system until its rate stops rising.
    pub async fn warm_up(&self, query: Query) -> [WarmUp; 2] {
        let warm_up = async |server: &Arc<Bolt>| {
            let (began, mut rates) = (Instant::now(), Vec::new());
            while !has_settled(&rates) && began.elapsed() < self.window * WARM_UP_WINDOWS_MAX {
                let plan = self.plan(query);
                rates.push(measure(server.clone(), &plan).await.report(&plan).per_s);
            }
            WarmUp { took: began.elapsed(), is_settled: has_settled(&rates) }
        };
        [warm_up(&self.servers[0]).await, warm_up(&self.servers[1]).await]
    }

    /// Measures both systems in alternating order, with the same draws in each round. A system's writer runs only while
    /// that system is measured. One additional round comes first and is not counted, because it refills the caches.
    pub async fn rounds(
        &self,
        query: Query,
        mut writers: Option<&mut [Churn; 2]>,
    ) -> Result<Rounds, Failure> {
        let mut rounds = Rounds::default();
        for round in 0..=ROUNDS {
            let plan = self.plan(query);
            for side in [round % 2, 1 - round % 2] {
                let reads = measure(self.servers[side].clone(), &plan);
                let measured = match &mut writers {
                    Some(writers) => writers[side].beside(WRITES_PER_SECOND, reads).await?,
                    None => reads.await,
                };
                if round > 0 {
                    rounds.rates[side].push(measured.report(&plan).per_s);
                    rounds.totals[side].add(measured);
                }
            }
        }
        Ok(rounds)
    }

    /// Compares as many answers as the slower system gave in one of the rounds.
    pub async fn answers(&self, query: Query, rounds: &Rounds) -> Answers {
        let [first, second] = rounds.medians();
        let count = ((first.min(second) * self.window.as_secs_f64()) as u64).max(COMPARED_ANSWERS_MIN);
        let plan = self.plan(query);
        let draws = plan.draws.start..plan.draws.start + count;
        let plan = Plan { concurrency: 1, duration: Duration::MAX, draws, ..plan };
        let report = async |side: usize| measure(self.servers[side].clone(), &plan).await.report(&plan);
        let (first, second) = (report(0).await, report(1).await);
        let is_equal = first.errors + second.errors == 0 && first.digest == second.digest;
        let [first_name, second_name] = self.names;
        Answers {
            count,
            mean_ms: [first.mean_us / 1000.0, second.mean_us / 1000.0],
            difference: (!is_equal)
                .then(|| format!("{first_name} has {first:?}, but {second_name} has {second:?}")),
        }
    }

    /// Fails unless both systems have the same birthdays and the same `KNOWS` edges.
    pub async fn compare_persons(&self) -> Result<(), Failure> {
        for first in (0..self.social.persons).step_by(PERSONS_PER_STATEMENT as usize) {
            let last = self.social.persons.min(first + PERSONS_PER_STATEMENT) - 1;
            let read = async |side: usize| {
                let bounds =
                    [("first", first), ("last", last)].map(|(name, id)| (name.into(), (id as i64).into()));
                let rows = self.servers[side].run(PERSONS_AND_EDGES, HashMap::from(bounds)).await?;
                let mut rows: Vec<Vec<Option<i64>>> =
                    rows.iter().map(|row| row.iter().map(|value| value.as_int()).collect()).collect();
                rows.sort_unstable();
                Ok::<_, Failure>(rows)
            };
            let (ours, theirs) = (read(0).await?, read(1).await?);
            if let Some(nth) =
                (0..ours.len().max(theirs.len())).find(|nth| ours.get(*nth) != theirs.get(*nth))
            {
                let ([our_name, their_name], ours, theirs) = (self.names, ours.get(nth), theirs.get(nth));
                return Err(Failure::Found(format!(
                    "the graphs differ: {our_name} has the person, birthday and acquaintance {ours:?} where {their_name} has {theirs:?}"
                )));
            }
        }
        Ok(())
    }
}

fn has_settled(rates: &[f64]) -> bool {
    let mut sums = rates.rchunks_exact(WINDOWS_COMPARED).map(|windows| windows.iter().sum::<f64>());
    sums.next().zip(sums.next()).is_some_and(|(latest, before)| latest <= before * RISE_MAX)
}

impl std::fmt::Display for WarmUp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:.1} s, {}",
            self.took.as_secs_f64(),
            if self.is_settled { "settled" } else { "not settled" }
        )
    }
}

impl Rounds {
    fn medians(&self) -> [f64; 2] {
        self.rates.each_ref().map(|rates| median(rates))
    }

    pub fn cells(&self) -> Row {
        let [first, second] = self.medians();
        let ratios: Vec<f64> = self.rates[0].iter().zip(&self.rates[1]).map(|(a, b)| a / b).collect();
        let each = |figure: fn(&Measured) -> f64| self.totals.each_ref().map(figure);
        vec![
            ("Queries/s", both([first, second], 1)),
            ("Ratio", format!("{:.2}", first / second)),
            ("Ratio in the rounds", range(&ratios, 2)),
            ("p99 ms", both(each(|total| total.tally.read.value_at_quantile(0.99) as f64 / 1000.0), 1)),
            ("Failed or partial", both(each(|total| (total.tally.errors + total.partial) as f64), 0)),
        ]
    }

    /// Returns one error of each system that had any.
    pub fn errors(&self) -> impl Iterator<Item = &String> {
        self.totals.iter().filter_map(|total| total.tally.error.as_ref())
    }
}

impl std::fmt::Display for Answers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} {}",
            self.count,
            if self.difference.is_none() { "equal" } else { "NOT EQUAL, or errors" }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warm_up_settles_when_the_rate_stops_rising_but_not_at_one_slow_window() {
        assert!(!has_settled(&[100.0; 7]));
        assert!(has_settled(&[100.0; 8]));
        assert!(!has_settled(&[10.0, 20.0, 30.0, 40.0, 50.0, 60.0, 70.0, 20.0]));
        assert!(has_settled(&[10.0, 50.0, 98.0, 103.0, 99.0, 100.0, 104.0, 97.0, 101.0, 100.0]));
    }
}
