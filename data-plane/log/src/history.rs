//! The history of a log's runs, by which a process finds out that its disk is an older copy.
//!
//! A *run* lasts from one opening of the log to the next. A [`LogMark`] names a run and a frame that was durable in it.
//! Other processes remember the latest mark that they have seen of this log. If the history does not contain such a mark, the
//! log has lost frames that were durable: the disk was restored, cloned or truncated.
//!
//! A frame number alone would not do, because a restored log reaches the same numbers again with other contents.
//!
//! ```text
//! RUNS, RUNS.copy   magic "UNDBRUNS" | version u32 = 1 | count u32 | count * { run u64, id u64, last frame u64 } | crc32c u32
//! ```
//! ## Invariants
//! - A mark is given out only while its run is in the file. Otherwise a restart would look like a restored disk.
//! - Run numbers only grow. Marks from before the oldest run in the file are accounted for.
//! - A file that is missing or corrupt is an empty history, which contains no mark of an earlier run.
//!
//! Releases before level 5 ignore the file. The frames that they write count towards the last recorded run.

use undb_vfs::{read_file_twice, write_file_twice};

use crate::format::Reader;
use crate::lock::Mutex;
use crate::shared::random_id;
use crate::{Log, LogError};

const FILE: &str = "RUNS";
const MAGIC: &[u8; 8] = b"UNDBRUNS";
const VERSION: u32 = 1;
const RUNS_MAX: usize = 128;

/// A position that a log has made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogMark {
    /// The number of the run, from 1.
    pub run: u64,
    /// A random number, which distinguishes the runs of two copies of a disk.
    pub run_id: u64,
    /// The number of a frame.
    pub frame: u64,
}

/// The runs of one open log.
pub struct LogHistory {
    log: Log,
    /// A leaf lock that is never held during I/O.
    runs: Mutex<Runs>,
}

#[derive(Clone)]
struct Runs {
    /// The last mark of each earlier run, oldest first.
    ended: Vec<LogMark>,
    /// The current run. Its frame is `u64::MAX`, because it has not ended.
    current: LogMark,
    is_saved: bool,
}

enum DecodeError {
    Corrupt,
    Newer(u32),
}

impl LogHistory {
    /// Reads the history, and starts a new run. The run gives out no marks before [`LogHistory::save`] has succeeded.
    pub fn open(log: &Log) -> Result<Self, LogError> {
        let (files, inherited_frame) = (log.files(), log.inherited_frame());
        let path = files.dir.join(FILE);
        let found = read_file_twice(&*files.fs, &path, decode).map_err(LogError::io("read", &path))?;
        let mut ended = match found {
            Some(Ok(found)) => found.value,
            Some(Err(DecodeError::Newer(found))) => {
                return Err(LogError::NewerFormat { path, found, supported: VERSION });
            }
            Some(Err(DecodeError::Corrupt)) | None => Vec::new(),
        };
        for run in &mut ended {
            run.frame = run.frame.min(inherited_frame);
        }
        ended.drain(..ended.len().saturating_sub(RUNS_MAX - 1));
        let current = run_after(ended.last().map_or(0, |last| last.run));
        Ok(Self { log: log.clone(), runs: Mutex::new(Runs { ended, current, is_saved: false }) })
    }

    /// Writes the current run to the disk, unless it is there already.
    pub fn save(&self) -> Result<(), LogError> {
        let runs = self.runs.lock().clone();
        if runs.is_saved { Ok(()) } else { self.replace(runs) }
    }

    /// Starts a new history that accounts for `lost` and all earlier marks.
    ///
    /// IMPORTANT: call [`Log::mark_forgotten`] first, because nothing else reveals the loss afterwards.
    pub fn restart_after(&self, lost: LogMark) -> Result<(), LogError> {
        let current = run_after(lost.run.max(self.runs.lock().current.run));
        self.replace(Runs { ended: Vec::new(), current, is_saved: false })
    }

    /// Returns how far the log is durable now, or `None` if the current run is not saved.
    pub fn mark(&self) -> Option<LogMark> {
        let runs = self.runs.lock();
        let current = runs.is_saved.then_some(runs.current);
        drop(runs);
        Some(LogMark { frame: self.log.durable_frame(), ..current? })
    }

    /// Returns false if the log lacks frames that were durable when it gave out this mark.
    pub fn contains(&self, mark: LogMark) -> bool {
        let runs = self.runs.lock();
        let has_mark = |run: &LogMark| run.run_id == mark.run_id && mark.frame <= run.frame;
        let oldest = runs.ended.first().unwrap_or(&runs.current);
        has_mark(&runs.current) || mark.run < oldest.run || runs.ended.iter().any(has_mark)
    }

    fn replace(&self, runs: Runs) -> Result<(), LogError> {
        let files = self.log.files();
        let (path, all) = (files.dir.join(FILE), [&runs.ended[..], &[runs.current]].concat());
        write_file_twice(&*files.fs, &path, &encode(&all)).map_err(LogError::io("write", &path))?;
        *self.runs.lock() = Runs { is_saved: true, ..runs };
        Ok(())
    }
}

fn run_after(run: u64) -> LogMark {
    LogMark { run: run.saturating_add(1), run_id: random_id(), frame: u64::MAX }
}

fn encode(runs: &[LogMark]) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&(runs.len() as u32).to_le_bytes());
    out.extend(runs.iter().flat_map(|run| [run.run, run.run_id, run.frame]).flat_map(u64::to_le_bytes));
    let crc = crc32c::crc32c(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

fn decode(bytes: &[u8]) -> Result<Vec<LogMark>, DecodeError> {
    let body =
        bytes.split_last_chunk::<4>().filter(|(body, crc)| crc32c::crc32c(body).to_le_bytes() == **crc);
    let mut reader = Reader(body.and_then(|(body, _)| body.strip_prefix(MAGIC)).ok_or(DecodeError::Corrupt)?);
    let version = reader.u32("version").map_err(|_| DecodeError::Corrupt)?;
    if version > VERSION {
        return Err(DecodeError::Newer(version));
    }
    let count = reader.u32("count").map_err(|_| DecodeError::Corrupt)?;
    let mut field = || reader.u64("run").map_err(|_| DecodeError::Corrupt);
    (0..count).map(|_| Ok(LogMark { run: field()?, run_id: field()?, frame: field()? })).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use undb_types::{GroupId, ReplicaId, ShardId};
    use undb_vfs::SimFs;

    use super::*;
    use crate::LogOptions;

    fn open(fs: &SimFs, dir: &Path) -> (Log, LogHistory) {
        let options = LogOptions { preallocate: false, reserve_bytes: 1 << 20, ..LogOptions::default() };
        let log = Log::open(Arc::new(fs.clone()), dir, options).expect("the log opens");
        let history = LogHistory::open(&log).expect("the history opens");
        (log, history)
    }

    fn vote(log: &Log) {
        let group = GroupId { shard: ShardId(1), replica: ReplicaId(1) };
        log.save_vote(group, "vote".into(), Box::new(|_| {}));
        log.flush().expect("the vote is durable");
    }

    /// Opens the log, makes `frames` frames durable, and returns its last mark.
    fn run(dir: &Path, frames: usize) -> LogMark {
        let (log, history) = open(&SimFs::new(dir), dir);
        assert_eq!(history.mark(), None, "the run is not saved yet");
        history.save().expect("saved");
        (0..frames).for_each(|_| vote(&log));
        history.mark().expect("a mark")
    }

    fn contains(dir: &Path, mark: LogMark) -> bool {
        open(&SimFs::new(dir), dir).1.contains(mark)
    }

    fn copy(from: &Path) -> tempfile::TempDir {
        let to = tempfile::tempdir().expect("a directory");
        for file in std::fs::read_dir(from).expect("the files").map(|file| file.expect("a file")) {
            std::fs::copy(file.path(), to.path().join(file.file_name())).expect("copied");
        }
        to
    }

    #[test]
    fn the_file_keeps_its_format() {
        let golden = include_bytes!("../tests/golden/runs-v1.bin");
        let runs =
            [LogMark { run: 1, run_id: 7 << 40, frame: 9 }, LogMark { run: 2, run_id: 8, frame: u64::MAX }];
        assert_eq!(encode(&runs), golden);
        assert_eq!(decode(golden).ok(), Some(runs.to_vec()));
        for at in 0..golden.len() {
            let mut flipped = golden.to_vec();
            flipped[at] ^= 1;
            assert!(decode(&flipped).is_err() && decode(&golden[..at]).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_copy_of_a_running_log_lacks_the_next_frame() {
        let dir = tempfile::tempdir().expect("a directory");
        let (log, history) = open(&SimFs::new(dir.path()), dir.path());
        history.save().expect("saved");
        vote(&log);
        let (before, older) = (history.mark().expect("a mark"), copy(dir.path()));
        vote(&log);
        let (_log, restored) = open(&SimFs::new(older.path()), older.path());
        assert!(restored.contains(before) && !restored.contains(history.mark().expect("a mark")));
    }

    #[test]
    fn a_copy_never_contains_a_later_mark_of_the_original_however_long_it_runs() {
        let dir = tempfile::tempdir().expect("a directory");
        let (shared, older) = (run(dir.path(), 2), copy(dir.path()));
        let lost = run(dir.path(), 1);
        let [.., own] = [5; 3].map(|frames| run(older.path(), frames));
        assert!(own.run > lost.run && own.frame > lost.frame);
        assert!(contains(dir.path(), shared) && contains(dir.path(), lost) && !contains(dir.path(), own));
        assert!(contains(older.path(), shared) && !contains(older.path(), lost));

        open(&SimFs::new(older.path()), older.path()).1.restart_after(lost).expect("saved");
        assert!(contains(older.path(), lost) && contains(older.path(), own));
    }

    #[test]
    fn a_crash_at_any_step_of_a_save_keeps_every_mark() {
        for step in 0.. {
            let dir = tempfile::tempdir().expect("a directory");
            let (earlier, fs) = (run(dir.path(), 1), SimFs::new(dir.path()));
            let (log, history) = open(&fs, dir.path());
            fs.crash_at(fs.ops() + step);
            let (is_saved, mark) = (history.save().is_ok(), history.mark());
            fs.crash(step);
            drop((log, history));
            assert!(mark.into_iter().chain([earlier]).all(|mark| contains(dir.path(), mark)), "step {step}");
            if is_saved {
                return;
            }
        }
    }
}
