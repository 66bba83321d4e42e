//! The pinned snapshot from which a command reads a whole table.

use undb_sdk::{Snapshot, SnapshotRuns, Table};

/// A table at a pinned snapshot.
pub struct PinnedTable {
    pub table: Table,
    snapshot: Snapshot,
}

impl PinnedTable {
    /// Pins all shards of a table.
    pub async fn open(table: &Table) -> undb_sdk::Result<Self> {
        let snapshot = SnapshotRuns::new(&[table])?.pinned().next().await?;
        Ok(Self { table: table.at(&snapshot)?, snapshot })
    }

    /// Ends the snapshot. Dropping it is not enough, because the process may exit before the stores are told.
    pub async fn close(self) {
        let _expires_anyway = self.snapshot.close().await;
    }
}
