//! Reading a segment of which a part has rotted.
//!
//! A bad frame is passed over: the next good one is found by its header, whose checksum is good for its place only.
//! What lies on a bad sector reads as zeros (`SegmentFile::open_to_salvage`), so its frame is a bad one.
//! `replay.rs` says what a bad frame costs.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use undb_types::GroupId;

use crate::LogError;
use crate::format::{Footer, FooterGroup, SegmentHeader};
use crate::scan::{Bodies, FramesEnd, ScannedFrame, SegmentFile};

/// A segment, as far as it can be read.
pub(crate) struct Salvaged {
    /// The good frames, in order.
    pub frames: Vec<ScannedFrame>,
    /// Behind the last of them, or where the last bad one begins if nothing good comes after it.
    pub end: FramesEnd,
    /// Where bad frames begin, ascending. What follows one without a good frame between counts as a part of it.
    pub bad: Vec<u64>,
}

impl Salvaged {
    /// The highest frame that one of these calls durable.
    pub fn proven(&self) -> Option<u64> {
        self.frames.iter().map(|frame| frame.header.durable_seq).max()
    }

    /// True when the checkpoint at the head of the segment can be read.
    pub fn has_checkpoint(&self, header: &SegmentHeader) -> bool {
        self.frames.first().is_some_and(|frame| frame.header.seq == header.first_seq)
    }

    /// The groups that had entries in bad frames, as the segment's footer counts them.
    pub fn hit(&self, footer: &Footer) -> Vec<GroupId> {
        let mut found = BTreeMap::new();
        for record in self.frames.iter().flat_map(|frame| &frame.records) {
            if let Some((start, entries)) = record.run() {
                *found.entry(start.group).or_insert(0) += entries.len() as u64;
            }
        }
        let is_short =
            |(id, range): &&(GroupId, FooterGroup)| found.get(id).copied().unwrap_or(0) < range.entries;
        footer.groups.iter().filter(is_short).map(|(id, _)| *id).collect()
    }
}

/// Reads the frames of a segment up to `limit`. A bad one up to number `durable` had been synced, so there may be more
/// behind it; the first bad one after that is the end.
pub(crate) fn salvage(
    file: &SegmentFile,
    header: &SegmentHeader,
    limit: u64,
    durable: u64,
    bodies: Bodies,
) -> Result<Salvaged, LogError> {
    let (mut frames, mut at, mut bad) = (Vec::new(), FramesEnd::start(header), Vec::new());
    loop {
        let end = file.frames_from(header, at, limit, bodies, |frame| {
            frames.push(frame);
            ControlFlow::Continue(())
        })?;
        if end.next_seq > durable {
            return Ok(Salvaged { frames, end, bad });
        }
        tracing::error!(segment = file.id, offset = end.offset, why = end.why, "bad frame in the log");
        // Where only a payload has rotted the frame still says what was in it, and that entry alone is lost.
        let before = frames.len();
        let whole_directory = file.frames_from(header, end.clone(), limit, Bodies::Skip, |frame| {
            frames.push(frame);
            ControlFlow::Break(())
        })?;
        if frames.len() > before {
            at = whole_directory;
            continue;
        }
        bad.push(end.offset);
        match file.frame_behind(header, &end, limit)? {
            Some(next) => at = next,
            None => return Ok(Salvaged { frames, end, bad }),
        }
    }
}
