//! Which operator manages a Table: the one that watches the namespace of the Table's database.
//!
//! Several operators can see the same Table. The others write to it only once, if it has stayed without a status, so that a
//! wrong `spec.controlPlaneRef` does not go unreported.

use crate::apply;
use crate::conditions::{self, Condition};
use crate::ctx::Ctx;
use crate::error::Result;
use crate::finalizer;
use crate::read::{self, Named};
use kube::ResourceExt;
use kube::api::{DynamicObject, ListParams, Patch, PatchParams};
use kube::runtime::controller::Action as Requeue;
use serde_json::json;
use std::time::Duration;
use undb_crd::{Table, TableSpec};

/// How long another operator gets to write the first status of a Table.
const FIRST_STATUS_MS: u64 = 30_000;

/// Returns the namespace of the database that a Table refers to.
pub fn database_namespace(table: &DynamicObject) -> &str {
    let named = table.data["spec"]["controlPlaneRef"]["namespace"].as_str();
    named.or(table.metadata.namespace.as_deref()).unwrap_or_default()
}

/// Returns when to look at the Table again, or `None` if this operator manages it.
pub(super) async fn unmanaged(ctx: &Ctx, named: &Named<Table>) -> Result<Option<Requeue>> {
    if ctx.settings.watch_namespaces.is_empty() {
        return Ok(None);
    }
    let (namespace, name) = (apply::namespace(named)?, named.name_any());
    let tables = read::untyped::<Table>(ctx, Some(&namespace));
    let Some(table) = tables.get_opt(&name).await? else { return Ok(Some(Requeue::await_change())) };
    let database = database_namespace(&table);
    if ctx.settings.watches(database) {
        return Ok(None);
    }
    if !table.data["status"].is_null() {
        return Ok(Some(Requeue::await_change()));
    }
    let now_ms = ctx.clock.now_ms();
    let due_ms = table.creation_timestamp().map_or(0, |at| conditions::time_ms(&at)) + FIRST_STATUS_MS;
    if now_ms < due_ms {
        return Ok(Some(Requeue::requeue(Duration::from_millis(due_ms - now_ms))));
    }
    let message = format!(
        "no operator has reported on this Table, whose database would be in namespace {database}; create the Table \
         again with the right spec.controlPlaneRef.namespace, such as {}",
        ctx.settings.watch_namespaces[0]
    );
    let mut reported = Vec::new();
    for (type_, status) in [("Ready", false), ("Stalled", true)] {
        let condition = Condition::new(type_, status, "DatabaseNotWatched", message.clone());
        conditions::set(&mut reported, condition, table.metadata.generation, now_ms);
    }
    // The version keeps this from overwriting a status that another operator has just written.
    let body = json!({
        "metadata": {"resourceVersion": table.resource_version()},
        "status": {"observedGeneration": table.metadata.generation, "conditions": reported},
    });
    tables.patch_status(&name, &PatchParams::default(), &Patch::Merge(&body)).await?;
    Ok(Some(Requeue::await_change()))
}

/// Lists the Tables in other namespaces that refer to a database in `namespace`.
pub async fn team_tables(ctx: &Ctx, namespace: &str) -> Result<Vec<DynamicObject>> {
    let watched = &ctx.settings.watch_namespaces;
    let scopes: Vec<Option<&str>> = if ctx.settings.has_teams || watched.is_empty() {
        vec![None]
    } else {
        watched.iter().filter(|name| *name != namespace).map(|name| Some(name.as_str())).collect()
    };
    let params = ListParams::default().fields(&format!("spec.controlPlaneRef.namespace={namespace}"));
    let mut found = Vec::new();
    for scope in scopes {
        match read::untyped::<Table>(ctx, scope).list(&params).await {
            // The operator's Role disappears with a watched namespace.
            Err(kube::Error::Api(status)) if status.code == 403 => {}
            listed => found.extend(listed?.items),
        }
    }
    found.retain(|table| table.metadata.namespace.as_deref() != Some(namespace));
    Ok(found)
}

/// Removes the finalizers of the teams' Tables if their database is being deleted together with the operator's namespace.
pub async fn release_team_tables(ctx: &Ctx) -> Result<()> {
    let namespace = &ctx.settings.namespace;
    if !ctx.settings.watches(namespace) || !finalizer::is_terminating(ctx, namespace).await? {
        return Ok(());
    }
    for found in team_tables(ctx, namespace).await? {
        let table = Table { metadata: found.metadata, spec: TableSpec::default(), status: None };
        if finalizer::is_held(&table) {
            finalizer::let_go(ctx, &table).await?;
        }
    }
    Ok(())
}
