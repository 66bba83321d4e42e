//! A frame while it is filled.
//!
//! Its place (segment, offset) is fixed when it is begun, so an entry's place is known as soon as its payload
//! is added; the header is made when the writer takes the frame. Payloads are not copied here, under the lock that all groups
//! share, but by the writer.

use bytes::Bytes;
use undb_types::GroupId;

use crate::entry::{Done, Entry, LogOffset};
use crate::format::{
    CLASS_MIXED, EntryMeta, FRAME_HEADER_LEN, FrameHeader, Record, RunStart, put_entry, put_run_start, salt,
};

/// A new frame has room for this many entries, so that most frames never grow their buffers.
const ENTRIES_RESERVED: usize = 16;
/// The directory bytes reserved for each of those entries.
const DIRECTORY_BYTES_RESERVED: usize = 64;

/// Where a frame goes and what it is called.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub log_id: u64,
    pub segment: u64,
    pub offset: u64,
    pub seq: u64,
    pub incarnation: u64,
}

/// A frame's parts, and whose they are.
pub(crate) struct Frame {
    pub place: Place,
    /// Blank until finished.
    header: [u8; FRAME_HEADER_LEN],
    /// The payloads, back to back, each with its offset in the segment file.
    body: Vec<(u64, Bytes)>,
    directory: Vec<u8>,
    /// Groups with entries in this frame.
    pub groups: Vec<GroupId>,
    pub payload_bytes: usize,
}

pub(crate) struct FrameBuilder {
    pub frame: Frame,
    pub dones: Vec<Answer>,
}

/// A callback and what it will be told.
pub(crate) struct Answer {
    pub done: Done,
    /// `None`: success, once durable.
    pub error: Option<crate::LogError>,
}

impl FrameBuilder {
    pub fn new(place: Place) -> Self {
        let frame = Frame {
            place,
            header: [0; FRAME_HEADER_LEN],
            body: Vec::with_capacity(ENTRIES_RESERVED),
            directory: Vec::with_capacity(ENTRIES_RESERVED * DIRECTORY_BYTES_RESERVED),
            groups: Vec::with_capacity(ENTRIES_RESERVED),
            payload_bytes: 0,
        };
        FrameBuilder { frame, dones: Vec::with_capacity(ENTRIES_RESERVED) }
    }

    /// Length of the frame if it were finished now.
    pub fn len(&self) -> usize {
        self.frame.len()
    }

    pub fn has_records(&self) -> bool {
        !self.frame.directory.is_empty()
    }

    pub fn record(&mut self, record: &Record) {
        record.encode(&mut self.frame.directory);
    }

    /// Adds entries with their payloads, unless a cold frame has those. Gives where the first lies.
    pub fn run(
        &mut self,
        start: &RunStart,
        run: &[Entry],
        crcs: &[u32],
        cold: Option<LogOffset>,
    ) -> LogOffset {
        let frame = &mut self.frame;
        put_run_start(&mut frame.directory, start, run.len(), cold);
        if frame.groups.last() != Some(&start.group) {
            frame.groups.push(start.group);
        }
        let first = cold.unwrap_or(LogOffset { segment: frame.place.segment, offset: frame.body_end() });
        let mut offset = first.offset;
        for (Entry { kind, payload, .. }, crc) in run.iter().zip(crcs) {
            let crc = crc ^ salt(frame.place.log_id, first.segment, offset);
            put_entry(&mut frame.directory, EntryMeta { kind: *kind, len: payload.len() as u32, crc });
            if cold.is_none() {
                frame.add(payload.clone());
            }
            offset += payload.len() as u64;
        }
        first
    }

    /// Fills the header in: the complete frame, and who waits for it.
    pub fn finish(self, durable_seq: u64) -> (Frame, Vec<Answer>) {
        let FrameBuilder { mut frame, dones } = self;
        let Place { log_id, segment, offset, seq, incarnation } = frame.place;
        let header = FrameHeader {
            class: CLASS_MIXED,
            segment,
            offset,
            seq,
            durable_seq,
            incarnation,
            body_len: frame.payload_bytes as u32,
            dir_len: frame.directory.len() as u32,
            dir_crc: FrameHeader::directory_crc(log_id, segment, offset, &frame.directory),
        };
        frame.header = header.encode(log_id);
        (frame, dones)
    }
}

impl Frame {
    fn body_end(&self) -> u64 {
        self.place.offset + (FRAME_HEADER_LEN + self.payload_bytes) as u64
    }

    fn add(&mut self, payload: Bytes) {
        let offset = self.body_end();
        self.payload_bytes += payload.len();
        self.body.push((offset, payload));
    }

    pub fn len(&self) -> usize {
        FRAME_HEADER_LEN + self.payload_bytes + self.directory.len()
    }

    pub fn entries(&self) -> u64 {
        self.body.len() as u64
    }

    /// Where the frame ends in the segment file.
    pub fn end(&self) -> u64 {
        self.place.offset + self.len() as u64
    }

    /// The bytes of a finished frame, in their pieces.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let payloads = self.body.iter().map(|(_, payload)| &payload[..]);
        [&self.header[..]].into_iter().chain(payloads).chain([&self.directory[..]])
    }

    /// Appends them.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.parts().for_each(|part| out.extend_from_slice(part));
    }

    /// `len` bytes at `offset` of the segment in their pieces, if they are a part of this frame's body.
    pub fn slices(&self, segment: u64, offset: u64, len: usize) -> Option<Vec<Bytes>> {
        let (begin, end) = (self.place.offset + FRAME_HEADER_LEN as u64, offset.checked_add(len as u64)?);
        if segment != self.place.segment || offset < begin || end > self.body_end() {
            return None;
        }
        let first = self.body.partition_point(|(at, payload)| at + payload.len() as u64 <= offset);
        let inside = self.body[first..].iter().take_while(|(at, _)| *at < end);
        let slice = |(at, payload): &(u64, Bytes)| {
            payload.slice(offset.saturating_sub(*at) as usize..payload.len().min((end - at) as usize))
        };
        Some(inside.map(slice).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_of_the_body_reads_before_it_is_written_as_it_will_be_written() {
        let mut frame =
            FrameBuilder::new(Place { log_id: 1, segment: 2, offset: 100, seq: 3, incarnation: 4 });
        for payload in ["first", "", "second", "3"] {
            frame.frame.add(payload.into());
        }
        let ((frame, _), mut file) = (frame.finish(2), vec![0; 100]);
        frame.put(&mut file);
        assert_eq!(file.len() as u64, frame.end());
        let body = 100 + FRAME_HEADER_LEN..=100 + FRAME_HEADER_LEN + 12;
        for (from, to) in (99..file.len()).flat_map(|from| (from..file.len()).map(move |to| (from, to))) {
            let expected = (body.contains(&from) && body.contains(&to)).then(|| file[from..to].to_vec());
            assert_eq!(frame.slices(2, from as u64, to - from).map(|parts| parts.concat()), expected);
        }
        assert_eq!(frame.slices(1, *body.start() as u64, 1), None);
    }
}
