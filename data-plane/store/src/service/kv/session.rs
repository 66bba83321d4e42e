//! One session: a client's stream of requests, answered in any order.
//!
//! Writes in progress never keep a session from reading: those that the store cannot take are answered with SERVER_BUSY
//! (`admission/overload.rs`). A session waits while its client does not take its answers, and while it has `session_requests` reads in
//! progress.
//!
//! Further bounds: the store's budget of bytes that requests and their answers hold (more are answered SERVER_BUSY, with a time
//! after which to ask again), each connection's part of it, commands that wait for a shard, bytes of an answer, and the messages
//! of all sessions that wait (the connection of the oldest is ended).

use super::arrival::{Admitted, AdmittedWrite, Arrival, ArrivalChecks};
use super::get_batch::GetBatch;
use super::pinned::serve_pinned;
use super::query::{query_cost, serve_query};
use super::range_deletion::{RangeDeleter, RangeDeletion};
use super::read::{ReadExecutor, Reads, serve_scan};
use crate::admission::Intake;
use crate::admission::audience::Audience;
use crate::admission::budget::{Budget, Permit};
use crate::admission::connection::{Connection, Flow, SESSIONS_MAX, give_up, pushed_out, stalls};
use crate::admission::rights::Shown;
use crate::admission::seats::CallerLimits;
use crate::common::config::Config;
use crate::common::lifecycle::Lifecycle;
use crate::common::meters::{Kind, Meters};
use crate::common::rules::SafetyRules;
use crate::protocol::wire::Write;
use crate::replica::Open;
use crate::replica::response::repeats::Repeats;
use crate::replica::response::{Answers, Outlet, Reply, count_by_table, pack, queue};
use crate::replica::router::Message;
use crate::replica::write::{CheckedWrite, respond, turns};
use crate::service::changes::ChangeBoundsReader;
use crate::service::snapshot::SnapshotService;
use crate::service::transaction::home::{CommitScheduler, begin_commit};
use crate::service::transaction::step::TransactionParticipant;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, MissedTickBehavior};
use tonic::Status;
use undb_guard::{Caller, Guard};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::snapshot_request::Action;
use undb_proto::v1::{self, ErrorCode, KvRequest, KvRequests, KvResponses};
use undb_proto::{GET_BATCH_LEN_MAX, wire_error};
use undb_raft::Host;
use undb_runtime::listen::Peer;
use undb_runtime::trace::Span;
use undb_types::BATCH_LEN_MAX;

/// What a get is counted as before its answer is known, a key. Larger values are counted before they are read.
pub(super) const GET_COST_BYTES: u64 = 4096;
/// What a queued write takes in addition to its mutations.
const WRITE_COST_BYTES: u64 = 512;
/// A write of at least this size waits for memory a little before it is refused: sending it again costs more.
const WAITS_BYTES: u64 = 256 << 10;
const WAITS_FOR: Duration = Duration::from_millis(100);
/// A user's session ends when it has no ticket that counts at two looks in a row: in between its client can show a new one.
const TICKETS_LOOK_EVERY: Duration = Duration::from_secs(5);
/// Answers that are given on the spot leave only when the session lets go of its thread. After so many it does: else client and
/// store would take turns at being idle, and one session would keep others waiting for a thousand gets.
const ANSWERS_IN_A_ROW: usize = 64;

type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// The limits of the `Kv` sessions, and the handler for each kind of request.
pub struct KvService {
    pub config: Arc<Config>,
    pub meters: Arc<Meters>,
    pub lifecycle: Arc<Lifecycle>,
    pub host: Host,
    pub guard: Arc<Guard>,
    pub intake: Arc<Intake>,
    pub rules: Arc<SafetyRules>,
    pub repeats: Arc<Repeats>,
    pub checks: Arc<ArrivalChecks>,
    pub reader: Arc<ReadExecutor>,
    pub deleter: Arc<RangeDeleter>,
    pub participant: Arc<TransactionParticipant>,
    pub scheduler: Arc<CommitScheduler>,
    pub bounds: Arc<ChangeBoundsReader>,
    pub snapshots: Arc<SnapshotService>,
}

impl KvService {
    /// Returns the deadline of a request. It is sent as a duration, because the caller has another clock.
    pub(super) fn deadline(&self, message: &Message, deadline_ms: u32) -> Instant {
        let wait_ms = match deadline_ms {
            0 => self.config.limits.default_deadline_ms,
            ms => u64::from(ms),
        };
        message.received + Duration::from_millis(wait_ms)
    }
}

/// Begins to serve `requests`; returns the answers.
pub(super) fn begin(
    kv: &Arc<KvService>,
    peer: Option<Peer>,
    caller: Caller,
    limits: CallerLimits,
    requests: Messages<(KvRequests, usize)>,
) -> Result<Messages<(KvResponses, Untaken)>, Status> {
    let new = || Connection::new(&kv.intake.budget, kv.intake.admission.clone());
    let connection = peer.as_ref().and_then(|peer| peer.keep(new)).unwrap_or_else(|| Arc::new(new()));
    let Ok(place) = connection.sessions.clone().try_acquire_owned() else {
        let message = format!(
            "at most {SESSIONS_MAX} sessions can share a connection; close some, or open another connection"
        );
        return Err(Status::resource_exhausted(message));
    };
    let Ok(callers_place) = limits.sessions.try_acquire_owned() else {
        return Err(Status::resource_exhausted(
            "this tenant or token has as many sessions as the store's memory allows; close unused clients, or add memory",
        ));
    };
    let slots = kv.config.limits.session_requests;
    let (queue, outgoing) = queue();
    let (slots, answers) = (Arc::new(Semaphore::new(slots)), connection.answers.clone());
    let flow = Arc::new(Flow { peer: peer.clone(), ..Flow::default() });
    let shown = Shown::new(kv.guard.clone(), caller, peer);
    if flow.peer.is_some() {
        let (flow, closing) = (Arc::downgrade(&flow), kv.lifecycle.closing.clone());
        kv.lifecycle.tasks.spawn("kv stalled", async move {
            // Nothing less ends a stream whose client takes none of it: nobody asks it for more.
            if closing.run_until_cancelled(stalls(flow.clone())).await == Some(true) {
                give_up(&flow);
            }
        });
    }
    let (writes, meters) = (connection.writes.clone(), kv.meters.clone());
    let outlet = Arc::new(Outlet {
        queue,
        answers,
        writes,
        scans: limits.scans,
        flow: Arc::downgrade(&flow),
        repeats: Arc::downgrade(&kv.repeats),
        meters,
    });
    let session = Session { kv: kv.clone(), outlet, slots, write_memory: connection.write_memory.clone() };
    kv.lifecycle.tasks.spawn("kv session", session.run(requests, shown));
    let taking = Taking { outgoing, flow, kv: Arc::downgrade(kv), _places: [place, callers_place] };
    Ok(packed(taking).boxed())
}

/// What the client's end of a session holds until it is gone.
struct Taking {
    outgoing: Answers,
    flow: Arc<Flow>,
    /// Tells the time. A client that stays must not keep a store from ending.
    kv: Weak<KvService>,
    _places: [OwnedSemaphorePermit; 2],
}

/// The memory of a message of answers, until its client has taken it.
///
/// IMPORTANT: not until hyper asks for the next message. It does that as soon as the client has room for one byte of this one.
pub(super) struct Untaken {
    _held: Option<Permit>,
    len: usize,
    /// Kept alive, so that a client that has ended its requests and takes nothing is still found stalled.
    flow: Arc<Flow>,
}

impl Drop for Untaken {
    fn drop(&mut self) {
        self.flow.untaken.fetch_sub(self.len, Ordering::Relaxed);
        self.flow.moves.fetch_add(1, Ordering::Relaxed);
    }
}

/// Answers, as many as go together, in one message.
fn packed(taking: Taking) -> impl Stream<Item = Result<(KvResponses, Untaken), Status>> {
    stream::unfold(taking, |mut taking| async move {
        let Some(answers) = undb_raft::after_turn(taking.outgoing.next()).await else {
            let refusal = taking.flow.refusal.lock().take()?;
            return Some((Err(refusal), taking));
        };
        // Once a message: it is agreed on anew each time.
        let kv = taking.kv.upgrade();
        let now_ms = kv.as_ref().map_or(0, |kv| kv.host.now_ms());
        if let Some(kv) = &kv {
            count_by_table(&answers, &kv.meters.window);
        }
        let (responses, held) = pack(answers, now_ms);
        for response in &responses {
            if let (Some(v1::kv_response::Result::Error(error)), Some(kv)) = (&response.result, &kv) {
                kv.rules.note_stop(error);
            }
        }
        let untaken = Untaken { _held: held, len: responses.len(), flow: taking.flow.clone() };
        Some((Ok((KvResponses { responses, mark: undb_engine::shard::new_mark() }, untaken)), taking))
    })
}

/// What a session has queued and not started yet.
#[derive(Default)]
struct Begun {
    reads: Reads,
    written: Vec<Arc<Open>>,
}

impl Begun {
    fn go(&mut self, kv: &Arc<KvService>) {
        std::mem::take(&mut self.written).into_iter().for_each(|open| open.writer.pump());
        self.reads.start(&kv.reader);
    }
}

struct Session {
    kv: Arc<KvService>,
    outlet: Arc<Outlet>,
    /// The places of reads.
    slots: Arc<Semaphore>,
    write_memory: Budget,
}

impl Session {
    async fn run(self, mut inbound: Messages<(KvRequests, usize)>, mut shown: Shown) {
        let mut looks = tokio::time::interval(TICKETS_LOOK_EVERY);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut begun = Begun::default();
        loop {
            let message = tokio::select! {
                message = inbound.try_next() => message,
                _ = looks.tick(), if shown.is_of_user() => {
                    if shown.is_over() {
                        // The connection too: it has a seat of its tenant, and a client that was leaked never closes it.
                        return give_up(&self.outlet.flow);
                    }
                    continue;
                }
                () = self.outlet.queue.closed() => return,
                () = self.kv.lifecycle.closing.cancelled() => return,
            };
            match message {
                Ok(Some((requests, bytes))) => tokio::select! {
                    // Mostly it does not wait, and then nothing is counted. Before it does, it starts all that it has queued.
                    biased;
                    () = self.take(requests, &mut shown, &mut begun) => {}
                    () = pushed_out(&self.kv.intake.held_up, &self.outlet.flow, bytes) => return give_up(&self.outlet.flow),
                },
                // The client ended it.
                Ok(None) => return,
                // Its connection broke, or it sent what nobody takes: then it learns why.
                Err(status) => {
                    if let Some(flow) = self.outlet.flow.upgrade() {
                        *flow.refusal.lock() = Some(status);
                    }
                    return;
                }
            }
        }
    }

    async fn take(&self, requests: KvRequests, shown: &mut Shown, begun: &mut Begun) {
        let mut message = Message::new();
        // Usually there are slots for the whole message, and they are taken in one step.
        let slots_of =
            |request: &KvRequest| slots_needed(request).min(self.kv.config.limits.session_requests);
        let len = u32::try_from(requests.requests.iter().map(slots_of).sum::<usize>()).unwrap_or(u32::MAX);
        let mut slots = self.slots.clone().try_acquire_many_owned(len).ok();
        for request in requests.requests {
            let (mut slot, needed) = (None, slots_of(&request));
            if needed > 0 {
                let taken = slots.as_mut().and_then(|slots| slots.split(needed));
                slot = taken.or_else(|| self.slots.clone().try_acquire_many_owned(needed as u32).ok());
                if slot.is_none() {
                    // IMPORTANT: what this message has queued so far holds slots; it must run before we
                    // wait for one, or the session waits for itself.
                    begun.go(&self.kv);
                    message.forget_shards();
                    let Ok(freed) = self.slots.clone().acquire_many_owned(needed as u32).await else {
                        return;
                    };
                    slot = Some(freed);
                }
            }
            let cost = cost(&request);
            // Of a read the answer counts, and that from now on: thousands may be on their way.
            let is_write = matches!(
                request.op,
                Some(Op::Write(_) | Op::Turn(_) | Op::Commit(_) | Op::Step(_) | Op::Snapshot(_))
            );
            let (budget, answer) =
                if is_write { (&self.write_memory, 1) } else { (&self.outlet.answers, cost) };
            while !self.outlet.answers.has_room(answer) {
                begun.go(&self.kv);
                message.forget_shards();
                if self.outlet.queue.is_closed() || self.kv.lifecycle.closing.is_cancelled() {
                    return;
                }
                // Whoever asks for much and reads nothing holds their part of the store's memory, and no more.
                self.outlet.answers.take_by(answer, Instant::now() + WAITS_FOR).await;
            }
            let mut permit = budget.take(cost);
            // A write is in memory while it waits, and each of many sessions may have one.
            let in_memory = if is_write { cost } else { 0 };
            if permit.is_none()
                && cost >= WAITS_BYTES
                && let Some(_waiting) = self.kv.intake.waiting.take(in_memory)
            {
                begun.go(&self.kv);
                message.forget_shards();
                permit = budget.take_by(cost, Instant::now() + WAITS_FOR).await;
            }
            // A Finish or an Ask frees the requests that hold the memory, so it is never refused.
            // The same holds for the step that ends the hold of a snapshot.
            let over = permit.is_none()
                && !matches!(&request.op, Some(Op::Step(step)) if step.parts.is_empty())
                && !matches!(
                    &request.op,
                    Some(Op::Snapshot(v1::SnapshotRequest { action: Some(Action::Step(_)) }))
                );
            let bytes = permit.unwrap_or_else(|| budget.nothing());
            let kind = match &request.op {
                Some(Op::Write(_) | Op::Commit(_)) => Kind::Write,
                Some(Op::Step(_)) => Kind::Step,
                Some(Op::Scan(_)) => Kind::Scan,
                Some(Op::Query(_)) => Kind::Query,
                Some(Op::Turn(_)) => Kind::Turn,
                Some(Op::Snapshot(_)) => Kind::Snapshot,
                _ => Kind::Get,
            };
            let reply = Reply {
                id: request.id,
                outlet: self.outlet.clone(),
                slot,
                bytes,
                kind,
                audience: Audience::of(request.header.as_ref()),
                table_id: request.header.as_ref().map_or(0, |header| header.table_id),
                is_pinned: false,
                began: message.received,
                tally: None,
                order: None,
                repeatable: None,
                tagged_write: None,
                comparisons: Default::default(),
                span: begin_span(kind, &request),
            };
            self.dispatch(request, shown, over.then_some(cost), reply, &mut message, begun);
            if begun.reads.answered >= ANSWERS_IN_A_ROW {
                begun.reads.answered = 0;
                begun.go(&self.kv);
                tokio::task::yield_now().await;
            }
        }
        begun.go(&self.kv);
    }

    fn dispatch(
        &self,
        request: KvRequest,
        shown: &mut Shown,
        lacking_bytes: Option<u64>,
        mut reply: Reply,
        message: &mut Message,
        begun: &mut Begun,
    ) {
        let header = request.header.unwrap_or_default();
        let op = match request.op {
            Some(Op::Get(request)) if !request.batch.is_empty() => {
                let batch = GetBatch { header, request, lacking_bytes, reply };
                return batch.serve(&self.kv, shown, message, &mut begun.reads);
            }
            op => op,
        };
        let deadline = self.kv.deadline(message, header.deadline_ms);
        let arrival = Arrival { header: &header, op, deadline, lacking_bytes };
        let (target, open, op, is_user) =
            match self.kv.checks.check_on_arrival(arrival, shown, message, &mut reply) {
                Err(error) => return reply.send(Err(error)),
                Ok(Admitted::Write(write)) => return self.write(write, &header, deadline, reply, begun),
                Ok(Admitted::Query(query, caller)) => {
                    let serve = serve_query(self.kv.reader.clone(), header, caller, query, deadline, reply);
                    return self.kv.lifecycle.tasks.spawn("kv query", serve);
                }
                Ok(Admitted::Step(step)) => {
                    let participant = self.kv.participant.clone();
                    return self.kv.lifecycle.spawn_until_closing("kv step", async move {
                        let response =
                            participant.serve_step(&header, step, Some(&reply.outlet.writes), deadline).await;
                        reply.send(response.map(v1::kv_response::Result::Step));
                    });
                }
                Ok(Admitted::Pinned(view_id, op, caller)) => {
                    let view = self.kv.reader.views.find(view_id, header.shard_id, &caller);
                    let view = view.and_then(|view| view.check_keys(header.key_access(), &op).map(|()| view));
                    let serve = serve_pinned(self.kv.reader.clone(), view, op, deadline, reply);
                    return self.kv.lifecycle.tasks.spawn("kv pinned read", serve);
                }
                Ok(Admitted::Snapshot(action, caller)) => {
                    let snapshots = self.kv.snapshots.clone();
                    return self.kv.lifecycle.spawn_until_closing("kv snapshot", async move {
                        let response = snapshots.serve(&header, &caller, action, deadline).await;
                        reply.send(response.map(v1::kv_response::Result::Snapshot));
                    });
                }
                Ok(Admitted::Other { target, open, op, is_user }) => (target, open, op, is_user),
            };
        match op {
            Op::Get(get) => begun.reads.add(&self.kv.reader, target, open, get, deadline, reply),
            Op::Scan(scan) => {
                let (reader, replica) = (self.kv.reader.clone(), target.replica.clone());
                self.kv
                    .lifecycle
                    .tasks
                    .spawn("kv scan", serve_scan(reader, replica, open, scan, deadline, reply));
            }
            Op::SiteWrites(asked) => {
                let (reader, replica) = (self.kv.reader.clone(), target.replica.clone());
                self.kv.lifecycle.tasks.spawn("kv site writes", async move {
                    let answer = reader.site_writes(&replica, &open, asked, deadline, &mut reply).await;
                    reply.send(answer.map(v1::kv_response::Result::SiteWrites));
                });
            }
            Op::ChangeBounds(asked) => {
                let reader = self.kv.bounds.clone();
                let asked = v1::ChangeBoundsRequest { wants_marks: asked.wants_marks && !is_user, ..asked };
                let replica = target.replica.clone();
                self.kv.lifecycle.tasks.spawn("kv change bounds", async move {
                    let bounds = reader.change_bounds(&replica, &open, asked, deadline).await;
                    let bounds = bounds.map(|bounds| v1::ChangeBounds {
                        keys: if is_user { 0 } else { bounds.keys },
                        ..bounds
                    });
                    reply.send(bounds.map(v1::kv_response::Result::ChangeBounds));
                });
            }
            // `Admitted` has other variants for these.
            Op::Query(_) | Op::Step(_) | Op::Snapshot(_) | Op::Write(_) | Op::GuardedWrite(_) => {
                reply.send(Err(wire_error(
                    ErrorCode::NotSupported,
                    "this request cannot be addressed to a single replica",
                )))
            }
            Op::Commit(commit) => {
                begin_commit(&self.kv.scheduler, target, open, header, commit, deadline, reply)
            }
            Op::Validate(asked) => {
                let (reader, replica) = (self.kv.reader.clone(), target.replica.clone());
                self.kv.lifecycle.tasks.spawn("kv validate", async move {
                    let answer = reader.validate(&replica, &open, asked, deadline, &mut reply).await;
                    reply.send(answer.map(v1::kv_response::Result::Validate));
                });
            }
            Op::Turn(turn) => {
                turns::serve(&self.kv.lifecycle, &self.kv.meters, target, &open, turn, deadline, reply)
            }
        }
    }

    /// Queues a write. `Begun::go` proposes it together with the other writes of its message.
    fn write(
        &self,
        admitted: AdmittedWrite<'_>,
        header: &v1::Header,
        deadline: Instant,
        reply: Reply,
        begun: &mut Begun,
    ) {
        let AdmittedWrite { target, open, write, overdraws_from, linked } = admitted;
        match write {
            Write::One(command) => {
                reply.span.phase("queue");
                let v1::Header { turn, ends_turn, omits_versions, .. } = *header;
                let write = CheckedWrite {
                    command,
                    reply,
                    deadline,
                    turn,
                    ends_turn,
                    omits_versions,
                    overdraws_from,
                    linked,
                };
                turns::admit(&open, write);
                // To pump a writer twice costs less than to look for it among a thousand.
                if !begun.written.last().is_some_and(|last| Arc::ptr_eq(last, &open)) {
                    begun.written.push(open);
                }
            }
            // A range may have any size, an entry may not.
            Write::DeleteRange { start, end } => {
                let deletion = RangeDeletion {
                    deleter: self.kv.deleter.clone(),
                    replica: target.replica.clone(),
                    open,
                    end,
                };
                self.kv.lifecycle.tasks.spawn("kv delete range", async move {
                    let removed = deletion.run(start, deadline, &reply).await;
                    reply.send(removed.and_then(|response| respond(linked.as_ref(), response)));
                });
            }
        }
    }
}

/// Continues the client's trace, if the request carries a sampled one.
fn begin_span(kind: Kind, request: &KvRequest) -> Span {
    let Some(header) = &request.header else { return Span::default() };
    let name = if matches!(request.op, Some(Op::Commit(_))) { "commit" } else { kind.name() };
    let span = Span::follow("store", name, &header.traceparent);
    span.number("undb.shard.id", header.shard_id);
    span.number("undb.store.id", header.store_id);
    span
}

/// Admission control bounds the other writes. A range is deleted by a task that it does not count. A waiting turn must not
/// keep the session from reading the commit for which it waits.
fn slots_needed(request: &KvRequest) -> usize {
    match &request.op {
        Some(Op::Get(get)) => get.batch.len().clamp(1, GET_BATCH_LEN_MAX),
        Some(Op::Write(write)) => usize::from(matches!(
            write.mutations[..],
            [v1::Mutation { op: Some(v1::mutation::Op::DeleteRange(_)), .. }]
        )),
        Some(Op::Turn(_) | Op::Commit(_) | Op::Step(_) | Op::Snapshot(_)) => 0,
        _ => 1,
    }
}

fn cost(request: &KvRequest) -> u64 {
    let bytes = match &request.op {
        // More keys than that are refused.
        Some(Op::Get(get)) => (get.keys.len() + get.batch.len()).min(BATCH_LEN_MAX) as u64 * GET_COST_BYTES,
        Some(Op::Scan(scan)) if scan.max_bytes == 0 => 1 << 20,
        Some(Op::Scan(scan)) => u64::from(scan.max_bytes.min(8 << 20)),
        Some(Op::Turn(turn)) => {
            let filtered = turn.filter.iter().flat_map(|filter| &filter.prefixes);
            turn.prefixes.iter().chain(filtered).map(|prefix| 64 + prefix.len() as u64).sum()
        }
        Some(Op::Write(write) | Op::GuardedWrite(write)) => {
            WRITE_COST_BYTES + write.mutations.iter().map(mutation_bytes).sum::<u64>()
        }
        Some(Op::SiteWrites(asked)) => asked.keys.iter().map(|key| GET_COST_BYTES + key.len() as u64).sum(),
        Some(Op::Query(query)) => query_cost(query),
        Some(Op::ChangeBounds(asked)) => asked.keys.iter().map(|key| key.len() as u64).sum(),
        Some(Op::Validate(asked)) => asked.checks.iter().map(check_bytes).sum(),
        Some(Op::Commit(v1::CommitRequest { parts, .. }) | Op::Step(v1::StepRequest { parts, .. })) => {
            parts.iter().map(part_bytes).sum()
        }
        Some(Op::Snapshot(snapshot)) => 8 * prost::Message::encoded_len(snapshot) as u64,
        None => 0,
    };
    256 + bytes
}

fn check_bytes(check: &v1::Check) -> u64 {
    (256 + check.key_bytes()) as u64
}

/// A part is kept in several forms while it waits, which share its keys and values.
fn part_bytes(part: &v1::TransactionPart) -> u64 {
    let mutations: u64 = part.mutations.iter().map(|mutation| 256 + mutation_bytes(mutation)).sum();
    4 * WRITE_COST_BYTES + mutations + part.checks.iter().map(check_bytes).sum::<u64>()
}

fn mutation_bytes(mutation: &v1::Mutation) -> u64 {
    let value = match &mutation.op {
        Some(v1::mutation::Op::Put(put)) => put.value.len(),
        Some(v1::mutation::Op::Replicate(replicate)) => {
            replicate.record.as_ref().map_or(replicate.mark.len(), |record| record.value.len())
        }
        _ => 0,
    };
    let wanted = match mutation.condition.as_ref().and_then(|condition| condition.want.as_ref()) {
        Some(v1::condition::Want::Value(value)) => value.len(),
        _ => 0,
    };
    (128 + mutation.key.len() + value + wanted) as u64
}
