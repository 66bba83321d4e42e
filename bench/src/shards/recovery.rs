//! The part `recovery`: stores are restarted during an open-loop load near the highest write rate.
//!
//! The client has the SDK's default timeouts. Each scenario runs once for each program, whatever `--rounds` says.

use super::attempts::FailedAttempts;
use super::cluster::{Cluster, DEFAULT_SETTINGS, FastPathCounts, Leaders, PATIENCE, STORES, open_tables};
use super::runner::{System, load, under_load};
use super::table::{Findings, Row, shards_shown};
use super::tables_target::TablesTarget;
use super::throttled::OVERLOAD_FACTOR;
use super::{Args, Programs, cpu, say};
use crate::Result;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use undb_load::{Draw, Plan, Workload};

/// The offered rate is this share of the highest rate.
const OFFERED_SHARE: f64 = 0.8;
/// A second is slow if less than this share of the offered writes completes in it.
const SLOW_SHARE: f64 = 0.9;
const SAMPLES_PER_SECOND: usize = 10;
const WARM_UP: Duration = Duration::from_secs(3);
/// The killed store stays down for this long after its leaders were replaced and have stopped moving.
const STEADY_WINDOW: Duration = Duration::from_secs(5);
/// The load continues for this long after the last store has caught up.
const AFTERMATH: Duration = Duration::from_secs(10);
const ELECTION_PATIENCE: Duration = Duration::from_secs(30);
const ELECTION_POLL: Duration = Duration::from_millis(500);
/// Leaders have stopped moving when the stores' numbers of them stay the same for this long. Cluster control may order more
/// transfers later, which the counter shows with the reasons `transfer` and `vote`.
const REBALANCE_QUIET: Duration = Duration::from_secs(3);
const REBALANCE_PATIENCE: Duration = Duration::from_secs(30);
const REBALANCE_POLL: Duration = Duration::from_secs(1);
/// The stores that keep running when the last store is killed.
const SURVIVORS: usize = STORES - 1;

/// A time, and the number of writes that had completed by then.
type Sample = (Instant, u64);

#[derive(Clone, Copy)]
enum Scenario {
    Kill,
    RollingRestart,
}

/// The cluster and the load of one program.
struct Recovery<'a> {
    args: &'a Args,
    system: System,
    cluster: Cluster,
    target: Arc<TablesTarget>,
    offered_per_s: f64,
    attempts: &'a FailedAttempts,
    findings: &'a mut Findings,
}

/// Measures one program after the other, each in its own cluster below `dir`, and adds the rows.
pub async fn run(
    args: &Args,
    programs: &Programs,
    attempts: &FailedAttempts,
    dir: &Path,
    findings: &mut Findings,
) -> Result<()> {
    for (system, program, home) in programs.each(dir) {
        let cluster = Cluster::start(program, &home, DEFAULT_SETTINGS).await?;
        let tables = cluster.tables_with_shards(args.largest_size()).await?;
        let names: Vec<String> = tables.iter().map(|table| table.name().to_owned()).collect();
        let client = cluster.client_with_default_timeouts().await?;
        let target = Arc::new(TablesTarget::new(open_tables(&client, &names).await?, Draw::Uniform));
        cluster.wait_balanced().await?;

        let (name, plan) = (system.table_name(args.largest_size()), args.plan(Workload::Load, 0));
        findings.note_errors(&name, &load(&target, &plan).fill(None).await);
        cpu::calm(&cluster.pids()).await?;
        let started = Instant::now();
        let tally = load(&target, &plan).closed(plan.duration).await;
        let highest_per_s = tally.done() as f64 / started.elapsed().as_secs_f64();
        findings.note_errors(&name, &tally);
        if tally.done() == 0 {
            return Err(format!("{name}: no write succeeded, so there is no rate to offer").into());
        }
        let offered_per_s = highest_per_s * OFFERED_SHARE;
        findings.rows.push(Row::new(
            format!("{name}: writes/s that are offered during recovery"),
            format!("{offered_per_s:.0} of at most {highest_per_s:.0}"),
        ));

        let mut recovery =
            Recovery { args, system, cluster, target, offered_per_s, attempts, findings: &mut *findings };
        recovery.measure(Scenario::Kill).await?;
        recovery.measure(Scenario::RollingRestart).await?;
    }
    Ok(())
}

impl Recovery<'_> {
    async fn measure(&mut self, scenario: Scenario) -> Result<()> {
        self.cluster.wait_balanced().await?;
        // With few requests in flight, the writes to one unavailable shard would hold back all others.
        let threads = self.args.in_flight.saturating_mul(OVERLOAD_FACTOR);
        let plan = Plan { threads, ..self.args.plan(Workload::Load, 1) };
        let (target, offered_per_s) = (self.target.clone(), self.offered_per_s);
        self.attempts.take();
        target.take_writes();
        target.take_ambiguous_writes();
        let mut samples: Vec<Sample> = Vec::new();
        let disturb = async {
            tokio::select! {
                events = self.disturb(scenario) => events,
                never = sample(&target, &mut samples) => never,
            }
        };
        let (tally, events) = under_load(&load(&target, &plan), offered_per_s, disturb).await;
        let events = events?;

        let each_second: Vec<u64> =
            samples.iter().step_by(SAMPLES_PER_SECOND).map(|sample| sample.1).collect();
        let each_second: Vec<u64> = each_second.windows(2).map(|pair| pair[1] - pair[0]).collect();
        say(format_args!("{}: completed writes in each second: {each_second:?}", self.name(scenario)));
        for (at, (event, from)) in events.iter().enumerate() {
            let until = events.get(at + 1).map_or_else(Instant::now, |next| next.1);
            let period: Vec<Sample> =
                samples.iter().copied().filter(|sample| (*from..until).contains(&sample.0)).collect();
            let shown = match seconds_until_recovered(&period, offered_per_s) {
                Some(seconds) => format!("{seconds:.1} s"),
                None => {
                    let observed = period.last().map_or(Duration::ZERO, |last| last.0 - *from);
                    format!("not within {observed:.1?}")
                }
            };
            self.add(scenario, &format!("back at the offered rate after {event}"), shown);
        }
        let (succeeded, failed, ambiguous) = (tally.done(), tally.errors, target.take_ambiguous_writes());
        let calls = format!("{succeeded} succeeded, {failed} failed, {ambiguous} of them ambiguous");
        self.add(scenario, "calls, with retries", calls);
        let [busy, timed_out, other] = self.attempts.take();
        let attempts = format!("{busy} busy, {timed_out} ambiguous or timed out, {other} other");
        self.add(scenario, "failed attempts", attempts);
        let name = self.name(scenario);
        self.findings.note_errors(&name, &tally);
        Ok(())
    }

    /// Runs a scenario, and returns the events from which the time to recover is counted.
    async fn disturb(&mut self, scenario: Scenario) -> Result<Vec<(&'static str, Instant)>> {
        sleep(WARM_UP).await;
        let before = self.cluster.leaders().await?;
        let (mut events, mut had_to_move) = (Vec::new(), 0);
        let last_store = STORES - 1;
        match scenario {
            Scenario::Kill => {
                had_to_move += self.cluster.leader_count(last_store).await?;
                let counts = self.cluster.fast_path_counts_of_first(SURVIVORS).await?;
                events.push(("the kill", Instant::now()));
                self.cluster.store(last_store)?.kill();
                self.observe_downtime(&before, &counts, had_to_move).await?;
                events.push(("the restart", Instant::now()));
                self.start_store(last_store).await?;
            }
            Scenario::RollingRestart => {
                let began = Instant::now();
                events.push(("the first SIGTERM", began));
                for index in 0..STORES {
                    had_to_move += self.cluster.leader_count(index).await?;
                    self.cluster.store(index)?.stop().await?;
                    self.start_store(index).await?;
                }
                self.add(scenario, "until the last store has caught up", format!("{:.1?}", began.elapsed()));
            }
        }
        sleep(AFTERMATH).await;
        let count = elections(&before, &self.cluster.leaders().await?);
        let moved_back = self.cluster.leader_count(last_store).await?;
        let shown =
            format!("{count}; {had_to_move} leaders had to move, {moved_back} moved back to the last store");
        self.add(scenario, "elections in all", shown);
        Ok(events)
    }

    /// Counts the departures from the fast path until the leaders are replaced and stop moving, and in a window afterwards.
    ///
    /// The start of the window does not depend on the departures, and each departure after `at_kill` is in one of the two rows.
    async fn observe_downtime(
        &mut self,
        before: &Leaders,
        at_kill: &FastPathCounts,
        had_to_move: usize,
    ) -> Result<()> {
        let since = Instant::now();
        let problem = if !self.wait_for_leaders().await? {
            Some(format!("a shard had no leader after {ELECTION_PATIENCE:?}"))
        } else if !self.wait_for_rebalancing().await? {
            Some(format!("leaders still moved {REBALANCE_PATIENCE:?} after every shard had one"))
        } else {
            None
        };
        let (waited, at_start) = (since.elapsed(), self.cluster.fast_path_counts().await?);
        sleep(STEADY_WINDOW).await;
        let at_end = self.cluster.fast_path_counts().await?;

        let [mut transition, mut window]: [FastPathCounts; 2] = Default::default();
        transition.add_increase(at_kill, &at_start);
        window.add_increase(&at_start, &at_end);
        let mut caveat = String::new();
        if let Some(problem) = problem {
            let note = format!("{}: {problem}", self.name(Scenario::Kill));
            self.findings.notes.push(note);
            caveat = format!("; NOT STEADY: {problem}");
        }
        let what = "departures from the fast path until the leaders were replaced and had stopped moving";
        self.add(Scenario::Kill, what, format!("{transition}, after {waited:.1?}{caveat}"));
        let what =
            format!("departures from the fast path in the next {STEADY_WINDOW:?}, with the store still down");
        self.add(Scenario::Kill, &what, format!("{window}{caveat}"));
        let count = elections(before, &self.cluster.leaders().await?);
        let shown = format!("{count}; {had_to_move} leaders had to move");
        self.add(Scenario::Kill, "elections while the store is down", shown);
        Ok(())
    }

    /// Waits until every shard has a leader. Returns false if the time ends first.
    async fn wait_for_leaders(&self) -> Result<bool> {
        let since = Instant::now();
        while self.cluster.leaders().await?.values().any(|(_, has_leader)| !*has_leader) {
            if since.elapsed() > ELECTION_PATIENCE {
                return Ok(false);
            }
            sleep(ELECTION_POLL).await;
        }
        Ok(true)
    }

    /// Waits until no more leaders move between the surviving stores. Returns false if the time ends first.
    async fn wait_for_rebalancing(&self) -> Result<bool> {
        let since = Instant::now();
        let (mut last_counts, mut last_change) = (Vec::new(), since);
        while since.elapsed() < REBALANCE_PATIENCE {
            let mut counts: Vec<usize> = Vec::new();
            for index in 0..SURVIVORS {
                counts.push(self.cluster.leader_count(index).await?);
            }
            if counts != last_counts {
                (last_counts, last_change) = (counts, Instant::now());
            } else if last_change.elapsed() >= REBALANCE_QUIET {
                say(format_args!("the surviving stores lead {counts:?} shards"));
                return Ok(true);
            }
            sleep(REBALANCE_POLL).await;
        }
        Ok(false)
    }

    /// Starts a store, and waits until it says that its replicas have caught up.
    async fn start_store(&mut self, index: usize) -> Result<()> {
        let store = self.cluster.store(index)?;
        store.start()?;
        Ok(store.wait_ready_within(PATIENCE).await?)
    }

    fn name(&self, scenario: Scenario) -> String {
        let scenario = match scenario {
            Scenario::Kill => "kill -9",
            Scenario::RollingRestart => "rolling restart",
        };
        self.system.label(&format!("{}, {scenario}", shards_shown(self.args.largest_size())))
    }

    fn add(&mut self, scenario: Scenario, what: &str, shown: String) {
        let what = format!("{}: {what}", self.name(scenario));
        self.findings.rows.push(Row::new(what, shown));
    }
}

/// Records the completed writes until it is dropped. It never returns.
async fn sample<T>(target: &TablesTarget, samples: &mut Vec<Sample>) -> T {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / SAMPLES_PER_SECOND as u32);
    let mut completed = 0;
    loop {
        ticks.tick().await;
        completed += target.take_writes();
        samples.push((Instant::now(), completed));
    }
}

/// Returns the seconds from the first sample until no slow second begins any more, or nothing if the last second is slow.
fn seconds_until_recovered(samples: &[Sample], offered_per_s: f64) -> Option<f64> {
    let is_fast = |second: &&[Sample]| {
        let (first, last) = (second[0], second[SAMPLES_PER_SECOND]);
        (last.1 - first.1) as f64 >= SLOW_SHARE * offered_per_s * (last.0 - first.0).as_secs_f64()
    };
    let earliest = samples.windows(SAMPLES_PER_SECOND + 1).rev().take_while(is_fast).last()?;
    Some((earliest[0].0 - samples[0].0).as_secs_f64())
}

/// Returns the sum of the shards' term increases.
fn elections(before: &Leaders, after: &Leaders) -> u64 {
    before.iter().filter_map(|(shard, old)| after.get(shard).map(|new| new.0.saturating_sub(old.0))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_back_after_the_last_slow_second() {
        // Each number is the writes of half a second, in each of its five samples.
        let recovered = |halves: &[u64]| {
            let mut samples: Vec<Sample> = vec![(Instant::now(), 0)];
            for writes in halves.iter().flat_map(|writes| [*writes; 5]) {
                let (time, completed) = samples[samples.len() - 1];
                samples.push((time + Duration::from_millis(100), completed + writes));
            }
            seconds_until_recovered(&samples, 105.0)
        };
        assert_eq!(recovered(&[10, 10, 10]), Some(0.0));
        assert_eq!(recovered(&[0, 10, 10, 0, 10, 10, 10]), Some(2.0));
        assert_eq!(recovered(&[10, 10, 0]), None);
    }
}
