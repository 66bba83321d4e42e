//! Shards split and merge, and tables migrate. Metadata plans, the leader does it, metadata finishes: ticks apart, and by
//! the real commands.

use super::*;
use crate::state::{epoch_of, range_of};

/// More would only make the test slow.
const SHARDS_MAX: usize = 8;

impl Model {
    /// For a while all replicas of a table move to some stores; with that its `min_available` may change.
    pub(super) fn tables_migrate(&mut self) {
        for table in self.state.tables().cloned().collect::<Vec<_>>() {
            if self.chance(4) {
                self.migrations.remove(&table.table_id);
            } else if self.chance(1) {
                let stores = self.state.stores().map(|s| s.store_id);
                let to = stores.sample(&mut self.random, table.replication as usize);
                self.migrations.insert(table.table_id, to.into_iter().collect());
                let min_available = self.random.random_range(0..=table.replication);
                let (expected_revision, table) =
                    (table.revision, Some(v1::TableRecord { min_available, ..table }));
                let alter = v1::AlterTable { table, expected_revision, ..Default::default() };
                self.apply(Op::AlterTable(alter)).expect("current");
            }
        }
    }

    pub(super) fn ranges_change(&mut self) {
        for shard_id in self.state.shards().map(|record| shard_of(record).shard_id).collect::<Vec<_>>() {
            let Some(record) = self.state.shard(shard_id).cloned() else { continue };
            match (record.split.clone().and_then(|split| split.heir), record.merge) {
                (Some(heir), _) if self.chance(30) => self.go_on_splitting(shard_id, &heir),
                (_, Some(merge)) if merge.left_id == shard_id && self.chance(30) => self.go_on_merging(merge),
                (None, None) if self.chance(4) => self.plan_a_change(&record),
                _ => {}
            }
        }
    }

    /// Metadata refuses it for a shard that is not at rest, and below the level.
    fn plan_a_change(&mut self, record: &v1::ShardRecord) {
        let (shard, (start, end)) = (shard_of(record), range_of(record));
        let stores = |record: &v1::ShardRecord| {
            crate::apply::replicas(record).iter().map(|r| r.store_id).collect::<BTreeSet<u64>>()
        };
        let is_aligned = |right: &&v1::ShardRecord| {
            !end.is_empty() && range_of(right).0 == end && stores(right) == stores(record)
        };
        let right = self.state.table_shards(shard.table_id).into_iter().find(is_aligned);
        let step = match right.map(|right| shard_of(right).shard_id) {
            Some(right_id) => Reshape::BeginMerge(right_id),
            None if self.truth.configs.len() < SHARDS_MAX => {
                Reshape::BeginSplit([start, &b"0"[..]].concat().into())
            }
            None => return,
        };
        let _refused = reshape(&mut self.state, shard.shard_id, step);
    }

    fn go_on_splitting(&mut self, shard_id: u64, heir: &v1::Shard) {
        if self.truth.configs.contains_key(&heir.shard_id) {
            return self.finish(shard_id, "split");
        }
        if !self.truth.leaders.contains_key(&shard_id) {
            return;
        }
        // It has no leader yet, and none of its replicas has caught up.
        let stores: BTreeMap<u64, u64> = heir.replicas.iter().map(|r| (r.replica_id, r.store_id)).collect();
        let (voters, version) = (stores.keys().copied().collect(), epoch_of(heir).version);
        let child = Config { stores, voters, incoming: None, conf: 1, version, table_id: heir.table_id };
        self.truth.configs.insert(heir.shard_id, child);
        self.groups.insert(heir.shard_id, Group::default());
        self.truth.configs.get_mut(&shard_id).expect("it lives").version = version;
    }

    /// It waits for every replica of the right shard, or is given up.
    fn go_on_merging(&mut self, merge: v1::PlannedMerge) {
        let Some(right) = self.truth.configs.get(&merge.right_id).cloned() else {
            return self.finish(merge.left_id, "merged");
        };
        if self.truth.leaders.contains_key(&merge.left_id) && right.voters.is_subset(&self.truth.near) {
            self.truth.configs.remove(&merge.right_id);
            self.truth.leaders.remove(&merge.right_id);
            let left = self.truth.configs.get_mut(&merge.left_id).expect("it lives");
            left.version = left.version.max(right.version + 1) + 1;
        } else if self.chance(30) {
            reshape(&mut self.state, merge.left_id, Reshape::GiveUp(v1::Empty {})).expect("planned");
        }
    }

    fn finish(&mut self, shard_id: u64, what: &'static str) {
        reshape(&mut self.state, shard_id, Reshape::Finish(v1::Empty {})).expect("planned");
        self.count(what);
    }
}
