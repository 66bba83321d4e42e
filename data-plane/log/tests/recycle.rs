//! Segments in the files of older ones. `crash.rs` cuts the power at every step of that.

use crate::support;
use crate::support::{entries, group, id, read_all, segment_files, small, wait};
use std::path::Path;
use std::sync::Arc;
use undb_log::format::{FRAME_HEADER_LEN, end_marker};
use undb_log::{Log, LogError, inspect};
use undb_vfs::{Fs, OpenHow, OsFs, SimFs, WriteCause};

fn append(log: &Log, indexes: std::ops::Range<u64>) {
    for index in indexes {
        wait(|done| log.append(group(1), entries(group(1), 1, index..index + 1, 900), done)).expect("append");
    }
}

/// Leaves two spare files, and no entry up to 59.
fn make_spares(log: &Log) {
    append(log, 0..60);
    wait(|done| log.purge(group(1), id(1, 59), done)).expect("purge");
    log.keep_spares(2);
    for segment in log.segments() {
        log.delete_segment(segment.id).expect("delete");
    }
    assert_eq!(log.spare_bytes(), 2 * log.segment_bytes());
}

/// Entries 60 to 69, the last of them in a recycled file, when the process is killed.
fn killed_in_a_recycled_file(dir: &Path) -> (SimFs, u64) {
    let fs = SimFs::new(dir);
    let log = support::open(&fs, dir).expect("open");
    make_spares(&log);
    append(&log, 60..70);
    assert_eq!(log.spare_bytes(), log.segment_bytes());
    (fs.kill(), log.locate(group(1), 69).expect("there").offset)
}

#[test]
fn old_bytes_behind_the_last_frame_are_neither_entries_nor_a_torn_tail() {
    let dir = tempfile::tempdir().expect("dir");
    let (fs, _) = killed_in_a_recycled_file(dir.path());
    let log = support::open(&fs, dir.path()).expect("open");
    assert_eq!(read_all(&log, group(1)), entries(group(1), 1, 60..70, 900));
    assert!(!log.is_unconfirmed(group(1)));
    let mut names = std::fs::read_dir(dir.path().join("log")).expect("list");
    assert!(names.all(|name| name.expect("name").path().extension().is_none_or(|e| e != "spare")));
}

#[test]
fn rot_in_the_last_frame_of_a_recycled_file_is_noticed() {
    let dir = tempfile::tempdir().expect("dir");
    let (fs, offset) = killed_in_a_recycled_file(dir.path());
    fs.flip(segment_files(&dir.path().join("log")).last().expect("one"), offset, 1).expect("flip");
    assert!(support::open(&fs, dir.path()).expect("open").is_unconfirmed(group(1)));
}

#[test]
fn recycled_files_on_a_real_disk_give_what_was_written_and_nothing_under_their_old_ids() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("dir");
    let open = || Log::open(Arc::new(OsFs::default()), dir.path(), small()).expect("open");
    let log = open();
    log.read_at(1, 0, 10).expect("its file is open for readers now");
    make_spares(&log);
    for index in 60..110 {
        append(&log, index..index + 1);
        assert_eq!(read_all(&log, group(1)), entries(group(1), 1, 60..index + 1, 900));
    }
    assert_eq!(log.spare_bytes(), 0);
    assert!(matches!(log.read_at(1, 0, 10), Err(LogError::SegmentGone { segment: 1 })));
    drop(log);
    assert_eq!(read_all(&open(), group(1)), entries(group(1), 1, 60..110, 900));
}

#[test]
fn one_writer_of_small_entries_costs_a_page_for_each_commit() {
    let dir = tempfile::tempdir().expect("dir");
    let fs = Arc::new(OsFs::default());
    let log = Log::open(fs.clone(), dir.path(), small()).expect("open");
    let before = fs.counters().total.of(WriteCause::Log);
    append(&log, 0..10);
    let after = fs.counters().total.of(WriteCause::Log);
    assert!(after.written_bytes() - before.written_bytes() >= 10 * 4096, "{after:?}");
    log.clone().close();
    assert_eq!(fs.counters().total.of(WriteCause::Log).content_bytes, log.counters().written_bytes);
}

#[test]
fn a_last_frame_whose_first_sector_is_lost_does_not_pass_for_the_end() {
    let dir = tempfile::tempdir().expect("dir");
    let (fs, payload_at) = killed_in_a_recycled_file(dir.path());
    let last = inspect::segments(&fs, &dir.path().join("log")).expect("list").pop().expect("one");
    let frame_at = payload_at - FRAME_HEADER_LEN as u64;
    let marker = end_marker(last.header.expect("good").log_id, last.id, frame_at);
    fs.open(&last.path, OpenHow::Write).expect("open").write_all_at(&marker, frame_at).expect("write");
    assert!(support::open(&fs, dir.path()).expect("open").is_unconfirmed(group(1)));
}
