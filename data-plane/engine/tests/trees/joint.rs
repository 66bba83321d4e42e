//! Linked shards note when a record was last written together with another value.

use crate::golden::golden;
use crate::trees::links::{NOW_MS, foreign, open, order, replicate, rows};
use crate::trees::reshape::Replica;
use crate::trees::world::{Failed, World, log_id};
use bytes::Bytes;
use undb_engine::command::{Command, EntryHeader, Expiry, Mutation, NewExpiry, Op, decode, encode};
use undb_engine::shard::{AppliedEntry, Payload};
use undb_engine::tree::RecordMeta;
use undb_engine::tree::entry::{Entry, Place};
use undb_types::{SiteAccess, redis_kind};

const NEVER: u64 = 1;
const HEADER: EntryHeader = EntryHeader { now_ms: NOW_MS, default_ttl_ms: 0, sets_joint_positions: true };

fn linked(world: &World) -> Result<Replica<'_>, Failed> {
    let replica = open(world, 1)?;
    order(&replica, 1, 1, SiteAccess::Primary)?;
    Ok(replica)
}

/// Applies the commands as one entry, and returns its stamp.
fn apply(replica: &Replica, header: EntryHeader, commands: &[Command]) -> Result<u64, Failed> {
    let payload = encode(header, commands);
    let id = log_id(replica.append(payload.clone())?);
    replica.shard.apply_unanswered(AppliedEntry { id, body: Payload::Commands(payload), at: None })?;
    Ok(replica.shard.tracking().map_or(0, |tracking| tracking.clock))
}

fn put(keys: &[&'static str]) -> Command {
    Command::write(keys.iter().map(|key| Mutation::put(*key, "v")).collect::<Vec<_>>())
}

fn one(key: &'static str, op: Op) -> Command {
    Command::write(vec![Mutation::new(key, op)])
}

fn positions(replica: &Replica) -> Result<Vec<u64>, Failed> {
    Ok(rows(replica)?.iter().map(|row| row.meta.joint_position).collect())
}

#[test]
fn a_joint_write_is_remembered_through_later_writes() -> Result<(), Failed> {
    let world = World::new();
    let replica = linked(&world)?;
    let joint = apply(&replica, HEADER, &[put(&["a"]), put(&["b", "c", "d"]), put(&["e", "e"])])?;
    assert_eq!(positions(&replica)?, [NEVER, 0, 0, 0, NEVER]);
    let expire = || Op::SetExpiry(NewExpiry::TtlMs(5));
    apply(&replica, HEADER, &[put(&["a"]), put(&["b"]), one("c", Op::Delete), one("d", expire())])?;
    assert_eq!(positions(&replica)?, [NEVER, joint, joint, joint, NEVER]);

    let sweep = Command { request: None, action: undb_engine::command::Action::Sweep { limit: 9 } };
    apply(&replica, EntryHeader { now_ms: NOW_MS + 9, ..HEADER }, &[sweep])?;
    assert!(rows(&replica)?[3].meta.is_tombstone());
    let both = Command::write(vec![Mutation::new("a", expire()), Mutation::put("e", "v")]);
    apply(&replica, HEADER, &[put(&["b"]), put(&["c"]), put(&["d"]), both])?;
    assert_eq!(positions(&replica)?, [0, joint, joint, joint, 0]);
    Ok(())
}

#[test]
fn a_write_of_an_older_level_or_of_another_site_may_be_joint() -> Result<(), Failed> {
    let world = World::new();
    let replica = linked(&world)?;
    let old = apply(&replica, EntryHeader { sets_joint_positions: false, ..HEADER }, &[put(&["a"])])?;
    let copy = Command::write(vec![replicate("b", foreign(9, Some("v".into())))]);
    let copied = apply(&replica, HEADER, &[copy])?;
    assert_eq!(positions(&replica)?, [0, 0]);
    apply(&replica, HEADER, &[put(&["a"]), put(&["b"])])?;
    assert_eq!(positions(&replica)?, [old, copied]);

    let unlinked = open(&world, 2)?;
    apply(&unlinked, HEADER, &[put(&["a"])])?;
    assert_eq!(positions(&unlinked)?, [0]);
    Ok(())
}

#[test]
fn the_records_of_a_redis_value_count_as_one() -> Result<(), Failed> {
    use redis_kind::{FIELD, HASH, LIST, PAGE};
    let world = World::new();
    let replica = linked(&world)?;
    let write = |records: &[(&'static str, u32)]| {
        let put =
            |&(key, kind)| Mutation::new(key, Op::Put { value: "v".into(), kind, expiry: Expiry::Never });
        Command::write(records.iter().map(put).collect::<Vec<_>>())
    };
    let commands = [
        write(&[("a\x01f", FIELD), ("a", HASH), ("a\x01g", FIELD)]),
        write(&[("b", LIST), ("b\x03p", PAGE)]),
        write(&[("c", HASH), ("d\x01f", FIELD)]),
        write(&[("e", 0), ("e\x01f", 0)]),
    ];
    apply(&replica, HEADER, &commands)?;
    assert_eq!(positions(&replica)?, [NEVER, NEVER, NEVER, NEVER, 0, 0, 0, 0, 0]);
    Ok(())
}

#[test]
fn joint_positions_keep_their_formats_and_reach_a_new_replica() -> Result<(), Failed> {
    let payload = golden("commands-v3.hex", &encode(HEADER, &[put(&["a"])]));
    assert_eq!(decode(&payload)?.header, HEADER);
    let meta = RecordMeta { version: 9, later_position: 10, joint_position: 300, ..RecordMeta::default() };
    let entry = Entry { meta, place: Place::Inline(Bytes::new()) };
    assert_eq!(Entry::decode(&golden("index-entry-joint.hex", &entry.encode().into()))?, entry);

    let world = World::new();
    let replica = linked(&world)?;
    let joint = apply(&replica, HEADER, &[put(&["a", "b"])])?;
    apply(&replica, HEADER, &[put(&["b"]), put(&["c"])])?;
    replica.shard.flush()?;
    let (mut snapshot, copy) = (replica.shard.snapshot()?, open(&world, 2)?);
    let chunks: Vec<Bytes> = std::iter::from_fn(|| snapshot.next_chunk(1 << 20).expect("read")).collect();
    golden("snapshot-joint.hex", &chunks.concat().into());
    copy.shard.install(snapshot.log_id(), Bytes::new(), &mut chunks.into_iter().map(Ok))?;
    assert_eq!(positions(&copy)?, [0, joint, NEVER]);
    Ok(())
}
