//! Finds or creates the system table that holds the history. Cluster control chooses where it is placed.

use super::{HistoryError, Storage};
use serde_json::Value;
use std::sync::Arc;
use undb_sdk::{Admin, Client, Error, ErrorCode, Options};
use undb_spec::{Object, Table};

/// The annotation by which cluster control recognizes a system table, and its value for this one.
const MARKER: (&str, &str) = (undb_spec::SYSTEM_TABLE, "usage-history");

pub(in crate::usage) struct HistoryTable {
    options: Options,
    name: String,
    /// The table that was opened last, with the id of its cluster and its own id.
    open: Option<((String, u64), Arc<Storage>)>,
}

impl HistoryTable {
    pub fn new(options: Options, name: String) -> Self {
        Self { options, name, open: None }
    }

    /// Returns the table, or `None` if it does not exist and `may_create` is false.
    pub async fn open(
        &mut self,
        cluster_id: &str,
        may_create: bool,
    ) -> Result<Option<Arc<Storage>>, HistoryError> {
        let admin = Admin::new(&self.options)?;
        let mut found = match (self.find(&admin).await, &self.open) {
            // Stores keep serving while cluster control is unavailable.
            (Err(HistoryError::Cluster(_)), Some(((known, _), storage))) if known == cluster_id => {
                return Ok(Some(storage.clone()));
            }
            (found, _) => found?,
        };
        if found.is_none() && may_create {
            let mut table = Table::new(Table::KIND, &self.name, Default::default());
            table.metadata.annotations.insert(MARKER.0.into(), MARKER.1.into());
            admin.apply_if_absent(Object::Table(table).to_json()).await?;
            tracing::info!(table = self.name, "created the table for the usage history");
            found = self.find(&admin).await?;
        }
        let identity = found.map(|table_id| (cluster_id.to_owned(), table_id));
        self.open = self.open.take().filter(|(known, _)| Some(known) == identity.as_ref());
        if let Some(identity) = identity.filter(|_| self.open.is_none()) {
            // A new client has no route to an earlier table of this name, but a router can lag behind.
            let table = Client::connect(self.options.clone()).await?.table(&self.name).await?;
            if table.id() != identity.1 {
                return Err(Error::TableNotFound { table: self.name.clone() }.into());
            }
            self.open = Some((identity, Arc::new(Storage::Table(table))));
        }
        Ok(self.open.as_ref().map(|(_, storage)| storage.clone()))
    }

    /// Returns the id of the table, if it exists.
    async fn find(&self, admin: &Admin) -> Result<Option<u64>, HistoryError> {
        let objects = match admin.get("tables", &self.name, "").await {
            Err(error) if error.code() == ErrorCode::TableNotFound => return Ok(None),
            objects => objects?,
        };
        let object: Value =
            objects.first().and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
        if object["metadata"]["annotations"][MARKER.0] != MARKER.1 {
            return Err(HistoryError::NameTaken(self.name.clone()));
        }
        Ok(object["status"]["tableId"].as_u64())
    }
}
