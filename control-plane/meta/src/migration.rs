//! What the records say of a table that moves: its migration, the class of each replica, and which old copies are kept.
//!
//! Where a table belongs is its `store_cluster`, `replication` and `options`. They change first, in one command, and the
//! plan brings the replicas there (`plan/migrate.rs`). A cancel is the same in the other direction.

use crate::State;
use crate::state::shard_of;
use undb_proto::v1::{self, MigrationState};

/// How long a store keeps a copy that a migration has replaced.
pub const TRASH_MS: u64 = 24 * 3600 * 1000;

const MINUTES_PER_DAY: u64 = 24 * 60;

/// The table's migration, unless it has ended.
pub fn under_way(table: &v1::TableRecord) -> Option<&v1::Migration> {
    table.migrations.last().filter(|migration| is_under_way(migration))
}

pub(crate) fn is_under_way(migration: &v1::Migration) -> bool {
    matches!(migration.state(), MigrationState::MigrationRunning | MigrationState::MigrationReturning)
}

/// Where a table belongs.
pub fn place_of(table: &v1::TableRecord) -> v1::TablePlace {
    let (replication, min_available) = (table.replication, table.min_available);
    v1::TablePlace { store_cluster: table.store_cluster.clone(), replication, min_available }
}

/// True when no replica would have to move from one to the other.
pub fn is_same_place(a: &v1::TablePlace, b: &v1::TablePlace) -> bool {
    (&a.store_cluster, a.replication) == (&b.store_cluster, b.replication)
}

/// What a replica would be that is placed now; without its store.
pub(crate) fn class_now(table: &v1::TableRecord) -> v1::ReplicaClass {
    let v1::TableOptions { engine, threshold_bytes, .. } = table.options.clone().unwrap_or_default();
    v1::ReplicaClass { store_id: 0, store_cluster: table.store_cluster.clone(), engine, threshold_bytes }
}

/// What the replica of a shard on a store was placed as.
pub fn class_of(table: &v1::TableRecord, record: &v1::ShardRecord, store_id: u64) -> v1::ReplicaClass {
    let own = record.classes.iter().find(|class| class.store_id == store_id);
    let class = own.or(table.first_class.as_ref()).cloned().unwrap_or_else(|| class_now(table));
    v1::ReplicaClass { store_id, ..class }
}

/// True when that replica has the engine that its table has now.
pub(crate) fn has_engine(table: &v1::TableRecord, record: &v1::ShardRecord, store_id: u64) -> bool {
    table.options.as_ref().is_none_or(|options| options.engine == class_of(table, record, store_id).engine)
}

/// How many of each day's minutes copies may begin in, and for how many they must wait at this time of the clock.
pub(crate) fn window_minutes(pace: &v1::MigrationPace, clock_ms: u64) -> (u64, u64) {
    let since_begin = |minute: u64| {
        (minute + MINUTES_PER_DAY - u64::from(pace.window_from_minute) % MINUTES_PER_DAY) % MINUTES_PER_DAY
    };
    let (len, at) = (since_begin(pace.window_until_minute.into()), since_begin(clock_ms / 60_000));
    match len {
        0 => (MINUTES_PER_DAY, 0),
        _ if at < len => (len, 0),
        _ => (len, MINUTES_PER_DAY - at),
    }
}

/// Returns the options that can change while a shard exists: the default TTL and the retention of changes, in milliseconds.
pub(crate) fn mutable_options(table: &v1::TableRecord) -> (u64, u64) {
    table.options.as_ref().map_or((0, 0), |options| (options.ttl_ms, options.change_retention_ms))
}

impl State {
    /// What a store is told when it is to make its replica of a shard.
    pub fn replica_options(&self, shard_id: u64, store_id: u64) -> Option<v1::TableOptions> {
        let record = self.shard(shard_id)?;
        let table = self.table(shard_of(record).table_id)?;
        let v1::ReplicaClass { engine, threshold_bytes, .. } = class_of(table, record, store_id);
        Some(v1::TableOptions { engine, threshold_bytes, ..table.options.clone()? })
    }

    /// For how long a store keeps a replica that it is told to destroy: only what a migration has replaced is kept.
    pub fn trash_ms(&self, store_id: u64, shard_id: u64, replica_id: u64) -> u64 {
        let table = self.shard(shard_id).and_then(|record| self.table(shard_of(record).table_id));
        let Some(table) = table.filter(|table| !table.purging) else { return 0 };
        // A move replaces the replica that it names, and the others that were compared with its learners.
        let replaces =
            |m: &v1::ReplicaMove| m.from_replica_id == replica_id || replica_id < m.compared_replica_id;
        let is_replaced = self.replica_move(shard_id).is_some_and(|m| m.of_migration && replaces(m));
        // No move names a copy whose store was away meanwhile, or one of those that a lower factor has no use for.
        let is_left = table.migrations.last().is_some_and(|migration| {
            let is_recent =
                is_under_way(migration) || self.now_ms() < migration.ended_at_ms.saturating_add(TRASH_MS);
            let class = self.store(store_id).map(|store| &store.store_cluster);
            let from = migration.from.as_ref().filter(|from| Some(&from.store_cluster) == class);
            let shrinks =
                |from: &v1::TablePlace| is_under_way(migration) && from.replication > table.replication;
            is_recent && from.is_some_and(|from| from.store_cluster != table.store_cluster || shrinks(from))
        });
        if is_replaced || is_left { TRASH_MS } else { 0 }
    }

    /// The classes of a record that is about to be written. Whoever proposes it has no say in those of a shard that exists:
    /// a replica stays what it was placed as, and a new one is what its table is at this moment.
    pub(crate) fn classes_after(&self, record: &v1::ShardRecord) -> Vec<v1::ReplicaClass> {
        let shard = shard_of(record);
        let (Some(old), Some(table)) = (self.shard(shard.shard_id), self.table(shard.table_id)) else {
            return record.classes.clone();
        };
        let Some(first) = &table.first_class else { return Vec::new() };
        let class = |replica: &v1::Replica| {
            let store_id = replica.store_id;
            let class = match shard_of(old).replicas.iter().any(|r| r.replica_id == replica.replica_id) {
                true => class_of(table, old, store_id),
                false => v1::ReplicaClass { store_id, ..class_now(table) },
            };
            (class != v1::ReplicaClass { store_id, ..first.clone() }).then_some(class)
        };
        shard.replicas.iter().filter_map(class).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_may_go_past_midnight() {
        let at = |from: u32, until: u32, hour: u64| {
            let pace = v1::MigrationPace {
                window_from_minute: from * 60,
                window_until_minute: until * 60,
                ..Default::default()
            };
            let (len, wait) = window_minutes(&pace, (20_000 * 24 + hour) * 3_600_000);
            (len / 60, wait / 60)
        };
        assert_eq!([21, 22, 0, 5, 6].map(|hour| at(22, 6, hour)), [(8, 1), (8, 0), (8, 0), (8, 0), (8, 16)]);
        assert_eq!([0, 1, 3].map(|hour| at(1, 3, hour)), [(2, 1), (2, 0), (2, 22)]);
        assert_eq!(at(0, 0, 13), (24, 0));
    }
}
