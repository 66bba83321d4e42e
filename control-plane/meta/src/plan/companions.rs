//! Moving all replicas of a shard at once, so that they are copied in parallel and compared only once.
//!
//! ```text
//! voters A B C, and a move from A to D:
//!   place D, E, F --> all catch up --> compare A B C D E F --> E replaces B --> F replaces C --> D replaces A
//! ```
//! Metadata records one move, for the replica that leaves last. The learners beside its target, E and F, are its *companions*.
//! Voters are still replaced one at a time, so the gate, repairs and a cancellation see the usual number of voters.
//!
//! Companions are never required. Without them the move replaces one replica, and the next move takes the others. They are
//! abandoned when the move ends or loses its own learner, and a repair may take any of them.

use super::migrate::may_copy;
use super::place::Choice;
use super::{LeaderView, Planner};
use crate::migration::under_way;
use crate::state::{epoch_of, shard_of};
use undb_proto::v1::{self, Role};

impl Planner<'_> {
    /// Returns how many replicas of a shard its migration copies at once, if enough stores can take them.
    pub(super) fn copies_at_once(&mut self, table: &v1::TableRecord, record: &v1::ShardRecord) -> usize {
        // A bandwidth limit decides only when copies start, so several at once would make its bursts larger.
        let is_unlimited =
            |m: &v1::Migration| m.pace.is_none_or(|pace| pace.bytes_per_s == 0) && may_copy(&self.view, m);
        if !under_way(table).is_some_and(is_unlimited) {
            return 1;
        }
        self.outgoing(table, record).len().max(1)
    }

    /// Returns the voters that are not where their table belongs, if the shard has the right number of voters.
    pub(super) fn outgoing(&mut self, table: &v1::TableRecord, record: &v1::ShardRecord) -> Vec<v1::Replica> {
        let mut voters = shard_of(record).replicas.clone();
        voters.retain(|r| r.role() == Role::Voter);
        let is_complete = voters.len() == table.replication as usize;
        voters.retain(|r| is_complete && !self.is_at_home(table, record, r));
        voters
    }

    /// Returns the stores of a move's learners: its target, and those of as many companions as can be placed now.
    pub(super) fn with_companions(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        moved: &v1::ReplicaMove,
    ) -> Vec<u64> {
        let mut stores = vec![moved.to_store_id];
        if moved.of_migration {
            let count = self.copies_at_once(table, record);
            while stores.len() < count
                && let Choice::Stores(chosen) = self.choose_for_migration(record, &stores)
            {
                stores.extend(chosen);
            }
        }
        stores
    }

    /// Returns the voters that the companions of a shard's move may replace.
    pub(super) fn replaced_by_companions(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
    ) -> Vec<v1::Replica> {
        let shard = shard_of(record);
        let Some(moved) = self.view.state.replica_move(shard.shard_id).filter(|m| m.of_migration) else {
            return Vec::new();
        };
        let target =
            shard.replicas.iter().find(|r| r.store_id == moved.to_store_id && r.role() == Role::Learner);
        let mut outgoing = self.outgoing(table, record);
        let is_under_way = outgoing.iter().any(|r| r.replica_id == moved.from_replica_id)
            && target.is_some_and(|target| self.is_at_home(table, record, target));
        outgoing.retain(|r| is_under_way && self.view.lost_replica(r).is_none());
        outgoing
    }

    /// Returns true if a shard lacks a voter, or must lose one that its move does not name. That comes before the move.
    pub(super) fn needs_repair(&self, table: &v1::TableRecord, shard: &v1::Shard) -> bool {
        let from = self.view.state.replica_move(shard.shard_id).map(|moved| moved.from_replica_id);
        let is_lost = |r: &v1::Replica| {
            self.view.lost_replica(r).is_some_and(|why| !(why.is_planned() && Some(r.replica_id) == from))
        };
        let mut voters = shard.replicas.iter().filter(|r| r.role() == Role::Voter);
        voters.clone().count() < table.replication as usize || voters.any(is_lost)
    }

    /// Replaces one of `outgoing` with a companion, once all learners have been compared.
    pub(super) fn promote_companion(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        leader: &LeaderView<'_>,
        companion: v1::Replica,
        outgoing: &[v1::Replica],
    ) {
        let shard = shard_of(record);
        let Some(actual) = leader.shard() else { return };
        if self.awaits_comparison(table, record, leader) || !self.caught_up(leader, companion.replica_id) {
            return;
        }
        let zone = |r: &v1::Replica| self.view.state.store(r.store_id).map(|store| &store.zone);
        let is_leader = |r: &v1::Replica| r.replica_id == leader.report.replica_id;
        // A voter that does not answer goes first. Replacing the one in the same zone keeps the zones distinct meanwhile.
        let rank = |r: &&v1::Replica| {
            (is_leader(r), self.caught_up(leader, r.replica_id), zone(r) != zone(&companion), r.replica_id)
        };
        let Some(old) = outgoing.iter().min_by_key(rank) else { return };
        if is_leader(old) {
            return self.hand_over(shard, leader, "its replica is moving to another store");
        }
        let mut replicas = actual.replicas.clone();
        replicas.retain(|r| r.replica_id != old.replica_id);
        replicas
            .iter_mut()
            .filter(|r| r.replica_id == companion.replica_id)
            .for_each(|r| r.set_role(Role::Voter));
        self.change(leader, shard, epoch_of(actual), replicas, "the new replica has equal checksums");
    }
}
