//! Transactions on real trees: crashes, where values are stored, and formats. The protocol is tested in `src/transaction/tests`.

use crate::golden::golden;
use crate::trees::reshape::{Replica, range};
use crate::trees::world::{Case, Failed, THRESHOLD, World, fast_dir, group, log_id, noise, options};
use bytes::Bytes;
use std::cell::Cell;
use std::sync::Arc;
use undb_engine::command::*;
use undb_engine::record::record_len;
use undb_engine::shard::{AppliedEntry, Change, Payload, Shard, ShardOptions, check_export};
use undb_engine::tree::EngineKind::{self, Lsm, Separated, Sled};
use undb_engine::tree::entry::{Entry, Place};
use undb_vfs::SimFs;

const NOW_MS: u64 = 1_800_000_000_000;
/// The lock record of such a value has several pieces, and its entry fills a segment of the log.
const LARGE: usize = 40_000;
const STEPS: u64 = 9;

/// Opens shard 1, and applies what its log has beyond its tree.
fn open(world: &World, kind: EngineKind) -> Result<Replica<'_>, Failed> {
    let shard = Shard::open(world.engine.open_tree(group(1), kind, THRESHOLD)?, ShardOptions::default())?;
    let replica = Replica { world, id: 1, shard };
    for index in replica.index() + 1..=world.log.state(group(1)).last.map_or(0, |id| id.index) {
        let body =
            Payload::Commands(world.log.read(group(1), index..index + 1, usize::MAX)?.remove(0).payload);
        replica.shard.apply_unanswered(AppliedEntry {
            id: log_id(index),
            body,
            at: world.log.locate(group(1), index),
        })?;
    }
    Ok(replica)
}

fn attempt(nonce: u64) -> Attempt {
    Attempt {
        id: AttemptId { clock: 1, nonce },
        began_ms: NOW_MS,
        anchor: "home".into(),
        home: "address".into(),
    }
}

pub fn part(checks: Vec<Check>, mutations: Vec<Mutation>) -> Part {
    Part { checks, indexes: (0..mutations.len() as u32).collect(), mutations }
}

pub fn prepare(nonce: u64, part: Part) -> Command {
    TransactionCommand::Prepare(Prepare { attempt: attempt(nonce), number: 1, part, wants_results: true })
        .into()
}

/// Commits the only prepared part. The shard is its home too.
fn decide(shard: &Shard) -> Command {
    let lock = shard.locks().remove(0);
    let decide = Decide {
        attempt: lock.id.attempt,
        anchor: lock.attempt.anchor,
        part: part(Vec::new(), vec![Mutation::new("home", Op::Increment { by: 1, initial: 0, ttl_ms: 0 })]),
        participants: vec![Participant { part: 1, receipt: lock.receipt, address: "there".into() }],
        refusal: None,
        wants_results: true,
        results: Some(vec![(7, MutationResult { version: PENDING_VERSION, ..MutationResult::default() })]),
    };
    let request = Some(RequestId { client: 7, seq: lock.id.attempt.nonce, first_attempt_ms: NOW_MS });
    Command { request, ..TransactionCommand::Decide(decide).into() }
}

fn finish(shard: &Shard) -> Command {
    let record = shard.commit_records().pop().expect("a commit record");
    undb_engine::transaction::Completion::new((*record).clone()).finishes().remove(0).1
}

/// A part with every kind of change and of lock.
fn every_change(value: Vec<u8>) -> Part {
    let range = Check { start: "x".into(), end: "y".into(), ..Check::default() };
    let point = Check { start: "z".into(), is_point: true, ..Check::default() };
    let mutations = vec![
        Mutation::put("copied", value),
        Mutation::new("kept", Op::SetExpiry(NewExpiry::TtlMs(60_000))),
        Mutation::new("gone", Op::Delete),
        Mutation::new("absent", Op::Delete),
    ];
    part(vec![range, point], mutations)
}

fn release_log(replica: &Replica) -> Result<(), Failed> {
    replica.shard.flush()?;
    replica.world.purge(1, replica.shard.durable().ok_or("nothing is durable")?.index)?;
    (0..2).try_for_each(|round| replica.world.engine.gc_step(NOW_MS + round).map(drop))?;
    Ok(())
}

/// Applies the next entry of two transactions. The log loses the Prepare of the first one before its Finish.
fn step(replica: &Replica) -> Result<(), Failed> {
    let shard = &replica.shard;
    let command = match replica.index() {
        0 => Command::write(vec![Mutation::put("kept", noise(1, 200)), Mutation::put("gone", "v")]),
        1 => prepare(1, every_change(noise(2, LARGE))),
        2 | 5 => decide(shard),
        3 => release_log(replica).map(|()| finish(shard))?,
        4 => prepare(2, part(Vec::new(), vec![Mutation::put("pointed", noise(3, LARGE))])),
        6 => finish(shard),
        7 => TransactionCommand::Forget(vec![attempt(1).id, attempt(2).id]).into(),
        _ => release_log(replica).map(|()| Command::tick())?,
    };
    replica.run_at(NOW_MS, &[command]).map(drop)
}

fn assert_both_committed(replica: &Replica) -> Result<(), Failed> {
    let reading =
        replica.shard.get(&["home", "copied", "pointed", "kept", "gone"].map(Bytes::from), NOW_MS, false)?;
    let values: Vec<_> =
        reading.rows.iter().map(|row| row.as_ref().and_then(|row| row.value.as_deref())).collect();
    assert!(
        values
            == [Some(&b"2"[..]), Some(&noise(2, LARGE)), Some(&noise(3, LARGE)), Some(&noise(1, 200)), None]
    );
    assert_eq!(reading.rows[3].as_ref().map(|row| row.meta.expire_at_ms), Some(NOW_MS + 60_000));
    assert_eq!(
        (reading.locked, replica.shard.has_transactions(), replica.shard.stats().keys),
        (None, false, 4)
    );
    replica.world.check();
    Ok(())
}

#[test]
fn transactions_survive_a_crash_at_every_operation() -> Result<(), Failed> {
    for n in 0.. {
        let (_case, dir, acknowledged) = (Case(format!("operation {n}")), fast_dir(), Cell::new(0));
        let run = |world: &World| {
            let replica = open(world, Separated)?;
            assert!(replica.index() >= acknowledged.get());
            while replica.index() < STEPS {
                step(&replica)?;
                acknowledged.set(replica.index());
            }
            Ok(())
        };
        let fs = SimFs::new(dir.path());
        fs.crash_at(n);
        let outcome = World::open(Arc::new(fs.clone()), dir.path(), options()).and_then(|world| run(&world));
        let has_crashed = fs.crashed();
        fs.crash(n);
        let (_, world) = World::simulated(dir.path(), options());
        run(&world)?;
        assert_both_committed(&open(&world, Separated)?)?;
        if !has_crashed {
            return outcome;
        }
    }
    Ok(())
}

#[test]
fn locks_and_commit_records_survive_a_restart_after_every_step_on_every_kind_of_tree() -> Result<(), Failed> {
    for kind in [Separated, Lsm, Sled] {
        let mut world = World::new();
        for _ in 0..STEPS {
            step(&open(&world, kind)?)?;
            world.engine.flush_all()?;
            world = world.reopen(options());
        }
        assert_both_committed(&open(&world, kind)?)?;
    }
    Ok(())
}

#[test]
fn finish_points_at_the_value_in_the_prepare_unless_the_log_may_have_lost_that_entry() -> Result<(), Failed> {
    let world = World::new();
    let replica = open(&world, Separated)?;
    let mut separated_bytes = Vec::new();
    for _ in 0..STEPS {
        step(&replica)?;
        separated_bytes.push(replica.shard.tree().live_by_segment()?.values().sum::<u64>() as usize);
    }
    let kept = record_len("kept".len(), 200);
    assert_eq!(separated_bytes[5..7], [kept, kept + record_len("pointed".len(), LARGE)]);
    world.settle(1, replica.shard.tree().as_ref());
    assert_both_committed(&replica)
}

#[test]
fn the_formats_of_transactions_are_stable() -> Result<(), Failed> {
    let world = World::new();
    let replica = open(&world, Separated)?;
    let (shard, mut commands, mut outcomes) = (&replica.shard, Vec::new(), Vec::new());
    let mut run = |command: Command| {
        commands.push(command.clone());
        replica.run_at(NOW_MS, &[command]).map(|mut answer| outcomes.append(&mut answer))
    };
    let ask = |nonce| TransactionCommand::Ask {
        lock: LockId { attempt: attempt(nonce).id, part: 1 },
        anchor: "home".into(),
    };
    step(&replica)?;
    run(prepare(1, every_change(b"value".into())))?;
    run(prepare(2, every_change(b"other".into())))?;
    run(decide(shard))?;
    run(ask(1).into())?;
    run(ask(2).into())?;

    shard.flush()?;
    let mut snapshot = shard.snapshot()?;
    let chunks: Vec<Bytes> = std::iter::from_fn(|| snapshot.next_chunk(1 << 20).expect("read")).collect();
    golden("snapshot-locked.hex", &chunks.concat().into());
    let copy = Shard::open(world.tree(2, Lsm), ShardOptions::default())?;
    copy.install(snapshot.log_id(), Bytes::new(), &mut chunks.into_iter().map(Ok))?;
    assert_eq!((copy.locks(), copy.commit_records()), (shard.locks(), shard.commit_records()));
    assert_eq!(copy.attempt_clock(), shard.attempt_clock());

    let Action::Transaction(mut refused) = decide(shard).action else { unreachable!() };
    if let TransactionCommand::Decide(decide) = &mut *refused {
        (decide.attempt.nonce, decide.refusal, decide.results) = (3, Some(Outcome::Conflict), None);
    }
    run((*refused).into())?;
    run(finish(shard))?;
    run(TransactionCommand::Forget(vec![attempt(1).id]).into())?;
    run(TransactionCommand::RaiseClock { above: 1 << 52 }.into())?;
    let header = EntryHeader { now_ms: NOW_MS, ..Default::default() };
    let payload = golden("commands-v2.hex", &encode(header, &commands));
    assert!(decode(&payload)?.commands.into_iter().map(|decoded| decoded.command).eq(commands));
    assert!((0..payload.len()).all(|len| decode(&payload.slice(..len)).is_err()));
    outcomes.push(Outcome::AttemptFenced);
    let outcomes = Outcomes { now_ms: NOW_MS, outcomes };
    assert_eq!(decode_outcomes(&golden("outcomes-transactions.hex", &encode_outcomes(&outcomes)))?, outcomes);

    let entry = Entry {
        meta: shard.tree().meta(b"copied")?.ok_or("no record")?,
        place: Place::Inline("value".into()),
    };
    assert!(entry.meta.is_transactional);
    assert_eq!(Entry::decode(&golden("index-entry-transactional.hex", &entry.encode().into()))?, entry);
    replica.reshape(1, range("a", ""), Change::Freeze)?;
    check_export(&golden("export-v4.hex", &shard.export(2, 1 << 20)?.ok_or("not frozen")?), &range("a", ""))?;
    Ok(())
}
