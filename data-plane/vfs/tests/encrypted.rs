//! Encrypted files: the same as plain ones to their callers, through crashes and rot, and nothing to anybody else.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use undb_vfs::{
    DataKeys, DeviceFs, DeviceOptions, EncryptedFs, Fault, File, Fs, KeyError, MasterKeys, OpKind, OpenHow,
    OsFs, OsOptions, PageCache, Part, SimFs, WrappedKeys, is_disk_full, is_encrypted, is_unreadable,
    read_file, read_many, write_file_atomic,
};

const HEADER: usize = 8192;

fn keys() -> DataKeys {
    DataKeys::generate().expect("random numbers")
}

fn over(fs: &SimFs, keys: &DataKeys) -> EncryptedFs {
    EncryptedFs::new(Arc::new(fs.clone()), keys.clone())
}

fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i % 251) as u8).collect()
}

/// Reads some parts in all three ways.
fn assert_holds(file: &dyn File, model: &[u8], rng: &mut StdRng) {
    assert_eq!(file.len().expect("len"), model.len() as u64);
    let part = |_| {
        let offset = rng.random_range(0..=model.len());
        Part { file, offset: offset as u64, len: rng.random_range(0..=model.len() - offset) }
    };
    let parts: Vec<Part<'_>> = (0..3).map(part).collect();
    let (mut answers, mut errors) = (0, Vec::new());
    read_many(&parts, |nth, many| {
        answers += 1;
        let part = parts[nth];
        let (wanted, mut bytes) = (&model[part.offset as usize..][..part.len], vec![1; part.len]);
        assert!(many.expect("read") == wanted);
        assert!(!file.read_from_memory(&mut bytes, part.offset) || bytes == wanted);
        file.read_exact_at(&mut bytes, part.offset).expect("read");
        assert!(bytes == wanted);
    });
    let behind = [model.len() as u64, u64::MAX].map(|offset| Part { file, offset, len: 1 });
    read_many(&behind, |_, read| errors.push(read.expect_err("behind the end").kind()));
    assert_eq!((answers, errors), (parts.len(), vec![ErrorKind::UnexpectedEof; 2]));
}

fn follows_a_model(below: Arc<dyn Fs>, dir: &Path) {
    let fs = EncryptedFs::new(below, keys());
    for seed in 0..12 {
        let (mut rng, path) = (StdRng::seed_from_u64(seed), dir.join(seed.to_string()));
        let (mut file, mut model) = (fs.open(&path, OpenHow::CreateNew).expect("create"), Vec::new());
        for _ in 0..150 {
            let near_the_end = (model.len() + rng.random_range(0..40)).saturating_sub(20);
            let at = if rng.random_bool(0.7) { near_the_end } else { rng.random_range(0..=model.len()) };
            match rng.random_range(0..10) {
                0 | 1 => {
                    file.set_len(at as u64).expect("set_len");
                    model.resize(at, 0);
                }
                2 => {
                    file.allocate(at as u64 + 30).expect("allocate");
                    model.resize(model.len().max(at + 30), 0);
                }
                3 => {
                    file.sync_data().expect("sync");
                    drop(file);
                    assert!(read_file(&fs, &path).expect("read") == model, "seed {seed}");
                    file = fs.open(&path, OpenHow::Write).expect("open");
                }
                kind => {
                    let len = rng.random_range(1..if kind == 4 { 1500 } else { 40 });
                    let bytes: Vec<u8> = (0..len).map(|_| rng.random()).collect();
                    file.write_parts_at(&[&bytes[..len / 2], &bytes[len / 2..]], at as u64).expect("write");
                    model.resize(model.len().max(at + len), 0);
                    model[at..at + len].copy_from_slice(&bytes);
                }
            }
            assert_holds(&*file, &model, &mut rng);
        }
        file.sync_data().expect("sync");
        drop(file);
        assert_holds(&*fs.open(&path, OpenHow::Read).expect("open"), &model, &mut rng);
    }
}

#[test]
fn any_writes_and_resizes_read_back_as_from_a_plain_file() {
    for page_cache in [PageCache::Always, PageCache::Never] {
        let dir = tempfile::tempdir().expect("dir");
        let options = OsOptions { page_cache, ..OsOptions::default() };
        follows_a_model(Arc::new(OsFs::with(dir.path(), options)), dir.path());
    }
    let dir = tempfile::tempdir().expect("dir");
    follows_a_model(Arc::new(SimFs::new(dir.path())), dir.path());
    let device = dir.path().join("device");
    let options = DeviceOptions { create_bytes: Some(64 << 20), ..DeviceOptions::default() };
    follows_a_model(Arc::new(DeviceFs::open(&device, &device, options).expect("device")), &device);
}

/// Both were made by another implementation, from the descriptions in `src/encrypted`.
#[test]
fn the_golden_keys_open_the_golden_file_and_it_is_written_the_same_way() {
    let lines: Vec<&str> = include_str!("golden/wrapped-keys-v1.txt").lines().collect();
    let wrapped = WrappedKeys { key_id: lines[1].into(), data_keys: lines[2].into() };
    let keys = MasterKeys::parse(lines[0]).and_then(|master| master.open(&wrapped)).expect("they open");
    let (dir, golden) = (tempfile::tempdir().expect("dir"), include_bytes!("golden/encrypted-v1.bin"));
    let (fs, path) = (EncryptedFs::new(Arc::new(OsFs::default()), keys), dir.path().join("file"));
    std::fs::write(&path, golden).expect("write");
    assert_eq!(read_file(&fs, &path).expect("read"), pattern(1300));
    let file = fs.open(&path, OpenHow::Write).expect("open");
    file.set_len(0).and_then(|()| file.write_all_at(&pattern(1300), 0)).expect("written again");
    assert!(std::fs::read(&path).expect("read") == golden);
}

#[test]
fn equal_bytes_differ_below_by_place_by_file_and_after_recycling() {
    let dir = tempfile::tempdir().expect("dir");
    let (fs, mut blocks) = (EncryptedFs::new(Arc::new(OsFs::default()), keys()), Vec::new());
    for (name, how) in [("a", OpenHow::CreateNew), ("b", OpenHow::CreateNew), ("a", OpenHow::Overwrite)] {
        let (path, mut read) = (dir.path().join(name), [0; 1024]);
        let file = fs.open(&path, how).expect("open");
        // As the log does: each write begins a little before the end of the last.
        for at in (0..1000).step_by(100) {
            file.write_all_at(&[7; 124], at).expect("write");
        }
        file.sync_data().and_then(|()| file.read_exact_at(&mut read, 0)).expect("read");
        drop(file);
        assert!(read == [7; 1024] && read_file(&fs, &path).expect("read")[..1024] == read);
        assert!(is_encrypted(&OsFs::default(), &path));
        let below = std::fs::read(&path).expect("read");
        blocks.extend(below[HEADER..][..1024].chunks(16).map(<[u8]>::to_vec));
    }
    blocks.push(vec![7; 16]);
    assert_eq!(blocks.iter().collect::<std::collections::HashSet<_>>().len(), 3 * 64 + 1);
}

#[test]
fn what_was_synced_survives_a_crash_at_any_step_of_creating_and_appending() {
    let (keys, all) = (keys(), pattern(9000));
    for (op, seed) in (0..20).flat_map(|op| (0..12).map(move |seed| (op, seed))) {
        let dir = tempfile::tempdir().expect("dir");
        let (sim, path, mut synced) = (SimFs::new(dir.path()), dir.path().join("file"), 0);
        sim.crash_at(op);
        let _crashed = over(&sim, &keys).open(&path, OpenHow::CreateNew).and_then(|file| {
            sim.sync_dir(dir.path())?;
            file.allocate(seed % 2 * 10_000)?;
            [5, 509, 515, 4090, 4096, 4101, 9000].into_iter().try_for_each(|end| {
                file.write_all_at(&all[synced..end], synced as u64)?;
                file.sync_data().map(|()| synced = end)
            })
        });
        sim.crash(op * 100 + seed);
        match read_file(&over(&SimFs::new(dir.path()), &keys), &path) {
            Ok(found) => assert!(found.starts_with(&all[..synced]), "operation {op}, seed {seed}"),
            Err(error) => assert!(synced == 0 && error.kind() == ErrorKind::NotFound, "{op}: {error}"),
        }
    }
}

#[test]
fn a_full_disk_leaves_no_half_made_file_and_a_write_may_be_tried_again() {
    let dir = tempfile::tempdir().expect("dir");
    let (sim, path, all) = (SimFs::new(dir.path()), dir.path().join("file"), pattern(300));
    let fs = over(&sim, &keys());
    sim.set_quota(Some(5000));
    assert!(is_disk_full(&fs.open(&path, OpenHow::CreateNew).expect_err("full")));
    sim.set_quota(Some(HEADER as u64 + 150));
    let file = fs.open(&path, OpenHow::CreateNew).expect("the name is free");
    file.write_all_at(&all[..101], 0).expect("it fits");
    assert!(is_disk_full(&file.write_all_at(&all[101..], 101).expect_err("full")));
    assert!(read_file(&over(&sim, &fs.keys()), &path).expect("read").starts_with(&all[..101]));
    sim.set_quota(None);
    file.write_all_at(&all[101..], 101).expect("there is room");
    assert_eq!(read_file(&over(&sim, &fs.keys()), &path).expect("read"), all);
}

#[test]
fn one_damaged_header_costs_nothing_and_two_are_damage_and_no_empty_file() {
    let dir = tempfile::tempdir().expect("dir");
    let (sim, path) = (SimFs::new(dir.path()), dir.path().join("file"));
    let fs = over(&sim, &keys());
    write_file_atomic(&fs, &path, b"x").expect("written");
    for offset in (0..64).chain(4096..4160) {
        sim.flip(&path, offset, 4).expect("flip");
        assert_eq!(read_file(&fs, &path).expect("the other copy"), b"x");
        sim.flip(&path, offset, 4).expect("flip");
    }
    sim.inject(Fault::new(OpKind::Read, ErrorKind::TimedOut).times(1));
    assert!(!is_unreadable(&read_file(&fs, &path).expect_err("the disk is away")));
    sim.spoil(&path, 0).expect("spoil");
    assert_eq!(read_file(&fs, &path).expect("the other copy"), b"x");
    sim.flip(&path, 4096 + 30, 1).expect("flip");
    assert!(is_unreadable(&read_file(&fs, &path).expect_err("both")));
}

#[test]
fn new_files_take_the_newest_key_and_one_that_is_unknown_is_no_damage() {
    let dir = tempfile::tempdir().expect("dir");
    let (sim, first) = (SimFs::new(dir.path()), keys());
    let (fs, [old, new]) = (over(&sim, &first), ["old", "new"].map(|name| dir.path().join(name)));
    write_file_atomic(&fs, &old, b"old").expect("written");
    fs.set_keys(fs.keys().with_another().expect("random numbers"));
    write_file_atomic(&fs, &new, b"new").expect("written");
    assert!(read_file(&fs, &old).is_ok_and(|bytes| bytes == b"old") && read_file(&fs, &new).is_ok());
    let error = read_file(&over(&sim, &first), &new).expect_err("older keys");
    assert!(error.kind() == ErrorKind::Other && !is_unreadable(&error), "{error}");
}

#[test]
fn a_reader_beside_an_append_takes_the_block_that_changes_from_memory() {
    let dir = tempfile::tempdir().expect("dir");
    let (sim, path) = (SimFs::new(dir.path()), dir.path().join("file"));
    let fs = over(&sim, &keys());
    let writer = fs.open(&path, OpenHow::CreateNew).expect("create");
    writer.write_all_at(&pattern(100), 0).expect("write");
    // As if half of it were new already.
    sim.flip(&path, HEADER as u64 + 97, 0xff).expect("flip");
    assert_eq!(read_file(&fs, &path).expect("read"), pattern(100));

    let (fs, path) = (fs.over(Arc::new(OsFs::default())), dir.path().join("real"));
    let (writer, all) = (fs.open(&path, OpenHow::CreateNew).expect("create"), pattern(70_000));
    let (reader, end) = (fs.open(&path, OpenHow::Read).expect("open"), AtomicU64::new(7));
    writer.write_all_at(&all[..7], 0).expect("write");
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for at in (7..all.len()).step_by(7) {
                writer.write_all_at(&all[at..at + 7], at as u64).expect("write");
                end.store(at as u64 + 7, Ordering::Release);
            }
        });
        while !writing.is_finished() {
            let (at, mut last) = (end.load(Ordering::Acquire) - 7, [0; 7]);
            reader.read_exact_at(&mut last, at).expect("read");
            assert_eq!(last, all[at as usize..][..7]);
        }
    });
}

#[test]
fn any_key_of_a_file_opens_what_it_has_wrapped_and_no_message_shows_one() {
    let [old, new] = [(); 2].map(|()| MasterKeys::generate().expect("random numbers"));
    let parse = |text: &str| MasterKeys::parse(text).expect("keys");
    let (both, wrapped) = (parse(&format!("{new}\r\n{old}")), parse(&old).wrap(&keys()).expect("wrapped"));
    let again = both.wrap(&both.open(&wrapped).expect("by the second")).expect("wrapped");
    assert!(parse(&new).open(&again).is_ok());
    assert!(
        matches!(parse(&new).open(&wrapped), Err(KeyError::Missing { wanted, .. }) if wanted == wrapped.key_id)
    );
    for len in 0..wrapped.data_keys.len() {
        let cut = WrappedKeys { data_keys: wrapped.data_keys[..len].into(), ..wrapped.clone() };
        assert_eq!(both.open(&cut).err(), Some(KeyError::Damaged));
    }
    let secret = old.lines().last().expect("the key");
    assert!(!format!("{both:?} {wrapped:?}").contains(secret));
    assert_eq!(
        MasterKeys::parse(&format!("{new}{}", &secret[2..])).err(),
        Some(KeyError::Malformed { line: 3 })
    );
    assert_eq!(MasterKeys::parse("# none\n").err(), Some(KeyError::Empty));
}
