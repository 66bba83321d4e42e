//! Serves the steps of transactions at a shard's leader, for this store and for others.

use super::Answer;
use crate::admission::kind_guards;
use crate::admission::overload::ConnectionWrites;
use crate::protocol::commit::{invalid, part_from_wire};
use crate::protocol::wire::{outcome_to_wire, raft_error, reshaping};
use crate::replica::clock_bound::ClockBound;
use crate::replica::load::{LoadMonitor, only_overdraws};
use crate::replica::locks::{Role, halfway};
use crate::replica::read::pass;
use crate::replica::read::stale::Freshness;
use crate::replica::registry::ReplicaRegistry;
use crate::replica::router::{ReplicaRouter, Target};
use crate::replica::write::turns;
use crate::replica::{Open, restore_fence};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::command::{
    self, Action, Command, Outcome, Outcomes, Part, Prepare, TransactionCommand, encode_outcomes,
};
use undb_guard::Caller;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Response;
use undb_proto::v1::step_request::Payment;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_types::stamp_time_ms;

/// How long an attempt that holds locks waits for a turn, whose holder may be waiting for those locks.
pub(super) const TURN_PATIENCE: Duration = Duration::from_millis(30);

fn applied(outcome: Outcome) -> v1::StepResponse {
    let outcome = encode_outcomes(&Outcomes { outcomes: vec![outcome], ..Default::default() });
    v1::StepResponse { outcome, ..Default::default() }
}

/// Returns the id under which a part keeps its place among the turns of its shard.
pub(super) fn place_id(request: Option<v1::RequestId>, part: u32) -> Option<(u64, u64)> {
    request.filter(|id| id.client != 0).map(|id| (id.client, id.seq ^ (u64::from(part) << 48)))
}

/// Returns the bytes of the previous values among results.
pub(super) fn previous_bytes<'a>(results: impl Iterator<Item = &'a (u32, command::MutationResult)>) -> u64 {
    let values = results.filter_map(|(_, result)| result.previous.as_ref()?.value.as_ref());
    values.map(|value| value.len() as u64).sum()
}

/// Serves the steps of transactions at the shards that this store leads.
pub struct TransactionParticipant {
    pub replicas: Arc<ReplicaRegistry>,
    pub router: Arc<ReplicaRouter>,
    pub clock_bound: Arc<ClockBound>,
    pub load: Arc<LoadMonitor>,
}

impl TransactionParticipant {
    /// Serves a step. A Prepare counts among `writes` while it is being proposed.
    pub async fn serve_step(
        self: &Arc<Self>,
        header: &v1::Header,
        step: v1::StepRequest,
        writes: Option<&Arc<ConnectionWrites>>,
        deadline: Instant,
    ) -> Answer<v1::StepResponse> {
        let target = Target::find(&self.router, header.shard_id)?;
        if target.table_id != header.table_id {
            return Err(wire_error(ErrorCode::ShardNotFound, "the shard belongs to another table"));
        }
        let open = target.replica.serving()?;
        if let Some(redirect) = open.group.redirect() {
            return Err(raft_error(redirect));
        }
        if matches!(step.payment(), Payment::Pay | Payment::Refund) {
            target.check(&self.router, header, &Caller { pass: None, from: None }, |_| true)?;
            return self.serve_payment(&target, &open, step).map(|()| v1::StepResponse::default());
        }
        let decoded = command::decode(&step.command).ok().and_then(|mut entry| entry.commands.pop());
        let Some(Action::Transaction(command)) = decoded.map(|decoded| decoded.command.action) else {
            return Err(invalid("a step needs a command of a transaction"));
        };
        let check_owner = || match target.replica.shape() {
            shape if shape.is_frozen => Err(self.replicas.frozen_error(&target.replica)),
            shape if !shape.range.contains(&step.key) => {
                Err(self.replicas.epoch_error(target.table_id, &shape.range))
            }
            _ => Ok(()),
        };
        match *command {
            TransactionCommand::Prepare(prepare) => {
                target.check(&self.router, header, &Caller { pass: None, from: None }, |_| true)?;
                let request = Preparation { target: &target, open: &open, header, writes, deadline };
                self.prepare(request, prepare, step).await
            }
            TransactionCommand::Ask { lock, .. }
                if open.transactions.0.lock().driven.get(&lock.attempt) == Some(&true) =>
            {
                // A leader that has been replaced must not keep the lock's holder from asking its successor.
                pass(&open, Freshness::Now, deadline).await?;
                Ok(v1::StepResponse { is_pending: true, ..Default::default() })
            }
            command @ (TransactionCommand::Ask { .. } | TransactionCommand::Finish { .. }) => {
                check_owner()?;
                let outcome = open.writer.write(command.into(), deadline).await?;
                // IMPORTANT: a split may have come before the entry, and then the lock is in another shard.
                check_owner()?;
                match outcome {
                    Outcome::Done | Outcome::Decided(_) => Ok(applied(outcome)),
                    other => Err(outcome_to_wire(other).err().unwrap_or_else(reshaping)),
                }
            }
            _ => Err(invalid("a step must be a Prepare, a Finish or an Ask")),
        }
    }

    /// Converts a part for its own shard, and applies the rules that hold for every write to that shard.
    pub(super) fn admit_part(
        &self,
        target: &Target,
        open: &Open,
        part: &v1::TransactionPart,
        is_whole: bool,
        spans_tables: bool,
    ) -> Answer<Part> {
        restore_fence::check(open, 0)?;
        if spans_tables && open.machine.shard().link().site != 0 {
            return Err(invalid("a transaction on a linked table cannot include another table"));
        }
        let partitioning = target.replica.partitioning;
        let is_local = part.mutations.iter().all(|mutation| mutation.is_local)
            && open.machine.shard().link().access == undb_types::SiteAccess::ActiveSecondary;
        let mut part = part_from_wire(part, &target.shape.range, Some(partitioning))?;
        part.mutations.iter_mut().for_each(|mutation| mutation.is_local = is_local);
        kind_guards::apply_to_part(&mut part.mutations, partitioning, is_whole);
        Ok(part)
    }

    async fn prepare(
        &self,
        request: Preparation<'_>,
        prepare: Prepare,
        step: v1::StepRequest,
    ) -> Answer<v1::StepResponse> {
        let Preparation { target, open, .. } = request;
        let [sent] = &step.parts[..] else { return Err(invalid("a Prepare needs exactly one part")) };
        open.transactions.refuse_if_draining()?;
        // A home of an older release sends only its clock.
        let home_time_ms = step.home_time_ms.max(stamp_time_ms(prepare.attempt.id.clock));
        self.clock_bound.admit_time(open, home_time_ms, "the transaction")?;
        let part = self.admit_part(target, open, sent, false, step.spans_tables)?;
        let _tagged_write = open.machine.key_fence.admit_part(target.replica.partitioning, sent)?;
        let (turn, overdraws) = (sent.turn, only_overdraws(&sent.mutations));
        // A home sends no age with a Prepare whose attempt holds no locks.
        let holds_locks = step.began_ms != 0;
        let op = Op::Step(step);
        let mut tally = self.load.tally(&target.replica, open, &op);
        let prepared = match tally.admit(open, &op) {
            Ok(()) => request.run(Prepare { part, ..prepare }, turn, holds_locks, overdraws).await,
            Err(error) => Err(error),
        };
        match prepared {
            // Waiting is no sign of an overloaded shard, so it is not counted.
            Ok(None) => Ok(v1::StepResponse { must_yield: true, ..Default::default() }),
            Ok(Some(outcome @ Outcome::Locked(_))) => Ok(applied(outcome)),
            Ok(Some(outcome)) => {
                if let Outcome::Prepared { results, .. } = &outcome {
                    tally.charge(previous_bytes(results.iter()));
                }
                tally.answered(&Response::Step(v1::StepResponse::default()));
                turns::end(open, turn);
                Ok(applied(outcome))
            }
            Err(error) => {
                tally.answered(&Response::Error(error.clone()));
                Err(error)
            }
        }
    }
}

/// Where a Prepare runs, and for whom.
#[derive(Clone, Copy)]
struct Preparation<'a> {
    target: &'a Target,
    open: &'a Arc<Open>,
    header: &'a v1::Header,
    writes: Option<&'a Arc<ConnectionWrites>>,
    deadline: Instant,
}

impl Preparation<'_> {
    /// Proposes a Prepare until it meets no lock that it may wait for. Returns `None` if it has waited for too long.
    async fn run(
        self,
        prepare: Prepare,
        turn: u64,
        holds_locks: bool,
        overdraws: bool,
    ) -> Answer<Option<Outcome>> {
        let Self { open, header, writes, deadline, .. } = self;
        let (until, id) = (halfway(deadline), place_id(header.request_id, prepare.number));
        let turn_until = if holds_locks { until.min(Instant::now() + TURN_PATIENCE) } else { until };
        let mut unanswered = turns::admit_part(open, &prepare.part, id, turn, turn_until).await;
        if unanswered.is_none() {
            return Ok(None);
        }
        let mut waiter = open.locks.waiter(Role::Prepare, until);
        match waiter.queue_behind_others(&prepare, holds_locks).await {
            Ok(None) => {}
            Ok(Some(holder)) => return Ok(Some(Outcome::Locked(holder))),
            Err(_) => return Ok(None),
        }
        loop {
            let proposal = open.transactions.begin_proposal()?;
            let command = Command::from(TransactionCommand::Prepare(prepare.clone()));
            let outcome = super::home::propose_part(open, command, writes, overdraws, 0, deadline).await?;
            drop((proposal, unanswered.take()));
            match outcome {
                Outcome::Locked(holder) if !holds_locks || prepare.attempt.waits_for(&holder) => {
                    if waiter.wait(holder, || (&prepare.part).into()).await.is_err() {
                        return Ok(None);
                    }
                }
                outcome => return Ok(Some(outcome)),
            }
        }
    }
}
