//! Calls of a shard that never wait: they touch no file, and answer as the others do or change nothing.

use crate::trees::world::*;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use undb_engine::EngineOptions;
use undb_engine::command::{self, Action, Command, Condition, EntryHeader, Expiry, Mutation, Op, RequestId};
use undb_engine::shard::{AppliedEntry, CLIENT_IDLE_MS_MAX, Payload, Shard, ShardOptions};
use undb_engine::tree::EngineKind;
use undb_log::Entry;
use undb_vfs::{OpKind, SimFs};

pub const NOW: u64 = 1_700_000_000_000;

pub fn shard(world: &World, id: u64, kind: EngineKind) -> Shard {
    Shard::open(world.tree(id, kind), ShardOptions::default()).expect("opens")
}

pub fn payload(now_ms: u64, commands: &[Command]) -> Bytes {
    command::encode(EntryHeader { now_ms, ..Default::default() }, commands)
}

/// The next entry of a shard, durable in the log.
pub fn logged(world: &World, id: u64, payload: &Bytes) -> AppliedEntry {
    let index = world.log.state(group(id)).last.map_or(1, |id| id.index + 1);
    let entry = Entry { id: log_id(index), kind: 0, payload: payload.clone() };
    world.log.append(group(id), vec![entry], Box::new(drop));
    world.log.wait_durable(group(id), index).expect("synced");
    let at = world.log.locate(group(id), index);
    AppliedEntry { id: log_id(index), body: Payload::Commands(payload.clone()), at }
}

fn put(key: &str) -> Bytes {
    payload(NOW, &[Command::write(vec![Mutation::put(key.to_owned(), noise(1, 100))])])
}

/// Counts the file operations of this thread.
fn count_ops(fs: &SimFs) -> impl Fn() -> u64 + use<> {
    let (count, thread) = (Arc::new(AtomicU64::new(0)), std::thread::current().id());
    let counted = Arc::clone(&count);
    fs.watch(move |_, _| {
        counted.fetch_add(u64::from(std::thread::current().id() == thread), Ordering::Relaxed);
    });
    move || count.load(Ordering::Relaxed)
}

fn random_key(rng: &mut StdRng) -> Bytes {
    format!("key {}", rng.random_range(0..200)).into()
}

fn random_command(rng: &mut StdRng, now_ms: u64, seq: u64) -> Command {
    let (key, value) = (random_key(rng), noise(rng.random_range(0..2), 100));
    let mutation = match rng.random_range(0..40) {
        0 => return Command { request: None, action: Action::Sweep { limit: 5 } },
        1 => Mutation::new(key, Op::DeleteRange { end: "key 11".into() }),
        2..5 => Mutation::new(key, Op::Delete),
        5..8 => Mutation::new(key, Op::Increment { by: 1, initial: 0, ttl_ms: 0 }),
        8..11 => Mutation::put(key, noise(2, 100)).when(Condition::Value(value.into())),
        11..14 => Mutation { return_previous: true, ..Mutation::put(key, value) },
        14..18 => Mutation::new(key, Op::Put { value: value.into(), kind: 0, expiry: Expiry::TtlMs(50) }),
        _ => Mutation::put(key, value),
    };
    // One client fills its ring, the others come and go; some requests come again.
    let client = if rng.random_bool(0.8) { 1 } else { rng.random_range(2..40) };
    let seq = if rng.random_bool(0.1) { seq.saturating_sub(rng.random_range(0..20)) } else { seq };
    let request = Some(RequestId { client, seq, first_attempt_ms: now_ms });
    Command { request, action: Action::Write(vec![mutation]) }
}

#[test]
fn what_is_tried_touches_no_file_and_answers_as_the_call_that_waits_or_changes_nothing() {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), EngineOptions { memtable_bytes: 16 << 10, ..options() });
    let [tried, waiting] = [1, 2].map(|id| shard(&world, id, EngineKind::Separated));
    let (ops, mut rng) = (count_ops(&fs), StdRng::seed_from_u64(1));
    let (mut applied, mut read) = ([0, 0], [0, 0]);
    for n in 0..600 {
        let now_ms = NOW + n + n / 200 * CLIENT_IDLE_MS_MAX;
        let commands: Vec<_> = (0..3).map(|i| random_command(&mut rng, now_ms, 3 * n + i)).collect();
        let [entry, twin] = [1, 2].map(|id| logged(&world, id, &payload(now_ms, &commands)));
        let before = (ops(), tried.applied(), tried.stats());
        let answer = tried.try_apply(&entry, true);
        assert_eq!(ops(), before.0, "entry {n}");
        applied[usize::from(answer.is_some())] += 1;
        let answer = answer.unwrap_or_else(|| {
            assert_eq!((tried.applied(), tried.stats(), tried.stuck_at()), (before.1, before.2, None));
            tried.apply(entry)
        });
        assert_eq!(answer.expect("applies"), waiting.apply(twin).expect("applies"), "entry {n}");
        assert_eq!(tried.stats(), waiting.stats());

        let keys: Vec<_> = (0..=n % 2).map(|_| random_key(&mut rng)).collect();
        let before = ops();
        let reading = tried.try_get_where(&keys, now_ms, |_| true);
        assert_eq!(ops(), before, "read {n}");
        read[usize::from(reading.is_some())] += 1;
        let expected = waiting.get(&keys, now_ms, false).expect("reads");
        assert_eq!(reading.unwrap_or_else(|| tried.get(&keys, now_ms, false)).expect("reads"), expected);
    }
    assert!(applied.iter().chain(&read).all(|count| *count > 50), "{applied:?} {read:?}");
    let [one, other] = [&tried, &waiting].map(|shard| shard.tree().scan_system(b"", None, usize::MAX));
    assert_eq!(one.expect("records"), other.expect("records"));
    assert!(world.engine.damaged().is_empty() && world.engine.poisoned().is_none());
    world.check();
}

#[test]
fn an_entry_that_was_prefetched_need_not_wait() {
    let dir = fast_dir();
    let (_, world) = World::simulated(dir.path(), options());
    let shard = shard(&world, 1, EngineKind::Separated);
    shard.apply(logged(&world, 1, &put("a"))).expect("applies");
    shard.flush().expect("flush");
    let entry = logged(&world, 1, &put("a"));
    assert!(shard.try_apply(&entry, false).is_none(), "its old record is on the disk");
    shard.prefetch(&Bytes::from_static(b"no commands"));
    shard.prefetch(&put("a"));
    assert_eq!(shard.try_apply(&entry, false).expect("in memory").expect("applies"), Bytes::new());
    assert_eq!(shard.applied().log_id, Some(entry.id));
}

#[test]
fn a_tree_of_sled_is_never_tried() {
    let world = World::new();
    let shard = shard(&world, 1, EngineKind::Sled);
    let entry = logged(&world, 1, &put("a"));
    assert!(shard.try_apply(&entry, true).is_none());
    assert!(shard.try_get_where(&["a".into()], NOW, |_| true).is_none());
    shard.apply(entry).expect("applies");
}

#[test]
fn nothing_that_an_async_thread_calls_waits_for_a_flush_that_hangs_in_the_disk() {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), options());
    let shard = shard(&world, 1, EngineKind::Separated);
    shard.apply(logged(&world, 1, &put("a"))).expect("applies");
    let (meet, is_first) = (Arc::new(Barrier::new(2)), AtomicU64::new(0));
    let disk = Arc::clone(&meet);
    fs.watch(move |kind, path| {
        let is_table = kind == OpKind::Sync && path.extension().is_some_and(|ending| ending == "tbl");
        if is_table && is_first.fetch_add(1, Ordering::Relaxed) == 0 {
            disk.wait();
            disk.wait();
        }
    });
    std::thread::scope(|scope| {
        scope.spawn(|| shard.flush().expect("flush"));
        meet.wait();
        // Whoever waited would never come back.
        let answer = shard.try_apply(&logged(&world, 1, &put("a")), true);
        let reading = shard.try_get_where(&["a".into()], NOW, |_| false);
        let seen = (shard.applied().log_id, shard.durable(), shard.stats().keys);
        meet.wait();
        assert!(matches!((answer, reading), (Some(Ok(_)), Some(Ok(_)))));
        assert_eq!(seen, (Some(log_id(2)), None, 1));
    });
}

#[test]
fn request_ids_cost_the_index_one_record_a_slot_and_are_durable_with_the_flush() {
    let world = World::with(EngineOptions { memtable_bytes: 8 << 20, ..options() });
    let first = shard(&world, 1, EngineKind::Separated);
    let tick = |seq| Command {
        request: Some(RequestId { client: 1, seq, first_attempt_ms: NOW }),
        action: Action::Tick,
    };
    let ticks: Vec<_> = (1..=20_000).map(tick).collect();
    for commands in ticks.chunks(100) {
        first.apply(logged(&world, 1, &payload(NOW, commands))).expect("applies");
    }
    let bytes = world.engine.stats().memtable_bytes;
    assert!(bytes < 20_000 * 40, "{bytes} bytes");
    let records = |shard: &Shard| shard.tree().scan_system(b"r", None, usize::MAX).expect("records");
    let twin = shard(&world, 2, EngineKind::Separated);
    twin.apply(logged(&world, 2, &payload(NOW, &ticks))).expect("applies");
    let expected = records(&twin);
    first.flush().expect("flush");
    assert_eq!(world.engine.stats().memtable_bytes, 0);
    drop((first, twin));
    let world = world.reopen(options());
    assert_eq!((records(&shard(&world, 1, EngineKind::Separated)), 128), (expected.clone(), expected.len()));
}
