//! A write that replaces a small Redis hash also removes its fields, whatever locks they have.

use crate::trees::reshape::Replica;
use crate::trees::transactions::{part, prepare};
use crate::trees::world::{Failed, World};
use bytes::Bytes;
use undb_engine::command::*;
use undb_engine::tree::EngineKind::Separated;
use undb_types::redis_kind::{self, FIELD, HASH};

const NOW_MS: u64 = 1_800_000_000_000;
const HEADER: [u8; 17] = [1; 17];

fn put(key: impl Into<Bytes>, value: &'static [u8], kind: u32) -> Mutation {
    Mutation::new(key, Op::Put { value: value.into(), kind, expiry: Expiry::Never })
}

fn field(name: &str) -> Bytes {
    let prefix = redis_kind::parts_prefix(HASH, &HEADER).expect("a header");
    [b"hash", &prefix[..], name.as_bytes()].concat().into()
}

fn replacement() -> Vec<Mutation> {
    vec![Mutation { unless_kinds: Mutation::WHOLE_VALUES, ..put("hash", b"text", 0) }]
}

/// Returns a shard with a hash of two fields, one of which the attempt with nonce 1 has read.
fn with_locked_field(world: &World) -> Result<Replica<'_>, Failed> {
    let replica = Replica::open(world, 1, Separated)?;
    let records =
        vec![put("hash", &HEADER, HASH), put(field("a"), b"1", FIELD), put(field("b"), b"2", FIELD)];
    let read = prepare(1, part(Vec::new(), vec![Mutation::new(field("b"), Op::Check)]));
    replica.run_at(NOW_MS, &[Command::write(records)])?;
    replica.run_at(NOW_MS, &[read])?;
    assert_eq!((replica.shard.stats().keys, replica.shard.locks().len()), (3, 1));
    Ok(replica)
}

#[test]
fn a_write_waits_for_a_lock_on_a_field_of_the_hash_that_it_replaces() -> Result<(), Failed> {
    let world = World::new();
    let replica = with_locked_field(&world)?;
    let lock = replica.shard.locks()[0].id;
    for command in [Command::write(replacement()), prepare(2, part(Vec::new(), replacement()))] {
        let outcomes = replica.run_at(NOW_MS, &[command])?;
        assert!(matches!(outcomes[..], [Outcome::Locked(holder)] if holder.lock == lock), "{outcomes:?}");
        assert_eq!(replica.shard.stats().keys, 3);
    }
    replica.run_at(NOW_MS, &[TransactionCommand::Finish { lock, commit: None }.into()])?;
    replica.run_at(NOW_MS, &[Command::write(replacement())])?;
    assert_eq!(replica.shard.stats().keys, 1);
    Ok(())
}

#[test]
fn a_transaction_removes_a_field_that_it_has_read_in_another_part() -> Result<(), Failed> {
    let world = World::new();
    let replica = with_locked_field(&world)?;
    let lock = replica.shard.locks().remove(0);
    let decide = Decide {
        attempt: lock.id.attempt,
        anchor: lock.attempt.anchor,
        part: part(Vec::new(), replacement()),
        participants: vec![Participant { part: 1, receipt: lock.receipt, address: "there".into() }],
        refusal: None,
        wants_results: false,
        results: None,
    };
    let outcomes = replica.run_at(NOW_MS, &[TransactionCommand::Decide(decide).into()])?;
    assert!(matches!(outcomes[..], [Outcome::Committed { .. }]), "{outcomes:?}");
    assert_eq!(replica.shard.stats().keys, 1);
    Ok(())
}
