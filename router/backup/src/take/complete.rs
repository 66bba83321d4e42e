//! Checks that a table has all its records. A backup checks this before and after it reads the table.

use crate::format::{LinkCopy, TableHead};
use crate::table_state::TableState;
use crate::{Error, Result};
use serde_json::Value;
use undb_sdk::{Client, ErrorCode, Table};

/// The phases of a link that last too long to wait for.
const INCOMPLETE_PHASES: [&str; 4] = ["Copying", "NeedsRepair", "Repairing", "Removed"];

/// IMPORTANT: a backup of a half-restored table would count as complete, and push out the backups that have its records.
pub(super) fn refuse_restoring(table: &TableState) -> Result<()> {
    let Some(id) = table.restoring() else { return Ok(()) };
    Err(Error::conflict(format!(
        "the restore of backup {id} into table {} has not ended; take a new backup afterwards",
        table.name
    )))
}

/// Refuses a table that was deleted or restored at any time since the backup began.
pub(super) async fn refuse_restored(client: &Client, wanted: &TableHead) -> Result<()> {
    let table = TableState::get(client, &wanted.name, wanted.table_id).await?;
    refuse_restoring(&table)?;
    if table.was_restored_since(&wanted.object_json) {
        return Err(Error::conflict(format!(
            "table {} was restored during this backup; take a new backup",
            table.name
        )));
    }
    Ok(())
}

/// Returns how much the table has received from other sites, and refuses an incomplete copy.
pub(super) async fn link_copy(client: &Client, table: &str) -> Result<Option<LinkCopy>> {
    let Some(copy) = client.link_copy(table).await? else { return Ok(None) };
    if copy.is_complete {
        return Ok(Some(LinkCopy { watermark_ms: copy.watermark_ms, generation: copy.generation }));
    }
    let message = |why: &str| {
        format!(
            "this site's copy of table {table} is incomplete ({why}); back up the primary site, or wait until `undb get \
             links` shows Replicating"
        )
    };
    let link = find_link(client, table).await.unwrap_or_default();
    Err(match link["status"]["phase"].as_str().filter(|phase| INCOMPLETE_PHASES.contains(phase)) {
        Some("Removed") => Error::conflict(format!(
            "this site's copy of table {table} was incomplete when its link was removed; back up the primary site, or run \
             `undb link remove {table} --writable --accept-damage` to accept the table as it is"
        )),
        Some(phase) => Error::conflict(message(&format!("its link is in the phase {phase}"))),
        None => Error::unavailable(message("its link has not finished a copy or a catch-up")),
    })
}

/// Like [`link_copy`], but trusts the route of a table that only this site writes if the client may not ask.
pub(super) async fn link_copy_of(client: &Client, table: &Table) -> Result<Option<LinkCopy>> {
    match link_copy(client, table.name()).await {
        Err(Error::Cluster(error)) if error.code() == ErrorCode::PermissionDenied && table.link_site().1 => {
            Ok(None)
        }
        other => other,
    }
}

/// Refuses an empty table that waits for its first copy. Until its link starts, it counts as an independent table.
pub(super) async fn refuse_awaiting_copy(client: &Client, table: &str) -> Result<()> {
    let link = find_link(client, table).await.unwrap_or_default();
    if link["spec"]["site"] == link["spec"]["primary"]["site"] {
        return Ok(());
    }
    Err(Error::conflict(format!("table {table} has not received its first copy; back up the primary site")))
}

/// Returns `None` also if the link is unknown, for example to a user who may not list links.
async fn find_link(client: &Client, table: &str) -> Option<Value> {
    let links = client.admin().get("links", "", "").await.ok()?;
    let mut links = links.iter().filter_map(|json| serde_json::from_str::<Value>(json).ok());
    links.find(|link| link["spec"]["table"] == table)
}

/// Returns true if the copy was complete all the time between two of its states.
pub(super) fn is_unbroken(before: Option<LinkCopy>, after: Option<LinkCopy>) -> bool {
    before.map(|copy| copy.generation) == after.map(|copy| copy.generation)
}
