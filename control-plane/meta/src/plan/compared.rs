//! No copy goes for a migration before checksums of the whole shard were found equal.
//!
//! ```text
//! CompareReplicas --> the leader's report: running --> equal --> CopyCompared (written down) --> the members change
//!                                                  '-> different --> the migration halts, and the new copy goes
//! ```
//! All new replicas are compared with a majority of the voters, among them every one that goes and answers. A leader that falls
//! forgets how far it was, and the next one is asked from the beginning. Repair and drains do not wait for any of this.

use super::migrate::Home;
use super::shard::{is_member, learners};
use super::{Action, LeaderView, Planner};
use crate::migration::under_way;
use crate::state::{epoch_of, shard_of};
use undb_proto::v1::step_migration::Step;
use undb_proto::v1::{self, ComparisonState, Role};

impl Planner<'_> {
    /// True while the change to the members `wanted` waits for checksums.
    pub(super) fn awaits_checksums(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        leader: &LeaderView<'_>,
        wanted: &[v1::Replica],
    ) -> bool {
        let shard = shard_of(record);
        let shard_id = shard.shard_id;
        let goes = |m: &&v1::ReplicaMove| wanted.iter().all(|r| r.replica_id != m.from_replica_id);
        let Some(moved) = self.view.state.replica_move(shard_id).filter(goes) else { return false };
        let old = shard.replicas.iter().find(|r| r.replica_id == moved.from_replica_id);
        let is_repair = old.and_then(|old| self.view.lost_replica(old)).is_some_and(|why| !why.is_planned());
        if !is_repair && !moved.of_migration {
            // Until the migration has given it up.
            return self.would_change_engine(table, moved);
        }
        !is_repair && self.awaits_comparison(table, record, leader)
    }

    /// Has all learners of a shard's move compared. True until metadata records that they are equal.
    pub(super) fn awaits_comparison(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        leader: &LeaderView<'_>,
    ) -> bool {
        let shard = shard_of(record);
        let shard_id = shard.shard_id;
        let Some((moved, actual)) = self.view.state.replica_move(shard_id).zip(leader.shard()) else {
            return true;
        };
        // IMPORTANT: the record names only the newest learner of the comparison. One that is listed later has a higher id.
        let new: Vec<u64> = learners(shard).map(|r| r.replica_id).collect();
        let Some(newest) = new.iter().copied().max().filter(|id| *id > moved.compared_replica_id) else {
            return false;
        };
        if !learners(shard).all(|r| is_member(actual, &r) && self.caught_up(leader, r.replica_id)) {
            return true;
        }
        let mut required = vec![leader.report.replica_id, moved.from_replica_id];
        if new.len() > 1 {
            required.extend(self.outgoing(table, record).iter().map(|r| r.replica_id));
        }
        let mut asked = self.answering(shard, leader);
        asked.sort_by_key(|id| (*id != leader.report.replica_id, !required.contains(id)));
        asked.truncate(majority(shard).max(asked.iter().filter(|id| required.contains(id)).count()));
        asked.extend(&new);
        match self.compare(table, leader, &new, asked, majority(shard) + new.len()) {
            Some(found) if found.state() == ComparisonState::ComparisonEqual => {
                let copy = v1::CopyCompared { shard_id, replica_id: newest, bytes: leader.report.live_bytes };
                let reason =
                    format!("the checksums of {} records of shard {shard_id} are equal", found.records);
                self.step_migration(table, shard_id, Step::CopyCompared(copy), reason);
            }
            // Only once the halt is written down, or the same copy would begin again.
            Some(_) if under_way(table).is_some_and(|migration| !migration.halted.is_empty()) => {
                let action = Action::EndMove { shard_id, from_replica_id: moved.from_replica_id };
                self.push(
                    action,
                    format!(
                        "the new replica of shard {shard_id} has a different checksum; the old replica is \
                         kept"
                    ),
                );
            }
            _ => {}
        }
        true
    }

    /// Takes away the voters that a lower factor has no use for, once those that stay are found equal to them.
    pub(super) fn shrink(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        leader: &LeaderView<'_>,
    ) {
        let (shard, home) = (shard_of(record), Home::of(&self.view, table));
        let asked = self.answering(shard, leader);
        let mut kept = shard.replicas.clone();
        let is_leader = |r: &v1::Replica| r.replica_id == leader.report.replica_id;
        kept.sort_by_key(|r| {
            (!asked.contains(&r.replica_id), !home.has(record, r), !is_leader(r), r.replica_id)
        });
        kept.truncate(table.replication as usize);
        let ids: Vec<u64> = kept.iter().map(|r| r.replica_id).collect();
        let found = self.compare(table, leader, &ids, asked, majority(shard).max(ids.len()));
        if found.is_some_and(|found| found.state() == ComparisonState::ComparisonEqual) {
            self.change(leader, shard, epoch_of(shard), kept, "its table's replication factor was lowered");
        }
    }

    fn answering(&self, shard: &v1::Shard, leader: &LeaderView<'_>) -> Vec<u64> {
        let voters = shard.replicas.iter().filter(|r| r.role() == Role::Voter);
        voters.map(|r| r.replica_id).filter(|id| self.caught_up(leader, *id)).collect()
    }

    /// What a comparison has found that `needed` took part in. Without one, it is asked for among `asked`.
    fn compare<'r>(
        &mut self,
        table: &v1::TableRecord,
        leader: &LeaderView<'r>,
        needed: &[u64],
        asked: Vec<u64>,
        asked_min: usize,
    ) -> Option<&'r v1::Comparison> {
        let (actual, migration) = (leader.shard()?, under_way(table)?);
        let (shard_id, store_id) = (actual.shard_id, leader.store_id);
        let counts = |found: &&v1::Comparison| {
            (found.attempt, found.epoch) == (migration.attempt, actual.epoch)
                && needed.iter().all(|id| found.replica_ids.contains(id))
        };
        let Some(found) = leader.report.comparison.as_ref().filter(counts) else {
            if asked.len() < asked_min {
                self.wait(shard_id, 0, "too few of its replicas answer to compare their checksums");
                return None;
            }
            let request = v1::CompareReplicasRequest {
                authority: None,
                shard_id,
                epoch: actual.epoch,
                attempt: migration.attempt,
                replica_ids: asked,
            };
            let reason = format!("an old replica of shard {shard_id} is to be removed");
            self.push(Action::CompareReplicas { store_id, request }, reason);
            return None;
        };
        match found.state() {
            ComparisonState::ComparisonEqual => {}
            ComparisonState::ComparisonDifferent if migration.halted.is_empty() => {
                let why = format!("the replicas of shard {shard_id} differ: {}", found.difference);
                self.step_migration(table, 0, Step::Halt(why.clone()), why);
            }
            ComparisonState::ComparisonDifferent => {}
            ComparisonState::ComparisonRunning | ComparisonState::Unspecified => {
                self.wait(shard_id, 0, "the checksums of its replicas are being compared");
                return None;
            }
        }
        Some(found)
    }
}

fn majority(shard: &v1::Shard) -> usize {
    shard.replicas.iter().filter(|r| r.role() == Role::Voter).count() / 2 + 1
}
