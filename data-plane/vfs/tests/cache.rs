//! The cache tier changes where bytes come from, never what they are.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tempfile::TempDir;
use undb_vfs::{
    Cache, CacheSize, CachedFs, File, Fs, OpenHow, OsFs, Part, SimFs, read_file, read_many_cached,
    write_file_atomic,
};

const SIZE: CacheSize = CacheSize { file_bytes: 1 << 20, memory_bytes_max: 1 << 20 };
const BLOCK: u64 = 4000;

fn cached() -> (TempDir, Arc<Cache>, CachedFs) {
    let dir = tempfile::tempdir().expect("temp dir");
    let cache = Cache::create(&OsFs::default(), dir.path(), SIZE).expect("made");
    let fs = CachedFs::new(Arc::new(OsFs::default()), dir.path(), cache.clone());
    (dir, cache, fs)
}

fn block(n: u64) -> Vec<u8> {
    n.to_le_bytes().repeat(BLOCK as usize / 8)
}

fn filled(fs: &CachedFs, dir: &TempDir, blocks: u64) -> Arc<dyn File> {
    let file = fs.open(&dir.path().join("f"), OpenHow::CreateNew).expect("create");
    (0..blocks).for_each(|n| file.write_all_at(&block(n), n * BLOCK).expect("write"));
    file
}

fn assert_blocks(file: &dyn File, blocks: impl Iterator<Item = u64>) {
    for n in blocks {
        let mut bytes = vec![0; BLOCK as usize];
        file.read_exact_at(&mut bytes, n * BLOCK).expect("read");
        assert!(bytes == block(n), "block {n}");
    }
}

#[test]
fn only_a_miss_writes_to_the_cache() {
    let (dir, cache, fs) = cached();
    let file = filled(&fs, &dir, 10);
    for _ in 0..2 {
        assert_blocks(&*file, 0..10);
        // An entry has a head of 24 bytes, and takes a multiple of 64.
        assert_eq!(cache.counts.written_bytes.load(Relaxed), 10 * 4032);
    }
}

#[test]
fn the_second_read_needs_no_disk_also_after_an_append_and_through_another_handle() {
    let (dir, _, fs) = cached();
    let file = filled(&fs, &dir, 50);
    assert_blocks(&*file, 0..50);
    file.write_all_at(b"more", 50 * BLOCK).expect("append");
    assert!(file.locate(0, BLOCK as usize).is_none() && file.locate(50 * BLOCK, 4).is_some());
    std::fs::write(dir.path().join("f"), b"").expect("emptied behind its back");
    assert_blocks(&*fs.open(&dir.path().join("f"), OpenHow::Read).expect("open"), 0..50);
}

#[test]
fn point_reads_that_are_submitted_together_fill_the_cache() {
    let (dir, cache, fs) = cached();
    let file = filled(&fs, &dir, 10);
    let part = |n: u64| Part { file: &*file, offset: n * BLOCK, len: BLOCK as usize };
    let parts: Vec<_> = (0..10).map(part).collect();
    read_many_cached(&parts, |nth, bytes| assert!(bytes.expect("read") == block(nth as u64)));
    assert_blocks(&*file, 0..10);
    assert_eq!(cache.counts.hits.load(Relaxed), 10);
}

#[test]
fn what_is_replaced_recycled_or_cut_is_never_read_again() {
    let (dir, _, fs) = cached();
    let (a, b) = (dir.path().join("a"), dir.path().join("b"));
    for text in [b"one", b"two"] {
        write_file_atomic(&fs, &a, text).expect("replaced");
        assert_eq!(read_file(&fs, &a).expect("read"), text);
    }
    // As the log does with a spare file.
    let file = fs.open(&a, OpenHow::Write).expect("open");
    fs.rename(&a, &b).expect("rename");
    assert_eq!(read_file(&fs, &b).expect("read"), b"two");
    file.write_parts_at(&[b"e", b"n"], 1).expect("write");
    assert_eq!(read_file(&fs, &b).expect("read"), b"ten");
    file.set_len(1).and_then(|()| file.set_len(3)).expect("cut");
    assert_eq!(read_file(&fs, &b).expect("read"), b"t\0\0");
    fs.remove_file(&b).expect("remove");
    fs.open(&b, OpenHow::CreateNew).expect("create").set_len(3).expect("extend");
    assert_eq!(read_file(&fs, &b).expect("read"), [0; 3]);
}

#[test]
fn readers_that_overrun_one_another_get_their_own_bytes_and_the_file_keeps_its_size() {
    let (dir, cache, fs) = cached();
    let file = &*filled(&fs, &dir, 601);
    std::thread::scope(|scope| {
        for step in 1..5 {
            scope.spawn(move || assert_blocks(file, (0..3000).map(|n| n / 2 * step % 601)));
        }
    });
    assert!(cache.counts.hits.load(Relaxed) > 5000 && cache.counts.misses.load(Relaxed) > 1000, "{cache:?}");
    assert!(std::fs::metadata(dir.path().join("undb.cache")).expect("there").len() <= SIZE.file_bytes);
}

#[test]
fn a_cache_that_rots_or_is_cut_fills_again() {
    let (dir, cache, fs) = cached();
    let (file, path) = (filled(&fs, &dir, 50), dir.path().join("undb.cache"));
    assert_blocks(&*file, 0..50);
    let mut rotten = std::fs::read(&path).expect("read");
    rotten.iter_mut().step_by(1999).for_each(|byte| *byte ^= 4);
    for bytes in [rotten, Vec::new()] {
        std::fs::write(&path, bytes).expect("spoilt");
        assert_blocks(&*file, (0..50).chain(0..50));
        assert_eq!(cache.counts.hits.swap(0, Relaxed), 50);
        assert!(cache.counts.faults.swap(0, Relaxed) > 0);
    }
}

#[test]
fn a_cache_whose_disk_is_dead_fails_no_read() {
    let (dir, fast) = (tempfile::tempdir().expect("temp dir"), tempfile::tempdir().expect("temp dir"));
    let disk = SimFs::new(fast.path());
    let cache = Cache::create(&disk, fast.path(), SIZE).expect("made");
    let file = filled(&CachedFs::new(Arc::new(OsFs::default()), dir.path(), cache.clone()), &dir, 10);
    assert_blocks(&*file, 0..10);
    disk.crash(1);
    assert_blocks(&*file, 0..10);
    assert_eq!(cache.counts.faults.load(Relaxed), 20, "each is neither read nor written");
}

#[test]
fn files_behind_a_cache_still_share_their_syncs() {
    let (dir, cache, _) = cached();
    let fs = CachedFs::new(Arc::new(SimFs::new(dir.path())), dir.path(), cache);
    filled(&fs, &dir, 4);
    let file = fs.open(&dir.path().join("f"), OpenHow::Overwrite).expect("open");
    file.sync_data().and_then(|()| file.write_all_at(b"new", 0)).expect("overwritten");
    assert!(file.lacks_only_flush_of().expect("asked").is_some());
}
