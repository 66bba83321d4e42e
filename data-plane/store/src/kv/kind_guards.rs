//! Kind guards: admits those that clients send, and adds those that keep a plain write from damaging a Redis value.
//!
//! The leader adds the guards, because this covers every client, also those of earlier releases. A released proxy does not
//! identify itself, so only writes that no proxy sends are guarded:
//! - a put of a plain value on a field or page;
//! - a change of expiry on a hash, field or page in a write that names no version;
//! - a change of expiry on a field or page that is alone in its write.
//!
//! Deletes stay unguarded, because a program that deletes every record that it scans must keep working.

use crate::control::level::Level;
use undb_engine::command::{Action, Command, Condition, Mutation, Op};
use undb_proto::v1::{self, ErrorCode};
use undb_types::redis_kind::{FIELD, HASH, PAGE, is_composite};
use undb_types::{Feature, Partitioning, hash_key_start};

const PARTS: u16 = (1 << FIELD) | (1 << PAGE);

/// Refuses a guard that an older replica could not read, or adds the store's own guards if every replica can read them.
pub fn apply(level: &Level, command: &mut Command, partitioning: Partitioning) -> Result<(), v1::Error> {
    let Action::Write(mutations) = &mut command.action else { return Ok(()) };
    // A client that sends guards knows the kinds of its records.
    if mutations.iter().any(|mutation| mutation.unless_kinds != 0) {
        return level.admit(Feature::KindGuards, "a write with a kind guard", ErrorCode::NotSupported);
    }
    if level.allows(Feature::KindGuards) {
        protect(mutations, partitioning, true);
    }
    Ok(())
}

/// Adds the store's own guards to a part of a transaction. `is_whole` says that the transaction has no other part.
pub fn apply_to_part(mutations: &mut [Mutation], partitioning: Partitioning, is_whole: bool) {
    if mutations.iter().all(|mutation| mutation.unless_kinds == 0) {
        protect(mutations, partitioning, is_whole);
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
