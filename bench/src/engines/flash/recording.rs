//! A file system that passes every call on, and records the changes of files for the flash model.

use super::replay::{Change, PAGE_BYTES, Stream};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_vfs::{Advice, Counters, DiskId, File, Fs, Located, OpenHow, Space};

/// The changes that were made through a file system.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Arc<Mutex<Recording>>);

#[derive(Debug, Default)]
struct Recording {
    changes: Vec<Change>,
    /// A file keeps its number when it is renamed.
    numbers: HashMap<PathBuf, u32>,
    /// The stream of each file by its number. It follows the file's current name.
    streams: Vec<Stream>,
}

impl Recorder {
    /// Returns a file system that records here. `fs` must have no files yet.
    pub fn wrap(&self, fs: Arc<dyn Fs>) -> Arc<dyn Fs> {
        Arc::new(RecordingFs { fs, recorder: self.clone() })
    }

    /// Removes and returns the changes that were recorded since the last call.
    pub fn take(&self) -> Vec<Change> {
        std::mem::take(&mut self.0.lock().changes)
    }
}

impl Recording {
    fn number_of(&mut self, path: &Path) -> u32 {
        *self.numbers.entry(path.to_owned()).or_insert_with(|| {
            self.streams.push(stream_of(path));
            self.streams.len() as u32 - 1
        })
    }

    /// Deletes a file, or all files in a directory.
    fn remove(&mut self, path: &Path) {
        let removed = self.numbers.extract_if(|name, _| name.starts_with(path));
        self.changes.extend(removed.map(|(_, file)| Change::Truncate { file, pages: 0 }));
    }

    fn rename(&mut self, from: &Path, to: &Path) {
        let moved: Vec<_> = self.numbers.extract_if(|name, _| name.starts_with(from)).collect();
        self.remove(to);
        for (name, file) in moved {
            let name: PathBuf = to.iter().chain(name.iter().skip(from.iter().count())).collect();
            self.streams[file as usize] = stream_of(&name);
            self.numbers.insert(name, file);
        }
    }
}

/// A spare file gets only the header of its next segment before it is renamed.
fn stream_of(path: &Path) -> Stream {
    let segment = || path.file_stem()?.to_str()?.parse::<u64>().ok();
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("seg") if segment().is_some_and(undb_log::format::is_cold) => Stream::ColdLog,
        Some("seg" | "spare") => Stream::HotLog,
        Some("data") => Stream::Data,
        _ => Stream::Index,
    }
}

fn pages(bytes: u64) -> u32 {
    bytes.div_ceil(PAGE_BYTES) as u32
}

#[derive(Debug)]
struct RecordingFs {
    fs: Arc<dyn Fs>,
    recorder: Recorder,
}

impl Fs for RecordingFs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn File>> {
        let file = self.fs.open(path, how)?;
        if how == OpenHow::Read {
            return Ok(file);
        }
        let number = self.recorder.0.lock().number_of(path);
        Ok(Arc::new(RecordingFile { file, number, recorder: self.recorder.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.rename(from, to).map(|()| self.recorder.0.lock().rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_file(path).map(|()| self.recorder.0.lock().remove(path))
    }

    fn remove_file_in_steps(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_file_in_steps(path).map(|()| self.recorder.0.lock().remove(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_dir_all(path).map(|()| self.recorder.0.lock().remove(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.fs.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.fs.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs.sync_dir(dir)
    }

    fn order_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs.order_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.fs.lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.fs.space(dir)
    }

    fn counters(&self) -> Counters {
        self.fs.counters()
    }
}

#[derive(Debug)]
struct RecordingFile {
    file: Arc<dyn File>,
    number: u32,
    recorder: Recorder,
}

impl RecordingFile {
    fn record(&self, change: Change) {
        self.recorder.0.lock().changes.push(change);
    }

    fn record_write(&self, offset: u64, len: usize) {
        if len > 0 {
            let stream = self.recorder.0.lock().streams[self.number as usize];
            let (start, end) = ((offset / PAGE_BYTES) as u32, pages(offset + len as u64));
            self.record(Change::Write { file: self.number, start, end, stream });
        }
    }
}

impl File for RecordingFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn read_from_memory(&self, buf: &mut [u8], offset: u64) -> bool {
        self.file.read_from_memory(buf, offset)
    }

    fn set_kind(&self, kind: undb_vfs::FileKind) {
        self.file.set_kind(kind);
    }

    fn locate(&self, offset: u64, len: usize) -> Option<Located<'_>> {
        self.file.locate(offset, len)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset).map(|()| self.record_write(offset, bytes.len()))
    }

    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        let len = parts.iter().map(|part| part.len()).sum();
        self.file.write_parts_at(parts, offset).map(|()| self.record_write(offset, len))
    }

    fn is_unbuffered(&self) -> bool {
        self.file.is_unbuffered()
    }

    fn advise(&self, part: Range<u64>, advice: Advice) {
        self.file.advise(part, advice);
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_with_name(&self) -> io::Result<()> {
        self.file.sync_with_name()
    }

    fn lacks_only_flush_of(&self) -> io::Result<Option<DiskId>> {
        self.file.lacks_only_flush_of()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file
            .set_len(len)
            .map(|()| self.record(Change::Truncate { file: self.number, pages: pages(len) }))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file
            .allocate(len)
            .map(|()| self.record(Change::Allocate { file: self.number, pages: pages(len) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_vfs::OsFs;

    fn recorded(work: impl FnOnce(&dyn Fs, &Path) -> io::Result<()>) -> Vec<Change> {
        let (dir, recorder) = (tempfile::tempdir().expect("temporary directory"), Recorder::default());
        work(&*recorder.wrap(Arc::new(OsFs::default())), dir.path()).expect("the files can be changed");
        recorder.take()
    }

    #[test]
    fn a_recycled_segment_stays_the_same_file_and_takes_the_stream_of_its_new_name() {
        let changes = recorded(|fs, dir| {
            let [hot, spare, cold] =
                ["0000000000000007.seg", "7.spare", "0000010000000009.seg"].map(|name| dir.join(name));
            let file = fs.open(&hot, OpenHow::CreateNew)?;
            file.allocate(4 * PAGE_BYTES)?;
            file.write_all_at(&[1; 5000], 0)?;
            file.write_parts_at(&[&[2; 50], &[3; 50]], 5000)?;
            file.set_len(5100)?;
            fs.rename(&hot, &spare)?;
            let file = fs.open(&spare, OpenHow::Write)?;
            fs.rename(&spare, &cold)?;
            file.write_all_at(&[4; 100], 0)?;
            fs.remove_file(&cold)
        });
        let expected = [
            Change::Allocate { file: 0, pages: 4 },
            Change::Write { file: 0, start: 0, end: 2, stream: Stream::HotLog },
            Change::Write { file: 0, start: 1, end: 2, stream: Stream::HotLog },
            Change::Truncate { file: 0, pages: 2 },
            Change::Write { file: 0, start: 0, end: 1, stream: Stream::ColdLog },
            Change::Truncate { file: 0, pages: 0 },
        ];
        assert_eq!(changes, expected);
    }

    #[test]
    fn a_file_is_deleted_when_it_is_replaced_or_its_directory_is_removed() {
        let changes = recorded(|fs, dir| {
            let (old, new) = (dir.join("old"), dir.join("new"));
            fs.create_dir_all(&old)?;
            fs.open(&old.join("a"), OpenHow::CreateNew)?;
            fs.open(&old.join("b"), OpenHow::CreateNew)?;
            fs.rename(&old.join("b"), &old.join("a"))?;
            fs.rename(&old, &new)?;
            fs.remove_dir_all(&new)
        });
        assert_eq!(changes, [0, 1].map(|file| Change::Truncate { file, pages: 0 }));
    }

    #[test]
    fn data_files_have_their_own_stream() {
        let data = undb_engine::gc::data_file::data_path(Path::new("engine/data"), 10);
        assert_eq!(stream_of(&data), Stream::Data);
        assert_eq!(stream_of(Path::new("engine/MANIFEST")), Stream::Index);
    }
}
