//! A file system some of whose directories lie elsewhere: on another disk, or in another [`Fs`].

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::{Counters, File, Fs, OpenHow, Space};

/// Sends each path to where it lies. Open files are those of the file systems below, so reads and writes cost nothing more.
#[derive(Debug)]
pub struct MountedFs {
    base: Arc<dyn Fs>,
    mounts: Vec<Mount>,
}

#[derive(Debug)]
struct Mount {
    at: PathBuf,
    fs: Arc<dyn Fs>,
    dir: PathBuf,
}

impl MountedFs {
    /// Everything lies in `base` so far.
    pub fn new(base: Arc<dyn Fs>) -> Self {
        Self { base, mounts: Vec::new() }
    }

    /// What is asked for below `at` lies below `dir` of `fs`. The caller makes `dir` durable.
    pub fn mount(mut self, at: PathBuf, fs: Arc<dyn Fs>, dir: PathBuf) -> Self {
        self.mounts.push(Mount { at, fs, dir });
        self
    }

    fn find(&self, path: &Path) -> (&Arc<dyn Fs>, PathBuf) {
        let found = self.mounts.iter().find_map(|Mount { at, fs, dir }| {
            Some((fs, dir.iter().chain(path.strip_prefix(at).ok()?).collect()))
        });
        found.unwrap_or_else(|| (&self.base, path.to_owned()))
    }

    fn on<T>(&self, path: &Path, call: impl FnOnce(&dyn Fs, &Path) -> T) -> T {
        let (fs, path) = self.find(path);
        call(&**fs, &path)
    }
}

impl Fs for MountedFs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn File>> {
        self.on(path, |fs, path| fs.open(path, how))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let ((fs, from), (other, to)) = (self.find(from), self.find(to));
        if Arc::ptr_eq(fs, other) { fs.rename(&from, &to) } else { Err(io::ErrorKind::CrossesDevices.into()) }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.on(path, |fs, path| fs.remove_file(path))
    }

    fn create_unwiped(&self, path: &Path, len: u64) -> io::Result<bool> {
        self.on(path, |fs, path| fs.create_unwiped(path, len))
    }

    fn remove_file_in_steps(&self, path: &Path) -> io::Result<()> {
        self.on(path, |fs, path| fs.remove_file_in_steps(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.on(path, |fs, path| fs.remove_dir_all(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.on(path, |fs, path| fs.create_dir_all(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.on(dir, |fs, dir| fs.list(dir))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.on(path, |fs, path| fs.exists(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.on(dir, |fs, dir| fs.sync_dir(dir))
    }

    fn order_dir(&self, dir: &Path) -> io::Result<()> {
        self.on(dir, |fs, dir| fs.order_dir(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.on(path, |fs, path| fs.lock(path))
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.on(dir, |fs, dir| fs.space(dir))
    }

    fn step(&self, name: &'static str) -> io::Result<()> {
        self.base.step(name)
    }

    fn counters(&self) -> Counters {
        let (mut sum, mut counted) = (self.base.counters(), vec![&self.base]);
        for Mount { fs, .. } in &self.mounts {
            if counted.iter().any(|known| Arc::ptr_eq(known, fs)) {
                continue;
            }
            counted.push(fs);
            for (class, one) in fs.counters().by_class {
                sum.total += one;
                *sum.by_class.entry(class).or_default() += one;
            }
        }
        sum
    }
}
