//! Cold segments: payloads that will live long are written beside the others, so that garbage collection need not copy them out.
//!
//! ```text
//! main  0042.seg   | frame: payloads a, c | directory: a, b is over there, c | frame ...
//! cold  1…42.seg   | frame: payload b | directory: b | frame ...
//! ```
//! ## Invariants
//! - The main segments alone say what the log holds, and in which order. A cold segment has the same format, so that it can be
//!   walked when they are gone; its frames are numbered from 1.
//! - A cold frame is queued before the main frame that names it. That is durable only when both files are synced.
//! - A cold segment has the id of the main one in which it began, plus [`COLD_IDS`]. So no id is used twice, and at most one
//!   begins in each main segment: where most is cold, the rest stays in the main one.

use super::{Job, Segment, State};
use crate::active::Active;
use crate::entry::{Entry, LogOffset};
use crate::format::{CLASS_COLD, CLASS_HOT, CLASS_MIXED, COLD_IDS, RunStart, SegmentHeader};
use crate::recover::count_run;

/// Payload bytes that came during a main segment, wherever they were put.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mix {
    pub hot_bytes: u64,
    pub cold_bytes: u64,
}

/// With this many frames, the active segment says more about the present commits than its predecessor does.
const RECENT_FRAMES_MIN: u64 = 64;

impl State {
    /// Returns the average payload bytes of recent commits. Small commits may take hours to fill the segment that an import began.
    pub fn recent_commit_bytes(&self) -> u64 {
        if self.active.frames < RECENT_FRAMES_MIN {
            return self.commit_bytes;
        }
        (self.mix.hot_bytes + self.mix.cold_bytes) / self.active.frames
    }

    /// Whether the next main segment has a cold one beside it, by what came during this one.
    pub(super) fn next_class(&mut self) -> u8 {
        let Mix { hot_bytes, cold_bytes } = std::mem::take(&mut self.mix);
        self.commit_bytes = (hot_bytes + cold_bytes) / self.active.frames.max(1);
        // It ends at two thirds of what begins it: each change leaves a short file.
        let margin = if self.active.header.class == CLASS_HOT { 3 } else { 2 };
        let pays = cold_bytes * margin / 2 > self.active.frames.saturating_mul(self.cold_bytes_min);
        // In a load all is cold, and lies well where it is.
        let is_mixed = hot_bytes * margin >= cold_bytes;
        if pays && is_mixed { CLASS_HOT } else { CLASS_MIXED }
    }

    /// Puts a run of `bytes` into a cold frame, if there can be one.
    pub(super) fn put_cold(
        &mut self,
        start: &RunStart,
        run: &[Entry],
        crcs: &[u32],
        bytes: usize,
    ) -> Option<LogOffset> {
        if self.active.header.class != CLASS_HOT {
            return None;
        }
        if self.cold.as_ref().is_none_or(|cold| cold.is_full(bytes, self.segment_bytes)) {
            self.begin_cold()?;
        }
        if self.cold.as_ref()?.open.as_ref().is_some_and(|frame| frame.len() + bytes > self.frame_bytes_max) {
            self.close_cold_frame();
        }
        let cold = self.cold.as_mut()?;
        let payload_bytes = run.iter().map(|entry| entry.payload.len() as u64).sum();
        count_run(&mut cold.groups, start.group, start.index, run.len() as u64, payload_bytes);
        Some(cold.frame().run(start, run, crcs, None))
    }

    /// None: this main segment has had its one.
    fn begin_cold(&mut self) -> Option<()> {
        let segment = self.active.id() + COLD_IDS;
        if self.cold.as_ref().is_some_and(|cold| cold.id() == segment) {
            return None;
        }
        self.end_cold();
        let created_ms = (self.now_ms)();
        let header =
            SegmentHeader { segment, first_seq: 1, created_ms, class: CLASS_COLD, ..self.active.header };
        let cold = self.cold.insert(Active::new(header));
        self.queue.push_back(Job::BeginCold(Box::new(cold.begin([]))));
        self.segments.insert(segment, Segment::new(cold.next_offset, false, &header));
        Some(())
    }

    pub(super) fn close_cold_frame(&mut self) {
        if let Some(frame) = self.cold.as_mut().and_then(Active::close_frame) {
            self.queue_frame(frame);
        }
    }

    /// Has the cold segment sealed; false: there is none.
    pub fn end_cold(&mut self) -> bool {
        self.close_cold_frame();
        self.cold.take().map(|cold| self.queue.push_back(Job::SealCold(cold.footer()))).is_some()
    }
}
