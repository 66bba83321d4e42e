//! Scans over many deleted keys: markers, and the compaction of their range.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use crate::support::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use undb_index::{DELETED_PER_MARKER, Index, IndexError, Range};
use undb_vfs::SimFs;

fn key(n: usize) -> Vec<u8> {
    format!("{n:05}").into_bytes()
}

fn puts(keys: impl Iterator<Item = usize>, round: usize) -> Vec<Change> {
    keys.map(|n| Change::Put(key(n), round.to_string().into())).collect()
}

fn deletes(keys: impl Iterator<Item = usize>) -> Vec<Change> {
    keys.map(|n| Change::Delete(key(n))).collect()
}

fn marked(index: &Index) -> Range {
    index.range(Bound::Unbounded, Bound::Unbounded).with_markers(MARKER)
}

/// Returns the keys of the markers, after checking all other pairs against the model.
fn markers(pairs: Vec<(Vec<u8>, Vec<u8>)>, model: &Model) -> Vec<Vec<u8>> {
    let (markers, live): (Vec<_>, Vec<_>) = pairs.into_iter().partition(|(_, value)| value == MARKER);
    assert_eq!(live, model.clone().into_iter().collect::<Vec<_>>());
    assert!(markers.iter().all(|(key, _)| !model.contains_key(key)));
    markers.into_iter().map(|(key, _)| key).collect()
}

fn compact_all_skipped(index: &Index) -> Result<usize, IndexError> {
    let mut steps = 0;
    while index.compact_skipped()? {
        steps += 1;
        assert!(steps < 100, "the compaction does not end");
    }
    Ok(steps)
}

#[test]
fn a_scan_in_either_direction_returns_a_marker_for_every_256_deleted_keys() {
    let (dir, mut model) = (fast_dir(), Model::new());
    let index = open(os(), dir.path()).expect("opens");
    apply(&index, &mut model, &puts(0..1200, 0));
    flush(&index);
    apply(&index, &mut model, &deletes(100..1100));
    for _ in ["in the memtable", "flushed"] {
        let before = index.skipped_keys();
        assert_eq!(markers(pairs(marked(&index)), &model), [355, 611, 867].map(key));
        assert_eq!(markers(backwards(marked(&index)), &model), [332, 588, 844].map(key));
        assert_eq!(index.skipped_keys() - before, 6 * DELETED_PER_MARKER as u64);
        flush(&index);
    }
    assert_holds(&index.view(), &model);
}

#[test]
fn only_the_tables_of_a_range_that_scans_find_mostly_deleted_are_rewritten() {
    let (dir, mut model) = (fast_dir(), Model::new());
    let shared = undb_index::IndexShared::new(64 << 10, 8);
    let index = Index::open(os(), &dir.path().join("index"), &shared, small()).expect("opens");
    apply(&index, &mut model, &puts(0..20_000, 0));
    flush(&index);
    compact_fully(&index).expect("compacts");
    apply(&index, &mut model, &deletes((0..2000).step_by(4).chain(9000..10_024)));
    flush(&index);
    scan_often(&index, &key(0), &key(2000));
    assert!(index.skipped_keys() >= 4096 && !index.has_skipped_range(), "most of these keys are live");

    let (written, bytes) = (shared.written_bytes(), index.disk_bytes());
    scan_often(&index, &key(8000), &key(11_000));
    assert_eq!(compact_all_skipped(&index).expect("compacts"), 1);
    assert!(shared.written_bytes() - written < bytes / 8 && index.disk_bytes() < bytes);
    let skipped = index.skipped_keys();
    scan_often(&index, &key(8000), &key(11_000));
    assert_eq!(index.skipped_keys(), skipped);
    assert_holds(&index.view(), &model);
}

#[test]
fn compacting_ranges_changes_nothing_for_views_or_for_merges_under_way() {
    for seed in seeds(9) {
        let (dir, mut model, mut rng) = (fast_dir(), Model::new(), StdRng::seed_from_u64(seed));
        let index = open(os(), dir.path()).expect("opens");
        let (mut views, mut steps) = (Vec::new(), 0);
        for round in 0..24 {
            let [put, deleted, cleared] = [(); 3].map(|()| rng.random_range(0..2000));
            apply(&index, &mut model, &puts((put..put + 900).step_by(1 + round % 3), round));
            if rng.random_bool(0.3) {
                views.push((index.view(), model.clone()));
                flush(&index);
            }
            apply(&index, &mut model, &deletes((deleted..deleted + 700).filter(|n| n % 9 != round % 9)));
            apply(&index, &mut model, &[Change::DeleteRange(key(cleared), key(cleared + round * 9 + 1))]);
            flush(&index);
            scan_often(&index, &key(deleted), &key(deleted + 700));
            if round % 8 == 5 {
                index.begin_full();
                index.step_full().expect("a step");
            }
            index.compact().expect("compacts");
            steps += usize::from(index.compact_skipped().expect("compacts"));
            markers(pairs(marked(&index)), &model);
            if views.len() > 1 {
                let (view, then) = views.remove(0);
                assert_holds(&view, &then);
            }
        }
        assert!(steps > 12, "only {steps} steps");
        assert_holds(&index.view(), &model);
        drop((views, index));
        let index = open(os(), dir.path()).expect("reopens");
        settle(&index);
        assert_holds(&index.view(), &model);
    }
}

/// An index with two runs above the last level, and a range to compact.
fn prepare(fs: &SimFs, dir: &Path) -> (Index, Model) {
    let (index, mut model) = (open(Arc::new(fs.clone()), dir).expect("opens"), Model::new());
    apply(&index, &mut model, &puts(0..400, 0));
    flush(&index);
    compact_fully(&index).expect("compacts");
    for changes in [puts((0..400).step_by(7), 1), deletes((50..350).chain([399]))] {
        apply(&index, &mut model, &changes);
        flush(&index);
    }
    scan_often(&index, &key(0), &key(400));
    (index, model)
}

#[test]
fn a_crash_at_any_step_of_compacting_a_range_loses_nothing() {
    for n in 0.. {
        let dir = fast_dir();
        let fs = SimFs::new(dir.path());
        let (index, model) = prepare(&fs, dir.path());
        fs.crash_at(fs.ops() + n);
        let (compacted, crashed) = (index.compact_skipped(), fs.crashed());
        drop(index);
        fs.crash(n * 31 + 7);
        let index = open(Arc::new(SimFs::new(dir.path())), dir.path()).expect("reopens");
        assert_holds(&index.view(), &model);
        if !crashed {
            assert!(compacted.expect("compacts") && n > 10, "only {n} operations");
            assert!(markers(pairs(marked(&index)), &model).is_empty());
            return;
        }
    }
}
