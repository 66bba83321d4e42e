//! Lanes: the queues in which the jobs of one proxy wait for the group before them.
//!
//! A lane that has met other writers takes a turn at the shard's leader before each group, instead of losing a commit first. It
//! collects the group only once it has the turn, so that the wait makes the group larger. Other lanes take no turn.
//!
//! ## Turns in the Redis proxy
//!
//! A command takes no turn until it has lost a conflict. A command that only reads pins a snapshot instead (`contender.rs`), and
//! takes a shared turn only if it gets none and has lost three conflicts. The turn covers the keys that its attempts have used.
//! If they are in several shards, the SDK takes a turn in each, in the order of the keys, so that two commands cannot wait for
//! each other.
//!
//! With turns, several proxies alternate on a busy key with large groups and without lost commits. The lane stops taking turns
//! after four groups that met nobody. If that leads to a conflict at once, it doubles the number, up to 128.
//!
//! When a group lacks a page of a collection, it also reads the neighbouring pages that it lacks, up to four for each further
//! command. One request thus brings what another proxy's group has changed.
//!
//! Transactions on several hash tags share one lane. A group leaves it after two conflicts or 250 ms, so that a busy key does
//! not stall the groups behind it. It also leaves when one of its commands cannot read its keys, so that an unavailable shard
//! fails only the commands that use it.
//!
//! A command without a snapshot can still fail with `BUSY` if one attempt takes longer than a long turn lasts, if the stores
//! run an older release, or if its keys keep changing through writes that never wait.
//!
//! The metrics `undb_store_turn_wait_seconds`, `undb_store_held_write_seconds` and `undb_store_expired_turns_total` show how
//! much a store's clients compete.

use super::{GROUP_LEN_MAX, Job, merge, only, run_all, write_all};
use crate::Failure;
use crate::command::{Collections, Contender, Context, Outcome};
use crate::keyspace::Scope;
use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use undb_runtime::trace::with_trace_context;
use undb_sdk::SiteSession;

/// After this many conflicts a group leaves the mixed lane, where it would hold up jobs on unrelated keys.
const CONFLICTS_IN_MIXED_LANE: u32 = 2;
/// For the same reason, the mixed lane waits no longer than this for a turn, or for a group that may be waiting for one.
const MIXED_WAIT_MAX: Duration = Duration::from_millis(250);
/// A lane stops taking turns after this many groups that have met nobody. Two proxies can alternate without ever waiting for
/// each other, so the number doubles whenever stopping has caused a conflict.
const CALM_GROUPS_MIN: u16 = 4;
const CALM_GROUPS_MAX: u16 = 128;
/// A group takes no further job once it has this many keys.
const GROUP_KEYS_MAX: usize = 1000;
/// The longest wait for the next pipelines of the connections that a group has just answered.
const REJOIN_WAIT_MAX: Duration = Duration::from_millis(5);
const CONTENDED_LANES_MAX: usize = 4096;

/// Which jobs of a table and user share a lane.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Route {
    /// Transactions on one hash tag, or on one string.
    Named(Bytes),
    /// Transactions with several tags, or without keys.
    Mixed,
    /// Plain puts of one key.
    Puts(Bytes),
    /// Plain puts of several shards.
    Pipelines,
    /// Increments of one key, and whether they are negative.
    Increments(Bytes, bool),
}

type Lane = (Scope, Route);
type Waiting = (Job, oneshot::Sender<Outcome>);

/// The lanes of a proxy.
#[derive(Default)]
pub struct Lanes(Mutex<State>);

#[derive(Default)]
struct State {
    /// The lanes in which a group is running, each with the jobs that wait.
    running: HashMap<Lane, VecDeque<Waiting>>,
    /// The lanes of pipelines that delay their next group, each with the number of jobs that ends the wait.
    gathering: HashMap<Lane, (usize, oneshot::Sender<()>)>,
    /// The lanes that have met other writers lately. It is separate, because a busy lane is often empty for a moment.
    contended: HashMap<Lane, Contention>,
}

struct Contention {
    /// The groups that have run since the last one that met other writers.
    calm_groups: u16,
    /// The lane takes turns until this many groups were calm.
    calm_groups_needed: u16,
}

impl Contention {
    fn takes_turns(&self) -> bool {
        self.calm_groups < self.calm_groups_needed
    }
}

impl Lanes {
    /// Records whether a group has met other writers.
    fn note(&self, lane: &Lane, has_met_others: bool) {
        let contended = &mut self.0.lock().contended;
        match contended.get_mut(lane) {
            Some(contention) if has_met_others => {
                if !contention.takes_turns() {
                    contention.calm_groups_needed = CALM_GROUPS_MAX.min(2 * contention.calm_groups_needed);
                }
                contention.calm_groups = 0;
            }
            Some(contention) => {
                contention.calm_groups += 1;
                if contention.calm_groups >= contention.calm_groups_needed + CALM_GROUPS_MIN {
                    contended.remove(lane);
                }
            }
            None if has_met_others => {
                if contended.len() >= CONTENDED_LANES_MAX {
                    contended.clear();
                }
                contended
                    .insert(lane.clone(), Contention { calm_groups: 0, calm_groups_needed: CALM_GROUPS_MIN });
            }
            None => {}
        }
    }

    /// Returns the keys at which the next group should take a turn, if it should, and a context in which to ask.
    fn wanted_turn(&self, lane: &Lane) -> Option<(Context, Vec<Bytes>)> {
        let state = self.0.lock();
        state.contended.get(lane).filter(|contention| contention.takes_turns())?;
        let waiting = state.running.get(lane)?;
        let cx = waiting.front()?.0.cx.clone();
        let keys = match &lane.1 {
            // A turn at a hash tag also covers the keys of later jobs, and those that scripts have not declared.
            Route::Named(name) if cx.keys.uses_hash_tags() => vec![name.clone()],
            _ => waiting.iter().take(GROUP_LEN_MAX).flat_map(|(job, _)| job.names()).collect(),
        };
        Some((cx, keys))
    }

    /// Waits until `count` further jobs have joined a lane. A transaction across shards costs about the same for any number of
    /// pipelines, and without this wait busy connections would settle into two groups that alternate.
    async fn gather(&self, lane: &Lane, count: usize, patience: Duration) {
        let (sender, complete) = oneshot::channel();
        {
            let mut state = self.0.lock();
            let Some(waiting) = state.running.get(lane) else { return };
            if waiting.iter().map(|(job, _)| job.puts.len()).sum::<usize>() >= GROUP_KEYS_MAX {
                return;
            }
            let wanted = waiting.len() + count;
            state.gathering.insert(lane.clone(), (wanted, sender));
        }
        let _continues_without = timeout(patience, complete).await;
        self.0.lock().gathering.remove(lane);
    }

    fn next_group(&self, lane: &Lane) -> (Vec<Job>, Vec<oneshot::Sender<Outcome>>) {
        let mut state = self.0.lock();
        let Some(waiting) = state.running.get_mut(lane) else { return Default::default() };
        let len = match lane.1 {
            Route::Named(_) | Route::Mixed | Route::Pipelines => {
                let mut keys = 0;
                let has_room = |(job, _): &&Waiting| {
                    let before = keys;
                    keys += job.keys.len() + job.puts.len();
                    before < GROUP_KEYS_MAX
                };
                waiting.iter().take(GROUP_LEN_MAX).take_while(has_room).count()
            }
            Route::Puts(_) | Route::Increments(..) => waiting.len(),
        };
        waiting.drain(..len).unzip()
    }
}

impl Job {
    pub(super) async fn run_in(self, route: Route) -> Outcome {
        let (collections, lane) = (self.cx.collections.clone(), (self.cx.keys.scope(), route));
        let (queued, is_first) = {
            let State { running, gathering, contended } = &mut *collections.lanes.0.lock();
            let (waiting, is_first) = match running.entry(lane.clone()) {
                Entry::Occupied(waiting) => (waiting.into_mut(), false),
                Entry::Vacant(free) => (free.insert(VecDeque::new()), true),
            };
            if is_first && !contended.get(&lane).is_some_and(Contention::takes_turns) {
                (Err(self), true)
            } else {
                let (sender, receiver) = oneshot::channel();
                waiting.push_back((self, sender));
                if lane.1 == Route::Pipelines
                    && gathering.get(&lane).is_some_and(|(wanted, _)| waiting.len() >= *wanted)
                {
                    // Dropping the sender ends the wait.
                    gathering.remove(&lane);
                }
                (Ok(receiver), is_first)
            }
        };
        match queued {
            Ok(receiver) => {
                if is_first {
                    start_next_group(&collections, &lane);
                }
                receiver.await.unwrap_or(Err(Failure::INTERRUPTED))
            }
            Err(job) => {
                let (occupied, jobs) = (Occupied { collections, lane, has_group: true }, [job]);
                let (mut outcomes, occupied) = occupied.run(&jobs, None).await;
                drop(occupied);
                match outcomes.pop() {
                    Some(outcome) => outcome,
                    None => only(write_all(&jobs).await),
                }
            }
        }
    }
}

/// Starts the next group of a lane when it is dropped, or frees the lane.
struct Occupied {
    collections: Arc<Collections>,
    lane: Lane,
    /// False until a group has been taken from the lane. If its task ends before that, the runtime is shutting down.
    has_group: bool,
}

impl Drop for Occupied {
    fn drop(&mut self) {
        if self.has_group {
            start_next_group(&self.collections, &self.lane);
        } else {
            self.collections.lanes.0.lock().running.remove(&self.lane);
        }
    }
}

/// Continues a lane in which no group is running, or frees it if no job waits.
fn start_next_group(collections: &Arc<Collections>, lane: &Lane) {
    let mut state = collections.lanes.0.lock();
    let has_jobs = state.running.get(lane).is_some_and(|waiting| !waiting.is_empty());
    let Some(runtime) = has_jobs.then(tokio::runtime::Handle::try_current).and_then(Result::ok) else {
        state.running.remove(lane);
        return;
    };
    drop(state);
    let occupied = Occupied { collections: collections.clone(), lane: lane.clone(), has_group: false };
    // Detached: the group belongs to several connections, which wait for it, and none of them may cancel it.
    runtime.spawn(occupied.run_waiting());
}

impl Occupied {
    async fn run_waiting(mut self) {
        let contender = match self.collections.lanes.wanted_turn(&self.lane) {
            Some((cx, keys)) => Some(Box::pin(take_turn(cx, keys, self.lane.1 == Route::Mixed)).await),
            None => None,
        };
        let (jobs, senders) = self.collections.lanes.next_group(&self.lane);
        self.has_group = true;
        let sites = SiteSession::union(jobs.iter().map(|job| &job.sites));
        let traced = jobs.iter().find_map(|job| job.trace);
        let (count, began) = (jobs.len(), Instant::now());
        let (outcomes, occupied) =
            with_trace_context(traced, sites.clone().scope(self.run(&jobs, contender))).await;
        let left = jobs.into_iter().skip(outcomes.len());
        let mut senders = senders.into_iter();
        answer(outcomes, &mut senders);
        if let Some(Self { collections, lane: lane @ (_, Route::Pipelines), .. }) = &occupied
            && count > 1
        {
            collections.lanes.gather(lane, count, REJOIN_WAIT_MAX.min(began.elapsed() / 2)).await;
        }
        drop(occupied);
        sites.scope(run_apart(left.zip(senders).collect())).await;
    }

    /// Runs a group of the lane, and returns the lane unless it has moved on. The jobs that get no outcome must continue
    /// outside the lane.
    async fn run(self, jobs: &[Job], contender: Option<Box<Contender>>) -> (Vec<Outcome>, Option<Self>) {
        match &self.lane.1 {
            Route::Puts(_) => (merge::puts(jobs).await, Some(self)),
            Route::Increments(key, _) => (merge::increments(key, jobs).await, Some(self)),
            // Boxed, so that a plain put does not carry a transaction's state around.
            Route::Pipelines => Box::pin(self.unless_slow(merge::pipelines(jobs))).await,
            Route::Named(_) | Route::Mixed => Box::pin(self.transact(jobs, contender)).await,
        }
    }

    async fn transact(self, jobs: &[Job], contender: Option<Box<Contender>>) -> (Vec<Outcome>, Option<Self>) {
        let (collections, lane) = (self.collections.clone(), self.lane.clone());
        let is_mixed = lane.1 == Route::Mixed;
        let group = async {
            let mut contender = contender.map_or_else(Contender::writer, |contender| *contender);
            let conflicts_max = if is_mixed { CONFLICTS_IN_MIXED_LANE } else { u32::MAX };
            let outcomes = run_all(jobs, &Arc::default(), &mut contender, conflicts_max).await;
            collections.lanes.note(&lane, contender.has_met_others());
            outcomes
        };
        if is_mixed { self.unless_slow(group).await } else { (group.await, Some(self)) }
    }

    /// Runs a group of unrelated keys. If that takes long, the lane moves on without it.
    async fn unless_slow(self, group: impl Future<Output = Vec<Outcome>>) -> (Vec<Outcome>, Option<Self>) {
        let mut group = std::pin::pin!(group);
        if let Ok(outcomes) = timeout(MIXED_WAIT_MAX, &mut group).await {
            return (outcomes, Some(self));
        }
        drop(self);
        (group.await, None)
    }
}

async fn take_turn(cx: Context, keys: Vec<Bytes>, is_mixed: bool) -> Box<Contender> {
    let mut contender = Box::new(Contender::writer());
    if is_mixed {
        let _continues_without = timeout(MIXED_WAIT_MAX, contender.take_turn(&cx, &keys)).await;
    } else {
        contender.take_turn(&cx, &keys).await;
    }
    contender
}

fn answer(outcomes: Vec<Outcome>, senders: impl IntoIterator<Item = oneshot::Sender<Outcome>>) {
    for (outcome, sender) in outcomes.into_iter().zip(senders) {
        let _has_left = sender.send(outcome);
    }
}

/// Runs jobs that have left the mixed lane. Only those with the same keys stay together.
async fn run_apart(left: Vec<Waiting>) {
    let mut groups: HashMap<Vec<Bytes>, Vec<Waiting>> = HashMap::new();
    for (job, sender) in left {
        groups.entry(job.names()).or_default().push((job, sender));
    }
    let mut runs = Vec::with_capacity(groups.len());
    for group in groups.into_values() {
        let (jobs, senders): (Vec<Job>, Vec<_>) = group.into_iter().unzip();
        runs.push(async move { answer(write_all(&jobs).await, senders) });
    }
    join_all(runs).await;
}
