//! What is next for a TableMigration. Pure.

use crate::table::place;
use kube::ResourceExt;
use undb_crd::{Table, TableMigration, TablePlace};
use undb_spec::{MigrationPhase, MigrationProgress, TableMigrationSpec};

/// What a pass looks at.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// None: it is not there, or being deleted.
    pub table: Option<Table>,
    /// The migration of this name in the control plane.
    pub known: Option<Known>,
    /// Another TableMigration has edited the Table, and the control plane does not have that one yet.
    pub rival: Option<String>,
}

/// As the control plane shows it.
#[derive(Clone, Debug, Default, serde::Deserialize)]
pub struct Known {
    pub spec: TableMigrationSpec,
    pub status: MigrationProgress,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// It has ended.
    Nothing,
    /// It cannot begin yet, or its Table's pass has not handed it over yet.
    Wait { reason: &'static str, message: String },
    /// The Table gets this place and the mark, if the control plane would take the move.
    Edit(TablePlace),
    /// The Table gets this place and loses the mark.
    Unmark(TablePlace),
    /// The control plane gets the pace.
    Steer,
    /// It ends without the control plane, which does not have it.
    End { phase: MigrationPhase, message: &'static str },
}

/// Where a Table is to be.
pub fn target(spec: &TableMigrationSpec, table: &Table) -> TablePlace {
    TablePlace { store_cluster: spec.to.clone(), ..with_factor(table, spec.replication_factor) }
}

/// What was `minAvailable` of another number of copies says nothing.
fn with_factor(table: &Table, factor: Option<u32>) -> TablePlace {
    let now = place::of(&table.spec);
    match factor.filter(|factor| *factor != now.factor) {
        Some(factor) => TablePlace { factor, min_available: None, ..now },
        None => now,
    }
}

pub fn plan(migration: &TableMigration, found: &Found) -> Step {
    let (spec, status) = (&migration.spec, migration.status.clone().unwrap_or_default());
    if super::status::has_ended(&status) {
        return Step::Nothing;
    }
    let end = |phase, message| Step::End { phase, message };
    let wait = |reason, message| Step::Wait { reason, message };
    let Some(table) = &found.table else {
        return match () {
            () if status.progress.is_some() => end(MigrationPhase::Superseded, "the Table was deleted"),
            () if spec.cancel => {
                end(MigrationPhase::Cancelled, "the migration was cancelled before it started")
            }
            () => wait("TableNotFound", format!("there is no Table {} in this namespace", spec.table)),
        };
    };
    let (now, there) = (place::of(&table.spec), target(spec, table));
    let is_marked = place::mark_of(table) == Some(&migration.name_any());
    let is_sent = place::is_same(&now, &there);
    match &found.known {
        Some(_) if is_marked => Step::Unmark(now),
        Some(known) if spec.cancel && is_sent && is_on_its_way(known, spec) => {
            Step::Unmark(origin(table, &known.status, status.before))
        }
        Some(_) => Step::Steer,
        None if is_marked && is_sent && spec.cancel => Step::Unmark(status.before.unwrap_or(now)),
        None if is_marked && is_sent => wait("WaitingForTable", handing_over(table)),
        None if is_marked => Step::Unmark(now),
        // It keeps the last few of a table only.
        None if status.progress.is_some() => {
            end(MigrationPhase::Superseded, "the control plane no longer has a record of this migration")
        }
        None if spec.cancel => {
            end(MigrationPhase::Cancelled, "the migration was cancelled before it started")
        }
        None if super::status::has_edited(&status) => {
            end(MigrationPhase::Superseded, "the Table was edited again before the move started")
        }
        None => match &found.rival {
            Some(rival) => {
                wait("WaitingForMigration", format!("waiting for TableMigration {rival} to finish"))
            }
            None => Step::Edit(there),
        },
    }
}

/// This very move, neither over nor on its way back. The name alone may be that of another table's.
fn is_on_its_way(known: &Known, spec: &TableMigrationSpec) -> bool {
    (&known.spec.table, &known.spec.to) == (&spec.table, &spec.to)
        && !known.status.ready
        && !known.spec.cancel
}

/// Where a cancel puts the Table. The control plane knows it also of a move that was taken over.
fn origin(table: &Table, progress: &MigrationProgress, before: Option<TablePlace>) -> TablePlace {
    let from = TablePlace {
        store_cluster: progress.from.clone(),
        ..with_factor(table, Some(progress.from_replication_factor))
    };
    let changes_factor = from.factor != table.spec.replication.factor;
    before.filter(|before| changes_factor && place::is_same(before, &from)).unwrap_or(from)
}

fn handing_over(table: &Table) -> String {
    let conditions = table.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let stalled = crate::conditions::find(conditions, "Stalled").filter(|stalled| stalled.status == "True");
    stalled.map_or_else(
        || "the Table was updated; waiting for the control plane to apply the change".into(),
        |c| c.message.clone(),
    )
}
