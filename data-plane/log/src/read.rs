//! Reading entries and bytes, and the life of segments.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use undb_types::GroupId;
use undb_vfs::{Advice, File};

use crate::LogError;
use crate::entry::{Entry, EntryHead, SegmentInfo};
use crate::files::Files;
use crate::format::{COLD_IDS, Record, is_cold};
use crate::group::Location;
use crate::log::Log;
use crate::scan::{Bodies, SegmentFile};
use crate::state::{Segment, State};

/// Entries that begin within one such part of a segment are neighbours.
const WINDOW_BYTES: u64 = 128 << 10;

/// Describes segments, except for those that are being deleted.
fn describe<'a>(
    state: &'a State,
    segments: impl Iterator<Item = (&'a u64, &'a Segment)>,
) -> impl Iterator<Item = SegmentInfo> {
    let now_ms = (state.now_ms)();
    segments.filter(|(_, segment)| !segment.deleting).map(move |(id, segment)| SegmentInfo {
        id: *id,
        bytes: segment.bytes,
        sealed: segment.sealed,
        purgeable: segment.purgeable(state.durable_seq),
        live_entries: segment.live,
        pins: segment.pins,
        class: segment.class,
        age: Duration::from_millis(now_ms.saturating_sub(segment.created_ms)),
    })
}

/// An entry that was asked for: its payload, or where it lies.
struct Wanted {
    index: u64,
    at: Location,
    payload: Option<Bytes>,
}

impl Log {
    /// The entries of a range that are there, in order, while their payloads stay within `bytes_max`; at
    /// least one if there is one. Payloads that are not in memory are read and verified.
    pub fn read(&self, id: GroupId, range: Range<u64>, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        let (wanted, pinned) = {
            let mut state = self.shared().state.lock();
            let wanted: Vec<Wanted> = choose(&state, id, range, bytes_max).collect();
            let mut pinned: Vec<u64> =
                wanted.iter().filter(|w| w.payload.is_none()).map(|w| w.at.segment).collect();
            pinned.dedup();
            for segment in &pinned {
                pin(&mut state, *segment);
            }
            (wanted, pinned)
        };
        let entries = self.fill(wanted);
        if !pinned.is_empty() {
            let mut state = self.shared().state.lock();
            pinned.iter().for_each(|segment| unpin(&mut state, *segment));
        }
        entries
    }

    /// The same without touching a file, for threads that must not wait for one: `None` if a payload is not
    /// in memory.
    pub fn read_cached(&self, id: GroupId, range: Range<u64>, bytes_max: usize) -> Option<Vec<Entry>> {
        let state = self.shared().state.lock();
        let mut entries = Vec::new();
        for Wanted { index, at, payload } in choose(&state, id, range, bytes_max) {
            entries.push(Entry { id: at.log_id(index), kind: at.kind, payload: payload? });
        }
        Some(entries)
    }

    /// What [`Log::read`] would give now, for those who make room for it first. No file is touched.
    pub fn heads(&self, id: GroupId, range: Range<u64>, bytes_max: usize) -> Vec<EntryHead> {
        let state = self.shared().state.lock();
        let head = |Wanted { index, at, .. }| EntryHead {
            id: at.log_id(index),
            kind: at.kind,
            len: at.len as usize,
        };
        choose(&state, id, range, bytes_max).map(head).collect()
    }

    /// Reads the payloads that are not in memory; neighbours with one read.
    fn fill(&self, mut wanted: Vec<Wanted>) -> Result<Vec<Entry>, LogError> {
        self.read_ahead(&wanted);
        let mut i = 0;
        while i < wanted.len() {
            if wanted[i].payload.is_some() {
                i += 1;
                continue;
            }
            let (segment, offset) = (wanted[i].at.segment, wanted[i].at.offset);
            if wanted[i].at.is_lost() {
                let what = format!("entry {} was in a corrupted frame", wanted[i].index);
                return Err(LogError::Corrupt { segment, offset, what });
            }
            // What was appended together lies together: a follower that lags costs a read a batch, not one an entry.
            let mut end = offset;
            let mut next = i;
            while let Some(Wanted { at, payload: None, .. }) = wanted.get(next)
                && (at.segment, at.offset) == (segment, end)
            {
                end += u64::from(at.len);
                next += 1;
            }
            let bytes = self.read_at(segment, offset, (end - offset) as usize)?;
            for entry in &mut wanted[i..next] {
                let from = (entry.at.offset - offset) as usize;
                let payload = bytes.slice(from..from + entry.at.len as usize);
                if crc32c::crc32c(&payload) != entry.at.crc {
                    let what = format!("checksum of entry {}", entry.index);
                    return Err(LogError::Corrupt { segment, offset: entry.at.offset, what });
                }
                entry.payload = Some(payload);
            }
            i = next;
        }
        let entry = |wanted: Wanted| Entry {
            id: wanted.at.log_id(wanted.index),
            kind: wanted.at.kind,
            payload: wanted.payload.unwrap_or_default(),
        };
        Ok(wanted.into_iter().map(entry).collect())
    }

    /// The entries of a group lie between those of others: all are asked of the disk at once, neighbours as one piece.
    fn read_ahead(&self, wanted: &[Wanted]) {
        let mut on_disk: Vec<_> = wanted.iter().filter(|w| w.payload.is_none()).map(|w| w.at).collect();
        on_disk.sort_by_key(|at| at.segment);
        let window = |at: &Location| (at.segment, at.offset / WINDOW_BYTES);
        for near in on_disk.chunk_by(|a, b| window(a) == window(b)) {
            let (first, last) = (near[0], near[near.len() - 1]);
            let end = last.offset + u64::from(last.len);
            if let Some(file) = self.file_with(first.segment, end) {
                file.advise(first.offset..end, Advice::WillNeed);
            }
        }
    }

    /// Bytes of a segment, for pointers into it. Not verified: a pointer's record carries its own checksum.
    pub fn read_at(&self, segment: u64, offset: u64, len: usize) -> Result<Bytes, LogError> {
        let shared = self.shared();
        let end = offset.checked_add(len as u64);
        if end.is_none_or(|end| !shared.files.is_written(segment, end)) {
            let pieces = shared.state.lock().unwritten(segment, offset, len);
            if let Some(pieces) = pieces {
                return Ok(pieces.concat().into());
            }
        }
        shared.files.read(segment, offset, len).map(Bytes::from)
    }

    /// The file of a segment, if its bytes up to `end` are in there. IMPORTANT: only for callers who know that the segment is not
    /// deleted while they read, since its file may become another one.
    pub fn file_with(&self, segment: u64, end: u64) -> Option<Arc<dyn File>> {
        let files = &self.shared().files;
        files.is_written(segment, end).then(|| files.get(segment).ok())?
    }

    /// Gives the entries of a sealed segment up to its first bad frame to `visit`, whether they still count or not: whose each is,
    /// and its payload. Not verified.
    pub fn payloads(&self, segment: u64, mut visit: impl FnMut(GroupId, &Bytes)) -> Result<(), LogError> {
        let Files { fs, dir, .. } = &self.shared().files;
        let file = SegmentFile::open(&**fs, dir, segment)?;
        let head = file.header.map_err(|what| file.corrupt(0, what))?;
        file.bodies(&head, |records, mut body| {
            for record in records {
                let Record::Entries { start, entries } = record else { continue };
                entries.iter().for_each(|entry| visit(start.group, &body.split_to(entry.len as usize)));
            }
        })
    }

    /// The segments that are there, ascending.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let state = self.shared().state.lock();
        describe(&state, state.segments.iter()).collect()
    }

    /// The newest main segments, and then the newest cold ones. Each kind is listed from its newest segment on, until it has
    /// more than `bytes`. Older segments cost nothing.
    pub fn newest_segments(&self, bytes: u64) -> Vec<SegmentInfo> {
        let state = self.shared().state.lock();
        let mut newest = Vec::new();
        for kind in [state.segments.range(..COLD_IDS), state.segments.range(COLD_IDS..)] {
            let mut listed_bytes = 0;
            newest.extend(describe(&state, kind.rev()).take_while(|segment| {
                let is_needed = listed_bytes <= bytes;
                listed_bytes += segment.bytes;
                is_needed
            }));
        }
        newest
    }

    /// The number of segments.
    pub fn segment_count(&self) -> usize {
        self.shared().state.lock().segments.len()
    }

    /// The number of segment files that are kept open for reads.
    pub fn open_files(&self) -> usize {
        self.shared().files.open_count()
    }

    /// The groups that have entries in a sealed segment, whether they still count or not.
    pub fn groups_in(&self, segment: u64) -> Result<Vec<GroupId>, LogError> {
        let Files { fs, dir, .. } = &self.shared().files;
        let file = SegmentFile::open(&**fs, dir, segment)?;
        if let Some(footer) = file.footer(self.shared().log_id)? {
            return Ok(footer.groups.into_iter().map(|(group, _)| group).collect());
        }
        let no_footer = || file.corrupt(file.len, "no footer");
        if !is_cold(segment) {
            return Err(no_footer());
        }
        // A cold one that was being written at a crash never gets a footer.
        let (head, mut groups) = (file.header.map_err(|what| file.corrupt(0, what))?, Vec::new());
        let end = file.frames(&head, file.len, Bodies::Skip, |frame| {
            groups.extend(frame.records.iter().filter_map(Record::run).map(|(start, _)| start.group));
            ControlFlow::Continue(())
        })?;
        groups.sort_unstable();
        groups.dedup();
        file.ends_at(end.offset, head.log_id)?.then_some(groups).ok_or_else(no_footer)
    }

    /// Keeps a segment's file until [`Log::unpin`]; false: it is gone.
    pub fn pin(&self, segment: u64) -> bool {
        pin(&mut self.shared().state.lock(), segment)
    }

    /// Ends one pin.
    pub fn unpin(&self, segment: u64) {
        unpin(&mut self.shared().state.lock(), segment);
    }

    /// Deletes a segment's file. False: refused, since it is not sealed, a group still counts on an entry in
    /// it (or what says that none does is not durable yet), or it is pinned. True: it is gone, durably.
    pub fn delete_segment(&self, id: u64) -> Result<bool, LogError> {
        let shared = self.shared();
        let bytes = {
            let mut state = shared.state.lock();
            if let Some(why) = &state.poisoned {
                return Err(LogError::Poisoned(why.clone()));
            }
            let durable_seq = state.durable_seq;
            let Some(segment) = state.segments.get_mut(&id) else { return Ok(true) };
            if !segment.purgeable(durable_seq) || segment.pins > 0 || segment.deleting {
                return Ok(false);
            }
            segment.deleting = true;
            segment.bytes
        };
        // A short file would have to grow with every sync, which is slower than a new one.
        let is_full_size = bytes.abs_diff(self.segment_bytes()) <= self.segment_bytes() / 8;
        // Also one that will not be kept: it goes in steps, and a crash must not leave half a segment.
        let spare = shared.spares.name_for(id);
        // Without the lock: a large file takes long to go. Whoever would pin it sees `deleting`.
        let files = &shared.files;
        files.forget(id);
        let path = files.path(id);
        // A new name may need room on the disk; an unlink never does.
        let spare = spare.filter(|spare| files.recycle(id, spare).is_ok());
        if spare.is_none()
            && let Err(error) = files.remove(id)
        {
            if let Some(segment) = shared.state.lock().segments.get_mut(&id) {
                segment.deleting = false;
            }
            return Err(LogError::io("remove", path)(error));
        }
        shared.state.lock().segments.remove(&id);
        shared.work.notify_one();
        undb_vfs::yield_disk();
        files.fs.sync_dir(&files.dir).map_err(LogError::io("sync", &files.dir))?;
        match spare {
            Some(spare) if is_full_size && shared.spares.is_short() => shared.spares.add(spare),
            Some(spare) => shared.spares.delete(&spare),
            None => {}
        }
        Ok(true)
    }

    /// From now on the files of so many deleted segments are kept, to become new segments. At open: none.
    pub fn keep_spares(&self, count: usize) {
        self.shared().spares.keep(count);
    }

    /// Bytes of the spare files, about.
    pub fn spare_bytes(&self) -> u64 {
        self.shared().spares.count() as u64 * self.segment_bytes()
    }

    /// The size at which a segment ends.
    pub fn segment_bytes(&self) -> u64 {
        self.shared().options.segment_bytes
    }

    /// Payload bytes of the group's entries that are not purged.
    pub fn retained_bytes(&self, group: GroupId) -> u64 {
        self.shared().state.lock().groups.get(&group).map_or(0, |group| group.live_bytes)
    }

    /// Bytes in use in all segments.
    pub fn total_bytes(&self) -> u64 {
        self.shared().state.lock().segments.values().map(|segment| segment.bytes).sum()
    }
}

fn choose(state: &State, id: GroupId, range: Range<u64>, bytes_max: usize) -> impl Iterator<Item = Wanted> {
    let group = state.groups.get(&id);
    let indexes = group.map_or(0..0, |group| range.start.max(group.first)..range.end.min(group.end()));
    let (first, mut bytes) = (indexes.start, 0usize);
    indexes.map_while(move |index| {
        let group = group?;
        let at = *group.get(index)?;
        bytes = bytes.saturating_add(at.len as usize);
        (bytes <= bytes_max || index == first).then(|| Wanted {
            index,
            at,
            payload: group.cached(index).cloned(),
        })
    })
}

fn pin(state: &mut State, segment: u64) -> bool {
    match state.segments.get_mut(&segment) {
        Some(segment) if !segment.deleting => {
            segment.pins += 1;
            true
        }
        _ => false,
    }
}

fn unpin(state: &mut State, segment: u64) {
    if let Some(segment) = state.segments.get_mut(&segment) {
        segment.pins = segment.pins.saturating_sub(1);
    }
}
