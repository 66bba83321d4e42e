//! Splits and merges are written down before a store hears of them, and end as the leader says that they have.
//!
//! ```text
//! begin ──> planned: the records of its shards do not change ──> finish: ranges change, in one transaction
//!                                                            └─> give up: only after the leader has made it impossible
//! ```
//! The id of a shard that was merged away, or never came to be, gets a tombstone: stores destroy its replicas.

use super::Done;
use super::recovery::{hole, rest_of_holes};
use super::shard::{check_record, check_replica_ids};
use crate::Feature;
use crate::state::{epoch_of, range_of, shard_of};
use crate::{Reject, State};
use bytes::Bytes;
use undb_proto::v1::reshape_shard::Step;
use undb_proto::v1::{self, ErrorCode, Role, TableState};
use undb_types::{KEY_BYTES_MAX, KeyRange};

/// Records to write, and shards that end.
type Outcome = Result<(Vec<v1::ShardRecord>, Vec<u64>), Reject>;

/// True while a split or a merge of it is planned.
pub fn is_reshaping(record: &v1::ShardRecord) -> bool {
    record.split.is_some() || record.merge.is_some()
}

pub(crate) fn keys_of(shard: &v1::Shard) -> KeyRange {
    shard.range.clone().unwrap_or_default().into()
}

impl State {
    pub(super) fn reshape_shard(&mut self, op: v1::ReshapeShard) -> Done {
        self.require(Feature::Motion, "a split or a merge")?;
        let record = self.known_shard(op.shard_id)?;
        if record.revision != op.expected_revision {
            return Err(Reject::conflict(format!(
                "shard {} was changed concurrently; try again",
                op.shard_id
            )));
        }
        let (cluster, step) =
            (self.cluster.clone(), op.step.ok_or_else(|| Reject::invalid("the request names no step"))?);
        let (mut shards, deleted_shards) = match step {
            Step::BeginSplit(key) => self.begin_split(record, key, op.by_hand)?,
            Step::BeginMerge(right_id) => {
                self.check_at_rest(&record)?;
                self.check_at_rest(&self.known_shard(right_id)?)?;
                self.begin_merge(record, right_id)?
            }
            Step::ResumeMerge(right_id) => self.begin_merge(record, right_id)?,
            Step::Finish(_) => self.finish_reshape(record)?,
            Step::GiveUp(_) => self.give_up_reshape(record)?,
            Step::Adopt(found) => self.adopt(&record, found.shards)?,
        };
        self.count_merges(&mut shards, &deleted_shards);
        let mut deleted_replica_moves = Vec::new();
        for id in &deleted_shards {
            self.shards.remove(id);
            self.purged_shards.insert(*id);
            deleted_replica_moves.extend(self.replica_moves.remove(id).map(|moved| moved.shard_id));
        }
        for record in &mut shards {
            (record.revision, record.shaped_at_ms) = (self.next_revision(), self.now_ms);
            self.shards.insert(shard_of(record).shard_id, record.clone());
        }
        let cluster = (cluster != self.cluster).then(|| self.cluster.clone());
        let change =
            v1::MetaChange { shards, deleted_shards, deleted_replica_moves, cluster, ..Default::default() };
        Ok((v1::MetaResult::default(), change))
    }

    /// The first that is written takes over the count of those that end.
    fn count_merges(&self, written: &mut [v1::ShardRecord], ended: &[u64]) {
        let mut taken: u64 =
            ended.iter().filter_map(|id| self.shards.get(id)).map(|old| old.merges + 1).sum();
        for record in written {
            let own = self.shards.get(&shard_of(record).shard_id).map_or(0, |old| old.merges);
            record.merges = own + std::mem::take(&mut taken);
        }
    }

    fn known_shard(&self, id: u64) -> Result<v1::ShardRecord, Reject> {
        let missing = || {
            Reject::new(ErrorCode::NotFound, format!("there is no shard {id}; `undb get shards` lists them"))
        };
        self.shards.get(&id).cloned().ok_or_else(missing)
    }

    /// Refuses a shard to which anything else is being done.
    fn check_at_rest(&self, record: &v1::ShardRecord) -> Result<(), Reject> {
        let shard = shard_of(record);
        let is_leased =
            |r: &v1::Replica| self.disruption_leases.values().any(|l| l.stores.contains(&r.store_id));
        let why = match self.tables.get(&shard.table_id) {
            _ if record.bootstrapping => "it is being created",
            _ if is_reshaping(record) => "it is being split or merged",
            _ if shard.replicas.iter().any(|r| r.role() != Role::Voter) => "it is getting another replica",
            _ if self.replica_move(shard.shard_id).is_some() => "one of its replicas is moving",
            // The gate has counted the shards that there were, and a new one would wait for this store.
            _ if shard.replicas.iter().any(is_leased) => "one of its stores is being restarted or removed",
            Some(table) if table.state() != TableState::TableDeleted => return Ok(()),
            _ => "its table is deleted",
        };
        let id = shard.shard_id;
        Err(Reject::conflict(format!(
            "shard {id} cannot be split or merged now: {why}; see `undb explain shard {id}`"
        )))
    }

    fn begin_split(&mut self, record: v1::ShardRecord, key: Bytes, by_hand: bool) -> Outcome {
        self.check_split_policy(shard_of(&record).table_id, by_hand)?;
        self.check_at_rest(&record)?;
        let (parent, range) = (shard_of(&record), keys_of(shard_of(&record)));
        if key == range.start || !range.contains(&key) || key.len() > KEY_BYTES_MAX {
            return Err(Reject::invalid(format!(
                "that key is outside shard {}, or is its first key",
                parent.shard_id
            )));
        }
        // An automatic split keeps a shard healthy, so no limit stops it.
        if by_hand && let Some(table) = self.table(parent.table_id) {
            self.check_tenant_limits(table, 1)?;
        }
        let shard_id = self.cluster.next_id;
        self.cluster.next_id += 1 + parent.replicas.len() as u64;
        let replicas = parent
            .replicas
            .iter()
            .zip(shard_id + 1..)
            .map(|(r, replica_id)| v1::Replica { replica_id, ..*r });
        let heir = v1::Shard {
            shard_id,
            range: Some(KeyRange { start: key, ..range }.into()),
            epoch: Some(v1::Epoch { version: epoch_of(parent).version + 1, conf: 1 }),
            replicas: replicas.collect(),
            ..parent.clone()
        };
        let split = Some(v1::PlannedSplit { heir: Some(heir), by_hand });
        Ok((vec![v1::ShardRecord { split, ..record }], Vec::new()))
    }

    fn begin_merge(&self, left: v1::ShardRecord, right_id: u64) -> Outcome {
        let right = self.known_shard(right_id)?;
        let (ours, theirs) = (shard_of(&left), shard_of(&right));
        if ours.table_id != theirs.table_id
            || range_of(&left).1.is_empty()
            || range_of(&left).1 != range_of(&right).0
        {
            return Err(Reject::invalid(format!(
                "shard {right_id} is not the right neighbour of shard {}",
                ours.shard_id
            )));
        }
        if is_reshaping(&left) || is_reshaping(&right) {
            return Err(Reject::conflict("one of the two shards is being split or merged"));
        }
        let merge = Some(v1::PlannedMerge { left_id: ours.shard_id, right_id });
        Ok(([left, right].map(|record| v1::ShardRecord { merge, ..record }).into(), Vec::new()))
    }

    fn finish_reshape(&self, mut record: v1::ShardRecord) -> Outcome {
        let (mut written, mut deleted, version) =
            (Vec::new(), Vec::new(), epoch_of(shard_of(&record)).version);
        let (end, version) = match (record.split.take(), record.merge.take()) {
            (Some(v1::PlannedSplit { heir: Some(heir), by_hand }), _) => {
                let end = keys_of(&heir).start;
                written.push(v1::ShardRecord { shard: Some(heir), is_mergeable: !by_hand, ..record.clone() });
                (end, version + 1)
            }
            (_, Some(merge)) if merge.left_id == shard_of(&record).shard_id => {
                let right = self.known_shard(merge.right_id)?;
                deleted.push(merge.right_id);
                (keys_of(shard_of(&right)).end, version.max(epoch_of(shard_of(&right)).version + 1) + 1)
            }
            _ => return Err(Reject::conflict("no split or merge of this shard is planned")),
        };
        if let Some(shard) = &mut record.shard {
            (shard.range.get_or_insert_default().end, shard.epoch.get_or_insert_default().version) =
                (end, version);
        }
        written.push(record);
        Ok((written, deleted))
    }

    /// The versions that the leaders have come to are written down as any other that they report.
    fn give_up_reshape(&self, mut record: v1::ShardRecord) -> Outcome {
        match (record.split.take(), record.merge.take()) {
            (Some(split), _) => Ok((vec![record], split.heir.iter().map(|heir| heir.shard_id).collect())),
            (_, Some(merge)) if merge.left_id == shard_of(&record).shard_id => {
                let right = v1::ShardRecord { merge: None, ..self.known_shard(merge.right_id)? };
                Ok((vec![record, right], Vec::new()))
            }
            _ => Err(Reject::conflict("no split or merge of this shard is planned")),
        }
    }

    /// Takes over what has become of some neighbours while metadata did not see it: it was restored from an older copy.
    fn adopt(&mut self, first: &v1::ShardRecord, found: Vec<v1::Shard>) -> Outcome {
        let table_id = shard_of(first).table_id;
        let overlap = |a: &v1::Shard, b: &v1::Shard| !keys_of(a).intersect(&keys_of(b)).is_empty();
        let (old, kept): (Vec<_>, Vec<_>) = self
            .shards_of_table(table_id)
            .partition(|old| found.iter().any(|new| overlap(shard_of(old), new)));
        let mut written = Vec::new();
        for new in &found {
            let is_later = |old: &v1::Shard| match old.shard_id == new.shard_id {
                true => epoch_of(new).covers(epoch_of(old)),
                false => !overlap(old, new) || epoch_of(new).version > epoch_of(old).version,
            };
            let is_ours = self.shard(new.shard_id).is_none_or(|known| old.contains(&known));
            let is_later = old.iter().all(|old| !is_reshaping(old) && is_later(shard_of(old)));
            if new.table_id != table_id || self.is_purged(new.shard_id) || !is_ours || !is_later {
                return Err(Reject::conflict(format!(
                    "shard {} is not newer than its record in metadata",
                    new.shard_id
                )));
            }
            let like = self.shard(new.shard_id).unwrap_or(first);
            let shard = Some(new.clone());
            written.push(v1::ShardRecord { shard, bootstrapping: false, is_hole: false, ..like.clone() });
        }
        let ids: std::collections::BTreeSet<u64> = found.iter().map(|new| new.shard_id).collect();
        if ids.len() != found.len() {
            return Err(Reject::invalid("a shard occurs twice"));
        }
        written.iter().try_for_each(|record| check_record(self, record, true))?;
        check_replica_ids(self, &written)?;
        let rest = rest_of_holes(&old, &found);
        let next_id = self.cluster.next_id + rest.len() as u64;
        written
            .extend(rest.into_iter().zip(self.cluster.next_id..).map(|(keys, id)| hole(table_id, id, keys)));
        super::check_cover(kept.into_iter().chain(&written))?;
        let ended = old.iter().map(|old| shard_of(old).shard_id).filter(|id| !ids.contains(id)).collect();
        self.cluster.next_id = next_id;
        Ok((written, ended))
    }
}
