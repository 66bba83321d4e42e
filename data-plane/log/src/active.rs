//! A segment that frames are being placed in. Pure.

use std::collections::BTreeMap;

use undb_types::GroupId;

use crate::format::{FRAME_HEADER_LEN, Footer, FooterGroup, Record, SEGMENT_HEADER_LEN, SegmentHeader};
use crate::frame::{FrameBuilder, Place};

pub(crate) struct Active {
    pub header: SegmentHeader,
    /// Where the open frame begins, or the next one.
    pub next_offset: u64,
    pub next_seq: u64,
    /// Frames behind checkpoint and mark.
    pub frames: u64,
    pub groups: BTreeMap<GroupId, FooterGroup>,
    pub open: Option<FrameBuilder>,
}

/// A segment to begin: header and checkpoint, a sync, then the mark that proves it.
pub(crate) struct Begin {
    pub header: SegmentHeader,
    pub checkpoint: FrameBuilder,
    pub mark: FrameBuilder,
}

impl Active {
    /// With nothing in it but its header.
    pub fn new(header: SegmentHeader) -> Self {
        let (next_offset, next_seq) = (SEGMENT_HEADER_LEN as u64, header.first_seq);
        Active { header, next_offset, next_seq, frames: 0, groups: BTreeMap::new(), open: None }
    }

    pub fn id(&self) -> u64 {
        self.header.segment
    }

    /// Places its first two frames.
    pub fn begin(&mut self, records: impl IntoIterator<Item = Record>) -> Begin {
        let mut checkpoint = self.next_frame();
        records.into_iter().for_each(|record| checkpoint.record(&record));
        self.next_offset += checkpoint.len() as u64;
        let mark = self.next_frame();
        self.next_offset += mark.len() as u64;
        Begin { header: self.header, checkpoint, mark }
    }

    fn next_frame(&mut self) -> FrameBuilder {
        let SegmentHeader { log_id, segment, incarnation, .. } = self.header;
        self.next_seq += 1;
        FrameBuilder::new(Place {
            log_id,
            segment,
            offset: self.next_offset,
            seq: self.next_seq - 1,
            incarnation,
        })
    }

    /// The open frame, or a new one.
    pub fn frame(&mut self) -> &mut FrameBuilder {
        let frame = self.open.take().unwrap_or_else(|| {
            self.frames += 1;
            self.next_frame()
        });
        self.open.insert(frame)
    }

    pub fn close_frame(&mut self) -> Option<FrameBuilder> {
        self.open.take().inspect(|frame| self.next_offset += frame.len() as u64)
    }

    /// True when `bytes` more would make it too long. Its first frame may have any size.
    pub fn is_full(&self, bytes: usize, segment_bytes: u64) -> bool {
        let frame_len = self.open.as_ref().map_or(FRAME_HEADER_LEN, FrameBuilder::len);
        self.frames > 0 && self.next_offset + (frame_len + bytes) as u64 > segment_bytes
    }

    /// If it ended here. No frame may be open.
    pub fn footer(&self) -> Footer {
        Footer {
            segment: self.id(),
            frames_end: self.next_offset,
            first_seq: self.header.first_seq,
            last_seq: self.next_seq - 1,
            incarnation: self.header.incarnation,
            groups: self.groups.iter().map(|(group, range)| (*group, *range)).collect(),
        }
    }
}
