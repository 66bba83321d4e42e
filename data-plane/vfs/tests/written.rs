//! Written bytes are counted as the disk receives them, under the cause of their file.

use std::path::Path;
use std::sync::Arc;

use undb_vfs::{
    Advice, Cache, CacheSize, CachedFs, DataKeys, EncryptedFs, File, FileKind, Fs, MountedFs, OpenHow, OsFs,
    WriteCause,
};

const PAGE: u64 = 4096;
/// The log's frame for one value of 1 KiB.
const FRAME: u64 = 1110;
const FRAMES: u64 = 8;

/// On the disk of the build, because /tmp may not support direct I/O.
fn dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}

fn open(fs: &dyn Fs, path: &Path, how: OpenHow, kind: FileKind) -> Arc<dyn File> {
    let file = fs.open(path, how).expect("open");
    file.set_kind(kind);
    file
}

fn append(file: &dyn File, nth: u64) {
    file.write_all_at(&[7; FRAME as usize], nth * FRAME).expect("write");
}

fn commit_each(file: &dyn File) {
    for nth in 0..FRAMES {
        append(file, nth);
        file.sync_data().expect("sync");
    }
}

/// Returns the size of all sectors that the frames touch, if each frame is written separately.
fn touched_bytes(sector: u64) -> u64 {
    (0..FRAMES).map(|nth| ((nth + 1) * FRAME).div_ceil(sector) - nth * FRAME / sector).sum::<u64>() * sector
}

#[test]
fn each_sync_of_a_small_buffered_write_costs_whole_pages() {
    let (dir, fs) = (dir(), OsFs::default());
    commit_each(&*open(&fs, &dir.path().join("file"), OpenHow::CreateNew, FileKind::HotLog));
    let total = fs.counters().total;
    // Two of the eight frames cross a page boundary.
    assert_eq!(total.written_bytes, 10 * PAGE);
    assert_eq!(total.of(WriteCause::Log).content_bytes, FRAMES * FRAME);
    assert_eq!(total.padding_bytes(), 10 * PAGE - FRAMES * FRAME);
}

#[test]
fn buffered_writes_between_two_syncs_share_their_pages() {
    let (dir, fs) = (dir(), OsFs::default());
    let file = open(&fs, &dir.path().join("file"), OpenHow::CreateNew, FileKind::HotLog);
    (0..FRAMES).chain([3, 7]).for_each(|nth| append(&*file, nth));
    file.sync_data().and_then(|()| file.sync_data()).expect("sync");
    drop(file);
    let log = fs.counters().total.of(WriteCause::Log);
    assert_eq!((log.content_bytes, log.written_bytes()), (FRAMES * FRAME, 3 * PAGE));
}

#[test]
fn a_page_is_also_counted_after_advice_a_distant_write_or_the_close() {
    let (dir, fs) = (dir(), OsFs::default());
    let file = open(&fs, &dir.path().join("file"), OpenHow::CreateNew, FileKind::IndexTable);
    let written = || fs.counters().total.written_bytes;
    append(&*file, 0);
    file.advise(0..FRAME, Advice::DontNeed);
    assert_eq!(written(), PAGE);
    // The advice misses the second page, so the last of these appends does not pay for that page again.
    (1..5).for_each(|nth| append(&*file, nth));
    file.advise(0..PAGE, Advice::DontNeed);
    append(&*file, 5);
    file.write_all_at(b"far", 100 * PAGE).expect("write");
    assert_eq!(written(), 3 * PAGE + 3);
    drop(file);
    assert_eq!(written(), 4 * PAGE);
}

#[test]
fn each_direct_write_costs_whole_sectors() {
    let (dir, fs) = (dir(), OsFs::default());
    let path = dir.path().join("file");
    std::fs::write(&path, [0; 4 * PAGE as usize]).expect("write");
    commit_each(&*open(&fs, &path, OpenHow::Overwrite, FileKind::HotLog));
    let log = fs.counters().total.of(WriteCause::Log);
    assert_eq!(log.content_bytes, FRAMES * FRAME);
    // The sector size is that of the disk. Without direct I/O it is a page.
    assert!([512, 1024, 2048, PAGE].map(touched_bytes).contains(&log.written_bytes()), "{log:?}");
}

#[test]
fn causes_add_up_through_encryption_and_tiers() {
    let dir = dir();
    let size = CacheSize { file_bytes: 1 << 20, memory_bytes_max: 1 << 20 };
    let cache = Cache::create(&OsFs::default(), dir.path(), size).expect("a cache");
    let tier = dir.path().join("tier");
    std::fs::create_dir(&tier).expect("a directory");
    let mounted = MountedFs::new(Arc::new(OsFs::default())).mount(
        dir.path().join("log"),
        Arc::new(OsFs::default()),
        tier,
    );
    let cached = CachedFs::new(Arc::new(mounted), dir.path(), cache);
    let fs = EncryptedFs::new(Arc::new(cached), DataKeys::generate().expect("keys"));
    let files = [
        ("log/hot", FileKind::HotLog),
        ("log/cold", FileKind::ColdLog),
        ("moved", FileKind::MovedValues),
        ("table", FileKind::IndexTable),
        ("installed", FileKind::InstalledValues),
    ];
    for (name, kind) in files {
        let file = open(&fs, &dir.path().join(name), OpenHow::CreateNew, kind);
        append(&*file, 0);
        file.sync_data().expect("sync");
    }
    let total = fs.counters().total;
    // Each file has an encryption header of two pages.
    assert_eq!(
        WriteCause::ALL.map(|cause| total.of(cause).written_bytes()),
        [2, 1, 1, 1, 10].map(|n| n * PAGE)
    );
    assert_eq!(total.written_bytes, 15 * PAGE);
}
