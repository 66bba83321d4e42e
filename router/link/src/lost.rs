//! The writes that this site has made since the fork point, and which values they have changed together.
//!
//! A repair saves only the last state of each value. If one lost transaction wrote `a` and `b`, and another `b` and `c`, the three
//! states are valid only together. Values that lost writes connect in this way form a *group*, which a replay keeps whole.
//!
//! The stores note in each record when it was last written together with another value. A value without such a lost write is in no
//! group. The groups of the other values are known only while the change stream still has every lost write.
//!
//! ## Groups in the saved file
//!
//! - A value that no lost write has changed together with another has `"group": 1`, and is replayed on its own. A repair
//!   knows this for every write that its own site has made. Pipelined Redis commands that have shared a commit count as one
//!   write.
//! - A repair can tell the groups apart only while the site's stores still have its lost writes in memory. Otherwise, and for
//!   the writes of another site, it saves `"group": 0`, and all values except those with `"group": 1` are one group. Replay
//!   only the file of a repair that has ended.

use crate::Result;
use crate::fork::Fork;
use crate::ledger::cursor_of;
use crate::records::writer_of;
use bytes::Bytes;
use std::collections::{HashMap, HashSet};
use undb_sdk::{ChangeEvent, ChangeKind, ChangesFrom, Kind, Span, Table};
use undb_types::{encode_key, redis_kind};

/// The group of a value of which it is unknown with which others it was written.
pub const UNKNOWN_GROUP: u64 = 0;
/// Stands for the group of a value that no lost write has changed together with another value.
pub const NO_GROUP: u64 = 1;

/// Returns a stamp that an event shares with the lost writes of other values, if its key may have been written together with them.
pub(crate) fn joint_stamp(fork: &Fork, key: &[u8], event: &ChangeEvent) -> Option<u64> {
    match event.joint_position {
        0 => Some(event.record.version),
        position => fork.is_unread(key, position).then_some(position),
    }
}

#[derive(Default)]
pub(crate) struct LostWrites {
    site: u8,
    /// False unless the change stream still had every lost write. A scan gives only the last write of each key.
    is_complete: bool,
    /// The version of one lost write that each value shares with others, or `NO_GROUP`, by the key of its top record.
    values: HashMap<Bytes, u64>,
    /// Leads from a version to a lower version of the same group. The lowest version is the group's id.
    joined: HashMap<u64, u64>,
    /// The versions of the changes that transactions have applied after the fork point, by their keys.
    parts: HashMap<Bytes, u64>,
    /// The versions that were committed after the fork point of their home.
    committed: HashSet<u64>,
}

impl LostWrites {
    /// Reads the changes of a sealed table that the source of a repair has not received from it.
    pub async fn read(table: &Table, site: u8, fork: &Fork) -> Result<Self> {
        let mut lost = Self { site, ..Self::default() };
        let cursor = fork.source_marks.sites.get(&site).and_then(cursor_of).filter(|_| fork.is_related());
        let Some(cursor) = cursor else { return Ok(lost) };
        match lost.read_from(table, fork, ChangesFrom::Cursor(cursor)).await {
            // The cursor has expired, or a forced recovery has discarded its positions.
            Err(error) if error.kind() == Kind::Reject => Ok(lost),
            Err(error) => Err(error.into()),
            Ok(is_complete) => Ok(Self { is_complete, ..lost }),
        }
    }

    async fn read_from(&mut self, table: &Table, fork: &Fork, from: ChangesFrom) -> undb_sdk::Result<bool> {
        let (mut changes, mut is_complete) = (table.changes(Span::All, from).await?, true);
        while changes.watermark_ms().is_none() {
            let batch = changes.next().await?;
            for event in batch.events {
                let (key, version) = (&event.key, event.record.version);
                if writer_of(version) != self.site {
                    continue;
                }
                is_complete &= !batch.is_scanned;
                let encoded = encode_key(table.partitioning(), &key.hash, &key.sort);
                match event.kind {
                    // After a scan, an expiry may be all that is left of a lost write.
                    ChangeKind::Expire if batch.is_scanned => {}
                    ChangeKind::Expire => continue,
                    _ if event.position == version => _ = self.committed.insert(version),
                    _ if event.is_transactional => _ = self.parts.insert(encoded.clone(), version),
                    _ => {}
                }
                // A write to a page changes the top record too, and the removal of unused pages belongs to no value.
                let top = match event.record.kind {
                    redis_kind::FIELD => redis_kind::top_of_field(&key.sort).unwrap_or(&key.sort[..]),
                    kind if redis_kind::is_internal(kind) => continue,
                    _ => &key.sort[..],
                };
                self.add(
                    encode_key(table.partitioning(), &key.hash, top),
                    joint_stamp(fork, &encoded, &event),
                );
            }
        }
        Ok(is_complete)
    }

    fn add(&mut self, value: Bytes, joint_stamp: Option<u64>) {
        let known = self.values.entry(value).or_insert(NO_GROUP);
        let Some(version) = joint_stamp else { return };
        if *known == NO_GROUP {
            *known = version;
        }
        let known = *known;
        let (one, other) = (self.lowest(known), self.lowest(version));
        if one != other {
            self.joined.insert(one.max(other), one.min(other));
        }
    }

    /// Returns the lowest version of a group, and shortens the way to it.
    fn lowest(&mut self, mut version: u64) -> u64 {
        while let Some(&lower) = self.joined.get(&version) {
            let next = self.joined.get(&lower).copied().unwrap_or(lower);
            self.joined.insert(version, next);
            version = next;
        }
        version
    }

    /// Returns the id of the group of a value whose newest record has this version.
    pub fn group_of(&mut self, top: &Bytes, version: u64) -> u64 {
        match self.values.get(top).copied().filter(|_| writer_of(version) == self.site) {
            Some(NO_GROUP) => NO_GROUP,
            Some(known) if self.is_complete => self.lowest(known),
            _ => UNKNOWN_GROUP,
        }
    }

    /// Returns true for a part of a transaction that may be lost although its version precedes the fork point of its shard.
    /// A site receives a transaction whole, so the fork point of the home decides.
    pub fn is_late_part(&self, key: &Bytes, version: u64) -> bool {
        self.parts.get(key) == Some(&version) && (!self.is_complete || self.committed.contains(&version))
    }

    /// Returns true for a late part of which it is unknown whether its transaction is lost.
    pub fn is_uncertain(&self, key: &Bytes, version: u64) -> bool {
        self.is_late_part(key, version) && !self.committed.contains(&version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> u64 {
        undb_types::first_stamp_at(1_800_000_000_000 + ms) | 1
    }

    #[test]
    fn writes_that_share_a_value_are_one_group() {
        let mut lost = LostWrites { site: 1, is_complete: true, ..LostWrites::default() };
        // The shards of a table deliver their changes in any order.
        for (key, ms) in
            [("c", 2), ("c", 3), ("d", 3), ("a", 1), ("b", 1), ("b", 2), ("x", 4), ("y", 4), ("z", 5)]
        {
            lost.add(key.into(), None);
            lost.add(key.into(), Some(at(ms)));
            lost.add(key.into(), None);
        }
        lost.add("alone".into(), None);
        let groups =
            ["a", "b", "c", "d", "x", "y", "z", "other"].map(|key| lost.group_of(&Bytes::from(key), at(9)));
        assert_eq!(groups, [at(1), at(1), at(1), at(1), at(4), at(4), at(5), UNKNOWN_GROUP]);
        lost.is_complete = false;
        assert_eq!(lost.group_of(&Bytes::from("z"), at(5)), UNKNOWN_GROUP);
        assert_eq!(lost.group_of(&Bytes::from("alone"), at(5)), NO_GROUP);
    }

    #[test]
    fn a_late_part_is_lost_together_with_its_home() {
        let parts = [(Bytes::from("lost"), at(1)), (Bytes::from("received"), at(2))].into();
        let mut lost =
            LostWrites { is_complete: true, parts, committed: [at(1)].into(), ..Default::default() };
        let verdicts = |lost: &LostWrites| {
            [("lost", 1), ("received", 2)].map(|(key, ms)| {
                (lost.is_late_part(&Bytes::from(key), at(ms)), lost.is_uncertain(&Bytes::from(key), at(ms)))
            })
        };
        assert_eq!(verdicts(&lost), [(true, false), (false, false)]);
        lost.is_complete = false;
        assert_eq!(verdicts(&lost), [(true, false), (true, true)]);
    }
}
