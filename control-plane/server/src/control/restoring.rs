//! The mark of a table that a restore has begun to fill, and has not finished: an annotation that names the backup.
//!
//! Unlike other annotations it counts as a change, and outlasts an apply that does not name it: the table's owner, or the
//! operator, may apply it at any time. An empty one takes it away.

use super::table_spec::parse_stored;
use undb_proto::v1;
use undb_spec::{Object, RESTORING, Table};

/// The backup of which the table may lack records.
pub(super) fn backup_of(record: &v1::TableRecord) -> Option<String> {
    if !record.spec_json.contains(RESTORING) {
        return None;
    }
    let Ok(Object::Table(table)) = parse_stored(&record.spec_json) else { return None };
    mark(&table).cloned()
}

pub(super) fn mark(table: &Table) -> Option<&String> {
    table.metadata.annotations.get(RESTORING).filter(|id| !id.is_empty())
}

/// `wanted` with the mark that it is to have.
pub(super) fn carried_over(known: &v1::TableRecord, wanted: &Table) -> Table {
    let mut table = wanted.clone();
    let annotations = &mut table.metadata.annotations;
    let id = annotations.remove(RESTORING).or_else(|| backup_of(known));
    annotations.extend(id.filter(|id| !id.is_empty()).map(|id| (RESTORING.to_owned(), id)));
    table
}

pub(super) fn words(backup: &str) -> String {
    format!(
        "backup {backup} is not fully restored; if no restore is running, continue with `undb restore LOCATION \
         {backup} --resume`"
    )
}
