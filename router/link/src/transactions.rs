//! Tells a sender which transactions its stream may have delivered only in part.
//!
//! A transaction is committed once any of its changes is in the stream. Each of its other parts is then either applied or locked.
//! A *check* therefore waits for the locks of every shard, and notes the shard's latest change. When the stream has passed those
//! changes, it has delivered every transaction that it had begun before the check. No clock is involved.

use crate::Result;
use crate::boundary::has_reached;
use std::time::Duration;
use tokio::time::Instant;
use undb_sdk::Table;
use undb_types::{KeyRange, Positions};

/// The version from which transactions are open if none is.
pub(crate) const NONE_OPEN: u64 = u64::MAX;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);
const CHECK_INTERVAL_PER_SHARD: Duration = Duration::from_micros(250);
/// If the stream takes longer than this to pass a check, the sender asks whether the shards are still available.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct OpenTransactions {
    /// The lowest version of a transaction that has appeared since the last check.
    unchecked_from: u64,
    /// The lowest version that the last check covers.
    checked_from: u64,
    /// The positions of the last check that the stream has not passed yet.
    awaited: Vec<(KeyRange, u64)>,
    next_check: Instant,
}

impl OpenTransactions {
    /// An earlier stream may have delivered a part of any transaction, so a new stream begins with a check.
    pub fn new() -> Self {
        Self { unchecked_from: 0, checked_from: NONE_OPEN, awaited: Vec::new(), next_check: Instant::now() }
    }

    /// Notes a change of the transaction with this version.
    pub fn note(&mut self, version: u64) {
        self.unchecked_from = self.unchecked_from.min(version);
    }

    /// Notes a change that may have replaced a change of any transaction.
    pub fn note_skipped_states(&mut self) {
        self.note(0);
    }

    /// Returns a version below which the stream has delivered all of every transaction that it has begun.
    pub fn open_from(&mut self, read: &Positions) -> u64 {
        self.awaited.retain(|(range, position)| !has_reached(read, range, *position));
        if self.awaited.is_empty() {
            self.checked_from = NONE_OPEN;
        }
        self.unchecked_from.min(self.checked_from)
    }

    pub fn is_check_due(&self) -> bool {
        match self.awaited.is_empty() {
            true => self.unchecked_from != NONE_OPEN && Instant::now() >= self.next_check,
            false => Instant::now() >= self.next_check + PROBE_INTERVAL,
        }
    }

    /// Fails while a shard is unavailable, or while a lock waits for a home that is unavailable. That ends the stream, which
    /// would otherwise fill the receiver's memory with changes that it cannot write.
    pub async fn check(&mut self, table: &Table, read: &Positions) -> Result<()> {
        if !self.awaited.is_empty() {
            table.change_bounds(&KeyRange::all(), false).await?;
            self.next_check = Instant::now();
            return Ok(());
        }
        let newest = read.spans().map(|(_, position)| position).max().unwrap_or(0);
        let latest = table.await_transactions(newest + 1).await?.spans().collect();
        self.await_positions(latest);
        let interval = CHECK_INTERVAL_MIN.max(CHECK_INTERVAL_PER_SHARD * table.shard_count() as u32);
        self.next_check = Instant::now() + interval;
        Ok(())
    }

    fn await_positions(&mut self, latest: Vec<(KeyRange, u64)>) {
        (self.checked_from, self.awaited) = (std::mem::replace(&mut self.unchecked_from, NONE_OPEN), latest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(left: u64, right: u64) -> Positions {
        let mut read = Positions::new(KeyRange::all(), left);
        read.set(&KeyRange { start: "m".into(), end: "".into() }, right);
        read
    }

    #[test]
    fn a_transaction_is_open_until_every_shard_has_passed_a_later_check() {
        let mut open = OpenTransactions::new();
        assert_eq!(open.open_from(&read(5, 5)), 0);
        open.await_positions(read(5, 5).spans().collect());
        assert_eq!(open.open_from(&read(5, 5)), NONE_OPEN);

        open.note(10);
        assert_eq!(
            open.open_from(&read(10, 90)),
            10,
            "a later position proves nothing while a part is locked"
        );
        open.await_positions(read(10, 95).spans().collect());
        open.note(96);
        assert_eq!(open.open_from(&read(96, 90)), 10);
        assert_eq!(open.open_from(&read(96, 95)), 96);
        assert!(open.is_check_due());
    }
}
