//! Snapshots for the gateway and HTTP (docs/develop/snapshots.md).
//!
//! The proxy keeps no state for a snapshot, so any proxy serves any token. A token grants no rights: each read is checked as if it
//! were an ordinary one.

use crate::Failure;
use crate::server::Shared;
use crate::users::Who;
use undb_sdk::{Client, Error, ErrorCode, Snapshot, Table};

pub const TABLES_MAX: usize = 1000;

fn cluster(shared: &Shared) -> Result<&Client, Failure> {
    let unsupported =
        || Failure("ERR these tables do not support snapshots".into(), ErrorCode::NotSupported, None);
    shared.client.as_ref().ok_or_else(unsupported)
}

/// Returns the client that serves a token. The token names a table, of which a user without any right on it must learn nothing.
async fn cluster_for<'a>(shared: &'a Shared, who: &Who, token: &str) -> Result<&'a Client, Failure> {
    who.may_open(Snapshot::first_table_of(token)?).await?;
    cluster(shared)
}

/// Opens a snapshot, and returns its token. The caller renews and closes it.
pub async fn open(shared: &Shared, who: &Who, names: &[String]) -> Result<String, Failure> {
    if names.is_empty() || names.iter().any(String::is_empty) {
        return Err(Failure::new("ERR tables: give at least one table name, and none that is empty"));
    }
    if names.len() > TABLES_MAX {
        return Err(
            Error::TooLarge { what: "tables of a snapshot", size: names.len(), max: TABLES_MAX }.into()
        );
    }
    let mut opened: Vec<Table> = Vec::with_capacity(names.len());
    for name in names {
        opened.push(shared.open_served(who, name).await?.sdk_table()?);
    }
    let tables: Vec<&Table> = opened.iter().collect();
    Ok(cluster(shared)?.snapshot(&tables).await?.into_token()?)
}

/// Keeps a snapshot open for another 30 seconds.
pub async fn renew(shared: &Shared, who: &Who, token: &str) -> Result<(), Failure> {
    Ok(cluster_for(shared, who, token).await?.renew_snapshot(token).await?)
}

/// Ends a snapshot. One that has already ended is no error.
pub async fn close(shared: &Shared, who: &Who, token: &str) -> Result<(), Failure> {
    Ok(cluster_for(shared, who, token).await?.close_snapshot(token).await?)
}

/// Returns the snapshot of a token, and renews it unless this proxy has just done so.
pub async fn attach(shared: &Shared, who: &Who, token: &str) -> Result<Snapshot, Failure> {
    Ok(cluster_for(shared, who, token).await?.attach_snapshot(token).await?)
}

/// Returns a served table as of a snapshot. The client has some right on it, but its keys must still be checked.
pub async fn table(shared: &Shared, who: &Who, token: &str, name: &str) -> Result<Table, Failure> {
    let table = shared.open_served(who, name).await?.sdk_table()?;
    Ok(table.at(&attach(shared, who, token).await?)?)
}
