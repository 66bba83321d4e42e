//! The requests of a table that is linked to other sites.
//!
//! Writes are refused by the shard's state machine, and never before. Only then does a refusal prove that no earlier attempt ran.

use super::Open;
use crate::protocol::site::{is_replicated, not_primary};
use std::sync::Weak;
use undb_proto::v1::{self, Consistency, ErrorCode, SiteRule};
use undb_proto::wire_error;
use undb_raft::Host;
use undb_types::redis_kind::is_composite;
use undb_types::{Replication, SiteAccess, site_of, stamp_time_ms};

/// A record that is further in the future is left to the link, which knows how much clock skew the table allows.
const AHEAD_MS_MAX: u64 = 5000;

/// Refuses a read that this site must not answer. It must be called after the read barrier, and before the read.
pub fn check_read(open: &Open, consistency: Consistency, rule: SiteRule) -> Result<(), v1::Error> {
    let link = open.machine.shard().link();
    let is_served = match rule {
        SiteRule::Any => true,
        SiteRule::Writable => link.access != SiteAccess::Standby || consistency == Consistency::Any,
        SiteRule::Primary => link.access.is_primary(),
    };
    if is_served { Ok(()) } else { Err(not_primary(link.refusal(), link.is_named_primary())) }
}

/// The same for a get. A probe only asks whether the store has the shard.
pub fn check_get(open: &Open, get: &v1::GetRequest) -> Result<(), v1::Error> {
    if get.is_probe { Ok(()) } else { check_read(open, get.consistency(), get.sites()) }
}

/// Keeps the commands that only linked shards have out of other logs, whose replicas may be too old to read them.
pub fn confine_to_links(open: &Open, write: &mut v1::WriteRequest) -> Result<(), v1::Error> {
    if open.machine.shard().link().site != 0 {
        return Ok(());
    }
    write.mutations.iter_mut().for_each(|mutation| mutation.is_local = false);
    match write.mutations.iter().any(is_replicated) {
        true => Err(wire_error(ErrorCode::Unavailable, "this replica does not belong to a linked table")),
        false => Ok(()),
    }
}

/// Refuses a link mark that is misplaced.
pub fn check_marks(write: &v1::WriteRequest) -> Result<(), v1::Error> {
    let is_mark = |mutation: &v1::Mutation| matches!(&mutation.op, Some(v1::mutation::Op::Replicate(replicate)) if !replicate.mark.is_empty());
    match write.mutations.iter().position(is_mark) {
        Some(at) if at + 1 < write.mutations.len() || !write.mutations.iter().all(is_replicated) => {
            Err(wire_error(
                ErrorCode::InvalidArgument,
                "a link mark must come last, after replicated records only",
            ))
        }
        _ => Ok(()),
    }
}

/// Adds the position to the response of a write that has been applied.
pub(super) fn with_position(
    open: &Weak<Open>,
    response: v1::WriteResponse,
) -> Result<v1::WriteResponse, v1::Error> {
    let closed = || wire_error(ErrorCode::Ambiguous, "the replica has closed");
    let tracking = open.upgrade().ok_or_else(closed)?.machine.shard().tracking();
    Ok(v1::WriteResponse { position: tracking.map_or(0, |tracking| tracking.changed), ..response })
}

pub(crate) fn is_forwardable(kind: u32, version: u64, term: u64) -> bool {
    !is_composite(kind) && ![0, site_of(term)].contains(&site_of(version))
}

/// Returns true if the responses to this shard's writes carry a position.
pub(crate) fn reports_positions(open: &Open) -> bool {
    open.machine.shard().link().access.is_active()
}

/// Checks the records that a client brings from a secondary site, and gives them the shard's fence.
pub(crate) fn admit_forwarded(
    host: &Host,
    open: &Open,
    write: &mut v1::WriteRequest,
) -> Result<(), v1::Error> {
    for mutation in &mut write.mutations {
        let Some(v1::mutation::Op::Replicate(replicate)) = &mut mutation.op else { continue };
        if replicate.forwarded_term == 0 {
            continue;
        }
        let link = open.machine.shard().link();
        if link.access != SiteAccess::ActivePrimary {
            return Err(not_primary(link.refusal(), link.is_named_primary()));
        }
        let is_admitted = |record: &v1::SiteRecord| {
            is_forwardable(record.kind, record.version, link.term)
                && stamp_time_ms(record.version) <= host.now_ms() + AHEAD_MS_MAX
        };
        if replicate.forwarded_term != link.term
            || !replicate.mark.is_empty()
            || !replicate.record.as_ref().is_some_and(is_admitted)
        {
            return Err(wire_error(ErrorCode::Conflict, "only the table's link can bring this record here"));
        }
        (replicate.fence, replicate.rule) = (link.fence, Replication::Follow as u32);
    }
    Ok(())
}
