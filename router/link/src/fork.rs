//! Decides which writes a site has seen. Its marks keep the fork point of a forced failover, as their positions or as a gap.
//!
//! ## Forced failover and repair
//!
//! A forced failover tries a planned one for two seconds, and then opens without the seals. It starts a new *data term*. Sites
//! with an older one may hold writes that the primary never saw, so they exchange no changes until they are repaired. It also
//! changes the *fence*, a number that every replicated write must carry, so that changes that were still in flight cannot
//! arrive afterwards.
//!
//! If the site stays unsettled, the link process records a refusal for that term in the metadata. Otherwise `force` would stay
//! in effect, and discard the old primary's writes as soon as that site had returned and completed the catch-up.
//!
//! The new primary's marks stay as they were, and are the *fork point*: a version beyond the mark of its writer is a lost
//! write. When the old primary has been repaired, its mark advances again, and keeps the positions that it skips as a *gap*. A
//! third site that returns later therefore still finds the fork point. A shard that is recovered by force records the loss of
//! its own writes in the same way.
//!
//! A forced recovery at the primary expires the cursors of all other sites, so each needs a repair. The link records number these
//! recoveries, and a repair inherits the number of its source. A site thus learns of a recovery from any site that could relay later
//! writes to it, even if the primary is unreachable.
//!
//! A write can also arrive through a third site, ahead of its writer's mark. The mark of the relaying site therefore keeps the
//! highest version that arrived in this way. If the new primary has replaced a record between the two, the repair reports it as
//! *maybe lost*. Holding such writes back would remove the doubt, but would stall the relaying site's cursor for as long as
//! their writer is down.
//!
//! In an active link, each other site then reads its own changes since the fork point. It rejoins without a repair unless the
//! new primary lacks a write to a Redis collection or a graph, to an integer that both have changed, or to several keys of
//! which the new primary has changed one. A record does not say whether an increment wrote it, so every integer counts as a
//! counter.
//!
//! A repair seals its site, and compares checksums of keys and versions range by range. Versions from before the link are not
//! unique, so their values are included. It makes two passes:
//!
//! 1. It saves each value that has a lost write, with all its records and with the newest version that this site had seen from
//!    each site. It then erases the value, so that a repeated repair cannot save a mixture of two sites.
//! 2. It fetches the records that still differ. The site then adopts the source's marks, and reads the stream from the time at
//!    which the repair began.
//!
//! A repair saves only the last state of a value, so versions do not show which values belong together. It therefore first
//! reads its own changes since the fork point, and joins the keys that share a version into *groups*. If a scan has skipped
//! states, the groups are unknown. The stream also shows the lost part of a transaction whose version precedes the mark of its
//! shard.
//!
//! A replay takes a key as unchanged if the saved versions cover all its records and its tombstone at the primary. It writes
//! fields and pages under a new generation, and replaces all top records of a group in one write, on the condition that those
//! records are still the same.

use crate::peer::Greeting;
use crate::records::writer_of;
use crate::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use undb_proto::v1::LinkRecord;
use undb_types::{
    ERASED_VERSION, LinkMarks, RelayedVersions, first_stamp_at, redis_kind, site_of, stamp_time_ms,
};

/// The newest version of one key that a site had seen from each site. The id 0 stands for versions from before the link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SeenVersions(BTreeMap<u8, u64>);

impl SeenVersions {
    /// Returns true if the site had seen the write with this version.
    pub fn includes(&self, version: u64) -> bool {
        version <= self.0.get(&writer_of(version)).copied().unwrap_or(0)
    }

    /// Returns a version above which any site may have made writes that were not seen.
    pub fn lowest(&self) -> u64 {
        self.0.values().copied().min().unwrap_or(0)
    }

    /// Returns the version of the value's last lost write, or 0 if the sites had no common history.
    pub fn last_write(&self) -> u64 {
        self.0.get(&0).copied().unwrap_or(0)
    }

    fn add(&mut self, site: u8, version: u64) {
        let newest = self.0.entry(site).or_default();
        *newest = version.max(*newest);
    }
}

/// The histories of this site and of the site that it is to follow.
pub(crate) struct Fork {
    own: LinkRecord,
    own_marks: LinkMarks,
    source: LinkRecord,
    pub source_marks: LinkMarks,
}

fn position(marks: &LinkMarks, site: u8, key: &[u8]) -> Option<u64> {
    marks.sites.get(&site)?.positions.get(key).filter(|position| *position != 0)
}

impl Fork {
    pub fn new(own: &LinkRecord, own_marks: LinkMarks, source: &Greeting) -> Result<Self> {
        let source_marks = LinkMarks::decode(&source.state.marks);
        let source_marks = source_marks
            .ok_or_else(|| Error::Invalid("its progress has a newer format; upgrade this site".into()))?;
        Ok(Self { own: own.clone(), own_marks, source: source.record.clone(), source_marks })
    }

    /// Returns false if the sites have no common history, so that it is unknown which writes the source lacks.
    pub fn is_related(&self) -> bool {
        self.own.origin == self.source.origin && self.own.joined_ms > 0
    }

    /// Returns true if the source lacks a write of this site's table. `theirs` is the version of its record, or 0 if it has none.
    /// Without marks, a write that the source may have overwritten or deleted counts as lacking too.
    pub fn is_lost(&self, key: &[u8], version: u64, theirs: u64) -> bool {
        let writer = writer_of(version);
        // The source has overwritten its own write. Its link was lost or replaced, which left no marks to say so.
        if !self.is_related()
            && u32::from(writer) == self.source.site
            && writer_of(theirs) == writer
            && theirs > version
        {
            return false;
        }
        if version <= ERASED_VERSION || !self.is_related() || (1..version).contains(&theirs) {
            return version > ERASED_VERSION;
        }
        if version == theirs {
            return false;
        }
        // A recovery rolls the marks back too, so the source reads the writes of other sites again.
        let gaps = match self.source_marks.sites.get(&writer) {
            Some(mark) => &mark.gaps,
            None => &self.source_marks.rollback,
        };
        let is_in_gap = gaps.end_of(key, version).is_some_and(|end| stamp_time_ms(end) > self.own.joined_ms);
        let has_failed_over = self.own.data_term < self.source.data_term;
        match position(&self.source_marks, writer, key) {
            _ if is_in_gap => true,
            Some(position) => version > position,
            None if writer != 0 && u32::from(writer) != self.source.site => {
                !has_failed_over || stamp_time_ms(version) >= self.source.failover_watermark_ms
            }
            // A source that cannot say what a recovery has taken may have lost any record that it does not have.
            None => {
                let is_unexplained =
                    self.source.recovered_ms > self.own.joined_ms && self.source_marks.rollback.is_empty();
                theirs == 0 && (is_unexplained || (self.source_marks.sites.is_empty() && !has_failed_over))
            }
        }
    }

    /// Returns true if a third site may have relayed a write that is beyond its writer's mark. If the source has replaced that
    /// record since, nothing shows whether it had the write. `kind` is `None` for a deletion.
    pub fn may_be_relayed(&self, version: u64, kind: Option<u32>, is_graph: bool) -> bool {
        let writer = writer_of(version);
        let others = self.source_marks.sites.iter().filter(|(site, _)| **site != writer);
        let relayed =
            others.map(|(_, mark)| mark.relayed).fold(RelayedVersions::default(), RelayedVersions::highest);
        let highest = match kind {
            _ if !self.own.is_active || is_graph => relayed.dependent,
            Some(kind) if redis_kind::is_composite(kind) => relayed.dependent,
            Some(_) => relayed.plain,
            None => relayed.plain.max(relayed.dependent),
        };
        self.is_related() && writer != 0 && u32::from(writer) != self.source.site && version <= highest
    }

    /// Returns true if the source has written this version, and this site has not received it.
    pub fn is_unseen(&self, key: &[u8], theirs: u64) -> bool {
        let writer = writer_of(theirs);
        u32::from(writer) == self.source.site && position(&self.own_marks, writer, key) < Some(theirs)
    }

    /// Returns true if the source has not read this site's changes of a key up to a position.
    pub fn is_unread(&self, key: &[u8], own_position: u64) -> bool {
        position(&self.source_marks, self.own.site as u8, key) < Some(own_position)
    }

    /// Returns what this site had seen of a value whose records have these versions.
    pub fn seen(&self, key: &[u8], versions: impl Iterator<Item = u64>) -> SeenVersions {
        let mut seen = SeenVersions::default();
        if !self.is_related() {
            return seen;
        }
        let mut newest = 0;
        for version in versions {
            seen.add(writer_of(version), version);
            newest = newest.max(version);
        }
        seen.add(0, newest);
        seen.add(self.own.site as u8, newest);
        for site in self.own_marks.sites.keys() {
            position(&self.own_marks, *site, key).into_iter().for_each(|position| seen.add(*site, position));
        }
        // A standby wrote nothing between the last switchover and its failover.
        if !self.own.is_active
            && self.own_marks.sites.is_empty()
            && self.own.data_term < self.source.data_term
        {
            seen.add(
                site_of(self.source.data_term),
                first_stamp_at(self.source.failover_watermark_ms).min(newest),
            );
        }
        seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_types::{KeyRange, LinkMark, MarkStep, MarkUpdate, Positions};

    const BASE_MS: u64 = 1_800_000_000_000;

    fn version(ms: u64, site: u64) -> u64 {
        first_stamp_at(BASE_MS + ms) | site
    }

    fn marks(site: u8, ms: u64) -> LinkMarks {
        let mark = LinkMark {
            positions: Positions::new(KeyRange::all(), version(ms, site.into())),
            ..LinkMark::default()
        };
        LinkMarks { sites: [(site, mark)].into(), ..LinkMarks::default() }
    }

    /// Site 1 follows site 2, and each had read the other up to the time 50.
    fn fork(data_term: u64) -> Fork {
        let own = LinkRecord { site: 1, origin: 9, joined_ms: BASE_MS, ..Default::default() };
        let source = LinkRecord { site: 2, data_term, ..own.clone() };
        Fork { own, own_marks: marks(2, 50), source, source_marks: marks(1, 50) }
    }

    #[test]
    fn only_writes_after_the_fork_point_are_lost() {
        for theirs in [0, version(90, 2)] {
            let lost = [9, version(10, 2), version(50, 1), version(51, 1)]
                .map(|own| fork(18).is_lost(b"k", own, theirs));
            assert_eq!(lost, [false, false, false, true]);
        }
    }

    #[test]
    fn the_fork_point_outlasts_the_repair_of_the_old_primary() {
        // This is a third site. Site 1 was repaired at the time 80, and the source has read it up to 90 since.
        let mut fork = fork(18);
        fork.own.site = 3;
        let mut mark = LinkMark { writer: 7, watermark_ms: BASE_MS + 80, ..marks(1, 90).sites[&1].clone() };
        mark.history = "repaired".into();
        for step in [MarkStep::Claim, MarkStep::Advance, MarkStep::Claim, MarkStep::Advance] {
            let update = MarkUpdate { site: 1, step, fence: 0, range: KeyRange::all(), mark: mark.clone() };
            fork.source_marks.apply(&update, false);
        }
        fork.source_marks = LinkMarks::decode(&fork.source_marks.encode()).expect("marks");
        let lost = [50, 51, 79, 80, 91].map(|ms| fork.is_lost(b"k", version(ms, 1), version(95, 2)));
        assert_eq!(lost, [false, true, true, false, true]);
    }

    #[test]
    fn only_writes_up_to_the_last_relayed_one_may_have_been_relayed() {
        let mut fork = fork(18);
        fork.own.is_active = true;
        let mut mark = LinkMark { writer: 7, history: "history".into(), ..LinkMark::default() };
        // A later update of the same stream does not lower the version.
        for (step, ms) in [(MarkStep::Claim, 0), (MarkStep::Begin, 60), (MarkStep::Advance, 55)] {
            mark.relayed.plain = version(ms, 1);
            let update = MarkUpdate { site: 3, step, fence: 0, range: KeyRange::all(), mark: mark.clone() };
            fork.source_marks.apply(&MarkUpdate::decode(&update.encode()).expect("an update"), false);
        }
        fork.source_marks = LinkMarks::decode(&fork.source_marks.encode()).expect("marks");
        let writes = [
            (60, 1, Some(0)),
            (60, 1, None),
            (61, 1, Some(0)),
            (55, 1, Some(redis_kind::HASH)),
            (55, 2, Some(0)),
            (55, 3, Some(0)),
        ];
        let found = writes.map(|(ms, site, kind)| fork.may_be_relayed(version(ms, site), kind, false));
        assert_eq!(found, [true, true, false, false, false, false]);
    }

    #[test]
    fn a_source_with_a_new_link_has_not_lost_what_it_has_overwritten_itself() {
        let mut fork = fork(0);
        fork.source.origin = 10;
        let lost = [(2, version(90, 2)), (2, 0), (1, version(90, 2))]
            .map(|(site, theirs)| fork.is_lost(b"k", version(10, site), theirs));
        assert_eq!(lost, [false, true, true]);
    }

    #[test]
    fn a_recovery_loses_the_writes_after_the_surviving_entry() {
        let mut fork = fork(0);
        fork.source_marks.roll_back(
            &KeyRange { start: "a".into(), end: "m".into() },
            version(30, 2),
            version(70, 2),
        );
        let lost = [(b"k", 30), (b"k", 31), (b"x", 31)].map(|(key, ms)| fork.is_lost(key, version(ms, 2), 0));
        assert_eq!(lost, [false, true, false]);
        assert!(!fork.is_lost(b"k", version(40, 1), version(90, 2)), "the source has read it again");
    }

    #[test]
    fn a_write_of_the_new_primary_is_unseen_even_if_the_lost_write_is_later() {
        let seen = fork(18).seen(b"k", [version(80, 1)].into_iter());
        let known = [0, 9, version(40, 1), version(40, 2), version(60, 2), version(99, 1)]
            .map(|other| seen.includes(other));
        assert_eq!(known, [true, true, true, true, false, false]);
    }
}
