//! When the purge of a deleted table may begin (docs/internals/transactions.md).
//!
//! A commit record is the only proof that a transaction has committed, and a shard whose home was purged aborts its part. So a
//! table is first *closed*: its shards get a fence, behind which they commit nothing. A leader that has applied the fence reports
//! all the tables that its commit records will ever wait for. If a shard gives no such report, the other tables must show that
//! they have no lock whose home is in the table.

use super::{Action, Due, Planner, Subject, View};
use crate::destruction::table_is_due;
use crate::state::shard_of;
use undb_proto::v1::{self, Rule, StoreState, TableState};

pub(super) const RULE: &str = "purge";
const RECHECK_MS: u64 = 1000;

/// Why the purge of a table whose retention has ended does not begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PurgeWait {
    /// Its shards are still expected to confirm that their transactions have finished.
    Closing,
    /// It needs another shard, or an administrator.
    Blocked(String),
}

impl std::fmt::Display for PurgeWait {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Closing => f.write_str("its shards are finishing their last transactions"),
            Self::Blocked(why) => f.write_str(why),
        }
    }
}

impl View<'_> {
    /// Returns `None` if purging the table cannot leave a transaction incomplete in another table, or an administrator accepts that.
    pub fn purge_wait(&self, table: &v1::TableRecord) -> Option<PurgeWait> {
        let is_override =
            |pass: &v1::Pass| (pass.rule(), pass.table_id) == (Rule::UnfinishedTransactions, table.table_id);
        if self.state.open_passes(self.now.wall_ms).any(is_override) {
            return None;
        }
        // After this time, a store that failed before the table was closed no longer counts as fresh.
        let since_ms = table.closed_at_ms.max(table.purge_after_ms);
        let is_late = self.now.wall_ms >= since_ms.saturating_add(2 * self.settings.fresh_ms());
        let blocked = |why: String| Some(if is_late { PurgeWait::Blocked(why) } else { PurgeWait::Closing });
        let mut unconfirmed = None;
        for record in self.state.shards_of_table(table.table_id).filter(|record| self.may_have_data(record)) {
            let shard_id = shard_of(record).shard_id;
            let report = self.leader(shard_id).map(|leader| leader.report);
            let participants = report.iter().flat_map(|report| &report.participant_table_ids);
            if let Some(other) =
                participants.filter_map(|id| self.state.table(*id)).find(|other| self.is_kept(other))
            {
                let name = &other.name;
                return blocked(format!(
                    "shard {shard_id} has committed a transaction that table {name} has not finished; see `undb \
                     explain table {name}`"
                ));
            }
            // A shard that is being merged has no transactions, and begins none.
            let is_confirmed = report
                .is_some_and(|report| report.options_revision >= table.options_revision || report.is_frozen);
            // The right-hand shard of a split may be serving before it has a record.
            unconfirmed = unconfirmed.or((!is_confirmed || record.split.is_some()).then_some(shard_id));
        }
        let shard_id = unconfirmed?;
        if !is_late {
            return Some(PurgeWait::Closing);
        }
        let (other, name) = self.possible_participant(table)?;
        blocked(format!(
            "shard {shard_id} has not confirmed that its transactions are finished, and shard {other} of table {name} may \
             have a part of one; see `undb explain shard {shard_id}`"
        ))
    }

    /// Returns false for a table whose own purge is due.
    fn is_kept(&self, table: &v1::TableRecord) -> bool {
        !(table.purging || table.closed_at_ms != 0 && self.now.wall_ms >= table.purge_after_ms)
    }

    /// Returns false for a shard that has never served, or whose stores were all removed.
    fn may_have_data(&self, record: &v1::ShardRecord) -> bool {
        let exists = |replica: &v1::Replica| {
            self.state.store(replica.store_id).is_some_and(|store| store.state() != StoreState::StoreRemoved)
        };
        !record.bootstrapping && shard_of(record).replicas.iter().any(exists)
    }

    /// Returns a shard of another table that is not known to be free of locks whose home is in `home`, and its table's name.
    fn possible_participant(&self, home: &v1::TableRecord) -> Option<(u64, &str)> {
        let is_free = |report: &v1::ReplicaReport| {
            !report.catching_up
                && !report.home_table_ids.contains(&home.table_id)
                && report.locks.is_none_or(|unfinished| unfinished.home_table_id != home.table_id)
        };
        let mut others =
            self.state.tables().filter(|other| other.table_id != home.table_id && self.is_kept(other));
        others.find_map(|other| {
            let shards =
                self.state.shards_of_table(other.table_id).filter(|record| self.may_have_data(record));
            let mut ids = shards.map(|record| shard_of(record).shard_id);
            let found =
                ids.find(|id| !self.serving_leader(*id).is_some_and(|leader| is_free(leader.report)))?;
            Some((found, other.name.as_str()))
        })
    }
}

impl crate::State {
    /// Returns the deleted tables whose retention has ended, and whose purge has not begun.
    pub fn tables_awaiting_purge(&self, now_ms: u64) -> impl Iterator<Item = &v1::TableRecord> {
        self.tables().filter(move |table| {
            table.state() == TableState::TableDeleted && !table.purging && now_ms >= table.purge_after_ms
        })
    }
}

impl Planner<'_> {
    pub(super) fn begin_purges(&mut self) {
        if !self.is_turn(RULE) {
            return;
        }
        let (state, observations, now_ms) = (self.view.state, self.view.observations, self.view.now.wall_ms);
        for table in state.tables_awaiting_purge(now_ms).filter(|table| observations.is_ours(table.table_id))
        {
            self.again(Due::Rule(RULE), RECHECK_MS);
            let (table_id, name, clock_ms) = (table.table_id, &table.name, self.view.clock_ms());
            if table_is_due(table, now_ms, clock_ms).is_err() {
                continue;
            }
            let only_closes = table.closed_at_ms == 0;
            match if only_closes { None } else { self.view.purge_wait(table) } {
                None => self.push(
                    Action::BeginPurge(v1::BeginPurge { table_id, clock_ms, only_closes }),
                    format!("the retention period of deleted table {name} has ended"),
                ),
                Some(PurgeWait::Closing) => {}
                Some(PurgeWait::Blocked(why)) => {
                    let what = format!("the purge of deleted table {name} waits, because {why}");
                    self.note_held(Rule::UnfinishedTransactions, Subject::Table(table_id), what);
                }
            }
        }
    }
}
