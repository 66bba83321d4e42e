//! Files on a device: beside the real file system, through crashes and rot, and what they cost.

mod cost;
mod crash;
mod damage;
mod real;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rand::{Rng, SeedableRng};
use undb_vfs::{DeviceAccess, DeviceFs, DeviceOptions, File, Fs, OpenHow, SimFs, read_file};

const BLOCK: u64 = 4096;
/// Of a small device: two labels, and four times eight of the journal.
const HEAD_BLOCKS: u64 = 34;

/// Every name below a directory, with the bytes of those that are files.
type Contents = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// A simulated device with extents of one block.
struct Rig {
    sim: SimFs,
    path: PathBuf,
    dir: tempfile::TempDir,
}

impl Rig {
    fn new(extents: u64) -> Rig {
        Rig::holding(&vec![0; ((HEAD_BLOCKS + extents) * BLOCK) as usize])
    }

    fn holding(bytes: &[u8]) -> Rig {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("dir");
        let path = dir.path().join("device");
        std::fs::write(&path, bytes).expect("written");
        Rig { sim: SimFs::new(dir.path()), path, dir }
    }

    fn try_open(&self, access: DeviceAccess) -> io::Result<DeviceFs> {
        DeviceFs::over(
            self.sim.open(&self.path, OpenHow::Write)?,
            &at(""),
            DeviceOptions { access, ..options() },
        )
    }

    fn open(&self) -> DeviceFs {
        self.try_open(DeviceAccess::FormatIfBlank).expect("opens")
    }

    fn lose_power(&mut self, seed: u64) {
        self.sim.crash(seed);
        self.sim = SimFs::new(self.dir.path());
    }
}

fn options() -> DeviceOptions {
    DeviceOptions { extent_bytes: BLOCK, ..DeviceOptions::default() }
}

fn at(name: &str) -> PathBuf {
    Path::new("/on/device").join(name)
}

fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rand::rngs::SmallRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

fn put(fs: &DeviceFs, name: &str, bytes: &[u8]) -> Arc<dyn File> {
    let file = fs.open(&at(name), OpenHow::CreateNew).expect("created");
    file.write_all_at(bytes, 0).expect("written");
    file.sync_data().expect("synced");
    file
}

fn free(fs: &DeviceFs) -> u64 {
    fs.space(&at("")).expect("space").free
}

fn contents(fs: &dyn Fs, root: &Path) -> Contents {
    let (mut found, mut names) = (Contents::new(), vec![PathBuf::new()]);
    while let Some(name) = names.pop() {
        let path = root.join(&name);
        let listed = fs.list(&path).map(|inside| names.extend(inside.iter().map(|one| name.join(one))));
        found.insert(name, listed.is_err().then(|| read_file(fs, &path).expect("a file")));
    }
    found.remove(Path::new(""));
    found
}
