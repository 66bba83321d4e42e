//! What a sequence of records adds up to. Pure.
//!
//! Lenient about what is missing: segments are deleted one by one, so an old one may speak of entries whose
//! neighbours are gone. The newest checkpoint says what must be there; [`Replay::finish`] insists on it.
//!
//! - Older segments count only for entries within the live ranges of the newest checkpoint.
//! - Of two entries with the same group and index the later frame's wins, so a truncated entry stays gone
//!   whichever segments are deleted.
//! - At open every live range must be complete; else the log is corrupt. Entries that a frame may have had which has
//!   rotted count as there, and as [lost](Location::lost).
//!
//! ## What a bad frame costs
//! It may have had entries of a group, and these may have replaced some before it. What is missing is lost. What stands
//! before the bad frame is believed if the entry behind it vouches for it: that one was written before the bad frame
//! too, or it has the same leader. Terms never fall within a log, and what replaces an entry has a higher one.
//!
//! A group of which nothing comes after the bad frame may have had more there, entries or a vote, and nobody here
//! knows. [`Replay::lacking`] names it. Entries make up for entries only: a leader sends those of older terms too, and
//! they say nothing of the term in which their follower had voted.

use std::collections::{BTreeMap, BTreeSet};

use undb_types::{GroupId, LogId};

use crate::LogOffset;
use crate::format::{Checkpoint, EntryMeta, FRAME_HEADER_LEN, Record, RunStart, begun_in, salt};
use crate::group::{Group, Location};
use crate::scan::ScannedFrame;

/// So many entries of a group are remembered as lost. Each takes memory.
const LOST_MAX: u64 = 1 << 20;

#[derive(Default)]
pub(crate) struct Replay {
    groups: BTreeMap<GroupId, Replayed>,
    /// There was a bad frame, and no checkpoint since. A group may have begun there.
    has_gap: bool,
    has_met_bad_frame: bool,
}

#[derive(Default)]
struct Replayed {
    state: Checkpoint,
    /// Each with an offset inside the main frame that names it.
    entries: BTreeMap<u64, (Location, u64)>,
    /// Where the bad frames begin that may have had records of this group, ascending.
    bad: Vec<LogOffset>,
    /// One of them may have had its last vote.
    lacks_vote: bool,
    /// One of them may have had its last entries.
    lacks_entries: bool,
}

/// What of a group may have been in a bad frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    /// Its last vote.
    Vote,
    /// Its last vote and its last entries.
    Entries,
}

/// An entry that must be there and is not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Missing {
    pub group: GroupId,
    pub index: u64,
    /// Where a neighbour lies, to name a place.
    pub near: Option<(u64, u64)>,
}

impl Replay {
    /// Applies a frame of a segment of log `log_id`. `first`: it is the segment's first.
    pub fn frame(&mut self, log_id: u64, frame: &ScannedFrame, first: bool) {
        if first {
            // A checkpoint names every group that exists. Entries stay: they are judged by their range.
            let named: BTreeSet<_> = frame
                .records
                .iter()
                .filter_map(|record| match record {
                    Record::Checkpoint(group, _) => Some(*group),
                    _ => None,
                })
                .collect();
            self.groups.retain(|group, _| named.contains(group));
            self.has_gap = false;
        }
        let mut offset = frame.header.offset + FRAME_HEADER_LEN as u64;
        for record in &frame.records {
            self.record(log_id, frame.header.segment, record, &mut offset);
        }
    }

    fn group(&mut self, id: GroupId) -> &mut Replayed {
        let lacks_vote = self.has_gap;
        self.groups.entry(id).or_insert_with(|| Replayed { lacks_vote, ..Replayed::default() })
    }

    fn record(&mut self, log_id: u64, segment: u64, record: &Record, offset: &mut u64) {
        let named = LogOffset { segment, offset: *offset };
        match record {
            Record::Entries { start, entries } => {
                *offset = self.group(start.group).append(log_id, (start, entries), named, named);
            }
            Record::ColdEntries { start, entries, at } => {
                self.group(start.group).append(log_id, (start, entries), *at, named);
            }
            Record::Vote(group, vote) => {
                let group = self.group(*group);
                (group.state.vote, group.lacks_vote) = (Some(vote.clone()), false);
            }
            Record::Truncate(group, last) => {
                let from = last.map_or(0, |last| last.index.saturating_add(1));
                self.group(*group).truncate_from(from, last.unwrap_or_default());
            }
            Record::Purge(group, upto) => self.group(*group).purge(*upto),
            Record::Committed(group, id) => self.group(*group).state.committed = *id,
            Record::Drop(group) => {
                self.groups.remove(group);
            }
            Record::Checkpoint(group, state) => self.group(*group).restore(state),
        }
    }

    /// Passes over a bad frame, in which these groups may have had records.
    pub fn pass_over(&mut self, at: LogOffset, groups: impl IntoIterator<Item = (GroupId, Lack)>) {
        (self.has_gap, self.has_met_bad_frame) = (true, true);
        for (group, lack) in groups {
            let group = self.groups.entry(group).or_default();
            group.bad.push(at);
            group.lacks_vote = true;
            group.lacks_entries |= lack == Lack::Entries;
        }
    }

    /// The groups so far.
    pub fn groups(&self) -> BTreeSet<GroupId> {
        self.groups.keys().copied().collect()
    }

    /// Groups that may lack their last vote or entries, and those of them that may lack entries.
    pub fn lacking(&self) -> (BTreeSet<GroupId>, BTreeSet<GroupId>) {
        let those = |lacks: fn(&Replayed) -> bool| {
            self.groups.iter().filter(|(_, group)| lacks(group)).map(|(id, _)| *id).collect()
        };
        (those(|group| group.lacks_vote || group.lacks_entries), those(|group| group.lacks_entries))
    }

    /// Per group, the floor below which entries do not count.
    pub fn floors(&self) -> BTreeMap<GroupId, Option<u64>> {
        self.groups
            .iter()
            .map(|(group, replayed)| (*group, replayed.state.purged.map(|id| id.index)))
            .collect()
    }

    /// The first live index of each group whose entry at that index was in none of the frames so far.
    pub fn missing_first_entries(&self) -> BTreeMap<GroupId, u64> {
        let missing = self.groups.iter().filter_map(|(group, replayed)| {
            let (first, _) = replayed.state.live?;
            (!replayed.entries.contains_key(&first)).then_some((*group, first))
        });
        missing.collect()
    }

    pub fn has_met_bad_frame(&self) -> bool {
        self.has_met_bad_frame
    }

    /// Decides what bad frames and missing segments have cost. Comes last, before the groups are asked for.
    pub fn settle(&mut self, is_there: impl Fn(u64) -> bool) {
        for group in self.groups.values_mut() {
            group.entries.retain(|_, (at, _)| is_there(at.segment));
            group.lose();
        }
    }

    /// The groups as they are, if every entry that must be there is.
    pub fn finish(self) -> Result<BTreeMap<GroupId, Group>, Missing> {
        let mut groups = BTreeMap::new();
        for (id, replayed) in self.groups {
            groups.insert(id, replayed.finish(id)?);
        }
        Ok(groups)
    }
}

impl Replayed {
    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().and_then(|(index, (at, _))| at.known_id(*index))
    }

    /// A run whose payloads begin `at`. Gives where they end.
    fn append(
        &mut self,
        log_id: u64,
        (start, entries): (&RunStart, &[EntryMeta]),
        at: LogOffset,
        named: LogOffset,
    ) -> u64 {
        self.lacks_entries = false;
        // Its term is not known here, and not asked for: an entry follows.
        self.truncate_from(start.index, LogId { index: start.index.saturating_sub(1), ..LogId::default() });
        let (RunStart { term, leader, .. }, LogOffset { segment, mut offset }) = (*start, at);
        let lag = named.segment.saturating_sub(begun_in(segment)) as u32;
        for (EntryMeta { kind, len, crc }, index) in entries.iter().copied().zip(start.index..) {
            let crc = crc ^ salt(log_id, segment, offset);
            let at = Location { segment, offset, len, crc, term, leader, kind, lag };
            self.state.live = Some((self.state.live.map_or(index, |(first, _)| first), at.log_id(index)));
            self.entries.insert(index, (at, named.offset));
            offset += u64::from(len);
        }
        offset
    }

    /// `before` is the entry that is the last one then.
    fn truncate_from(&mut self, index: u64, before: LogId) {
        self.entries.split_off(&index);
        if let Some((first, last)) = self.state.live
            && last.index >= index
        {
            self.state.live = (index > first).then(|| (first, self.last().unwrap_or(before)));
        }
    }

    fn purge(&mut self, upto: LogId) {
        if self.state.purged.is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        self.state.purged = Some(upto);
        let after = upto.index.saturating_add(1);
        self.entries = self.entries.split_off(&after);
        self.state.live = match self.state.live {
            Some((first, last)) if last.index > upto.index => Some((first.max(after), last)),
            _ => None,
        };
    }

    fn restore(&mut self, state: &Checkpoint) {
        self.state = state.clone();
        (self.lacks_vote, self.lacks_entries) = (false, false);
        match state.live {
            None => self.entries.clear(),
            Some((first, last)) => {
                self.entries = self.entries.split_off(&first);
                self.entries.split_off(&last.index.saturating_add(1));
            }
        }
    }

    /// Takes entries for lost that are missing, or may have been replaced, because of bad frames.
    fn lose(&mut self) {
        let (Some(latest), Some((first, last))) = (self.bad.last(), self.state.live) else { return };
        if last.index - first >= LOST_MAX + self.entries.len() as u64 {
            // A purge that a snapshot had brought was there too. Without entries the group begins behind its state.
            (self.state.live, self.lacks_entries) = (None, true);
            return self.entries.clear();
        }
        // The entry behind, and where it was written.
        let (mut next, mut next_at) = (last, (u64::MAX, 0));
        for index in (first..=last.index).rev() {
            let bad = self.bad.iter().rfind(|bad| (bad.segment, bad.offset) < next_at);
            // Where all come later, what is missing was purged, and that is what they said.
            let lost = Location::lost(*bad.unwrap_or(latest));
            let (entry, named_at) = self.entries.entry(index).or_insert((lost, lost.offset));
            let at = (entry.named_in(), *named_at);
            let is_vouched_for = (entry.term, entry.leader) == (next.term, next.leader)
                || bad.is_none_or(|bad| (bad.segment, bad.offset) < at);
            if entry.is_lost() || !is_vouched_for {
                *entry = lost;
            } else {
                (next, next_at) = (entry.log_id(index), at);
            }
        }
    }

    fn finish(self, id: GroupId) -> Result<Group, Missing> {
        let mut group = Group {
            purged: self.state.purged,
            vote: self.state.vote,
            committed: self.state.committed,
            ..Group::default()
        };
        group.first = group.purged.map_or(0, |purged| purged.index + 1);
        let Some((first, last)) = self.state.live else { return Ok(group) };
        group.first = first;
        let near = self.entries.first_key_value().map(|(_, (at, _))| (at.segment, at.offset));
        let mut expected = first;
        for (index, (mut at, _)) in self.entries {
            if index != expected {
                return Err(Missing { group: id, index: expected, near });
            }
            if index == last.index {
                at.name(last);
            }
            group.has_lost |= at.is_lost();
            group.live_bytes += u64::from(at.len);
            group.entries.push_back(at);
            expected += 1;
        }
        // A lost entry says nothing; the checkpoint knows which one it was.
        let agrees = group.entries.back().is_some_and(|at| at.log_id(last.index) == last || last.term == 0);
        if expected != last.index + 1 || !agrees {
            return Err(Missing { group: id, index: last.index, near });
        }
        group.durable = Some(last.index);
        Ok(group)
    }
}
