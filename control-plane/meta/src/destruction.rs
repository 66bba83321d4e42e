//! The one rule for destruction: **data is destroyed only after the authoritative state says so, and whoever
//! holds it agrees.**
//!
//! | what goes | metadata says | who holds it agrees |
//! |---|---|---|
//! | a deleted table | its time is over: `purging` (`table_is_due`), which no undelete undoes | most stores' clocks; its shards, that no transaction needs them (`plan::purge`); each store, by table and epoch (`is_of_table`) |
//! | a replica that was replaced | the shard's record lists others | the leader, whose members are others too (`plan::destroy`) |
//! | a shard that was merged, or whose split was given up | its tombstone (`apply::reshape`) | the leader that has its keys, by the version and range that it reported |
//! | a store that is scaled in | it lists no replica there | the store itself said that it holds none (`StoreHolds`) |
//! | a store with an empty disk | the gate let it go, and it may come back; fenced when all is made again elsewhere (`is_superseded`) | it has been silent, and an empty one is at its address |
//! | a metadata member | it is no member any more | a process with another, empty directory is at its address |
//!
//! What is not known is a no. Where a person says "now" or "lost", that stands for who cannot be asked.

use crate::State;
use crate::apply::replicas;
use std::collections::BTreeSet;
use undb_proto::v1::{self, StoreState, TableState};
use undb_types::counted;

/// Why a deleted table must be kept, by the time of metadata and by what the clocks of most stores say (0:
/// unknown); none: its time is over.
pub(crate) fn table_is_due(table: &v1::TableRecord, now_ms: u64, clock_ms: u64) -> Result<(), String> {
    let name = &table.name;
    if table.state() != TableState::TableDeleted {
        return Err(format!("table {name} is not deleted"));
    }
    if now_ms < table.purge_after_ms {
        return Err(format!("table {name} is still retained; delete it with --now"));
    }
    let kept_ms = table.purge_after_ms.saturating_sub(table.deleted_at_ms);
    // A person said `--now`: no clock is asked.
    if kept_ms < crate::TABLE_RETENTION_MS {
        return Ok(());
    }
    // Differences on each time by itself: how far stores' clocks are from metadata's time does not matter.
    let until_ms = match table.deleted_clock_ms {
        0 => table.purge_after_ms,
        at_ms => at_ms.saturating_add(kept_ms),
    };
    if clock_ms < until_ms {
        return Err(format!(
            "table {name} is still retained: its retention period has not ended by the clocks of most stores"
        ));
    }
    Ok(())
}

/// A replica's report is of the shard of this record, and not of another that once had the same id.
pub(crate) fn is_of_table(theirs: &v1::Shard, ours: &v1::Shard) -> bool {
    (theirs.shard_id, theirs.table_id) == (ours.shard_id, ours.table_id)
}

/// An empty store took its place. It is no part of the cluster until its disk comes back, or for ever once
/// all that it held is made again elsewhere.
pub fn is_superseded(store: &v1::StoreRecord) -> bool {
    !store.superseded_by.is_empty() && store.state() != StoreState::StoreRemoved
}

/// What a store holds, as far as anybody knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreHolds {
    /// It said so itself, and metadata lists none.
    Nothing,
    /// So many replicas, by metadata or by its own word.
    Replicas(usize),
    /// Metadata lists none, and the store has not said what it has.
    Unknown,
}

impl StoreHolds {
    /// `reported`: the replica ids of its last report, if there was one.
    pub fn of(state: &State, store_id: u64, reported: Option<BTreeSet<u64>>) -> Self {
        let all = state.shards_on(store_id).flat_map(replicas).filter(|r| r.store_id == store_id);
        let mut held: BTreeSet<u64> = all.map(|r| r.replica_id).collect();
        let emptied = state.store(store_id).is_some_and(|s| s.emptied);
        let known = reported.is_some() || emptied;
        held.extend(reported.unwrap_or_default());
        match held.len() {
            0 if known => Self::Nothing,
            0 => Self::Unknown,
            count => Self::Replicas(count),
        }
    }

    /// Why the store may not go; none: it may.
    pub fn refusal(self, store_id: u64) -> Option<String> {
        match self {
            Self::Nothing => None,
            Self::Replicas(count) => Some(format!(
                "store {store_id} still holds {}; move its replicas to other stores first with `undb \
                 drain store {store_id}`. `undb status` lists any replicas that metadata does not know",
                counted(count, "replica")
            )),
            Self::Unknown => Some(format!(
                "store {store_id} has not reported its replicas: start it, or declare it lost with `undb \
                 remove store {store_id} --lost`"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TABLE_RETENTION_MS as KEPT_MS;

    fn deleted(purge_after_ms: u64, deleted_clock_ms: u64) -> v1::TableRecord {
        v1::TableRecord {
            name: "t".into(),
            state: TableState::TableDeleted as i32,
            deleted_at_ms: 1_000,
            purge_after_ms,
            deleted_clock_ms,
            ..Default::default()
        }
    }

    #[test]
    fn a_table_that_was_deleted_softly_goes_only_when_both_times_say_so() {
        let table = deleted(1_000 + KEPT_MS, 77);
        let due = |now_ms, clock_ms| table_is_due(&table, now_ms, clock_ms).is_ok();
        assert!(due(1_000 + KEPT_MS, 77 + KEPT_MS));
        assert!(!due(u64::MAX, 76 + KEPT_MS), "a wrong clock of metadata destroys nothing");
        assert!(!due(999 + KEPT_MS, u64::MAX), "wrong clocks of stores destroy nothing");
        assert!(!due(u64::MAX, 0), "and unknown is a no");
        let live = v1::TableRecord { state: TableState::TableReady as i32, ..table.clone() };
        assert!(table_is_due(&live, u64::MAX, u64::MAX).is_err());
    }

    #[test]
    fn a_person_that_says_now_needs_no_clock() {
        assert!(table_is_due(&deleted(1_000, 0), 1_000, 0).is_ok());
    }
}
