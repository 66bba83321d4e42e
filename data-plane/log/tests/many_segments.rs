//! What a log with many segments that hold only values costs at an open and in descriptors.

use crate::support::*;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use undb_log::{Log, LogError, LogOptions, inspect};
use undb_vfs::{OpKind, SimFs};

const GROUPS: u64 = 8;

/// Writes one entry of each group into each of the segments 1 to `segments`. Entry `n` is in segment `n`.
fn write_evenly(fs: &SimFs, dir: &Path, segments: u64) -> Log {
    let log = open(fs, dir).expect("open");
    for index in 1..=segments {
        for g in (1..=GROUPS).map(group) {
            log.append_without_waking(g, entries(g, 1, index..index + 1, 50), Box::new(drop));
        }
        log.end_segment().expect("roll");
    }
    log
}

fn purge_all_but_one(log: &Log, upto: u64, upto_of_first_group: u64) {
    for n in 1..=GROUPS {
        let upto = if n == 1 { upto_of_first_group } else { upto };
        wait(|done| log.purge(group(n), id(1, upto), done)).expect("purge");
    }
}

/// Counts the operations of one kind on each segment from now on.
fn count(fs: &SimFs, counted: OpKind) -> Arc<Mutex<BTreeMap<u64, usize>>> {
    let counts = Arc::new(Mutex::new(BTreeMap::new()));
    let shared = counts.clone();
    fs.watch(move |kind, path| {
        let segment = path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok());
        if let Some(segment) = segment.filter(|_| kind == counted) {
            *shared.lock().expect("counts").entry(segment).or_default() += 1;
        }
    });
    counts
}

#[test]
fn an_open_reads_only_the_header_of_segments_older_than_every_live_entry() {
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    // Enough for several threads.
    let log = write_evenly(&fs, dir.path(), 140);
    purge_all_but_one(&log, 137, 130);
    fs.crash(1);
    drop(log);

    let fs = SimFs::new(dir.path());
    let reads = count(&fs, OpKind::Read);
    let log = open(&fs, dir.path()).expect("open");
    // Measuring the file counts as a read too.
    let beyond_header: Vec<u64> =
        reads.lock().expect("counts").iter().filter(|(_, n)| **n > 2).map(|(id, _)| *id).collect();
    assert_eq!(beyond_header, (131..=141).collect::<Vec<_>>());
    assert_eq!(read_all(&log, group(1)), entries(group(1), 1, 131..141, 50));
    assert_eq!(read_all(&log, group(2)), entries(group(2), 1, 138..141, 50));
    assert_eq!(log.segments().iter().filter(|segment| segment.id <= 140).count(), 140);
}

#[test]
fn an_open_finds_entries_that_replaced_those_of_an_older_segment() {
    let dir = tempfile::tempdir().expect("tempdir");
    let (fs, g) = (SimFs::new(dir.path()), group(1));
    let log = write_evenly(&fs, dir.path(), 6);
    wait(|done| log.append(g, entries(g, 2, 4..6, 50), done)).expect("replace");
    log.end_segment().expect("roll");
    purge_all_but_one(&log, 6, 2);
    log.close();
    let log = open(&fs, dir.path()).expect("open");
    assert_eq!(read_all(&log, g), [entries(g, 1, 3..4, 50), entries(g, 2, 4..6, 50)].concat());
}

#[test]
fn a_bad_frame_makes_an_open_read_every_footer() {
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    let log = write_evenly(&fs, dir.path(), 8);
    purge_all_but_one(&log, 6, 6);
    log.close();
    let log_dir = dir.path().join("log");
    let frames = inspect::frames(&fs, &log_dir, 7).expect("frames").frames;
    let frame = frames.iter().find(|frame| !frame.entries().is_empty()).expect("entries");
    let hit = frame.entries()[0].group;
    fs.flip(&segment_files(&log_dir)[6], frame.header.offset + 20, 1).expect("flip");

    let reads = count(&fs, OpKind::Read);
    let log = open(&fs, dir.path()).expect("open");
    assert!(reads.lock().expect("counts")[&1] > 2);
    assert!(matches!(log.read(hit, 7..8, usize::MAX), Err(LogError::Corrupt { .. })));
    assert_eq!(log.read(hit, 8..9, usize::MAX).expect("intact"), entries(hit, 1, 8..9, 50));
}

#[test]
fn segments_are_opened_once_while_they_fit_and_never_exceed_the_limit() {
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    write_evenly(&fs, dir.path(), 20).close();
    for (open_files_max, fits) in [(1000, true), (8, false)] {
        let log = open_with(&fs, dir.path(), LogOptions { open_files_max, ..small() }).expect("open");
        let opens = count(&fs, OpKind::Open);
        for segment in (1..=20).cycle().take(60) {
            log.read_at(segment, 0, 8).expect("read");
            assert!(log.open_files() <= open_files_max);
        }
        assert_eq!(opens.lock().expect("counts").values().sum::<usize>() == 20, fits);
        fs.heal();
    }
}

#[test]
fn a_segment_that_is_read_while_it_is_deleted_does_not_stay_open() {
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    let log = write_evenly(&fs, dir.path(), 2);
    purge_all_but_one(&log, 2, 2);
    let reader = log.clone();
    fs.watch(move |kind, _| {
        if kind == OpKind::Remove {
            reader.read_at(1, 0, 8).expect("it is still there");
        }
    });
    assert!(log.delete_segment(1).expect("delete"));
    fs.heal();
    assert_eq!(log.open_files(), 0);
}

#[test]
fn the_newest_segments_are_listed_without_the_older_ones() {
    let dir = tempfile::tempdir().expect("tempdir");
    let log = write_evenly(&SimFs::new(dir.path()), dir.path(), 10);
    let ids = |bytes| log.newest_segments(bytes).iter().map(|segment| segment.id).collect::<Vec<_>>();
    let newest_two: u64 = log.segments().iter().rev().take(2).map(|segment| segment.bytes).sum();
    assert_eq!(ids(newest_two - 1), [11, 10]);
    assert_eq!(ids(newest_two), [11, 10, 9]);
    assert_eq!(ids(u64::MAX).len(), 11);
}
