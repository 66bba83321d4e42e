//! Kind guards: admits those that clients send, and adds those that keep a plain write from damaging a Redis value.
//!
//! The leader adds the guards, because this covers every client, also those of earlier releases. A released proxy does not
//! identify itself, so only writes that no proxy sends are guarded:
//! - a put of a plain value on a field or page;
//! - a change of expiry on a hash, field or page in a write that names no version;
//! - a change of expiry on a field or page that is alone in its write.
//!
//! The writes of a client that is known to be an application also get [`Mutation::WHOLE_VALUES`], and cannot return
//! the top record of a paged string. So do all puts and deletes of top records, which thereby remove the fields of a small hash in
//! the form of level 5.

use super::audience::Audience;
use undb_engine::command::{Action, Command, Condition, Mutation, Op};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_types::redis_kind::{self, FIELD, HASH, PAGE, PAGED_STRING, is_composite};
use undb_types::{Partitioning, hash_key_start};

const PARTS: u16 = (1 << FIELD) | (1 << PAGE);

/// Returns true for a put of a top record whose pages or whose value a scan has left out.
fn is_incomplete_copy(put: &v1::Put) -> bool {
    redis_kind::refers_to_pages(put.kind, &put.value)
        || (put.value.is_empty() && redis_kind::type_name(put.kind).is_some())
}

/// Checks the mutations of a client's request. It marks those of an application's commit, because the other shards of the
/// transaction do not know the client.
pub(crate) fn admit(audience: Audience, op: &mut v1::kv_request::Op) -> Result<(), v1::Error> {
    let mark = u32::from(Mutation::WHOLE_VALUES);
    let check = |mutation: &v1::Mutation| match &mutation.op {
        _ if mutation.unless_kinds & mark != 0 => {
            Err(wire_error(ErrorCode::InvalidArgument, "unless_kinds can name only the kinds 1 to 15"))
        }
        Some(v1::mutation::Op::Put(put)) if audience.is_application() && is_incomplete_copy(put) => {
            let message = "the value is the top record of a Redis value whose contents a scan does not return, so the copy would be \
                           incomplete; use `undb export` and `undb import`, or the Rust SDK's option `raw_records`";
            Err(wire_error(ErrorCode::WrongKind, message))
        }
        _ => Ok(()),
    };
    match op {
        v1::kv_request::Op::Write(write) => write.mutations.iter().try_for_each(check),
        v1::kv_request::Op::Commit(commit) => {
            let added = if audience.is_application() { mark } else { 0 };
            for mutation in commit.parts.iter_mut().flat_map(|part| &mut part.mutations) {
                check(mutation)?;
                mutation.unless_kinds |= added;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Adds the store's own guards to a write.
pub(crate) fn apply(audience: Audience, command: &mut Command, partitioning: Partitioning) {
    let Action::Write(mutations) = &mut command.action else { return };
    // A client that sends guards knows the kinds of its records.
    if mutations.iter().all(|mutation| mutation.unless_kinds == 0) {
        protect(mutations, partitioning, true);
    }
    if audience.is_application() {
        require_whole_values(mutations, partitioning);
    }
    free_replaced_fields(mutations, partitioning);
}

/// Adds the store's own guards to a part of a transaction. `is_whole` says that the transaction has no other part.
pub fn apply_to_part(mutations: &mut [Mutation], partitioning: Partitioning, is_whole: bool) {
    let is_marked = mutations.iter().any(|mutation| mutation.unless_kinds & Mutation::WHOLE_VALUES != 0);
    mutations.iter_mut().for_each(|mutation| mutation.unless_kinds &= !Mutation::WHOLE_VALUES);
    if mutations.iter().all(|mutation| mutation.unless_kinds == 0) {
        protect(mutations, partitioning, is_whole);
    }
    if is_marked {
        require_whole_values(mutations, partitioning);
    }
    free_replaced_fields(mutations, partitioning);
}

fn free_replaced_fields(mutations: &mut [Mutation], partitioning: Partitioning) {
    for mutation in mutations {
        if matches!(mutation.op, Op::Put { .. } | Op::Delete)
            && redis_kind::is_name(partitioning, &mutation.key)
        {
            mutation.unless_kinds |= Mutation::WHOLE_VALUES;
        }
    }
}

fn require_whole_values(mutations: &mut [Mutation], partitioning: Partitioning) {
    for mutation in mutations {
        let key = &mutation.key[..];
        if mutation.return_previous && redis_kind::top_key(partitioning, key) == Some(key) {
            mutation.unless_kinds |= 1 << PAGED_STRING;
        }
        let may_damage = match mutation.op {
            // A client that names one of these kinds builds the value itself.
            Op::Put { kind: HASH | FIELD | PAGE | redis_kind::BOOKKEEPING, .. } => false,
            Op::Put { .. } | Op::Delete | Op::SetExpiry(_) => true,
            _ => mutation.return_previous,
        };
        if may_damage {
            mutation.unless_kinds |= Mutation::WHOLE_VALUES;
        }
    }
}

fn protect(mutations: &mut [Mutation], partitioning: Partitioning, is_whole: bool) {
    // Another part may name the version on which the conditions of this part rely.
    let names_version = mutations.iter().any(|one| matches!(one.condition, Some(Condition::Version(_))))
        || (!is_whole && mutations.iter().all(|one| one.condition.is_some()));
    let is_alone = is_whole && mutations.len() == 1;
    for mutation in mutations {
        let damaged = match mutation.op {
            _ if mutation.condition == Some(Condition::Absent) => continue,
            Op::Put { kind, .. } if !is_composite(kind) => PARTS,
            Op::SetExpiry(_) if !names_version => PARTS | (1 << HASH),
            Op::SetExpiry(_) if is_alone => PARTS,
            _ => continue,
        };
        mutation.unless_kinds = damaged & possible_kinds(&mutation.key, partitioning);
    }
}

/// Returns the kinds that a proxy may have stored under a key. Most keys therefore need no guard in the log.
fn possible_kinds(key: &[u8], partitioning: Partitioning) -> u16 {
    match hash_key_start(partitioning, key).map(|start| &key[start.len()..]) {
        Some([]) => 1 << HASH,
        // The sort keys of fields begin with 1, those under a hash tag with 2, and those of pages with 3.
        Some([1..=3, ..]) => PARTS | (1 << HASH),
        _ => 0,
    }
}
