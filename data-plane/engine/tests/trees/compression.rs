//! Compression of data that is never overwritten: when it happens, what it costs, crashes and corruption.

use crate::trees::space::Store;
use crate::trees::world::*;
use std::path::Path;
use undb_engine::gc::Mended;
use undb_engine::tree::{EngineKind, Item, Origin};
use undb_engine::{CompressStep, Engine, EngineError, FullCompaction};
use undb_vfs::{Fs, SimFs};

const MINUTE_MS: u64 = 60 * 1000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// Every other document is below the separation threshold.
fn document(n: u64) -> Vec<u8> {
    let line = |nth: u64| format!(r#"{{"order":{n},"line":{nth},"state":"delivered","city":"Utrecht"}}"#);
    (0..if n.is_multiple_of(2) { 1 } else { 12 }).map(line).collect::<String>().into_bytes()
}

fn load(store: &mut Store, keys: std::ops::Range<u64>, value: impl Fn(u64) -> Vec<u8>) {
    for keys in keys.collect::<Vec<_>>().chunks(10) {
        store.commit(keys.iter().map(|n| change(&format!("k{n:05}"), value(*n))).collect());
    }
}

/// A store with several full segments of documents, which the log no longer needs.
fn loaded(root: &Path, keys: u64) -> (SimFs, Store) {
    let (fs, world) = World::simulated(root, options());
    let mut store = Store::new(world);
    load(&mut store, 0..keys, document);
    assert_eq!(store.settle(0).moved_bytes, 0);
    store.world.engine.enable_compression();
    (fs, store)
}

/// All steps that are possible at this time. A wish to release the log is ignored.
fn compress(engine: &Engine, now_ms: u64) -> Result<(), EngineError> {
    while engine.compress_step(now_ms)? != CompressStep::Nothing {}
    Ok(())
}

pub fn compact(engine: &Engine) -> Result<FullCompaction, EngineError> {
    let mut progress = engine.begin_full_compaction()?;
    while matches!(progress, FullCompaction::Merging { .. }) {
        progress = engine.step_full_compaction(1)?;
    }
    Ok(progress)
}

fn data_bytes(store: &Store) -> u64 {
    store.world.engine.stats().data_bytes
}

/// A restart ends the log's current segment.
fn restarted(store: Store) -> Store {
    let Store { shard, model, world } = store;
    drop(shard);
    let store = Store { model, ..Store::new(world.reopen(options())) };
    store.world.engine.enable_compression();
    store
}

#[test]
fn an_idle_store_compresses_what_was_loaded_once_and_reports_it() {
    let dir = fast_dir();
    let (_, store) = loaded(dir.path(), 1000);
    let engine = &store.world.engine;
    compress(engine, 10 * MINUTE_MS).expect("compress");
    assert_eq!(data_bytes(&store), 0, "the store is not quiet yet");
    compress(engine, HOUR_MS).expect("compress");
    let report = engine.gc_step(HOUR_MS).expect("gc");
    assert!(
        report.compressed_bytes > 0 && report.compression_saved_bytes > report.compressed_bytes,
        "{report:?}"
    );
    assert!(report.moved_bytes == 0 && store.amplification() < 0.5, "{}", store.amplification());
    store.check();
    let store = restarted(store);
    let files = files_below(&dir.path().join("engine/data"));
    store.settle(0);
    compress(&store.world.engine, HOUR_MS).expect("compress");
    assert!(files.iter().all(|file| file.exists()), "a compressed file was rewritten");
    store.check();
}

#[test]
fn nothing_is_compressed_before_the_level_allows_it() {
    let mut store = Store::new(World::new());
    load(&mut store, 0..500, document);
    store.settle(0);
    let engine = &store.world.engine;
    assert_eq!(engine.compress_step(HOUR_MS).expect("step"), CompressStep::Nothing);
    assert_eq!(compact(engine).expect("compact"), FullCompaction::Done);
    assert!(data_bytes(&store) == 0 && !engine.wants_log_release());
    let tables = files_below(&store.world.root.join("engine/index"));
    for table in tables.iter().filter(|file| file.extension().is_some_and(|end| end == "tbl")) {
        let bytes = std::fs::read(table).expect("read");
        assert_eq!(bytes[bytes.len() - 56], 1, "the format version in the footer");
    }
}

#[test]
fn quiet_hours_compress_old_files_only_and_busy_hours_none() {
    let mut store = Store::new(World::new());
    store.world.engine.enable_compression();
    let (mut period, mut key) = (0, 0);
    let mut run = |store: &mut Store, periods: u64, keys: u64| {
        for _ in 0..periods {
            load(store, key..key + keys, document);
            (period, key) = (period + 1, key + keys);
            store.settle(period * 10 * MINUTE_MS);
            compress(&store.world.engine, period * 10 * MINUTE_MS).expect("compress");
        }
    };
    run(&mut store, 15, 200);
    assert_eq!(data_bytes(&store), 0);
    run(&mut store, 1, 50);
    let live = store.shard.tree().live_by_segment().expect("counts");
    let in_log = live.keys().filter(|file| file.origin == Origin::Log).count();
    assert!(data_bytes(&store) > 0 && (4..20).contains(&in_log), "{live:?}");
    store.check();
}

#[test]
fn incompressible_data_costs_no_writes() {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), options());
    let mut store = Store::new(world);
    load(&mut store, 0..300, |n| noise(n, 2000));
    // These segments compress, but only because of values that are no longer live.
    for n in 300..340 {
        store.commit(vec![change(&format!("k{n:05}"), noise(n, 1000)), change("hot", vec![0; 1000])]);
    }
    store.commit(vec![change("hot", "short")]);
    assert_eq!(store.settle(0).moved_bytes, 0);
    store.world.engine.enable_compression();
    let written = fs.counters().total.written_bytes;
    compress(&store.world.engine, HOUR_MS).expect("compress");
    assert_eq!(fs.counters().total.written_bytes, written);
    compact(&store.world.engine).expect("compact");
    assert_eq!(data_bytes(&store), 0);
}

#[test]
fn a_small_store_asks_once_for_its_compressible_log_and_a_large_one_does_not() {
    for (earlier_keys, is_text, wants) in [(0, true, true), (0, false, false), (300, true, false)] {
        let mut store = Store::new(World::new());
        store.put(1000..1000 + earlier_keys);
        store.settle(0);
        load(&mut store, 0..40, |n| if is_text { document(n) } else { noise(n, 700) });
        store.world.log.flush().expect("flush");
        store.world.engine.enable_compression();
        store.world.engine.gc_step(0).expect("gc");
        let asks =
            || store.world.engine.compress_step(HOUR_MS).expect("step") == CompressStep::WantsLogRelease;
        assert_eq!([asks(), asks()], [wants, false], "{earlier_keys} {is_text}");
    }
}

#[test]
fn a_full_compaction_compresses_at_once_and_leaves_no_spare_files() {
    let dir = fast_dir();
    let store = restarted(loaded(dir.path(), 1000).1);
    assert_eq!(compact(&store.world.engine).expect("compact"), FullCompaction::Done);
    let live = store.shard.tree().live_by_segment().expect("counts");
    assert!(live.keys().all(|file| file.origin == Origin::Data), "{live:?}");
    assert_eq!((store.world.log.spare_bytes(), store.world.engine.stats().outline.runs), (0, 1));
    assert!(store.amplification() < 0.4, "{}", store.amplification());
    store.check();
}

#[test]
fn the_files_of_an_installed_snapshot_are_compressed() {
    let dir = fast_dir();
    let (_, store) = loaded(dir.path(), 500);
    let other = store.world.tree(2, EngineKind::Separated);
    let snapshot = store.shard.tree().flushed_snapshot().expect("snapshot");
    let mut rows = snapshot.rows(None).expect("rows").map(|row| row.map(Item::Row));
    other.install(snapshot.applied(), &mut rows).expect("install");
    drop(rows);
    drop(snapshot);
    let stored = || other.live_by_segment().expect("counts").values().sum::<u64>();
    let before = stored();
    compress(&store.world.engine, HOUR_MS).expect("compress");
    assert!(stored() < before / 2, "{before} bytes became {}", stored());
    assert_holds(&*other, &store.model);
    store.check();
}

#[test]
fn compression_waits_for_free_space_and_for_readers_of_the_old_files() {
    let dir = fast_dir();
    let (_, store) = loaded(dir.path(), 1000);
    let engine = &store.world.engine;
    engine.set_free_bytes(100_000);
    compress(engine, HOUR_MS).expect("compress");
    assert_eq!((compact(engine).expect("compact"), data_bytes(&store)), (FullCompaction::Done, 0));
    engine.set_free_bytes(u64::MAX);
    let snapshot = store.shard.tree().flushed_snapshot().expect("snapshot");
    let data_files = || files_below(&dir.path().join("engine/data")).len();
    compress(engine, HOUR_MS).expect("compress");
    assert_eq!(data_files(), 1);
    assert_eq!(read_all(snapshot.rows(None).expect("rows")), store.model);
    drop(snapshot);
    compress(engine, HOUR_MS).expect("compress");
    assert!(data_files() > 5);
    store.check();
}

#[test]
fn a_crash_at_any_operation_of_the_rewrite_loses_nothing() {
    for n in 0.. {
        let (dir, _case) = (fast_dir(), Case(format!("operation {n}")));
        let (fs, store) = loaded(dir.path(), 170);
        fs.crash_at(fs.ops() + n);
        let result = compress(&store.world.engine, HOUR_MS).and_then(|()| compact(&store.world.engine));
        let crashed = fs.crashed();
        assert!(crashed || (result.is_ok() && data_bytes(&store) > 0), "{result:?}");
        fs.crash(n);
        let model = store.model.clone();
        drop(store);
        let store = Store { model, ..Store::new(World::simulated(dir.path(), options()).1) };
        store.check();
        if n % 8 == 0 {
            store.world.engine.enable_compression();
            assert_eq!(compact(&store.world.engine).expect("compact"), FullCompaction::Done);
            store.check();
        }
        if !crashed {
            assert!(n > 40, "only {n} operations");
            return;
        }
    }
}

fn flip(path: &Path, at: impl FnOnce(&[u8]) -> usize) {
    let mut bytes = std::fs::read(path).expect("read");
    let at = at(&bytes);
    bytes[at] ^= 0x10;
    std::fs::write(path, bytes).expect("write");
}

#[test]
fn a_corrupted_value_that_compression_meets_is_reported_and_its_file_stays() {
    let dir = fast_dir();
    let (_, store) = loaded(dir.path(), 500);
    let (segment, value) = (files_below(&dir.path().join("log")).remove(0), document(1));
    flip(&segment, |bytes| bytes.windows(value.len()).position(|there| there == value).expect("found"));
    compress(&store.world.engine, HOUR_MS).expect("compress");
    let report = store.world.engine.gc_step(HOUR_MS).expect("gc");
    assert_eq!(report.unreadable, [(group(1), "k00001".into())]);
    assert!(segment.exists() && store.shard.tree().get(b"k00001").is_err());
}

#[test]
fn a_corrupted_dictionary_fails_the_reads_of_its_file_until_they_are_repaired() {
    let dir = fast_dir();
    let log = undb_log::LogOptions { segment_bytes: 512 << 10, ..log_options() };
    let world = World::open_with(std::sync::Arc::new(SimFs::new(dir.path())), dir.path(), options(), log);
    let mut store = Store::new(world.expect("open"));
    // The values share text that a single value does not repeat, so only a dictionary helps.
    load(&mut store, 0..600, |n| [noise(n % 3, 600), noise(n + 3, 40)].concat());
    store.settle(0);
    let store = restarted(store);
    compact(&store.world.engine).expect("compact");
    flip(&files_below(&dir.path().join("engine/data"))[0], |bytes| {
        assert!(bytes[32..36] != [0; 4], "the file has no dictionary");
        100
    });
    let store = restarted(store);
    let mut lost = Vec::new();
    for (key, (version, value)) in &store.model {
        match store.shard.tree().get(key) {
            Ok(row) => assert_eq!(row.and_then(|row| row.value).as_deref(), Some(&value[..])),
            Err(EngineError::Corrupt { .. }) => {
                lost.push(Mended { key: key.clone().into(), version: *version, value: value.clone().into() })
            }
            Err(other) => panic!("{other}"),
        }
    }
    assert!(!lost.is_empty());
    assert_eq!(store.world.engine.mend(group(1), &lost, 1).expect("mend"), lost.len());
    store.settle(1);
    store.check();
}
