//! Deleted tables whose data is still on the stores, as users see them.

use super::describe::{health, object};
use super::usage::system::is_system;
use serde_json::{Value, json};
use undb_meta::plan::{View, size};
use undb_proto::v1::{self, TableState};
use undb_types::counted;

/// Returns true if a table is deleted, and its purge is not due.
pub(super) fn is_retained(table: &v1::TableRecord, now_ms: u64) -> bool {
    table.state() == TableState::TableDeleted && !table.purging && table.purge_after_ms > now_ms
}

/// The deleted tables of a cluster, with their sizes.
pub(super) struct DeletedTables<'a>(Vec<DeletedTable<'a>>);

struct DeletedTable<'a> {
    record: &'a v1::TableRecord,
    keys: u64,
    bytes: u64,
}

impl<'a> DeletedTables<'a> {
    /// Finds the deleted tables with this name, or those of all users if the name is empty.
    pub fn find(view: &View<'a>, name: &str) -> Self {
        let deleted = view.state.tables().filter(|table| table.state() == TableState::TableDeleted);
        let asked =
            deleted.filter(|table| if name.is_empty() { !is_system(table) } else { table.name == name });
        let measure = |record: &'a v1::TableRecord| {
            let health = health(view, record);
            DeletedTable { record, keys: health.live_keys, bytes: health.live_bytes }
        };
        let mut tables: Vec<_> = asked.map(measure).collect();
        tables.sort_by_key(|table| (&table.record.name, table.record.deleted_at_ms));
        Self(tables)
    }

    /// Returns one object for each table. Of one name, the table that `undb undelete` restores comes last.
    pub fn objects(&self, now_ms: u64) -> Vec<Value> {
        let shown = |&DeletedTable { record, keys, bytes }: &DeletedTable<'_>| {
            let status = json!({
                "state": if is_retained(record, now_ms) { "Retained" } else { "Purging" },
                "tableId": record.table_id,
                "liveKeys": keys, "liveBytes": bytes,
                "deletedAtMs": record.deleted_at_ms, "purgeAfterMs": record.purge_after_ms,
            });
            let manifest: Value = serde_json::from_str(&record.spec_json).unwrap_or_default();
            object("DeletedTable", &record.name, manifest["spec"].clone(), status)
        };
        self.0.iter().map(shown).collect()
    }

    /// Adds the number and the size of a tenant's deleted tables to its status, if it has any.
    pub fn add_to_tenant(&self, tenant: &mut Value) {
        let patterns = tenant["spec"]["tables"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let is_own = |table: &&DeletedTable<'_>| {
            patterns.clone().any(|pattern| undb_spec::matches_table(pattern, &table.record.name))
        };
        let sizes: Vec<u64> = self.0.iter().filter(is_own).map(|table| table.bytes).collect();
        if !sizes.is_empty() {
            tenant["status"]["deleted"] = json!({"tables": sizes.len(), "bytes": sizes.iter().sum::<u64>()});
        }
    }

    /// Returns a summary such as `4 deleted tables (32.0 MiB)`, if there are any.
    pub fn summary(&self) -> Option<String> {
        let bytes = self.0.iter().map(|table| table.bytes).sum();
        (!self.0.is_empty()).then(|| format!("{} ({})", counted(self.0.len(), "deleted table"), size(bytes)))
    }
}
