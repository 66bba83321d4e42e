//! What has been done, in order: batches end in any order, the checkpoint only moves over those
//! before which nothing is missing.

use super::checkpoint::{Checkpoint, Position, Print};
use super::row::Rejected;
use crate::failure::{Failure, Outcome};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use undb_terminal::output;

const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// A batch that has ended.
#[derive(Debug)]
pub struct Done {
    pub seq: u64,
    pub row_count: u64,
    pub rejected: Vec<Rejected>,
    /// The number of rows that were skipped because they had expired.
    pub expired: u64,
    /// The index of the batch's file among the inputs.
    pub file: usize,
    pub end: Position,
}

/// The state of an import.
pub struct Ledger {
    state: Checkpoint,
    next_seq: u64,
    // Ended, but one before has not.
    early: BTreeMap<u64, Done>,
    inputs: Vec<PathBuf>,
    checkpoint_path: Option<PathBuf>,
    rejected_path: PathBuf,
    rejected: Option<File>,
    /// The first rejected row of this run, as it is in the file.
    first_rejected: Option<String>,
    print: Print,
    saved: Instant,
}

impl Ledger {
    /// Begins at a checkpoint. Rejected rows behind it belong to what is repeated now.
    pub fn new(
        start: Checkpoint,
        inputs: &[PathBuf],
        checkpoint_path: Option<PathBuf>,
        rejected_path: PathBuf,
        print: Print,
    ) -> Outcome<Self> {
        let mut ledger = Self {
            state: start,
            next_seq: 0,
            early: BTreeMap::new(),
            inputs: inputs.to_vec(),
            checkpoint_path,
            rejected_path,
            rejected: None,
            first_rejected: None,
            print,
            saved: Instant::now(),
        };
        ledger.cut_rejected().map_err(|e| Failure::file(&ledger.rejected_path, &e))?;
        Ok(ledger)
    }

    /// Returns to the first row.
    pub fn restart(&mut self) -> Outcome<()> {
        (self.state, self.next_seq, self.rejected) = (Checkpoint::default(), 0, None);
        self.first_rejected = None;
        self.save(true)?;
        self.cut_rejected().map_err(|e| Failure::file(&self.rejected_path, &e))
    }

    fn cut_rejected(&mut self) -> std::io::Result<()> {
        let path = &self.rejected_path;
        let len =
            std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file).map_or(0, |meta| meta.len());
        self.state.rejected_bytes = self.state.rejected_bytes.min(len);
        if len == self.state.rejected_bytes {
            Ok(())
        } else if self.state.rejected_bytes == 0 && !path.is_symlink() {
            // A pipe may be feeding the old rows to this import. Removing the file lets its reader finish.
            std::fs::remove_file(path)
        } else {
            OpenOptions::new().write(true).open(path)?.set_len(self.state.rejected_bytes)
        }
    }

    /// Notes a batch; saves from time to time.
    pub fn record(&mut self, done: Done) -> Outcome<()> {
        self.early.insert(done.seq, done);
        while let Some(done) = self.early.remove(&self.next_seq) {
            self.next_seq += 1;
            self.state.rows += done.row_count;
            self.state.expired += done.expired;
            (self.state.offset, self.state.digest) = (done.end.offset, done.end.digest);
            self.reject(done.file, &done.rejected)?;
        }
        if self.saved.elapsed() >= SAVE_INTERVAL { self.save(false) } else { Ok(()) }
    }

    fn reject(&mut self, input: usize, rows: &[Rejected]) -> Outcome<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let failed = |e: std::io::Error| Failure::file(&self.rejected_path, &e);
        let mut text = String::new();
        let name = (self.inputs.len() > 1).then(|| self.inputs[input].display().to_string());
        rows.iter().for_each(|row| text.push_str(&format!("{}\n", row.to_json(name.as_deref()))));
        self.first_rejected.get_or_insert_with(|| rows[0].to_json(name.as_deref()));
        let mut file = match self.rejected.take() {
            Some(file) => file,
            None => OpenOptions::new().append(true).create(true).open(&self.rejected_path).map_err(failed)?,
        };
        file.write_all(text.as_bytes()).map_err(failed)?;
        self.rejected = Some(file);
        self.state.rejected += rows.len() as u64;
        self.state.rejected_bytes += text.len() as u64;
        Ok(())
    }

    /// Writes the checkpoint; `last`: also when it is young.
    pub fn save(&mut self, last: bool) -> Outcome<()> {
        let Some(path) = &self.checkpoint_path else { return Ok(()) };
        if !last && self.saved.elapsed() < SAVE_INTERVAL {
            return Ok(());
        }
        if let Some(file) = self.rejected.as_ref().filter(|_| self.rejected_path.is_file()) {
            // IMPORTANT: before the checkpoint, which says how many of these bytes count.
            file.sync_data().map_err(|e| Failure::file(&self.rejected_path, &e))?;
        }
        match self.state.save(path, &self.print) {
            // An input in a read-only directory can still be imported, unless an old checkpoint would go stale.
            Err(e)
                if matches!(e.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
                    && !path.exists() =>
            {
                output::note(format_args!(
                    "warning: cannot write {}: {e}; this import cannot resume",
                    path.display()
                ));
                self.checkpoint_path = None;
            }
            saved => saved.map_err(|e| Failure::file(path, &e))?,
        }
        self.saved = Instant::now();
        Ok(())
    }

    /// Every row is written or rejected: removes the checkpoint, so that the next run reads all rows again.
    pub fn done(&self) -> Outcome<()> {
        match self.checkpoint_path.as_ref().filter(|path| path.exists()) {
            Some(path) => std::fs::remove_file(path).map_err(|e| Failure::file(path, &e)),
            None => Ok(()),
        }
    }

    pub fn state(&self) -> &Checkpoint {
        &self.state
    }

    pub fn rejected_path(&self) -> &Path {
        &self.rejected_path
    }

    /// Returns the place and the reason of the first rejected row, which an earlier run may have met.
    pub fn first_rejection(&self) -> Option<String> {
        let is_stored = self.state.rejected > 0 && self.rejected_path.is_file();
        let file = is_stored.then(|| File::open(&self.rejected_path).ok()).flatten();
        let stored = file.and_then(|file| BufReader::new(file).lines().next()?.ok());
        let row: serde_json::Value =
            serde_json::from_str(stored.as_ref().or(self.first_rejected.as_ref())?).ok()?;
        let only_input = || self.inputs.first().map(|path| super::reader::bytes::name(path));
        let file = row["file"].as_str().map(str::to_owned).or_else(only_input)?;
        Some(format!("{file}:{}: {}", row["line"], row["reason"].as_str()?))
    }

    pub fn can_resume(&self) -> bool {
        self.checkpoint_path.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(seq: u64, rejected: usize) -> Done {
        let row = Rejected { line: seq, reason: "r".into(), row: b"x".to_vec() };
        Done {
            seq,
            row_count: 10,
            rejected: vec![row; rejected],
            expired: 0,
            file: 0,
            end: Position { offset: (seq + 1) * 100, digest: seq },
        }
    }

    #[test]
    fn the_checkpoint_waits_for_the_batch_that_is_missing() {
        let dir = tempfile::tempdir().expect("temp dir");
        let at = |name: &str| dir.path().join(name);
        let mut ledger =
            Ledger::new(Checkpoint::default(), &[at("f")], None, at("r"), Print::default()).expect("new");
        ledger.record(done(1, 1)).expect("record");
        ledger.record(done(2, 0)).expect("record");
        assert_eq!((ledger.state().offset, ledger.state().rejected), (0, 0));
        assert!(!at("r").exists());
        ledger.record(done(0, 0)).expect("record");
        assert_eq!((ledger.state().offset, ledger.state().rows, ledger.state().rejected), (300, 30, 1));
        assert_eq!(std::fs::read_to_string(at("r")).expect("file").lines().count(), 1);
        let resumed =
            Ledger::new(ledger.state().clone(), &[at("f")], None, at("r"), Print::default()).expect("new");
        for ledger in [ledger, resumed] {
            assert_eq!(ledger.first_rejection(), Some(format!("{}:1: r", at("f").display())));
        }
    }

    #[test]
    fn rejected_rows_behind_the_checkpoint_are_cut_off() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("r");
        std::fs::write(&path, "kept\nrepeated\n").expect("write");
        let start = Checkpoint { rejected_bytes: 5, rejected: 1, ..Checkpoint::default() };
        let mut ledger = Ledger::new(start, &[], None, path.clone(), Print::default()).expect("new");
        ledger.record(done(0, 1)).expect("record");
        let text = std::fs::read_to_string(&path).expect("file");
        assert!(text.starts_with("kept\n{\"line\":0") && !text.contains("repeated"), "{text}");
    }
}
