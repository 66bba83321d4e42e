//! A log on another disk than the data files must not fill it: its oldest values move on, although they are no garbage.

use super::{FileState, movable, usage};
use crate::engine::Engine;
use crate::error::Result;
use crate::gc::{GcReport, GcState};
use crate::tree::Origin;
use std::sync::atomic::Ordering;

impl Engine {
    /// What the log may take of a disk that the data files are not on. Half of it is kept free for writers that are faster than
    /// values move. At open: they share a disk.
    pub fn set_log_room_bytes(&self, bytes: u64) {
        self.log_room_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn log_shares_disk(&self) -> bool {
        self.log_room_bytes.load(Ordering::Relaxed) == u64::MAX
    }

    /// False when the copies would go into the reserve of the values' disk, and free nothing there.
    pub(super) fn has_room_for(&self, state: &FileState) -> bool {
        !is_log(&state)
            || self.log_shares_disk()
            || state.file.live_bytes <= self.free_bytes.load(Ordering::Relaxed)
    }

    /// One job, if the log is too long.
    pub(super) fn spill(
        &self,
        state: &mut GcState,
        files: &[FileState],
        now_ms: u64,
        report: &mut GcReport,
    ) -> Result<()> {
        let bytes_max = self.log_room_bytes.load(Ordering::Relaxed) / 2;
        let excess =
            |files: &[FileState]| usage(files.iter().filter(is_log)).file_bytes.saturating_sub(bytes_max);
        if excess(files) == 0 {
            return Ok(());
        }
        let dying = || files.iter().filter(is_log).filter(|f| f.is_dying());
        let wanted = excess(files)
            .saturating_sub(usage(dying()).file_bytes)
            .min(self.shared.options.relocate_bytes_max);
        let (mut victims, mut emptied, mut moved) = (Vec::new(), 0, 0);
        for FileState { file, .. } in movable(state, files).filter(is_log) {
            if emptied >= wanted || moved + file.live_bytes > self.free_bytes.load(Ordering::Relaxed) {
                break;
            }
            (emptied, moved) = (emptied + file.bytes, moved + file.live_bytes);
            victims.push(*file);
        }
        if !victims.is_empty() {
            self.relocate(state, &victims, now_ms, report)?;
            // The next job may come before the next measurement.
            let less = |free: u64| Some(free.saturating_sub(moved));
            let _before = self.free_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
        } else if dying().any(|f| !f.is_dead()) {
            self.shared.flush()?;
        }
        // Victims count as freed with all their bytes here, so writers are slowed to the speed at which the log is emptied.
        let left = self.delete_dead(state, now_ms, report)?;
        report.pressure = report.pressure.max(excess(&left) as f64 / bytes_max.max(1) as f64);
        Ok(())
    }
}

fn is_log(state: &&FileState) -> bool {
    state.file.segment.origin == Origin::Log
}
