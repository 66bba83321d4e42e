//! Sorted pairs that join the index as finished tables.

use std::io::ErrorKind;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};

use crate::support::*;
use undb_index::{Index, IndexError, IndexShared, Ingestion, WhileCompacting};
use undb_vfs::SimFs;

/// Pairs whose keys begin with `prefix`. A hundred of them fill a table.
fn sorted(prefix: &str, count: usize) -> Model {
    (0..count).map(|n| (format!("{prefix}{n:04}").into(), format!("{n:040}").into())).collect()
}

fn begin<'a>(index: &'a Index, prefix: &str) -> Option<Ingestion<'a>> {
    index.ingest(prefix.as_bytes(), format!("{prefix}~").as_bytes())
}

fn ingest(index: &Index, model: &mut Model, prefix: &str, count: usize) -> Result<(), IndexError> {
    let mut ingestion = begin(index, prefix).expect("an empty range");
    let pairs = sorted(prefix, count);
    model.extend(pairs.clone());
    pairs.iter().try_for_each(|(key, value)| ingestion.add(key, value))?;
    ingestion.finish(WhileCompacting::Wait)
}

fn put(index: &Index, model: &mut Model, prefixes: &[&str], count: usize) {
    let pairs = prefixes.iter().flat_map(|prefix| sorted(prefix, count));
    apply(index, model, &pairs.map(|(key, value)| Change::Put(key, value)).collect::<Vec<_>>());
}

fn table_bytes(dir: &Path) -> u64 {
    let files =
        std::fs::read_dir(dir.join("index")).expect("the directory").map(|file| file.expect("a file"));
    let tables = files.filter(|file| file.path().extension().is_some_and(|ending| ending == "tbl"));
    tables.map(|file| file.metadata().expect("metadata").len()).sum()
}

fn is_invalid(result: Result<(), IndexError>) -> bool {
    matches!(result, Err(IndexError::Io { source, .. }) if source.kind() == ErrorKind::InvalidInput)
}

#[test]
fn ingested_pairs_are_written_once_and_need_no_memtable_or_compaction() {
    let (dir, shared) = (fast_dir(), IndexShared::new(64 << 10, 8));
    let index = Index::open(os(), &dir.path().join("index"), &shared, small()).expect("opens");
    let mut model = Model::new();
    for prefix in ["e", "a", "c", "f", "b", "d"] {
        ingest(&index, &mut model, prefix, 300).expect("ingests");
    }
    assert!(!index.compact().expect("compact"));
    assert_eq!((index.runs(), index.memtable_bytes()), (0, 0));
    assert_eq!(shared.written_bytes(), index.disk_bytes());
    drop(index);
    assert_holds(&open(os(), dir.path()).expect("opens").view(), &model);
}

#[test]
fn a_spanning_table_is_split_unless_it_is_larger_than_the_new_tables() {
    for (count, runs) in [(300, 0), (3, 1)] {
        let dir = fast_dir();
        let (index, mut model) = (open(os(), dir.path()).expect("opens"), Model::new());
        put(&index, &mut model, &["a", "z"], 20);
        flush(&index);
        compact_fully(&index).expect("compacts");
        for prefix in ["m", "p", "c"] {
            ingest(&index, &mut model, prefix, count).expect("ingests");
        }
        assert_eq!(index.runs(), runs);
        assert_holds(&index.view(), &model);
        drop(index);
        assert_holds(&open(os(), dir.path()).expect("opens").view(), &model);
    }
}

#[test]
fn an_older_range_delete_does_not_hide_ingested_pairs_and_a_newer_one_drops_their_tables() {
    let dir = fast_dir();
    let (index, mut model) = (open(os(), dir.path()).expect("opens"), Model::new());
    apply(&index, &mut model, &[Change::DeleteRange("a".into(), "z".into())]);
    assert!(begin(&index, "m").is_none(), "the delete is not flushed");
    flush(&index);
    ingest(&index, &mut model, "m", 300).expect("ingests");
    assert_holds(&index.view(), &model);
    drop(index);
    let index = open(os(), dir.path()).expect("opens");
    compact_fully(&index).expect("compacts");
    assert_holds(&index.view(), &model);
    index.delete_range(b"m", b"n");
    flush(&index);
    settle(&index);
    assert_holds(&index.view(), &Model::new());
    assert!(index.disk_bytes() < 1000, "{} bytes", index.disk_bytes());
}

#[test]
fn wrong_keys_and_ranges_that_are_in_use_are_refused() {
    let dir = fast_dir();
    let (index, mut model) = (open(os(), dir.path()).expect("opens"), Model::new());
    put(&index, &mut model, &["a"], 1);
    assert!(begin(&index, "a").is_none());
    flush(&index);
    assert!(begin(&index, "a").is_none());
    let mut ingestion = begin(&index, "m").expect("an empty range");
    assert!(is_invalid(ingestion.add(b"l", b"")));
    for (key, value) in sorted("m", 300) {
        ingestion.add(&key, &value).expect("in order");
        assert!([&key[..], &b"m0"[..], &b"n"[..]].iter().all(|key| is_invalid(ingestion.add(key, b""))));
        model.insert(key, value);
    }
    ingestion.finish(WhileCompacting::Wait).expect("ingests");
    for change in [Change::Put("p5".into(), "v".into()), Change::DeleteRange("q1".into(), "q2".into())] {
        let prefix = if matches!(change, Change::Put(..)) { "p" } else { "q" };
        let mut ingestion = begin(&index, prefix).expect("an empty range");
        ingestion.add(prefix.as_bytes(), b"v").expect("in order");
        apply(&index, &mut model, &[change]);
        assert!(is_invalid(ingestion.finish(WhileCompacting::Wait)));
    }
    assert_holds(&index.view(), &model);
    assert_eq!(table_bytes(dir.path()), index.disk_bytes());
}

#[test]
fn an_urgent_ingestion_ends_in_the_middle_of_a_step_of_compaction() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let (index, mut model) = (open(Arc::new(fs.clone()), dir.path()).expect("opens"), Model::new());
    put(&index, &mut model, &["a", "z"], 20);
    flush(&index);
    // The first file operation, which is the compaction's, waits twice for the test.
    let (barrier, first) = (Arc::new(Barrier::new(2)), AtomicBool::new(true));
    let held = Arc::clone(&barrier);
    fs.watch(move |_, _| {
        if first.swap(false, Ordering::SeqCst) {
            held.wait();
            held.wait();
        }
    });
    std::thread::scope(|scope| {
        scope.spawn(|| compact_fully(&index).expect("compacts"));
        barrier.wait();
        let mut ingestion = begin(&index, "m").expect("an empty range");
        ingestion.add(b"m", b"v").expect("in order");
        ingestion.finish(WhileCompacting::AddOnTop).expect("ingests");
        barrier.wait();
    });
    model.insert("m".into(), "v".into());
    assert_eq!(index.runs(), 1);
    assert_holds(&index.view(), &model);
}

#[test]
fn a_lost_table_prevents_ingestion_only_between_its_keys() {
    let dir = fast_dir();
    let index = open(os(), dir.path()).expect("opens");
    put(&index, &mut Model::new(), &["a", "m"], 20);
    flush(&index);
    let table = dir.path().join(format!("index/{:016}.tbl", index.next_table_id() - 1));
    drop(index);
    std::fs::remove_file(table).expect("removes");
    let (index, mut model) = (open(os(), dir.path()).expect("opens"), Model::new());
    assert!(begin(&index, "c").is_none());
    ingest(&index, &mut model, "p", 300).expect("ingests");
    assert!(pairs(index.range(Bound::Included(b"p"), Bound::Unbounded)).into_iter().eq(model));
}

#[test]
fn a_full_disk_leaves_no_table_behind() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let (index, mut model) = (open(Arc::new(fs.clone()), dir.path()).expect("opens"), Model::new());
    put(&index, &mut model, &["a", "z"], 20);
    flush(&index);
    compact_fully(&index).expect("compacts");
    let mut refusals = 0;
    loop {
        fs.set_quota(Some(fs.used() + refusals * 500));
        let mut with_new = model.clone();
        match ingest(&index, &mut with_new, "m", 200) {
            Ok(()) => break assert_holds(&index.view(), &with_new),
            Err(IndexError::DiskFull { .. }) => refusals += 1,
            Err(other) => panic!("{other}"),
        }
        assert_holds(&index.view(), &model);
        assert_eq!(table_bytes(dir.path()), index.disk_bytes());
    }
    assert!(refusals > 10, "only {refusals} ingestions were refused");
}

#[test]
fn only_blocks_that_shrink_by_a_third_are_compressed() {
    use rand::{Rng, SeedableRng};
    for (random_bytes, is_compressed) in [(800, false), (100, true)] {
        let dir = fast_dir();
        let index = open(os(), dir.path()).expect("opens");
        index.enable_compression();
        let (mut rng, mut model) = (rand::rngs::StdRng::seed_from_u64(1), sorted("m", 40));
        let mut ingestion = begin(&index, "m").expect("an empty range");
        for (key, value) in &mut model {
            *value = vec![0; 1000];
            rng.fill_bytes(&mut value[..random_bytes]);
            ingestion.add(key, value).expect("in order");
        }
        ingestion.finish(WhileCompacting::Wait).expect("ingests");
        assert_eq!(index.disk_bytes() < index.plain_bytes(), is_compressed);
        assert_holds(&index.view(), &model);
    }
}

/// Ingests into a gap of the last level, into a table that is split, into a new run, and above a range delete. `states` gets
/// the content before each durable step and after the current one.
fn script(fs: &SimFs, dir: &Path, states: &mut [Model; 2]) -> Result<(), IndexError> {
    let index = open(Arc::new(fs.clone()), dir)?;
    let [durable, model] = states;
    put(&index, model, &["b", "y"], 20);
    for (prefix, count) in [("a", 150), ("m", 150), ("c", 2), ("q", 150)] {
        if prefix == "q" {
            apply(&index, model, &[Change::DeleteRange("p".into(), "r".into())]);
        }
        index.rotate();
        index.flush_sealed()?;
        *durable = model.clone();
        if prefix == "a" {
            compact_fully(&index)?;
        }
        ingest(&index, model, prefix, count)?;
        *durable = model.clone();
    }
    Ok(())
}

#[test]
fn after_a_crash_an_ingestion_is_there_whole_or_leaves_no_file() {
    for n in 0.. {
        let dir = fast_dir();
        let fs = SimFs::new(dir.path());
        fs.crash_at(n);
        let mut states = Default::default();
        let result = script(&fs, dir.path(), &mut states);
        let crashed = fs.crashed();
        assert!(crashed || result.is_ok(), "operation {n} fails without a crash: {result:?}");
        fs.crash(n);
        let index = open(Arc::new(SimFs::new(dir.path())), dir.path()).expect("opens after a crash");
        let found: Model = pairs(index.range(Bound::Unbounded, Bound::Unbounded)).into_iter().collect();
        assert!(states.contains(&found), "operation {n}");
        assert_holds(&index.view(), &found);
        assert_eq!(table_bytes(dir.path()), index.disk_bytes(), "operation {n}");
        if !crashed {
            assert!(n > 50, "only {n} crash points");
            break;
        }
    }
}
