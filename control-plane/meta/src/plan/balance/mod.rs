//! Balance: what is moved though nothing is broken (docs/concepts/sharding-and-replication.md). It comes after everything else.
//!
//! | | moves | when |
//! |---|---|---|
//! | `spread` | a replica | another of its shard is in the same zone or roll group, and need not be |
//! | `leaders` | a leader | its store serves far more requests, or leads more shards, than another that has the shard |
//! | `replicas` | a replica | its store has more bytes or replicas than another of its StoreCluster (`pool`) |
//! | `table_leaders` | a leader | its store leads more shards of its table than another that has the shard |
//! | `table_replicas` | a replica | its store has more replicas of its table than another of its StoreCluster |
//!
//! `leaders` and `replicas` decide by the stores' totals, and look only at the shards of stores that have too much. The rules
//! for tables check a bounded number of shards in each turn (`table_scan`). Where all is even, a turn costs that and a few
//! passes over the stores. Otherwise it also visits the replicas of the fullest stores, and each of their tables once.
//!
//! Nothing moves back and forth (cockroachdb/cockroach#93540):
//! - a move must leave the two stores nearer to each other by more than a margin, so noise does not undo it;
//! - what is on its way counts as gone at its source and as there at its target, until reports say so (`memory`, `pool`);
//! - what has moved rests, and a store that is just back, or comes and goes, gets nothing.
//!
//! A move of a replica is a record of metadata like that of a person, with its reason; `shard` takes its steps. It gives
//! way to everything: it is given up for a repair and for a disruption lease, and none begins while a lease is live.
//!
//! Bytes are measured as a fraction of the disk, so a disk twice as large receives twice as much. A store with less than 10 %
//! free space receives replicas only from a store that is as full. A single hot shard keeps its leader, and the other leaders
//! move off that store.

mod leaders;
mod memory;
mod pool;
mod replicas;
mod spread;
mod table_leaders;
mod table_replicas;
mod table_scan;
mod words;

pub(super) use memory::{LoadSeen, Memory};
pub(super) use spread::clashes;
pub(super) use table_scan::TableScan;
pub use words::{balance_of_shard, balance_of_store, move_reason, size};

use super::{Action, Due, LeaderView, MoveStep, Planner, Subject, View, move_step};
use crate::state::{epoch_of, shard_of};
use pool::Pools;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use table_replicas::TableReplicas;
use undb_proto::v1::{self, Role, TableState};

pub(super) const RULE: &str = "balance";
/// The turns that continue a scan of the tables when nothing else has changed.
const SCAN_RULE: &str = "table_scan";
/// Moves of replicas that one plan begins. Each is a write to metadata, and repairs wait behind them.
const BEGUN_MAX: usize = 32;
/// A move that has not found its place by then never may; it holds a part of two budgets.
const PLACED_WITHIN_MS: u64 = 60_000;

/// Of one plan.
struct Round<'a> {
    /// Made when somebody asks.
    pools: Option<Pools<'a>>,
    /// Shards that this plan does something about.
    taken: BTreeSet<u64>,
    begun: usize,
    /// By table id; see `Round::table`.
    tables: RefCell<BTreeMap<u64, TableReplicas>>,
}

impl<'a> Planner<'a> {
    pub(super) fn balance(&mut self) {
        self.give_up_moves();
        if self.mode != v1::Mode::Lively {
            return;
        }
        let shard_of_task = |task: &super::Task| match task.action.subject() {
            Subject::Shard(id) | Subject::Move(id) => Some(id),
            _ => None,
        };
        let taken = self.plan.tasks.iter().filter_map(shard_of_task).collect();
        let mut round = Round { pools: None, taken, begun: 0, tables: RefCell::default() };
        let moves_replicas = self.view.why_replicas_stay().is_none();
        if moves_replicas {
            self.spread(&mut round);
        }
        let Some(tables) = self.begin_turn() else { return };
        let hemmed_in = self.balance_leaders(&tables, &mut round.taken);
        if moves_replicas {
            self.make_way_for_leaders(&mut round, &hemmed_in);
            self.balance_replicas(&mut round);
            self.spread_table_replicas(&mut round, &tables);
        }
    }

    /// Returns the tables whose spread this turn checks, or `None` if no turn is due.
    fn begin_turn(&mut self) -> Option<Vec<&'a v1::TableRecord>> {
        let (has_news, may_continue) = (self.is_turn(RULE), self.is_turn(SCAN_RULE));
        let (state, observations, scan) =
            (self.view.state, self.view.observations, &mut self.scope.table_scan);
        if has_news {
            scan.restart(state.tables.len());
        } else if scan.is_finished() || !may_continue {
            return None;
        }
        let shard_count = |id| if observations.is_ours(id) { state.shards_of_table(id).count() } else { 0 };
        let ids = scan.take(&state.tables, shard_count);
        if !scan.is_finished() {
            self.again(Due::Rule(SCAN_RULE), 0);
        }
        let tables = ids.into_iter().filter(|id| observations.is_ours(*id)).filter_map(|id| state.table(id));
        Some(tables.filter(|table| table.state() == TableState::TableReady).collect())
    }

    /// For what ends with time alone: a rest, a lease.
    fn again_soon(&self) {
        self.again(Due::Rule(RULE), (self.view.settings.leader_cooldown_ms / 4).max(1000));
    }

    fn give_up_moves(&mut self) {
        let state = self.view.state;
        for found in state.replica_moves().filter(|m| m.why.is_some()) {
            let step = move_step(&self.view, found);
            if let Some(why) = self.view.in_the_way(found, &step).filter(|_| step.is_cancellable()) {
                let v1::ReplicaMove { shard_id, from_replica_id, .. } = *found;
                let reason = format!("the rebalancing move of shard {shard_id} is aborted: {why}");
                self.push(Action::EndMove { shard_id, from_replica_id }, reason);
            }
        }
    }
}

impl<'a> View<'a> {
    /// Why no replica at all is moved for balance, if so.
    fn why_replicas_stay(&self) -> Option<String> {
        if self.settings.balance_moves_per_store_max == 0 {
            return Some("tuning.balance_moves_per_store_max is 0".into());
        }
        self.state.why_not_lively()
    }

    /// What a move for balance must give way to.
    fn in_the_way(&self, found: &v1::ReplicaMove, step: &MoveStep) -> Option<String> {
        let shard = shard_of(self.state.shard(found.shard_id)?);
        let to = found.to_store_id;
        let mut stores = shard.replicas.iter().map(|r| r.store_id).chain([to]);
        if let Some(id) = stores.find(|id| self.lease(*id).is_some()) {
            return Some(format!("store {id} is under a disruption lease"));
        }
        let is_up = self.state.store(to).is_some_and(|store| store.state() == v1::StoreState::StoreUp);
        if !is_up || self.silent_ms(to) >= self.settings.disconnected_ms {
            return Some(format!("store {to} {}", self.refuses(to).unwrap_or("is unavailable")));
        }
        // Once its learner is there, that takes the place of the lost one.
        if *step == MoveStep::Placing && self.is_urgent(self.state.table(shard.table_id)?, shard) {
            return Some("the shard lacks a replica".into());
        }
        let is_late = self.now.wall_ms.saturating_sub(found.started_at_ms) >= PLACED_WITHIN_MS;
        (is_late && matches!(step, MoveStep::Placing | MoveStep::Creating))
            .then(|| format!("{step} after a minute"))
    }

    /// True while the new replica of a move for balance has not said that it votes: its store's bytes may lack it still.
    pub(super) fn is_uncounted(&self, found: &v1::ReplicaMove, arrived: Option<&v1::Replica>) -> bool {
        let report =
            arrived.filter(|_| found.why.is_some()).and_then(|r| self.report(r.store_id, r.replica_id));
        report.is_some_and(|report| {
            let mut members = report.shard.iter().flat_map(|shard| &shard.replicas);
            report.fault.is_empty()
                && !members.any(|r| r.replica_id == report.replica_id && r.role() == Role::Voter)
        })
    }

    /// The leader of a shard whose members stay as they are, and none of whose stores may stop.
    fn calm_leader(&self, record: &v1::ShardRecord) -> Option<LeaderView<'a>> {
        let shard = shard_of(record);
        let is_calm = |r: &v1::Replica| r.role() == Role::Voter && self.lease(r.store_id).is_none();
        let is_settled = !record.bootstrapping
            && !crate::apply::is_reshaping(record)
            && shard.replicas.iter().all(is_calm);
        let leader = self.leader(shard.shard_id).filter(|leader| is_settled && !leader.report.joint)?;
        self.state.replica_move(shard.shard_id).is_none().then_some(leader)
    }

    /// True when nothing is wrong with a shard, and nothing else is wanted of it.
    fn is_sound(&self, record: &v1::ShardRecord) -> bool {
        let shard = shard_of(record);
        let (Some(table), Some(leader)) = (self.state.table(shard.table_id), self.calm_leader(record)) else {
            return false;
        };
        let is_well = |r: &v1::Replica| {
            self.lost_replica(r).is_none()
                && self.is_fresh(r.store_id)
                && self.report(r.store_id, r.replica_id).is_none_or(|report| !report.is_outvoted)
                && leader.has_caught_up(r.replica_id, self.settings.lag_entries_max, self.settings.fresh_ms())
        };
        table.state() == TableState::TableReady
            && crate::migration::under_way(table).is_none()
            && shard.replicas.len() == table.replication as usize
            && leader.shard().is_some_and(|actual| epoch_of(actual) == epoch_of(shard))
            && shard.replicas.iter().all(is_well)
    }
}
