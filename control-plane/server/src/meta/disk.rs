//! What the member's disk holds, and whether it takes more, in words for people.
//!
//! Raft does not always name a full disk: the first entry of a new leader waits for room, and until then it
//! looks as if the leader had no quorum.

use std::path::{Path, PathBuf};
use undb_log::Log;
use undb_types::{GroupId, LogId};

/// The disk below the member's log.
pub(super) struct Disk {
    log: Log,
    dir: PathBuf,
}

impl Disk {
    pub fn new(log: &Log, dir: &Path) -> Self {
        Self { log: log.clone(), dir: dir.into() }
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The last entry of a group's log, committed or not.
    pub fn last(&self, group: GroupId) -> LogId {
        self.log.state(group).last.unwrap_or_default()
    }

    /// `Err` says where there is no room, and what to do.
    pub fn has_room(&self) -> Result<(), String> {
        if !self.log.is_full() {
            return Ok(());
        }
        let dir = self.dir.display();
        Err(format!("the metadata disk is full: {dir}; free space on it, or make it larger"))
    }
}
