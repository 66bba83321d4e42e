//! What a shard of a linked table knows about the history that it holds (docs/internals/links.md).
//!
//! The marks are part of the shard's replicated state, so a forced recovery rolls them back together with the data.
//!
//! ```text
//! marks      version u8 = 1 | count u8 | (site u8 | mark)... | gaps
//! update     version u8 = 1 | site u8 | step u8 | fence u64 | start bytes | end bytes | mark
//! mark       writer u64 | sequence u64 | watermark_ms u64 | flags u8 | history bytes | positions | [gaps] | [relayed]
//! relayed    plain u64 | dependent u64
//! gaps       count u8 | (resumed u64 | positions)...
//! positions  count u32 | (start bytes | position u64)...
//! ```
//! Numbers are little-endian, and `bytes` begin with their length as a u32.

use crate::link_gaps::{GAPS_MAX, WriteGap};
use crate::{KeyRange, LinkRole, Positions, SITE_ID_MAX, WriteGaps, first_stamp_at, site_of};
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

const FORMAT_VERSION: u8 = 1;
const IS_UNSETTLED: u8 = 1;
const IS_BROKEN: u8 = 2;
const HAS_GAPS: u8 = 4;
const HAS_RELAYED: u8 = 8;

/// The highest versions of third sites that one site has relayed before their writers had delivered them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RelayedVersions {
    /// Plain records of an active link, which any site relays.
    pub plain: u64,
    /// Records that only a primary writes, and that only a later primary relays.
    pub dependent: u64,
}

impl RelayedVersions {
    /// Returns the higher version of each kind.
    pub fn highest(self, other: Self) -> Self {
        Self { plain: self.plain.max(other.plain), dependent: self.dependent.max(other.dependent) }
    }
}

/// How much a shard holds of the changes of one other site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkMark {
    /// The stream that may change this mark, or 0 if none may.
    pub writer: u64,
    /// Orders the updates of one writer, because a repeated request can arrive late. See also [`LinkMark::COUNTS_GROUPS`].
    pub sequence: u64,
    /// Names the history to which the positions belong. Only link processes interpret it.
    pub history: Bytes,
    /// The shard has the other site's changes up to these positions. Keys of other shards have the position 0.
    pub positions: Positions,
    /// The shard has every write that the other site acknowledged before this time.
    pub watermark_ms: u64,
    /// The shard may hold only a part of some changes that belong together.
    pub is_unsettled: bool,
    /// The shard has refused a record of this history as too old.
    pub is_broken: bool,
    /// The writes below `positions` that never arrived, because a repair of the other site has discarded them.
    pub gaps: WriteGaps,
    /// The shard may have had writes of third sites up to these versions, although their own marks are lower.
    pub relayed: RelayedVersions,
}

/// All marks of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkMarks {
    /// The mark of each other site, by its id.
    pub sites: BTreeMap<u8, LinkMark>,
    /// The writes that forced recoveries have taken from the shard.
    pub rollback: WriteGaps,
}

/// What an update does to a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkStep {
    /// Makes the update's writer the only one that is admitted. Its `watermark_ms` is the time at which the other site joined the
    /// link. That site no longer sends earlier writes, so those beyond the mark become a gap.
    Claim = 0,
    /// Accompanies a part of some changes. It can make the mark unsettled, and leaves the progress as it is.
    Begin = 1,
    /// Replaces the progress. Without a history, it replaces the gaps and the relayed versions too.
    Advance = 2,
}

/// A change of one mark. It is applied atomically with the records of its command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkUpdate {
    /// The site whose changes are received.
    pub site: u8,
    /// What changes.
    pub step: MarkStep,
    /// The command is refused unless the shard's link has this fence.
    pub fence: u64,
    /// The command is refused unless the shard has exactly this range.
    pub range: KeyRange,
    /// The writer, the sequence number and the new progress.
    pub mark: LinkMark,
}

fn no_positions() -> Positions {
    Positions::new(KeyRange::all(), 0)
}

/// Copies the positions that are not 0.
pub(crate) fn overlay(onto: &mut Positions, from: &Positions) {
    from.spans()
        .filter(|(_, position)| *position != 0)
        .for_each(|(range, position)| onto.set(&range, position));
}

pub(crate) fn clipped(positions: &Positions, range: &KeyRange) -> Positions {
    let mut kept = no_positions();
    positions.within(range).iter().for_each(|inside| overlay(&mut kept, inside));
    kept
}

impl Default for LinkMark {
    fn default() -> Self {
        Self {
            writer: 0,
            sequence: 0,
            history: Bytes::new(),
            positions: no_positions(),
            watermark_ms: 0,
            is_unsettled: false,
            is_broken: false,
            gaps: WriteGaps::default(),
            relayed: RelayedVersions::default(),
        }
    }
}

impl LinkMark {
    /// A writer that keeps transactions whole sets this bit of `sequence` once it has brought the table to a consistent state.
    pub const COUNTS_GROUPS: u64 = 1 << 62;
    /// Such a writer adds this to `sequence` for each group that makes marks unsettled.
    pub const GROUP_STEP: u64 = 1 << 20;

    /// Returns the mark for a part of its keys.
    pub fn within(&self, range: &KeyRange) -> Self {
        let (positions, gaps) = (clipped(&self.positions, range), self.gaps.within(range));
        Self { positions, gaps, history: self.history.clone(), ..*self }
    }

    fn merge(&mut self, other: &Self) {
        if self.writer != other.writer {
            self.writer = 0;
        }
        if self.history != other.history {
            self.history = Bytes::new();
        }
        overlay(&mut self.positions, &other.positions);
        self.sequence = self.sequence.max(other.sequence);
        self.watermark_ms = self.watermark_ms.min(other.watermark_ms);
        self.is_unsettled |= other.is_unsettled;
        self.is_broken |= other.is_broken;
        self.gaps.merge(&other.gaps);
        self.relayed = self.relayed.highest(other.relayed);
    }

    fn put(&self, out: &mut Vec<u8>) {
        [self.writer, self.sequence, self.watermark_ms].into_iter().for_each(|field| out.put_u64_le(field));
        let has_relayed = self.relayed != RelayedVersions::default();
        let flags = [
            (self.is_unsettled, IS_UNSETTLED),
            (self.is_broken, IS_BROKEN),
            (!self.gaps.is_empty(), HAS_GAPS),
            (has_relayed, HAS_RELAYED),
        ];
        out.put_u8(flags.into_iter().map(|(is_set, flag)| u8::from(is_set) * flag).sum());
        put_bytes(out, &self.history);
        put_positions(out, &self.positions);
        if !self.gaps.is_empty() {
            put_gaps(out, &self.gaps);
        }
        if has_relayed {
            out.put_u64_le(self.relayed.plain);
            out.put_u64_le(self.relayed.dependent);
        }
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let mut number = || input.try_get_u64_le().ok();
        let (writer, sequence, watermark_ms) = (number()?, number()?, number()?);
        let known = IS_UNSETTLED | IS_BROKEN | HAS_GAPS | HAS_RELAYED;
        let flags = input.try_get_u8().ok().filter(|flags| flags & !known == 0)?;
        let (is_unsettled, is_broken) = (flags & IS_UNSETTLED != 0, flags & IS_BROKEN != 0);
        let (history, positions) = (take_bytes(input)?, take_positions(input)?);
        let gaps = if flags & HAS_GAPS != 0 { take_gaps(input)? } else { WriteGaps::default() };
        let mut version = || if flags & HAS_RELAYED != 0 { input.try_get_u64_le().ok() } else { Some(0) };
        let relayed = RelayedVersions { plain: version()?, dependent: version()? };
        Some(Self {
            writer,
            sequence,
            history,
            positions,
            watermark_ms,
            is_unsettled,
            is_broken,
            gaps,
            relayed,
        })
    }
}

impl LinkMarks {
    /// Returns true if the data may hold only a part of some changes that belong together.
    pub fn is_unsettled(&self) -> bool {
        self.sites.values().any(|mark| mark.is_unsettled)
    }

    /// Returns a number that changes with every group that a link writes in several commands, or `None` if the shard may hold a part
    /// of a write of the primary site. At the primary site of an active link, `own_change` is the position of the latest change.
    pub fn settled_state(&self, link: LinkRole, own_change: u64) -> Option<u64> {
        let primary = self.sites.get(&site_of(link.term));
        let is_vouched_for = |primary: &LinkMark| {
            // A third site of an active link relays records one by one, ahead of their writer.
            let is_ahead = |mark: &LinkMark| mark.relayed.plain >= first_stamp_at(primary.watermark_ms);
            primary.writer != 0
                && primary.sequence & LinkMark::COUNTS_GROUPS != 0
                && !self.sites.values().any(is_ahead)
        };
        let mut state = DefaultHasher::new();
        (link.fence, link.access.is_primary().then_some(own_change)).hash(&mut state);
        self.sites
            .values()
            .for_each(|mark| (mark.writer, mark.sequence / LinkMark::GROUP_STEP).hash(&mut state));
        let is_settled =
            !self.is_unsettled() && (link.access.is_primary() || primary.is_some_and(is_vouched_for));
        is_settled.then(|| state.finish())
    }

    /// Returns true if an update comes from the writer of its mark, or claims the mark.
    pub fn admits(&self, update: &MarkUpdate) -> bool {
        let is_writer = |mark: &LinkMark| mark.writer != 0 && mark.writer == update.mark.writer;
        update.step == MarkStep::Claim || self.sites.get(&update.site).is_some_and(is_writer)
    }

    /// Applies an update that is admitted. `has_refused` says that a record of its command was too old.
    pub fn apply(&mut self, update: &MarkUpdate, has_refused: bool) {
        let (mark, next) = (self.sites.entry(update.site).or_default(), &update.mark);
        match update.step {
            _ if mark.writer == next.writer && next.sequence < mark.sequence => return,
            MarkStep::Claim => {
                mark.writer = next.writer;
                mark.gaps.add(&mark.positions, first_stamp_at(next.watermark_ms));
            }
            MarkStep::Begin => mark.is_unsettled |= next.is_unsettled,
            MarkStep::Advance => {
                let is_broken = mark.is_broken && mark.history == next.history;
                let advanced = next.within(&update.range);
                let (gaps, relayed) = match next.history.is_empty() {
                    true => (advanced.gaps, advanced.relayed),
                    false => (std::mem::take(&mut mark.gaps), mark.relayed),
                };
                *mark = LinkMark { is_broken, gaps, relayed, ..advanced };
            }
        }
        mark.relayed = mark.relayed.highest(next.relayed);
        mark.sequence = next.sequence;
        mark.is_broken |= has_refused;
    }

    /// Records a forced recovery of `range`. Every writer must then read its mark again.
    pub fn roll_back(&mut self, range: &KeyRange, kept: u64, resumed: u64) {
        self.sites.values_mut().for_each(|mark| mark.writer = 0);
        self.rollback.add(&clipped(&Positions::new(KeyRange::all(), kept), range), resumed);
    }

    /// Returns the marks of one half of a split.
    pub fn within(&self, range: &KeyRange) -> Self {
        let rollback = self.rollback.within(range);
        Self { sites: self.sites.iter().map(|(site, mark)| (*site, mark.within(range))).collect(), rollback }
    }

    /// Adds the marks of other keys. The result claims only what holds for both.
    pub fn merge(&mut self, other: &Self) {
        for site in other.sites.keys() {
            self.sites.entry(*site).or_default();
        }
        for (site, mark) in &mut self.sites {
            mark.merge(other.sites.get(site).unwrap_or(&LinkMark::default()));
        }
        self.rollback.merge(&other.rollback);
    }

    /// Encodes the marks. The encoding is empty if there are none.
    pub fn encode(&self) -> Bytes {
        if self.sites.is_empty() {
            return Bytes::new();
        }
        let mut out = vec![FORMAT_VERSION, self.sites.len() as u8];
        for (site, mark) in &self.sites {
            out.put_u8(*site);
            mark.put(&mut out);
        }
        put_gaps(&mut out, &self.rollback);
        out.into()
    }

    /// Returns `None` for bytes that are corrupt or have a newer format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (count, mut input) = match bytes {
            [] => return Some(Self::default()),
            [FORMAT_VERSION, count, rest @ ..] => (*count, rest),
            _ => return None,
        };
        let input = &mut input;
        let sites =
            (0..count).map(|_| Some((take_site(input)?, LinkMark::take(input)?))).collect::<Option<_>>()?;
        let rollback = take_gaps(input)?;
        input.is_empty().then_some(Self { sites, rollback })
    }
}

impl MarkUpdate {
    /// Encodes the update.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT_VERSION, self.site, self.step as u8];
        out.put_u64_le(self.fence);
        put_bytes(&mut out, &self.range.start);
        put_bytes(&mut out, &self.range.end);
        self.mark.put(&mut out);
        out.into()
    }

    /// Returns `None` for bytes that are corrupt or have a newer format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let input = &mut bytes.strip_prefix(&[FORMAT_VERSION])?;
        let site = take_site(input)?;
        let step = *[MarkStep::Claim, MarkStep::Begin, MarkStep::Advance]
            .get(usize::from(input.try_get_u8().ok()?))?;
        let fence = input.try_get_u64_le().ok()?;
        let range = KeyRange { start: take_bytes(input)?, end: take_bytes(input)? };
        let mark = LinkMark::take(input)?;
        input.is_empty().then_some(Self { site, step, fence, range, mark })
    }
}

fn take_site(input: &mut &[u8]) -> Option<u8> {
    input.try_get_u8().ok().filter(|site| (1..=SITE_ID_MAX).contains(site))
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

fn take_bytes(input: &mut &[u8]) -> Option<Bytes> {
    let len = input.try_get_u32_le().ok()? as usize;
    input.split_off(..len).map(Bytes::copy_from_slice)
}

fn put_positions(out: &mut Vec<u8>, positions: &Positions) {
    out.put_u32_le(positions.spans().count() as u32);
    for (range, position) in positions.spans() {
        put_bytes(out, &range.start);
        out.put_u64_le(position);
    }
}

fn take_positions(input: &mut &[u8]) -> Option<Positions> {
    let count = input.try_get_u32_le().ok()?;
    let starts = (0..count).map(|_| Some((take_bytes(input)?, input.try_get_u64_le().ok()?)));
    Positions::from_starts(starts.collect::<Option<_>>()?, Bytes::new())
        .filter(|positions| positions.range() == KeyRange::all())
}

fn put_gaps(out: &mut Vec<u8>, gaps: &WriteGaps) {
    out.put_u8(gaps.0.len() as u8);
    for gap in &gaps.0 {
        out.put_u64_le(gap.resumed);
        put_positions(out, &gap.kept);
    }
}

fn take_gaps(input: &mut &[u8]) -> Option<WriteGaps> {
    let count = input.try_get_u8().ok().filter(|count| usize::from(*count) <= GAPS_MAX)?;
    let take = |_| Some(WriteGap { resumed: input.try_get_u64_le().ok()?, kept: take_positions(input)? });
    let gaps: Vec<WriteGap> = (0..count).map(take).collect::<Option<_>>()?;
    gaps.is_sorted_by_key(|gap| gap.resumed).then_some(WriteGaps(gaps))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SiteAccess, link_term};

    #[test]
    fn a_settled_state_needs_a_writer_that_counts_groups_and_changes_with_each_group() {
        let link = LinkRole { site: 2, access: SiteAccess::Standby, term: link_term(1, 1), fence: 3 };
        let sequence = LinkMark::COUNTS_GROUPS + 5;
        let mark = LinkMark { writer: 7, sequence, watermark_ms: 10, ..LinkMark::default() };
        let state = |mark: LinkMark| {
            LinkMarks { sites: [(1, mark)].into(), ..Default::default() }.settled_state(link, 0)
        };
        let settled = state(mark.clone());
        assert!(settled.is_some());
        assert_eq!(state(LinkMark { sequence: sequence + 1, ..mark.clone() }), settled);
        let next = state(LinkMark { sequence: sequence + LinkMark::GROUP_STEP, ..mark.clone() });
        assert!(next.is_some() && next != settled);
        let relayed = RelayedVersions { plain: first_stamp_at(10), dependent: 0 };
        for doubtful in [
            LinkMark { is_unsettled: true, ..mark.clone() },
            LinkMark { sequence: 5, ..mark.clone() },
            LinkMark { writer: 0, ..mark.clone() },
            LinkMark { relayed, ..mark },
        ] {
            assert_eq!(state(doubtful.clone()), None, "{doubtful:?}");
        }
        assert_eq!(LinkMarks::default().settled_state(link, 0), None);
    }
}
