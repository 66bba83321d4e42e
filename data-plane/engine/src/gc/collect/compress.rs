//! Compresses data that garbage collection would never move: full log segments, uncompressed data files and index tables.
//!
//! A file of values is rewritten by an ordinary job of garbage collection (`relocate.rs`), so a crash has the same effects.
//!
//! ## Invariants
//! - Nothing is written before two samples have shrunk: one of the file's bytes, and one of its live values.
//! - A file is examined once per start of the process.
//! - Without a request, only files from at least half an hour ago are rewritten, in quiet hours (`tide.rs`), and not while
//!   collection is behind or a reader keeps a file that has already been copied.

use super::{FileState, movable};
use crate::engine::Engine;
use crate::error::{EngineError, Result};
use crate::gc::codec::Codec;
use crate::gc::data_file::DataReader;
use crate::gc::tide::IDLE_AFTER_MS;
use crate::gc::victim::Candidate;
use crate::gc::{GcReport, GcState};
use crate::tree::{Origin, SegmentRef};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use undb_index::FullCompaction;
use undb_index::compression::{SAVING_MIN, file_compresses};
use undb_log::format::begun_in;

/// Data that is younger may be overwritten soon.
const OLD_AFTER_MS: u64 = 30 * 60 * 1000;
/// Files that one step samples.
const EXAMINED_MAX: usize = 32;
/// The log's tail is released only if it is at least one part in this many of the store. A lagging follower then needs a
/// snapshot, which is not much larger than the tail.
const TAIL_DIVISOR: u64 = 8;
/// Nor is a tail released that is smaller than one part in this many of a segment.
const SEGMENT_DIVISOR: u64 = 64;

/// What [`Engine::compress_step`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressStep {
    /// There is nothing to do now.
    Nothing,
    /// It has examined or rewritten a file, and there may be more.
    Worked,
    /// The caller should release the log: see [`Engine::wants_log_release`].
    WantsLogRelease,
}

/// A moment in the life of the store: files with lower ids existed then.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    segment: u64,
    data_file: u64,
    table: u64,
}

impl Mark {
    const ALL: Mark = Mark { segment: u64::MAX, data_file: u64::MAX, table: u64::MAX };

    fn covers(self, file: SegmentRef) -> bool {
        match file.origin {
            Origin::Log => begun_in(file.id) < self.segment,
            Origin::Data => file.id < self.data_file,
        }
    }
}

/// What compression remembers between steps.
#[derive(Debug, Default)]
pub(in crate::gc) struct CompressState {
    examined: BTreeSet<SegmentRef>,
    /// Covers the files that are old enough.
    old: Mark,
    /// Becomes `old` when its time is long enough ago.
    next_old: Option<(Mark, u64)>,
    /// When the log's tail was last considered.
    tail_checked_ms: u64,
    /// Covers the files of values that a full compaction still has to examine.
    requested: Option<Mark>,
    /// The bytes that the log had taken when that compaction began.
    requested_at_bytes: Option<u64>,
    /// What has been done since the last step of garbage collection, which reports it.
    done: GcReport,
}

impl CompressState {
    /// Adds what has been done to a report of garbage collection.
    pub(super) fn report_to(&mut self, report: &mut GcReport) {
        let done = std::mem::take(&mut self.done);
        report.compressed_bytes += done.moved_bytes;
        report.compression_saved_bytes += done.compression_saved_bytes;
        report.deleted_bytes += done.deleted_bytes;
        report.unreadable_values += done.unreadable_values;
        report.unreadable.extend(done.unreadable);
    }

    /// True until the log has grown by a segment after a full compaction. Spare files would undo what it has saved.
    pub(super) fn is_just_compacted(&self, logged_bytes: u64, segment_bytes: u64) -> bool {
        self.requested_at_bytes.is_some_and(|then| logged_bytes.saturating_sub(then) < segment_bytes)
    }
}

impl Engine {
    /// From now on the engine compresses old data and index blocks. Builds below level 3 cannot read such an index.
    pub fn enable_compression(&self) {
        self.shared.index.enable_compression();
    }

    /// In quiet hours, examines some files and compresses one. To be called while garbage collection has nothing to do.
    pub fn compress_step(&self, now_ms: u64) -> Result<CompressStep> {
        if !self.shared.index.compresses() {
            return Ok(CompressStep::Nothing);
        }
        let mut state = self.gc.lock();
        self.observe_tide(&mut state, now_ms);
        self.advance_marks(&mut state.compress, now_ms);
        if !state.tide.is_quiet() || state.is_behind || self.is_disk_tight() {
            return Ok(CompressStep::Nothing);
        }
        self.shared.log.in_background(false, || self.compress_old(&mut state, now_ms)).0
    }

    fn compress_old(&self, state: &mut GcState, now_ms: u64) -> Result<CompressStep> {
        let is_idle = state.tide.is_idle();
        if is_idle && now_ms.abs_diff(state.compress.tail_checked_ms) >= IDLE_AFTER_MS {
            state.compress.tail_checked_ms = now_ms;
            if self.wants_log_release() {
                return Ok(CompressStep::WantsLogRelease);
            }
        }
        let mark = if is_idle { Mark::ALL } else { state.compress.old };
        let files = self.delete_compressed(state, now_ms)?;
        // More copies would only add to the disk usage until the reader is done.
        if files.iter().any(|f| f.is_dead() && !state.undeletable.contains(&f.file.segment)) {
            return Ok(CompressStep::Nothing);
        }
        let candidates = self.unexamined(state, &files, mark);
        self.compress_one(state, &candidates, now_ms)?;
        let worked = !candidates.is_empty() || self.compress_table(mark.table)?;
        Ok(if worked { CompressStep::Worked } else { CompressStep::Nothing })
    }

    fn compress_table(&self, below: u64) -> Result<bool> {
        let _merging = self.shared.index.merging.lock();
        self.shared.index.compress_table(below).map_err(|e| self.shared.poison_unless_full(e))
    }

    fn advance_marks(&self, state: &mut CompressState, now_ms: u64) {
        match state.next_old {
            Some((_, at_ms)) if (at_ms..at_ms.saturating_add(OLD_AFTER_MS)).contains(&now_ms) => return,
            Some((mark, _)) => state.old = mark,
            None => {}
        }
        state.next_old = Some((self.mark(), now_ms));
    }

    fn mark(&self) -> Mark {
        Mark {
            segment: self.shared.log.segments().last().map_or(0, |segment| begun_in(segment.id)),
            data_file: self.shared.next_data_id(),
            table: self.shared.index.next_table_id(),
        }
    }

    /// True if much of the store is compressible data that cannot be moved, because the log retains it or is still writing its
    /// segment. The owner of the log should then flush the engine, purge all logs and end the current segment.
    pub fn wants_log_release(&self) -> bool {
        if !self.shared.index.compresses() || self.is_disk_tight() {
            return false;
        }
        let (log, segments) = (&self.shared.log, self.shared.log.segments());
        let log_bytes: u64 = segments.iter().map(|segment| segment.bytes).sum();
        let store_bytes = log_bytes + self.shared.data_bytes() + self.shared.index.disk_bytes();
        let bytes_min = (store_bytes / TAIL_DIVISOR).max(log.segment_bytes() / SEGMENT_DIVISOR);
        let tail = || segments.iter().filter(|segment| !segment.purgeable);
        // A failed read is no reason to release anything. It is reported when a value is read.
        let compressible =
            tail().filter(|segment| self.segment_compresses(segment.id, segment.bytes).unwrap_or(false));
        tail().map(|segment| segment.bytes).sum::<u64>() >= bytes_min
            && compressible.map(|segment| segment.bytes).sum::<u64>() >= bytes_min
    }

    /// Makes the full compaction begin with the files of values. `None` if compression is not enabled.
    pub(crate) fn request_compression(&self) -> Option<FullCompaction> {
        if !self.shared.index.compresses() {
            return None;
        }
        let (mut state, mark) = (self.gc.lock(), self.mark());
        state.compress.requested = Some(mark);
        state.compress.requested_at_bytes = Some(self.shared.log.payload_bytes());
        let log_bytes: u64 = self.shared.log.segments().iter().map(|segment| segment.bytes).sum();
        let left_bytes = log_bytes + self.shared.data_bytes() + self.shared.index.disk_bytes();
        Some(FullCompaction::Merging { left_bytes })
    }

    /// One step of that, which ends by beginning the compaction of the index. `None` if that has already begun.
    pub(crate) fn step_requested_compression(&self, now_ms: u64) -> Result<Option<FullCompaction>> {
        let mut state = self.gc.lock();
        // An error ends the compaction.
        let Some(mark) = state.compress.requested.take() else { return Ok(None) };
        let files = self.delete_compressed(&mut state, now_ms)?;
        let candidates = self.unexamined(&mut state, &files, mark);
        if candidates.is_empty() {
            drop(state);
            return self.begin_index_compaction().map(Some);
        }
        self.shared.log.in_background(false, || self.compress_one(&mut state, &candidates, now_ms)).0?;
        state.compress.requested = Some(mark);
        let left_bytes =
            candidates.iter().map(|file| file.bytes).sum::<u64>() + self.shared.index.disk_bytes();
        Ok(Some(FullCompaction::Merging { left_bytes }))
    }

    /// Deletes dead files, and returns the others.
    fn delete_compressed(&self, state: &mut GcState, now_ms: u64) -> Result<Vec<FileState>> {
        self.shared.check_poison()?;
        let mut report = GcReport::default();
        let files = self.delete_dead(state, now_ms, &mut report)?;
        state.compress.done.deleted_bytes += report.deleted_bytes;
        Ok(files)
    }

    /// The files that have yet to be examined, and for whose copies the disk has free space.
    fn unexamined(&self, state: &mut GcState, files: &[FileState], mark: Mark) -> Vec<Candidate> {
        let present: BTreeSet<SegmentRef> = files.iter().map(|f| f.file.segment).collect();
        state.compress.examined.retain(|file| present.contains(file));
        let free_bytes = if self.is_disk_tight() { 0 } else { self.free_bytes.load(Ordering::Relaxed) };
        let is_due = |file: &Candidate| {
            mark.covers(file.segment)
                && file.live_bytes <= free_bytes
                && !state.compress.examined.contains(&file.segment)
        };
        movable(state, files).map(|f| f.file).filter(is_due).collect()
    }

    /// Examines the first candidates, and rewrites the first one that compresses.
    fn compress_one(&self, state: &mut GcState, candidates: &[Candidate], now_ms: u64) -> Result<()> {
        for file in candidates.iter().take(EXAMINED_MAX) {
            let compresses = match self.bytes_compress(file) {
                Err(EngineError::Corrupt { .. } | EngineError::NewerFormat { .. }) => false,
                result => result?,
            };
            if compresses {
                self.rewrite(state, file, now_ms)?;
            }
            state.compress.examined.insert(file.segment);
            if compresses {
                return self.delete_compressed(state, now_ms).map(drop);
            }
        }
        Ok(())
    }

    fn bytes_compress(&self, file: &Candidate) -> Result<bool> {
        undb_vfs::yield_disk();
        match file.segment.origin {
            Origin::Log => self.segment_compresses(file.segment.id, file.bytes),
            Origin::Data => {
                DataReader::open(&*self.shared.fs, &self.shared.data_dir(), file.segment.id)?.may_compress()
            }
        }
    }

    fn segment_compresses(&self, segment: u64, bytes: u64) -> Result<bool> {
        file_compresses(bytes, |offset, len| self.shared.log.read(segment, offset, len as u32))
    }

    /// Moves the live values of a file into compressed data files, unless a sample of them does not shrink enough.
    fn rewrite(&self, state: &mut GcState, file: &Candidate, now_ms: u64) -> Result<()> {
        let mut report = GcReport::default();
        let survivors = self.survivors(&[*file], &mut state.notes, &mut report)?;
        let codec = self.choose_codec(&survivors, SAVING_MIN);
        if codec == Codec::Raw {
            return Ok(());
        }
        let moved = self.move_values(state, vec![(file.class, codec, survivors)], now_ms, &mut report);
        let done = &mut state.compress.done;
        done.unreadable_values += report.unreadable_values;
        done.unreadable.append(&mut report.unreadable);
        moved?;
        done.moved_bytes += report.moved_bytes;
        done.compression_saved_bytes += file.live_bytes.saturating_sub(report.moved_bytes);
        state.emptied.insert(file.segment);
        Ok(())
    }
}
