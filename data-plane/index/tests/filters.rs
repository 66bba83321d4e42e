//! Whole filters: which tables have one, and that no filter hides a key.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::*;
use undb_index::{Index, IndexError, IndexOptions, IndexShared, WhileCompacting};
use undb_vfs::{Fault, OpKind, SimFs};

/// The keys of one run, and the size of their filter.
const RUN_KEYS: u32 = 1024;
const FILTER_BYTES: u64 = 1280;
const AMPLE_CACHE_BYTES: u64 = 1 << 20;

fn key(n: u32) -> Vec<u8> {
    n.to_be_bytes().to_vec()
}

/// The numbers within the bounds of a run. Its keys are the even ones.
fn numbers(run: u32) -> Range<u32> {
    2 * RUN_KEYS * run..2 * RUN_KEYS * (run + 1)
}

/// An index on a disk that can fail, with one table for each flush.
struct World {
    index: Arc<Index>,
    shared: IndexShared,
    fs: SimFs,
    model: Model,
    dir: tempfile::TempDir,
}

fn open_on(fs: &SimFs, dir: &Path, cache_bytes: u64) -> (Arc<Index>, IndexShared) {
    let shared = IndexShared::new(cache_bytes, 64);
    let index = Index::open(Arc::new(fs.clone()), &dir.join("index"), &shared, IndexOptions::default());
    (Arc::new(index.expect("opens")), shared)
}

impl World {
    fn with_runs(runs: u32) -> World {
        let dir = fast_dir();
        let fs = SimFs::new(dir.path());
        let (index, shared) = open_on(&fs, dir.path(), AMPLE_CACHE_BYTES);
        let mut world = World { index, shared, fs, model: Model::new(), dir };
        (0..runs).for_each(|run| world.write_run(run));
        world
    }

    fn write(&mut self, changes: &[Change]) {
        apply(&self.index, &mut self.model, changes);
        flush(&self.index);
    }

    fn write_run(&mut self, run: u32) {
        self.write(&numbers(run).step_by(2).map(|n| Change::Put(key(n), key(n))).collect::<Vec<_>>());
    }

    fn reopen(&mut self) {
        (self.index, self.shared) = open_on(&self.fs, self.dir.path(), AMPLE_CACHE_BYTES);
    }

    /// Restores all filters, and returns the number of steps.
    fn restore(&self) -> usize {
        (0..100).take_while(|_| self.index.restore_filter()).count()
    }

    /// The runs whose absent keys are mostly answered while no table can be read. No block of them may be in the cache.
    fn filtered_runs(&self, runs: u32) -> Vec<u32> {
        self.fs.inject(Fault::new(OpKind::Read, ErrorKind::Other).on(".tbl"));
        let is_filtered = |run: &u32| {
            let absent = numbers(*run).skip(1).step_by(2).take(100);
            absent.filter(|n| self.index.get(&key(*n)).is_ok()).count() >= 90
        };
        let filtered = (0..runs).filter(is_filtered).collect();
        self.fs.heal();
        filtered
    }

    /// Compares the present and the absent keys of some runs with the model.
    fn assert_lookups(&self, runs: u32) {
        for key in (0..runs).flat_map(numbers).map(key) {
            let expected = self.model.get(&key).map(|value| &value[..]);
            assert_eq!(self.index.get(&key).expect("get").as_deref(), expected, "{key:?}");
        }
    }

    fn only_table(&self) -> std::path::PathBuf {
        let files = std::fs::read_dir(self.dir.path().join("index")).expect("the directory");
        let mut paths = files.map(|file| file.expect("a file").path());
        paths.find(|path| path.extension().is_some_and(|ending| ending == "tbl")).expect("a table")
    }
}

#[test]
fn filters_are_restored_newest_first_and_past_the_block_cache() {
    let mut world = World::with_runs(3);
    world.reopen();
    assert!(world.filtered_runs(3).is_empty());
    assert!(world.index.restore_filter());
    assert_eq!(world.filtered_runs(3), [2]);
    assert_eq!(world.restore(), 2);
    assert_eq!(world.filtered_runs(3), [0, 1, 2]);
    assert_eq!((world.shared.filter_bytes(), world.shared.cached_bytes()), (3 * FILTER_BYTES, 0));
    world.assert_lookups(3);
}

#[test]
fn an_ingested_table_has_its_filter_at_once_and_an_abandoned_one_returns_its_memory() {
    let world = World::with_runs(0);
    let mut ingestion = world.index.ingest(&key(0), &key(u32::MAX)).expect("an empty range");
    numbers(0).step_by(2).for_each(|n| ingestion.add(&key(n), b"value").expect("in order"));
    ingestion.finish(WhileCompacting::Wait).expect("ingests");
    assert_eq!((world.filtered_runs(1), world.restore()), (vec![0], 0));

    let shared = IndexShared::new(AMPLE_CACHE_BYTES, 8);
    let dir = fast_dir();
    let index = Index::open(os(), dir.path(), &shared, small()).expect("opens");
    let mut ingestion = index.ingest(&key(0), &key(u32::MAX)).expect("an empty range");
    numbers(0).for_each(|n| ingestion.add(&key(n), b"value").expect("in order"));
    assert!(shared.filter_bytes() > 0);
    drop(ingestion);
    assert_eq!(shared.filter_bytes(), 0);
}

#[test]
fn the_oldest_filters_give_way_to_a_smaller_budget_and_to_new_tables() {
    let mut world = World::with_runs(20);
    // Filters are restored up to 16 tables, kept up to 17, and created up to 18.
    world.shared.set_block_cache_bytes(32 * FILTER_BYTES);
    world.index.trim_filters();
    assert_eq!(world.filtered_runs(20), Vec::from_iter(3..20));
    world.write_run(20);
    assert_eq!(world.restore(), 0);
    assert_eq!(world.filtered_runs(21), Vec::from_iter(4..21));

    world.shared.set_block_cache_bytes(0);
    assert_eq!((world.restore(), world.shared.filter_bytes()), (0, 0));
    world.shared.set_block_cache_bytes(32 * FILTER_BYTES);
    assert_eq!(world.restore(), 16);
    assert_eq!(world.filtered_runs(21), Vec::from_iter(5..21));
    world.assert_lookups(7);
}

#[test]
fn restored_filters_keep_tombstones_and_range_deletes_in_effect() {
    let mut world = World::with_runs(2);
    world.write(&numbers(0).step_by(6).map(|n| Change::Delete(key(n))).collect::<Vec<_>>());
    world.write(&[Change::DeleteRange(key(100), key(900)), Change::Put(key(500), "again".into())]);
    world.write(&[Change::DeleteRange(key(2_000), key(3_000))]);
    world.reopen();
    assert_eq!(world.restore(), 4, "a table without keys needs no filter");
    world.assert_lookups(2);
}

#[test]
fn a_damaged_table_gets_no_filter_and_its_keys_are_never_reported_absent() {
    for is_lost in [false, true] {
        let mut world = World::with_runs(1);
        let path = world.only_table();
        let len = std::fs::metadata(&path).expect("its length").len();
        // The footer, or a data block.
        world.fs.flip(&path, if is_lost { len - 1 } else { len / 2 }, 1).expect("flips");
        world.write_run(1);
        world.reopen();
        assert_eq!(world.restore(), if is_lost { 1 } else { 2 });
        assert_eq!(world.shared.filter_bytes(), FILTER_BYTES);
        let mut errors = 0;
        for (key, value) in &world.model {
            match world.index.get(key) {
                Err(IndexError::Corrupt { .. }) => errors += 1,
                found => assert_eq!(found.expect("get").as_deref(), Some(&value[..])),
            }
        }
        assert!(errors > 0);
    }
}

#[test]
fn a_restore_that_finds_no_file_descriptor_is_tried_again() {
    let mut world = World::with_runs(1);
    world.reopen();
    world.fs.inject(Fault::no_descriptors().at(OpKind::Read).on(".tbl"));
    assert_eq!((world.restore(), world.shared.filter_bytes()), (0, 0));
    world.fs.heal();
    assert_eq!((world.restore(), world.shared.filter_bytes()), (1, FILTER_BYTES));
}

#[test]
fn a_table_can_be_merged_away_while_its_filter_is_restored() {
    let mut world = World::with_runs(4);
    world.reopen();
    let (index, has_merged) = (Arc::clone(&world.index), AtomicBool::new(false));
    world.fs.watch(move |kind, _| {
        if kind == OpKind::Read && !has_merged.swap(true, Ordering::Relaxed) {
            settle(&index);
        }
    });
    assert_eq!(world.restore(), 1);
    world.fs.heal();
    assert_eq!(world.index.runs(), 0);
    // This deletes the table that was being read.
    settle(&world.index);
    assert_eq!(world.shared.filter_bytes(), 4 * FILTER_BYTES);
    world.assert_lookups(4);
}

#[test]
fn a_table_of_large_values_is_not_read_for_its_filter() {
    let mut world = World::with_runs(0);
    world.write(&(0..20).map(|n| Change::Put(key(n), vec![7; 4 << 10])).collect::<Vec<_>>());
    world.reopen();
    assert_eq!(world.restore(), 0);
}
