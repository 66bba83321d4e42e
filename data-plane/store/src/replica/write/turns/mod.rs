//! Turns at a shard's leader: while a client holds a turn at some keys, other clients' writes to them wait
//! (docs/internals/turns.md). `queue.rs` decides the order, and this file carries out its decisions.
//!
//! ## Invariants
//! - Turns only provide fairness. They are kept in memory and can end at any time, so a holder's commit is still conditional.
//! - A write waits here before it reaches the writer. It keeps its request memory, but does not count for admission control,
//!   and a refusal certainly means that this attempt was not proposed.
//! - Replicated records, range deletes and the store's own commands never wait.
//!
//! ## Order
//!
//! A turn covers the keys of one shard that begin with some prefixes, or whose hash keys do, and is granted for all of them at once. Turns and writes
//! proceed in order of arrival, so neither starves and there is no deadlock.
//!
//! | Request | Waits for |
//! |---|---|
//! | An exclusive turn | Earlier turns that overlap it, and earlier writes to its keys until they are applied. |
//! | A shared turn, for a reader | The same, except for other shared turns. |
//! | A write | Earlier turns at the keys that it changes. |
//! | A part of a transaction | The same, but only briefly while the transaction holds locks. |
//! | A write that carries a held turn | Nothing. |
//! | A link's replicated write, a range delete, a bulk load, the removal of expired records | Nothing. It can make a holder lose its commit. |
//!
//! A shard without turns only counts its unanswered writes. Its next turn waits for all of these, whatever their keys.
//!
//! A turn ends when its last write has been applied, or when its holder releases it. It also ends when the holder's session
//! closes, when the replica stops leading, and when the shard is split or merged.

mod prefixes;
mod queue;

use super::CheckedWrite;
use super::batcher::request_of;
use crate::admission::budget::Permit;
use crate::common::lifecycle::Lifecycle;
use crate::common::meters::Meters;
use crate::protocol::commit::filter_from_wire;
use crate::protocol::wire::{busy, raft_error};
use crate::replica::response::{Outlet, Reply};
use crate::replica::router::Target;
use crate::replica::{Open, Replica};
use parking_lot::Mutex;
use prefixes::Prefixes;
use queue::{Changes, Event, LEASE, Status, TurnQueue, TurnRequest, WriteRequest};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use undb_engine::command::{Op, Part};
use undb_proto::v1::{self, ErrorCode, turn_response};
use undb_proto::wire_error;

/// How often deadlines, sessions and the leadership are checked while a shard has turns.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The turns of one replica. Nothing is sent or submitted under its lock.
#[derive(Default)]
pub struct Turns(Mutex<State>);

#[derive(Default)]
struct State {
    queue: TurnQueue<Waiting, Reply, Holder>,
    /// Set while the task of `watch` runs.
    watched_with: Option<Arc<Meters>>,
}

/// What waits for turns.
enum Waiting {
    Write(Box<CheckedWrite>),
    /// A part of a transaction. Dropping the sender refuses it.
    Part(oneshot::Sender<UnansweredWrite>),
}

struct Holder {
    session: Weak<Outlet>,
    _memory: Permit,
}

impl Holder {
    fn is_gone(&self) -> bool {
        self.session.upgrade().is_none_or(|outlet| outlet.queue.is_closed())
    }
}

/// Makes later turns wait for a write until it is dropped.
pub struct UnansweredWrite {
    open: Weak<Open>,
    /// Its number in the queue, unless it is only counted.
    number: Option<u64>,
    ended_turn: Option<u64>,
}

impl UnansweredWrite {
    /// Ends a turn together with the write.
    pub fn end_turn(&mut self, id: u64) {
        self.ended_turn = Some(id);
    }
}

impl Drop for UnansweredWrite {
    fn drop(&mut self) {
        let Some(open) = self.open.upgrade() else { return };
        change(&open, |State { queue, .. }| {
            match self.number {
                Some(number) => queue.finish(number, Instant::now()),
                None => queue.finish_untracked(Instant::now),
            }
            if let Some(id) = self.ended_turn {
                queue.release(id, Instant::now());
            }
        });
    }
}

/// A client that gets no answer within its deadline must assume that its write may have been applied. So a request waits
/// for only half of its time, including the delay until the next check.
fn answer_by(reply: &Reply, deadline: Instant) -> Instant {
    reply.began + ((deadline - reply.began) / 2).saturating_sub(CHECK_INTERVAL)
}

/// Hands a write to the writer, at once or after the earlier turns at its keys.
pub(crate) fn admit(open: &Arc<Open>, write: CheckedWrite) {
    if open.turns.0.lock().queue.admit_untracked() {
        let since = write.reply.began;
        return write.queue(
            open,
            UnansweredWrite { open: Arc::downgrade(open), number: None, ended_turn: None },
            since,
        );
    }
    let mutations = write.command.action.mutations().iter();
    let waiting = mutations.filter(|one| !matches!(one.op, Op::Check | Op::Replicate(_) | Op::Mark(_)));
    let keys = waiting.map(|mutation| mutation.key.clone()).collect();
    let (id, answer_by) = (request_of(&write.command), answer_by(&write.reply, write.deadline));
    let request = WriteRequest { keys, id, turn: write.turn, answer_by };
    change(open, |state| state.queue.write(request, Waiting::Write(Box::new(write)), Instant::now()));
}

/// Waits for the earlier turns at the keys that a part of a transaction writes. Returns `None` if they outlast `answer_by`.
pub(crate) async fn admit_part(
    open: &Arc<Open>,
    part: &Part,
    id: Option<(u64, u64)>,
    turn: u64,
    answer_by: Instant,
) -> Option<UnansweredWrite> {
    if open.turns.0.lock().queue.admit_untracked() {
        return Some(UnansweredWrite { open: Arc::downgrade(open), number: None, ended_turn: None });
    }
    let (sender, passed) = oneshot::channel();
    let request = WriteRequest { keys: part.written_keys().cloned().collect(), id, turn, answer_by };
    change(open, |state| state.queue.write(request, Waiting::Part(sender), Instant::now()));
    passed.await.ok()
}

/// Ends the turn with this id, unless the id is 0.
pub(crate) fn end(open: &Arc<Open>, id: u64) {
    if id != 0 {
        change(open, |state| state.queue.release(id, Instant::now()));
    }
}

/// Serves a request that takes, renews or releases a turn.
pub(crate) fn serve(
    lifecycle: &Lifecycle,
    meters: &Arc<Meters>,
    target: &Target,
    open: &Arc<Open>,
    asked: v1::TurnRequest,
    deadline: Instant,
    mut reply: Reply,
) {
    let Some(tenure) = open.group.tenure() else {
        return reply.send(Err(raft_error(open.group.not_leader())));
    };
    if asked.releases {
        change(open, |state| state.queue.release(asked.id, Instant::now()));
        return answer(reply, Status::None);
    }
    let filter = match filter_from_wire(asked.filter) {
        Ok(filter) => filter.unwrap_or_default(),
        Err(error) => return reply.send(Err(error)),
    };
    let request = TurnRequest {
        id: asked.id,
        prefixes: Prefixes::new(
            if asked.covers_shard { vec![bytes::Bytes::new()] } else { asked.prefixes },
            filter,
        ),
        is_long: asked.is_long && !asked.is_shared,
        is_shared: asked.is_shared,
        session: Arc::as_ptr(&reply.outlet).addr(),
        answer_by: answer_by(&reply, deadline),
    };
    let memory = std::mem::replace(&mut reply.bytes, reply.outlet.answers.nothing());
    let holder = Holder { session: Arc::downgrade(&reply.outlet), _memory: memory };
    let was_watched = change(open, |state| {
        state.queue.ask(request, holder, reply, Instant::now());
        state.watched_with.replace(meters.clone()).is_some()
    });
    if !was_watched {
        let watching = watch(target.replica.clone(), open.clone(), tenure, target.shape.version);
        let (open, closing) = (open.clone(), lifecycle.closing.clone());
        lifecycle.tasks.spawn("kv turns", async move {
            if closing.run_until_cancelled(watching).await.is_none() {
                change(&open, |state| state.queue.clear(Instant::now()));
            }
        });
    }
}

/// Enforces the times of a shard's queue until it is idle. A change of leader, a split and a merge end all turns.
async fn watch(replica: Arc<Replica>, open: Arc<Open>, tenure: u64, version: u64) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let is_current = replica.serving().is_ok_and(|serving| Arc::ptr_eq(&serving, &open))
            && open.group.tenure() == Some(tenure)
            && replica.shape().version == version;
        change(&open, |state| match is_current {
            true => state.queue.expire(Instant::now(), Holder::is_gone),
            false => state.queue.clear(Instant::now()),
        });
        let mut state = open.turns.0.lock();
        if state.queue.is_idle() {
            state.watched_with = None;
            return;
        }
    }
}

/// Changes the queue, and then carries out its decisions.
fn change<T>(open: &Arc<Open>, change: impl FnOnce(&mut State) -> T) -> T {
    let mut state = open.turns.0.lock();
    let result = change(&mut state);
    let Changes { events, grants, expired_turns } = std::mem::take(&mut state.queue.changes);
    if let Some(meters) = &state.watched_with {
        grants.iter().for_each(|waited| meters.turn_wait_seconds.record(waited.as_secs_f64()));
        meters.expired_turns.increment(expired_turns);
    }
    drop(state);
    let mut has_released = false;
    for event in events {
        match event {
            Event::Pass { write: Waiting::Part(sender), number, .. } => {
                let open = Arc::downgrade(open);
                let _has_left = sender.send(UnansweredWrite { open, number: Some(number), ended_turn: None });
            }
            Event::Refuse(Waiting::Part(_)) | Event::Supersede(Waiting::Part(_)) => {}
            Event::Pass { write: Waiting::Write(write), number, waited } => {
                let mut since = write.reply.began;
                if let Some(waited) = waited {
                    write.reply.outlet.meters.held_write_seconds.record(waited.as_secs_f64());
                    (since, has_released) = (Instant::now(), true);
                }
                let unanswered =
                    UnansweredWrite { open: Arc::downgrade(open), number: Some(number), ended_turn: None };
                write.queue(open, unanswered, since);
            }
            Event::Refuse(Waiting::Write(mut write)) => {
                // A split would not help, so this is no sign of an overloaded shard.
                write.reply.tally = None;
                write.reply.send(Err(busy("another client has a turn at the keys of this write", 1)));
            }
            Event::Supersede(Waiting::Write(write)) => {
                write
                    .reply
                    .send(Err(wire_error(ErrorCode::DeadlineExceeded, "superseded by a later attempt")));
            }
            Event::Answer(reply, status) => answer(reply, status),
        }
    }
    // The session of a write that has not waited pumps the writer after its last request.
    if has_released {
        open.writer.pump();
    }
    result
}

fn answer(reply: Reply, status: Status) {
    let (state, was_contended) = match status {
        Status::None => (turn_response::State::None, false),
        Status::Waiting => (turn_response::State::Waiting, true),
        Status::Held { was_contended } => (turn_response::State::Held, was_contended),
    };
    let response =
        v1::TurnResponse { state: state.into(), was_contended, lease_ms: LEASE.as_millis() as u32 };
    reply.send(Ok(v1::kv_response::Result::Turn(response)));
}
