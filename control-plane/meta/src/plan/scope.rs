//! What one plan looks at, and how a rule fits in. A plan costs what has changed, not what there is.
//!
//! | a rule about | gets its work from | and costs |
//! |---|---|---|
//! | shards | `due_shards()` | one shard each; its neighbours and reports are found by index |
//! | tables | `due_tables()` | the shards of that table at most |
//! | stores, and records of work under way (moves, leases) | the state, in every plan | their number; `led_count`, `State::replica_count` |
//! | the cluster as a whole | `if self.is_turn("its name")` | anything: turns are rarer in a larger cluster, and none in a quiet one |
//!
//! A shard is due when its record, its table's record, its move or a report of it has changed, or the standing of one of
//! its stores; and for as long as a task or a wait names it. A table is due with each of its shards. What only *time*
//! brings about (a cool-down ends, a window opens) is asked for: `self.again(Due::Shard(id), after_ms)`.
//!
//! No rule goes through `state.shards()` or `state.tables()` outside a turn. With several
//! workers only one's own shards and tables are due, and tasks for others are dropped (`View::is_ours`).

use super::Planner;
use super::balance::TableScan;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// A turn may take a pass over all shards, so for each so many of them it waits a millisecond.
const SHARDS_PER_PAUSE_MS: u64 = 20;

/// Something to look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Due {
    Shard(u64),
    Table(u64),
    /// It and all its shards.
    WholeTable(u64),
    /// Whoever asks `is_turn` by this name.
    Rule(&'static str),
}

/// Of one plan.
#[derive(Debug, Default)]
pub(super) struct Scope {
    /// Also of shards that only stores know.
    pub shards: BTreeSet<u64>,
    pub tables: BTreeSet<u64>,
    /// Tables with shards that are due and must wait for another plan.
    pub in_part: BTreeSet<u64>,
    /// When each rule has had its last turn, and whether anything has happened since. One that is not here has one now.
    pub turns: BTreeMap<&'static str, (u64, bool)>,
    /// How far rebalancing has got in checking the spread of each table.
    pub table_scan: TableScan,
    /// What the rules have asked for, and in how many milliseconds.
    pub again: RefCell<Vec<(Due, u64)>>,
}

impl Scope {
    /// Everything.
    pub fn whole(view: &super::View<'_>) -> Self {
        let shards = view.state.shards.keys().copied().chain(view.observations.shard_ids()).collect();
        Self { shards, tables: view.state.tables.keys().copied().collect(), ..Self::default() }
    }
}

impl<'a> Planner<'a> {
    /// By id.
    pub(super) fn due_shards(&self) -> Vec<&'a v1::ShardRecord> {
        self.scope.shards.iter().filter_map(|id| self.view.state.shard(*id)).collect()
    }

    /// By id; deleted ones too.
    pub(super) fn due_tables(&self) -> Vec<&'a v1::TableRecord> {
        self.scope.tables.iter().filter_map(|id| self.view.state.table(*id)).collect()
    }

    /// It is due after so long at the latest, even if nothing changes. 0: in the next plan.
    pub(super) fn again(&self, due: Due, after_ms: u64) {
        self.scope.again.borrow_mut().push((due, after_ms));
    }

    /// True when anything has changed since the last turn of this rule, or it has asked for one; and it has rested.
    pub(super) fn is_turn(&mut self, rule: &'static str) -> bool {
        let now_ms = self.view.now.monotonic_ms;
        let pause_ms = self.view.state.shard_count() as u64 / SHARDS_PER_PAUSE_MS;
        let is_due =
            |(last_ms, has_news): &(u64, bool)| *has_news && now_ms.saturating_sub(*last_ms) >= pause_ms;
        let is_turn = self.scope.turns.get(rule).is_none_or(is_due);
        if is_turn {
            self.scope.turns.insert(rule, (now_ms, false));
        }
        is_turn
    }
}
