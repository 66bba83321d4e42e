//! The power fails at every file operation of scripted runs, and once more while the index is opened again. Or the process is
//! killed first, and the power fails under the next one.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use crate::support::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use undb_index::{Index, IndexError};
use undb_vfs::SimFs;

/// What a run promised.
#[derive(Default)]
struct Run {
    /// The content of the last flush that came to its end.
    durable: Model,
    /// The content of the one that did not.
    tried: Option<Model>,
}

fn script(fs: &SimFs, dir: &Path, run: &mut Run, seed: u64) -> Result<(), IndexError> {
    let mut rng = StdRng::seed_from_u64(seed);
    let index = open(Arc::new(fs.clone()), dir)?;
    let mut model = Model::new();
    for step in 0..36u32 {
        let mut changes = Vec::new();
        for _ in 0..40 {
            let key = |n: u32| format!("{n:04}").into_bytes();
            let n = rng.random_range(0..400);
            changes.push(match rng.random_range(0..20) {
                0..4 => Change::Delete(key(n)),
                4 if step % 5 == 1 => Change::DeleteRange(key(n), key(n + 60)),
                _ => Change::Put(key(n), format!("{step} {}", "v".repeat(rng.random_range(0..60))).into()),
            });
        }
        apply(&index, &mut model, &changes);
        if step % 2 == 1 {
            index.rotate();
            run.tried = Some(model.clone());
            index.flush_sealed()?;
            run.durable = model.clone();
            run.tried = None;
        }
        if step % 3 == 2 {
            index.compact()?;
        }
        if step == 24 {
            index.begin_full();
        }
        if step % 4 == 0 {
            index.step_full()?;
        }
    }
    while index.compact()? {}
    compact_fully(&index)?;
    Ok(())
}

/// Runs until operation `n`; false: it was over before.
fn crash_at(dir: &Path, n: u64, seed: u64) -> (Run, bool) {
    let fs = SimFs::new(dir);
    fs.crash_at(n);
    let mut run = Run::default();
    let result = script(&fs, dir, &mut run, seed);
    assert!(fs.crashed() || result.is_ok(), "operation {n} fails without a crash: {result:?}");
    let crashed = fs.crashed();
    fs.crash(n * 31 + seed);
    (run, crashed)
}

fn contents(index: &Index) -> Model {
    pairs(index.range(Bound::Unbounded, Bound::Unbounded)).into_iter().collect()
}

fn verify(dir: &Path, run: &Run, n: u64) {
    // The power may fail again while the index is opened and compacted.
    let fs = SimFs::new(dir);
    fs.crash_at(n % 7);
    let _ = open(Arc::new(fs.clone()), dir).and_then(|index| index.compact());
    fs.crash(n + 1);
    let index = open(Arc::new(SimFs::new(dir)), dir).expect("opens after a crash");
    let found = contents(&index);
    assert!(
        found == run.durable || Some(&found) == run.tried.as_ref(),
        "neither the last flush nor this one"
    );
    let mut model = found;
    apply(&index, &mut model, &[Change::Put(b"0100".to_vec(), b"after".to_vec())]);
    flush(&index);
    settle(&index);
    assert_holds(&index.view(), &model);
    // Nothing is left but what the list names.
    let files =
        std::fs::read_dir(dir.join("index")).expect("the directory").map(|file| file.expect("a file"));
    let tables = files.filter(|file| file.path().extension().is_some_and(|ending| ending == "tbl"));
    let bytes: u64 = tables.map(|file| file.metadata().expect("metadata").len()).sum();
    assert_eq!(bytes, index.disk_bytes());
}

#[test]
fn after_a_crash_at_any_operation_the_last_flush_is_there() {
    let mut points = 0;
    for seed in seeds(2) {
        for n in 0.. {
            let dir = fast_dir();
            let (run, crashed) = crash_at(dir.path(), n, seed);
            let verified = std::panic::catch_unwind(|| verify(dir.path(), &run, n));
            assert!(verified.is_ok(), "seed {seed}, operation {n}");
            if !crashed {
                break;
            }
            points += 1;
        }
    }
    println!("{points} crash points");
    assert!(points > 150 * seeds(2).count(), "only {points} crash points");
}

/// Callers purge their logs by what they find.
#[test]
fn what_is_found_after_a_kill_survives_the_power_failure_that_follows() {
    for n in 0.. {
        let dir = fast_dir();
        let fs = SimFs::new(dir.path());
        fs.crash_at(n);
        let _cut_short = script(&fs, dir.path(), &mut Run::default(), 0);
        let crashed = fs.crashed();
        let killed = fs.kill();
        let found = contents(&open(Arc::new(killed.clone()), dir.path()).expect("opens after a kill"));
        killed.crash(n);
        let index = open(Arc::new(SimFs::new(dir.path())), dir.path()).expect("opens after a crash");
        assert!(contents(&index) == found, "killed at operation {n}");
        if !crashed {
            break;
        }
    }
}
