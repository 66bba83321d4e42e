//! Compressed tables: when they are written, their format, crashes and corruption.

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::support::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use undb_index::{FullCompaction, Index, IndexError, IndexOptions, IndexShared};
use undb_vfs::{Fs, SimFs};

/// Enough blocks for a dictionary in one table.
const KEYS: usize = 150;

fn open_at(fs: Arc<dyn Fs>, dir: &Path) -> Result<Index, IndexError> {
    let options = IndexOptions { table_bytes: 64 << 10, ..small() };
    Index::open(fs, dir, &IndexShared::new(1 << 20, 8), options)
}

fn key(n: usize) -> Vec<u8> {
    format!("key {n:04}").into_bytes()
}

fn documents(round: usize) -> Vec<Change> {
    let document = |n: usize| {
        let text = format!(
            r#"{{"id":{n},"round":{round},"state":"delivered","city":"Utrecht","tags":["new","paid"]}}"#
        );
        Change::Put(key(n), text.into_bytes())
    };
    (0..KEYS).map(document).collect()
}

/// Two flushed tables. The newer one has a tombstone and a range delete.
fn fill(index: &Index) -> Model {
    let mut model = Model::new();
    apply(index, &mut model, &documents(0));
    flush(index);
    apply(index, &mut model, &documents(1)[..40]);
    apply(index, &mut model, &[Change::Delete(key(50)), Change::DeleteRange(key(30), key(45))]);
    flush(index);
    model
}

fn compress_all(index: &Index) -> Result<(), IndexError> {
    while index.compress_table(u64::MAX)? {}
    Ok(())
}

fn tables(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir).expect("the directory").map(|file| file.expect("a file").path());
    let mut tables: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "tbl")).collect();
    tables.sort();
    tables
}

/// The format version in the footer of each table.
fn versions(dir: &Path) -> Vec<u8> {
    let version = |bytes: Vec<u8>| bytes[bytes.len() - 56];
    tables(dir).iter().map(|path| version(std::fs::read(path).expect("its bytes"))).collect()
}

#[test]
fn tables_keep_the_old_format_until_compression_is_enabled() {
    let dir = fast_dir();
    let index = open_at(os(), dir.path()).expect("opens");
    let model = fill(&index);
    compress_all(&index).expect("nothing to do");
    compact_fully(&index).expect("compacts");
    assert_eq!(versions(dir.path()), [1]);
    let before = index.disk_bytes();
    index.enable_compression();
    assert_eq!(compact_fully(&index).expect("compacts"), FullCompaction::Done);
    assert_eq!(versions(dir.path()), [2], "a table that no merge reaches is compressed too");
    assert!(index.disk_bytes() < before * 2 / 3, "{before} bytes became {}", index.disk_bytes());
    assert!(index.plain_bytes() >= before);
    assert_holds(&index.view(), &model);
}

#[test]
fn background_merges_compress_but_flushes_and_writers_do_not() {
    for (is_writer, version) in [(true, 1), (false, 2)] {
        let (dir, mut model) = (fast_dir(), Model::new());
        let index = open_at(os(), dir.path()).expect("opens");
        index.enable_compression();
        for round in 0..4 {
            apply(&index, &mut model, &documents(round));
            flush(&index);
        }
        assert_eq!(versions(dir.path()), [1; 4]);
        while if is_writer { index.compact_uncompressed() } else { index.compact() }.expect("compacts") {}
        assert_eq!(versions(dir.path()), [version]);
        assert_holds(&index.view(), &model);
    }
}

#[test]
fn a_rewritten_table_keeps_its_deletes_and_the_versions_that_views_see() {
    let (dir, mut model) = (fast_dir(), Model::new());
    let index = open_at(os(), dir.path()).expect("opens");
    index.enable_compression();
    apply(&index, &mut model, &documents(7));
    let (view, seen) = (index.view(), model.clone());
    let model = fill(&index);
    assert!(!index.compress_table(0).expect("nothing is old enough"));
    compress_all(&index).expect("compresses");
    assert_eq!(versions(dir.path()), [2, 2]);
    assert_holds(&view, &seen);
    assert_holds(&index.view(), &model);
    drop((view, index));
    let index = open_at(os(), dir.path()).expect("opens");
    index.enable_compression();
    assert!(!index.compress_table(u64::MAX).expect("nothing is rewritten twice"));
    assert_holds(&index.view(), &model);
}

#[test]
fn tables_are_rewritten_between_the_steps_of_a_merge() {
    let (dir, mut model) = (fast_dir(), Model::new());
    let index = open(os(), dir.path()).expect("opens");
    index.enable_compression();
    for round in 0..12 {
        apply(&index, &mut model, &documents(round)[round * 5..]);
        apply(&index, &mut model, &[Change::DeleteRange(key(round * 9), key(round * 9 + 20))]);
        flush(&index);
        index.compact_uncompressed().expect("one step");
        if round % 4 == 3 {
            compress_all(&index).expect("compresses");
        }
        assert_holds(&index.view(), &model);
    }
    settle(&index);
    assert_holds(&index.view(), &model);
}

#[test]
fn incompressible_values_and_small_entries_are_not_rewritten() {
    let mut rng = StdRng::seed_from_u64(1);
    let random = |n: usize| {
        let mut value = vec![0; 300];
        rng.fill_bytes(&mut value);
        Change::Put(key(n), value)
    };
    let small = (0..1000).map(|n| Change::Put(key(n), vec![0; 16]));
    for changes in [(0..KEYS).map(random).collect::<Vec<_>>(), small.collect()] {
        let dir = fast_dir();
        let index = open_at(os(), dir.path()).expect("opens");
        index.enable_compression();
        apply(&index, &mut Model::new(), &changes);
        flush(&index);
        let before = tables(dir.path());
        compress_all(&index).expect("examines");
        assert_eq!(tables(dir.path()), before);
    }
}

#[test]
fn a_crash_at_any_operation_of_a_rewrite_loses_nothing() {
    for n in 0.. {
        let dir = fast_dir();
        let (fs, path) = (SimFs::new(dir.path()), dir.path().join("index"));
        let index = open_at(Arc::new(fs.clone()), &path).expect("opens");
        let model = fill(&index);
        index.enable_compression();
        fs.crash_at(fs.ops() + n);
        let result = compress_all(&index).and_then(|()| compact_fully(&index));
        let crashed = fs.crashed();
        assert!(crashed || result.is_ok(), "operation {n}: {result:?}");
        fs.crash(n);
        drop(index);
        let index = open_at(Arc::new(SimFs::new(dir.path())), &path).expect("opens after a crash");
        assert_holds(&index.view(), &model);
        let bytes: u64 = tables(&path).iter().map(|table| table.metadata().expect("there").len()).sum();
        assert_eq!(bytes, index.disk_bytes(), "operation {n} left a file behind");
        if !crashed {
            assert!(n > 20, "only {n} operations");
            return;
        }
    }
}

#[test]
fn a_flipped_byte_in_a_compressed_table_gives_the_right_value_or_an_error() {
    let (dir, mut model) = (fast_dir(), Model::new());
    let index = open_at(os(), dir.path()).expect("opens");
    index.enable_compression();
    apply(&index, &mut model, &documents(0));
    flush(&index);
    compress_all(&index).expect("compresses");
    drop(index);
    let path = tables(dir.path()).pop().expect("a table");
    let good = std::fs::read(&path).expect("its bytes");
    let mut lost_counts = Vec::new();
    for at in (0..good.len()).step_by(23) {
        let mut bad = good.clone();
        bad[at] ^= 1 << (at % 8);
        std::fs::write(&path, &bad).expect("writes");
        let (index, mut lost) = (open_at(os(), dir.path()).expect("opens"), 0);
        for (key, value) in &model {
            match index.get(key) {
                Ok(found) => assert_eq!(found.as_deref(), Some(&value[..]), "byte {at}"),
                Err(IndexError::Corrupt { path: named, .. }) if named == path => lost += 1,
                Err(other) => panic!("byte {at}: {other}"),
            }
        }
        assert!(lost > 0, "byte {at} went unnoticed");
        lost_counts.push(lost);
    }
    assert!(lost_counts.iter().any(|lost| (20..KEYS / 2).contains(lost)), "no dictionary was hit");
}

#[test]
fn a_corrupted_table_is_reported_and_not_rewritten() {
    let dir = fast_dir();
    let index = open_at(os(), dir.path()).expect("opens");
    fill(&index);
    let path = tables(dir.path()).remove(0);
    let mut bytes = std::fs::read(&path).expect("its bytes");
    bytes[5000] ^= 1;
    std::fs::write(&path, bytes).expect("writes");
    index.enable_compression();
    compress_all(&index).expect("the other table is compressed");
    assert_eq!((versions(dir.path()), index.take_damaged().len()), (vec![1, 2], 1));
    assert!(index.range(Bound::Unbounded, Bound::Unbounded).any(|pair| pair.is_err()));
}

/// The output of zstd may change with its version, so these files are only read. `UPDATE=1` creates them if they are missing.
#[test]
fn the_golden_compressed_tables_are_read() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden-compressed");
    let (dir, copy) = (fast_dir(), fast_dir());
    let is_new = std::env::var_os("UPDATE").is_some() && !golden.exists();
    let index = open_at(os(), if is_new { &golden } else { dir.path() }).expect("opens");
    let model = fill(&index);
    index.enable_compression();
    compress_all(&index).expect("compresses");
    for file in std::fs::read_dir(&golden).expect("the golden files").map(|file| file.expect("a file")) {
        std::fs::copy(file.path(), copy.path().join(file.file_name())).expect("copies");
    }
    assert_eq!(versions(copy.path()), [2, 2]);
    let index = open_at(os(), copy.path()).expect("opens");
    assert_holds(&index.view(), &model);
    compact_fully(&index).expect("compacts");
    assert_holds(&index.view(), &model);
}
