//! Where a Table belongs. Its object says so, and its passes, which never overlap, are the only ones that tell the
//! control plane: a second teller with an older copy of the object would send the data back.
//!
//! ```text
//! a person edits it                       applied; the control plane moves it
//! a TableMigration edits it, with MARK    the migration is applied first, so that its pace holds from the first byte
//! `undb move table` moved it there        the object follows, unless it has an edit of its own that is not applied yet
//! restored metadata has an old place      applied again
//! ```
//! `status.lastPlace` tells them apart. IMPORTANT: it is taken away before an edit is applied. Else a pass that dies after
//! that would leave a move of our own that looks like somebody else's, and who undoes the edit would be overruled.

use super::status::Shown;
use crate::apply::{FIELD_MANAGER, api};
use crate::ctx::Ctx;
use crate::error::Result;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use undb_crd::{LastPlace, Table, TablePlace, TableSpec};

/// On a Table: the TableMigration that has edited it, until the control plane has that one.
pub const MARK: &str = "undb.io/migration";

pub fn of(spec: &TableSpec) -> TablePlace {
    let (factor, min_available) = (spec.replication.factor, spec.replication.min_available);
    TablePlace { store_cluster: spec.store_cluster.clone(), factor, min_available }
}

/// No replica would move between the two.
pub fn is_same(one: &TablePlace, other: &TablePlace) -> bool {
    (&one.store_cluster, one.factor) == (&other.store_cluster, other.factor)
}

/// What the control plane showed last, unless the spec has been given another place since.
pub(super) fn agreed(table: &Table) -> Option<&LastPlace> {
    let (last, spec) = (table.status.as_ref()?.last_place.as_ref()?, &table.spec);
    ((&last.store_cluster, last.factor) == (&spec.store_cluster, spec.replication.factor)).then_some(last)
}

/// Where somebody has sent the table by way of the control plane, since that and the spec agreed.
pub(super) fn moved_by_another(table: &Table, shown: &Shown) -> Option<TablePlace> {
    let (here, there) = (of(&table.spec), shown.place()?);
    let is_newer = table.status.as_ref()?.table_id == shown.table_id
        && shown.placed_at_revision > agreed(table)?.revision;
    // It may have been edited meanwhile.
    let min_available = if here.factor == there.factor { here.min_available } else { there.min_available };
    (is_newer && !is_same(&here, &there)).then_some(TablePlace { min_available, ..there })
}

pub fn mark_of(table: &Table) -> Option<&str> {
    table.annotations().get(MARK).map(String::as_str)
}

/// Writes place and mark in one step, into exactly the version that was read.
pub async fn edit(ctx: &Ctx, table: &Table, place: &TablePlace, mark: Option<&str>) -> Result<()> {
    let body = json!({
        "metadata": {"uid": table.uid(), "resourceVersion": table.resource_version(), "annotations": {MARK: mark}},
        "spec": {
            "storeCluster": place.store_cluster,
            "replication": {"factor": place.factor, "minAvailable": place.min_available},
        },
    });
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..Default::default() };
    let tables = api::<Table>(ctx, &crate::apply::namespace(table)?);
    tables.patch(&table.name_any(), &params, &Patch::Merge(&body)).await?;
    Ok(())
}
