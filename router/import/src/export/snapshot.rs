//! The pinned snapshots of an export: one of the whole table on request, or else one of a shard when a Redis value needs it.

use super::Error;
use std::time::{Duration, Instant};
use undb_sdk::{ErrorCode, Key, Snapshot, SnapshotRuns, Table};

/// A shard's snapshot serves further values for this long. An older one would retain too much disk space.
const REUSED_FOR: Duration = Duration::from_secs(60);

/// A table at a pinned snapshot.
pub(super) struct PinnedTable {
    pub table: Table,
    snapshot: Snapshot,
}

impl PinnedTable {
    /// Pins all shards of a table.
    pub async fn open(table: &Table) -> Result<Self, Error> {
        Self::open_shard(table, None).await.map_err(Error::Snapshot)
    }

    async fn open_shard(table: &Table, key: Option<Key>) -> undb_sdk::Result<Self> {
        let mut runs = SnapshotRuns::of_keys(table, key)?.pinned();
        let snapshot = runs.next().await?;
        Ok(Self { table: table.at(&snapshot)?, snapshot })
    }

    /// Ends the snapshot. Dropping it is not enough, because the process may exit before the stores are told.
    pub async fn close(self) {
        let _expires_anyway = self.snapshot.close().await;
    }
}

/// The snapshot from which a plain export reads the busy and large Redis values of one shard.
///
/// The scan goes from shard to shard, so it needs about one opening for each shard, however many values that shard has. The
/// snapshot may be older than the scan's page, but it is always of a moment during the export.
pub(super) struct ShardSnapshot {
    /// The snapshot, a key of its shard, and when it was opened.
    current: Option<(PinnedTable, Key, Instant)>,
    /// It is false once the table's engine, version or site is known to keep no snapshots.
    pub can_pin: bool,
}

impl ShardSnapshot {
    pub fn new(table: &Table) -> Self {
        Self { current: None, can_pin: !table.is_at_snapshot() && !table.is_at_secondary_site() }
    }

    /// Returns the table at a snapshot that has this key, or `None` if the table cannot be pinned.
    pub async fn table_for(&mut self, table: &Table, key: &Key) -> undb_sdk::Result<Option<Table>> {
        if let Some((pinned, known, _)) = &self.current
            && pinned.table.same_shard(known, key)
        {
            return Ok(Some(pinned.table.clone()));
        }
        self.close().await;
        if !self.can_pin {
            return Ok(None);
        }
        match PinnedTable::open_shard(table, Some(key.clone())).await {
            Ok(pinned) => {
                let table = pinned.table.clone();
                self.current = Some((pinned, key.clone(), Instant::now()));
                Ok(Some(table))
            }
            Err(error) if matches!(error.code(), ErrorCode::NotSupported | ErrorCode::NotPrimary) => {
                self.can_pin = false;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    pub async fn close_if_old(&mut self) {
        if self.current.as_ref().is_some_and(|(_, _, opened)| opened.elapsed() > REUSED_FOR) {
            self.close().await;
        }
    }

    pub async fn close(&mut self) {
        if let Some((pinned, ..)) = self.current.take() {
            pinned.close().await;
        }
    }
}
