//! What the index's tests share: a model, and how an index is compared with it.
#![allow(dead_code)]

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use undb_index::{Batch, FullCompaction, Index, IndexError, IndexOptions, IndexShared, Range, View};
use undb_vfs::{Fs, OsFs};

/// What an index should hold.
pub type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Small enough that a short script makes many blocks, tables and runs.
pub fn small() -> IndexOptions {
    IndexOptions { block_bytes: 256, table_bytes: 4 << 10, fan_in: 3 }
}

pub fn os() -> Arc<dyn Fs> {
    Arc::new(OsFs::default())
}

/// A directory in memory where there is one: what a crash loses is simulated, so real syncs only cost time.
pub fn fast_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory")
}

pub fn open(fs: Arc<dyn Fs>, dir: &Path) -> Result<Index, IndexError> {
    Index::open(fs, &dir.join("index"), &IndexShared::new(64 << 10, 8), small())
}

/// A change of keys, for an index and its model.
#[derive(Clone, Debug)]
pub enum Change {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    DeleteRange(Vec<u8>, Vec<u8>),
}

pub fn apply(index: &Index, model: &mut Model, changes: &[Change]) {
    let mut batch = Batch::default();
    for change in changes {
        match change {
            Change::Put(key, value) => batch.put(key, value),
            Change::Delete(key) => batch.delete(key),
            Change::DeleteRange(low, high) => batch.delete_range(low, high),
        }
    }
    index.write(batch);
    for change in changes {
        if let Change::DeleteRange(low, high) = change {
            model.retain(|key, _| key < low || key >= high);
        }
    }
    for change in changes {
        match change {
            Change::Put(key, value) => drop(model.insert(key.clone(), value.clone())),
            Change::Delete(key) => drop(model.remove(key)),
            Change::DeleteRange(..) => {}
        }
    }
}

pub fn flush(index: &Index) {
    index.rotate();
    index.flush_sealed().expect("flush");
}

/// Compacts until there is nothing to do.
pub fn settle(index: &Index) {
    for _ in 0..10_000 {
        if !index.compact().expect("compact") {
            return;
        }
    }
    panic!("compaction does not come to an end");
}

/// All steps of a full compaction, and how it has ended.
pub fn compact_fully(index: &Index) -> Result<FullCompaction, IndexError> {
    let mut progress = index.begin_full();
    while matches!(progress, FullCompaction::Merging { .. }) {
        progress = index.step_full()?;
    }
    Ok(progress)
}

/// The value of markers. No test writes it.
pub const MARKER: &[u8] = b"\0marker";

/// Scans a range with markers often enough to request its compaction, if it has enough deleted keys for one marker.
pub fn scan_often(index: &Index, low: &[u8], high: &[u8]) {
    for _ in 0..16 {
        let mut range = index.range(Bound::Included(low), Bound::Excluded(high)).with_markers(MARKER);
        // A scan whose table cannot be read ends early, which requests nothing.
        while let Some(Ok(_)) = range.next() {}
    }
}

pub fn pairs(range: Range) -> Vec<(Vec<u8>, Vec<u8>)> {
    range.map(|pair| pair.expect("a pair")).map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

pub fn backwards(range: Range) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all: Vec<_> = range
        .rev()
        .map(|pair| pair.expect("a pair"))
        .map(|(key, value)| (key.to_vec(), value.to_vec()))
        .collect();
    all.reverse();
    all
}

/// Compares all scans and point reads of a view with a model.
pub fn assert_holds(view: &View, model: &Model) {
    let expected: Vec<_> = model.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    let all = || view.range(Bound::Unbounded, Bound::Unbounded);
    assert_eq!(pairs(all()), expected);
    assert_eq!(backwards(all()), expected);
    for (key, value) in model {
        assert_eq!(view.get(key).expect("get").as_deref(), Some(&value[..]), "{key:?}");
    }
}

/// `usual` seeds with UNDB_LONG and a third of them without, or those of `UNDB_INDEX_SEEDS=FROM..TO`.
pub fn seeds(usual: u64) -> std::ops::Range<u64> {
    let text = std::env::var("UNDB_INDEX_SEEDS").unwrap_or_default();
    let range = text.split_once("..").map(|(from, to)| (from.parse(), to.parse()));
    let count = if std::env::var_os("UNDB_LONG").is_some() { usual } else { usual.div_ceil(3) };
    if let Some((Ok(from), Ok(to))) = range { from..to } else { 0..count }
}
