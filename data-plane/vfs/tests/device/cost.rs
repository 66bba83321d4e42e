//! What files cost in operations, bytes and room.

use undb_vfs::{Fault, FileKind, OpKind, WriteCause, is_disk_full, write_file_twice};

use super::*;

#[test]
fn a_commit_into_a_recycled_file_is_one_write_and_one_flush() {
    let rig = Rig::new(128);
    let fs = rig.open();
    put(&fs, "spare", &noise(0, 400_000));
    let (file, mut model) = (fs.open(&at("spare"), OpenHow::Overwrite).expect("open"), Vec::new());
    rig.sim.inject(Fault::new(OpKind::Read, io::ErrorKind::Other));
    for len in [32_765, 1, 32_900, 100, 512, 70_000] {
        let (before, frame) = (rig.sim.ops(), noise(len as u64, len));
        file.write_parts_at(&[&frame, b"the marker"], model.len() as u64).expect("written without a read");
        file.sync_data().expect("synced");
        assert_eq!(rig.sim.ops() - before, 2);
        model.extend(frame);
    }
    rig.sim.heal();
    assert!(read_file(&rig.open(), &at("spare")).expect("read").starts_with(&model));
}

#[test]
fn a_commit_into_two_recycled_files_has_one_flush_whatever_others_write_meanwhile() {
    let rig = Rig::new(128);
    let fs = rig.open();
    let [hot, cold, other] = ["hot", "cold", "other"].map(|name| {
        put(&fs, name, &noise(0, 40_000));
        fs.open(&at(name), OpenHow::Overwrite).expect("open")
    });
    let write = |file: &dyn File| file.write_all_at(b"new", 0).expect("written");
    let operations_of_sync = |file: &dyn File| {
        let before = rig.sim.ops();
        file.sync_data().expect("synced");
        rig.sim.ops() - before
    };
    let before = rig.sim.ops();
    write(&*cold);
    write(&*hot);
    assert_eq!(rig.sim.ops() - before, 2);
    assert_eq!(operations_of_sync(&*cold), 1);
    write(&*other);
    assert_eq!(operations_of_sync(&*hot), 0);
    assert_eq!(operations_of_sync(&*other), 1);
}

#[test]
fn a_commit_into_an_unwiped_file_is_one_write_and_one_flush_and_one_that_has_no_room_is_not_made() {
    let mut rig = Rig::new(128);
    let fs = rig.open();
    let room = free(&fs);
    assert!(!fs.create_unwiped(&at("large"), 129 * BLOCK).expect("no failure"));
    assert_eq!((free(&fs), fs.list(&at("")).expect("list")), (room, vec![]));
    assert!(fs.create_unwiped(&at("spare"), 100 * BLOCK).expect("made"));
    let (file, frames) = (fs.open(&at("spare"), OpenHow::Overwrite).expect("open"), noise(1, 200_000));
    for (frame, nth) in frames.chunks(50_000).zip(0..) {
        let before = rig.sim.ops();
        file.write_all_at(frame, nth * 50_000).and_then(|()| file.sync_data()).expect("commit");
        assert!(nth == 0 || rig.sim.ops() - before == 2);
    }
    rig.lose_power(1);
    assert!(read_file(&rig.open(), &at("spare")).expect("read").starts_with(&frames));
}

#[test]
fn a_small_file_is_replaced_with_two_flushes_and_is_the_old_or_the_new_whenever_power_fails() {
    for op in 0..12 {
        let mut rig = Rig::new(16);
        let fs = rig.open();
        undb_vfs::write_file_atomic(&fs, &at("list"), b"old").expect("written");
        let before = rig.sim.counters().total.syncs;
        rig.sim.crash_at(rig.sim.ops() + op);
        let written = undb_vfs::write_file_atomic(&fs, &at("list"), b"new");
        assert!(written.is_err() && op < 11 || rig.sim.counters().total.syncs - before == 2);
        rig.lose_power(op);
        let found = read_file(&rig.open(), &at("list")).expect("read");
        assert!(found == b"new" || (found == b"old" && written.is_err()), "operation {op}");
    }
}

#[test]
fn a_table_and_both_copies_of_its_list_cost_two_flushes_and_no_list_is_there_without_its_table() {
    for seed in 0..100 {
        let (mut rig, table) = (Rig::new(16), noise(seed, 9000));
        let fs = rig.open();
        write_file_twice(&fs, &at("list"), b"old").expect("written");
        let before = rig.sim.counters().total.syncs;
        rig.sim.crash_at(rig.sim.ops() + seed % 10);
        let flush = || {
            let file = fs.open(&at("table"), OpenHow::CreateNew)?;
            file.write_all_at(&table, 0)?;
            file.sync_with_name()?;
            fs.order_dir(&at(""))?;
            write_file_twice(&fs, &at("list"), b"new")
        };
        let has_failed = flush().is_err();
        assert!(has_failed && seed % 10 < 9 || rig.sim.counters().total.syncs - before == 2);
        rig.lose_power(seed);
        let fs = rig.open();
        let read = |name| read_file(&fs, &at(name)).expect("read");
        for list in ["list", "list.copy"].map(read) {
            assert!(list == b"old" && has_failed || list == b"new" && read("table") == table, "seed {seed}");
        }
    }
}

#[test]
fn one_free_extent_is_enough_to_replace_both_copies_of_a_file() {
    let rig = Rig::new(16);
    let fs = rig.open();
    put(&fs, "large", &noise(0, 13 * BLOCK as usize));
    for bytes in [b"old", b"new"] {
        write_file_twice(&fs, &at("list"), bytes).expect("written");
        assert_eq!(free(&fs), BLOCK);
    }
}

#[test]
fn the_first_commit_into_a_segment_that_was_synced_with_its_name_needs_no_journal() {
    let rig = Rig::new(16);
    let fs = rig.open();
    assert!(fs.create_unwiped(&at("segment"), 8 * BLOCK).expect("made"));
    let file = fs.open(&at("segment"), OpenHow::Overwrite).expect("open");
    file.sync_with_name().and_then(|()| fs.sync_dir(&at(""))).expect("synced");
    let before = rig.sim.ops();
    file.write_all_at(b"frame", 0).and_then(|()| file.sync_data()).expect("commit");
    assert_eq!(rig.sim.ops() - before, 2);
}

#[test]
fn a_sync_behind_one_that_waits_for_a_rename_is_durable() {
    let mut rig = Rig::new(16);
    let file = put(&rig.open(), "file", b"old");
    file.write_all_at(b"longer", 0).and_then(|()| file.sync_with_name()).expect("written");
    file.sync_data().expect("synced");
    rig.lose_power(1);
    assert_eq!(read_file(&rig.open(), &at("file")).expect("read"), b"longer");
}

#[test]
fn in_a_new_file_small_commits_spare_the_journal_and_large_ones_the_zeros() {
    let cost = |len: u64| {
        let rig = Rig::new(2400);
        let file = rig.open().open(&at("segment"), OpenHow::CreateNew).expect("created");
        file.allocate(100 * len).expect("allocated");
        for i in 0..100 {
            file.write_all_at(&vec![1; len as usize], i * len)
                .and_then(|()| file.sync_data())
                .expect("commit");
        }
        rig.sim.counters().total
    };
    assert!(cost(1000).syncs < 110);
    assert!(cost(64_000).written_bytes < 100 * 64_000 * 12 / 10);
}

#[test]
fn a_device_counts_every_byte_that_it_writes() {
    let rig = Rig::new(128);
    let fs = rig.open();
    let written = || [fs.counters(), rig.sim.counters()].map(|counters| counters.total.written_bytes);
    let before = written();
    let file = fs.open(&at("segment"), OpenHow::CreateNew).expect("created");
    file.set_kind(FileKind::HotLog);
    file.allocate(50_000).expect("allocated");
    // The last write leaves a gap, which is filled with zeros.
    for offset in (0..20).map(|nth| nth * 1100).chain([300_001]) {
        file.write_all_at(&[1; 1100], offset).and_then(|()| file.sync_data()).expect("commit");
    }
    let (after, total) = (written(), fs.counters().total);
    assert_eq!(after[0] - before[0], after[1] - before[1]);
    assert_eq!(total.of(WriteCause::Log).content_bytes, 21 * 1100);
    assert!(total.of(WriteCause::Log).padding_bytes > 250_000, "{total:?}");
    assert!(total.of(WriteCause::Other).content_bytes > before[0], "the journal has grown");
}

#[test]
fn a_full_device_can_be_emptied_and_an_open_file_keeps_its_bytes_meanwhile() {
    let rig = Rig::new(16);
    let (fs, bytes) = (rig.open(), noise(1, 8 * BLOCK as usize));
    let (removed, cut, late) = (put(&fs, "removed", &bytes), put(&fs, "cut", &bytes), put(&fs, "late", b""));
    let mut names = (0..1000).map(|n| fs.open(&at(&n.to_string()), OpenHow::CreateNew));
    assert!(is_disk_full(&names.find_map(Result::err).expect("names end too")));
    fs.remove_file(&at("removed")).expect("removed");
    cut.set_len(1).expect("cut");
    assert!(is_disk_full(&late.write_all_at(b"x", 0).expect_err("one is open, the other not synced")));
    cut.sync_data().expect("synced");
    assert!(is_disk_full(&late.allocate(8 * BLOCK).expect_err("one too many")));
    late.write_all_at(&noise(2, 7 * BLOCK as usize), 0)
        .and_then(|()| late.sync_data())
        .expect("there is room");
    let mut found = vec![0; bytes.len()];
    removed.read_exact_at(&mut found, 0).expect("read");
    assert!(found == bytes);
    drop(removed);
    (0..100).for_each(|n| fs.remove_file(&at(&n.to_string())).expect("removed"));
    assert_eq!(free(&fs), 8 * BLOCK);
    assert!(contents(&rig.open(), &at("")) == contents(&fs, &at("")));
}

#[test]
fn an_extent_is_used_again_only_after_all_others() {
    let rig = Rig::new(16);
    let fs = rig.open();
    for n in 1..=18 {
        put(&fs, "file", &[n]);
        fs.remove_file(&at("file")).expect("removed");
    }
    let image = std::fs::read(&rig.path).expect("read");
    let firsts = image.into_iter().step_by(BLOCK as usize).skip(HEAD_BLOCKS as usize);
    assert!(firsts.eq([17, 18].into_iter().chain(3..=16)));
}

#[test]
fn a_device_that_runs_out_of_names_says_that_it_is_filling_up() {
    let rig = Rig::new(128);
    let fs = rig.open();
    let (room, mut name) = (free(&fs), 0);
    while free(&fs) > room / 10 {
        name += 1;
        fs.open(&at(&name.to_string()), OpenHow::CreateNew).expect("it has said that there is room");
    }
}

#[test]
fn four_terabytes_can_be_filled_with_files_that_end_just_behind_a_round_size() {
    const DEVICE_BYTES: u64 = 4_000_000_000_000;
    const FILE_BYTES: u64 = (32 << 20) + 1000;
    let device = tempfile::NamedTempFile::new().expect("a file");
    device.as_file().set_len(DEVICE_BYTES).expect("sparse");
    let fs = DeviceFs::open(device.path(), &at(""), DeviceOptions::default()).expect("opens");
    let make = |n: &u64| fs.open(&at(&format!("{n:030}")), OpenHow::CreateNew)?.allocate(FILE_BYTES);
    let percent = (0..).take_while(|n| make(n).is_ok()).count() as u64 * FILE_BYTES * 100 / DEVICE_BYTES;
    assert!(percent >= 88, "full at {percent}%");
}
