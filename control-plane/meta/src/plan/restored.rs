//! Ranges that are not as metadata has them, mostly since it was restored from an older copy: the stores' word counts.
//!
//! The first key of a shard is its own until it is merged away, and whoever has that key afterwards has a higher version. So any
//! replica that names the key with a higher version proves that the shard has ended. Its own replicas may live on, frozen.
//!
//! ## Invariants
//! - A shard that has ended is never thawed or merged again: its keys would be served twice.

use super::reshape::version_of;
use super::{Action, Due, LeaderView, Lost, Planner};
use crate::apply::keys_of;
use crate::state::{epoch_of, range_of, shard_of};
use bytes::Bytes;
use std::collections::BTreeMap;
use undb_proto::v1;
use undb_proto::v1::reshape_shard::Step;
use undb_types::KeyRange;

/// The store that brings the keys of a hole says nothing of the hole itself.
const LOOK_INTO_HOLES_MS: u64 = 1000;
/// In one step. Metadata compares each with every shard of the table.
const ADOPTED_MAX: usize = 64;

impl Planner<'_> {
    /// Takes a pass over the reports of its table.
    fn is_overtaken(&self, shard: &v1::Shard) -> bool {
        let (seen, first_key) = (self.view.observations, keys_of(shard).start);
        let others = seen
            .shards_of_table(shard.table_id)
            .filter(|id| *id != shard.shard_id)
            .flat_map(|id| seen.reports_of(id));
        others.filter_map(|(_, report)| report.shard.as_ref()).any(|other| {
            other.table_id == shard.table_id
                && epoch_of(other).version > epoch_of(shard).version
                && keys_of(other).contains(&first_key)
        })
    }

    /// Of a shard without a leader. One whose stores are only away costs no pass.
    pub(super) fn has_ended(&self, record: &v1::ShardRecord) -> bool {
        let is_left_over = |r: &v1::Replica| match self.view.report(r.store_id, r.replica_id) {
            Some(report) => report.is_frozen || report.applied_index == 0,
            None => self.view.lost_replica(r) == Some(Lost::Missing),
        };
        shard_of(record).replicas.iter().any(is_left_over) && self.is_overtaken(shard_of(record))
    }

    /// A store that may know who has taken a shard which is frozen at this version. None can while its left neighbour is no later.
    fn unheard_witness(&self, left: &v1::ShardRecord, frozen: u64) -> Option<u64> {
        let is_unsure = self.view.state.cluster().incarnation > 1 && version_of(left) > frozen;
        let has_spoken = |id: &u64| self.view.observations.store(*id).is_some_and(|seen| seen.reported);
        self.view.part().map(|store| store.store_id).find(|id| is_unsure && !has_spoken(id))
    }

    /// A shard is frozen at this version, and nothing is planned: it had no leader when its merge was given up, or metadata
    /// was restored. Only its neighbour's log can say whether it may thaw, so the merge is planned again, and ends either way.
    pub(super) fn resume_merge(&mut self, right: &v1::ShardRecord, frozen: u64) {
        let (shard, before) = (shard_of(right), frozen.saturating_sub(1));
        let reason = format!("shard {} is frozen for a merge that was not finished", shard.shard_id);
        if self.is_overtaken(shard) {
            return self.adopt_ranges(right);
        }
        if version_of(right) < before {
            let epoch = Some(v1::Epoch { version: before, conf: epoch_of(shard).conf });
            let record =
                v1::ShardRecord { shard: Some(v1::Shard { epoch, ..shard.clone() }), ..right.clone() };
            return self.push(Action::PutShard { record }, reason);
        }
        // IMPORTANT: its neighbour by what that says itself. Another one may have taken the keys already.
        let is_as_written = |left: &&v1::ShardRecord| {
            let actual = self.view.leader(shard_of(left).shard_id).and_then(|leader| leader.shard());
            actual.is_some_and(|actual| {
                epoch_of(actual).version == version_of(left) && actual.range == shard_of(left).range
            })
        };
        match self.left_of(right).filter(is_as_written).filter(|_| version_of(right) == before) {
            Some(left) => match self.unheard_witness(left, frozen) {
                None => self.step(left, Step::ResumeMerge(shard.shard_id), reason),
                Some(store_id) => {
                    let why = format!(
                        "it is frozen for a merge, metadata was restored, and its keys may now be on store \
                         {store_id}; start that store, or run `undb remove store {store_id} --lost`"
                    );
                    self.wait(shard.shard_id, store_id, why);
                }
            },
            None => self.wait(
                shard.shard_id,
                0,
                "it is frozen for a merge, until its left neighbour has a leader",
            ),
        }
    }

    /// A hole (`rebuild`) closes as the stores of its shards come back. All holes of a table share one pass over its shards.
    pub(super) fn look_into(&mut self, hole: &v1::ShardRecord) {
        let (shard, keys) = (shard_of(hole), keys_of(shard_of(hole)));
        let strays = self.strays.remove(&shard.table_id).unwrap_or_else(|| self.strays_of(shard.table_id));
        let found = strays.iter().filter(|found| !keys_of(found).intersect(&keys).is_empty());
        let shards = to_adopt(found.collect(), &keys);
        self.strays.insert(shard.table_id, strays);
        self.again(Due::Shard(shard.shard_id), LOOK_INTO_HOLES_MS);
        if shards.is_empty() {
            let why = "its key range is missing: no store had its keys when metadata was rebuilt";
            return self.wait(shard.shard_id, 0, why);
        }
        let ids = Vec::from_iter(shards.iter().map(|found| found.shard_id));
        let reason = format!("shards {ids:?} are back, with keys that were missing");
        self.step(hole, Step::Adopt(v1::FoundShards { shards }), reason);
    }

    /// Shards that serve keys which metadata does not give them, by their first keys.
    fn strays_of(&self, table_id: u64) -> Vec<v1::Shard> {
        let state = self.view.state;
        let is_stray = |found: &v1::Shard| {
            found.table_id == table_id
                && state.shard(found.shard_id).is_none_or(|known| shard_of(known).range != found.range)
                && !state.is_purged(found.shard_id)
                // Else it would be refused, and its neighbours with it.
                && found.replicas.iter().all(|replica| state.store(replica.store_id).is_some())
        };
        let ids = self.view.observations.shards_of_table(table_id);
        let leaders = ids.filter_map(|id| self.view.serving_leader(id));
        let found = leaders.filter(|leader| leader.shard().is_some_and(is_stray) && self.lives(leader));
        let mut found: Vec<v1::Shard> = found.filter_map(before_freeze).collect();
        found.sort_by_cached_key(|found| keys_of(found).start);
        found
    }

    fn lives(&self, leader: &LeaderView<'_>) -> bool {
        !leader.report.is_frozen || leader.shard().is_some_and(|frozen| !self.is_overtaken(frozen))
    }

    /// The leader has other keys than its record, or there is no replica, and nothing is planned: metadata was restored from an older copy. Takes a
    /// pass over the leaders of its table.
    pub(super) fn adopt_ranges(&mut self, record: &v1::ShardRecord) {
        let (state, shard) = (self.view.state, shard_of(record));
        let lives = |leader: &LeaderView<'_>| self.lives(leader);
        let leaders =
            self.view.observations.shards_of_table(shard.table_id).filter_map(|id| self.view.leader(id));
        let mut led: Vec<v1::Shard> = leaders.filter(lives).filter_map(before_freeze).collect();
        led.retain(|found| found.table_id == shard.table_id && !state.is_purged(found.shard_id));
        led.sort_by_key(|found| epoch_of(found).version);
        let led: BTreeMap<Bytes, &v1::Shard> =
            led.iter().map(|found| (keys_of(found).start, found)).collect();
        let (mut shards, mut at) = (Vec::new(), keys_of(shard).start);
        while let Some(found) = led.get(&at).filter(|found| !keys_of(found).is_empty()) {
            shards.push((*found).clone());
            at = keys_of(found).end;
            let ends_there = |known: &v1::ShardRecord| {
                range_of(known).0 == at || known.is_hole && keys_of(shard_of(known)).contains(&at)
            };
            if at.is_empty() || state.shards_of_table(shard.table_id).any(ends_there) {
                let reason =
                    format!("shard {} was split or merged before metadata was restored", shard.shard_id);
                return self.step(record, Step::Adopt(v1::FoundShards { shards }), reason);
            }
        }
        if !shards.is_empty() {
            self.wait(
                shard.shard_id,
                0,
                "it was split before metadata was restored, and a part of it has no leader yet",
            );
        }
    }
}

/// Of the shards that have keys of a hole, in their order: the first neighbours, or the latest where any claims another's keys.
fn to_adopt(found: Vec<&v1::Shard>, hole: &KeyRange) -> Vec<v1::Shard> {
    let is_inside = found.iter().all(|shard| keys_of(shard).intersect(hole) == keys_of(shard));
    let are_apart = found.windows(2).all(|pair| keys_of(pair[0]).intersect(&keys_of(pair[1])).is_empty());
    if !is_inside || !are_apart {
        return found.into_iter().max_by_key(|shard| epoch_of(shard).version).cloned().into_iter().collect();
    }
    let neighbours = found.chunk_by(|a, b| keys_of(a).end == keys_of(b).start).next().unwrap_or_default();
    neighbours.iter().take(ADOPTED_MAX).copied().cloned().collect()
}

/// A frozen shard as it was before, which is how the plan of its merge has it.
fn before_freeze(leader: LeaderView<'_>) -> Option<v1::Shard> {
    let mut shard = leader.shard()?.clone();
    let epoch = shard.epoch.get_or_insert_default();
    epoch.version = epoch.version.saturating_sub(leader.report.is_frozen.into());
    Some(shard)
}
