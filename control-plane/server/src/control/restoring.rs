//! The mark and the fence of a table that is being restored.
//!
//! The mark is an annotation that names the backup. Unlike other annotations, it counts as a change and outlasts an apply that
//! omits it, because the table's owner may apply the table at any time. An empty value removes the mark and the fence.
//!
//! The fence is the token that stores demand of every request. A restore by an older release sets only the mark.

use super::shared::Control;
use super::table_spec::parse_stored;
use super::usage::system;
use undb_meta::restore_fence;
use undb_proto::v1::{self, ErrorCode, LinkStage};
use undb_proto::wire_error;
use undb_spec::{Object, RESTORED_AT, RESTORED_FROM, RESTORING, Table};
use undb_types::RESTORE_INSPECTION;

/// Stands for the backup of a table whose fence was recovered from the stores, which do not know the backup.
const UNKNOWN_BACKUP: &str = "ID";

impl Control {
    /// Begins or ends the restore of a table, without changing the spec of a table that exists.
    pub(super) async fn apply_restore_mark(
        &self,
        epoch: u64,
        object: &Table,
        step: &v1::RestoreMark,
        dry_run: bool,
    ) -> Result<&'static str, v1::Error> {
        if step.fence <= RESTORE_INSPECTION {
            return Err(wire_error(
                ErrorCode::InvalidArgument,
                "the fencing token of a restore must be at least 2",
            ));
        }
        let (state, name, backup) = (self.0.meta.state(), object.name(), mark(object));
        let fence = if backup.is_some() { step.fence } else { 0 };
        let known = match (state.live_table(name), step.table_id) {
            (None, 0) => {
                self.apply_new_table(epoch, object, fence, dry_run).await?;
                return Ok("created");
            }
            (Some(_), 0) => return Ok("unchanged"),
            (Some(known), table_id) if known.table_id == table_id => known,
            _ => {
                return Err(wire_error(
                    ErrorCode::TableNotFound,
                    format!("table {name} was deleted during its restore"),
                ));
            }
        };
        system::check_marker(known, object)?;
        let Object::Table(mut table) = parse_stored(&known.spec_json)? else {
            return Err(wire_error(ErrorCode::Internal, "a table record contains an object of another kind"));
        };
        check_step(known, &table, backup, step)?;
        table.metadata.annotations.insert(RESTORING.into(), backup.cloned().unwrap_or_default());
        let mut table = carried_over(known, &table, self.now().wall_ms);
        if backup.is_none() && !step.source.is_empty() {
            table.metadata.annotations.insert(RESTORED_FROM.into(), step.source.clone());
        }
        // Only an older release can have begun to restore a linked table. A fence would stop the link.
        self.save_mark(epoch, known, &table, if is_linked(known) { 0 } else { fence }, dry_run).await?;
        Ok("configured")
    }

    /// Saves the annotations of a table and its fence, unless the table has changed since `known`.
    pub(super) async fn save_mark(
        &self,
        epoch: u64,
        known: &v1::TableRecord,
        table: &Table,
        fence: u64,
        dry_run: bool,
    ) -> Result<(), v1::Error> {
        let mut record =
            v1::TableRecord { spec_json: Object::Table(table.clone()).to_json(), ..known.clone() };
        if dry_run || fence == restore_fence(known) {
            return self.alter(epoch, record, dry_run).await;
        }
        record.options.get_or_insert_default().restore_fence = fence;
        let op =
            v1::MoveTable { table: Some(record), expected_revision: known.revision, ..Default::default() };
        self.propose_move(epoch, op).await
    }
}

/// Refuses a step that does not fit the table's state. A step without `backup` ends the restore.
fn check_step(
    known: &v1::TableRecord,
    stored: &Table,
    backup: Option<&String>,
    step: &v1::RestoreMark,
) -> Result<(), v1::Error> {
    let name = &known.name;
    let is_repeated = stored.metadata.annotations.get(RESTORED_FROM) == Some(&step.source);
    let message = match (backup_of(known), backup) {
        (None, None) if is_repeated => return Ok(()),
        (None, _) if step.resumes => {
            format!("the restore of table {name} was finished or abandoned by another client")
        }
        (None, Some(_)) if is_linked(known) => format!(
            "table {name} is linked, and other sites would take a half-restored table for a complete copy; restore \
             under another name, or run `undb link remove {name}` and link the table again after the restore"
        ),
        (Some(_), None) if ![0, step.fence].contains(&restore_fence(known)) => {
            format!("another restore has taken over table {name}")
        }
        _ => return Ok(()),
    };
    Err(wire_error(ErrorCode::Conflict, message))
}

fn is_linked(table: &v1::TableRecord) -> bool {
    table.link.as_ref().is_some_and(|link| link.stage() != LinkStage::Removed)
}

/// Refuses a new link of a table that is being restored.
pub(super) fn refuse_link(table: &v1::TableRecord) -> Result<(), v1::Error> {
    let Some(backup) = backup_of(table).filter(|_| !is_linked(table)) else { return Ok(()) };
    let message = format!("spec.table: table {} cannot be linked yet: {}", table.name, words(&backup));
    Err(wire_error(ErrorCode::Conflict, message))
}

/// The backup of which the table may lack records.
pub(super) fn backup_of(record: &v1::TableRecord) -> Option<String> {
    annotation(record, RESTORING).or_else(|| (restore_fence(record) != 0).then(|| UNKNOWN_BACKUP.into()))
}

fn annotation(record: &v1::TableRecord, name: &str) -> Option<String> {
    if !record.spec_json.contains(name) {
        return None;
    }
    let Ok(Object::Table(mut table)) = parse_stored(&record.spec_json) else { return None };
    table.metadata.annotations.remove(name).filter(|value| !value.is_empty())
}

pub(super) fn mark(table: &Table) -> Option<&String> {
    table.metadata.annotations.get(RESTORING).filter(|id| !id.is_empty())
}

/// Returns the fence that a table has after an ordinary apply of `wanted`, which [`carried_over`] has returned.
pub(super) fn kept_fence(known: &v1::TableRecord, wanted: &Table) -> u64 {
    if mark(wanted).is_some() { restore_fence(known) } else { 0 }
}

/// Returns `wanted` with the mark that it is to have, and with the record of its last restore.
pub(super) fn carried_over(known: &v1::TableRecord, wanted: &Table, now_ms: u64) -> Table {
    let (mut table, before) = (wanted.clone(), backup_of(known));
    let annotations = &mut table.metadata.annotations;
    let after = annotations.get(RESTORING).or(before.as_ref()).filter(|id| !id.is_empty()).cloned();
    let (restored_at, restored_from) = match (&before, &after) {
        (_, Some(_)) => (None, None),
        (Some(_), None) => (Some(now_ms.to_string()), None),
        (None, None) => (annotation(known, RESTORED_AT), annotation(known, RESTORED_FROM)),
    };
    for (name, value) in [(RESTORING, after), (RESTORED_AT, restored_at), (RESTORED_FROM, restored_from)] {
        annotations.remove(name);
        annotations.extend(value.map(|value| (name.to_owned(), value)));
    }
    table
}

pub(super) fn words(backup: &str) -> String {
    format!(
        "backup {backup} is not fully restored; if no restore is running, continue with `undb restore LOCATION \
         {backup} --resume`"
    )
}
