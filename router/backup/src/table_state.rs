//! What cluster control says about a table and its restores.

use crate::{Error, Result};
use serde_json::Value;
use undb_sdk::{Client, ErrorCode};
use undb_spec::{RESTORED_AT, RESTORED_FROM, RESTORING};

/// A table as cluster control describes it.
pub(crate) struct TableState {
    pub name: String,
    pub table_id: u64,
    /// The Table without its status.
    pub object: Value,
    pub status: Value,
}

impl TableState {
    pub fn parse(json: &str) -> Result<Self> {
        let strange = || Error::Invalid("this version cannot read the cluster's table descriptions".into());
        let mut object: Value = serde_json::from_str(json).map_err(|_| strange())?;
        let status = object.as_object_mut().and_then(|fields| fields.remove("status")).ok_or_else(strange)?;
        let name = object["metadata"]["name"].as_str().ok_or_else(strange)?.into();
        Ok(Self { name, table_id: status["tableId"].as_u64().ok_or_else(strange)?, object, status })
    }

    /// Returns every table that the client may see.
    pub async fn list(client: &Client) -> Result<Vec<Self>> {
        client.admin().get("tables", "", "").await?.iter().map(|json| Self::parse(json)).collect()
    }

    pub async fn find(client: &Client, name: &str) -> Result<Option<Self>> {
        match client.admin().get("tables", name, "").await {
            Err(error) if error.code() == ErrorCode::TableNotFound => Ok(None),
            found => found?.first().map(|json| Self::parse(json)).transpose(),
        }
    }

    /// Fails if the table was deleted, even if another table has its name now.
    pub async fn get(client: &Client, name: &str, table_id: u64) -> Result<Self> {
        let found = Self::find(client, name).await?.filter(|table| table.table_id == table_id);
        found.ok_or_else(|| undb_sdk::Error::TableNotFound { table: name.into() }.into())
    }

    /// Returns the backup that is being restored into the table.
    pub fn restoring(&self) -> Option<&str> {
        self.status["restoring"].as_str()
    }

    /// Returns true if the table's StoreCluster is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.status["encrypted"] == true
    }

    /// Returns the token that the table's stores demand, or 0.
    pub fn fence(&self) -> u64 {
        self.status["restoreFence"].as_str().and_then(|token| token.parse().ok()).unwrap_or(0)
    }

    pub fn restored_from(&self) -> Option<&str> {
        self.object["metadata"]["annotations"][RESTORED_FROM].as_str()
    }

    /// Returns true if a restore has begun or ended since the Table was `earlier_json`.
    pub fn was_restored_since(&self, earlier_json: &str) -> bool {
        let earlier: Value = serde_json::from_str(earlier_json).unwrap_or_default();
        let (before, now) = (&earlier["metadata"]["annotations"], &self.object["metadata"]["annotations"]);
        [RESTORING, RESTORED_AT].into_iter().any(|name| before[name] != now[name])
    }
}
