//! Reading a segment file frame by frame. Never writes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use undb_vfs::{Advice, File, Fs, OpenHow, is_unreadable};

use crate::files::segment_path;
use crate::format::{
    EntryMeta, FOOTER_TRAILER_LEN, FRAME_HEADER_LEN, FRAME_MAGIC, Footer, FrameHeader, HeaderError, Record,
    RunStart, SEGMENT_HEADER_LEN, SegmentHeader, durable_seq_of_plausible, end_marker, salt,
};
use crate::{LogError, LogOffset};

const READ_AHEAD: usize = 64 * 1024;
/// Where every byte is wanted.
const READ_AHEAD_BODIES: usize = 256 * 1024;
const SEARCH_CHUNK: usize = 1024 * 1024;
/// What a disk loses at once.
const SECTOR_LEN: u64 = 4096;

/// A whole header in the wrong file: no crash does that.
pub(crate) const MISPLACED: &str = "segment header names another segment than the file";

/// An open segment file, and what its head says.
pub(crate) struct SegmentFile {
    pub id: u64,
    pub path: PathBuf,
    pub file: Arc<dyn File>,
    pub len: u64,
    pub header: Result<SegmentHeader, &'static str>,
    bad_sectors: BadSectors,
    /// Offset and length of what could not be read, and was given as zeros.
    zeroed: RefCell<BTreeSet<(u64, usize)>>,
}

/// What stands where the disk does not give the bytes any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BadSectors {
    Error,
    Zeros,
}

/// A frame without its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScannedFrame {
    pub header: FrameHeader,
    pub records: Vec<Record>,
}

/// Where the good frames end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FramesEnd {
    pub offset: u64,
    /// What the next frame would be called.
    pub next_seq: u64,
    /// Why there is no good frame at `offset`.
    pub why: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bodies {
    Verify,
    /// Into the window, and no more.
    Read,
    Skip,
}

impl FramesEnd {
    /// Before the first frame of a segment.
    pub fn start(header: &SegmentHeader) -> Self {
        FramesEnd { offset: SEGMENT_HEADER_LEN as u64, next_seq: header.first_seq, why: String::new() }
    }
}

impl SegmentFile {
    pub fn open(fs: &dyn Fs, dir: &Path, id: u64) -> Result<Self, LogError> {
        Self::open_with(fs, dir, id, BadSectors::Error)
    }

    /// The same with zeros for what is on a bad sector: they are a bad frame, header or footer like any other.
    ///
    /// IMPORTANT: at the end of the last segment zeros look like the tail of a crash. Ask [`SegmentFile::is_spoilt`], and
    /// [`SegmentFile::check_steady`] when all is read.
    pub fn open_to_salvage(fs: &dyn Fs, dir: &Path, id: u64) -> Result<Self, LogError> {
        Self::open_with(fs, dir, id, BadSectors::Zeros)
    }

    fn open_with(fs: &dyn Fs, dir: &Path, id: u64, bad_sectors: BadSectors) -> Result<Self, LogError> {
        let path = segment_path(dir, id);
        let file = fs.open(&path, OpenHow::Read).map_err(LogError::io("open", &path))?;
        let len = file.len().map_err(LogError::io("measure", &path))?;
        let mut segment = SegmentFile {
            id,
            path,
            file,
            len,
            header: Err("segment header"),
            bad_sectors,
            zeroed: RefCell::default(),
        };
        let head = segment.read(0, len.min(SEGMENT_HEADER_LEN as u64) as usize)?;
        segment.header = match SegmentHeader::decode(&head) {
            Ok(header) if header.segment == id => Ok(header),
            Ok(_) => Err(MISPLACED),
            Err(HeaderError::Bad(what)) => Err(what),
            Err(HeaderError::Newer(found)) => {
                let supported = crate::format::FORMAT_VERSION;
                return Err(LogError::NewerFormat { path: segment.path, found, supported });
            }
        };
        Ok(segment)
    }

    pub fn corrupt(&self, offset: u64, what: impl Into<String>) -> LogError {
        LogError::Corrupt { segment: self.id, offset, what: what.into() }
    }

    pub fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, LogError> {
        let mut bytes = vec![0; len];
        let read = match self.file.read_exact_at(&mut bytes, offset) {
            Err(error) if self.bad_sectors == BadSectors::Zeros && is_unreadable(&error) => {
                self.read_by_sector(&mut bytes, offset)
            }
            read => read,
        };
        read.map_err(LogError::io("read", &self.path))?;
        Ok(bytes)
    }

    /// True when the frame that should begin at `at`, or a part of it, lies on a bad sector: nobody knows whether it
    /// was there.
    pub fn is_spoilt(&self, at: u64, log_id: u64) -> Result<bool, LogError> {
        let left = self.len.saturating_sub(at);
        if left == 0 {
            return Ok(false);
        }
        let head = self.read(at, left.min(FRAME_HEADER_LEN as u64) as usize)?;
        let frame_len =
            FrameHeader::decode(&head, log_id, self.id, at).map_or(0, |header| header.frame_len());
        let mut bytes = vec![0; left.min(frame_len.max(FRAME_HEADER_LEN as u64)) as usize];
        match self.file.read_exact_at(&mut bytes, at) {
            Err(error) if is_unreadable(&error) => Ok(true),
            read => read.map(|()| false).map_err(LogError::io("read", &self.path)),
        }
    }

    /// True when something was given as zeros since the last [`SegmentFile::check_steady`].
    pub fn has_met_bad_sector(&self) -> bool {
        !self.zeroed.borrow().is_empty()
    }

    /// Fails if something that was given as zeros can be read now. The disk was only away then, and who went on would cut off
    /// good frames.
    pub fn check_steady(&self) -> Result<(), LogError> {
        for (offset, len) in self.zeroed.take() {
            if self.file.read_exact_at(&mut vec![0; len], offset).is_ok() {
                let why =
                    format!("reads at offset {offset} failed intermittently; check the disk and restart");
                return Err(LogError::io("read", &self.path)(io::Error::other(why)));
            }
        }
        Ok(())
    }

    fn read_by_sector(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let mut at = 0;
        while at < bytes.len() {
            let from = offset + at as u64;
            let end = bytes.len().min(at + (SECTOR_LEN - from % SECTOR_LEN) as usize);
            let piece = &mut bytes[at..end];
            match self.file.read_exact_at(piece, from) {
                Err(error) if is_unreadable(&error) => {
                    piece.fill(0);
                    self.zeroed.borrow_mut().insert((from, piece.len()));
                }
                read => read?,
            }
            at = end;
        }
        Ok(())
    }

    /// The footer, when the file ends with a good one.
    pub fn footer(&self, log_id: u64) -> Result<Option<Footer>, LogError> {
        let Some(trailer_at) = self.len.checked_sub(FOOTER_TRAILER_LEN as u64) else { return Ok(None) };
        let trailer = self.read(trailer_at, FOOTER_TRAILER_LEN)?;
        let Some(body_len) = Footer::body_len(&trailer) else { return Ok(None) };
        let Some(begin) = trailer_at.checked_sub(body_len as u64) else { return Ok(None) };
        let bytes = self.read(begin, body_len + FOOTER_TRAILER_LEN)?;
        Ok(Footer::decode(&bytes, log_id, self.id, begin).ok())
    }

    /// Gives every good frame to `each`, in order, until one is bad, `limit` is reached or `each` breaks.
    pub fn frames(
        &self,
        header: &SegmentHeader,
        limit: u64,
        bodies: Bodies,
        each: impl FnMut(ScannedFrame) -> ControlFlow<()>,
    ) -> Result<FramesEnd, LogError> {
        self.frames_from(header, FramesEnd::start(header), limit, bodies, each)
    }

    /// The same from a frame in the middle on.
    pub fn frames_from(
        &self,
        header: &SegmentHeader,
        start: FramesEnd,
        limit: u64,
        bodies: Bodies,
        mut each: impl FnMut(ScannedFrame) -> ControlFlow<()>,
    ) -> Result<FramesEnd, LogError> {
        let mut window = Window::new(self, bodies);
        let mut end = start;
        while end.offset < limit {
            let frame = match read_frame(&mut window, header, &end, limit, bodies)? {
                Ok(frame) => frame,
                Err(why) => {
                    end.why = why;
                    return Ok(end);
                }
            };
            end.offset += frame.header.frame_len();
            end.next_seq += 1;
            if each(frame).is_break() {
                return Ok(end);
            }
        }
        end.why = "end of the frames".into();
        Ok(end)
    }

    /// Gives every frame up to the first bad one to `each`, with its body, which is not verified. One pass over the file.
    pub fn bodies(
        &self,
        header: &SegmentHeader,
        mut each: impl FnMut(&[Record], Bytes),
    ) -> Result<(), LogError> {
        // The kernel would read megabytes ahead, and commits would wait behind them.
        if undb_vfs::is_in_background() {
            self.file.advise(0..self.len, Advice::Random);
        }
        let (mut window, mut at) = (Window::new(self, Bodies::Read), FramesEnd::start(header));
        while let Ok(frame) = read_frame(&mut window, header, &at, self.len, Bodies::Read)? {
            let from = (at.offset - window.start) as usize + FRAME_HEADER_LEN;
            each(&frame.records, window.bytes.slice(from..from + frame.header.body_len as usize));
            at.offset += frame.header.frame_len();
            at.next_seq += 1;
        }
        Ok(())
    }

    /// The highest durable_seq that any frame header behind `from` claims. A header of this log that
    /// validates is believed; without a log id (the segment's header is bad) one that looks like it.
    pub fn durable_evidence(&self, from: u64, log_id: Option<u64>) -> Result<Option<u64>, LogError> {
        let mut highest = None;
        self.search(from, self.len, |bytes, offset| {
            let claim = match log_id {
                Some(id) => FrameHeader::decode(bytes, id, self.id, offset).ok().map(|h| h.durable_seq),
                None => durable_seq_of_plausible(bytes, self.id, offset),
            };
            highest = highest.max(claim);
            ControlFlow::Continue(())
        })?;
        Ok(highest)
    }

    /// Where the next good frame header behind a bad frame is, before `limit`.
    pub fn frame_behind(
        &self,
        header: &SegmentHeader,
        bad: &FramesEnd,
        limit: u64,
    ) -> Result<Option<FramesEnd>, LogError> {
        let follows =
            |frame: &FrameHeader| frame.incarnation == header.incarnation && frame.seq > bad.next_seq;
        let found = self.find_frame(header.log_id, bad.offset + 1..limit, follows)?;
        Ok(found.map(|frame| FramesEnd { offset: frame.offset, next_seq: frame.seq, why: String::new() }))
    }

    /// The first good frame header in a part of the file that `fits`.
    pub fn find_frame(
        &self,
        log_id: u64,
        within: Range<u64>,
        fits: impl Fn(&FrameHeader) -> bool,
    ) -> Result<Option<FrameHeader>, LogError> {
        let mut found = None;
        self.search(within.start, within.end, |bytes, offset| {
            found = FrameHeader::decode(bytes, log_id, self.id, offset).ok().filter(&fits);
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(found)
    }

    /// Gives what stands at every place between `from` and `end` where a frame may begin to `each`, until that breaks.
    fn search(
        &self,
        from: u64,
        end: u64,
        mut each: impl FnMut(&[u8], u64) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        let mut at = from;
        while at + (FRAME_HEADER_LEN as u64) <= end {
            let take = (end - at).min(SEARCH_CHUNK as u64) as usize;
            let chunk = self.read(at, take)?;
            let last = take - FRAME_HEADER_LEN;
            let mut i = 0;
            while let Some(skip) = chunk[i..=last].iter().position(|byte| *byte == FRAME_MAGIC[0]) {
                i += skip;
                if each(&chunk[i..i + FRAME_HEADER_LEN], at + i as u64).is_break() {
                    return Ok(());
                }
                i += 1;
                if i > last {
                    break;
                }
            }
            // Pieces overlap, so that a header on the seam is seen.
            at += last as u64 + 1;
        }
        Ok(())
    }

    /// True when no frame was begun at `from`: the last end marker stands there, or nothing but zeros.
    pub fn ends_at(&self, from: u64, log_id: u64) -> Result<bool, LogError> {
        let marker = end_marker(log_id, self.id, from);
        if from + marker.len() as u64 <= self.len && self.read(from, marker.len())? == marker {
            // A frame that has lost its first sector leaves the marker before it standing, and its own further on.
            let mut is_last = true;
            self.search(from + 1, self.len, |bytes, offset| {
                is_last = !bytes.starts_with(&end_marker(log_id, self.id, offset));
                if is_last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            return Ok(is_last);
        }
        let mut at = from;
        while at < self.len {
            let take = (self.len - at).min(SEARCH_CHUNK as u64) as usize;
            if self.read(at, take)?.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
            at += take as u64;
        }
        Ok(true)
    }
}

/// A part of the file in memory, so that small frames do not cost a read each.
struct Window<'a> {
    segment: &'a SegmentFile,
    start: u64,
    bytes: Bytes,
    ahead: usize,
}

impl<'a> Window<'a> {
    fn new(segment: &'a SegmentFile, bodies: Bodies) -> Self {
        let ahead = if bodies == Bodies::Read { READ_AHEAD_BODIES } else { READ_AHEAD };
        Window { segment, start: 0, bytes: Bytes::new(), ahead }
    }

    /// `len` bytes at `offset`, or `None` when the file ends before.
    fn get(&mut self, offset: u64, len: usize) -> Result<Option<&[u8]>, LogError> {
        let file_len = self.segment.len;
        if offset.checked_add(len as u64).is_none_or(|end| end > file_len) {
            return Ok(None);
        }
        let have = offset.checked_sub(self.start).map_or(self.bytes.len(), |skip| skip as usize);
        if have > self.bytes.len() || self.bytes.len() - have < len {
            let ahead = (len.max(self.ahead) as u64).min(file_len - offset) as usize;
            undb_vfs::yield_disk();
            self.bytes = self.segment.read(offset, ahead)?.into();
            self.start = offset;
        }
        let from = (offset - self.start) as usize;
        Ok(self.bytes.get(from..from + len))
    }
}

/// The frame at `at`, or why there is none. An I/O error is neither.
fn read_frame(
    window: &mut Window<'_>,
    segment: &SegmentHeader,
    at: &FramesEnd,
    limit: u64,
    bodies: Bodies,
) -> Result<Result<ScannedFrame, String>, LogError> {
    let (log_id, id, offset) = (segment.log_id, segment.segment, at.offset);
    let Some(bytes) = window.get(offset, FRAME_HEADER_LEN)? else {
        return Ok(Err("frame header truncated".into()));
    };
    let header = match FrameHeader::decode(bytes, log_id, id, offset) {
        Ok(header) => header,
        Err(why) => return Ok(Err(why.into())),
    };
    // A frame that was cut has a good checksum, and does not belong here any more.
    if header.incarnation != segment.incarnation || header.seq != at.next_seq {
        return Ok(Err(format!(
            "frame {} of incarnation {} where {} of {} belongs",
            header.seq, header.incarnation, at.next_seq, segment.incarnation
        )));
    }
    if offset.checked_add(header.frame_len()).is_none_or(|end| end > limit) {
        return Ok(Err("frame truncated".into()));
    }
    if bodies == Bodies::Read {
        // All of it, or the window would jump to the directory and back.
        window.get(offset, header.frame_len() as usize)?;
    }
    let body_at = offset + FRAME_HEADER_LEN as u64;
    let directory_at = body_at + u64::from(header.body_len);
    let Some(directory) = window.get(directory_at, header.dir_len as usize)? else {
        return Ok(Err("frame directory truncated".into()));
    };
    if FrameHeader::directory_crc(log_id, id, offset, directory) != header.dir_crc {
        return Ok(Err("frame directory checksum".into()));
    }
    let records = match Record::decode_all(directory) {
        Ok(records) => records,
        Err(why) => return Ok(Err(format!("frame directory: {why}"))),
    };
    if body_len(&records) != u64::from(header.body_len) {
        return Ok(Err("entries and body differ in length".into()));
    }
    if bodies == Bodies::Verify {
        let Some(body) = window.get(body_at, header.body_len as usize)? else {
            return Ok(Err("frame body truncated".into()));
        };
        if let Err(index) = verify_body(segment, body_at, &records, body) {
            return Ok(Err(format!("checksum of entry {index}")));
        }
    }
    Ok(Ok(ScannedFrame { header, records }))
}

fn body_len(records: &[Record]) -> u64 {
    let len = |record: &Record| match record {
        Record::Entries { entries, .. } => entries.iter().map(|entry| u64::from(entry.len)).sum(),
        _ => 0,
    };
    records.iter().map(len).sum()
}

/// Checks every payload; the index of the first bad one.
fn verify_body(segment: &SegmentHeader, body_at: u64, records: &[Record], body: &[u8]) -> Result<(), u64> {
    let mut done = 0;
    for record in records {
        let Record::Entries { start, entries } = record else { continue };
        let at = LogOffset { segment: segment.segment, offset: body_at + done as u64 };
        done += verify_run(segment.log_id, at, start, entries, &body[done..])?;
    }
    Ok(())
}

/// The same for one run, whose payloads were read from `at` on. Gives their length.
pub(crate) fn verify_run(
    log_id: u64,
    at: LogOffset,
    start: &RunStart,
    entries: &[EntryMeta],
    bytes: &[u8],
) -> Result<usize, u64> {
    entries.iter().zip(start.index..).try_fold(0, |done, (entry, index)| {
        let payload = bytes.get(done..done + entry.len as usize).ok_or(index)?;
        let is_whole =
            crc32c::crc32c(payload) ^ salt(log_id, at.segment, at.offset + done as u64) == entry.crc;
        is_whole.then_some(done + payload.len()).ok_or(index)
    })
}

/// The segments of a directory, ascending.
pub(crate) fn list_segments(fs: &dyn Fs, dir: &std::path::Path) -> Result<Vec<u64>, LogError> {
    let names = match fs.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(LogError::io("list", dir)(error)),
    };
    let mut ids: Vec<u64> = names.iter().filter_map(|name| crate::files::segment_of(name)).collect();
    ids.sort_unstable();
    Ok(ids)
}
