//! Any byte of any file is flipped: what is read is right, or an error that names the file.

use std::ops::Bound;
use std::path::{Path, PathBuf};

use crate::support::*;
use undb_index::{Batch, FullCompaction, Index, IndexError, IndexOptions, IndexShared};

/// Two levels, range deletes, tombstones; some 8 KB in all.
fn fill(dir: &Path) -> Model {
    let options = IndexOptions { block_bytes: 128, table_bytes: 1 << 10, fan_in: 4 };
    let index = Index::open(os(), dir, &IndexShared::new(1 << 20, 8), options).expect("opens");
    let mut model = Model::new();
    let key = |n: usize| format!("key {n:03}").into_bytes();
    for round in 0..6 {
        let put = |n: usize| Change::Put(key(n), format!("value {round} {n}").into_bytes());
        let mut changes: Vec<_> = (round..80).step_by(round + 1).map(put).collect();
        changes.push(Change::Delete(key(round)));
        if round == 5 {
            changes.push(Change::DeleteRange(key(20), key(60)));
        }
        apply(&index, &mut model, &changes);
        flush(&index);
        if round == 2 {
            settle(&index);
        }
    }
    model
}

fn files(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).expect("the directory").map(|file| file.expect("a file").path()).collect()
}

fn is_list(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("INDEX"))
}

fn read_all(dir: &Path, model: &Model) -> Result<(), IndexError> {
    let index = Index::open(os(), dir, &IndexShared::new(1 << 20, 8), small())?;
    let wrong = "a wrong value was read";
    let mut failed = None;
    for (key, value) in model {
        match index.get(key) {
            Ok(found) => assert_eq!(found.as_deref(), Some(&value[..]), "{wrong}"),
            Err(error) => failed = Some(error),
        }
    }
    let mut expected = model.iter();
    for pair in index.range(Bound::Unbounded, Bound::Unbounded) {
        let (key, value) = pair?;
        assert_eq!(Some((&key.to_vec(), &value.to_vec())), expected.next(), "{wrong}");
    }
    assert_eq!(expected.next(), None, "a scan ends early");
    let mut expected = model.iter().rev();
    for pair in index.range(Bound::Unbounded, Bound::Unbounded).rev() {
        let (key, value) = pair?;
        assert_eq!(Some((&key.to_vec(), &value.to_vec())), expected.next(), "{wrong}");
    }
    failed.map_or(Ok(()), Err)
}

#[test]
fn a_flipped_byte_anywhere_gives_a_right_value_or_an_error_with_its_place() {
    let dir = fast_dir();
    let model = fill(dir.path());
    read_all(dir.path(), &model).expect("nothing is wrong yet");
    let (mut flipped, mut noticed) = (0, 0);
    for path in files(dir.path()).into_iter().filter(|path| !is_list(path)) {
        let good = std::fs::read(&path).expect("its bytes");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= [0x01, 0x80, 0xFF][at % 3];
            std::fs::write(&path, &bad).expect("writes");
            flipped += 1;
            match read_all(dir.path(), &model) {
                Ok(()) => {}
                Err(IndexError::Corrupt { path: named, .. }) => {
                    assert_eq!(named, path, "byte {at}");
                    noticed += 1;
                }
                Err(other) => panic!("byte {at} of {}: {other}", path.display()),
            }
        }
        for len in [0, 1, good.len() / 2, good.len() - 1] {
            std::fs::write(&path, &good[..len]).expect("writes");
            let error = read_all(dir.path(), &model).expect_err("a file that was cut");
            assert!(matches!(error, IndexError::Corrupt { .. }), "{error}");
        }
        std::fs::write(&path, &good).expect("writes");
    }
    println!("{noticed} of {flipped} flipped bytes noticed");
    assert!(noticed > flipped * 9 / 10);
    read_all(dir.path(), &model).expect("all is as it was");
}

#[test]
fn missing_tables_are_damage_and_not_an_empty_index() {
    let dir = fast_dir();
    let model = fill(dir.path());
    for path in files(dir.path()).into_iter().filter(|path| !is_list(path)) {
        let bytes = std::fs::read(&path).expect("its bytes");
        std::fs::remove_file(&path).expect("removed");
        let error = read_all(dir.path(), &model).expect_err("a file is missing");
        assert!(matches!(&error, IndexError::Corrupt { path: named, .. } if *named == path), "{error}");
        std::fs::write(&path, bytes).expect("writes");
    }
}

#[test]
fn a_list_of_tables_of_which_one_copy_is_damaged_or_gone_costs_nothing() {
    let dir = fast_dir();
    let model = fill(dir.path());
    let lists: Vec<PathBuf> = files(dir.path()).into_iter().filter(|path| is_list(path)).collect();
    assert_eq!(lists.len(), 2, "{lists:?}");
    let good = std::fs::read(&lists[0]).expect("its bytes");
    for path in &lists {
        for at in 0..=good.len() {
            let mut bad = good.clone();
            match bad.get_mut(at) {
                Some(byte) => {
                    *byte ^= 0xFF;
                    std::fs::write(path, bad).expect("writes");
                }
                None => std::fs::remove_file(path).expect("removed"),
            }
            read_all(dir.path(), &model).expect("the other copy is whole");
            assert_eq!(std::fs::read(path).expect("its bytes"), good, "byte {at} is mended");
        }
    }
    lists.iter().for_each(|path| std::fs::remove_file(path).expect("removed"));
    assert!(matches!(read_all(dir.path(), &model), Err(IndexError::Corrupt { .. })));
}

/// Keys of ten owners, each with a beginning of its own.
fn key(owner: u8, n: u32) -> Vec<u8> {
    [&[owner][..], &n.to_be_bytes()].concat()
}

fn write_owners(index: &Index, owners: std::ops::Range<u8>, value: u8) {
    for owner in owners {
        let mut batch = Batch::default();
        (0..200).for_each(|n| batch.put(&key(owner, n), &[value; 40]));
        index.write(batch);
    }
    flush(index);
}

fn reads(index: &Index, owner: u8) -> Result<usize, IndexError> {
    let range = index.range(Bound::Included(&[owner]), Bound::Excluded(&[owner + 1]));
    range.map(|pair| pair.map(|_| 1usize)).sum()
}

/// The largest table.
fn table(dir: &Path) -> PathBuf {
    let tables = files(dir).into_iter().filter(|path| !is_list(path));
    tables.max_by_key(|path| path.metadata().expect("a file").len()).expect("a table")
}

fn open_uncached(dir: &Path) -> Index {
    let options = IndexOptions { block_bytes: 512, ..IndexOptions::default() };
    Index::open(os(), dir, &IndexShared::new(0, 8), options).expect("opens, whatever a table is like")
}

#[test]
fn a_lost_table_costs_the_keys_between_its_first_and_its_last() {
    let dir = fast_dir();
    let index = open_uncached(dir.path());
    write_owners(&index, 1..3, 1);
    write_owners(&index, 3..8, 1);
    write_owners(&index, 8..11, 1);
    drop(index);
    std::fs::remove_file(table(dir.path())).expect("removed");
    let index = open_uncached(dir.path());
    let damaged = index.take_damaged();
    assert_eq!(damaged.len(), 1);
    for owner in 1..11 {
        let is_lost = (3..8).contains(&owner);
        assert_eq!(reads(&index, owner).is_err(), is_lost, "{owner}");
        assert_eq!(index.get(&key(owner, 7)).is_err(), is_lost, "{owner}");
        assert_eq!(damaged[0].within(&[owner], &[owner + 1]).is_some(), is_lost, "{owner}");
    }
    assert!(matches!(compact_fully(&index), Ok(FullCompaction::Stopped(_))));
    assert!(reads(&index, 5).is_err(), "what is lost must not read as absent");
    // Flushes and compactions go on, and when the last of those keys is deleted so is the table.
    (0..8).for_each(|round| write_owners(&index, 8..11, round));
    settle(&index);
    assert!(index.runs() < 8, "{} runs", index.runs());
    index.delete_range(&[3], &[8]);
    flush(&index);
    settle(&index);
    assert!((3..8).all(|owner| reads(&index, owner).expect("nothing") == 0));
    assert!((1..3).chain(8..11).all(|owner| reads(&index, owner).expect("all") == 200));
    drop(index);
    assert!(open_uncached(dir.path()).take_damaged().is_empty());
}

#[test]
fn a_damaged_block_costs_its_keys_and_compaction_passes_it_when_they_are_deleted() {
    damage_and_delete(|len| len / 2);
}

#[test]
fn compaction_passes_the_first_block_of_a_table_when_it_is_damaged_and_deleted() {
    damage_and_delete(|_| 20);
}

/// Damages a table of ten owners at a place that depends on its length, and deletes all of those that it hits.
fn damage_and_delete(place: impl Fn(usize) -> usize) {
    let dir = fast_dir();
    let index = open_uncached(dir.path());
    write_owners(&index, 1..11, 1);
    let path = table(dir.path());
    let mut bytes = std::fs::read(&path).expect("its bytes");
    let at = place(bytes.len());
    bytes[at] ^= 0xFF;
    std::fs::write(&path, bytes).expect("writes");
    // Of one size, so that they are merged.
    (0..6).for_each(|round| write_owners(&index, 1..11, 2 + round));
    settle(&index);
    let damaged = index.take_damaged();
    assert!(!damaged.is_empty(), "the merge has met it");
    let is_hit = |owner: u8| damaged[0].within(&[owner], &[owner + 1]).is_some();
    let hit: Vec<u8> = (1..11).filter(|owner| is_hit(*owner)).collect();
    assert!((1..=2).contains(&hit.len()), "{hit:?}");
    drop(damaged);
    index.delete_range(&[hit[0]], &[hit[hit.len() - 1] + 1]);
    for round in 0..80 {
        write_owners(&index, 1..2, round);
        settle(&index);
    }
    assert!(!path.exists(), "what is whole of it was moved");
    assert!(index.take_damaged().len() < 4, "it is not tried at every step");
    for owner in 1..11 {
        let expected = if hit.contains(&owner) && owner != 1 { 0 } else { 200 };
        assert_eq!(reads(&index, owner).expect("reads"), expected, "{owner}");
    }
}

#[test]
fn a_scan_passes_a_deleted_range_without_reading_it() {
    let dir = fast_dir();
    let index = open_uncached(dir.path());
    write_owners(&index, 1..11, 1);
    index.delete_range(&[3], &[9]);
    let path = table(dir.path());
    let mut bytes = std::fs::read(&path).expect("its bytes");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xFF;
    std::fs::write(&path, bytes).expect("writes");
    assert_eq!(pairs(index.range(Bound::Unbounded, Bound::Unbounded)).len(), 4 * 200);
}
