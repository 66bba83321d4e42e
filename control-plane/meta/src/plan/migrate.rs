//! A table that moves: which copy begins next, and when it is over.
//!
//! ```text
//! each shard:  too many or too few voters --> moves, the leader's replica last --> arrived
//! each move:   BeginCopy (a ReplicaMove) --> the steps of `shard` --> compared (`compared`) --> members --> trash
//! ```
//! One move usually takes all replicas of its shard (`companions`).
//!
//! Nothing is remembered of a shard but its record and its move. So one that splits meanwhile is two that have not
//! arrived, and a cancel needs no steps of its own: other replicas are astray then.
//!
//! Pause, window and bandwidth say when a copy may *begin*. Repair does not ask them, and comes first.
//!
//! Costs nothing for a table that stays, and a look at each shard of one that moves; stores are gone through for
//! `concurrency` and `TRIES_MAX` of these.
//!
//! After the comparison, each learner replaces one old replica, so the shard has its full number of replicas throughout. With
//! a bandwidth limit, the replicas of a shard move one at a time. If any process crashes, the move resumes from its recorded
//! step.
//!
//! If a store refuses a copy for ten seconds, another store is chosen. A shard that fits on no store of the destination is
//! split, provided that one of them has space for 512 MiB (or `tuning.split_bytes`, if set). Otherwise, or if it cannot be
//! split automatically, the move waits and says why.

use super::place::Choice;
use super::shard::learners;
use super::{Action, Due, Lost, Planner, View, move_step};
use crate::migration::{has_engine, under_way, window_minutes};
use crate::state::{epoch_of, shard_of};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::step_migration::Step;
use undb_proto::v1::{self, Role, TableState};

/// By default one shard moves for each store of the destination, but at least this many.
const CONCURRENCY_MIN: usize = 4;
/// Copies may begin so far ahead of the bandwidth: plans are about so far apart, and small shards would wait for them.
const AHEAD_MS: u64 = 1000;
/// A copy whose replica is not even made by then begins anew, so that repair and the gate get their turn.
const CREATE_MS_MAX: u64 = 120_000;
/// Shards for which one plan looks for a store in vain.
const TRIES_MAX: usize = 64;

/// Where the replicas of a table belong.
pub(super) struct Home<'a> {
    table: &'a v1::TableRecord,
    stores: BTreeSet<u64>,
}

impl<'a> Home<'a> {
    pub fn of(view: &View<'_>, table: &'a v1::TableRecord) -> Self {
        Self { table, stores: view.stores_of(&table.store_cluster).map(|store| store.store_id).collect() }
    }

    pub fn has(&self, record: &v1::ShardRecord, replica: &v1::Replica) -> bool {
        self.stores.contains(&replica.store_id) && has_engine(self.table, record, replica.store_id)
    }

    /// How many copies of a shard are still to be made.
    pub fn copies_left(&self, record: &v1::ShardRecord) -> usize {
        let there =
            shard_of(record).replicas.iter().filter(|r| r.role() == Role::Voter && self.has(record, r));
        (self.table.replication as usize).saturating_sub(there.count())
    }

    pub fn has_arrived(&self, view: &View<'_>, record: &v1::ShardRecord) -> bool {
        let shard = shard_of(record);
        let is_listed = |id: u64| shard.replicas.iter().any(|replica| replica.replica_id == id);
        !record.bootstrapping
            && self.copies_left(record) == 0
            && shard.replicas.iter().all(|replica| self.has(record, replica))
            && shard.replicas.iter().filter(|r| r.role() == Role::Voter).count()
                == self.table.replication as usize
            && view.state.replica_move(shard.shard_id).is_none_or(|m| !m.of_migration)
            // Only while the migration lasts is it known that they go to the trash.
            && view.reports_of(shard.shard_id).all(|(_, report)| is_listed(report.replica_id))
    }
}

/// A copy of it is on its way, for whatever reason.
pub(super) fn is_moving(view: &View<'_>, record: &v1::ShardRecord) -> bool {
    let shard = shard_of(record);
    view.state.replica_move(shard.shard_id).is_some()
        || shard.replicas.iter().any(|r| r.role() == Role::Learner)
}

/// Minutes until the window opens; none: too few stores say what time it is.
pub(super) fn window_opens_in(view: &View<'_>, pace: &v1::MigrationPace) -> Option<u64> {
    if pace.window_from_minute == pace.window_until_minute {
        return Some(0);
    }
    // Not the time of metadata, which may be far from that of people.
    Some(view.clock_ms()).filter(|ms| *ms > 0).map(|ms| window_minutes(pace, ms).1)
}

/// Returns true if copies may start: the migration is neither paused nor halted, and its window is open.
pub(super) fn may_copy(view: &View<'_>, migration: &v1::Migration) -> bool {
    let pace = migration.pace.unwrap_or_default();
    !pace.paused && migration.halted.is_empty() && window_opens_in(view, &pace) == Some(0)
}

/// Orders the waiting shards so that their leaders, which send the copies, take turns. Those that send least come first.
fn spread_over_senders(view: &View<'_>, moving: &[&v1::ShardRecord], waiting: &mut Vec<&v1::ShardRecord>) {
    let mut sends: BTreeMap<Option<u64>, usize> = BTreeMap::new();
    let mut next_turn = |record: &v1::ShardRecord| {
        let count = sends.entry(view.leader(shard_of(record).shard_id).map(|l| l.store_id)).or_default();
        *count += 1;
        *count
    };
    for record in moving {
        next_turn(record);
    }
    let mut turns: Vec<_> = waiting.iter().map(|record| (next_turn(record), *record)).collect();
    turns.sort_by_key(|(turn, _)| *turn);
    *waiting = turns.into_iter().map(|(_, record)| record).collect();
}

/// True when it is the migration that brings a shard with so many voters to the table's factor, at its pace, and not repair.
pub(super) fn changes_factor(table: &v1::TableRecord, voters: usize) -> bool {
    let factor =
        |place: &Option<v1::TablePlace>| place.as_ref().map_or(0, |place| place.replication as usize);
    let is_safe = |m: &v1::Migration| voters >= factor(&m.from).min(factor(&m.to));
    table.state() != TableState::TableDeleted && under_way(table).is_some_and(is_safe)
}

impl Planner<'_> {
    pub(super) fn migrations(&mut self) {
        for table in self.due_tables().into_iter().filter(|table| table.state() != TableState::TableDeleted) {
            if let Some(migration) = under_way(table) {
                // A window opens, bandwidth is free again, and stores come, without any change of the table.
                self.again(Due::Table(table.table_id), AHEAD_MS);
                self.migrate(table, migration);
            }
        }
    }

    fn migrate(&mut self, table: &v1::TableRecord, migration: &v1::Migration) {
        let home = Home::of(&self.view, table);
        let mut left = self.view.table_shards(table.table_id).to_vec();
        left.retain(|record| !home.has_arrived(&self.view, record));
        if left.is_empty() {
            let reason =
                format!("all replicas of table {} are in store cluster {}", table.name, table.store_cluster);
            return self.step_migration(table, 0, Step::End(v1::Empty {}), reason);
        }
        let (moving, mut waiting): (Vec<_>, Vec<_>) =
            left.into_iter().partition(|r| is_moving(&self.view, r));
        moving.iter().for_each(|record| self.give_up_useless(&home, record));
        let pace = migration.pace.unwrap_or_default();
        if !may_copy(&self.view, migration) || self.holds_migration(table) {
            return;
        }
        let concurrency = match pace.concurrency {
            0 => home.stores.len().max(CONCURRENCY_MIN),
            concurrency => concurrency as usize,
        };
        let (mut free, mut tries) = (concurrency.saturating_sub(moving.len()), TRIES_MAX);
        if free > 0 {
            spread_over_senders(&self.view, &moving, &mut waiting);
        }
        let mut ahead_ms = migration.paid_until_ms.saturating_sub(self.view.now.wall_ms);
        for record in waiting {
            if free == 0 || tries == 0 || ahead_ms >= AHEAD_MS {
                return;
            }
            if !self.is_at_rest(shard_of(record)) || record.bootstrapping {
                continue;
            }
            match self.begin_next(&home, record) {
                Some(bytes) => {
                    free -= 1;
                    ahead_ms += bytes.saturating_mul(1000).checked_div(pace.bytes_per_s).unwrap_or(0);
                }
                None => tries -= 1,
            }
        }
    }

    /// Nothing else is done to it, and nothing more urgent is to be.
    pub(super) fn is_at_rest(&self, shard: &v1::Shard) -> bool {
        let agrees = |leader: super::LeaderView<'_>| {
            let is_same = |actual: &v1::Shard| {
                epoch_of(actual) == epoch_of(shard) && actual.replicas.len() == shard.replicas.len()
            };
            !leader.report.joint && !leader.report.change_pending && leader.shard().is_some_and(is_same)
        };
        self.view.serving_leader(shard.shard_id).is_some_and(agrees)
            && !self.view.state.shard(shard.shard_id).is_some_and(crate::is_reshaping)
            && self.view.held_by(shard).is_none()
            && shard.replicas.iter().all(|replica| self.view.lost_replica(replica).is_none())
    }

    /// Gives the bytes that will be copied for it; none: nothing can begin.
    fn begin_next(&mut self, home: &Home<'_>, record: &v1::ShardRecord) -> Option<u64> {
        let (table, shard) = (home.table, shard_of(record));
        let (shard_id, leader) = (shard.shard_id, self.view.leader(shard.shard_id)?);
        let (from_store_id, to) = match shard.replicas.len().cmp(&(table.replication as usize)) {
            Ordering::Greater => {
                self.shrink(table, record, &leader);
                return Some(0);
            }
            Ordering::Less if changes_factor(table, shard.replicas.len()) => {
                (0, *self.choose_at_home(table, record, 1)?.first()?)
            }
            Ordering::Less => return None,
            Ordering::Equal => {
                let mut astray = self.outgoing(table, record);
                let astray_count = astray.len();
                astray.retain(|r| self.gives_more(r.store_id));
                // The leader's last, so that clients change over once.
                astray.sort_by_key(|r| (r.store_id == leader.store_id, r.replica_id));
                let (first, last) = (*astray.first()?, *astray.last()?);
                let count = self.copies_at_once(table, record);
                let targets = self.choose_at_home(table, record, count)?;
                // The replica that the move names leaves after those that its companions replace.
                let from = if targets.len() == astray_count { last } else { first };
                (from.store_id, *targets.first()?)
            }
        };
        let bytes = self.view.live_bytes(shard_id);
        let reason = format!("table {} moves: shard {shard_id} gets a replica on store {to}", table.name);
        let to_store_id = if from_store_id == 0 { 0 } else { to };
        let copy = v1::BeginCopy { shard_id, from_store_id, to_store_id, bytes };
        self.step_migration(table, shard_id, Step::BeginCopy(copy), reason.clone());
        match from_store_id {
            0 => {
                let action =
                    Action::PlaceReplicas { record: record.clone(), stores: vec![to], role: Role::Learner };
                self.push(action, reason);
            }
            store_id => self.note_leaving(store_id),
        }
        Some(bytes)
    }

    /// Returns up to `count` stores. It waits for stores that are only busy, because each further move of the shard would
    /// read all of its replicas again.
    fn choose_at_home(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        count: usize,
    ) -> Option<Vec<u64>> {
        let mut stores = Vec::new();
        let why = loop {
            if stores.len() >= count {
                return Some(stores);
            }
            match self.choose_for_migration(record, &stores) {
                Choice::Stores(chosen) => stores.extend(chosen),
                Choice::Busy => {
                    break "every store that could take it is busy receiving other replicas".to_owned();
                }
                Choice::Short(..) if !stores.is_empty() => return Some(stores),
                Choice::Short(_, why) => {
                    if self.would_take_parts(record) && self.split_to_fit(record) {
                        break "it is being split, because it fits on no store of the destination".to_owned();
                    }
                    self.note_short_of_spare(table, "it is being moved");
                    break format!("no store can take its replica: {why}");
                }
            }
        };
        self.wait(shard_of(record).shard_id, 0, format!("its table is being moved; {why}"));
        None
    }

    /// A move that began before the migration, and would replace a copy by one of another engine with nothing compared.
    pub(super) fn would_change_engine(&self, table: &v1::TableRecord, moved: &v1::ReplicaMove) -> bool {
        let is_astray = |record| !has_engine(table, record, moved.from_store_id);
        !moved.of_migration
            && under_way(table).is_some()
            && self.view.state.shard(moved.shard_id).is_some_and(is_astray)
    }

    /// Ends a move that leads where the table no longer belongs, or to a store that has gone away. Another one begins then.
    fn give_up_useless(&mut self, home: &Home<'_>, record: &v1::ShardRecord) {
        let (view, shard) = (&self.view, shard_of(record));
        let Some(moved) = view.state.replica_move(shard.shard_id) else { return };
        let on = |store_id: u64| shard.replicas.iter().find(|replica| replica.store_id == store_id);
        let is_never_made = |new: &v1::Replica| {
            view.is_fresh(new.store_id)
                && view.report(new.store_id, new.replica_id).is_none()
                && view.now.wall_ms > moved.started_at_ms.saturating_add(CREATE_MS_MAX)
        };
        let why = match on(moved.to_store_id) {
            _ if self.would_change_engine(home.table, moved) => "its table is moving to another engine",
            _ if !moved.of_migration => return,
            _ if on(moved.from_store_id).is_some_and(|old| home.has(record, old)) => {
                "its table is no longer being moved"
            }
            Some(new) if !home.has(record, new) => "its table now belongs to another store cluster",
            None if !home.stores.contains(&moved.to_store_id) => {
                "its table now belongs to another store cluster"
            }
            None if view.lease(moved.to_store_id).is_some() || view.lost(moved.to_store_id).is_some() => {
                "the target store is being stopped or is unavailable"
            }
            None if view.refuses(moved.to_store_id).is_some() && self.is_older(moved) => {
                "the target store accepts no new replicas"
            }
            None if view.refuses_copies(moved.to_store_id) => "the target store rejects the replica",
            // Writes, repair or the moves of another worker have filled it.
            None if view.is_fresh(moved.to_store_id)
                && !view.fits(moved.to_store_id, view.live_bytes(shard.shard_id)) =>
            {
                "the target store no longer has enough free space"
            }
            // Its target is kept for it, and repair may have no other.
            None if shard
                .replicas
                .iter()
                .any(|r| view.lost_replica(r).is_some_and(|why| why != Lost::Moved)) =>
            {
                "a lost replica must be recreated first"
            }
            Some(_) if learners(shard).any(|new| is_never_made(&new)) => {
                "its new replica was not created; see the target store's log"
            }
            _ => return,
        };
        if move_step(view, moved).is_cancellable() {
            let action = Action::EndMove { shard_id: shard.shard_id, from_replica_id: moved.from_replica_id };
            self.push(action, format!("the move of shard {} is aborted: {why}", shard.shard_id));
        }
    }

    /// To a control process that has just begun every store is silent.
    fn is_older(&self, moved: &v1::ReplicaMove) -> bool {
        let (view, to) = (&self.view, moved.to_store_id);
        view.is_fresh(to) || view.silent_ms(to) >= view.settings.disconnected_ms
    }

    /// Shard 0: it is about the table.
    pub(super) fn step_migration(
        &mut self,
        table: &v1::TableRecord,
        shard_id: u64,
        step: Step,
        reason: String,
    ) {
        let attempt = under_way(table).map_or(0, |migration| migration.attempt);
        let op = v1::StepMigration { table_id: table.table_id, attempt, step: Some(step) };
        self.push(Action::StepMigration { shard_id, op }, reason);
    }
}
