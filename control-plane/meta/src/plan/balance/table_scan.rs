//! Chooses the tables whose spread a rebalancing turn checks, so that a turn's cost does not grow with the cluster.

use crate::IdMap;

/// A turn takes no further table once it has this many shards. At 100,000 shards, a scan takes 25 turns.
const SHARDS_PER_TURN: usize = 4096;

/// A round-robin position among the tables. It is soft state: losing it restarts the scan.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::plan) struct TableScan {
    next_id: u64,
    /// The number of tables that have not been checked since the last restart.
    remaining: usize,
}

impl TableScan {
    /// Makes every table due once more. The position stays, so that constant changes starve no table.
    pub(super) fn restart(&mut self, tables: usize) {
        self.remaining = tables;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.remaining == 0
    }

    /// Returns the ids of the tables for one turn.
    pub(super) fn take<V>(&mut self, tables: &IdMap<V>, shard_count: impl Fn(u64) -> usize) -> Vec<u64> {
        self.remaining = self.remaining.min(tables.len());
        let (mut ids, mut shards) = (Vec::new(), 0);
        for (id, _) in tables.iter_from(self.next_id).chain(tables.iter()) {
            if self.is_finished() || shards >= SHARDS_PER_TURN {
                break;
            }
            ids.push(*id);
            shards += shard_count(*id).max(1);
            (self.next_id, self.remaining) = (id.saturating_add(1), self.remaining - 1);
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_of_100_000_shards_takes_bounded_turns_and_reaches_every_table_despite_restarts() {
        let tables: IdMap<()> = (1..=10_000).map(|id| (id, ())).collect();
        let (mut scan, mut seen) = (TableScan::default(), Vec::new());
        for _ in 0..25 {
            scan.restart(tables.len());
            let ids = scan.take(&tables, |_| 10);
            assert_eq!(ids.len(), SHARDS_PER_TURN.div_ceil(10));
            seen.extend(ids);
        }
        assert_eq!(seen[..10_000], Vec::from_iter(1..=10_000));
        let turns = (0..100).take_while(|_| !scan.take(&tables, |_| 10).is_empty()).count();
        assert_eq!((turns, scan.is_finished()), (24, true));
    }
}
