//! Full disks and failed syncs: an error, nothing lost, and nothing durable that is not.

use std::io::ErrorKind;
use std::sync::Arc;

use crate::support::*;
use undb_index::{Index, IndexError};
use undb_vfs::{Fault, OpKind, SimFs};

fn changes(round: u32) -> Vec<Change> {
    let put = |n: u32| Change::Put(format!("{:04}", n * 7 % 1000).into(), format!("{round} {n}").into());
    (round * 50..round * 50 + 200).map(put).collect()
}

#[test]
fn a_full_disk_costs_nothing_but_time() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let index = open(Arc::new(fs.clone()), dir.path()).expect("opens");
    let (mut model, mut refused) = (Model::new(), 0);
    for round in 0..40 {
        apply(&index, &mut model, &changes(round));
        index.rotate();
        // Full after a few more bytes, elsewhere each time.
        fs.set_quota(Some(fs.used() + u64::from(round) * 397));
        for result in [index.flush_sealed(), index.compact().map(drop)] {
            match result {
                Ok(()) => {}
                Err(IndexError::DiskFull { .. }) => refused += 1,
                Err(other) => panic!("{other}"),
            }
        }
        assert_holds(&index.view(), &model);
        fs.set_quota(None);
        index.flush_sealed().expect("there is room again");
    }
    assert!(refused > 10, "only {refused} calls were refused");
    settle(&index);
    drop(index);
    assert_holds(&open(Arc::new(fs), dir.path()).expect("opens").view(), &model);
}

/// An index with something durable, something sealed, and a fault.
fn with_fault(fault: Fault) -> (tempfile::TempDir, SimFs, Index, Model, Model) {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let index = open(Arc::new(fs.clone()), dir.path()).expect("opens");
    let mut model = Model::new();
    apply(&index, &mut model, &changes(0));
    flush(&index);
    let durable = model.clone();
    apply(&index, &mut model, &changes(1));
    index.rotate();
    fs.inject(fault);
    (dir, fs, index, durable, model)
}

#[test]
fn a_failed_sync_of_a_table_is_reported_and_the_next_flush_writes_another() {
    let (dir, fs, index, durable, model) =
        with_fault(Fault::new(OpKind::Sync, ErrorKind::Other).on(".tbl").times(1));
    assert!(matches!(index.flush_sealed(), Err(IndexError::Io { .. })));
    assert_holds(&index.view(), &model);
    let crashed = fast_dir();
    copy(&dir.path().join("index"), &crashed.path().join("index"));
    assert_holds(&open(os(), crashed.path()).expect("opens").view(), &durable);
    index.flush_sealed().expect("a new file");
    fs.crash(1);
    assert_holds(&open(Arc::new(SimFs::new(dir.path())), dir.path()).expect("opens").view(), &model);
}

#[test]
fn when_nobody_knows_which_list_is_on_the_disk_nothing_is_written_or_deleted_any_more() {
    for fault in [
        Fault::new(OpKind::Sync, ErrorKind::Other).on("INDEX"),
        Fault::new(OpKind::Rename, ErrorKind::Other).on("INDEX"),
        Fault::new(OpKind::SyncDir, ErrorKind::Other).skip(1),
    ] {
        let (dir, fs, index, durable, model) = with_fault(fault.times(1));
        assert!(matches!(index.flush_sealed(), Err(IndexError::Io { .. })));
        assert!(matches!(index.flush_sealed(), Err(IndexError::Poisoned(_))));
        assert!(matches!(index.compact(), Err(IndexError::Poisoned(_))));
        assert_holds(&index.view(), &model);
        fs.crash(3);
        let index = open(Arc::new(SimFs::new(dir.path())), dir.path()).expect("opens");
        let found: Model =
            pairs(index.range(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded)).into_iter().collect();
        assert!(found == durable || found == model);
    }
}

fn copy(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for file in std::fs::read_dir(from).expect("the directory") {
        let path = file.expect("a file").path();
        std::fs::copy(&path, to.join(path.file_name().expect("a name"))).expect("copied");
    }
}
