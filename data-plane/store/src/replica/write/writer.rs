//! The writes of one shard: queued, put together into entries, proposed, answered.
//!
//! ```text
//! submit -> Batcher --(none in flight, or enough waits)--> large ones get permits -> propose -> each one's answer
//!    ^--- a further attempt joins the one that waits or is in flight
//! ```
//! ## Invariants
//! - An answer says NOT_LEADER, SERVER_BUSY or DISK_FULL only when the command was certainly not proposed;
//!   whatever is not certain is AMBIGUOUS or DEADLINE_EXCEEDED.
//! - An entry has its place in flight until its outcome is known, not until its callers give up: otherwise a slow
//!   quorum gets ever more entries, and each is later than the one before.

mod awaited;
mod entry;

use super::batcher::{Batch, Batcher, Bounds, Pushed, request_of};
use super::turns::UnansweredWrite;
use crate::admission::budget::Budget;
use crate::admission::large::Large;
use crate::admission::overload::{CountedWrite, WriteAdmission};
use crate::admission::quota::Overdraft;
use crate::common::meters::Meters;
use crate::protocol::wire::{busy, raft_error};
use crate::replica::apply::options::AppliedOptions;
use crate::replica::locks::{Footprint, LockQueue, Role, halfway};
use crate::storage::disk_gate::{Admission, DiskGate};
use awaited::AwaitedEntries;
use foldhash::HashMap;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use undb_engine::Engine;
use undb_engine::command::{Action, Command, LockHolder, Op, Outcome};
use undb_engine::gc::Throttle;
use undb_log::Log;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::{Group, Host};
use undb_runtime::Tasks;
use undb_runtime::trace::Span;

/// What a command becomes.
pub type Answer = Result<Outcome, v1::Error>;

/// (client, sequence number) of a write.
type Request = (u64, u64);

/// One waiting command's way back and the time until which somebody waits.
pub struct Proposal {
    /// Called once.
    pub answer: Box<dyn FnOnce(Answer) + Send>,
    /// No caller waits after it.
    pub deadline: Instant,
    /// Set for a client's write, which may be refused for overload.
    pub counted: Option<CountedWrite>,
    /// It may make the data larger: refused when the disk is full.
    pub grows: bool,
    /// The size of the shard, if the command is needed to delete data and may therefore use the disk's reserve.
    pub overdraws_from: Option<u64>,
    /// The time of its entry must not be earlier than this.
    pub after_ms: u64,
    /// The caller learns no version, so an increment may share its entry with others of its key.
    pub omits_versions: bool,
    /// The span of the request, which is told when the command is proposed.
    pub span: Span,
    /// A write that meets a lock is proposed again when the lock has gone. It is answered `Locked` only after half of its time.
    pub waits_for_locks: bool,
    /// Keeps later turns waiting until the write is answered or has met a lock.
    pub unanswered: Option<UnansweredWrite>,
}

impl Proposal {
    /// Returns the write if it is a client's, and has waited for at least this many thirds of its time.
    fn after_thirds(&self, thirds: u32, now: Instant) -> Option<&CountedWrite> {
        self.counted
            .as_ref()
            .filter(|write| now >= write.received + (self.deadline - write.received) / 3 * thirds)
    }
}

/// The write path of one shard. Clones share it.
#[derive(Clone)]
pub struct Writer {
    inner: Arc<Inner>,
}

struct Inner {
    group: Group,
    engine: Arc<Engine>,
    log: Log,
    host: Host,
    disk: Arc<DiskGate>,
    throttle: Arc<Throttle>,
    admission: Arc<WriteAdmission>,
    large: Large,
    budget: Budget,
    meters: Arc<Meters>,
    locks: Arc<LockQueue>,
    tasks: Tasks,
    /// What the replica was made with, and what has changed since.
    first_ttl_ms: u64,
    options: AppliedOptions,
    in_flight_max: usize,
    // Leaf lock.
    overdraft: Mutex<Overdraft>,
    // Only leaf locks of log and engine are taken under it.
    state: Mutex<State>,
}

struct State {
    batcher: Batcher<Proposal>,
    /// A job that will take the next entry has not started yet.
    is_scheduled: bool,
    in_flight: usize,
    /// Those of them below `SMALL_BYTES`.
    small_in_flight: usize,
    /// Further attempts of the writes in flight.
    joined: HashMap<Request, Vec<Proposal>>,
    /// The number of the latest entry.
    last_number: u64,
    awaited: AwaitedEntries<Proposal>,
    /// Fires no later than the next deadline of `awaited`. It is not cancelled when an entry is answered in time.
    timer: Option<(Instant, AbortOnDropHandle<()>)>,
}

/// What a writer needs from its store.
#[derive(Clone)]
pub struct WriterParts {
    /// Which values are cold.
    pub engine: Arc<Engine>,
    /// Whether that matters.
    pub log: Log,
    /// Time for the entries.
    pub host: Host,
    /// Whether there is room.
    pub disk: Arc<DiskGate>,
    /// How fast data may come.
    pub throttle: Arc<Throttle>,
    /// Decides which writes an overloaded store refuses.
    pub admission: Arc<WriteAdmission>,
    /// Limits the large entries in flight, over all shards.
    pub large: Large,
    /// What requests hold in memory.
    pub budget: Budget,
    /// Counts and times.
    pub meters: Arc<Meters>,
    /// Where writes wait for the locks of transactions.
    pub locks: Arc<LockQueue>,
    /// Runs the writes that wait there.
    pub tasks: Tasks,
    /// Bounds of an entry and the queue.
    pub bounds: Bounds,
    /// Entries that wait for their commit at once.
    pub in_flight_max: usize,
}

/// An entry's place among those in flight. Given back however its work ends, or a panic would cost the shard its
/// writes for ever.
struct InFlight {
    inner: Arc<Inner>,
    number: u64,
    requests: Vec<Option<Request>>,
    is_small: bool,
}

impl InFlight {
    /// Those who asked again for its commands meanwhile, with the command's number.
    fn joined(&self) -> Vec<(usize, Proposal)> {
        let mut state = self.inner.state.lock();
        let mut joined = Vec::new();
        for (i, request) in self.requests.iter().enumerate() {
            let proposals = request.and_then(|request| state.joined.get_mut(&request));
            joined.extend(proposals.map(std::mem::take).unwrap_or_default().into_iter().map(|t| (i, t)));
        }
        joined
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut state = self.inner.state.lock();
        state.in_flight -= 1;
        state.small_in_flight -= usize::from(self.is_small);
        let joined = self.requests.iter().flatten().filter_map(|request| state.joined.remove(request));
        let mut left: Vec<Proposal> = joined.flatten().collect();
        left.extend(state.awaited.remove(self.number).into_iter().flat_map(|entry| entry.callers));
        drop(state);
        for proposal in left {
            (proposal.answer)(Err(ambiguous("the outcome of the previous attempt is unknown")));
        }
    }
}

impl Writer {
    /// Nothing waits. `first_ttl_ms` is the table's default until `options` say another.
    pub fn new(group: Group, parts: WriterParts, first_ttl_ms: u64, options: AppliedOptions) -> Self {
        let state = State {
            batcher: Batcher::new(parts.bounds).sharing(|proposal: &Proposal| proposal.omits_versions),
            is_scheduled: false,
            in_flight: 0,
            small_in_flight: 0,
            joined: HashMap::default(),
            last_number: 0,
            awaited: AwaitedEntries::new(),
            timer: None,
        };
        Self {
            inner: Arc::new(Inner {
                group,
                engine: parts.engine,
                log: parts.log,
                host: parts.host,
                disk: parts.disk,
                throttle: parts.throttle,
                admission: parts.admission,
                large: parts.large,
                budget: parts.budget,
                meters: parts.meters,
                locks: parts.locks,
                tasks: parts.tasks,
                first_ttl_ms,
                options,
                in_flight_max: parts.in_flight_max,
                overdraft: Mutex::default(),
                state: Mutex::new(state),
            }),
        }
    }

    /// Queues a command; call `pump` after the last of several.
    pub fn submit(&self, command: Command, proposal: Proposal) {
        let request = request_of(&command);
        let mut state = self.inner.state.lock();
        // The attempt that is in flight answers this one too: a large value is not sent twice.
        if let Some(joined) = request.and_then(|request| state.joined.get_mut(&request)) {
            return joined.push(proposal);
        }
        // IMPORTANT: a refusal says that it is not proposed, and an earlier attempt that waits here will be.
        if !request.is_some_and(|request| state.batcher.has(request)) {
            drop(state);
            if let Err(error) = self.inner.check_before_proposal(&command, &proposal) {
                return (proposal.answer)(Err(error));
            }
            state = self.inner.state.lock();
        }
        let pushed = state.batcher.push(command, proposal);
        drop(state);
        match pushed {
            Pushed::Queued => {}
            Pushed::Instead(earlier) => (earlier.answer)(Err(late("superseded by a later attempt"))),
            Pushed::Full(proposal) => (proposal.answer)(Err(shard_is_busy())),
        }
    }

    /// Schedules the next entry, if one may be in flight. The entry takes the commands that wait when its job starts.
    pub fn pump(&self) {
        let mut state = self.inner.state.lock();
        if state.is_scheduled || !self.inner.has_entry_due(&state) {
            return;
        }
        state.is_scheduled = true;
        drop(state);
        let (writer, scheduled) = (self.clone(), Instant::now());
        self.inner.group.schedule_proposal(move || {
            let now = Instant::now();
            if writer.inner.admission.proposal_starts(now - scheduled, now) {
                writer.shed_excess(now);
            }
            let Some((batch, place)) = writer.next_entry(now) else { return };
            writer.pump();
            writer.send(batch, place, now - scheduled);
        });
    }

    /// Refuses the writes that an overloaded store would probably not commit in time.
    fn shed_excess(&self, now: Instant) {
        let is_shed =
            |proposal: &Proposal, _| proposal.after_thirds(1, now).is_some_and(|write| write.is_excess(now));
        let shed = self.inner.state.lock().batcher.remove_oldest(is_shed);
        for proposal in shed {
            (proposal.answer)(Err(self.inner.admission.refusal(now)));
        }
    }

    fn next_entry(&self, now: Instant) -> Option<(Batch<Proposal>, InFlight)> {
        let mut state = self.inner.state.lock();
        state.is_scheduled = false;
        if !self.inner.has_entry_due(&state) {
            return None;
        }
        let Inner { engine, group, log, .. } = &*self.inner;
        let is_worth_two = state.batcher.bytes() >= SMALL_BYTES && log.has_large_commits();
        let batch = state
            .batcher
            .next(|command| is_worth_two.then(|| engine.is_cold(group.id(), command)).flatten())?;
        let requests: Vec<Option<Request>> = batch.commands.iter().map(request_of).collect();
        let is_small = batch.bytes < SMALL_BYTES;
        state.in_flight += 1;
        state.last_number += 1;
        let number = state.last_number;
        state.small_in_flight += usize::from(is_small);
        state.joined.extend(requests.iter().flatten().map(|request| (*request, Vec::new())));
        // What an entry leaves behind is the backlog of a hot shard or key. Large values would be expensive to send again.
        let is_late =
            |proposal: &Proposal, bytes| bytes < SMALL_BYTES && proposal.after_thirds(2, now).is_some();
        let shed = state.batcher.remove_oldest(is_late);
        drop(state);
        for proposal in shed {
            (proposal.answer)(Err(shard_is_busy()));
        }
        Some((batch, InFlight { inner: self.inner.clone(), number, requests, is_small }))
    }

    /// One command that adds no data; answers when it is applied. Dropping it leaves
    /// the outcome unknown.
    pub async fn write(&self, command: Command, deadline: Instant) -> Answer {
        self.write_with(command, deadline, |_| {}).await
    }

    /// The same for a command whose proposal needs other terms.
    pub async fn write_with(
        &self,
        command: Command,
        deadline: Instant,
        adjust: impl FnOnce(&mut Proposal),
    ) -> Answer {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let answer = Box::new(move |answer| {
            let _gone = sender.send(answer);
        });
        let mut proposal = Proposal {
            answer,
            deadline,
            counted: None,
            grows: false,
            overdraws_from: None,
            after_ms: 0,
            omits_versions: false,
            span: Span::default(),
            waits_for_locks: matches!(command.action, Action::Write(_)),
            unanswered: None,
        };
        adjust(&mut proposal);
        self.submit(command, proposal);
        self.pump();
        receiver.await.unwrap_or_else(|_| Err(ambiguous("the store is stopping")))
    }

    /// Proposes a write again whenever the lock that it has met is released. It does not count as load meanwhile.
    fn retry_after_lock(self, command: Command, mut proposal: Proposal, mut holder: LockHolder) {
        proposal.counted = None;
        proposal.span.phase("lock");
        let tasks = self.inner.tasks.clone();
        tasks.spawn("kv locked write", async move {
            let Proposal { deadline, grows, overdraws_from, after_ms, .. } = proposal;
            let adjust = move |again: &mut Proposal| {
                (again.grows, again.overdraws_from, again.after_ms) = (grows, overdraws_from, after_ms);
                again.waits_for_locks = false;
            };
            let mut waiter = self.inner.locks.waiter(Role::Writer, halfway(deadline));
            while waiter.wait(holder, || Footprint::of(&[], command.action.mutations())).await.is_ok() {
                match self.write_with(command.clone(), deadline, adjust).await {
                    Ok(Outcome::Locked(next)) => holder = next,
                    answer => return (proposal.answer)(answer),
                }
            }
            (proposal.answer)(Ok(Outcome::Locked(holder)));
        });
    }

    /// Answers those whose deadline is over. Without a quorum nothing else would: the entries in flight stay.
    pub fn expire(&self, now: Instant) {
        let (waiting, proposed) = {
            let mut state = self.inner.state.lock();
            let waiting = state.batcher.remove(|proposal| proposal.deadline <= now);
            let mut proposed = state.awaited.expire(now);
            for joined in state.joined.values_mut() {
                proposed.extend(joined.extract_if(.., |proposal| proposal.deadline <= now));
            }
            (waiting, proposed)
        };
        waiting.into_iter().for_each(|t| (t.answer)(Err(not_proposed_in_time())));
        proposed.into_iter().for_each(|t| {
            (t.answer)(Err(late("the write was not committed in time, but may still be committed")))
        });
    }

    /// Answers all that wait; for a replica that is closed.
    pub fn refuse_all(&self, error: &v1::Error) {
        let waiting = self.inner.state.lock().batcher.remove(|_| true);
        for proposal in waiting {
            (proposal.answer)(Err(error.clone()));
        }
    }
}

impl Inner {
    /// An entry costs three replicas many times what a command in it does. So while a small one is being synced, the next
    /// collects what comes, until it is worth its own way. Nothing waits for a timer.
    fn has_entry_due(&self, state: &State) -> bool {
        let collects = state.small_in_flight > 0
            && state.batcher.bytes() < SMALL_BYTES
            && !state.batcher.has_other_half
            && !state.batcher.repeats_last_key();
        !collects && state.in_flight < self.in_flight_max && !state.batcher.is_empty()
    }

    /// Runs the checks that depend on the moment at which a command joins the shard's queue: leadership, overload, the backlog
    /// of garbage collection and disk space, in this order. A client's write has passed `check_on_arrival` before.
    ///
    /// A command that passes can still be refused by the queue, if that is full or too slow for the command's deadline.
    fn check_before_proposal(&self, command: &Command, proposal: &Proposal) -> Result<(), v1::Error> {
        // In a failover clients ask thousands of times a second, and the elections need the processor.
        if let Some(error) = self.group.redirect() {
            return Err(raft_error(error));
        }
        if let Some(write) = proposal.counted.as_ref().filter(|write| write.is_excess(write.received)) {
            return Err(self.admission.refusal(write.received));
        }
        if !proposal.grows {
            return Ok(());
        }
        if self.throttle.backlog(Instant::now().into_std()) > THROTTLED_MAX {
            self.meters.throttled.increment(1);
            let why = "garbage collection is behind, so writes are slowed; write less, or add stores";
            return Err(busy(why, 200));
        }
        let bytes = undb_engine::command::encoded_len(command) as u64;
        let whose = match self.disk.admit(bytes) {
            Admission::Let if self.group.quorum_has_room() => {
                *self.overdraft.lock() = Overdraft::default();
                return Ok(());
            }
            Admission::Let => "most replicas",
            Admission::Unsure => return Err(busy("free space is being measured", 50)),
            Admission::Full => "the leader",
        };
        // The second half of the reserve is kept for votes and garbage collection.
        let from = proposal.overdraws_from.filter(|_| self.disk.room() != undb_raft::DiskRoom::Exhausted);
        let may_overdraw = from.is_some_and(|live_bytes| self.overdraft.lock().allows(live_bytes, bytes));
        if may_overdraw { Ok(()) } else { Err(disk_full(whose)) }
    }
}

/// Below this an entry costs more than its bytes do.
const SMALL_BYTES: usize = 32 << 10;
/// A write waits so long for garbage collection at most. Beyond that new ones are refused, with the reason.
const THROTTLED_MAX: Duration = Duration::from_secs(1);

fn not_proposed_in_time() -> v1::Error {
    late("the deadline passed before the write was proposed")
}

fn late(why: &str) -> v1::Error {
    wire_error(ErrorCode::DeadlineExceeded, why)
}

/// True when a command can make the data larger; others pass when the disk is full.
pub fn grows(command: &Command) -> bool {
    command.action.mutations().iter().any(|m| m.op.value().is_some() || matches!(m.op, Op::Increment { .. }))
}

fn shard_is_busy() -> v1::Error {
    busy("too many writes are waiting for this shard", 50)
}

fn ambiguous(why: &str) -> v1::Error {
    wire_error(ErrorCode::Ambiguous, why)
}

fn disk_full(whose: &str) -> v1::Error {
    let message =
        format!("the disk of {whose} is full; delete data while its reserve lasts, or add space or stores");
    crate::protocol::wire::intercepted(v1::Rule::FullDisk, ErrorCode::DiskFull, message)
}
