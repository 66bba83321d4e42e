//! A plain file and a loop device, with the real file system as their model.
//!
//! Loop devices need root. Without it that test says aloud that it is skipped; where UNDB_REQUIRE_ALL is set it fails instead.

use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::time::{Duration, Instant};

use rand::RngExt;
use undb_vfs::{OsFs, OsOptions, PageCache};

use super::*;

const DEVICE_BYTES: u64 = 4 << 20;

/// On the disk of the build: /tmp may be in memory, where nothing goes past the page cache.
fn dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}

/// One operation, chosen by `seed`; gives the file that it was about.
fn step(fs: &dyn Fs, root: &Path, seed: u64) -> io::Result<Vec<u8>> {
    let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
    let [dir, other_dir] = [(); 2].map(|()| root.join(["d", "d.1", "d/e"][rng.random_range(0..3)]));
    let [path, other] = [&dir, &other_dir].map(|dir| dir.join(["a", "b"][rng.random_range(0..2)]));
    let [offset, len] = [(); 2].map(|()| rng.random_range(1..1 << 16) >> rng.random_range(0..8));
    let file = || fs.open(&path, OpenHow::Write);
    match rng.random_range(0..40) {
        0 => fs.remove_dir_all(&dir)?,
        1 => fs.remove_file(&path)?,
        2 | 3 => fs.rename(&dir, &other_dir)?,
        4 => fs.rename(&path, &other)?,
        5 => fs.rename(&path, &dir)?,
        6..10 => fs.create_dir_all(&dir)?,
        10..18 => drop(fs.open(&path, OpenHow::CreateNew)?),
        18..21 => file()?.set_len(len)?,
        21..23 => file()?.allocate(len + 1)?,
        23..25 => file()?.sync_data()?,
        25 => file()?.read_exact_at(&mut vec![0; len as usize], offset)?,
        _ => {
            let file = file()?;
            file.write_parts_at(&[&noise(seed, len as usize), b"more"], offset)?;
            file.write_all_at(b"again", (offset + len).saturating_sub(rng.random_range(0..1500)))?;
        }
    }
    Ok(read_file(fs, &path).unwrap_or_default())
}

/// Three threads, each in a directory of its own, take each other's extents.
fn behaves_as_a_file_system(device: &Path) {
    let (dir, os) = (dir(), OsFs::default());
    for (round, page_cache) in [PageCache::ExceptOverwrites, PageCache::Never].into_iter().enumerate() {
        let options = DeviceOptions { os: OsOptions { page_cache, ..OsOptions::default() }, ..options() };
        let fs = DeviceFs::open(device, &at(""), options).expect("opens");
        let second = DeviceFs::open(device, &at(""), options);
        assert_eq!(second.expect_err("locked").kind(), io::ErrorKind::WouldBlock);
        let run = |thread: usize| {
            let (ours, theirs) = (at(&thread.to_string()), dir.path().join(thread.to_string()));
            undb_vfs::create_dir(&fs, &ours).and_then(|()| os.create_dir_all(&theirs)).expect("made");
            for seed in (0..1500).map(|n| (n * 6 + thread * 2 + round) as u64) {
                assert!(step(&fs, &ours, seed).ok() == step(&os, &theirs, seed).ok(), "seed {seed}");
            }
        };
        std::thread::scope(|scope| (0..3).for_each(|thread| drop(scope.spawn(move || run(thread)))));
        for (name, _) in contents(&fs, &at("")).iter().filter(|(_, bytes)| bytes.is_some()) {
            fs.open(&at("").join(name), OpenHow::Write).and_then(|file| file.sync_data()).expect("synced");
        }
        fs.sync_dir(&at("")).expect("synced");
        assert!(fs.counters().by_class["0"].written_bytes > DEVICE_BYTES / 4, "most steps find their file");
    }
    let options = DeviceOptions { access: DeviceAccess::ReadOnly, ..options() };
    let fs = DeviceFs::open(device, &at(""), options).expect("opens");
    assert!(contents(&fs, &at("")) == contents(&os, dir.path()));
}

/// The end of a new segment is read through the page cache while it is written past it.
fn readers_see_every_append(device: &Path) {
    let (fs, bytes) = (DeviceFs::open(device, &at(""), options()).expect("opens"), noise(1, 1_400_000));
    let (writer, reader) =
        (put(&fs, "tail", &bytes[..700]), fs.open(&at("tail"), OpenHow::Read).expect("open"));
    let check = || {
        let (mut found, from) = ([0; 700], reader.len().expect("len") - 700);
        reader.read_exact_at(&mut found, from).expect("read");
        assert!(bytes[from as usize..].starts_with(&found), "at {from}");
    };
    std::thread::scope(|scope| {
        let appends = scope.spawn(|| {
            for (i, piece) in bytes.chunks(700).enumerate() {
                writer.write_all_at(piece, i as u64 * 700).expect("written");
                check();
            }
        });
        while !appends.is_finished() {
            check();
        }
    });
    fs.remove_file(&at("tail")).expect("removed");
}

fn taken_bytes(path: &Path) -> u64 {
    std::fs::metadata(path).expect("there").blocks() * 512
}

/// A child process has our descriptors until it has started, and with them the lock of a device that we have just closed.
static NO_CHILD: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

#[test]
fn a_plain_file_is_made_behaves_as_a_file_system_and_keeps_its_room() {
    let (dir, _alone) = (dir(), NO_CHILD.lock());
    let path = dir.path().join("device");
    assert_eq!(
        DeviceFs::open(&path, &at(""), options()).expect_err("no size").kind(),
        io::ErrorKind::NotFound
    );
    DeviceFs::open(&path, &at(""), DeviceOptions { create_bytes: Some(DEVICE_BYTES), ..options() })
        .expect("made");
    readers_see_every_append(&path);
    behaves_as_a_file_system(&path);
    assert!(taken_bytes(&path) >= DEVICE_BYTES);
}

struct Loop(PathBuf);

impl Loop {
    fn attach(file: &Path, sector: &str) -> Result<Loop, String> {
        let output =
            Command::new("losetup").args(["--find", "--show", "--sector-size", sector]).arg(file).output();
        match output.map_err(|error| format!("losetup: {error}"))? {
            output if output.status.success() => {
                Ok(Loop(String::from_utf8_lossy(&output.stdout).trim().into()))
            }
            output => Err(String::from_utf8_lossy(&output.stderr).into()),
        }
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("--detach").arg(&self.0).status();
    }
}

#[test]
fn a_loop_device_behaves_as_a_file_system_and_is_told_what_is_free() {
    let (dir, _alone) = (dir(), NO_CHILD.lock());
    for sector in ["512", "4096"] {
        let backing = dir.path().join(sector);
        std::fs::File::create(&backing).and_then(|file| file.set_len(DEVICE_BYTES)).expect("made");
        let device = match Loop::attach(&backing, sector) {
            Ok(device) => device,
            Err(why) if std::env::var_os("UNDB_REQUIRE_ALL").is_none() => {
                return eprintln!("SKIPPED: loop device: {why}; run as root where there are loop devices");
            }
            Err(why) => panic!("the gate wants this test: {why}"),
        };
        readers_see_every_append(&device.0);
        behaves_as_a_file_system(&device.0);
        let fs = DeviceFs::open(&device.0, &at(""), options()).expect("opens");
        let room = free(&fs);
        put(&fs, "all", &vec![0xEE; room as usize]);
        let (before, began) = (taken_bytes(&backing), Instant::now());
        fs.remove_file(&at("all")).expect("removed");
        while taken_bytes(&backing) > before - room * 9 / 10 {
            assert!(began.elapsed() < Duration::from_secs(300), "nothing is discarded");
            std::thread::yield_now();
        }
        // What was discarded is taken for zeros, and after an open they are really read.
        let file = put(&fs, "zeros", b"");
        file.allocate(room).and_then(|()| file.sync_data()).expect("allocated");
        drop((file, fs));
        let fs = DeviceFs::open(&device.0, &at(""), options()).expect("opens");
        assert!(read_file(&fs, &at("zeros")).expect("read") == vec![0; room as usize]);
    }
}
