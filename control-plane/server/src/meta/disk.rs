//! What the member's disk holds, and whether it takes more, in words for people.
//!
//! On a full disk the member continues on the log's reserve, and refuses commands only when that is almost used up.

use std::path::{Path, PathBuf};
use std::time::Duration;
use undb_log::Log;
use undb_runtime::{Concern, Concerns, Shutdown};
use undb_types::{GroupId, LogId};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The disk below the member's log.
#[derive(Clone)]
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
        if self.log.is_reserve_low() { Err(self.describe_full()) } else { Ok(()) }
    }

    fn describe_full(&self) -> String {
        format!("the metadata disk is full: {}; free space on it, or make it larger", self.dir.display())
    }

    /// Adjusts the reserve to the free space, and reports a full disk to the health verdict, until the shutdown. It finishes
    /// a check that has begun, because that keeps the log's directory locked.
    pub async fn watch(self, concerns: Concerns, shutdown: Shutdown) {
        let mut raised = None;
        while !shutdown.is_begun() {
            let log = self.log.clone();
            let _runtime_ends = tokio::task::spawn_blocking(move || log.check_space()).await;
            if self.log.is_full() != raised.is_some() {
                let raise = || concerns.raise(Concern::problem("full disk", self.describe_full()));
                raised = raised.is_none().then(raise);
            }
            let _is_time = tokio::time::timeout(CHECK_INTERVAL, shutdown.begun()).await;
        }
    }
}
