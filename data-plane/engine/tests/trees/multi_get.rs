//! Gets read their values from the disk together, and each get keeps its own result.

use crate::trees::no_wait::{NOW, logged, payload, shard};
use crate::trees::world::*;
use bytes::Bytes;
use std::path::Path;
use std::sync::{Arc, Mutex};
use undb_engine::command::{Command, Expiry, Mutation, Op};
use undb_engine::gc::Mended;
use undb_engine::shard::{PendingGet, Shard, ShardError};
use undb_engine::tree::{EngineKind, Row};
use undb_engine::{EngineError, EngineOptions};
use undb_vfs::{OpKind, SimFs};

fn key(n: u64) -> Bytes {
    format!("k{n:03}").into()
}

fn keys(numbers: &[u64]) -> Vec<Bytes> {
    numbers.iter().copied().map(key).collect()
}

fn value(n: u64) -> Vec<u8> {
    noise(n, 1000)
}

/// Returns a shard with the keys 0 to 7, whose values are in one open log segment and not in the cache.
fn filled(root: &Path) -> (SimFs, World, Shard) {
    let (fs, world) = World::simulated(root, EngineOptions { value_cache_bytes: 16 << 20, ..options() });
    let shard = shard(&world, 1, EngineKind::Separated);
    let puts = (0..=8).map(|n| Mutation::put(key(n), value(n))).collect();
    shard.apply(logged(&world, 1, &payload(NOW, &[Command::write(puts)]))).expect("applies");
    // This read opens the segment, so that the tests count only reads of values.
    shard.get(&[key(8)], NOW, false).expect("reads");
    (fs, world, shard)
}

fn begin(shard: &Shard, numbers: &[u64]) -> PendingGet {
    shard.begin_get(&keys(numbers), NOW, |_| true).expect("looks up")
}

#[track_caller]
fn assert_values(rows: &[Option<Row>], numbers: &[u64]) {
    let found: Vec<_> = rows.iter().flatten().map(|row| (row.key.clone(), row.value.clone())).collect();
    let expected: Vec<_> = numbers.iter().map(|n| (key(*n), Some(Bytes::from(value(*n))))).collect();
    assert!(found == expected, "the values of {numbers:?}");
}

/// Runs `work`. For each of its disk reads, returns how many prefetches it had requested before that read.
fn disk_reads(fs: &SimFs, work: impl FnOnce()) -> Vec<u64> {
    let reads = Arc::new(Mutex::new(Vec::new()));
    let (noted, disk, before) = (Arc::clone(&reads), fs.clone(), fs.prefetches());
    let thread = std::thread::current().id();
    fs.watch(move |kind, _| {
        if kind == OpKind::Read && std::thread::current().id() == thread {
            noted.lock().expect("not poisoned").push(disk.prefetches() - before);
        }
    });
    work();
    fs.heal();
    reads.lock().expect("not poisoned").clone()
}

fn corrupt(fs: &SimFs, world: &World, n: u64) {
    let needle = value(n);
    let find = |path: std::path::PathBuf| {
        let at = std::fs::read(&path).ok()?.windows(needle.len()).position(|bytes| bytes == needle)?;
        Some((path, at as u64))
    };
    let (path, at) = files_below(&world.root.join("log")).into_iter().find_map(find).expect("in the log");
    fs.flip(&path, at, 1).expect("flips");
}

#[test]
fn a_multi_get_submits_each_missing_value_once_before_it_waits_and_caches_it() {
    let dir = fast_dir();
    let (fs, _world, shard) = filled(dir.path());
    let get = || {
        let rows = shard.get(&keys(&[5, 8, 0, 99, 5, 1, 3]), NOW, false).expect("reads").rows;
        assert_eq!((rows.len(), &rows[3]), (7, &None));
        assert_values(&rows, &[5, 8, 0, 5, 1, 3]);
    };
    assert_eq!(disk_reads(&fs, get), [3; 4], "the first read overlaps with the other three");
    assert!(disk_reads(&fs, get).is_empty());
    let cached = shard.try_get_where(&keys(&[0, 1]), NOW, |_| true).expect("in memory");
    assert_values(&cached.expect("reads").rows, &[0, 1]);
}

#[test]
fn pending_gets_share_one_submission_and_keep_their_own_results() {
    let dir = fast_dir();
    let (fs, world, shard) = filled(dir.path());
    let expiring =
        Mutation::new(key(7), Op::Put { value: value(7).into(), kind: 0, expiry: Expiry::TtlMs(50) });
    shard.apply(logged(&world, 1, &payload(NOW, &[Command::write(vec![expiring])]))).expect("applies");
    let (mut gets, mut results) = (Vec::new(), Vec::new());
    let reads = disk_reads(&fs, || {
        gets.push(begin(&shard, &[2]));
        gets.push(shard.begin_get(&[key(3)], NOW, |_| false).expect("looks up"));
        gets.push(shard.begin_get(&[key(7)], NOW + 100, |_| true).expect("looks up"));
        gets.push(begin(&shard, &[4, 0]));
    });
    assert!(reads.is_empty(), "callers can pay for every value before one is read");
    assert_eq!(disk_reads(&fs, || results = shard.finish_gets(gets)), [2; 3]);
    let readings: Vec<_> = results.into_iter().map(|result| result.expect("reads")).collect();
    assert_values(&readings[0].rows, &[2]);
    assert_eq!(readings[1].rows[0].as_ref().expect("present").value, None);
    assert_eq!(readings[2].rows, [None]);
    assert_values(&readings[3].rows, &[4, 0]);
    let ticks: Vec<_> = readings.iter().map(|reading| reading.needs_tick).collect();
    assert_eq!(ticks, [false, false, true, false]);
}

#[test]
fn a_corrupt_value_fails_only_its_own_gets_until_it_is_repaired() {
    let dir = fast_dir();
    let (fs, world, shard) = filled(dir.path());
    corrupt(&fs, &world, 2);
    let gets = vec![begin(&shard, &[1]), begin(&shard, &[2]), begin(&shard, &[2, 3]), begin(&shard, &[4])];
    let results = shard.finish_gets(gets);
    assert_values(&results[0].as_ref().expect("intact").rows, &[1]);
    for result in &results[1..3] {
        assert!(matches!(result, Err(ShardError::Engine(EngineError::Corrupt { .. }))), "{result:?}");
    }
    assert_values(&results[3].as_ref().expect("intact").rows, &[4]);

    let before_repair = begin(&shard, &[2, 5]);
    let version = shard.tree().meta(&key(2)).expect("reads").expect("present").version;
    let repaired = Mended { key: key(2), version, value: value(2).into() };
    assert_eq!(world.engine.mend(group(1), &[repaired], NOW).expect("repairs"), 1);
    assert_values(&shard.finish_gets(vec![before_repair])[0].as_ref().expect("repaired").rows, &[2, 5]);
}

#[test]
fn a_lookup_keeps_its_moment_while_values_are_overwritten_or_moved() {
    let world =
        World::with(EngineOptions { value_cache_bytes: 0, space_amplification_max: 1.05, ..options() });
    let tree = world.tree(1, EngineKind::Separated);
    let numbers: Vec<u64> = (0..150).collect();
    for n in &numbers {
        world.put(1, &*tree, &[(key(*n).to_vec(), Some(value(*n)))]);
    }
    let lookups = [&numbers[..1], &numbers[1..]]
        .map(|numbers| tree.look_up(&keys(numbers), &mut |_| true).expect("looks up"));
    for n in numbers.iter().filter(|n| !n.is_multiple_of(3)) {
        world.put(1, &*tree, &[(key(*n).to_vec(), Some(value(1000 + *n)))]);
    }
    assert!(world.settle(1, &*tree) > 0, "garbage collection has moved values");
    let segments = world.log.segments().len();
    let results = tree.read_values(lookups.into());
    assert_values(results[0].as_ref().expect("reads"), &numbers[..1]);
    assert_values(results[1].as_ref().expect("reads"), &numbers[1..]);
    world.settle(1, &*tree);
    assert!(world.log.segments().len() < segments, "the lookups no longer pin the old segments");
}
