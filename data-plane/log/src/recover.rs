//! What a directory holds, decided before anything in it is changed.
//!
//! ```text
//!   segments, ascending:   sealed ... sealed | last: sealed by a clean close, or open at a crash | torn?
//! ```
//! - The newest segment may be *torn at its beginning*: header or checkpoint did not reach the disk. A frame
//!   behind the checkpoint proves that they did (the mark, written after their sync). Without one it was never begun,
//!   and is removed.
//! - In the last segment a bad frame is the tail of a crash, and is cut, unless a later frame's durable_seq says that
//!   it had been synced: then it has rotted.
//! - A frame whose payloads in a cold segment are not whole is a bad one (`recover/cold.rs`).
//! - Every other segment was synced whole before its successor was begun. A bad frame there has rotted, or lies on a
//!   bad sector.
//! - A frame that has rotted is passed over (`salvage.rs`). It costs entries of the groups that had some in it
//!   (`replay.rs`), and the others nothing. Behind it, in the last segment, may have been more than anybody knows:
//!   groups of which nothing follows have *forgotten*, and must not vote by what is left.
//! - A rotten header is made again from the footer or from a frame, a rotten footer from the frames if it is that one
//!   but for a few bytes, a rotten checkpoint from the segment before.
//! - Of a segment that is older than every live entry, only the header is read (`recover/needed.rs`).
//!
//! What is believed is written again and synced before anything builds on it: after a kill -9 even a good footer may
//! be in the page cache only, and after a failed sync the kernel takes such pages for clean.

mod cold;
mod headers;
mod needed;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::path::Path;

use undb_types::GroupId;
use undb_vfs::Fs;

use crate::format::{CLASS_MIXED, Footer, FooterGroup, SEGMENT_HEADER_LEN, SegmentHeader, is_cold};
use crate::group::Group;
use crate::replay::{Lack, Replay};
use crate::salvage::{Salvaged, salvage};
use crate::scan::{Bodies, FramesEnd, MISPLACED, SegmentFile, list_segments};
use crate::{LogError, LogOffset};
use cold::Cold;
use needed::Search;

/// A frame from there on proves that the segment's header and checkpoint had been synced.
const BEHIND_CHECKPOINT: u64 = SEGMENT_HEADER_LEN as u64 + 1;

/// A footer that differs in more bytes from what it should be is another one.
const ROTTEN_BYTES_MAX: usize = 8;

/// A directory's log, and what must be done before it may be appended to.
#[derive(Default)]
pub(crate) struct Recovered {
    /// `None`: there is no log yet.
    pub log_id: Option<u64>,
    /// The highest seen.
    pub incarnation: u64,
    pub next_segment: u64,
    pub next_seq: u64,
    pub groups: BTreeMap<GroupId, Group>,
    pub segments: Vec<FoundSegment>,
    /// The last segment, when it has no footer: sync it, write this one.
    pub unsealed: Option<Footer>,
    /// The bytes of the last segment of which nothing says that a sync made them durable.
    pub unproven: Range<u64>,
    /// The same of cold segments.
    pub cold_unproven: cold::Parts,
    /// Segments that were never begun for good.
    pub torn: Vec<u64>,
    /// Bytes behind the last good frame that are not zero and will be cut: where, and why.
    pub cut: Option<(u64, FramesEnd)>,
    /// Groups that may lack a vote or entries that had been synced; what was cut may have been.
    pub unconfirmed: BTreeSet<GroupId>,
    /// Those of them that may lack entries which certainly had been.
    pub forgotten: BTreeSet<GroupId>,
    /// Those that have all such entries, but may lack such a vote.
    pub forgotten_votes: BTreeSet<GroupId>,
}

pub(crate) struct FoundSegment {
    pub header: SegmentHeader,
    /// Bytes in use.
    pub bytes: u64,
    pub has_entries: bool,
}

struct Known {
    id: u64,
    len: u64,
    header: SegmentHeader,
    /// The next segment, which says where this one ends, was deleted.
    lacks_successor: bool,
}

/// The segments of a directory, ascending.
#[derive(Default)]
struct Listed {
    known: Vec<Known>,
    torn: Vec<u64>,
    /// What a torn successor with a good header proves of the last one.
    durable: Option<u64>,
}

/// Reads a directory. Never writes.
pub(crate) fn recover(fs: &dyn Fs, dir: &Path) -> Result<Recovered, LogError> {
    let all = list_segments(fs, dir)?;
    let (ids, cold_ids) = all.split_at(all.partition_point(|id| !is_cold(*id)));
    let next_segment = ids.last().map_or(1, |id| id + 1);
    let Listed { known, torn, durable } = read_headers(fs, dir, ids, &all)?;
    let Some(last) = known.last() else {
        if let Some(&segment) = cold_ids.first() {
            return Err(LogError::Corrupt {
                segment,
                offset: 0,
                what: "a cold segment, and all others are missing".into(),
            });
        }
        return Ok(Recovered { next_segment, next_seq: 1, torn, ..Recovered::default() });
    };
    check_order(&known)?;
    let cold_segments = headers::read_each(dir, cold_ids, |id| cold::find(fs, dir, id, last.header))?;
    let cold = Cold { fs, dir, log_id: last.header.log_id, ids: cold_ids };
    let (tail, cold_unproven) = read_last(fs, dir, &known, durable, &cold)?;
    let Replayed { groups, unconfirmed, forgotten, empty } = replay(fs, dir, &known, &tail, &cold)?;
    let unsealed = (tail.sealed.is_none() && !tail.is_spoilt).then(|| tail.footer(&last.header, &groups));
    let segments = known.iter().map(|segment| {
        let is_last = segment.id == last.id;
        let is_empty = match is_last {
            true => tail.sealed.as_ref().or(unsealed.as_ref()).is_some_and(|f| f.groups.is_empty()),
            false => empty.contains(&segment.id),
        };
        FoundSegment {
            header: segment.header,
            bytes: if is_last && unsealed.is_some() { tail.found.end.offset } else { segment.len },
            has_entries: !is_empty,
        }
    });
    let end = &tail.found.end;
    Ok(Recovered {
        log_id: Some(last.header.log_id),
        incarnation: known.iter().map(|segment| segment.header.incarnation).max().unwrap_or(0),
        next_segment,
        next_seq: end.next_seq,
        forgotten_votes: &unconfirmed - &forgotten,
        unconfirmed: if tail.cut { groups.keys().copied().collect() } else { unconfirmed },
        groups,
        segments: segments.chain(cold_segments).collect(),
        cold_unproven,
        cut: tail.cut.then(|| (last.id, end.clone())),
        unproven: if tail.sealed.is_some() { end.offset..last.len } else { tail.unproven(&last.header) },
        unsealed,
        torn,
        forgotten,
    })
}

/// Reads the header of every main segment.
fn read_headers(fs: &dyn Fs, dir: &Path, ids: &[u64], all: &[u64]) -> Result<Listed, LogError> {
    let intact = headers::read_each(dir, ids, |id| {
        let file = SegmentFile::open_to_salvage(fs, dir, id)?;
        file.check_steady()?;
        Ok(file.header.ok().map(|header| (header, file.len)))
    })?;
    let mut listed = Listed::default();
    for (i, (id, intact)) in ids.iter().copied().zip(intact).enumerate() {
        let check_log_id = |header: &SegmentHeader| match listed.known.first() {
            Some(first) if first.header.log_id != header.log_id => {
                Err(LogError::Foreign { segment: id, found: header.log_id, expected: first.header.log_id })
            }
            _ => Ok(()),
        };
        let is_newest = i + 1 == ids.len();
        let (header, len) = match intact.filter(|_| !is_newest) {
            Some((header, len)) => check_log_id(&header).map(|()| (header, len))?,
            None => {
                let mut file = SegmentFile::open_to_salvage(fs, dir, id)?;
                if file.header.is_err_and(|what| what != MISPLACED) {
                    make_header(fs, dir, all, listed.known.last(), &mut file)?;
                }
                file.header.iter().try_for_each(check_log_id)?;
                if is_newest && is_torn(&file)? {
                    file.check_steady()?;
                    listed.durable = file.header.ok().map(|header| header.first_seq.saturating_sub(1));
                    listed.torn.push(id);
                    continue;
                }
                let header = file.header.map_err(|what| file.corrupt(0, what))?;
                file.check_steady()?;
                (header, file.len)
            }
        };
        let lacks_successor = ids.get(i + 1).is_some_and(|next| *next != id + 1);
        listed.known.push(Known { id, len, header, lacks_successor });
    }
    Ok(listed)
}

/// Reads the footer of the segment at position `i` from its file, and checks it against the next segment.
fn read_footer(file: &SegmentFile, known: &[Known], i: usize) -> Result<Option<Footer>, LogError> {
    let this = &known[i];
    let footer = match file.footer(this.header.log_id)? {
        None if this.lacks_successor => make_footer(file, &this.header)?,
        footer => footer,
    };
    file.check_steady()?;
    if let (Some(footer), Some(next)) = (&footer, known.get(i + 1))
        && this.id + 1 == next.id
        && footer.last_seq + 1 != next.header.first_seq
    {
        let what = "its last frame and the first frame of the next segment are not consecutive";
        return Err(file.corrupt(this.len, what));
    }
    Ok(footer)
}

/// Makes a header that does not validate from the segment's footer, or from a frame, and the header of another segment.
fn make_header(
    fs: &dyn Fs,
    dir: &Path,
    ids: &[u64],
    before: Option<&Known>,
    file: &mut SegmentFile,
) -> Result<(), LogError> {
    for other in ids.iter().filter(|id| **id != file.id) {
        let Ok(like) = SegmentFile::open_to_salvage(fs, dir, *other)?.header else { continue };
        let made = match file.footer(like.log_id)? {
            Some(Footer { incarnation, first_seq, .. }) => Some((incarnation, first_seq)),
            // The first frame behind the checkpoint, if nothing is missing. The segment before knows for sure.
            None => match file.find_frame(like.log_id, BEHIND_CHECKPOINT..file.len, |_| true)? {
                Some(frame) => {
                    let next_seq = match before.filter(|known| known.id + 1 == file.id) {
                        Some(known) => seq_after(fs, dir, known)?,
                        None => None,
                    };
                    Some((frame.incarnation, next_seq.unwrap_or(frame.seq.saturating_sub(1))))
                }
                None => None,
            },
        };
        if let Some((incarnation, first_seq)) = made {
            tracing::error!(
                segment = file.id,
                "segment header is unreadable; rebuilt it from the frames that follow"
            );
            file.header =
                Ok(SegmentHeader { segment: file.id, incarnation, first_seq, class: CLASS_MIXED, ..like });
        }
        return Ok(());
    }
    Ok(())
}

/// The number of the first frame after a segment, if that segment has a footer.
fn seq_after(fs: &dyn Fs, dir: &Path, segment: &Known) -> Result<Option<u64>, LogError> {
    let file = SegmentFile::open_to_salvage(fs, dir, segment.id)?;
    let footer = file.footer(segment.header.log_id)?;
    file.check_steady()?;
    Ok(footer.map(|footer| footer.last_seq + 1))
}

/// The footer that belongs behind the frames, if that is what stands there but for a few bytes: then no frame is
/// missing.
fn make_footer(file: &SegmentFile, header: &SegmentHeader) -> Result<Option<Footer>, LogError> {
    let found = salvage(file, header, file.len, 0, Bodies::Skip)?;
    let footer = Tail { found, sealed: None, cut: false, is_spoilt: false }.footer(header, &BTreeMap::new());
    let expected = footer.encode(header.log_id);
    if file.len != footer.frames_end + expected.len() as u64 {
        return Ok(None);
    }
    let found = file.read(footer.frames_end, expected.len())?;
    let differing = found.iter().zip(&expected).filter(|(a, b)| a != b).count();
    Ok((differing <= ROTTEN_BYTES_MAX).then_some(footer))
}

/// True when the newest segment was never begun for good.
fn is_torn(file: &SegmentFile) -> Result<bool, LogError> {
    let log_id = match &file.header {
        Err(what) if *what == MISPLACED => return Err(file.corrupt(0, *what)),
        Err(_) => None,
        Ok(header) => {
            let mut good = false;
            file.frames(header, file.len, Bodies::Verify, |_| {
                good = true;
                ControlFlow::Break(())
            })?;
            if good {
                return Ok(false);
            }
            Some(header.log_id)
        }
    };
    let (known, first_frame) = (log_id.unwrap_or(0), SEGMENT_HEADER_LEN as u64);
    let is_spoilt = file.is_spoilt(0, known)? || file.is_spoilt(first_frame, known)?;
    Ok(!is_spoilt && file.durable_evidence(BEHIND_CHECKPOINT, log_id)?.is_none())
}

/// Neighbours fit together.
fn check_order(known: &[Known]) -> Result<(), LogError> {
    for pair in known.windows(2) {
        let (this, next) = (&pair[0], &pair[1]);
        if this.header.first_seq >= next.header.first_seq {
            let what = "segments out of order".into();
            return Err(LogError::Corrupt { segment: this.id, offset: this.len, what });
        }
    }
    Ok(())
}

/// The last segment.
struct Tail {
    found: Salvaged,
    /// The footer in its file.
    sealed: Option<Footer>,
    /// Something stands behind the end.
    cut: bool,
    /// The end lies on a bad sector, where no footer can be written.
    is_spoilt: bool,
}

impl Tail {
    /// From the first frame on that no later one calls durable. The segment's header is synced with its first frame.
    fn unproven(&self, header: &SegmentHeader) -> Range<u64> {
        let Salvaged { frames, end, .. } = &self.found;
        let proven = self.found.proven();
        let from = match frames.iter().find(|frame| Some(frame.header.seq) > proven) {
            Some(first) if first.header.seq == header.first_seq => 0,
            Some(first) => first.header.offset,
            None => end.offset,
        };
        from..end.offset
    }

    /// Counts what is there, and what `groups` have lost there: the next open must know whose that was.
    fn footer(&self, header: &SegmentHeader, groups: &BTreeMap<GroupId, Group>) -> Footer {
        let mut counted = BTreeMap::new();
        for record in self.found.frames.iter().flat_map(|frame| &frame.records) {
            if let Some((start, entries)) = record.run() {
                let bytes = entries.iter().map(|entry| u64::from(entry.len)).sum();
                count_run(&mut counted, start.group, start.index, entries.len() as u64, bytes);
            }
        }
        for (id, group) in groups.iter().filter(|(_, group)| group.has_lost) {
            let lost = group.entries.iter().zip(group.first..);
            for (_, index) in lost.filter(|(at, _)| at.is_lost() && at.segment == header.segment) {
                count_run(&mut counted, *id, index, 1, 0);
            }
        }
        Footer {
            segment: header.segment,
            frames_end: self.found.end.offset,
            first_seq: header.first_seq,
            last_seq: self.found.end.next_seq - 1,
            incarnation: header.incarnation,
            groups: counted.into_iter().collect(),
        }
    }
}

/// Adds a run of entries to a segment's statistics.
pub(crate) fn count_run(
    groups: &mut BTreeMap<GroupId, FooterGroup>,
    group: GroupId,
    first: u64,
    entries: u64,
    bytes: u64,
) {
    let fresh = FooterGroup { first, last: first, entries: 0, bytes: 0 };
    let range = groups.entry(group).or_insert(fresh);
    range.first = range.first.min(first);
    range.last = range.last.max(first + entries - 1);
    range.entries += entries;
    range.bytes += bytes;
}

/// The frames of the last segment, and where they end.
fn read_last(
    fs: &dyn Fs,
    dir: &Path,
    known: &[Known],
    durable: Option<u64>,
    cold: &Cold<'_>,
) -> Result<(Tail, cold::Parts), LogError> {
    let last = known.len() - 1;
    let Known { id, header, .. } = &known[last];
    let file = SegmentFile::open_to_salvage(fs, dir, *id)?;
    if let Some(footer) = read_footer(&file, known, last)? {
        let mut found = salvage(&file, header, footer.frames_end, footer.last_seq, Bodies::Skip)?;
        (found.end.offset, found.end.next_seq) = (footer.frames_end, footer.last_seq + 1);
        file.check_steady()?;
        return Ok((Tail { found, sealed: Some(footer), cut: false, is_spoilt: false }, cold::Parts::new()));
    }
    let mut found = salvage(&file, header, file.len, 0, Bodies::Verify)?;
    let evidence = file.durable_evidence(found.end.offset, Some(header.log_id))?.max(durable);
    if let Some(durable) = evidence.filter(|durable| *durable >= found.end.next_seq) {
        found = salvage(&file, header, file.len, durable, Bodies::Verify)?;
    }
    let cold_unproven = cold.cut_torn(&mut found, evidence)?;
    // Segments are told apart by it, so it moves on also where not even the first frame can be read.
    found.end.next_seq = found.end.next_seq.max(header.first_seq + 1);
    let at = found.end.offset;
    let is_spoilt = file.is_spoilt(at, header.log_id)?;
    if is_spoilt {
        tracing::error!(segment = id, offset = at, "the log ends on a bad sector");
        found.bad.retain(|bad| *bad != at);
        found.bad.push(at);
    }
    let cut = !file.ends_at(at, header.log_id)?;
    file.check_steady()?;
    Ok((Tail { found, sealed: None, cut, is_spoilt }, cold_unproven))
}

#[derive(Default)]
struct Replayed {
    groups: BTreeMap<GroupId, Group>,
    unconfirmed: BTreeSet<GroupId>,
    forgotten: BTreeSet<GroupId>,
    /// Older segments that are known never to have held an entry.
    empty: BTreeSet<u64>,
}

/// Adds the segments up, oldest first, passing over those that no group needs.
fn replay(
    fs: &dyn Fs,
    dir: &Path,
    known: &[Known],
    tail: &Tail,
    cold: &Cold<'_>,
) -> Result<Replayed, LogError> {
    let Some((last, older)) = known.split_last() else { return Ok(Replayed::default()) };
    let corrupt = |segment, what: &str| LogError::Corrupt {
        segment,
        offset: SEGMENT_HEADER_LEN as u64,
        what: what.into(),
    };
    // Without its checkpoint the last segment says only what has changed since the one before it.
    let from = match (tail.found.has_checkpoint(&last.header), older.len().checked_sub(1)) {
        (true, _) => older.len(),
        (false, Some(before)) => before,
        (false, None) => {
            return Err(corrupt(last.id, "the groups' state is unreadable, and there is no older segment"));
        }
    };
    let mut newest = Replay::default();
    for i in from..older.len() {
        if !add_older(fs, dir, known, i, &mut newest, None)? {
            let what = "the groups' state is unreadable here and in the next segment";
            return Err(corrupt(known[i].id, what));
        }
    }
    add_tail(&mut newest, known, tail);
    let mut search = Search::UntilComplete;
    loop {
        let needed = needed::find(fs, dir, known, from, &newest, search)?;
        let mut replay = Replay::default();
        for i in &needed.positions {
            add_older(fs, dir, known, *i, &mut replay, Some(&newest))?;
        }
        add_tail(&mut replay, known, tail);
        replay.settle(|segment| !is_cold(segment) || cold.has(segment));
        let ((unconfirmed, forgotten), is_damaged) = (replay.lacking(), replay.has_met_bad_frame());
        let finished = replay.finish();
        if needed.has_stopped_early && (is_damaged || finished.is_err()) {
            search = Search::Everything;
            continue;
        }
        let groups = finished.map_err(|missing| {
            let (segment, offset) = missing.near.unwrap_or((last.id, tail.found.end.offset));
            let what = format!("entry {} of group {} is missing near here", missing.index, missing.group);
            LogError::Corrupt { segment, offset, what }
        })?;
        return Ok(Replayed { groups, unconfirmed, forgotten, empty: needed.empty.into_iter().collect() });
    }
}

/// Adds a segment that is not the last one; false: without its checkpoint. `newest` knows the groups of later segments.
fn add_older(
    fs: &dyn Fs,
    dir: &Path,
    known: &[Known],
    i: usize,
    replay: &mut Replay,
    newest: Option<&Replay>,
) -> Result<bool, LogError> {
    let Known { id, len, header, .. } = &known[i];
    let file = SegmentFile::open_to_salvage(fs, dir, *id)?;
    let footer = read_footer(&file, known, i)?;
    let next = known.get(i + 1).filter(|next| next.id == id + 1);
    let (limit, last_seq) = match (&footer, next) {
        (Some(footer), _) => (footer.frames_end, footer.last_seq),
        (None, Some(next)) => (*len, next.header.first_seq - 1),
        // Nobody knows how many frames there were.
        (None, None) => (*len, u64::MAX),
    };
    let mut found = salvage(&file, header, limit, last_seq, Bodies::Skip)?;
    file.check_steady()?;
    // What was cut once does not count, should it stand there again.
    found.frames.retain(|frame| frame.header.seq <= last_seq);
    let hit = hit_in(&found, footer.as_ref());
    add(replay, header, &found, |replay, _offset| match &hit {
        Some(hit) => hit.iter().map(|group| (*group, Lack::Entries)).collect(),
        None => {
            let later = newest.map(Replay::groups).unwrap_or_default();
            replay.groups().union(&later).map(|group| (*group, Lack::Entries)).collect()
        }
    });
    Ok(found.has_checkpoint(header))
}

/// The groups that had entries in bad frames, counted once for all of these. None: there is no footer that could say.
fn hit_in(found: &Salvaged, footer: Option<&Footer>) -> Option<Vec<GroupId>> {
    footer.filter(|_| !found.bad.is_empty()).map(|footer| found.hit(footer))
}

/// Adds the last segment.
fn add_tail(replay: &mut Replay, known: &[Known], tail: &Tail) {
    let Some((Known { id, header, .. }, older)) = known.split_last() else { return };
    let found = &tail.found;
    let hit = hit_in(found, tail.sealed.as_ref());
    add(replay, header, found, |replay, offset| {
        let is_checkpoint = offset == SEGMENT_HEADER_LEN as u64
            && found.frames.first().is_some_and(|frame| frame.header.seq == header.first_seq + 1);
        // Who has all of the segment before knows what its checkpoint says.
        if is_checkpoint && older.last().is_some_and(|before| before.id + 1 == *id) {
            return Vec::new();
        }
        let lack = |group| match &hit {
            Some(hit) if !hit.contains(&group) => (group, Lack::Vote),
            _ => (group, Lack::Entries),
        };
        replay.groups().into_iter().map(lack).collect()
    });
}

/// Adds the frames of a segment in their order, the bad ones too: what was written between two of them is no proof for
/// what was written before both. `hit` says which groups may have had records in the bad one at an offset.
fn add(
    replay: &mut Replay,
    header: &SegmentHeader,
    found: &Salvaged,
    hit: impl Fn(&Replay, u64) -> Vec<(GroupId, Lack)>,
) {
    let pass_over = |replay: &mut Replay, offset: u64| {
        let hit = hit(replay, offset);
        replay.pass_over(LogOffset { segment: header.segment, offset }, hit);
    };
    let mut bad = found.bad.iter().copied().peekable();
    for frame in &found.frames {
        while let Some(offset) = bad.next_if(|offset| *offset < frame.header.offset) {
            pass_over(replay, offset);
        }
        replay.frame(header.log_id, frame, frame.header.seq == header.first_seq);
    }
    bad.for_each(|offset| pass_over(replay, offset));
}
