//! What the engine asks of the store's log, with the engine's errors.

use crate::error::{EngineError, Result};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use undb_log::format::begun_in;
use undb_log::{IsCold, Log, LogError, SegmentInfo};
use undb_types::{GroupId, LogId};
use undb_vfs::File;

/// The log, as the engine sees it.
#[derive(Clone)]
pub struct StoreLog(Log);

fn log_error(error: LogError) -> EngineError {
    match error {
        LogError::DiskFull { .. } => EngineError::DiskFull { what: "writing the log".into() },
        LogError::Io { .. } if undb_vfs::is_shortage(&error) => {
            EngineError::Io { what: format!("log: {error}"), source: error.into() }
        }
        other => EngineError::Log(other.to_string()),
    }
}

/// What is gone, too short or on a bad sector is damage of the values there, and not of the log.
fn read_error(error: LogError) -> EngineError {
    let is_damage = match &error {
        LogError::Corrupt { .. } | LogError::SegmentGone { .. } => true,
        LogError::Io { source, .. } => undb_vfs::is_unreadable(source),
        _ => false,
    };
    match is_damage {
        true => EngineError::corrupt("log", error.to_string()),
        false => log_error(error),
    }
}

impl StoreLog {
    /// Wraps a log.
    pub fn new(log: Log) -> Self {
        Self(log)
    }

    /// Bytes of a segment.
    pub fn read(&self, segment: u64, offset: u64, len: u32) -> Result<Bytes> {
        self.0.read_at(segment, offset, len as usize).map_err(read_error)
    }

    /// Returns once the log holds everything up to `applied` durably. An entry that the log does not hold needs no wait: it
    /// came by an installed snapshot, or the replica was destroyed, and it cannot be applied again.
    pub fn wait_durable(&self, group: GroupId, applied: Option<LogId>) -> Result<()> {
        let Some(id) = applied else { return Ok(()) };
        match self.0.wait_durable(group, id.index) {
            Ok(()) | Err(LogError::NoEntry { .. }) => Ok(()),
            Err(error) => Err(log_error(error)),
        }
    }

    /// The file of a segment that nobody deletes meanwhile, if its bytes up to `end` are in there.
    pub fn file_with(&self, segment: u64, end: u64) -> Option<Arc<dyn File>> {
        self.0.file_with(segment, end)
    }

    /// Gives every entry of a sealed segment to `visit`: whose it is, and its payload. Not verified.
    pub fn payloads(&self, segment: u64, visit: impl FnMut(GroupId, &Bytes)) -> Result<()> {
        self.0.payloads(segment, visit).map_err(read_error)
    }

    /// What `work` gives, and for how long it let commits go first. It does not if it is urgent.
    pub fn in_background<T>(&self, is_urgent: bool, work: impl FnOnce() -> T) -> (T, Duration) {
        match self.0.foreground().filter(|_| !is_urgent) {
            Some(foreground) => foreground.in_background(work),
            None => (work(), Duration::ZERO),
        }
    }

    /// Runs a part of a transfer so that commits go first. See [`undb_vfs::Foreground::run_transfer`].
    pub fn run_transfer<T>(&self, work: impl FnOnce() -> T) -> T {
        match self.0.foreground() {
            Some(foreground) => foreground.run_transfer(work),
            None => work(),
        }
    }

    /// Says which payloads will live long.
    pub fn keep_cold_apart(&self, is_cold: IsCold) {
        self.0.keep_cold_apart(is_cold);
    }

    /// All segments, the oldest first.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let mut segments = self.0.segments();
        segments.sort_by_key(|segment| begun_in(segment.id));
        segments
    }

    /// See [`Log::newest_segments`].
    pub fn newest_segments(&self, bytes: u64) -> Vec<SegmentInfo> {
        self.0.newest_segments(bytes)
    }

    /// Bytes of all entries since it was opened.
    pub fn payload_bytes(&self) -> u64 {
        self.0.counters().payload_bytes
    }

    /// The size at which a segment ends.
    pub fn segment_bytes(&self) -> u64 {
        self.0.segment_bytes()
    }

    /// The files of so many deleted segments are kept to be written again.
    pub fn keep_spares(&self, count: usize) {
        self.0.keep_spares(count);
    }

    /// Bytes of those.
    pub fn spare_bytes(&self) -> u64 {
        self.0.spare_bytes()
    }

    /// The groups that have records in a sealed segment, whether they still count or not.
    pub fn groups_in(&self, segment: u64) -> Result<BTreeSet<GroupId>> {
        Ok(self.0.groups_in(segment).map_err(log_error)?.into_iter().collect())
    }

    /// Deletes a segment, unless the log still needs it.
    pub fn delete(&self, segment: u64) -> Result<bool> {
        self.0.delete_segment(segment).map_err(log_error)
    }

    /// The segment of the first entry behind `applied`.
    pub fn segment_behind(&self, group: GroupId, applied: Option<LogId>) -> Option<u64> {
        let index = match applied {
            Some(id) => id.index + 1,
            None => self.0.state(group).purged.map_or(0, |id| id.index + 1),
        };
        self.0.segment_of(group, index)
    }
}
