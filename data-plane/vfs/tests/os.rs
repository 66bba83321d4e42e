//! The real file system gives the same bytes with and without the page cache.

use rand::{Rng, RngExt, SeedableRng};
use std::io::ErrorKind;
use std::sync::Arc;
use undb_vfs::{
    Advice, DataKeys, DeviceFs, DeviceOptions, EncryptedFs, Fs, OpenHow, OsFs, OsOptions, PageCache, Part,
    read_many, read_many_once,
};

/// On the disk of the build: /tmp may be in memory, where nothing goes past the page cache.
fn dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}

fn noise(rng: &mut impl Rng, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rng.fill_bytes(&mut bytes);
    bytes
}

#[test]
fn a_file_that_is_overwritten_in_pieces_of_any_length_keeps_all_before_each() {
    let (dir, mut rng) = (dir(), rand::rngs::StdRng::seed_from_u64(1));
    let path = dir.path().join("file");
    std::fs::write(&path, vec![0xAA; 1 << 20]).expect("write");
    let file = OsFs::default().open(&path, OpenHow::Overwrite).expect("open");
    let mut model = Vec::new();
    // The first ends where a chunk does, with the mark across the seam; later ones go past the end of the file.
    let lens = [(1 << 20) - 3, 1, 511, 512, 513, 4096, 0, (2 << 20) + 7];
    for len in lens.into_iter().chain((1..200).map(|n| n * 37)) {
        let (piece, at) = (noise(&mut rng, len), model.len() as u64);
        file.write_parts_at(&[&piece, b"the mark"], at).expect("write");
        let mut found = vec![0; len + 8];
        file.read_exact_at(&mut found, at).expect("read");
        assert!(found == [&piece[..], b"the mark"].concat(), "{len} bytes at {at}");
        model.extend(piece);
    }
    file.set_len(model.len() as u64).expect("cut");
    file.sync_data().expect("sync");
    assert!(std::fs::read(&path).expect("read") == model);
}

#[test]
fn parts_that_are_read_once_have_the_same_bytes_and_the_same_end() {
    let model = noise(&mut rand::rngs::StdRng::seed_from_u64(3), 400_777);
    let dir = dir();
    let device = dir.path().join("device");
    let options = DeviceOptions { create_bytes: Some(64 << 20), ..DeviceOptions::default() };
    let keys = DataKeys::generate().expect("random numbers");
    let systems: [Arc<dyn Fs>; 3] = [
        Arc::new(OsFs::default()),
        Arc::new(EncryptedFs::new(Arc::new(OsFs::default()), keys)),
        Arc::new(DeviceFs::open(&device, &device, options).expect("device")),
    ];
    let paths = [dir.path().join("plain"), dir.path().join("encrypted"), device.join("file")];
    // The last two parts end at the end of the file and beyond it.
    let spans = [(3, 300_000), (9, 100), (8192, 16_384), (50_001, 20_000), (777, 400_000), (778, 400_000)];
    for (fs, path) in systems.into_iter().zip(paths) {
        let written = fs.open(&path, OpenHow::CreateNew).expect("create");
        written.write_all_at(&model, 0).expect("write");
        written.sync_data().expect("sync");
        drop(written);
        let file = fs.open(&path, OpenHow::Read).expect("open");
        let all = spans.map(|(offset, len)| Part { file: &*file, offset, len });
        for parts in all.chunks(1).chain([&all[..]]) {
            file.advise(0..1 << 20, Advice::DontNeed);
            let mut answers = vec![0; parts.len()];
            read_many_once(parts, |nth, found| {
                let Part { offset, len, .. } = parts[nth];
                answers[nth] += 1;
                let expected =
                    model.get(offset as usize..offset as usize + len).ok_or(ErrorKind::UnexpectedEof);
                assert!(
                    found.as_deref().map_err(|e| e.kind()) == expected,
                    "{len} bytes at {offset} of {path:?}"
                );
            });
            assert_eq!(answers, vec![1; parts.len()]);
        }
    }
}

#[test]
fn every_way_to_read_gives_the_same_bytes_and_the_same_end() {
    let mut rng = rand::rngs::StdRng::seed_from_u64(2);
    let model = noise(&mut rng, (2 << 20) + 777);
    for (page_cache, bytes_per_s) in
        [PageCache::Always, PageCache::Never].into_iter().flat_map(|c| [(c, 0), (c, 1 << 40)])
    {
        let dir = dir();
        let (fs, path) =
            (OsFs::with(dir.path(), OsOptions { page_cache, bytes_per_s }), dir.path().join("file"));
        let written = fs.open(&path, OpenHow::CreateNew).expect("create");
        written.write_all_at(&model, 0).expect("write");
        written.sync_data().expect("sync");
        let file = fs.open(&path, OpenHow::Read).expect("open");
        file.advise(0..1 << 20, Advice::DontNeed);
        let some = (0..100).map(|_| rng.random_range(0..2 << 20)).map(|at| at..at + at % 700);
        for part in some.chain([1..model.len(), model.len()..model.len()]) {
            let mut found = vec![0; part.len()];
            file.read_exact_at(&mut found, part.start as u64).expect("read");
            assert!(found == model[part.clone()], "{part:?}");
        }
        let part = |n: usize| Part { file: &*file, offset: n as u64 * 7001, len: n * 31 };
        let parts: Vec<_> = (0..310).map(part).collect();
        let mut answers = vec![0; parts.len()];
        read_many(&parts, |nth, found| {
            let part = parts[nth];
            answers[nth] += 1;
            let expected = model.get(part.offset as usize..part.offset as usize + part.len);
            assert!(
                found.as_deref().map_err(|e| e.kind()) == expected.ok_or(ErrorKind::UnexpectedEof),
                "{part:?}"
            );
        });
        assert_eq!(answers, vec![1; parts.len()]);
        for at in [model.len() - 1, model.len(), model.len() + 10_000] {
            let error = file.read_exact_at(&mut [0; 2], at as u64).expect_err("behind the end");
            assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
        }
    }
}

#[test]
fn a_read_that_must_not_wait_gives_the_right_bytes_or_leaves_it_to_one_that_may() {
    let dir = tempfile::tempdir().expect("temp dir");
    let file = OsFs::default().open(&dir.path().join("file"), OpenHow::CreateNew).expect("create");
    file.write_all_at(b"some bytes", 0).expect("write");
    let read = |offset| {
        let mut buf = [0; 5];
        undb_vfs::without_waiting(|| undb_vfs::read_at(&*file, &mut buf, offset))
            .map(|read| (read.is_ok(), buf))
    };
    // Not every file system can say what it has in memory.
    assert!(read(5).is_none_or(|read| read == (true, *b"bytes")));
    assert_eq!(read(6), None, "a part is not enough");
}

#[test]
fn more_parts_than_the_kernel_takes_at_once_are_written_in_order() {
    let (dir, mut rng) = (dir(), rand::rngs::StdRng::seed_from_u64(3));
    let path = dir.path().join("file");
    let parts: Vec<_> = (0..5000).map(|n| noise(&mut rng, n % 7)).collect();
    let file = OsFs::default().open(&path, OpenHow::CreateNew).expect("create");
    file.write_parts_at(&parts.iter().map(Vec::as_slice).collect::<Vec<_>>(), 3).expect("write");
    assert!(std::fs::read(&path).expect("read")[3..] == parts.concat());
}

#[test]
fn a_large_file_is_removed_in_steps_but_a_hard_link_to_it_stays_whole() {
    let (dir, fs) = (dir(), OsFs::default());
    let [path, link] = ["file", "link"].map(|name| dir.path().join(name));
    let file = fs.open(&path, OpenHow::CreateNew).expect("create");
    file.set_len(30 << 20).expect("grow");
    std::fs::hard_link(&path, &link).expect("link");
    fs.remove_file_in_steps(&path).expect("remove");
    assert_eq!(file.len().expect("length"), 30 << 20);
    fs.remove_file_in_steps(&link).expect("remove");
    assert!(file.len().expect("length") <= 4 << 20);
    assert_eq!(fs.remove_file_in_steps(&link).expect_err("it is gone").kind(), ErrorKind::NotFound);
}

#[test]
fn under_a_disk_budget_a_look_into_memory_fetches_nothing() {
    let dir = dir();
    let fs = OsFs::with(dir.path(), OsOptions { page_cache: PageCache::Always, bytes_per_s: 1 << 40 });
    let file = fs.open(&dir.path().join("file"), OpenHow::CreateNew).expect("create");
    file.write_all_at(&vec![7; 4 << 20], 0).and_then(|()| file.sync_data()).expect("write");
    file.advise(0..4 << 20, Advice::DontNeed);
    let hits = || (0..64).filter(|nth| file.read_from_memory(&mut [0; 9000], (nth << 16) + 77)).count();
    let at_first = hits();
    assert!((0..200).all(|_| hits() <= at_first));
}
