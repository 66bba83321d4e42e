//! The bytes of a format never change: `tests/golden/` holds an index that every build must read, and must write the same.
//! `UPDATE=1 cargo test` rewrites it; only a new format version may need that. `tests/golden-list/` holds the lists of the same
//! tables in formats that are only read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::support::*;
use undb_index::{Index, IndexOptions, IndexShared};

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

fn key(n: usize) -> Vec<u8> {
    format!("key {n:03}{}", "k".repeat(n % 3 * 5)).into_bytes()
}

/// Every part of the formats: two levels, a merge that is half done (so that tables are cut), versions for a view,
/// tombstones, range deletes, a value and a key longer than a block.
fn write(dir: &Path) -> Model {
    let options = IndexOptions { block_bytes: 200, table_bytes: 1_500, fan_in: 3 };
    let index = Index::open(os(), dir, &IndexShared::new(1 << 20, 8), options).expect("opens");
    let mut model = Model::new();
    for round in 0..4 {
        let put = |n: usize| Change::Put(key(n), format!("value {round} {n}").into_bytes());
        apply(&index, &mut model, &(0..80).step_by(round + 2).map(put).collect::<Vec<_>>());
        flush(&index);
    }
    settle(&index);
    let _view = index.view();
    for round in 4..7 {
        let changes = [
            Change::Delete(key(round)),
            Change::DeleteRange(key(10 * round), key(10 * round + 5)),
            Change::Put(key(round + 1), vec![b'v'; 300]),
            Change::Put([key(round), vec![b'k'; 300]].concat(), b"long key".to_vec()),
        ];
        apply(&index, &mut model, &changes);
        let put = |n: usize| Change::Put(key(n), format!("value {round} {n}").into_bytes());
        apply(&index, &mut model, &(30..80).map(put).collect::<Vec<_>>());
        flush(&index);
    }
    assert!(index.compact().expect("compact"), "a first step, not the last");
    model
}

fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let files = std::fs::read_dir(dir).expect("the directory").map(|file| file.expect("a file").path());
    let name = |path: &Path| path.file_name().expect("a name").to_string_lossy().into_owned();
    files.map(|path| (name(&path), std::fs::read(&path).expect("its bytes"))).collect()
}

#[test]
fn the_files_of_an_index_are_as_they_were() {
    let dir = fast_dir();
    let model = write(dir.path());
    let written = files(dir.path());
    if std::env::var_os("UPDATE").is_some() {
        let _ = std::fs::remove_dir_all(golden());
        std::fs::create_dir_all(golden()).expect("a directory");
        written.iter().for_each(|(name, bytes)| std::fs::write(golden().join(name), bytes).expect("writes"));
    }
    let kept = files(&golden());
    assert!(kept.keys().eq(written.keys()), "{:?} instead of {:?}", written.keys(), kept.keys());
    for (name, bytes) in &kept {
        assert!(written[name] == *bytes, "{name} is not what it was: a new format needs a new version");
    }
    assert_reads(&kept, &model);
    // As the first build left it, which knew of no copies.
    let mut first = kept;
    first.remove("INDEX.copy");
    let list = std::fs::read(golden().with_file_name("golden-list").join("INDEX-1")).expect("its bytes");
    first.insert("INDEX".into(), list);
    assert_reads(&first, &model);
}

fn assert_reads(kept: &BTreeMap<String, Vec<u8>>, model: &Model) {
    let copy = fast_dir();
    kept.iter().for_each(|(name, bytes)| std::fs::write(copy.path().join(name), bytes).expect("writes"));
    let index = Index::open(os(), copy.path(), &IndexShared::new(1 << 20, 8), small()).expect("opens");
    assert_holds(&index.view(), model);
    settle(&index);
    assert_holds(&index.view(), model);
}
