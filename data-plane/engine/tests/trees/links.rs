//! Shards of linked tables: what each role refuses, records from other sites, crashes, and the formats.

use crate::golden::golden;
use crate::trees::reshape::{Replica, range};
use crate::trees::world::{Case, Failed, THRESHOLD, World, fast_dir, group, log_id, noise, options};
use bytes::Bytes;
use std::sync::Arc;
use undb_engine::command::{
    self, Command, Condition, EntryHeader, Expiry, Foreign, Mutation, Op, Outcome, RejectCode, RequestId,
};
use undb_engine::shard::{AppliedEntry, Change, Payload, Shard, ShardOptions, TrackingOrder};
use undb_engine::tree::{EngineKind, Presence, Row};
use undb_types::{KeyRange, LinkRole, Replication, SiteAccess, first_stamp_at, link_term};
use undb_vfs::SimFs;

pub const NOW_MS: u64 = 1_800_000_000_000;
pub const RETENTION_MS: u64 = 1000;
pub const FENCE: u64 = 7;

pub fn open(world: &World, id: u64) -> Result<Replica<'_>, Failed> {
    let tree = world.engine.open_tree(group(id), EngineKind::Separated, THRESHOLD)?;
    Ok(Replica { world, id, shard: Shard::open(tree, ShardOptions::default())? })
}

/// Site 1 is the primary.
pub fn order(replica: &Replica, revision: u64, site: u8, access: SiteAccess) -> Result<(), Failed> {
    let link = LinkRole { site, access, term: link_term(1, 1), fence: FENCE };
    let body = Payload::Options(
        Bytes::new(),
        TrackingOrder { retention_ms: RETENTION_MS, now_ms: NOW_MS, revision, link },
    );
    let id = log_id(replica.append(Bytes::from_static(b"options"))?);
    Ok(replica.shard.apply_unanswered(AppliedEntry { id, body, at: None })?)
}

pub fn foreign(version: u64, value: Option<Bytes>) -> Foreign {
    let presence = if value.is_some() { Presence::Live } else { Presence::Deleted };
    Foreign {
        value: value.unwrap_or_default(),
        version,
        expire_at_ms: 0,
        kind: 0,
        presence,
        rule: Replication::Follow,
        fence: FENCE,
    }
}

pub fn replicate(key: impl Into<Bytes>, foreign: Foreign) -> Mutation {
    Mutation::new(key, Op::Replicate(Box::new(foreign)))
}

pub fn rows(replica: &Replica) -> Result<Vec<Row>, Failed> {
    Ok(replica.shard.tree().scan(&KeyRange::all(), false, false)?.collect::<Result<_, _>>()?)
}

pub fn refusal(replica: &Replica, command: Command) -> Option<RejectCode> {
    match replica.run_at(NOW_MS, &[command]).expect("applied").remove(0) {
        Outcome::Rejected { code, .. } => Some(code),
        _ => None,
    }
}

#[test]
fn each_role_refuses_what_must_run_elsewhere() -> Result<(), Failed> {
    let world = World::new();
    let replica = open(&world, 1)?;
    let refused = |mutation: Mutation| refusal(&replica, Command::write(vec![mutation]));
    let increment = || Mutation::new("n", Op::Increment { by: 1, initial: 0, ttl_ms: 0 });
    let put = |kind, expiry| Mutation::new("hash", Op::Put { value: "v".into(), kind, expiry });
    assert_eq!(refused(replicate("k", foreign(9, None))), Some(RejectCode::Fenced));

    order(&replica, 1, 2, SiteAccess::ActiveSecondary)?;
    assert_eq!(
        refused(replicate("k", Foreign { fence: FENCE - 1, ..foreign(9, None) })),
        Some(RejectCode::Fenced)
    );
    for plain in [
        put(16, Expiry::TtlMs(5)),
        Mutation::new("hash", Op::Delete),
        Mutation { is_local: true, ..increment() },
    ] {
        assert_eq!(refused(plain), None);
    }
    for exact in [
        increment(),
        put(1, Expiry::Never),
        put(0, Expiry::Keep),
        Mutation::put("k", "v").when(Condition::Absent),
    ] {
        assert_eq!(refused(exact), Some(RejectCode::NotPrimary));
    }
    let hash = Foreign { kind: 1, ..foreign(first_stamp_at(NOW_MS + 9), Some("v".into())) };
    assert_eq!(refused(replicate("hash", hash)), None);
    assert_eq!(
        refused(put(0, Expiry::Never)),
        Some(RejectCode::NotPrimary),
        "a plain put must not tear a hash apart"
    );

    // An attempt that is delayed until the site has opened again must not run, because its client has gone elsewhere.
    let request = Some(RequestId { client: 1, seq: 1, first_attempt_ms: NOW_MS });
    let delayed = Command { request, ..Command::write(vec![Mutation::put("k", "v")]) };
    order(&replica, 2, 1, SiteAccess::Standby)?;
    assert_eq!(refusal(&replica, delayed.clone()), Some(RejectCode::NotPrimaryYet));
    order(&replica, 3, 1, SiteAccess::Primary)?;
    assert_eq!(refusal(&replica, delayed), Some(RejectCode::NotPrimaryYet));
    assert_eq!(refused(increment()), None);
    Ok(())
}

#[test]
fn a_merge_never_opens_keys_that_were_sealed() -> Result<(), Failed> {
    let world = World::new();
    let (left, right) = (open(&world, 1)?, open(&world, 2)?);
    order(&left, 1, 1, SiteAccess::Primary)?;
    order(&right, 3, 1, SiteAccess::Standby)?;
    right.reshape(1, range("k", ""), Change::Freeze)?;
    let export = right.shard.export(2, 1 << 20)?.ok_or("frozen")?;
    left.reshape(1, range("", "k"), Change::Merge { export })?;
    order(&left, 2, 1, SiteAccess::Primary)?;
    assert_eq!(left.shard.link().access, SiteAccess::Standby);
    Ok(())
}

fn commands() -> Vec<Command> {
    let version = first_stamp_at(NOW_MS + 5) | 1;
    let large = foreign(version, Some(noise(1, 2 * THRESHOLD as usize).into()));
    let expired = Foreign { presence: Presence::Expired, rule: Replication::Copy, ..foreign(3, None) };
    let mutations = [replicate("a", large), replicate("b", foreign(version, None)), replicate("c", expired)];
    mutations.map(|mutation| Command::write(vec![mutation])).into()
}

#[test]
fn a_role_and_foreign_records_survive_a_crash_at_every_operation() -> Result<(), Failed> {
    let script = |replica: &Replica| -> Result<(), Failed> {
        order(replica, 1, 2, SiteAccess::Standby)?;
        for command in commands() {
            replica.run_at(NOW_MS, &[command])?;
            replica.shard.flush()?;
        }
        Ok(())
    };
    for n in 0.. {
        let (_case, dir) = (Case(format!("operation {n}")), fast_dir());
        let fs = SimFs::new(dir.path());
        fs.crash_at(n);
        let outcome = World::open(Arc::new(fs.clone()), dir.path(), options())
            .and_then(|world| script(&open(&world, 1)?));
        let has_crashed = fs.crashed();
        fs.crash(n);
        let (_, world) = World::simulated(dir.path(), options());
        let replica = open(&world, 1)?;
        let (found, tracking) = (rows(&replica)?, replica.shard.tracking().unwrap_or_default());
        assert!(
            found
                .iter()
                .all(|row| row.meta.position() <= tracking.clock
                    && tracking.link.access == SiteAccess::Standby)
        );
        assert!(found.first().is_none_or(|row| row.value == Some(noise(1, 2 * THRESHOLD as usize).into())));
        if !has_crashed {
            assert_eq!(found.len(), 3);
            return outcome;
        }
    }
    Ok(())
}

#[test]
fn the_commands_of_linked_shards_are_stable() -> Result<(), Failed> {
    let mut commands = commands().split_off(1);
    let record =
        Foreign { expire_at_ms: 9, kind: 7, rule: Replication::Force, ..foreign(5, Some("value".into())) };
    commands.push(Command::write(vec![
        replicate("d", record),
        Mutation { is_local: true, ..Mutation::put("e", "v") },
    ]));
    let kept = golden(
        "commands-linked.hex",
        &command::encode(EntryHeader { now_ms: NOW_MS, ..Default::default() }, &commands),
    );
    assert_eq!(
        command::decode(&kept)?.commands.into_iter().map(|decoded| decoded.command).collect::<Vec<_>>(),
        commands
    );
    Ok(())
}
