//! The checks that a request passes when it arrives, in their order. The first one that fails decides the error.
//!
//! A write then waits for other clients' turns at its keys, and passes `check_before_proposal` in its shard's writer.
//! `start/tests/refusals.rs` fixes the order and the error codes of both functions.

use crate::admission::comparisons::LongComparisons;
use crate::admission::kind_guards;
use crate::admission::quota::throttled::ThrottledTables;
use crate::admission::rights::{Authorizer, Shown};
use crate::common::meters::Kind;
use crate::protocol::check::{check_op, fits, pinned_view};
use crate::protocol::wire::{Write, busy, write_from_wire};
use crate::replica::clock_bound::ClockBound;
use crate::replica::load::{LoadMonitor, overdraws};
use crate::replica::registry::ReplicaRegistry;
use crate::replica::response::Reply;
use crate::replica::response::causal::CausalOrder;
use crate::replica::response::repeats::Repeatable;
use crate::replica::router::{Message, ReplicaRouter, Target};
use crate::replica::site::{admit_forwarded, check_marks, confine_to_links, reports_positions};
use crate::replica::{Open, restore_fence};
use std::sync::{Arc, Weak};
use tokio::time::Instant;
use undb_guard::Caller;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::snapshot_request::Action;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::Host;

/// So many bytes refused a millisecond: the larger a write, the later it comes again.
const RETRY_BYTES_PER_MS: u64 = 64 << 10;

/// A request that has not been checked yet.
pub(super) struct Arrival<'a> {
    pub header: &'a v1::Header,
    pub op: Option<Op>,
    pub deadline: Instant,
    /// The memory that the request needs, if its session could not reserve it.
    pub lacking_bytes: Option<u64>,
}

/// A request that has passed the checks on arrival.
pub(super) enum Admitted<'a> {
    Write(AdmittedWrite<'a>),
    /// A query names several shards, and checks each of them itself.
    Query(v1::QueryRequest, Caller),
    /// A step of a transaction, sent by another store. The participant checks its shard.
    Step(v1::StepRequest),
    /// A get or a scan of the pinned view with this id. The view decides which keys it has, and not the replica.
    Pinned(u64, Op, Caller),
    /// A request that opens or keeps a snapshot.
    Snapshot(Option<Action>, Caller),
    /// A read, a commit or a request for a turn.
    Other {
        target: &'a mut Target,
        open: Arc<Open>,
        op: Op,
        is_user: bool,
    },
}

impl<'a> Admitted<'a> {
    /// Returns the parts of an admitted get.
    pub fn into_get(self) -> Result<(&'a mut Target, Arc<Open>, v1::GetRequest), v1::Error> {
        match self {
            Self::Other { target, open, op: Op::Get(get), .. } => Ok((target, open, get)),
            _ => Err(wire_error(ErrorCode::Internal, "a get was admitted as another kind of request")),
        }
    }
}

/// A valid write, in the form that the engine takes.
pub(super) struct AdmittedWrite<'a> {
    pub target: &'a Target,
    pub open: Arc<Open>,
    pub write: Write,
    /// The size of the shard, if the write may use the disk's reserve.
    pub overdraws_from: Option<u64>,
    /// Set if the response carries a position of the change stream.
    pub linked: Option<Weak<Open>>,
}

/// Decides whether a request that has just arrived may proceed.
pub struct ArrivalChecks {
    pub host: Host,
    pub throttled: Arc<ThrottledTables>,
    pub authorizer: Arc<Authorizer>,
    pub replicas: Arc<ReplicaRegistry>,
    pub router: Arc<ReplicaRouter>,
    pub clock_bound: Arc<ClockBound>,
    pub load: Arc<LoadMonitor>,
}

impl ArrivalChecks {
    /// Checks a request, and records in `reply` what the answer must report or be charged to, even if it is a refusal.
    pub(super) fn check_on_arrival<'a>(
        &self,
        arrival: Arrival<'_>,
        shown: &mut Shown,
        message: &'a mut Message,
        reply: &mut Reply,
    ) -> Result<Admitted<'a>, v1::Error> {
        let Arrival { header, op, deadline, lacking_bytes } = arrival;

        // 1. The caller, memory and the store's identity. The cluster id and the access token are read before any refusal,
        // because later requests rely on them and do not repeat them.
        let address = message.check_store(&self.router, header);
        let caller = shown.caller(Some(header))?;
        if let Some(bytes) = lacking_bytes {
            return Err(out_of_memory(bytes, reply.kind));
        }
        address?;

        // 2. The request itself.
        let mut op = op.ok_or_else(|| {
            wire_error(ErrorCode::NotSupported, "this store does not support the operation")
        })?;
        if let Op::Commit(commit) = &op {
            self.authorizer.allow_commit(shown, commit)?;
        }
        check_op(&op)?;
        kind_guards::admit(reply.audience, &mut op)?;
        reply.comparisons = LongComparisons::of(reply.audience, &op);
        reply.order = CausalOrder::of(&self.replicas, header, &caller, &op);
        if let Some(order) = &reply.order {
            order.admit(&self.clock_bound, &op)?;
        }
        let is_user = caller.pass.is_some();
        if let Op::Snapshot(request) = &op {
            if let Some(Action::Open(opening)) = &request.action {
                shown.check_tables(opening)?;
            }
            self.authorizer.allow_op(&caller, &mut op)?;
        }
        match op {
            Op::Query(query) => return Ok(Admitted::Query(query, caller)),
            Op::Step(step) if !is_user => return Ok(Admitted::Step(step)),
            Op::Snapshot(request) => return Ok(Admitted::Snapshot(request.action, caller)),
            _ => {}
        }
        if let Some(view_id) = pinned_view(&op) {
            self.authorizer.allow_op(&caller, &mut op)?;
            return Ok(Admitted::Pinned(view_id, op, caller));
        }

        // 3. The shard, its epoch and range, the caller's rights, and the replica's state.
        let target = message.target(&self.router, header.shard_id)?;
        target.check(&self.router, header, &caller, |range| fits(&op, range))?;
        self.authorizer.allow_op(&caller, &mut op)?;
        let open = target.replica.serving()?;
        restore_fence::check_request(&open, header.restore_fence, &op)?;
        reply.tagged_write =
            open.machine.key_fence.admit_request(target.replica.partitioning, header, &op)?;

        // 4. The table's quota. A turn is no load on the shard, and costs no quota.
        reply.repeatable = Repeatable::of(header, &op, deadline);
        if !matches!(op, Op::Turn(_)) {
            let tally = reply.tally.insert(self.load.tally(&target.replica, &open, &op));
            tally.admit(&open, &op).inspect_err(|error| {
                if matches!(op, Op::Commit(_)) {
                    self.throttled.note(header.table_id, error);
                }
            })?;
        }
        let (Op::Write(mut request) | Op::GuardedWrite(mut request)) = op else {
            return Ok(Admitted::Other { target, open, op, is_user });
        };

        // 5. The mutations of a write: the rules of linked tables, sizes and encodings, and kind guards.
        let overdraws_from = overdraws(&request).then(|| open.machine.shard().stats().bytes);
        confine_to_links(&open, &mut request)?;
        restore_fence::mark_own_write(&mut request, header.restore_fence);
        let linked = reports_positions(&open).then(|| Arc::downgrade(&open));
        admit_forwarded(&self.host, &open, &mut request)?;
        check_marks(&request)?;
        let partitioning = target.replica.partitioning;
        let mut write = write_from_wire(request, header.request_id, &target.shape.range, partitioning)?;
        if let Write::One(command) = &mut write {
            kind_guards::apply(reply.audience, command, partitioning);
        }
        Ok(Admitted::Write(AdmittedWrite { target, open, write, overdraws_from, linked }))
    }
}

fn out_of_memory(bytes: u64, kind: Kind) -> v1::Error {
    let retry_ms = 50 + u32::try_from(bytes / RETRY_BYTES_PER_MS).unwrap_or(1000).min(1000);
    let error = busy("the store's request memory is all in use", retry_ms);
    v1::Error { store_is_overloaded: kind == Kind::Write, ..error }
}
