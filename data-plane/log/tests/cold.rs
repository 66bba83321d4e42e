//! Cold payloads in segments of their own. `crash.rs` and `model.rs` cut the power at every step of that.

use crate::support;
use crate::support::{entry, group, id, read_all, segment_files, small, wait};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use undb_log::format::{FRAME_HEADER_LEN, is_cold};
use undb_log::{Entry, Log, LogError, LogOffset, LogOptions, inspect};
use undb_vfs::{Fault, FileKind, OpKind, SimFs};

const COLD_LEN: usize = 901;
/// A cold entry, in the third main segment.
const LAST: u64 = 48;
const PURGED: u64 = 100;

/// Every third is cold.
fn entries(indexes: Range<u64>) -> Vec<Entry> {
    indexes.map(|index| entry(group(1), id(1, index), if index % 3 == 0 { COLD_LEN } else { 900 })).collect()
}

fn append(log: &Log, indexes: Range<u64>) -> std::io::Result<()> {
    entries(indexes).into_iter().try_for_each(|entry| wait(|done| log.append(group(1), vec![entry], done)))
}

struct Rig {
    fs: SimFs,
    log: Log,
    dir: tempfile::TempDir,
}

impl Rig {
    fn with(options: LogOptions, cold_from: usize) -> Rig {
        let dir = tempfile::tempdir().expect("dir");
        let fs = SimFs::new(dir.path());
        let log = support::open_with(&fs, dir.path(), options).expect("open");
        log.keep_cold_apart(Box::new(move |_, payload| payload.len() >= cold_from));
        append(&log, 0..LAST + 1).expect("append");
        Rig { fs, log, dir }
    }

    fn new() -> Rig {
        let rig = Rig::with(small(), COLD_LEN);
        assert!(is_cold(rig.at(LAST).segment) && !is_cold(rig.at(LAST - 1).segment));
        rig
    }

    /// With spare files for all segments to come, and no entry up to `PURGED`.
    fn with_spares() -> Rig {
        let rig = Rig::new();
        append(&rig.log, LAST + 1..PURGED + 1).expect("append");
        wait(|done| rig.log.purge(group(1), id(1, PURGED), done)).expect("purge");
        rig.log.keep_spares(8);
        for segment in rig.log.segments() {
            rig.log.delete_segment(segment.id).expect("asked");
        }
        rig
    }

    fn at(&self, index: u64) -> LogOffset {
        self.log.locate(group(1), index).expect("there")
    }

    fn file_of(&self, index: u64) -> PathBuf {
        self.dir.path().join(format!("log/{:016}.seg", self.at(index).segment))
    }

    fn kill_and_open(&self, meanwhile: impl FnOnce(&SimFs) -> std::io::Result<()>) -> Result<Log, LogError> {
        let fs = self.fs.kill();
        meanwhile(&fs).expect("damage");
        support::open(&fs, self.dir.path())
    }

    fn versions(&self) -> Vec<u8> {
        segment_files(&self.dir.path().join("log"))
            .iter()
            .map(|file| std::fs::read(file).expect("read")[8])
            .collect()
    }
}

#[test]
fn small_commits_and_a_load_stay_in_one_file_that_older_builds_read() {
    assert_eq!(Rig::with(LogOptions { cold_bytes_min: 500, ..small() }, COLD_LEN).versions(), [1; 4]);
    assert_eq!(Rig::with(small(), 0).versions(), [1; 4]);
    assert_eq!(Rig::new().versions(), [1, 2, 2, 2]);
}

#[test]
fn a_cold_segment_that_was_open_at_a_kill_leaves_no_doubt_and_says_what_it_has() {
    let rig = Rig::new();
    let (log, mut found) = (rig.kill_and_open(|_| Ok(())).expect("open"), Vec::new());
    assert_eq!(read_all(&log, group(1)), entries(0..LAST + 1));
    assert!(!log.is_unconfirmed(group(1)));
    assert!((0..=LAST).map(|index| log.segment_of(group(1), index)).is_sorted());
    assert_eq!(log.groups_in(rig.at(LAST).segment).expect("known"), [group(1)]);
    log.payloads(rig.at(LAST).segment, |_, payload| found.push(payload.len())).expect("walked");
    assert_eq!(found, [COLD_LEN; 11]);
}

#[test]
fn a_main_segment_stays_while_it_names_a_cold_entry_and_the_payload_outlives_it() {
    let rig = Rig::new();
    let (log, main, at) =
        (rig.kill_and_open(|_| Ok(())).expect("open"), rig.at(LAST - 1).segment, rig.at(LAST));
    for upto in [LAST - 1, LAST] {
        wait(|done| log.purge(group(1), id(1, upto), done)).expect("purge");
        assert_eq!(log.delete_segment(main).expect("asked"), upto == LAST);
    }
    assert_eq!(
        log.read_at(at.segment, at.offset, COLD_LEN).expect("read"),
        entries(LAST..LAST + 1)[0].payload
    );
}

#[test]
fn the_last_frame_is_cut_where_its_cold_payload_is_torn_and_forgotten_where_that_is_on_a_bad_sector() {
    for is_spoilt in [false, true] {
        let rig = Rig::new();
        let (file, at) = (rig.file_of(LAST), rig.at(LAST).offset);
        let log = rig
            .kill_and_open(|fs| if is_spoilt { fs.spoil(&file, at) } else { fs.flip(&file, at, 1) })
            .expect("open");
        assert_eq!(log.state(group(1)).last, Some(id(1, LAST - 1)));
        assert_eq!((log.is_unconfirmed(group(1)), log.has_forgotten(group(1))), (true, is_spoilt));
    }
}

#[test]
fn rot_in_a_cold_segment_costs_the_payload_that_it_hits_and_no_more() {
    let rig = Rig::new();
    let (file, at) = (rig.file_of(LAST), rig.at(LAST - 3).offset);
    let places = [20, at - FRAME_HEADER_LEN as u64, at];
    let log = rig.kill_and_open(|fs| places.iter().try_for_each(|at| fs.flip(&file, *at, 1))).expect("open");
    let unreadable: Vec<_> =
        (0..=LAST).filter(|index| log.read(group(1), *index..index + 1, 1).is_err()).collect();
    assert_eq!((unreadable, log.is_unconfirmed(group(1))), (vec![LAST - 3], false));
}

#[test]
fn a_cold_segment_that_is_missing_misplaced_or_foreign_is_refused() {
    let (rig, other) = (Rig::new(), Rig::new());
    rig.log.clone().close();
    let (file, summary) =
        (rig.file_of(LAST), || inspect::summary(&undb_vfs::OsFs::default(), &rig.dir.path().join("log")));
    std::fs::remove_file(&file).expect("remove");
    assert!(matches!(summary(), Err(LogError::Corrupt { .. })));
    std::fs::copy(rig.file_of(0), &file).expect("copy");
    assert!(matches!(summary(), Err(LogError::Corrupt { .. })));
    std::fs::copy(other.file_of(LAST), &file).expect("copy");
    assert!(matches!(summary(), Err(LogError::Foreign { .. })));
}

#[test]
fn a_failed_sync_of_the_cold_file_acknowledges_nothing_and_what_a_restart_finds_is_made_durable() {
    for seed in 0..8 {
        let rig = Rig::new();
        append(&rig.log, LAST + 1..LAST + 3).expect("hot ones");
        rig.fs
            .inject(Fault::new(OpKind::Sync, ErrorKind::Other).on(rig.at(LAST).segment.to_string()).times(1));
        assert!(append(&rig.log, LAST + 3..LAST + 4).is_err() && rig.log.poisoned().is_some());
        let fs = rig.fs.kill();
        let found = read_all(&support::open(&fs, rig.dir.path()).expect("open"), group(1));
        fs.crash(seed);
        let log = support::open(&SimFs::new(rig.dir.path()), rig.dir.path()).expect("open");
        assert!(found.len() as u64 >= LAST + 3 && read_all(&log, group(1)) == found);
    }
}

#[test]
fn a_commit_to_two_recycled_files_is_one_sync_and_survives_a_crash_at_every_step() {
    let (rig, indexes) = (Rig::with_spares(), PURGED + 1..PURGED + 66);
    let (first_op, mut syncs) = (rig.fs.ops(), Vec::new());
    for index in indexes.clone() {
        let before = rig.log.counters().syncs;
        append(&rig.log, index..index + 1).expect("append");
        syncs.extend(is_cold(rig.at(index).segment).then(|| rig.log.counters().syncs - before));
    }
    assert!(syncs[0] >= 2 && syncs.iter().filter(|syncs| **syncs == 1).count() > 5, "{syncs:?}");
    for op in first_op..rig.fs.ops() {
        let rig = Rig::with_spares();
        rig.fs.crash_at(op);
        let failed = indexes.clone().find(|index| append(&rig.log, *index..index + 1).is_err());
        rig.fs.crash(op);
        let log = support::open(&SimFs::new(rig.dir.path()), rig.dir.path()).expect("open");
        let acknowledged = entries(indexes.start..failed.expect("it has crashed"));
        assert!(read_all(&log, group(1)).starts_with(&acknowledged), "crash at {op}");
    }
}

#[test]
fn new_and_recycled_files_have_the_kind_of_their_segment() {
    let assert_kinds = |rig: &Rig, indexes: Range<u64>| {
        assert!(indexes.clone().any(|index| is_cold(rig.at(index).segment)));
        for index in indexes {
            let kind = if is_cold(rig.at(index).segment) { FileKind::ColdLog } else { FileKind::HotLog };
            assert_eq!(rig.fs.kind_of(&rig.file_of(index)).expect("a file"), kind, "entry {index}");
        }
    };
    assert_kinds(&Rig::new(), 0..LAST + 1);
    let rig = Rig::with_spares();
    let spare_bytes = rig.log.spare_bytes();
    append(&rig.log, PURGED + 1..PURGED + 66).expect("append");
    assert!(rig.log.spare_bytes() < spare_bytes);
    assert_kinds(&rig, PURGED + 1..PURGED + 66);
}

#[test]
fn the_golden_log_of_version_2_is_read() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/cold-v2");
    let dir = tempfile::tempdir().expect("dir");
    support::copy(&golden, &dir.path().join("log"));
    let log = support::open(&SimFs::new(dir.path()), dir.path()).expect("open");
    assert!(is_cold(log.locate(group(1), LAST).expect("there").segment));
    assert_eq!(read_all(&log, group(1)), entries(0..LAST + 1));
}
