//! Cold segments at an open. They are never cut or sealed here: nothing in them counts unless a main segment or a pointer names it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use undb_vfs::Fs;

use super::FoundSegment;
use crate::LogError;
use crate::format::{CLASS_COLD, Record, SegmentHeader};
use crate::salvage::Salvaged;
use crate::scan::{FramesEnd, MISPLACED, ScannedFrame, SegmentFile, verify_run};

/// Parts of cold segments, by their ids.
pub(crate) type Parts = BTreeMap<u64, Vec<Range<u64>>>;

/// One read a file. `like` stands in for a header that is torn or has rotted.
pub(super) fn find(fs: &dyn Fs, dir: &Path, id: u64, like: SegmentHeader) -> Result<FoundSegment, LogError> {
    let file = SegmentFile::open_to_salvage(fs, dir, id)?;
    if file.header == Err(MISPLACED) {
        return Err(file.corrupt(0, MISPLACED));
    }
    let header = file.header.unwrap_or(SegmentHeader { segment: id, class: CLASS_COLD, ..like });
    if header.log_id != like.log_id {
        return Err(LogError::Foreign { segment: id, found: header.log_id, expected: like.log_id });
    }
    Ok(FoundSegment { header, bytes: file.len, has_entries: true })
}

/// The cold segments of a log.
pub(super) struct Cold<'a> {
    pub fs: &'a dyn Fs,
    pub dir: &'a Path,
    pub log_id: u64,
    /// Ascending.
    pub ids: &'a [u64],
}

/// Of a frame's cold payloads.
struct Fault {
    why: String,
    /// They lie on a bad sector, so nothing says that the crash tore them: the frame may have been acknowledged.
    is_spoilt: bool,
}

impl Cold<'_> {
    pub fn has(&self, id: u64) -> bool {
        self.ids.binary_search(&id).is_ok()
    }

    /// Ends the last main segment before its first frame behind `durable` whose cold payloads are not whole. Gives where those of
    /// the others lie: they may be in the page cache only.
    pub fn cut_torn(&self, found: &mut Salvaged, durable: Option<u64>) -> Result<Parts, LogError> {
        let proven = found.proven().max(durable);
        let mut parts = Parts::new();
        for (nth, frame) in
            found.frames.iter().enumerate().filter(|(_, frame)| Some(frame.header.seq) > proven)
        {
            if let Some(Fault { why, is_spoilt }) = self.fault_of(frame, &mut parts)? {
                found.bad.extend(is_spoilt.then_some(frame.header.offset));
                found.end = FramesEnd { offset: frame.header.offset, next_seq: frame.header.seq, why };
                found.frames.truncate(nth);
                break;
            }
        }
        Ok(parts)
    }

    fn fault_of(&self, frame: &ScannedFrame, good: &mut Parts) -> Result<Option<Fault>, LogError> {
        for record in &frame.records {
            let Record::ColdEntries { start, entries, at } = record else { continue };
            // IMPORTANT: its name was durable before this frame was written. So it was deleted, which proves the frame durable.
            if !self.has(at.segment) {
                continue;
            }
            let file = SegmentFile::open_to_salvage(self.fs, self.dir, at.segment)?;
            // Forgets a bad sector under its header, which says nothing about these payloads.
            file.check_steady()?;
            let len: u64 = entries.iter().map(|entry| u64::from(entry.len)).sum();
            // A file that was not preallocated may end before.
            let from = at.offset.min(file.len);
            let payloads = file.read(from, len.min(file.len - from) as usize)?;
            let is_spoilt = file.has_met_bad_sector();
            file.check_steady()?;
            if let Err(index) = verify_run(self.log_id, *at, start, entries, &payloads) {
                return Ok(Some(Fault {
                    why: format!("checksum of entry {index} in segment {}", at.segment),
                    is_spoilt,
                }));
            }
            good.entry(at.segment).or_default().push(at.offset..at.offset + len);
        }
        Ok(None)
    }
}
