//! Segments of which a part cannot be read any more.

use crate::support::*;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use undb_log::{GroupState, LogError, inspect};
use undb_types::GroupId;
use undb_vfs::SimFs;

/// A log of three groups, to be copied and damaged: its first segment is an old one.
struct Original {
    root: PathBuf,
    groups: [GroupId; 3],
    states: [GroupState; 3],
    /// Of the first segment's file.
    name: OsString,
    first: inspect::SegmentFrames,
}

impl Original {
    fn write(dir: &Path) -> Self {
        let root = dir.join("original");
        std::fs::create_dir(&root).expect("root");
        let log = open(&SimFs::new(&root), &root).expect("open");
        let groups = [group(1), group(2), group(3)];
        for index in 0..12 {
            for g in groups {
                wait(|done| log.append(g, entries(g, 1, index..index + 1, 700), done)).expect("append");
            }
        }
        let states = groups.map(|g| log.state(g));
        log.close();
        let name = segment_files(&root.join("log")).remove(0).file_name().expect("name").to_owned();
        let first = inspect::frames(&SimFs::new(&root), &root.join("log"), 1).expect("frames");
        Self { root, groups, states, name, first }
    }
}

#[test]
fn a_bad_frame_in_an_old_segment_costs_the_groups_with_entries_in_it_and_no_others() {
    let dir = tempfile::tempdir().expect("tempdir");
    let Original { root: original, groups, states, name, first } = Original::write(dir.path());
    let frames = first.frames;
    assert!(frames.iter().any(|frame| !frame.entries().is_empty()));
    for frame in &frames {
        let damaged = dir.path().join("damaged");
        copy(&original.join("log"), &damaged.join("log"));
        let fs = SimFs::new(&damaged);
        fs.flip(&damaged.join("log").join(&name), frame.header.offset + 20, 1).expect("flip");
        let hit: Vec<GroupId> = frame.entries().iter().map(|entry| entry.group).collect();
        // The second time over what the first has written.
        for _ in 0..2 {
            let log = open(&fs, &damaged).expect("a log with a bad frame opens");
            for (g, state) in groups.iter().zip(&states) {
                assert_eq!(log.state(*g), *state, "what a group voted and how far it is does not change");
                match log.read(*g, 0..u64::MAX, usize::MAX) {
                    Ok(found) => assert!(!hit.contains(g) && found == entries(*g, 1, 0..12, 700)),
                    Err(error) => {
                        assert!(hit.contains(g) && matches!(error, LogError::Corrupt { .. }), "{error}")
                    }
                }
            }
        }
        let log = open(&fs, &damaged).expect("open");
        assert!(!log.delete_segment(1).expect("refused"), "what is lost there still counts");
        for g in groups {
            wait(|done| log.purge(g, id(1, 10), done)).expect("purge");
            assert_eq!(read_all(&log, g), entries(g, 1, 11..12, 700), "the state has it, the log goes on");
        }
        assert!(log.delete_segment(1).expect("delete"));
        drop(log);
        std::fs::remove_dir_all(&damaged).expect("clean");
    }
}

#[test]
fn an_entry_that_a_bad_frame_replaced_does_not_come_back() {
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    let log = open(&fs, dir.path()).expect("open");
    let g = group(1);
    wait(|done| log.append(g, entries(g, 1, 0..6, 100), done)).expect("append");
    wait(|done| log.append(g, entries(g, 2, 3..5, 100), done)).expect("replace");
    wait(|done| log.append(g, entries(g, 2, 5..8, 100), done)).expect("append");
    log.close();
    drop(open(&fs, dir.path()).expect("a segment behind it"));
    let frames = inspect::frames(&fs, &dir.path().join("log"), 1).expect("frames").frames;
    let replaces = |frame: &&inspect::FrameReport| frame.entries().first().is_some_and(|e| e.id == id(2, 3));
    let bad = frames.iter().find(replaces).expect("the second append").header.offset;
    fs.flip(&segment_files(&dir.path().join("log"))[0], bad + 20, 1).expect("flip");
    let log = open(&fs, dir.path()).expect("open");
    for index in 0..5 {
        assert!(log.read(g, index..index + 1, usize::MAX).is_err(), "entry {index} may be another one");
        assert_eq!(log.id_at(g, index), None);
    }
    assert_eq!(log.read(g, 5..8, usize::MAX).expect("behind the bad frame"), entries(g, 2, 5..8, 100));
}

/// What was written between the two says nothing of what was written before both.
#[test]
fn an_entry_that_one_of_two_bad_frames_replaced_does_not_come_back() {
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    let log = open(&fs, dir.path()).expect("open");
    let (g, other) = (group(1), group(2));
    wait(|done| log.append(g, entries(g, 1, 0..6, 100), done)).expect("append");
    wait(|done| log.append(g, entries(g, 2, 3..5, 100), done)).expect("replace");
    wait(|done| log.append(g, entries(g, 2, 5..8, 100), done)).expect("append");
    wait(|done| log.append(other, entries(other, 1, 0..1, 100), done)).expect("append");
    wait(|done| log.append(g, entries(g, 2, 8..9, 100), done)).expect("append");
    log.close();
    drop(open(&fs, dir.path()).expect("a segment behind it"));
    let frames = inspect::frames(&fs, &dir.path().join("log"), 1).expect("frames").frames;
    for bad in [(g, id(2, 3)), (other, id(1, 0))] {
        let begins = |frame: &&inspect::FrameReport| {
            frame.entries().first().is_some_and(|entry| (entry.group, entry.id) == bad)
        };
        let at = frames.iter().find(begins).expect("it has a frame of its own").header.offset;
        fs.flip(&segment_files(&dir.path().join("log"))[0], at + 20, 1).expect("flip");
    }
    let log = open(&fs, dir.path()).expect("open");
    for index in 0..5 {
        assert!(log.read(g, index..index + 1, usize::MAX).is_err(), "entry {index} may be another one");
    }
    assert_eq!(log.read(g, 5..9, usize::MAX).expect("behind it"), entries(g, 2, 5..9, 100));
}

/// A leader of a later term sends entries of older ones to a follower that lags.
#[test]
fn entries_do_not_make_up_for_a_vote_that_a_bad_frame_had() {
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    let log = open(&fs, dir.path()).expect("open");
    let g = group(1);
    wait(|done| log.append(g, entries(g, 1, 0..2, 100), done)).expect("append");
    wait(|done| log.save_vote(g, bytes::Bytes::from_static(b"term 6"), done)).expect("vote");
    wait(|done| log.append(g, entries(g, 1, 2..4, 100), done)).expect("append");
    wait(|done| log.append(g, entries(g, 1, 4..6, 100), done)).expect("append");
    fs.crash(1);
    drop(log);
    let frames = inspect::frames(&SimFs::new(dir.path()), &dir.path().join("log"), 1).expect("frames").frames;
    let is_behind = |frame: &inspect::FrameReport| frame.entries().first().is_some_and(|e| e.id == id(1, 2));
    let behind = frames.iter().position(is_behind).expect("the second append");
    let fs = SimFs::new(dir.path());
    let vote_at = frames[behind - 1].header.offset;
    fs.flip(&segment_files(&dir.path().join("log"))[0], vote_at + 20, 1).expect("flip");
    let log = open(&fs, dir.path()).expect("open");
    assert_eq!((log.state(g).vote, read_all(&log, g)), (None, entries(g, 1, 0..6, 100)));
    assert!(log.is_unconfirmed(g), "it may have voted");
    assert!(!log.has_forgotten(g), "its entries are all there");
}

#[test]
fn a_bad_sector_in_an_old_segment_costs_entries_on_it_and_not_the_log() {
    let dir = tempfile::tempdir().expect("tempdir");
    let Original { root: original, groups, states, name, first } = Original::write(dir.path());
    // The first one has the segment's header too, the last one its footer.
    for sector in 0..=first.end / 4096 {
        let damaged = dir.path().join("damaged");
        copy(&original.join("log"), &damaged.join("log"));
        let fs = SimFs::new(&damaged);
        fs.spoil(&damaged.join("log").join(&name), sector * 4096).expect("spoil");
        let log = open(&fs, &damaged).expect("a log with a bad sector opens");
        let mut lost = 0;
        for (g, state) in groups.iter().zip(&states) {
            assert_eq!(log.state(*g), *state, "what a group voted and how far it is does not change");
            for index in 0..12 {
                match log.read(*g, index..index + 1, usize::MAX) {
                    Ok(found) => assert_eq!(found, entries(*g, 1, index..index + 1, 700)),
                    Err(_) => lost += 1,
                }
            }
            wait(|done| log.purge(*g, id(1, 10), done)).expect("purge");
            assert_eq!(read_all(&log, *g), entries(*g, 1, 11..12, 700), "the state has it, the log goes on");
        }
        assert!(lost > 0, "sector {sector}");
        drop(log);
        std::fs::remove_dir_all(&damaged).expect("clean");
    }
}

#[test]
fn a_bad_sector_in_the_last_segment_costs_what_is_on_it_and_is_never_taken_for_the_end() {
    let dir = tempfile::tempdir().expect("tempdir");
    let original = dir.path().join("original");
    std::fs::create_dir(&original).expect("root");
    let fs = SimFs::new(&original);
    let log = open(&fs, &original).expect("open");
    let groups = [group(1), group(2), group(3)];
    for index in 0..12 {
        for g in groups {
            wait(|done| log.append(g, entries(g, 1, index..index + 1, 700), done)).expect("append");
        }
    }
    wait(|done| log.save_vote(groups[0], bytes::Bytes::from_static(b"a vote"), done)).expect("vote");
    let states = groups.map(|g| log.state(g));
    fs.crash(1);
    drop(log);
    let files = segment_files(&original.join("log"));
    let last = files.last().and_then(|path| path.file_name()).expect("a segment");
    let frames = inspect::frames(&SimFs::new(&original), &original.join("log"), files.len() as u64);
    let used = frames.expect("frames").end;
    assert!(files.len() > 1 && used > 2 * 4096, "{used} bytes in segment {}", files.len());
    let mut costs = 0;
    for sector in 0..=used / 4096 {
        let damaged = dir.path().join("damaged");
        copy(&original.join("log"), &damaged.join("log"));
        let fs = SimFs::new(&damaged);
        fs.spoil(&damaged.join("log").join(last), sector * 4096).expect("spoil");
        // The second time over what the first has written.
        for _ in 0..2 {
            let log = open(&fs, &damaged).unwrap_or_else(|e| panic!("sector {sector}: {e}"));
            for (g, state) in groups.iter().zip(&states) {
                let has_forgotten = log.has_forgotten(*g);
                assert!(log.state(*g) == *state || has_forgotten, "sector {sector}: {g} knows of no loss");
                for index in 0..12 {
                    match log.read(*g, index..index + 1, usize::MAX) {
                        Ok(found) if found.is_empty() => assert!(has_forgotten, "sector {sector}"),
                        Ok(found) => assert_eq!(found, entries(*g, 1, index..index + 1, 700)),
                        Err(_) => costs += 1,
                    }
                }
            }
        }
        std::fs::remove_dir_all(&damaged).expect("clean");
    }
    assert!(costs > 0);
}

#[test]
fn a_bad_frame_in_the_last_segment_costs_only_entries_that_were_in_it() {
    let dir = tempfile::tempdir().expect("tempdir");
    let fs = SimFs::new(dir.path());
    let log = open(&fs, dir.path()).expect("open");
    let (a, b) = (group(1), group(2));
    wait(|done| log.append(a, entries(a, 1, 0..2, 100), done)).expect("append");
    wait(|done| log.append(b, entries(b, 1, 0..2, 100), done)).expect("append");
    wait(|done| log.append(a, entries(a, 2, 2..4, 100), done)).expect("the bad one");
    wait(|done| log.append(b, entries(b, 1, 2..4, 100), done)).expect("append");
    wait(|done| log.append(a, entries(a, 2, 4..6, 100), done)).expect("append");
    fs.crash(1);
    drop(log);
    let frames = inspect::frames(&SimFs::new(dir.path()), &dir.path().join("log"), 1).expect("frames").frames;
    let is_bad = |frame: &&inspect::FrameReport| frame.entries().first().is_some_and(|e| e.id == id(2, 2));
    let bad = frames.iter().find(is_bad).expect("the third append").header.offset;
    let fs = SimFs::new(dir.path());
    fs.flip(&segment_files(&dir.path().join("log"))[0], bad + 20, 1).expect("flip");
    for _ in 0..2 {
        let log = open(&fs, dir.path()).expect("open");
        assert_eq!(read_all(&log, b), entries(b, 1, 0..4, 100));
        assert!(!log.has_lost_entries(b) && log.has_lost_entries(a));
        // The first two may have been replaced, as far as anybody knows.
        assert!((0..4).all(|index| log.read(a, index..index + 1, usize::MAX).is_err()));
        assert_eq!(log.read(a, 4..6, usize::MAX).expect("behind it"), entries(a, 2, 4..6, 100));
        assert!(![a, b].iter().any(|g| log.has_forgotten(*g)));
        assert!([a, b].iter().all(|g| log.is_unconfirmed(*g)), "their last votes may have been in it");
    }
}
