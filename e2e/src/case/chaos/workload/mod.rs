//! The workloads. Each consists of *subjects*: values that must change atomically, such as one list or one graph.
//!
//! To add a workload, implement [`timeline::Value`] and add a line to [`WORKLOADS`]. Every operation then checks it, because all
//! checks ask the same question: did this subject hold the state that was read, at some time in the period that was promised?

mod client;
mod collections;
mod graph;
pub mod ledger;
mod load;
mod locks;
pub mod msets;
mod records;
mod register;
mod scripts;
mod summaries;
mod timeline;
mod watchers;

pub use client::{Client, allow_full_disks};
pub use load::Load;
pub use watchers::Watchers;

use super::journal::clock;
use super::plan::Plan;
use super::world::{DATA, GRAPH};
use super::{Result, eventually};
use crate::case::Failure;
use client::{CallError, Reply};
use collections::Kind;
use futures::future::LocalBoxFuture;
use rand::rngs::StdRng;
use std::cell::{Cell, RefCell};
use std::time::Duration;

pub const GRAPH_SHARE: f64 = 0.5;

pub struct Workload {
    pub name: &'static str,
    /// The share of the seeds that run it.
    pub share: f64,
    subjects: fn(&Plan) -> Vec<Subject>,
}

pub const WORKLOADS: &[Workload] = &[
    Workload { name: "documents", share: 1.0, subjects: records::documents },
    Workload { name: "registers", share: 0.7, subjects: register::subjects },
    Workload { name: "counters", share: 0.6, subjects: records::counters },
    Workload { name: "ttls", share: 0.6, subjects: records::leases },
    Workload { name: "relative-ttls", share: 1.0, subjects: records::sessions },
    Workload { name: "batches", share: 0.5, subjects: records::batches },
    Workload { name: "summaries", share: 1.0, subjects: summaries::subjects },
    Workload { name: "strings", share: 0.5, subjects: |_| collections::subjects(Kind::String) },
    Workload { name: "paged-strings", share: 0.5, subjects: |_| collections::subjects(Kind::PagedString) },
    Workload { name: "hashes", share: 0.5, subjects: |_| collections::subjects(Kind::Hash) },
    Workload { name: "lists", share: 0.5, subjects: |_| collections::subjects(Kind::List) },
    Workload { name: "sets", share: 0.5, subjects: |_| collections::subjects(Kind::Set) },
    Workload { name: "sorted-sets", share: 0.5, subjects: |_| collections::subjects(Kind::SortedSet) },
    Workload { name: "streams", share: 0.5, subjects: |_| collections::subjects(Kind::Stream) },
    Workload { name: "scripts", share: 0.7, subjects: scripts::queues },
    Workload { name: "own-writes", share: 0.5, subjects: scripts::own_writes },
    Workload { name: "locks", share: 1.0, subjects: locks::subjects },
    Workload { name: msets::NAME, share: 1.0, subjects: msets::subjects },
    Workload { name: watchers::NAME, share: 1.0, subjects: watchers::subjects },
    Workload { name: GRAPH, share: GRAPH_SHARE, subjects: graph::subjects },
];

/// The content of a subject, reduced to numbers. A subject that does not exist has no numbers.
pub type State = Vec<u64>;

/// Wall-clock times in milliseconds, including both ends.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    pub from_ms: u64,
    pub to_ms: u64,
}

impl Period {
    pub fn since(from_ms: u64) -> Self {
        Self { from_ms, to_ms: u64::MAX }
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.from_ms <= other.to_ms && other.from_ms <= self.to_ms
    }
}

impl std::fmt::Display for Period {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "from {} to {}", clock(self.from_ms), clock(self.to_ms))
    }
}

/// What is promised about a subject that spans shards. It makes no difference to the others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Atomicity {
    /// All its records are from one moment.
    Whole,
    /// Each shard may be from another moment.
    PerShard,
}

/// The calls of a subject's clients, and what they imply about its state.
pub trait Model {
    /// Makes one call, and describes it in `log`. Returns whether it was an acknowledged write.
    fn step<'a>(
        &'a self,
        client: &'a Client,
        rng: &'a mut StdRng,
        log: &'a mut String,
    ) -> LocalBoxFuture<'a, Reply<bool>>;
    /// Makes the next step a write, where the model would choose a read by chance.
    fn prefer_write(&self) {}
    /// Reads the subject from any copy of its table, and checks its structure.
    fn read<'a>(&'a self, client: &'a Client) -> LocalBoxFuture<'a, Reply<State>>;
    /// Returns the periods in which the subject may have held a state.
    fn periods(&self, state: &State) -> Vec<Period>;
    /// Checks that the subject held a state in a period. `None` leaves the decision to [`Model::periods`].
    fn check_held(&self, _: &State, _: Period, _: Atomicity) -> Option<Result<(), String>> {
        None
    }
    /// Checks what could not be checked during the calls. A forced operation leaves no `last` state to check.
    fn conclude(&self, _last: Option<&State>) -> Result<(), String> {
        Ok(())
    }
    /// Continues from a state that was read while no call was in flight.
    fn restart(&self, state: State);
    /// Notes that a forced operation may have lost acknowledged writes of the subject's table.
    fn note_forced_operation(&self) {}
    /// Returns the IDs of the writes that were acknowledged since the last call, if the subject has only one writer.
    fn take_acknowledged(&self) -> Vec<u64> {
        Vec::new()
    }
}

pub struct Subject {
    /// The hash key under which it is stored, unless it is a graph.
    pub key: String,
    pub table: &'static str,
    pub model: Box<dyn Model>,
    /// Its clients stay at this site. Otherwise they connect to the primary.
    pub home: Option<usize>,
    /// Its calls always run at the primary, even through another site of an active link.
    pub runs_at_primary: bool,
    /// A write changes only some of its keys. A replay decides for each key, so it can combine lost and newer writes.
    pub has_independent_keys: bool,
    /// A write changes several values, so a replay may have to skip it together with a transaction of another subject.
    pub has_joint_writes: bool,
    workload: &'static str,
    clients: usize,
    /// The average time between the calls of one client.
    pace: Duration,
    pauses: Cell<u32>,
    in_flight: Cell<u32>,
    /// The number of acknowledged writes.
    pub writes: Cell<u64>,
    /// Its clients do not wait for their pace until it has this many writes.
    writes_wanted: Cell<u64>,
    last_error: RefCell<String>,
}

impl Subject {
    fn new(key: &str, pace_ms: u64, model: impl Model + 'static) -> Self {
        Self {
            key: key.into(),
            table: DATA,
            model: Box::new(model),
            home: None,
            runs_at_primary: true,
            has_independent_keys: false,
            has_joint_writes: false,
            workload: "",
            clients: 1,
            pace: Duration::from_millis(pace_ms),
            pauses: Cell::new(0),
            in_flight: Cell::new(0),
            writes: Cell::new(0),
            writes_wanted: Cell::new(0),
            last_error: RefCell::default(),
        }
    }

    fn check_held(&self, state: &State, period: Period, atomicity: Atomicity) -> Result<(), String> {
        self.model.check_held(state, period, atomicity).unwrap_or_else(|| {
            let has_held = self.model.periods(state).iter().any(|held| held.overlaps(period));
            if has_held { Ok(()) } else { Err(self.explain(state)) }
        })
    }

    pub fn held(&self, state: &State, period: Period) -> bool {
        self.check_held(state, period, Atomicity::Whole).is_ok()
    }

    /// Fails unless the subject held `state` in `period`. `claim` says why it must have.
    pub fn check(&self, state: &State, period: Period, claim: &str, atomicity: Atomicity) -> Result {
        self.check_held(state, period, atomicity)
            .map_err(|why| Failure::Found(format!("{claim}, but {why}; expected a state {period}")))
    }

    /// Reads the subject as soon as it is available. `claim` says why it must be intact.
    pub async fn read(&self, client: &Client, claim: &str) -> Result<State> {
        let read = async || match self.model.read(client).await {
            Ok(state) => Ok(Ok(state)),
            Err(CallError::Wrong(why)) => {
                Ok(Err(Failure::Found(format!("{claim}, but {} is damaged: {why}", self.key))))
            }
            Err(error) => Err(error),
        };
        eventually(&format!("a read of {} ({claim})", self.key), read).await?
    }

    /// Reads the subject, which must have a state that it held in `period`.
    pub async fn expect(
        &self,
        client: &Client,
        period: Period,
        claim: &str,
        atomicity: Atomicity,
    ) -> Result<State> {
        let state = self.read(client, claim).await?;
        self.check(&state, period, claim, atomicity)?;
        Ok(state)
    }

    pub fn explain(&self, state: &State) -> String {
        let when = self
            .model
            .periods(state)
            .last()
            .map_or("never held".into(), |period| format!("last held {period}"));
        format!("{} is {}, which it {when}", self.key, abridged(state))
    }

    pub fn conclude(&self, last: Option<&State>) -> Result {
        self.model.conclude(last).map_err(|why| Failure::Found(format!("{}: {why}", self.key)))
    }
}

fn abridged(state: &State) -> String {
    match state.len() {
        0..=48 => format!("{state:?}"),
        len => format!("{:?} ... {:?} ({len} elements)", &state[..6], &state[len - 6..]),
    }
}
