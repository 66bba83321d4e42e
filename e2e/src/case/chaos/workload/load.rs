//! Runs the clients of all subjects at their pace, and pauses them on request.

use super::client::CallError;
use super::ledger::Ledger;
use super::{Subject, WORKLOADS};
use crate::case::chaos::plan::{Plan, TRANSACTIONS, rng_for};
use crate::case::chaos::world::{LEDGER, World};
use crate::case::chaos::{PATIENCE, POLL, Result};
use crate::case::{Failure, ask_until};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rand::RngExt;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

pub const BACKOFF_MAX: Duration = Duration::from_secs(4);

pub struct Load {
    pub subjects: Vec<Subject>,
    pub ledger: Rc<Ledger>,
    hurry: Notify,
    is_rushing: Cell<bool>,
}

/// The clients continue when this is dropped.
pub struct Pause<'a>(Vec<&'a Subject>);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|subject| subject.pauses.update(|count| count - 1));
    }
}

impl Subject {
    fn owes_a_write(&self) -> bool {
        self.pauses.get() == 0 && self.writes.get() < self.writes_wanted.get()
    }
}

impl Load {
    pub fn new(plan: &Plan, dir: &Path) -> Self {
        let mut subjects = Vec::new();
        for workload in WORKLOADS.iter().filter(|workload| plan.workloads.contains(&workload.name)) {
            let named = |subject| Subject { workload: workload.name, ..subject };
            subjects.extend((workload.subjects)(plan).into_iter().map(named));
        }
        let ledger = Ledger::new(plan, dir);
        if plan.workloads.contains(&TRANSACTIONS) {
            subjects.push(Subject { workload: TRANSACTIONS, ..ledger.subject() });
        }
        Self { subjects, ledger, hurry: Notify::new(), is_rushing: false.into() }
    }

    /// Ends the pause with which the clients of the ledger's table begin.
    pub fn start_transactions(&self) {
        self.ledger.is_started.set(true);
        drop(Pause(self.subjects.iter().filter(|subject| subject.table == LEDGER).collect()));
    }

    /// Ends only with a finding.
    pub async fn run(&self, world: &World) -> Failure {
        let clients = self
            .subjects
            .iter()
            .flat_map(|subject| (0..subject.clients).map(move |nth| self.client(world, subject, nth)));
        let failure = clients.collect::<FuturesUnordered<_>>().next().await;
        failure.unwrap_or_else(|| Failure::Missing("--without leaves no workload for this seed".into()))
    }

    async fn client(&self, world: &World, subject: &Subject, nth: usize) -> Failure {
        let mut rng = rng_for(world.plan.seed, &format!("client {nth} of {}", subject.key));
        let mut latency = Duration::ZERO;
        loop {
            // A slow machine gets less load.
            let wait = (subject.pace + BACKOFF_MAX.min(4 * latency)).mul_f64(rng.random_range(0.0..2.0));
            let rushes = || self.is_rushing.get() && subject.table == LEDGER && subject.pauses.get() == 0;
            let hurried = async {
                while !subject.owes_a_write() && !rushes() {
                    self.hurry.notified().await;
                }
                if !rushes() {
                    sleep(POLL / 3).await;
                }
            };
            let _waited = timeout(wait, hurried).await;
            if subject.pauses.get() > 0 {
                continue;
            }
            let site = subject.home.unwrap_or(world.primary.get());
            let mut log = format!("{} at site {}: ", subject.key, world.sites[site].name);
            if subject.owes_a_write() {
                subject.model.prefer_write();
            }
            subject.in_flight.update(|count| count + 1);
            let began = Instant::now();
            let reply = subject.model.step(world.client(site, subject.table), &mut rng, &mut log).await;
            subject.in_flight.update(|count| count - 1);
            latency = began.elapsed();
            if let Err(error) = &reply {
                log += &format!(": {error}");
            }
            world.journal.call(&log);
            match reply {
                Ok(has_written) => subject.writes.update(|count| count + u64::from(has_written)),
                Err(CallError::Wrong(_)) => return Failure::Found(log),
                Err(_) => {
                    subject.last_error.replace(log);
                    sleep(POLL).await;
                }
            }
        }
    }

    /// Pauses the clients of some subjects, and waits for their calls to end.
    pub async fn pause(&self, mut selects: impl FnMut(&Subject) -> bool) -> Pause<'_> {
        let pause = Pause(self.subjects.iter().filter(|subject| selects(subject)).collect());
        pause.0.iter().for_each(|subject| subject.pauses.update(|count| count + 1));
        while pause.0.iter().any(|subject| subject.in_flight.get() > 0) {
            sleep(POLL / 10).await;
        }
        pause
    }

    /// Lets the clients of the ledger's table call without any pause during `work`, so that many commits are in flight.
    pub async fn rush<T>(&self, work: impl Future<Output = T>) -> T {
        self.is_rushing.set(true);
        self.hurry.notify_waiters();
        let result = work.await;
        self.is_rushing.set(false);
        result
    }

    /// Writes to every subject that is not paused.
    pub async fn burst(&self) -> Result {
        self.await_writes(self.subjects.iter().collect(), "", PATIENCE).await
    }

    /// Like `burst`, with a time limit. It leaves out the locks, whose clients wait for a TTL on purpose.
    pub async fn burst_within(&self, when: &str, patience: Duration) -> Result {
        let subjects = self.subjects.iter().filter(|subject| subject.workload != "locks");
        self.await_writes(subjects.collect(), when, patience).await
    }

    /// Fails unless every workload that is not paused gets another write acknowledged.
    pub async fn await_progress(&self) -> Result {
        let running = self.subjects.iter().filter(|subject| subject.pauses.get() == 0);
        let one_each: BTreeMap<_, _> =
            running.map(|subject| ((subject.workload, subject.home), subject)).collect();
        self.await_writes(one_each.into_values().collect(), "", PATIENCE).await
    }

    async fn await_writes(&self, subjects: Vec<&Subject>, when: &str, patience: Duration) -> Result {
        subjects.iter().for_each(|subject| subject.writes_wanted.set(subject.writes.get() + 1));
        ask_until(format!("every workload to make progress {when}").trim_end(), patience, POLL, async || {
            self.hurry.notify_waiters();
            let stuck = subjects.iter().find(|subject| subject.owes_a_write());
            stuck.map_or(Ok(()), |subject| {
                Err(format!("{} has made none; last error: {}", subject.key, subject.last_error.borrow()))
            })
        })
        .await?;
        subjects.iter().for_each(|subject| subject.writes_wanted.set(0));
        Ok(())
    }

    /// Returns the number of acknowledged writes of each workload.
    pub fn progress(&self) -> BTreeMap<&'static str, u64> {
        let mut writes = BTreeMap::new();
        for subject in &self.subjects {
            *writes.entry(subject.workload).or_default() += subject.writes.get();
        }
        writes
    }
}
