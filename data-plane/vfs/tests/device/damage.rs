//! The format, and devices that are rotten, foreign, newer, resized or failing.

use std::io::ErrorKind;

use undb_vfs::{Fault, OpKind, is_disk_full};

use super::*;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/device-v1.bin");

fn golden() -> Vec<u8> {
    std::fs::read(GOLDEN).expect("the golden file")
}

fn golden_contents() -> Contents {
    let sparse = [&b"begun"[..], &[0; 8995]].concat();
    let files = [("new", None), ("new/long", Some(b"0123456789".repeat(500))), ("sparse", Some(sparse))];
    files.into_iter().map(|(name, bytes)| (name.into(), bytes)).collect()
}

fn refusal(rig: &Rig) -> String {
    let error = rig.try_open(DeviceAccess::FormatIfBlank).expect_err("refused");
    assert_eq!(rig.sim.ops(), 0, "nothing is written");
    error.to_string()
}

/// Changes bytes and makes the checksum at their end fit.
fn forge(sealed: &mut [u8], change: impl FnOnce(&mut [u8])) {
    let (body, crc) = sealed.split_last_chunk_mut().expect("long enough");
    change(body);
    *crc = crc32c::crc32c(body).to_le_bytes();
}

#[test]
fn format_1_is_written_and_read_as_ever() {
    let rig = Rig::new(16);
    let fs = rig.open();
    fs.create_dir_all(&at("old")).expect("made");
    put(&fs, "old/long", &b"0123456789".repeat(500));
    // The second generation: blocks 10 to 14, mirrored from 26 on.
    let fs = rig.open();
    put(&fs, "gone", b"gone");
    let sparse = put(&fs, "sparse", b"begun");
    fs.rename(&at("old"), &at("new")).and_then(|()| fs.remove_file(&at("gone"))).expect("changed");
    sparse.allocate(9000).and_then(|()| sparse.sync_data()).expect("allocated");
    // The id is random.
    let mut image = std::fs::read(&rig.path).expect("read");
    let id = image[16..24].to_vec();
    for block in image.chunks_mut(BLOCK as usize) {
        let (len, id_at) = if block.starts_with(b"UNDB") { (512, 16) } else { (block.len(), 0) };
        if block[id_at..].starts_with(&id) {
            forge(&mut block[..len], |body| body[id_at..][..8].fill(7));
        }
    }
    assert!(image == golden());
    let rig = Rig::holding(&golden());
    let fs = rig.try_open(DeviceAccess::ReadOnly).expect("opens");
    assert_eq!(contents(&fs, &at("")), golden_contents());
    assert_eq!(fs.remove_file(&at("sparse")).expect_err("read only").kind(), ErrorKind::ReadOnlyFilesystem);
    assert_eq!(rig.sim.ops(), 0);
}

#[test]
fn any_block_of_label_or_journal_may_rot_or_be_unreadable_and_is_mended() {
    for block in 0..HEAD_BLOCKS {
        let rig = Rig::holding(&golden());
        rig.sim.spoil(&rig.path, block * BLOCK).expect("spoilt");
        assert_eq!(contents(&rig.open(), &at("")), golden_contents(), "block {block}");
        let rig = Rig::holding(&golden());
        let twin = if block < 2 { 1 - block } else { (block - 2 + 16) % 32 + 2 };
        for block in [block, twin] {
            rig.sim.flip(&rig.path, block * BLOCK + 57, 1).expect("flipped");
            assert_eq!(contents(&rig.open(), &at("")), golden_contents(), "block {block}");
        }
    }
}

#[test]
fn what_is_lost_in_both_copies_is_refused_and_no_older_state_is_shown() {
    for blocks in [[0, 1], [10, 26], [11, 27], [13, 29]] {
        let rig = Rig::holding(&golden());
        blocks.iter().for_each(|block| rig.sim.flip(&rig.path, block * BLOCK + 57, 1).expect("flipped"));
        assert!(refusal(&rig).contains("both copies"), "{blocks:?}");
    }
    let rig = Rig::holding(&golden());
    [14, 30].iter().for_each(|last| rig.sim.spoil(&rig.path, last * BLOCK).expect("spoilt"));
    assert!(refusal(&rig).contains("both copies"));
    let mut image = golden();
    image[2 * BLOCK as usize..].fill(0);
    assert!(refusal(&Rig::holding(&image)).contains("both copies"));
}

#[test]
fn nonsense_with_a_good_checksum_never_panics() {
    let mut refused = 0;
    for (blocks, len, used) in [([0, 1], 512, 48), ([10, 26], 4096, 160), ([13, 29], 4096, 96)] {
        for byte in 0..used {
            let mut image = golden();
            blocks
                .iter()
                .for_each(|block| forge(&mut image[block * 4096..][..len], |body| body[byte] ^= 0xFF));
            let rig = Rig::holding(&image);
            let file =
                rig.try_open(DeviceAccess::Existing).and_then(|fs| fs.open(&at("new/long"), OpenHow::Read));
            refused += usize::from(file.and_then(|file| file.read_exact_at(&mut [0; 5000], 0)).is_err());
        }
    }
    assert!(refused > 200, "{refused}");
}

#[test]
fn foreign_newer_tiny_and_unexpectedly_blank_devices_are_left_alone() {
    for mark in [0, 1080, 65_600, (3 << 20) - 512] {
        let mut image = vec![0; 3 << 20];
        image[mark] = 1;
        assert!(refusal(&Rig::holding(&image)).contains("not UNDB's"));
    }
    let mut image = golden();
    forge(&mut image[..512], |label| label[8] = 2);
    assert!(refusal(&Rig::holding(&image)).contains("format 2, this build reads up to 1"));
    assert!(refusal(&Rig::holding(&[])).contains("at least"));
    assert_eq!(Rig::new(16).try_open(DeviceAccess::Existing).expect_err("blank").kind(), ErrorKind::NotFound);
}

#[test]
fn a_device_may_grow_but_not_lose_extents_in_use() {
    let rig = Rig::holding(&[golden(), vec![0xEE; 1 << 20]].concat());
    put(&rig.open(), "large", &noise(1, 1 << 20));
    assert!(read_file(&rig.open(), &at("large")).expect("read") == noise(1, 1 << 20));
    let image = std::fs::read(&rig.path).expect("read");
    assert!(refusal(&Rig::holding(&image[..1 << 20])).contains("smaller than it was"));
}

#[test]
fn after_a_failed_flush_or_journal_write_no_file_is_synced_any_more() {
    for kind in [OpKind::Sync, OpKind::Write] {
        let rig = Rig::new(16);
        let fs = rig.open();
        let (one, other) = (put(&fs, "one", b"1"), put(&fs, "other", b"2"));
        one.write_all_at(b"more", 1).expect("written");
        rig.sim.inject(Fault::new(kind, ErrorKind::StorageFull).times(1));
        assert!(!is_disk_full(&one.sync_data().expect_err("injected")), "nobody may try again");
        assert!(other.sync_data().is_err() && fs.sync_dir(&at("")).is_err());
        assert_eq!(read_file(&fs, &at("other")).expect("reads go on"), b"2");
    }
}

#[test]
fn a_device_that_was_ours_and_has_a_new_owner_is_not_mended() {
    // A partition table, swap and RAID each leave one copy of the label as it is.
    for (offset, mark) in [(510, &b"\x55\xAA"[..]), (4086, b"SWAPSPACE2"), (4096, b"\xFC\x4E\x2B\xA9")] {
        let mut image = golden();
        image[offset..][..mark.len()].copy_from_slice(mark);
        assert!(refusal(&Rig::holding(&image)).contains("not UNDB's"));
    }
}

#[test]
fn a_missing_device_does_not_become_a_file_in_memory() {
    let path = Path::new("/dev/undb-test-no-such-disk");
    let opened = DeviceFs::open(path, &at(""), DeviceOptions { create_bytes: Some(1 << 20), ..options() });
    assert!(std::fs::remove_file(path).is_err(), "it was made");
    assert_eq!(opened.expect_err("missing").kind(), ErrorKind::NotFound);
}
