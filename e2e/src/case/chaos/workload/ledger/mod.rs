//! Transactions across shards. Several clients race with bank transfers, write skew and phantoms through every interface.
//!
//! ```text
//! intent.rs     what the transactions do, and their invariants
//! interface.rs  how the SDK, the gateway, HTTP and Redis run them
//! snapshots/    further clients, which read all records from snapshots
//! history.rs    the record of all calls, and Porcupine
//! ```
//! All its records are one subject. Every read must keep the invariants, and the history of each round must be strictly
//! serializable. A copy is checked by adding a read of its records to the history.

mod history;
mod intent;
mod interface;
pub mod snapshots;

use super::client::{CallError, Client, Reply};
use super::{Atomicity, Model, Period, State, Subject};
use crate::case::chaos::plan::Plan;
use crate::case::chaos::world::LEDGER;
use crate::case::chaos::{Result, eventually, now_ms};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use history::{Call, Checker, History};
use intent::{Effects, Intent, Values, all_keys, check_invariants};
use interface::{INTERFACES, Interface, numbers};
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The number of shards with which its table starts.
pub const SHARDS: u32 = 4;
const CLIENTS: usize = 4;
const PACE_MS: u64 = 150;
/// A client waits for up to this long between its reads and its commit, so that transactions overlap.
const THINK_MS_MAX: u64 = 60;

pub struct Ledger {
    checker: Checker,
    /// One history for each restart.
    histories: RefCell<Vec<History>>,
    /// During a switchover of an active link, plain Redis reads can be served by a secondary site.
    has_local_reads: bool,
    pub is_started: Cell<bool>,
    /// Lost writes of another site can arrive at any time, so nothing is promised until the round ends.
    is_exempt: Cell<bool>,
    /// After an error, the clients read until the table is available, which keeps unknown outcomes few.
    has_failed: Cell<bool>,
    calls: Cell<usize>,
    /// The number of acknowledged writes through each interface, and its last call that did not commit.
    progress: RefCell<BTreeMap<Interface, (u64, String)>>,
}

/// Each key has two numbers: whether it exists, and its value.
fn to_state(values: &Values) -> State {
    let pair = |value: Option<i64>| [value.is_some().into(), value.unwrap_or(0).cast_unsigned()];
    all_keys().into_iter().flat_map(|key| pair(values[key])).collect()
}

fn to_values(state: &State) -> Values {
    let values = state.chunks(2).map(|pair| (pair[0] == 1).then_some(pair[1].cast_signed()));
    all_keys().into_iter().zip(values).collect()
}

impl Ledger {
    pub fn new(plan: &Plan, dir: &Path) -> Rc<Self> {
        Rc::new(Self {
            checker: Checker::new(dir),
            histories: vec![History::new(BTreeMap::new())].into(),
            has_local_reads: plan.is_active,
            is_started: false.into(),
            is_exempt: false.into(),
            has_failed: false.into(),
            calls: 0.into(),
            progress: RefCell::new(INTERFACES.map(|interface| (interface, Default::default())).into()),
        })
    }

    /// Its clients are paused until `Load::start_transactions`.
    pub(super) fn subject(self: &Rc<Self>) -> Subject {
        let subject = Subject::new(LEDGER, PACE_MS, self.clone());
        Subject { table: LEDGER, clients: CLIENTS, pauses: 1.into(), ..subject }
    }

    pub async fn build_checker(&self) -> Result {
        self.checker.build().await
    }

    /// Suspends the checks until the end of the round.
    pub fn exempt(&self) {
        self.is_exempt.set(true);
    }

    /// Returns the number of acknowledged writes through each interface.
    pub fn commits(&self) -> BTreeMap<Interface, u64> {
        self.progress.borrow().iter().map(|(interface, (count, _))| (*interface, *count)).collect()
    }

    /// Waits until every interface has more acknowledged writes than in `before`.
    pub async fn await_every_interface(&self, before: &BTreeMap<Interface, u64>) -> Result {
        eventually("a commit through every interface", async || {
            let progress = self.progress.borrow();
            let stuck =
                progress.iter().find(|(interface, (count, _))| count <= before.get(interface).unwrap_or(&0));
            stuck.map_or(Ok(()), |(interface, (_, last))| {
                Err(format!("{interface:?} has none; last failure: {last}"))
            })
        })
        .await
    }

    fn with_current<T>(&self, read: impl FnOnce(&mut History) -> T) -> T {
        read(self.histories.borrow_mut().last_mut().expect("there is always a history"))
    }

    async fn call(&self, client: &Client, rng: &mut StdRng, log: &mut String) -> Reply<bool> {
        self.calls.update(|count| count + 1);
        let interface = INTERFACES[self.calls.get() % INTERFACES.len()];
        let intent = if self.has_failed.get() { Intent::Audit { scans: false } } else { Intent::choose(rng) };
        let label = format!("{interface:?} {intent:?}");
        *log += &label;
        let call = Call::begin(label);
        if !self.is_exempt.get() {
            self.with_current(|history| history.calls.push(call.clone()));
        }
        let think = Duration::from_millis(rng.random_range(0..THINK_MS_MAX));
        let task =
            interface::Task { client, intent, think, call: &call, has_local_reads: self.has_local_reads };
        let reply = task.run(interface).await;
        self.has_failed.set(reply.is_err());
        let effects = call.effects();
        *log += &format!(", {effects:?}");
        match &reply {
            Ok(true) => call.acknowledge(),
            Ok(false) => {
                *log += ": conflict";
                call.withdraw();
            }
            Err(CallError::Refused(_)) => call.withdraw(),
            Err(_) => {}
        }
        let has_written = matches!(reply, Ok(true)) && effects.has_writes();
        if let Some((count, last)) = self.progress.borrow_mut().get_mut(&interface) {
            *count += u64::from(has_written);
            if !matches!(reply, Ok(true)) {
                *last = format!("{intent:?}: {reply:?}");
            }
        }
        if reply? && !self.is_exempt.get() {
            self.with_current(|history| check_invariants(&effects.reads, &history.initial))
                .map_err(CallError::Wrong)?;
        }
        Ok(has_written)
    }

    /// Checks that each of `parts` is a state from `period`.
    fn check_copy(&self, parts: &[Values], period: Period) -> Result<(), String> {
        let histories = self.histories.borrow();
        let candidates: Vec<&History> = histories.iter().filter(|it| it.period.overlaps(period)).collect();
        let Some(latest) = candidates.last() else { return Err(format!("{LEDGER} has no history {period}")) };
        let inputs =
            parts.iter().flat_map(|part| candidates.iter().map(|it| it.with_copy(part.clone(), period)));
        let verdicts = self.checker.check(&inputs.collect::<Vec<_>>())?;
        for (part, verdicts) in parts.iter().zip(verdicts.chunks(candidates.len())) {
            if let Some(Err(why)) = verdicts.last().filter(|_| verdicts.iter().all(Result::is_err)) {
                check_invariants(part, &latest.initial)?;
                let input = self.checker.input.display();
                return Err(format!(
                    "{LEDGER} has {part:?}, which it did not have then: {why} (see {input})"
                ));
            }
        }
        Ok(())
    }
}

impl Model for Rc<Ledger> {
    fn step<'a>(
        &'a self,
        client: &'a Client,
        rng: &'a mut StdRng,
        log: &'a mut String,
    ) -> LocalBoxFuture<'a, Reply<bool>> {
        self.call(client, rng, log).boxed_local()
    }

    fn read<'a>(&'a self, client: &'a Client) -> LocalBoxFuture<'a, Reply<State>> {
        async {
            let keys = all_keys();
            let records = match self.is_started.get() {
                true => client.primary.get_atomic(keys.clone(), true).await?,
                false => client.primary.get_many(keys.clone()).await?,
            };
            Ok(to_state(&numbers(&keys, records)?))
        }
        .boxed_local()
    }

    /// Concurrent transactions have many valid orders, so only [`Model::check_held`] can place a state in time.
    fn periods(&self, _: &State) -> Vec<Period> {
        Vec::new()
    }

    fn check_held(&self, state: &State, period: Period, atomicity: Atomicity) -> Option<Result<(), String>> {
        let parts: Vec<Values> = match atomicity {
            Atomicity::Whole => vec![to_values(state)],
            Atomicity::PerShard => to_values(state).into_iter().map(|record| [record].into()).collect(),
        };
        Some(if self.is_exempt.get() { Ok(()) } else { self.check_copy(&parts, period) })
    }

    fn conclude(&self, last: Option<&State>) -> Result<(), String> {
        if self.is_exempt.get() {
            self.is_exempt.set(last.is_none());
            return Ok(());
        }
        if let Some(state) = last {
            let call = Call::begin("the read at the end of the round".into());
            call.propose(Effects::reading(to_values(state)));
            call.acknowledge();
            self.with_current(|history| history.calls.push(call));
        }
        let verdicts = self.checker.check(&[self.with_current(|history| history.whole())])?;
        verdicts.into_iter().collect::<Result<(), String>>().map_err(|why| {
            format!("the history is not strictly serializable: {why} (see {})", self.checker.input.display())
        })
    }

    fn restart(&self, state: State) {
        let records = to_values(&state).into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        let next = History::new(records);
        self.with_current(|history| history.period.to_ms = now_ms());
        self.histories.borrow_mut().push(next);
    }
}
