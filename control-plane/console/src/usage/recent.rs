//! The history in memory: the samples of the last hour, and the five-minute points that have not been saved.

use super::frame::Frame;
use super::{DAY_MS, MINUTE_MS, POINT_MS};
use std::collections::VecDeque;
use std::sync::Arc;

/// This is more than an hour, so that a chart of the last hour has no gap at its left edge.
pub(super) const SAMPLES_KEPT_MS: u64 = 70 * MINUTE_MS;
/// With 10,000 tables and 1,000 stores a frame takes 0.8 MiB, so these hold an hour of samples and two hours of points.
pub(super) const SAMPLES_BYTES_MAX: usize = 48 << 20;
pub(super) const POINTS_BYTES_MAX: usize = 20 << 20;

/// Frames in the order of their times. The oldest are dropped beyond a limit.
#[derive(Default)]
pub(super) struct Frames {
    pub frames: VecDeque<Arc<Frame>>,
    pub bytes: usize,
}

impl Frames {
    fn push(&mut self, frame: Frame, kept_ms: u64, bytes_max: usize) {
        let oldest_ms = frame.until_ms.saturating_sub(kept_ms);
        self.bytes += frame.memory_bytes();
        self.frames.push_back(Arc::new(frame));
        while self.frames.len() > 1 && (self.bytes > bytes_max || self.frames[0].until_ms < oldest_ms) {
            self.pop();
        }
    }

    fn pop(&mut self) {
        self.bytes -= self.frames.pop_front().map_or(0, |frame| frame.memory_bytes());
    }
}

#[derive(Default)]
pub(super) struct Recent {
    pub samples: Frames,
    /// Finished points that have not been saved.
    pub points: Frames,
}

impl Recent {
    pub fn push(&mut self, mut sample: Frame) {
        if let Some(last) = self.samples.frames.back().cloned() {
            if sample.until_ms <= last.until_ms {
                return;
            }
            for (table_id, column) in &mut sample.heat {
                if let Some(known) = last.heat.get(table_id).filter(|known| known.ranges == column.ranges) {
                    column.ranges = known.ranges.clone();
                }
            }
            if sample.last_ms() / POINT_MS != last.last_ms() / POINT_MS
                && let Some(point) = self.latest_point()
            {
                self.points.push(point, DAY_MS, POINTS_BYTES_MAX);
            }
        }
        self.samples.push(sample, SAMPLES_KEPT_MS, SAMPLES_BYTES_MAX);
    }

    /// Returns the point that the latest sample belongs to.
    fn latest_point(&self) -> Option<Frame> {
        let from_ms = self.samples.frames.back()?.last_ms() / POINT_MS * POINT_MS;
        let samples =
            self.samples.frames.iter().map(Arc::as_ref).filter(|sample| sample.last_ms() >= from_ms);
        Some(Frame::mean(samples, from_ms, from_ms.saturating_add(POINT_MS)))
    }

    /// Returns the points to save. The last one is unfinished, and is saved again later.
    pub fn unsaved(&self) -> Vec<Arc<Frame>> {
        self.points.frames.iter().cloned().chain(self.latest_point().map(Arc::new)).collect()
    }

    /// Forgets the finished points among those that [`Self::unsaved`] has returned.
    pub fn mark_saved(&mut self, saved: &[Arc<Frame>]) {
        while self
            .points
            .frames
            .front()
            .is_some_and(|point| saved.iter().any(|known| Arc::ptr_eq(known, point)))
        {
            self.points.pop();
        }
    }
}
