//! Spreads each table's leaders over the stores that hold its replicas.
//!
//! The rules of `leaders` have priority. A transfer for a table never overloads its target, and never makes the stores'
//! totals uneven. If it would change the totals too much, the target also hands a leader of another table back or onward,
//! provided that this does not crowd the other table. Every step therefore lowers the sum of the tables' squared leader
//! counts without giving the other rules a reason to act, and the process ends.

use super::leaders::{Movable, Tallies};
use super::table_replicas::TABLE_MARGIN;
use crate::plan::{Action, Planner, View};
use crate::state::shard_of;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// The shards of one table that each store leads.
#[derive(Default)]
struct TableLeaders(BTreeMap<u64, Vec<u64>>);

impl TableLeaders {
    fn count(&self, store_id: u64) -> usize {
        self.0.get(&store_id).map_or(0, Vec::len)
    }

    fn is_uneven(&self, from: u64, to: u64) -> bool {
        let (high, low) = (self.count(from), self.count(to));
        high as f64 > 1.0 + low as f64 * (1.0 + TABLE_MARGIN)
    }
}

/// What one plan knows about the leaders of tables. Each entry is computed when it is first needed.
struct LeaderCounts {
    /// `None` for a table with a transfer that the reports may not show yet.
    tables: BTreeMap<u64, Option<TableLeaders>>,
    /// The shards whose leaders other rules of this plan transfer.
    transferred: BTreeSet<u64>,
    /// The leaders that each store can pass on.
    movable: BTreeMap<u64, Vec<Movable>>,
}

impl LeaderCounts {
    fn table(&mut self, view: &View<'_>, table_id: u64) -> Option<&mut TableLeaders> {
        let count = || {
            let mut leaders = TableLeaders::default();
            for id in view.state.shards_of_table(table_id).map(|record| shard_of(record).shard_id) {
                let is_recent = |(ago_ms, _)| ago_ms < view.settings.fresh_ms();
                if self.transferred.contains(&id) || view.last_transfer(id).is_some_and(is_recent) {
                    return None;
                }
                if let Some(leader) = view.leader(id) {
                    leaders.0.entry(leader.store_id).or_default().push(id);
                }
            }
            Some(leaders)
        };
        self.tables.entry(table_id).or_insert_with(count).as_mut()
    }

    fn note_transfer(&mut self, leader: &Movable, from: u64, to: u64) {
        if let Some(Some(table)) = self.tables.get_mut(&leader.table_id) {
            table.0.entry(from).or_default().retain(|id| *id != leader.shard_id);
            table.0.entry(to).or_default().push(leader.shard_id);
        }
    }
}

impl Planner<'_> {
    pub(super) fn spread_table_leaders(
        &mut self,
        tables: &[&v1::TableRecord],
        tallies: &mut Tallies,
        taken: &mut BTreeSet<u64>,
    ) {
        let transferred = self.plan.tasks.iter().filter_map(|task| match task.action {
            Action::TransferLeader { shard_id, .. } => Some(shard_id),
            _ => None,
        });
        let mut counts = LeaderCounts {
            tables: BTreeMap::new(),
            transferred: transferred.collect(),
            movable: BTreeMap::new(),
        };
        for table in tables {
            let Some(leaders) = counts.table(&self.view, table.table_id) else {
                self.again_soon();
                continue;
            };
            let crowded = leaders.0.iter().filter(|(_, shards)| shards.len() > 1);
            let led: Vec<(u64, u64)> =
                crowded.flat_map(|(from, shards)| shards.iter().map(|id| (*from, *id))).collect();
            for (from, shard_id) in led {
                self.spread_leader(table, shard_id, from, &mut counts, tallies, taken);
            }
        }
    }

    /// Transfers one leader to the follower whose store leads least of the table. Returns `None` if it stays.
    fn spread_leader(
        &mut self,
        table: &v1::TableRecord,
        shard_id: u64,
        from: u64,
        counts: &mut LeaderCounts,
        tallies: &mut Tallies,
        taken: &mut BTreeSet<u64>,
    ) -> Option<()> {
        let leaders = counts.table(&self.view, table.table_id)?;
        let replicas = &shard_of(self.view.state.shard(shard_id)?).replicas;
        replicas.iter().find(|r| leaders.is_uneven(from, r.store_id))?;
        let leader = self.movable_leader(shard_id, taken)?;
        let is_useful = |r: &&v1::Replica| {
            leaders.is_uneven(from, r.store_id) && tallies.can_receive(from, r.store_id, &leader)
        };
        let mut targets: Vec<(usize, v1::Replica)> =
            leader.heirs.iter().filter(is_useful).map(|r| (leaders.count(r.store_id), *r)).collect();
        targets.sort_by_key(|(count, r)| (*count, !tallies.stay_even(from, r.store_id)));
        let high = leaders.count(from);
        let (low, target, onward) = targets.into_iter().find_map(|(low, target)| {
            let onward = match tallies.stay_even(from, target.store_id) {
                true => None,
                false => Some(self.onward_leader(&leader, from, target.store_id, counts, tallies, taken)?),
            };
            Some((low, target, onward))
        })?;
        let (name, to) = (&table.name, target.store_id);
        let reason = format!("store {from} leads {high} shards of table {name}, store {to} leads {low}");
        let onward = onward.map(|(leader, target)| {
            (to, leader, target, format!("store {to} takes over a leader of table {name} in exchange"))
        });
        for (from, leader, target, reason) in [(from, leader, target, reason)].into_iter().chain(onward) {
            taken.insert(leader.shard_id);
            counts.note_transfer(&leader, from, target.store_id);
            self.transfer(tallies, from, &leader, target, reason);
        }
        Some(())
    }

    /// Finds a leader of another table that store `via` can give away when it receives `incoming` from store `from`.
    fn onward_leader(
        &self,
        incoming: &Movable,
        from: u64,
        via: u64,
        counts: &mut LeaderCounts,
        tallies: &Tallies,
        taken: &BTreeSet<u64>,
    ) -> Option<(Movable, v1::Replica)> {
        let movable = counts.movable.remove(&via).unwrap_or_else(|| self.movable(via, taken));
        let others =
            movable.iter().filter(|m| m.table_id != incoming.table_id && !taken.contains(&m.shard_id));
        let mut pairs = others.flat_map(|m| m.heirs.iter().map(move |target| (m, *target)));
        let found = pairs.find(|(m, target)| {
            let to = target.store_id;
            (to == from || tallies.stay_even(from, to))
                && tallies.can_receive(via, to, m)
                && counts
                    .table(&self.view, m.table_id)
                    .is_some_and(|other| other.count(via) > other.count(to))
        });
        let found = found.map(|(m, target)| (m.clone(), target));
        counts.movable.insert(via, movable);
        found
    }
}
