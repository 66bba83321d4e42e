//! Every file operation of a scripted run is a crash point.

use crate::support;
use crate::support::seed_count;
use std::path::Path;
use std::sync::Arc;

use crate::support::model::{Model, Op, recover_and_check};
use undb_log::format::is_cold;
use undb_log::{LogError, inspect};
use undb_vfs::{DataKeys, DeviceFs, DeviceOptions, EncryptedFs, Fs, OpenHow, SimFs};

fn script() -> Vec<Op> {
    use Op::*;
    vec![
        KeepColdApart,
        Vote { group: 1 },
        Append { group: 1, count: 3, len: 200 },
        Flush,
        Append { group: 2, count: 8, len: 900 },
        Commit { group: 1 },
        Vote { group: 2 },
        Append { group: 1, count: 2, len: 50 },
        Append { group: 3, count: 1, len: 6_000 },
        Flush,
        Truncate { group: 2, back: 3 },
        Append { group: 2, count: 5, len: 700 },
        Replace { group: 1, back: 2 },
        Flush,
        Purge { group: 2, count: 6 },
        Append { group: 1, count: 10, len: 600 },
        Flush,
        Drop { group: 3 },
        Purge { group: 1, count: 12 },
        Purge { group: 2, count: 2 },
        Append { group: 1, count: 8, len: 900 },
        Commit { group: 2 },
        Flush,
        Collect,
        Append { group: 2, count: 12, len: 1_000 },
        Append { group: 3, count: 2, len: 10 },
        Flush,
        Reopen,
        KeepColdApart,
        Vote { group: 1 },
        Truncate { group: 2, back: 20 },
        Purge { group: 1, count: 9 },
        Append { group: 2, count: 9, len: 1_500 },
        Flush,
        Purge { group: 2, count: 30 },
        Append { group: 3, count: 6, len: 2_000 },
        Flush,
        Collect,
        Append { group: 1, count: 4, len: 0 },
        Flush,
        Append { group: 2, count: 20, len: 900 },
        Purge { group: 1, count: 20 },
        Purge { group: 3, count: 20 },
        Append { group: 1, count: 24, len: 1_000 },
        Purge { group: 2, count: 20 },
        Flush,
        Collect,
        Append { group: 1, count: 36, len: 1_000 },
        Vote { group: 3 },
        Flush,
    ]
}

/// Whether each call waits for the one before, so that a run repeats exactly, or calls queue up, so that one
/// sync covers several frames and where they part depends on time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    OneByOne,
    Queued,
}

impl Pace {
    fn of(seed: u64) -> Pace {
        if seed.is_multiple_of(2) { Pace::OneByOne } else { Pace::Queued }
    }
}

/// Runs until the end or the crash; the model then knows what was acknowledged.
fn run(fs: &(impl Fs + Clone), dir: &Path, pace: Pace) -> Model {
    let mut model = Model::default();
    let _crashed = run_into(&mut model, fs, dir, pace);
    model
}

fn run_into(model: &mut Model, fs: &(impl Fs + Clone), dir: &Path, pace: Pace) -> Result<(), LogError> {
    let mut log = support::open(fs, dir)?;
    for op in script() {
        model.run(fs, dir, &mut log, &op)?;
        if pace == Pace::OneByOne {
            log.flush()?;
        }
    }
    Ok(())
}

#[test]
fn every_acknowledged_thing_survives_a_crash_at_every_file_operation() {
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    let mut model = run(&fs, dir.path(), Pace::OneByOne);
    assert!(!fs.crashed(), "this run is the one that ends");
    assert!(model.deleted.len() >= 2, "the script deletes segments");
    let recycles = |line: &String| line.contains("Write") && line.contains(".spare");
    assert!(fs.history().iter().any(recycles), "the script writes into recycled files");
    let deleted = model.deleted.iter().filter(|id| is_cold(**id)).count();
    let left = inspect::segments(&fs, &dir.path().join("log"))
        .expect("list")
        .iter()
        .filter(|s| is_cold(s.id))
        .count();
    let created =
        fs.history().iter().filter(|line| line.contains("Create ") && line.contains("/0000010")).count();
    assert!(
        deleted > 0 && (1..deleted + left).contains(&created),
        "cold segments are deleted, new and recycled"
    );
    let ops = fs.ops();
    assert!(ops > 80, "{ops} operations");
    drop(fs);
    recover_and_check(&mut model, dir.path());
    for op in 0..ops + 4 {
        for seed in 0..seed_count(2, 4) {
            let dir = tempfile::tempdir().expect("tempdir");
            let root = dir.path().join("store");
            std::fs::create_dir(&root).expect("root");
            let fs = SimFs::new(&root);
            fs.crash_at(op);
            let mut model = run(&fs, &root, Pace::of(seed));
            fs.crash(op * 1_000 + seed);
            let context = Context { op, seed };
            recover_and_check(&mut model, &root);
            std::mem::forget(context);
        }
    }
}

#[test]
fn a_crash_during_recovery_is_recovered_from() {
    // Crash in the middle of the run, then at every operation of the recovery.
    for (first, seed) in [(35, 1), (52, 2), (70, 3), (91, 4)] {
        for op in 0..40 {
            let dir = tempfile::tempdir().expect("tempdir");
            let root = dir.path().join("store");
            std::fs::create_dir(&root).expect("root");
            let fs = SimFs::new(&root);
            fs.crash_at(first);
            let mut model = run(&fs, &root, Pace::of(seed));
            fs.crash(seed);
            let fs = SimFs::new(&root);
            fs.crash_at(op);
            let done = support::open(&fs, &root).is_ok();
            fs.crash(seed + op);
            let context = Context { op, seed };
            recover_and_check(&mut model, &root);
            std::mem::forget(context);
            if done && !fs.crashed() {
                break;
            }
        }
    }
}

#[test]
fn what_a_restart_found_in_the_page_cache_is_durable_once_it_is_open() {
    for op in 5..90 {
        for seed in 0..seed_count(1, 3) {
            let dir = tempfile::tempdir().expect("tempdir");
            let root = dir.path().join("store");
            std::fs::create_dir(&root).expect("root");
            let fs = SimFs::new(&root);
            fs.crash_at(op);
            let mut model = run(&fs, &root, Pace::of(seed));
            let killed = fs.kill();
            let context = Context { op, seed };
            let log = support::open(&killed, &root).expect("opens after kill -9");
            // From here on everything found counts as acknowledged.
            model.check_after_crash(&log);
            killed.crash(seed);
            drop(log);
            recover_and_check(&mut model, &root);
            std::mem::forget(context);
        }
    }
}

#[test]
fn the_state_of_many_groups_survives_a_crash_while_a_segment_is_begun() {
    // Their checkpoint takes several blocks, so that a part of it can be lost.
    let many: Vec<Op> = (1..320).map(|group| Op::Vote { group }).collect();
    let script = |fs: &SimFs, root: &Path| {
        let mut model = Model::default();
        let Ok(mut log) = support::open(fs, root) else { return model };
        let append = |group| Op::Append { group, count: 9, len: 1_000 };
        let rolls = [Op::Flush, append(1), Op::Flush, append(2), Op::Flush, append(3), Op::Reopen];
        for op in many.iter().chain(&rolls) {
            if model.run(fs, root, &mut log, op).is_err() {
                break;
            }
        }
        model
    };
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    script(&fs, dir.path());
    let created = |line: &String| line.contains("Create ") && line.contains("0002.seg");
    let begins = fs.history().iter().position(created).expect("the script begins a second segment") as u64;
    for op in begins..begins + 8 {
        for seed in 0..seed_count(4, 24) {
            let dir = tempfile::tempdir().expect("tempdir");
            let root = dir.path().join("store");
            std::fs::create_dir(&root).expect("root");
            let fs = SimFs::new(&root);
            fs.crash_at(op);
            let mut model = script(&fs, &root);
            fs.crash(op * 1_000 + seed);
            let context = Context { op, seed };
            recover_and_check(&mut model, &root);
            std::mem::forget(context);
        }
    }
}

/// So small that the script uses its extents more than once.
fn device(sim: &SimFs, dir: &Path) -> std::io::Result<DeviceFs> {
    device_of(sim, dir, 408 << 10)
}

fn device_of(sim: &SimFs, dir: &Path, bytes: u64) -> std::io::Result<DeviceFs> {
    let path = dir.join("device");
    std::fs::File::options().append(true).create(true).open(&path)?.set_len(bytes)?;
    let options = DeviceOptions { extent_bytes: 4096, ..DeviceOptions::default() };
    DeviceFs::over(sim.open(&path, OpenHow::Write)?, dir, options)
}

#[test]
fn on_a_device_every_acknowledged_thing_survives_a_crash_at_every_operation() {
    for seed in 0..2 {
        for op in 0.. {
            let dir = tempfile::tempdir().expect("tempdir");
            let (root, sim, context) = (dir.path(), SimFs::new(dir.path()), Context { op, seed });
            sim.crash_at(op);
            let (mut model, pace) = (Model::default(), Pace::of(seed));
            let ran = device(&sim, root).map(|fs| run_into(&mut model, &fs, root, pace));
            let has_ended = !sim.crashed();
            sim.crash(op * 1_000 + seed);
            let fs = device(&SimFs::new(root), root).expect("the device opens");
            model.check_after_crash(&support::open(&fs, root).expect("the log opens"));
            std::mem::forget(context);
            if has_ended {
                assert!(matches!(ran, Ok(Ok(()))), "the script ends early, at operation {op}: {ran:?}");
                // How many operations and segments queued calls make depends on time.
                assert!(pace == Pace::Queued || (op > 50 && model.deleted.len() >= 2), "{op} operations");
                println!("{op} crash points");
                break;
            }
        }
    }
}

/// Bytes of an older file behind the last frame would look like a frame that was cut, and keep the replica from voting.
#[test]
fn on_a_device_a_crash_at_rest_leaves_no_doubt_whatever_the_extents_held() {
    let dir = tempfile::tempdir().expect("tempdir");
    let (root, sim, group) = (dir.path(), SimFs::new(dir.path()), support::group(1));
    let fs = device(&sim, root).expect("device");
    let all = vec![0xEE; fs.space(root).expect("space").free as usize];
    undb_vfs::write_file_atomic(&fs, &root.join("old"), &all).expect("written");
    fs.remove_file(&root.join("old")).expect("removed");
    let log = support::open(&fs, root).expect("open");
    let entries = support::entries(group, 1, 0..3, 700);
    support::wait(|done| log.append(group, entries.clone(), done)).expect("appended");
    sim.crash(1);
    let log = support::open(&device(&SimFs::new(root), root).expect("device"), root).expect("open");
    assert_eq!(support::read_all(&log, group), entries);
    assert!(!log.is_unconfirmed(group));
}

#[test]
fn segments_that_a_device_makes_of_those_of_another_log_lose_nothing_and_show_nothing_of_it() {
    let (group, device) =
        (support::group(1), |sim: &SimFs, dir: &Path| device_of(sim, dir, 640 << 10).expect("device"));
    let append = |log: &undb_log::Log, entry: &undb_log::Entry| {
        support::wait(|done| log.append(group, vec![entry.clone()], done)).is_ok()
    };
    let before = tempfile::tempdir().expect("tempdir");
    let fs = device(&SimFs::new(before.path()), before.path());
    // Until it has been in every extent.
    for _ in 0..8 {
        let log = support::open(&fs, before.path()).expect("open");
        assert!(support::entries(group, 7, 0..60, 900).iter().all(|entry| append(&log, entry)));
        drop(log);
        fs.remove_dir_all(&before.path().join("log")).expect("removed");
    }
    let entries = support::entries(group, 1, 0..21, 3000);
    for op in 0.. {
        let dir = tempfile::tempdir().expect("tempdir");
        support::copy(before.path(), dir.path());
        let (root, sim, context) = (dir.path(), SimFs::new(dir.path()), Context { op, seed: 0 });
        let fs = device(&sim, root);
        let log = support::open(&fs, root).expect("open");
        log.keep_spares(1);
        sim.crash_at(sim.ops() + op);
        let acknowledged = entries.iter().take_while(|entry| append(&log, entry)).count();
        let has_ended = !sim.crashed();
        if has_ended {
            let last = inspect::segments(&fs, &root.join("log")).expect("list").pop().expect("one");
            let bytes = undb_vfs::read_file(&fs, &last.path).expect("read");
            assert!(bytes.windows(3).any(|bytes| bytes == b":7:"), "no segment has old bytes");
        }
        sim.crash(op);
        let log = support::open(&device(&SimFs::new(root), root), root).expect("the log opens");
        let found = support::read_all(&log, group);
        assert!(found.len() >= acknowledged && entries.starts_with(&found));
        std::mem::forget(context);
        if has_ended {
            assert!(op > 50 && !log.is_unconfirmed(group));
            break;
        }
    }
}

#[test]
fn encrypted_every_acknowledged_thing_survives_a_crash_at_every_operation_and_one_at_the_next_start() {
    let keys = DataKeys::generate().expect("random numbers");
    let over = |sim: &SimFs| EncryptedFs::new(Arc::new(sim.clone()), keys.clone());
    for seed in 0..2 {
        for op in 0.. {
            let dir = tempfile::tempdir().expect("tempdir");
            let (root, sim, context) = (dir.path(), SimFs::new(dir.path()), Context { op, seed });
            sim.crash_at(op);
            let mut model = run(&over(&sim), root, Pace::of(seed));
            let (has_ended, history) = (!sim.crashed(), sim.history());
            sim.crash(op * 1_000 + seed);
            let sim = SimFs::new(root);
            sim.crash_at(op % 17);
            drop(support::open(&over(&sim), root));
            sim.crash(op);
            model.check_after_crash(&support::open(&over(&SimFs::new(root)), root).expect("the log opens"));
            std::mem::forget(context);
            if has_ended {
                assert!(op > 50, "the script ends early, at operation {op}");
                assert!(history.iter().any(|line| line.contains("Write") && line.contains(".spare")));
                break;
            }
        }
    }
}

/// Zeros that were never written must not decrypt to something that looks like a frame that was cut.
#[test]
fn encrypted_a_crash_at_rest_leaves_no_doubt() {
    let keys = DataKeys::generate().expect("random numbers");
    let over = |sim: &SimFs| EncryptedFs::new(Arc::new(sim.clone()), keys.clone());
    for len in 700..716 {
        let dir = tempfile::tempdir().expect("tempdir");
        let (root, sim, group) = (dir.path(), SimFs::new(dir.path()), support::group(1));
        let log = support::open(&over(&sim), root).expect("open");
        let entries = support::entries(group, 1, 0..3, len);
        support::wait(|done| log.append(group, entries.clone(), done)).expect("appended");
        sim.crash(1);
        let log = support::open(&over(&SimFs::new(root)), root).expect("open");
        assert_eq!(support::read_all(&log, group), entries);
        assert!(!log.is_unconfirmed(group));
    }
}

/// Says where a failing check was.
struct Context {
    op: u64,
    seed: u64,
}

impl Drop for Context {
    fn drop(&mut self) {
        eprintln!("crash at operation {} with seed {}", self.op, self.seed);
    }
}
