//! Marks and fences tables for one restore, and releases them. Every step can be repeated.

use crate::table_state::TableState;
use crate::{Error, Result};
use serde_json::Value;
use std::time::{Duration, Instant};
use undb_sdk::{Client, ErrorCode, RestoreMark, Table};
use undb_spec::{Object, RESTORING, Table as TableObject};
use undb_types::RESTORE_INSPECTION;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Shards normally confirm a change within a heartbeat. A longer wait is reported, and retried.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(20);

/// The claim of one restore on its tables.
pub(super) struct Fence<'a> {
    client: &'a Client,
    pub backup: &'a str,
    token: u64,
}

impl<'a> Fence<'a> {
    pub fn new(client: &'a Client, backup: &'a str) -> Self {
        Self { client, backup, token: rand::random_range(RESTORE_INSPECTION + 1..=u64::MAX) }
    }

    /// Creates a fenced table, unless a table has its name by now.
    pub async fn create(&self, object: &TableObject, dry_run: bool) -> Result<()> {
        let mut object = object.clone();
        object.metadata.annotations.insert(RESTORING.into(), self.backup.into());
        let mark = RestoreMark { fence: self.token, ..RestoreMark::default() };
        Ok(self.client.admin().mark_restore(Object::Table(object).to_json(), mark, dry_run).await?)
    }

    /// Fences a table, which cuts off any other restore. It fails if the restore that `seen` shows has ended since.
    pub async fn raise(&self, seen: &TableState, dry_run: bool) -> Result<()> {
        let mark = RestoreMark { resumes: seen.restoring().is_some(), ..RestoreMark::default() };
        self.apply(seen, self.backup, mark, dry_run).await
    }

    /// Opens a table to its clients. `source` identifies the finished restore, and is empty if the restore is abandoned.
    pub async fn lift(&self, seen: &TableState, source: &str) -> Result<()> {
        let mark =
            RestoreMark { resumes: !source.is_empty(), source: source.into(), ..RestoreMark::default() };
        self.apply(seen, "", mark, false).await
    }

    async fn apply(&self, seen: &TableState, backup: &str, mark: RestoreMark, dry_run: bool) -> Result<()> {
        let TableState { mut object, table_id, .. } =
            TableState::get(self.client, &seen.name, seen.table_id).await?;
        object["metadata"]["annotations"][RESTORING] = Value::from(backup);
        let mark = RestoreMark { table_id, fence: self.token, ..mark };
        Ok(self.client.admin().mark_restore(object.to_string(), mark, dry_run).await?)
    }

    /// Returns the table's state once it is created, and every shard has confirmed the last change of its fence.
    pub async fn confirmed(&self, name: &str) -> Result<TableState> {
        let began = Instant::now();
        loop {
            let deleted = || undb_sdk::Error::TableNotFound { table: name.into() };
            let table = TableState::find(self.client, name).await?.ok_or_else(deleted)?;
            if table.status["state"] != "Creating" && table.status["shardsWithOldOptions"].is_null() {
                return Ok(table);
            }
            if began.elapsed() > CONFIRMED_WITHIN {
                return Err(Error::unavailable(format!(
                    "not every shard of table {name} is available; see `undb get tables`"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL.max(began.elapsed() / 10)).await;
        }
    }

    /// Makes the versions of a fenced table timestamps, so that they exceed those of the table that was backed up.
    ///
    /// Otherwise they would start again at 1: a fencing token would go back, and a client's old version could match a new value.
    /// A shard that has had a backup lease stamps its versions from then on.
    pub async fn stamp_versions(&self, table: &Table) -> Result<()> {
        if !table.renew_backup_lease(self.token).await? {
            return Err(Error::unavailable(format!(
                "a store of table {} is short of disk space; see `undb status`",
                table.name()
            )));
        }
        Ok(table.end_backup_lease(self.token).await?)
    }

    /// Fails if the table is no longer reserved for this restore.
    pub fn check_held(&self, table: &TableState) -> Result<()> {
        if table.restoring() == Some(self.backup) && [0, self.token].contains(&table.fence()) {
            return Ok(());
        }
        Err(Error::conflict(format!(
            "the restore of table {} was abandoned, or another restore has taken it over",
            table.name
        )))
    }

    /// Returns when the table is no longer reserved for this restore. Stores refuse the restore then, but cannot say why.
    pub async fn lost(&self, seen: &TableState) -> Error {
        loop {
            tokio::time::sleep(20 * POLL_INTERVAL).await;
            let table = TableState::get(self.client, &seen.name, seen.table_id).await;
            if let Err(Error::Cluster(error)) = table.and_then(|table| self.check_held(&table))
                && matches!(error.code(), ErrorCode::Conflict | ErrorCode::TableNotFound)
            {
                return error.into();
            }
        }
    }
}
